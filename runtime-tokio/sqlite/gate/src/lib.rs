//! The commit gate: blocks the fsyncs of an unmodified program.
//!
//! A database fsyncs its WAL before it acknowledges a commit, so blocking the fsync makes the
//! commit wait until other machines have it too. Linux notifies a *listener* of the system calls
//! that a seccomp filter selects (since Linux 5.5). The program waits in `fsync` or `fdatasync`
//! until the listener responds.
//!
//! Filters are inherited. So a thread installs the filter on itself, starts the program, and exits.
//! No other thread of this process is affected, and nothing has to be done between fork and exec.
//!
//! If the listening process dies, every later fsync of the program fails, so the program
//! acknowledges no more commits.
//!
//! The gate does not cover programs that do not fsync each commit, such as SQLite with
//! `synchronous=NORMAL`, nor flushes through `io_uring`, `msync` or `syncfs`.
//!
//! A signal can interrupt a blocked fsync, which then fails. On Linux, `Restarter` prevents that.
//!
//! This is the only package in the workspace that uses `unsafe`. On other Unix systems it
//! compiles, and reports that it is unsupported.
#![deny(missing_docs)]

#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
#[path = "linux.rs"]
mod system;
#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
#[path = "elsewhere.rs"]
mod system;

#[cfg(target_os = "linux")]
mod probe;
#[cfg(target_os = "linux")]
mod restart;
#[cfg(not(target_os = "linux"))]
#[path = "restart_elsewhere.rs"]
mod restart;

pub use restart::Restarter;
#[cfg(target_os = "linux")]
pub use restart::try_wait_any;
pub use system::{Gate, Held};

/// The reason why setting up a gate would hang or kill the process on this system. It is the inner
/// error of the returned `io::Error`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unusable {
    /// Linux 5.0 to 5.4 can block a system call, but cannot let it continue.
    OldKernel,
    /// A system call filter kills any process that calls `seccomp`.
    Filtered,
}

impl std::fmt::Display for Unusable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Unusable::OldKernel => "this kernel cannot resume a blocked fsync; upgrade to Linux 5.5 or later",
            Unusable::Filtered => {
                "a system call filter forbids seccomp; under systemd, add `SystemCallFilter=seccomp ptrace` to the unit"
            }
        })
    }
}

impl std::error::Error for Unusable {}

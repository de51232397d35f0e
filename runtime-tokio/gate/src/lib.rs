//! Holds back the syncs of a program that knows nothing of it.
//!
//! A database that syncs its log before it says "committed" can be made to wait there: until the commit is on other machines
//! too. Linux tells a *listener* of the system calls that a filter picks (seccomp, since Linux 5.5); the program waits in
//! `fsync` or `fdatasync` until the listener has answered.
//!
//! Filters are inherited. So a thread gives one to itself, starts the program, and ends: no other thread of this process is
//! concerned, and nothing has to be done between fork and exec.
//!
//! If the process that listens dies, every sync of the program fails from then on, so it acknowledges nothing any more.
//!
//! What escapes: a program that does not sync each commit, such as SQLite's with `synchronous=NORMAL`; syncs by `io_uring`, `msync` or
//! `syncfs`.
//!
//! A signal can interrupt a sync that waits here, which then fails. On Linux, `Restarter` prevents that.
//!
//! This is the only package of the workspace with `unsafe`. Elsewhere than on Linux it compiles and says that it cannot.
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

#[cfg(target_os = "linux")]
pub use restart::{Restarter, try_wait_any};
pub use system::{Gate, Held};

/// A system on which setting up a gate would hang or kill the process. It is the inner error of the `io::Error` that is returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unusable {
    /// Linux 5.0 to 5.4 can hold a system call, but not let it continue.
    OldKernel,
    /// A system call filter kills whoever calls `seccomp`.
    Filtered,
}

impl std::fmt::Display for Unusable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Unusable::OldKernel => "this kernel cannot resume a held fsync; upgrade to Linux 5.5 or later",
            Unusable::Filtered => {
                "a system call filter forbids seccomp; under systemd, add `SystemCallFilter=seccomp ptrace` to the unit"
            }
        })
    }
}

impl std::error::Error for Unusable {}

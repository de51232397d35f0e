//! The commit gate: blocks the commits of an unmodified program until other machines have them.
//!
//! Linux notifies a *listener* of the system calls that a seccomp filter selects (since Linux 5.5),
//! and the program waits in the call until the listener responds. [`CommitGate`] blocks the write
//! that completes an SQLite commit, so it works with every `synchronous` setting. [`Gate`] blocks
//! only fsyncs, of any file.
//!
//! Filters are inherited. So a thread installs the filter on itself, starts the program, and exits.
//! No other thread of this process is affected, and nothing has to be done between fork and exec.
//!
//! If the listening process dies, every later selected call of the program fails, so the program
//! acknowledges no more commits.
//!
//! [`CommitGate`] sees only the fsyncs of a program that is a 32-bit one, whose memory it may not
//! read, or whose SQLite writes with other calls than `write` and `pwrite`.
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
#[path = "unsupported.rs"]
mod system;

#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod barrier;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod commit;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod commits;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod filter;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod handover;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod undeclared;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod untracked;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod wal;

#[cfg(target_os = "linux")]
mod probe;
#[cfg(target_os = "linux")]
mod restart;
#[cfg(not(target_os = "linux"))]
#[path = "restart_unsupported.rs"]
mod restart;
mod waits;

#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
pub use system::{Commit, CommitGate, Databases, enter, inspect_peer};
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
pub use {
    commit::Commit,
    commits::{CommitGate, Databases},
    handover::{enter, inspect_peer},
};

pub use restart::Restarter;
#[cfg(target_os = "linux")]
pub use restart::try_wait_any;
pub use system::{Gate, Held};
pub use waits::Waits;

/// What a blocked call makes durable, if it is no database's WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(hidden)]
pub enum Flush {
    /// One file or directory.
    File {
        /// Its device and inode numbers.
        id: (u64, u64),
        /// The name under which the program has opened it, if it is a regular file.
        path: Option<std::path::PathBuf>,
    },
    /// A use of a file that only a replicated file system could follow. It is blocked before it happens.
    Untracked {
        /// What the program is about to do.
        access: Access,
        /// The device and inode numbers of its directory.
        directory: (u64, u64),
        /// Its path in the program. It may not exist yet.
        path: std::path::PathBuf,
    },
    /// A commit to this WAL, whose database is not declared.
    Commit(std::path::PathBuf),
    /// All files, or one that cannot be identified.
    Everything,
}

/// See [`Flush::Untracked`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Access {
    /// It is opened with `O_SYNC` or `O_DSYNC`, or written with `RWF_DSYNC`.
    SynchronousWrite,
    /// It is mapped for writing.
    Mapping,
    /// It gets the extended attribute with this name.
    Attribute(Vec<u8>),
}

/// The reason why setting up a gate would hang or kill the process on this system. It is the inner
/// error of the returned `io::Error`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unusable {
    /// Linux 5.0 to 5.4 can block a system call, but cannot let it continue.
    OldKernel,
    /// A system call filter kills any process that calls `seccomp`.
    Filtered,
    /// A system call filter kills any process that calls `process_vm_readv`.
    MemoryFiltered,
}

impl std::fmt::Display for Unusable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Unusable::OldKernel => "this kernel cannot resume a blocked fsync; upgrade to Linux 5.5 or later",
            Unusable::Filtered => {
                "a system call filter forbids seccomp; under systemd, add `SystemCallFilter=seccomp ptrace` to the unit"
            }
            Unusable::MemoryFiltered => {
                "a system call filter forbids process_vm_readv; under systemd, add `SystemCallFilter=process_vm_readv` to the unit"
            }
        })
    }
}

impl std::error::Error for Unusable {}

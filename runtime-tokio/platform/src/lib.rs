//! What the host needs from the operating system, in a Linux variant and a portable one.
//!
//! macOS uses the portable variant, which needs no `/proc`, prctl, netlink, cgroups or seccomp. On
//! Linux both variants are compiled, and `QUORATE_PORTABLE=1` selects the portable one, so that it
//! can be tested there. Child processes inherit the choice. See `docs/platforms.md`.
#![deny(missing_docs)]

// Every host package depends on this one, so this is the only error that a user sees.
#[cfg(not(unix))]
compile_error!(
    "Quorate runs on Linux and macOS: on Windows, build it inside WSL (`wsl --install`)"
);

#[cfg(unix)]
pub mod clock;
#[cfg(unix)]
#[doc(hidden)]
pub mod fs;
#[cfg(unix)]
pub mod limits;
#[cfg(unix)]
#[doc(hidden)]
pub mod mounts;
#[cfg(all(test, target_os = "linux"))]
#[path = "../../../tests/harness/not_run.rs"]
mod not_run;
#[cfg(unix)]
pub mod own_files;
#[doc(hidden)]
pub mod pem;
#[cfg(unix)]
#[doc(hidden)]
pub mod proc;
#[cfg(unix)]
pub mod process;
#[cfg(unix)]
pub mod socket;
#[cfg(unix)]
#[doc(hidden)]
pub mod sys;
#[cfg(unix)]
mod tool;
#[cfg(unix)]
#[doc(hidden)]
pub mod users;

use std::sync::LazyLock;

/// The environment variable that selects the portable variant on Linux if it is `1`.
pub const PORTABLE: &str = "QUORATE_PORTABLE";

/// Returns whether this process uses the portable variant.
#[must_use]
pub fn is_portable() -> bool {
    static IS_PORTABLE: LazyLock<bool> = LazyLock::new(|| {
        std::env::var_os(PORTABLE).is_some_and(|value| value == "1") || !has_subreapers()
    });
    *IS_PORTABLE
}

/// Emulators such as QEMU 7 lack them, and no watchdog could start there.
#[cfg(target_os = "linux")]
fn has_subreapers() -> bool {
    nix::sys::prctl::get_child_subreaper() != Err(nix::errno::Errno::EINVAL)
}

#[cfg(not(target_os = "linux"))]
fn has_subreapers() -> bool {
    false
}

/// Returns the machine's host name, without its domain.
#[must_use]
pub fn host_name() -> Option<String> {
    let name = sys::host_name()?;
    name.split('.').next().filter(|name| !name.is_empty()).map(ToOwned::to_owned)
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, MutexGuard, PoisonError};

    /// Keeps other tests from starting a process. Until a child executes its program, it holds a
    /// copy of every descriptor, so a pipe that another test has closed would stay open.
    pub(crate) fn exclude_children() -> MutexGuard<'static, ()> {
        static CHILDREN: Mutex<()> = Mutex::new(());
        CHILDREN.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! Detects whether making a system call would kill the process. A seccomp filter, such as systemd's
//! `SystemCallFilter=`, can kill the caller instead of returning an error.

use nix::errno::Errno;
use nix::libc::{self, c_long};
use nix::sys::prctl;
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, fork};

/// Returns whether this thread would be killed for making the system call, which must reject `-1`
/// as its first argument.
pub(crate) fn is_fatal(call: c_long) -> bool {
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    if status.lines().any(|line| line.split_whitespace().eq(["Seccomp:", "0"])) {
        return false;
    }
    // SAFETY: the child makes only system calls, which are async-signal-safe, and never returns.
    match unsafe { fork() } {
        Ok(ForkResult::Child) => {
            // Being killed is expected here, so avoid a core dump.
            let _ = prctl::set_dumpable(false);
            let (invalid, none): (c_long, c_long) = (-1, 0);
            // SAFETY: the call is rejected for its first argument, and is given no pointer.
            unsafe { libc::syscall(call, invalid, none, none, none) };
            // SAFETY: exits the child without running any of the parent's code.
            unsafe { libc::_exit(0) }
        }
        Ok(ForkResult::Parent { child }) => loop {
            match waitpid(child, None) {
                Err(Errno::EINTR) => {}
                ended => return matches!(ended, Ok(WaitStatus::Signaled(..))),
            }
        },
        Err(_) => false,
    }
}

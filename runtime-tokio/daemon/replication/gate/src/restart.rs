//! Prevents signals from making an fsync fail while it is blocked at the gate.
//!
//! An fsync of a local file is never interrupted, so programs do not retry it: SQLite reports
//! `EINTR` as a disk I/O error. The wait at the gate is interruptible until the listener has
//! received the call, and before Linux 5.19 it always is. If the signal's handler was installed
//! without `SA_RESTART`, as Python's are, the commit fails.
//!
//! seccomp cannot prevent this, but a tracer can. It sees each signal before the handler runs, and
//! can change the kernel's pending result from "restart if `SA_RESTART`" to "always restart". Only
//! threads that fsync are traced, and only signals stop them. The gate's safety does not depend on
//! this: if tracing is not allowed, an interrupted fsync fails and its commit is not acknowledged.
//!
//! SQLite retries an interrupted write. Other code may not expect one for a regular file, so those
//! are restarted too.
//!
//! This works only on x86-64. On arm64 a tracer cannot change the pending result.

use std::io;

use nix::errno::Errno;
use nix::libc::{self, c_int, c_long};
use nix::sys::signal::{Signal, raise};
use nix::sys::wait::WaitStatus;
use nix::unistd::Pid;

use crate::probe;

/// Maximum number of stops that one call of [`try_wait_any`] handles, so that a storm of signals
/// cannot starve its caller.
const STOPS: usize = 64;
/// The `ptrace` requests that are used, and the event of a stop that delivers no signal (`linux/ptrace.h`).
const CONTINUE: c_long = 7;
const SEIZE: c_long = 0x4206;
const LISTEN: c_long = 0x4208;
const EVENT_STOP: c_int = 128;

/// Restarts fsyncs that signals interrupt.
///
/// The thread that calls [`cover`](Self::cover) must call [`try_wait_any`] after each `SIGCHLD`,
/// because a covered thread that receives a signal is stopped until then. No other code in the
/// process may wait for an arbitrary child.
#[derive(Debug)]
pub struct Restarter(());

impl Restarter {
    /// Checks that tracing can work on this system.
    ///
    /// # Errors
    ///
    /// Fails on architectures other than x86-64, and under a system call filter that kills the
    /// callers of `ptrace`.
    pub fn new() -> io::Result<Restarter> {
        let why = if !cfg!(target_arch = "x86_64") {
            "interrupted fsyncs can be restarted only on x86-64"
        } else if probe::is_fatal(libc::SYS_ptrace) {
            "a system call filter forbids ptrace; under systemd, add `SystemCallFilter=ptrace` to the unit"
        } else {
            return Ok(Restarter(()));
        };
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
    }

    /// Traces a thread of a descendant process until it exits, without stopping it.
    ///
    /// # Errors
    ///
    /// Fails if the thread is already traced, even by this caller, or if the system does not allow
    /// tracing.
    pub fn cover(&self, thread: u32) -> io::Result<()> {
        Ok(request(SEIZE, thread as c_int, 0, 0)?)
    }
}

/// Like `waitpid(-1, WNOHANG)`, and also delivers the signals for which covered threads have
/// stopped. It also reports the exit of a covered thread that is not a child.
///
/// # Errors
///
/// `ECHILD` if there is nothing left to wait for.
pub fn try_wait_any() -> nix::Result<WaitStatus> {
    for _ in 0..STOPS {
        let mut status = 0;
        // SAFETY: the kernel writes one integer to `status`.
        let thread = Errno::result(unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) })?;
        if thread == 0 {
            return Ok(WaitStatus::StillAlive);
        }
        if !libc::WIFSTOPPED(status) {
            return WaitStatus::from_raw(Pid::from_raw(thread), status);
        }
        // This fails if the thread was killed in the meantime.
        let _ = resume(thread, status);
    }
    // More stops may be pending, and their `SIGCHLD` has already been consumed.
    raise(Signal::SIGCHLD)?;
    Ok(WaitStatus::StillAlive)
}

/// Resumes a stopped thread as if it were not traced.
fn resume(thread: c_int, status: c_int) -> nix::Result<()> {
    let signal = libc::WSTOPSIG(status);
    if status >> 16 == EVENT_STOP {
        // The process was stopped by job control. It stays stopped until `SIGCONT`, which is
        // reported as `SIGTRAP`.
        return request(if signal == libc::SIGTRAP { CONTINUE } else { LISTEN }, thread, 0, 0);
    }
    // The signal is delivered even if the registers cannot be changed.
    #[cfg(target_arch = "x86_64")]
    let _ = restart_sync(thread);
    request(CONTINUE, thread, 0, signal.into())
}

/// If the signal interrupted a call that only the gate makes interruptible, makes the kernel restart
/// it after the handler.
#[cfg(target_arch = "x86_64")]
fn restart_sync(thread: c_int) -> nix::Result<()> {
    const PEEK_USER: c_long = 3;
    const POKE_USER: c_long = 6;
    /// The kernel's internal results `ERESTARTSYS` and `ERESTARTNOINTR`.
    const RESTART_IF_ASKED: c_long = -512;
    const RESTART_ALWAYS: c_long = -513;

    let offset = |register: c_int| c_long::from(register) * 8;
    let read = |register: c_int| {
        let mut value: c_long = 0;
        // SAFETY: the raw system call writes one machine word to its last argument, which points to
        // `value`.
        let read = unsafe {
            libc::syscall(
                libc::SYS_ptrace,
                PEEK_USER,
                c_long::from(thread),
                offset(register),
                &raw mut value,
            )
        };
        Errno::result(read).map(|_| value)
    };
    if read(libc::RAX)? != RESTART_IF_ASKED {
        return Ok(());
    }
    let is_uninterruptible = match read(libc::ORIG_RAX)? {
        call if crate::filter::FLUSHES.contains(&call) || call == libc::SYS_ftruncate => true,
        call if crate::filter::SET_ATTRIBUTE.contains(&call) || call == libc::SYS_mmap => true,
        libc::SYS_write | libc::SYS_pwrite64 | libc::SYS_pwritev2 => {
            let file = format!("/proc/{thread}/fd/{}", read(libc::RDI)? as c_int);
            std::fs::metadata(file).is_ok_and(|file| file.is_file())
        }
        libc::SYS_open => read(libc::RSI)? as c_int & libc::O_DSYNC != 0,
        libc::SYS_openat => read(libc::RDX)? as c_int & libc::O_DSYNC != 0,
        _ => false,
    };
    if is_uninterruptible {
        request(POKE_USER, thread, offset(libc::RAX), RESTART_ALWAYS)?;
    }
    Ok(())
}

/// Makes a `ptrace` request whose arguments are all integers.
fn request(request: c_long, thread: c_int, address: c_long, data: c_long) -> nix::Result<()> {
    // SAFETY: none of the requests that this module passes here reads or writes this process's
    // memory.
    let done =
        unsafe { libc::syscall(libc::SYS_ptrace, request, c_long::from(thread), address, data) };
    Errno::result(done).map(drop)
}

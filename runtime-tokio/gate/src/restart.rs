//! Keeps signals from failing a sync that waits at the gate.
//!
//! A sync of a local file is never interrupted, so programs do not retry one: SQLite reports `EINTR` as a disk I/O error. The wait at
//! the gate is interruptible until the listener has received the call, and before Linux 5.19 all the time. If the signal's handler
//! was installed without `SA_RESTART`, as Python's are, the commit fails.
//!
//! seccomp has no remedy. A tracer has: it sees each signal before the handler runs, and can change the kernel's pending result from
//! "restart if `SA_RESTART`" to "always restart". Only threads that sync are traced, and only signals stop them. The gate does not
//! depend on this: where tracing is not allowed, an interrupted sync fails, and nothing is acknowledged.
//!
//! This works on x86-64 only. On arm64 the kernel keeps that result where a tracer cannot change it.

use std::io;

use nix::errno::Errno;
use nix::libc::{self, c_int, c_long};
use nix::sys::signal::{Signal, raise};
use nix::sys::wait::WaitStatus;
use nix::unistd::Pid;

use crate::probe;

/// Stops that one call of [`try_wait_any`] handles, so that a storm of signals cannot keep its caller from other work.
const STOPS: usize = 64;
/// The `ptrace` requests that are used, and the event of a stop that delivers no signal (`linux/ptrace.h`).
const CONTINUE: c_long = 7;
const SEIZE: c_long = 0x4206;
const LISTEN: c_long = 0x4208;
const EVENT_STOP: c_int = 128;

/// Restarts the syncs that signals interrupt.
///
/// The thread that calls [`cover`](Self::cover) must call [`try_wait_any`] after each `SIGCHLD`, and nothing else in its process may
/// wait for any child: a covered thread that gets a signal is stopped until then.
#[derive(Debug)]
pub struct Restarter(());

impl Restarter {
    /// Checks that tracing can work here.
    ///
    /// # Errors
    /// On another architecture than x86-64, and under a system call filter that kills for `ptrace`.
    pub fn new() -> io::Result<Restarter> {
        let why = if !cfg!(target_arch = "x86_64") {
            "interrupted syncs can be restarted on x86-64 only"
        } else if probe::is_fatal(libc::SYS_ptrace) {
            "a system call filter forbids ptrace; under systemd, add `SystemCallFilter=ptrace` to the unit"
        } else {
            return Ok(Restarter(()));
        };
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
    }

    /// Covers a thread of a descendant until it ends. The thread does not stop for this.
    ///
    /// # Errors
    /// If it is traced already, also by this caller, or if the system does not allow it.
    pub fn cover(&self, thread: u32) -> io::Result<()> {
        Ok(request(SEIZE, thread as c_int, 0, 0)?)
    }
}

/// Does what `waitpid(-1, WNOHANG)` does, and delivers the signals for which covered threads have stopped. It also reports the end
/// of a covered thread that is no child.
///
/// # Errors
/// `ECHILD` if there is nothing left to wait for.
pub fn try_wait_any() -> nix::Result<WaitStatus> {
    for _ in 0..STOPS {
        let mut status = 0;
        // SAFETY: the kernel writes one integer, which `status` is.
        let thread = Errno::result(unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) })?;
        if thread == 0 {
            return Ok(WaitStatus::StillAlive);
        }
        if !libc::WIFSTOPPED(status) {
            return WaitStatus::from_raw(Pid::from_raw(thread), status);
        }
        // It fails if the thread was killed meanwhile.
        let _ = resume(thread, status);
    }
    // More may be waiting, and their `SIGCHLD` is spent.
    raise(Signal::SIGCHLD)?;
    Ok(WaitStatus::StillAlive)
}

/// Lets a stopped thread do what it would have done untraced.
fn resume(thread: c_int, status: c_int) -> nix::Result<()> {
    let signal = libc::WSTOPSIG(status);
    if status >> 16 == EVENT_STOP {
        // Its process was stopped by job control, and stays so until `SIGCONT`, which is reported as `SIGTRAP`.
        return request(if signal == libc::SIGTRAP { CONTINUE } else { LISTEN }, thread, 0, 0);
    }
    // The signal is delivered even if the registers cannot be changed.
    #[cfg(target_arch = "x86_64")]
    let _ = restart_sync(thread);
    request(CONTINUE, thread, 0, signal.into())
}

/// If the signal has interrupted a sync, makes the kernel repeat that after the handler.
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
        // SAFETY: the raw system call writes one word to its last argument, which `value` is.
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
    let is_sync = [libc::SYS_fsync, libc::SYS_fdatasync].contains(&read(libc::ORIG_RAX)?);
    if is_sync && read(libc::RAX)? == RESTART_IF_ASKED {
        request(POKE_USER, thread, offset(libc::RAX), RESTART_ALWAYS)?;
    }
    Ok(())
}

/// Makes a `ptrace` request whose arguments are all numbers.
fn request(request: c_long, thread: c_int, address: c_long, data: c_long) -> nix::Result<()> {
    // SAFETY: none of the requests of this module that come here reads or writes memory of this process.
    let done =
        unsafe { libc::syscall(libc::SYS_ptrace, request, c_long::from(thread), address, data) };
    Errno::result(done).map(drop)
}

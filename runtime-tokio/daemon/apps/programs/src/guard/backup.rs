//! The backup watchdog, which is the watchdog's parent. If the watchdog is killed, it kills the
//! program's remaining processes.
//!
//! When the watchdog dies, the kernel kills the program but not its descendants. They are
//! reparented to this process, the nearest subreaper. Conversely, the watchdog adopts the orphans
//! if this process is killed. A descendant can therefore survive only if both are killed at once.
//!
//! The process does nothing but wait for two signals. Its name does not contain `quorate`, so it
//! survives a `pkill -9 quorate` that kills the node and all watchdogs.
//!
//! A PID namespace would also end all descendants, but it changes the program's process ids. A
//! cgroup needs privileges and a live process, so it is only the fallback.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::thread;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use quorate_platform::is_portable;
use quorate_platform::process::{adopt_orphans, children, own_executable, set_name};

use super::GUARDING;
use crate::backend::is_proxy;

/// The signal with which a node requests that a hung watchdog be killed.
pub const KILL_WATCHDOG: Signal = Signal::SIGUSR1;

pub(super) fn run() -> ExitCode {
    match supervise_watchdog() {
        Ok(()) => ExitCode::SUCCESS,
        // The node notices the exit when the socket closes.
        Err(_) => ExitCode::FAILURE,
    }
}

fn supervise_watchdog() -> io::Result<()> {
    set_name(c"app-guard");
    // Block the termination signals that are sent to all of a node's processes. The watchdog
    // handles them.
    let heeded = SigSet::from_iter([
        Signal::SIGCHLD,
        Signal::SIGHUP,
        Signal::SIGINT,
        Signal::SIGTERM,
        KILL_WATCHDOG,
    ]);
    heeded.thread_block()?;
    adopt_orphans()?;
    // The watchdog locks this file, and it stays locked until both processes have exited.
    let lock = File::options().create(true).truncate(false).write(true).open("lock")?;
    let mut command = Command::new(own_executable());
    command.arg0("quorate").arg(GUARDING).stdout(lock.try_clone()?);
    let guard = Pid::from_raw(i32::try_from(command.spawn()?.id()).map_err(io::Error::other)?);
    if is_portable() {
        return wait_without_sigchld(guard);
    }
    while !has_ended(guard) {
        if heeded.wait()? == KILL_WATCHDOG {
            let _ = kill(guard, Signal::SIGKILL);
        }
    }
    loop {
        // Spare a proxy process: it is now killing its unit or container, and will then exit.
        for id in children().into_iter().filter(|id| !is_proxy(id.as_raw())) {
            let _ = kill(id, Signal::SIGKILL);
        }
        // Each process that exits leaves its children to this one.
        if waitpid(None, None) == Err(Errno::ECHILD) {
            return Ok(());
        }
    }
}

/// Waits for the watchdog, and kills it on request. macOS discards a SIGCHLD that has no handler,
/// even if it is blocked. No orphans are adopted there: the watchdog's sentinel kills them.
fn wait_without_sigchld(guard: Pid) -> io::Result<()> {
    thread::Builder::new().spawn(move || {
        if SigSet::from(KILL_WATCHDOG).wait().is_ok() {
            let _ = kill(guard, Signal::SIGKILL);
        }
    })?;
    while waitpid(guard, None) == Err(Errno::EINTR) {}
    Ok(())
}

/// Reaps all exited children. Returns whether the watchdog has exited.
fn has_ended(guard: Pid) -> bool {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(id, _) | WaitStatus::Signaled(id, ..)) if id == guard => {
                return true;
            }
            Ok(WaitStatus::StillAlive) => return false,
            Err(_) => return true,
            Ok(_) => {}
        }
    }
}

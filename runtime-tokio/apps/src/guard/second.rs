//! The one behind the guard: if somebody kills the guard itself, it ends what is left of the program.
//!
//! The system then ends the program, but not what that has started. Whatever has lost its parent comes here, since here is
//! the nearest ancestor that takes it in. The guard in turn takes in what is left if this one is killed. So who wants
//! something to stay has to kill both at once.
//!
//! It waits for two signals and does nothing else. It is not called after this program: `pkill -9 quorate`, which ends
//! the node and all guards, leaves it to do its work.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use nix::errno::Errno;
use nix::sys::prctl::{set_child_subreaper, set_name};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use super::processes::children;
use super::{GUARDING, OWN};
use crate::backend::is_stand_in;

/// From a node whose guard hangs: end it.
pub(crate) const END_GUARD: Signal = Signal::SIGUSR1;

pub(super) fn run() -> ExitCode {
    match stand_behind() {
        Ok(()) => ExitCode::SUCCESS,
        // The node hears that nobody is there.
        Err(_) => ExitCode::FAILURE,
    }
}

fn stand_behind() -> io::Result<()> {
    let _ = set_name(c"app-guard");
    // What tells all that belongs to a node to end is the guard's to heed.
    let heeded = SigSet::from_iter([
        Signal::SIGCHLD,
        Signal::SIGHUP,
        Signal::SIGINT,
        Signal::SIGTERM,
        END_GUARD,
    ]);
    heeded.thread_block()?;
    set_child_subreaper(true)?;
    // The guard locks it, and it stays locked until both have ended.
    let lock = File::options().create(true).truncate(false).write(true).open("lock")?;
    let mut command = Command::new(OWN);
    command.arg0("quorate").arg(GUARDING).stdout(lock.try_clone()?);
    let guard = Pid::from_raw(i32::try_from(command.spawn()?.id()).map_err(io::Error::other)?);
    while !has_ended(guard) {
        if heeded.wait()? == END_GUARD {
            let _ = kill(guard, Signal::SIGKILL);
        }
    }
    loop {
        // Who stands in for a unit or a container ends that now, and then itself.
        for id in children().into_iter().filter(|id| !is_stand_in(id.as_raw())) {
            let _ = kill(id, Signal::SIGKILL);
        }
        // With each that ends, those that it has started come here.
        if waitpid(None, None) == Err(Errno::ECHILD) {
            return Ok(());
        }
    }
}

/// Looks after all that has ended; whether the guard is among it.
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

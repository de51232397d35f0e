//! The processes of a program: signalling them, and deciding when the program has ended.
//!
//! A start script that does not `exec` dies of `SIGTERM` at once, while the server below it is still saving its work. So
//! during a graceful stop the program has ended only when all its processes have. Orphans become the guard's children.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::WaitStatus;
use nix::unistd::{Pid, getpgid};
use tokio::time::sleep;

/// The pause between two rounds of killing.
const AGAIN: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Running,
    Stopping,
    Killed,
}

/// The main process, which leads the process group, and everything that it has started.
#[derive(Debug)]
pub(super) struct Processes {
    main: Pid,
    phase: Phase,
    /// How the main process ended, once it has.
    exit: Option<String>,
    /// Living orphans outside the group that were sent `SIGTERM`.
    terminated: BTreeSet<Pid>,
}

impl Processes {
    pub(super) fn new(main: Pid) -> Processes {
        Processes { main, phase: Phase::Running, exit: None, terminated: BTreeSet::new() }
    }

    /// Begins a graceful stop.
    pub(super) fn terminate(&mut self) {
        self.signal(Phase::Stopping, Signal::SIGTERM);
    }

    pub(super) fn kill(&mut self) {
        self.signal(Phase::Killed, Signal::SIGKILL);
    }

    fn signal(&mut self, phase: Phase, signal: Signal) {
        self.phase = self.phase.max(phase);
        // The group may be empty already.
        let _ = killpg(self.main, signal);
    }

    /// Collects the children that have exited; whether any is left.
    pub(super) fn reap(&mut self) -> bool {
        loop {
            match super::syncs::try_wait_any() {
                Ok(WaitStatus::Exited(id, code)) if id == self.main => {
                    self.exit = Some(format!("it ended with exit code {code}"));
                }
                Ok(WaitStatus::Signaled(id, signal, _)) if id == self.main => {
                    self.exit = Some(format!("it was ended by {signal}"));
                }
                Ok(WaitStatus::StillAlive) => return true,
                Err(error) => return error != Errno::ECHILD,
                Ok(_) => {}
            }
        }
    }

    /// Whether the main process has exited, although others may still be stopping.
    pub(super) fn has_lost_main(&self) -> bool {
        self.exit.is_some()
    }

    /// How the program ended, once nothing of it is entitled to more time.
    pub(super) fn ended(&mut self) -> Option<String> {
        self.exit.as_ref()?;
        if self.phase != Phase::Stopping || !self.reap() {
            return self.exit.clone();
        }
        let outside = children().into_iter().filter(|id| getpgid(Some(*id)) != Ok(self.main));
        let outside: BTreeSet<Pid> = outside.collect();
        for id in outside.difference(&self.terminated) {
            // One that leads a group of its own may be another script.
            let _ = killpg(*id, Signal::SIGTERM).or_else(|_| kill(*id, Signal::SIGTERM));
        }
        self.terminated = outside;
        None
    }

    /// Kills whatever is left, and waits until it is gone.
    pub(super) async fn kill_rest(&mut self) {
        loop {
            let _ = killpg(self.main, Signal::SIGKILL);
            for id in children() {
                let _ = kill(id, Signal::SIGKILL);
            }
            if !self.reap() {
                return;
            }
            sleep(AGAIN).await;
        }
    }
}

/// The processes whose parent this one is, or has become.
pub(super) fn children() -> Vec<Pid> {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let lists = tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok());
    let ids = |list: String| {
        list.split_whitespace().filter_map(|id| id.parse().ok()).collect::<Vec<i32>>()
    };
    lists.flat_map(ids).map(Pid::from_raw).collect()
}

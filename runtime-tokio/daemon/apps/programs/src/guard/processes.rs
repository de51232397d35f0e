//! Signals a program's processes and decides when the program has exited.
//!
//! A start script that does not `exec` dies immediately on `SIGTERM`, while the server that it
//! started is still saving its work. So during a graceful stop the program counts as exited only
//! when all of its processes have. Orphans are reparented to the watchdog. In the portable
//! variant they are not, so the process group is polled instead.

use std::future::pending;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::WaitStatus;
use nix::unistd::{Pid, getpgid};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_platform::is_portable;
use quorate_platform::process::{children, is_group_running};
use tokio::time::sleep;

use super::Exit;
use super::commands::Ends;
use crate::command::{LEFT_BEHIND, signal_tree};

/// Delay between two rounds of `SIGKILL`.
const KILL_INTERVAL: Duration = Duration::from_millis(5);
/// Interval between checks for the exit of processes that are not children.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Running,
    Stopping,
    Killed,
}

/// A program's main process, which leads the process group, and all of its descendants.
#[derive(Debug)]
pub(super) struct Processes {
    main: Pid,
    stop_signal: Signal,
    phase: Phase,
    /// How the main process ended, once it has.
    exit: Option<String>,
    /// Live orphans outside the process group that have been sent the stop signal.
    terminated: SortedSet<Pid>,
    /// The commands beside the program, each the leader of a process group, with their numbers.
    commands: SortedMap<Pid, (u64, Ends)>,
    /// Those of them that have been sent SIGTERM. Many programs take a second one as an order to quit at once.
    stopping: SortedSet<Pid>,
    /// Exits not yet reported to the node: the command number, the exit, and its streams.
    pub(super) ran: Vec<(u64, Exit, Ends)>,
}

impl Processes {
    pub(super) fn new(main: Pid, stop_signal: Signal) -> Processes {
        Processes {
            main,
            stop_signal,
            phase: Phase::Running,
            exit: None,
            terminated: SortedSet::new(),
            commands: SortedMap::new(),
            stopping: SortedSet::new(),
            ran: Vec::new(),
        }
    }

    /// Begins a graceful stop, once: a second signal could interrupt the program's final save.
    pub(super) fn terminate(&mut self) {
        if self.phase == Phase::Running {
            self.signal(Phase::Stopping, self.stop_signal);
        }
    }

    pub(super) fn kill(&mut self) {
        self.signal(Phase::Killed, Signal::SIGKILL);
    }

    fn signal(&mut self, phase: Phase, signal: Signal) {
        self.phase = self.phase.max(phase);
        // The group may be empty already.
        let _ = killpg(self.main, signal);
        let signal = if phase == Phase::Killed { signal } else { Signal::SIGTERM };
        for leader in self.commands.keys() {
            if self.stopping.insert(*leader) || signal == Signal::SIGKILL {
                let _ = killpg(*leader, signal);
            }
        }
    }

    /// Returns whether a command may still be started.
    pub(super) fn is_running(&self) -> bool {
        self.phase == Phase::Running && self.exit.is_none()
    }

    pub(super) fn add_command(&mut self, number: u64, leader: Pid, ends: Ends) {
        self.commands.insert(leader, (number, ends));
    }

    pub(super) fn end_input(&mut self, number: u64) {
        for (_, ends) in self.commands.values_mut().filter(|it| it.0 == number) {
            ends.input = None;
        }
    }

    pub(super) fn signal_command(&mut self, number: u64, signal: Signal) {
        for (&leader, _) in self.commands.iter().filter(|(_, it)| it.0 == number) {
            if !self.stopping.insert(leader) && signal != Signal::SIGKILL {
                continue;
            }
            signal_tree(leader, signal);
        }
    }

    fn on_command_exit(&mut self, leader: Pid, exit: Exit) {
        let Some((number, mut ends)) = self.commands.remove(&leader) else { return };
        self.stopping.remove(&leader);
        // What it leaves behind would overlap with its next run.
        let has_left_some = killpg(leader, Signal::SIGKILL).is_ok();
        // A command that was stopped with the program has not finished, whatever its exit code.
        if self.phase != Phase::Running {
            return;
        }
        if matches!(exit, Exit::Signal(_)) {
            ends.clean_up();
        }
        if has_left_some && matches!(exit, Exit::Code(_)) {
            ends.note(LEFT_BEHIND);
        }
        self.ran.push((number, exit, ends));
    }

    /// Reaps the children that have exited. Returns whether any child remains.
    pub(super) fn reap(&mut self) -> bool {
        let mut exits = Vec::new();
        let has_children = loop {
            match super::syncs::try_wait_any() {
                Ok(WaitStatus::Exited(id, code)) if id == self.main => {
                    self.exit = Some(format!("it exited with code {code}"));
                }
                Ok(WaitStatus::Signaled(id, signal, _)) if id == self.main => {
                    self.exit = Some(format!("it was killed by {signal}"));
                }
                Ok(WaitStatus::Exited(id, code)) => exits.push((id, Exit::Code(code))),
                Ok(WaitStatus::Signaled(id, signal, _)) => {
                    exits.push((id, Exit::Signal(signal as i32)));
                }
                Ok(WaitStatus::StillAlive) => break true,
                Err(error) => break error != Errno::ECHILD,
                Ok(_) => {}
            }
        };
        // Only now has a command's process group no zombies left.
        exits.into_iter().for_each(|(id, exit)| self.on_command_exit(id, exit));
        has_children
    }

    /// Returns whether any of the program's processes remains, possibly as a zombie.
    fn remain(&mut self) -> bool {
        let has_children = self.reap();
        // The sentinel is a child too.
        if is_portable() { killpg(self.main, None).is_ok() } else { has_children }
    }

    /// Waits until it is time to check for exits that no SIGCHLD reports.
    pub(super) async fn poll_due(&self) {
        if is_portable() && self.has_lost_main() {
            sleep(POLL_INTERVAL).await;
        } else {
            pending::<()>().await;
        }
    }

    /// Returns whether the main process has exited. Other processes may still be stopping.
    pub(super) fn has_lost_main(&self) -> bool {
        self.exit.is_some()
    }

    /// Returns how the program ended, once none of its processes needs to be waited for.
    pub(super) fn ended(&mut self) -> Option<String> {
        self.exit.as_ref()?;
        if self.phase != Phase::Stopping || !self.remain() {
            return self.exit.clone();
        }
        let outside = children().into_iter().filter(|id| getpgid(Some(*id)) != Ok(self.main));
        let outside: SortedSet<Pid> = outside.filter(|id| !self.stopping.contains(id)).collect();
        for id in outside.difference(&self.terminated) {
            // An orphan that leads its own process group may be another script, so signal the
            // group.
            let _ = killpg(*id, self.stop_signal).or_else(|_| kill(*id, self.stop_signal));
        }
        self.terminated = outside;
        None
    }

    /// Kills all remaining processes and waits until they are gone.
    pub(super) async fn kill_remaining(&mut self) {
        loop {
            let _ = killpg(self.main, Signal::SIGKILL);
            for id in children() {
                let _ = kill(id, Signal::SIGKILL);
            }
            // Zombies that belong to another parent may never be reaped.
            if !self.remain() || (is_portable() && !is_group_running(self.main)) {
                return;
            }
            sleep(KILL_INTERVAL).await;
        }
    }
}

//! Faults whose effect depends on what the node is doing at that instant.

use quorate_core::machine::{Input, Time};

use super::{Fx, Node, NodeEvent};
use crate::node::disk::FileFault;
use crate::node::replica::{DatabaseCommand, SimulatedDatabase};

/// A partition from the other zones that begins in the last moment of a handover. A scheduled one
/// would rarely hit it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cut {
    /// It will last this many milliseconds.
    Armed(u64),
    Until(Time),
}

/// A disk that completes nothing, and the inputs to the databases that wait for it.
#[derive(Clone, Debug)]
pub(super) struct Hang {
    /// `None` if it lasts until the node restarts.
    pub(super) until: Option<Time>,
    waiting: Vec<(usize, Input<SimulatedDatabase>)>,
}

impl Hang {
    pub(super) fn delay(&mut self, index: usize, input: Input<SimulatedDatabase>) {
        if self.until.is_some() && !matches!(input, Input::Tick) {
            self.waiting.push((index, input));
        }
    }
}

impl Node {
    pub(super) fn hang_disk(&mut self, ms: u64) {
        // The lock holder may become the only in-sync replica at any time.
        if self.sites.copies > 1 || ms < u64::MAX {
            let until = (ms < u64::MAX).then(|| self.cx.now.after_ms(ms));
            self.hang.get_or_insert(Hang { until, waiting: Vec::new() });
        }
    }

    pub(super) fn end_hang_if_due(&mut self, fx: Fx<'_>) {
        let ended = self.hang.take_if(|hang| hang.until.is_some_and(|at| at <= self.cx.now));
        for (index, input) in ended.into_iter().flat_map(|hang| hang.waiting) {
            self.step_database(index, input, fx);
        }
    }

    pub(in crate::node) fn is_hung_for_good(&self) -> bool {
        self.hang.as_ref().is_some_and(|hang| hang.until.is_none())
    }

    pub(super) fn on_completing_handover(&mut self) {
        if let Cut::Armed(ms) = self.cut {
            self.cut = Cut::Until(self.cx.now.after_ms(ms));
        }
    }

    pub(super) fn is_cut_off(&self) -> bool {
        matches!(self.cut, Cut::Until(until) if self.cx.now < until)
    }

    /// Changes a database's files, unless no guarantee would cover that.
    pub(super) fn damage(&mut self, index: usize, fault: FileFault, fx: Fx<'_>) {
        let is_running = self.process(&self.sites.singleton, self.cx.now).is_some();
        let is_covered = match fault {
            FileFault::Migrate(_)
            | FileFault::DeclareMigration { .. }
            | FileFault::Unmount
            | FileFault::Mount => true,
            _ if self.hang.is_some() => false,
            FileFault::WriteByHand(_) | FileFault::Errors { .. } => true,
            // The lock holder may become the only in-sync replica at any time.
            _ if self.sites.copies == 1 && self.lock.is_some() => false,
            _ if !self.databases[index].is_attached() => true,
            // A running program keeps its open file.
            FileFault::Delete | FileFault::Replace(_) => is_running,
            FileFault::Corrupt(_) | FileFault::DamageLog => self.sites.scrubs && is_running,
            _ => false,
        };
        if is_covered {
            self.tell_database(index, DatabaseCommand::Fault(fault), fx);
        }
    }

    /// Halts the node. It is silent until the simulator crashes and restarts it.
    pub(super) fn lose_power(&mut self, fx: Fx<'_>) {
        (self.supervisor, self.promotion, self.restore) = (None, None, None);
        self.has_power = false;
        self.processes.clear();
        self.outgoing.clear();
        self.work.clear();
        fx.emit_now(NodeEvent::LostPower);
    }
}

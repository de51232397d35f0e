//! Faults whose effect depends on what the node is doing at that instant.

use quorate_core::machine::Time;

use super::{Fx, Node, NodeEvent};
use crate::node::disk::FileFault;
use crate::node::replica::DatabaseCommand;

/// A partition from the other zones that begins in the last moment of a handover. A scheduled one
/// would rarely hit it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cut {
    /// It will last this many milliseconds.
    Armed(u64),
    Until(Time),
}

impl Node {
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
        let is_covered = match fault {
            FileFault::Migrate(_) | FileFault::Unmount | FileFault::Mount => true,
            // The lock holder may become the only in-sync replica at any time.
            _ if self.sites.copies == 1 && self.lock.is_some() => false,
            _ if !self.databases[index].is_attached() => true,
            // A running program keeps its open file. Changes to that one look like its own.
            FileFault::Delete | FileFault::Replace(_) => {
                self.process(&self.sites.singleton, self.cx.now).is_some()
            }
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

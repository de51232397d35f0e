//! Restart equivalence: after a restart and catch-up, a node reports what it did before.
//!
//! Once a run has converged, one node that has [a report](System::durable_report) is crashed. The
//! run must converge a second time, with the same report from that node.

use crate::disk::Loses;
use crate::run::{FinalRestart, Sim};
use crate::system::{System, View};
use crate::violation::compare;

/// Time for which the node is down, in microseconds.
const DOWN_US: u64 = 10_000;

impl<S: System> Sim<S> {
    fn durable_report(&self, node: usize) -> Vec<(&'static str, String)> {
        match self.world.running(node) {
            true => self.system.durable_report(node, &View { world: &self.world }),
            false => Vec::new(),
        }
    }

    /// Restarts a node, unless one was already restarted. Returns whether the run continues.
    pub(crate) fn begin_final_restart(&mut self) -> bool {
        if self.final_restart.is_some() {
            return false;
        }
        let node = (self.run.seed % self.world.nodes.len() as u64) as usize;
        let before = self.durable_report(node);
        if before.is_empty() {
            return false;
        }
        self.final_restart = Some(FinalRestart { node, before });
        // The time limit for convergence starts again.
        self.last_action = self.world.now;
        self.crash(node, Loses::Drawn, DOWN_US);
        true
    }

    /// Checks that the restarted node has caught up with its earlier report.
    pub(crate) fn check_final_restart(&self) -> Result<(), String> {
        let Some(FinalRestart { node, before }) = &self.final_restart else { return Ok(()) };
        let after = self.durable_report(*node);
        before.iter().try_for_each(|(label, expected)| {
            let actual = after.iter().find(|(other, _)| other == label).map(|(_, value)| value);
            if actual == Some(expected) {
                return Ok(());
            }
            let property = format!("a restart must not change what node {node} reports as {label}");
            Err(compare(&property, expected, actual.map_or("nothing", |value| value)))
        })
    }
}

//! The fold of a replica's events.

use quorate_machine::NodeId;

use super::machine::{MachineStatus, ReplicaEvent};
use crate::{ChangeId, Event, InSync, Why};

/// The outcome of a request to become the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeadOutcome {
    /// The program may start.
    Ready,
    /// The takeover has failed.
    Cannot(Why),
    /// Another replica is the primary, or is about to be.
    Deposed,
}

/// The latest event of each kind from the state machine. The machine has at most one request of
/// each kind outstanding, so a newer event replaces an older one.
#[derive(Clone, Debug, Default)]
pub struct ReplicaProgress {
    /// The fencing token of the last takeover.
    pub(super) token: Option<u64>,
    /// The outcome of the last takeover.
    pub lead: Option<LeadOutcome>,
    /// Commits up to this transaction ID may be acknowledged to the program.
    pub durable: u64,
    /// The available and the required number of replicas, while commits are blocked by a shortage.
    pub short: Option<(usize, usize)>,
    /// The in-sync set to write, with the expected revision.
    pub write: Option<(u64, InSync)>,
    /// The number of requests to write the in-sync set.
    pub writes: u64,
    /// The request ID and the source of the pages to fetch.
    pub fetch: Option<(u64, NodeId)>,
    pub(super) machine: MachineStatus,
}

impl ReplicaProgress {
    /// Folds in the next event.
    pub fn apply(&mut self, event: ReplicaEvent) {
        let event = match event {
            ReplicaEvent::Status(status) => {
                self.machine = status;
                return;
            }
            ReplicaEvent::Takeover(token) => {
                (self.token, self.lead) = (Some(token), None);
                return;
            }
            ReplicaEvent::Copy(event) => event,
        };
        match event {
            Event::Write { revision, in_sync } => {
                (self.write, self.writes) = (Some((revision, in_sync)), self.writes + 1);
            }
            Event::Fetch { ticket, from } => self.fetch = Some((ticket, from)),
            Event::Ready(ChangeId { position, .. }) => {
                (self.lead, self.durable, self.short) =
                    (Some(LeadOutcome::Ready), position.txid, None);
            }
            Event::CannotLead { why, .. } => self.lead = Some(LeadOutcome::Cannot(why)),
            Event::Durable(txid) => (self.durable, self.short) = (txid, None),
            Event::Deposed(_) => self.lead = Some(LeadOutcome::Deposed),
            Event::Short { have, want } => self.short = Some((have, want)),
            Event::Replaced { .. } => {}
        }
    }
}

//! An instance's campaign for the application's lock: its state, and when the node stays out of it.

use quorate_machine::Time;

use super::{Instance, InstanceContext};
use crate::definition::Definition;
use crate::lifecycle::agent::{Event, Office};

/// Time that a primary gets to take its lock again after its databases have changed, in milliseconds.
const RETAKE_MS: u64 = 10_000;
/// How seldom a node that fails its check passes the lock on, in milliseconds.
const PASS_ON_EVERY_MS: u64 = 60_000;

/// The state of this node's campaign for the application's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockState {
    Aside,
    /// The node is campaigning, and may already be queued.
    Candidate {
        priority: u8,
        queued: bool,
    },
    /// The node cannot campaign yet because its database replica is missing commits.
    Behind {
        priority: u8,
    },
    Holder {
        token: u64,
    },
    /// The lease expires, or the lock must be released, at time `by`.
    Ending {
        token: u64,
        by: Time,
        is_lapsing: bool,
    },
    Leaving,
}

impl Instance {
    /// Handles a change in the campaign for the lock.
    pub(crate) fn on_office(&mut self, now: Time, news: Office) {
        self.lock = match (self.lock, news) {
            (LockState::Candidate { priority, .. }, Office::Behind) => {
                LockState::Behind { priority }
            }
            (
                LockState::Candidate { priority, .. } | LockState::Behind { priority },
                Office::Queued,
            ) => LockState::Candidate { priority, queued: true },
            (LockState::Candidate { .. } | LockState::Behind { .. }, Office::Won { token }) => {
                self.prerequisite_failed = false;
                LockState::Holder { token }
            }
            (
                LockState::Holder { token },
                Office::Ending { within_ms } | Office::Lapsing { within_ms },
            ) => {
                let is_lapsing = matches!(news, Office::Lapsing { .. });
                LockState::Ending { token, by: now.after_ms(within_ms), is_lapsing }
            }
            (_, Office::Left) => LockState::Aside,
            // Ignore updates about a campaign that has since been abandoned.
            (unchanged, _) => unchanged,
        };
    }

    /// Returns whether a node that fails its check leaves a lock that it has won to one that passes. That one queues
    /// again when a failure changes its rank, and meanwhile has neither a turn nor a report. If it does not take the
    /// lock now, it cannot.
    pub(super) fn passes_lock_on(&self, here: &InstanceContext<'_>) -> bool {
        let InstanceContext { view, name, .. } = here;
        let is_better =
            |node| node != here.cx.me && view.is_up(node) && view.obstacles(name, node).is_empty();
        !self.obstacles.is_empty()
            && self.passed_on.is_none_or(|at| at.after_ms(PASS_ON_EVERY_MS) <= here.cx.now)
            && view.table(name).iter().any(|it| is_better(it.0))
    }

    /// Returns whether the node stays out of the election because the databases have changed.
    /// Reopened replicas need a new fencing token, and a new database must exist before the start.
    pub(super) fn leaves_for_databases(
        &mut self,
        definition: &Definition,
        here: &mut InstanceContext<'_>,
    ) -> bool {
        if self.known_databases == definition.database {
            return self.defers_until.is_some();
        }

        let InstanceContext { view, name, .. } = *here;
        let earlier = core::mem::replace(&mut self.known_databases, definition.database.clone());

        // The primary may already have released the lock.
        let primaries = earlier
            .keys()
            .filter_map(|database| view.synced(name, database))
            .map(|set| (set.token, set.primary.0));
        let holders = view.reports(name).filter_map(|(node, it)| Some((it.token?, node)));
        let primary = primaries
            .chain(holders)
            .max()
            .filter(|(_, node)| *node != here.cx.me && view.is_up(*node));
        self.defers_until = primary
            .map(|(_, node)| (here.cx.now.after_ms(definition.stop_within.0 + RETAKE_MS), node));

        self.leave(here);
        self.defers_until.is_some() || self.lock != LockState::Aside
    }

    pub(super) fn ttl_ms(&self, here: &InstanceContext<'_>) -> u64 {
        here.view.app(here.name).map_or(self.definition.ttl.0, |app| app.definition.ttl.0)
    }

    /// Releases the lock or leaves its queue. The instance must already be deactivated.
    pub(super) fn leave(&mut self, here: &mut InstanceContext<'_>) {
        if !matches!(self.lock, LockState::Aside | LockState::Leaving) && !self.has_unsaved_data() {
            self.release(here);
        }
    }

    pub(super) fn release(&mut self, here: &mut InstanceContext<'_>) {
        self.lock = LockState::Leaving;
        self.ring.leave();
        here.out.push_back(Event::Leave { app: here.name.clone() });
    }
}

//! Recovery from permanent quorum loss: a surviving member becomes the only member of a new cluster
//! with the old cluster's registry.
//!
//! No protocol can distinguish lost members from partitioned ones, so an operator must request
//! recovery and list each lost voter ([`Command::Recover`](super::Command::Recover)). Obvious
//! mistakes are rejected: while a quorum is reachable, or shortly after there was a leader, the
//! cluster can recover without intervention.
//!
//! **All entries in this node's log are retained**, whether or not it knows them to be committed,
//! because a quorum may have relied on its acknowledgement. Entries that only the other members
//! acknowledged are lost.
//!
//! **Fencing tokens keep increasing.** Tokens are revisions. The other members may have granted
//! tokens that this node has not seen, and may continue to do so if they are only partitioned. The
//! new cluster's revisions therefore start at the next multiple of [`GENERATION`], which the old
//! cluster will not reach.
//!
//! **Watches end.** A watcher may have seen changes that recovery undoes, and no event could
//! identify them. The history is therefore discarded: every watch from a revision of the old
//! cluster ends with "compacted", and the watcher lists again.
//!
//! **Returning members** still use the old cluster id. The new id encodes that it succeeds the old
//! one, so any member of the new cluster can send them a removal notice without further state.
//! Older versions also accept that notice from a former fellow voter. Returning members then
//! discard their data and can be added again.
//!
//! **A newly added node** whose log lists no voters may still know of one, its leader. The operator
//! must list that leader, because it will be removed like any other voter. A node that knows of no
//! voter has nothing to recover, and just leaves the cluster.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::{Input, Machine, NodeId};

use super::applying::apply;
use super::message::{Body, ClusterId, Error, Event, Message, Record};
use super::report::LocalState;
use super::{Cluster, Step};
use crate::log::{self, Ballot, Checkpoint, Log, Members, Position, Repair, Snapshot};
use crate::registry::{Item, Query, Registry, Reply};

/// A cluster recovered from quorum loss starts its revisions at the next multiple of this value. At
/// 100,000 entries per second, the old cluster would need four months to reach it.
pub const GENERATION: u64 = 1_000_000_000_000;
/// Minimum time without a leader before recovery from quorum loss is allowed, in milliseconds.
pub const LOST_AFTER_MS: u64 = 3_000;

/// Length of the cluster id prefix that is preserved by recovery from quorum loss, in bytes.
const LINEAGE_BYTES: usize = 8;

/// Returns the first multiple of [`GENERATION`] that is at least half a generation above
/// `revision`. A restored cluster starts at an arbitrary revision, so the very next multiple may be
/// within reach of the lost majority.
pub(super) fn next_generation(revision: u64) -> u64 {
    ((revision + GENERATION / 2) / GENERATION + 1) * GENERATION
}

impl ClusterId {
    /// Returns whether this cluster descends from `other` through one or more recoveries from
    /// quorum loss.
    #[must_use]
    pub fn succeeds(&self, other: &ClusterId) -> bool {
        let later = self.generation().wrapping_sub(other.generation());
        self.is_related_to(other) && (1..1 << 15).contains(&later)
    }

    /// Returns whether both ids descend from the same founding of a cluster.
    pub(super) fn is_related_to(&self, other: &ClusterId) -> bool {
        self.0[..LINEAGE_BYTES] == other.0[..LINEAGE_BYTES]
    }

    fn generation(&self) -> u16 {
        u16::from_be_bytes([self.0[LINEAGE_BYTES], self.0[LINEAGE_BYTES + 1]])
    }

    /// Returns the id for a cluster recovered from this one. Independent recoveries get different
    /// ids.
    fn next(&self, entropy: &mut impl rand_core::Rng) -> ClusterId {
        let mut next = *self;
        entropy.fill_bytes(&mut next.0[LINEAGE_BYTES..]);
        let generation = self.generation().wrapping_add(1);
        next.0[LINEAGE_BYTES..LINEAGE_BYTES + 2].copy_from_slice(&generation.to_be_bytes());
        next
    }
}

impl Cluster {
    /// Checks that this node may recover the cluster. `without` must list exactly the other voters.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotLost`] if a leader may still be elected, [`Error::GivesUp`] with the
    /// voters that must be listed, or the error that prevents this node from participating.
    pub fn is_lost(&self, without: &BTreeSet<NodeId>) -> Result<(), Error> {
        if self.id.is_none() {
            return Err(Error::NoCluster);
        }
        if self.suspension.is_some() || self.log.repair() == Some(Repair::LostRecords) {
            return Err(Error::OldCopy);
        }
        if self.halted.is_some() {
            return Err(Error::Halted);
        }
        if !self.stores_data() {
            return Err(Error::WrongSeat(self.me));
        }
        let (reach, members) = (self.reach(), self.log.members());
        let majority = reach.reachable.len() >= members.quorum();
        let lately = self.now < self.led_since.after_ms(LOST_AFTER_MS);
        if majority || lately || self.reported_leader.is_some() {
            return Err(Error::NotLost(reach));
        }
        let others = self.other_voters();
        if !others.iter().eq(without) {
            return Err(Error::GivesUp(others));
        }
        Ok(())
    }

    /// Returns what a recovery on this node would retain, or `None` if the node stores no data or
    /// cannot apply its log. This applies every entry that is not known to be committed: after a
    /// restart, all since the last snapshot.
    #[must_use]
    pub fn local_state(&self) -> Option<LocalState> {
        let registry = self.stores_data().then(|| self.registry_with_uncommitted())?.ok()?;
        let ((keys, bytes), epoch) = (registry.size(), self.log.last().ballot.number);
        Some(LocalState { revision: registry.revision(), epoch, keys, bytes })
    }

    /// Returns a key of the [local state](Self::local_state). It may not be committed.
    #[must_use]
    pub fn logged_item(&self, key: &'static str) -> Option<Item> {
        let registry = self.stores_data().then(|| self.registry_with_uncommitted())?.ok()?;
        match registry.query(&Query::Get { key: key.into() }) {
            Ok(Reply::Value { item, .. }) => item,
            _ => None,
        }
    }

    /// Returns the other voters that this node knows of.
    fn other_voters(&self) -> Vec<NodeId> {
        let (voters, promised) = (&self.log.members().voters, self.log.promised());
        let is_new = voters.is_empty();
        bug!(newcomers_go_on_without_a_name => let is_new = false);
        let leader = (is_new && promised != Ballot::ZERO).then_some(promised.node);
        voters.iter().copied().chain(leader).filter(|node| *node != self.me).collect()
    }

    /// Recovers from quorum loss by making this node the only member of a successor cluster.
    pub(super) fn recover(&mut self, step: &mut Step<'_>, ticket: u64, without: &BTreeSet<NodeId>) {
        let lost = match (self.is_lost(without), self.id) {
            (Ok(()), Some(lost)) => lost,
            (Err(error), _) => return step.emit_now(Event::Answer { ticket, result: Err(error) }),
            (Ok(()), None) => return,
        };
        if self.log.members().voters.is_empty() && without.is_empty() {
            self.leave(step, self.since);
            return step.emit_now(Event::Answer { ticket, result: Err(Error::NoCluster) });
        }
        let mut registry = match self.registry_with_uncommitted() {
            Ok(registry) => registry,
            Err(error) => return step.emit_now(Event::Answer { ticket, result: Err(error) }),
        };
        let last = registry.index().max(registry.revision());
        let since = next_generation(last.max(self.since));
        bug!(tokens_go_on_from_the_lost_log => let since = last + 1);
        let members = Members::of([step.cx.me]);
        registry.recover(since);
        let promised = self.log.promised();
        let at = Position { ballot: promised, index: since };
        let snapshot = Snapshot { at, members, data: self.encode_recovered(registry) };
        let cluster = lost.next(&mut step.cx.random("cluster id"));
        // Persist the new cluster id first. With the new log under the old id, the old cluster
        // would get a second leader. A crash between the two records rolls the recovery back
        // (`roll_back_recovery`).
        step.fx.persist(Record::Joined { cluster, since });
        let checkpoint = Checkpoint { snapshot, promised, tail: Vec::new() };
        let record = log::Record::Snapshot(Box::new(checkpoint));
        step.fx.persist(Record::Log(record.clone()));
        self.record_lost_cluster((lost, self.since));
        self.log = Log::new(self.config.timing, self.config.priority);
        self.log.restore(record);
        (self.id, self.since, self.removed_at) = (Some(cluster), since, None);
        self.compacting = None;
        self.init_request = Some(ticket);
        self.write_after_snapshot(step);
        self.drive_log(step, Input::Start);
        step.fx.emit(Event::Joined(cluster));
    }

    /// Rolls back a recovery that a crash interrupted before its snapshot was written.
    pub(super) fn roll_back_recovery(&mut self, step: &mut Step<'_>) {
        if let Some((cluster, since)) = self.recovering.take() {
            bug!(half_a_recovery_stands => return);
            step.fx.persist(Record::Joined { cluster, since });
            (self.id, self.since) = (Some(cluster), since);
        }
    }

    /// Returns the registry with all entries of this node's log applied, committed or not.
    pub(super) fn registry_with_uncommitted(&self) -> Result<Registry, Error> {
        let mut registry = self.registry.clone();
        bug!(only_the_committed_is_recovered => return Ok(registry));
        for index in registry.index() + 1..=self.log.last().index {
            let Some(entry) = self.log.get(index) else { break };
            let applied = apply(&mut registry, index, &entry.payload, self.supported);
            applied.map(drop).map_err(|_| Error::Halted)?;
        }
        Ok(registry)
    }

    /// Sends a removal notice to a node that still uses the id of the cluster from which this one
    /// was recovered.
    pub(super) fn notify_abandoned_member(
        &self,
        step: &mut Step<'_>,
        from: NodeId,
        lost: ClusterId,
        body: &Body,
    ) {
        if !matches!(body, Body::Removed { .. }) {
            let body = Body::Removed { at: self.registry.index() };
            step.fx.send(from, Message { cluster: lost, body });
        }
    }
}

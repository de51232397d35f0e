//! The way back from a majority that is lost for good: a member that is left goes on alone, as a new cluster with
//! the registry of the old one.
//!
//! No protocol can tell whether the others are lost or only cut off, so a person has to say it, and to name each of
//! them ([`Command::Recover`](super::Command::Recover)). What is refused is what cannot be meant: as long as a
//! majority is there, or a leader was a moment ago, the cluster helps itself.
//!
//! **What is kept** is all that this node's log holds, committed as far as it knows or not: it may have acknowledged
//! it, and a quorum have counted on that. What the others have acknowledged among themselves is lost.
//!
//! **Tokens rise.** They are revisions, and the others may have granted any number that this node has not heard of,
//! and, if they are only cut off, may go on doing so. So the revisions of the new cluster begin at the next multiple
//! of [`GENERATION`], where the old one does not come.
//!
//! **Watches end.** A reader may have seen changes that are now undone, and no event could tell it which. So the history
//! is discarded: every watch from a revision of the old cluster is told "compacted", and its reader lists again.
//!
//! **Those who come back** speak in the old cluster's name. The new one's id shows that it succeeds that one, so that
//! each of its members can tell them, without having been told, that they are members no more; also an older
//! version believes that of who was a voter with it. They forget what they hold, and may be added.
//!
//! **A newcomer** whose log names no voter yet has heard of one all the same, its leader: that one is to be named, for it will
//! be turned away like any other. One that has heard of none has nothing to go on with, and only leaves.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::{Input, Machine, NodeId};

use super::applying::apply;
use super::message::{Body, ClusterId, Error, Event, Message, Record};
use super::{Cluster, Step};
use crate::log::{self, Ballot, Checkpoint, Log, Members, Position, Snapshot};
use crate::registry::Registry;

/// A cluster that goes on without its lost majority begins its revisions at the next multiple of this. At a hundred
/// thousand entries a second the old one would need four months to get there.
pub const GENERATION: u64 = 1_000_000_000_000;
/// No cluster is lost before nobody has led for so long, in milliseconds.
pub const LOST_AFTER_MS: u64 = 3_000;

/// The bytes of an id that stay as they are when a cluster goes on without its majority.
const FAMILY: usize = 8;

/// The first multiple of [`GENERATION`] that is at least half of one above `revision`. A restored cluster starts at an
/// arbitrary revision, so the very next multiple may be within reach of the lost majority.
pub(super) fn next_generation(revision: u64) -> u64 {
    ((revision + GENERATION / 2) / GENERATION + 1) * GENERATION
}

impl ClusterId {
    /// Whether this cluster went on from `other`, or from one that did, when a majority was lost.
    #[must_use]
    pub fn succeeds(&self, other: &ClusterId) -> bool {
        let later = self.generation().wrapping_sub(other.generation());
        self.0[..FAMILY] == other.0[..FAMILY] && (1..1 << 15).contains(&later)
    }

    fn generation(&self) -> u16 {
        u16::from_be_bytes([self.0[FAMILY], self.0[FAMILY + 1]])
    }

    /// The id of the cluster that goes on from this one. Two that do so without knowing of each other differ.
    fn next(&self, entropy: &mut impl rand_core::Rng) -> ClusterId {
        let mut next = *self;
        entropy.fill_bytes(&mut next.0[FAMILY..]);
        let generation = self.generation().wrapping_add(1);
        next.0[FAMILY..FAMILY + 2].copy_from_slice(&generation.to_be_bytes());
        next
    }
}

impl Cluster {
    /// Whether this node may go on without `without`: which are all the voters besides itself.
    ///
    /// # Errors
    ///
    /// [`Error::NotLost`] where a leader may yet be elected, [`Error::GivesUp`] with those who are to be named, and
    /// what keeps this node from taking part.
    pub fn is_lost(&self, without: &BTreeSet<NodeId>) -> Result<(), Error> {
        if self.id.is_none() {
            return Err(Error::NoCluster);
        }
        if self.aside.is_some() {
            return Err(Error::OldCopy);
        }
        if self.halted.is_some() {
            return Err(Error::Halted);
        }
        if !self.keeps_data() && !bug!(witnesses_go_on_alone) {
            return Err(Error::WrongSeat(self.me));
        }
        let (reach, members) = (self.reach(), self.log.members());
        let majority = reach.reachable.len() >= members.quorum();
        let lately = self.now < self.led_since.after_ms(LOST_AFTER_MS);
        if majority || lately || self.told_leader.is_some() {
            return Err(Error::NotLost(reach));
        }
        let others = self.other_voters();
        if !others.iter().eq(without) {
            return Err(Error::GivesUp(others));
        }
        Ok(())
    }

    /// The voters besides itself of which this node knows.
    fn other_voters(&self) -> Vec<NodeId> {
        let (voters, promised) = (&self.log.members().voters, self.log.promised());
        let is_new = voters.is_empty() && !bug!(newcomers_go_on_without_a_name);
        let leader = (is_new && promised != Ballot::ZERO).then_some(promised.node);
        voters.iter().copied().chain(leader).filter(|node| *node != self.me).collect()
    }

    /// Goes on alone.
    pub(super) fn recover(&mut self, step: &mut Step<'_>, ticket: u64, without: &BTreeSet<NodeId>) {
        let lost = match (self.is_lost(without), self.id) {
            (Ok(()), Some(lost)) => lost,
            (Err(error), _) => return step.tell(Event::Answer { ticket, result: Err(error) }),
            (Ok(()), None) => return,
        };
        if self.log.members().voters.is_empty() && without.is_empty() {
            self.leave(step, self.since);
            return step.tell(Event::Answer { ticket, result: Err(Error::NoCluster) });
        }
        let mut registry = match self.all_that_is_held() {
            Ok(registry) => registry,
            Err(error) => return step.tell(Event::Answer { ticket, result: Err(error) }),
        };
        let last = registry.revision();
        let since = match bug!(tokens_go_on_from_the_lost_log) {
            true => last + 1,
            false => next_generation(last.max(self.since)),
        };
        let members = Members::of([step.cx.me]);
        registry.members(since, &members);
        if !bug!(watches_resume_across_a_recovery) {
            registry.clear_history();
        }
        let promised = self.log.promised();
        let at = Position { ballot: promised, index: since };
        let snapshot = Snapshot { at, members, data: registry.encode() };
        let cluster = lost.next(&mut step.cx.random("cluster id"));
        // First that it is another cluster: the old one with this log would have a leader of its own. Who dies in
        // between has not gone on (`take_back_recovery`).
        step.fx.persist(Record::Joined { cluster, since });
        let checkpoint = Checkpoint { snapshot, promised, tail: Vec::new() };
        let record = log::Record::Snapshot(Box::new(checkpoint));
        step.fx.persist(Record::Log(record.clone()));
        self.give_up((lost, self.since));
        self.log = Log::new(self.config.timing, self.config.priority);
        self.log.restore(record);
        (self.id, self.since, self.gone) = (Some(cluster), since, None);
        self.compacting = None;
        self.founding = Some(ticket);
        self.write_behind_snapshot(step);
        self.feed(step, Input::Start);
        step.fx.emit(Event::Joined(cluster));
    }

    /// The journal ends where this node was about to go on alone: it has not.
    pub(super) fn take_back_recovery(&mut self, step: &mut Step<'_>) {
        if let Some((cluster, since)) = self.recovering.take() {
            bug!(half_a_recovery_stands => return);
            step.fx.persist(Record::Joined { cluster, since });
            (self.id, self.since) = (Some(cluster), since);
        }
    }

    /// The registry as all entries of this node's log make it.
    pub(super) fn all_that_is_held(&self) -> Result<Registry, Error> {
        let mut registry = self.registry.clone();
        bug!(only_the_committed_is_recovered => return Ok(registry));
        for index in registry.revision() + 1..=self.log.last().index {
            let Some(entry) = self.log.get(index) else { break };
            let applied = apply(&mut registry, index, &entry.payload, self.supported);
            applied.map(drop).map_err(|_| Error::Halted)?;
        }
        Ok(registry)
    }

    /// Somebody speaks in the name of a cluster that went on as this one, without who speaks.
    pub(super) fn turn_away_the_lost(
        &self,
        step: &mut Step<'_>,
        from: NodeId,
        lost: ClusterId,
        body: &Body,
    ) {
        if !matches!(body, Body::Removed { .. }) && !bug!(lost_majority_goes_on) {
            let body = Body::Removed { at: self.registry.revision() };
            step.fx.send(from, Message { cluster: lost, body });
        }
    }
}

//! Raising the cluster's [feature level](Level).
//!
//! Each node learns from its host which level a linked peer supports. The leader appends
//! [`Payload::Level`](crate::log::Payload::Level) as soon as every member is reachable and supports a higher level. Until
//! then nothing is sent or stored that an older member cannot read. The only member of a new, restored or recovered
//! cluster therefore raises it at once, and the command that created the cluster is answered after that.
//!
//! A level above [`Level::AUTOMATIC`] is entered only on [`Request::Upgrade`], and until then is not reported.
//!
//! **Safety does not depend on that check.** A version that lacks the level halts when the entry is committed. Snapshots
//! that replace the entry have a new format version, and [`Record::Level`] follows each of them, also on a witness.

use alloc::vec::Vec;

use quorate_machine::{Input, NodeId};

use super::leading::ProposalBatch;
use super::message::{Error, Event, Record, Request};
use super::{Cluster, Step};
use crate::log;
use crate::registry::{Level, Reply};

/// The feature level of a cluster and of its members, as one node sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Levels {
    /// The cluster's level.
    pub cluster: u8,
    /// The highest level that this node supports, among those that the cluster has or reaches by itself.
    pub supported: u8,
    /// The highest level that each member supports, up to this node's own. `None` if there is no link to it.
    pub members: Vec<(NodeId, Option<u8>)>,
    /// The members without a link that may support less than this node: the cluster's level does not
    /// rule that out, nor did they advertise as much when they were last linked.
    pub unverified: Vec<NodeId>,
}

impl Request {
    /// The lowest level at which a cluster accepts this request.
    pub(super) fn level(&self) -> Level {
        match self {
            Request::Change(command) => command.level(),
            Request::Query { query, read: _ } => query.level(),
            Request::Upgrade { level: _ }
            | Request::KeepAlive { lease: _ }
            | Request::Add { node: _, seat: _ }
            | Request::Remove { node: _ }
            | Request::Promote { node: _ }
            | Request::HandOver { to: _ }
            | Request::Dissolve => Level::V1,
        }
    }
}

impl Cluster {
    /// Limits this node to feature levels up to `level`, to simulate clusters of mixed versions.
    #[must_use]
    pub fn supporting(self, level: Level) -> Cluster {
        Cluster { supported: level, ..self }
    }

    /// Makes this node raise the level only on [`Request::Upgrade`], as version 0.3 does, to simulate
    /// the clusters that it has founded.
    #[must_use]
    pub fn rising_on_request(self) -> Cluster {
        Cluster { rises: false, ..self }
    }

    /// Returns the cluster's feature level and the levels that its members support.
    #[must_use]
    pub fn levels(&self) -> Levels {
        let supported = self.supported.number().min(Level::AUTOMATIC.number().max(self.level));
        let level_of = |node: NodeId| (node, self.level_of(&node).map(|it| it.min(supported)));
        let members = self.log.members().all().map(level_of).collect();
        let is_unverified = |node: &NodeId| {
            let known = self.last_levels.get(node).map_or(self.level, |last| self.level.max(*last));
            self.level_of(node).is_none() && known < supported
        };
        let unverified = self.log.members().all().filter(is_unverified).collect();
        Levels { cluster: self.level, supported, members, unverified }
    }

    /// Remembers the level of a member whose link has closed.
    pub(super) fn retire_level(&mut self, peer: NodeId) {
        if let Some(level) = self.peer_levels.remove(&peer) {
            self.last_levels.insert(peer, level);
        }
        self.last_levels.retain(|node, _| self.log.members().has(node));
    }

    /// Returns the highest level that `node` supports, or `None` if it is not connected.
    fn level_of(&self, node: &NodeId) -> Option<u8> {
        if *node == self.me {
            return Some(self.supported.number());
        }
        let advertised = self.peer_levels.get(node).copied().unwrap_or(Level::V1.number());
        self.links.contains_key(node).then_some(advertised)
    }

    /// Whether `node` is known not to support `level`.
    pub(super) fn is_below_level(&self, node: &NodeId, level: u8) -> bool {
        self.level_of(node).is_some_and(|supported| supported < level)
    }

    /// Checks that every member, in any role, is reachable and supports `level`.
    pub(super) fn check_upgrade(&self, level: u8) -> Result<(), Error> {
        let members = self.log.members();
        let is_outdated = |node: &NodeId| {
            bug!(upgrade_asks_only_full_voters => if !members.leads(node) { return false });
            self.is_below_level(node, level)
        };
        if let Some(node) = members.all().find(is_outdated) {
            return Err(Error::WrongSeat(node));
        }
        bug!(upgrade_ignores_absent_members => return Ok(()));
        match members.all().find(|node| !self.reaches(node)) {
            Some(node) => Err(Error::Unreachable(node)),
            None => Ok(()),
        }
    }

    /// Returns the level to which this node, as the leader, can raise the cluster now.
    pub(super) fn next_level(&self) -> Option<u8> {
        let highest = self.supported.min(Level::AUTOMATIC);
        let above = self.registry.level().number() + 1..=highest.number();
        above.rev().find(|level| self.rises && self.check_upgrade(*level).is_ok())
    }

    /// Answers the command that created the cluster, once this node leads it at its final level.
    pub(super) fn answer_founder(&mut self, step: &mut Step<'_>) {
        let is_due = self.leading.is_some() && self.next_level().is_none();
        if let Some(ticket) = self.init_request.take_if(|_| is_due) {
            let revision = self.registry.revision();
            step.emit_now(Event::Answer { ticket, result: Ok(Reply::Done { revision }) });
        }
    }

    /// Proposes the entry that raises the level. It queues with membership changes, so none is in flight.
    pub(super) fn propose_level(&mut self, step: &mut Step<'_>, level: u8) {
        let ticket = self.next_request_id();
        if let Some(leading) = &mut self.leading {
            leading.batches.insert(ticket, ProposalBatch::Change);
        }
        self.drive_log(step, Input::Command(log::Command::Raise { ticket, level }));
    }

    /// Records the registry's level if it has risen.
    pub(super) fn note_level(&mut self, step: &mut Step<'_>) {
        let level = self.registry.level().number();
        if level > self.level {
            self.level = level;
            self.write_level(step);
        }
    }

    /// Persists the feature level. A journal without this record is at the first level.
    pub(super) fn write_level(&self, step: &mut Step<'_>) {
        if self.level > Level::V1.number() {
            step.fx.persist(Record::Level(self.level));
        }
    }

    /// The level with this number, if this node supports it.
    pub(super) fn supports(&self, number: u8) -> Option<Level> {
        Level::from_number(number).filter(|level| *level <= self.supported)
    }
}

//! Repair of a member's journal and snapshot files.
//!
//! **While it runs**, a node has everything in memory. When its host finds a damaged file, it writes
//! a new checkpoint or a new base file.
//!
//! **At startup**, the node compares what it has restored with its [`Seal`]. If records or snapshot
//! files are lost, it takes its membership and its promise from the seal, keeps what is usable, and
//! lets the log fetch the rest from the leader. It overwrites nothing until a leader has made
//! contact, because the same fault may have struck every member. A node with the only copy halts.
//!
//! **Without a usable seal** the node is suspended, since it does not know its own promise. Every
//! candidate stores its ballot before it asks for promises, so the other voters together do know an
//! upper bound. Once all of them and a leader have answered a survey, the node continues as if that
//! had been its seal.

use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{Machine, NodeId, Time};
use rand_core::Rng;

use super::message::{Body, ClusterId, Event, Halt, Message, Record, Seal};
use super::report::Condition;
use super::{Cluster, REPEAT_MS, SILENT_TIMEOUTS, Step};
use crate::log::{
    self, Ballot, Extension, LeaderView, Log, Position, Repair, Stranded, TimingBounds,
};

/// The state of a node whose host stores seals.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Resilience {
    /// Set if the timing follows the network.
    pub(super) bounds: Option<TimingBounds>,
    /// The linked peers that can decode [`Extension`]s.
    pub(super) peers: SortedSet<NodeId>,
    /// The seal from the disk, until the node has acted on it.
    pub(super) stored: Option<Seal>,
    /// Whether the log has been discarded in memory, but not yet in the journal.
    pub(super) is_discard_pending: bool,
    /// Whether a suspension may end without the operator.
    returns_unattended: bool,
    pub(super) survey: Option<Survey>,
    pub(super) repairs: u64,
    pub(super) rewrites: u64,
}

/// The answers that a suspended node has collected.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Survey {
    cluster: ClusterId,
    nonce: u64,
    sent_at: Time,
    /// The promise of each peer. There are at most as many as links.
    promises: SortedMap<NodeId, Ballot>,
    leader: Option<(Ballot, LeaderView)>,
}

impl Cluster {
    /// Gives the node the last seal that its host stored, which enables repair and adaptive timing.
    /// Call it after restoring the journal and attaching the snapshot disk, and before the start.
    /// The host must store [seals](Seal) from then on.
    ///
    /// With `is_original`, the host knows that the disk is not a copy of one that may still be in
    /// use. A suspension then ends without the operator.
    pub fn restore_seal(&mut self, seal: Seal, is_original: bool) {
        assert!(!self.started, "the seal must be restored before the node starts");
        self.resilience.stored = Some(seal);
        self.resilience.returns_unattended = is_original;
        self.resilience.bounds = Some(TimingBounds::default());
    }

    /// Notes that `peer` can decode [`Extension`]s. Call it before its link comes up.
    pub fn enable_extensions(&mut self, peer: NodeId) {
        self.resilience.peers.insert(peer);
    }

    /// Returns the seal for the records that have been persisted so far.
    #[must_use]
    pub fn seal(&self) -> Seal {
        self.resilience.stored.unwrap_or_else(|| Seal {
            member: self.id.map(|cluster| (cluster, self.since)),
            level: self.level,
            is_only_copy: self.is_only_copy(),
            promised: self.log.promised(),
            last: self.log.floor(),
            commit: self.log.commit(),
            reserved_us: self.log.reserved_us(),
            repair: self.log.repair(),
            may_be_behind: false,
        })
    }

    /// Returns why this node is fetching entries that it may have had before, if it is.
    #[must_use]
    pub fn repair(&self) -> Option<Repair> {
        self.log.repair()
    }

    /// Returns how much longer than on a local network a request may take across a failover, in
    /// milliseconds: one timeout to notice the failure, and one for the election.
    #[must_use]
    pub fn request_slack_ms(&self) -> u64 {
        2 * self.log.timing().election_us.saturating_sub(TimingBounds::MIN_US) / 1_000
    }

    /// Returns the state of repairs, and the current timing.
    #[must_use]
    pub fn condition(&self) -> Condition {
        Condition {
            repair: self.log.repair(),
            last_index: self.log.last().index,
            applied_index: self.registry.index(),
            stranded: self.stranded().collect(),
            is_snapshot_damaged: self.is_snapshot_damaged(),
            returns_unattended: self.suspension.is_some() && self.resilience.returns_unattended,
            election_timeout_us: self.log.timing().election_us,
            heartbeat_us: self.log.timing().heartbeat_us,
            round_trip_us: self.log.round_trip_us(self.now),
            repairs: self.resilience.repairs,
            rewrites: self.resilience.rewrites,
            needless_elections: self.log.needless_elections(),
        }
    }

    /// Returns the linked members that cannot help this leader commit. With fixed timing, silence
    /// may be the network's fault, and there are none.
    pub(super) fn stranded(&self) -> impl Iterator<Item = (NodeId, Stranded)> {
        let silent_us = SILENT_TIMEOUTS * self.log.timing().election_us;
        let stranded = self.log.stranded(Time(self.now.0.saturating_sub(silent_us)));
        stranded
            .take_while(|_| self.resilience.bounds.is_some())
            .filter(|(node, _)| self.links.contains_key(node))
    }

    /// Returns whether this node is the only voter that stores data. An incomplete log may list
    /// the members of long ago.
    fn is_only_copy(&self) -> bool {
        let members = self.log.members();
        self.log.repair() != Some(Repair::LostRecords)
            && members.voters.iter().filter(|node| members.leads(node)).eq([&self.me])
    }

    /// Compares the restored state with the stored seal, and starts a repair if something is lost.
    pub(super) fn apply_seal(&mut self, step: &mut Step<'_>) -> Result<(), Halt> {
        let Some(mut seal) = self.resilience.stored else { return Ok(()) };
        let member = seal.member.filter(|(cluster, since)| !self.has_left(*cluster, *since));
        let is_same = self.id.map(|cluster| (cluster, self.since)) == member;
        // The journal may have lost its beginning, which its length does not show.
        let is_short = self.log.has_gap()
            || is_same && self.log.last().index < seal.commit
            || self.id.is_none() && self.left.is_none();
        if member.is_some() && is_short {
            seal = seal.after_damage();
            self.resilience.stored = Some(seal);
        }
        match (seal.repair, member) {
            (Some(Repair::LostRecords), Some(member)) => self.recall(step, &seal, member)?,
            (Some(Repair::TornTail), _) if self.id.is_some() => {
                self.log.begin_repair(Repair::TornTail, Position::end_of(self.log.promised()));
            }
            _ => {}
        }
        let has_copies = !seal.is_only_copy && !self.is_only_copy();
        bug!(damaged_snapshot_stops_the_node => let has_copies = false);
        if self.log.has_gap() && member.is_some() || has_copies && self.is_snapshot_lost() {
            self.discard_log();
        }
        self.log.set_reserved_us(seal.reserved_us.max(self.log.reserved_us()));
        self.resilience.stored = None;
        Ok(())
    }

    /// Takes from `seal` what a damaged journal may have lost.
    fn recall(
        &mut self,
        step: &mut Step<'_>,
        seal: &Seal,
        (cluster, since): (ClusterId, u64),
    ) -> Result<(), Halt> {
        if !seal.is_only_copy {
            self.drop_earlier_membership(step, (cluster, since));
        }
        let is_other = self.id.is_some_and(|own| (own, self.since) != (cluster, since));
        let is_whole = self.id.is_some() && !self.log.has_gap() && self.log.last() >= seal.last;
        if is_other || seal.is_only_copy && !is_whole {
            return Err(Halt::Journal);
        }
        if self.id.is_none() {
            step.fx.persist(Record::Joined { cluster, since });
            self.enter(cluster, since);
            step.fx.emit(Event::Joined(cluster));
        }
        if seal.level > self.level {
            self.level = seal.level;
            self.write_level(step);
        }
        let promised = seal.promised;
        bug!(promise_lost_with_the_journal => let promised = Ballot::ZERO);
        self.log.restore(log::Record::Promised(promised));
        step.fx.persist(Record::Log(log::Record::Promised(self.log.promised())));
        self.log.begin_repair(Repair::LostRecords, seal.last);
        Ok(())
    }

    /// Treats a journal that ends before the seal's membership began like a missing one. The node may
    /// have had another role then, or have been in another cluster.
    fn drop_earlier_membership(&mut self, step: &mut Step<'_>, (cluster, since): (ClusterId, u64)) {
        match self.id {
            Some(own) if own != cluster => {
                let at = self.since.max(self.log.last().index);
                self.write_left(step, own, at, self.log.promised());
            }
            // The checkpoint that replaces the log also records the membership.
            Some(_) if self.since < since => {
                self.since = since;
                self.discard_log();
            }
            _ => {}
        }
    }

    /// Starts again with an empty log, because the entries have nothing to be applied to.
    fn discard_log(&mut self) {
        self.log.set_forgotten(self.forgotten());
        let (floor, promised) = (self.log.floor(), self.log.promised());
        self.log = Log::new(self.config.timing, self.config.priority);
        self.log.restore(log::Record::Promised(promised));
        self.log.begin_repair(Repair::LostRecords, floor);
        self.files.iter_mut().for_each(super::files::SnapshotFiles::reset);
        self.resilience.is_discard_pending = true;
    }

    /// Prepares a log that is being repaired for a message from `from`.
    pub(super) fn before_log_message(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        message: &log::Message,
    ) {
        let log::Message::Append { ballot, .. } = *message else { return };
        if ballot.node != from || ballot < self.log.promised() {
            return;
        }
        if core::mem::take(&mut self.resilience.is_discard_pending) {
            self.write_checkpoint(step);
        }
        // An earlier version cannot say where its log ends, and trusts torn journals anyway.
        if self.log.repair() == Some(Repair::TornTail) && !self.resilience.peers.contains(&from) {
            self.accept_loss(step);
        }
    }

    /// Writes everything that the journal should contain again, so that all earlier records can be
    /// deleted.
    pub(super) fn write_checkpoint(&mut self, step: &mut Step<'_>) {
        step.fx.persist(Record::Log(self.log.checkpoint()));
        self.write_after_snapshot(step);
    }

    pub(super) fn rewrite_journal(&mut self, step: &mut Step<'_>) {
        let is_idle = self.halted.is_some() || self.suspension.is_some();
        if self.id.is_some() && !is_idle && !self.resilience.is_discard_pending {
            self.resilience.rewrites += 1;
            self.write_checkpoint(step);
        }
    }

    /// Continues with the records that are left, because the operator knows of no others.
    pub(super) fn accept_loss(&mut self, step: &mut Step<'_>) {
        if let Some(stored) = self.resilience.stored.filter(|_| !self.log.is_started()) {
            let is_unusable = self.id.is_none() || self.log.has_gap();
            self.resilience.stored = None;
            self.log.set_reserved_us(stored.reserved_us);
            if let Some((cluster, since)) = stored.member.filter(|_| is_unusable) {
                self.write_left(step, cluster, since.max(stored.commit), stored.promised);
            } else if self.id.is_some() {
                self.log.restore(log::Record::Promised(stored.promised));
                step.fx.persist(Record::Log(log::Record::Promised(self.log.promised())));
            }
        } else if self.log.repair().is_some() {
            self.log.abandon_repair(step.cx.now);
            // The host stores the next seal along with a record.
            step.fx.persist(Record::Log(log::Record::Promised(self.log.promised())));
        }
    }

    /// Handles the operator's confirmation that nothing newer exists, on a node that is not suspended.
    pub(super) fn take_part(&mut self, step: &mut Step<'_>) {
        if self.halted.take_if(|reason| *reason == Halt::Journal).is_some() {
            self.accept_loss(step);
            self.begin(step);
        } else if self.halted.is_none() {
            self.accept_loss(step);
        }
    }

    /// Advances the survey of a suspended node. Returns whether it has ended the suspension.
    pub(super) fn survey(&mut self, step: &mut Step<'_>, from: NodeId, message: &Message) -> bool {
        let cluster = message.cluster;
        let is_elsewhere = self.id.is_some_and(|own| own != cluster);
        if !self.resilience.returns_unattended || is_elsewhere || self.halted.is_some() {
            return false;
        }
        match &message.body {
            Body::Log(log::Message::Append { ballot, .. }) if ballot.node == from => {
                self.send_survey(step, cluster);
                false
            }
            Body::Log(log::Message::Extension(extension)) => {
                let Extension::Surveyed { nonce, promised, leader } = &**extension else {
                    return false;
                };
                let is_asked = |it: &&mut Survey| (it.cluster, it.nonce) == (cluster, *nonce);
                let Some(survey) = self.resilience.survey.as_mut().filter(is_asked) else {
                    return false;
                };
                survey.promises.insert(from, *promised);
                if let Some(leader) = leader.as_ref().filter(|_| promised.node == from) {
                    survey.leader = Some((*promised, leader.clone()));
                }
                self.end_survey(step)
            }
            _ => false,
        }
    }

    fn send_survey(&mut self, step: &mut Step<'_>, cluster: ClusterId) {
        let now = step.cx.now;
        let current = self.resilience.survey.take().filter(|survey| survey.cluster == cluster);
        let is_due = current.as_ref().is_none_or(|it| now >= it.sent_at.after_ms(REPEAT_MS));
        let survey = self.resilience.survey.insert(current.unwrap_or_else(|| Survey {
            cluster,
            nonce: step.cx.random("survey").next_u64(),
            sent_at: now,
            promises: SortedMap::new(),
            leader: None,
        }));
        if !is_due {
            return;
        }
        survey.sent_at = now;
        survey.promises.retain(|peer, _| self.resilience.peers.contains(peer));
        for peer in self.resilience.peers.iter().copied() {
            let body = Body::Log(Extension::Survey { nonce: survey.nonce }.into());
            step.fx.send_now(peer, Message { cluster, body });
        }
    }

    /// Ends the suspension if every other voter has answered, and none has promised more than the
    /// leader's ballot.
    fn end_survey(&mut self, step: &mut Step<'_>) -> bool {
        let Some(Survey { cluster, promises, leader: Some((ballot, view)), .. }) =
            self.resilience.survey.clone()
        else {
            return false;
        };
        let others: Vec<&NodeId> =
            view.members.voters.iter().filter(|it| **it != self.me).collect();
        let agrees = |node: &&NodeId| promises.get(*node).is_some_and(|it| *it <= ballot);
        // A former witness must start again with an empty log to take another role.
        let has_blanks = self.log.is_blank() && !view.members.witnesses.contains(&self.me);
        let is_member = view.members.has(&self.me) && !self.has_left(cluster, view.since);
        if !others.iter().all(agrees) || !is_member || has_blanks {
            return false;
        }
        // The journal may predate a removal, which must not be applied to this membership.
        let since = view.since.max(if self.id.is_some() { self.since } else { 0 });
        if self.id.is_some() {
            step.fx.persist(Record::Joined { cluster, since });
            self.since = since;
        }
        self.resilience.stored = Some(Seal {
            member: Some((cluster, since)),
            promised: ballot,
            last: view.last,
            repair: Some(Repair::LostRecords),
            ..Seal::unreadable()
        });
        self.end_suspension(step);
        true
    }
}

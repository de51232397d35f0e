//! The follower's handling of appends and snapshot chunks from its leader.

use alloc::boxed::Box;
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::entry::{Ballot, Entry, Members, Payload, Position};
use super::message::{Message, Piece, Snapshot};
use super::page::Page;
use super::{
    ElectionRole, Event, IncomingSnapshot, LeaderStickiness, Log, LogStep, MAX_SNAPSHOT, Record,
};

/// The fields of a [`Message::Append`].
pub(super) struct Append {
    pub(super) ballot: Ballot,
    pub(super) after: Position,
    pub(super) entries: Page,
    pub(super) commit: u64,
    pub(super) sent: Time,
}

impl Log {
    pub(super) fn on_append(&mut self, step: &mut LogStep<'_>, from: NodeId, append: Append) {
        let Append { ballot, after, entries, commit, sent } = append;
        if ballot < self.promised || ballot.node != from {
            let promised = self.promised;
            return step.fx.send(from, Message::Refuse { ballot, promised });
        }
        if matches!(&self.role, ElectionRole::Leading(leading) if leading.ballot == ballot) {
            return;
        }
        if self.leader != Some(ballot) && !self.accepts_as_leader(step.cx.now, from, ballot) {
            return;
        }
        if ballot > self.promised {
            self.promised = ballot;
            step.fx.persist(Record::Promised(ballot));
        }
        if self.leader != Some(ballot) || !matches!(self.role, ElectionRole::Following) {
            self.follow(step, Some(ballot));
        }
        self.bound = Some(LeaderStickiness { leader: Some(ballot), since: step.cx.now });
        self.schedule_campaign(step);
        if entries.iter().any(|entry| entry.ballot > ballot) {
            return;
        }
        let entries = self.stop_before_data_role(step.cx.me, entries);
        let matched = if self.entries.holds(after) {
            let end = after.index + entries.len() as u64;
            if !self.merge(step, after.index, entries) {
                return;
            }
            let committed = commit.min(end);
            bug!(committed_beyond_the_match =>
                let committed = commit.min(self.entries.last_index()));
            self.commit = self.commit.max(committed);
            Ok(end)
        } else {
            // "If desired, the protocol can be optimized to reduce the number of rejected
            // AppendEntries RPCs". If this log is shorter, it may just be lagging, so request
            // entries from its end. Otherwise fall back to the commit index, up to which the logs
            // must match, but which is low just after a restart.
            let end = self.entries.last_index();
            Err(if after.index > end { end } else { self.commit })
        };
        let appended = Message::Appended { ballot, matched, sent };
        bug!(appended_before_durable => {
            step.fx.send_now(from, appended);
            return self.pull_again(step, from, ballot);
        });
        step.fx.send(from, appended);
        self.pull_again(step, from, ballot);
    }

    /// Limits the entries that a node with a payload-free log accepts: it stops before an entry
    /// that gives it a role other than witness, because the cluster would then assume that it has
    /// the earlier data. The node instead learns of its removal, discards its log, and receives all
    /// entries with their data.
    fn stop_before_data_role(&self, me: NodeId, entries: Page) -> Page {
        let seats = |members: &Members| {
            members.all().any(|node| node == me) && !members.witnesses.contains(&me)
        };
        if !self.is_blank() || seats(self.entries.members()) {
            return entries;
        }
        let seated = |entry: &Entry| matches!(&entry.payload, Payload::Members(m) if seats(m));
        match entries.iter().position(seated) {
            Some(at) => entries.slice(0, at),
            None => entries,
        }
    }

    /// Requests the next snapshot chunk again if none has arrived for an election timeout.
    fn pull_again(&mut self, step: &mut LogStep<'_>, from: NodeId, ballot: Ballot) {
        let (now, patience_us, commit) = (step.cx.now, self.timing.election_us, self.commit);
        // Drop the partial snapshot if its entries have been committed here in the meantime.
        let needless = |incoming: &mut IncomingSnapshot| incoming.at.index <= commit;
        self.incoming.take_if(needless);
        if let Some(incoming) = &mut self.incoming
            && now.since_us(incoming.requested_at) > patience_us
        {
            incoming.requested_at = now;
            let (at, offset) = (Box::new(incoming.at), incoming.data.len() as u64);
            step.fx.send_now(from, Message::Pull { ballot, at, offset });
        }
    }

    /// Handles a snapshot chunk from the leader, or from the voter whose log this candidate is
    /// adopting.
    pub(super) fn on_chunk(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        ballot: Ballot,
        piece: Piece,
    ) {
        let Piece { at, members, offset, total, data } = piece;
        let takes_over = self.is_adopting_from(step, from, ballot);
        let follows = self.leader == Some(ballot) && ballot.node == from;
        if !(takes_over || follows)
            || at.index <= self.commit
            || at.ballot > ballot
            || total > MAX_SNAPSHOT
        {
            return;
        }
        let is_same = |incoming: &IncomingSnapshot| {
            bug!(snapshot_begun_is_never_replaced => return incoming.from == from);
            (incoming.from, incoming.at) == (from, at)
        };
        let incoming = match &mut self.incoming {
            Some(incoming) if is_same(incoming) => incoming,
            slot => {
                let (data, requested_at) = (Vec::new(), Time::ZERO);
                slot.insert(IncomingSnapshot { from, at, members, data, requested_at })
            }
        };
        if offset != incoming.data.len() as u64 {
            // This chunk is a duplicate. Answering every duplicate would also duplicate all later
            // chunks.
            return self.pull_again(step, from, ballot);
        }
        incoming.data.extend_from_slice(&data);
        let offset = incoming.data.len() as u64;
        if offset < total {
            incoming.requested_at = step.cx.now;
            return step.fx.send_now(from, Message::Pull { ballot, at: Box::new(at), offset });
        }
        let Some(IncomingSnapshot { at, members, data, .. }) = self.incoming.take() else { return };
        let snapshot = Snapshot { at, members, data: data.into() };
        self.persist_snapshot(step, snapshot.clone());
        self.emitted = at.index;
        step.fx.emit(Event::Restore(Box::new(snapshot)));
        self.continue_adopting(step);
    }
}

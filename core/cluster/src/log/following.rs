//! The follower's handling of appends and snapshot chunks from its leader.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::entry::{Ballot, Entry, Members, Payload, Position};
use super::leading::UNANSWERED;
use super::message::{Message, Piece, Snapshot};
use super::page::Page;
use super::window::{Flight, Window};
use super::{ElectionRole, Event, Log, LogStep, MAX_CHUNK, MAX_SNAPSHOT, Record};

/// Maximum number of snapshot chunks that are requested at a time.
const MAX_PULLS: usize = 8;
quorate_machine::limit!(MAX_PULLS: usize, 1..=4);

#[derive(Clone, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct IncomingSnapshot {
    /// The sender. Chunks from different senders cannot be mixed, because they may encode the same
    /// state differently.
    from: NodeId,
    at: Position,
    members: Members,
    data: Vec<u8>,
    /// When a chunk last arrived or was requested again.
    requested_at: Time,
    /// The size of the snapshot and of the sender's chunks, in bytes.
    total: u64,
    chunk_bytes: u64,
    /// The chunks that have been requested, which follow `data`.
    flights: VecDeque<Flight>,
    window: Window,
}

impl IncomingSnapshot {
    fn new(from: NodeId, at: Position, members: Members, total: u64) -> IncomingSnapshot {
        IncomingSnapshot {
            from,
            at,
            members,
            data: Vec::new(),
            requested_at: Time::ZERO,
            total,
            chunk_bytes: MAX_CHUNK::get() as u64,
            flights: VecDeque::new(),
            window: Window::default(),
        }
    }

    /// Requests as many further chunks as the window allows.
    fn pull(&mut self, step: &mut LogStep<'_>, from: NodeId, ballot: Ballot) {
        self.requested_at = step.cx.now;
        while self.window.has_room() && self.flights.len() < MAX_PULLS::get() {
            let offset = self.data.len() as u64 + self.flights.len() as u64 * self.chunk_bytes;
            if offset >= self.total && !self.flights.is_empty() {
                return;
            }
            self.flights.push_back(self.window.send(self.chunk_bytes, step.cx.now));
            step.fx.send_now(from, Message::Pull { ballot, at: Box::new(self.at), offset });
        }
    }
}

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

        // The leader counts the reply towards its lease, even a rejection, so this node must refuse
        // candidates first.
        self.bind(ballot, step.cx.now.after_us(self.base_timing.election_us));
        self.schedule_campaign(step);

        if entries.iter().any(|entry| entry.ballot > ballot) {
            return;
        }
        let entries = self.stop_before_data_role(step.cx.me, entries);
        let needs_reply = sent != UNANSWERED || !entries.is_empty();

        let matched = if self.entries.holds(after) {
            let end = after.index + entries.len() as u64;
            if !self.merge(step, after.index, entries) {
                return;
            }
            // Entries beyond `end` may be left from another leader.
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

        if !needs_reply {
            return;
        }
        let appended = Message::Appended { ballot, matched, sent };
        bug!(appended_before_durable => {
            step.fx.send_now(from, appended);
            return self.pull_again(step, from, ballot);
        });
        // The leader counts this copy, so the reply waits until the entries are durable.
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

    /// Requests the next snapshot chunks again if none has arrived for an election timeout. Call it
    /// only when a message from the sender arrives: that would have waited behind a slow chunk.
    fn pull_again(&mut self, step: &mut LogStep<'_>, from: NodeId, ballot: Ballot) {
        let now = step.cx.now;
        let patience_us = self.timing.election_us;
        let commit = self.commit;

        // Drop the partial snapshot if its entries have been committed here in the meantime.
        let needless = |incoming: &mut IncomingSnapshot| incoming.at.index <= commit;
        self.incoming.take_if(needless);

        if let Some(incoming) = &mut self.incoming
            && now.since_us(incoming.requested_at) > patience_us
        {
            incoming.flights.clear();
            incoming.window.clear();
            incoming.pull(step, from, ballot);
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
            slot => slot.insert(IncomingSnapshot::new(from, at, members, total)),
        };

        if offset != incoming.data.len() as u64 {
            // This chunk is a duplicate. Answering every duplicate would also duplicate all later
            // chunks.
            return self.pull_again(step, from, ballot);
        }

        incoming.data.extend_from_slice(&data);
        if let Some(flight) = incoming.flights.pop_front() {
            incoming.window.on_delivered(flight, step.cx.now);
        }
        if (incoming.data.len() as u64) < total {
            incoming.chunk_bytes = data.len() as u64;
            return incoming.pull(step, from, ballot);
        }

        let Some(IncomingSnapshot { at, members, data, .. }) = self.incoming.take() else { return };
        let snapshot = Snapshot { at, members, data: data.into() };
        self.persist_snapshot(step, snapshot.clone());
        self.emitted = at.index;
        step.fx.emit(Event::Restore(Box::new(snapshot)));
        self.continue_adopting(step);
    }
}

//! The primary role: replicates changes, reports which are durable, and maintains the in-sync set.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedSet;
use quorate_machine::{NodeId, Time};

use crate::replica::{Replication, StepContext};
use crate::role::{Flow, Peer, Primary, Role};
use crate::takeover::{MAX_ROUND_TRIP_US, RETRY_US};
use crate::{ChangeId, Event, InSync, Message};

/// Minimum time after which a peer that has not answered is asked for its position, in
/// microseconds.
const RETRANSMIT_US: u64 = 200_000;
/// No message is sent to a peer while this many bytes of changes are unacknowledged.
const MAX_IN_FLIGHT_BYTES: u64 = 4 << 20;
quorate_machine::limit!(MAX_IN_FLIGHT_BYTES: u64, 1..=4_096);
/// Minimum interval between instructions to compare pages, in microseconds. A replica that is not
/// ready for one answers with its position again at once.
const REFETCH_US: u64 = 50_000;
/// Time for which a replica must keep up before commits wait for it to join, in microseconds.
const TRAIL_US: u64 = 3_000_000;

impl Peer {
    /// Returns when an answer to a message that is sent now is overdue.
    fn overdue_at(&self, now: Time) -> Time {
        now.after_us(RETRANSMIT_US.max(2 * self.round_trip_us))
    }

    /// Decides whether commits wait for this peer. Under continuous commits, one that is further away
    /// than the members would otherwise never have them all.
    fn note_trailing(&mut self, is_candidate: bool, now: Time) {
        let keeps_up = is_candidate
            && self.hold_down_until.is_none()
            && self.timed.is_none_or(|(_, sent_at)| now.since_us(sent_at) < MAX_ROUND_TRIP_US);
        self.trails_since = keeps_up.then(|| self.trails_since.unwrap_or(now));
        self.is_awaited = self.trails_since.is_some_and(|since| now.since_us(since) >= TRAIL_US);
    }

    /// Handles a report that the peer has all changes up to `txid`.
    ///
    /// A connection delivers in order, so only an answer to a probe that shows no progress proves
    /// a loss. A timeout does not: the changes may still be queued on a slow link.
    fn on_acknowledged(&mut self, txid: u64, now: Time) {
        let grown = self.acked.is_none_or(|before| before < txid);
        let acked = self.acked.map_or(txid, |before| before.max(txid));
        self.acked = Some(acked);

        if let Some((_, sent_at)) = self.timed.take_if(|(timed, _)| *timed <= acked) {
            // The estimate rises slowly and falls at once, so that one stall changes little.
            let sample_us = now.since_us(sent_at).min(MAX_ROUND_TRIP_US);
            self.round_trip_us = sample_us.min((3 * self.round_trip_us + sample_us) / 4);
        }

        if self.sent <= acked {
            self.sent = acked;
            self.flow = Flow::Open;
            self.retransmit_at = None;
        } else if grown {
            self.flow = Flow::Open;
            self.retransmit_at = Some(self.overdue_at(now));
        } else if self.flow == Flow::Probing {
            self.sent = acked;
            self.flow = Flow::Resending;
            self.retransmit_at = None;
            self.timed = None;
        }
    }

    /// Instructs this peer, whose last change has the number `txid`, to compare pages.
    fn order_fetch(&mut self, step: &mut StepContext<'_>, to: NodeId, token: u64, txid: u64) {
        let now = step.cx.now;
        let earliest =
            self.last_fetch.filter(|(of, _)| *of == txid).map(|(_, at)| at.after_us(REFETCH_US));
        bug!(fetch_is_repeated_at_once => let earliest = None);
        if earliest > Some(now) {
            self.retransmit_at = earliest;
            return;
        }

        self.last_fetch = Some((txid, now));
        self.retransmit_at = Some(now.after_us(RETRY_US));
        step.fx.send_now(to, Message::Fetch { token });
    }
}

impl Replication {
    /// Fences a peer and requests its position, because it has just connected or has not answered.
    pub(crate) fn fence_peer(&mut self, step: &mut StepContext<'_>, to: NodeId) {
        let token = match &self.role {
            Role::Copy => return,
            Role::Leading(leading) => leading.token,
            Role::Primary(primary) => primary.token,
        };
        let Some(peer) = self.peers.get_mut(&to) else { return };
        if let Role::Primary(_) = &self.role {
            peer.retransmit_at = Some(peer.overdue_at(step.cx.now));
        }

        // The peer will reject the old primary from then on, so this node's own promise must be
        // durable first.
        step.fx.send(to, Message::Seal { token });
    }

    /// Handles a replica's report of its position.
    pub(crate) fn on_replica_position(
        &mut self,
        step: &mut StepContext<'_>,
        from: NodeId,
        change_id: ChangeId,
    ) {
        let txid = change_id.position.txid;
        let last = self.stand().position.txid;
        let in_history = match self.window.stand_at(txid) {
            Some(here) => here == change_id,
            None => self.state.history.has(change_id),
        };
        bug!(numbers_alone_are_compared =>
            let in_history = in_history || self.window.stand_at(txid).is_some());

        let Role::Primary(Primary { token, members, .. }) = &self.role else { return };
        let Some(peer) = self.peers.get_mut(&from) else { return };
        let compares = !in_history;
        bug!(compares_for_ever => let compares = compares || peer.compares);
        peer.compares = compares;

        let has_backlog = !in_history || peer.sent < last;
        // A late report says nothing about a replica that has since acknowledged everything.
        let is_behind = peer.acked.max(Some(txid)) < Some(last);
        peer.note_trailing(!has_backlog && is_behind && !members.contains(&from), step.cx.now);

        if !in_history {
            peer.acked = None;
            peer.hold_down_until = None;
            peer.timed = None;
            return peer.order_fetch(step, from, *token, txid);
        }

        if peer.acked.is_none() && !members.contains(&from) {
            // Apply a hold-down time, so that commits do not repeatedly wait for a flapping
            // replica.
            let enough = members.len() >= self.config.copies;
            let settle_us = if enough { self.config.settle_us } else { 0 };
            peer.hold_down_until = Some(step.cx.now.after_us(settle_us.max(1)));
        }

        peer.on_acknowledged(txid, step.cx.now);
        self.send(step, from);
        self.advance(step);
    }

    /// Sends a peer as many of the changes after the last one sent as may be in flight, or instructs
    /// it to compare pages.
    fn send(&mut self, step: &mut StepContext<'_>, to: NodeId) {
        let last = self.stand().position.txid;
        let now = step.cx.now;
        let Role::Primary(Primary { token, .. }) = &self.role else { return };
        let Some(peer) = self.peers.get_mut(&to) else { return };
        let Some(acked) = peer.acked else { return };

        while peer.sent < last {
            let Some((after, changes)) = self.window.after(peer.sent) else {
                peer.compares = true;
                return peer.order_fetch(step, to, *token, peer.sent);
            };

            let has_room = peer.flow == Flow::Open
                && self.window.bytes_between(acked, peer.sent) < MAX_IN_FLIGHT_BYTES::get();
            if peer.sent > acked && !has_room {
                return;
            }

            peer.sent = changes.last().expect("a change follows").stand.position.txid;
            if peer.flow == Flow::Open {
                peer.timed.get_or_insert((peer.sent, now));
            }

            // Do not postpone a running timer, or a steady stream of changes would hide a loss.
            peer.retransmit_at = peer.retransmit_at.or(Some(peer.overdue_at(now)));
            // Send before the local fsync. A change that survives only on a replica is harmless,
            // because it was never acknowledged.
            step.fx.send_now(to, Message::Append { token: *token, after, changes });
        }
    }

    /// Sends a new change at once to every peer that has been sent all earlier ones.
    pub(crate) fn replicate_change(&mut self, step: &mut StepContext<'_>) {
        let before = self.stand().position.txid - 1;
        let up_to_date = self.peers.iter().filter(|(_, peer)| peer.sent == before);
        let up_to_date: Vec<NodeId> = up_to_date.map(|(id, _)| *id).collect();
        up_to_date.into_iter().for_each(|peer| self.send(step, peer));
        self.advance(step);
    }

    /// Returns whether the configuration allows commits with this number of replicas.
    fn is_enough(&self, copies: usize) -> bool {
        bug!(fewer_copies_will_do => return true);
        copies >= self.required_copies() || self.config.alone
    }

    /// Reports newly durable commits, and adds a replica that has caught up to the in-sync set.
    pub(crate) fn advance(&mut self, step: &mut StepContext<'_>) {
        let last = self.stand().position.txid;
        let me = step.cx.me;
        let Role::Primary(primary) = &self.role else { return };

        // A commit also waits for the proposed members: the registry may already list them, and any
        // member may become the next primary.
        let proposed = primary.writing.iter().flat_map(|(_, members, _)| members);
        let awaited = || self.peers.iter().filter(|(_, peer)| peer.is_awaited).map(|(id, _)| id);
        let counts: SortedSet<&NodeId> =
            primary.members.iter().chain(proposed).chain(awaited()).collect();
        bug!(who_is_being_added_does_not_count => let counts = primary.members.iter().collect());
        let acked = |id: &NodeId| self.peers.get(id).and_then(|peer| peer.acked);
        bug!(silent_member_is_not_waited_for =>
            let counts = counts.into_iter().filter(|id| acked(id).is_some()).collect());
        let others = counts.into_iter().filter(|id| **id != me);
        let mut has: Vec<u64> = others.map(|id| acked(id).unwrap_or(0)).collect();
        has.sort_unstable();
        let slowest = has.first();
        bug!(half_of_them_will_do => let slowest = has.get(has.len() / 2));
        let everywhere = slowest.copied().unwrap_or(last);

        let have = primary.members.len();
        let enough = self.is_enough(have);
        let round_trips =
            primary.members.iter().chain(awaited()).filter_map(|id| self.peers.get(id));
        let patience_us =
            round_trips.map(|peer| 2 * peer.round_trip_us).fold(self.config.patience_us, u64::max);

        let Role::Primary(primary) = &mut self.role else { return };
        if enough && everywhere > primary.durable {
            primary.durable = everywhere;
            primary.commit_deadline = None;
            step.fx.emit_now(Event::Durable(everywhere));
        }

        let waits = primary.durable < last;
        if !waits {
            primary.commit_deadline = None;
        } else if primary.commit_deadline.is_none() {
            primary.commit_deadline = Some(step.cx.now.after_us(patience_us));
        }

        let short = waits && !enough;
        if core::mem::replace(&mut primary.short, short) != short && short {
            step.fx.emit_now(Event::Short { have, want: self.required_copies() });
        }

        self.add(step);
    }

    /// Adds a replica to the in-sync set if it has every acknowledged commit and its hold-down time
    /// has passed.
    fn add(&mut self, step: &mut StepContext<'_>) {
        let Role::Primary(Primary { members, writing: None, durable, .. }) = &self.role else {
            return;
        };
        let is_complete = |peer: &Peer| {
            let has_all = peer.acked.is_some_and(|acked| acked >= *durable);
            bug!(added_before_it_has_all => let has_all = peer.acked.is_some());
            has_all && peer.hold_down_until.is_none()
        };

        let new = self.peers.iter().find(|(id, peer)| !members.contains(*id) && is_complete(peer));
        if let Some((new, _)) = new {
            let mut members = members.clone();
            members.insert(*new);
            self.write(step, members);
        }
    }

    fn write(&mut self, step: &mut StepContext<'_>, members: BTreeSet<NodeId>) {
        let Role::Primary(primary) = &mut self.role else { return };
        let revision = self.registered.revision;
        let again = step.cx.now.after_us(RETRY_US);
        let in_sync =
            InSync { token: primary.token, primary: step.cx.me, members: members.clone() };
        primary.writing = Some((revision, members, again));
        step.fx.emit(Event::Write { revision, in_sync });
    }

    /// Handles a registry response or a change to the registry entry.
    pub(crate) fn on_registered(&mut self, step: &mut StepContext<'_>) {
        let Some(entry) = self.registered.in_sync.clone() else { return };
        let Role::Primary(primary) = &mut self.role else { return };
        if entry.token != primary.token {
            return self.promise(step, entry.token);
        }

        // A removed member must pass the hold-down time again.
        for removed in primary.members.difference(&entry.members) {
            if let Some(peer) = self.peers.get_mut(removed) {
                peer.hold_down_until = Some(step.cx.now.after_us(self.config.settle_us.max(1)));
            }
        }

        primary.members = entry.members;
        // A write that expects an earlier revision can no longer succeed.
        primary.writing.take_if(|(revision, ..)| *revision < self.registered.revision);
        self.advance(step);
    }

    pub(crate) fn primary_tick(&mut self, step: &mut StepContext<'_>) {
        let now = step.cx.now;
        let due = |at: &mut Time| *at <= now;

        let mut again = Vec::new();
        for (id, peer) in &mut self.peers {
            peer.hold_down_until.take_if(due);
            if peer.retransmit_at.take_if(due).is_some() {
                again.push(*id);
            }
        }

        for id in again {
            let Some(peer) = self.peers.get_mut(&id) else { continue };
            bug!(changes_are_queued_twice => peer.sent = peer.acked.unwrap_or(peer.sent));
            match peer.acked {
                Some(acked) if acked == peer.sent => self.send(step, id),
                Some(_) => {
                    peer.flow = Flow::Probing;
                    self.fence_peer(step, id);
                }
                None => self.fence_peer(step, id),
            }
        }

        let Role::Primary(primary) = &mut self.role else { return };
        if let Some((_, members, _)) = primary.writing.take_if(|(.., again)| *again <= now) {
            self.write(step, members);
        }

        let Role::Primary(primary) = &mut self.role else { return };
        if primary.commit_deadline.take_if(due).is_some() {
            self.on_commit_timeout(step);
        }
        self.advance(step);
    }

    /// Handles a commit timeout by asking the registry to remove the members that do not have the
    /// commit. If too few would remain, reports that commits are blocked.
    fn on_commit_timeout(&mut self, step: &mut StepContext<'_>) {
        let Role::Primary(Primary { durable, .. }) = self.role else { return };
        for peer in self.peers.values_mut().filter(|peer| peer.is_awaited) {
            peer.note_trailing(false, step.cx.now);
        }

        self.shrink_in_sync_set(step, |acked| acked > durable);
        let Role::Primary(Primary { members, short: false, .. }) = &self.role else { return };
        let has_it =
            |id: &&NodeId| self.peers.get(*id).is_some_and(|peer| peer.acked > Some(durable));
        let have = 1 + members.iter().filter(has_it).count();

        if !self.is_enough(have)
            && let Role::Primary(primary) = &mut self.role
            && primary.stuck_at.replace(durable) != Some(durable)
        {
            // Emit at once, like the `Durable` event that clears it, so that the two stay in order.
            step.fx.emit_now(Event::Short { have, want: self.required_copies() });
        }
    }

    /// Removes the members that are not connected without waiting for a commit to time out, unless too
    /// few would remain.
    pub(crate) fn remove_absent_members(&mut self, step: &mut StepContext<'_>) {
        let Role::Primary(Primary { durable, .. }) = self.role else { return };
        self.shrink_in_sync_set(step, |acked| acked >= durable);
    }

    /// Shrinks the in-sync set to the replicas whose acknowledged change number satisfies
    /// `will_do`, unless too few would remain.
    pub(crate) fn shrink_in_sync_set(
        &mut self,
        step: &mut StepContext<'_>,
        will_do: impl Fn(u64) -> bool,
    ) {
        let Role::Primary(Primary { members, writing: None, .. }) = &self.role else { return };

        let stays = |id: &&NodeId| {
            **id == step.cx.me
                || self.peers.get(*id).and_then(|peer| peer.acked).is_some_and(&will_do)
        };
        let rest: BTreeSet<NodeId> = members.iter().filter(stays).copied().collect();
        if rest.len() == members.len() || !self.is_enough(rest.len()) {
            return;
        }

        // Commits wait for the old set until the registry has confirmed the new one.
        self.write(step, rest.clone());
        bug!(goes_on_before_the_registry_knows => if let Role::Primary(primary) = &mut self.role {
            primary.members = rest;
        });
    }
}

#[cfg(test)]
mod tests;

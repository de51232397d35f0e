//! The data path: incoming entries, local writes, page transfers and watch updates. New entries are
//! gossiped in `new_entries`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedSet;
use quorate_machine::{Input, NodeId, Time, WallTime};
use quorate_mesh::gossip::{Gossip, News};
use quorate_mesh::transfer::{self, PAGE_ENTRIES, Range, Transfer};
use quorate_mesh::{gap, sync};
use quorate_store::dag::SlotName;
use quorate_store::entry::{Entry, Link};
use quorate_store::frontier::Tip;
use quorate_store::hlc::MAX_DRIFT_MS;
use quorate_store::store::{Arrival, Change, Outcome, Refusal, Store, WriteError};

use super::{
    Body, Disconnect, Event, MAX_FORGERIES, MAX_STRIKES, MAX_WAITING_WRITES, Message, Node, Notice,
    ReadPurpose, Step, UNPARK_MS, WriteFence, message,
};

/// The state of outgoing transfers and gossip, and of received entries that were parked or
/// rejected.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Exchange {
    pub(super) transfer: Transfer,
    pub(super) spread: Gossip,
    /// When to retry the parked entries, whose timestamps are in the future.
    pub(super) unpark_at: Option<Time>,
    /// Number of rejected entries, by reason.
    pub(super) refused: BTreeMap<Refusal, u64>,
}

/// The aggregate result of one batch of store outcomes.
#[derive(Default)]
pub(super) struct Summary {
    /// The newly applied entries, to be gossiped.
    pub(super) new_entries: Vec<Bytes>,
    /// The chain positions of the newly applied entries.
    pub(super) advanced: Vec<Link>,
    applied: usize,
    members: bool,
}

impl Node {
    /// Handles a client's write: executes it, queues it behind the write fence, or rejects it.
    pub(super) fn on_write(&mut self, step: &mut Step<'_>, ticket: u64, changes: Vec<Change>) {
        match self.fence_refusal() {
            Some(error) => step.fx.emit(Event::Written { ticket, result: Err(error) }),
            None if self.own.fence == WriteFence::Whole => self.write(step, ticket, &changes),
            None => self.own.waiting.push_back((ticket, changes)),
        }
    }

    /// Returns the reason why any write would be rejected now, regardless of its contents. Runs the
    /// same checks as a write, so a status report cannot miss one.
    #[must_use]
    pub fn write_refusal(&self, wall: WallTime) -> Option<WriteError> {
        let Some(store) = &self.store else { return Some(WriteError::NotAMember) };
        match store.may_write(&self.id(), wall).err() {
            // These errors take precedence, because they remain after the write fence is lifted.
            lasting @ Some(WriteError::Removed | WriteError::Forked | WriteError::Mirror) => {
                lasting
            }
            other => self.fence_refusal().or_else(|| self.clock_refusal()).or(other),
        }
    }

    /// Returns the error for a write that can be neither executed nor queued, because the node's
    /// own chain may be incomplete.
    fn fence_refusal(&self) -> Option<WriteError> {
        match self.own.fence {
            WriteFence::Whole => None,
            WriteFence::Joining if !self.is_known() => Some(WriteError::NotAMember),
            WriteFence::Joining if self.peers.open.is_empty() => Some(WriteError::CatchingUp),
            WriteFence::Learning { .. } | WriteFence::Joining => {
                (self.own.waiting.len() >= MAX_WAITING_WRITES::get()).then_some(WriteError::Busy)
            }
            WriteFence::Down | WriteFence::Suspect => {
                let why = self.store.as_ref().map(Store::catching_up);
                Some(why.unwrap_or(WriteError::CatchingUp))
            }
        }
    }

    fn clock_refusal(&self) -> Option<WriteError> {
        let ahead_ms = self.clock_ahead_ms();
        (ahead_ms > MAX_DRIFT_MS).then_some(WriteError::ClockAhead { ahead_ms })
    }

    pub(super) fn write(&mut self, step: &mut Step<'_>, ticket: u64, changes: &[Change]) {
        let me = self.id();
        let refusal = self.clock_refusal();
        let identity = self.config.identity.clone();
        let mut outcomes = Vec::new();
        let result = match (&mut self.store, refusal) {
            (None, _) => Err(WriteError::NotAMember),
            (Some(_), Some(refusal)) => Err(refusal),
            (Some(store), None) => store.write(&identity, changes, step.cx.wall, &mut outcomes),
        };
        bug!(acknowledged_before_written => step.fx.emit(Event::Written {
            ticket,
            result: result.clone()
        }));
        self.publish_own_entry(step, outcomes, me);
        step.fx.emit(Event::Written { ticket, result });
    }

    /// Persists and gossips an entry that this node has written.
    pub(super) fn publish_own_entry(
        &mut self,
        step: &mut Step<'_>,
        outcomes: Vec<Outcome>,
        me: NodeId,
    ) {
        let mut summary = self.record(step, outcomes, me);
        self.gossip_entries(step, &mut summary, me);
        self.apply_membership_change(step, &summary);
    }

    /// Returns how far the local clock is ahead of all peers with a known clock offset, in
    /// milliseconds. If it is too far ahead, every peer would park this node's entries.
    fn clock_ahead_ms(&self) -> u64 {
        let offsets =
            self.peers.open.keys().filter_map(|peer| self.children.detector.clock_offset_ms(*peer));
        bug!(one_slow_clock_stops_writes =>
            return offsets.min().map_or(0, |it| it.min(0).unsigned_abs()));
        offsets.max().map_or(0, |nearest| u64::try_from(-nearest).unwrap_or(0))
    }

    /// Handles a transfer message: a page of entries, or an acknowledgement.
    pub(super) fn on_transfer(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        message: transfer::Message,
    ) {
        match message {
            transfer::Message::Ack { serial } => {
                self.exchange.transfer.acknowledged(from, serial, step.cx.now);
            }
            transfer::Message::Page { serial, entries, last } => {
                if entries.len() > PAGE_ENTRIES::get() {
                    return self.disconnect(step, from, Disconnect::Malformed);
                }
                let Some(summary) = self.ingest(step, from, entries) else { return };
                self.apply_membership_change(step, &summary);
                if summary.applied > 0 {
                    self.ask_own_tip(step, from);
                }
                // `send` delays the acknowledgement until the page is durable, because an
                // acknowledged page is not resent.
                step.fx.send(from, Message::Transfer(transfer::Message::Ack { serial }));
                let peer = self.peers.open.get_mut(&from);
                let (brought, all) = peer.map_or((false, false), |peer| {
                    peer.transfer_brought_new |= summary.applied > 0;
                    let brought = peer.transfer_brought_new;
                    peer.transfer_brought_new &= !last;
                    (brought, last && peer.knows_our_tips)
                });
                if all {
                    self.caught_up(step, from);
                }
                if brought {
                    self.sync_soon(step);
                    if last {
                        // Update the tips first, or the sync offer would omit this page and cause
                        // it to be resent.
                        self.advance_tips(step);
                        let start = sync::Command::Start { peer: from };
                        self.feed_sync(step, Input::Command(start));
                    }
                }
            }
        }
    }

    /// Adds a peer's entries to the store. Returns `None` if they caused the peer to be
    /// disconnected.
    pub(super) fn ingest(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        entries: Vec<Bytes>,
    ) -> Option<Summary> {
        let held_at = |author: &NodeId, seq| self.store.as_ref()?.hash_at(author, seq);
        let is_stored = |bytes: &Bytes| {
            bug!(duplicate_applied_twice => return false);
            Entry::is_held(bytes, held_at)
        };
        let new = entries.into_iter().filter(|bytes| !is_stored(bytes));
        let Ok(batch) = new.map(Entry::decode).collect::<Result<Vec<_>, _>>() else {
            self.disconnect(step, from, Disconnect::Malformed);
            return None;
        };
        let arrival = Arrival { from, now: step.cx.now, wall: step.cx.wall };
        let mut outcomes = Vec::new();
        if let Some(store) = &mut self.store {
            store.ingest(batch, arrival, &mut outcomes);
        }
        let summary = self.record(step, outcomes, from);
        // New valid entries offset invalid signatures, because they vouch for most of the entries
        // rejected earlier.
        if let Some(forgeries) = self.peers.forgeries.get_mut(&from) {
            forgeries.count = forgeries.count.saturating_sub(summary.applied as u32);
        }
        if !self.peers.open.contains_key(&from) {
            self.apply_membership_change(step, &summary);
            return None;
        }
        Some(summary)
    }

    pub(super) fn expire(&mut self, step: &mut Step<'_>) {
        let mut outcomes = Vec::new();
        if let Some(store) = &mut self.store {
            store.expire(step.cx.now, step.cx.wall, &mut outcomes);
        }
        let me = self.id();
        let summary = self.record(step, outcomes, me);
        self.apply_membership_change(step, &summary);
        if summary.applied > 0 {
            self.sync_soon(step);
        }
    }

    pub(super) fn unpark(&mut self, step: &mut Step<'_>) {
        let mut outcomes = Vec::new();
        if let Some(store) = &mut self.store {
            store.unpark(step.cx.wall, &mut outcomes);
            let parked = store.orphans().parked() > 0;
            self.exchange.unpark_at = parked.then(|| step.cx.now.after_ms(UNPARK_MS));
        }
        let me = self.id();
        let summary = self.record(step, outcomes, me);
        self.apply_membership_change(step, &summary);
        if summary.applied > 0 {
            self.sync_soon(step);
        }
    }

    /// Converts the store's outcomes into records, requests and events. `from` is the source of the
    /// entries concerned.
    pub(super) fn apply_outcomes(
        &mut self,
        step: &mut Step<'_>,
        outcomes: Vec<Outcome>,
        from: NodeId,
    ) {
        let summary = self.record(step, outcomes, from);
        self.apply_membership_change(step, &summary);
    }

    fn record(&mut self, step: &mut Step<'_>, outcomes: Vec<Outcome>, from: NodeId) -> Summary {
        let me = self.id();
        let mut summary = Summary::default();
        let (mut changed, mut hunted) = (SortedSet::<Vec<u8>>::new(), SortedSet::new());
        let mut conflicts = Vec::new();
        for outcome in outcomes {
            match outcome {
                Outcome::Stored { position, entry } => {
                    self.persist(step, position, Body::Entry(entry.bytes().clone()));
                }
                Outcome::Applied { entry, .. } => {
                    summary.applied += 1;
                    summary.advanced.push(entry.link());
                    if from != me
                        && self.store.as_ref().is_some_and(|it| it.is_own(&entry.header().author))
                    {
                        self.on_own_entry_returned(step, entry.link());
                    }
                    summary.new_entries.push(entry.bytes().clone());
                }
                Outcome::Changed(slots) if !self.watches.is_empty() => {
                    changed.extend(slots.iter().map(|slot| SlotName::parts(slot.as_bytes()).0));
                }
                Outcome::Changed(_) => {}
                Outcome::Missing { author, from, to, shown_by } => {
                    let missing = gap::Command::Missing { author, from, to, shown_by };
                    self.feed_gap(step, Input::Command(missing));
                }
                Outcome::Parked(link) => {
                    let soon = step.cx.now.after_ms(UNPARK_MS);
                    self.exchange.unpark_at = Some(self.exchange.unpark_at.unwrap_or(soon));
                    step.notice(Notice::Parked(link));
                }
                Outcome::Released(_) => {
                    let position = self.next_position();
                    self.persist(step, position, Body::Released);
                    step.notice(Notice::Released);
                }
                Outcome::Waived(link) => {
                    let position = self.next_position();
                    self.persist(step, position, Body::Waived(link));
                    step.notice(Notice::Waived(link));
                }
                Outcome::Refused { link, reason, .. } => {
                    self.on_entry_refused(step, link, from, reason);
                }
                Outcome::Conflict { author, seq, theirs } => conflicts.push((author, seq, theirs)),
                Outcome::Diverged { author, seq, with } => {
                    // Every entry of a page may cite the same divergent branch, and one search is
                    // enough to find the fork.
                    if !hunted.contains(&(author, with))
                        && self.start_fork_search(step, author, seq, with)
                    {
                        hunted.insert((author, with));
                    }
                }
                Outcome::Forked { fork, position, proof } => {
                    self.persist(step, position, Body::Proof(proof.clone()));
                    self.on_fork_proven(step, fork, &proof, from);
                }
                Outcome::Cut { author, cut } => step.notice(Notice::Cut { author, cut }),
                Outcome::Members => summary.members = true,
                Outcome::Forgotten(position) => self.log.obsolete.push(position),
            }
        }
        // Handle conflicts last: the local branch is read from the log, and this batch may have
        // added to it.
        conflicts
            .into_iter()
            .for_each(|(author, seq, it)| self.on_conflicting_branch(step, author, seq, it));
        self.report_filled_gaps(step, &summary.advanced);
        if let Some(store) = &self.store {
            changed.iter().for_each(|key| self.watches.changed(key, store.dag()));
        }
        summary
    }

    /// Applies any membership change in `summary`. Called after gossip, so that a connected member
    /// receives its own removal before it is disconnected.
    pub(super) fn apply_membership_change(&mut self, step: &mut Step<'_>, summary: &Summary) {
        if summary.members {
            self.members_changed(step);
        }
    }

    /// Notifies the gap protocol of the gaps that these entries have filled.
    fn report_filled_gaps(&mut self, step: &mut Step<'_>, advanced: &[Link]) {
        let open: BTreeSet<NodeId> = self.children.gaps.gaps().map(|(author, ..)| author).collect();
        if open.is_empty() {
            return;
        }
        let moved: BTreeSet<NodeId> = advanced.iter().map(|link| link.author).collect();
        for author in moved.intersection(&open) {
            let through = self.tip(author).height;
            let filled = gap::Command::Filled { author: *author, through };
            self.feed_gap(step, Input::Command(filled));
        }
    }

    /// Closes the gaps that were filled without entries being applied, such as by a snapshot.
    pub(super) fn close_covered_gaps(&mut self, step: &mut Step<'_>) {
        let open: Vec<NodeId> = self.children.gaps.gaps().map(|(author, ..)| author).collect();
        for author in open {
            let through = self.tip(&author).height;
            self.feed_gap(step, Input::Command(gap::Command::Filled { author, through }));
        }
    }

    pub(super) fn tip(&self, author: &NodeId) -> Tip {
        self.store.as_ref().map_or(Tip::absent(*author), |store| store.tip(author))
    }

    /// Counts a rejected entry, and disconnects the sender if it has sent too many. Honest peers
    /// send a few, because their view of the membership may be newer or older than this node's.
    /// Until a peer's initial sync is complete, it may send any number of entries by members that
    /// this node does not know yet.
    fn on_entry_refused(&mut self, step: &mut Step<'_>, link: Link, from: NodeId, reason: Refusal) {
        *self.exchange.refused.entry(reason).or_default() += 1;
        step.notice(Notice::Refused { link, from, reason });
        let now = step.cx.now;
        let awaits_snapshot = self.awaits_snapshot();
        let Some(peer) = self.peers.open.get_mut(&from) else { return };
        let too_many = match reason {
            // The membership is unknown until the pending snapshot arrives.
            Refusal::WrongStore | Refusal::NotAMember if awaits_snapshot => false,
            Refusal::WrongStore => peer.strikes.add(now) >= MAX_STRIKES,
            Refusal::NotAMember if peer.received_all => peer.strikes.add(now) >= MAX_STRIKES,
            // An honest peer may hold unsigned entries whose vouching entry has not arrived here:
            // per author, fewer than the maximum distance between two signed entries. A limit is
            // still needed, because a bad signature is expensive to check and free to send.
            Refusal::NotAuthentic => {
                let forgeries = self.peers.forgeries.entry(from).or_default().add(now);
                forgeries >= MAX_FORGERIES
            }
            Refusal::NotAMember | Refusal::Closed | Refusal::ClockOrder | Refusal::NoRoom => false,
        };
        if too_many {
            self.disconnect(step, from, Disconnect::Refusals(reason));
        }
    }

    pub(super) fn on_sync_event(&mut self, step: &mut Step<'_>, event: sync::Event) {
        let (sync::Event::Same { peer }
        | sync::Event::Differs { peer, .. }
        | sync::Event::Shown { peer, .. }
        | sync::Event::Failed { peer, .. }) = event;
        self.ask_own_tip(step, peer);
        self.resend_checkpoint_state(step, peer);
        self.report_expulsions(step, peer);
        self.request_expelled_chains(step, peer);
        if !matches!(event, sync::Event::Failed { .. }) {
            self.on_accepted_as_member(&peer);
        }
        match event {
            sync::Event::Same { peer } => {
                // Equal digests do not prove that this node's own chain is complete, because
                // digests exclude a peer's orphans. Only the reply to the own-tip query above
                // proves that.
                self.caught_up(step, peer);
                self.repeat_proofs(step, peer);
                step.notice(Notice::InSync(peer));
            }
            sync::Event::Shown { peer, behind } => {
                // Another peer may supply the difference, and then only a new session lets this one confirm.
                if self.is_suspect()
                    && self.peers.open.get(&peer).is_some_and(|it| !it.knows_our_tips)
                {
                    self.feed_sync(step, Input::Command(sync::Command::Start { peer }));
                }
                self.peers.open.entry(peer).and_modify(|peer| peer.knows_our_tips = true);
                if !behind {
                    self.peers.open.entry(peer).and_modify(|peer| peer.had_nothing_new = true);
                    self.catch_up_on_synced(peer);
                }
            }
            // The entries that the peer needs have been pruned, so send it the base checkpoint
            // first.
            sync::Event::Differs { peer, chains } if self.is_behind(&chains) => {
                self.send_base(step, peer);
            }
            sync::Event::Differs { peer, chains } => {
                self.unblock_revocations(step, &chains);
                for chain in chains {
                    self.on_chain_differs(step, peer, chain);
                }
            }
            sync::Event::Failed { peer, reason } => {
                step.notice(Notice::SyncFailed { peer, reason });
            }
        }
    }

    /// Returns whether a peer is missing entries that the local base checkpoint covers.
    fn is_behind(&self, chains: &[sync::Chain]) -> bool {
        let Some(store) = &self.store else { return false };
        let height = |chain: &sync::Chain| chain.theirs.map_or(0, |tip| tip.height);
        chains.iter().any(|chain| store.is_settled(&chain.author, height(chain) + 1))
    }

    /// Handles a chain that differs at `peer`: sends the entries that the peer is missing, or
    /// starts a fork search.
    fn on_chain_differs(&mut self, step: &mut Step<'_>, peer: NodeId, chain: sync::Chain) {
        let Some(store) = &self.store else { return };
        let author = chain.author;
        let mine = store.tip(&author);
        let (height, closed) = chain.theirs.map_or((0, false), |tip| (tip.height, tip.closed));
        let own_hash = store.chains().of(&author).and_then(|chain| chain.hash_at(height));
        let diverged = match (chain.theirs, own_hash) {
            (Some(theirs), Some(hash)) if height > 0 => hash.prefix() != theirs.prefix,
            _ => false,
        };
        let proof = store.forks().get(&author).map(|of| of.proof.clone());
        if let Some(proof) = proof
            && (!closed || height > mine.height || diverged)
        {
            step.fx.send(peer, Message::Proof(proof));
        }
        if diverged {
            self.start_fork_search(step, author, height, peer);
        } else if mine.height > height && (!closed || mine.closed) {
            let range = Range { author, from: height + 1, to: mine.height };
            self.exchange.transfer.serve(peer, range, store.chains());
        }
    }

    pub(super) fn on_gap_event(&mut self, step: &mut Step<'_>, event: gap::Event) {
        match event {
            gap::Event::Wanted { peer, author, from, to } => {
                let Some(store) = &self.store else { return };
                if store.is_settled(&author, from) {
                    return self.send_base_once(step, peer);
                }
                if store.tip(&author).height < from {
                    let waiting = store.orphans().of(author, from).next();
                    if let Some(orphan) =
                        waiting.filter(|_| store.membership().node_of(&author) == peer)
                    {
                        // Return the orphan to its author, which has lost it and would otherwise
                        // fork its chain by reusing the sequence number.
                        let lost = News(vec![orphan.entry.bytes().clone()]);
                        return self.send_gossip(step, peer, Message::News(lost));
                    }
                    let command = gap::Command::NotHeld { peer, author, from };
                    return self.feed_gap(step, Input::Command(command));
                }
                if self.send_as_gossip(step, Range { author, from, to }, peer) {
                    return;
                }
                let Some(store) = &self.store else { return };
                self.exchange.transfer.serve_again(
                    peer,
                    Range { author, from, to },
                    store.chains(),
                );
            }
            gap::Event::InVain { author } => self.exchange.spread.in_vain(&author, step.cx.now),
            gap::Event::Unfilled { author, from, to } => {
                self.exchange.spread.in_vain(&author, step.cx.now);
                step.notice(Notice::Unfilled { author, from, to });
                self.sync_soon(step);
            }
        }
    }

    /// Asks the host to read the next page for each peer that is ready for one.
    pub(super) fn read_next_pages(&mut self, step: &mut Step<'_>) {
        while let Some(store) = &self.store
            && let Some(request) = self.exchange.transfer.next_page(store.chains())
        {
            let transfer::Request { peer, serial, positions } = request;
            if !self.read(step, positions, ReadPurpose::Page { peer, serial }) {
                // Count the page as sent. The transfer then stalls and is abandoned, and the next
                // sync restarts it.
                let _ = self.exchange.transfer.page(peer, serial, Vec::new(), step.cx.now);
                break;
            }
        }
    }

    pub(super) fn update_watches(&mut self, step: &mut Step<'_>) {
        if self.watches.is_empty() {
            return;
        }
        while let Some(store) = &self.store
            && let Some((watch, update)) = self.watches.next_update(|write| store.is_held(write))
        {
            let update = message::to_watch_update(update, |write| store.meta(write).position);
            step.fx.emit(Event::Watched { watch, update });
        }
    }
}

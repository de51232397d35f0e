//! Leader election: pre-vote, the prepare phase, and adopting the most up-to-date log among the
//! promises.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};
use rand_core::Rng;

use super::entry::{Ballot, Position};
use super::leader_state::LeaderState;
use super::message::{Extension, Message, Record};
use super::page::Page;
use super::repairing::Repair;
use super::{ElectionRole, Event, Log, LogStep};

/// Size of the batches in which a candidate is sent entries, in bytes. On a slow link, a larger
/// one would outlast the election.
const TAIL_BYTES: u64 = 128 << 10;
quorate_machine::limit!(TAIL_BYTES: u64, 64..=1_024);

/// State of a node in the pre-vote phase.
#[derive(Clone, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct PreVote {
    ballot: Ballot,
    granted: BTreeSet<NodeId>,
    pub(super) until: Time,
}

/// State of a candidate in the prepare phase.
#[derive(Clone, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct Preparing {
    /// Invariant: this node has promised it, and no higher one.
    ballot: Ballot,
    promises: SortedMap<NodeId, Promise>,
    /// The voters that abstain, because they know that they have lost entries.
    abstaining: BTreeSet<NodeId>,
    /// The voter whose log is being adopted, chosen once a quorum has promised. `merged` is the
    /// index up to which that log has been copied.
    ///
    /// Invariant: `best` is in `promises`.
    best: Option<NodeId>,
    merged: Option<u64>,
    /// The ballot of the leader that transferred leadership to this candidate.
    released: Option<Ballot>,
    pub(super) until: Time,
}

impl Preparing {
    /// Asserts the invariants of the fields.
    pub(super) fn check(&self, promised: Ballot) {
        quorate_machine::invariant!(
            self.ballot == promised,
            "the candidate's ballot is not the promised one"
        );
        quorate_machine::invariant!(
            self.best.is_none_or(|best| self.promises.contains_key(&best)),
            "the candidate adopts the log of a voter that has not promised"
        );
    }
}

#[derive(Clone, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct Promise {
    pub(super) last: Position,
    pub(super) after: u64,
    pub(super) tail: Page,
    /// Whether the voter may have had more entries, in a torn tail.
    pub(super) is_torn: bool,
}

impl Log {
    /// Picks a random election jitter, which is shorter for higher priorities. The range is just
    /// wide enough that two nodes rarely start campaigning within one round trip of each other.
    fn pick_jitter(&mut self, step: &LogStep<'_>) {
        let spread = self.base_timing.election_us / 2;
        let drawn = step.cx.random("election").next_u64() % spread.max(1);
        let handicap = spread / 2 * u64::from(u8::MAX - self.priority) / u64::from(u8::MAX);
        self.jitter_us = drawn / 2 + handicap;
    }

    /// Resets the election timer to the election timeout plus one heartbeat interval and the
    /// jitter.
    pub(super) fn schedule_campaign(&mut self, step: &LogStep<'_>) {
        // The only voter has nobody to wait for.
        let is_alone = self.entries.members().voters.iter().eq([&step.cx.me]);
        let timing = if is_alone { self.base_timing } else { self.timing };
        let timeout = step.cx.now.after_us(timing.election_us);
        let free_at = self.bound.map_or(timeout, |bound| bound.until.max(timeout));
        self.campaign_at = Some(free_at.after_us(self.base_timing.heartbeat_us + self.jitter_us));
    }

    /// Returns whether a log that ends at `last` may be missing entries that this node acknowledged
    /// and then discarded. Length alone is not enough, because a deposed leader's log can be
    /// arbitrarily long.
    pub(super) fn is_outdated(&self, last: Position) -> bool {
        let Position { ballot, index } = self.forgotten;
        self.commit < index && (last.index < index || last.ballot < ballot)
    }

    /// Handles the expiry of the election timer.
    fn on_election_timeout(&mut self, step: &mut LogStep<'_>) {
        let outdated = self.is_outdated(self.entries.last()) || self.has_lost_records();
        if !self.entries.members().leads(&step.cx.me) || self.is_blank() || outdated {
            // This node cannot campaign. It has no leader until another node wins an election.
            self.leader = None;
            self.campaign_at = None;
        } else if self.delays.as_ref().is_some_and(|delays| !delays.may_campaign(step.cx.now)) {
            self.leader = None;
            self.campaign_at =
                Some(step.cx.now.after_us(self.timing.heartbeat_us + self.jitter_us));
        } else if self.alive(step.cx.now) {
            self.start_pre_vote(step);
        } else {
            self.schedule_campaign(step);
        }
    }

    /// Returns whether a leader's lease may still depend on this node, in which case it must refuse
    /// candidates.
    fn bound(&self, now: Time) -> bool {
        !self.started || self.bound.is_some_and(|bound| now < bound.until)
    }

    /// The leader of `ballot` has stepped down, so stop refusing candidates on its behalf. Returns
    /// whether this voter was bound to it.
    fn unbind(&mut self, ballot: Ballot) -> bool {
        let free = self.bound.is_some_and(|bound| bound.leader == Some(ballot));
        bug!(any_release_frees_a_voter => let free = self.bound.is_some());
        if free {
            self.bound = None;
        }
        free
    }

    /// Handles a leader's notice that it has stepped down for want of a quorum. The receiver need
    /// not wait for the election timeout, and campaigns after only its jitter.
    pub(super) fn on_released(&mut self, step: &mut LogStep<'_>, from: NodeId, ballot: Ballot) {
        if ballot.node == from && self.unbind(ballot) {
            // The notice may arrive after this node has itself been elected.
            self.leader.take_if(|leader| *leader == ballot);
            bug!(late_releases_hide_the_leader => self.leader = None);
            let soon = step.cx.now.after_us(self.jitter_us);
            self.campaign_at = self.campaign_at.map(|at| at.min(soon));
        }
    }

    pub(super) fn tick(&mut self, step: &mut LogStep<'_>) {
        let now = step.cx.now;
        match &self.role {
            ElectionRole::Following if self.campaign_at.is_some_and(|at| at <= now) => {
                self.on_election_timeout(step);
            }
            ElectionRole::Asking(asking) if asking.until <= now => self.abandon_campaign(step),
            ElectionRole::Preparing(preparing) if preparing.until <= now => {
                self.abandon_campaign(step);
            }
            ElectionRole::Leading(leading) if leading.heartbeat_at <= now => self.heartbeat(step),
            _ => {}
        }
    }

    /// Starts a pre-vote: queries whether each other voter would promise the next ballot.
    fn start_pre_vote(&mut self, step: &mut LogStep<'_>) {
        let me = step.cx.me;
        self.leader = None;
        let ballot = self.next_ballot(me);
        let until = step.cx.now.after_us(self.timing.election_us);
        self.role = ElectionRole::Asking(PreVote { ballot, granted: [me].into(), until });

        self.probe_voters(step);
        let others: Vec<NodeId> = self.other_voters(me);
        for peer in others {
            step.fx.send_now(peer, Message::Ask { ballot });
        }

        self.prepare_if_granted(step);
    }

    pub(super) fn other_voters(&self, me: NodeId) -> Vec<NodeId> {
        self.entries.members().voters.iter().copied().filter(|voter| *voter != me).collect()
    }

    /// Handles a pre-vote request, which is granted unless a leader's lease may still depend on
    /// this node. The candidate's log is irrelevant, because it will be sent any missing entries.
    pub(super) fn on_ask(&mut self, step: &mut LogStep<'_>, from: NodeId, ballot: Ballot) {
        let leads = matches!(self.role, ElectionRole::Leading(_));
        let granted = ballot > self.promised && !leads && !self.bound(step.cx.now);
        let promised = self.promised;
        step.fx.send(from, Message::Answer { ballot, granted, promised });
    }

    pub(super) fn on_answer(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        ballot: Ballot,
        granted: bool,
        promised: Ballot,
    ) {
        let voter = self.entries.members().voters.contains(&from);
        let ElectionRole::Asking(asking) = &mut self.role else { return };
        if asking.ballot != ballot || !voter {
            return;
        }

        if granted {
            asking.granted.insert(from);
            self.prepare_if_granted(step);
        } else if promised >= ballot {
            // The voter has promised this ballot or a higher one, so retry above it.
            self.seen = self.seen.max(promised.number);
            self.abandon_campaign(step);
        }
    }

    /// Returns the highest ballot number that this node has seen.
    #[inline]
    pub(super) fn highest_number(&self) -> u64 {
        self.promised.number.max(self.seen)
    }

    fn next_ballot(&self, me: NodeId) -> Ballot {
        bug!(ballot_used_again => return Ballot { number: self.highest_number(), node: me });
        Ballot { number: self.highest_number() + 1, node: me }
    }

    /// Returns whether to accept `from` as leader or candidate with `ballot`. A node that is not in
    /// the local membership may have been added while this node was offline. It is accepted only if
    /// this node is not the leader and is not in contact with another leader.
    pub(super) fn accepts_as_leader(&self, now: Time, from: NodeId, ballot: Ballot) -> bool {
        let leader = self.bound.and_then(|bound| bound.leader);
        let led = leader.is_some_and(|leader| leader != ballot) && self.bound(now);
        let led = led || matches!(self.role, ElectionRole::Leading(_));
        !led || self.entries.members().has(&from)
    }

    fn prepare_if_granted(&mut self, step: &mut LogStep<'_>) {
        let quorum = self.entries.members().quorum();
        if let ElectionRole::Asking(asking) = &self.role
            && asking.granted.len() >= quorum
        {
            let ballot = asking.ballot;
            self.prepare(step, ballot, None);
        }
    }

    /// Starts the prepare phase: requests a promise from every voter, including this node.
    fn prepare(&mut self, step: &mut LogStep<'_>, ballot: Ballot, released: Option<Ballot>) {
        let now = step.cx.now;
        self.leader = None;
        self.promised = ballot;
        step.fx.persist(Record::Promised(ballot));
        self.delays.iter_mut().for_each(|delays| delays.on_prepare(now));

        let until = now.after_us(self.timing.election_us);
        self.role = ElectionRole::Preparing(Preparing {
            ballot,
            promises: SortedMap::new(),
            abstaining: BTreeSet::new(),
            best: None,
            merged: None,
            released,
            until,
        });

        self.probe_voters(step);
        let last = self.entries.last();
        let commit = self.commit;
        for peer in self.other_voters(step.cx.me) {
            let released = released.map(Box::new);
            step.fx.send(peer, Message::Prepare { ballot, last: Box::new(last), commit, released });
        }

        // Like any other promise, this node's own counts only once it is durable.
        step.fx.send(step.cx.me, self.promise(last, last.index, Page::EMPTY));
    }

    /// Returns this node's promise to a candidate whose log ends at `theirs`.
    fn promise(&self, theirs: Position, after: u64, tail: Page) -> Message {
        let (ballot, last) = (self.promised, self.entries.last());
        match self.repair_beyond(theirs.max(last)) {
            Some(_) => Extension::TornPromise { ballot, last, after, tail }.into(),
            None => Message::Promise { ballot, last: Box::new(last), after, tail },
        }
    }

    /// Returns the next entries for a candidate.
    fn tail(&self, after: u64) -> Page {
        self.entries.batch(after, self.entries.last_index(), false, TAIL_BYTES::get()).0
    }

    /// Handles a candidate's request for a promise.
    pub(super) fn on_prepare(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        ballot: Ballot,
        last: Position,
        commit: u64,
        released: Option<Ballot>,
    ) {
        // If this node's own log is recent enough, the candidate will learn the current voters from
        // it.
        let best = last.max(self.entries.last());
        if self.repair_beyond(best) == Some(Repair::LostRecords) {
            return step.fx.send(from, Extension::Abstain { ballot }.into());
        }
        if self.is_outdated(best) || !self.accepts_as_leader(step.cx.now, from, ballot) {
            return;
        }

        released.map(|leader| self.unbind(leader));
        let leads =
            matches!(&self.role, ElectionRole::Leading(leading) if leading.handing_over.is_none());
        let bound = self.bound(step.cx.now);
        let lower = ballot <= self.promised;
        bug!(promise_compares_logs => let lower = lower || last < self.entries.last());
        if lower || ballot.node != from || leads || bound {
            let promised = self.promised;
            return step.fx.send(from, Message::Refuse { ballot, promised });
        }

        self.promised = ballot;
        step.fx.persist(Record::Promised(ballot));
        self.follow(step, None);

        // Send what the candidate lacks: from the end of its log if this one has that position, and
        // otherwise from its commit index, up to which the logs must match.
        let mine = self.entries.last();
        let after = if self.entries.holds(last) { last.index } else { commit.min(mine.index) };
        let more = mine > last && after >= self.entries.base().index;
        // Decide by the local log: the candidate's may be too old to show that this node is, or
        // was, a witness.
        let blank = self.entries.members().witnesses.contains(&step.cx.me) || self.is_blank();
        let tail = if more && !blank { self.tail(after) } else { Page::EMPTY };

        let promise = self.promise(last, after, tail);
        bug!(promised_before_durable => return step.fx.send_now(from, promise));
        step.fx.send(from, promise);
    }

    pub(super) fn on_refuse(&mut self, step: &mut LogStep<'_>, ballot: Ballot, promised: Ballot) {
        let of_mine = match &self.role {
            ElectionRole::Preparing(preparing) => preparing.ballot == ballot,
            ElectionRole::Leading(leading) => leading.ballot == ballot,
            _ => false,
        };
        if of_mine && promised > ballot {
            self.seen = self.seen.max(promised.number);
            self.follow(step, None);
        }
    }

    pub(super) fn on_promise(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        ballot: Ballot,
        promise: Promise,
    ) {
        if from == step.cx.me {
            self.delays.iter_mut().for_each(|delays| delays.on_prepared(step.cx.now));
        }
        let ElectionRole::Preparing(preparing) = &mut self.role else { return };
        if preparing.ballot != ballot || !self.entries.members().voters.contains(&from) {
            return;
        }

        preparing.promises.insert(from, promise);
        if let Some(delays) = self.delays.as_ref().filter(|_| from == step.cx.me) {
            // The requests have left only now, and the voters' disks need their time too.
            let until = step.cx.now.after_us(delays.timeout_us(step.cx.now));
            preparing.until = preparing.until.max(until);
        }

        if preparing.best.is_none() {
            self.choose_log(step);
        }
    }

    pub(super) fn on_abstain(&mut self, step: &mut LogStep<'_>, from: NodeId, ballot: Ballot) {
        let ElectionRole::Preparing(preparing) = &mut self.role else { return };
        let counts = preparing.ballot == ballot && self.entries.members().voters.contains(&from);
        if counts && preparing.abstaining.insert(from) && preparing.best.is_none() {
            self.choose_log(step);
        }
    }

    /// Adopts the most up-to-date log once a quorum has promised.
    fn choose_log(&mut self, step: &mut LogStep<'_>) {
        let members = self.entries.members();
        let ElectionRole::Preparing(preparing) = &mut self.role else { return };
        let promises = &mut preparing.promises;
        let counted = || promises.iter().filter(|(node, _)| members.voters.contains(*node));
        let voters = counted().count();
        let quorum = members.quorum();
        let whole = counted().filter(|(_, promise)| !promise.is_torn).count();

        // With torn tails, every quorum must share two voters with those that have answered.
        let abstains =
            |node: &&NodeId| members.voters.contains(*node) && !promises.contains_key(*node);
        let answered = voters + preparing.abstaining.iter().filter(abstains).count();
        let overlapping = (members.voters.len() + 2 - quorum).min(members.voters.len());
        if voters < quorum || whole < quorum && answered < overlapping {
            return;
        }

        // "the log of the most updated server among the majority": here by its last position.
        let most = promises.values().map(|promise| promise.last).max();
        bug!(longest_log_is_taken_over =>
            let most = promises.values().map(|it| it.last).max_by_key(|last| (last.index, *last)));
        let most = most.unwrap_or(Position::ZERO);

        let with_data = |node: &NodeId| !members.witnesses.contains(node);
        let best = promises.iter().find(|(node, promise)| promise.last == most && with_data(node));
        // If only a witness has the latest entries, wait for a promise from a voter that has their
        // data.
        let Some((&best, _)) = best else { return };

        if most <= self.entries.last() {
            return self.lead(step);
        }

        preparing.best = Some(best);
        preparing.merged = None;
        preparing.until = step.cx.now.after_us(self.timing.election_us);
        let ballot = preparing.ballot;

        let Some(promise) = promises.get_mut(&best) else { return };
        let after = promise.after;
        let tail = mem::take(&mut promise.tail);
        if tail.is_empty() {
            self.continue_adopting(step);
        } else {
            self.on_tail(step, best, ballot, after, tail);
        }
    }

    /// Continues the election after a log has been adopted. That log may have a different
    /// membership, and a quorum of *those* voters must promise too. Otherwise the voters of an old
    /// membership and those of the current one could elect different leaders.
    fn on_log_adopted(&mut self, step: &mut LogStep<'_>) {
        bug!(quorum_of_old_members => return self.lead(step));
        let last = self.entries.last();
        let commit = self.commit;
        let me = step.cx.me;
        let may_lead = self.entries.members().leads(&me);
        let voters = self.other_voters(me);
        let ElectionRole::Preparing(preparing) = &mut self.role else { return };
        preparing.best = None;
        let Preparing { ballot, released, .. } = *preparing;

        for peer in voters.iter().filter(|peer| !preparing.promises.contains_key(peer)) {
            let released = released.map(Box::new);
            step.fx
                .send(*peer, Message::Prepare { ballot, last: Box::new(last), commit, released });
        }

        if may_lead {
            self.choose_log(step);
        } else {
            self.abandon_campaign(step);
        }
    }

    /// Handles a candidate's request for the tail of this node's log.
    pub(super) fn on_fetch(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        ballot: Ballot,
        after: u64,
    ) {
        let asks = ballot == self.promised && ballot.node == from;
        if !asks || after > self.entries.last_index() || self.is_blank() {
            return;
        }

        if after < self.entries.base().index {
            return self.serve_snapshot(step, from, ballot, None);
        }

        let entries = self.tail(after);
        step.fx.send(from, Message::Tail { ballot, after, entries });
    }

    /// Handles a batch of the entries that this candidate is missing.
    pub(super) fn on_tail(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        ballot: Ballot,
        after: u64,
        entries: Page,
    ) {
        let election_us = self.timing.election_us;
        let ElectionRole::Preparing(preparing) = &mut self.role else { return };
        if preparing.ballot != ballot || preparing.best != Some(from) {
            return;
        }

        let lies = entries.iter().any(|entry| entry.ballot > ballot);
        if entries.is_empty() || after > self.entries.last_index() || lies {
            return;
        }

        // Each copy of a duplicated batch would start its own series of requests.
        let end = Some(after + entries.len() as u64);
        if end <= preparing.merged {
            return;
        }

        preparing.until = step.cx.now.after_us(election_us);
        preparing.merged = end;
        if self.merge(step, after, entries) {
            self.continue_adopting(step);
        }
    }

    /// Continues the election if the adopted log is complete, and otherwise requests more of it.
    pub(super) fn continue_adopting(&mut self, step: &mut LogStep<'_>) {
        let ElectionRole::Preparing(preparing) = &self.role else { return };
        let Some(best) = preparing.best else { return };
        let most = preparing.promises.get(&best).map_or(Position::ZERO, |promise| promise.last);

        if self.entries.last() >= most {
            return self.on_log_adopted(step);
        }

        let ballot = preparing.ballot;
        let after = preparing.merged.unwrap_or(0).max(self.commit);
        step.fx.send_now(best, Message::Fetch { ballot, after });
    }

    /// Returns whether a snapshot chunk from `from` under `ballot` belongs to the log that this
    /// candidate is adopting. If so, extends the election deadline.
    pub(super) fn is_adopting_from(
        &mut self,
        step: &LogStep<'_>,
        from: NodeId,
        ballot: Ballot,
    ) -> bool {
        let ElectionRole::Preparing(preparing) = &mut self.role else { return false };
        let takes_over = preparing.ballot == ballot && preparing.best == Some(from);
        if takes_over {
            preparing.until = step.cx.now.after_us(self.timing.election_us);
        }
        takes_over
    }

    /// Becomes the leader, now that this node has every entry that may have been committed.
    pub(super) fn lead(&mut self, step: &mut LogStep<'_>) {
        let ElectionRole::Preparing(preparing) = &self.role else { return };
        let ballot = preparing.ballot;
        let promised = preparing.promises.keys().copied().collect();

        self.leader = Some(ballot);
        self.on_new_leader(step, ballot);
        self.incoming = None;

        // Allow one election timeout for a quorum to acknowledge the first append. The node acts as
        // leader only after that.
        let now = step.cx.now;
        let first = self.entries.last_index() + 1;
        let lease_until = now.after_us(self.timing.election_us);
        self.role =
            ElectionRole::Leading(LeaderState::new(ballot, first, (now, promised), lease_until));
        self.begin_leadership(step);
    }

    /// Abandons a failed campaign and schedules the next one soon, since there is still no leader.
    fn abandon_campaign(&mut self, step: &mut LogStep<'_>) {
        self.follow(step, None);

        let spread = 4 * self.timing.heartbeat_us;
        let drawn = step.cx.random("campaign again").next_u64() % spread.max(1);
        let again = step.cx.now.after_us(self.timing.heartbeat_us + drawn);
        self.campaign_at = self.campaign_at.map(|at| at.min(again));
    }

    /// Becomes a follower of `leader`, or a follower without a leader.
    pub(super) fn follow(&mut self, step: &mut LogStep<'_>, leader: Option<Ballot>) {
        // The parent must learn that this leadership has ended before it learns of the next.
        self.stop(step);

        if matches!(self.role, ElectionRole::Preparing(_)) {
            // If this node has been removed, no leader will ever replace what it was adopting.
            self.incoming = None;
        }

        if leader.is_some() && leader != self.leader {
            self.leader = leader;
            step.fx.emit(Event::Following(leader.unwrap_or(Ballot::ZERO)));
            self.on_new_leader(step, leader.unwrap_or(Ballot::ZERO));
        } else if leader.is_none() {
            self.leader = None;
        }

        self.role = ElectionRole::Following;
        self.pick_jitter(step);
        self.schedule_campaign(step);
    }

    /// Handles a leader's notice that it has stepped down and named this node as its successor.
    pub(super) fn on_take_over(&mut self, step: &mut LogStep<'_>, from: NodeId, ballot: Ballot) {
        let may = self.entries.members().leads(&step.cx.me);
        let may = may && self.alive(step.cx.now) && !self.is_blank() && !self.has_lost_records();
        if !may || self.leader != Some(ballot) || ballot.node != from {
            return;
        }

        self.unbind(ballot);
        let next = self.next_ballot(step.cx.me);
        self.prepare(step, next, Some(ballot));
    }
}

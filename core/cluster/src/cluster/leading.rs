//! Request handling on the leader: proposals, reads, lease beats and membership changes.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{Input, NodeId, Time, earliest};

use super::dedup::PriorOutcome;
use super::message::{Answer, Error, Event, Forwarded, MemberRole, Read, Request};
use super::proposals::{PendingProposal, ProposalKind, Requester};
use super::{BEAT_MS, COLLECT_MS, Cluster, MAX_WAITING, REPEAT_MS, RETRY_MS, Step};
use crate::log::{self, Ballot, Position};
use crate::registry::{Act, Command, Origin, Proposal, Query, Registry, Reply};

/// How long renewals wait for the beat in progress, in milliseconds. On a slow network, waiting for its
/// commit would cost their holders another round trip.
const OVERLAP_MS: u64 = 50;

/// State that exists only while this node is the leader.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Leading {
    pub(super) ballot: Ballot,
    /// The log clock (in milliseconds) and the local time when this leader applied its first entry.
    /// `None` until then.
    clock: Option<(u64, Time)>,
    /// When this leader last proposed an entry that carries the log clock.
    clock_proposed_at: Time,
    /// Commands to propose as one batch at the end of the step.
    commands: Vec<(Requester, Command)>,
    /// Reads to submit to the log at the end of the step: quorum reads at index 0, lease reads at
    /// index 1.
    queries: [Vec<(Requester, Query)>; 2],
    /// Reads that wait for a read index from the log, by request id. `reading` has those that wait
    /// for their read index to be applied.
    awaiting_read_index: SortedMap<u64, Vec<(Requester, Query)>>,
    reading: VecDeque<(u64, Vec<(Requester, Query)>)>,
    /// Total number of pending reads.
    reads: usize,
    /// Lease renewals that wait for the next beat. `collecting` is the deadline for proposing them.
    renewals: Vec<(Requester, u64)>,
    collecting: Option<Time>,
    /// Backoff deadline after the log rejected a beat. No beat is proposed before it.
    beat_backoff_until: Time,
    /// Whether a beat has been proposed since the last one was applied.
    pub(super) beating: bool,
    /// Queue of membership changes, each with its deadline. They run one at a time.
    pub(super) changes: VecDeque<(Requester, Request, Time)>,
    /// Whether part of the change at the front of the queue has been proposed.
    pub(super) begun: bool,
    /// Whether a change has been proposed and not yet applied.
    pub(super) changing: bool,
    /// The voter set that the next change would produce, and the time at which it was first
    /// considered.
    pub(super) next_voters: Option<(BTreeSet<NodeId>, Time)>,
    /// Added nodes that have not yet joined in their requested role.
    pub(super) newcomers: Vec<Newcomer>,
    /// The outstanding check of whether a node is available to join.
    join_check: Option<JoinCheck>,
    /// Added members that turned out to be in another cluster and must be removed again.
    pub(super) elsewhere: BTreeSet<NodeId>,
    /// Requesters that wait for this node to transfer leadership.
    pub(super) handing_over: Vec<Requester>,
    /// Proposals submitted to the log that have not been assigned an index yet, by request id.
    pub(super) batches: SortedMap<u64, ProposalBatch>,
}

/// A node that has been added, with the requester that waits for it to join.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Newcomer {
    pub(super) asker: Requester,
    pub(super) node: NodeId,
    pub(super) seat: MemberRole,
    pub(super) deadline: Time,
}

/// A check of whether a node is available to join: when it was sent, and whether the node has
/// replied.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
struct JoinCheck {
    node: NodeId,
    at: Time,
    answered: bool,
}

/// The contents of one batch of proposals submitted to the log.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) enum ProposalBatch {
    Commands(Vec<Requester>),
    Beat(Vec<(Requester, u64)>),
    /// A change of the membership, of a learner's target role, or of the feature level.
    Change,
}

impl Leading {
    fn new(ballot: Ballot) -> Leading {
        Leading {
            ballot,
            clock: None,
            clock_proposed_at: Time::ZERO,
            commands: Vec::new(),
            queries: [Vec::new(), Vec::new()],
            awaiting_read_index: SortedMap::new(),
            reading: VecDeque::new(),
            reads: 0,
            renewals: Vec::new(),
            collecting: None,
            beat_backoff_until: Time::ZERO,
            beating: false,
            changes: VecDeque::new(),
            begun: false,
            changing: false,
            next_voters: None,
            newcomers: Vec::new(),
            join_check: None,
            elsewhere: BTreeSet::new(),
            handing_over: Vec::new(),
            batches: SortedMap::new(),
        }
    }

    /// Returns whether this leader has applied all entries of earlier leaders, so that its log
    /// clock is running.
    pub(super) fn is_ready(&self) -> bool {
        self.clock.is_some()
    }

    /// Returns whether `node` has confirmed that it is available to join.
    pub(super) fn can_join(&self, node: NodeId) -> bool {
        self.join_check.is_some_and(|call| call.node == node && call.answered)
    }

    /// Returns whether to send `node` a join check now, either the first or a retry after a
    /// timeout, and records the attempt.
    pub(super) fn start_join_check(&mut self, node: NodeId, now: Time) -> bool {
        let waits = |call: &JoinCheck| call.node == node && now < call.at.after_ms(REPEAT_MS);
        let calls = !self.join_check.as_ref().is_some_and(waits);
        if calls {
            self.join_check = Some(JoinCheck { node, at: now, answered: false });
        }
        calls
    }

    /// Clears the join check when the current change ends. The node may have joined another cluster
    /// by the time of the next change.
    pub(super) fn clear_join_check(&mut self) {
        self.join_check = None;
    }

    /// Records a message from `node` with this cluster's id, which counts as a reply to the join
    /// check.
    pub(super) fn confirm_join_check(&mut self, node: NodeId) {
        let check = self.join_check.as_mut().filter(|call| call.node == node);
        check.into_iter().for_each(|call| call.answered = true);
    }

    /// Returns the time at which `voters` was first considered as the next voter set.
    pub(super) fn considered_since(&mut self, voters: &BTreeSet<NodeId>, now: Time) -> Time {
        match &self.next_voters {
            Some((next, since)) if next == voters => *since,
            _ => {
                self.next_voters = Some((voters.clone(), now));
                now
            }
        }
    }

    /// Returns the log clock at `now` as computed by this leader, in milliseconds.
    fn at_ms(&self, now: Time) -> u64 {
        let Some((clock_ms, since)) = self.clock else { return 0 };
        bug!(log_clock_is_the_leaders_own => return now.0 / 1_000);
        clock_ms.saturating_add(now.since_us(since) / 1_000)
    }

    /// Returns the local time at which the log clock reaches `at_ms`.
    fn local_time_of(&self, at_ms: u64) -> Option<Time> {
        let (clock_ms, since) = self.clock?;
        Some(since.after_ms(at_ms.saturating_sub(clock_ms)))
    }

    /// Returns when the next beat is due.
    pub(super) fn beat_at(&self, registry: &Registry, log: &log::Log) -> Option<Time> {
        if !self.is_ready() {
            return None;
        }
        if self.beating {
            let at = self.collecting?.after_ms(OVERLAP_MS).max(self.beat_backoff_until);
            // More beats would only lengthen the queue that they wait in.
            return (!log.is_congested()).then_some(at);
        }
        let deadline = registry.next_deadline_ms();
        let ends = deadline.and_then(|at_ms| self.local_time_of(at_ms));
        let clock_due = deadline.map(|_| self.clock_proposed_at.after_ms(BEAT_MS));
        bug!(quiet_leaders_do_not_tell_the_time => let clock_due = None);
        bug!(nobody_beats_for_the_dead => return self.collecting);
        earliest(earliest(ends, clock_due), self.collecting)
            .map(|at| at.max(self.beat_backoff_until))
    }

    /// Asserts that the leader retains no state from completed requests.
    pub(super) fn check_at_rest(&self) {
        let Leading {
            commands,
            queries,
            awaiting_read_index: asking,
            reading,
            reads,
            renewals,
            changes,
            begun,
            changing,
            newcomers,
            elsewhere,
            handing_over,
            batches: tickets,
            // These fields last as long as the leadership.
            ballot: _,
            clock: _,
            clock_proposed_at: _,
            collecting: _,
            beat_backoff_until: _,
            beating: _,
            // These fields describe only the last change, so they are bounded.
            next_voters: _,
            join_check: _,
        } = self;
        let gathered = commands.len() + queries.iter().map(Vec::len).sum::<usize>();
        assert_eq!(
            gathered + renewals.len() + tickets.len(),
            0,
            "the leader still has requests to propose"
        );
        assert!(
            asking.is_empty() && reading.is_empty() && *reads == 0,
            "the leader still has pending reads"
        );
        assert!(changes.is_empty() && !begun && !changing, "a membership change is still pending");
        assert!(newcomers.is_empty() && elsewhere.is_empty(), "a node is still being added");
        assert!(handing_over.is_empty(), "a leadership transfer is still pending");
    }

    /// Returns the number of waiting requests that have no log entry of their own.
    fn waiting_count(&self) -> usize {
        let members = self.changes.len() + self.newcomers.len() + self.handing_over.len();
        self.renewals.len() + members + self.reads
    }
}

impl Cluster {
    pub(super) fn begin_to_lead(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        self.counters.led += 1;
        self.leading = Some(Leading::new(ballot));
        bug!(an_old_no_is_believed => self.served = Default::default());
        self.served.begin(ballot);
        step.emit_now(Event::Leading(ballot));
        self.answer_founder(step);
    }

    /// Handles the loss of leadership. Requests that were not proposed are rejected, so that they
    /// are retried on the next leader.
    pub(super) fn stop_leading(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        step.emit_now(Event::Stopped(ballot));
        let Some(leading) = self.leading.take() else { return };
        let Leading {
            commands,
            queries,
            awaiting_read_index: asking,
            reading,
            renewals,
            changes,
            newcomers,
            handing_over,
            batches: tickets,
            ..
        } = leading;
        let mut none: Vec<Requester> = commands.into_iter().map(|(asker, _)| asker).collect();
        // The log lost leadership before accepting these proposals. Otherwise it would have
        // reported their indexes.
        for ticket in tickets.into_values() {
            match ticket {
                ProposalBatch::Commands(askers) => none.extend(askers),
                ProposalBatch::Beat(renewals) => {
                    none.extend(renewals.into_iter().map(|(asker, _)| asker));
                }
                // The requester is in `changes`, which is handled below.
                ProposalBatch::Change => {}
            }
        }
        let reading = reading.into_iter().map(|(_, queries)| queries);
        let queries = queries.into_iter().chain(asking.into_values()).chain(reading);
        none.extend(queries.flatten().map(|(asker, _)| asker));
        none.extend(renewals.into_iter().map(|(asker, _)| asker));
        none.extend(changes.into_iter().map(|(asker, ..)| asker));
        // Adding a node is idempotent, so the request is retried and the next leader reports its
        // completion.
        none.extend(newcomers.into_iter().map(|newcomer| newcomer.asker));
        for asker in none {
            self.answer(step, asker, None);
        }
        let revision = self.registry.revision();
        for asker in handing_over {
            self.answer(step, asker, Some(Ok(Reply::Done { revision })));
        }
    }

    /// Sends a result to the requester. `None` means that the request was definitely not proposed
    /// and never will be.
    pub(super) fn answer(
        &mut self,
        step: &mut Step<'_>,
        asker: Requester,
        result: Option<Result<Reply, Error>>,
    ) {
        match asker {
            Requester::Here { serial } => self.resolve(step, serial, result),
            Requester::There { node, life, serial, ballot } => {
                if matches!(result, None | Some(Err(Error::Busy))) {
                    self.served.reject(ballot, node, life, serial);
                }
                let answers = step.answers.entry((node, life, ballot)).or_default();
                answers.push(Answer { serial, result });
            }
        }
    }

    /// Handles client requests forwarded by another node.
    pub(super) fn on_forwarded_requests(
        &mut self,
        step: &mut Step<'_>,
        node: NodeId,
        life: u64,
        ballot: Ballot,
        requests: Vec<Forwarded>,
    ) {
        if !self.log.members().has(&node) {
            return self.notify_if_removed(step, node);
        }
        let ready = |leading: &Leading| leading.ballot == ballot && leading.is_ready();
        let serves = self.leading.as_ref().is_some_and(ready);
        // This node has been elected but is not serving yet. It must remember the requests that it
        // rejects now and reject their duplicates later, because the requester assumes that a
        // rejected request is never executed.
        let elected = ballot.node == step.cx.me && self.log.leader() == Some(ballot);
        if self.leading.is_none() && elected {
            self.served.begin(ballot);
        }
        // This node cannot know what an earlier incarnation of itself did under the ballot.
        let answers = serves || self.served.ballot() == Some(ballot);
        for Forwarded { serial, timeout_ms, request } in requests {
            let asker = Requester::There { node, life, serial, ballot };
            let before = match () {
                () if request.is_idempotent() => PriorOutcome::New,
                () if answers => self.served.accept(node, life, serial),
                () => PriorOutcome::TakenUp,
            };
            self.deduplication_lookups += u64::from(answers && !request.is_idempotent());
            self.duplicate_requests += u64::from(answers && before != PriorOutcome::New);
            match before {
                PriorOutcome::New if serves => {
                    let deadline = step.cx.now.after_ms(timeout_ms);
                    self.serve(step, asker, request, deadline);
                }
                PriorOutcome::New | PriorOutcome::TurnedDown => self.answer(step, asker, None),
                PriorOutcome::TakenUp => {}
            }
        }
    }

    /// Accepts a request on the leader and queues it for execution.
    pub(super) fn serve(
        &mut self,
        step: &mut Step<'_>,
        asker: Requester,
        request: Request,
        deadline: Time,
    ) {
        bug!(renewal_answered_before_it_is_committed => if let Request::KeepAlive { lease } = request {
            self.answer(step, asker, Some(self.registry.renewed(lease).map_err(Error::from)));
        });
        bug!(reads_what_it_has_applied => if let Request::Query { query, .. } = &request {
            let result = self.registry.query(query).map_err(Error::from);
            return self.answer(step, asker, Some(result));
        });
        let is_log_full = self.is_log_full();
        let Some(leading) = &mut self.leading else { return };
        let full = leading.waiting_count() >= MAX_WAITING::get();
        match request {
            // The requester tries again until its deadline.
            Request::Change(_) if is_log_full => self.answer(step, asker, None),
            Request::Change(command) => leading.commands.push((asker, command)),
            _ if full => self.answer(step, asker, Some(Err(Error::Busy))),
            Request::Query { query, read } => {
                let by_lease = usize::from(read != Read::Linearizable);
                leading.queries[by_lease].push((asker, query));
                leading.reads += 1;
            }
            Request::KeepAlive { lease } => {
                leading.renewals.push((asker, lease));
                let soon = step.cx.now.after_ms(COLLECT_MS);
                leading.collecting = Some(leading.collecting.map_or(soon, |at| at.min(soon)));
            }
            Request::HandOver { to } => self.hand_over(step, asker, to),
            Request::Add { .. }
            | Request::Remove { .. }
            | Request::Promote { .. }
            | Request::Upgrade { .. }
            | Request::Dissolve => {
                leading.changes.push_back((asker, request, deadline));
            }
        }
    }

    /// Runs the leader's per-step work: answers ready reads, advances membership changes, and
    /// proposes a beat if one is due.
    pub(super) fn lead(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        let clock_ms = self.registry.clock_ms();
        let Some(leading) = &mut self.leading else { return };
        if leading.clock.is_none() {
            // All entries of earlier leaders have been applied, so resume the log clock from its
            // current value.
            leading.clock = Some((clock_ms, now));
            leading.clock_proposed_at = now;
            bug!(leases_begin_anew => {
                let all = self.registry.query(&Query::Leases { after: 0, limit: u32::MAX });
                let Ok(Reply::Leases { leases, .. }) = all else { return };
                let nobody = Requester::Here { serial: 0 };
                leading.renewals.extend(leases.iter().map(|view| (nobody, view.lease)));
                leading.collecting = Some(now);
            });
            self.requests.resume();
        }
        self.answer_reads(step);
        self.change_members(step);
        self.answer_newcomers(step);
        self.beat(step);
    }

    /// Submits the commands and reads collected during the step to the log, in batches.
    pub(super) fn flush(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        let Some(leading) = &mut self.leading else { return };
        let commands = core::mem::take(&mut leading.commands);
        let at_ms = leading.at_ms(now);
        for (by_lease, queries) in
            leading.queries.each_mut().map(core::mem::take).into_iter().enumerate()
        {
            if !queries.is_empty() {
                self.last_request_id += 1;
                let ticket = self.last_request_id;
                if let Some(leading) = &mut self.leading {
                    leading.awaiting_read_index.insert(ticket, queries);
                }
                let read = log::Command::Read { ticket, by_lease: by_lease == 1 };
                self.drive_log(step, Input::Command(read));
            }
        }
        if commands.is_empty() {
            return;
        }
        let life = self.requests.life();
        let mut askers = Vec::with_capacity(commands.len());
        let entry = |(asker, command): (Requester, Command)| {
            askers.push(asker);
            let origin = match asker {
                Requester::Here { serial } => Origin { life, serial },
                Requester::There { life, serial, .. } => Origin { life, serial },
            };
            encode(&Proposal { at_ms, origin, act: Act::Command(command) })
        };
        let data: Vec<Bytes> = commands.into_iter().map(entry).collect();
        self.propose(step, ProposalBatch::Commands(askers), data);
    }

    pub(super) fn propose(&mut self, step: &mut Step<'_>, what: ProposalBatch, data: Vec<Bytes>) {
        let ticket = self.next_request_id();
        let Some(leading) = &mut self.leading else { return };
        leading.clock_proposed_at = step.cx.now;
        leading.batches.insert(ticket, what);
        self.drive_log(step, Input::Command(log::Command::Propose { ticket, data }));
    }

    /// Proposes an entry that originates from the leader rather than from a client.
    pub(super) fn propose_act(&mut self, step: &mut Step<'_>, what: ProposalBatch, act: Act) {
        let Some(leading) = &self.leading else { return };
        let (at_ms, origin) = (leading.at_ms(step.cx.now), Origin::default());
        self.propose(step, what, [encode(&Proposal { at_ms, origin, act })].into());
    }

    fn beat(&mut self, step: &mut Step<'_>) {
        let Some(leading) = &mut self.leading else { return };
        if leading.beat_at(&self.registry, &self.log).is_none_or(|at| at > step.cx.now) {
            return;
        }
        leading.beating = true;
        leading.collecting = None;
        let renewals = core::mem::take(&mut leading.renewals);
        let leases = renewals.iter().map(|(_, lease)| *lease).collect();
        self.propose_act(step, ProposalBatch::Beat(renewals), Act::Beat { renewals: leases });
    }

    /// Records the position that the log assigned to a batch of proposals.
    pub(super) fn on_proposed(&mut self, ticket: u64, first: Position) {
        let Some(what) = self.leading.as_mut().and_then(|l| l.batches.remove(&ticket)) else {
            return;
        };
        let Position { ballot, index } = first;
        let mut expect = |index: u64, what: ProposalKind| {
            self.proposals.insert(index, PendingProposal { ballot, what })
        };
        match what {
            ProposalBatch::Commands(askers) => {
                for (index, asker) in (index..).zip(askers) {
                    expect(index, ProposalKind::Command(asker));
                }
            }
            ProposalBatch::Beat(renewals) => drop(expect(index, ProposalKind::Beat(renewals))),
            ProposalBatch::Change => drop(expect(index, ProposalKind::Change)),
        }
    }

    /// Handles the log's rejection of a proposal or a read.
    pub(super) fn on_refused(&mut self, step: &mut Step<'_>, ticket: u64, refusal: log::Refusal) {
        let Some(leading) = &mut self.leading else { return };
        let busy = refusal == log::Refusal::Busy;
        let mut askers: Vec<Requester> = Vec::new();
        if let Some(queries) = leading.awaiting_read_index.remove(&ticket) {
            leading.reads -= queries.len();
            askers.extend(queries.into_iter().map(|(asker, _)| asker));
        }
        match leading.batches.remove(&ticket) {
            Some(ProposalBatch::Commands(commands)) => askers.extend(commands),
            Some(ProposalBatch::Beat(renewals)) => {
                leading.beating = false;
                leading.beat_backoff_until = step.cx.now.after_ms(RETRY_MS);
                askers.extend(renewals.into_iter().map(|(asker, _)| asker));
            }
            // The change stays at the front of the queue and is retried.
            Some(ProposalBatch::Change) => leading.changing = false,
            None => {}
        }
        for asker in askers {
            self.answer(step, asker, busy.then_some(Err(Error::Busy)));
        }
    }

    pub(super) fn on_readable(&mut self, ticket: u64, index: u64) {
        let Some(leading) = &mut self.leading else { return };
        if let Some(queries) = leading.awaiting_read_index.remove(&ticket) {
            leading.reading.push_back((index, queries));
        }
    }

    /// Answers the reads whose index has been applied.
    fn answer_reads(&mut self, step: &mut Step<'_>) {
        let applied = self.registry.index();
        loop {
            let Some(leading) = &mut self.leading else { return };
            let ready = |(index, _): &(u64, Vec<_>)| *index <= applied;
            let Some((_, queries)) = leading.reading.pop_front_if(|first| ready(first)) else {
                return;
            };
            leading.reads -= queries.len();
            for (asker, query) in queries {
                let result = self.registry.query(&query).map_err(Error::from);
                self.answer(step, asker, Some(result));
            }
        }
    }
}

/// The log keeps this buffer, and one that has grown would have up to twice the capacity.
fn encode(proposal: &Proposal) -> Bytes {
    let length = postcard::serialized_size(proposal).expect("a proposal can be serialized");
    let mut bytes = Vec::with_capacity(length);
    postcard::to_extend(proposal, &mut bytes).expect("serializing to a Vec cannot fail");
    bytes.into()
}

//! Tracks the requests of local clients: routing to the leader, retries, timeouts and answers.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{Cx, NodeId, Time, earliest};
use rand_core::Rng;

use super::message::{Answer, ClientRequest, Error, Event, Forwarded, Read, Request};
use super::proposals::Requester;
use super::{
    Cluster, MAX_LEVEL_3_REQUEST_BYTES, MAX_PENDING, MAX_REQUEST_BYTES, MAX_TIMEOUT_MS, REPEAT_MS,
    RETRY_MS, Step,
};
use crate::log::Ballot;
use crate::registry::{Command, Compare, Fence, Item, Level, Op, Origin, Query, Refusal, Reply};

/// Maximum number of requests or answers in one message. `MAX_BATCH_BYTES` limits their total size,
/// unless a single one is larger.
const MAX_BATCH: usize = 4_096;
quorate_machine::limit!(MAX_BATCH: usize, 1..=4);
const MAX_BATCH_BYTES: usize = 1 << 20;
quorate_machine::limit!(MAX_BATCH_BYTES: usize, 64..=2_048);
/// Estimated overhead of an answer or list item beyond its key and value, in bytes. Thousands of
/// small items also make a large message.
const ANSWER_BYTES: usize = 64;
/// A request is not resent while a link of this speed could still be carrying it.
const SLOW_BYTES_PER_MS: u64 = 100;

/// Number of times that a change of leader may put a request off.
const HANDOVER_DEFERRALS: u32 = 5;

/// The unanswered requests of this node's clients.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Requests {
    /// Random id of this incarnation, so that entries requested before a restart are not mistaken
    /// for current requests.
    life: u64,
    serial: u64,
    waiting: SortedMap<u64, PendingRequest>,
    /// The next timer of each request, with its serial number.
    timers: SortedSet<(Time, u64)>,
    /// Requests that have not been routed to a leader.
    idle: SortedSet<u64>,
    /// Requests to retry after a delay or a leader change.
    paused: SortedSet<u64>,
}

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct PendingRequest {
    ticket: u64,
    deadline: Time,
    timer: Time,
    request: Request,
    submitted_to: SubmittedTo,
    /// Time without an answer after which the request is resent, in milliseconds.
    repeat_ms: u64,
    /// Whether an earlier attempt may have executed part of the request.
    retried: bool,
    /// How often a leader has answered that it was not proposed.
    deferrals: u32,
}

impl PendingRequest {
    /// Returns whether the request is not idempotent and may have been proposed.
    fn may_take_effect(&self) -> bool {
        self.submitted_to != SubmittedTo::Nobody && !self.request.is_idempotent()
    }
}

/// The leader to which a request has been submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum SubmittedTo {
    Nobody,
    /// This node is the leader and is executing the request.
    Here,
    /// The request was forwarded to the leader of this ballot.
    There(Ballot),
}

/// The current destination for requests.
enum Route {
    Here,
    There(Ballot),
    Nowhere,
}

impl Requests {
    pub(super) fn start(&mut self, cx: Cx) {
        // Zero is reserved for entries that originate from the leader.
        self.life = cx.random("cluster life").next_u64().max(1);
    }

    pub(super) fn life(&self) -> u64 {
        self.life
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.timers.first().map(|(at, _)| *at)
    }

    fn set_timer(&mut self, serial: u64, at: Option<Time>) {
        let Some(waiting) = self.waiting.get_mut(&serial) else { return };
        self.timers.remove(&(waiting.timer, serial));
        waiting.timer = earliest(at, Some(waiting.deadline)).unwrap_or(waiting.deadline);
        self.timers.insert((waiting.timer, serial));
    }

    fn take(&mut self, serial: u64) -> Option<PendingRequest> {
        let waiting = self.waiting.remove(&serial)?;
        self.timers.remove(&(waiting.timer, serial));
        self.idle.remove(&serial);
        self.paused.remove(&serial);
        Some(waiting)
    }

    /// Requeues a request that was definitely not proposed, immediately or at the time `pause`.
    ///
    /// A non-idempotent request gets a new serial number. A "not proposed" reply refers to one
    /// attempt, and may be delayed or duplicated. If it were mistaken for the outcome of the next
    /// attempt, the node would report failure or retry again while that attempt is being committed.
    /// An idempotent request retains its number, so that a slow answer still counts.
    fn requeue(&mut self, serial: u64, pause: Option<Time>) {
        let Some(mut waiting) = self.take(serial) else { return };

        let keeps_serial = waiting.request.is_idempotent();
        bug!(an_old_no_is_believed => let keeps_serial = true);
        let serial = if keeps_serial {
            serial
        } else {
            self.serial += 1;
            self.serial
        };

        waiting.submitted_to = SubmittedTo::Nobody;
        waiting.repeat_ms = REPEAT_MS;
        waiting.retried = true;

        self.timers.insert((waiting.timer, serial));
        self.waiting.insert(serial, waiting);
        match pause {
            Some(_) => self.paused.insert(serial),
            None => self.idle.insert(serial),
        };
        self.set_timer(serial, pause);
    }

    /// Makes all paused requests ready to retry, after a leader change.
    pub(super) fn resume(&mut self) {
        self.idle.append(&mut self.paused);
    }

    fn serials_where(&self, predicate: impl Fn(&PendingRequest) -> bool) -> Vec<u64> {
        self.waiting
            .iter()
            .filter(|(_, waiting)| predicate(waiting))
            .map(|(serial, _)| *serial)
            .collect()
    }

    /// Asserts that no state remains from answered requests.
    pub(super) fn check_at_rest(&self) {
        let Requests { life: _, serial: _, waiting, timers, idle, paused } = self;
        assert!(waiting.is_empty() && timers.is_empty(), "a request is still pending");
        assert!(idle.is_empty() && paused.is_empty(), "a request is still queued for retry");
    }

    pub(super) fn check(&self) {
        assert_eq!(
            self.waiting.len(),
            self.timers.len(),
            "every request is answered by its deadline"
        );
        assert!(self.waiting.len() <= MAX_PENDING::get());
        let is_unsubmitted = |serial: &u64| {
            self.waiting
                .get(serial)
                .is_some_and(|waiting| waiting.submitted_to == SubmittedTo::Nobody)
        };
        assert!(
            self.idle.iter().chain(&self.paused).all(is_unsubmitted),
            "a request is both in flight and queued for retry"
        );
    }
}

impl Cluster {
    /// Iterates over the pending requests of local clients whose serial number is above `serial`,
    /// in ascending order. Gives the identity of each in messages and log entries, and its ticket.
    pub fn requests_after(&self, serial: u64) -> impl Iterator<Item = (Origin, u64)> {
        let Requests { life, waiting, .. } = &self.requests;
        let pending = waiting.range(serial.saturating_add(1)..);
        pending.map(|(&serial, request)| (Origin { life: *life, serial }, request.ticket))
    }

    /// Handles a request from a local client.
    pub(super) fn on_client_request(&mut self, step: &mut Step<'_>, client_request: ClientRequest) {
        let ClientRequest { ticket, timeout_ms, mut request } = client_request;
        self.counters.asked += 1;
        if let Err(error) = self.admits(&request) {
            return step.emit_now(Event::Answer { ticket, result: Err(error) });
        }

        // These two need no leader, and are answered at once.
        if let Request::Query { query, read: Read::Local } = &request {
            let result = match self.stores_data() {
                true => self.registry.query(query).map_err(Error::from),
                false => Err(Error::WrongSeat(step.cx.me)),
            };
            return step.emit_now(Event::Answer { ticket, result });
        }
        if matches!(request, Request::Upgrade { level } if level <= self.level) {
            let result = Ok(Reply::Done { revision: self.registry.revision() });
            return step.emit_now(Event::Answer { ticket, result });
        }

        if let Request::Change(Command::Grant { node, .. }) = &mut request {
            *node = step.cx.me;
        }

        let deadline = step.cx.now.after_ms(timeout_ms.min(MAX_TIMEOUT_MS));
        self.requests.serial += 1;
        let serial = self.requests.serial;
        let waiting = PendingRequest {
            ticket,
            deadline,
            timer: deadline,
            request,
            submitted_to: SubmittedTo::Nobody,
            repeat_ms: REPEAT_MS,
            retried: false,
            deferrals: 0,
        };
        self.requests.waiting.insert(serial, waiting);
        self.requests.timers.insert((deadline, serial));
        self.requests.idle.insert(serial);
    }

    fn admits(&self, request: &Request) -> Result<(), Error> {
        if self.halted.is_some() {
            return Err(Error::Halted);
        }
        if self.suspension.is_some() {
            return Err(Error::OldCopy);
        }
        if self.id.is_none() {
            return Err(Error::NoCluster);
        }
        if self.requests.waiting.len() >= MAX_PENDING::get() {
            return Err(Error::Busy);
        }

        let is_level_3 = self.level >= Level::V3.number();
        let max_bytes = if is_level_3 { MAX_LEVEL_3_REQUEST_BYTES } else { MAX_REQUEST_BYTES };
        if request_bytes(request) > max_bytes {
            return Err(Error::TooLarge);
        }
        if request.level().number() > self.level {
            return Err(Refusal::Undecodable.into());
        }
        if request.is_executed_locally() && !self.stores_data() {
            return Err(Error::WrongSeat(self.me));
        }
        Ok(())
    }

    fn route(&self, me: NodeId) -> Route {
        if self.leading.as_ref().is_some_and(super::Leading::is_ready) {
            return Route::Here;
        }
        match self.log.leader() {
            Some(ballot) if ballot.node != me && self.links.contains_key(&ballot.node) => {
                Route::There(ballot)
            }
            _ => Route::Nowhere,
        }
    }

    /// Submits all unrouted requests to the current leader.
    pub(super) fn route_idle(&mut self, step: &mut Step<'_>) {
        if self.requests.idle.is_empty() {
            return;
        }
        let route = self.route(step.cx.me);
        if matches!(route, Route::Nowhere) {
            return;
        }

        for serial in core::mem::take(&mut self.requests.idle) {
            let Some(waiting) = self.requests.waiting.get_mut(&serial) else { continue };
            match route {
                Route::Here => {
                    let (request, deadline) = (waiting.request.clone(), waiting.deadline);
                    waiting.submitted_to = SubmittedTo::Here;
                    self.requests.set_timer(serial, None);
                    self.serve(step, Requester::Here { serial }, request, deadline);
                }
                Route::There(ballot) => {
                    waiting.submitted_to = SubmittedTo::There(ballot);
                    self.forward(step, serial, ballot);
                }
                Route::Nowhere => {}
            }
        }
    }

    /// Forwards a request to the leader of `ballot`, and schedules a resend in case the message is
    /// lost. The leader deduplicates by serial number.
    fn forward(&mut self, step: &mut Step<'_>, serial: u64, ballot: Ballot) {
        let now = step.cx.now;
        let Some(waiting) = self.requests.waiting.get_mut(&serial) else { return };

        let in_transit_ms = self.resilience.bounds.map_or(0, |_| {
            let bytes = request_bytes(&waiting.request) as u64;
            2 * self.log.timing().election_us / 1_000 + bytes / SLOW_BYTES_PER_MS
        });
        let again = now.after_ms(waiting.repeat_ms.max(in_transit_ms));
        // Every reconnect also doubles the delay, so the request's deadline does not bound it.
        let doubled_ms = waiting.repeat_ms.saturating_mul(2);
        bug!(pause_doubles_beyond_all_numbers => let doubled_ms = waiting.repeat_ms * 2);
        waiting.repeat_ms = doubled_ms;

        let timeout_ms = waiting.deadline.since_us(now) / 1_000;
        let forwarded = Forwarded { serial, timeout_ms, request: waiting.request.clone() };
        self.requests.set_timer(serial, Some(again));
        if self.links.contains_key(&ballot.node) {
            self.counters.forwarded += 1;
            step.forwards.entry((ballot.node, ballot)).or_default().push(forwarded);
        }
    }

    /// Handles the leader's answers to forwarded requests.
    pub(super) fn on_answers(
        &mut self,
        step: &mut Step<'_>,
        life: u64,
        ballot: Ballot,
        answers: Vec<Answer>,
    ) {
        if life != self.requests.life {
            return;
        }

        for Answer { serial, result } in answers {
            // Ignore the answer if the request has since been submitted to another leader.
            let waiting = self.requests.waiting.get(&serial);
            let waiting =
                waiting.filter(|waiting| waiting.submitted_to == SubmittedTo::There(ballot));
            let is_applied = matches!(result, Some(Ok(_)));
            if waiting.is_some_and(|it| !(is_applied && it.request.is_executed_locally())) {
                self.resolve(step, serial, result);
            }
        }
    }

    /// Completes a local request with its result. `None` means that it was definitely not proposed,
    /// and schedules a retry.
    pub(super) fn resolve(
        &mut self,
        step: &mut Step<'_>,
        serial: u64,
        result: Option<Result<Reply, Error>>,
    ) {
        let Some(result) = result else {
            self.counters.retried += 1;
            if let Some(waiting) = self.requests.waiting.get_mut(&serial) {
                waiting.deferrals += 1;
            }
            return self.requests.requeue(serial, Some(step.cx.now.after_ms(RETRY_MS)));
        };

        let Some(PendingRequest { ticket, request, retried, .. }) = self.requests.take(serial)
        else {
            return;
        };

        let revision = self.registry.revision();
        let result = match (&request, result) {
            // An earlier attempt has already removed the node, so the request succeeded.
            (Request::Remove { node }, Err(Error::NotAMember(other)))
                if retried && *node == other =>
            {
                Ok(Reply::Done { revision })
            }
            (_, result) => result,
        };
        step.emit_now(Event::Answer { ticket, result });
    }

    /// Completes the local request from which an applied entry originated, if any, regardless of
    /// which leader proposed it.
    pub(super) fn resolve_by_origin(
        &mut self,
        step: &mut Step<'_>,
        origin: Origin,
        result: &Result<Reply, Refusal>,
    ) {
        if origin.life == self.requests.life {
            let result = result.clone().map_err(Error::from);
            self.resolve(step, origin.serial, Some(result));
        }
    }

    /// Removes the local request from which an entry originates, if its result must come from this
    /// node's registry. Returns its ticket.
    pub(super) fn take_executed_request(&mut self, origin: Origin) -> Option<u64> {
        let waiting = self
            .requests
            .waiting
            .get(&origin.serial)
            .filter(|_| origin.life == self.requests.life)?;
        waiting
            .request
            .is_executed_locally()
            .then(|| self.requests.take(origin.serial))?
            .map(|it| it.ticket)
    }

    /// Retries the requests sent to leaders before `ballot`, once an entry with that ballot has
    /// been applied. They can no longer commit, because ballots never decrease along the log.
    pub(super) fn retry_superseded(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        let blank = !self.stores_data();
        let earlier =
            |with: SubmittedTo| matches!(with, SubmittedTo::There(asked) if asked < ballot);
        let revision = self.registry.revision();
        for serial in self.requests.serials_where(|waiting| earlier(waiting.submitted_to)) {
            match self.requests.waiting.get(&serial).map(|waiting| &waiting.request) {
                // The leader that was requested to step down is no longer the leader.
                Some(Request::HandOver { .. }) => {
                    self.resolve(step, serial, Some(Ok(Reply::Done { revision })));
                }
                // A node that stores no data cannot see whether its request was among the applied
                // entries.
                Some(Request::Change(_)) if blank => {}
                _ => {
                    self.counters.retried += 1;
                    self.requests.requeue(serial, None);
                }
            }
        }
    }

    /// Handles requests in flight after a snapshot has skipped entries that may have contained
    /// them. Writes fail with an unknown outcome, and other requests are retried.
    pub(super) fn resolve_skipped_by_snapshot(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        let passed = |with: SubmittedTo| matches!(with, SubmittedTo::There(to) if to <= ballot);
        for serial in self.requests.serials_where(|waiting| passed(waiting.submitted_to)) {
            let waiting = self.requests.waiting.get(&serial);
            if waiting.is_some_and(|waiting| matches!(waiting.request, Request::Change(_))) {
                self.counters.unknown += 1;
                self.resolve(step, serial, Some(Err(Error::Unknown(self.reach()))));
            } else {
                self.requests.requeue(serial, None);
            }
        }
    }

    /// Resends the requests forwarded to `peer` after a reconnect, since they may have been lost
    /// with the old connection.
    pub(super) fn resend_to(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let is_at_peer =
            |with: SubmittedTo| matches!(with, SubmittedTo::There(ballot) if ballot.node == peer);
        for serial in self.requests.serials_where(|waiting| is_at_peer(waiting.submitted_to)) {
            let waiting = self.requests.waiting.get(&serial);
            if let Some(SubmittedTo::There(ballot)) = waiting.map(|waiting| waiting.submitted_to) {
                self.forward(step, serial, ballot);
            }
        }
    }

    /// Requeues the idempotent requests forwarded to `peer` after its connection has closed.
    pub(super) fn requeue_after_disconnect(&mut self, peer: NodeId) {
        let is_at_peer =
            |with: SubmittedTo| matches!(with, SubmittedTo::There(ballot) if ballot.node == peer);
        for serial in
            self.requests.serials_where(|w| is_at_peer(w.submitted_to) && w.request.is_idempotent())
        {
            self.requests.requeue(serial, None);
        }
    }

    /// Processes expired request timers: resends or retries requests, and fails those past their
    /// deadline.
    pub(super) fn time_out(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        while let Some(&(at, serial)) = self.requests.timers.first()
            && at <= now
        {
            let Some(waiting) = self.requests.waiting.get(&serial) else { break };

            if waiting.deadline > now {
                match waiting.submitted_to {
                    // The answer is overdue, so the request may have been lost.
                    SubmittedTo::There(ballot) if !waiting.request.is_idempotent() => {
                        self.forward(step, serial, ballot);
                    }
                    // The retry delay has ended, or the request is idempotent and can go to the
                    // current leader.
                    _ => self.requests.requeue(serial, None),
                }
                continue;
            }

            let error = if waiting.may_take_effect() {
                self.counters.unknown += 1;
                Error::Unknown(self.reach())
            } else {
                let error = self.explain_timeout(serial, waiting);
                self.counters.unavailable += 1;
                error
            };
            self.resolve(step, serial, Some(Err(error)));
        }
    }

    /// Returns why a request was not proposed in time. A leader that keeps putting a write off has a full log.
    fn explain_timeout(&self, serial: u64, waiting: &PendingRequest) -> Error {
        let reach = self.reach();
        let is_put_off = match self.leading {
            Some(_) => self.is_log_full(),
            None => {
                let is_paused = self.requests.paused.contains(&serial);
                reach.leader.is_some() && is_paused && waiting.deferrals > HANDOVER_DEFERRALS
            }
        };
        match waiting.request {
            Request::Change(_) if is_put_off => Error::Busy,
            _ => Error::Unavailable(reach),
        }
    }

    /// Answers all pending requests after this node has left the cluster.
    pub(super) fn answer_all_removed(&mut self, step: &mut Step<'_>) {
        let (me, revision) = (step.cx.me, self.registry.revision());
        let leaves = |waiting: &PendingRequest| match waiting.request {
            Request::Remove { node } => node == me,
            Request::Dissolve => true,
            _ => false,
        };
        for serial in self.requests.serials_where(leaves) {
            self.resolve(step, serial, Some(Ok(Reply::Done { revision })));
        }
        self.answer_all(step, &Error::Removed);
    }

    /// Fails all pending requests with `error`, or with an unknown outcome if they may still take
    /// effect.
    pub(super) fn answer_all(&mut self, step: &mut Step<'_>, error: &Error) {
        for serial in self.requests.serials_where(PendingRequest::may_take_effect) {
            self.counters.unknown += 1;
            self.resolve(step, serial, Some(Err(Error::Unknown(self.reach()))));
        }
        for serial in self.requests.serials_where(|_| true) {
            self.resolve(step, serial, Some(Err(error.clone())));
        }
    }
}

/// Returns the size of a request in bytes, counting every field whose length the client controls.
pub(super) fn request_bytes(request: &Request) -> usize {
    let command = match request {
        Request::Change(command) => command,
        Request::Query { query, .. } => return query_bytes(query),
        _ => return 0,
    };
    let op = |op: &Op| match op {
        Op::Put { key, value, .. } => key.len() + value.len(),
        Op::Delete { key } | Op::Get { key } => key.len(),
    };
    let fence = |fence: &Option<Fence>| fence.as_ref().map_or(0, |fence| fence.name.len());
    match command {
        Command::Put { key, value, fence: under, .. } => key.len() + value.len() + fence(under),
        Command::Delete { key, fence: under, .. } => key.len() + fence(under),
        Command::Campaign { name, value, .. } => name.len() + value.len(),
        Command::Txn { compare, then, otherwise, fence: under } => {
            let compared: usize = compare.iter().map(Compare::bytes).sum();
            let steps: usize = then.iter().chain(otherwise).map(op).sum();
            // Each comparison and operation takes at least one byte, even with an empty key.
            compare.len() + then.len() + otherwise.len() + compared + steps + fence(under)
        }
        Command::Withdraw { name, .. }
        | Command::Release { name, .. }
        | Command::StepDown { name, .. } => name.len(),
        Command::Grant { .. } | Command::Revoke { .. } => 0,
        Command::Kv(command) => command.bytes(),
    }
}

fn query_bytes(query: &Query) -> usize {
    let after = |after: &Option<Bytes>| after.as_ref().map_or(0, Bytes::len);
    match query {
        Query::Get { key: name } | Query::Name { name } => name.len(),
        Query::List { prefix, after: last, .. } | Query::Names { prefix, after: last, .. } => {
            prefix.len() + after(last)
        }
        Query::Lease { .. } | Query::Leases { .. } | Query::Index => 0,
    }
}

/// Returns a conservative estimate of an answer's size, in bytes.
pub(super) fn answer_bytes(answer: &Answer) -> usize {
    let item = |item: &Item| ANSWER_BYTES + item.key.len() + item.value.len();
    let more = match &answer.result {
        Some(Ok(Reply::Items { items, .. })) => items.iter().map(item).sum(),
        Some(Ok(Reply::Value { item: Some(one), .. })) => item(one),
        Some(Ok(
            Reply::Txn { .. }
            | Reply::Name { .. }
            | Reply::Names { .. }
            | Reply::Lease { .. }
            | Reply::Leases { .. },
        )) => MAX_BATCH_BYTES::get(),
        _ => 0,
    };
    ANSWER_BYTES + more
}

/// Splits the items for one node into batches that each fit in a message.
pub(super) fn batches<T>(all: Vec<T>, weight: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;
    for one in all {
        bytes += weight(&one);
        match batches.last_mut() {
            Some(batch) if batch.len() < MAX_BATCH::get() && bytes <= MAX_BATCH_BYTES::get() => {
                batch.push(one);
            }
            _ => {
                bytes = weight(&one);
                batches.push([one].into());
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hosts' maximum message size: `quorate_runtime_tokio::net::frame::MAX_FRAME_BYTES`.
    const FRAME: usize = 4 << 20;

    #[test]
    fn large_answer_batches_are_split() {
        let item = |n: u64| Item {
            key: alloc::format!("{n}").into(),
            value: Bytes::new(),
            create_revision: u64::MAX,
            mod_revision: u64::MAX,
            version: u64::MAX,
            lease: Some(u64::MAX),
        };
        let items = (0..4_096).map(item).collect();
        let list = Reply::Items { revision: 1, items, more: true };
        let view = crate::registry::LeaseView {
            lease: u64::MAX,
            node: NodeId([9; 32]),
            ttl_ms: u64::MAX,
            left_ms: u64::MAX,
            keys: u32::MAX,
            names: Vec::new(),
        };
        let leases = Reply::Leases { revision: 1, leases: alloc::vec![view; 4_096], more: true };
        for reply in [list, leases] {
            let answer = |serial| Answer { serial, result: Some(Ok(reply.clone())) };
            for batch in batches((0..200).map(answer).collect(), answer_bytes) {
                let bytes = postcard::to_vec(&batch).unwrap().len();
                assert!(bytes < FRAME, "a batch of {} answers takes {bytes} bytes", batch.len());
            }
        }
    }

    #[test]
    fn every_variable_length_field_counts_towards_the_size() {
        let long = Bytes::from(alloc::vec![7; MAX_REQUEST_BYTES + 1]);
        let fence = || Some(Fence { name: long.clone(), token: 1 });
        let (key, value, lease, previous) = (Bytes::new(), Bytes::new(), None, None);
        let (compare, then, otherwise) = (Vec::new(), Vec::new(), Vec::new());
        let query = |query| Request::Query { query, read: Read::Linearizable };
        let after = Some(long.clone());
        let requests = [
            Request::Change(Command::Put {
                key: key.clone(),
                value,
                lease,
                previous,
                fence: fence(),
            }),
            Request::Change(Command::Delete { key: key.clone(), previous, fence: fence() }),
            Request::Change(Command::Txn { compare, then, otherwise, fence: fence() }),
            query(Query::Get { key: long.clone() }),
            query(Query::List {
                prefix: key.clone(),
                after: after.clone(),
                limit: 1,
                keys_only: true,
            }),
            query(Query::Name { name: long.clone() }),
            query(Query::Names { prefix: key, after, limit: 1 }),
        ];
        for request in requests {
            assert!(request_bytes(&request) > MAX_REQUEST_BYTES, "{request:.80?}");
        }
    }
}

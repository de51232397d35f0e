//! The table of the unanswered requests of local clients.
//!
//! A request enters it in `admission`, goes to the leader in `routing`, and leaves it in `outcomes`
//! or `timeouts`.

use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{Cx, Time, earliest};
use rand_core::Rng;

use super::message::Request;
use super::{Cluster, MAX_PENDING, REPEAT_MS};
use crate::log::Ballot;
use crate::registry::Origin;

mod admission;
mod outcomes;
mod routing;
mod sizes;
mod timeouts;

pub(super) use sizes::{answer_bytes, batches, request_bytes};

/// The unanswered requests of this node's clients.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Requests {
    /// Random id of this incarnation, so that entries requested before a restart are not mistaken
    /// for current requests.
    life: u64,
    serial: u64,
    /// Invariant: `waiting.len() <= MAX_PENDING`.
    waiting: SortedMap<u64, PendingRequest>,
    /// The next timer of each request, with its serial number.
    ///
    /// Invariant: every request has one, so that it is answered by its deadline.
    timers: SortedSet<(Time, u64)>,
    /// Requests that have not been routed to a leader.
    ///
    /// Invariant: a request in `idle` or `paused` is waiting, and is submitted to nobody.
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
}

//! Submits pending requests to the leader, and sends them again if a connection may have lost them.

use quorate_machine::NodeId;

use super::SubmittedTo;
use super::sizes::request_bytes;
use crate::cluster::leading::Leading;
use crate::cluster::message::Forwarded;
use crate::cluster::proposals::Requester;
use crate::cluster::{Cluster, Step};
use crate::log::Ballot;

/// A request is not resent while a link of this speed could still be carrying it.
const SLOW_BYTES_PER_MS: u64 = 100;

/// The current destination for requests.
enum Route {
    Here,
    There(Ballot),
    Nowhere,
}

impl Cluster {
    fn route(&self, me: NodeId) -> Route {
        if self.leading.as_ref().is_some_and(Leading::is_ready) {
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
    pub(in crate::cluster) fn route_idle(&mut self, step: &mut Step<'_>) {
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
    pub(super) fn forward(&mut self, step: &mut Step<'_>, serial: u64, ballot: Ballot) {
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

    /// Resends the requests forwarded to `peer` after a reconnect, since they may have been lost
    /// with the old connection.
    pub(in crate::cluster) fn resend_to(&mut self, step: &mut Step<'_>, peer: NodeId) {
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
    pub(in crate::cluster) fn requeue_after_disconnect(&mut self, peer: NodeId) {
        let is_at_peer =
            |with: SubmittedTo| matches!(with, SubmittedTo::There(ballot) if ballot.node == peer);
        for serial in
            self.requests.serials_where(|w| is_at_peer(w.submitted_to) && w.request.is_idempotent())
        {
            self.requests.requeue(serial, None);
        }
    }
}

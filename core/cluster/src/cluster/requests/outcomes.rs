//! Answers or retries a pending request once a leader's reply, or the log, shows what became of it.

use alloc::vec::Vec;

use super::{PendingRequest, SubmittedTo};
use crate::cluster::message::{Answer, Error, Event, Request};
use crate::cluster::{Cluster, RETRY_MS, Step};
use crate::log::Ballot;
use crate::registry::{Origin, Refusal, Reply};

impl Cluster {
    /// Handles the leader's answers to forwarded requests.
    pub(in crate::cluster) fn on_answers(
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
    pub(in crate::cluster) fn resolve(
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
    pub(in crate::cluster) fn resolve_by_origin(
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
    pub(in crate::cluster) fn take_executed_request(&mut self, origin: Origin) -> Option<u64> {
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
    pub(in crate::cluster) fn retry_superseded(&mut self, step: &mut Step<'_>, ballot: Ballot) {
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
    pub(in crate::cluster) fn resolve_skipped_by_snapshot(
        &mut self,
        step: &mut Step<'_>,
        ballot: Ballot,
    ) {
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

    /// Answers all pending requests after this node has left the cluster.
    pub(in crate::cluster) fn answer_all_removed(&mut self, step: &mut Step<'_>) {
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
    pub(in crate::cluster) fn answer_all(&mut self, step: &mut Step<'_>, error: &Error) {
        for serial in self.requests.serials_where(PendingRequest::may_take_effect) {
            self.counters.unknown += 1;
            self.resolve(step, serial, Some(Err(Error::Unknown(self.reach()))));
        }
        for serial in self.requests.serials_where(|_| true) {
            self.resolve(step, serial, Some(Err(error.clone())));
        }
    }
}

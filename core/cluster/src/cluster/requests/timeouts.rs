//! Repeats a request whose answer is overdue, and fails one whose deadline has passed.

use super::{PendingRequest, SubmittedTo};
use crate::cluster::message::{Error, Request};
use crate::cluster::{Cluster, Step};

/// Number of times that a change of leader may put a request off.
const HANDOVER_DEFERRALS: u32 = 5;

impl Cluster {
    /// Processes expired request timers: resends or retries requests, and fails those past their
    /// deadline.
    pub(in crate::cluster) fn time_out(&mut self, step: &mut Step<'_>) {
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
}

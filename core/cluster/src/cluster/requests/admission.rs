//! Accepts a request from a local client, or answers it at once.

use super::sizes::request_bytes;
use super::{PendingRequest, SubmittedTo};
use crate::cluster::message::{ClientRequest, Error, Event, Read, Request};
use crate::cluster::{
    Cluster, MAX_LEVEL_3_REQUEST_BYTES, MAX_PENDING, MAX_REQUEST_BYTES, MAX_TIMEOUT_MS, REPEAT_MS,
    Step,
};
use crate::registry::{Command, Level, Refusal, Reply};

impl Cluster {
    /// Handles a request from a local client.
    pub(in crate::cluster) fn on_client_request(
        &mut self,
        step: &mut Step<'_>,
        client_request: ClientRequest,
    ) {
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
}

//! Carries requests between zones, and times them out.

use quorate_core::machine::{NodeId, Time};
use quorate_core::supervisor::protocol::{
    REQUEST_TIMEOUT_MS, RequestKind, ZoneRequest, ZoneResponse,
};
use quorate_core::supervisor::{Command, Output, ZoneReply};

use super::{Fx, Node, NodeEvent, NodeMessage};
use crate::node::replica::DatabaseCommand;

/// Time after which a connection is refused, in milliseconds.
const REFUSAL_MS: u64 = 20;

#[derive(Clone, Debug)]
pub(super) struct Outgoing {
    pub(super) ticket: u64,
    pub(super) deadline: Time,
    to: NodeId,
    /// Whether the request is for pages.
    is_fetch: bool,
}

impl Node {
    pub(super) fn send_request(
        &mut self,
        (ticket, is_fetch): (u64, bool),
        to: NodeId,
        request: Box<ZoneRequest>,
        fx: Fx<'_>,
    ) {
        if let RequestKind::Campaign(status, _, behind_ms, _) = &request.what {
            // The lag is rounded down twice.
            let copied = Time(self.cx.now.0.saturating_sub((behind_ms + 2) * 1_000));
            fx.emit_now(NodeEvent::Campaigned(status.claim, copied));
        }
        // An unreachable node either refuses the connection or is silent.
        let is_refused = !self.links.contains(&to) && self.rng.below(2) == 0;
        let timeout_ms = if is_refused { REFUSAL_MS } else { REQUEST_TIMEOUT_MS };
        // A random id, so that a reply from before a restart matches no request.
        let (id, deadline) = (self.rng.next_u64(), self.cx.now.after_ms(timeout_ms));
        self.outgoing.insert(id, Outgoing { ticket, deadline, to, is_fetch });
        if !self.is_cut_off() {
            fx.send_now(to, NodeMessage::Request(id, request));
        }
    }

    pub(super) fn on_request(
        &mut self,
        from: NodeId,
        theirs: u64,
        request: Box<ZoneRequest>,
        fx: Fx<'_>,
    ) {
        if self.is_shut_down() {
            return fx.send_now(from, NodeMessage::Reply(theirs, None));
        }
        let id = self.next_id();
        self.incoming.insert(id, (from, theirs));
        self.tell(Command::Request { id, from, request: through_the_wire(&request) });
    }

    pub(super) fn reply(&mut self, id: u64, mut reply: ZoneReply, fx: Fx<'_>) {
        let (to, theirs) = self.incoming.remove(&id).expect("a request is answered once");
        if let ZoneReply::Send(response, _) = &mut reply {
            *response = through_the_wire(response);
        }
        if !self.is_cut_off() {
            fx.send_now(to, NodeMessage::Reply(theirs, Some(reply)));
        }
    }

    /// A process that exits closes its connections, so no requester waits for a timeout.
    pub(super) fn close_requests(&mut self, fx: Fx<'_>) {
        for (to, theirs) in std::mem::take(&mut self.incoming).into_values() {
            if !self.is_cut_off() {
                fx.send_now(to, NodeMessage::Reply(theirs, None));
            }
        }
    }

    pub(super) fn on_reply(&mut self, id: u64, reply: Option<ZoneReply>, fx: Fx<'_>) {
        let Some(Outgoing { ticket, to, is_fetch, .. }) = self.outgoing.remove(&id) else { return };
        let result = match reply {
            Some(ZoneReply::Pages(_, name)) => {
                let fetch = DatabaseCommand::FetchStandby { ticket, from: to };
                return self.tell_database(self.sites.database_index(&name), fetch, fx);
            }
            Some(ZoneReply::Send(response, trailer)) => match *response {
                ZoneResponse::Refused(why) if is_fetch => Err(why),
                _ => Ok(Output::Response(response, trailer)),
            },
            Some(ZoneReply::Tunnel(..)) => unreachable!("whole nodes make no calls"),
            None => Err("the connection has failed".to_owned()),
        };
        self.finish_task(ticket, result, fx);
    }

    pub(super) fn time_out_requests(&mut self, fx: Fx<'_>) {
        let now = self.cx.now;
        while let Some((&id, _)) = self.outgoing.iter().find(|(_, it)| it.deadline <= now) {
            self.on_reply(id, None, fx);
        }
    }
}

/// Encodes and decodes a message as the runtime does.
fn through_the_wire<T: serde::Serialize + serde::de::DeserializeOwned>(message: &T) -> T {
    let bytes = postcard::to_vec(message).expect("a zone's message can be encoded");
    postcard::from_bytes(&bytes).expect("a zone's message can be decoded")
}

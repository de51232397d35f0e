//! Carries requests between zones, and times them out.

use std::collections::BTreeMap;

use quorate_core::machine::{Input, NodeId};
use quorate_core::supervisor::protocol::{
    IdleReason, REQUEST_TIMEOUT_MS, ZoneRequest, ZoneResponse,
};
use quorate_core::supervisor::{Command, Output, Task, ZoneReply};

use super::{Action, World, id};

/// The time from one zone to another, in milliseconds.
const LATENCY_MS: u64 = 15;
const REFUSED: &str = "connection refused";

/// The sender of a request: the node, its life and the task's ticket.
type Sender = (usize, u64, u64);

/// A node's connection to the other zones.
#[derive(Debug, Default)]
pub(in crate::supervisors) struct Link {
    /// The zones that the node cannot reach.
    pub(in crate::supervisors) severed: Vec<usize>,
    /// Whether the node's own requests are lost, although it answers those of others.
    pub(in crate::supervisors) is_mute: bool,
    /// Whether the node answers without a trailer, as earlier versions do.
    pub(in crate::supervisors) is_legacy: bool,
    /// The time that a transfer of pages to this node takes, in milliseconds.
    pub(in crate::supervisors) transfer_ms: u64,
    /// The requests that are being served. Those of a drill have no sender.
    pub(super) incoming: BTreeMap<u64, Option<Sender>>,
    /// The answers to a drill's requests.
    pub(in crate::supervisors) replies: Vec<ZoneReply>,
}

#[derive(Clone, Debug)]
pub(in crate::supervisors) enum Remote {
    Request(Sender, Box<ZoneRequest>),
    /// The answer for the task with this ticket, or `None` if the connection was closed.
    Reply(u64, Option<ZoneReply>),
    Timeout(u64),
}

impl World {
    /// Sends a request from outside the world.
    pub(in crate::supervisors) fn request(&mut self, node: usize, request: ZoneRequest) {
        self.accept(node, NodeId([u8::MAX; 32]), None, Box::new(request));
    }

    pub(super) fn reaches(&self, node: usize, other: usize) -> bool {
        let [near, far] = [node, other].map(|it| &self.nodes[it]);
        far.is_up()
            && !near.link.severed.contains(&far.zone)
            && !far.link.severed.contains(&near.zone)
    }

    pub(super) fn send(&mut self, node: usize, ticket: u64, to: usize, request: Box<ZoneRequest>) {
        let is_foreign = self.nodes[to].zone != self.nodes[node].zone;
        self.demand(node, is_foreign, "a node sends no request to its own zone");
        if self.nodes[to].is_shut_down {
            return self.schedule(LATENCY_MS, node, Action::Remote(Remote::Reply(ticket, None)));
        }
        self.schedule(REQUEST_TIMEOUT_MS, node, Action::Remote(Remote::Timeout(ticket)));
        if self.reaches(node, to) && !self.nodes[node].link.is_mute {
            let request = Remote::Request((node, self.nodes[node].life, ticket), request);
            self.schedule(LATENCY_MS, to, Action::Remote(request));
        } else {
            self.last_loss = Some(self.now);
        }
    }

    fn accept(
        &mut self,
        node: usize,
        from: NodeId,
        sender: Option<Sender>,
        request: Box<ZoneRequest>,
    ) {
        self.serial += 1;
        let id = self.serial;
        self.nodes[node].link.incoming.insert(id, sender);
        self.step_supervisor(node, Input::Command(Command::Request { id, from, request }));
    }

    pub(super) fn reply(&mut self, node: usize, id: u64, mut reply: ZoneReply) {
        if let ZoneReply::Send(response, _) = &reply
            && let ZoneResponse::Status { idle: Some(IdleReason::ShuttingDown), .. } = **response
        {
            let is_running = self.members(self.nodes[node].zone).iter().any(|it| self.runs_on(*it));
            self.demand(node, !is_running, "a zone that runs the program announces no shutdown");
        }
        let link = &mut self.nodes[node].link;
        if let ZoneReply::Send(_, trailer) = &mut reply {
            trailer.take_if(|_| link.is_legacy);
        }
        match link.incoming.remove(&id).expect("a request is answered once") {
            Some(sender) => self.respond(node, sender, Some(reply)),
            None => link.replies.push(reply),
        }
    }

    fn respond(&mut self, node: usize, (to, life, ticket): Sender, reply: Option<ZoneReply>) {
        if self.reaches(node, to) && self.nodes[to].life == life {
            self.schedule(LATENCY_MS, to, Action::Remote(Remote::Reply(ticket, reply)));
        } else {
            self.last_loss = Some(self.now);
        }
    }

    pub(super) fn close_connections(&mut self, node: usize) {
        for sender in std::mem::take(&mut self.nodes[node].link.incoming).into_values().flatten() {
            self.respond(node, sender, None);
        }
    }

    pub(super) fn on_remote(&mut self, node: usize, remote: Remote) {
        let host = &mut self.nodes[node];
        match remote {
            Remote::Request(sender, request) => {
                self.accept(node, id(sender.0), Some(sender), request);
            }
            Remote::Reply(ticket, Some(ZoneReply::Pages(..))) => {
                let transfer_ms = host.link.transfer_ms;
                // A transfer has no timeout.
                self.agenda.retain(|_, (at, _, action)| {
                    *at != node
                        || !matches!(action, Action::Remote(Remote::Timeout(it)) if *it == ticket)
                });
                self.schedule(transfer_ms, node, Action::Attempt(ticket));
            }
            Remote::Reply(ticket, Some(ZoneReply::Send(response, trailer))) => {
                let result = match (host.tasks.running.get(&ticket), *response) {
                    (Some(Task::Fetch(..)), ZoneResponse::Refused(why)) => Err(why),
                    (_, response) => Ok(Output::Response(Box::new(response), trailer)),
                };
                self.finish(node, ticket, result);
            }
            Remote::Reply(ticket, _) => self.finish(node, ticket, Err(REFUSED.to_owned())),
            Remote::Timeout(ticket) => self.finish(node, ticket, Err("timed out".to_owned())),
        }
    }
}

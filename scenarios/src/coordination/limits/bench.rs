//! A copy of a node, apart from any run: it is told what no other node would say, or more than a run has time for. Its disk
//! keeps everything at once, and what it sends to itself arrives.

use std::collections::VecDeque;

use quorate_core::cluster::{
    Asked, Body, Cluster, Command, Error, Event, Message, Record, Request,
};
use quorate_core::machine::{Cx, Effects, Input, Machine as _, NodeId};
use quorate_core::registry::Reply;

/// Requests or answers of one message, at most; and its bytes.
pub(super) const BATCH_MAX: usize = 4_096;
const FRAME_BYTES: usize = 4 << 20;

/// The copy, and all that it has done.
pub(super) struct Bench {
    pub(super) cluster: Cluster,
    pub(super) cx: Cx,
    pub(super) did: Did,
    tickets: u64,
}

#[derive(Default)]
pub(super) struct Did {
    pub(super) wrote: Vec<Record>,
    pub(super) sent: Vec<(NodeId, Message)>,
    pub(super) said: Vec<Event>,
}

impl Bench {
    pub(super) fn new(cluster: Cluster, cx: Cx) -> Bench {
        Bench { cluster, cx, did: Did::default(), tickets: super::FIRST }
    }

    /// One input, and whatever the node says to itself about it.
    pub(super) fn step(&mut self, input: Input<Cluster>) {
        let (mut inputs, me) = (VecDeque::from([input]), self.cx.me);
        while let Some(input) = inputs.pop_front() {
            let before = self.did.sent.len();
            self.cluster.handle(self.cx, input, &mut self.did);
            let own = self.did.sent.extract_if(before.., |(to, _)| *to == me);
            inputs.extend(own.map(|(from, message)| Input::Message { from, message }));
        }
    }

    pub(super) fn command(&mut self, command: Command) {
        self.step(Input::Command(command));
    }

    pub(super) fn hears(&mut self, from: NodeId, body: Body) {
        if let Some(cluster) = self.cluster.id() {
            self.step(Input::Message { from, message: Message { cluster, body } });
        }
    }

    /// So much time passes.
    pub(super) fn waits(&mut self, ms: u64) {
        let until = self.cx.now.after_ms(ms);
        while let Some(at) = self.cluster.deadline().filter(|at| *at <= until) {
            self.cx.now = self.cx.now.max(at);
            self.step(Input::Tick);
        }
        self.cx.now = until;
    }

    /// The ticket of a request.
    pub(super) fn asks(&mut self, timeout_ms: u64, request: Request) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        self.command(Command::Ask(vec![Asked { ticket, timeout_ms, request }]));
        ticket
    }

    pub(super) fn answer(&self, to: u64) -> Option<Result<Reply, Error>> {
        self.did.said.iter().rev().find_map(|event| match event {
            Event::Answer { ticket, result } if *ticket == to => Some(result.clone()),
            _ => None,
        })
    }

    /// What a request is answered at once.
    pub(super) fn asked(&mut self, request: Request) -> Option<Result<Reply, Error>> {
        let ticket = self.asks(1_000, request);
        self.answer(ticket)
    }
}

impl Effects<Cluster> for Did {
    fn persist(&mut self, record: Record) {
        self.wrote.push(record);
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.sent.push((to, message));
    }

    fn send_now(&mut self, to: NodeId, message: Message) {
        self.sent.push((to, message));
    }

    fn emit(&mut self, event: Event) {
        self.said.push(event);
    }

    fn emit_now(&mut self, event: Event) {
        self.said.push(event);
    }
}

/// The `nth` of nodes that no run has.
pub(super) fn stranger(nth: u8) -> NodeId {
    let mut id = [0xee; 32];
    id[0] = nth;
    NodeId(id)
}

/// Whether a host would carry it.
pub(super) fn fits(message: &Message) -> bool {
    postcard::to_allocvec(message).is_ok_and(|bytes| bytes.len() < FRAME_BYTES)
}

//! A clone of a node, driven outside the simulation with inputs that no run would produce. Its
//! writes are durable immediately, and messages to itself are delivered.

use std::collections::VecDeque;

use quorate_core::cluster::{
    Body, ClientRequest, Cluster, Command, Error, Event, Message, Request,
};
use quorate_core::machine::{Cx, Input, Machine as _, NodeId, Recorded};
use quorate_core::registry::Reply;

/// Maximum number of requests or replies in one message.
pub(super) const BATCH_MAX: usize = 4_096;
const FRAME_BYTES: usize = 4 << 20;

/// A clone of a node and all its effects.
pub(super) struct NodeHarness {
    pub(super) cluster: Cluster,
    pub(super) cx: Cx,
    pub(super) effects: Recorded<Cluster>,
    tickets: u64,
}

impl NodeHarness {
    pub(super) fn new(cluster: Cluster, cx: Cx) -> NodeHarness {
        NodeHarness { cluster, cx, effects: Recorded::default(), tickets: super::FIRST }
    }

    /// Handles one input and the messages that the node sends to itself as a result.
    pub(super) fn step(&mut self, input: Input<Cluster>) {
        let (mut inputs, me) = (VecDeque::from([input]), self.cx.me);
        while let Some(input) = inputs.pop_front() {
            let before = self.effects.sent.len();
            self.cluster.handle(self.cx, input, &mut self.effects);
            let own = self.effects.sent.extract_if(before.., |(to, _)| *to == me);
            inputs.extend(own.map(|(from, message)| Input::Message { from, message }));
        }
    }

    pub(super) fn command(&mut self, command: Command) {
        self.step(Input::Command(command));
    }

    pub(super) fn deliver(&mut self, from: NodeId, body: Body) {
        if let Some(cluster) = self.cluster.id() {
            self.step(Input::Message { from, message: Message { cluster, body } });
        }
    }

    /// Advances time by `ms` milliseconds, firing timers.
    pub(super) fn waits(&mut self, ms: u64) {
        let until = self.cx.now.after_ms(ms);
        while let Some(at) = self.cluster.deadline().filter(|at| *at <= until) {
            self.cx.now = self.cx.now.max(at);
            self.step(Input::Tick);
        }
        self.cx.now = until;
    }

    /// Sends a request and returns its id.
    pub(super) fn asks(&mut self, timeout_ms: u64, request: Request) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        self.command(Command::Ask(vec![ClientRequest { ticket, timeout_ms, request }]));
        ticket
    }

    pub(super) fn answer(&self, to: u64) -> Option<Result<Reply, Error>> {
        self.effects.events.iter().rev().find_map(|event| match event {
            Event::Answer { ticket, result } if *ticket == to => Some(result.clone()),
            _ => None,
        })
    }

    /// Sends a request and returns the reply, if it is immediate.
    pub(super) fn asked(&mut self, request: Request) -> Option<Result<Reply, Error>> {
        let ticket = self.asks(1_000, request);
        self.answer(ticket)
    }
}

/// Returns the `nth` node id that no run uses.
pub(super) fn stranger(nth: u8) -> NodeId {
    let mut id = [0xee; 32];
    id[0] = nth;
    NodeId(id)
}

/// Returns whether a message fits into a frame.
pub(super) fn fits(message: &Message) -> bool {
    postcard::to_vec(message).is_ok_and(|bytes| bytes.len() < FRAME_BYTES)
}

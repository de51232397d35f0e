//! A real node, in a process that also relays the thief's entries and wakes the operator.

use std::convert::identity;

use bytes::Bytes;
use quorate_core::gossip::News;
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Through, Time};
use quorate_core::node::{Command, Event, Message, Node, Record};

#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(super) node: Node,
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum Request {
    Node(Command),
    /// Sends these entries to a peer, as if the node had received them.
    Relay(NodeId, Vec<Bytes>),
    /// Asks for a [`Report::Poll`].
    Poll,
}

#[derive(Clone, Debug, Hash)]
#[expect(clippy::large_enum_variant, reason = "nearly every report is an event")]
pub(crate) enum Report {
    Node(Event),
    Poll,
}

impl Machine for Process {
    type Message = Message;
    type Record = Record;
    type Command = Request;
    type Event = Report;

    fn restore(&mut self, record: Record) {
        self.node.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let input = match input.try_cast::<Node>() {
            Ok(input) => input,
            Err(Request::Node(command)) => Input::Command(command),
            Err(Request::Relay(to, entries)) => {
                return fx.send_now(to, Message::News(News(entries)));
            }
            Err(Request::Poll) => return fx.emit(Report::Poll),
        };
        let mut fx: Through<'_, Process, Node> =
            Through { fx, message: identity, record: identity, event: Report::Node };
        self.node.handle(cx, input, &mut fx);
    }

    fn deadline(&self) -> Option<Time> {
        self.node.deadline()
    }

    fn check(&self) {
        self.node.check();
    }
}

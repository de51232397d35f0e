//! The machine that the simulator runs on each node. It gives the host the network and its timers, with
//! their faults. The replica cannot be that machine, because it calls its disk.

use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time};
use quorate_volume::{LogSync, Message};

/// An activity of the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Activity {
    Open,
    Tick,
    Sync(LogSync),
    /// The store runs its next job.
    Job,
    /// The replica receives the store's next result.
    Done,
    /// The periodic work: campaigning, maintenance and scrubbing.
    Round,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Command {
    Send(NodeId, Message),
    /// Wakes an activity of the opening with this number.
    Wake(u64, Activity),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    Message(NodeId, Message),
    Link(NodeId, bool),
    Wake(u64, Activity),
}

#[derive(Clone, Debug)]
pub(crate) struct Relay;

impl Machine for Relay {
    type Message = Message;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, _: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        match input {
            Input::Start | Input::Tick => {}
            Input::Message { from, message } => fx.emit_now(Event::Message(from, message)),
            Input::Link { peer, up } => fx.emit_now(Event::Link(peer, up)),
            Input::Command(Command::Send(to, message)) => fx.send_now(to, message),
            Input::Command(Command::Wake(opening, what)) => fx.emit_now(Event::Wake(opening, what)),
        }
    }

    fn deadline(&self) -> Option<Time> {
        None
    }
}

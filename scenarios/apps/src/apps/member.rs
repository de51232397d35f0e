//! Wraps a node's agent for the simulator, adding the host's poll timer. As in production, the
//! agent receives a tick only at its own deadline.

use quorate_core::apps::lifecycle::agent::{Agent, Command, Event};
use quorate_core::machine::{Cx, Effects, Events, Input, Machine, Never, Time, earliest};

/// Interval at which a host polls the registry.
const BEAT_US: u64 = 20_000;

/// A node's agent, with its host's poll timer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    pub(crate) agent: Agent,
    beat: Time,
}

/// An event that a [`Member`] emits to its host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum MemberEvent {
    /// The host's poll timer has fired.
    Beat,
    /// An event of the agent.
    Agent(Event),
}

impl Machine for Member {
    type Message = Never;
    type Record = Never;
    type Command = Command;
    type Event = MemberEvent;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Member>, fx: &mut dyn Effects<Member>) {
        if self.beat <= cx.now {
            self.beat = cx.now.after_us(BEAT_US);
            fx.emit(MemberEvent::Beat);
        }
        let mut events = Events::<Agent>::default();
        match input {
            Input::Start => self.agent.handle(cx, Input::Start, &mut events),
            Input::Message { message, .. } => match message {},
            Input::Command(command) => {
                self.agent.handle(cx, Input::Command(command), &mut events);
            }
            _ if self.agent.deadline().is_some_and(|at| at <= cx.now) => {
                self.agent.handle(cx, Input::Tick, &mut events);
            }
            Input::Link { .. } | Input::Tick => return,
        }
        events.0.into_iter().for_each(|event| fx.emit(MemberEvent::Agent(event)));
    }

    fn deadline(&self) -> Option<Time> {
        earliest(self.agent.deadline(), Some(self.beat))
    }
}

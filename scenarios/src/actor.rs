//! A node that can misbehave: the honest state machine, plus any messages that the scenario
//! injects. Peers see one authenticated node and cannot distinguish the two sources.

mod step_checker;

use std::collections::VecDeque;

use quorate_core::checkpoint;
use quorate_core::entry::Link;
use quorate_core::machine::{Cx, Effect, Effects, Input, Machine, NodeId, Time};
use quorate_core::node::{Command, Event, Message, Node, Record};
use quorate_core::store::WriteError;

use crate::unauthenticated::visit;
use step_checker::StepChecker;

/// A node that is honest unless the scenario makes it misbehave.
#[derive(Clone, Debug)]
pub struct Actor {
    /// The honest state machine.
    pub node: Node,
    /// Whether the node ignores all messages except handshakes and pings, as if the process hung
    /// while its connections stayed up.
    pub deaf: bool,
    /// Whether the node sends snapshots that differ from the signed checkpoint.
    pub falsifies: bool,
    /// Results of the writes answered in the last step, by request id. The host receives them
    /// later, once they are durable.
    pub answers: Vec<(u64, Result<Link, WriteError>)>,
    /// Request ids of unanswered writes, in order of arrival.
    pub unanswered: VecDeque<u64>,
    /// The first write that succeeded while an earlier one was still waiting.
    pub overtook: Option<u64>,
    /// Checks each step of the node against the protocol.
    pub(crate) checker: StepChecker,
}

impl Actor {
    /// Creates an honest actor.
    #[must_use]
    pub fn new(node: Node) -> Actor {
        Actor {
            node,
            deaf: false,
            falsifies: false,
            answers: Vec::new(),
            unanswered: VecDeque::new(),
            overtook: None,
            checker: StepChecker::default(),
        }
    }

    /// Creates an actor that acts as a mirror.
    pub(crate) fn mirror(mut node: Node) -> Actor {
        node.keep_only();
        let mut actor = Actor::new(node);
        actor.checker.is_mirror = true;
        actor
    }

    /// Records the result of a write.
    fn answered(&mut self, ticket: u64, result: Result<Link, WriteError>) {
        let index = self.unanswered.iter().position(|pending| *pending == ticket);
        if result.is_ok() && index.is_some_and(|index| index > 0) {
            self.overtook.get_or_insert(ticket);
        }
        index.map(|index| self.unanswered.remove(index));
        self.answers.push((ticket, result));
    }
}

/// A command from the scenario to an actor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ActorCommand {
    /// An ordinary client command.
    Node(Command),
    /// Sends this message, bypassing the honest state machine.
    Say(NodeId, Message),
    /// Starts or stops ignoring messages.
    Deaf(bool),
    /// Starts sending snapshots that differ from the signed checkpoint.
    Falsify,
    /// Unauthenticated peers connect and disconnect.
    Receive {
        /// Number of the first peer.
        from: u64,
        /// Number of peers.
        count: u16,
    },
}

impl Machine for Actor {
    type Message = Message;
    type Record = Record;
    type Command = ActorCommand;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        self.checker.restores(&record);
        self.node.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        self.answers.clear();
        let mut effects: Vec<Effect<Node>> = Vec::new();
        let input = match input.try_cast::<Node>() {
            Ok(Input::Message { from, message }) => {
                let is_exempt = matches!(message, Message::Handshake(_) | Message::Detector(_));
                if self.deaf && !is_exempt {
                    return;
                }
                Input::Message { from, message }
            }
            Ok(input) => input,
            Err(ActorCommand::Node(command)) => {
                if let Command::Write { ticket, .. } = &command {
                    self.unanswered.push_back(*ticket);
                }
                Input::Command(command)
            }
            Err(ActorCommand::Say(to, message)) => return fx.send_now(to, message),
            Err(ActorCommand::Deaf(deaf)) => {
                self.deaf = deaf;
                return;
            }
            Err(ActorCommand::Falsify) => {
                self.falsifies = true;
                return;
            }
            Err(ActorCommand::Receive { from, count }) => {
                for number in from..from + u64::from(count) {
                    visit(&mut self.node, cx, &mut effects, number);
                }
                self.checker.after_step(cx, &effects, &self.node);
                return forward(effects, false, fx);
            }
        };
        self.checker.on_input(cx, &input, &self.node);
        self.node.handle(cx, input, &mut effects);
        for effect in &effects {
            if let Effect::Emit { event: Event::Written { ticket, result }, .. } = effect {
                self.answered(*ticket, result.clone());
            }
        }
        self.checker.after_step(cx, &effects, &self.node);
        forward(effects, self.falsifies, fx);
    }

    fn deadline(&self) -> Option<Time> {
        self.node.deadline()
    }

    fn check(&self) {
        self.node.check();
    }
}

fn forward(effects: Vec<Effect<Node>>, falsifies: bool, fx: &mut dyn Effects<Actor>) {
    for mut effect in effects {
        if let (Effect::Send { message, .. }, true) = (&mut effect, falsifies) {
            falsify(message);
        }
        effect.apply(fx);
    }
}

/// Corrupts a snapshot page by dropping one entry's effect on one of several keys.
fn falsify(message: &mut Message) {
    let Message::Checkpoint(checkpoint::Message::Page(page)) = message else { return };
    if let Some((_, retained)) = page.entries.iter_mut().find(|(_, retained)| retained.len() > 1) {
        retained.pop();
    }
}

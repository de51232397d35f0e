//! A node that can be made to lie: the honest machine, and besides, whatever a scenario puts into its
//! mouth. Peers see one authenticated node; they cannot tell which half speaks.

mod conduct;

use std::collections::VecDeque;

use quorate_core::checkpoint;
use quorate_core::entry::Link;
use quorate_core::handshake::feature;
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time};
use quorate_core::node::{Command, Event, Message, Node, Record};
use quorate_core::store::WriteError;

use crate::visitors::visit;
use conduct::{Cause, Conduct, Step};

/// A node, honest unless told otherwise.
#[derive(Clone, Debug)]
pub struct Actor {
    /// The honest half.
    pub node: Node,
    /// Whether it takes no notice of anything but greetings and pings: its process hangs, and the
    /// system below it does not.
    pub deaf: bool,
    /// Whether the snapshots that it sends are not what was signed.
    pub falsifies: bool,
    /// What it said to writes in its last step, by ticket: sooner than its host hears it, which is when the answer is
    /// durable.
    pub answers: Vec<(u64, Result<Link, WriteError>)>,
    /// Writes that it was asked for and has not answered, in the order in which they came.
    pub unanswered: VecDeque<u64>,
    /// A write that was done though an earlier one still waited.
    pub overtook: Option<u64>,
    /// Whether it is of the first version, whose peers close the link where they are told what it does not know.
    pub is_older: bool,
    /// What it was sent nevertheless.
    pub unknown: Option<Message>,
    /// What it has done so far, and whether it may.
    pub(crate) conduct: Conduct,
}

impl Actor {
    /// An honest one.
    #[must_use]
    pub fn new(node: Node) -> Actor {
        let (answers, unanswered, overtook, unknown, conduct) = Default::default();
        let (deaf, falsifies, is_older) = (false, false, false);
        Actor { node, deaf, falsifies, answers, unanswered, overtook, is_older, unknown, conduct }
    }

    /// One of the first version.
    #[must_use]
    pub fn older(mut node: Node) -> Actor {
        node.know_only(feature::SYNC_SKETCH | feature::PUSH);
        Actor { is_older: true, ..Actor::new(node) }
    }

    /// One that only keeps its store for others.
    pub(crate) fn keeper(mut node: Node) -> Actor {
        node.keep_only();
        let mut actor = Actor::new(node);
        actor.conduct.setup.keeps = true;
        actor
    }

    /// Takes note of what it answers to a write.
    fn answered(&mut self, ticket: u64, result: Result<Link, WriteError>) {
        let place = self.unanswered.iter().position(|asked| *asked == ticket);
        if result.is_ok() && place.is_some_and(|place| place > 0) {
            self.overtook.get_or_insert(ticket);
        }
        place.map(|place| self.unanswered.remove(place));
        self.answers.push((ticket, result));
    }
}

/// What a scenario asks of an actor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Ask {
    /// What a client would ask of a node.
    Node(Command),
    /// Send this message, whether the node would or not.
    Say(NodeId, Message),
    /// Take no notice of messages, or do so again.
    Deaf(bool),
    /// Send snapshots that are not what was signed.
    Falsify,
    /// Strangers come and go.
    Receive {
        /// The number of the first.
        from: u64,
        /// How many.
        count: u16,
    },
}

impl Machine for Actor {
    type Message = Message;
    type Record = Record;
    type Command = Ask;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        self.conduct.restores(&record);
        self.node.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        self.answers.clear();
        let input = match input {
            Input::Start => Input::Start,
            Input::Message { from, message } => {
                let heard = matches!(message, Message::Handshake(_) | Message::Detector(_));
                if self.deaf && !heard {
                    return;
                }
                let is_new = matches!(
                    message,
                    Message::Overlay(_)
                        | Message::Word(_)
                        | Message::Tree(_)
                        | Message::Content(_)
                        | Message::Providers(_)
                );
                if self.is_older && is_new {
                    self.unknown = Some(message);
                    return;
                }
                Input::Message { from, message }
            }
            Input::Command(Ask::Node(command)) => {
                if let Command::Write { ticket, .. } = &command {
                    self.unanswered.push_back(*ticket);
                }
                Input::Command(command)
            }
            Input::Command(Ask::Say(to, message)) => return fx.send_now(to, message),
            Input::Command(Ask::Deaf(deaf)) => {
                self.deaf = deaf;
                return;
            }
            Input::Command(Ask::Falsify) => {
                self.falsifies = true;
                return;
            }
            Input::Command(Ask::Receive { from, count }) => {
                let mut fx = Overheard::new(fx, false);
                let numbers = from..from + u64::from(count);
                numbers.for_each(|number| visit(&mut self.node, cx, &mut fx, number));
                let waits = self.unanswered.len();
                return self.conduct.judge(&self.node, cx, &Cause::Other, &fx.step, waits);
            }
            Input::Link { peer, up } => Input::Link { peer, up },
            Input::Tick => Input::Tick,
        };
        let (cause, mut fx) = (Cause::of(&input), Overheard::new(fx, self.falsifies));
        self.node.handle(cx, input, &mut fx);
        fx.answers.into_iter().for_each(|(ticket, result)| self.answered(ticket, result));
        self.conduct.judge(&self.node, cx, &cause, &fx.step, self.unanswered.len());
    }

    fn deadline(&self) -> Option<Time> {
        self.node.deadline()
    }

    fn check(&self) {
        self.node.check();
    }
}

/// Hands on what the node says, and keeps what it answers to writes, and what its conduct is judged by.
struct Overheard<'a> {
    fx: &'a mut dyn Effects<Actor>,
    falsifies: bool,
    answers: Vec<(u64, Result<Link, WriteError>)>,
    step: Step,
}

impl<'a> Overheard<'a> {
    fn new(fx: &'a mut dyn Effects<Actor>, falsifies: bool) -> Overheard<'a> {
        Overheard { fx, falsifies, answers: Vec::new(), step: Step::default() }
    }

    fn message(&mut self, to: NodeId, message: Message) -> Message {
        self.step.sends(to, &message);
        if self.falsifies { falsified(message) } else { message }
    }

    fn hear(&mut self, event: &Event) {
        self.step.tells(event);
        if let Event::Written { ticket, result } = event {
            self.answers.push((*ticket, result.clone()));
        }
    }
}

impl Effects<Node> for Overheard<'_> {
    fn persist(&mut self, record: Record) {
        self.step.stores(&record);
        self.fx.persist(record);
    }

    fn send(&mut self, to: NodeId, message: Message) {
        let message = self.message(to, message);
        self.fx.send(to, message);
    }

    fn send_now(&mut self, to: NodeId, message: Message) {
        self.step.sends_at_once(&message);
        let message = self.message(to, message);
        self.fx.send_now(to, message);
    }

    fn emit(&mut self, event: Event) {
        self.hear(&event);
        self.fx.emit(event);
    }

    fn emit_now(&mut self, event: Event) {
        self.step.tells_at_once(&event);
        self.hear(&event);
        self.fx.emit_now(event);
    }
}

/// A page of a snapshot that leaves out what one entry did to a second key.
fn falsified(message: Message) -> Message {
    let Message::Checkpoint(checkpoint::Message::Page(mut page)) = message else { return message };
    if let Some((_, lasting)) = page.entries.iter_mut().find(|(_, lasting)| lasting.len() > 1) {
        lasting.pop();
    }
    Message::Checkpoint(checkpoint::Message::Page(page))
}

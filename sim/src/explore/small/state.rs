//! A state of a small configuration, and its transitions.
//!
//! Nodes and messages are copy-on-write and cache their own hashes, so a transition clones one
//! machine and not the whole cluster.

use core::hash::{Hash, Hasher};
use std::collections::VecDeque;
use std::sync::Arc;

use quorate_machine::{Cx, Input, Machine, NodeId, Time, WallTime};

use super::{Bounds, Small};
use crate::effects::{Effect, EffectOf, Sink};
use crate::trace::TraceHasher;

type Message<S> = <<S as Small>::Machine as Machine>::Message;
type Record<S> = <<S as Small>::Machine as Machine>::Record;
type Command<S> = <<S as Small>::Machine as Machine>::Command;

/// Maximum number of commands that a host may issue in response to events within one step. More
/// indicate an infinite loop.
const COMMANDS_MAX: usize = 1_000;

/// A transition. Messages are identified by their index among the state's messages in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Choice {
    /// The processes start.
    Begin,
    /// A client submits its next command.
    Give {
        /// The node that receives the command.
        node: u16,
    },
    /// A message arrives.
    Deliver {
        /// Index of the message.
        message: u32,
    },
    /// A timer fires.
    Tick {
        /// The node whose timer fires.
        node: u16,
    },
    /// A node's writes become durable.
    Sync {
        /// The node whose disk completes an fsync.
        node: u16,
    },
    /// A message is lost.
    Drop {
        /// Index of the message.
        message: u32,
    },
    /// A message is delivered, and a duplicate stays in flight.
    Duplicate {
        /// Index of the message.
        message: u32,
    },
    /// A process crashes and restarts.
    Crash {
        /// The node that crashes.
        node: u16,
        /// Number of records that survive.
        keeps: u32,
    },
}

struct SmallNode<S: Small> {
    machine: S::Machine,
    log: Vec<Record<S>>,
    durable: usize,
    /// Pending effects, each with the log length that must be durable before it is released.
    pending: VecDeque<(usize, EffectOf<S::Machine>)>,
    now: Time,
    /// Number of the script's commands submitted so far.
    given: usize,
    hash: u64,
}

impl<S: Small> Clone for SmallNode<S> {
    fn clone(&self) -> SmallNode<S> {
        SmallNode {
            machine: self.machine.clone(),
            log: self.log.clone(),
            pending: self.pending.clone(),
            ..*self
        }
    }
}

struct InFlightMessage<S: Small> {
    from: u16,
    to: u16,
    message: Message<S>,
    hash: u64,
}

/// A global state of the configuration, against which invariants are checked.
pub struct State<S: Small> {
    /// The state of the host and the clients.
    pub system: S,
    nodes: Vec<Arc<SmallNode<S>>>,
    flights: Vec<Arc<InFlightMessage<S>>>,
    /// The remaining fault budget.
    left: Bounds,
    /// Descriptions of the last transition's effects; `None` unless the path is being narrated.
    told: Option<Vec<String>>,
}

impl<S: Small> Clone for State<S> {
    fn clone(&self) -> State<S> {
        State {
            system: self.system.clone(),
            nodes: self.nodes.clone(),
            flights: self.flights.clone(),
            left: self.left,
            told: self.told.clone(),
        }
    }
}

impl<S: Small> core::fmt::Debug for State<S> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("State").field("left", &self.left).finish_non_exhaustive()
    }
}

impl<S: Small> State<S> {
    /// Returns a node's machine.
    #[must_use]
    pub fn machine(&self, node: usize) -> &S::Machine {
        &self.nodes[node].machine
    }

    /// Iterates over all machines in node order.
    pub fn machines(&self) -> impl Iterator<Item = &S::Machine> {
        self.nodes.iter().map(|node| &node.machine)
    }

    /// Returns a node's log and the number of its durable records.
    #[must_use]
    pub fn log(&self, node: usize) -> (&[Record<S>], usize) {
        (&self.nodes[node].log, self.nodes[node].durable)
    }

    /// Iterates over the messages in flight, as sender, receiver and message.
    pub fn in_flight(&self) -> impl Iterator<Item = (usize, usize, &Message<S>)> {
        self.flights.iter().map(|one| (one.from.into(), one.to.into(), &one.message))
    }

    pub(super) fn new(system: &S, bounds: Bounds, narrate: bool) -> State<S> {
        let node = |node| {
            let (log, pending) = (Vec::new(), VecDeque::new());
            let machine = system.boot(node);
            let now = Time::ZERO;
            Arc::new(SmallNode { machine, log, durable: 0, pending, now, given: 0, hash: 0 })
        };
        let mut state = State {
            system: system.clone(),
            nodes: (0..system.nodes()).map(node).collect(),
            flights: Vec::new(),
            left: bounds,
            told: narrate.then(Vec::new),
        };
        for node in 0..state.nodes.len() {
            state.step(node, Input::Start);
        }
        for node in 0..state.nodes.len() {
            state.link_all(node);
        }
        for node in 0..state.nodes.len() {
            state.hash_node(node);
        }
        state.told();
        state
    }

    /// Takes the descriptions of the last transition's effects.
    pub(super) fn told(&mut self) -> Vec<String> {
        self.told.as_mut().map_or_default(std::mem::take)
    }

    fn log_effect(&mut self, what: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.told {
            lines.push(what());
        }
    }

    /// Returns a hash that is equal for equivalent states. The order of messages is ignored unless
    /// delivery is ordered.
    pub(super) fn hash(&self) -> u64 {
        let mut hasher = TraceHasher::new(0);
        self.system.hash(&mut hasher);
        self.left.hash(&mut hasher);
        self.nodes.iter().for_each(|node| hasher.write_u64(node.hash));
        let mut sum = 0u64;
        for (at, flight) in self.flights.iter().enumerate() {
            let position = if self.left.ordered { self.before_in_lane(at) } else { 0 };
            let mut hasher = TraceHasher::new(position);
            hasher.write_u64(flight.hash);
            sum = sum.wrapping_add(hasher.finish());
        }
        hasher.write_u64(sum);
        hasher.finish()
    }

    fn before_in_lane(&self, at: usize) -> u64 {
        let lane = |one: &InFlightMessage<S>| (one.from, one.to);
        let this = lane(&self.flights[at]);
        self.flights[..at].iter().filter(|one| lane(one) == this).count() as u64
    }

    fn hash_node(&mut self, at: usize) {
        let mut hasher = TraceHasher::new(1);
        let node = &self.nodes[at];
        self.system.digest(&node.machine, &mut hasher);
        (&node.log, node.durable, &node.pending, node.now, node.given).hash(&mut hasher);
        Arc::make_mut(&mut self.nodes[at]).hash = hasher.finish();
    }

    /// Returns the enabled transitions. Identical messages contribute only one set of transitions.
    pub(super) fn choices(&self) -> Vec<Choice> {
        let mut choices = Vec::new();
        for (node, state) in (0u16..).zip(&self.nodes) {
            if state.given < self.system.script(node.into()).len() {
                choices.push(Choice::Give { node });
            }
            if state.durable < state.log.len() {
                choices.push(Choice::Sync { node });
            }
            if self.left.ticks > 0 && state.machine.deadline().is_some() {
                choices.push(Choice::Tick { node });
            }
            if self.left.crashes > 0 {
                let keeps = state.durable as u32..=state.log.len() as u32;
                choices.extend(keeps.map(|keeps| Choice::Crash { node, keeps }));
            }
        }
        for (at, flight) in self.flights.iter().enumerate() {
            let message = at as u32;
            let is_duplicate = self.flights[..at].iter().any(|one| one.hash == flight.hash);
            if is_duplicate || self.left.ordered && self.before_in_lane(at) > 0 {
                continue;
            }
            choices.push(Choice::Deliver { message });
            if self.left.drops > 0 {
                choices.push(Choice::Drop { message });
            }
            if self.left.duplicates > 0 {
                choices.push(Choice::Duplicate { message });
            }
        }
        choices
    }

    /// Returns whether only crashes are possible, even with a larger tick budget.
    pub(super) fn is_quiescent(&self, choices: &[Choice]) -> bool {
        let fault = |choice: &Choice| matches!(choice, Choice::Crash { .. });
        choices.iter().all(fault) && self.machines().all(|machine| machine.deadline().is_none())
    }

    /// Describes a transition. Must be called before the transition is applied.
    pub(super) fn describe(&self, choice: Choice) -> String {
        let message = |message: u32| {
            let InFlightMessage { from, to, message, .. } = &*self.flights[message as usize];
            format!("{message:?} from node {from} to node {to}")
        };
        match choice {
            Choice::Begin => "the processes start".to_owned(),
            Choice::Give { node } => {
                let node = usize::from(node);
                let next = self.nodes[node].given;
                format!("node {node} receives the command {:?}", self.system.script(node)[next])
            }
            Choice::Deliver { message: one } => format!("{} arrives", message(one)),
            Choice::Tick { node } => format!("the timer of node {node} fires"),
            Choice::Sync { node } => format!("node {node} completes an fsync"),
            Choice::Drop { message: one } => format!("{} is lost", message(one)),
            Choice::Duplicate { message: one } => {
                format!("{} arrives, and a duplicate stays in flight", message(one))
            }
            Choice::Crash { node, keeps } => {
                let SmallNode { log, durable, .. } = &*self.nodes[usize::from(node)];
                format!(
                    "node {node} crashes and restarts with {keeps} of {} records ({durable} durable)",
                    log.len()
                )
            }
        }
    }

    /// Applies one of the transitions from [`choices`](Self::choices).
    pub(super) fn take(&mut self, choice: Choice) -> Result<(), String> {
        let node = match choice {
            Choice::Begin => return Ok(()),
            Choice::Drop { message } => {
                self.flights.remove(message as usize);
                self.left.drops -= 1;
                return Ok(());
            }
            Choice::Give { node } => {
                let node = usize::from(node);
                let state = Arc::make_mut(&mut self.nodes[node]);
                state.given += 1;
                let command = self.system.script(node).swap_remove(state.given - 1);
                self.step(node, Input::Command(command));
                node
            }
            Choice::Deliver { message } => {
                let flight = self.flights.remove(message as usize);
                self.deliver(&flight)
            }
            Choice::Duplicate { message } => {
                self.left.duplicates -= 1;
                let flight = self.flights[message as usize].clone();
                self.deliver(&flight)
            }
            Choice::Tick { node } => {
                self.left.ticks -= 1;
                self.tick(node.into())?
            }
            Choice::Sync { node } => self.sync(node.into()),
            Choice::Crash { node, keeps } => {
                self.left.crashes -= 1;
                self.crash(node.into(), keeps as usize);
                // The peers handled link changes, so their hashes change too.
                (0..self.nodes.len()).for_each(|node| self.hash_node(node));
                return Ok(());
            }
        };
        self.hash_node(node);
        Ok(())
    }

    fn deliver(&mut self, flight: &InFlightMessage<S>) -> usize {
        let (from, to) = (self.system.id(flight.from.into()), usize::from(flight.to));
        self.step(to, Input::Message { from, message: flight.message.clone() });
        to
    }

    fn tick(&mut self, node: usize) -> Result<usize, String> {
        let state = Arc::make_mut(&mut self.nodes[node]);
        let deadline = state.machine.deadline().ok_or("no timer is set")?;
        state.now = state.now.max(deadline);
        let now = state.now;
        self.step(node, Input::Tick);
        match self.nodes[node].machine.deadline() {
            Some(deadline) if deadline <= now => Err(crate::run::stuck_timer(node, deadline, now)),
            _ => Ok(node),
        }
    }

    fn sync(&mut self, node: usize) -> usize {
        let state = Arc::make_mut(&mut self.nodes[node]);
        state.durable = state.log.len();
        let released: Vec<_> = state.pending.drain(..).map(|(_, effect)| effect).collect();
        let commands = self.carry_out(node, released);
        self.run_commands(node, commands);
        node
    }

    fn crash(&mut self, node: usize, keeps: usize) {
        let mut machine = self.system.boot(node);
        let state = Arc::make_mut(&mut self.nodes[node]);
        state.log.truncate(keeps);
        state.log.iter().for_each(|record| machine.restore(record.clone()));
        state.machine = machine;
        state.durable = keeps;
        state.pending.clear();
        if !self.left.stale {
            let dead = node as u16;
            self.flights.retain(|flight| flight.from != dead && flight.to != dead);
        }
        self.system.crashed(node);
        self.step(node, Input::Start);
        self.link_all(node);
        let id = self.system.id(node);
        for peer in (0..self.nodes.len()).filter(|&peer| peer != node) {
            self.step(peer, Input::Link { peer: id, up: false });
            self.step(peer, Input::Link { peer: id, up: true });
        }
    }

    /// Notifies a node that its links to all other nodes are up.
    fn link_all(&mut self, node: usize) {
        for peer in (0..self.nodes.len()).filter(|&peer| peer != node) {
            let peer = self.system.id(peer);
            self.step(node, Input::Link { peer, up: true });
        }
    }

    /// Handles one input, and then the commands that the host issues in response.
    fn step(&mut self, node: usize, input: Input<S::Machine>) {
        let commands = self.handle(node, input);
        self.run_commands(node, commands);
    }

    fn run_commands(&mut self, node: usize, commands: Vec<Command<S>>) {
        let mut commands = VecDeque::from(commands);
        for _ in 0..COMMANDS_MAX {
            let Some(command) = commands.pop_front() else { return };
            commands.extend(self.handle(node, Input::Command(command)));
        }
        panic!("the host issued more than {COMMANDS_MAX} commands in one step");
    }

    fn handle(&mut self, node: usize, input: Input<S::Machine>) -> Vec<Command<S>> {
        let me = self.system.id(node);
        let state = Arc::make_mut(&mut self.nodes[node]);
        let cx = Cx { me, now: state.now, wall: WallTime(state.now.0 / 1_000), entropy: 0 };
        let mut sink: Sink<S::Machine> = Sink(Vec::new());
        state.machine.handle(cx, input, &mut sink);
        state.machine.check();
        self.carry_out(node, sink.0)
    }

    fn carry_out(&mut self, node: usize, effects: Vec<EffectOf<S::Machine>>) -> Vec<Command<S>> {
        let mut commands = Vec::new();
        for effect in effects {
            let state = Arc::make_mut(&mut self.nodes[node]);
            let written = state.log.len();
            let durable = written == state.durable;
            match effect {
                Effect::Persist(record) => {
                    self.log_effect(|| format!("node {node} writes {record:?}"));
                    Arc::make_mut(&mut self.nodes[node]).log.push(record);
                }
                Effect::SendNow(to, message) => self.send(node, to, message),
                Effect::Send(to, message) if durable => self.send(node, to, message),
                Effect::EmitNow(event) => {
                    self.log_effect(|| format!("node {node} emits {event:?} immediately"));
                    commands.extend(self.system.event(node, event));
                }
                Effect::Emit(event) if durable => {
                    self.log_effect(|| format!("node {node} emits {event:?}"));
                    commands.extend(self.system.event(node, event));
                }
                waits => state.pending.push_back((written, waits)),
            }
        }
        commands
    }

    fn send(&mut self, node: usize, to: NodeId, message: Message<S>) {
        let Some(peer) = (0..self.nodes.len()).find(|&peer| self.system.id(peer) == to) else {
            return;
        };
        self.log_effect(|| format!("node {node} sends {message:?} to node {peer}"));
        let (from, to) = (node as u16, peer as u16);
        let mut hasher = TraceHasher::new(2);
        (from, to, &message).hash(&mut hasher);
        let hash = hasher.finish();
        self.flights.push(Arc::new(InFlightMessage { from, to, message, hash }));
    }
}

//! The simulated world: nodes, network, event queue and trace. The hooks of a
//! [`System`](crate::System) access this state.
//!
//! Everything here is plain data, which is cloned to fork a run. Operations that also need the
//! system (machine steps, crashes and starts) are methods of the type in [`run`](mod@crate::run).

use core::fmt::Debug;
use core::hash::Hash;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{Machine, NodeId};

use crate::SimTime;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::effects::Sink;
use crate::growth::{INITIAL_BUDGET, MessageBudget};
use crate::network::{Network, REPLAY, SendOutcome};
use crate::outcome::{Failure, FailureKind, Outcome};
use crate::prng::{Rng, Span};
use crate::queue::{Due, Queue, Slab};
use crate::recording::{About, States};
use crate::schedule::{Run, Topology};
use crate::shared::Shared;
use crate::trace::{Participants, Trace, What};
use crate::violation::report;

/// Maximum number of messages in flight. A run that exceeds it fails.
const IN_FLIGHT_MAX: usize = 1 << 20;
/// Maximum number of pending commands. A run that exceeds it fails.
pub(crate) const COMMANDS_MAX: usize = 1 << 20;
/// Latency of a node's message to itself, in microseconds.
const SELF_SEND_US: u64 = 1;
/// Range of times at which processes first start, in microseconds.
pub(crate) const FIRST_START_US: Span = Span::new(0, 20_000);

/// An effect that waits until earlier writes are durable.
#[derive(Clone)]
pub(crate) enum PendingEffect<M: Machine<Event: Clone>> {
    Send(NodeId, M::Message),
    Emit(M::Event),
}

/// A pending crash that waits for unsynced writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingCrash {
    pub(crate) action: u32,
    /// Whether an unsynced write has occurred and the crash has been scheduled.
    pub(crate) triggered: bool,
}

#[derive(Clone)]
pub(crate) struct Node<M: Machine<Event: Clone>> {
    pub(crate) id: NodeId,
    /// `None` while the process is down.
    pub(crate) machine: Option<Shared<M>>,
    /// The process's incarnation: the number of times that it has crashed.
    pub(crate) incarnation: u32,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk<M::Record>,
    /// Pending effects, each with the log length that must be durable before it is released.
    pub(crate) pending_effects: VecDeque<(u64, PendingEffect<M>)>,
    /// Time of the earliest tick in the queue; `u64::MAX` if there is none.
    pub(crate) armed: u64,
    /// Inputs that arrived while the process was paused or busy.
    pub(crate) backlog: VecDeque<Due>,
    /// The process handles no input before this time.
    pub(crate) blocked_until: u64,
    /// Duration of each step, in microseconds.
    pub(crate) step_us: u64,
    pub(crate) pending_crash: Option<PendingCrash>,
    pub(crate) entropy: Rng,
    pub(crate) rng: Rng,
}

/// Maps node IDs to indices, with open addressing on the first bytes of the ID.
#[derive(Clone, Debug)]
pub(crate) struct NodeIndex {
    slots: Vec<Option<(NodeId, u16)>>,
    mask: usize,
}

impl NodeIndex {
    fn new(ids: impl ExactSizeIterator<Item = NodeId>) -> NodeIndex {
        let size = (ids.len() * 4).next_power_of_two();
        let mut table = NodeIndex { slots: vec![None; size], mask: size - 1 };
        for (node, id) in ids.enumerate() {
            let mut slot = table.start(id);
            while let Some((other, _)) = table.slots[slot] {
                assert_ne!(other, id, "two nodes have the same ID");
                slot = (slot + 1) & table.mask;
            }
            table.slots[slot] = Some((id, node as u16));
        }
        table
    }

    #[inline]
    fn start(&self, id: NodeId) -> usize {
        let [a, b, c, d, e, f, g, h, ..] = id.0;
        let word = u64::from_le_bytes([a, b, c, d, e, f, g, h]);
        (word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize & self.mask
    }

    #[inline]
    pub(crate) fn index(&self, id: NodeId) -> Option<usize> {
        let mut slot = self.start(id);
        loop {
            let (found, node) = self.slots[slot]?;
            if found == id {
                return Some(usize::from(node));
            }
            slot = (slot + 1) & self.mask;
        }
    }
}

/// A run's message counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) sent: u64,
    pub(crate) delivered: u64,
    pub(crate) dropped: u64,
    pub(crate) duplicated: u64,
}

#[derive(Clone)]
pub(crate) struct World<M: Machine<Command: Clone, Event: Clone>> {
    pub(crate) now: u64,
    pub(crate) steps: u64,
    pub(crate) nodes: Vec<Node<M>>,
    pub(crate) table: Arc<NodeIndex>,
    pub(crate) network: Network,
    /// Whether nodes connect only when their hosts dial.
    pub(crate) dials: bool,
    /// The deliveries queued on each clogged lane, in order.
    pub(crate) clogged: SortedMap<(usize, usize), Vec<Due>>,
    pub(crate) sync_us: Span,
    pub(crate) queue: Queue,
    pub(crate) messages: Slab<M::Message>,
    pub(crate) commands: Slab<M::Command>,
    pub(crate) sink: Sink<M>,
    pub(crate) trace: Trace,
    /// The history of the nodes' states, if it is recorded.
    pub(crate) states: Option<Box<States>>,
    pub(crate) has_small_limits: bool,
    pub(crate) counts: Counts,
    pub(crate) message_budget: MessageBudget,
    pub(crate) faults: BTreeMap<&'static str, u64>,
    pub(crate) marks: RefCell<BTreeMap<&'static str, u64>>,
    pub(crate) failure: Option<Failure>,
    pub(crate) excused: Option<String>,
    /// The nodes that the heal phase healed; `None` before that phase.
    pub(crate) core: Option<Vec<usize>>,
    pub(crate) host_rng: Rng,
    /// The node whose step or hook is executing, to which a panic is attributed.
    pub(crate) acting: Option<usize>,
}

impl<M: Machine<Message: Debug + Hash, Command: Clone, Event: Clone>> World<M> {
    /// Creates a world with one node per ID. With `dials`, nodes connect only when their hosts
    /// dial.
    pub(crate) fn new<O>(ids: &[NodeId], dials: bool, run: &Run<O>, record: bool) -> World<M> {
        let (seed, nodes) = (run.draws, ids.len());
        assert!(
            (1..usize::from(u16::MAX)).contains(&nodes),
            "the system has {nodes} nodes, but the simulator supports 1 to 65,534"
        );
        let node = |node: usize| {
            let stream = |purpose| Rng::stream(seed, purpose, node as u64);
            let mut rng = stream("node");
            Node {
                id: ids[node],
                machine: None,
                incarnation: 0,
                clock: Clock::new(
                    run.conditions.skew.get(node).copied().unwrap_or_default(),
                    &mut rng,
                ),
                disk: Disk::new(stream("disk"), stream("crash")),
                pending_effects: VecDeque::new(),
                armed: u64::MAX,
                backlog: VecDeque::new(),
                blocked_until: 0,
                step_us: 0,
                pending_crash: None,
                entropy: stream("entropy"),
                rng,
            }
        };
        let conditions = run.conditions.network;
        let regions = run.conditions.regions.clone().map(Arc::new);
        // Index the list of pairs, because a thousand nodes need a million lookups.
        let listed: SortedSet<(usize, usize)> = match &run.topology {
            Topology::Pairs(pairs) => pairs.iter().map(|&(a, b)| (a.min(b), a.max(b))).collect(),
            _ => SortedSet::new(),
        };
        let allows = |a: usize, b: usize| match &run.topology {
            Topology::Pairs(_) => listed.contains(&(a.min(b), a.max(b))),
            topology => topology.allows(nodes, a, b),
        };
        World {
            now: 0,
            steps: 0,
            nodes: (0..nodes).map(node).collect(),
            table: Arc::new(NodeIndex::new(ids.iter().copied())),
            network: if dials {
                Network::dialled(seed, nodes, conditions, regions)
            } else {
                Network::new(seed, nodes, allows, conditions, regions)
            },
            dials,
            clogged: SortedMap::new(),
            sync_us: run.conditions.sync_us,
            queue: Queue::default(),
            messages: Slab::new(),
            commands: Slab::new(),
            sink: Sink(Vec::new()),
            trace: Trace::new(seed, record),
            states: None,
            has_small_limits: false,
            counts: Counts::default(),
            message_budget: MessageBudget::default(),
            faults: BTreeMap::new(),
            marks: RefCell::default(),
            failure: None,
            excused: None,
            core: None,
            host_rng: Rng::stream(seed, "host", 0),
            acting: None,
        }
    }

    /// Replaces all random streams with ones derived from `seed`.
    pub(crate) fn reseed(&mut self, seed: u64) {
        self.network.reseed(seed);
        self.host_rng = Rng::stream(seed, "host", 0);
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let stream = |purpose| Rng::stream(seed, purpose, index as u64);
            node.disk.reseed(stream("disk"), stream("crash"));
            node.entropy = stream("entropy");
            node.rng = stream("node");
        }
    }

    /// Records a failure, unless the run has already failed.
    pub(crate) fn fail(&mut self, failure: Failure) {
        self.failure.get_or_insert(failure);
    }

    pub(crate) fn running(&self, node: usize) -> bool {
        self.nodes[node].machine.is_some()
    }

    /// Sends a message into the network. `size` is called only if bandwidth is limited.
    #[inline]
    pub(crate) fn transmit(
        &mut self,
        from: usize,
        to: NodeId,
        message: M::Message,
        size: impl FnOnce(&M::Message) -> usize,
    ) {
        message.hash(&mut self.trace.hasher);
        let Some(to) = self.table.index(to) else {
            self.counts.dropped += 1;
            let who = Participants::node(from);
            self.trace.note(self.now, What::Drop, who, 0, || format!("unknown {to}: {message:?}"));
            return;
        };
        let who = Participants::pair(from, to);
        self.trace.note(self.now, What::Send, who, 0, || format!("{message:?}"));
        self.counts.sent += 1;
        if self.messages.len() >= IN_FLIGHT_MAX || !self.message_budget.charge() {
            return self.flooded(from);
        }
        let (from16, to16) = (from as u16, to as u16);
        if from == to {
            let (epoch, slot) = (self.nodes[from].incarnation, self.messages.insert(message));
            self.trace.track_slot(slot);
            let due = Due::Deliver { from: from16, to: to16, epoch, slot };
            self.queue.push(self.now + SELF_SEND_US, due);
            return;
        }
        let limited = self.network.conditions.bytes_per_ms > 0;
        let bytes = if limited { size(&message) as u64 } else { 0 };
        match self.network.send(from, to, self.now, bytes) {
            SendOutcome::Dropped(why) => self.dropped(from, to, why, None),
            SendOutcome::Arrives { epoch, at, again, replay } => {
                let copies =
                    [again.map(|again| (epoch, again)), replay.map(|at| (epoch | REPLAY, at))];
                if copies != [None; 2] {
                    self.repeat(from, to, &message, copies);
                }
                let slot = self.messages.insert(message);
                self.trace.track_slot(slot);
                self.queue.push(at, Due::Deliver { from: from16, to: to16, epoch, slot });
            }
        }
    }

    /// Schedules duplicates of a message, each given by its epoch and arrival time.
    #[cold]
    fn repeat(
        &mut self,
        from: usize,
        to: usize,
        message: &M::Message,
        copies: [Option<(u32, u64)>; 2],
    ) {
        for (epoch, at) in copies.into_iter().flatten() {
            self.counts.duplicated += 1;
            let who = Participants::pair(from, to);
            self.trace.note_about(self.now, What::Duplicate, who, at, |in_flight| {
                (About::Message(in_flight.last()), String::new())
            });
            let slot = self.messages.insert(message.clone());
            self.trace.track_slot(slot);
            self.queue.push(at, Due::Deliver { from: from as u16, to: to as u16, epoch, slot });
        }
    }

    #[cold]
    fn flooded(&mut self, node: usize) {
        let expected = format!(
            "at most {IN_FLIGHT_MAX} messages in flight, and at most {INITIAL_BUDGET} more sent than \
             starts, commands, timers and link changes account for"
        );
        let in_flight = self.messages.len();
        let limit = if in_flight >= IN_FLIGHT_MAX {
            "the limit on messages in flight"
        } else {
            "the limit on messages sent"
        };
        let actual = format!("node {node} exceeded {limit}, with {in_flight} messages in flight");
        let reason = report(&"message traffic must not grow without bound", &expected, &actual);
        let (step, time) = (self.steps, SimTime(self.now));
        self.fail(Failure { step, time, node: Some(node), kind: FailureKind::Flood, reason });
    }

    /// Records a dropped message: the one sent by the event `sent`, or else the most recently sent
    /// one. The length of `why` is hashed into the trace.
    pub(crate) fn dropped(&mut self, from: usize, to: usize, why: &'static str, sent: Option<u64>) {
        self.counts.dropped += 1;
        let (who, content) = (Participants::pair(from, to), why.len() as u64);
        self.trace.note_about(self.now, What::Drop, who, content, |in_flight| {
            (About::Message(sent.unwrap_or_else(|| in_flight.last())), why.to_owned())
        });
    }

    /// Starts an fsync on a node's disk, if one is needed.
    #[inline]
    pub(crate) fn start_sync(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        if state.machine.is_none() {
            return;
        }
        if let Some(takes) = state.disk.start_sync(self.sync_us) {
            state.disk.synced_at = self.now.saturating_add(takes);
            let due = Due::Synced { node: node as u16, life: state.incarnation };
            self.queue.push(state.disk.synced_at, due);
        }
    }

    /// Sets the factor by which a node's fsync latency is multiplied.
    pub(crate) fn slow_disk(&mut self, node: usize, slowness: u32) {
        let state = &mut self.nodes[node];
        if let Some(at) = state.disk.slow(slowness, self.now) {
            self.queue.push(at, Due::Synced { node: node as u16, life: state.incarnation });
        }
    }

    /// Schedules a tick for the node's deadline, unless an early enough tick is already queued.
    #[inline]
    pub(crate) fn arm(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        let Some(machine) = &state.machine else { return };
        let deadline = machine.deadline();
        if let Some(at) = deadline.and_then(|deadline| state.clock.when(deadline)) {
            let at = at.max(self.now);
            if at < state.armed {
                state.armed = at;
                self.queue.push(at, Due::Tick { node: node as u16 });
            }
        }
    }

    /// Prevents the node from handling inputs before `until`.
    pub(crate) fn block(&mut self, node: usize, until: u64) {
        let state = &mut self.nodes[node];
        if until > state.blocked_until {
            state.blocked_until = until;
            self.queue.push(until, Due::Wake { node: node as u16, life: state.incarnation });
        }
    }

    /// Starts connecting two nodes if they can connect, unless hosts dial their own connections.
    pub(crate) fn connect(&mut self, a: usize, b: usize, after_us: Span) {
        if !self.dials {
            self.dial(a, b, after_us);
        }
    }

    /// Starts connecting two nodes, unless they are already connected or connecting. Returns
    /// whether both are running and can reach each other.
    pub(crate) fn dial(&mut self, a: usize, b: usize, after_us: Span) -> bool {
        let reached = a != b
            && self.running(a)
            && self.running(b)
            && self.network.open(a, b)
            && self.network.open(b, a);
        if reached && self.network.begin_connecting(a.min(b), a.max(b)) {
            let at = self.now + self.network.draw(a.min(b), a.max(b), after_us);
            self.queue.push(at, Due::Connect { a: a.min(b) as u16, b: a.max(b) as u16 });
        }
        reached
    }

    /// Starts connecting `node` to every other node, unless hosts dial their own connections.
    pub(crate) fn connect_all(&mut self, node: usize) {
        let after_us = self.network.conditions.connect_after_us;
        let peers = if self.dials { 0 } else { self.nodes.len() };
        for peer in 0..peers {
            self.connect(node, peer, after_us);
        }
    }

    /// Completes a connection attempt, and schedules the notifications of both ends.
    pub(crate) fn connected(&mut self, a: usize, b: usize) {
        let running = self.running(a) && self.running(b);
        let Some(epoch) = self.network.finish_connecting(a, b, running) else { return };
        let who = Participants::pair(a, b);
        self.trace.note(self.now, What::Connect, who, u64::from(epoch), || epoch.to_string());
        for (node, peer) in [(a, b), (b, a)] {
            let at = self.now + self.network.latency(peer, node);
            self.link_due(at, node, peer, epoch, true);
        }
    }

    pub(crate) fn link_due(&mut self, at: u64, node: usize, peer: usize, epoch: u32, up: bool) {
        let (node, peer) = (node as u16, peer as u16);
        self.queue.push(at, Due::Link { node, peer, epoch, up });
    }

    /// Schedules the notification that `peer` closed the link to `node`. Across a partition, `node`
    /// may only detect it by timeout.
    pub(crate) fn notify_link_closed(&mut self, node: usize, peer: usize) {
        let notified = self.network.notified_epoch(node, peer);
        if notified == 0 {
            return;
        }
        if self.network.open(peer, node) {
            let at = self.now + self.network.latency(peer, node);
            self.link_due(at, node, peer, notified, false);
        } else {
            self.maybe_detect_silence(node, peer);
        }
    }

    /// Decides at random whether and when `node` detects that `peer` has gone silent, and schedules
    /// the link-down notification.
    pub(crate) fn maybe_detect_silence(&mut self, node: usize, peer: usize) {
        let notified = self.network.notified_epoch(node, peer);
        if notified != 0
            && let Some(after) = self.network.detection_delay(node, peer)
        {
            self.link_due(self.now + after, node, peer, notified, false);
        }
    }

    /// Closes the connection from `node` to `peer`.
    pub(crate) fn disconnect(&mut self, node: usize, peer: usize) {
        let notified = self.network.notified_epoch(node, peer);
        let ended = self.network.end(node, peer);
        if notified != 0 {
            self.link_due(self.now, node, peer, notified, false);
        }
        if ended {
            self.notify_link_closed(peer, node);
        }
        self.connect(node, peer, self.network.conditions.reconnect_after_us);
    }

    pub(crate) fn outcome(&mut self, seed: u64) -> Outcome {
        Outcome {
            seed,
            trace_hash: self.trace.hash(),
            steps: self.steps,
            sent: self.counts.sent,
            delivered: self.counts.delivered,
            dropped: self.counts.dropped,
            duplicated: self.counts.duplicated,
            faults: std::mem::take(&mut self.faults),
            marks: self.marks.take(),
            time: SimTime(self.now),
            excused: self.excused.take(),
            result: self.failure.take().map_or(Ok(()), Err),
            trace: self.trace.recorded.take(),
            states: self.states.take().map(|states| *states),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_ids_are_found() {
        let id = |n: u8| NodeId([n; 32]);
        let table = NodeIndex::new((0..100).map(id).collect::<Vec<_>>().into_iter());
        assert!((0..100).all(|n| table.index(id(n)) == Some(usize::from(n))));
        assert_eq!(table.index(id(100)), None);
    }
}

//! The [`System`] trait that a scenario implements, and the contexts passed to its hooks.
//!
//! The simulator knows machines only through their trait. The hooks supply everything specific:
//! which machine to boot, the client operations, how the host handles events, and the properties to
//! check. A system is part of the simulated state and is cloned with the run. It must not access
//! anything outside the run, and must use only ordered collections.

use core::fmt::{self, Debug};
use core::hash::Hash;
use core::ops::Range;

use quorate_machine::{Machine, NodeId, Time, WallTime};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::SimTime;
use crate::disk::{Log, Loss};
use crate::outcome::{Failure, FailureKind};
use crate::prng::Rng;
use crate::queue::Due;
use crate::schedule::Fault;
use crate::size::Size;
use crate::trace::{Participants, What};
use crate::violation::report;
use crate::world::{COMMANDS_MAX, World};

/// The message type of a system's machine.
pub type Message<S> = <<S as System>::Machine as Machine>::Message;
/// The record type of a system's machine.
pub type Record<S> = <<S as System>::Machine as Machine>::Record;
/// The command type of a system's machine.
pub type Command<S> = <<S as System>::Machine as Machine>::Command;
/// The event type of a system's machine.
pub type Event<S> = <<S as System>::Machine as Machine>::Event;

/// A cluster under test: its machines, host, clients and invariants. Nodes are numbered from 0. A
/// panic in any hook fails the run with the panic message.
pub trait System: Clone {
    /// The machine under test.
    type Machine: Machine<
            Message: Debug + Hash,
            Record: Debug + Hash,
            Command: Clone + Debug + Hash,
            Event: Clone + Debug + Hash,
        >;
    /// A workload operation, such as "put k v at node 2".
    type Op: Clone + Debug + Hash + Serialize + DeserializeOwned;

    /// The names of the [limits](quorate_machine::limits) that are never made small, because this
    /// system's properties assume their values.
    const FIXED_LIMITS: &'static [&'static str] = &[];

    /// Returns the number of nodes, from 1 to 65,534. It must not change during a run.
    fn nodes(&self) -> usize;

    /// Returns a node's ID. IDs must be distinct, preferably in the first five bytes, which are all
    /// that traces show. By default those hold the node's number, big-endian.
    fn id(&self, node: usize) -> NodeId {
        let mut id = [0; 32];
        id[1..5].copy_from_slice(&(node as u32).to_be_bytes());
        NodeId(id)
    }

    /// Returns whether nodes connect only when their hosts [dial](HostCx::dial), for clusters too
    /// large for a full mesh. The plan's topology is then ignored. By default, every allowed pair
    /// connects and reconnects automatically.
    fn dials(&self) -> bool {
        false
    }

    /// Creates a node's machine, before any record is restored.
    fn boot(&self, node: usize) -> Self::Machine;

    /// Generates the workload: operations with their times, up to `active`, and their nodes.
    fn ops(&self, rng: &mut Rng, active: SimTime) -> Vec<(SimTime, usize, Self::Op)> {
        let _ = (rng, active);
        Vec::new()
    }

    /// Performs the client operation `op` on `node`. Also called if the node is down.
    fn op(&mut self, node: usize, op: Self::Op, cx: &mut HostCx<'_, Self>) {
        let _ = (node, op, cx);
    }

    /// Called for each command that a host submits to a running node. Use it to
    /// [mark](crate::marks!) the kind of command.
    fn commanded(command: &Command<Self>, view: &View<'_, Self>) {
        let _ = (command, view);
    }

    /// Handles an event that `node` emitted. For `emit`, every record persisted before it is
    /// durable.
    fn event(&mut self, node: usize, event: Event<Self>, cx: &mut HostCx<'_, Self>) {
        let _ = (node, event, cx);
    }

    /// Called after `node` has crashed. `loss` describes the damage to its log, which is already
    /// truncated.
    fn crashed(&mut self, node: usize, loss: Loss, cx: &mut HostCx<'_, Self>) {
        let _ = (node, loss, cx);
    }

    /// Called when `node` starts, including the first time. Its records are restored, and its next
    /// input is [`Input::Start`](quorate_machine::Input).
    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let _ = (node, cx);
    }

    /// Returns the corrupted form of a durable record after bit rot, or `None` if the record cannot
    /// be corrupted.
    fn rot(&self, record: &Record<Self>, entropy: u64) -> Option<Record<Self>> {
        let _ = (record, entropy);
        None
    }

    /// Returns the record that is restored in place of `record`, which was partially written during
    /// a crash. The default, `None`, models a host that detects this by checksum and truncates the
    /// torn tail. [`Loss::torn`] reports which happened. See [`torn`](crate::torn).
    fn torn(&self, record: &Record<Self>, entropy: u64) -> Option<Record<Self>> {
        let _ = (record, entropy);
        None
    }

    /// Returns an ID that is the same for all replicas of this record; see [`Atlas`](crate::Atlas).
    /// The default is the position, which is correct if every node writes the same log.
    fn copy(&self, position: u64, record: &Record<Self>) -> u64 {
        let _ = record;
        position
    }

    /// Returns the message that the machine receives after corruption in transit. `None` means that
    /// the transport's checksum detects it, so the message is lost and the connection closes.
    fn corrupt(&self, message: &Message<Self>, entropy: u64) -> Option<Message<Self>> {
        let _ = (message, entropy);
        None
    }

    /// Returns a message's size in bytes, for bandwidth limits. The default estimate is the number
    /// of bytes that it hashes, plus 60 for headers.
    fn size(&self, message: &Message<Self>) -> usize {
        Size::of(message)
    }

    /// Returns a node's state as labelled values, for the picture of a run. Called after each of
    /// its steps if states are recorded. A node's labels must be distinct.
    fn describe(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let _ = (node, view);
        Vec::new()
    }

    /// Returns faults that may strike `node` at this moment without breaking an assumption of the
    /// properties. A [guided](crate::explore::guided) search adds one just after the node has taken
    /// a rare step. If there are none, it uses the plan's random faults.
    fn faults_for(&self, node: usize, view: &View<'_, Self>, rng: &mut Rng) -> Vec<Fault> {
        let _ = (node, view, rng);
        Vec::new()
    }

    /// Selects the *core*: the nodes that the heal phase heals, such as a random quorum. Other
    /// nodes stay down, paused or partitioned, but no new faults start. `None` heals all nodes.
    fn core(&mut self, rng: &mut Rng) -> Option<Vec<usize>> {
        let _ = rng;
        None
    }

    /// Returns whether the cluster can run without `node`, which will then never start. After
    /// returning `true`, the system must expect nothing from that node. Shrinking calls this before
    /// the first event to remove whole nodes.
    fn leave_out(&mut self, node: usize) -> bool {
        let _ = node;
        false
    }

    /// Returns the nodes that `op` refers to, other than the one that performs it. Used to reject
    /// edited capsules whose operations name nonexistent nodes.
    fn mentions(&self, op: &Self::Op) -> Vec<usize> {
        let _ = op;
        Vec::new()
    }

    /// Returns simpler replacements for `op`, simplest first, for shrinking. Repeated
    /// simplification must never lead back to `op`.
    fn simpler(&self, op: &Self::Op) -> Vec<Self::Op> {
        let _ = op;
        Vec::new()
    }

    /// Checks the safety properties after every step. `node` is the node that made the step.
    ///
    /// # Errors
    /// A report of the violated property, such as one from [`mismatch`](crate::mismatch). It fails
    /// the run.
    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let _ = (node, view);
        Ok(())
    }

    /// Checks whether the healed cluster has converged. Called periodically until it succeeds.
    ///
    /// # Errors
    /// A description of the unmet condition. If the cluster never converges, the run fails with the
    /// last one.
    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let _ = view;
        Ok(())
    }

    /// Returns the labelled values that a running node reports and that a restart must not change.
    /// If the node that the seed selects has any once the cluster has converged, it is crashed. The
    /// cluster must then converge again, with the same values on that node.
    fn durable_report(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let _ = (node, view);
        Vec::new()
    }

    /// Returns a reason why not converging in time is acceptable, for example because faults
    /// destroyed too much data. Reports count excused runs by reason, because a scenario that is
    /// always excused tests nothing.
    fn excuse(&self, view: &View<'_, Self>) -> Option<String> {
        let _ = view;
        None
    }

    /// Performs the final checks on a run that has converged, such as checking the whole history.
    ///
    /// # Errors
    /// A report of the violated property.
    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        let _ = view;
        Ok(())
    }
}

/// A read-only view of the whole cluster.
pub struct View<'a, S: System> {
    pub(crate) world: &'a World<S::Machine>,
}

impl<S: System> fmt::Debug for View<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").field("now", &self.now()).finish_non_exhaustive()
    }
}

impl<'a, S: System> View<'a, S> {
    /// Returns the simulated time.
    #[must_use]
    pub fn now(&self) -> SimTime {
        SimTime(self.world.now)
    }

    /// Returns the total number of machine steps so far.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.world.steps
    }

    /// Returns the number of nodes.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.world.nodes.len()
    }

    /// Returns a node's machine, or `None` while the node is down.
    #[must_use]
    pub fn machine(&self, node: usize) -> Option<&'a S::Machine> {
        self.world.nodes[node].machine.as_deref()
    }

    /// Iterates over the running machines and their node numbers.
    pub fn machines(&self) -> impl Iterator<Item = (usize, &'a S::Machine)> {
        let nodes = self.world.nodes.iter().enumerate();
        nodes.filter_map(|(node, state)| Some((node, state.machine.as_deref()?)))
    }

    /// Returns whether a node is running.
    #[must_use]
    pub fn running(&self, node: usize) -> bool {
        self.machine(node).is_some()
    }

    /// Returns the number of times that a node has crashed.
    #[must_use]
    pub fn deaths(&self, node: usize) -> u32 {
        self.world.nodes[node].incarnation
    }

    /// Returns a node's log, including records that are not yet durable.
    #[must_use]
    pub fn log(&self, node: usize) -> &'a Log<Record<S>> {
        &self.world.nodes[node].disk.log
    }

    /// Returns the number of durable records in a node's log.
    #[must_use]
    pub fn durable(&self, node: usize) -> u64 {
        self.world.nodes[node].disk.durable()
    }

    /// Returns a node's ID.
    #[must_use]
    pub fn id(&self, node: usize) -> NodeId {
        self.world.nodes[node].id
    }

    /// Returns the number of the node with this ID.
    #[must_use]
    pub fn index(&self, id: NodeId) -> Option<usize> {
        self.world.table.index(id)
    }

    /// Returns the reading of a node's monotonic clock.
    #[must_use]
    pub fn monotonic(&self, node: usize) -> Time {
        self.world.nodes[node].clock.monotonic(self.world.now)
    }

    /// Returns the reading of a node's wall clock.
    #[must_use]
    pub fn wall(&self, node: usize) -> WallTime {
        self.world.nodes[node].clock.wall(self.world.now)
    }

    /// Returns whether `node` was last notified that its link to `peer` is up.
    #[must_use]
    pub fn linked(&self, node: usize, peer: usize) -> bool {
        self.world.network.notified_epoch(node, peer) != 0
    }

    /// Returns whether the direction from `from` to `to` is free of partitions.
    #[must_use]
    pub fn open(&self, from: usize, to: usize) -> bool {
        self.world.network.open(from, to)
    }

    /// Returns the nodes that the heal phase healed, or `None` before that phase.
    #[must_use]
    pub fn healed(&self) -> Option<&'a [usize]> {
        self.world.core.as_deref()
    }

    /// Returns whether the run has [small limits](crate::Scenario::has_small_limits).
    #[must_use]
    pub fn has_small_limits(&self) -> bool {
        self.world.has_small_limits
    }

    /// Records a coverage mark. Reports show how often and in how many seeds each mark was reached,
    /// which reveals rare branches that no seed tested.
    pub fn mark(&self, name: &'static str) {
        *self.world.marks.borrow_mut().entry(name).or_default() += 1;
    }

    /// Returns the number of distinct marks that the run has reached.
    #[must_use]
    pub fn marks_reached(&self) -> usize {
        self.world.marks.borrow().len()
    }

    /// Returns the marks that the run has reached, sorted by name.
    #[must_use]
    pub fn marks(&self) -> Vec<&'static str> {
        self.world.marks.borrow().keys().copied().collect()
    }
}

/// The context through which a hook acts as a node's host.
pub struct HostCx<'a, S: System> {
    pub(crate) world: &'a mut World<S::Machine>,
    pub(crate) node: usize,
}

impl<S: System> fmt::Debug for HostCx<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostCx").field("node", &self.node).finish_non_exhaustive()
    }
}

impl<S: System> HostCx<'_, S> {
    /// Returns the node that this context belongs to.
    #[must_use]
    pub fn node(&self) -> usize {
        self.node
    }

    /// Returns a read-only view of the whole cluster.
    #[must_use]
    pub fn view(&self) -> View<'_, S> {
        View { world: self.world }
    }

    /// Returns the simulated time.
    #[must_use]
    pub fn now(&self) -> SimTime {
        SimTime(self.world.now)
    }

    /// Submits a command to the node at the current time. Returns `false`, and drops the command,
    /// if the node is down.
    pub fn command(&mut self, command: Command<S>) -> bool {
        self.command_after(0, command)
    }

    /// Submits a command to the node after `us` microseconds. The command is dropped if the node
    /// crashes first. Returns `false` if the node is down now.
    pub fn command_after(&mut self, us: u64, command: Command<S>) -> bool {
        let node = &self.world.nodes[self.node];
        if node.machine.is_none() {
            return false;
        }
        let life = node.incarnation;
        if self.world.commands.len() >= COMMANDS_MAX {
            let reason = report(
                &"the host must not flood its machines with commands",
                &format!("at most {COMMANDS_MAX} pending commands"),
                &format!("one more was submitted to node {}", self.node),
            );
            self.fail_by(FailureKind::Flood, reason);
            return false;
        }
        S::commanded(&command, &self.view());
        let slot = self.world.commands.insert(command);
        let at = self.world.now.saturating_add(us);
        self.world.queue.push(at, Due::Command { node: self.node as u16, life, slot });
        true
    }

    /// Returns the record at `position` in the node's log, if it is durable.
    #[must_use]
    pub fn read(&self, position: u64) -> Option<&Record<S>> {
        let disk = &self.world.nodes[self.node].disk;
        if position < disk.durable() { disk.log.get(position) } else { None }
    }

    /// Discards the record at `position`. Restarts skip it, unless a crash before the next fsync
    /// undoes this.
    pub fn forget(&mut self, position: u64) {
        let now = self.world.now;
        self.world.trace.note(now, What::Forget, Participants::node(self.node), position, || {
            position.to_string()
        });
        self.world.nodes[self.node].disk.forget(position);
        self.world.start_sync(self.node);
    }

    /// Destroys the records at `positions` for good, as damage at rest does. If they are the last
    /// ones, the log becomes shorter.
    ///
    /// # Panics
    /// If the node is running.
    pub fn destroy(&mut self, positions: Range<u64>) {
        assert!(!self.world.running(self.node), "only a stopped node's records can be destroyed");
        let (now, who) = (self.world.now, Participants::node(self.node));
        self.world
            .trace
            .note(now, What::Forget, who, positions.start, || format!("{positions:?} (destroyed)"));
        self.world.nodes[self.node].disk.destroy(positions);
    }

    /// Replaces the record at `position`. The change reaches the disk before any later `forget`,
    /// but a crash before the next fsync may undo it.
    pub fn replace(&mut self, position: u64, record: Record<S>) {
        let now = self.world.now;
        self.world.trace.note(now, What::Persist, Participants::node(self.node), position, || {
            format!("{position} (replaced)")
        });
        self.world.nodes[self.node].disk.replace(position, record);
        self.world.start_sync(self.node);
    }

    /// Starts connecting the node to `peer`, in a system that [dials](System::dials). Has no effect
    /// unless both are running, reachable and not yet connected. Returns whether the peer is
    /// running and reachable. Both ends are notified once they are connected; neither is notified
    /// if the attempt later fails.
    pub fn dial(&mut self, peer: NodeId) -> bool {
        let after_us = self.world.network.conditions.connect_after_us;
        let peer = self.world.table.index(peer);
        peer.is_some_and(|peer| self.world.dial(self.node, peer, after_us))
    }

    /// Closes the node's connection to `peer`, if there is one. Both ends are notified, and they
    /// reconnect later.
    pub fn disconnect(&mut self, peer: NodeId) {
        if let Some(peer) = self.world.table.index(peer)
            && peer != self.node
        {
            self.world.disconnect(self.node, peer);
        }
    }

    /// Returns the hosts' random stream, which is separate so that using it does not affect the
    /// machines.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.world.host_rng
    }

    /// See [`View::mark`].
    pub fn mark(&self, name: &'static str) {
        self.view().mark(name);
    }

    /// Fails the run with `reason`. Only a run's first failure is reported.
    pub fn fail(&mut self, reason: impl Into<String>) {
        self.fail_by(FailureKind::Reported, reason.into());
    }

    #[cold]
    fn fail_by(&mut self, kind: FailureKind, reason: String) {
        let (step, time, node) = (self.world.steps, self.now(), Some(self.node));
        self.world.fail(Failure { step, time, node, kind, reason });
    }
}

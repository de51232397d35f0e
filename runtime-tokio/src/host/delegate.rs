//! The delegate: the application's callbacks in a host. A delegate runs in the host's task, receives the
//! state machine's events once the records behind them are durable, and requests from the host the
//! I/O that a state machine cannot perform.

use bytes::Bytes;
use quorate_cluster::cluster::Seal;
use quorate_machine::{Machine, NodeId};
use quorate_mesh::dial::Target;

use crate::disk::storage::Corrupted;
use crate::host::observer::Observer;
use crate::net::frame::{Lane, LanePositions};

/// The adapter between a state machine and its application. Every method runs in the host's task
/// and must not block.
pub trait Delegate: Send + 'static {
    /// The hosted state machine.
    type Machine: Machine;

    /// Handles an event from the state machine. Everything that the machine persisted before the
    /// event is durable, unless the machine used `Effects::emit_now`; such an event depends only on
    /// state that is already durable.
    fn event(
        &mut self,
        event: <Self::Machine as Machine>::Event,
        actions: &mut Actions<'_, Self::Machine>,
    );

    /// Shows the delegate the state machine, just before [`turned`](Self::turned).
    fn inspect(&mut self, machine: &Self::Machine) {
        let _ = machine;
    }

    /// Called after the host has taken all input for one event-loop iteration. A delegate that batches
    /// the requests of several callers submits the batch here.
    fn turned(&mut self, actions: &mut Actions<'_, Self::Machine>) {
        let _ = actions;
    }

    /// Returns whether the authenticated `peer` may establish a link now. Anyone can generate a
    /// key, so a delegate that knows its members should reject other peers here; otherwise they use up
    /// link slots.
    fn admits(&mut self, peer: NodeId) -> bool {
        let _ = peer;
        true
    }

    /// Called when `peer` answers at an address that was dialled with no expected node (see
    /// [`Actions::dial`]). The state machine receives the returned command before it is notified of
    /// the link.
    fn answered(&mut self, peer: NodeId) -> Option<<Self::Machine as Machine>::Command> {
        let _ = peer;
        None
    }

    /// Called just before a link to `peer` comes up. `at` is the remote `ip:port`. The state
    /// machine receives the returned command before it is notified of the link.
    fn linked(&mut self, peer: NodeId, at: &str) -> Option<<Self::Machine as Machine>::Command> {
        let _ = (peer, at);
        None
    }

    /// Called at most once per second while a large frame is arriving from `peer`, which can take a
    /// long time on a slow link. The state machine receives the returned command.
    fn arriving(&mut self, peer: NodeId) -> Option<<Self::Machine as Machine>::Command> {
        let _ = peer;
        None
    }

    /// Called when dials to all addresses of `peer` have failed. The state machine receives the
    /// returned command.
    fn unreachable(&mut self, peer: NodeId) -> Option<<Self::Machine as Machine>::Command> {
        let _ = peer;
        None
    }

    /// Reports the position of `record` in its lane (record log or journal). Called for each record
    /// during restore, and afterwards for each record as it is persisted, before it is durable.
    /// Positions increase within each lane, and a reported position is never reused.
    fn record(&mut self, lane: Lane, position: u64, record: &<Self::Machine as Machine>::Record) {
        let _ = (lane, position, record);
    }

    /// Returns the position that `machine` expects for its next record in the record log, if it
    /// tracks positions itself. The host refuses to start if the log's next position differs.
    fn next_position(&self, machine: &Self::Machine) -> Option<u64> {
        let _ = machine;
        None
    }

    /// Returns a writer for an index snapshot of `machine`, if it supports one. The snapshot saves
    /// startup from replaying the whole record log.
    fn image(&self, machine: &Self::Machine) -> Option<SnapshotWriter> {
        let _ = machine;
        None
    }

    /// Loads an index snapshot written by [`image`](Self::image) into the new `machine`. Returns
    /// the position from which to replay the record log. `None` means that the machine is unchanged
    /// and the whole log is replayed.
    fn resume(
        &mut self,
        machine: &mut Self::Machine,
        image: &Bytes,
        recall: Recall<'_, Self::Machine>,
    ) -> Option<u64> {
        let _ = (machine, image, recall);
        None
    }

    /// Called once all records are restored into `machine`, before it starts. It may block.
    fn restored(&mut self, machine: &mut Self::Machine) {
        let _ = machine;
    }

    /// Returns the seal for all journal records that `machine` has persisted, if it has seals.
    fn seal(&mut self, machine: &Self::Machine) -> Option<Seal> {
        let _ = machine;
        None
    }

    /// Called when the host stops. It then waits for the delegate's [jobs](Actions::work), so long ones
    /// should be cancelled.
    fn stopping(&mut self) {}

    /// Reports a corrupt stored record. During restore this refers to the tail of the log, which
    /// was truncated there. Later it refers to a read that returned `None`.
    fn corrupted(&mut self, report: Corrupted) {
        let _ = report;
    }

    /// Returns the observer of the host's steps, if there is one.
    fn observer(&mut self) -> Option<&mut dyn Observer<Self::Machine>> {
        None
    }
}

/// The requests that a delegate can make of its host. They are executed in order after the delegate's
/// method returns.
#[derive(Debug)]
pub struct Actions<'a, M: Machine> {
    pub(crate) queue: &'a mut Vec<Action<M>>,
    pub(crate) logged: LanePositions,
}

/// Callback that receives the records of a read and optionally returns a command for the state
/// machine.
pub(crate) type ReadCallback<M> =
    Box<dyn FnOnce(Vec<Option<Bytes>>) -> Option<<M as Machine>::Command> + Send>;

/// Writes an index snapshot by passing one page at a time to a sink, and stops if the sink returns
/// false. Returns whether the sink accepted every page.
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn FnMut(&[u8]) -> bool) -> bool + Send>;

/// Reads the records at the given positions of the record log. A missing record is `None`.
pub type Recall<'a, M> = &'a mut dyn FnMut(&[u64]) -> Vec<Option<<M as Machine>::Record>>;

/// A long-running job that returns a command for the state machine.
pub(crate) type Work<M> = Box<dyn FnOnce() -> <M as Machine>::Command + Send>;

pub(crate) enum Action<M: Machine> {
    Command(M::Command),
    Read { positions: Vec<u64>, then: ReadCallback<M> },
    Work(Work<M>),
    Dial(Target),
    Hear { target: Target, told_by: NodeId },
    Undial(NodeId),
    Redial(NodeId),
    Release(NodeId),
    Disconnect { peer: NodeId, reason: String },
    Forget { position: u64 },
    Replace { position: u64, record: M::Record },
    Trim { before: u64 },
}

impl<M: Machine> std::fmt::Debug for Action<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Action::Command(_) => "Command",
            Action::Read { .. } => "Read",
            Action::Work(_) => "Work",
            Action::Dial(_) => "Dial",
            Action::Hear { .. } => "Hear",
            Action::Undial(_) => "Undial",
            Action::Redial(_) => "Redial",
            Action::Release(_) => "Release",
            Action::Disconnect { .. } => "Disconnect",
            Action::Forget { .. } => "Forget",
            Action::Replace { .. } => "Replace",
            Action::Trim { .. } => "Trim",
        })
    }
}

impl<M: Machine> Actions<'_, M> {
    /// Queues `command` for the state machine, after the commands that are already queued.
    pub fn command(&mut self, command: M::Command) {
        self.queue.push(Action::Command(command));
    }

    /// Reads the encoded records at `positions`, passes them to `then` in the same order, and sends
    /// the resulting command to the state machine. A record that was deleted, was never written, or
    /// is corrupt is `None`. `then` runs outside the host's task.
    pub fn read(
        &mut self,
        positions: Vec<u64>,
        then: impl FnOnce(Vec<Option<Bytes>>) -> M::Command + Send + 'static,
    ) {
        let then: ReadCallback<M> = Box::new(|bodies| Some(then(bodies)));
        self.queue.push(Action::Read { positions, then });
    }

    /// Like [`read`](Self::read), but for the application's own use: no command is sent to the
    /// state machine.
    pub fn load(
        &mut self,
        positions: Vec<u64>,
        then: impl FnOnce(Vec<Option<Bytes>>) + Send + 'static,
    ) {
        let then: ReadCallback<M> = Box::new(|bodies| {
            then(bodies);
            None
        });
        self.queue.push(Action::Read { positions, then });
    }

    /// Runs `work` on a separate thread and sends the resulting command to the state machine. Jobs
    /// may finish in any order.
    pub fn work(&mut self, work: impl FnOnce() -> M::Command + Send + 'static) {
        self.queue.push(Action::Work(Box::new(work)));
    }

    /// Maintains a link to the node at `addr`. If `expected` is given, only that node is accepted.
    /// Dials until the link is up and redials whenever it is lost, until [`undial`](Self::undial)
    /// is called for the expected node.
    pub fn dial(&mut self, addr: impl Into<String>, expected: Option<NodeId>) {
        self.queue.push(Action::Dial(Target { addr: addr.into(), expected }));
    }

    /// Like [`dial`](Self::dial), for an unverified address of `node` that was learned from the
    /// peer `told_by`. The address expires unless a dial succeeds, and never displaces a configured
    /// address.
    pub fn dial_hearsay(&mut self, addr: impl Into<String>, node: NodeId, told_by: NodeId) {
        let target = Target { addr: addr.into(), expected: Some(node) };
        self.queue.push(Action::Hear { target, told_by });
    }

    /// Like [`dial_hearsay`](Self::dial_hearsay), for an address that this node discovered itself
    /// and whose node is unknown. The node that answers is not treated as one that an operator
    /// configured.
    pub fn dial_found(&mut self, addr: impl Into<String>, me: NodeId) {
        let target = Target { addr: addr.into(), expected: None };
        self.queue.push(Action::Hear { target, told_by: me });
    }

    /// Stops dialling all addresses at which `peer` is expected. An existing link stays up.
    pub fn undial(&mut self, peer: NodeId) {
        self.queue.push(Action::Undial(peer));
    }

    /// Dials `peer` immediately if it is in the dial list, skipping any backoff from earlier
    /// failures.
    pub fn redial(&mut self, peer: NodeId) {
        self.queue.push(Action::Redial(peer));
    }

    /// Releases a link that neither end needs: closes it if it is up, and stops dialling all
    /// addresses at which `peer` is expected. An address that was configured with no expected node
    /// and led to `peer` is retried after [`RELEASED_MS`](crate::host::RELEASED_MS).
    pub fn release(&mut self, peer: NodeId) {
        self.queue.push(Action::Release(peer));
    }

    /// Closes the link to `peer`, if there is one, after flushing the messages already sent on it.
    /// `reason` is logged. Either side may dial again.
    pub fn disconnect(&mut self, peer: NodeId, reason: impl Into<String>) {
        self.queue.push(Action::Disconnect { peer, reason: reason.into() });
    }

    /// Deletes the record at `position` from the record log in an upcoming commit.
    pub fn forget(&mut self, position: u64) {
        self.queue.push(Action::Forget { position });
    }

    /// Replaces the record at `position` of the record log with `record` in an upcoming commit. The
    /// replacement commits no later than any deletion requested after it.
    pub fn replace(&mut self, position: u64, record: M::Record) {
        self.queue.push(Action::Replace { position, record });
    }

    /// Deletes the journal segments that contain only records below the position `before`. Waits
    /// until everything persisted so far is durable, because a newer record is what makes the old
    /// ones obsolete.
    pub fn trim(&mut self, before: u64) {
        self.queue.push(Action::Trim { before });
    }

    /// Returns the next position in `lane` at the time the current event was emitted. The last
    /// record that the machine persisted in that lane before the event is one position lower. For
    /// an event emitted with `emit_now`, returns the position below which all records are durable.
    #[must_use]
    pub fn logged(&self, lane: Lane) -> u64 {
        self.logged.of(lane)
    }
}

//! Tracks pending cluster requests and the callers that are waiting for their responses.
//!
//! Requests made during one event-loop iteration go to the state machine as a batch, which becomes
//! one journal entry and one message.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_cluster::cluster::ClusterId;
use quorate_cluster::cluster::{
    ClientRequest, Command, Error, Event, Health, InitialState, Record, Request, State, WINDOW,
    WatchUpdate,
};
use quorate_cluster::log::Ballot;
use quorate_cluster::registry::{Executed, Reply, Target};
use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use tokio::sync::{mpsc, oneshot, watch};

/// Capacity of a watcher's update queue: the state machine's window, plus space for control
/// updates.
const WATCH_QUEUE: usize = WINDOW + 8;

/// The channel for the response to a request.
pub(super) type ReplySender = oneshot::Sender<Result<Reply, Error>>;

/// This node's view of its cluster, as of the last cluster event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The cluster of which this node is a member.
    pub cluster: Option<ClusterId>,
    /// The ballot under which this node is the leader, if it is.
    pub leading: Option<Ballot>,
    /// The ballot of the current leader, as far as this node knows.
    pub leader: Option<Ballot>,
    /// The cluster's health, as this node sees it.
    pub health: Health,
}

impl ClusterView {
    /// Returns whether this node knows of a leader, which may be that of an external etcd cluster.
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.leader.is_some() || self.health == Health::Whole
    }
}

/// The part of a node's delegate that handles the cluster.
#[derive(Debug)]
pub(super) struct Requests {
    next_ticket: u64,
    gathered: Vec<ClientRequest>,
    answers: SortedMap<u64, ReplySender>,
    watches: SortedMap<u64, mpsc::Sender<WatchUpdate>>,
    life: watch::Sender<ClusterView>,
    /// The callers that wait for the result of a level 3 command.
    executions: SortedMap<u64, oneshot::Sender<Result<Executed, Error>>>,
    /// The latest copy of the registry, once a caller has asked for it.
    replica: Option<watch::Sender<Option<Arc<State>>>>,
    /// Journal position of the latest record that supersedes all earlier ones. The journal is
    /// trimmed to it on `Event::Covered`.
    trim_before: Option<u64>,
    /// What the cluster's current timing adds to an adaptive timeout.
    pub(super) slack_ms: u64,
}

impl Default for Requests {
    fn default() -> Self {
        let life =
            ClusterView { cluster: None, leading: None, leader: None, health: Health::Outside };
        Self {
            next_ticket: 0,
            gathered: Vec::new(),
            answers: SortedMap::new(),
            watches: SortedMap::new(),
            life: watch::Sender::new(life),
            executions: SortedMap::new(),
            replica: None,
            trim_before: None,
            slack_ms: 0,
        }
    }
}

impl Requests {
    /// Returns the command that creates a cluster with `state` as its registry.
    pub(super) fn restore(&mut self, state: InitialState, answer: ReplySender) -> Command {
        let ticket = self.ticket();
        self.answers.insert(ticket, answer);
        Command::Restore { ticket, state }
    }

    /// Returns the command that creates an empty cluster.
    pub(super) fn init(&mut self, answer: ReplySender) -> Command {
        let ticket = self.ticket();
        self.answers.insert(ticket, answer);
        Command::Init { ticket }
    }

    pub(super) fn recover(&mut self, without: BTreeSet<NodeId>, answer: ReplySender) -> Command {
        let ticket = self.ticket();
        self.answers.insert(ticket, answer);
        Command::Recover { ticket, without }
    }

    /// Adds a request to the batch of the current event-loop iteration. Returns its ticket.
    pub(super) fn enqueue(
        &mut self,
        request: Request,
        timeout_ms: u64,
        answer: ReplySender,
    ) -> u64 {
        let ticket = self.ticket();
        self.answers.insert(ticket, answer);
        self.gathered.push(ClientRequest { ticket, timeout_ms, request });
        ticket
    }

    /// Like [`enqueue`](Self::enqueue), for a level 3 command.
    pub(super) fn enqueue_execution(
        &mut self,
        request: Request,
        timeout_ms: u64,
        answer: oneshot::Sender<Result<Executed, Error>>,
    ) -> u64 {
        let ticket = self.ticket();
        self.executions.insert(ticket, answer);
        self.gathered.push(ClientRequest { ticket, timeout_ms, request });
        ticket
    }

    /// Subscribes to copies of the registry. The machine makes them after [`Command::Publish`].
    pub(super) fn replica(&mut self) -> watch::Receiver<Option<Arc<State>>> {
        self.replica.get_or_insert_with(|| watch::Sender::new(None)).subscribe()
    }

    pub(super) fn close_replica(&mut self) {
        self.replica.take().map(|replica| replica.send_replace(None));
    }

    /// Takes the current batch of requests as one command, if there are any.
    pub(super) fn gathered(&mut self) -> Option<Command> {
        let requests = std::mem::take(&mut self.gathered);
        (!requests.is_empty()).then_some(Command::Ask(requests))
    }

    /// Registers a watch. Returns its ID, the receiver of its updates, and the command that starts
    /// it.
    pub(super) fn watch(
        &mut self,
        target: Target,
        from: Option<u64>,
    ) -> (u64, mpsc::Receiver<WatchUpdate>, Command) {
        let watch = self.ticket();
        let (sender, receiver) = mpsc::channel(WATCH_QUEUE);
        self.watches.insert(watch, sender);
        (watch, receiver, Command::Watch { watch, target, from })
    }

    /// Ends a watch.
    pub(super) fn unwatch(&mut self, watch: u64) -> Option<Command> {
        self.watches.remove(&watch).map(|_| Command::Unwatch(watch))
    }

    /// Notes the cluster that the journal has restored, for which there is no event.
    pub(super) fn note_restored(&self, cluster: Option<ClusterId>) {
        let view = *self.life.borrow();
        if view.cluster.is_none() && view.health != Health::Outside {
            self.update_view(|life| life.cluster = cluster);
        }
    }

    /// Subscribes to this node's view of its cluster.
    pub(super) fn life(&self) -> watch::Receiver<ClusterView> {
        self.life.subscribe()
    }

    /// Notes the journal position of `record`.
    pub(super) fn record(&mut self, position: u64, record: &Record) {
        if record.begins() {
            self.trim_before = Some(position);
        }
    }

    /// Dispatches a cluster event. Returns a follow-up action: cancelling an abandoned watch, or
    /// trimming the journal.
    pub(super) fn event(&mut self, event: Event) -> Option<FollowUp> {
        match event {
            Event::Answer { ticket, result } => {
                if let Some(answer) = self.answers.remove(&ticket) {
                    // Ignore the error: the caller may have stopped waiting.
                    let _ = answer.send(result);
                } else if let (Some(answer), Err(error)) = (self.executions.remove(&ticket), result)
                {
                    let _ = answer.send(Err(error));
                }
            }
            Event::Executed { ticket, result } => {
                drop(self.executions.remove(&ticket)?.send(Ok(*result)));
            }
            Event::Applied(state) => {
                drop(self.replica.as_ref()?.send_replace(state.map(Arc::from)));
            }
            Event::Watched { watch, update } => {
                // The state machine's window prevents a full queue, so an error means that the
                // watcher was dropped.
                let reader = self.watches.get(&watch)?;
                if reader.try_send(update).is_err() {
                    return self.unwatch(watch).map(FollowUp::Command);
                }
            }
            Event::Covered => return self.trim_before.map(FollowUp::Trim),
            Event::Leading(ballot) => self.update_view(|life| life.leading = Some(ballot)),
            Event::Stopped(_) => self.update_view(|life| life.leading = None),
            Event::LeaderChanged(leader) => self.update_view(|life| life.leader = leader),
            Event::HealthChanged(health) => self.update_view(|life| life.health = health),
            Event::Joined(cluster) => self.update_view(|life| life.cluster = Some(cluster)),
            Event::Left(_) => self.update_view(|life| life.cluster = None),
            // Callers learn of these states from the errors of their requests. The delegate handles
            // `Encode` and `FileJob`.
            Event::Halted(_)
            | Event::Unsupported(_)
            | Event::StandsAside
            | Event::TakesPart
            | Event::LinkNeeded(_)
            | Event::Encode { .. }
            | Event::FileJob(_) => {}
        }
        None
    }

    fn update_view(&self, change: impl FnOnce(&mut ClusterView)) {
        self.life.send_modify(change);
    }

    fn ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }
}

/// Returns the command that acknowledges `count` consumed updates of a watch.
pub(super) fn taken(watch: u64, count: usize) -> quorate_node::Command {
    quorate_node::Command::Cluster(Command::Taken { watch, count })
}

/// A follow-up action after a cluster event.
#[derive(Debug)]
pub(super) enum FollowUp {
    /// Send this command to the state machine.
    Command(Command),
    /// Trim the journal before this position.
    Trim(u64),
}

//! Hosts the replication state machine of a database: persists its records, delivers its events,
//! and tracks the one fact that the machine cannot know, which is whether a program has the file.
//!
//! Changes from other nodes must not be applied while a program has the database, or has left
//! commits in it that have not been read yet. During that time they are dropped, which the protocol
//! tolerates as message loss. Only their fencing token is passed on, so that the machine learns of
//! a higher one.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Sender;

use bytes::Bytes;
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Through, Time};
use quorate_core::replication::{
    ChangeId, Command, Event, History, InSync, Message, Position, Record, Registered, Replication,
    Why,
};
use quorate_runtime_tokio::host::edge::{Actions, Edge};
use quorate_runtime_tokio::net::frame::{Codec, Lane, WireError, decode, encode};
use tokio::sync::watch;
use tracing::info;

use super::job::Job;

/// Maximum total size of the changes waiting to be applied, in bytes. Above it the replica is
/// reopened and replays its log.
const MAX_WAITING_BYTES: usize = 256 << 20;

/// The replication state machine, and whether a program has the database file.
#[derive(Clone, Debug)]
pub(super) struct ReplicaMachine {
    pub(super) copy: Replication,
    pub(super) attached: bool,
    /// The history that [`ReplicaCommand::Lose`] discarded, unless the replica was already lost.
    pub(super) before_loss: Option<History>,
}

impl ReplicaMachine {
    /// Returns whether the file can be trusted. A lost replica's file is trusted only if the
    /// in-sync set has no other member to compare it with.
    pub(super) fn is_trusted(&self, me: NodeId) -> bool {
        let entry = self.copy.registered().in_sync.as_ref();
        !self.copy.is_lost() || entry.is_some_and(|entry| entry.members.iter().eq([&me]))
    }

    /// Returns an empty change under the primary's token if the last change has no token, because
    /// it is the initial state or was found in the file. Histories cannot identify a change without
    /// a token, so a replica at that position would later be considered diverged.
    fn stamp(&self) -> Option<Command> {
        let ChangeId { token, position: Position { txid, checksum } } = self.copy.stand();
        let is_due = self.copy.writes_under().is_some() && token == 0 && txid > 0;
        let position = Position { txid: txid + 1, checksum };
        is_due.then(|| Command::Changed { position, body: Bytes::new() })
    }
}

/// A command for `ReplicaMachine`.
#[derive(Debug)]
pub(super) enum ReplicaCommand {
    Copy(Command),
    /// Attaches the file to a program, if this replica may write under the given token.
    Lend(u64),
    /// Detaches the file: no program has it, and all of the last one's commits have been captured.
    Back,
    /// The file is missing or has different contents. No change is accepted until the replica is
    /// reopened.
    Lose,
}

impl Machine for ReplicaMachine {
    type Message = Message;
    type Record = Record;
    type Command = ReplicaCommand;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        self.copy.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let input = match input {
            Input::Start => Input::Start,
            Input::Tick => Input::Tick,
            Input::Link { peer, up } => Input::Link { peer, up },
            Input::Message {
                from,
                message: Message::Append { token, .. } | Message::Fetch { token },
            } if self.attached => Input::Message { from, message: Message::Seal { token } },
            Input::Message { from, message } => Input::Message { from, message },
            Input::Command(ReplicaCommand::Copy(command)) => Input::Command(command),
            Input::Command(ReplicaCommand::Lend(token)) => {
                self.attached |= self.copy.writes_under() == Some(token);
                return;
            }
            Input::Command(ReplicaCommand::Lose) => {
                self.before_loss = (!self.copy.is_lost()).then(|| self.copy.history().clone());
                self.attached = true;
                Input::Command(Command::Lost)
            }
            Input::Command(ReplicaCommand::Back) => {
                self.attached = false;
                return;
            }
        };
        let (message, record, event) = (|message| message, |record| record, |event| event);
        let fx = &mut Through { fx, message, record, event };
        self.copy.handle(cx, input, fx);
        if let Some(stamp) = self.stamp() {
            self.copy.handle(cx, Input::Command(stamp), &mut InOrder(fx));
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.copy.deadline()
    }

    fn check(&self) {
        self.copy.check();
    }
}

/// Emits events in order. The stamp's `Durable` must not overtake the `Ready` of the same step,
/// which would reset the durable position.
struct InOrder<'a>(&'a mut dyn Effects<Replication>);

impl Effects<Replication> for InOrder<'_> {
    fn persist(&mut self, record: Record) {
        self.0.persist(record);
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.0.send(to, message);
    }

    fn send_now(&mut self, to: NodeId, message: Message) {
        self.0.send_now(to, message);
    }

    fn emit(&mut self, event: Event) {
        self.0.emit(event);
    }

    fn emit_now(&mut self, event: Event) {
        self.0.emit(event);
    }
}

/// Encodes messages and records with postcard.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaCodec;

impl Codec<ReplicaMachine> for ReplicaCodec {
    fn encode_message(&self, message: &Message, out: &mut Vec<u8>) {
        encode(message, out);
    }

    fn decode_message(&self, bytes: Bytes) -> Result<Message, WireError> {
        decode(&bytes)
    }

    fn encode_record(&self, record: &Record, out: &mut Vec<u8>) {
        encode(record, out);
    }

    fn decode_record(&self, _: Lane, bytes: Bytes) -> Result<Record, WireError> {
        decode(&bytes)
    }
}

/// The outcome of a request to become the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeadOutcome {
    /// The program may start.
    Ready,
    Cannot(Why),
    /// Another replica is the primary, or is about to be.
    Deposed,
}

/// The latest event of each kind from the state machine. The machine has at most one request of
/// each kind outstanding, so a newer event replaces an older one.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplicaProgress {
    pub(super) lead: Option<LeadOutcome>,
    /// Commits up to this transaction ID may be acknowledged to the program.
    pub(super) durable: u64,
    /// The available and the required number of replicas, while commits are blocked by a shortage.
    pub(super) short: Option<(usize, usize)>,
    /// The in-sync set to write, with the expected revision. `writes` counts these requests.
    pub(super) write: Option<(u64, InSync)>,
    pub(super) writes: u64,
    pub(super) fetch: Option<(u64, NodeId)>,
    /// Whether changes arrive faster than the disk can apply them.
    pub(super) overrun: bool,
}

/// The adapter between a replica's host and its file thread.
#[derive(Debug)]
pub(super) struct ReplicaEdge {
    pub(super) progress: watch::Sender<ReplicaProgress>,
    /// The other nodes that have replicas. Only they may connect.
    pub(super) peers: BTreeSet<NodeId>,
    jobs: Sender<Job>,
    pub(super) waiting: Arc<AtomicUsize>,
    /// All records before this log position are applied to the file.
    applied: u64,
    /// Positions of the records still in the log. `snapshot_at` is the position of the latest record
    /// that supersedes all earlier ones.
    logged: VecDeque<u64>,
    snapshot_at: u64,
    /// The position of the next record.
    pub(super) next: u64,
    /// Whether the log is being replayed at startup.
    restoring: bool,
    /// The database's checksums after the latest changes. A program's crash may roll back the last
    /// change, which in that case was never acknowledged.
    pub(super) known: VecDeque<u64>,
}

/// Number of checksums retained in `ReplicaEdge::known`.
const KNOWN_CHECKSUMS: usize = 2;

impl ReplicaEdge {
    pub(super) fn new(jobs: Sender<Job>, applied: u64) -> ReplicaEdge {
        ReplicaEdge {
            progress: watch::Sender::default(),
            peers: BTreeSet::new(),
            jobs,
            waiting: Arc::default(),
            applied,
            logged: VecDeque::new(),
            snapshot_at: 0,
            next: 0,
            restoring: true,
            known: VecDeque::new(),
        }
    }

    pub(super) fn record_checksum(&mut self, Position { txid, checksum }: Position) {
        if txid > 0 && self.known.back() != Some(&checksum) {
            self.known.push_back(checksum);
            if self.known.len() > KNOWN_CHECKSUMS {
                self.known.pop_front();
            }
        }
    }

    /// Deletes the records that are no longer needed, given that all records before `applied` are
    /// durable in the file.
    pub(super) fn trim_log(&mut self, applied: u64, actions: &mut Actions<'_, ReplicaMachine>) {
        let before = applied.min(self.snapshot_at);
        while let Some(position) = self.logged.pop_front_if(|position| *position < before) {
            actions.forget(position);
        }
    }
}

impl Edge for ReplicaEdge {
    type Machine = ReplicaMachine;

    fn event(&mut self, event: Event, _: &mut Actions<'_, ReplicaMachine>) {
        self.progress.send_modify(|progress| match event {
            Event::Write { revision, in_sync } => {
                (progress.write, progress.writes) =
                    (Some((revision, in_sync)), progress.writes + 1);
            }
            Event::Fetch { ticket, from } => progress.fetch = Some((ticket, from)),
            Event::Ready(ChangeId { position, .. }) => {
                (progress.lead, progress.durable, progress.short) =
                    (Some(LeadOutcome::Ready), position.txid, None);
            }
            Event::CannotLead { why, .. } => progress.lead = Some(LeadOutcome::Cannot(why)),
            Event::Durable(txid) => (progress.durable, progress.short) = (txid, None),
            Event::Deposed(token) => {
                info!(token, "another node has taken over the database");
                progress.lead = Some(LeadOutcome::Deposed);
            }
            Event::Short { have, want } => {
                progress.short = Some((have, want));
            }
            Event::Replaced { from, to, aside } => {
                let (from, to) = (from.position.txid, to.position.txid);
                info!(from, to, aside, "replacing the database replica with another node's state");
            }
        });
    }

    fn turned(&mut self, _: &mut Actions<'_, ReplicaMachine>) {
        self.restoring = false;
    }

    fn admits(&mut self, peer: NodeId) -> bool {
        self.peers.contains(&peer)
    }

    fn record(&mut self, _: Lane, position: u64, record: &Record) {
        self.logged.push_back(position);
        self.next = position + 1;
        let bytes = match record {
            Record::Kept(state) => {
                self.record_checksum(state.history.stand().position);
                self.snapshot_at = position;
                return;
            }
            Record::Promised(_) | Record::Lost => return,
            Record::Change(change) | Record::Replaced { change, .. } => {
                self.record_checksum(change.stand.position);
                change.body.len()
            }
        };
        if position < self.applied {
            return;
        }
        let waiting = self.waiting.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if waiting > MAX_WAITING_BYTES && !self.restoring {
            self.progress.send_modify(|progress| progress.overrun = true);
            return;
        }
        // If the file thread has failed, that is reported elsewhere.
        let (record, redo) = (Box::new(record.clone()), self.restoring);
        let _ = self.jobs.send(Job::Record { position, record, redo });
    }
}

/// Builds the command that passes the registry's in-sync set to the state machine.
pub(super) fn registered(revision: u64, in_sync: Option<InSync>) -> ReplicaCommand {
    ReplicaCommand::Copy(Command::Registered(Registered { revision, in_sync }))
}

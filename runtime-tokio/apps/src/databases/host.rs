//! The machine of a database's copies on its host: its records on the disk, its events on their way, and the one thing that
//! it cannot know: that a program has the file.
//!
//! Changes of others must not come in between while a program has the database, or has left something there that was not
//! looked at yet. Until then they count as lost on the way, which the protocol bears; only that somebody has a
//! higher token is heard.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Sender;

use bytes::Bytes;
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Through, Time};
use quorate_core::replication::{
    Command, Event, History, InSync, Message, Position, Record, Registered, Replication, Stand, Why,
};
use quorate_runtime_tokio::edge::{Actions, Edge};
use quorate_runtime_tokio::frame::{Codec, Lane, WireError, decode, encode};
use tokio::sync::watch;
use tracing::info;

use super::job::Job;

/// Bytes of changes that may wait to be applied. With more the copy begins anew from its log.
const MAX_WAITING_BYTES: usize = 256 << 20;

/// A copy, and whether its file is a program's.
#[derive(Clone, Debug)]
pub(super) struct Lending {
    pub(super) copy: Replication,
    pub(super) lent: bool,
    /// The history that [`Order::Lose`] has discarded, unless the replica was lost already.
    pub(super) before_loss: Option<History>,
}

impl Lending {
    /// Whether the file counts. That of a lost replica does only where the in-sync set has no other to compare it with.
    pub(super) fn is_trusted(&self, me: NodeId) -> bool {
        let entry = self.copy.registered().in_sync.as_ref();
        !self.copy.is_lost() || entry.is_some_and(|entry| entry.members.iter().eq([&me]))
    }

    /// An empty change under the primary's token, if its last change has none: the first state, or one that was found in the
    /// file. Histories cannot identify such a change, so a replica that stood there would later be taken for diverged.
    fn stamp(&self) -> Option<Command> {
        let Stand { token, position: Position { txid, checksum } } = self.copy.stand();
        let is_due = self.copy.writes_under().is_some() && token == 0 && txid > 0;
        let position = Position { txid: txid + 1, checksum };
        is_due.then(|| Command::Changed { position, body: Bytes::new() })
    }
}

/// What is asked of it.
#[derive(Debug)]
pub(super) enum Order {
    Copy(Command),
    /// A program gets the file, if it may write under this token.
    Lend(u64),
    /// No program has it, and all that one left is known.
    Back,
    /// The file is gone or has other contents. No change is accepted until the replica is opened again.
    Lose,
}

impl Machine for Lending {
    type Message = Message;
    type Record = Record;
    type Command = Order;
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
            } if self.lent => Input::Message { from, message: Message::Seal { token } },
            Input::Message { from, message } => Input::Message { from, message },
            Input::Command(Order::Copy(command)) => Input::Command(command),
            Input::Command(Order::Lend(token)) => {
                self.lent |= self.copy.writes_under() == Some(token);
                return;
            }
            Input::Command(Order::Lose) => {
                self.before_loss = (!self.copy.is_lost()).then(|| self.copy.history().clone());
                self.lent = true;
                Input::Command(Command::Lost)
            }
            Input::Command(Order::Back) => {
                self.lent = false;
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

/// Keeps events in their order. The stamp's `Durable` must not overtake the `Ready` of the same step, which would take it back.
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

/// Postcard, for all of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopyCodec;

impl Codec<Lending> for CopyCodec {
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

/// What became of a wish to lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lead {
    /// The program may start.
    Ready,
    Cannot(Why),
    /// Another leads, or will.
    Deposed,
}

/// What the machine has said last of each thing. It asks for one of a kind at a time, and what is newer replaces what is
/// older.
#[derive(Clone, Debug, Default)]
pub(super) struct Told {
    pub(super) lead: Option<Lead>,
    /// The program may hear of commits up to this change.
    pub(super) durable: u64,
    /// So many copies there are, and so many there must be, for commits to go on.
    pub(super) short: Option<(usize, usize)>,
    /// What is to be written, and how often something was.
    pub(super) write: Option<(u64, InSync)>,
    pub(super) writes: u64,
    pub(super) fetch: Option<(u64, NodeId)>,
    /// What is to be applied comes faster than the disk takes it.
    pub(super) overrun: bool,
}

/// The edge of a copy.
#[derive(Debug)]
pub(super) struct CopyEdge {
    pub(super) told: watch::Sender<Told>,
    /// Who has copies as well: nobody else may have a link.
    pub(super) peers: BTreeSet<NodeId>,
    jobs: Sender<Job>,
    pub(super) waiting: Arc<AtomicUsize>,
    /// The file has all records before this one.
    applied: u64,
    /// Records that are still in the log, and the last that makes those before it unnecessary.
    logged: VecDeque<u64>,
    whole_at: u64,
    /// The position of the next record.
    pub(super) next: u64,
    /// Whether the log is being read.
    restoring: bool,
    /// The checksums of the database after the last changes. A program that dies may take the last one back, which was
    /// acknowledged to nobody then.
    pub(super) known: VecDeque<u64>,
}

/// So many.
const KNOWN: usize = 2;

impl CopyEdge {
    pub(super) fn new(jobs: Sender<Job>, applied: u64) -> CopyEdge {
        CopyEdge {
            told: watch::Sender::default(),
            peers: BTreeSet::new(),
            jobs,
            waiting: Arc::default(),
            applied,
            logged: VecDeque::new(),
            whole_at: 0,
            next: 0,
            restoring: true,
            known: VecDeque::new(),
        }
    }

    pub(super) fn leads_to(&mut self, Position { txid, checksum }: Position) {
        if txid > 0 && self.known.back() != Some(&checksum) {
            self.known.push_back(checksum);
            if self.known.len() > KNOWN {
                self.known.pop_front();
            }
        }
    }

    /// The file has all records before `applied`, durably: those go that nothing else needs.
    pub(super) fn settled(&mut self, applied: u64, actions: &mut Actions<'_, Lending>) {
        let before = applied.min(self.whole_at);
        while let Some(position) = self.logged.pop_front_if(|position| *position < before) {
            actions.forget(position);
        }
    }
}

impl Edge for CopyEdge {
    type Machine = Lending;

    fn event(&mut self, event: Event, _: &mut Actions<'_, Lending>) {
        self.told.send_modify(|told| match event {
            Event::Write { revision, in_sync } => {
                (told.write, told.writes) = (Some((revision, in_sync)), told.writes + 1);
            }
            Event::Fetch { ticket, from } => told.fetch = Some((ticket, from)),
            Event::Ready(Stand { position, .. }) => {
                (told.lead, told.durable, told.short) = (Some(Lead::Ready), position.txid, None);
            }
            Event::CannotLead { why, .. } => told.lead = Some(Lead::Cannot(why)),
            Event::Durable(txid) => (told.durable, told.short) = (txid, None),
            Event::Deposed(token) => {
                info!(token, "another node goes on with the database");
                told.lead = Some(Lead::Deposed);
            }
            Event::Short { have, want } => {
                told.short = Some((have, want));
            }
            Event::Replaced { from, to, aside } => {
                let (from, to) = (from.position.txid, to.position.txid);
                info!(from, to, aside, "the copy of the database is replaced by what others have");
            }
        });
    }

    fn turned(&mut self, _: &mut Actions<'_, Lending>) {
        self.restoring = false;
    }

    fn admits(&mut self, peer: NodeId) -> bool {
        self.peers.contains(&peer)
    }

    fn record(&mut self, _: Lane, position: u64, record: &Record) {
        self.logged.push_back(position);
        self.next = position + 1;
        let bytes = match record {
            Record::Kept(kept) => {
                self.leads_to(kept.history.stand().position);
                self.whole_at = position;
                return;
            }
            Record::Promised(_) | Record::Lost => return,
            Record::Change(change) | Record::Replaced { change, .. } => {
                self.leads_to(change.stand.position);
                change.body.len()
            }
        };
        if position < self.applied {
            return;
        }
        let waiting = self.waiting.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if waiting > MAX_WAITING_BYTES && !self.restoring {
            self.told.send_modify(|told| told.overrun = true);
            return;
        }
        // Who applies them may have failed: that is heard of otherwise.
        let (record, redo) = (Box::new(record.clone()), self.restoring);
        let _ = self.jobs.send(Job::Record { position, record, redo });
    }
}

/// The machine as the registry knows it.
pub(super) fn registered(revision: u64, in_sync: Option<InSync>) -> Order {
    Order::Copy(Command::Registered(Registered { revision, in_sync }))
}

//! A cluster node of an old or a new version, behind a handshake that advertises its feature level.

use std::collections::BTreeSet;
use std::convert::identity;

use quorate_core::cluster::{self, Cluster, Command, Config, Event, Record};
use quorate_core::log::{self, Payload};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Effect, Effects, Input, Machine, NodeId, Through, Time, earliest};
use quorate_core::registry::Level;

/// An unanswered handshake is repeated after this many milliseconds.
const HANDSHAKE_RETRY_MS: u64 = 200;

/// A message between processes.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Message {
    Handshake { level: u8, reply: bool },
    Cluster(cluster::Message),
}

/// One run of a binary.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(super) cluster: Cluster,
    pub(super) proposed_a_level: bool,
    /// The first rule that the cluster machine has broken.
    pub(super) violation: Option<&'static str>,
    /// Links whose handshake is incomplete, and when it is repeated.
    opening: BTreeSet<NodeId>,
    retry_at: Option<Time>,
    /// Open links, and the level that each peer advertised.
    open: SortedMap<NodeId, u8>,
}

impl Process {
    pub(super) fn new(config: Config, level: Level) -> Process {
        Process {
            cluster: Cluster::new(config).supporting(level),
            proposed_a_level: false,
            violation: None,
            opening: BTreeSet::new(),
            retry_at: None,
            open: SortedMap::new(),
        }
    }

    fn handshake(&self, reply: bool) -> Message {
        Message::Handshake { level: self.cluster.levels().supported, reply }
    }

    fn require(&mut self, holds: bool, otherwise: &'static str) {
        self.violation = self.violation.or((!holds).then_some(otherwise));
    }

    /// Gives the cluster machine an input, and checks what it does against the handshakes.
    fn feed(&mut self, cx: Cx, input: Input<Cluster>, fx: &mut dyn Effects<Process>) {
        let (level, members) =
            (self.cluster.levels().cluster, self.cluster.log().members().clone());
        let mut effects: Vec<Effect<Cluster>> = Vec::new();
        self.cluster.handle(cx, input, &mut effects);
        let mut fx: Through<'_, Process, Cluster> =
            Through { fx, message: Message::Cluster, record: identity, event: identity };
        let mut appended = Vec::new();
        for effect in effects {
            if let Effect::Persist(Record::Log(log::Record::Entries { entries, .. })) = &effect {
                appended.extend_from_slice(entries);
            }
            effect.apply(&mut fx);
        }
        let promised = self.cluster.log().promised();
        let is_new = |node: NodeId| node == cx.me || self.open.get(&node) > Some(&1);
        let mut all_support = true;
        for entry in appended.iter().filter(|it| it.ballot == promised && promised.node == cx.me) {
            match &entry.payload {
                Payload::Level(_) => {
                    self.proposed_a_level = true;
                    all_support &= self.cluster.log().members().all().all(is_new);
                }
                Payload::Members(next) if level > 1 => {
                    all_support &= next.all().filter(|node| !members.has(node)).all(is_new);
                }
                Payload::Members(_) | Payload::Noop | Payload::Data(_) | Payload::Blank => {}
            }
        }
        self.require(all_support, "every member must advertise a feature level before it is raised or the member is added, but one has not");
    }
}

impl Machine for Process {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        self.cluster.restore(record);
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        match input {
            Input::Start => self.feed(cx, Input::Start, fx),
            Input::Command(command) => self.feed(cx, Input::Command(command), fx),
            Input::Link { peer, up } => {
                self.opening.remove(&peer);
                if self.open.remove(&peer).is_some() {
                    self.feed(cx, Input::Link { peer, up: false }, fx);
                }
                if up {
                    self.opening.insert(peer);
                    self.retry_at.get_or_insert(cx.now.after_ms(HANDSHAKE_RETRY_MS));
                    fx.send_now(peer, self.handshake(true));
                }
            }
            Input::Message { from: peer, message: Message::Handshake { level, reply } } => {
                if reply {
                    fx.send_now(peer, self.handshake(false));
                }
                if self.opening.remove(&peer) {
                    self.open.insert(peer, level);
                    self.feed(cx, Input::Command(Command::PeerLevel { peer, level }), fx);
                    self.feed(cx, Input::Link { peer, up: true }, fx);
                }
            }
            Input::Message { from, message: Message::Cluster(message) } => {
                if from == cx.me || self.open.contains_key(&from) {
                    self.feed(cx, Input::Message { from, message }, fx);
                }
            }
            Input::Tick => {
                if self.retry_at.take_if(|at| *at <= cx.now).is_some() {
                    for peer in &self.opening {
                        fx.send_now(*peer, self.handshake(true));
                        self.retry_at = Some(cx.now.after_ms(HANDSHAKE_RETRY_MS));
                    }
                }
                self.feed(cx, Input::Tick, fx);
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        earliest(self.cluster.deadline(), self.retry_at)
    }

    fn check(&self) {
        self.cluster.check();
    }
}

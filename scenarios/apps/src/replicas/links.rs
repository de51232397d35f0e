//! The replication protocol alone, on links with exact delays and without disks, so that each wait and each
//! message has a known cause.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::machine::{Cx, Effect, Input, Machine, NodeId, Time, WallTime};
use quorate_core::replication::{
    CHANGE_BYTES, Change, ChangeId, Command, Config, Event, MESSAGE_BYTES, Message, Position,
    Record, Registered, Replication,
};

use super::world::id;

/// Duration of a comparison of pages, in microseconds.
pub(super) const FETCH_US: u64 = 30_000;
/// A snapshot follows at most this many records.
const MAX_RECORDS: u64 = 1_000;

#[derive(Clone)]
pub(super) struct Replica {
    pub(super) machine: Replication,
    /// The delay of its links. A link has the longer delay of its two ends.
    pub(super) delay_us: u64,
    /// Whether its messages are dropped, in both directions.
    pub(super) is_mute: bool,
    records: u64,
}

/// A message without its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    Append { changes: u64, bytes: u64 },
    Seal,
    Fetch,
}

pub(super) struct Links {
    pub(super) replicas: Vec<Replica>,
    pub(super) now: Time,
    pub(super) registry: Registered,
    pub(super) registry_us: u64,
    /// How many of the next writes to the registry, and of the next comparisons of pages, fail.
    pub(super) lost_writes: u64,
    pub(super) failed_fetches: u64,
    /// The events and the leaders' messages since these were last cleared. A message has its recipient.
    pub(super) events: Vec<(Time, usize, Event)>,
    pub(super) sent: Vec<(Time, usize, Sent)>,
    pending: BTreeMap<(Time, u64), (usize, Pending)>,
    serial: u64,
}

enum Pending {
    Message(usize, Message),
    Event(Event),
}

impl Links {
    pub(super) fn new(count: usize, config: Config, delay_us: u64) -> Links {
        let replica =
            |_| Replica { machine: Replication::new(config), delay_us, is_mute: false, records: 0 };
        let mut links = Links {
            replicas: (0..count).map(replica).collect(),
            now: Time::ZERO,
            registry: Registered::default(),
            registry_us: 2 * delay_us,
            lost_writes: 0,
            failed_fetches: 0,
            events: Vec::new(),
            sent: Vec::new(),
            pending: BTreeMap::new(),
            serial: 0,
        };
        (0..count).for_each(|node| links.connect(node, true));
        links
    }

    pub(super) fn machine(&self, node: usize) -> &Replication {
        &self.replicas[node].machine
    }

    pub(super) fn members(&self) -> BTreeSet<usize> {
        let members = self.registry.in_sync.iter().flat_map(|set| &set.members);
        members.map(|member| usize::from(member.0[0])).collect()
    }

    pub(super) fn connect(&mut self, node: usize, up: bool) {
        self.replicas[node].is_mute = !up;
        for other in (0..self.replicas.len()).filter(|other| *other != node) {
            let up = up && !self.replicas[other].is_mute;
            self.step(node, Input::Link { peer: id(other), up });
            self.step(other, Input::Link { peer: id(node), up });
        }
    }

    pub(super) fn command(&mut self, node: usize, command: Command) {
        self.step(node, Input::Command(command));
    }

    /// Makes a change, and returns its number.
    pub(super) fn change(&mut self, node: usize, body: Bytes) -> u64 {
        self.serial += 1;
        let txid = self.machine(node).stand().position.txid + 1;
        let position = Position { txid, checksum: self.serial };
        self.command(node, Command::Changed { position, body });
        txid
    }

    fn schedule(&mut self, after_us: u64, node: usize, pending: Pending) {
        self.serial += 1;
        self.pending.insert((self.now.after_us(after_us), self.serial), (node, pending));
    }

    pub(super) fn step(&mut self, node: usize, input: Input<Replication>) {
        let cx = Cx { me: id(node), now: self.now, wall: WallTime::ZERO, entropy: 0 };
        let mut effects: Vec<Effect<Replication>> = Vec::new();
        let replica = &mut self.replicas[node];
        replica.machine.handle(cx, input, &mut effects);
        replica.machine.check();
        for effect in effects {
            match effect {
                Effect::Persist(record) => self.on_record(node, &record),
                Effect::Send { to, message, .. } => self.send(node, to, message),
                Effect::Emit { event, .. } => self.on_event(node, event),
                _ => unreachable!("there are no other effects"),
            }
        }
    }

    fn on_record(&mut self, node: usize, record: &Record) {
        let replica = &mut self.replicas[node];
        if let Record::Kept(_) = record {
            let is_due = replica.records == MAX_RECORDS || replica.machine.is_lost();
            let has_recovered = replica.machine.is_leading() && replica.records < 5;
            assert!(is_due || has_recovered, "a snapshot must be written only when it is due");
            replica.records = 0;
        } else if *record != Record::Lost {
            replica.records += 1;
            assert!(
                replica.records <= MAX_RECORDS,
                "a log must get snapshots, or it grows forever"
            );
        }
    }

    fn send(&mut self, from: usize, to: NodeId, message: Message) {
        let to = usize::from(to.0[0]);
        let sent = match &message {
            Message::Append { changes, .. } => {
                let bytes: usize = changes.iter().map(|it| it.body.len()).sum();
                let limit = if changes.len() == 1 { CHANGE_BYTES } else { MESSAGE_BYTES };
                assert!(bytes <= limit, "a message must not exceed its limit: {bytes} bytes");
                Some(Sent::Append { changes: changes.len() as u64, bytes: bytes as u64 })
            }
            Message::Seal { .. } => Some(Sent::Seal),
            Message::Fetch { .. } => Some(Sent::Fetch),
            Message::Stands { stand, .. } => {
                let is_honest = !self.machine(from).is_lost() || *stand == ChangeId::default();
                assert!(is_honest, "a lost replica must report itself as empty");
                None
            }
        };
        self.sent.extend(sent.map(|sent| (self.now, to, sent)));
        if let (sender, Some(receiver)) = (&self.replicas[from], self.replicas.get(to))
            && !sender.is_mute
            && !receiver.is_mute
        {
            let delay_us = sender.delay_us.max(receiver.delay_us);
            self.schedule(delay_us, to, Pending::Message(from, message));
        }
    }

    fn on_event(&mut self, node: usize, event: Event) {
        self.events.push((self.now, node, event.clone()));
        match event {
            Event::Write { .. } if self.lost_writes > 0 => self.lost_writes -= 1,
            Event::Write { .. } => self.schedule(self.registry_us, node, Pending::Event(event)),
            Event::Fetch { .. } => self.schedule(FETCH_US, node, Pending::Event(event)),
            _ => {}
        }
    }

    fn complete(&mut self, node: usize, event: Event) {
        match event {
            Event::Write { revision, in_sync } => {
                if revision == self.registry.revision {
                    self.registry = Registered {
                        revision: revision + 1,
                        in_sync: Some(in_sync),
                        max_copies: None,
                    };
                }
                for node in 0..self.replicas.len() {
                    self.command(node, Command::Registered(self.registry.clone()));
                }
            }
            Event::Fetch { ticket, from } => {
                let history = self.machine(usize::from(from.0[0])).history().clone();
                let change = Change { stand: history.stand(), body: Bytes::new() };
                let found = (self.failed_fetches == 0).then_some((change, history));
                self.failed_fetches = self.failed_fetches.saturating_sub(1);
                self.command(node, Command::Fetched { ticket, found });
            }
            _ => {}
        }
    }

    /// Runs for this many microseconds, or until the condition holds. Returns how long that took.
    pub(super) fn run_until(
        &mut self,
        limit_us: u64,
        condition: impl Fn(&Links) -> bool,
    ) -> Option<u64> {
        let start = self.now;
        let end = start.after_us(limit_us);
        for _ in 0..1_000_000 {
            if condition(self) {
                return Some(self.now.since_us(start));
            }
            let deadline = |node| Some((self.machine(node).deadline()?, node));
            let tick = (0..self.replicas.len()).filter_map(deadline).min().filter(|it| it.0 <= end);
            let until = tick.map_or(end, |(at, _)| at);
            if let Some(entry) = self.pending.first_entry().filter(|it| it.key().0 <= until) {
                self.now = entry.key().0;
                match entry.remove() {
                    (node, Pending::Event(event)) => self.complete(node, event),
                    (node, Pending::Message(from, message)) => {
                        self.step(node, Input::Message { from: id(from), message });
                    }
                }
                continue;
            }
            self.now = self.now.max(until);
            self.step(tick?.1, Input::Tick);
        }
        panic!("the replicas must come to rest");
    }

    pub(super) fn wait_us(&mut self, us: u64) {
        self.run_until(us, |_| false);
    }

    pub(super) fn count(&self, is_wanted: impl Fn(&Event) -> bool) -> usize {
        self.events.iter().filter(|(.., event)| is_wanted(event)).count()
    }

    /// Returns the messages to a node.
    pub(super) fn sent_to(&self, node: usize) -> impl Iterator<Item = (Time, Sent)> {
        self.sent.iter().filter(move |it| it.1 == node).map(|it| (it.0, it.2))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.replicas.iter().all(|it| it.machine.waits_for().is_none())
    }
}

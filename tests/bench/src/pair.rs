//! Two in-memory nodes connected by a lossless link: a minimal host for [`Node`].
//!
//! Messages are encoded and decoded as on a socket, so their size and encoding cost are measured.
//! Sizes include the frame header but not TLS. Records are durable immediately, and bodies are
//! stored in a vector. Time is simulated, and a message takes [`ONE_WAY_MS`]. A message's *flight*
//! number is one more than that of the message that caused it, so the last useful flight gives the
//! number of round trips.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_core::entry::Entry;
use quorate_core::identity::{Identity, verify};
use quorate_core::machine::{Cx, Input, Machine, NodeId, Recorded, Time};
use quorate_core::node::{
    Body, Command, Config, Contact, Event, Message, Node, Notice, Record, StoreRecord,
};
use quorate_core::store::{Founding, Store};

use crate::workload::WALL;

/// One-way latency in simulated milliseconds.
pub const ONE_WAY_MS: u64 = 10;
/// Framing overhead per message, in bytes.
pub const FRAME_HEADER_BYTES: usize = 4;

/// Traffic counters for both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes of reconciliation messages and acknowledgements.
    pub metadata_bytes: usize,
    /// Bytes of messages that carry entries.
    pub page_bytes: usize,
    /// Total number of counted messages.
    pub messages: usize,
    /// Number of flights until the last entry was applied, or until the nodes were found to be in
    /// sync.
    pub flights: u32,
}

/// Two nodes and the link between them.
#[derive(Debug)]
pub struct Pair {
    hosts: [Host; 2],
    /// Messages in flight, by arrival time and send order: recipient, flight number and bytes.
    under_way: BTreeMap<(Time, u64), (usize, u32, Bytes)>,
    sent: u64,
    now: Time,
    /// Traffic since the nodes were connected, excluding handshakes and failure detection.
    pub traffic: Traffic,
}

#[derive(Debug)]
struct Host {
    node: Node,
    bodies: Vec<Option<Bytes>>,
    entropy: u64,
}

impl Host {
    /// Creates a node that has restored `entries`, as after a restart.
    fn new(identity: &Identity, founding: Founding, trusts: NodeId, entries: &[Entry]) -> Host {
        let config = Config { identity: identity.clone(), verify, address: None, suspect: false };
        let mut node = Node::new(config);
        let contacts = vec![Contact { node: trusts, address: String::new() }];
        let founding = Body::Founding { founding, contacts };
        let entries = entries.iter().map(|entry| Body::Entry(entry.bytes().clone()));
        let mut bodies = Vec::new();
        for (position, body) in (0..).zip([founding].into_iter().chain(entries)) {
            let record = Record::Store(StoreRecord { position, wall: WALL, body });
            bodies.push(record.entry());
            node.restore(record);
        }
        let entropy = u64::from_le_bytes(*identity.id().0.first_chunk().expect("32 bytes"));
        Host { node, bodies, entropy }
    }
}

impl Pair {
    /// Creates two unconnected members of a store, each with its own `entries`.
    #[must_use]
    pub fn new(founding: Founding, identities: [&Identity; 2], entries: [&[Entry]; 2]) -> Pair {
        let [one, other] = identities;
        let hosts = [
            Host::new(one, founding, other.id(), entries[0]),
            Host::new(other, founding, one.id(), entries[1]),
        ];
        let under_way = BTreeMap::new();
        let traffic = Traffic::default();
        let mut pair = Pair { hosts, under_way, sent: 0, now: Time::ZERO, traffic };
        (0..2).for_each(|at| pair.step(at, Input::Start, 0));
        pair
    }

    /// Returns the store of node `at`.
    #[must_use]
    pub fn store(&self, at: usize) -> &Store {
        self.hosts[at].node.store().expect("both belong to a store")
    }

    /// Connects the nodes and runs the handshake and the startup check, in which each node asks
    /// whether its peer has newer entries of its own chain. Then resets the traffic counters.
    pub fn join(&mut self) {
        for at in 0..2 {
            let peer = self.hosts[1 - at].node.id();
            self.step(at, Input::Link { peer, up: true }, 0);
        }
        self.run(10 * ONE_WAY_MS);
        assert!(self.traffic.messages <= 4, "two questions and two answers, and no sync yet");
        assert_eq!(self.traffic.page_bytes, 0, "no entry has gone over");
        self.traffic = Traffic::default();
    }

    /// Starts a sync on node `initiator` and simulates `ms` milliseconds.
    pub fn sync(&mut self, initiator: usize, ms: u64) {
        self.step(initiator, Input::Command(Command::Sync(None)), 0);
        self.run(ms);
    }

    fn run(&mut self, ms: u64) {
        let end = self.now.after_ms(ms);
        loop {
            let arrival = self.under_way.keys().next().copied();
            let timer = (0..2).filter_map(|at| Some((self.hosts[at].node.deadline()?, at))).min();
            match (arrival, timer) {
                (Some((at, number)), timer)
                    if at <= end && timer.is_none_or(|(due, _)| at <= due) =>
                {
                    self.now = self.now.max(at);
                    let message = self.under_way.remove(&(at, number));
                    let (to, flight, bytes) = message.expect("it was just seen");
                    let message: Message = postcard::from_bytes(&bytes).expect("it was encoded");
                    let from = self.hosts[1 - to].node.id();
                    self.step(to, Input::Message { from, message }, flight);
                }
                (_, Some((due, at))) if due <= end => {
                    self.now = self.now.max(due);
                    self.step(at, Input::Tick, 0);
                }
                _ => break,
            }
        }
        self.now = end;
    }

    /// Handles one input and the local inputs that it triggers. `flight` is the flight number of
    /// the incoming message.
    fn step(&mut self, at: usize, input: Input<Node>, flight: u32) {
        let host = &mut self.hosts[at];
        let applied = host.node.store().map_or(0, Store::applied);
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            host.entropy = host.entropy.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let cx = Cx { me: host.node.id(), now: self.now, wall: WALL, entropy: host.entropy };
            let out = Recorded::step(&mut host.node, cx, input);
            for record in out.records {
                let Record::Store(record) = record else { continue };
                assert_eq!(record.position, host.bodies.len() as u64, "records come in order");
                host.bodies.push(record.entry());
            }
            for event in out.events {
                match event {
                    Event::Read { ticket, positions } => {
                        let bodies = positions.iter().map(|at| host.bodies[*at as usize].clone());
                        let bodies = bodies.collect();
                        inputs.push_back(Input::Command(Command::Bodies { ticket, bodies }));
                    }
                    Event::Notice(Notice::InSync(_)) if self.traffic.page_bytes == 0 => {
                        self.traffic.flights = flight;
                    }
                    _ => {}
                }
            }
            for (_, message) in out.sent {
                let bytes: Bytes = postcard::to_vec(&message).expect("it encodes").into();
                self.traffic.count(&message, FRAME_HEADER_BYTES + bytes.len());
                let due = self.now.after_ms(ONE_WAY_MS);
                self.under_way.insert((due, self.sent), (1 - at, flight + 1, bytes));
                self.sent += 1;
            }
        }
        if host.node.store().map_or(0, Store::applied) > applied {
            self.traffic.flights = self.traffic.flights.max(flight);
        }
    }
}

impl Traffic {
    fn count(&mut self, message: &Message, bytes: usize) {
        match message {
            Message::Handshake(_)
            | Message::Detector(_)
            | Message::Contacts(_)
            | Message::Full(_)
            | Message::Overlay(_)
            | Message::Cluster(_) => return,
            Message::Transfer(quorate_core::transfer::Message::Page { .. }) | Message::News(_) => {
                self.page_bytes += bytes;
            }
            Message::Transfer(_)
            | Message::Sync(_)
            | Message::Gap(_)
            | Message::Word(_)
            | Message::Tree(_)
            | Message::Seek { .. }
            | Message::Expel(_)
            | Message::Expelled(_)
            | Message::Content(_)
            | Message::Providers(_)
            | Message::Hunt(_)
            | Message::Checkpoint(_)
            | Message::Proof(_) => self.metadata_bytes += bytes,
        }
        self.messages += 1;
    }
}

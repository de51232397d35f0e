//! A minimal host for a node state machine, with a reliable in-memory disk and a manual clock.

use std::collections::BTreeMap;

use quorate_core::cluster;
use quorate_core::identity::{Identity, verify};
use quorate_core::machine::{Cx, Input, Machine, Recorded, Time, WallTime};
use quorate_core::node::{Command, Config, Event, Node, Record};

/// The wall clock at time zero, in milliseconds.
pub const START_MS: u64 = 1_800_000_000_000;

/// A node state machine and its disk.
#[derive(Clone, Debug)]
pub struct Host {
    /// The state machine.
    pub node: Node,
    /// The durable store records, by position.
    pub log: BTreeMap<u64, Record>,
    /// The cluster's journal records, which are never read back.
    pub journal: Vec<cluster::Record>,
    /// The host's monotonic time.
    pub now: Time,
    config: Config,
    steps: u64,
}

impl Host {
    /// Creates a node whose key is derived from `seed`, without starting it.
    #[must_use]
    pub fn new(seed: u8) -> Host {
        let identity = Identity::from_seed([seed; 32]);
        let config = Config { identity, verify, address: Some("node:4470".into()), suspect: false };
        let node = Node::new(config.clone());
        let (log, journal) = (BTreeMap::new(), Vec::new());
        Host { node, log, journal, now: Time::ZERO, config, steps: 0 }
    }

    /// Handles one input and the reads that it requests. After each step, checks the node's
    /// invariants and that a tick advances the deadline. Returns the messages, and the events
    /// that the host does not handle itself.
    pub fn step(&mut self, input: Input<Node>) -> Recorded<Node> {
        let mut all = Recorded::<Node>::default();
        let mut inputs = vec![input];
        while let Some(input) = inputs.pop() {
            self.steps += 1;
            let wall = WallTime(START_MS + self.now.0 / 1_000);
            let cx = Cx { me: self.node.id(), now: self.now, wall, entropy: self.steps };
            let is_tick = matches!(input, Input::Tick);
            let mut out = Recorded::step(&mut self.node, cx, input);
            self.node.check();
            assert!(
                !is_tick || self.node.deadline().is_none_or(|at| at > self.now),
                "a stuck timer"
            );
            for record in out.records {
                match record {
                    Record::Store(ref store) => drop(self.log.insert(store.position, record)),
                    Record::Cluster(record) => self.journal.push(record),
                }
            }
            all.sent.append(&mut out.sent);
            for event in out.events {
                match event {
                    Event::Read { ticket, positions } => {
                        let body = |position: &u64| self.log.get(position).and_then(Record::entry);
                        let bodies = positions.iter().map(body).collect();
                        inputs.push(Input::Command(Command::Bodies { ticket, bodies }));
                    }
                    Event::Forget(position) => drop(self.log.remove(&position)),
                    Event::Replace(record) => {
                        self.log.insert(record.position, Record::Store(record));
                    }
                    Event::Cluster(cluster::Event::Encode { ticket, state }) => {
                        let encoded = cluster::Command::Encoded { ticket, data: state.encode() };
                        inputs.push(Input::Command(Command::Cluster(encoded)));
                    }
                    event => all.events.push(event),
                }
            }
        }
        all
    }

    /// Advances the clock by `ms` milliseconds, firing timers as they become due.
    pub fn wait_ms(&mut self, ms: u64) -> Recorded<Node> {
        let until = self.now.after_ms(ms);
        let mut all = Recorded::<Node>::default();
        while let Some(due) = self.node.deadline().filter(|due| *due <= until) {
            self.now = self.now.max(due);
            let out = self.step(Input::Tick);
            all.sent.extend(out.sent);
            all.events.extend(out.events);
        }
        self.now = until;
        all
    }

    /// Discards the in-memory state and restarts the node from its disk.
    pub fn restart(&mut self) -> Recorded<Node> {
        self.node = self.restored();
        self.step(Input::Start)
    }

    /// Returns a new state machine restored from the disk.
    #[must_use]
    pub fn restored(&self) -> Node {
        let mut node = Node::new(self.config.clone());
        self.log.values().cloned().for_each(|record| node.restore(record));
        node
    }
}

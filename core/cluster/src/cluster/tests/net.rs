//! Test harness: a few cluster nodes, a network that can be partitioned, and disks with immediate
//! durability.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{Recorded, WallTime};

use super::super::*;
use super::put;
use crate::registry::{self, Query, Reply};

pub(super) const LATENCY_US: u64 = 2_000;

pub(super) fn id(n: usize) -> NodeId {
    NodeId([n as u8 + 1; 32])
}

pub(super) fn b(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

/// A node and its disk.
pub(super) struct Host {
    pub(super) cluster: Cluster,
    pub(super) records: Vec<Record>,
    /// Index of the first record that is still needed.
    pub(super) begins: usize,
    pub(super) up: bool,
    pub(super) answers: SortedMap<u64, Result<Reply, Error>>,
    pub(super) watch_updates: SortedMap<u64, Vec<WatchUpdate>>,
    pub(super) events: Vec<Event>,
}

/// Nodes on a network that can be partitioned. Persisted records are durable immediately.
pub(super) struct Net {
    pub(super) hosts: Vec<Host>,
    pub(super) config: Config,
    pub(super) cut: SortedSet<(usize, usize)>,
    pub(super) in_flight: SortedMap<(Time, u64), (usize, usize, Message)>,
    /// Total number of entries sent in appends.
    pub(super) appended: usize,
    /// Total number of snapshot chunks sent.
    pub(super) chunks: usize,
    pub(super) now: Time,
    pub(super) steps: u64,
    pub(super) tickets: u64,
    /// If set, encoded snapshots are collected here instead of being returned at once, to simulate
    /// slow hosts.
    pub(super) encoded: Option<Vec<(usize, u64, Bytes)>>,
    pub(super) deadlines: SortedMap<(usize, u64), Time>,
}

impl Net {
    pub(super) fn new(nodes: usize, config: Config) -> Net {
        let host = |_| Host {
            cluster: Cluster::new(config).rising_on_request(),
            records: Vec::new(),
            begins: 0,
            up: true,
            answers: SortedMap::new(),
            watch_updates: SortedMap::new(),
            events: Vec::new(),
        };
        let mut net = Net {
            hosts: (0..nodes).map(host).collect(),
            config,
            cut: SortedSet::new(),
            in_flight: SortedMap::new(),
            appended: 0,
            chunks: 0,
            now: Time::ZERO,
            steps: 0,
            tickets: 0,
            encoded: None,
            deadlines: SortedMap::new(),
        };
        for n in 0..nodes {
            net.step(n, Input::Start);
            for peer in (0..nodes).filter(|peer| *peer != n) {
                net.step(n, Input::Link { peer: id(peer), up: true });
            }
        }
        net
    }

    /// Creates a cluster of `nodes` voters with an elected leader.
    pub(super) fn cluster(nodes: usize) -> Net {
        let mut net = Net::new(nodes, Config::default());
        net.create_cluster(nodes);
        net
    }

    pub(super) fn create_cluster(&mut self, nodes: usize) {
        self.step(0, Input::Command(Command::Init { ticket: 0 }));
        self.run_ms(1_000);
        for n in 1..nodes {
            let add = Request::Add { node: id(n), seat: MemberRole::Voter };
            assert!(self.ask(0, 5_000, add).is_ok());
            assert_eq!(self.hosts[0].cluster.log().members().voters.len(), n + 1);
        }
        self.run_ms(1_000);
        assert_eq!(self.hosts[0].cluster.log().members().voters.len(), nodes);
    }

    pub(super) fn step(&mut self, n: usize, input: Input<Cluster>) {
        self.steps += 1;
        let cx = Cx { me: id(n), now: self.now, wall: WallTime::ZERO, entropy: self.steps };
        let (host, tick) = (&mut self.hosts[n], matches!(input, Input::Tick));
        let out = Recorded::step(&mut host.cluster, cx, input);
        host.cluster.check();
        let due = host.cluster.deadline();
        assert!(
            !tick || due.is_none_or(|at| at > self.now),
            "the deadline did not advance after a tick: {due:?}"
        );
        host.records.extend(out.records);
        let mut encoded = Vec::new();
        for event in out.events {
            match &event {
                Event::Encode { ticket, state } => encoded.push((*ticket, state.encode())),
                Event::Answer { ticket, result } => {
                    let twice = host.answers.insert(*ticket, result.clone());
                    assert_eq!(twice, None, "answered twice");
                    let deadline = self.deadlines.remove(&(n, *ticket));
                    assert!(deadline.is_none_or(|at| at >= self.now), "answered too late");
                }
                Event::Watched { watch, update } => {
                    host.watch_updates.entry(*watch).or_default().push(update.clone());
                }
                Event::Covered => {
                    let begins = host.records.iter().rposition(Record::begins);
                    host.begins = begins.expect("a record can start the journal");
                }
                _ => {}
            }
            host.events.push(event);
        }
        for (to, message) in out.sent {
            let to = (0..self.hosts.len())
                .find(|node| id(*node) == to)
                .expect("the recipient is a known node");
            if !self.cut.contains(&(n, to)) {
                self.steps += 1;
                match &message.body {
                    Body::Log(log::Message::Append { entries, .. }) => {
                        self.appended += entries.len();
                    }
                    Body::Log(log::Message::Chunk { .. }) => self.chunks += 1,
                    _ => {}
                }
                let at = self.now.after_us(if to == n { 100 } else { LATENCY_US });
                self.in_flight.insert((at, self.steps), (n, to, message));
            }
        }
        for (ticket, data) in encoded {
            match &mut self.encoded {
                Some(encoded) => encoded.push((n, ticket, data)),
                None => self.step(n, Input::Command(Command::Encoded { ticket, data })),
            }
        }
    }

    pub(super) fn run_ms(&mut self, ms: u64) {
        let until = self.now.after_ms(ms);
        loop {
            let arrival = self.in_flight.first_key_value().map(|((at, _), _)| *at);
            let hosts = self.hosts.iter().enumerate().filter(|(_, host)| host.up);
            let timer = hosts.filter_map(|(n, host)| Some((host.cluster.deadline()?, n))).min();
            match (arrival, timer) {
                (Some(at), _) if at <= until && timer.is_none_or(|(due, _)| at <= due) => {
                    self.now = at;
                    let (_, (from, to, message)) = self.in_flight.pop_first().unwrap();
                    if self.hosts[to].up && !self.cut.contains(&(from, to)) {
                        self.step(to, Input::Message { from: id(from), message });
                    }
                }
                (_, Some((due, n))) if due <= until => {
                    self.now = due;
                    self.step(n, Input::Tick);
                }
                _ => break,
            }
        }
        self.now = until;
    }

    pub(super) fn send(&mut self, n: usize, timeout_ms: u64, request: Request) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        self.deadlines.insert((n, ticket), self.now.after_ms(timeout_ms));
        let client_request = ClientRequest { ticket, timeout_ms, request };
        self.step(n, Input::Command(Command::Ask([client_request].into())));
        ticket
    }

    pub(super) fn ask(
        &mut self,
        n: usize,
        timeout_ms: u64,
        request: Request,
    ) -> Result<Reply, Error> {
        let ticket = self.send(n, timeout_ms, request);
        let until = self.now.after_ms(timeout_ms);
        while !self.hosts[n].answers.contains_key(&ticket) && self.now < until {
            self.run_ms(1);
        }
        self.hosts[n]
            .answers
            .get(&ticket)
            .cloned()
            .expect("every request is answered by its deadline")
    }

    pub(super) fn change(&mut self, n: usize, command: registry::Command) -> Result<Reply, Error> {
        self.ask(n, 5_000, Request::Change(command))
    }

    pub(super) fn put(&mut self, n: usize, key: &'static str) -> Result<Reply, Error> {
        self.change(n, put(key, "v"))
    }

    pub(super) fn get(
        &mut self,
        n: usize,
        key: &'static str,
        read: Read,
    ) -> Result<Option<Bytes>, Error> {
        let query = Query::Get { key: b(key) };
        match self.ask(n, 5_000, Request::Query { query, read })? {
            Reply::Value { item, .. } => Ok(item.map(|item| item.value)),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn lease(&mut self, n: usize, ttl_ms: u64) -> u64 {
        match self.change(n, registry::Command::Grant { ttl_ms, node: id(n) }) {
            Ok(Reply::Granted { lease, .. }) => lease,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn campaign(&mut self, n: usize, lease: u64) -> Result<Reply, Error> {
        let (name, priority, value) = (b("n"), 0, b(""));
        self.change(n, registry::Command::Campaign { name, lease, priority, value })
    }

    pub(super) fn holder(&self, n: usize) -> Option<(NodeId, u64)> {
        match self.hosts[n].cluster.local(&Query::Name { name: b("n") }) {
            Ok(Reply::Name { name, .. }) => name.holder.map(|holder| (holder.node, holder.token)),
            _ => None,
        }
    }

    pub(super) fn leader(&self) -> usize {
        let leads =
            |n: &usize| self.hosts[*n].up && self.hosts[*n].cluster.leads(self.now).is_some();
        (0..self.hosts.len()).find(leads).expect("there is a leader")
    }

    pub(super) fn follower(&self) -> usize {
        (0..self.hosts.len()).find(|n| *n != self.leader()).expect("there is a follower")
    }

    /// Partitions or reconnects two nodes, and notifies both.
    pub(super) fn cut(&mut self, a: usize, b: usize, cut: bool) {
        for (from, to) in [(a, b), (b, a)] {
            let changed =
                if cut { self.cut.insert((from, to)) } else { self.cut.remove(&(from, to)) };
            if changed && self.hosts[from].up {
                self.step(from, Input::Link { peer: id(to), up: !cut });
            }
        }
    }

    pub(super) fn isolate(&mut self, n: usize, cut: bool) {
        (0..self.hosts.len()).filter(|peer| *peer != n).for_each(|peer| self.cut(n, peer, cut));
    }

    pub(super) fn crash(&mut self, n: usize) {
        self.isolate(n, true);
        self.hosts[n].up = false;
        self.deadlines.retain(|(node, _), _| *node != n);
    }

    /// Restarts a node from its journal, truncated as far as allowed.
    pub(super) fn restart(&mut self, n: usize) {
        let host = &mut self.hosts[n];
        host.cluster = Cluster::new(self.config).rising_on_request();
        host.up = true;
        host.records.drain(..core::mem::take(&mut host.begins));
        host.records.iter().for_each(|record| host.cluster.restore(record.clone()));
        self.step(n, Input::Start);
        self.isolate(n, false);
    }

    /// Waits until all nodes have applied the same revision, and asserts that their registries are
    /// equal.
    pub(super) fn assert_equal(&mut self) {
        let until = self.now.after_ms(2_000);
        let revisions = |net: &Net| -> SortedSet<u64> {
            net.hosts.iter().map(|host| host.cluster.registry().revision()).collect()
        };
        while revisions(self).len() > 1 && self.now < until {
            self.run_ms(1);
        }
        let first = self.hosts[0].cluster.registry();
        let same = self.hosts.iter().all(|host| host.cluster.registry() == first);
        assert!(same, "at revisions {:?}", revisions(self));
    }
}

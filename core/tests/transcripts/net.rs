//! A test network that records all traffic, and loses messages only when a test requests it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::checkpoint;
use quorate_core::cluster;
use quorate_core::entry::Entry;
use quorate_core::identity::{Identity, verify};
use quorate_core::invitation::Invitation;
use quorate_core::machine::{Cx, Input, Machine, NodeId, Recorded, Time, WallTime};
use quorate_core::node::{Command, Config, Contact, Event, Message, Node, Notice, Record};
use quorate_core::store::Change;
use quorate_core::ticket::Ticket;

use crate::words::{Formatter, reading};

/// The latency of a message, in microseconds.
const LATENCY_US: u64 = 10_000;

/// The disk latency, in microseconds. A node's message to itself is delayed by this, until its
/// records are durable.
const DISK_US: u64 = 1_000;

/// The wall-clock time at the start, in milliseconds.
const START_MS: u64 = 1_800_000_000_000;

/// Nodes, the links between them, and the transcript.
pub(crate) struct Net {
    pub(crate) words: Formatter,
    nodes: Vec<Host>,
    links: BTreeSet<(usize, usize)>,
    /// The messages in flight, ordered by arrival time and then by sending order.
    in_flight: BTreeMap<(Time, u64), (usize, usize, Message)>,
    sent: u64,
    now: Time,
    steps: u64,
    drop_all: bool,
    /// Whether the store protocols' messages are dropped.
    mute: bool,
    /// Whether the transcript records only cluster traffic, connects and disconnects.
    cluster_only: bool,
    /// The nodes that have signed a checkpoint.
    pub(crate) signers: BTreeSet<NodeId>,
    lines: Vec<String>,
    /// The events that nodes have emitted to their hosts.
    events: Vec<(usize, Event)>,
}

/// A node and its disk.
#[derive(Clone)]
struct Host {
    node: Node,
    config: Config,
    log: BTreeMap<u64, Record>,
    /// The cluster's records.
    journal: Vec<Record>,
    down: bool,
    /// The offset of the node's wall clock, in milliseconds.
    ahead_ms: i64,
}

impl Net {
    /// Creates `count` started nodes, without links or a store.
    pub(crate) fn new(count: usize) -> Net {
        let mut net = Net {
            words: Formatter { names: Vec::new() },
            nodes: Vec::new(),
            links: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            sent: 0,
            now: Time::ZERO,
            steps: 0,
            drop_all: false,
            mute: false,
            cluster_only: false,
            signers: BTreeSet::new(),
            lines: Vec::new(),
            events: Vec::new(),
        };
        (0..count).for_each(|_| net.newcomer());
        net
    }

    /// Adds a started node, without links or a store.
    pub(crate) fn newcomer(&mut self) {
        let n = self.nodes.len();
        let identity = Identity::from_seed([n as u8 + 1; 32]);
        let address = Some(format!("{}.example:4470", ["a", "b", "c", "d"][n]));
        let config = Config { identity, verify, address, suspect: false };
        let (node, log) = (Node::new(config.clone()), BTreeMap::new());
        self.words.names.push(node.id());
        self.nodes.push(Host { node, config, log, journal: Vec::new(), down: false, ahead_ms: 0 });
        self.step(n, Input::Start);
    }

    /// Creates a mesh of `count` nodes, connected in a line and in sync. The setup is not recorded.
    pub(crate) fn mesh(count: usize) -> Net {
        let mut net = Net::new(count);
        net.command(0, Command::Found);
        for n in 1..count {
            net.invite(0, n);
            net.link(n - 1, n);
            // Wait for the new node's write fence to time out, since it is not connected to all
            // members.
            net.run_ms(3_000);
        }
        net.lines.clear();
        net
    }

    /// Makes every node treat the mesh as large, with a sample size of one.
    pub(crate) fn count_as_large(&mut self) {
        self.nodes.iter_mut().for_each(|host| host.node.count_few(1, 1));
    }

    pub(crate) fn node(&self, n: usize) -> &Node {
        &self.nodes[n].node
    }

    /// Returns the transcript recorded since the last call.
    pub(crate) fn transcript(&mut self) -> String {
        self.lines.drain(..).map(|line| line + "\n").collect()
    }

    /// Sets the offset of a node's wall clock, which may be negative.
    pub(crate) fn set_clock(&mut self, n: usize, ahead_ms: i64) {
        self.nodes[n].ahead_ms = ahead_ms;
    }

    /// Returns the events that node `n` has emitted since the last call. Discards the other nodes'
    /// events.
    pub(crate) fn take_events(&mut self, n: usize) -> Vec<Event> {
        let events = std::mem::take(&mut self.events).into_iter();
        events.filter(|(by, _)| *by == n).map(|(_, event)| event).collect()
    }

    /// Adds a line of narration to the transcript.
    pub(crate) fn say(&mut self, line: &str) {
        self.lines.push(format!("\n{line}"));
    }

    /// Records the value that node `n` reads at `key`.
    pub(crate) fn read(&mut self, n: usize, key: &str) {
        let host = &self.nodes[n];
        let entry = |position: u64| {
            let bytes = host.log.get(&position).and_then(Record::entry);
            Entry::decode(bytes.expect("a register's entry is in the log")).expect("well-formed")
        };
        let store = host.node.store().expect("the node has a store");
        let line = format!("reads: {}", reading(store, key, entry));
        self.note(n, &line);
    }

    pub(crate) fn note(&mut self, n: usize, line: &str) {
        let name = self.words.name(&self.words.names[n]);
        self.lines.push(format!("{name}        {line}"));
    }

    pub(crate) fn command(&mut self, n: usize, command: Command) {
        self.step(n, Input::Command(command));
    }

    pub(crate) fn write(&mut self, n: usize, changes: Vec<Change>) {
        self.command(n, Command::Write { ticket: 1, changes });
    }

    pub(crate) fn put(&mut self, n: usize, key: &str, value: &str) {
        self.note(n, &format!("writes {key} = {value}"));
        let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
        self.write(n, vec![Change::Put { key, value }]);
    }

    /// Returns the invitation ticket that `inviter` creates for `guest`.
    pub(crate) fn ticket(&self, inviter: usize, guest: usize) -> Ticket {
        let host = &self.nodes[inviter];
        let store = host.node.store().expect("the node has a store");
        let entry = |position: u64| host.log[&position].entry().expect("the record holds an entry");
        let positions = store.invitation_positions(&self.words.names[guest]);
        let invitation = Invitation::new(positions.into_iter().map(entry).collect());
        let address = host.config.address.clone().expect("the node is not listening");
        let me = Contact { node: host.node.id(), address };
        let contacts = std::iter::once(me).chain(host.node.contacts().cloned()).collect();
        Ticket { founding: store.founding(), contacts, invitation }
    }

    /// Makes `node` join with a ticket.
    pub(crate) fn join(&mut self, node: usize, ticket: Ticket) {
        let Ticket { founding, contacts, invitation } = ticket;
        self.command(node, Command::Join { ticket: 1, founding, contacts, invitation });
    }

    /// Makes `inviter` admit `guest`, which joins with the contacts that a ticket would give it.
    pub(crate) fn invite(&mut self, inviter: usize, guest: usize) {
        let node = self.words.names[guest];
        self.write(inviter, vec![Change::Invite { node }]);
        let founding = self.nodes[inviter].node.store().expect("the node has a store").founding();
        let contact = |n: usize| Contact { node: self.words.names[n], address: String::new() };
        let contacts = vec![contact(inviter), contact(guest - 1)];
        self.join(guest, Ticket { founding, contacts, invitation: Invitation::default() });
    }

    /// Submits a cluster request at node `n`, and records it.
    pub(crate) fn ask(&mut self, n: usize, request: cluster::Request) {
        let line = self.words.request(&request);
        self.note(n, &format!("receives a request: {line}"));
        let client_request = cluster::ClientRequest { ticket: 1, timeout_ms: 5_000, request };
        self.command(n, Command::Cluster(cluster::Command::Ask(vec![client_request])));
    }

    /// Creates a fully connected mesh of `count` nodes, all voters of one cluster with A as its
    /// leader. The setup is not recorded.
    pub(crate) fn cluster(count: usize) -> Net {
        let mut net = Net::mesh(count);
        net.cluster_only = true;
        for n in 2..count {
            (0..n - 1).for_each(|peer| net.link(peer, n));
        }
        net.run_ms(1_000);
        net.command(0, Command::Cluster(cluster::Command::Init { ticket: 1 }));
        net.run_ms(1_000);
        for n in 1..count {
            let node = net.words.names[n];
            net.ask(0, cluster::Request::Add { node, seat: cluster::MemberRole::Voter });
            net.run_ms(2_000);
        }
        net.lines.clear();
        net
    }

    /// Stops a node and closes its links. Its disk is preserved.
    pub(crate) fn stop(&mut self, n: usize) {
        self.nodes[n].down = true;
        (0..self.nodes.len()).for_each(|other| self.unlink(n, other));
        self.in_flight.retain(|_, (_, to, _)| *to != n);
    }

    /// Brings up a link between two nodes.
    pub(crate) fn link(&mut self, a: usize, b: usize) {
        self.links.extend([(a, b), (b, a)]);
        self.step(a, Input::Link { peer: self.words.names[b], up: true });
        self.step(b, Input::Link { peer: self.words.names[a], up: true });
    }

    /// Takes down a link, and notifies both ends.
    pub(crate) fn unlink(&mut self, a: usize, b: usize) {
        if self.links.remove(&(a, b)) && self.links.remove(&(b, a)) {
            self.in_flight
                .retain(|_, (from, to, _)| (*from, *to) != (a, b) && (*from, *to) != (b, a));
            for (n, peer) in [(a, b), (b, a)] {
                if !self.nodes[n].down {
                    self.step(n, Input::Link { peer: self.words.names[peer], up: false });
                }
            }
        }
    }

    /// Drops all messages while `deaf` is set.
    pub(crate) fn lose(&mut self, deaf: bool) {
        self.drop_all = deaf;
    }

    /// Drops the store protocols' messages while `mute` is set.
    pub(crate) fn mute_stores(&mut self, mute: bool) {
        self.mute = mute;
    }

    /// Copies a node's disk, as a backup does.
    pub(crate) fn backup(&self, n: usize) -> BTreeMap<u64, Record> {
        self.nodes[n].log.clone()
    }

    /// Returns a copy of a node's journal.
    pub(crate) fn journal(&self, n: usize) -> Vec<Record> {
        self.nodes[n].journal.clone()
    }

    /// Restarts a node on an old copy of its journal, with a host that suspects the rollback.
    pub(crate) fn restart_suspended(&mut self, n: usize, journal: Vec<Record>) {
        let host = &mut self.nodes[n];
        host.node = Node::new(host.config.clone());
        host.node.stand_aside();
        host.log.values().cloned().for_each(|record| host.node.restore(record));
        journal.iter().for_each(|record| host.node.restore(record.clone()));
        (host.journal, host.down) = (journal, false);
        self.step(n, Input::Start);
    }

    /// Restarts a node on `log`, which may be an old copy.
    pub(crate) fn restart(&mut self, n: usize, log: BTreeMap<u64, Record>) {
        let others: Vec<usize> = (0..self.nodes.len()).collect();
        others.into_iter().for_each(|other| self.unlink(n, other));
        let host = &mut self.nodes[n];
        host.node = Node::new(host.config.clone());
        log.values().cloned().for_each(|record| host.node.restore(record));
        host.journal.iter().for_each(|record| host.node.restore(record.clone()));
        (host.log, host.down) = (log, false);
        self.step(n, Input::Start);
    }

    /// Runs the network for `ms` milliseconds, delivering messages and firing timers.
    pub(crate) fn run_ms(&mut self, ms: u64) {
        let until = self.now.after_ms(ms);
        loop {
            let arrival = self.in_flight.first_key_value().map(|((at, _), _)| *at);
            let timers = self.nodes.iter().enumerate().filter(|(_, host)| !host.down);
            let timer = timers.filter_map(|(n, host)| Some((host.node.deadline()?, n))).min();
            match (arrival, timer) {
                (Some(at), _) if at <= until && timer.is_none_or(|(due, _)| at <= due) => {
                    self.now = self.now.max(at);
                    let (_, (from, to, message)) =
                        self.in_flight.pop_first().expect("a message is due");
                    let from = self.words.names[from];
                    self.step(to, Input::Message { from, message });
                }
                (_, Some((due, n))) if due <= until => {
                    self.now = self.now.max(due);
                    self.step(n, Input::Tick);
                }
                _ => break,
            }
        }
        self.now = until;
    }

    fn step(&mut self, n: usize, input: Input<Node>) {
        self.steps += 1;
        let host = &mut self.nodes[n];
        let wall = (START_MS + self.now.0 / 1_000).saturating_add_signed(host.ahead_ms);
        let wall = WallTime(wall);
        let cx = Cx { me: host.node.id(), now: self.now, wall, entropy: self.steps };
        let out = Recorded::step(&mut host.node, cx, input);
        host.node.check();
        for record in out.records {
            match &record {
                Record::Store(store) => drop(host.log.insert(store.position, record)),
                Record::Cluster(_) => host.journal.push(record),
            }
        }
        out.sent.into_iter().for_each(|(to, message)| self.send(n, to, message));
        out.events.into_iter().for_each(|event| self.event(n, event));
    }

    /// Sends a message from node `from`. Tests also use this to inject messages that a node would
    /// not send.
    pub(crate) fn send(&mut self, from: usize, to: NodeId, message: Message) {
        if let Message::Checkpoint(checkpoint::Message::Signed { by, .. }) = &message {
            self.signers.insert(*by);
        }
        let to = self
            .words
            .names
            .iter()
            .position(|name| *name == to)
            .expect("the recipient is a node of this network");
        let linked = from == to || self.links.contains(&(from, to));
        let of_stores =
            !matches!(message, Message::Cluster(_) | Message::Handshake(_) | Message::Detector(_));
        let lost = self.drop_all || self.mute && of_stores;
        let is_shown = !self.cluster_only || matches!(message, Message::Cluster(_));
        if let Some(line) = self.words.message(&message).filter(|_| is_shown) {
            let name = |n: usize| self.words.name(&self.words.names[n]);
            let fate = if lost { "   (lost)" } else { "" };
            let line = format!("{} → {}    {line}{fate}", name(from), name(to));
            self.lines.extend((linked && from != to).then_some(line));
        }
        if linked && !lost {
            self.sent += 1;
            let latency_us = if from == to { DISK_US } else { LATENCY_US };
            self.in_flight.insert((self.now.after_us(latency_us), self.sent), (from, to, message));
        }
    }

    fn event(&mut self, n: usize, event: Event) {
        self.events.push((n, event.clone()));
        match event {
            Event::Read { ticket, positions } => {
                let log = &self.nodes[n].log;
                let body = |position: &u64| log.get(position).and_then(Record::entry);
                let bodies = positions.iter().map(body).collect();
                self.command(n, Command::Bodies { ticket, bodies });
            }
            Event::Forget(position) => {
                self.nodes[n].log.remove(&position);
            }
            Event::Replace(record) => {
                self.nodes[n].log.insert(record.position, Record::Store(record));
            }
            Event::Disconnect { peer, reason } => {
                let line = self.words.disconnect(&peer, reason);
                self.note(n, &line);
                let to = self.words.names.iter().position(|name| *name == peer);
                // Deliver the messages that are already in flight.
                let due: Vec<_> = self.in_flight.keys().copied().collect();
                for key in due {
                    if let Some((from, at, message)) = self.in_flight.remove(&key) {
                        let from = self.words.names[from];
                        self.step(at, Input::Message { from, message });
                    }
                }
                to.into_iter().for_each(|to| self.unlink(n, to));
            }
            Event::Notice(notice) => self.notice(n, &notice),
            Event::Cluster(event) => {
                if let Some(line) = self.words.cluster_event(&event) {
                    self.note(n, &line);
                }
            }
            Event::Written { result: Err(error), .. } => {
                self.note(n, &format!("the write is refused: {error}"));
            }
            Event::Joined { result: Err(error), .. } => {
                self.note(n, &format!("cannot join: {error}"));
            }
            Event::Written { .. }
            | Event::Joined { .. }
            | Event::Dial { .. }
            | Event::Undial(_)
            | Event::Release(_)
            | Event::Pruning { .. }
            | Event::Loaded { .. }
            | Event::Watched { .. }
            | Event::Content(_) => {}
        }
    }

    fn notice(&mut self, n: usize, notice: &Notice) {
        let is_shown =
            matches!(notice, Notice::Opened(_) | Notice::Closed(_)) || !self.cluster_only;
        if let Some(line) = self.words.notice(notice).filter(|_| is_shown) {
            self.note(n, &line);
        }
    }
}

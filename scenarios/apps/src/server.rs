//! One process with two real nodes, for the main store and a secondary store, and a host that does
//! what [`quorate_core::node::secondary`] decides. The main store's node also runs the cluster, if
//! there is one. Both the secondary store scenarios and whole nodes use this host.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::cluster::{self, Cluster};
use quorate_core::dag::SlotName;
use quorate_core::entry::{Entry, Link, Op as EntryOp};
use quorate_core::identity::{Identity, Verify};
use quorate_core::invitation::Invitation;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};
use quorate_core::node::secondary::declaration::Declared;
use quorate_core::node::secondary::members::{Action, Mesh, Reconciler, chain_end};
use quorate_core::node::secondary::{Directory, Facts, Opening, is_kept, knows_all_declarations};
use quorate_core::node::{self, Command, Config, Contact, Node, Notice, StoreRecord};
use quorate_core::store::{Change, Founding, Store};
use serde::{Deserialize, Serialize};

pub const MAIN: usize = 0;
pub const SECONDARY: usize = 1;
/// Interval between reconciliations, as in production.
const POLL_MS: u64 = 500;
const DECLARATION: &str = "declaration";
/// The ticket of clients' writes.
const CLIENT: u64 = 1;
/// Coverage marks.
pub const RECOVERS: &str = "opened behind the write fence";
pub const APPROVES: &str = "approved a key in the secondary store";
pub const ENDS_CHAIN: &str = "recorded the end of a chain";

/// Returns whether `write` counts in `store`.
#[must_use]
pub fn has(store: &Store, write: &Link) -> bool {
    let end = store.membership().expelled_at(&write.author).unwrap_or(u64::MAX);
    write.seq <= store.tip(&write.author).height.min(end)
        && store.hash_at(&write.author, write.seq) == Some(write.hash)
}

/// What an operator finds after a disk failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Damage {
    /// The data directory is restored from its backup.
    RolledBack,
    /// Only the key is left.
    DiskLost,
    /// The directory of the secondary store is gone.
    StoreLost,
}

/// A change to the data directory.
#[derive(Clone, Debug, Hash)]
pub enum Record {
    Log(usize, StoreRecord),
    /// The directory of the secondary store is created.
    Created {
        is_suspect: bool,
    },
    Trusted(usize),
    MayHaveWritten,
    Recovered,
    BackedUp,
    Damaged(Damage),
    Cluster(cluster::Record),
}

#[derive(Clone, Debug, Default)]
struct Disk {
    logs: [Vec<StoreRecord>; 2],
    /// The cluster's records from before this start.
    cluster: Vec<cluster::Record>,
    is_suspect: [bool; 2],
    has_directory: bool,
    may_have_written: bool,
    is_restored: bool,
}

/// A frame of one store's stream. The node with the lower id opens the stream.
#[derive(Clone, Debug, Hash)]
pub enum Frame {
    Open,
    Accept,
    Data(node::Message),
    Close,
}

#[derive(Clone, Debug, Hash)]
pub enum Request {
    Node(usize, Command),
    Write(usize, Vec<Change>),
    /// Sends a peer a message of the secondary store that the node itself would not.
    Forge(NodeId, node::Message),
    Create,
    /// Hands over the keys after a rotation.
    Keys(Identity),
    BackUp,
    /// Stops the process, and damages the disk for its next start.
    Damage(Damage),
}

#[derive(Clone, Debug, Hash)]
pub enum Event {
    /// The reply to a read from the log, for the host to pass back.
    Read(usize, Command),
    /// A client's write to this store is durable.
    Acknowledged(usize, Link),
    Forked(NodeId),
    Mark(&'static str),
    Cluster(cluster::Event),
}

#[derive(Clone, Debug)]
pub struct Server {
    identity: Identity,
    verify: Verify,
    cluster: Option<cluster::Config>,
    /// If this is a mirror of both stores, the node that has their leases.
    owner: Option<NodeId>,
    mesh: Founding,
    seeds: Vec<Contact>,
    disk: Disk,
    backup: Disk,
    pub nodes: [Option<Node>; 2],
    links: BTreeSet<NodeId>,
    /// The id of each store's stream to each peer, and whether it is established.
    streams: SortedMap<(usize, NodeId), (u64, bool)>,
    reconciler: Reconciler,
    poll_at: Option<Time>,
}

type Fx<'a> = &'a mut dyn Effects<Server>;

impl Server {
    #[must_use]
    pub fn new(identity: Identity, verify: Verify, mesh: Founding, seeds: Vec<Contact>) -> Server {
        Server {
            identity,
            verify,
            cluster: None,
            owner: None,
            mesh,
            seeds,
            disk: Disk::default(),
            backup: Disk::default(),
            nodes: [None, None],
            links: BTreeSet::new(),
            streams: SortedMap::new(),
            reconciler: Reconciler::default(),
            poll_at: None,
        }
    }

    pub(crate) fn with_cluster(self, config: cluster::Config) -> Server {
        Server { cluster: Some(config), ..self }
    }

    /// Makes this a mirror, which keeps both stores for `owner` and decides nothing from their contents.
    #[must_use]
    pub fn mirroring_for(self, owner: NodeId) -> Server {
        Server { owner: Some(owner), ..self }
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.nodes[MAIN].as_ref().map(Node::cluster)
    }

    /// Returns a store, if it is open and this node can write to it.
    #[must_use]
    pub fn writable(&self, store: usize) -> Option<&Store> {
        let node = self.nodes[store].as_ref().filter(|node| node.status().writable)?;
        node.store().filter(|store| store.membership().is_active(&node.id()))
    }

    pub(crate) fn is_declared(&self) -> bool {
        !self.values(DECLARATION).is_empty()
    }

    fn persist(&mut self, record: Record, fx: Fx<'_>) {
        self.restore(record.clone());
        fx.persist(record);
    }

    fn entry(&self, store: usize, position: u64) -> Option<Bytes> {
        self.disk.logs[store].iter().rfind(|record| record.position == position)?.entry()
    }

    /// Returns the concurrent values of `key` in the main store.
    fn values(&self, key: &str) -> Vec<Vec<u8>> {
        let Some(store) = self.nodes[MAIN].as_ref().and_then(Node::store) else {
            return Vec::new();
        };
        let heads = store.dag().heads(&SlotName::value(key.as_bytes()));
        let values = heads.iter().filter_map(|head| {
            let position = store.chains().meta(head.place)?.position;
            let entry = Entry::decode(self.entry(MAIN, position)?).ok()?;
            let EntryOp::Put { value, .. } = entry.ops()[usize::from(head.op)] else { return None };
            Some(value.to_vec())
        });
        values.collect()
    }

    /// Runs one step of a store's node, if it is open.
    fn feed(&mut self, cx: Cx, store: usize, input: Input<Node>, fx: Fx<'_>) {
        let Some(node) = &mut self.nodes[store] else { return };
        let (log, streams) = (&mut self.disk.logs[store], &self.streams);
        let mut effects = NodeEffects { fx, me: cx.me, store, log, streams, events: Vec::new() };
        node.handle(cx, input, &mut effects);
        for event in effects.events {
            match event {
                node::Event::Read { ticket, positions } => {
                    let bodies = positions.iter().map(|at| self.entry(store, *at)).collect();
                    fx.emit(Event::Read(store, Command::Bodies { ticket, bodies }));
                }
                node::Event::Written { ticket: CLIENT, result: Ok(link) } => {
                    fx.emit(Event::Acknowledged(store, link));
                }
                node::Event::Notice(Notice::Forked(fork)) => fx.emit(Event::Forked(fork.author)),
                node::Event::Cluster(event) if event.at_once() => {
                    fx.emit_now(Event::Cluster(event));
                }
                node::Event::Cluster(event) => fx.emit(Event::Cluster(event)),
                node::Event::Disconnect { peer, .. } => self.close(cx, store, peer, fx),
                _ => {}
            }
        }
    }

    fn command(&mut self, cx: Cx, store: usize, command: Command, fx: Fx<'_>) {
        self.feed(cx, store, Input::Command(command), fx);
    }

    fn write(&mut self, cx: Cx, store: usize, changes: Vec<Change>, fx: Fx<'_>) {
        self.command(cx, store, Command::Write { ticket: 0, changes }, fx);
    }

    fn close(&mut self, cx: Cx, store: usize, peer: NodeId, fx: Fx<'_>) {
        let Some((id, is_up)) = self.streams.remove(&(store, peer)) else { return };
        fx.send(peer, (store, id, Frame::Close));
        if is_up {
            self.feed(cx, store, Input::Link { peer, up: false }, fx);
        }
    }

    fn dial(&mut self, cx: Cx, fx: Fx<'_>) {
        for store in [MAIN, SECONDARY].into_iter().filter(|store| self.nodes[*store].is_some()) {
            for &peer in self.links.iter().filter(|peer| **peer > cx.me) {
                let (id, is_up) = *self.streams.entry((store, peer)).or_insert((cx.entropy, false));
                if !is_up {
                    fx.send(peer, (store, id, Frame::Open));
                }
            }
        }
    }

    fn on_frame(&mut self, cx: Cx, peer: NodeId, (store, id, frame): Packet, fx: Fx<'_>) {
        let stream = self.streams.get(&(store, peer)).filter(|(known, _)| *known == id);
        match (frame, stream.map(|(_, is_up)| *is_up)) {
            (Frame::Open, None) if self.nodes[store].is_some() => {
                self.close(cx, store, peer, fx);
                self.streams.insert((store, peer), (id, true));
                fx.send_now(peer, (store, id, Frame::Accept));
                self.feed(cx, store, Input::Link { peer, up: true }, fx);
            }
            (Frame::Accept, Some(false)) => {
                self.streams.insert((store, peer), (id, true));
                self.feed(cx, store, Input::Link { peer, up: true }, fx);
            }
            (Frame::Data(message), is_up) if is_up == Some(true) || peer == cx.me => {
                self.feed(cx, store, Input::Message { from: peer, message }, fx);
            }
            (Frame::Close, Some(_)) => self.close(cx, store, peer, fx),
            _ => {}
        }
    }

    /// Starts a store's node from its log. If that is empty, the node joins through `contacts`.
    fn start(
        &mut self,
        cx: Cx,
        (store, suspect): (usize, bool),
        (founding, contacts): (Founding, Vec<Contact>),
        fx: Fx<'_>,
    ) {
        let (identity, address) = (self.identity.clone(), Some(format!("node-{:?}", cx.me)));
        let mut node = Node::new(Config { identity, verify: self.verify, address, suspect });
        if let Some(config) = self.cluster.filter(|_| store == MAIN) {
            node.configure_cluster(config);
            self.disk.cluster.drain(..).for_each(|it| node.restore(node::Record::Cluster(it)));
        }
        if self.owner.is_some() {
            node.keep_only();
        }
        for record in &self.disk.logs[store] {
            node.restore(node::Record::Store(record.clone()));
        }
        self.nodes[store] = Some(node);
        self.feed(cx, store, Input::Start, fx);
        if self.disk.logs[store].is_empty() {
            let invitation = Invitation::default();
            self.command(
                cx,
                store,
                Command::Join { ticket: 0, founding, contacts, invitation },
                fx,
            );
        }
    }

    fn open(&mut self, cx: Cx, mesh: &Mesh, declared: &Declared, fx: Fx<'_>) {
        let directory = match (self.disk.has_directory, self.disk.is_suspect[SECONDARY]) {
            (false, _) => Directory::Missing,
            (true, true) => Directory::Suspect,
            (true, false) => Directory::Current,
        };
        let facts = Facts {
            directory,
            is_founder: declared.founding.founder == cx.me,
            opened_before: self.disk.may_have_written,
            node_restored: self.disk.is_restored,
        };
        let (opening, mut contacts) = (facts.opening(), Vec::new());
        let is_suspect = opening == Opening::Recover;
        self.persist(Record::MayHaveWritten, fx);
        if directory == Directory::Missing {
            self.persist(Record::Created { is_suspect }, fx);
        }
        if is_suspect {
            fx.emit(Event::Mark(RECOVERS));
        }
        if opening != Opening::Found {
            contacts.extend(mesh.contacts(declared).chain(mesh.mirror_contacts()).cloned());
        }
        self.start(cx, (SECONDARY, is_suspect), (declared.founding, contacts), fx);
    }

    fn reconcile(&mut self, cx: Cx, fx: Fx<'_>) {
        let Some(main) = &self.nodes[MAIN] else { return };
        let (mesh, is_complete) = (Mesh::of(main), knows_all_declarations(main));
        let declared = self.values(DECLARATION).first().and_then(|it| Declared::decode(it));
        if self.disk.is_restored && is_complete {
            if declared.is_some() {
                self.persist(Record::MayHaveWritten, fx);
            }
            self.persist(Record::Recovered, fx);
        }
        for store in [MAIN, SECONDARY] {
            let is_whole = self.nodes[store].as_ref().is_some_and(|node| node.status().writable);
            if self.disk.is_suspect[store] && is_whole {
                self.persist(Record::Trusted(store), fx);
            }
        }
        let Some(declared) = declared else { return };
        if let Some(owner) = self.owner {
            if self.nodes[SECONDARY].is_none() {
                self.start(cx, (SECONDARY, false), (declared.founding, self.seeds.clone()), fx);
                self.command(cx, SECONDARY, Command::Owners(vec![owner]), fx);
            }
            return;
        }
        if !is_kept(mesh.own_state, declared.archived, declared.is_for(&cx.me)) {
            self.links.clone().into_iter().for_each(|peer| self.close(cx, SECONDARY, peer, fx));
            self.nodes[SECONDARY] = None;
            return;
        }
        if self.nodes[SECONDARY].is_none() {
            self.open(cx, &mesh, &declared, fx);
        }
        let ends = self.ends();
        let node = self.nodes[SECONDARY].as_ref().expect("the store is open");
        let Some(actions) = self.reconciler.poll(cx.now, node, (&mesh, &declared), &ends) else {
            return;
        };
        for contact in mesh.contacts(&declared) {
            self.command(cx, SECONDARY, Command::Trust(contact.node), fx);
            self.command(cx, SECONDARY, Command::Meet(contact.clone()), fx);
        }
        actions.into_iter().for_each(|action| self.perform(cx, action, fx));
    }

    /// Returns the ends of the secondary store's chains, as recorded in the main store.
    fn ends(&self) -> BTreeMap<NodeId, u64> {
        let Some(store) = self.nodes[SECONDARY].as_ref().and_then(Node::store) else {
            return BTreeMap::new();
        };
        let end = |key: NodeId| {
            let values = self.values(&format!("end/{key}"));
            Some((key, chain_end(values.iter().map(Vec::as_slice))?))
        };
        let keys = store.membership().authors().map(|(key, _)| *key);
        let keys: BTreeSet<NodeId> = keys.chain(self.seeds.iter().map(|seed| seed.node)).collect();
        keys.into_iter().filter_map(end).collect()
    }

    /// Returns the encoded key chain in the main store's entry of `author` at `seq`.
    fn key_chain_at(&self, (author, seq): (NodeId, u64)) -> Option<Bytes> {
        let store = self.nodes[MAIN].as_ref()?.store()?;
        let position = store.chains().of(&author)?.get(seq)?.position;
        Entry::decode(self.entry(MAIN, position)?).ok()?.ops().iter().find_map(|op| match op {
            EntryOp::NewKey { chain, .. } => Some(Bytes::copy_from_slice(chain)),
            _ => None,
        })
    }

    fn perform(&mut self, cx: Cx, action: Action, fx: Fx<'_>) {
        match action {
            Action::Command(command) => self.command(cx, SECONDARY, command, fx),
            Action::Invite(changes) => self.write(cx, SECONDARY, changes, fx),
            Action::RecordEnd { member, height } => {
                fx.emit(Event::Mark(ENDS_CHAIN));
                let (key, value) = (format!("end/{member}").into(), height.to_string().into());
                self.write(cx, MAIN, vec![Change::Put { key, value }], fx);
            }
            Action::MeetMirror(contact) => {
                self.command(cx, SECONDARY, Command::Trust(contact.node), fx);
                self.command(cx, SECONDARY, Command::Meet(contact), fx);
            }
            Action::RemoveMirror(node) => {
                self.write(cx, SECONDARY, vec![Change::Remove { node }], fx);
            }
            Action::Approve { invite, replaces, source } => {
                let Some(chain) = self.key_chain_at(source) else { return };
                fx.emit(Event::Mark(APPROVES));
                let invitation = invite.map(|node| Change::Invite { node });
                let changes = invitation.into_iter().chain([Change::NewKey { replaces, chain }]);
                self.write(cx, SECONDARY, changes.collect(), fx);
            }
        }
    }

    fn on_request(&mut self, cx: Cx, request: Request, fx: Fx<'_>) {
        match request {
            Request::Node(store, command) => self.command(cx, store, command, fx),
            Request::Write(store, changes) => {
                self.command(cx, store, Command::Write { ticket: CLIENT, changes }, fx);
            }
            Request::Forge(peer, message) => {
                if let Some((id, _)) = self.streams.get(&(SECONDARY, peer)) {
                    fx.send(peer, (SECONDARY, *id, Frame::Data(message)));
                }
            }
            Request::Create => {
                let declared = Declared {
                    founding: Founding { founder: cx.me, nonce: [2; 16] },
                    name: "orders".to_owned(),
                    by: cx.me,
                    made_ms: cx.wall.0,
                    only_for: None,
                    archived: false,
                };
                self.persist(Record::Created { is_suspect: false }, fx);
                let (key, value) = (DECLARATION.into(), declared.encode().into());
                self.write(cx, MAIN, vec![Change::Put { key, value }], fx);
            }
            Request::Keys(identity) => {
                self.identity = identity;
                for store in [MAIN, SECONDARY] {
                    self.command(cx, store, Command::Keys(self.identity.clone()), fx);
                }
            }
            Request::BackUp => self.persist(Record::BackedUp, fx),
            Request::Damage(damage) => {
                (self.nodes, self.poll_at) = ([None, None], None);
                self.persist(Record::Damaged(damage), fx);
            }
        }
    }
}

/// The store, the id of its stream, and a frame.
pub type Packet = (usize, u64, Frame);

impl Machine for Server {
    type Message = Packet;
    type Record = Record;
    type Command = Request;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        let disk = &mut self.disk;
        let restored = |disk| Disk { is_suspect: [true; 2], is_restored: true, ..disk };
        match record {
            Record::Log(store, record) => disk.logs[store].push(record),
            Record::Cluster(record) => disk.cluster.push(record),
            Record::Created { is_suspect } => {
                (disk.has_directory, disk.is_suspect[SECONDARY]) = (true, is_suspect);
            }
            Record::Trusted(store) => disk.is_suspect[store] = false,
            Record::MayHaveWritten => disk.may_have_written = true,
            Record::Recovered => disk.is_restored = false,
            Record::BackedUp => self.backup = disk.clone(),
            Record::Damaged(Damage::RolledBack) => *disk = restored(self.backup.clone()),
            Record::Damaged(Damage::DiskLost) => *disk = restored(Disk::default()),
            Record::Damaged(Damage::StoreLost) => {
                (disk.has_directory, disk.logs[SECONDARY]) = (false, Vec::new());
            }
        }
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: Fx<'_>) {
        match input {
            Input::Start => {
                let is_new_mesh = self.mesh.founder == cx.me && !self.disk.is_restored;
                let contacts = if is_new_mesh { Vec::new() } else { self.seeds.clone() };
                self.start(cx, (MAIN, self.disk.is_suspect[MAIN]), (self.mesh, contacts), fx);
                self.poll_at = Some(cx.now);
            }
            Input::Link { peer, up: true } => {
                self.links.insert(peer);
                self.dial(cx, fx);
            }
            Input::Link { peer, up: false } => {
                self.links.remove(&peer);
                [MAIN, SECONDARY].into_iter().for_each(|store| self.close(cx, store, peer, fx));
            }
            Input::Message { from, message } => self.on_frame(cx, from, message, fx),
            Input::Command(request) => self.on_request(cx, request, fx),
            Input::Tick => {
                let is_due = |at: Option<Time>| at.is_some_and(|at| at <= cx.now);
                for store in [MAIN, SECONDARY] {
                    if is_due(self.nodes[store].as_ref().and_then(Node::deadline)) {
                        self.feed(cx, store, Input::Tick, fx);
                    }
                }
                if is_due(self.poll_at) {
                    self.poll_at = Some(cx.now.after_ms(POLL_MS));
                    self.reconcile(cx, fx);
                    self.dial(cx, fx);
                }
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.nodes.iter().flatten().map(Node::deadline).fold(self.poll_at, earliest)
    }

    fn check(&self) {
        self.nodes.iter().flatten().for_each(Machine::check);
    }
}

/// Forwards the records and messages of one store's node, and collects its events.
struct NodeEffects<'a> {
    fx: Fx<'a>,
    me: NodeId,
    store: usize,
    log: &'a mut Vec<StoreRecord>,
    streams: &'a SortedMap<(usize, NodeId), (u64, bool)>,
    events: Vec<node::Event>,
}

impl NodeEffects<'_> {
    /// Returns the id of the stream to `peer`, if it is established. A node needs none to itself.
    fn stream(&self, peer: NodeId) -> Option<u64> {
        match self.streams.get(&(self.store, peer)) {
            Some((id, true)) => Some(*id),
            _ => (peer == self.me).then_some(0),
        }
    }
}

impl Effects<Node> for NodeEffects<'_> {
    fn persist(&mut self, record: node::Record) {
        self.fx.persist(match record {
            node::Record::Cluster(record) => Record::Cluster(record),
            node::Record::Store(record) => {
                self.log.push(record.clone());
                Record::Log(self.store, record)
            }
        });
    }
    fn send(&mut self, to: NodeId, message: node::Message) {
        if let Some(id) = self.stream(to) {
            self.fx.send(to, (self.store, id, Frame::Data(message)));
        }
    }
    fn send_now(&mut self, to: NodeId, message: node::Message) {
        if let Some(id) = self.stream(to) {
            self.fx.send_now(to, (self.store, id, Frame::Data(message)));
        }
    }
    fn emit(&mut self, event: node::Event) {
        self.events.push(event);
    }
    fn emit_now(&mut self, event: node::Event) {
        self.events.push(event);
    }
}

/// The label of the cluster's health in a [`durable_report`].
pub(crate) const HEALTH: &str = "the cluster's health";

/// Returns what a member reports about its cluster, and a restart must not change.
#[must_use]
pub fn durable_report(cluster: &quorate_core::cluster::Cluster) -> Vec<(&'static str, String)> {
    let (status, registry) = (cluster.status(), cluster.registry());
    let seats: Vec<_> = status.members.iter().map(|it| (it.node, it.seat)).collect();
    vec![
        ("its cluster", format!("{:?}", status.cluster)),
        ("the members", format!("{seats:?}")),
        (HEALTH, format!("{:?}", status.health)),
        ("the feature level", format!("{:?}", registry.level())),
        ("the quota", format!("{:?}", registry.quota())),
    ]
}

//! Seed inputs for fuzzing: the messages and records of three nodes that join, sync, fill gaps,
//! prove a fork and form a cluster.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::cluster::{self, ClientRequest, Config, MemberRole, Read, Request};
use quorate_core::entry::{Draft, Entry, Op};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::identity::Identity;
use quorate_core::invitation::Invitation;
use quorate_core::machine::{Input, NodeId, Recorded, WallTime};
use quorate_core::mirror;
use quorate_core::mirror::audit::Proof;
use quorate_core::mirror::statement::{Receipt, Signed, Statement, Token};
use quorate_core::node::{Command, Contact, Message, Node, Record};
use quorate_core::quorum::nostr::SecretKey;
use quorate_core::quorum::report::{Report, Status};
use quorate_core::quorum::signal::{Action, Artifact, Genesis, Proposal, Signal, Version};
use quorate_core::registry::{self, Fence, Query};
use quorate_core::store::{Change, Founding};
use quorate_core::ticket::Ticket;
use quorate_runtime_tokio::net::frame::{Codec, seal};
use quorate_runtime_tokio::node::NodeCodec;

use crate::control;
use crate::host::Host;

/// Maximum number of seeds of each kind.
const MAX_OF_A_KIND: usize = 3;

/// Maximum size of a seed in bytes. Longer seeds add no coverage.
const MAX_SEED_BYTES: usize = 2_048;

/// An initial input for a fuzz target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The name of the seed's [target](crate::decoders::TARGETS).
    pub target: &'static str,
    /// The seed's file name.
    pub name: String,
    /// The encoded input.
    pub bytes: Vec<u8>,
}

/// Generates all seeds, deterministically.
#[must_use]
pub fn all() -> Vec<Seed> {
    let mut meeting = ThreeNodes::new();
    meeting.run();
    let mut kept = SeedSet::default();
    let mut wire = Vec::new();
    for message in &meeting.said {
        let mut bytes = Vec::new();
        Codec::<Node>::encode_message(&NodeCodec, message, &mut bytes);
        // The first two bytes identify the protocol and message type. In sync messages, the session
        // id lies between them.
        let kind = match message {
            Message::Sync(_) => format!("{}-{}", bytes[0], bytes[10]),
            _ => format!("{}-{}", bytes[0], bytes[1]),
        };
        wire.extend(seal(|out| out.extend_from_slice(&bytes)));
        kept.keep("message", &kind, bytes);
        if let Message::Proof(proof) = message {
            kept.keep("proof", "fork", encoded(proof));
        }
    }
    for frames in wire.chunks(4) {
        kept.keep("frames", "stream", frames.concat());
    }
    for record in meeting.hosts.iter().flat_map(|host| host.log.values()) {
        let mut bytes = Vec::new();
        Codec::<Node>::encode_record(&NodeCodec, record, &mut bytes);
        let Record::Store(stored) = record else { continue };
        let kind = format!("{:?}", stored.body).to_ascii_lowercase();
        let kind = kind.split(|c: char| !c.is_alphabetic()).next().unwrap_or_default();
        kept.keep("record", kind, bytes);
        if let Some(Ok(entry)) = record.entry().map(Entry::decode) {
            let kind = format!("{}-parents", entry.header().parents.len());
            kept.keep("header", &kind, entry.head().to_vec());
            kept.keep("entry", &kind, entry.bytes().to_vec());
        }
    }
    clustered(&mut kept);
    kept.keep("ticket", "ticket", meeting.ticket(1).to_string().into_bytes());
    mirrored(&mut kept);
    for (name, text) in carried() {
        kept.keep("carried", name, text.into_bytes());
    }
    for (name, line) in control::LINES {
        kept.keep("control", name, format!("{line}\n").into_bytes());
    }
    for (name, program) in programs() {
        kept.keep("hostile", name, program);
    }
    kept.seeds
}

/// Adds seeds for mirror messages and a mirror token.
fn mirrored(kept: &mut SeedSet) {
    let (owner, identity) = (Identity::from_seed([1; 32]).id(), Identity::from_seed([2; 32]));
    let (mirror, at) = (identity.id(), WallTime(1));
    let founding = Founding { founder: owner, nonce: [3; 16] };
    let sign = |statement| Signed::sign(&identity, statement);
    let (address, until) = ("mirror:4470".to_owned(), WallTime(u64::MAX));
    let token = sign(Statement::Token(Token { mirror, address, owner, quota_bytes: None, until }));
    let value = [7; 5_000];
    let ops = [Op::Put { key: b"key", value: &value }];
    let store = founding.store();
    let draft =
        Draft { store, seq: 1, prev: Hash::ZERO, parents: Vec::new(), hlc: Hlc(1), ops: &ops };
    let entry = Entry::sign(&identity, draft).expect("the entry should be within the size limit");
    let receipt = Receipt {
        mirror,
        owner,
        store,
        serial: 4,
        tips: vec![entry.link()],
        entries: 1,
        bytes: 9,
        lease_ms: 5,
        at,
    };
    let contacts = vec![Contact { node: owner, address: "node:4470".into() }];
    let ask = mirror::Message::Ask {
        serial: 4,
        founding,
        contacts,
        priority: 0,
        token: Some(token.clone()),
    };
    let proofs = vec![Some(Proof::of(&entry, 6)), None];
    let said = [
        ("ask", ask),
        ("receipt", mirror::Message::Receipt(sign(Statement::Receipt(receipt)))),
        ("shown", mirror::Message::Shown { nonce: 6, proofs }),
    ];
    for (name, message) in said {
        kept.keep("reception", name, encoded(&message));
    }
    kept.keep("token", "token", token.to_string().into_bytes());
}

/// Adds seeds for cluster messages, journal records and registry snapshots.
fn clustered(kept: &mut SeedSet) {
    let mut meeting = ThreeNodes::new();
    let states = meeting.agree();
    for message in &meeting.said {
        let Message::Cluster(said) = message else { continue };
        let kind = kind_of(&said.body);
        kept.keep("cluster", &kind, encoded(said));
        let mut bytes = Vec::new();
        Codec::<Node>::encode_message(&NodeCodec, message, &mut bytes);
        kept.keep("message", &format!("cluster-{kind}"), bytes);
    }
    for record in meeting.hosts.iter().flat_map(|host| &host.journal) {
        kept.keep("journal", &kind_of(record), encoded(record));
    }
    for state in states {
        kept.keep("snapshot", "registry", state);
    }
}

/// Returns a name made of the first two words of a value's `Debug` output.
fn kind_of(value: &impl std::fmt::Debug) -> String {
    let text = format!("{value:?}").to_ascii_lowercase();
    let words = text.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty());
    words.take(2).collect::<Vec<_>>().join("-")
}

fn encoded(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("serializing to a Vec cannot fail")
}

/// Returns rollout events: votes for an upgrade and a reboot, and reports of success and failure.
fn carried() -> Vec<(&'static str, String)> {
    let key = SecretKey::from_bytes(&[1; 32]).expect("a key");
    let upgrade = Proposal {
        action: Action::Upgrade,
        network: "hqz".to_owned(),
        version: Version::parse("v1.2.0-rc.1").expect("a version"),
        artifact: Artifact([0xab; 32]),
        genesis: None,
        rollback_of: Version::parse("1.3.0").ok(),
    };
    let genesis = Genesis { url: "https://a.example/g".to_owned(), required_by: 1_800_000_000 };
    let reboot = Proposal {
        action: Action::Reboot,
        genesis: Some(genesis),
        rollback_of: None,
        ..upgrade.clone()
    };
    let node = Identity::from_seed([2; 32]);
    let report = |status| {
        let signed = Report::new(&reboot, node.id(), status, 1_700_000_000).sign(&node);
        key.sign(signed.draft(&key.public())).to_json()
    };
    let signal =
        |what: &Proposal, expires| key.sign(Signal::draft(what, 1_700_000_000, expires)).to_json();
    vec![
        ("upgrade", signal(&upgrade, None)),
        ("reboot", signal(&reboot, Some(1_800_000_000))),
        ("success", report(Status::Success)),
        ("failure", report(Status::Failure("exit 1".to_owned()))),
    ]
}

/// Programs for [`hostile`](crate::hostile): every action with a few operands.
fn programs() -> Vec<(&'static str, Vec<u8>)> {
    let each =
        |operand: u8| (0..=255u8).step_by(5).flat_map(|act| [act, operand, 1, 2, 3]).collect();
    vec![("low", each(0)), ("middle", each(7)), ("high", each(201))]
}

fn cluster_input(command: cluster::Command) -> Input<Node> {
    Input::Command(Command::Cluster(command))
}

#[derive(Default)]
struct SeedSet {
    seeds: Vec<Seed>,
    kinds: BTreeMap<(&'static str, String), usize>,
    seen: BTreeSet<(&'static str, Vec<u8>)>,
}

impl SeedSet {
    fn keep(&mut self, target: &'static str, kind: &str, bytes: Vec<u8>) {
        let count = self.kinds.entry((target, kind.to_owned())).or_default();
        let fits = *count < MAX_OF_A_KIND && bytes.len() <= MAX_SEED_BYTES;
        if fits && self.seen.insert((target, bytes.clone())) {
            *count += 1;
            let name = format!("{kind}-{count}");
            self.seeds.push(Seed { target, name, bytes });
        }
    }
}

/// Three fully connected nodes and the messages that they have sent.
struct ThreeNodes {
    hosts: Vec<Host>,
    ids: Vec<NodeId>,
    said: Vec<Message>,
    /// The node whose messages are currently dropped, if any.
    away: Option<usize>,
}

impl ThreeNodes {
    fn new() -> ThreeNodes {
        let hosts: Vec<Host> = (1..=3).map(Host::new).collect();
        let ids = hosts.iter().map(|host| host.node.id()).collect();
        ThreeNodes { hosts, ids, said: Vec::new(), away: None }
    }

    /// Creates a store on the first node and joins the others to it.
    fn meet(&mut self) {
        (0..3).for_each(|n| self.input(n, Input::Start));
        self.input(0, Input::Command(Command::Found));
        self.changes();
        let Ticket { founding, contacts, .. } = self.ticket(1);
        for guest in [1, 2] {
            self.write(0, vec![Change::Invite { node: self.ids[guest] }]);
            let (ticket, contacts) = (1, contacts.clone());
            let Ticket { invitation, .. } = self.ticket(guest);
            let join = Command::Join { ticket, founding, contacts, invitation };
            self.input(guest, Input::Command(join));
        }
        for (a, b) in [(0, 1), (1, 2), (0, 2)] {
            self.input(a, Input::Link { peer: self.ids[b], up: true });
            self.input(b, Input::Link { peer: self.ids[a], up: true });
        }
        self.pass(40_000);
    }

    /// Forms a cluster and runs each kind of request. Returns snapshots of its registry.
    fn agree(&mut self) -> Vec<Vec<u8>> {
        for host in &mut self.hosts {
            let config = Config { compact_entries: 20, keep_entries: 4, ..Config::default() };
            host.node.configure_cluster(config);
        }
        self.meet();
        self.input(0, cluster_input(cluster::Command::Init { ticket: 0 }));
        self.pass(1_000);
        for node in [self.ids[1], self.ids[2]] {
            self.ask(0, Request::Add { node, seat: MemberRole::Voter });
        }
        let (key, value) = (Bytes::from("k"), Bytes::from("v"));
        let put = |lease, fence| {
            let (key, value) = (key.clone(), value.clone());
            Request::Change(registry::Command::Put { key, value, lease, previous: None, fence })
        };
        let grant = registry::Command::Grant { ttl_ms: 60_000, node: self.ids[0] };
        let mut states = Vec::new();
        for n in [0, 1, 2] {
            self.ask(n, Request::Change(grant.clone()));
            let lease = self.hosts[n].node.cluster().registry().revision();
            let (name, value) = (Bytes::from("n"), value.clone());
            let (priority, fence) = (n as u8, Some(Fence { name: name.clone(), token: lease }));
            let campaign = registry::Command::Campaign { name, lease, priority, value };
            self.ask(n, Request::Change(campaign));
            self.ask(n, put(Some(lease), None));
            self.ask(n, put(None, fence));
            self.ask(n, Request::KeepAlive { lease });
            let query =
                Query::List { prefix: key.clone(), after: None, limit: 9, keys_only: false };
            self.ask(n, Request::Query { query, read: Read::Linearizable });
            states.push(self.hosts[n].node.cluster().registry().encode().to_vec());
        }
        (0..9).for_each(|n| self.ask(n % 3, put(None, None)));
        self.ask(0, Request::HandOver { to: None });
        self.ask(0, Request::Remove { node: self.ids[2] });
        states
    }

    /// Submits a cluster request on node `n` and lets it complete.
    fn ask(&mut self, n: usize, request: Request) {
        let asked = ClientRequest { ticket: 1, timeout_ms: 400, request };
        self.input(n, cluster_input(cluster::Command::Ask(vec![asked])));
        self.pass(500);
    }

    fn run(&mut self) {
        self.meet();
        self.write(1, vec![Change::Put { key: "shape".into(), value: "round".into() }]);
        self.pass(1_000);
        // Node 2 misses two pushes, and gets the third: a gap.
        self.away = Some(2);
        (0..2).for_each(|n| self.put(0, &format!("gap {n}")));
        self.away = None;
        self.put(0, "after the gap");
        self.pass(1_000);
        // Node 2 loses its latest writes and writes again, which forks its chain.
        let backup = self.hosts[2].log.clone();
        self.put(2, "before");
        self.pass(1_000);
        self.hosts[2].log = backup;
        let out = self.hosts[2].restart();
        self.note(2, out);
        self.input(2, Input::Command(Command::TrustDisk));
        self.put(2, "after");
        for n in [0, 1] {
            for up in [false, true] {
                self.input(n, Input::Link { peer: self.ids[2], up });
            }
            self.input(2, Input::Link { peer: self.ids[n], up: true });
        }
        self.pass(4_000);
        self.write(0, vec![Change::Remove { node: self.ids[1] }]);
        self.pass(1_000);
    }

    /// Writes one entry for each kind of change.
    fn changes(&mut self) {
        let (key, member) = (|name: &str| Bytes::from(name.to_owned()), Bytes::from("member"));
        let changes = [
            Change::Put { key: key("colour"), value: "green".into() },
            Change::Delete { key: key("colour") },
            Change::Add { key: key("count"), delta: -3 },
            Change::SetAdd { key: key("set"), member: member.clone() },
            Change::SetRemove { key: key("set"), member },
        ];
        changes.into_iter().for_each(|change| self.write(0, vec![change]));
    }

    fn ticket(&self, guest: usize) -> Ticket {
        let store = self.hosts[0].node.store().expect("the first has founded it");
        let contact = Contact { node: self.ids[0], address: "node:4470".into() };
        let entry = |position| self.hosts[0].log.get(&position)?.entry();
        let positions = store.invitation_positions(&self.ids[guest]).into_iter();
        let invitation = Invitation::new(positions.filter_map(entry).collect());
        Ticket { founding: store.founding(), contacts: vec![contact], invitation }
    }

    fn put(&mut self, n: usize, value: &str) {
        let value = Bytes::from(value.to_owned());
        self.write(n, vec![Change::Put { key: "colour".into(), value }]);
    }

    fn write(&mut self, n: usize, changes: Vec<Change>) {
        self.input(n, Input::Command(Command::Write { ticket: 1, changes }));
    }

    fn input(&mut self, n: usize, input: Input<Node>) {
        let out = self.hosts[n].step(input);
        self.note(n, out);
    }

    /// Delivers the sent messages, and the replies to them, until none is left.
    fn note(&mut self, n: usize, out: Recorded<Node>) {
        let mut on_the_way: Vec<(usize, NodeId, Message)> =
            out.sent.into_iter().map(|(to, message)| (n, to, message)).collect();
        while !on_the_way.is_empty() {
            let (from, to, message) = on_the_way.remove(0);
            self.said.push(message.clone());
            let Some(at) = self.ids.iter().position(|id| *id == to) else { continue };
            if self.away == Some(at) || self.away == Some(from) {
                continue;
            }
            let out = self.hosts[at].step(Input::Message { from: self.ids[from], message });
            on_the_way.extend(out.sent.into_iter().map(|(to, message)| (at, to, message)));
        }
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            for n in 0..self.hosts.len() {
                let out = self.hosts[n].wait_ms(100);
                self.note(n, out);
            }
        }
    }
}

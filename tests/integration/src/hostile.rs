//! A misbehaving peer that drives a node state machine.
//!
//! The peer is a member that will sign anything. Arbitrary bytes are interpreted as a program of
//! actions. The peer sends well-formed messages of every protocol, whose fields are plausible
//! (known authors, nearby sequence numbers, existing hashes), nonsensical, or echoed from the node.
//! It signs entries at any position of its chain and forwards another member's real entries in any
//! order. The program also drops connections, advances time, and makes the node write, sync and
//! restart.
//!
//! The node's invariants are checked after every step. At the end, the state restored from its disk
//! must equal its in-memory state.

use bytes::Bytes;
use quorate_core::bisect;
use quorate_core::checkpoint::{self, Certificate, Checkpoint, Mark, Page};
use quorate_core::entry::{Draft, Entry, Link, Newcomers, Op};
use quorate_core::gap;
use quorate_core::gossip::News;
use quorate_core::handshake::{self, Introduction, Reason, feature};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::iblt::{Cell, Id};
use quorate_core::identity::Identity;
use quorate_core::machine::{Input, NodeId, Recorded, WallTime};
use quorate_core::node::{Command, Contact, Event, Message, Node};
use quorate_core::sigchain::ForkProof;
use quorate_core::store::Change;
use quorate_core::sync::{self, Nonce, Want, WireTip};
use quorate_core::{detector, transfer};

use crate::host::{Host, START_MS};

/// Maximum number of actions per program.
const MAX_ACTS: usize = 400;

/// Maximum number of messages that the node may send to the peer in response to one input.
const MAX_ANSWERS: usize = 1_024;

/// Runs a program. Always returns `true`, because every byte string is a valid program.
///
/// # Panics
///
/// If the node violates an invariant.
#[must_use]
pub fn hostile(program: &[u8]) -> bool {
    let mut peer = Peer { rest: program, ..beginning() };
    for _ in 0..MAX_ACTS {
        if peer.rest.is_empty() {
            break;
        }
        peer.act();
    }
    peer.finish();
    true
}

/// Checks that the node admits the peer, applies its entries and answers it. Otherwise the fuzz
/// target would test nothing.
///
/// # Panics
/// If the node ignores the peer.
pub fn is_listened_to() {
    let mut peer = beginning();
    let applied = |peer: &Peer<'_>| peer.host.node.status().held;
    let before = applied(&peer);
    assert!(!peer.thrown_out, "it is let in");
    let news: Vec<Bytes> = peer.entries.iter().map(|entry| entry.bytes().clone()).collect();
    peer.send(Message::News(News(news)));
    assert_eq!(applied(&peer), before + 6, "the sibling's entries are taken from it");
    let session = Nonce([1; 8]);
    let body = sync::Body::Offer { digest: Hash::ZERO, chains: 1 };
    peer.send(Message::Sync(sync::Message { session, turn: 0, body }));
    assert!(matches!(peer.received[..], [Message::Sync(_)]), "it is answered: {:?}", peer.received);
}

/// Returns the initial state of every program: a node with a few entries and a connected peer.
fn beginning() -> Peer<'static> {
    thread_local! {
        static BEGINNING: Peer<'static> = Peer::new();
    }
    BEGINNING.with(Clone::clone)
}

#[derive(Clone)]
struct Peer<'a> {
    rest: &'a [u8],
    host: Host,
    me: Identity,
    /// Another member, which signs valid entries but sends no messages.
    sibling: Identity,
    store: Hash,
    /// All entries known to the peer, valid or not.
    entries: Vec<Entry>,
    /// The node's most recent messages to the peer.
    received: Vec<Message>,
    /// The id of the node's most recent sync session.
    session: Nonce,
    up: bool,
    /// Whether the node closed the connection. The next action reconnects.
    thrown_out: bool,
}

impl Peer<'_> {
    fn new() -> Self {
        let mut host = Host::new(1);
        let (me, sibling) = (Identity::from_seed([2; 32]), Identity::from_seed([3; 32]));
        host.step(Input::Start);
        host.step(Input::Command(Command::Found));
        let invite = |identity: &Identity| Change::Invite { node: identity.id() };
        for change in [invite(&me), invite(&sibling)] {
            host.step(Input::Command(Command::Write { ticket: 0, changes: vec![change] }));
        }
        let store = host.node.store().expect("it was founded").id();
        let entries =
            host.log.values().filter_map(|record| Entry::decode(record.entry()?).ok()).collect();
        let (heard, session) = (Vec::new(), Nonce([0; 8]));
        let mut peer = Peer {
            rest: &[],
            host,
            me,
            sibling,
            store,
            entries,
            received: heard,
            session,
            up: false,
            thrown_out: false,
        };
        let mut prev = Hash::ZERO;
        for seq in 1..=6 {
            let op = Op::Put { key: b"k1", value: b"sibling's" };
            let hlc = Hlc(Hlc::at(WallTime(START_MS)).0 + seq);
            prev = peer.sign(true, (seq, prev, hlc), Vec::new(), &[op]);
        }
        peer.link();
        peer
    }

    fn byte(&mut self) -> u8 {
        let Some((byte, rest)) = self.rest.split_first() else { return 0 };
        self.rest = rest;
        *byte
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::from(self.byte()) % bound.max(1)
    }

    /// Returns a sequence number or count: usually small, sometimes a boundary value.
    fn number(&mut self) -> u64 {
        match self.byte() {
            byte @ 0..200 => u64::from(byte) % 12,
            byte @ 200..230 => u64::from(byte),
            230..240 => 4_096,
            240..246 => 1 << 32,
            246..250 => u64::MAX >> 1,
            250..253 => u64::MAX - 1,
            253.. => u64::MAX,
        }
    }

    fn entry(&mut self) -> Entry {
        let at = self.below(self.entries.len());
        self.entries[at].clone()
    }

    fn entries(&mut self) -> Vec<Bytes> {
        let first = self.below(self.entries.len());
        let count = self.below(12);
        let backwards = self.byte() > 200;
        let run = self.entries.iter().skip(first).take(count);
        let mut run: Vec<Bytes> = run.map(|entry| entry.bytes().clone()).collect();
        if backwards {
            run.reverse();
        }
        if self.byte() > 250 {
            run.push(Bytes::from_static(b"no entry"));
        }
        run
    }

    fn heads(&mut self) -> Vec<Bytes> {
        let first = self.below(self.entries.len());
        let count = self.below(8);
        self.entries.iter().skip(first).take(count).map(Entry::head).collect()
    }

    fn author(&mut self) -> NodeId {
        match self.byte() % 5 {
            0 => self.host.node.id(),
            1 => self.me.id(),
            2 => self.sibling.id(),
            3 => self.entry().header().author,
            _ => NodeId([self.byte(); 32]),
        }
    }

    fn hash(&mut self) -> Hash {
        match self.byte() % 4 {
            0 => Hash::ZERO,
            1 => Hash([self.byte(); 32]),
            _ => self.entry().hash(),
        }
    }

    fn act(&mut self) {
        if std::mem::take(&mut self.thrown_out) {
            self.relink();
        }
        let act = self.byte();
        match act % 20 {
            12 if act >= 128 => self.checkpoint(),
            0 => {
                let ms = [1, 10, 100, 400, 1_000, 5_000, 30_000, 700_000][self.below(8)];
                let out = self.host.wait_ms(ms);
                self.note(out);
            }
            1 | 2 => self.forge(),
            3 | 4 => {
                let news = News(self.entries());
                self.send(Message::News(news));
            }
            5 => self.page(),
            6 | 7 => self.sync(),
            8 => self.gap(),
            9 | 10 => self.hunt(),
            11 => {
                let proof = ForkProof { left: self.heads(), right: self.heads() };
                self.send(Message::Proof(proof));
            }
            12 => self.contacts(),
            13 => self.handshake(),
            14 => self.detector(),
            15 => self.echo(),
            16 => self.relink(),
            17 => self.own_write(),
            18 => {
                let out = self.host.step(Input::Command(Command::Sync(None)));
                self.note(out);
            }
            _ => {
                let out = self.host.restart();
                self.up = false;
                self.note(out);
                self.link();
            }
        }
    }

    /// Signs an entry, adds it to `entries`, and returns its hash.
    fn sign(
        &mut self,
        sibling: bool,
        (seq, prev, hlc): (u64, Hash, Hlc),
        parents: Vec<Link>,
        ops: &[Op<'_>],
    ) -> Hash {
        let identity = if sibling { &self.sibling } else { &self.me };
        let draft = Draft { store: self.store, seq, prev, parents, hlc, ops };
        let signed = Entry::sign(identity, draft);
        // Skip entries that cannot be encoded and decoded.
        let Some(entry) = signed.ok().and_then(|entry| Entry::decode(entry.bytes().clone()).ok())
        else {
            return prev;
        };
        let hash = entry.hash();
        self.entries.push(entry);
        hash
    }

    /// Signs an entry as the peer, with an arbitrary position, parents and operations.
    fn forge(&mut self) {
        let upon = self.entry();
        let extends = self.byte() < 200;
        let (seq, prev) = match extends {
            true if upon.header().author == self.me.id() => {
                (upon.header().seq.saturating_add(1), upon.hash())
            }
            true => (1, Hash::ZERO),
            false => (self.number(), self.hash()),
        };
        let count = self.below(4);
        let parents = (0..count).map(|_| match self.byte() {
            0..200 => self.entry().link(),
            _ => Link { author: self.author(), seq: self.number(), hash: self.hash() },
        });
        let parents: Vec<Link> = parents.collect();
        let hlc = match self.byte() {
            0..200 => Hlc(upon.header().hlc.0.saturating_add(u64::from(self.byte()))),
            200..220 => Hlc(self.number()),
            220..250 => Hlc::at(WallTime(START_MS + self.host.now.0 / 1_000 + 200_000)),
            250.. => Hlc(u64::MAX - u64::from(self.byte())),
        };
        let (node, height, hash) = (self.author(), self.number(), self.hash());
        let edges = [1, -1, i64::MAX, i64::MIN, 0];
        let (delta, total) = (edges[self.below(5)], edges[self.below(5)]);
        let key: &[u8] = [&b"k0"[..], b"k1", b"k2"][self.below(3)];
        let wrap = [node.0, hash.0].concat();
        let ops = [
            Op::Put { key, value: b"forged" },
            Op::Delete { key },
            Op::Add { key, delta, total },
            Op::SetAdd { key, member: b"m" },
            Op::SetRemove { key, member: b"m" },
            Op::Invite { node },
            Op::Remove { node, height, hash },
            Op::Mirror { node },
            Op::Keys {
                epoch: hash,
                begins: Some(Newcomers::ReadAll),
                members: &wrap,
                earlier: &[],
            },
            Op::Keys { epoch: hash, begins: None, members: &[], earlier: &wrap },
            Op::Sealed { epoch: hash, nonce: [0; 24], text: &wrap },
        ];
        let first = self.below(ops.len());
        let last = (first + 1 + self.below(3)).min(ops.len());
        self.sign(false, (seq, prev, hlc), parents, &ops[first..last]);
    }

    fn page(&mut self) {
        let serial = self.number();
        let message = match self.byte() % 3 {
            0 => transfer::Message::Ack { serial },
            _ => {
                let entries = self.entries();
                transfer::Message::Page { serial, entries, last: self.byte().is_multiple_of(2) }
            }
        };
        self.send(Message::Transfer(message));
    }

    fn tips(&mut self) -> Vec<WireTip> {
        let count = self.below(6);
        let tip = |_| WireTip {
            author: self.author(),
            height: self.number() >> 1,
            prefix: self.hash().prefix(),
            closed: self.byte() > 220,
        };
        let mut tips: Vec<WireTip> = (0..count).map(tip).collect();
        if self.byte() < 200 {
            tips.sort_by_key(|tip| tip.author);
            tips.dedup_by_key(|tip| tip.author);
        }
        tips
    }

    fn sync(&mut self) {
        let session = if self.byte() < 180 { self.session } else { Nonce([self.byte(); 8]) };
        let turn = if self.byte() < 240 { self.below(4) as u32 } else { u32::MAX };
        let body = match self.byte() % 10 {
            0 => sync::Body::Offer { digest: self.hash(), chains: self.number() },
            1 => sync::Body::More { cells: self.number() as u32 },
            2 => sync::Body::Fetch,
            3 => sync::Body::Tell { tips: self.tips(), last: self.byte().is_multiple_of(2) },
            4 => {
                let (tips, count) = (self.tips(), self.below(5));
                let unknown = (0..count).map(|_| Id(self.number())).collect();
                sync::Body::Differ { tips, unknown, last: self.byte().is_multiple_of(2) }
            }
            5 => sync::Body::Same,
            6 => {
                let cell = |peer: &mut Self| Cell {
                    sum: peer.number(),
                    check: u32::from(peer.byte()),
                    count: [0, 1, -1, i32::MAX, i32::MIN][peer.below(5)],
                };
                let count = self.below(70);
                let cells = (0..count).map(|_| cell(self)).collect();
                sync::Body::Cells { nonce: Nonce([self.byte(); 8]), chains: self.number(), cells }
            }
            7 => sync::Body::Whole { tips: self.tips(), last: self.byte().is_multiple_of(2) },
            8 => sync::Body::Ask,
            _ => {
                let count = self.below(4);
                let want = |_| Want {
                    index: self.number() as u32,
                    height: self.number() >> 1,
                    prefix: self.hash().prefix(),
                    closed: self.byte() > 220,
                };
                sync::Body::Wants { wants: (0..count).map(want).collect() }
            }
        };
        self.send(Message::Sync(sync::Message { session, turn, body }));
    }

    fn gap(&mut self) {
        let (author, from) = (self.author(), self.number());
        let message = match self.byte() % 3 {
            0 => gap::Message::NotHeld { author, from },
            _ => gap::Message::Want { author, from, to: self.number() },
        };
        self.send(Message::Gap(message));
    }

    fn hunt(&mut self) {
        let author = self.author();
        let message = if self.byte().is_multiple_of(2) {
            let count = self.below(20);
            let mut points: Vec<(u64, [u8; 16])> =
                (0..count).map(|_| (self.number(), self.hash().prefix())).collect();
            if self.byte() < 220 {
                points.sort_unstable();
                points.dedup_by_key(|(seq, _)| *seq);
            }
            bisect::Message::Points { author, points }
        } else {
            bisect::Message::Story { author, seq: self.number(), headers: self.heads() }
        };
        self.send(Message::Hunt(message));
    }

    /// Sends a message about a plausible or bogus checkpoint signed by the peer and its sibling, or
    /// a page of its snapshot.
    fn checkpoint(&mut self) {
        let mut marks: Vec<Mark> = (0..self.below(4))
            .map(|_| {
                let (author, hash) = (self.author(), self.hash());
                let height =
                    if self.byte() < 200 { 1 + self.below(6) as u64 } else { self.number() };
                Mark { author, height, hash, hlc: Hlc(self.number()) }
            })
            .collect();
        marks.sort_unstable_by_key(|mark| mark.author);
        marks.dedup_by_key(|mark| mark.author);
        let it = Checkpoint {
            store: self.store,
            at: WallTime(self.number()),
            marks,
            absent: Vec::new(),
            entries: self.below(4) as u64,
            bytes: 10_000,
            root: self.hash(),
        };
        let digest = it.digest();
        let mut certificate = Certificate { checkpoint: it, signatures: Vec::new() };
        for signer in [&self.me, &self.sibling] {
            certificate.add(signer.id(), checkpoint::sign(signer, &digest));
        }
        let root = certificate.checkpoint.root;
        let message = match self.below(6) {
            0 => checkpoint::Message::Proposed(certificate),
            1 => {
                let (by, signature) = certificate.signatures[0];
                checkpoint::Message::Signed { checkpoint: digest, by, signature }
            }
            2 | 3 => {
                self.send(Message::Checkpoint(checkpoint::Message::Stable(certificate)));
                let entries = self.entries().into_iter().map(|entry| (entry, vec![0])).collect();
                checkpoint::Message::Page(Page { root, entries })
            }
            4 => checkpoint::Message::Rests(self.hash()),
            _ => {
                let after = Some((self.below(4) as u32, self.number()));
                checkpoint::Message::Want { root, after }
            }
        };
        self.send(Message::Checkpoint(message));
    }

    fn contacts(&mut self) {
        let count = self.below(80);
        let contact =
            |_| Contact { node: self.author(), address: "x".repeat(usize::from(self.byte()) * 2) };
        let contacts = (0..count).map(contact).collect();
        self.send(Message::Contacts(contacts));
    }

    fn introduction(&mut self) -> Introduction {
        let honest = self.byte() < 200;
        Introduction {
            version: if honest { handshake::PROTOCOL_VERSION } else { u16::from(self.byte()) },
            min_version: if honest { 1 } else { u16::from(self.byte()) },
            features: feature::ALL,
            network: if honest { self.store } else { self.hash() },
            session: u64::from(self.byte()),
            address: (!honest).then(|| "x".repeat(usize::from(self.byte()) * 2)),
            extension: if honest { Vec::new() } else { vec![0; usize::from(self.byte()) * 8] },
        }
    }

    fn handshake(&mut self) {
        let nonce = self.number();
        let message = match self.byte() % 3 {
            0 => handshake::Message::Hello { nonce, introduction: self.introduction() },
            1 => handshake::Message::Welcome { nonce, introduction: self.introduction() },
            _ => {
                let reason = Reason::from(u16::from(self.byte()) % 10);
                handshake::Message::Refuse { session: self.number(), reason }
            }
        };
        self.send(Message::Handshake(message));
    }

    fn detector(&mut self) {
        let nonce = self.number();
        let message = match self.byte() % 2 {
            0 => detector::Message::Ping { nonce },
            _ => detector::Message::Pong { nonce, wall: WallTime(self.number()) },
        };
        self.send(Message::Detector(message));
    }

    /// Echoes one of the node's messages, or answers it if it is a ping.
    fn echo(&mut self) {
        if self.received.is_empty() {
            return;
        }
        let at = self.below(self.received.len());
        let message = match self.received[at].clone() {
            Message::Detector(detector::Message::Ping { nonce }) => {
                let offset = [0, 1_000, 400_000, u64::MAX / 2][self.below(4)];
                let wall = WallTime(START_MS.saturating_add(offset));
                Message::Detector(detector::Message::Pong { nonce, wall })
            }
            message => message,
        };
        self.send(message);
    }

    fn own_write(&mut self) {
        let (key, member) = (Bytes::from_static(b"k1"), Bytes::from_static(b"m"));
        let change = match self.byte() % 10 {
            0 => Change::Put { key, value: member },
            1 => Change::Delete { key },
            2 => Change::Add { key, delta: i64::MAX },
            3 => Change::SetAdd { key, member },
            4 => Change::SetRemove { key, member },
            5 => Change::Invite { node: self.author() },
            6 => Change::Mirror { node: self.author() },
            7 => Change::Seal { newcomers: Newcomers::ReadFromNow },
            8 => Change::RotateKey,
            _ => Change::Remove { node: NodeId([self.byte(); 32]) },
        };
        let out =
            self.host.step(Input::Command(Command::Write { ticket: 0, changes: vec![change] }));
        self.note(out);
    }

    fn send(&mut self, message: Message) {
        let from = self.me.id();
        let out = self.host.step(Input::Message { from, message });
        self.note(out);
    }

    /// Records the node's messages to the peer and any request to disconnect it.
    fn note(&mut self, out: Recorded<Node>) {
        let me = self.me.id();
        let sent = out.sent.into_iter().filter(|(to, _)| *to == me).map(|(_, message)| message);
        let sent: Vec<Message> = sent.collect();
        assert!(sent.len() <= MAX_ANSWERS, "{} answers to one input", sent.len());
        for message in &sent {
            if let Message::Sync(message) = message {
                self.session = message.session;
            }
        }
        if !sent.is_empty() {
            self.received = sent;
        }
        let me = self.me.id();
        let is_mine =
            |event: &Event| matches!(event, Event::Disconnect { peer, .. } if *peer == me);
        self.thrown_out |= out.events.iter().any(is_mine);
    }

    fn relink(&mut self) {
        if self.up {
            self.up = false;
            let out = self.host.step(Input::Link { peer: self.me.id(), up: false });
            self.note(out);
        }
        self.link();
    }

    /// Connects the peer and performs a valid handshake.
    fn link(&mut self) {
        if self.up {
            return;
        }
        self.up = true;
        let out = self.host.step(Input::Link { peer: self.me.id(), up: true });
        let introduction = Introduction {
            version: handshake::PROTOCOL_VERSION,
            min_version: handshake::MIN_PROTOCOL_VERSION,
            features: feature::ALL,
            network: self.store,
            session: self.host.now.0,
            address: None,
            extension: Vec::new(),
        };
        let hellos: Vec<u64> = out.sent.iter().filter_map(hello).collect();
        self.note(out);
        for nonce in hellos {
            let introduction = introduction.clone();
            self.send(Message::Handshake(handshake::Message::Welcome { nonce, introduction }));
        }
        self.send(Message::Handshake(handshake::Message::Hello { nonce: 1, introduction }));
    }

    /// Asserts that the state restored from disk equals the in-memory state.
    fn finish(self) {
        let restored = self.host.restored();
        let (before, after) = (self.host.node.store(), restored.store());
        let state = |store: &quorate_core::store::Store| {
            let tips: Vec<_> =
                store.chains().iter().map(|chain| store.tip(&chain.author())).collect();
            let forks: Vec<_> = store.forks().keys().copied().collect();
            (store.digest(), tips, forks)
        };
        assert_eq!(before.map(state), after.map(state), "the log holds the whole state");
    }
}

fn hello((_, message): &(NodeId, Message)) -> Option<u64> {
    match message {
        Message::Handshake(handshake::Message::Hello { nonce, .. }) => Some(*nonce),
        _ => None,
    }
}

//! Tests the documented limits that ordinary runs never approach. Each is reached and exceeded in a
//! purpose-built store.
//!
//! These tests sign thousands of entries, so signatures are fake: the first byte indicates
//! validity.

mod node;

use std::cell::RefCell;

use bytes::Bytes;
use quorate_core::entry::{
    Draft, Entry, EntryError, Header, Link, MAX_BODY_BYTES, MAX_ENTRY_BYTES, Newcomers, Op,
};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::identity::{Claim, Identity, Signature};
use quorate_core::machine::sorted::SortedSet;
use quorate_core::machine::{NodeId, Time, WallTime};
use quorate_core::membership::{Act, Membership};
use quorate_core::reference::{GROUP_BYTES, Reference};
use quorate_core::sigchain::{ForkProof, ProofError};
use quorate_core::store::{
    Arrival, Change, Founding, Outcome, Refusal, Store, TooMuch, WriteError,
};
use quorate_core::value::{self, Found};
use quorate_sim::Rng;

use super::marks::{UNFORMED, unformed};
use crate::memo::remembered_identity;

/// A limit's coverage mark and its test.
type StoreLimit = (&'static str, fn(&mut Rng));

pub(super) const LIMITS: [StoreLimit; 10] = [
    ("entries without a signature", unsigned_runs),
    ("authors that are cited", citations),
    ("guests and removals", statements),
    ("earlier keys", earlier_keys),
    ("members of a set", sets),
    ("forms of an entry", entries),
    ("forms of a reference", references),
    ("watches of a node", node::watches),
    ("pruning refused: too many chains", node::chains),
    ("snapshots that leave something out", node::snapshots),
];

pub(super) const MARKS: [&str; LIMITS.len()] = {
    let (mut marks, mut at) = ([""; LIMITS.len()], 0);
    while at < marks.len() {
        marks[at] = LIMITS[at].0;
        at += 1;
    }
    marks
};

const WALL: WallTime = WallTime(1 << 40);

fn author(number: usize) -> Identity {
    remembered_identity([number as u8 + 1; 32]).signing_with(|_, _| Signature::from_bytes(&[1; 64]))
}

fn are_good(claims: &[Claim<'_>]) -> bool {
    claims.iter().all(|claim| claim.signature.to_bytes()[0] == 1)
}

/// A store, with the outcomes of its writes.
struct LimitsBench {
    me: Identity,
    store: Store,
    out: Vec<Outcome>,
}

impl LimitsBench {
    /// Creates the store of author `me`, which invites `guests` authors. Author 0 is the founder.
    fn new(me: usize, guests: usize) -> LimitsBench {
        let (me, founding) = (author(me), Founding { founder: author(0).id(), nonce: [0; 16] });
        let store = Store::new(me.id(), founding, are_good, 0).read_by(me.clone());
        let mut bench = LimitsBench { me, store, out: Vec::new() };
        if guests > 0 {
            let invitations: Vec<_> =
                (1..=guests).map(|it| Change::Invite { node: author(it).id() }).collect();
            bench.write(&invitations).expect("the founder invites");
        }
        bench
    }

    fn write(&mut self, changes: &[Change]) -> Result<Link, WriteError> {
        self.store.write(&self.me, changes, WALL, &mut self.out)
    }

    fn take(&mut self, peer: usize, entries: &[Entry]) -> Vec<Outcome> {
        let (from, mut out) = (NodeId([peer as u8; 32]), Vec::new());
        self.store.ingest(
            entries.to_vec(),
            Arrival { from, now: Time::ZERO, wall: WALL },
            &mut out,
        );
        self.store.check();
        out
    }

    fn stored(&self) -> Vec<Entry> {
        let stored = self.out.iter().filter_map(|it| {
            if let Outcome::Stored { entry, .. } = it { Some(entry.clone()) } else { None }
        });
        stored.collect()
    }

    /// Ingests `log` as the store's first entries and decrypts them. Returns the number of pages
    /// that decryption took.
    fn read(&mut self, log: &[Entry]) -> usize {
        self.take(0, log);
        let page = || {
            let unread: Vec<Entry> =
                self.store.next_to_open().into_iter().map(|at| log[at as usize].clone()).collect();
            self.store.open(&unread, &mut Vec::new());
            (!unread.is_empty()).then_some(())
        };
        std::iter::from_fn(page).take(log.len()).count()
    }

    /// Returns a chain from sequence number 1, with valid signatures where `is_signed` is true.
    fn chain(
        &self,
        by: usize,
        length: u64,
        value: &[u8],
        is_signed: impl Fn(u64) -> bool,
    ) -> Vec<Entry> {
        let signers = [author(by).signing_with(|_, _| Signature::from_bytes(&[0; 64])), author(by)];
        let (store, ops, mut prev) = (self.store.id(), &[Op::Put { key: b"k", value }], Hash::ZERO);
        let entry = |seq: u64| {
            let draft = Draft { store, seq, prev, parents: Vec::new(), hlc: Hlc(seq), ops };
            let entry =
                Entry::sign(&signers[usize::from(is_signed(seq))], draft).expect("an entry");
            prev = entry.hash();
            entry
        };
        (1..=length).map(entry).collect()
    }
}

fn is_refused(out: &[Outcome], why: Refusal) -> bool {
    out.iter().any(|it| matches!(it, Outcome::Refused { reason, .. } if *reason == why))
}

/// Checks that every 128th entry needs its own signature, which bounds the length of each branch of
/// a proof.
fn unsigned_runs(rng: &mut Rng) {
    let mut bench = LimitsBench::new(0, 1);
    let bad = bench.chain(1, 129 + rng.below(3), b"", |seq| seq > 128);
    assert!(
        is_refused(&bench.take(0, &bad), Refusal::NotAuthentic) && bench.store.held() == 1,
        "one signature must not authenticate 129 entries: they were accepted"
    );
    let mut bench = LimitsBench::new(0, 1);
    let [own, other] =
        [b"a", b"b"].map(|value| bench.chain(1, 130, value, |seq| seq == 128 || seq == 130));
    bench.take(0, &own);
    assert_eq!(
        bench.store.held(),
        131,
        "one signature must authenticate 128 entries (left: entries stored, right: expected)"
    );
    let out = bench.take(0, &other);
    let [Outcome::Conflict { seq: 1, theirs, author }] = &out[..] else {
        panic!("a second branch must be reported as a conflict: found {out:?}")
    };
    assert_eq!(
        bench.store.story_positions(author, 1).len(),
        128,
        "a conflict must be traced back to the last signed entry"
    );
    let heads = |chain: &[Entry]| chain.iter().map(Entry::head).collect::<Vec<Bytes>>();
    let proof = ForkProof::assemble(&heads(&own), theirs, are_good)
        .expect("branches of the maximum length must yield a fork proof");
    assert_eq!(
        proof.check(Hash::ZERO, are_good),
        Err(ProofError::Malformed),
        "a fork proof must be invalid in another store"
    );
    let long = ForkProof { left: heads(&bad[..129]), right: proof.right.clone() };
    assert_eq!(
        long.check(bench.store.id(), are_good),
        Err(ProofError::Malformed),
        "a fork proof with a branch of 129 entries must be rejected"
    );
    assert_eq!(
        bench.store.prove(proof, WALL, &mut Vec::new()),
        Ok(()),
        "a fork proof with a branch of 128 entries must be accepted"
    );
    assert_eq!(
        bench.store.tip(author).height,
        0,
        "a fork at the first entry must cut off the whole chain"
    );
}

/// Checks that a write depends on at most 64 authors, and that the next write covers the rest.
fn citations(rng: &mut Rng) {
    let authors = 64 + rng.below(3) as usize;
    let mut bench = LimitsBench::new(0, authors);
    let entries: Vec<Entry> =
        (1..=authors).flat_map(|by| bench.chain(by, 1, b"", |_| true)).collect();
    bench.take(0, &entries);
    for left in [authors - 64, 0] {
        bench.write(&[Change::Put { key: "k".into(), value: Bytes::new() }]).expect("a write");
        assert_eq!(
            value::standing(bench.store.dag(), bench.store.chains(), b"k").len(),
            left + 1,
            "a write must supersede as many concurrent values as it can cite"
        );
    }
    for outcome in &bench.out {
        assert!(
            !matches!(outcome, Outcome::Stored { entry, .. } if Entry::decode(entry.bytes().clone()).is_err()),
            "a stored entry must decode"
        );
    }
}

/// Checks that a member can invite 10,000 nodes, lower another's truncation point eight times, and
/// remove a mirror eight times.
fn statements(_: &mut Rng) {
    let guest = |number: u64| NodeId(std::array::from_fn(|at| number.to_be_bytes()[at % 8]));
    let mut members = Membership::new(guest(0));
    for seq in 1..=10_001 {
        members.note(guest(0), seq, 0, Act::Invite(guest(seq)));
    }
    assert!(
        members.is_active(&guest(10_000)) && members.get(&guest(10_001)).is_none(),
        "exactly the first 10,000 invitations of a member must count"
    );
    for time in 1..=9 {
        members.note(guest(0), 20_000 + time, 0, Act::Remove { node: guest(1), height: 20 - time });
    }
    assert_eq!(
        members.get(&guest(1)).and_then(|it| it.limit),
        Some(12),
        "the eighth removal must be the last that counts (left: limit found, right: expected)"
    );
    let (mut bench, node) = (LimitsBench::new(0, 0), author(1).id());
    for _ in 0..8 {
        assert!(
            bench.write(&[Change::Mirror { node }]).is_ok()
                && bench.store.membership().may_hold(&node),
            "a mirror must be admitted again after up to seven removals"
        );
        assert!(
            bench.write(&[Change::Remove { node }]).is_ok()
                && !bench.store.membership().may_hold(&node),
            "a removed mirror must not hold the store"
        );
    }
    assert_eq!(
        bench.write(&[Change::Mirror { node }]),
        Err(WriteError::RemovedForGood(node)),
        "a mirror must be refused after its eighth removal"
    );
}

/// Checks that a new member decrypts everything, although a key unlocks only 64 earlier keys and an
/// entry distributes only four.
fn earlier_keys(rng: &mut Rng) {
    let (mut founder, mut guest, epochs) =
        (LimitsBench::new(0, 0), LimitsBench::new(1, 0), 64 + rng.below(12));
    for epoch in 0..epochs {
        let put = Change::Put { key: epoch.to_string().into(), value: Bytes::new() };
        founder
            .write(&[Change::Seal { newcomers: Newcomers::ReadFromNow }, put])
            .expect("a new epoch");
    }
    founder.write(&[Change::Seal { newcomers: Newcomers::ReadAll }]).expect("a new epoch");
    founder.write(&[Change::Invite { node: guest.me.id() }]).expect("an invitation");
    for _ in 0..2 {
        founder.store.hand_out(&founder.me, WALL, &mut founder.out).expect("keys are handed out");
    }
    guest.read(&founder.stored());
    assert_eq!(
        guest.store.digest(),
        founder.store.digest(),
        "a new member must decrypt all {epochs} key epochs: its state digest differs from the founder's"
    );
}

/// Checks that one write deletes a set of up to 1,024 members, or of up to 512 together with a
/// register that hides it.
fn sets(rng: &mut Rng) {
    let (key, more) = (Bytes::from("k"), rng.below(2) as usize);
    for most in [512, 1_024] {
        let mut bench = LimitsBench::new(0, 1);
        let joins: Vec<_> = (0..most + more)
            .map(|it| Change::SetAdd { key: key.clone(), member: it.to_string().into() })
            .collect();
        assert!(
            joins.chunks(600).all(|some| bench.write(some).is_ok()),
            "members must be added to a set in batches below the limit"
        );
        if most == 512 {
            bench.take(0, &bench.chain(1, 1, b"", |_| true));
        }
        let refused = (most + more > 1_024).then_some(WriteError::TooMuch(TooMuch::Ops));
        assert_eq!(
            bench.write(&[Change::Delete { key: key.clone() }]).err(),
            refused,
            "a delete must be refused exactly if it needs too many operations"
        );
        assert_eq!(
            value::read(bench.store.dag(), &key).found == Found::Nothing,
            more == 0,
            "a set must be deleted entirely exactly within the limit of {most} members: it had {more} more"
        );
    }
}

/// Returns the error of an invalid entry, and records that this error was covered.
type Refused<'a> = &'a dyn Fn(Result<Entry, EntryError>) -> Option<EntryError>;

/// Checks that every `EntryError` can occur.
fn entries(_: &mut Rng) {
    let untried = RefCell::new(UNFORMED.iter().copied().collect::<SortedSet<_>>());
    let refused = |made: Result<Entry, EntryError>| {
        made.err().inspect(|error| {
            untried.borrow_mut().remove(unformed(error));
        })
    };
    encodings(&refused);
    lengths(&refused);
    assert_eq!(
        untried.into_inner(),
        SortedSet::new(),
        "every entry error must be exercised: those on the left were not"
    );
}

/// Checks the limit on an entry's body, and that oversized input is rejected before parsing.
fn lengths(refused: Refused<'_>) {
    let zeros = vec![0; MAX_ENTRY_BYTES + 1];
    let signed = |bytes: usize| {
        let (ops, parents) = (&[Op::Put { key: b"k", value: &zeros[..bytes] }], Vec::new());
        let draft =
            Draft { store: Hash::ZERO, seq: 1, prev: Hash::ZERO, parents, hlc: Hlc(1), ops };
        Entry::sign(&author(0), draft)
    };
    // The number of operations, the kind, the key with its length, and the length of the value.
    let most = MAX_BODY_BYTES - (1 + 1 + 2 + 3);
    assert_eq!(
        refused(signed(most).and_then(|it| Entry::decode(it.bytes().clone()))),
        None,
        "an entry with the longest body must be accepted"
    );
    assert_eq!(
        refused(signed(most + 1)),
        Some(EntryError::BodyTooLong),
        "an entry with a body above the limit must be refused"
    );
    let zeros = Bytes::from(zeros);
    assert_ne!(
        refused(Entry::decode(zeros.slice(1..))),
        Some(EntryError::TooLong),
        "an entry of the greatest length must not be refused as too long"
    );
    assert_eq!(
        refused(Entry::decode(zeros)),
        Some(EntryError::TooLong),
        "an entry above the greatest length must be refused"
    );
}

/// Checks that only the canonical encoding of an entry is accepted.
fn encodings(refused: Refused<'_>) {
    let good = LimitsBench::new(0, 0).chain(1, 2, b"v", |_| true).remove(1);
    let body = &good.bytes()[good.head().len()..];
    let decoded = |change: &dyn Fn(&mut Header), body: &[u8]| {
        let mut header =
            Header { body_bytes: body.len() as u32, body: Hash::of(body), ..good.header().clone() };
        change(&mut header);
        let bytes = [&postcard::to_vec(&header).expect("a header")[..], &[1; 64], body].concat();
        refused(Entry::decode(bytes.into()))
    };
    let link = |by: u8, seq| Link { author: NodeId([by; 32]), seq, hash: Hash::ZERO };
    let headers: [&dyn Fn(&mut Header); 9] = [
        &|it| it.seq = 0,
        &|it| it.seq = 1,
        &|it| it.seq = 1 << 63,
        &|it| it.prev = Hash::ZERO,
        &|it| it.parents = vec![link(2, 1), link(1, 1)],
        &|it| it.parents = vec![link(1, 1), link(1, 2)],
        &|it| it.parents = vec![link(1, 0)],
        &|it| it.parents = (0..65).map(|by| link(by, 1)).collect(),
        &|it| it.parents = vec![Link { author: it.author, ..link(0, 1) }],
    ];
    for (number, change) in headers.into_iter().enumerate() {
        assert_eq!(decoded(change, body), Some(EntryError::Malformed), "header {number}");
    }
    assert_eq!(decoded(&|_| {}, body), None, "an unchanged entry must decode");
    assert_eq!(
        decoded(&|it| it.format[3] += 1, body),
        Some(EntryError::UnknownFormat),
        "an entry of a later format must be refused as such"
    );
    assert_eq!(
        decoded(&|it| it.body.0[31] ^= 1, body),
        Some(EntryError::WrongBody),
        "an entry must be refused if its body has another hash"
    );
    assert_eq!(
        decoded(&|it| it.body_bytes += 1, body),
        Some(EntryError::WrongBody),
        "an entry must be refused if its body has another length"
    );
    let written = |ops: &[Op<'_>]| postcard::to_vec(ops).expect("operations");
    let sealed = Op::Sealed { epoch: Hash::ZERO, nonce: [0; 24], text: b"" };
    let keys = |members, earlier| Op::Keys { epoch: Hash::ZERO, begins: None, members, earlier };
    let bodies = [
        ([body, &[0]].concat(), EntryError::Malformed),
        ([&[0x81, 0], &body[1..]].concat(), EntryError::Malformed),
        (written(&[]), EntryError::OpCount),
        (written(&vec![Op::Delete { key: b"k" }; 1_025]), EntryError::OpCount),
        (written(&[Op::SetRemove { key: b"k", member: b"" }]), EntryError::KeyLength),
        (written(&[sealed.clone(), sealed]), EntryError::Malformed),
        (written(&[keys(&[0; 63], &[])]), EntryError::Malformed),
        (written(&[keys(&[], &[0; 63])]), EntryError::Malformed),
        (written(&[keys(&[], &[0; 65 * 64])]), EntryError::Malformed),
        (written(&vec![keys(&[], &[]); 5]), EntryError::Malformed),
        (
            written(&[Op::Remove { node: NodeId([0; 32]), height: 1 << 63, hash: Hash::ZERO }]),
            EntryError::Malformed,
        ),
    ];
    for (number, (body, error)) in bodies.into_iter().enumerate() {
        assert_eq!(decoded(&|_| {}, &body), Some(error), "body {number}");
    }
}

/// Checks that a blob reference has one canonical form, and that each group of a blob can be
/// decrypted independently.
fn references(rng: &mut Rng) {
    let content = Hash::of(&rng.next_u64().to_le_bytes());
    for (bytes, key) in [(1, None), (256 << 30, Some(content.0))] {
        let reference = Reference { content, bytes, key };
        assert_eq!(
            Reference::read(reference.text().as_bytes()),
            Some(reference),
            "a blob's reference must be read back from its text"
        );
    }
    let ends = [
        "0",
        "01",
        "+1",
        "",
        "1:",
        "274877906945",
        &format!("1:{content}:"),
        &format!("1:{content}0"),
    ];
    let texts = ends.map(|end| format!("{content}:{end}"));
    for text in texts.into_iter().chain([format!("{}:1", "A".repeat(64))]) {
        assert_eq!(Reference::read(format!("quorate-content-1:{text}").as_bytes()), None, "{text}");
    }
    let (reference, group) =
        (Reference { content, bytes: 1, key: Some(content.0) }, GROUP_BYTES as usize);
    let mut bytes = vec![0; 2 * group + 9];
    reference.cipher(0, &mut bytes);
    assert_ne!(
        bytes[..group],
        bytes[group..2 * group],
        "two groups of a blob must be encrypted differently"
    );
    reference.cipher(1, &mut bytes[group..]);
    assert!(
        bytes[group..].iter().all(|byte| *byte == 0),
        "a group of a blob must be decryptable independently"
    );
}

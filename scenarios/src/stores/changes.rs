//! Random changes and hand-made entries, chosen from the store's current state so that most take
//! effect.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::entry::{Draft, Entry, Link, Newcomers, Op};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::reference::Reference;
use quorate_core::store::Change;
use quorate_core::value::Type;

use super::Kind;
use super::draw::KEYS;
use super::reference::draft::{BODY_MAX_BYTES, KEY_MAX_BYTES, OPS_MAX, SEALING_BYTES};
use super::reference::{DISTANCE_MAX, DRIFT_MS, PlainEntry};
use super::store_machine::StoreMachine;

const MEMBERS: [&[u8]; 3] = [b"x", b"\0", b"xy"];
const NUMBERS: [i64; 10] = [1, 1, 2, -3, 0, 64, 1000, i64::MAX, i64::MIN, i64::MAX - 1];

impl StoreMachine {
    pub(super) fn changes(&mut self, kind: Kind, seed: u64) -> Vec<Change> {
        let mut changes = match kind {
            Kind::Invite => return vec![self.invitation(seed)],
            Kind::Bulk => return self.bulk(),
            Kind::State => vec![self.statement()],
            Kind::Seal => {
                let newcomers = self.rng.any(&[Newcomers::ReadAll, Newcomers::ReadFromNow]);
                vec![if self.rng.one_in(3) {
                    Change::RotateKey
                } else {
                    Change::Seal { newcomers }
                }]
            }
            _ => vec![self.change(None)],
        };
        while self.rng.one_in(3) {
            let again = changes.iter().find_map(|it| match it {
                Change::Put { key, .. }
                | Change::Delete { key }
                | Change::Add { key, .. }
                | Change::Expect { key, .. } => Some(key.clone()),
                _ => None,
            });
            let again = again.filter(|_| self.rng.one_in(2));
            changes.push(self.change(again));
        }
        changes
    }

    /// Returns an invitation. In scripts `seed` is twice the invitee's number, plus one for a
    /// mirror. Any other seed invites the first non-member.
    fn invitation(&self, seed: u64) -> Change {
        let ids = &self.habits.ids;
        match ids.get(seed as usize / 2) {
            Some(&node) if seed % 2 == 1 => Change::Mirror { node },
            Some(&node) => Change::Invite { node },
            None => Change::Invite {
                node: *ids
                    .iter()
                    .find(|it| !self.reference.members.contains_key(it))
                    .unwrap_or(&ids[0]),
            },
        }
    }

    fn key(&mut self) -> Bytes {
        Bytes::from_static(self.rng.any(&KEYS[..self.habits.keys]))
    }

    fn change(&mut self, key: Option<Bytes>) -> Change {
        let key = key.unwrap_or_else(|| self.key());
        let (rng, heads) = (&mut self.rng, &self.seen.heads);
        let (member, number) = (Bytes::from_static(rng.any(&MEMBERS)), rng.any(&NUMBERS));
        let fitting: &[u8] = match heads.kind(&key).filter(|_| !rng.one_in(8)) {
            Some(Type::Register) => b"pprde",
            Some(Type::Counter) => b"aaande",
            Some(Type::Set) => b"jjllde",
            None => b"ppraaajjjldne",
        };
        match rng.any(fitting) {
            b'p' => {
                Change::Put { key, value: Bytes::from_static(rng.any(&[&b""[..], b"v", b"w"])) }
            }
            b'r' => {
                let long = Reference {
                    content: Hash::of(&key),
                    bytes: 1 << 20,
                    key: rng.one_in(2).then_some([3; 32]),
                };
                Change::Put { key, value: long.text().into() }
            }
            b'n' => Change::Put { key, value: format!(" {number}\n").into() },
            b'a' => Change::Add { key, delta: number },
            b'j' => Change::SetAdd { key, member },
            b'l' => Change::SetRemove { key, member },
            b'd' => Change::Delete { key },
            _ => {
                let mut heads = heads.head_hashes(&key);
                rng.shuffle(&mut heads);
                match rng.below(6) {
                    0 => drop(heads.pop()),
                    1 => heads.push(Hash::ZERO),
                    2 => heads.clear(),
                    _ => {}
                }
                Change::Expect { key, heads }
            }
        }
    }

    fn statement(&mut self) -> Change {
        let (node, rng) = (self.rng.any(&self.habits.ids), &mut self.rng);
        // The last identity usually acts as a mirror that is admitted and removed repeatedly.
        let mirror = self.habits.ids[self.habits.ids.len() - 1];
        match rng.below(8) {
            0 | 1 => Change::Invite { node },
            2 => Change::Mirror { node },
            3 | 4 if node != self.reference.me || rng.one_in(2) => Change::Remove { node },
            _ if self.store.membership().may_hold(&mirror) => Change::Remove { node: mirror },
            _ => Change::Mirror { node: mirror },
        }
    }

    /// Returns a write at one of the limits, or one that fills pages.
    fn bulk(&mut self) -> Vec<Change> {
        let (key, more) = (self.key(), self.rng.below(2) as usize);
        let put = |key: Vec<u8>, bytes: usize| Change::Put {
            key: key.into(),
            value: vec![7; bytes].into(),
        };
        let numbered = |n: usize| format!("a{n:03}{}", "-".repeat(n % 50)).into_bytes();
        match self.rng.below(8) {
            0 => {
                vec![put(vec![b'k'; (KEY_MAX_BYTES + more) * self.rng.below(4).min(1) as usize], 1)]
            }
            1 => vec![Change::SetAdd {
                key,
                member: vec![b'm'; (KEY_MAX_BYTES + more) * self.rng.below(4).min(1) as usize]
                    .into(),
            }],
            2 => {
                // The 10 bytes of overhead are the operation count, the kind, the key with its
                // length, and the value's length.
                let room =
                    BODY_MAX_BYTES - usize::from(self.reference.newest().is_some()) * SEALING_BYTES;
                vec![put(b"long".to_vec(), room - 10 + more)]
            }
            3 => (0..OPS_MAX + more).map(|n| put(numbered(n % 7), 1)).collect(),
            4 => vec![put(b"long".to_vec(), 130 << 10)],
            5 => (0..20)
                .map(|n| Change::SetAdd {
                    key: key.clone(),
                    member: numbered(n * 7).repeat(4).into(),
                })
                .collect(),
            _ => (0..40).map(|_| put(numbered(self.rng.below(80) as usize), 1)).collect(),
        }
    }

    /// Ingests entries that no store would write, usually from an identity without a store.
    pub(super) fn forge(&mut self) {
        let from = self.rng.any(&self.habits.ids);
        if let Some(late) = self.withheld.take() {
            return self.take(from, &[late]);
        }
        let ids = &self.habits.ids;
        let member = (self.habits.nodes..ids.len()).find(|by| self.reference.is_active(&ids[*by]));
        let anybody = self.rng.below(ids.len() as u64) as usize;
        let own = ids.iter().position(|it| *it == self.reference.me).filter(|_| self.rng.one_in(5));
        let by = own.or(member).filter(|_| !self.rng.one_in(12)).unwrap_or(anybody);
        let author = self.habits.ids[by];
        let mut seq = self.reference.top(author) + 1;
        seq -= if self.rng.one_in(20) { self.rng.below(seq) } else { 0 };
        let (prev, before) =
            self.reference.stamp((author, seq - 1)).unwrap_or((Hash([1; 32]), Hlc::ZERO));
        let hlc = Hlc((self.wall.0 << 16).max(before.0 + 1));
        let mut draft =
            Draft { store: self.store.id(), seq, prev, parents: Vec::new(), hlc, ops: &[] };
        let (mut is_signed, mut has_next) = (true, self.rng.one_in(3));
        match self.rng.below(16) {
            0 => (draft.store, has_next) = (Hash([2; 32]), false),
            1 => draft.hlc = Hlc(before.0.saturating_sub(self.rng.below(2)).max(1)),
            2 => {
                draft.hlc =
                    Hlc((self.wall.0 + DRIFT_MS + self.rng.any(&[0, 1, 5_000, 700_000])) << 16);
            }
            3 | 8 | 9 => draft.hlc = Hlc(self.reference.clock.0.max(before.0 + 1)),
            4 => (draft.seq, draft.prev) = (seq + DISTANCE_MAX - self.rng.below(2), Hash([3; 32])),
            5 if seq > 1 => draft.prev = Hash([4; 32]),
            6 | 7 => (is_signed, has_next) = (false, !self.rng.one_in(3)),
            _ => {}
        }
        let mut made = vec![self.made(by, draft.clone(), is_signed)];
        if has_next {
            let hlc = Hlc(draft.hlc.0 + self.rng.below(6).min(1));
            // The successor may refer to a different predecessor than the one sent with it.
            let prev = if self.rng.one_in(4) { Hash([6; 32]) } else { made[0].entry.hash() };
            made.push(self.made(by, Draft { seq: draft.seq + 1, prev, hlc, ..draft }, true));
            self.withheld = self.rng.one_in(2).then(|| made.remove(0));
        }
        self.take(from, &made);
    }

    /// Returns an entry with a random operation and random dependencies.
    fn made(&mut self, by: usize, draft: Draft<'_>, is_signed: bool) -> Arc<PlainEntry> {
        let (key, node) = (self.key(), self.rng.any(&self.habits.ids));
        // Prefers members with a truncated chain, because a membership change may move the
        // truncation point.
        let ended =
            self.reference.members.iter().find(|(_, it)| it.limit.is_some_and(|end| end > 0));
        let node = ended.filter(|_| self.rng.one_in(2)).map_or(node, |(node, _)| *node);
        let (rng, reference) = (&mut self.rng, &self.reference);
        let mut parents = Vec::new();
        for &author in self.habits.ids.iter().filter(|it| **it != self.habits.ids[by]) {
            let seq = (reference.top(author) + rng.below(12) / 10)
                .saturating_sub(rng.below(3) / 2)
                .max(1);
            let hash = reference.hash((author, seq));
            parents.extend(rng.one_in(if hash.is_some() { 3 } else { 5 }).then_some(Link {
                author,
                seq,
                hash: hash.unwrap_or(Hash([5; 32])),
            }));
        }
        let sealed = reference
            .held
            .values()
            .rfind(|applied| applied.known.epoch().is_some())
            .map(|applied| applied.known.entry.ops());
        let height = (reference.top(node) + 1).saturating_sub(rng.below(4));
        let (key, member) = (&key[..], rng.any(&MEMBERS));
        let op = match rng.below(if is_signed { 11 } else { 5 }) {
            0 => Op::Delete { key },
            1 => Op::Add { key, delta: 1, total: rng.any(&NUMBERS) },
            2 => Op::SetAdd { key, member },
            3 => Op::SetRemove { key, member },
            5 | 6 => Op::Invite { node },
            7 => Op::Mirror { node },
            8 | 10 => Op::Remove {
                node,
                height,
                hash: reference.hash((node, height)).unwrap_or(Hash::ZERO),
            },
            // Ciphertext copied into another entry must have no effect.
            9 if sealed.is_some() => {
                sealed.and_then(|mut ops| ops.pop()).expect("an encrypted entry has an operation")
            }
            _ => Op::Put { key, value: b"by hand" },
        };
        let mut entry =
            Entry::sign(&self.habits.identities[by], Draft { parents, ops: &[op], ..draft })
                .expect("the entry should be within the size limit");
        if !is_signed {
            let mut bytes = entry.bytes().to_vec();
            bytes[entry.head().len() - 20] ^= 1;
            entry = Entry::decode(bytes.into()).expect("any bytes decode as a signature");
        }
        PlainEntry::new(entry, &[], is_signed)
    }
}

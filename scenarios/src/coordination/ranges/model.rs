//! A sequential store that keeps a full copy of every revision, and the requests that it explains.

use bytes::Bytes;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::registry::kv::{
    self, Branch, Compare, Keys, Op, Operand, Outcome, Put, Select, Txn,
};
use quorate_core::registry::{Item, Relation};
use quorate_sim::Rng;

/// The number of distinct keys.
const KEYS: u8 = 20;
/// All keys are also candidates for this election.
pub(super) const ELECTION: &[u8] = b"e";

/// A transaction: if no key in `guard` was modified since `seen`, put `key` and read `range`.
/// Otherwise delete `range` in a nested transaction.
#[derive(Clone, Debug)]
pub(super) struct Write {
    key: Bytes,
    guard: Keys,
    seen: u64,
    range: Keys,
}

/// What a transaction returns: whether its comparison held, and the items that it read or deleted.
pub(super) type Returned = (bool, Vec<Item>);

/// A change as a watch reports it: the revision, the key, the new item and the previous one.
pub(super) type KeyChange = (u64, Bytes, Option<Item>, Option<Item>);

fn key(number: u64) -> Bytes {
    Bytes::from([ELECTION, b"/", &[b'a' + number as u8]].concat())
}

pub(super) fn any_range(rng: &mut Rng, widest: u64) -> Keys {
    let first = rng.below(KEYS.into());
    Keys::Range { start: key(first), end: Some(key(first + 1 + rng.below(widest))) }
}

impl Write {
    pub(super) fn any(rng: &mut Rng, seen: u64) -> Write {
        let seen = seen.saturating_sub(rng.below(8));
        let key = key(rng.below(KEYS.into()));
        Write { key, guard: any_range(rng, 4), seen, range: any_range(rng, 4) }
    }

    /// The value starts with `ticket`, which identifies the request in the log.
    pub(super) fn txn(&self, ticket: u64) -> Txn {
        let value = Some(Bytes::from(ticket.to_be_bytes().repeat(12)));
        let put = Op::Put(Put { key: self.key.clone(), value, ..Put::default() });
        let mut txn = Txn::of(vec![put, Op::Select(Select::new(self.range.clone()))]);
        let (relation, operand) = (Relation::Less, Operand::Modified(self.seen as i64 + 1));
        txn.root.compare = vec![Compare { keys: self.guard.clone(), relation, operand }];
        let then = vec![Op::Delete { keys: self.range.clone(), previous: true }];
        txn.root.otherwise = vec![txn.nest(Branch { then, ..Branch::default() })];
        txn
    }
}

pub(super) fn returned(reply: kv::Reply) -> Option<Returned> {
    match <[Outcome; 3]>::try_from(reply.outcomes).ok()? {
        [Outcome::Branch(true), _, Outcome::Select(read)] => Some((true, read.run().collect())),
        [Outcome::Branch(false), _, Outcome::Deleted { previous, .. }] => Some((false, previous)),
        _ => None,
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    /// The last log entry that the model has applied.
    pub(super) revision: u64,
    /// The highest revision to which a client has compacted.
    pub(super) compacted: u64,
    /// The submitted transactions, and the revision and result of those in the log.
    pub(super) writes: SortedMap<u64, Write>,
    pub(super) results: SortedMap<u64, (u64, Returned)>,
    states: SortedMap<u64, SortedMap<Bytes, Item>>,
}

impl Model {
    fn state(&self, revision: u64) -> SortedMap<Bytes, Item> {
        self.states.range(..=revision).next_back().map(|(_, it)| it.clone()).unwrap_or_default()
    }

    pub(super) fn items(&self, keys: &Keys, revision: u64) -> Vec<Item> {
        self.state(revision).into_values().filter(|item| keys.contains(&item.key)).collect()
    }

    /// The history begins when the feature level is raised, which precedes every write.
    pub(super) fn is_before_writes(&self, revision: u64) -> bool {
        self.states.range(..=revision).next().is_none()
    }

    pub(super) fn changes(&self, keys: &Keys, from: u64) -> impl Iterator<Item = KeyChange> {
        self.states.range(from..).flat_map(move |(&revision, after)| {
            let before = self.state(revision - 1);
            let all: SortedSet<&Bytes> = before.keys().chain(after.keys()).collect();
            let change = |key: &Bytes| {
                (revision, key.clone(), after.get(key).cloned(), before.get(key).cloned())
            };
            let watched = all.into_iter().filter(|key| keys.contains(key));
            watched.map(change).filter(|it| it.2 != it.3).collect::<Vec<_>>()
        })
    }

    /// Applies the command of the entry at `self.revision`.
    pub(super) fn apply(&mut self, command: &kv::Command) -> Result<(), &'static str> {
        let revision = self.revision;
        let value = match command {
            kv::Command::Txn(txn) => match &txn.root.then[0] {
                Op::Put(Put { value: Some(value), .. }) => value.clone(),
                _ => return Err("the log must have only submitted transactions"),
            },
            kv::Command::Compact(floor) => {
                self.compacted = self.compacted.max(*floor);
                return Ok(());
            }
            _ => return Err("the log must have only submitted commands"),
        };
        let ticket = u64::from_be_bytes(*value.first_chunk().expect("a value has its ticket"));
        let (Write { key, guard, seen, range }, mut state) =
            (self.writes[&ticket].clone(), self.state(revision));
        let held = self.items(&guard, revision).iter().all(|item| item.mod_revision <= seen);
        if held {
            let (create_revision, version) =
                state.get(&key).map_or((revision, 1), |it| (it.create_revision, it.version + 1));
            let (mod_revision, lease) = (revision, None);
            state.insert(
                key.clone(),
                Item { key, value, create_revision, mod_revision, version, lease },
            );
        } else {
            state.retain(|key, _| !range.contains(key));
        }
        self.states.insert(revision, state);
        let items = self.items(&range, revision - u64::from(!held));
        match self.results.insert(ticket, (revision, (held, items))) {
            Some(_) => Err("a transaction must take effect at most once, but is in the log twice"),
            None => Ok(()),
        }
    }
}

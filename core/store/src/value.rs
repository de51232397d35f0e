//! Reading a key's value from the heads of its slots. A value is a register, a counter or a set.
//!
//! - A **register** is its winning head. The value itself is in that entry's body.
//! - A **counter** is the sum of its heads' per-author totals. An author's later addition replaces
//!   its earlier one, so there is one head per author, and concurrent additions do not conflict.
//!   This is a PN-counter (Shapiro et al. 2011, section 3.1.3), with the two vectors folded into
//!   one signed total per author.
//! - A **set** consists of the members whose slot has an addition among its heads.
//!
//! Putting a number to a counter sets it by adding the difference from its current local value. If
//! two nodes set it concurrently, both differences are counted, like any two additions.
//!
//! A key has one type at a time, and writing another type is refused until the key is deleted. If
//! two nodes write different types concurrently, a register or counter hides a set, and the heads
//! show both. Deleting a key or a set member removes only the writes that the author has seen, so a
//! concurrent write survives regardless of timestamps. No read therefore depends on a tombstone,
//! and pruning one changes nothing ([`crate::checkpoint`]). An addition to a counter that reads as
//! deleted starts again from zero.

use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::dag::{Cursor, Dag, Heads, Kind, SlotName, Write, is_undecided};
use crate::hash::Hash;
use crate::sigchain::Chains;

/// The value at a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Found {
    /// The key has no value, or was deleted.
    Nothing,
    /// A register, whose value is in the body of this write's entry.
    Register(Write),
    /// A counter's value, which saturates at the limits of `i64`.
    Counter(i64),
    /// A set's members, in order.
    Set(Vec<Vec<u8>>),
}

/// The result of reading a key: its value, and whether it has a conflict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// The winning value.
    pub found: Found,
    /// Whether concurrent writes lost to this value. Writing the key again resolves the conflict.
    pub conflict: bool,
}

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Type {
    /// A single value. The last writer wins.
    Register,
    /// An integer that supports concurrent additions.
    Counter,
    /// A set that supports concurrent additions and removals.
    Set,
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Type::Register => "register",
            Type::Counter => "counter",
            Type::Set => "set",
        })
    }
}

impl Found {
    /// Returns the value's type, or `None` if there is no value.
    #[must_use]
    pub fn kind(&self) -> Option<Type> {
        match self {
            Found::Nothing => None,
            Found::Register(_) => Some(Type::Register),
            Found::Counter(_) => Some(Type::Counter),
            Found::Set(_) => Some(Type::Set),
        }
    }
}

/// Reads `key`.
#[must_use]
pub fn read(dag: &Dag, key: &[u8]) -> Reading {
    read_slots(&mut KeySlots::of(dag, key))
}

/// [Reads](read) many keys, which must be sorted. Faster than separate reads.
#[must_use]
pub fn read_all<K: AsRef<[u8]>>(dag: &Dag, keys: &[K]) -> Vec<Reading> {
    let mut readings = Vec::with_capacity(keys.len());
    dag.values_at(keys.iter().map(AsRef::as_ref), |heads, is_all| {
        readings.push(match is_all {
            true => reading(&heads, Vec::new()),
            false => read(dag, keys[readings.len()].as_ref()),
        });
    });
    readings
}

/// Returns the type of the value at `key`, or `None` if it has none. Unlike [`read`], stops at a
/// set's first member.
#[must_use]
pub fn kind(dag: &Dag, key: &[u8]) -> Option<Type> {
    let mut slots = KeySlots::of(dag, key);
    while let Some((is_value, heads)) = slots.heads() {
        match heads.first().map(|winner| winner.kind) {
            Some(Kind::Put | Kind::Refer) if is_value => return Some(Type::Register),
            Some(Kind::Add) if is_value => return Some(Type::Counter),
            _ if heads.iter().any(|head| head.kind == Kind::SetAdd) => return Some(Type::Set),
            _ => slots.advance(),
        }
    }
    None
}

/// Like [`kind`] for many keys, which must be sorted. Faster than separate calls.
pub(crate) fn kinds(dag: &Dag, keys: &[&[u8]]) -> Vec<Option<Type>> {
    let mut kinds = Vec::with_capacity(keys.len());
    dag.values_at(keys.iter().copied(), |heads, is_all| {
        kinds.push(match heads.first().map(|winner| winner.kind) {
            Some(Kind::Put | Kind::Refer) => Some(Type::Register),
            Some(Kind::Add) => Some(Type::Counter),
            _ if is_all => None,
            _ => kind(dag, keys[kinds.len()]),
        });
    });
    kinds
}

/// Returns the members of the set at `key`, even if a register or counter hides it.
pub(crate) fn members(dag: &Dag, key: &[u8]) -> Vec<Vec<u8>> {
    let (mut slots, mut members) = (KeySlots::of(dag, key), Vec::new());
    while let Some((_, heads)) = slots.heads() {
        if heads.iter().any(|head| head.kind == Kind::SetAdd) {
            members.extend(slots.member().map(<[u8]>::to_vec));
        }
        slots.advance();
    }
    members
}

/// Returns the entry hashes of all heads at `key`, including tombstones. An entry that changed
/// several set members appears once for each. The result changes whenever the value does.
#[must_use]
pub fn standing(dag: &Dag, chains: &Chains, key: &[u8]) -> Vec<Hash> {
    let (mut slots, mut hashes) = (KeySlots::of(dag, key), Vec::new());
    while let Some((_, heads)) = slots.heads() {
        let metas = heads.iter().filter_map(|head| chains.meta(head.place));
        hashes.extend(metas.map(|meta| meta.hash));
        slots.advance();
    }
    hashes
}

/// A cursor over the slots of one key: its value slot, and then its members' slots.
struct KeySlots<'a> {
    cursor: Cursor<'a>,
    /// The prefix that the names of the key's slots share.
    stem: Vec<u8>,
}

impl<'a> KeySlots<'a> {
    fn of(dag: &'a Dag, key: &[u8]) -> KeySlots<'a> {
        let mut stem = SlotName::prefix(key).into_vec();
        stem.extend([0, 1]);
        let cursor = dag.slots_from(&stem);
        stem.pop();
        KeySlots { cursor, stem }
    }

    /// Switches to the key at the cursor's position. Returns `false` at the end.
    fn enter(&mut self) -> bool {
        let Some(name) = self.cursor.name() else { return false };
        self.stem.clear();
        self.stem.extend_from_slice(SlotName::stem(name));
        true
    }

    /// Returns the current slot's name after the stem: a tag byte, followed by the member if any.
    /// Returns `None` past the key's last slot.
    fn rest(&self) -> Option<&[u8]> {
        let rest = self.cursor.name()?.strip_prefix(&self.stem[..])?;
        // Any other tag is an escaped zero byte, which belongs to a longer key.
        matches!(rest, [1 | 2, ..]).then_some(rest)
    }

    /// Returns whether the current slot is the value slot, and its heads. Returns `None` past the
    /// key's last slot.
    fn heads(&self) -> Option<(bool, Heads)> {
        self.rest().map(|rest| (rest[0] == 1, self.cursor.heads()))
    }

    fn member(&self) -> Option<&[u8]> {
        self.rest()?.strip_prefix(&[2])
    }

    fn advance(&mut self) {
        self.cursor.advance();
    }
}

/// Iterates in order over the keys that start with `prefix` and their values, beginning at `from`.
/// Skips keys without a value.
pub fn scan<'a>(
    dag: &'a Dag,
    from: &[u8],
    prefix: &'a [u8],
) -> impl Iterator<Item = (Vec<u8>, Reading)> + use<'a> {
    let mut scan = Scan::new(dag, from, prefix);
    core::iter::from_fn(move || scan.next_key().map(|(key, reading)| (key.to_vec(), reading)))
}

/// Like [`scan`], but lends each key instead of allocating it. Meant for scans of millions of keys.
pub struct Scan<'a> {
    slots: KeySlots<'a>,
    prefix: &'a [u8],
    key: Vec<u8>,
}

impl<'a> Scan<'a> {
    /// Starts a scan at the first slot at or after the encoded name `from`.
    #[must_use]
    pub fn new(dag: &'a Dag, from: &[u8], prefix: &'a [u8]) -> Scan<'a> {
        let slots = KeySlots { cursor: dag.slots_from(from), stem: Vec::new() };
        Scan { slots, prefix, key: Vec::new() }
    }

    /// Returns the next key and its value.
    pub fn next_key(&mut self) -> Option<(&[u8], Reading)> {
        while self.slots.enter() {
            SlotName::key(&self.slots.stem, &mut self.key);
            if !self.key.starts_with(self.prefix) {
                if self.key.as_slice() > self.prefix {
                    return None;
                }
                self.slots.advance();
                continue;
            }
            let reading = read_slots(&mut self.slots);
            if reading.found != Found::Nothing {
                return Some((&self.key, reading));
            }
        }
        None
    }
}

impl fmt::Debug for Scan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan").field("after", &self.key).finish_non_exhaustive()
    }
}

/// Reads one key's slots, and leaves the cursor after them.
fn read_slots(slots: &mut KeySlots<'_>) -> Reading {
    let (mut value, mut members) = (Heads::None, Vec::new());
    while let Some((is_value, heads)) = slots.heads() {
        if is_value {
            value = heads;
        } else if heads.iter().any(|head| head.kind == Kind::SetAdd) {
            members.extend(slots.member().map(<[u8]>::to_vec));
        }
        slots.advance();
    }
    reading(&value, members)
}

/// Computes a key's value from the heads of its value slot and its set members.
fn reading(value: &Heads, members: Vec<Vec<u8>>) -> Reading {
    let has_members = !members.is_empty();
    let found = match value.first() {
        Some(winner) if matches!(winner.kind, Kind::Put | Kind::Refer) => Found::Register(*winner),
        Some(winner) if winner.kind == Kind::Add => Found::Counter(sum(value)),
        _ if members.is_empty() => Found::Nothing,
        _ => Found::Set(members),
    };
    // A register or counter may hide a set.
    let hides = has_members && !matches!(found, Found::Set(_));
    Reading { found, conflict: is_undecided(value) || hides }
}

/// Returns the value of a counter with these heads.
fn sum(heads: &[Write]) -> i64 {
    bug!(counter_reads_the_winner => let heads = &heads[..1]);
    let additions = heads.iter().filter(|head| head.kind == Kind::Add);
    let sum: i128 = additions.map(|head| i128::from(head.total)).sum();
    i64::try_from(sum).unwrap_or(if sum > 0 { i64::MAX } else { i64::MIN })
}

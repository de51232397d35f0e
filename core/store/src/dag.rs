//! The merge: which writes to a key are current, and which of those a read returns.
//!
//! Every write to a key cites the writes that it has seen and replaces. The writes that no other
//! write replaces are the key's *heads*. Usually there is one head, and concurrent writers leave
//! several. A read returns one of them, the *winner*, which is the same on every node: **causal
//! order decides first, then the HLC among concurrent heads, then the author's ID**. A later write
//! that cites all heads merges them into one.
//!
//! A write replaces (a) its author's earlier writes to the key, and (b) each cited author's writes
//! to the key up to the cited sequence number. Citations are not transitive, but this is
//! sufficient. An honest author cites every head that it has, and the writes that those replaced
//! are already gone, because an entry is applied only after the entries that it cites. A dishonest
//! author that cites less leaves more heads, but the same ones on every node. The definition *heads
//! = valid writes that no valid write replaces* depends only on the set of entries.
//!
//! When an author's chain is truncated ([`crate::sigchain`], [`crate::membership`]), its later
//! writes become invalid, and the writes that they replaced return. [`Dag::recount`] then
//! recomputes the heads of the affected keys from their full history, which is retained for this
//! purpose. Writes of a chain that was *overtaken* always take this slow path. An entry that cites
//! a position above the chain's cut did not wait for the entries below the cut, so a write that it
//! replaces may arrive after it.
//!
//! The same path handles entries whose decryption key arrives late ([`Dag::apply_late`]).
//!
//! **Slots.** A register or counter has one slot, and each member of a set has its own, so sets
//! need no extra rule: a member is in the set while one of its slot's heads is an addition. A
//! removal replaces only the additions that it has seen, so a concurrent addition survives (an
//! *observed-remove* set: Shapiro, Preguiça, Baquero, Zawirski, *A comprehensive study of
//! Convergent and Commutative Replicated Data Types*, 2011, section 3.3.5).
//!
//! **A delete removes only the writes that its author has seen.** No read therefore depends on a
//! tombstone, and pruning one is safe. If deletes won by their timestamps, pruning a tombstone
//! would change the winner.

mod image;
mod name;
mod slots;

use alloc::vec::Vec;
use core::ops::Bound;

use quorate_machine::NodeId;
use quorate_machine::cow::CowMap;
use quorate_machine::sorted::SortedMap;

use crate::entry::Op;
use crate::reference::Reference;
use crate::sigchain::{AuthorNo, ChainPosition, Chains};

use slots::{Slot, Slots};

pub use name::SlotName;
pub use slots::{Cursor, Heads};

/// The kind of change that a write makes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum Kind {
    /// Sets a register. The value is in the entry's body.
    Put,
    /// Empties the slot.
    Delete,
    /// Adds to a counter.
    Add,
    /// Adds the slot's member to the set.
    SetAdd,
    /// Removes the slot's member from the set.
    SetRemove,
    /// Like [`Put`](Self::Put), but the value is a [reference](crate::reference) to a blob.
    Refer,
}

/// One write to a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Write {
    /// The chain position of the write's entry.
    pub place: ChainPosition,
    /// The index of the operation within its entry.
    pub op: u16,
    /// The kind of change.
    pub kind: Kind,
    /// For [`Kind::Add`], the sum of the author's additions since the counter was last deleted.
    pub total: i64,
}

/// Writes from entries that were decrypted late, grouped by slot.
#[derive(Clone, Debug, Default)]
pub struct Late {
    writes: SortedMap<SlotName, Vec<Write>>,
}

impl Late {
    /// Adds the write of `op`, which has index `at` in the entry at `position`. An entry's operations
    /// must be added in order, because its last write to a slot wins.
    pub fn add(&mut self, (position, at): (ChainPosition, u16), op: &Op<'_>) {
        let Some((name, write)) = write_of(position, at, op) else { return };
        let writes = self.writes.entry(name).or_default();
        writes.retain(|before| before.place != position);
        writes.push(write);
    }
}

/// The merged state of a store: all slots with their heads and history.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Dag {
    slots: Slots,
    /// An index of the slots with [conflicting](is_undecided) heads, which avoids a full scan.
    undecided: CowMap<SlotName, ()>,
    /// An index of the slots to which a blob reference was ever written, even if it has been
    /// replaced. They are few, and the index avoids a full scan.
    referring: CowMap<SlotName, ()>,
}

impl Dag {
    /// Applies the operations of the entry at `position`, which cites `parents`, and returns the names
    /// of the slots written. Ignores operations that do not write to a key.
    pub fn apply<'a>(
        &mut self,
        position: ChainPosition,
        parents: &[ChainPosition],
        ops: impl Iterator<Item = &'a Op<'a>>,
        chains: &Chains,
    ) -> Vec<SlotName> {
        let writes = (0..).zip(ops).filter_map(|(at, op)| write_of(position, at, op));
        let mut writes: Vec<(SlotName, Write)> = writes.collect();
        self.note_references(writes.iter().map(|(name, write)| (name, write)));
        // The sort must be stable, because the last write to a slot wins.
        bug!(first_of_a_key_counts => writes.reverse());
        writes.sort_by(|(one, _), (other, _)| one.cmp(other));
        if chains.chain(position.author).was_overtaken() {
            for (name, write) in &writes {
                let others = self.history(name).filter(|of| of.place != position);
                self.recount_slot(name, others.chain([*write]).collect(), chains);
            }
        } else {
            let mut moved = Vec::new();
            self.slots.change_all(&writes, |slot, (name, write)| {
                let undecided = add(slot, *write, parents, chains);
                moved.extend(undecided.map(|undecided| (name.clone(), undecided)));
            });
            moved.iter().for_each(|(name, undecided)| self.set_undecided(name, *undecided));
        }
        writes.into_iter().map(|(name, _)| name).collect()
    }

    /// Applies writes that were decrypted after their entries arrived, and returns the names of the
    /// slots whose heads changed. Later writes may have replaced them already, so each slot's heads
    /// are recomputed from its full history. The result does not depend on the order in which
    /// writes became known.
    pub fn apply_late(&mut self, late: Late, chains: &Chains) -> Vec<SlotName> {
        let mut changed = Vec::new();
        self.note_references(
            late.writes.iter().flat_map(|(name, all)| all.iter().map(move |write| (name, write))),
        );
        for (name, writes) in late.writes {
            bug!(one_key_is_read_late => if !changed.is_empty() { break });
            bug!(late_writes_taken_for_new => {
                let last = writes.last().copied().into_iter().collect::<Vec<Write>>();
                self.slots.change(&name, |slot| slot.heads = last.into());
                changed.push(name);
                continue;
            });
            let all = self.history(&name).chain(writes).collect();
            if self.recount_slot(&name, all, chains) {
                changed.push(name);
            }
        }
        changed
    }

    fn note_references<'a>(&mut self, writes: impl Iterator<Item = (&'a SlotName, &'a Write)>) {
        for (name, _) in writes.filter(|(_, write)| write.kind == Kind::Refer) {
            self.referring.insert(name.clone(), ());
        }
    }

    /// Returns whether any slot may hold a blob reference.
    #[must_use]
    pub fn has_references(&self) -> bool {
        !self.referring.is_empty()
    }

    /// Iterates in order over the slots that may hold a blob reference. The caller must check their
    /// heads.
    pub fn referring(&self) -> impl Iterator<Item = &SlotName> {
        self.referring.keys()
    }

    /// Returns the heads of a slot, with the winner first.
    #[must_use]
    pub fn heads(&self, name: &SlotName) -> Heads {
        self.slots.heads(name.as_bytes())
    }

    /// Calls `each` with the heads of each of `names`, which must be sorted. Faster than separate
    /// lookups.
    pub(crate) fn heads_of(&self, names: &[SlotName], mut each: impl FnMut(Heads)) {
        self.slots.lookup_sorted(names.iter().map(SlotName::as_bytes), |heads, _| each(heads));
    }

    /// Calls `each` with the heads of the value slot of each of `keys`, which must be sorted. The
    /// flag is `true` if a quick check shows that the key has no set members.
    pub(crate) fn values_at<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        mut each: impl FnMut(Heads, bool),
    ) {
        let names: Vec<SlotName> = keys.map(SlotName::value).collect();
        let names = names.iter().map(SlotName::as_bytes);
        self.slots.lookup_sorted(names, |heads, has_kin| each(heads, !has_kin));
    }

    /// Iterates over all writes to a slot, valid or not, in no particular order.
    pub fn history(&self, name: &SlotName) -> impl Iterator<Item = Write> + use<> {
        self.slots.history(name.as_bytes()).into_iter()
    }

    /// Iterates over all writes to all slots, valid or not.
    pub fn writes(&self) -> impl Iterator<Item = (SlotName, Write)> {
        let mut slots = self.slots.iter();
        let each = core::iter::from_fn(move || {
            let name = SlotName::encoded(slots.name()?);
            let writes = self.slots.history_at(&slots);
            slots.advance();
            Some((name, writes))
        });
        each.flat_map(|(name, writes)| writes.into_iter().map(move |write| (name.clone(), write)))
    }

    /// Returns a cursor over the slots from `from` onwards and their heads, in order of name.
    #[must_use]
    pub fn slots_from(&self, from: &[u8]) -> Cursor<'_> {
        self.slots.from(from)
    }

    /// Iterates in order over the slots whose heads differ from those in `before`, an earlier
    /// clone, with the old and new heads. The cost is proportional to the writes since the clone,
    /// not to the number of slots.
    pub fn differences<'a>(
        &'a self,
        before: &'a Dag,
    ) -> impl Iterator<Item = (Vec<u8>, Heads, Heads)> + 'a {
        self.slots.differences(&before.slots)
    }

    /// Returns the approximate memory use of the slots, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.slots.bytes()
    }

    /// Returns the number of slots, including emptied ones.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns whether there are no slots.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.len() == 0
    }

    /// Iterates in order over the slots with conflicting concurrent values. A conflict between two
    /// types at one key is detected only when the key is read.
    pub fn undecided(&self) -> impl Iterator<Item = &SlotName> {
        self.undecided.keys()
    }

    /// Returns the number of slots with conflicting values.
    #[must_use]
    pub fn undecided_count(&self) -> usize {
        self.undecided.len()
    }

    /// Returns the number of conflicting slots whose names start with `prefix`.
    #[must_use]
    pub fn undecided_under(&self, prefix: &[u8]) -> usize {
        let from = self.undecided.range::<[u8]>((Bound::Included(prefix), Bound::Unbounded));
        from.take_while(|(name, ())| name.as_bytes().starts_with(prefix)).count()
    }

    /// Recomputes the heads of every slot that `author` wrote at a sequence number in `seqs`,
    /// after its chain's cut has moved. Returns the names of the slots whose heads changed. Scans
    /// all slots, because cuts are rare and an index by author would cost memory for every write.
    pub fn recount(
        &mut self,
        author: AuthorNo,
        seqs: core::ops::RangeInclusive<u64>,
        chains: &Chains,
    ) -> Vec<SlotName> {
        let touched =
            |write: &Write| write.place.author == author && seqs.contains(&write.place.seq);
        let (mut slots, mut found) = (self.slots.iter(), Vec::new());
        while let Some(name) = slots.name() {
            let writes = self.slots.history_at(&slots);
            if writes.iter().any(touched) {
                found.push((SlotName::encoded(name), writes));
            }
            slots.advance();
        }
        bug!(cut_reaches_one_key => found.truncate(1));
        let changed = found.into_iter().filter_map(|(name, writes)| {
            let changed = self.recount_slot(&name, writes, chains);
            changed.then_some(name)
        });
        changed.collect()
    }

    /// Replaces a slot's history with `all`, and computes its heads from the definition: *valid
    /// writes that no valid write replaces*. Returns whether the heads changed.
    fn recount_slot(&mut self, name: &SlotName, all: Vec<Write>, chains: &Chains) -> bool {
        let (mut heads, past) = partition_heads(all, chains, |position| chains.counts(position));
        sort(&mut heads, chains);
        let (changed, undecided) = (*heads != *self.heads(name), is_undecided(&heads));
        self.slots.set(name, Slot { heads: heads.into(), past });
        bug!(recounted_conflicts_stay_listed => if !undecided { return changed });
        self.set_undecided(name, undecided);
        changed
    }

    fn set_undecided(&mut self, name: &SlotName, undecided: bool) {
        if undecided {
            self.undecided.insert(name.clone(), ());
        } else {
            self.undecided.remove(name.as_bytes());
        }
    }

    /// Calls `each` with the heads that each slot would have if exactly the entries up to `marks`
    /// existed and were valid. Omits tombstones, which a checkpoint does not need.
    pub fn standing_at(
        &self,
        marks: impl Fn(AuthorNo) -> u64,
        chains: &Chains,
        mut each: impl FnMut(&SlotName, Write),
    ) {
        let within = |position: ChainPosition| position.seq <= marks(position.author);
        let mut slots = self.slots.iter();
        while let Some(name) = slots.name() {
            let (heads, all) = (slots.heads(), self.slots.history_at(&slots));
            let is_covered = |write: &Write| within(write.place) && chains.counts(write.place);
            let marked_heads = if all.iter().all(is_covered) {
                heads.to_vec()
            } else {
                partition_heads(all, chains, within).0
            };
            let mut live = marked_heads.into_iter().filter(Write::is_live).peekable();
            if live.peek().is_some() {
                let name = SlotName::encoded(name);
                live.for_each(|write| each(&name, write));
            }
            slots.advance();
        }
    }

    /// Applies a checkpoint: of the writes that it covers (`is_covered`), retains only those in
    /// `retained`. Returns the names of the slots whose value changed. The checkpoint must already
    /// have been applied to `chains`.
    pub fn rest_on(
        &mut self,
        is_covered: impl Fn(ChainPosition) -> bool,
        retained: Vec<(SlotName, Write)>,
        chains: &Chains,
    ) -> Vec<SlotName> {
        let before = core::mem::take(self);
        let mut mixed = Vec::new();
        self.note_references(retained.iter().map(|(name, write)| (name, write)));
        for (name, write) in retained {
            let is_mixed = self.slots.change(&name, |slot| match slot.heads {
                Heads::None if chains.counts(write.place) => {
                    slot.heads = Heads::One(write);
                    false
                }
                _ => {
                    slot.past.push(write);
                    true
                }
            });
            if is_mixed {
                mixed.push(name);
            }
        }
        for (name, write) in before.writes().filter(|(_, write)| !is_covered(write.place)) {
            self.slots.change(&name, |slot| slot.past.push(write));
            self.note_references([(&name, &write)].into_iter());
            mixed.push(name);
        }
        mixed.dedup();
        for name in mixed {
            let all = self.history(&name).collect();
            self.recount_slot(&name, all, chains);
        }
        // The rebuilt pages are not shared with `before`, so this compares all slots.
        let live = |heads: &Heads| heads.iter().copied().filter(Write::is_live).collect::<Vec<_>>();
        let otherwise =
            self.differences(&before).filter(|(_, one, other)| live(one) != live(other));
        otherwise.map(|(name, ..)| SlotName::encoded(&name)).collect()
    }
}

impl Write {
    /// Returns whether the write adds a value, as opposed to being a tombstone.
    #[must_use]
    pub fn is_live(&self) -> bool {
        !matches!(self.kind, Kind::Delete | Kind::SetRemove)
    }
}

/// Adds a write to a slot, replacing the heads that its author has seen. Returns whether the heads
/// now conflict, or `None` if that cannot have changed.
fn add(slot: &mut Slot, write: Write, parents: &[ChainPosition], chains: &Chains) -> Option<bool> {
    if slot.heads.is_empty() {
        slot.heads = Heads::One(write);
        return None;
    }
    let position = write.place;
    let replaces = |head: &Write| {
        bug!(set_remove_beats_unseen_add => if write.kind == Kind::SetRemove { return true });
        bug!(last_writer_wins_without_history => if matches!(write.kind, Kind::Put | Kind::Refer) {
            return true;
        });
        let covers = |cited: &ChainPosition| {
            cited.author == head.place.author && cited.seq >= head.place.seq
        };
        head.place.author == position.author
            || (!keeps(write.kind, head.kind) && parents.iter().any(covers))
    };
    let mut heads = Vec::with_capacity(slot.heads.len() + 1);
    for head in slot.heads.iter() {
        if !replaces(head) {
            heads.push(*head);
        } else if head.place != position {
            bug!(replaced_since_is_forgotten => {
                if head.place.seq <= chains.chain(head.place.author).mark() { continue }
            });
            slot.past.push(*head);
        }
    }
    heads.push(write);
    bug!(tombstone_dropped_at_once => if write.kind == Kind::Delete { heads.clear() });
    sort(&mut heads, chains);
    let (undecided, had_one) = (is_undecided(&heads), slot.heads.len() == 1);
    slot.heads = heads.into();
    (undecided || !had_one).then_some(undecided)
}

/// Returns whether these heads are conflicting values. Concurrent additions to a counter or a set
/// never conflict.
pub(crate) fn is_undecided(heads: &[Write]) -> bool {
    let mut live = heads.iter().filter(|head| head.is_live());
    live.clone().count() > 1 && !live.all(|head| matches!(head.kind, Kind::Add | Kind::SetAdd))
}

/// Partitions `all` into heads and other writes by the definition: *heads = valid writes that no
/// valid write replaces*.
fn partition_heads(
    all: Vec<Write>,
    chains: &Chains,
    counts: impl Fn(ChainPosition) -> bool,
) -> (Vec<Write>, Vec<Write>) {
    // For each author, the sequence numbers up to which its counter additions and its other writes
    // are replaced.
    let mut replaced: SortedMap<AuthorNo, [u64; 2]> = SortedMap::new();
    let mut replace = |position: &ChainPosition, kinds: &[usize]| {
        let up_to = replaced.entry(position.author).or_default();
        for kind in kinds {
            up_to[*kind] = position.seq.max(up_to[*kind]);
        }
    };
    for write in all.iter().filter(|write| counts(write.place)) {
        let meta = chains.meta(write.place).expect("the entry of a write is stored");
        replace(&ChainPosition { seq: write.place.seq - 1, ..write.place }, &[0, 1]);
        let adds = write.kind == Kind::Add;
        let kinds: &[usize] = if adds { &[1] } else { &[0, 1] };
        meta.parents().iter().for_each(|parent| replace(parent, kinds));
    }
    let is_head = |write: &Write| {
        let up_to = replaced.get(&write.place.author).copied().unwrap_or_default();
        let up_to = up_to[usize::from(write.kind != Kind::Add)];
        counts(write.place) && write.place.seq > up_to
    };
    all.into_iter().partition(is_head)
}

/// Returns whether `write` leaves a cited `head` in place. That is so for two counter additions,
/// since each holds only its own author's total.
fn keeps(write: Kind, head: Kind) -> bool {
    write == Kind::Add && head == Kind::Add
}

/// Sorts heads with the winner first: values before tombstones, then by descending HLC, then by
/// descending author ID.
fn sort(heads: &mut [Write], chains: &Chains) {
    let rank = |write: &Write| {
        let hlc = chains.meta(write.place).expect("the entry of a write is stored").hlc;
        let author = chains.chain(write.place.author).author();
        bug!(equal_clocks_not_told_apart => let author = NodeId([0; 32]));
        bug!(later_deletion_hides_a_write => return (true, hlc, author));
        (write.is_live(), hlc, author)
    };
    bug!(tie_broken_by_arrival => return);
    heads.sort_by_cached_key(|write| core::cmp::Reverse(rank(write)));
}

/// Returns the slot and the write of operation `at` of the entry at `position`, if it writes to a key.
pub(crate) fn write_of(position: ChainPosition, at: u16, op: &Op<'_>) -> Option<(SlotName, Write)> {
    let (kind, total) = match op {
        Op::Put { value, .. } if Reference::read(value).is_some() => (Kind::Refer, 0),
        Op::Put { .. } => (Kind::Put, 0),
        Op::Delete { .. } => (Kind::Delete, 0),
        Op::Add { total, .. } => (Kind::Add, *total),
        Op::SetAdd { .. } => (Kind::SetAdd, 0),
        Op::SetRemove { .. } => (Kind::SetRemove, 0),
        _ => return None,
    };
    Some((slot_of(op)?, Write { place: position, op: at, kind, total }))
}

/// Returns the slot that an operation writes to, if any.
pub(crate) fn slot_of(op: &Op<'_>) -> Option<SlotName> {
    match op {
        Op::Put { key, .. } | Op::Delete { key } | Op::Add { key, .. } => {
            Some(SlotName::value(key))
        }
        Op::SetAdd { key, member } | Op::SetRemove { key, member } => {
            Some(SlotName::member(key, member))
        }
        _ => None,
    }
}

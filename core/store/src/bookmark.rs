//! How far a reader has been told of a store, and what has changed since.
//!
//! What a store reads is a function of the entries that count, and no chain has gaps. So what a reader knows is said
//! by a version vector: of each author, up to which place of its chain ([`Told`]). From there any node that holds as
//! much can go on: *the keys that changed are those with a head that the vector does not cover.* Heads are enough,
//! because whatever replaced a write has seen it, and so came after it.
//!
//! **Changes come in the order of their clocks**, which is that of cause and effect, and the same everywhere. A key
//! that was written several times has its place after the last. So the vector can be told after each change, not only
//! after all: it covers every entry that was written up to then.
//!
//! A [`Bookmark`] is the vector on its way to another node, where authors have other numbers. A few bytes of each hash
//! say whether that node knows the same story. Where a chain was pruned above the reader's place, or cut below it,
//! nobody can tell any more what it lacks.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use crate::dag::{Dag, Heads, SlotName, Write};
use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::sigchain::{AuthorNo, Chain, Chains};
use crate::watch::Pattern;

/// The most changes that are told one by one: after more of them, all that stands there is told sooner.
pub const MAX_CHANGES: usize = 65_536;
/// The most chains in a bookmark, which travels in the head of a request.
pub const MAX_CHAINS: usize = 1024;
/// How much of an author's id, and of an entry's hash, a bookmark has, in bytes.
const SHORT: usize = 4;

/// How far a reader has been told of each chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// By the authors' numbers on this node.
    chains: Vec<Reached>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Reached {
    /// Every entry up to this place,
    seq: u64,
    /// and of the next one the operations before this one.
    op: u16,
}

/// A key that reads otherwise than its reader was told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Vec<u8>,
    /// Its last write; `None` where it changed without one: a chain was cut, or what was sealed has been read.
    write: Option<Written>,
    /// Whether the next change comes of the same entry.
    goes_on: bool,
}

/// A write's place in the order in which changes are told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Written {
    hlc: Hlc,
    author: NodeId,
    seq: u64,
    op: u16,
}

impl Told {
    /// Of everything in `chains` that counts.
    #[must_use]
    pub fn all(chains: &Chains) -> Told {
        let reached = |chain: &Chain| Reached { seq: chain.height(), op: 0 };
        Told { chains: chains.iter().map(reached).collect() }
    }

    /// Goes on past `change`, and past every entry that was written before it.
    pub fn pass(&mut self, change: &Change, chains: &Chains) {
        let Some(write) = &change.write else { return };
        self.chains.resize(chains.iter().count(), Reached::default());
        for (chain, reached) in chains.iter().zip(&mut self.chains) {
            while let Some(seq) = next_before(chain, reached.seq, write) {
                *reached = Reached { seq, op: 0 };
            }
            if chain.author() == write.author {
                let part = Reached { seq: write.seq - 1, op: write.op.saturating_add(1) };
                let goes_on = change.goes_on && !bug!(bookmarks_pass_whole_entries);
                *reached = if goes_on { part } else { Reached { seq: write.seq, op: 0 } };
            }
        }
    }

    fn covers(&self, write: &Write) -> bool {
        let reached = self.chains.get(write.place.author.0 as usize).copied().unwrap_or_default();
        let seq = write.place.seq;
        seq <= reached.seq || (seq == reached.seq + 1 && write.op < reached.op)
    }
}

/// The place after `seq` in `chain`, if it counts and was written before `write`.
fn next_before(chain: &Chain, seq: u64, write: &Written) -> Option<u64> {
    // What a checkpoint settled is passed at once: its entries are not all there.
    let next = (seq + 1).max(chain.mark());
    let before = |hlc| (hlc, chain.author(), next) < (write.hlc, write.author, write.seq);
    (next <= chain.height() && chain.hlc_at(next).is_some_and(before)).then_some(next)
}

/// The keys that match `pattern` and changed after what was `told`, in order; `None` for more than [`MAX_CHANGES`].
/// Costs a look at every slot of keys that begin as `pattern` does.
#[must_use]
pub fn changes(dag: &Dag, chains: &Chains, told: &Told, pattern: &Pattern) -> Option<Vec<Change>> {
    let mut start = SlotName::prefix(pattern.prefix()).into_vec();
    if let Pattern::Key(_) = pattern {
        // Where a key ends there is a zero.
        start.push(0);
    }
    let slots = dag.slots_from(&start).take_while(|(name, _)| name.starts_with(&start));
    gathered(slots.map(|(name, heads)| (name, heads.clone(), heads)), chains, told, pattern)
}

/// The same for a reader that was told all of `before`, an earlier clone of `dag`: what changed without a write is
/// among it too, and it costs a look at what was written since.
#[must_use]
pub fn changes_since(
    before: &Dag,
    (dag, chains): (&Dag, &Chains),
    told: &Told,
    pattern: &Pattern,
) -> Option<Vec<Change>> {
    gathered(dag.differences(before), chains, told, pattern)
}

/// The changes of those slots, each with its heads before and now.
fn gathered(
    slots: impl Iterator<Item = (Vec<u8>, Heads, Heads)>,
    chains: &Chains,
    told: &Told,
    pattern: &Pattern,
) -> Option<Vec<Change>> {
    let written = |write: &Write| {
        let hlc = chains.meta(write.place).expect("a write's entry is held").hlc;
        let author = chains.chain(write.place.author).author();
        Written { hlc, author, seq: write.place.seq, op: write.op }
    };
    let live = |heads: &Heads| heads.iter().copied().filter(Write::is_live).collect::<Vec<_>>();
    let mut changed: BTreeMap<Vec<u8>, Option<Written>> = BTreeMap::new();
    for (name, before, now) in slots {
        let last = now.iter().filter(|head| !told.covers(head)).map(written).max();
        if last.is_none() && live(&before) == live(&now) {
            continue;
        }
        let (key, _) = SlotName::parts(&name);
        if pattern.matches(&key) {
            let known = changed.entry(key).or_default();
            *known = last.max(*known);
        }
        if changed.len() > MAX_CHANGES {
            return None;
        }
    }
    let mut changed: Vec<_> = changed.into_iter().map(|(key, write)| (write, key)).collect();
    changed.sort_unstable();
    let entry = |write: &Option<Written>| write.map(|write| (write.author, write.seq));
    let next: Vec<_> =
        changed.iter().skip(1).map(|(write, _)| entry(write)).chain([None]).collect();
    let changes = changed.into_iter().zip(next).map(|((write, key), next)| {
        let goes_on = write.is_some() && entry(&write) == next;
        Change { key, write, goes_on }
    });
    Some(changes.collect())
}

/// What a reader has been told, for any node to go on from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    /// Ascending by author.
    chains: Vec<Chapter>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Chapter {
    author: [u8; SHORT],
    /// Of the last entry that has to be known, which stands for all before it: another story may be as long.
    hash: [u8; SHORT],
    seq: u64,
    op: u16,
    /// How many further entries have to be known, for the sake of keys whose turn is still to come.
    ahead: u64,
}

/// Why a node cannot tell what has changed since a bookmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lost {
    /// It lacks entries of which the reader has been told. They may come.
    Behind,
    /// What would have to be told was pruned, or chains were cut, or this is another story.
    Forgotten,
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Lost::Behind => "this node does not hold yet all that the reader has been told",
            Lost::Forgotten => {
                "what changed since then was pruned, or belongs to no chain any more"
            }
        })
    }
}

impl core::error::Error for Lost {}

impl Bookmark {
    /// For a reader that was `told` so much, and is on its way to all that counts in `chains`. `None` where a node cannot
    /// say so: there are more than [`MAX_CHAINS`], or one of them is pruned above that place.
    #[must_use]
    pub fn of(told: &Told, chains: &Chains) -> Option<Bookmark> {
        let mut chapters = Vec::new();
        for (number, chain) in chains.iter_from(AuthorNo(0)) {
            let Reached { seq, op } =
                told.chains.get(number.0 as usize).copied().unwrap_or_default();
            let ahead = chain.height().saturating_sub(seq);
            if seq == 0 && ahead == 0 {
                continue;
            }
            let hash = short(chain.hash_at(seq + ahead).filter(|_| seq >= chain.mark())?);
            chapters.push(Chapter { author: short(Hash(chain.author().0)), hash, seq, op, ahead });
        }
        chapters.sort_unstable_by_key(|chapter| chapter.author);
        (chapters.len() <= MAX_CHAINS).then_some(Bookmark { chains: chapters })
    }

    /// How far its reader has been told of `chains`.
    ///
    /// # Errors
    ///
    /// Where this node cannot go on from there.
    pub fn told(&self, chains: &Chains) -> Result<Told, Lost> {
        let (mut told, mut found, mut behind) = (Told::default(), 0, false);
        for chain in chains.iter() {
            let author = short(Hash(chain.author().0));
            let at = self.chains.binary_search_by_key(&author, |chapter| chapter.author);
            let Chapter { hash, seq, op, ahead, .. } =
                at.map(|at| self.chains[at]).unwrap_or_default();
            found += usize::from(at.is_ok());
            let needed = seq.saturating_add(ahead);
            if seq < chain.mark() || chain.cut().is_some_and(|cut| needed > cut) {
                return Err(Lost::Forgotten);
            }
            match chain.hash_at(needed) {
                Some(held) if at.is_ok() && short(held) != hash => return Err(Lost::Forgotten),
                _ => behind |= needed > chain.height(),
            }
            told.chains.push(Reached { seq, op });
        }
        if behind || found < self.chains.len() { Err(Lost::Behind) } else { Ok(told) }
    }
}

fn short(hash: Hash) -> [u8; SHORT] {
    core::array::from_fn(|at| hash.0[at])
}

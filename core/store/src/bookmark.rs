//! Bookmarks: a reader's position in a store, and the changes since that position.
//!
//! A store's contents are a function of its valid entries, and chains have no gaps. A reader's
//! position is therefore a version vector, with the last sequence number seen of each author
//! ([`ReadPosition`]). Any node that has at least those entries can resume from it: *the changed keys are
//! those with a head that the vector does not cover.* Checking heads is enough, because a write
//! that supersedes another is causally later.
//!
//! **Changes are delivered in timestamp order**, which is consistent with causality and the same on
//! every node. A key that was written several times is ordered by its last write. The vector can
//! therefore be reported after each change, not only at the end: it covers every entry written up
//! to that change.
//!
//! A [`Bookmark`] is the portable form of the vector, since each node numbers authors differently.
//! It includes a few bytes of each tip's hash, to detect that the receiving node has a different
//! branch of a chain. If a chain was pruned above the reader's position, or truncated below it, the
//! missed changes can no longer be determined.

use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use serde::{Deserialize, Serialize};

use crate::dag::{Dag, Heads, SlotName, Write};
use crate::hash::Hash;
use crate::hlc::Hlc;
use crate::sigchain::{AuthorNo, Chain, Chains};
use crate::watch::Pattern;

/// Maximum number of changes delivered individually. Beyond this, resending the current state is
/// faster.
pub const MAX_CHANGES: usize = 65_536;
quorate_machine::limit!(pub MAX_CHANGES: usize, 2..=32);
/// Maximum number of chains in a bookmark, which has to fit in a request header.
pub const MAX_CHAINS: usize = 1024;
/// Length of the prefixes of author IDs and entry hashes in a bookmark, in bytes.
const SHORT: usize = 4;

/// A reader's position in each chain, as a version vector.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadPosition {
    /// The position in each chain, indexed by this node's author numbers.
    chains: Vec<ChainProgress>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ChainProgress {
    /// The sequence number of the last entry that the reader has seen completely.
    seq: u64,
    /// The number of operations that the reader has seen of the following entry.
    op: u16,
}

/// A key whose value has changed since the reader's position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Vec<u8>,
    /// The key's last write. `None` if the key changed without a write, because a chain was
    /// truncated or an entry was decrypted.
    write: Option<WriteOrder>,
    /// Whether the next change belongs to the same entry.
    entry_continues: bool,
}

/// A write's sort key in the order in which changes are delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct WriteOrder {
    hlc: Hlc,
    author: NodeId,
    seq: u64,
    op: u16,
}

impl ReadPosition {
    /// Returns the position that covers all valid entries in `chains`.
    #[must_use]
    pub fn all(chains: &Chains) -> ReadPosition {
        let reached = |chain: &Chain| ChainProgress { seq: chain.height(), op: 0 };
        ReadPosition { chains: chains.iter().map(reached).collect() }
    }

    /// Advances the position past `change`, and past every entry written before it.
    pub fn pass(&mut self, change: &Change, chains: &Chains) {
        let Some(write) = &change.write else { return };
        self.chains.resize(chains.iter().count(), ChainProgress::default());
        for (chain, reached) in chains.iter().zip(&mut self.chains) {
            while let Some(seq) = next_before(chain, reached.seq, write) {
                *reached = ChainProgress { seq, op: 0 };
            }
            if chain.author() == write.author {
                let part = ChainProgress { seq: write.seq - 1, op: write.op.saturating_add(1) };
                *reached = if change.entry_continues {
                    part
                } else {
                    ChainProgress { seq: write.seq, op: 0 }
                };
            }
        }
    }

    fn covers(&self, write: &Write) -> bool {
        let reached = self.chains.get(write.place.author.0 as usize).copied().unwrap_or_default();
        let seq = write.place.seq;
        seq <= reached.seq || (seq == reached.seq + 1 && write.op < reached.op)
    }
}

/// Returns the sequence number after `seq` in `chain`, if that entry is valid and was written
/// before `write`.
fn next_before(chain: &Chain, seq: u64, write: &WriteOrder) -> Option<u64> {
    // Skip the checkpointed prefix in one step, because some of its entries have been pruned.
    let next = (seq + 1).max(chain.mark());
    let before = |hlc| (hlc, chain.author(), next) < (write.hlc, write.author, write.seq);
    (next <= chain.height() && chain.hlc_at(next).is_some_and(before)).then_some(next)
}

/// Returns the keys that match `pattern` and changed after the position `position`, in order. Returns
/// `None` if there are more than [`MAX_CHANGES`]. Scans every slot whose key starts with the
/// pattern's prefix.
#[must_use]
pub fn changes(
    dag: &Dag,
    chains: &Chains,
    position: &ReadPosition,
    pattern: &Pattern,
) -> Option<Vec<Change>> {
    let mut start = SlotName::prefix(pattern.prefix()).into_vec();
    if let Pattern::Key(_) = pattern {
        // A zero byte terminates the key in a slot name.
        start.push(0);
    }
    let slots = dag.slots_from(&start).take_while(|(name, _)| name.starts_with(&start));
    collect_changes(
        slots.map(|(name, heads)| (name, heads.clone(), heads)),
        chains,
        position,
        pattern,
    )
}

/// Like [`changes`], for a reader that has seen all of `before`, an earlier clone of `dag`. Also
/// finds keys that changed without a write. The cost is proportional to the writes since the clone.
#[must_use]
pub fn changes_since(
    before: &Dag,
    (dag, chains): (&Dag, &Chains),
    position: &ReadPosition,
    pattern: &Pattern,
) -> Option<Vec<Change>> {
    collect_changes(dag.differences(before), chains, position, pattern)
}

/// Computes the ordered changes from slots, each given with its previous and current heads.
fn collect_changes(
    slots: impl Iterator<Item = (Vec<u8>, Heads, Heads)>,
    chains: &Chains,
    position: &ReadPosition,
    pattern: &Pattern,
) -> Option<Vec<Change>> {
    let written = |write: &Write| {
        let hlc = chains.meta(write.place).expect("the entry of a write is stored").hlc;
        let author = chains.chain(write.place.author).author();
        WriteOrder { hlc, author, seq: write.place.seq, op: write.op }
    };
    let live = |heads: &Heads| heads.iter().copied().filter(Write::is_live).collect::<Vec<_>>();
    let mut changed: SortedMap<Vec<u8>, Option<WriteOrder>> = SortedMap::new();
    for (name, before, now) in slots {
        let last = now.iter().filter(|head| !position.covers(head)).map(written).max();
        if last.is_none() && live(&before) == live(&now) {
            continue;
        }
        let (key, _) = SlotName::parts(&name);
        if pattern.matches(&key) {
            let latest = changed.entry(key).or_default();
            *latest = last.max(*latest);
        }
        if changed.len() > MAX_CHANGES::get() {
            return None;
        }
    }
    let mut changed: Vec<_> = changed.into_iter().map(|(key, write)| (write, key)).collect();
    changed.sort_unstable();
    let entry = |write: &Option<WriteOrder>| write.map(|write| (write.author, write.seq));
    let next: Vec<_> =
        changed.iter().skip(1).map(|(write, _)| entry(write)).chain([None]).collect();
    let changes = changed.into_iter().zip(next).map(|((write, key), next)| {
        let goes_on = write.is_some() && entry(&write) == next;
        Change { key, write, entry_continues: goes_on }
    });
    Some(changes.collect())
}

/// A reader's position in a store, in a form from which any node can resume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    /// The position in each chain, in ascending order of authors.
    chains: Vec<ChainBookmark>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ChainBookmark {
    author: [u8; SHORT],
    /// The hash prefix of the last entry that the node must have. It identifies the whole chain up
    /// to there, since a forked branch may have the same length.
    hash: [u8; SHORT],
    seq: u64,
    op: u16,
    /// The number of entries after `seq` that the node must also have, because they affect keys
    /// that have not been delivered yet.
    ahead: u64,
}

/// The reason why a node cannot resume from a bookmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Lost {
    /// The node is missing entries that the reader has seen. They may still arrive.
    #[error("this node does not yet have all entries that the reader has seen")]
    Behind,
    /// The necessary history was pruned, or a chain was truncated, or the node has a different
    /// branch of a chain.
    #[error("the changes since that position were pruned, or are no longer part of any chain")]
    Forgotten,
}

impl Bookmark {
    /// Creates a bookmark for a reader at position `position` that is catching up with all valid
    /// entries in `chains`. Returns `None` if there are more than [`MAX_CHAINS`] chains, or one is
    /// pruned above the reader's position.
    #[must_use]
    pub fn of(position: &ReadPosition, chains: &Chains) -> Option<Bookmark> {
        let mut chapters = Vec::new();
        for (number, chain) in chains.iter_from(AuthorNo(0)) {
            let ChainProgress { seq, op } =
                position.chains.get(number.0 as usize).copied().unwrap_or_default();
            let ahead = chain.height().saturating_sub(seq);
            if seq == 0 && ahead == 0 {
                continue;
            }
            let hash = short(chain.hash_at(seq + ahead).filter(|_| seq >= chain.mark())?);
            chapters.push(ChainBookmark {
                author: short(Hash(chain.author().0)),
                hash,
                seq,
                op,
                ahead,
            });
        }
        chapters.sort_unstable_by_key(|chapter| chapter.author);
        (chapters.len() <= MAX_CHAINS).then_some(Bookmark { chains: chapters })
    }

    /// Converts the bookmark into a position in this node's `chains`.
    ///
    /// # Errors
    ///
    /// If this node cannot resume from the bookmark.
    pub fn told(&self, chains: &Chains) -> Result<ReadPosition, Lost> {
        let (mut position, mut found, mut behind) = (ReadPosition::default(), 0, false);
        for chain in chains.iter() {
            let author = short(Hash(chain.author().0));
            let at = self.chains.binary_search_by_key(&author, |chapter| chapter.author);
            let ChainBookmark { hash, seq, op, ahead, .. } =
                at.map_or_default(|at| self.chains[at]);
            found += usize::from(at.is_ok());
            let needed = seq.saturating_add(ahead);
            if seq < chain.mark() || chain.cut().is_some_and(|cut| needed > cut) {
                return Err(Lost::Forgotten);
            }
            match chain.hash_at(needed) {
                Some(stored) if at.is_ok() && short(stored) != hash => return Err(Lost::Forgotten),
                _ => behind |= needed > chain.height(),
            }
            position.chains.push(ChainProgress { seq, op });
        }
        if behind || found < self.chains.len() { Err(Lost::Behind) } else { Ok(position) }
    }
}

fn short(hash: Hash) -> [u8; SHORT] {
    core::array::from_fn(|at| hash.0[at])
}

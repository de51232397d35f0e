//! A summary of a node's copy of a store: the tip of every author's chain, and a digest of the
//! tips.
//!
//! A store is a set of chains, one per author. A chain is contiguous and hash-linked, so its
//! [`Tip`] (author, height and hash) identifies all of its entries. The [`Frontier`], the set of
//! tips, therefore identifies the store's contents. Two nodes with equal frontiers have the same
//! entries, so nodes compare frontiers and never lists of entries.
//!
//! The digest is the sum, modulo 2^256, of the tips' BLAKE3 hashes. This is AdHash (Bellare and
//! Micciancio, "A New Paradigm for Collision-Free Hashing: Incrementality at Reduced Cost", 1997).
//! It is independent of order, and updating a tip costs two hashes regardless of the number of
//! chains. Changed tips are only marked, and [`Frontier::digest`] folds them in later. Ingesting a
//! thousand entries by one author thus costs the digest as much as one entry.
//!
//! A 256-bit sum is not collision-resistant against an attacker who can choose many elements
//! (Wagner's generalized birthday attack). Here an element is the tip of a member's own chain, and
//! a forged sum would only make two nodes temporarily believe that they are in sync. The digest is
//! therefore used only to skip work, never as evidence. Proofs rely on the entries' hash links.

use core::ops::Bound;

use quorate_machine::NodeId;
use quorate_machine::cow::CowMap;
use serde::{Deserialize, Serialize};

use crate::hash::Hash;

/// The end of an author's chain, which identifies all of that author's entries on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tip {
    /// The chain's author.
    pub author: NodeId,
    /// The number of entries in the chain, which may be 0.
    pub height: u64,
    /// The hash of the entry at `height`; [`Hash::ZERO`] at height 0.
    pub hash: Hash,
    /// Whether the chain is permanently truncated here, by a proven fork or by the author's
    /// removal. The height may be 0.
    pub closed: bool,
}

impl Tip {
    /// Returns the tip of an unknown chain.
    #[must_use]
    pub const fn absent(author: NodeId) -> Tip {
        Tip { author, height: 0, hash: Hash::ZERO, closed: false }
    }

    /// Returns whether the chain is unknown: it has no entries and is not closed.
    #[must_use]
    pub const fn is_absent(&self) -> bool {
        self.height == 0 && !self.closed
    }

    /// Returns the fixed encoding used for hashing: author, height (little endian), hash, closed
    /// flag.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; 73] {
        let mut bytes = [0; 73];
        bytes[..32].copy_from_slice(&self.author.0);
        bytes[32..40].copy_from_slice(&self.height.to_le_bytes());
        bytes[40..72].copy_from_slice(&self.hash.0);
        bytes[72] = u8::from(self.closed);
        bytes
    }
}

/// The tips of a store's chains. Clones in constant time.
///
/// ```
/// # mod quorate_core { pub use quorate_machine as machine; pub use quorate_store::*; }
/// use quorate_core::frontier::{Frontier, Tip};
/// use quorate_core::hash::Hash;
/// use quorate_core::machine::NodeId;
///
/// let ada = Tip { author: NodeId([1; 32]), height: 3, hash: Hash::of(b"third"), closed: false };
/// let mut frontier = Frontier::default();
/// let empty = frontier.digest();
/// frontier.set(ada);
/// assert_eq!(frontier.get(ada.author), Some(ada));
/// assert_ne!(frontier.digest(), empty);
///
/// frontier.set(Tip::absent(ada.author));
/// assert_eq!(frontier.digest(), empty);
/// ```
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Frontier {
    tips: CowMap<NodeId, Tip>,
    /// The sum of the tips' hashes, excluding the changes in `unfolded`.
    sum: Sum,
    /// For each author whose tip has changed since the last digest, the old tip that `sum` still
    /// includes.
    unfolded: CowMap<NodeId, Option<Tip>>,
}

impl Frontier {
    /// Replaces the author's tip; an [absent](Tip::is_absent) one removes it.
    pub fn set(&mut self, tip: Tip) {
        let before = if tip.is_absent() {
            self.tips.remove(&tip.author)
        } else {
            self.tips.insert(tip.author, tip)
        };
        self.unfolded.get_or_insert_with(tip.author, || before);
    }

    /// Returns the author's tip, or `None` if it is absent.
    #[must_use]
    pub fn get(&self, author: NodeId) -> Option<Tip> {
        self.tips.get(&author).copied()
    }

    /// Iterates over all tips in ascending order of authors.
    pub fn iter(&self) -> impl Iterator<Item = Tip> {
        self.tips.values().copied()
    }

    /// Iterates over the tips of the authors after `author`, or over all tips for `None`, in
    /// ascending order.
    pub fn after(&self, author: Option<NodeId>) -> impl Iterator<Item = Tip> {
        let from = author.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        self.tips.range((from, Bound::Unbounded)).map(|(_, tip)| *tip)
    }

    /// Returns the number of chains.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tips.len()
    }

    /// Returns whether there are no chains.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tips.is_empty()
    }

    /// Returns the sum of the tips' hashes. Equal frontiers have equal digests, regardless of the
    /// order of updates. Costs two hashes per author whose tip changed since the last call.
    pub fn digest(&mut self) -> Hash {
        let unfolded = core::mem::take(&mut self.unfolded);
        // If many tips changed, as after startup, one linear pass is faster than a lookup for each.
        let mut all = (unfolded.len() > self.tips.len() / 8).then(|| self.tips.iter().peekable());
        for (author, folded) in unfolded.iter() {
            let now = match &mut all {
                Some(all) => {
                    while all.next_if(|(other, _)| *other < author).is_some() {}
                    all.next_if(|(other, _)| *other == author).map(|(_, tip)| tip)
                }
                None => self.tips.get(author),
            };
            if folded.as_ref() != now {
                folded.iter().for_each(|tip| self.sum.subtract(tip));
                now.iter().for_each(|tip| self.sum.add(tip));
            }
        }
        self.sum.to_hash()
    }

    /// Asserts that the incremental digest matches the tips. Takes linear time, and is meant for
    /// tests and simulation.
    ///
    /// # Panics
    ///
    /// If the digest does not match.
    pub fn check(&self) {
        let mut afresh = Sum::default();
        self.iter().for_each(|tip| afresh.add(&tip));
        assert_eq!(self.clone().digest(), afresh.to_hash(), "the digest is the sum over the tips");
    }
}

/// An integer modulo 2^256, least significant word first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Sum([u64; 4]);

impl Sum {
    fn add(&mut self, tip: &Tip) {
        let mut carry = false;
        for (word, other) in self.0.iter_mut().zip(element(tip)) {
            (*word, carry) = word.carrying_add(other, carry);
        }
    }

    fn subtract(&mut self, tip: &Tip) {
        let mut borrow = false;
        for (word, other) in self.0.iter_mut().zip(element(tip)) {
            (*word, borrow) = word.borrowing_sub(other, borrow);
        }
    }

    fn to_hash(self) -> Hash {
        let mut hash = Hash::ZERO;
        for (bytes, word) in hash.0.as_chunks_mut::<8>().0.iter_mut().zip(self.0) {
            *bytes = word.to_le_bytes();
        }
        hash
    }
}

fn element(tip: &Tip) -> [u64; 4] {
    let hash = Hash::of(&tip.to_bytes()).0;
    core::array::from_fn(|word| core::array::from_fn(|byte| hash[8 * word + byte]))
        .map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {

    use proptest::prelude::*;
    use quorate_machine::sorted::SortedMap;

    use super::*;

    fn tip(author: u8, height: u64, hash: u8, closed: bool) -> Tip {
        Tip { author: NodeId([author; 32]), height, hash: Hash([hash; 32]), closed }
    }

    #[test]
    fn a_bulk_ingest_leaves_one_author_to_fold() {
        let mut frontier = Frontier::default();
        (1..=5_000).for_each(|height| frontier.set(tip(1, height, 7, false)));
        assert_eq!(frontier.unfolded.len(), 1);
        frontier.digest();
        assert_eq!(frontier.unfolded.len(), 0);
        frontier.check();
    }

    #[test]
    fn a_chain_closed_before_its_first_entry_is_there() {
        let mut frontier = Frontier::default();
        frontier.set(tip(1, 0, 0, true));
        assert_eq!(frontier.len(), 1);
        assert_ne!(frontier.digest(), Frontier::default().digest());
    }

    #[test]
    fn the_sum_carries_over_all_its_words() {
        let one = tip(1, 1, 1, false);
        let mut sum = Sum([u64::MAX; 4]);
        sum.add(&one);
        let Sum(plus_one) = sum;
        // -1 + x = x - 1
        let mut expected = element(&one);
        expected[0] -= 1;
        assert_eq!(plus_one, expected);
        sum.subtract(&one);
        assert_eq!(sum, Sum([u64::MAX; 4]));
    }

    proptest! {
        #[test]
        fn equal_sets_have_equal_digests_however_they_came_about(
            steps in prop::collection::vec(
                ((0..6_u8, 0..4_u64, 0..2_u8, any::<bool>()), any::<bool>()),
                0..60,
            ),
        ) {
            let (mut frontier, mut model) = (Frontier::default(), SortedMap::new());
            for ((author, height, hash, closed), fold) in steps {
                let tip = tip(author, height, hash, closed);
                let before = frontier.clone();
                frontier.set(tip);
                before.check();
                model.insert(tip.author, tip);
                if fold {
                    frontier.digest();
                }
            }
            model.retain(|_, tip| !tip.is_absent());
            prop_assert!(frontier.iter().eq(model.values().copied()));
            frontier.check();
            let mut afresh = Frontier::default();
            model.values().rev().for_each(|tip| afresh.set(*tip));
            prop_assert_eq!(frontier.digest(), afresh.digest());
            let rest = model.range(NodeId([3; 32])..).map(|(_, tip)| *tip);
            prop_assert!(frontier.after(Some(NodeId([2; 32]))).eq(rest));
            prop_assert!(frontier.after(None).eq(frontier.iter()));
        }
    }
}

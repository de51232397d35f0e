//! The inventory: the blobs that a mirror keeps for one store.
//!
//! A mirror cannot read the references in an encrypted store, so the members list them. Members see
//! different entries, and one that lags must not delete the blobs of entries that it has yet to
//! receive. Each item therefore names the entry that refers to its blob, and **a member removes an
//! item only if it has that entry and sees that it was superseded**. This is an observed-remove set:
//! a member that lags can only add a stale item, which the next one removes again.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_store::hash::Hash;
use quorate_store::reference::MAX_CONTENT_BYTES;
use quorate_store::sigchain::{Chain, Chains};
use serde::{Deserialize, Serialize};

/// Maximum number of items of one store. Each takes about 100 bytes of memory while the store is open.
pub const MAX_ITEMS: usize = 1_000_000;
/// Maximum number of items in one message.
pub const PAGE_ITEMS: usize = 2_048;
quorate_machine::limit!(pub PAGE_ITEMS: usize, 1..=4);

/// A reference to a blob, and the entry that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Item {
    /// The blob's hash.
    pub content: Hash,
    /// The blob's length, in bytes.
    pub bytes: u64,
    /// The entry's author.
    pub author: NodeId,
    /// The entry's sequence number.
    pub seq: u64,
}

impl Item {
    /// Returns whether `chains` have the item's entry, or end for good before it.
    #[must_use]
    pub fn is_seen_in(&self, chains: &Chains) -> bool {
        // A chain that is cut at zero may belong to a member whose invitation has yet to arrive.
        let has_ended =
            |chain: &Chain| chain.cut().is_some_and(|cut| cut > 0 && cut == chain.height());
        chains.of(&self.author).is_some_and(|chain| chain.held() >= self.seq || has_ended(chain))
    }
}

/// A member's change to an inventory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The items to add.
    pub add: Vec<Item>,
    /// The items to remove.
    pub remove: Vec<Item>,
}

impl Update {
    /// Returns whether the update changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.add.is_empty() && self.remove.is_empty()
    }
}

/// A set of items, with a digest that does not depend on the order of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    items: BTreeSet<Item>,
    digest: Hash,
}

impl Inventory {
    /// Returns the digest of the items. Equal sets have equal digests.
    #[must_use]
    pub fn digest(&self) -> Hash {
        self.digest
    }

    /// Returns the items, in order.
    #[must_use]
    pub fn items(&self) -> &BTreeSet<Item> {
        &self.items
    }

    /// Returns the length in bytes of each listed blob.
    #[must_use]
    pub fn blobs(&self) -> BTreeMap<Hash, u64> {
        self.items.iter().map(|item| (item.content, item.bytes)).collect()
    }

    /// Returns the length in bytes of a blob, if it is listed.
    #[must_use]
    pub fn length(&self, content: &Hash) -> Option<u64> {
        let first = Item { content: *content, bytes: 0, author: NodeId([0; 32]), seq: 0 };
        self.items.range(first..).next().filter(|it| it.content == *content).map(|it| it.bytes)
    }

    /// Applies an update. Ignores impossible items, and those beyond [`MAX_ITEMS`].
    pub fn apply(&mut self, update: &Update) {
        for item in &update.remove {
            if self.items.remove(item) {
                self.toggle(item);
            }
        }
        for item in update.add.iter().filter(|item| (1..=MAX_CONTENT_BYTES).contains(&item.bytes)) {
            if self.items.len() < MAX_ITEMS && self.items.insert(*item) {
                self.toggle(item);
            }
        }
    }

    fn toggle(&mut self, item: &Item) {
        let hash = Hash::of(&postcard::to_vec(item).unwrap_or_default());
        self.digest.0.iter_mut().zip(hash.0).for_each(|(sum, byte)| *sum ^= byte);
    }

    /// Returns the next page of changes that a member with the references `own` should make.
    /// `may_remove` tells whether the member has seen an item's entry, and can read all entries.
    #[must_use]
    pub fn plan(&self, own: &BTreeSet<Item>, may_remove: impl Fn(&Item) -> bool) -> Update {
        let add: Vec<Item> = own.difference(&self.items).copied().take(PAGE_ITEMS::get()).collect();
        // Additions go first, so that a blob that has moved to another key is never unlisted.
        let stale = self.items.difference(own).filter(|item| may_remove(item));
        let remove = stale.copied().take(PAGE_ITEMS::get() - add.len()).collect();
        Update { add, remove }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The references after the first `seen` writes, each of which puts a new blob at a key.
    fn references(keys: &[u8], seen: usize) -> BTreeSet<Item> {
        let latest: BTreeMap<u8, u64> = keys[..seen].iter().copied().zip(1..).collect();
        let item = |seq: u64| Item {
            content: Hash([seq as u8; 32]),
            bytes: 9,
            author: NodeId([1; 32]),
            seq,
        };
        latest.into_values().map(item).collect()
    }

    proptest! {
        #[test]
        fn a_lagging_member_never_unlists_a_current_blob(
            keys in prop::collection::vec(0u8..5, 1..40),
            visits in prop::collection::vec(any::<prop::sample::Index>(), 0..20),
        ) {
            let (mut inventory, current) = (Inventory::default(), references(&keys, keys.len()));
            let visit = |inventory: &mut Inventory, seen: usize| {
                inventory.apply(&inventory.plan(&references(&keys, seen), |item| item.seq <= seen as u64));
            };
            visit(&mut inventory, keys.len());
            let digest = inventory.digest();
            for seen in visits {
                visit(&mut inventory, seen.index(keys.len()));
                prop_assert!(inventory.items().is_superset(&current));
            }
            visit(&mut inventory, keys.len());
            prop_assert_eq!((inventory.items(), inventory.digest()), (&current, digest));
        }
    }
}

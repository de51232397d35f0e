//! Eviction planning: computes from the accounting state what to remove when space runs out,
//! without changing anything.
//!
//! A plan contains only stores that are unleased or over their owner's quota. Unleased stores go
//! first, least recently used first. Then each owner that is over quota loses stores until it is
//! within quota: lowest priority first, and least recently used first within a priority. Priorities
//! are compared only among one owner's stores. (The blind mirrors of the Holepunch stack order all
//! stores by a priority that any client may request, so one store of priority 1 causes every new
//! store of priority 0 to be evicted on arrival.)
//!
//! Eviction starts above a high watermark and stops at a low one, so that it runs rarely instead of
//! removing one store for each that arrives. Its cost is proportional to what is evicted rather
//! than to what is stored, except that all stores of an owner that is over quota are examined.

use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_store::hash::Hash;

use super::accounting::{Account, Accounting, MirroredStore, Reason};

/// One step of an eviction plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Going {
    /// The store to evict.
    pub store: Hash,
    /// The owner whose lease is ended, or `None` if the store is unleased.
    pub owner: Option<NodeId>,
    /// The reason for the eviction.
    pub reason: Reason,
    /// The bytes freed by this step, which is 0 if another owner still leases the store.
    pub frees_bytes: u64,
}

impl Accounting {
    /// Returns whether usage is above the high watermark, so that eviction should start.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.staying_bytes() > self.terms().high_bytes()
    }

    /// Returns the evictions, in order, that would reduce usage to at most `low_bytes`.
    #[must_use]
    pub fn plan(&self, low_bytes: u64) -> Vec<Going> {
        let mut plan = Vec::new();
        let mut left = self.staying_bytes();
        for (_, store) in &self.unleased {
            if left <= low_bytes {
                return plan;
            }
            let frees_bytes = self.get(store).map_or(0, |mirrored| mirrored.bytes);
            left -= frees_bytes;
            let reason = Reason::Unleased;
            plan.push(Going { store: *store, owner: None, reason, frees_bytes });
        }
        // The number of each store's leases that the plan ends.
        let mut ended: SortedMap<Hash, usize> = SortedMap::new();
        for owner in &self.over_quota {
            let Some(account) = self.account(owner) else { continue };
            let mut has = account.measured_bytes;
            for (store, mirrored) in self.eviction_order(owner, account) {
                if left <= low_bytes {
                    return plan;
                }
                if has <= account.quota_bytes {
                    break;
                }
                has -= mirrored.bytes;
                let ended = ended.entry(store).or_default();
                *ended += 1;
                let alone = *ended == mirrored.owners().count();
                let frees_bytes = if alone { mirrored.bytes } else { 0 };
                left -= frees_bytes;
                let (owner, reason) = (Some(*owner), Reason::OverQuota);
                plan.push(Going { store, owner, reason, frees_bytes });
            }
        }
        plan
    }

    /// Returns an owner's measured stores in eviction order: by priority, then least recently used
    /// first. A store that only reads have raised to a priority goes before one that its owner put there.
    fn eviction_order(&self, owner: &NodeId, account: &Account) -> Vec<(Hash, &MirroredStore)> {
        let measured = |store: &Hash| self.get(store).filter(|mirrored| mirrored.measured);
        let mirrored = |store: &Hash| measured(store).map(|mirrored| (*store, mirrored));
        let mut stores: Vec<(Hash, &MirroredStore)> =
            account.stores.iter().filter_map(mirrored).collect();
        let priority = |store: &Hash, mirrored: &MirroredStore| {
            let lease = mirrored.leases.get(owner)?;
            bug!(what_is_missed_most_goes => return Some((!lease.priority, 0)));
            Some((self.priority(store, lease), lease.priority))
        };
        stores.sort_by_key(|(store, mirrored)| {
            (priority(store, mirrored), mirrored.active_ms, *store)
        });
        stores
    }
}

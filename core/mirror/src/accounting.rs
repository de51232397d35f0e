//! A mirror's accounting: the stores that it mirrors, their leases, and each owner's quota.
//!
//! **A lease belongs to an (owner, store) pair.** A store is stored once, however many owners lease
//! it. Each owner is charged its full size, so one owner's actions never change another's account.
//! (If the cost were shared, an owner that left would push the others over their quotas.)
//!
//! **A quota is a reservation.** An admitted owner can use its entire quota regardless of the
//! others, because a new owner is admitted only while the quotas of all leaseholders fit within the
//! mirror's total. No owner can be starved, and no rule for preemption is needed. Ouisync learned
//! the same lesson: users understand a cache that refuses data when it is full, but not one that
//! drops data they rely on. The cost is space reserved for owners that do not use it, which the
//! operator controls through the quotas.
//!
//! Times are on the mirror's own clock, in milliseconds since it first ran: see
//! [`MirrorClock`](super::clock).
//!
//! Every query is answered from an index that each change updates in logarithmic time, so
//! operations stay cheap as the mirror grows. [`Accounting::check`] verifies all indexes against the
//! underlying data.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_mesh::contact::Contact;
use quorate_store::hash::Hash;
use quorate_store::store::Founding;
use serde::{Deserialize, Serialize};

use crate::read_priority::Demand;

/// Default total quota of a mirror, in bytes.
pub const QUOTA_BYTES: u64 = 25_000_000_000;
/// The default quota of an owner is the mirror's total quota divided by this number.
pub const OWNERS: u64 = 10;
/// Default duration of a lease, in milliseconds: 31 days.
pub const LEASE_MS: u64 = 31 * 86_400_000;
/// Default grace period during which a store that is marked for removal can be reclaimed, in
/// milliseconds.
pub const GRACE_MS: u64 = 600_000;
/// The size charged for a new store until it has been measured, in bytes.
pub const NEW_STORE_BYTES: u64 = 2 << 20;
/// Maximum number of stores on a mirror.
pub const MAX_STORES: usize = 100_000;
/// Maximum number of stores that one owner can lease.
pub const MAX_LEASES: usize = 10_000;
/// Maximum number of owners that can lease one store.
pub const MAX_OWNERS: usize = 64;
/// Maximum number of explicitly trusted nodes.
pub const MAX_TRUSTED: usize = 10_000;
/// Blobs leave an owner's quota divided by this number free for entries.
const ENTRY_RESERVE_DIVISOR: u64 = 8;
/// Resolution of a store's time of last use, in milliseconds.
const ACTIVE_STEP_MS: u64 = 3_600_000;

/// The quotas and lease durations that a mirror offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Terms {
    /// The total disk space for mirrored stores, in bytes.
    pub quota_bytes: u64,
    /// The quota of an owner that has no individual quota, in bytes.
    pub owner_quota_bytes: u64,
    /// The duration of a lease, in milliseconds.
    pub lease_ms: u64,
    /// The grace period during which a store that is marked for removal can be reclaimed, in
    /// milliseconds.
    pub grace_ms: u64,
}

impl Terms {
    /// Returns the default terms for a mirror with a total quota of `quota_bytes`.
    #[must_use]
    pub const fn of(quota_bytes: u64) -> Terms {
        let share = quota_bytes / OWNERS;
        // With a share below the charge for one new store, every request would be refused.
        let owner_quota_bytes = if share < NEW_STORE_BYTES { NEW_STORE_BYTES } else { share };
        Terms { quota_bytes, owner_quota_bytes, lease_ms: LEASE_MS, grace_ms: GRACE_MS }
    }

    /// Returns the high watermark: the usage in bytes above which eviction starts.
    #[must_use]
    pub const fn high_bytes(&self) -> u64 {
        self.quota_bytes / 10 * 9
    }

    /// Returns the low watermark: the usage in bytes at which eviction stops.
    #[must_use]
    pub const fn low_bytes(&self) -> u64 {
        self.quota_bytes / 10 * 8
    }
}

impl Default for Terms {
    fn default() -> Terms {
        Terms::of(QUOTA_BYTES)
    }
}

/// An owner's lease on a mirrored store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lease {
    /// When the lease expires, in milliseconds on the mirror's clock.
    pub until_ms: u64,
    /// The store's priority among the same owner's stores: higher ones are evicted last. It does
    /// not affect other owners.
    pub priority: u8,
    /// Whether the lease has expired or its owner has cancelled it.
    pub ended: bool,
}

/// The reason why a store is removed from a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reason {
    /// The store's last owner deleted it.
    Deleted,
    /// The store had no lease, and space was needed.
    Unleased,
    /// The store's owner was over its quota, and space was needed.
    OverQuota,
    /// The mirror's operator evicted the store.
    Operator,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Deleted => "deleted by its owner",
            Reason::Unleased => "no lease",
            Reason::OverQuota => "over its owner's quota",
            Reason::Operator => "by the mirror's operator",
        })
    }
}

/// The pending removal of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Leaving {
    /// When the store will be deleted permanently, in milliseconds on the mirror's clock.
    pub at_ms: u64,
    /// The reason for the removal.
    pub reason: Reason,
}

/// The accounting record of a mirrored store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirroredStore {
    /// The store's genesis record.
    pub founding: Founding,
    /// The nodes from which the store can be fetched.
    pub contacts: Vec<Contact>,
    /// The store's size on disk, in bytes.
    pub bytes: u64,
    /// Whether `bytes` was measured, as opposed to being the default charge for a new store.
    pub measured: bool,
    /// When the store was last used, in milliseconds on the mirror's clock.
    pub active_ms: u64,
    /// The store's leases by owner, including those that have ended.
    pub leases: BTreeMap<NodeId, Lease>,
    /// The pending removal, if the store is marked for one.
    pub leaving: Option<Leaving>,
}

impl MirroredStore {
    /// Returns the owners that have an active lease on the store.
    pub fn owners(&self) -> impl Iterator<Item = (NodeId, Lease)> {
        self.leases.iter().filter(|(_, lease)| !lease.ended).map(|(owner, lease)| (*owner, *lease))
    }

    /// Returns whether the store has an active lease.
    #[must_use]
    pub fn is_leased(&self) -> bool {
        self.owners().next().is_some()
    }
}

/// An owner's quota and usage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// The owner's quota in bytes. It is reserved for as long as the account exists.
    pub quota_bytes: u64,
    /// The total size of the stores that the owner leases, in bytes.
    pub charged_bytes: u64,
    /// The part of `charged_bytes` that was measured. Only this part counts for eviction, so that
    /// no store is evicted because of an estimate.
    pub measured_bytes: u64,
    /// The stores that the owner leases.
    pub stores: BTreeSet<Hash>,
}

/// The settings of a node that the operator explicitly trusts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Trust {
    /// The node's quota in bytes, or `None` for the default.
    pub quota_bytes: Option<u64>,
}

/// The reason why a mirror does not store an owner's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Refusal {
    /// The node is not a mirror.
    NoMirror,
    /// The requesting node is not trusted.
    NotTrusted,
    /// The token has expired or was revoked.
    TokenExpired,
    /// The token is for another node or mirror, or its signature is invalid.
    TokenInvalid,
    /// The store would exceed the owner's quota.
    OverQuota,
    /// The mirror's space is all reserved or in use.
    Full,
    /// There are too many stores, or too many owners of this store.
    TooMany,
    /// The mirror has just started and has not finished scanning its disk.
    Starting,
    /// The mirror is a member of this store.
    Member,
    /// The mirror's receipt does not have a valid signature.
    ReceiptForged,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::NoMirror => "that node is not a mirror",
            Refusal::NotTrusted => {
                "that mirror does not trust this node: its operator can allow it with `quorate mirror trust`"
            }
            Refusal::TokenExpired => {
                "the token has expired or was revoked: ask the mirror's operator for another"
            }
            Refusal::TokenInvalid => "the token is for another node or another mirror, or is forged",
            Refusal::OverQuota => "this node's quota on the mirror is used up",
            Refusal::Full => "the mirror is full: all its space is reserved for other owners",
            Refusal::TooMany => "too many stores",
            Refusal::Starting => "the mirror has just started",
            Refusal::Member => "that node is a member of this store, so it already has all of it",
            Refusal::ReceiptForged => "the mirror's receipt has an invalid signature and was ignored",
        })
    }
}

/// A mirror's accounting of stores, leases and quotas. See the [module](self).
#[derive(Clone, Debug)]
pub struct Accounting {
    terms: Terms,
    stores: SortedMap<Hash, MirroredStore>,
    accounts: SortedMap<NodeId, Account>,
    trusted: BTreeMap<NodeId, Trust>,
    /// The active leases, ordered by expiry.
    expiries: BTreeSet<(u64, NodeId, Hash)>,
    /// The stores that have no lease and are not marked for removal, least recently used first.
    pub(super) unleased: BTreeSet<(u64, Hash)>,
    /// The stores that are marked for removal, ordered by deletion time.
    leaving: BTreeSet<(u64, Hash)>,
    /// The owners that are over their quota.
    pub(super) over_quota: BTreeSet<NodeId>,
    /// The total size of all stores, in bytes.
    held_bytes: u64,
    /// The total size of the stores that are marked for removal, in bytes.
    leaving_bytes: u64,
    /// The sum of all accounts' quotas, in bytes.
    reserved_bytes: u64,
    pub(super) demand: Demand,
}

impl Accounting {
    /// Returns the accounting state of an empty mirror.
    #[must_use]
    pub fn new(terms: Terms) -> Accounting {
        Accounting {
            terms,
            stores: SortedMap::new(),
            accounts: SortedMap::new(),
            trusted: BTreeMap::new(),
            expiries: BTreeSet::new(),
            unleased: BTreeSet::new(),
            leaving: BTreeSet::new(),
            over_quota: BTreeSet::new(),
            held_bytes: 0,
            leaving_bytes: 0,
            reserved_bytes: 0,
            demand: Demand::default(),
        }
    }

    /// Returns the mirror's terms.
    #[must_use]
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns the record of a mirrored store.
    #[must_use]
    pub fn get(&self, store: &Hash) -> Option<&MirroredStore> {
        self.stores.get(store)
    }

    /// Returns the priority by which `lease` on `store` is evicted: its owner's, raised by recent reads.
    #[must_use]
    pub fn priority(&self, store: &Hash, lease: &Lease) -> u8 {
        self.demand.raise(store, lease.priority)
    }

    /// Returns all stores, ordered by ID.
    pub fn stores(&self) -> impl Iterator<Item = (&Hash, &MirroredStore)> {
        self.stores.iter()
    }

    /// Returns the account of `owner`, if it has an active lease.
    #[must_use]
    pub fn account(&self, owner: &NodeId) -> Option<&Account> {
        self.accounts.get(owner)
    }

    /// Returns the accounts of all owners with an active lease.
    pub fn accounts(&self) -> impl Iterator<Item = (&NodeId, &Account)> {
        self.accounts.iter()
    }

    /// Returns the explicitly trusted nodes.
    #[must_use]
    pub fn trusted(&self) -> &BTreeMap<NodeId, Trust> {
        &self.trusted
    }

    /// Returns the total size of all stores in bytes, including those marked for removal.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    /// Returns the total size of the stores that are not marked for removal, in bytes.
    #[must_use]
    pub fn staying_bytes(&self) -> u64 {
        self.held_bytes - self.leaving_bytes
    }

    /// Returns the total of the quotas reserved for owners, in bytes.
    #[must_use]
    pub fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes
    }

    /// Returns the quota in bytes that `owner` gets if its token grants `granted` bytes. An
    /// existing quota is never lowered, and is raised only if the increase fits.
    #[must_use]
    pub fn allowance(&self, owner: &NodeId, granted: Option<u64>) -> u64 {
        let wanted = self.quota(owner, granted);
        let Some(Account { quota_bytes, .. }) = self.accounts.get(owner) else { return wanted };
        let others = self.reserved_bytes - quota_bytes;
        let fits = others.saturating_add(wanted) <= self.terms.quota_bytes;
        if fits { wanted.max(*quota_bytes) } else { *quota_bytes }
    }

    /// Returns the configured quota of `owner` in bytes: its explicit quota, or else the one
    /// `granted` by a token, or else the default.
    fn quota(&self, owner: &NodeId, granted: Option<u64>) -> u64 {
        let by_hand = self.trusted.get(owner).and_then(|trust| trust.quota_bytes);
        by_hand.or(granted).unwrap_or(self.terms.owner_quota_bytes)
    }

    /// Checks that there is space to lease `store` to the trusted `owner`, whose token may grant a
    /// quota of `granted` bytes.
    ///
    /// # Errors
    ///
    /// Returns the reason for refusing the lease.
    pub fn may_lease(
        &self,
        owner: &NodeId,
        store: &Hash,
        granted: Option<u64>,
    ) -> Result<(), Refusal> {
        let mirrored = self.stores.get(store);
        let leases =
            |mirrored: &MirroredStore| mirrored.leases.get(owner).is_some_and(|lease| !lease.ended);
        if mirrored.is_some_and(leases) {
            return Ok(());
        }
        let account = self.accounts.get(owner);
        let quota = self.allowance(owner, granted);
        let charged = account.map_or(0, |account| account.charged_bytes);
        let bytes = mirrored.map_or(NEW_STORE_BYTES, |mirrored| mirrored.bytes);
        let full = self.reserved_bytes.saturating_add(quota) > self.terms.quota_bytes;
        if charged.saturating_add(bytes) > quota {
            return Err(Refusal::OverQuota);
        }
        if account.is_none() && full {
            return Err(Refusal::Full);
        }
        // An owner whose lease has ended still counts as one of the store's owners.
        let is_new = |mirrored: &MirroredStore| !mirrored.leases.contains_key(owner);
        if account.is_some_and(|account| account.stores.len() >= MAX_LEASES)
            || mirrored.is_none() && self.stores.len() >= MAX_STORES
            || mirrored
                .is_some_and(|mirrored| mirrored.leases.len() >= MAX_OWNERS && is_new(mirrored))
        {
            return Err(Refusal::TooMany);
        }
        // Unleased stores may occupy the space. The request is refused until they have been
        // evicted.
        let room = self.terms.quota_bytes.saturating_sub(self.held_bytes);
        if mirrored.is_none() && room < bytes { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Returns the size in bytes up to which `store` may grow, as limited by its owners' free quota
    /// (the largest counts) and the mirror's free space.
    ///
    /// An owner's free quota is divided among its stores, because all may grow at once. For a store
    /// that is already too large, the limit is below its current size: a limit that rose with each
    /// overshoot would not limit anything.
    #[must_use]
    pub fn limit_bytes(&self, store: &Hash) -> u64 {
        let Some(mirrored) = self.stores.get(store) else { return 0 };
        let limit = |owner: NodeId| {
            let account = self.accounts.get(&owner)?;
            let others = account.charged_bytes - mirrored.bytes;
            let most = account.quota_bytes.saturating_sub(others);
            let part = most.saturating_sub(mirrored.bytes) / account.stores.len().max(1) as u64;
            Some(most.min(mirrored.bytes + part.max(NEW_STORE_BYTES)))
        };
        let limit = mirrored.owners().filter_map(|(owner, _)| limit(owner)).max();
        let others = self.held_bytes - mirrored.bytes;
        limit.unwrap_or(mirrored.bytes).min(self.terms.quota_bytes.saturating_sub(others))
    }

    /// Returns how many more bytes of blobs `store` may have. Blobs leave part of each quota to the
    /// entries, without which no blob could be found or deleted.
    #[must_use]
    pub fn blob_room(&self, store: &Hash) -> u64 {
        let room = |(owner, _): (NodeId, Lease)| {
            let Account { quota_bytes, charged_bytes, .. } = self.accounts.get(&owner)?;
            let reserve = (quota_bytes / ENTRY_RESERVE_DIVISOR).max(NEW_STORE_BYTES);
            Some(quota_bytes.saturating_sub(charged_bytes + reserve))
        };
        let owners = self.stores.get(store).into_iter().flat_map(MirroredStore::owners);
        let room = owners.filter_map(room).max().unwrap_or(0);
        room.min(self.terms.quota_bytes.saturating_sub(self.held_bytes + NEW_STORE_BYTES))
    }

    /// Adds a store, or updates the contacts of an existing one.
    pub fn hold(&mut self, founding: Founding, contacts: Vec<Contact>, now_ms: u64) {
        let store = founding.store();
        if self.stores.contains_key(&store) {
            return self.change(&store, |mirrored| mirrored.contacts = contacts);
        }
        let (leases, bytes) = (BTreeMap::new(), NEW_STORE_BYTES);
        let (measured, active_ms, leaving) = (false, now_ms, None);
        let mirrored =
            MirroredStore { founding, contacts, bytes, measured, active_ms, leases, leaving };
        self.update_indexes(&store, &mirrored, true);
        self.stores.insert(store, mirrored);
    }

    /// Records, renews or ends the lease of `owner` on an existing store. `granted` is the quota in
    /// bytes from the owner's token, if any.
    pub fn lease(&mut self, owner: NodeId, store: Hash, lease: Lease, granted: Option<u64>) {
        if !lease.ended && self.stores.contains_key(&store) {
            let quota_bytes = self.quota(&owner, granted);
            if !self.accounts.contains_key(&owner) {
                self.reserved_bytes += quota_bytes;
                self.accounts.insert(owner, Account { quota_bytes, ..Account::default() });
            } else if granted.is_some() {
                self.set_quota(&owner, quota_bytes);
            }
        }
        self.change(&store, |mirrored| {
            mirrored.leases.insert(owner, lease);
        });
        if self.accounts.get(&owner).is_some_and(|account| account.stores.is_empty()) {
            let quota = self.accounts.remove(&owner).map_or(0, |account| account.quota_bytes);
            self.reserved_bytes -= quota;
        }
    }

    /// Marks a store for removal, or cancels the removal if `leaving` is `None`.
    pub fn leave(&mut self, store: &Hash, leaving: Option<Leaving>) {
        self.change(store, |mirrored| mirrored.leaving = leaving);
    }

    /// Deletes the record of a removed store.
    pub fn gone(&mut self, store: &Hash) {
        let Some(mirrored) = self.stores.get(store) else { return };
        assert!(!mirrored.is_leased(), "a leased store must not be removed");
        self.demand.set(*store, 0, 0);
        let mirrored = self.stores.remove(store);
        mirrored.into_iter().for_each(|mirrored| self.update_indexes(store, &mirrored, false));
    }

    /// Records a store's measured size on disk.
    pub fn measure(&mut self, store: &Hash, bytes: u64) {
        if self
            .stores
            .get(store)
            .is_some_and(|mirrored| !mirrored.measured || mirrored.bytes != bytes)
        {
            self.change(store, |mirrored| (mirrored.bytes, mirrored.measured) = (bytes, true));
        }
    }

    /// Records that a store was used.
    pub fn touch(&mut self, store: &Hash, now_ms: u64) {
        if self
            .stores
            .get(store)
            .is_some_and(|mirrored| mirrored.active_ms + ACTIVE_STEP_MS <= now_ms)
        {
            self.change(store, |mirrored| mirrored.active_ms = now_ms);
        }
    }

    /// Trusts a node explicitly, or revokes that if `trust` is `None`. Existing leases remain until
    /// they expire.
    pub fn trust(&mut self, node: NodeId, trust: Option<Trust>) {
        match trust {
            Some(trust) => drop(self.trusted.insert(node, trust)),
            None => drop(self.trusted.remove(&node)),
        }
        if trust.is_some() {
            self.set_quota(&node, self.quota(&node, None));
        }
    }

    /// Sets the quota of `owner`, if it has an account.
    fn set_quota(&mut self, owner: &NodeId, quota_bytes: u64) {
        let Some(account) = self.accounts.get_mut(owner) else { return };
        self.reserved_bytes = self.reserved_bytes - account.quota_bytes + quota_bytes;
        account.quota_bytes = quota_bytes;
        self.update_over_quota(owner);
    }

    /// Returns the expiry time, owner and store of the next lease to expire.
    #[must_use]
    pub fn next_end(&self) -> Option<(u64, NodeId, Hash)> {
        self.expiries.first().copied()
    }

    /// Returns the deletion time and ID of the next store to be deleted.
    #[must_use]
    pub fn next_gone(&self) -> Option<(u64, Hash)> {
        self.leaving.first().copied()
    }

    /// Modifies a store's record and updates the indexes and totals.
    fn change(&mut self, store: &Hash, act: impl FnOnce(&mut MirroredStore)) {
        let Some(mut mirrored) = self.stores.remove(store) else { return };
        self.update_indexes(store, &mirrored, false);
        act(&mut mirrored);
        self.update_indexes(store, &mirrored, true);
        self.stores.insert(*store, mirrored);
    }

    /// Adds a store to all indexes and totals, or removes it from them.
    fn update_indexes(&mut self, store: &Hash, mirrored: &MirroredStore, add: bool) {
        let sum = |sum: &mut u64, bytes: u64| if add { *sum += bytes } else { *sum -= bytes };
        sum(&mut self.held_bytes, mirrored.bytes);
        if let Some(Leaving { at_ms, .. }) = mirrored.leaving {
            sum(&mut self.leaving_bytes, mirrored.bytes);
            put(&mut self.leaving, (at_ms, *store), add);
        } else if !mirrored.is_leased() {
            put(&mut self.unleased, (mirrored.active_ms, *store), add);
        }
        for (owner, lease) in mirrored.owners() {
            put(&mut self.expiries, (lease.until_ms, owner, *store), add);
            if let Some(account) = self.accounts.get_mut(&owner) {
                sum(&mut account.charged_bytes, mirrored.bytes);
                sum(
                    &mut account.measured_bytes,
                    if mirrored.measured { mirrored.bytes } else { 0 },
                );
                put(&mut account.stores, *store, add);
            }
            self.update_over_quota(&owner);
        }
    }

    /// Updates whether `owner` is in the set of owners that are over quota.
    fn update_over_quota(&mut self, owner: &NodeId) {
        let over = |account: &Account| account.measured_bytes > account.quota_bytes;
        let over = self.accounts.get(owner).is_some_and(over);
        put(&mut self.over_quota, *owner, over);
    }

    /// Asserts that every index and total matches the underlying data.
    ///
    /// # Panics
    ///
    /// Panics if one does not match.
    pub fn check(&self) {
        let mut rebuilt = Accounting::new(self.terms);
        rebuilt.trusted.clone_from(&self.trusted);
        for (owner, account) in &self.accounts {
            rebuilt.reserved_bytes += account.quota_bytes;
            let quota_bytes = account.quota_bytes;
            rebuilt.accounts.insert(*owner, Account { quota_bytes, ..Account::default() });
        }
        for (store, mirrored) in &self.stores {
            rebuilt.update_indexes(store, mirrored, true);
            assert!(
                mirrored.leaving.is_none() || !mirrored.is_leased(),
                "{store:?} is both leased and marked for removal"
            );
        }
        assert!(self.demand.stores().all(|store| self.stores.contains_key(&store)), "demand");
        assert_eq!(rebuilt.accounts, self.accounts, "accounts");
        assert!(self.accounts.values().all(|account| !account.stores.is_empty()), "empty accounts");
        assert_eq!(
            (rebuilt.expiries, rebuilt.unleased),
            (self.expiries.clone(), self.unleased.clone()),
            "leases"
        );
        assert_eq!(
            (rebuilt.leaving, rebuilt.over_quota),
            (self.leaving.clone(), self.over_quota.clone()),
            "leaving"
        );
        let sums = |accounting: &Accounting| {
            (accounting.held_bytes, accounting.leaving_bytes, accounting.reserved_bytes)
        };
        assert_eq!(
            (rebuilt.held_bytes, rebuilt.leaving_bytes, rebuilt.reserved_bytes),
            sums(self),
            "the totals"
        );
    }
}

/// Inserts `item` into `set` if `add` is true, and removes it otherwise.
fn put<T: Ord>(set: &mut BTreeSet<T>, item: T, add: bool) {
    if add {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}

//! The books of a mirror: what it holds, for whom, until when, and how much each of them may have.
//!
//! **A lease is for an (owner, store).** A store is held once, however many lease it; each of them is
//! charged its whole size, so what one owner does changes no other's account. (Were the cost shared,
//! who leaves would push the others over their quotas.)
//!
//! **A quota is a reservation.** Whoever is let in may use the whole of its quota whatever the others
//! do, because a newcomer is let in only while the quotas of all who lease something fit into the
//! mirror's. So nobody can be starved, and it needs no rule of who gives way. Ouisync's lesson is the
//! same: a cache that refuses when it is full is understood, one that drops what somebody counts on is
//! not. The price is room that is kept for who does not use it; the operator decides by the quotas.
//!
//! Time here is the mirror's own, in milliseconds since it first ran, see [`MirrorClock`](super::clock).
//!
//! Every question is answered from an index that a change keeps up in logarithmic time, so nothing costs
//! more as the mirror holds more. [`Books::check`] compares them all with what they are an index of.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;

use quorate_machine::NodeId;
use quorate_mesh::contact::Contact;
use quorate_store::hash::Hash;
use quorate_store::store::Founding;
use serde::{Deserialize, Serialize};

/// What a mirror holds at most, unless told otherwise, in bytes.
pub const QUOTA_BYTES: u64 = 25_000_000_000;
/// An owner's part of the quota, unless told otherwise: one in so many.
pub const OWNERS: u64 = 10;
/// For how long a lease is given, unless told otherwise: 31 days, in milliseconds.
pub const LEASE_MS: u64 = 31 * 86_400_000;
/// How long a store that is to go may still be asked for, unless told otherwise, in milliseconds.
pub const GRACE_MS: u64 = 600_000;
/// What a new store is charged before its size is known, in bytes.
pub const NEW_STORE_BYTES: u64 = 2 << 20;
/// The most stores that a mirror holds.
pub const MAX_STORES: usize = 100_000;
/// The most stores that one owner leases.
pub const MAX_LEASES: usize = 10_000;
/// The most owners that lease one store.
pub const MAX_OWNERS: usize = 64;
/// The most nodes that are trusted by hand.
pub const MAX_TRUSTED: usize = 10_000;
/// When a store was last used is noted no finer than this, in milliseconds.
const ACTIVE_STEP_MS: u64 = 3_600_000;

/// What a mirror offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Terms {
    /// What it holds at most, in bytes of its disk.
    pub quota_bytes: u64,
    /// What an owner may have unless its own quota was set, in bytes.
    pub owner_quota_bytes: u64,
    /// For how long a lease is given, in milliseconds.
    pub lease_ms: u64,
    /// How long a store that is to go may still be asked for, in milliseconds.
    pub grace_ms: u64,
}

impl Terms {
    /// The usual terms, for a mirror of this size.
    #[must_use]
    pub const fn of(quota_bytes: u64) -> Terms {
        let share = quota_bytes / OWNERS;
        // Where that is less than one store takes, all would be refused.
        let owner_quota_bytes = if share < NEW_STORE_BYTES { NEW_STORE_BYTES } else { share };
        Terms { quota_bytes, owner_quota_bytes, lease_ms: LEASE_MS, grace_ms: GRACE_MS }
    }

    /// Above so many bytes a collection begins.
    #[must_use]
    pub const fn high_bytes(&self) -> u64 {
        self.quota_bytes / 10 * 9
    }

    /// A collection ends once no more than this is left, in bytes.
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

/// That a store is held for an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lease {
    /// Until then, by the mirror's time, in milliseconds.
    pub until_ms: u64,
    /// Which of its owner's stores go last: those of a higher one. It says nothing to other owners.
    pub priority: u8,
    /// It is over: its time was up, or its owner wants it no more.
    pub ended: bool,
}

/// Why something goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reason {
    /// Its last owner wants it no more.
    Deleted,
    /// Nobody leases it, and there was no room.
    Unleased,
    /// Its owner has more than it may, and there was no room.
    OverQuota,
    /// The mirror's operator said so.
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

/// That a store is to go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Leaving {
    /// When it is gone for good, by the mirror's time, in milliseconds.
    pub at_ms: u64,
    /// Why.
    pub reason: Reason,
}

/// A store that is held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// Which.
    pub founding: Founding,
    /// Whom to ask for it.
    pub contacts: Vec<Contact>,
    /// What it takes on the disk, in bytes.
    pub bytes: u64,
    /// Whether that is so, or what a new store is charged until it is known.
    pub measured: bool,
    /// When it was last used, by the mirror's time, in milliseconds.
    pub active_ms: u64,
    /// For whom; and for whom it was, as long as it is here.
    pub leases: BTreeMap<NodeId, Lease>,
    /// Whether it is about to go.
    pub leaving: Option<Leaving>,
}

impl Held {
    /// Those who lease it now.
    pub fn owners(&self) -> impl Iterator<Item = (NodeId, Lease)> {
        self.leases.iter().filter(|(_, lease)| !lease.ended).map(|(owner, lease)| (*owner, *lease))
    }

    /// Whether anybody does.
    #[must_use]
    pub fn is_leased(&self) -> bool {
        self.owners().next().is_some()
    }
}

/// What an owner has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// What it may have, in bytes. Nobody else gets it while there is an account.
    pub quota_bytes: u64,
    /// The sizes of the stores it leases, in bytes.
    pub charged_bytes: u64,
    /// Of these, of those that were measured: nothing is taken from anybody for what may not be there.
    pub measured_bytes: u64,
    /// Those stores.
    pub stores: BTreeSet<Hash>,
}

/// A node that is trusted by hand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Trust {
    /// What it may have, in bytes; `None` for the usual.
    pub quota_bytes: Option<u64>,
}

/// Why a mirror does not hold a store for somebody.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Refusal {
    /// This node is no mirror.
    NoMirror,
    /// Whoever asks is not trusted.
    NotTrusted,
    /// The token's time is up, or it was taken back.
    TokenExpired,
    /// The token is not for this, or nobody signed it.
    TokenInvalid,
    /// The owner has as much as it may.
    OverQuota,
    /// All there is is promised to others.
    Full,
    /// Too many stores, or too many owners of one.
    TooMany,
    /// The mirror has just begun, and does not know yet what it has.
    Starting,
    /// The mirror is a member of this store.
    Member,
    /// What the mirror sent as a receipt it has not signed.
    ReceiptForged,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::NoMirror => "that node is no mirror",
            Refusal::NotTrusted => {
                "that mirror does not trust this node: its operator can, with `quorate mirror trust`"
            }
            Refusal::TokenExpired => {
                "the token has expired or was taken back: ask the mirror's operator for another"
            }
            Refusal::TokenInvalid => "the token is for another node or another mirror, or forged",
            Refusal::OverQuota => "this node has as much there as it may",
            Refusal::Full => "the mirror has promised all its room to others",
            Refusal::TooMany => "too many stores",
            Refusal::Starting => "the mirror has just started",
            Refusal::Member => "that node is a member of this store, and holds all of it",
            Refusal::ReceiptForged => "what it sent as a receipt it has not signed, so it counts for nothing",
        })
    }
}

/// What a mirror holds, for whom, and until when. See the [module](self).
#[derive(Clone, Debug)]
pub struct Books {
    terms: Terms,
    stores: BTreeMap<Hash, Held>,
    accounts: BTreeMap<NodeId, Account>,
    trusted: BTreeMap<NodeId, Trust>,
    /// When leases end.
    ends: BTreeSet<(u64, NodeId, Hash)>,
    /// Those that nobody leases and that are not leaving, least recently used first.
    pub(super) unleased: BTreeSet<(u64, Hash)>,
    /// When stores that are to go are gone.
    leaving: BTreeSet<(u64, Hash)>,
    /// The owners that have more than they may.
    pub(super) over: BTreeSet<NodeId>,
    /// The sizes of all stores.
    held_bytes: u64,
    /// Of these, of those that are leaving.
    leaving_bytes: u64,
    /// The quotas of all accounts.
    reserved_bytes: u64,
}

impl Books {
    /// The books of a mirror that holds nothing.
    #[must_use]
    pub fn new(terms: Terms) -> Books {
        Books {
            terms,
            stores: BTreeMap::new(),
            accounts: BTreeMap::new(),
            trusted: BTreeMap::new(),
            ends: BTreeSet::new(),
            unleased: BTreeSet::new(),
            leaving: BTreeSet::new(),
            over: BTreeSet::new(),
            held_bytes: 0,
            leaving_bytes: 0,
            reserved_bytes: 0,
        }
    }

    /// What the mirror offers.
    #[must_use]
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// A store that is held.
    #[must_use]
    pub fn get(&self, store: &Hash) -> Option<&Held> {
        self.stores.get(store)
    }

    /// Every store, by id.
    pub fn stores(&self) -> impl Iterator<Item = (&Hash, &Held)> {
        self.stores.iter()
    }

    /// What `owner` has, if it leases anything.
    #[must_use]
    pub fn account(&self, owner: &NodeId) -> Option<&Account> {
        self.accounts.get(owner)
    }

    /// Everyone who leases something.
    pub fn accounts(&self) -> impl Iterator<Item = (&NodeId, &Account)> {
        self.accounts.iter()
    }

    /// Those who are trusted by hand.
    #[must_use]
    pub fn trusted(&self) -> &BTreeMap<NodeId, Trust> {
        &self.trusted
    }

    /// The sizes of all stores together, those that are leaving included, in bytes.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    /// What stays of it once all are gone that are leaving, in bytes.
    #[must_use]
    pub fn staying_bytes(&self) -> u64 {
        self.held_bytes - self.leaving_bytes
    }

    /// What is promised to owners, in bytes.
    #[must_use]
    pub fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes
    }

    /// What `owner` may have from now on, in bytes, if a token grants it so many: never less than it was
    /// promised, and more where that fits.
    #[must_use]
    pub fn allowance(&self, owner: &NodeId, granted: Option<u64>) -> u64 {
        let wanted = self.quota(owner, granted);
        let Some(Account { quota_bytes, .. }) = self.accounts.get(owner) else { return wanted };
        let others = self.reserved_bytes - quota_bytes;
        let fits = others.saturating_add(wanted) <= self.terms.quota_bytes;
        if fits { wanted.max(*quota_bytes) } else { *quota_bytes }
    }

    /// What `owner` may have, in bytes: what was set for it, or the usual; `granted` is what a token says.
    fn quota(&self, owner: &NodeId, granted: Option<u64>) -> u64 {
        let by_hand = self.trusted.get(owner).and_then(|trust| trust.quota_bytes);
        by_hand.or(granted).unwrap_or(self.terms.owner_quota_bytes)
    }

    /// Whether there is room to hold `store` for `owner`, who is trusted, and to whom a token grants
    /// so many bytes.
    ///
    /// # Errors
    ///
    /// Why not.
    pub fn may_lease(
        &self,
        owner: &NodeId,
        store: &Hash,
        granted: Option<u64>,
    ) -> Result<(), Refusal> {
        let held = self.stores.get(store);
        let leases = |held: &Held| held.leases.get(owner).is_some_and(|lease| !lease.ended);
        if held.is_some_and(leases) && !bug!(renewals_are_charged_again) {
            return Ok(());
        }
        let account = self.accounts.get(owner);
        let quota = self.allowance(owner, granted);
        let charged = account.map_or(0, |account| account.charged_bytes);
        let bytes = held.map_or(NEW_STORE_BYTES, |held| held.bytes);
        let full = self.reserved_bytes.saturating_add(quota) > self.terms.quota_bytes;
        if charged.saturating_add(bytes) > quota {
            return Err(Refusal::OverQuota);
        }
        if account.is_none() && full && !bug!(quotas_are_not_reserved) {
            return Err(Refusal::Full);
        }
        // Whose lease has ended has its place among the owners still.
        let is_new = |held: &Held| !held.leases.contains_key(owner) || bug!(no_way_back_among_many);
        if account.is_some_and(|account| account.stores.len() >= MAX_LEASES)
            || held.is_none() && self.stores.len() >= MAX_STORES
            || held.is_some_and(|held| held.leases.len() >= MAX_OWNERS && is_new(held))
        {
            return Err(Refusal::TooMany);
        }
        // What nobody leases may be in the way: it goes, and until then there is no room.
        let room = self.terms.quota_bytes.saturating_sub(self.held_bytes);
        if held.is_none() && room < bytes { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Up to which size `store` may grow, in bytes: as far as one of those who lease it has room, and
    /// there is room. Where an owner has several, each gets a part at a time, for all may grow at once.
    /// It is less than what the store takes, where that is too much already: a limit that followed what
    /// has got past it would be none.
    #[must_use]
    pub fn limit_bytes(&self, store: &Hash) -> u64 {
        let Some(held) = self.stores.get(store) else { return 0 };
        let limit = |owner: NodeId| {
            let account = self.accounts.get(&owner)?;
            let others = account.charged_bytes - held.bytes;
            let most = account.quota_bytes.saturating_sub(others);
            let part = most.saturating_sub(held.bytes) / account.stores.len().max(1) as u64;
            Some(most.min(held.bytes + part.max(NEW_STORE_BYTES)))
        };
        let limit = held.owners().filter_map(|(owner, _)| limit(owner)).max();
        let others = self.held_bytes - held.bytes;
        limit.unwrap_or(held.bytes).min(self.terms.quota_bytes.saturating_sub(others))
    }

    /// Takes up a store, or where else it is to be asked for.
    pub fn hold(&mut self, founding: Founding, contacts: Vec<Contact>, now_ms: u64) {
        let store = founding.store();
        if self.stores.contains_key(&store) {
            return self.change(&store, |held| held.contacts = contacts);
        }
        let (leases, bytes) = (BTreeMap::new(), NEW_STORE_BYTES);
        let (measured, active_ms, leaving) = (false, now_ms, None);
        let held = Held { founding, contacts, bytes, measured, active_ms, leases, leaving };
        self.count(&store, &held, true);
        self.stores.insert(store, held);
    }

    /// Leases a store that is held to `owner`, who may have so many bytes from now on; or ends that.
    pub fn lease(&mut self, owner: NodeId, store: Hash, lease: Lease, granted: Option<u64>) {
        if !lease.ended && self.stores.contains_key(&store) {
            let quota_bytes = self.quota(&owner, granted);
            if !self.accounts.contains_key(&owner) {
                self.reserved_bytes += quota_bytes;
                self.accounts.insert(owner, Account { quota_bytes, ..Account::default() });
            } else if granted.is_some() {
                self.promise(&owner, quota_bytes);
            }
        }
        self.change(&store, |held| {
            held.leases.insert(owner, lease);
        });
        if self.accounts.get(&owner).is_some_and(|account| account.stores.is_empty()) {
            let quota = self.accounts.remove(&owner).map_or(0, |account| account.quota_bytes);
            self.reserved_bytes -= quota;
        }
    }

    /// A store is to go, or is not any more.
    pub fn leave(&mut self, store: &Hash, leaving: Option<Leaving>) {
        self.change(store, |held| held.leaving = leaving);
    }

    /// A store is gone.
    pub fn gone(&mut self, store: &Hash) {
        let Some(held) = self.stores.get(store) else { return };
        assert!(!held.is_leased(), "a store is gone that somebody leases");
        let held = self.stores.remove(store);
        held.into_iter().for_each(|held| self.count(store, &held, false));
    }

    /// What a store takes on the disk.
    pub fn measure(&mut self, store: &Hash, bytes: u64) {
        if self.stores.get(store).is_some_and(|held| !held.measured || held.bytes != bytes) {
            self.change(store, |held| (held.bytes, held.measured) = (bytes, true));
        }
    }

    /// A store is used.
    pub fn touch(&mut self, store: &Hash, now_ms: u64) {
        if self.stores.get(store).is_some_and(|held| held.active_ms + ACTIVE_STEP_MS <= now_ms) {
            self.change(store, |held| held.active_ms = now_ms);
        }
    }

    /// Trusts a node by hand, or no more. What it leases it keeps until then.
    pub fn trust(&mut self, node: NodeId, trust: Option<Trust>) {
        match trust {
            Some(trust) => drop(self.trusted.insert(node, trust)),
            None => drop(self.trusted.remove(&node)),
        }
        if trust.is_some() {
            self.promise(&node, self.quota(&node, None));
        }
    }

    /// An owner may have so many bytes from now on, if it has an account.
    fn promise(&mut self, owner: &NodeId, quota_bytes: u64) {
        let Some(account) = self.accounts.get_mut(owner) else { return };
        self.reserved_bytes = self.reserved_bytes - account.quota_bytes + quota_bytes;
        account.quota_bytes = quota_bytes;
        self.weigh(owner);
    }

    /// The next lease that ends: when, whose, and of which store.
    #[must_use]
    pub fn next_end(&self) -> Option<(u64, NodeId, Hash)> {
        self.ends.first().copied()
    }

    /// The next store that is gone, and when.
    #[must_use]
    pub fn next_gone(&self) -> Option<(u64, Hash)> {
        self.leaving.first().copied()
    }

    /// Changes a store, and whatever is counted of it.
    fn change(&mut self, store: &Hash, act: impl FnOnce(&mut Held)) {
        let Some(mut held) = self.stores.remove(store) else { return };
        self.count(store, &held, false);
        act(&mut held);
        self.count(store, &held, true);
        self.stores.insert(*store, held);
    }

    /// Takes a store into every index and sum, or out of them.
    fn count(&mut self, store: &Hash, held: &Held, add: bool) {
        let sum = |sum: &mut u64, bytes: u64| if add { *sum += bytes } else { *sum -= bytes };
        sum(&mut self.held_bytes, held.bytes);
        if let Some(Leaving { at_ms, .. }) = held.leaving {
            sum(&mut self.leaving_bytes, held.bytes);
            put(&mut self.leaving, (at_ms, *store), add);
        } else if !held.is_leased() {
            put(&mut self.unleased, (held.active_ms, *store), add);
        }
        for (owner, lease) in held.owners() {
            put(&mut self.ends, (lease.until_ms, owner, *store), add);
            if let Some(account) = self.accounts.get_mut(&owner) {
                sum(&mut account.charged_bytes, held.bytes);
                sum(&mut account.measured_bytes, if held.measured { held.bytes } else { 0 });
                put(&mut account.stores, *store, add);
            }
            self.weigh(&owner);
        }
    }

    /// Notes whether an owner has more than it may.
    fn weigh(&mut self, owner: &NodeId) {
        let over = |account: &Account| account.measured_bytes > account.quota_bytes;
        let over = self.accounts.get(owner).is_some_and(over);
        put(&mut self.over, *owner, over);
    }

    /// Asserts that every index and sum is what it is an index or a sum of.
    ///
    /// # Panics
    ///
    /// Where one is not.
    pub fn check(&self) {
        let mut anew = Books::new(self.terms);
        anew.trusted.clone_from(&self.trusted);
        for (owner, account) in &self.accounts {
            anew.reserved_bytes += account.quota_bytes;
            let quota_bytes = account.quota_bytes;
            anew.accounts.insert(*owner, Account { quota_bytes, ..Account::default() });
        }
        for (store, held) in &self.stores {
            anew.count(store, held, true);
            assert!(held.leaving.is_none() || !held.is_leased(), "{store:?} is leased and leaves");
        }
        assert_eq!(anew.accounts, self.accounts, "accounts");
        assert!(self.accounts.values().all(|account| !account.stores.is_empty()), "empty accounts");
        assert_eq!(
            (anew.ends, anew.unleased),
            (self.ends.clone(), self.unleased.clone()),
            "leases"
        );
        assert_eq!((anew.leaving, anew.over), (self.leaving.clone(), self.over.clone()), "leaving");
        let sums = |books: &Books| (books.held_bytes, books.leaving_bytes, books.reserved_bytes);
        assert_eq!(
            (anew.held_bytes, anew.leaving_bytes, anew.reserved_bytes),
            sums(self),
            "the sums"
        );
    }
}

/// Puts `item` into `set`, or takes it out.
fn put<T: Ord>(set: &mut BTreeSet<T>, item: T, add: bool) {
    if add {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}

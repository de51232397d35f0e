//! The mirror's side of the protocol: admits owners, grants leases, answers audits and evicts
//! stores.

mod eviction;
mod sharing;
mod succession;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time, earliest};
use quorate_mesh::contact::Contact;
use quorate_mesh::handshake::MAX_ADDRESS;
use quorate_mesh::ticket::MAX_TICKET_CONTACTS;
use quorate_store::entry::{Entry, Link};
use quorate_store::hash::Hash;
use quorate_store::store::Founding;

use super::StepContext;
use super::accounting::{Accounting, Lease, Leaving, MAX_TRUSTED, Reason, Refusal, Terms, Trust};
use super::audit::{EntryPosition, PLACES, Proof};
use super::clock::MirrorClock;
use super::collection::Going;
use super::message::{Body, Command, Event, Eviction, Message, MirrorNotification};
use super::read_priority::Demand;
use super::statement::{MAX_TIPS, Receipt, Signed, Statement};
use super::tokens::Tokens;

/// Interval at which the mirror's clock is persisted while a lease or grace period is running, in
/// milliseconds.
const CLOCK_EVERY_MS: u64 = 60_000;
/// Time after which an unknown peer that has not obtained a lease is disconnected, in milliseconds.
const UNKNOWN_PEER_TIMEOUT_MS: u64 = 10_000;
/// Maximum number of recent evictions that are retained.
const MAX_EVICTIONS: usize = 1024;
quorate_machine::limit!(MAX_EVICTIONS: usize, 1..=4);
/// Maximum number of receipts that can be waiting for the host.
const MAX_PENDING: usize = 1024;
quorate_machine::limit!(MAX_PENDING: usize, 1..=4);
/// A renewal is not persisted if it extends the lease by less than its duration divided by this
/// number.
const MIN_EXTENSION_DIVISOR: u64 = 100;
/// For an owner with at most this many stores, adding one lowers the others' size limits at once.
/// With more stores, each has only a small share anyway.
const FEW_STORES: usize = 16;
quorate_machine::limit!(FEW_STORES: usize, 1..=2);

/// The grounds on which a mirror admits an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entitled {
    /// The owner is a member of the mirror's own mesh.
    Member,
    /// The operator explicitly trusts the owner.
    Trusted,
    /// The owner may have a valid mirror token.
    Token,
}

/// An owner's lease request.
struct Request {
    serial: u64,
    founding: Founding,
    contacts: Vec<Contact>,
    priority: u8,
    token: Option<Signed>,
}

/// A receipt that is waiting for the host.
#[derive(Clone, Copy, Debug)]
struct PendingReceipt {
    /// The node that has asked.
    owner: NodeId,
    /// The node in whose name the lease is.
    holder: NodeId,
    store: Hash,
    serial: u64,
}

/// The mirror's side of the mirror protocol.
#[derive(Clone, Debug)]
pub(super) struct Server {
    accounting: Accounting,
    /// The members of the mirror's own mesh.
    members: BTreeSet<NodeId>,
    tokens: Tokens,
    /// The owners that other mirrors of the bucket admit, each with one of those mirrors.
    shared: SortedMap<NodeId, (NodeId, Trust)>,
    /// The store that this node is a member of.
    own: Option<Hash>,
    /// The connected peers. An unknown peer has a deadline, after which it is disconnected.
    linked: SortedMap<NodeId, Option<Time>>,
    /// Whether the sizes of all stores are known.
    surveyed: bool,
    evictions: SortedMap<u64, Eviction>,
    /// The number and total bytes of the stores removed since startup, by reason.
    gone: BTreeMap<Reason, (u64, u64)>,
    /// The number of collections since startup that evicted something.
    pub(super) collections: u64,
    next_eviction: u64,
    next_ticket: u64,
    /// Receipts that are waiting for the host to describe the store, by request ID.
    receipts: SortedMap<u64, PendingReceipt>,
    /// Challenges that are waiting for the host to read entries, at most one per lease.
    proofs: SortedMap<(NodeId, Hash), (u64, u64)>,
    /// The size limit last sent to the host for each store.
    limits: SortedMap<Hash, u64>,
    /// The size of each store's blobs, in bytes. It is part of the store's size in the accounting.
    blobs: SortedMap<Hash, u64>,
    /// The owners of each store that are no longer its members.
    excluded: SortedMap<Hash, Vec<NodeId>>,
    /// The active members of each store that has been opened.
    store_members: SortedMap<Hash, Vec<NodeId>>,
    next_clock_record: Option<Time>,
}

impl Server {
    pub(super) fn new(terms: Terms) -> Server {
        Server {
            accounting: Accounting::new(terms),
            members: BTreeSet::new(),
            tokens: Tokens::default(),
            shared: SortedMap::new(),
            own: None,
            linked: SortedMap::new(),
            surveyed: false,
            evictions: SortedMap::new(),
            gone: BTreeMap::new(),
            collections: 0,
            next_eviction: 0,
            next_ticket: 0,
            receipts: SortedMap::new(),
            proofs: SortedMap::new(),
            limits: SortedMap::new(),
            excluded: SortedMap::new(),
            store_members: SortedMap::new(),
            blobs: SortedMap::new(),
            next_clock_record: None,
        }
    }

    pub(super) fn accounting(&self) -> &Accounting {
        &self.accounting
    }

    pub(super) fn demand(&mut self) -> &mut Demand {
        &mut self.accounting.demand
    }

    pub(super) fn evictions(&self) -> impl Iterator<Item = &Eviction> {
        self.evictions.values()
    }

    pub(super) fn gone(&self) -> &BTreeMap<Reason, (u64, u64)> {
        &self.gone
    }

    /// Applies a record to the in-memory state, both when it is written and when it is restored.
    pub(super) fn apply(&mut self, body: &Body, at_ms: u64) {
        match body {
            Body::Store { founding, contacts } => {
                self.accounting.hold(*founding, contacts.clone(), at_ms);
            }
            Body::Lease { store, owner, lease, granted } => {
                self.accounting.lease(*owner, *store, *lease, *granted);
            }
            Body::Leaving { store, leaving } => self.accounting.leave(store, Some(*leaving)),
            Body::Spared(store) => self.accounting.leave(store, None),
            Body::Gone(store) => {
                self.accounting.gone(store);
                self.blobs.remove(store);
                self.excluded.remove(store);
                self.store_members.remove(store);
            }
            Body::Demand { store, level } if self.accounting.get(store).is_some() => {
                self.accounting.demand.set(*store, *level, at_ms);
            }
            Body::Trusted { node, trust } => self.accounting.trust(*node, Some(*trust)),
            Body::Distrusted(node) => self.accounting.trust(*node, None),
            Body::Evicted(eviction) => {
                self.next_eviction = self.next_eviction.max(eviction.serial + 1);
                self.evictions.insert(eviction.serial, *eviction);
            }
            Body::Forgotten(serial) => drop(self.evictions.remove(serial)),
            Body::Clock
            | Body::Demand { .. }
            | Body::Using(_)
            | Body::Unused(_)
            | Body::Receipt(_)
            | Body::Selected { .. } => {}
        }
    }

    fn record(&mut self, step: &mut StepContext<'_>, body: Body) {
        self.apply(&body, step.ms());
        step.persist(body);
    }

    pub(super) fn start(&mut self, step: &mut StepContext<'_>) {
        self.next_clock_record = Some(step.cx.now.after_ms(CLOCK_EVERY_MS));
        let stores: Vec<Hash> = self.accounting.stores().map(|(store, _)| *store).collect();
        for store in stores {
            match self.accounting.get(&store).and_then(|mirrored| mirrored.leaving) {
                Some(_) => step.fx.emit(Event::Shelve(store)),
                None => self.serve_store(step, &store, Vec::new()),
            }
        }
        if self.accounting.demand.limit == 0 {
            self.forget_demand(step);
        }
    }

    /// Deletes the records of reads, which earlier versions cannot decode.
    fn forget_demand(&mut self, step: &mut StepContext<'_>) {
        let stores: Vec<Hash> = self.accounting.demand.stores().collect();
        for store in &stores {
            self.record(step, Body::Demand { store: *store, level: 0 });
        }
        // The newest record is never deleted.
        if !stores.is_empty() {
            self.record(step, Body::Clock);
        }
    }

    fn on_served(&mut self, step: &mut StepContext<'_>, store: Hash) {
        if self.accounting.get(&store).is_some()
            && let Some(level) = self.accounting.demand.after_read(&store)
        {
            self.record(step, Body::Demand { store, level });
        }
    }

    pub(super) fn link(&mut self, step: &mut StepContext<'_>, peer: NodeId, up: bool) {
        if !up {
            self.linked.remove(&peer);
            self.proofs.retain(|(owner, _), _| *owner != peer);
            return;
        }
        let is_known = self.knows(&peer);
        let until = (!is_known).then(|| step.cx.now.after_ms(UNKNOWN_PEER_TIMEOUT_MS));
        self.linked.insert(peer, until);
        self.resend_notices(step, peer);
    }

    /// Returns whether `peer` is a mesh member, is trusted, or has a lease.
    fn knows(&self, peer: &NodeId) -> bool {
        self.members.contains(peer)
            || self.accounting.trusted().contains_key(peer)
            || self.shared.contains_key(peer)
            || self.accounting.account(peer).is_some()
    }

    pub(super) fn message(&mut self, step: &mut StepContext<'_>, from: NodeId, message: Message) {
        match message {
            Message::Ask { serial, founding, contacts, priority, token } => {
                let request = Request { serial, founding, contacts, priority, token };
                self.on_ask(step, from, request);
            }
            Message::Delete(store) => self.on_delete(step, from, store),
            Message::Noted(serial) => {
                let noted = self.evictions.get(&serial).filter(|of| of.owner == Some(from));
                if let Some(eviction) = noted.filter(|eviction| !eviction.told) {
                    let notified = Eviction { told: true, ..*eviction };
                    self.record(step, Body::Evicted(notified));
                }
            }
            Message::Challenge { nonce, store, places } => {
                self.on_challenge(step, from, nonce, store, places);
            }
            // Ignore messages that only mirrors send.
            _ => {}
        }
    }

    fn on_ask(&mut self, step: &mut StepContext<'_>, owner: NodeId, request: Request) {
        let (serial, store) = (request.serial, request.founding.store());
        let leased = match self.lease(step, owner, request) {
            Err(Refusal::NotTrusted) => {
                self.remaining_owner(&owner, &store).ok_or(Refusal::NotTrusted)
            }
            leased => leased,
        };
        let holder = match leased {
            Ok(holder) => holder,
            Err(reason) => {
                step.send(owner, Message::Refused { serial, reason });
                // Resend pending notices: if one was lost, the owner may believe that its store is
                // still mirrored.
                self.resend_notices(step, owner);
                return step.notify(MirrorNotification::Refused { store, owner, reason });
            }
        };

        if let Some(until) = self.linked.get_mut(&owner) {
            *until = None;
        }
        // Drop the oldest request if the host has not answered it. Its owner will retry.
        if self.receipts.len() >= MAX_PENDING::get() {
            self.receipts.pop_first();
        }
        self.next_ticket += 1;
        self.receipts.insert(self.next_ticket, PendingReceipt { owner, holder, store, serial });
        step.fx.emit(Event::Describe { ticket: self.next_ticket, owner, store });
    }

    /// Grants or renews the lease of `peer`, or else of its predecessor. Returns whose it is.
    fn lease(
        &mut self,
        step: &mut StepContext<'_>,
        peer: NodeId,
        request: Request,
    ) -> Result<NodeId, Refusal> {
        let Request { founding, contacts, priority, token, .. } = request;
        let store = founding.store();
        let (owner, granted) = match self.authorize(step, &peer, token.as_ref()) {
            Ok(granted) => (peer, granted),
            Err(reason) => self.admitted_predecessor(step, &peer).ok_or(reason)?,
        };
        bug!(tokens_grant_the_usual => let granted = None);
        if !self.surveyed {
            return Err(Refusal::Starting);
        }
        if self.own == Some(store) {
            return Err(Refusal::Member);
        }
        self.accounting.may_lease(&owner, &store, granted)?;
        let fits = |contact: &Contact| contact.address.len() <= MAX_ADDRESS;
        let contacts = contacts.into_iter().filter(fits).take(MAX_TICKET_CONTACTS);
        let contacts: Vec<Contact> = contacts.collect();
        if self.accounting.get(&store).is_none() {
            self.record(step, Body::Store { founding, contacts: contacts.clone() });
        }
        if self.accounting.get(&store).is_some_and(|mirrored| mirrored.leaving.is_some()) {
            self.record(step, Body::Spared(store));
        }
        let lease_ms = self.accounting.terms().lease_ms;
        let until_ms = step.ms() + lease_ms;
        let before = self.accounting.get(&store).and_then(|mirrored| mirrored.leases.get(&owner));
        let is_renewal = before.is_some_and(|lease| !lease.ended);
        // A successor does not know which priority the owner has chosen.
        let priority = before.filter(|_| owner != peer).map_or(priority, |lease| lease.priority);
        let same = before.is_some_and(|lease| {
            let late = lease.until_ms + lease_ms / MIN_EXTENSION_DIVISOR >= until_ms;
            !lease.ended && lease.priority == priority && late
        });
        // The quota is recorded with each lease, so that it survives changes to trust and to the
        // terms.
        let allowance = self.accounting.allowance(&owner, granted);
        let same =
            same && self.accounting.account(&owner).is_some_and(|has| has.quota_bytes == allowance);
        if !same {
            let lease = Lease { until_ms, priority, ended: false };
            self.record(step, Body::Lease { store, owner, lease, granted: Some(allowance) });
            self.share_quota(step, &owner, &store);
        }
        // All of an owner's leases are renewed alike, so a renewal says nothing about use.
        if !is_renewal {
            self.accounting.touch(&store, step.ms());
        }
        self.serve_store(step, &store, contacts);
        step.notify(MirrorNotification::Leased { store, owner, lease_ms });
        Ok(owner)
    }

    /// Lowers the size limits of the other stores of `owner`, so that they leave part of its quota
    /// for `new`.
    fn share_quota(&mut self, step: &mut StepContext<'_>, owner: &NodeId, new: &Hash) {
        let stores = self.accounting.account(owner).map(|account| &account.stores);
        let few = stores.filter(|stores| stores.len() <= FEW_STORES::get()).into_iter().flatten();
        let others: Vec<Hash> = few.filter(|store| *store != new).copied().collect();
        others.into_iter().for_each(|store| self.update_limit(step, store));
    }

    /// Persists the quota of `owner` again, because the record that contains it (its trust, or its
    /// lease on `ending`) is about to be replaced.
    fn persist_quota(&mut self, step: &mut StepContext<'_>, owner: NodeId, ending: Option<Hash>) {
        let Some(account) = self.accounting.account(&owner) else { return };
        let store = account.stores.iter().copied().find(|store| Some(*store) != ending);
        let granted = Some(account.quota_bytes);
        let lease =
            store.and_then(|store| self.accounting.get(&store)?.leases.get(&owner).copied());
        if let (Some(store), Some(lease)) = (store, lease) {
            self.record(step, Body::Lease { store, owner, lease, granted });
        }
    }

    /// Checks that `owner` is admitted, and returns the quota that its token grants, if any.
    fn authorize(
        &self,
        step: &StepContext<'_>,
        owner: &NodeId,
        token: Option<&Signed>,
    ) -> Result<Option<u64>, Refusal> {
        let trusted = self.members.contains(owner) || self.accounting.trusted().contains_key(owner);
        let by_token = token.map(|signed| granted_by(step, &self.tokens, owner, signed));
        match by_token.unwrap_or(Err(Refusal::NotTrusted)) {
            // A trusted owner is admitted even with an invalid or expired token.
            Err(_) if trusted => Ok(None),
            Err(reason) => self.shared.get(owner).map(|(_, it)| it.quota_bytes).ok_or(reason),
            granted => granted,
        }
    }

    /// Returns the grounds on which `owner` would be granted a lease, if any. An owner that has a
    /// store here without being trusted was admitted by a token.
    pub(super) fn lets_in(&self, owner: &NodeId) -> Option<Entitled> {
        if self.members.contains(owner) {
            return Some(Entitled::Member);
        }
        if self.accounting.trusted().contains_key(owner) || self.shared.contains_key(owner) {
            return Some(Entitled::Trusted);
        }
        self.tokens.may_have(owner).then_some(Entitled::Token)
    }

    /// Asks the host to replicate and serve a store, up to its size limit.
    fn serve_store(&mut self, step: &mut StepContext<'_>, store: &Hash, contacts: Vec<Contact>) {
        let Some(mirrored) = self.accounting.get(store) else { return };
        let contacts = if contacts.is_empty() { mirrored.contacts.clone() } else { contacts };
        let limit_bytes = self.log_limit(store);
        self.limits.insert(*store, limit_bytes);
        step.fx.emit(Event::Keep { founding: mirrored.founding, contacts, limit_bytes });
    }

    fn on_delete(&mut self, step: &mut StepContext<'_>, owner: NodeId, store: Hash) {
        self.end_lease(step, owner, store);
        let predecessors = self.predecessors_at(&owner, &store);
        for predecessor in &predecessors {
            self.end_lease(step, *predecessor, store);
        }

        let left = self.accounting.get(&store).filter(|mirrored| mirrored.leaving.is_none());
        let mine = left.is_some_and(|mirrored| {
            mirrored.leases.contains_key(&owner) || !predecessors.is_empty()
        });
        let wanted = left.is_some_and(super::accounting::MirroredStore::is_leased);
        bug!(one_owner_deletes_for_all => {
            let others: Vec<NodeId> =
                left.iter().flat_map(|mirrored| mirrored.owners()).map(|(owner, _)| owner).collect();
            others.into_iter().for_each(|other| self.end_lease(step, other, store));
            self.mark_for_removal(step, store, Reason::Deleted);
        });
        let is_excluded = self.excluded.get(&store).is_some_and(|all| all.contains(&owner));
        if mine && !wanted && !is_excluded {
            self.mark_for_removal(step, store, Reason::Deleted);
        }
        step.send(owner, Message::Deleted(store));
    }

    /// Ends the lease of `owner` on `store`, if it is active.
    fn end_lease(&mut self, step: &mut StepContext<'_>, owner: NodeId, store: Hash) {
        let lease = self.accounting.get(&store).and_then(|mirrored| mirrored.leases.get(&owner));
        if let Some(lease) = lease.filter(|lease| !lease.ended) {
            let lease = Lease { ended: true, ..*lease };
            self.persist_quota(step, owner, Some(store));
            self.record(step, Body::Lease { store, owner, lease, granted: None });
            step.notify(MirrorNotification::Ended { store, owner });
        }
    }

    /// Marks an unleased store for removal after the grace period.
    fn mark_for_removal(&mut self, step: &mut StepContext<'_>, store: Hash, reason: Reason) {
        let at_ms = step.ms() + self.accounting.terms().grace_ms;
        self.record(step, Body::Leaving { store, leaving: Leaving { at_ms, reason } });
        self.limits.remove(&store);
        step.fx.emit(Event::Shelve(store));
    }

    fn on_challenge(
        &mut self,
        step: &mut StepContext<'_>,
        from: NodeId,
        nonce: u64,
        store: Hash,
        positions: Vec<EntryPosition>,
    ) {
        let leases = self.accounting.get(&store).and_then(|mirrored| mirrored.leases.get(&from));
        if leases.is_none_or(|lease| lease.ended) && !self.is_successor(&from, &store) {
            // The owner is unaware that its lease has ended, so a notice was lost. Resend it.
            return self.resend_notices(step, from);
        }
        if positions.len() > PLACES {
            return;
        }
        // A new challenge replaces the lease's pending one.
        self.next_ticket += 1;
        self.proofs.insert((from, store), (self.next_ticket, nonce));
        step.fx.emit(Event::Read {
            ticket: self.next_ticket,
            owner: from,
            store,
            places: positions,
        });
    }

    pub(super) fn command(&mut self, step: &mut StepContext<'_>, command: Command) {
        match command {
            Command::Found { founding, bytes } => {
                let store = founding.store();
                if self.accounting.get(&store).is_none() {
                    // The accounting records were lost or are older than the disk. Retain the store
                    // while there is space.
                    self.record(step, Body::Store { founding, contacts: Vec::new() });
                    self.serve_store(step, &store, Vec::new());
                }
                self.accounting.measure(&store, bytes + self.blob_bytes(&store));
            }
            Command::Surveyed => {
                self.surveyed = true;
                self.collect_if_needed(step);
            }
            Command::Blobs { store, bytes, is_request } => {
                self.on_blobs(step, store, bytes, is_request);
            }
            Command::Measured { store, bytes, active } => {
                self.accounting.measure(&store, bytes + self.blob_bytes(&store));
                if active {
                    self.accounting.touch(&store, step.ms());
                }
                self.update_limit(step, store);
                self.collect_if_needed(step);
            }
            Command::Served(store) => self.on_served(step, store),
            Command::Described { ticket, tips, entries } => {
                self.on_described(step, ticket, tips, entries);
            }
            Command::Entries { ticket, entries } => self.prove(step, ticket, entries),
            Command::Trust { node, trust: Some(trust) } => {
                let trusted = self.accounting.trusted();
                if trusted.len() < MAX_TRUSTED || trusted.contains_key(&node) {
                    self.record(step, Body::Trusted { node, trust });
                }
            }
            Command::Trust { node, trust: None }
                if self.accounting.trusted().contains_key(&node) =>
            {
                // Persist the quota before revoking trust, so that a crash in between cannot lose
                // it.
                self.persist_quota(step, node, None);
                self.record(step, Body::Distrusted(node));
            }
            Command::Members(members) => {
                self.members.clear();
                self.members.extend(members);
            }
            Command::Excluded { store, owners, members } => self.on_members(store, owners, members),
            Command::Tokens(tokens) => self.tokens = tokens,
            Command::TakeOver(grants) if step.ledger.next() == 0 => {
                self.take_over(step, grants.0, grants.1);
            }
            Command::Shared(others) => self.share(step, &others),
            Command::Collect { low_bytes } => self.collect(step, low_bytes),
            Command::Evict(store) => {
                let Some(mirrored) = self.accounting.get(&store) else { return };
                let (bytes, owners) = (mirrored.bytes, mirrored.owners().collect::<Vec<_>>());
                let reason = Reason::Operator;
                let ownerless = owners.is_empty().then_some(None);
                for owner in owners.into_iter().map(|(owner, _)| Some(owner)).chain(ownerless) {
                    self.record_eviction(step, Going { store, owner, reason, frees_bytes: bytes });
                    owner.into_iter().for_each(|owner| self.end_lease(step, owner, store));
                }
                if self.accounting.get(&store).is_some_and(|mirrored| mirrored.leaving.is_none()) {
                    self.mark_for_removal(step, store, reason);
                }
            }
            // Ignore the revocation of an untrusted node, and commands about this node's own store.
            _ => {}
        }
    }

    /// Records that this node is a member of `store`. A mirrored replica of that store is evicted,
    /// because a data directory can contain only one node of each store.
    pub(super) fn own(&mut self, step: &mut StepContext<'_>, store: Hash) {
        self.own = Some(store);
        if self.accounting.get(&store).is_some_and(|mirrored| mirrored.leaving.is_none()) {
            self.command(step, Command::Evict(store));
        }
    }

    pub(super) fn blob_bytes(&self, store: &Hash) -> u64 {
        self.blobs.get(store).copied().unwrap_or(0)
    }

    /// Returns the size up to which a store's log may grow, in bytes.
    fn log_limit(&self, store: &Hash) -> u64 {
        self.accounting.limit_bytes(store).saturating_sub(self.blob_bytes(store))
    }

    fn on_blobs(&mut self, step: &mut StepContext<'_>, store: Hash, bytes: u64, is_request: bool) {
        let (Some(mirrored), before) = (self.accounting.get(&store), self.blob_bytes(&store))
        else {
            return;
        };
        if is_request && bytes.saturating_sub(before) > self.accounting.blob_room(&store) {
            return;
        }
        self.accounting.measure(&store, mirrored.bytes - before + bytes);
        self.blobs.insert(store, bytes);
        // The owner's other stores now have less room.
        let owners = self.accounting.get(&store).into_iter().flat_map(|mirrored| mirrored.owners());
        for (owner, _) in owners.collect::<Vec<_>>() {
            self.share_quota(step, &owner, &store);
        }
        self.update_limit(step, store);
    }

    /// Sends a store's size limit to the host if it has changed.
    fn update_limit(&mut self, step: &mut StepContext<'_>, store: Hash) {
        let limit_bytes = self.log_limit(&store);
        let leaves = self.accounting.get(&store).is_none_or(|mirrored| mirrored.leaving.is_some());
        if !leaves && self.limits.insert(store, limit_bytes) != Some(limit_bytes) {
            step.fx.emit(Event::Limit { store, limit_bytes });
        }
    }

    fn on_described(
        &mut self,
        step: &mut StepContext<'_>,
        ticket: u64,
        mut tips: Vec<Link>,
        entries: u64,
    ) {
        let Some(pending) = self.receipts.remove(&ticket) else { return };
        let PendingReceipt { owner, holder, store, serial } = pending;
        let Some(mirrored) = self.accounting.get(&store) else { return };
        let Some(lease) = mirrored.leases.get(&holder).filter(|lease| !lease.ended) else { return };
        tips.truncate(MAX_TIPS);
        let receipt = Receipt {
            mirror: step.cx.me,
            owner,
            store,
            serial,
            tips,
            entries,
            bytes: mirrored.bytes,
            lease_ms: lease.until_ms.saturating_sub(step.ms()),
            at: step.cx.wall,
        };
        let signed = Signed::sign(&step.config.identity, Statement::Receipt(receipt));
        step.send(owner, Message::Receipt(signed));
    }

    fn prove(&mut self, step: &mut StepContext<'_>, ticket: u64, entries: Vec<Option<Bytes>>) {
        let pending = self.proofs.iter().find(|(_, (of, _))| *of == ticket);
        let Some((lease, (_, nonce))) = pending.map(|(lease, pending)| (*lease, *pending)) else {
            return;
        };
        self.proofs.remove(&lease);
        let proof = |bytes: Option<Bytes>| Some(Proof::of(&Entry::decode(bytes?).ok()?, nonce));
        let proofs = entries.into_iter().map(proof).collect();
        step.send(lease.0, Message::Shown { nonce, proofs });
    }

    pub(super) fn tick(&mut self, step: &mut StepContext<'_>) {
        let now = step.cx.now;
        while let Some((_, owner, store)) =
            self.accounting.next_end().filter(|(until_ms, ..)| *until_ms <= step.ms())
        {
            self.end_lease(step, owner, store);
        }
        while let Some((_, store)) =
            self.accounting.next_gone().filter(|(at_ms, _)| *at_ms <= step.ms())
        {
            if let Some(mirrored) = self.accounting.get(&store)
                && let Some(leaving) = mirrored.leaving
            {
                let (stores, bytes) = self.gone.entry(leaving.reason).or_default();
                (*stores, *bytes) = (*stores + 1, *bytes + mirrored.bytes);
            }
            bug!(removed_before_it_is_written => step.fx.emit_now(Event::Remove(store)));
            self.record(step, Body::Gone(store));
            step.fx.emit(Event::Remove(store));
        }
        let over = |until: &Option<Time>| until.is_some_and(|until| until <= now);
        let strangers = self.linked.iter().filter(|(_, until)| over(until));
        let strangers: Vec<NodeId> = strangers.map(|(peer, _)| *peer).collect();
        for peer in strangers {
            self.linked.insert(peer, None);
            // The operator may have trusted the peer since it connected.
            if !self.knows(&peer) {
                step.fx.emit(Event::Disconnect(peer));
            }
        }
        if self.next_clock_record.is_some_and(|at| at <= now) {
            self.next_clock_record = Some(now.after_ms(CLOCK_EVERY_MS));
            if self.accounting.next_end().is_some() || self.accounting.next_gone().is_some() {
                self.record(step, Body::Clock);
            }
        }
        self.collect_if_needed(step);
    }

    pub(super) fn deadline(&self, clock: &MirrorClock) -> Option<Time> {
        let end = self.accounting.next_end().map(|(at_ms, ..)| clock.when(at_ms));
        let removal = self.accounting.next_gone().map(|(at_ms, _)| clock.when(at_ms));
        let strangers = self.linked.values().flatten().min().copied();
        [end, removal, strangers, self.next_clock_record].into_iter().fold(None, earliest)
    }

    pub(super) fn check(&self) {
        self.accounting.check();
        assert!(
            self.evictions.len() <= MAX_EVICTIONS::get()
                && self.receipts.len() <= MAX_PENDING::get()
        );
    }
}

/// Validates a token for `owner`, and returns the quota that it grants, if any.
fn granted_by(
    step: &StepContext<'_>,
    tokens: &Tokens,
    owner: &NodeId,
    signed: &Signed,
) -> Result<Option<u64>, Refusal> {
    let mine = |of: &&super::statement::Token| of.mirror == step.cx.me && of.owner == *owner;
    let token = signed.token().filter(mine).ok_or(Refusal::TokenInvalid)?;
    bug!(anybody_signs_tokens => return Ok(token.quota_bytes));
    // A thief could sign tokens with an old key, so those count only if this mirror issued them.
    let keys = step.config.identity.key_chain();
    let previous = keys.previous().filter(|(_, until)| step.cx.wall < *until).map(|(key, _)| key);
    let mut keys = [keys.newest()].into_iter().chain(previous);
    if !keys.any(|key| signed.is_signed_by(&key, step.config.verify))
        && !tokens.lists(owner, signed)
    {
        return Err(Refusal::TokenInvalid);
    }
    let expired = token.until <= step.cx.wall || !tokens.count(owner, signed);
    if expired { Err(Refusal::TokenExpired) } else { Ok(token.quota_bytes) }
}

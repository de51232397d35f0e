//! The mirror's side of the protocol: admits owners, grants leases, answers audits and evicts
//! stores.

mod admission;
mod eviction;
mod evidence;
mod leases;
mod limits;
mod sharing;
mod succession;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time, earliest};
use quorate_mesh::contact::Contact;
use quorate_store::hash::Hash;
use quorate_store::store::Founding;

use super::StepContext;
use super::accounting::{Accounting, MAX_TRUSTED, Reason, Terms, Trust};
use super::clock::MirrorClock;
use super::collection::Going;
use super::message::{Body, Command, Event, Eviction, Message};
use super::read_priority::Demand;
use super::statement::Signed;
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

//! The mirror's end: who asks for what, what is given, and what goes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{NodeId, Time, WallTime, earliest};
use quorate_mesh::contact::Contact;
use quorate_mesh::handshake::MAX_ADDRESS;
use quorate_mesh::ticket::MAX_TICKET_CONTACTS;
use quorate_store::entry::{Entry, Link};
use quorate_store::hash::Hash;
use quorate_store::store::Founding;

use super::Step;
use super::audit::{PLACES, Place, Proof};
use super::books::{Books, Lease, Leaving, MAX_TRUSTED, Reason, Refusal, Terms};
use super::clock::MirrorClock;
use super::collection::Going;
use super::message::{Body, Command, Event, Eviction, Message, News};
use super::statement::{MAX_TIPS, Notice, Receipt, Signed, Statement};
use super::tokens::Tokens;

/// Time is written down this often while anything depends on it, in milliseconds.
const CLOCK_EVERY_MS: u64 = 60_000;
/// A stranger that has shown no reason to be here for so long is sent away, in milliseconds.
const STRANGER_MS: u64 = 10_000;
/// Evictions remembered: the latest.
const MAX_EVICTIONS: usize = 1024;
/// Receipts and proofs that are being made, of each kind.
const MAX_PENDING: usize = 1024;
/// A lease that would last longer by less than one in so many is not written down again.
const RENEWS_BY: u64 = 100;
/// Where an owner has no more stores than this, the others may grow less as soon as there is one more.
/// Where it has more, each was given a small part to begin with.
const FEW_STORES: usize = 16;

/// Why a mirror lets an owner in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entitled {
    /// It is a member of the mirror's own mesh.
    Member,
    /// It is trusted by hand.
    Trusted,
    /// It may have a token that still counts.
    Token,
}

/// What an owner asks for.
struct Request {
    serial: u64,
    founding: Founding,
    contacts: Vec<Contact>,
    priority: u8,
    token: Option<Signed>,
}

/// The mirror's end of the reception.
#[derive(Clone, Debug)]
pub(super) struct Desk {
    books: Books,
    /// The members of the mirror's own mesh.
    members: BTreeSet<NodeId>,
    tokens: Tokens,
    /// The store that this node is a member of.
    own: Option<Hash>,
    /// Who is there; and until when, if it has shown no reason yet.
    linked: BTreeMap<NodeId, Option<Time>>,
    /// Whether the sizes of all stores are known.
    surveyed: bool,
    evictions: BTreeMap<u64, Eviction>,
    /// Since the start, by reason: how many stores are gone, and their bytes.
    gone: BTreeMap<Reason, (u64, u64)>,
    next_eviction: u64,
    next_ticket: u64,
    /// Receipts that wait for what the host says is there.
    receipts: BTreeMap<u64, (NodeId, Hash, u64)>,
    /// Proofs that wait for entries: one for each who asks.
    proofs: BTreeMap<NodeId, (u64, u64)>,
    /// The limits that the host knows.
    limits: BTreeMap<Hash, u64>,
    mark_at: Option<Time>,
}

impl Desk {
    pub(super) fn new(terms: Terms) -> Desk {
        Desk {
            books: Books::new(terms),
            members: BTreeSet::new(),
            tokens: Tokens::default(),
            own: None,
            linked: BTreeMap::new(),
            surveyed: false,
            evictions: BTreeMap::new(),
            gone: BTreeMap::new(),
            next_eviction: 0,
            next_ticket: 0,
            receipts: BTreeMap::new(),
            proofs: BTreeMap::new(),
            limits: BTreeMap::new(),
            mark_at: None,
        }
    }

    pub(super) fn books(&self) -> &Books {
        &self.books
    }

    pub(super) fn evictions(&self) -> impl Iterator<Item = &Eviction> {
        self.evictions.values()
    }

    pub(super) fn gone(&self) -> &BTreeMap<Reason, (u64, u64)> {
        &self.gone
    }

    /// Does what a record says, when it is written and when it is restored.
    pub(super) fn apply(&mut self, body: &Body, at_ms: u64) {
        match body {
            Body::Store { founding, contacts } => {
                self.books.hold(*founding, contacts.clone(), at_ms);
            }
            Body::Lease { store, owner, lease, granted } => {
                self.books.lease(*owner, *store, *lease, *granted);
            }
            Body::Leaving { store, leaving } => self.books.leave(store, Some(*leaving)),
            Body::Spared(store) => self.books.leave(store, None),
            Body::Gone(store) => self.books.gone(store),
            Body::Trusted { node, trust } => self.books.trust(*node, Some(*trust)),
            Body::Distrusted(node) => self.books.trust(*node, None),
            Body::Evicted(eviction) => {
                self.next_eviction = self.next_eviction.max(eviction.serial + 1);
                self.evictions.insert(eviction.serial, *eviction);
            }
            Body::Forgotten(serial) => drop(self.evictions.remove(serial)),
            Body::Clock | Body::Using(_) | Body::Unused(_) | Body::Receipt(_) => {}
        }
    }

    fn record(&mut self, step: &mut Step<'_>, body: Body) {
        self.apply(&body, step.ms());
        step.persist(body);
    }

    pub(super) fn start(&mut self, step: &mut Step<'_>) {
        self.mark_at = Some(step.cx.now.after_ms(CLOCK_EVERY_MS));
        let stores: Vec<Hash> = self.books.stores().map(|(store, _)| *store).collect();
        for store in stores {
            match self.books.get(&store).and_then(|held| held.leaving) {
                Some(_) => step.fx.emit(Event::Shelve(store)),
                None => self.keep(step, &store, Vec::new()),
            }
        }
    }

    pub(super) fn link(&mut self, step: &mut Step<'_>, peer: NodeId, up: bool) {
        if !up {
            self.linked.remove(&peer);
            self.proofs.remove(&peer);
            return;
        }
        let known = self.knows(&peer);
        let until = (!known).then(|| step.cx.now.after_ms(STRANGER_MS));
        self.linked.insert(peer, until);
        bug!(absent_owners_are_never_told => return);
        self.notify(step, peer);
    }

    /// Whether `peer` has a reason to be here.
    fn knows(&self, peer: &NodeId) -> bool {
        self.members.contains(peer)
            || self.books.trusted().contains_key(peer)
            || self.books.account(peer).is_some()
    }

    pub(super) fn message(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        match message {
            Message::Ask { serial, founding, contacts, priority, token } => {
                let request = Request { serial, founding, contacts, priority, token };
                self.asked(step, from, request);
            }
            Message::Delete(store) => self.delete(step, from, store),
            Message::Noted(serial) => {
                let noted = self.evictions.get(&serial).filter(|of| of.owner == Some(from));
                if let Some(eviction) = noted.filter(|eviction| !eviction.told) {
                    let told = Eviction { told: true, ..*eviction };
                    self.record(step, Body::Evicted(told));
                }
            }
            Message::Challenge { nonce, store, places } => {
                self.challenged(step, from, nonce, store, places);
            }
            // What mirrors say.
            _ => {}
        }
    }

    fn asked(&mut self, step: &mut Step<'_>, owner: NodeId, request: Request) {
        let (serial, store) = (request.serial, request.founding.store());
        if let Err(reason) = self.lease(step, owner, request) {
            step.send(owner, Message::Refused { serial, reason });
            // It may believe that its store is held, if the notice that it is not was lost.
            if !bug!(lost_notices_wait_for_an_audit) {
                self.notify(step, owner);
            }
            return step.news(News::Refused { store, owner, reason });
        }
        if let Some(until) = self.linked.get_mut(&owner) {
            *until = None;
        }
        // What the host never answers gives way: its owner asks again.
        if self.receipts.len() >= MAX_PENDING {
            self.receipts.pop_first();
        }
        self.next_ticket += 1;
        self.receipts.insert(self.next_ticket, (owner, store, serial));
        step.fx.emit(Event::Describe { ticket: self.next_ticket, owner, store });
    }

    /// Gives `owner` a lease, or renews it.
    fn lease(&mut self, step: &mut Step<'_>, owner: NodeId, ask: Request) -> Result<(), Refusal> {
        let Request { founding, contacts, priority, token, .. } = ask;
        let store = founding.store();
        let granted = self.trusts(step, &owner, token.as_ref())?;
        let granted = granted.filter(|_| !bug!(tokens_grant_the_usual));
        if !self.surveyed {
            return Err(Refusal::Starting);
        }
        if self.own == Some(store) {
            return Err(Refusal::Member);
        }
        self.books.may_lease(&owner, &store, granted)?;
        let fits = |contact: &Contact| contact.address.len() <= MAX_ADDRESS;
        let contacts = contacts.into_iter().filter(fits).take(MAX_TICKET_CONTACTS);
        let contacts: Vec<Contact> = contacts.collect();
        if self.books.get(&store).is_none() {
            self.record(step, Body::Store { founding, contacts: contacts.clone() });
        }
        if self.books.get(&store).is_some_and(|held| held.leaving.is_some())
            && !bug!(asked_for_too_late)
        {
            self.record(step, Body::Spared(store));
        }
        let lease_ms = self.books.terms().lease_ms;
        let until_ms = step.ms() + lease_ms;
        let before = self.books.get(&store).and_then(|held| held.leases.get(&owner));
        let same = before.is_some_and(|lease| {
            let late = lease.until_ms + lease_ms / RENEWS_BY >= until_ms;
            let same = lease.priority == priority || bug!(priority_waits_for_the_renewal);
            (!lease.ended || bug!(ended_leases_count_as_fresh)) && same && late
        });
        // Written down with each lease, whatever becomes of who was trusted and of the terms.
        let allowance = self.books.allowance(&owner, granted);
        let same =
            same && self.books.account(&owner).is_some_and(|has| has.quota_bytes == allowance);
        if !same {
            let lease = Lease { until_ms, priority, ended: false };
            self.record(step, Body::Lease { store, owner, lease, granted: Some(allowance) });
            self.share(step, &owner, &store);
        }
        self.books.touch(&store, step.ms());
        self.keep(step, &store, contacts);
        step.news(News::Leased { store, owner, lease_ms });
        Ok(())
    }

    /// Has the other stores of `owner` leave room for `new`, lest they fill what it was promised.
    fn share(&mut self, step: &mut Step<'_>, owner: &NodeId, new: &Hash) {
        let stores = self.books.account(owner).map(|account| &account.stores);
        let few = stores.filter(|stores| stores.len() <= FEW_STORES).into_iter().flatten();
        let others: Vec<Hash> = few.filter(|store| *store != new).copied().collect();
        others.into_iter().for_each(|store| self.tell_limit(step, store));
    }

    /// Writes down what `owner` may have, since the record that said so may go: its trust, or its lease of `ending`.
    fn remember(&mut self, step: &mut Step<'_>, owner: NodeId, ending: Option<Hash>) {
        let Some(account) = self.books.account(&owner) else { return };
        let store = account.stores.iter().copied().find(|store| Some(*store) != ending);
        let granted = Some(account.quota_bytes);
        let lease = store.and_then(|store| self.books.get(&store)?.leases.get(&owner).copied());
        if let (Some(store), Some(lease)) = (store, lease) {
            self.record(step, Body::Lease { store, owner, lease, granted });
        }
    }

    /// Whether `owner` may ask, and what a token grants it.
    fn trusts(
        &self,
        step: &Step<'_>,
        owner: &NodeId,
        token: Option<&Signed>,
    ) -> Result<Option<u64>, Refusal> {
        let trusted = self.members.contains(owner) || self.books.trusted().contains_key(owner);
        let Some(signed) = token else {
            return if trusted { Ok(None) } else { Err(Refusal::NotTrusted) };
        };
        match granted_by(step, &self.tokens, owner, signed) {
            // Who is trusted may bring an old one.
            Err(_) if trusted => Ok(None),
            granted => granted,
        }
    }

    /// Why `owner` would be given a lease, if it would. Who has a store here and is not trusted came by a token.
    pub(super) fn lets_in(&self, owner: &NodeId) -> Option<Entitled> {
        if self.members.contains(owner) {
            return Some(Entitled::Member);
        }
        if self.books.trusted().contains_key(owner) {
            return Some(Entitled::Trusted);
        }
        self.tokens.may_have(owner).then_some(Entitled::Token)
    }

    /// Has the host hold a store, up to its limit.
    fn keep(&mut self, step: &mut Step<'_>, store: &Hash, contacts: Vec<Contact>) {
        let Some(held) = self.books.get(store) else { return };
        let contacts = if contacts.is_empty() { held.contacts.clone() } else { contacts };
        let limit_bytes = self.books.limit_bytes(store);
        self.limits.insert(*store, limit_bytes);
        step.fx.emit(Event::Keep { founding: held.founding, contacts, limit_bytes });
    }

    fn delete(&mut self, step: &mut Step<'_>, owner: NodeId, store: Hash) {
        self.end(step, owner, store);
        let left = self.books.get(&store).filter(|held| held.leaving.is_none());
        let mine = left.is_some_and(|held| held.leases.contains_key(&owner));
        let wanted = left.is_some_and(super::books::Held::is_leased);
        bug!(one_owner_deletes_for_all => {
            let others: Vec<NodeId> =
                left.iter().flat_map(|held| held.owners()).map(|(owner, _)| owner).collect();
            others.into_iter().for_each(|other| self.end(step, other, store));
            self.shelve(step, store, Reason::Deleted);
        });
        if mine && !wanted {
            self.shelve(step, store, Reason::Deleted);
        }
        step.send(owner, Message::Deleted(store));
    }

    /// Ends a lease, if there is one.
    fn end(&mut self, step: &mut Step<'_>, owner: NodeId, store: Hash) {
        let lease = self.books.get(&store).and_then(|held| held.leases.get(&owner));
        if let Some(lease) = lease.filter(|lease| !lease.ended) {
            let lease = Lease { ended: true, ..*lease };
            if !bug!(a_quota_ends_with_its_lease) {
                self.remember(step, owner, Some(store));
            }
            self.record(step, Body::Lease { store, owner, lease, granted: None });
            step.news(News::Ended { store, owner });
        }
    }

    /// Puts a store aside that nobody leases: after the grace period it is gone.
    fn shelve(&mut self, step: &mut Step<'_>, store: Hash, reason: Reason) {
        let at_ms = step.ms() + self.books.terms().grace_ms;
        self.record(step, Body::Leaving { store, leaving: Leaving { at_ms, reason } });
        self.limits.remove(&store);
        step.fx.emit(Event::Shelve(store));
    }

    fn challenged(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        nonce: u64,
        store: Hash,
        places: Vec<Place>,
    ) {
        let leases = self.books.get(&store).and_then(|held| held.leases.get(&from));
        if leases.is_none_or(|lease| lease.ended) {
            // It has not heard of that: a notice was lost on a link that stands.
            return self.notify(step, from);
        }
        if places.len() > PLACES {
            return;
        }
        // A new question takes the place of one that is still worked on.
        self.next_ticket += 1;
        self.proofs.insert(from, (self.next_ticket, nonce));
        step.fx.emit(Event::Read { ticket: self.next_ticket, owner: from, store, places });
    }

    pub(super) fn command(&mut self, step: &mut Step<'_>, command: Command) {
        match command {
            Command::Found { founding, bytes } => {
                let store = founding.store();
                if self.books.get(&store).is_none() {
                    // The books were lost, or are older than the disk: it stays as long as there is room.
                    self.record(step, Body::Store { founding, contacts: Vec::new() });
                    self.keep(step, &store, Vec::new());
                }
                self.books.measure(&store, bytes);
            }
            Command::Surveyed => {
                self.surveyed = true;
                self.relieve(step);
            }
            Command::Measured { store, bytes, active } => {
                self.books.measure(&store, bytes);
                if active {
                    self.books.touch(&store, step.ms());
                }
                self.tell_limit(step, store);
                self.relieve(step);
            }
            Command::Described { ticket, tips, entries } => {
                self.described(step, ticket, tips, entries);
            }
            Command::Entries { ticket, entries } => self.prove(step, ticket, entries),
            Command::Trust { node, trust: Some(trust) } => {
                let trusted = self.books.trusted();
                if trusted.len() < MAX_TRUSTED || trusted.contains_key(&node) {
                    self.record(step, Body::Trusted { node, trust });
                }
            }
            Command::Trust { node, trust: None } if self.books.trusted().contains_key(&node) => {
                // In this order, so that no crash takes the quota away.
                if !bug!(quotas_go_with_trust) {
                    self.remember(step, node, None);
                }
                self.record(step, Body::Distrusted(node));
            }
            Command::Members(members) => {
                if !bug!(members_for_ever) {
                    self.members.clear();
                }
                self.members.extend(members);
            }
            Command::Tokens(tokens) => self.tokens = tokens,
            Command::Collect { low_bytes } => self.collect(step, low_bytes),
            Command::Evict(store) => {
                let Some(held) = self.books.get(&store) else { return };
                let (bytes, owners) = (held.bytes, held.owners().collect::<Vec<_>>());
                let reason = Reason::Operator;
                let nobody = owners.is_empty().then_some(None);
                for owner in owners.into_iter().map(|(owner, _)| Some(owner)).chain(nobody) {
                    self.evicted(step, Going { store, owner, reason, frees_bytes: bytes });
                    owner.into_iter().for_each(|owner| self.end(step, owner, store));
                }
                if self.books.get(&store).is_some_and(|held| held.leaving.is_none()) {
                    self.shelve(step, store, reason);
                }
            }
            // Who was not trusted anyway; and what is about this node's own store.
            _ => {}
        }
    }

    /// This node is a member of `store`. Should it have kept it for others before, that copy goes: one place has
    /// room for one node of a store.
    pub(super) fn own(&mut self, step: &mut Step<'_>, store: Hash) {
        self.own = Some(store);
        if self.books.get(&store).is_some_and(|held| held.leaving.is_none()) {
            self.command(step, Command::Evict(store));
        }
    }

    /// Tells the host how far a store may grow, if that is new.
    fn tell_limit(&mut self, step: &mut Step<'_>, store: Hash) {
        let limit_bytes = self.books.limit_bytes(&store);
        let leaves = self.books.get(&store).is_none_or(|held| held.leaving.is_some());
        let leaves = leaves && !bug!(what_leaves_is_told_its_limit);
        if !leaves && self.limits.insert(store, limit_bytes) != Some(limit_bytes) {
            step.fx.emit(Event::Limit { store, limit_bytes });
        }
    }

    fn described(&mut self, step: &mut Step<'_>, ticket: u64, mut tips: Vec<Link>, entries: u64) {
        let Some((owner, store, serial)) = self.receipts.remove(&ticket) else { return };
        let Some(held) = self.books.get(&store) else { return };
        let Some(lease) = held.leases.get(&owner).filter(|lease| !lease.ended) else { return };
        tips.truncate(MAX_TIPS);
        let receipt = Receipt {
            mirror: step.cx.me,
            owner,
            store,
            serial,
            tips,
            entries,
            bytes: held.bytes,
            lease_ms: lease.until_ms.saturating_sub(step.ms()),
            at: step.cx.wall,
        };
        let signed = Signed::sign(&step.config.identity, Statement::Receipt(receipt));
        step.send(owner, Message::Receipt(signed));
    }

    fn prove(&mut self, step: &mut Step<'_>, ticket: u64, entries: Vec<Option<Bytes>>) {
        let asked = self.proofs.iter().find(|(_, (of, _))| *of == ticket);
        let Some((peer, (_, nonce))) = asked.map(|(peer, asked)| (*peer, *asked)) else { return };
        self.proofs.remove(&peer);
        let proof = |bytes: Option<Bytes>| Some(Proof::of(&Entry::decode(bytes?).ok()?, nonce));
        let proofs = entries.into_iter().map(proof).collect();
        step.send(peer, Message::Shown { nonce, proofs });
    }

    /// Collects if there is too much.
    fn relieve(&mut self, step: &mut Step<'_>) {
        if self.surveyed && self.books.is_crowded() {
            self.collect(step, self.books.terms().low_bytes());
        }
    }

    /// Has go what the plan says.
    fn collect(&mut self, step: &mut Step<'_>, low_bytes: u64) {
        if !self.surveyed {
            return;
        }
        for going in self.books.plan(low_bytes) {
            match going.owner {
                Some(owner) => {
                    self.evicted(step, going);
                    self.end(step, owner, going.store);
                }
                None => {
                    // Whoever had it last is told.
                    let had = self.books.get(&going.store).map(|held| held.leases.keys().copied());
                    let had: Vec<NodeId> = had.into_iter().flatten().collect();
                    let nobody = had.is_empty().then_some(None);
                    for owner in had.into_iter().map(Some).chain(nobody) {
                        self.evicted(step, Going { owner, ..going });
                    }
                }
            }
            if self.books.get(&going.store).is_some_and(|held| !held.is_leased()) {
                self.shelve(step, going.store, going.reason);
            }
        }
    }

    /// Writes down what was taken from whom, and tells it.
    fn evicted(&mut self, step: &mut Step<'_>, going: Going) {
        let Going { store, owner, reason, .. } = going;
        let bytes = self.books.get(&store).map_or(0, |held| held.bytes);
        let (serial, at, told) = (self.next_eviction, step.cx.wall, owner.is_none());
        let eviction = Eviction { serial, store, owner, reason, bytes, at, told };
        // Room comes first: after a crash between the two there would be one too many for good.
        if self.evictions.len() >= MAX_EVICTIONS
            && let Some(oldest) = self.evictions.keys().next().copied()
        {
            self.record(step, Body::Forgotten(oldest));
        }
        self.record(step, Body::Evicted(eviction));
        step.news(News::Evicted(eviction));
        if let Some(owner) = owner.filter(|owner| self.linked.contains_key(owner)) {
            tell(step, owner, &eviction);
        }
    }

    /// Tells `peer` what it has not noted yet.
    fn notify(&self, step: &mut Step<'_>, peer: NodeId) {
        let untold = |eviction: &&Eviction| eviction.owner == Some(peer) && !eviction.told;
        self.evictions.values().filter(untold).for_each(|eviction| tell(step, peer, eviction));
    }

    pub(super) fn tick(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        while let Some((_, owner, store)) =
            self.books.next_end().filter(|(until_ms, ..)| *until_ms <= step.ms())
        {
            self.end(step, owner, store);
        }
        while let Some((_, store)) = self.books.next_gone().filter(|(at_ms, _)| *at_ms <= step.ms())
        {
            if let Some(held) = self.books.get(&store)
                && let Some(leaving) = held.leaving
            {
                let (stores, bytes) = self.gone.entry(leaving.reason).or_default();
                (*stores, *bytes) = (*stores + 1, *bytes + held.bytes);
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
            // Its operator may have come to trust it since it came.
            if !self.knows(&peer) {
                step.fx.emit(Event::Disconnect(peer));
            }
        }
        if self.mark_at.is_some_and(|at| at <= now) {
            self.mark_at = Some(now.after_ms(CLOCK_EVERY_MS));
            let leases = self.books.next_end().is_some() && !bug!(quiet_time_is_not_written_down);
            if leases || self.books.next_gone().is_some() {
                self.record(step, Body::Clock);
            }
        }
        self.relieve(step);
    }

    pub(super) fn deadline(&self, clock: &MirrorClock) -> Option<Time> {
        let end = self.books.next_end().map(|(at_ms, ..)| clock.when(at_ms));
        let gone = self.books.next_gone().map(|(at_ms, _)| clock.when(at_ms));
        let strangers = self.linked.values().flatten().min().copied();
        [end, gone, strangers, self.mark_at].into_iter().fold(None, earliest)
    }

    pub(super) fn check(&self) {
        self.books.check();
        assert!(self.evictions.len() <= MAX_EVICTIONS && self.receipts.len() <= MAX_PENDING);
    }
}

/// Tells an owner what is held no more.
fn tell(step: &mut Step<'_>, owner: NodeId, eviction: &Eviction) {
    let Eviction { serial, store, reason, bytes, at, .. } = *eviction;
    let at: WallTime = at;
    let notice = Notice { mirror: step.cx.me, owner, store, serial, reason, bytes, at };
    let signed = Signed::sign(&step.config.identity, Statement::Notice(notice));
    step.send(owner, Message::Notice(signed));
}

/// What a token grants `owner`, if it does.
fn granted_by(
    step: &Step<'_>,
    tokens: &Tokens,
    owner: &NodeId,
    signed: &Signed,
) -> Result<Option<u64>, Refusal> {
    let anybody = bug!(tokens_work_for_whoever_shows_them);
    let mine =
        |of: &&super::statement::Token| of.mirror == step.cx.me && (anybody || of.owner == *owner);
    let token = signed.token().filter(mine).ok_or(Refusal::TokenInvalid)?;
    if bug!(anybody_signs_tokens) {
        return Ok(token.quota_bytes);
    }
    if !signed.is_signed(step.config.verify) {
        return Err(Refusal::TokenInvalid);
    }
    let expired = token.until <= step.cx.wall || !tokens.count(owner, signed);
    if expired { Err(Refusal::TokenExpired) } else { Ok(token.quota_bytes) }
}

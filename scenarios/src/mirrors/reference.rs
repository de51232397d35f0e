//! A step checker for a mirror, based only on `docs/guides/mirrors.md` and
//! `docs/protocols/mirror.md`. It sees all of the mirror's inputs, records, messages and events.
//!
//! The checker is not optimized: each query scans all stores. `checks.rs` compares the mirror with
//! it.

mod checks;
mod required_effects;

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::hash::Hash;
use quorate_core::identity::Identity;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Input, NodeId, Time, WallTime};
use quorate_core::mirror::accounting::{
    Lease, Leaving, MAX_LEASES, MAX_OWNERS, MAX_STORES, NEW_STORE_BYTES, Refusal, Terms,
};
use quorate_core::mirror::statement::{Signed, Statement};
use quorate_core::mirror::tokens::Tokens;
use quorate_core::mirror::{Body, Command, Eviction, Message, Mirror, Record};

use super::coverage;

/// Maximum number of positions in an audit.
const PLACES: usize = 8;

/// The step checker of one mirror.
#[derive(Clone, Debug)]
pub(super) struct MirrorChecker {
    identity: Identity,
    terms: Option<Terms>,
    now: Time,
    /// The start time of this process, and the mirror's clock in milliseconds at that time.
    began: (Time, u64),
    wall: WallTime,
    members: BTreeSet<NodeId>,
    /// The manually trusted owners, each with its quota in bytes if that is not the default.
    trusted: SortedMap<NodeId, Option<u64>>,
    tokens: Tokens,
    own: Option<Hash>,
    surveyed: bool,
    held: SortedMap<Hash, MirroredStore>,
    /// The priority in each owner's latest request for a store.
    missed: SortedMap<(NodeId, Hash), u8>,
    /// The quota reserved for each owner that has a lease.
    promised: BTreeMap<NodeId, u64>,
    evictions: SortedMap<u64, Eviction>,
    /// The size limit last sent to the host for each store.
    limits: SortedMap<Hash, u64>,
    /// The connected peers.
    linked: BTreeSet<NodeId>,
    /// The responses required in this step.
    owed: Vec<RequiredResponse>,
    /// The record required in this step.
    to_write: Option<Body>,
    /// The size in bytes down to which the mirror must collect in this step, if any.
    to_collect: Option<u64>,
    /// The unauthorized peers, each with its deadline for authorization.
    strangers: SortedMap<NodeId, Time>,
    /// The times of the last record and of the last clock record.
    written: (Time, Time),
    /// The reason for which this step may remove stores.
    cause: MirrorCause,
    /// A newly found store and its size, applied at the end of the step.
    found: Option<(Hash, u64)>,
    wanting: SortedMap<&'static str, Time>,
    look_at: Time,
    marks: Vec<&'static str>,
    wrong: Option<String>,
}

/// A mirrored store.
#[derive(Clone, Debug)]
struct MirroredStore {
    bytes: u64,
    /// Whether `bytes` was measured, rather than the default charge for a new store.
    measured: bool,
    leases: BTreeMap<NodeId, Lease>,
    leaving: Option<Leaving>,
}

/// A response that a mirror must make in the current step.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RequiredResponse {
    /// Grant this owner a lease, with this total quota in bytes.
    Lease(NodeId, Hash, u64),
    /// Refuse the request with this serial number.
    Refusal(NodeId, u64, Refusal),
    /// Confirm the deletion of a store to an owner.
    Deleted(NodeId, Hash),
    /// Send an owner an eviction notice.
    Notice(NodeId, u64),
    /// Ask the host to read entries for an owner's audit.
    Read(NodeId, Hash),
}

/// The reason for which a step may end leases or remove stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MirrorCause {
    /// Only expiry applies.
    Time,
    /// An owner asked to delete the store.
    Deletes(NodeId, Hash),
    /// The operator evicted the store, or the mirror has become a member of it.
    Evicts(Hash),
    /// A collection down to this many bytes, automatic or requested by the operator.
    Collects(u64),
    /// The operator stopped trusting an owner, which removes nothing.
    Distrusts(NodeId),
}

impl MirroredStore {
    fn is_leased(&self) -> bool {
        self.leases.values().any(|lease| !lease.ended)
    }

    fn leases(&self, owner: &NodeId) -> bool {
        self.leases.get(owner).is_some_and(|lease| !lease.ended)
    }
}

impl MirrorChecker {
    pub(super) fn new(identity: Identity, terms: Option<Terms>) -> MirrorChecker {
        MirrorChecker {
            identity,
            terms,
            now: Time::ZERO,
            began: (Time::ZERO, 0),
            wall: WallTime(0),
            members: BTreeSet::new(),
            trusted: SortedMap::new(),
            tokens: Tokens::default(),
            own: None,
            surveyed: false,
            held: SortedMap::new(),
            missed: SortedMap::new(),
            promised: BTreeMap::new(),
            evictions: SortedMap::new(),
            limits: SortedMap::new(),
            linked: BTreeSet::new(),
            owed: Vec::new(),
            to_write: None,
            to_collect: None,
            strangers: SortedMap::new(),
            written: (Time::ZERO, Time::ZERO),
            cause: MirrorCause::Time,
            found: None,
            wanting: SortedMap::new(),
            look_at: Time::ZERO,
            marks: Vec::new(),
            wrong: None,
        }
    }

    /// Returns the mirror's clock in milliseconds, which continues from the last record by the
    /// monotonic clock.
    fn ms(&self) -> u64 {
        self.began.1 + self.now.since_us(self.began.0) / 1_000
    }

    /// Records an input before the mirror handles it.
    pub(super) fn on_input(&mut self, cx: Cx, input: &Input<Mirror>) {
        (self.now, self.wall, self.cause) = (cx.now, cx.wall, MirrorCause::Time);
        self.marks.clear();
        match input {
            Input::Start => (self.began.0, self.written) = (cx.now, (cx.now, cx.now)),
            Input::Link { peer, up: false } => {
                self.linked.remove(peer);
                self.strangers.remove(peer);
            }
            Input::Link { peer, up: true } => {
                self.linked.insert(*peer);
                self.comes(*peer);
                self.owes_notices(*peer);
            }
            Input::Message { from, message } => {
                self.marks.push(coverage::heard(message));
                self.on_message(*from, message);
            }
            Input::Command(command) => {
                self.marks.push(coverage::asked(command));
                self.on_command(command);
            }
            Input::Tick => {}
        }
        self.note_required(input);
        if self.terms.is_some_and(|terms| self.staying_bytes() > terms.high_bytes())
            && self.cause == MirrorCause::Time
        {
            self.cause = MirrorCause::Collects(self.terms.map_or(0, |terms| terms.low_bytes()));
        }
    }

    /// Requires a notice for each eviction that `peer` has not acknowledged.
    fn owes_notices(&mut self, peer: NodeId) {
        let untold = self.evictions.values();
        let untold = untold.filter(|eviction| eviction.owner == Some(peer) && !eviction.told);
        self.owed.extend(untold.map(|eviction| RequiredResponse::Notice(peer, eviction.serial)));
    }

    fn on_message(&mut self, from: NodeId, message: &Message) {
        match message {
            // The owner audits a store that it no longer leases.
            Message::Challenge { store, .. }
                if self.terms.is_some()
                    && !self.held.get(store).is_some_and(|mirrored| mirrored.leases(&from)) =>
            {
                self.owes_notices(from);
            }
            Message::Challenge { store, places, .. }
                if self.terms.is_some() && places.len() <= PLACES =>
            {
                self.owed.push(RequiredResponse::Read(from, *store));
            }
            Message::Ask { serial, founding, token, priority, .. } => {
                let store = founding.store();
                self.missed.insert((from, store), *priority);
                let taken = self.takes(&from, &store, token.as_ref());
                if taken.is_err() {
                    self.owes_notices(from);
                }
                self.owed.push(match taken {
                    Ok(quota) => RequiredResponse::Lease(from, store, quota),
                    Err(why) => RequiredResponse::Refusal(from, *serial, why),
                });
            }
            Message::Delete(store) if self.terms.is_some() => {
                self.cause = MirrorCause::Deletes(from, *store);
                self.owed.push(RequiredResponse::Deleted(from, *store));
            }
            // Other messages come from mirrors, and the owner's checker verifies them.
            _ => {}
        }
    }

    fn on_command(&mut self, command: &Command) {
        match command {
            Command::Found { founding, bytes } => match self.held.get_mut(&founding.store()) {
                Some(mirrored) => (mirrored.bytes, mirrored.measured) = (*bytes, true),
                None => self.found = Some((founding.store(), *bytes)),
            },
            Command::Measured { store, bytes, .. } => {
                let mirrored = self.held.get_mut(store).into_iter();
                mirrored.for_each(|mirrored| (mirrored.bytes, mirrored.measured) = (*bytes, true));
            }
            Command::Surveyed => self.surveyed = true,
            Command::Members(members) => self.members = members.iter().copied().collect(),
            Command::Tokens(tokens) => self.tokens = tokens.clone(),
            Command::Collect { low_bytes } => self.cause = MirrorCause::Collects(*low_bytes),
            Command::Evict(store) => self.cause = MirrorCause::Evicts(*store),
            Command::Own { founding, .. } => {
                self.own = Some(founding.store());
                self.cause = MirrorCause::Evicts(founding.store());
            }
            Command::Trust { node, trust: None } => self.cause = MirrorCause::Distrusts(*node),
            // Other commands are applied through their records, or concern the node's own store.
            _ => {}
        }
    }

    /// Decides a lease request, and returns the owner's new total quota in bytes.
    pub(super) fn takes(
        &self,
        owner: &NodeId,
        store: &Hash,
        token: Option<&Signed>,
    ) -> Result<u64, Refusal> {
        let terms = self.terms.ok_or(Refusal::NoMirror)?;
        let is_known = self.members.contains(owner) || self.trusted.contains_key(owner);
        let granted = match token.map(|token| self.grants(owner, token)) {
            None | Some(Err(_)) if is_known => None,
            None => return Err(Refusal::NotTrusted),
            Some(granted) => granted?,
        };
        if !self.surveyed {
            return Err(Refusal::Starting);
        }
        if self.own == Some(*store) {
            return Err(Refusal::Member);
        }
        let (mirrored, quota) = (self.held.get(store), self.allowance(owner, granted));
        if mirrored.is_some_and(|mirrored| mirrored.leases(owner)) {
            return Ok(quota);
        }
        let bytes = mirrored.map_or(NEW_STORE_BYTES, |mirrored| mirrored.bytes);
        let stores = self.stores_of(owner);
        let has: u64 = stores.iter().map(|mirrored| mirrored.bytes).sum();
        let reserved: u64 = self.promised.values().sum();
        let room = terms
            .quota_bytes
            .saturating_sub(self.held.values().map(|mirrored| mirrored.bytes).sum());
        if has + bytes > quota {
            Err(Refusal::OverQuota)
        } else if !self.promised.contains_key(owner) && reserved + quota > terms.quota_bytes {
            Err(Refusal::Full)
        } else if stores.len() >= MAX_LEASES
            || mirrored.is_none() && self.held.len() >= MAX_STORES
            || mirrored.is_some_and(|mirrored| {
                mirrored.leases.len() >= MAX_OWNERS && !mirrored.leases.contains_key(owner)
            })
        {
            Err(Refusal::TooMany)
        } else if mirrored.is_none() && room < bytes {
            Err(Refusal::Full)
        } else {
            Ok(quota)
        }
    }

    /// Returns the quota that a token grants. A token is valid for one node at one mirror, until it
    /// expires or is revoked.
    fn grants(&self, owner: &NodeId, signed: &Signed) -> Result<Option<u64>, Refusal> {
        let Statement::Token(token) = &signed.statement else { return Err(Refusal::TokenInvalid) };
        let mine = token.mirror == self.identity.id() && token.owner == *owner;
        if !mine || Signed::sign(&self.identity, signed.statement.clone()) != *signed {
            Err(Refusal::TokenInvalid)
        } else if token.until <= self.wall || !self.tokens.count(owner, signed) {
            Err(Refusal::TokenExpired)
        } else {
            Ok(token.quota_bytes)
        }
    }

    /// Returns an owner's nominal quota: the manually set one, else the token's, else the default.
    fn quota(&self, owner: &NodeId, granted: Option<u64>) -> u64 {
        let usual = self.terms.map_or(0, |terms| terms.owner_quota_bytes);
        self.trusted.get(owner).copied().flatten().or(granted).unwrap_or(usual)
    }

    /// Returns an owner's effective quota, which never falls below the reserved one and grows only
    /// if the increase fits.
    fn allowance(&self, owner: &NodeId, granted: Option<u64>) -> u64 {
        let (wanted, total) =
            (self.quota(owner, granted), self.terms.map_or(0, |of| of.quota_bytes));
        let Some(has) = self.promised.get(owner) else { return wanted };
        let others: u64 = self.promised.values().sum::<u64>() - has;
        if others + wanted <= total { wanted.max(*has) } else { *has }
    }

    pub(super) fn is_leased(&self, owner: &NodeId, store: &Hash) -> bool {
        self.held.get(store).is_some_and(|mirrored| mirrored.leases(owner))
    }

    fn stores_of(&self, owner: &NodeId) -> Vec<&MirroredStore> {
        self.held.values().filter(|mirrored| mirrored.leases(owner)).collect()
    }

    /// Returns the total size of the stores that are not scheduled for removal.
    fn staying_bytes(&self) -> u64 {
        let staying = self.held.values().filter(|mirrored| mirrored.leaving.is_none());
        staying.map(|mirrored| mirrored.bytes).sum()
    }

    /// Returns whether the operator has manually reserved more than the mirror's quota.
    pub(super) fn promises_too_much(&self) -> bool {
        let total = self.terms.map_or(0, |terms| terms.quota_bytes);
        self.promised.values().sum::<u64>() > total
    }

    /// Returns the largest size that any owner's quota allows for a store.
    pub(super) fn room_for(&self, store: &Hash) -> u64 {
        let Some(mirrored) = self.held.get(store) else { return 0 };
        let room = |owner: &NodeId| {
            let others: u64 = self.stores_of(owner).iter().map(|mirrored| mirrored.bytes).sum();
            let quota = self.promised.get(owner).copied().unwrap_or_default();
            quota.saturating_sub(others - mirrored.bytes)
        };
        mirrored
            .leases
            .keys()
            .filter(|owner| mirrored.leases(owner))
            .map(room)
            .max()
            .unwrap_or_default()
    }

    /// Applies a record that is restored at startup.
    pub(super) fn restores(&mut self, record: &Record) {
        self.began.1 = self.began.1.max(record.at_ms);
        self.note(&record.body);
    }

    /// Applies a record to the model.
    fn note(&mut self, body: &Body) {
        if self.terms.is_none() {
            return;
        }
        match body {
            Body::Store { founding, .. } => {
                let (bytes, leases) = (NEW_STORE_BYTES, BTreeMap::new());
                let mirrored = MirroredStore { bytes, measured: false, leases, leaving: None };
                self.held.entry(founding.store()).or_insert(mirrored);
            }
            Body::Lease { store, owner, lease, granted } => {
                let quota = self.quota(owner, *granted);
                let Some(mirrored) = self.held.get_mut(store) else { return };
                mirrored.leases.insert(*owner, *lease);
                if !lease.ended && (granted.is_some() || !self.promised.contains_key(owner)) {
                    self.promised.insert(*owner, quota);
                }
                if self.stores_of(owner).is_empty() {
                    self.promised.remove(owner);
                }
            }
            Body::Leaving { store, leaving } => self.leave(store, Some(*leaving)),
            Body::Spared(store) => self.leave(store, None),
            Body::Gone(store) => drop(self.held.remove(store)),
            Body::Trusted { node, trust } => {
                self.trusted.insert(*node, trust.quota_bytes);
                let quota = self.quota(node, None);
                self.promised.entry(*node).and_modify(|promised| *promised = quota);
            }
            Body::Distrusted(node) => drop(self.trusted.remove(node)),
            Body::Evicted(eviction) => drop(self.evictions.insert(eviction.serial, *eviction)),
            Body::Forgotten(serial) => drop(self.evictions.remove(serial)),
            Body::Clock
            | Body::Using(_)
            | Body::Unused(_)
            | Body::Selected { .. }
            | Body::Demand { .. }
            | Body::Receipt(_) => {}
        }
    }

    fn leave(&mut self, store: &Hash, leaving: Option<Leaving>) {
        self.held.get_mut(store).into_iter().for_each(|mirrored| mirrored.leaving = leaving);
    }
}

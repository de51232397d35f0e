//! The owner's side of mirroring: a node places its own store on mirrors, renews the leases, and
//! audits the mirrors.
//!
//! The node sends a lease request to each mirror when it connects, after a third of the lease, and
//! when the store has grown. A mirror that is behind is polled at increasing intervals, and one
//! that refuses or does not respond is retried with exponential backoff. A mirror's signed
//! statements are persisted, so that the owner can prove what it was promised.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time, earliest};
use quorate_mesh::contact::Contact;
use quorate_store::hash::Hash;
use quorate_store::store::Founding;
use rand_core::Rng;

use super::StepContext;
use super::audit::{ANSWER_MS, EntryPosition, MAX_TRIES, PLACES, Proof, Verdict};
use super::books::Refusal;
use super::message::{Body, Command, Event, Message, MirrorNotification, Using};
use super::statement::{Notice, Receipt, Signed, Statement};

/// Timeout for a request to a mirror, in milliseconds.
const REQUEST_TIMEOUT_MS: u64 = 10_000;
/// Delay between a change to the store and the next request to its mirrors, in milliseconds.
const CHANGE_DELAY_MS: u64 = 5_000;
/// Initial backoff after a failed request, in milliseconds. Each further failure doubles it.
const BACKOFF_MS: u64 = 1_000;
/// Maximum backoff after a failed request, in milliseconds.
const MAX_BACKOFF_MS: u64 = 3_600_000;
/// Cap on the failure count that determines the backoff for a mirror that has just started.
const STARTING_FAILURES: u32 = 3;
/// Maximum number of mirrors that a node can use.
pub const MAX_MIRRORS: usize = 16;

/// This node's own store.
#[derive(Clone, Debug)]
struct OwnStore {
    founding: Founding,
    contacts: Vec<Contact>,
    entries: u64,
}

/// The owner's state for one mirror that it uses.
#[derive(Clone, Debug)]
pub struct Side {
    /// The mirror's ID and the settings for using it.
    pub using: Using,
    /// Whether the mirror is connected.
    pub linked: bool,
    /// The mirror's latest receipt.
    pub receipt: Option<Receipt>,
    /// The mirror's eviction notice, if one arrived after the latest receipt.
    pub lost: Option<Notice>,
    /// When the lease expires, by this process's clock. Unknown after a restart until the mirror
    /// sends a new receipt.
    pub until: Option<Time>,
    /// The reason why the mirror refused the last request, if it did.
    pub refusal: Option<Refusal>,
    /// The number of audits since startup, by outcome.
    pub audits: BTreeMap<Verdict, u64>,
    /// The outcome of the last audit.
    pub verdict: Option<Verdict>,
    /// The request in flight: its serial number, when it was sent, and when it times out.
    in_flight: Option<(u64, Time, Time)>,
    next_request_at: Option<Time>,
    failures: u32,
    /// The backoff exponent for a mirror that is behind. It grows with each receipt that shows no
    /// progress.
    lag_backoff: u32,
    audit_at: Option<Time>,
    /// The request ID and the sampled positions whose hashes the host is looking up.
    sampled: Option<(u64, Vec<EntryPosition>)>,
    open: Option<OpenChallenge>,
}

/// An audit challenge that has not been answered.
#[derive(Clone, Debug)]
struct OpenChallenge {
    nonce: u64,
    store: Hash,
    positions: Vec<(EntryPosition, Hash)>,
    tries: u32,
    /// The deadline for the response, or `None` while the mirror is disconnected.
    respond_by: Option<Time>,
    /// Whether the mirror has reported some of the challenged entries as missing.
    reported_missing: bool,
}

impl Side {
    fn new(using: Using) -> Side {
        Side {
            using,
            linked: false,
            receipt: None,
            lost: None,
            until: None,
            refusal: None,
            audits: BTreeMap::new(),
            verdict: None,
            in_flight: None,
            next_request_at: None,
            failures: 0,
            lag_backoff: 0,
            audit_at: None,
            sampled: None,
            open: None,
        }
    }

    /// Applies a receipt or an eviction notice from the mirror.
    fn apply_statement(&mut self, statement: Statement) {
        (self.receipt, self.lost) = match statement {
            Statement::Receipt(receipt) => (Some(receipt), None),
            Statement::Notice(notice) => (None, Some(notice)),
            Statement::Token(_) => return,
        };
    }

    /// Returns whether a request to the mirror is in flight.
    #[must_use]
    pub fn is_asked(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Sends a lease request, or a delete request if this node is leaving the mirror.
    fn send_request(&mut self, step: &mut StepContext<'_>, own: &OwnStore) {
        let now = step.cx.now;
        let serial = step.cx.random("mirror request").next_u64();
        self.in_flight = Some((serial, now, now.after_ms(REQUEST_TIMEOUT_MS)));
        self.next_request_at = None;
        let Using { mirror, ref token, priority, leaving, .. } = self.using;
        let message = if leaving {
            Message::Delete(own.founding.store())
        } else {
            let (founding, contacts) = (own.founding, own.contacts.clone());
            Message::Ask { serial, founding, contacts, priority, token: token.clone() }
        };
        step.send(mirror, message);
    }

    /// Schedules a retry of a failed request, with exponential backoff and jitter.
    fn schedule_retry(&mut self, step: &StepContext<'_>) {
        self.in_flight = None;
        let most = (BACKOFF_MS << self.failures.min(12)).min(MAX_BACKOFF_MS);
        let chance = step.cx.random("mirror pause").next_u64();
        self.failures = self.failures.saturating_add(1);
        self.next_request_at = Some(step.cx.now.after_ms(most / 2 + chance % (most / 2 + 1)));
    }

    fn on_refused(&mut self, step: &mut StepContext<'_>, reason: Refusal) {
        self.refusal = Some(reason);
        if reason == Refusal::Starting {
            // The mirror will be ready soon, so retry quickly regardless of earlier failures.
            self.failures = self.failures.min(STARTING_FAILURES);
        }
        self.schedule_retry(step);
        step.notify(MirrorNotification::NotHeld { mirror: self.using.mirror, reason });
    }

    fn on_receipt(&mut self, step: &mut StepContext<'_>, own: &OwnStore, signed: &Signed) {
        let Statement::Receipt(receipt) = &signed.statement else { return };
        let Some((serial, asked_at, _)) = self.in_flight else { return };
        let mine = receipt.mirror == self.using.mirror && receipt.owner == step.cx.me;
        if !mine || receipt.serial != serial || receipt.store != own.founding.store() {
            return;
        }
        if self.until.is_some_and(|until| until <= step.cx.now) {
            // The lease had expired, so the mirror may have evicted the store and started over.
            self.clear_lease();
        }
        (self.in_flight, self.refusal) = (None, None);
        // Count the lease from the request, which was sent before the receipt was issued.
        self.until = Some(asked_at.after_ms(receipt.lease_ms));
        let third = receipt.lease_ms / 3;
        let behind = receipt.entries < own.entries;
        let grows = self.receipt.as_ref().is_none_or(|before| before.entries < receipt.entries);
        self.failures = 0;
        self.lag_backoff = match (behind, grows) {
            (false, _) => 0,
            (true, true) => 1,
            (true, false) => (self.lag_backoff + 1).min(12),
        };
        let pause = if behind { CHANGE_DELAY_MS << self.lag_backoff } else { third };
        self.next_request_at = Some(step.cx.now.after_ms(pause.min(third).max(BACKOFF_MS)));
        if self.audit_at.is_none() {
            self.audit_at = Some(next_audit(step));
        }
        (self.receipt, self.lost) = (Some(receipt.clone()), None);
        step.persist(Body::Receipt(signed.clone()));
        step.notify(MirrorNotification::Held(receipt.clone()));
    }

    /// Clears the lease, and with it any audit in progress.
    fn clear_lease(&mut self) {
        (self.until, self.open, self.sampled) = (None, None, None);
    }

    /// Returns whether the mirror's lease is valid, as far as this node knows. Without a lease the
    /// mirror need not pass audits.
    fn has_lease(&self, now: Time) -> bool {
        self.until.map_or(self.refusal.is_none(), |until| until > now)
    }

    /// Starts an audit, unless a challenge is still unanswered.
    fn audit(&mut self, step: &mut StepContext<'_>) {
        self.audit_at = Some(next_audit(step));
        if self.using.leaving {
            return;
        }
        if !self.has_lease(step.cx.now) {
            self.open = None;
            return self.record_verdict(step, Verdict::Unknown);
        }
        if !self.linked {
            return self.record_verdict(step, Verdict::Offline);
        }
        if self.open.is_some() {
            return;
        }
        let positions = self
            .receipt
            .as_ref()
            .map(|receipt| sample_positions(step, receipt))
            .unwrap_or_default();
        if positions.is_empty() {
            return self.record_verdict(step, Verdict::Unknown);
        }
        let ticket = step.cx.random("audit nonce").next_u64();
        self.sampled = Some((ticket, positions.clone()));
        step.fx.emit(Event::Compare { ticket, places: positions });
    }

    /// Handles the local hashes of the sampled positions, and sends the challenge.
    fn on_hashes(&mut self, step: &mut StepContext<'_>, nonce: u64, hashes: Vec<Option<Hash>>) {
        let Some((_, positions)) = self.sampled.take_if(|(ticket, _)| *ticket == nonce) else {
            return;
        };
        let pairs = positions.into_iter().zip(hashes);
        let positions: Vec<_> =
            pairs.filter_map(|(position, hash)| Some((position, hash?))).collect();
        let Some(receipt) = self.receipt.as_ref().filter(|_| !positions.is_empty()) else {
            self.open = None;
            return self.record_verdict(step, Verdict::Unknown);
        };
        let tries = self.open.as_ref().map_or(0, |open| open.tries);
        let (store, denied) = (receipt.store, false);
        self.open = Some(OpenChallenge {
            nonce,
            store,
            positions,
            tries,
            respond_by: None,
            reported_missing: denied,
        });
        if self.linked {
            self.challenge(step);
        }
    }

    /// Prepares to repeat the open challenge by looking up its positions again. Entries that have
    /// been pruned since are left out, because the mirror may have pruned them too.
    fn repeat_challenge(&mut self, step: &mut StepContext<'_>) {
        let Some(open) = &mut self.open else { return };
        // Set a deadline so that the lookup is retried too if the host does not answer.
        open.respond_by = Some(step.cx.now.after_ms(ANSWER_MS));
        let (ticket, positions) =
            (open.nonce, open.positions.iter().map(|(position, _)| *position));
        let positions: Vec<EntryPosition> = positions.collect();
        self.sampled = Some((ticket, positions.clone()));
        step.fx.emit(Event::Compare { ticket, places: positions });
    }

    /// Sends the open challenge, for the first time or again.
    fn challenge(&mut self, step: &mut StepContext<'_>) {
        let Some(open) = &mut self.open else { return };
        open.respond_by = Some(step.cx.now.after_ms(ANSWER_MS));
        let positions = open.positions.iter().map(|(position, _)| *position).collect();
        let (nonce, store) = (open.nonce, open.store);
        step.send(self.using.mirror, Message::Challenge { nonce, store, places: positions });
    }

    fn on_shown(&mut self, step: &mut StepContext<'_>, nonce: u64, proofs: &[Option<Proof>]) {
        let answered = |open: &&mut OpenChallenge| {
            open.nonce == nonce && open.respond_by.is_some() && !open.reported_missing
        };
        let Some(open) = self.open.as_mut().filter(answered) else { return };
        // Every proof that is present must be valid.
        let right = |((_, hash), proof): (&(EntryPosition, Hash), &Option<Proof>)| {
            proof.as_ref().is_none_or(|proof| proof.shows(hash, nonce))
        };
        let right =
            proofs.len() == open.positions.len() && open.positions.iter().zip(proofs).all(right);
        if right && proofs.iter().any(Option::is_none) {
            // The mirror may have pruned under a checkpoint that this node is about to receive.
            open.reported_missing = true;
            return self.count_failed_attempt(step);
        }
        (self.open, self.sampled) = (None, None);
        self.record_verdict(step, if right { Verdict::Passed } else { Verdict::Failed });
    }

    /// Handles a disconnection during a challenge. The network may be at fault, so the mirror does
    /// not fail, but the verdict `Contained` replaces that of an earlier audit.
    fn on_disconnect(&mut self, step: &mut StepContext<'_>) {
        let Some(open) = &mut self.open else { return };
        if open.respond_by.take().is_some() && !open.reported_missing {
            self.record_verdict(step, Verdict::Contained);
        }
        bug!(a_broken_link_ends_the_challenge => self.open = None);
    }

    /// Handles the expiry of a challenge's deadline, after either no response or a report of
    /// missing entries.
    fn on_challenge_timeout(&mut self, step: &mut StepContext<'_>) {
        let Some(open) = &self.open else { return };
        if !open.reported_missing && self.sampled.is_none() {
            self.count_failed_attempt(step);
        }
        self.repeat_challenge(step);
    }

    /// Counts an attempt in which the mirror did not prove all challenged entries.
    fn count_failed_attempt(&mut self, step: &mut StepContext<'_>) {
        if !self.has_lease(step.cx.now) {
            (self.open, self.sampled) = (None, None);
            return self.record_verdict(step, Verdict::Unknown);
        }
        let Some(open) = &mut self.open else { return };
        open.tries += 1;
        bug!(silence_is_forgiven => {
            self.open = None;
            return self.record_verdict(step, Verdict::Contained);
        });
        if open.tries >= MAX_TRIES {
            self.open = None;
            return self.record_verdict(step, Verdict::Failed);
        }
        self.record_verdict(step, Verdict::Contained);
    }

    fn record_verdict(&mut self, step: &mut StepContext<'_>, verdict: Verdict) {
        *self.audits.entry(verdict).or_default() += 1;
        self.verdict = Some(verdict);
        step.notify(MirrorNotification::Audited { mirror: self.using.mirror, verdict });
    }

    fn deadline(&self) -> Option<Time> {
        let ask_at = self.next_request_at.filter(|_| self.linked);
        let answer = self.in_flight.map(|(_, _, by)| by);
        let respond_by = self.open.as_ref().and_then(|open| open.respond_by);
        [ask_at, answer, respond_by, self.audit_at].into_iter().fold(None, earliest)
    }
}

/// Returns a randomized time for the next audit, counting from now.
fn next_audit(step: &StepContext<'_>) -> Time {
    let every = step.config.audit_every_ms.max(2);
    let chance = step.cx.random("mirror audit").next_u64();
    step.cx.now.after_ms(every / 2 + chance % every)
}

/// Samples positions uniformly from the chains that a receipt covers.
fn sample_positions(step: &StepContext<'_>, receipt: &Receipt) -> Vec<EntryPosition> {
    let total: u64 = receipt.tips.iter().map(|tip| tip.seq).fold(0, u64::saturating_add);
    let mut random = step.cx.random("audit places");
    let position_at = |mut at: u64| {
        let chain = receipt.tips.iter().find(|tip| {
            let here = at < tip.seq;
            at -= if here { 0 } else { tip.seq };
            here
        });
        chain.map(|tip| EntryPosition { author: tip.author, seq: at + 1 })
    };
    let count = if total == 0 { 0 } else { PLACES };
    (0..count).filter_map(|_| position_at(random.next_u64() % total)).collect()
}

/// The owner's side of the mirror protocol.
#[derive(Clone, Debug)]
pub(super) struct Client {
    own: Option<OwnStore>,
    sides: BTreeMap<NodeId, Side>,
    /// The connected peers. A peer may connect before it is used as a mirror.
    linked: BTreeSet<NodeId>,
    /// Restored statements of mirrors whose configuration has not been restored yet. The log
    /// retains only the last record of each kind, so a mirror's configuration may come after its
    /// statement.
    early: BTreeMap<NodeId, Statement>,
}

impl Client {
    pub(super) fn new() -> Client {
        let (sides, early) = (BTreeMap::new(), BTreeMap::new());
        Client { own: None, sides, linked: BTreeSet::new(), early }
    }

    pub(super) fn sides(&self) -> impl Iterator<Item = &Side> {
        self.sides.values()
    }

    pub(super) fn uses(&self, peer: &NodeId) -> bool {
        self.sides.contains_key(peer)
    }

    pub(super) fn apply(&mut self, body: &Body) {
        match body {
            Body::Using(using) => {
                let side = self.sides.entry(using.mirror);
                let side = side.or_insert_with(|| Side::new(using.clone()));
                side.using = using.clone();
                side.linked = self.linked.contains(&using.mirror);
                self.early
                    .remove(&using.mirror)
                    .into_iter()
                    .for_each(|stored| side.apply_statement(stored));
            }
            Body::Unused(mirror) => {
                self.sides.remove(mirror);
                self.early.remove(mirror);
            }
            Body::Receipt(Signed { statement, .. }) => {
                let mirror = statement.mirror();
                match self.sides.get_mut(&mirror) {
                    Some(side) => side.apply_statement(statement.clone()),
                    None => drop(self.early.insert(mirror, statement.clone())),
                }
            }
            _ => {}
        }
    }

    fn record(&mut self, step: &mut StepContext<'_>, body: Body) {
        self.apply(&body);
        step.persist(body);
    }

    pub(super) fn start(&mut self, step: &mut StepContext<'_>) {
        for side in self.sides.values_mut() {
            connect(step, &side.using);
            side.audit_at = side.receipt.is_some().then(|| next_audit(step));
        }
    }

    pub(super) fn link(&mut self, step: &mut StepContext<'_>, peer: NodeId, up: bool) {
        if up {
            self.linked.insert(peer);
        } else {
            self.linked.remove(&peer);
        }
        let Some(side) = self.sides.get_mut(&peer) else { return };
        side.linked = up;
        side.in_flight = None;
        if !up {
            side.on_disconnect(step);
        }
        if let Some(own) = self.own.as_ref().filter(|_| up) {
            side.send_request(step, own);
            match &mut side.open {
                // A mirror that reported missing entries need not be challenged again at once.
                Some(open) if open.reported_missing => {
                    open.respond_by = Some(step.cx.now.after_ms(ANSWER_MS));
                }
                _ => side.repeat_challenge(step),
            }
        }
    }

    pub(super) fn message(&mut self, step: &mut StepContext<'_>, from: NodeId, message: Message) {
        if let Message::Notice(signed) = message {
            return self.on_notice(step, from, &signed);
        }
        let (Some(side), Some(own)) = (self.sides.get_mut(&from), &self.own) else { return };
        match message {
            Message::Receipt(signed) if signed.is_signed(step.config.verify) => {
                side.on_receipt(step, own, &signed);
            }
            Message::Receipt(_) if side.is_asked() => side.on_refused(step, Refusal::ReceiptForged),
            Message::Refused { serial, reason }
                if side.in_flight.is_some_and(|(pending, ..)| pending == serial) =>
            {
                side.on_refused(step, reason);
            }
            Message::Deleted(store) if side.using.leaving && store == own.founding.store() => {
                self.remove_mirror(step, from);
                step.notify(MirrorNotification::Deleted(from));
            }
            // An old delete request reached the mirror after this node had resumed using it.
            Message::Deleted(store) if store == own.founding.store() => {
                side.clear_lease();
                side.schedule_retry(step);
            }
            Message::Shown { nonce, proofs } => side.on_shown(step, nonce, &proofs),
            // Ignore messages that only owners send, and unsigned ones.
            _ => {}
        }
    }

    /// Handles an eviction notice. If it concerns this node's own store, schedules a new lease
    /// request.
    fn on_notice(&mut self, step: &mut StepContext<'_>, from: NodeId, signed: &Signed) {
        let Statement::Notice(notice) = signed.statement else { return };
        let mine = notice.mirror == from && notice.owner == step.cx.me;
        if !mine || !signed.is_signed(step.config.verify) {
            return;
        }
        step.send(from, Message::Noted(notice.serial));
        let own = self.own.as_ref().is_some_and(|own| own.founding.store() == notice.store);
        if own && self.uses(&from) {
            self.record(step, Body::Receipt(signed.clone()));
        }
        if let Some(side) = self.sides.get_mut(&from).filter(|side| own && !side.using.leaving) {
            side.clear_lease();
            side.schedule_retry(step);
        }
        step.notify(MirrorNotification::Noticed(notice));
    }

    pub(super) fn command(&mut self, step: &mut StepContext<'_>, command: Command) {
        match command {
            Command::Use(using) if self.sides.len() < MAX_MIRRORS || self.uses(&using.mirror) => {
                connect(step, &using);
                let mirror = using.mirror;
                self.record(step, Body::Using(*using));
                if let Some(side) = self.sides.get_mut(&mirror) {
                    (side.refusal, side.until) = (None, None);
                }
                self.request_now(step, mirror);
            }
            Command::Leave(mirror) => {
                let Some(side) = self.sides.get(&mirror) else { return };
                let using = Using { leaving: true, ..side.using.clone() };
                let hopeless = side.using.leaving || side.receipt.is_none();
                if !side.linked && hopeless {
                    // The mirror never had the store, or this is a repeated command. Stop waiting:
                    // any lease will expire.
                    return self.remove_mirror(step, mirror);
                }
                self.record(step, Body::Using(using));
                self.request_now(step, mirror);
            }
            Command::Own { founding, contacts, entries } => {
                let before = self.own.replace(OwnStore { founding, contacts, entries });
                let request_at = step.cx.now.after_ms(CHANGE_DELAY_MS);
                match before.filter(|before| before.founding == founding) {
                    Some(before) if before.entries == entries => {}
                    Some(_) => {
                        for side in self.sides.values_mut().filter(|side| side.in_flight.is_none())
                        {
                            side.next_request_at = earliest(side.next_request_at, Some(request_at));
                        }
                    }
                    None => {
                        let mirrors: Vec<NodeId> = self.sides.keys().copied().collect();
                        mirrors.into_iter().for_each(|mirror| self.request_now(step, mirror));
                    }
                }
            }
            Command::Renew(mirror) => {
                for mirror in self.select_mirrors(mirror) {
                    self.request_now(step, mirror);
                }
            }
            Command::Audit(mirror) => {
                for mirror in self.select_mirrors(mirror) {
                    self.sides.get_mut(&mirror).into_iter().for_each(|side| side.audit(step));
                }
            }
            Command::Hashes { ticket, hashes } => {
                let drawn =
                    |side: &&mut Side| side.sampled.as_ref().is_some_and(|of| of.0 == ticket);
                if let Some(side) = self.sides.values_mut().find(drawn) {
                    side.on_hashes(step, ticket, hashes);
                }
            }
            // Ignore a mirror beyond the limit, and commands about other nodes' stores.
            _ => {}
        }
    }

    /// Stops using a mirror.
    fn remove_mirror(&mut self, step: &mut StepContext<'_>, mirror: NodeId) {
        self.record(step, Body::Unused(mirror));
        step.fx.emit(Event::Release(mirror));
    }

    /// Returns the given mirror if it is in use, or all mirrors if `mirror` is `None`.
    fn select_mirrors(&self, mirror: Option<NodeId>) -> Vec<NodeId> {
        let named = |side: &&NodeId| mirror.is_none_or(|mirror| mirror == **side);
        self.sides.keys().filter(named).copied().collect()
    }

    fn request_now(&mut self, step: &mut StepContext<'_>, mirror: NodeId) {
        let Some(side) = self.sides.get_mut(&mirror) else { return };
        if let Some(own) = self.own.as_ref().filter(|_| side.linked) {
            side.send_request(step, own);
        }
    }

    pub(super) fn tick(&mut self, step: &mut StepContext<'_>) {
        let now = step.cx.now;
        let due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        for side in self.sides.values_mut() {
            if due(side.in_flight.map(|(_, _, by)| by)) {
                side.schedule_retry(step);
            }
            if side.linked && due(side.next_request_at) {
                side.next_request_at = None;
                self.own.iter().for_each(|own| side.send_request(step, own));
            }
            if due(side.open.as_ref().and_then(|open| open.respond_by)) {
                side.on_challenge_timeout(step);
            }
            if due(side.audit_at) {
                side.audit(step);
            }
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.sides.values().map(Side::deadline).fold(None, earliest)
    }
}

/// Asks the host to maintain a connection to a mirror.
fn connect(step: &mut StepContext<'_>, using: &Using) {
    let Using { mirror, address, .. } = using;
    step.fx.emit(Event::Reach { mirror: *mirror, address: address.clone() });
}

//! An owner's lease on one store at one mirror: requests, receipts and audits.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_machine::{Time, earliest};
use quorate_mesh::contact::Contact;
use quorate_store::hash::Hash;
use quorate_store::store::Founding;
use rand_core::Rng;

use crate::StepContext;
use crate::accounting::Refusal;
use crate::audit::{ANSWER_MS, EntryPosition, MAX_TRIES, PLACES, Proof, Verdict};
use crate::message::{Body, Event, Message, MirrorNotification, Using};
use crate::statement::{Notice, Receipt, Signed, Statement};

/// Timeout for a request to a mirror, in milliseconds.
const REQUEST_TIMEOUT_MS: u64 = 10_000;
/// Delay between a change to the store and the next request to its mirrors, in milliseconds.
const CHANGE_DELAY_MS: u64 = 5_000;
/// Initial backoff after a failed request, in milliseconds. Each further failure doubles it.
const BACKOFF_MS: u64 = 1_000;
/// Maximum backoff after a failed request, in milliseconds.
const MAX_BACKOFF_MS: u64 = 3_600_000;
/// Cap on the failure count that determines the backoff for a mirror that has just started or
/// reconnected.
const STARTING_FAILURES: u32 = 3;

/// One of this node's own stores.
#[derive(Clone, Debug)]
pub(super) struct OwnStore {
    pub(super) founding: Founding,
    pub(super) contacts: Vec<Contact>,
    pub(super) entries: u64,
}

/// Number of failed requests, and the backoff of a mirror that is behind, from which it is stalled.
const STALLED_FAILURES: u32 = 2;
const STALLED_BACKOFF: u32 = 3;
/// The time that those receipts must span, in milliseconds. An operator's requests skip the backoff.
const STALLED_MS: u64 = 4 * CHANGE_DELAY_MS;

/// The owner's state for one mirror that it uses.
#[derive(Clone, Debug)]
pub struct Side {
    /// The mirror's ID and the settings for using it.
    pub using: Using,
    /// Whether the mirror is connected.
    pub linked: bool,
    /// Whether this node uses the mirror only because the member that admitted it was removed.
    pub is_inherited: bool,
    /// Whether a request has failed in the last third of the lease, and none has succeeded since.
    pub is_lapsing: bool,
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
    /// When the first and the latest of those receipts arrived.
    lagging: (Time, Time),
    audit_at: Option<Time>,
    /// The request ID and the sampled positions whose hashes the host is looking up.
    sampled: Option<(u64, Vec<EntryPosition>)>,
    open: Option<OpenChallenge>,
    /// The store's ID if it is a secondary one. Its receipts are not persisted.
    secondary: Option<Hash>,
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
    pub(super) fn new(using: Using, secondary: Option<Hash>) -> Side {
        Side {
            using,
            secondary,
            linked: false,
            is_inherited: false,
            is_lapsing: false,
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
            lagging: (Time::ZERO, Time::ZERO),
            audit_at: None,
            sampled: None,
            open: None,
        }
    }

    /// Applies a receipt or an eviction notice from the mirror.
    pub(super) fn apply_statement(&mut self, statement: Statement) {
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
    pub(super) fn send_request(&mut self, step: &mut StepContext<'_>, own: &OwnStore) {
        let now = step.cx.now;
        let serial = self.unique(step, "mirror request");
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

    /// Returns whether the mirror is connected, but has repeatedly not answered, or stored nothing of
    /// what it lacks.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        let (first, latest) = self.lagging;
        let lags = self.lag_backoff >= STALLED_BACKOFF && latest >= first.after_ms(STALLED_MS);
        let is_stuck = self.failures >= STALLED_FAILURES || lags;
        self.linked && self.refusal.is_none() && is_stuck
    }

    /// Returns whether less than a third of the lease is left. After a restart, only the wall clock
    /// can tell.
    fn is_in_last_third(&self, step: &StepContext<'_>) -> bool {
        let Some(Receipt { at, lease_ms, .. }) = self.receipt else { return false };
        match self.until {
            Some(until) => until <= step.cx.now.after_ms(lease_ms / 3),
            None => at.0.saturating_add(lease_ms - lease_ms / 3) <= step.cx.wall.0,
        }
    }

    /// Schedules a retry of a failed request, with exponential backoff and jitter.
    fn schedule_retry(&mut self, step: &StepContext<'_>) {
        (self.in_flight, self.is_lapsing) = (None, self.is_in_last_third(step));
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
        (self.in_flight, self.refusal, self.is_lapsing) = (None, None, false);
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
        let first = if self.lag_backoff > 1 { self.lagging.0 } else { step.cx.now };
        self.lagging = (first, step.cx.now);
        let pause = if behind { CHANGE_DELAY_MS << self.lag_backoff } else { third };
        self.next_request_at = Some(step.cx.now.after_ms(pause.min(third).max(BACKOFF_MS)));
        self.audit_at.get_or_insert_with(|| next_audit(step));
        (self.receipt, self.lost) = (Some(receipt.clone()), None);
        if self.secondary.is_none() && !self.is_inherited {
            step.persist(Body::Receipt(signed.clone()));
        }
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
    pub(super) fn audit(&mut self, step: &mut StepContext<'_>) {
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
        let positions =
            self.receipt.as_ref().map_or_default(|receipt| sample_positions(step, receipt));
        if positions.is_empty() {
            return self.record_verdict(step, Verdict::Unknown);
        }
        let ticket = self.unique(step, "audit nonce");
        self.sampled = Some((ticket, positions.clone()));
        step.fx.emit(Event::Compare { ticket, places: positions });
    }

    /// Handles the local hashes of the sampled positions, and sends the challenge.
    pub(super) fn on_hashes(
        &mut self,
        step: &mut StepContext<'_>,
        nonce: u64,
        hashes: Vec<Option<Hash>>,
    ) {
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

    /// Returns a random request ID. Sides that draw one in the same step get different ones.
    fn unique(&self, step: &StepContext<'_>, purpose: &'static str) -> u64 {
        let number = |bytes: &[u8; 32]| u64::from_le_bytes(core::array::from_fn(|at| bytes[at]));
        let salt =
            self.secondary.map_or(0, |store| number(&store.0)) ^ number(&self.using.mirror.0);
        step.cx.random(purpose).next_u64() ^ salt
    }

    pub(crate) fn has_sampled(&self, ticket: u64) -> bool {
        self.sampled.as_ref().is_some_and(|(of, _)| *of == ticket)
    }

    /// Fails the audit in progress, because the mirror has lost a part of a blob.
    pub(super) fn on_blobs_missing(&mut self, step: &mut StepContext<'_>) {
        (self.open, self.sampled) = (None, None);
        self.record_verdict(step, Verdict::Failed);
    }

    /// Schedules the first audit after a restart.
    pub(super) fn start(&mut self, step: &StepContext<'_>) {
        self.audit_at = self.receipt.is_some().then(|| next_audit(step));
    }

    pub(super) fn link(&mut self, step: &mut StepContext<'_>, own: Option<&OwnStore>, up: bool) {
        (self.linked, self.in_flight) = (up, None);
        if !up {
            return self.on_disconnect(step);
        }
        // The mirror may have restarted, and the answer that says so may be lost. Each connection
        // also adds a request, so a flapping link would soon reach the longest backoff.
        self.failures = self.failures.min(STARTING_FAILURES);
        let Some(own) = own else { return };
        self.send_request(step, own);
        match &mut self.open {
            // A mirror that reported missing entries need not be challenged again at once.
            Some(open) if open.reported_missing => {
                open.respond_by = Some(step.cx.now.after_ms(ANSWER_MS));
            }
            _ => self.repeat_challenge(step),
        }
    }

    /// Returns whether `message` from the mirror concerns this lease on `own`.
    pub(super) fn expects(&self, own: &OwnStore, message: &Message) -> bool {
        match message {
            Message::Refused { serial, .. } => self.in_flight.is_some_and(|it| it.0 == *serial),
            Message::Shown { nonce, .. } => self.open.as_ref().is_some_and(|it| it.nonce == *nonce),
            Message::Deleted(store) => *store == own.founding.store(),
            _ => false,
        }
    }

    /// Handles a message from the mirror. Returns whether it confirms that the owner has left.
    pub(super) fn message(
        &mut self,
        step: &mut StepContext<'_>,
        own: &OwnStore,
        message: Message,
    ) -> bool {
        match message {
            Message::Receipt(signed) if signed.is_signed(step.config.verify) => {
                self.on_receipt(step, own, &signed);
            }
            Message::Receipt(_) if self.is_asked() => self.on_refused(step, Refusal::ReceiptForged),
            Message::Refused { reason, .. } if self.expects(own, &message) => {
                self.on_refused(step, reason);
            }
            Message::Deleted(_) if self.expects(own, &message) => {
                // An old delete request may reach the mirror after this node has resumed using it.
                self.on_lease_ended(step);
                return self.using.leaving;
            }
            Message::Shown { nonce, proofs } => self.on_shown(step, nonce, &proofs),
            // Ignore messages that only owners send, and unsigned ones.
            _ => {}
        }
        false
    }

    /// Schedules a new request after the mirror has ended the lease, unless the owner is leaving.
    pub(super) fn on_lease_ended(&mut self, step: &StepContext<'_>) {
        if !self.using.leaving {
            self.clear_lease();
            self.schedule_retry(step);
        }
    }

    /// Schedules a request because the store has grown.
    pub(super) fn on_store_changed(&mut self, step: &StepContext<'_>) {
        if self.in_flight.is_none() {
            let soon = step.cx.now.after_ms(CHANGE_DELAY_MS);
            self.next_request_at = earliest(self.next_request_at, Some(soon));
        }
    }

    pub(super) fn tick(&mut self, step: &mut StepContext<'_>, own: Option<&OwnStore>) {
        let now = step.cx.now;
        let due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        if due(self.in_flight.map(|(_, _, by)| by)) {
            self.schedule_retry(step);
        }
        if self.linked && due(self.next_request_at) {
            self.next_request_at = None;
            own.into_iter().for_each(|own| self.send_request(step, own));
        }
        if due(self.open.as_ref().and_then(|open| open.respond_by)) {
            self.on_challenge_timeout(step);
        }
        if due(self.audit_at) {
            self.audit(step);
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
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

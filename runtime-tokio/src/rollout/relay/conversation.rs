//! The protocol with one Nostr relay, as a state machine without sockets or a clock. The
//! surrounding task ([`super::link`]) carries the messages and supplies the time.
//!
//! **Subscriptions.** One subscription for votes and one for reports stay open. Each check reopens
//! both under new IDs and then closes the old ones, so that no event falls into a gap. Some relays
//! do not mark the end of their stored events, so the end is assumed after [`END_WAIT_MS`]. Older
//! reports are read page by page ([`Pages`]).
//!
//! **Authentication** (NIP-42) happens only after a relay has rejected a request for that reason,
//! because it reveals the client's identity. The rejected request is held, and is retried once
//! after the relay's response. It is also retried after [`AUTH_WAIT_MS`](auth::AUTH_WAIT_MS)
//! without a response, because one known relay accepts authentication but never confirms it.
//!
//! **Trust.** Every requested event goes to the state machine, whether its signature is valid or
//! not. The signatures of votes are checked here only to identify a relay that serves forgeries
//! ([`quorate_quorum::relay_view`]).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_machine::Time;
use quorate_machine::sorted::SortedMap;
use quorate_quorum::nostr::{Event, EventId, MAX_EVENT_BYTES, PublicKey, SecretKey, Verify};
use quorate_quorum::relay_view::{MAX_SHOWN, QueryResponse, Seen};
use quorate_quorum::{report, signal};

use super::Outcome;
use super::frames::{self, RelayMessage};
use super::refused::{Reason, RejectionCounts};
use auth::{Auth, Demand};
use pages::Pages;

mod auth;
mod pages;

/// Time after which the end of stored events is assumed if the relay has not marked it, in
/// milliseconds.
pub(super) const END_WAIT_MS: u64 = 10_000;
/// The same timeout as `END_WAIT_MS`, for votes. It is longer because actions may start once it
/// expires, and the relay may just be slow.
pub(super) const SIGNALS_END_WAIT_MS: u64 = 25_000;
/// Timeout for a relay's response to a published event, in milliseconds.
pub(super) const ANSWER_WAIT_MS: u64 = 10_000;
/// Idle time after which the relay is pinged, in milliseconds.
pub(super) const PING_AFTER_MS: u64 = 30_000;
/// Idle time after which the connection is considered dead, in milliseconds.
pub(super) const SILENT_AFTER_MS: u64 = 60_000;
/// Maximum number of published events awaiting a relay's response.
pub(super) const MAX_OUTGOING: usize = 64;
/// Number of forged votes after which a connection is closed. Each costs a signature check.
pub(super) const MAX_FORGED: u32 = 64;
/// Prefix of a rejection that demands authentication (NIP-42).
const AUTH_REQUIRED: &str = "auth-required:";
/// Overlap between a check's query for reports and the previous query, in seconds.
const OVERLAP_S: u64 = 900;

/// The configuration of a conversation with a relay.
#[derive(Clone, Debug)]
pub(super) struct ConversationConfig {
    pub(super) url: Arc<str>,
    pub(super) follow: Arc<[PublicKey]>,
    pub(super) key: Option<SecretKey>,
    pub(super) check_every_ms: u64,
    pub(super) reports_for_s: u64,
    pub(super) verify: Verify,
}

/// The current monotonic and wall-clock time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    pub(super) now: Time,
    pub(super) wall_s: u64,
}

/// An action for the surrounding task to perform.
#[derive(Debug)]
pub(super) enum Effect {
    /// Send this text to the relay.
    Send(String),
    /// Pass this event to the rollout state machine.
    Bring(Bytes),
    /// The relay returned a vote with a valid signature.
    Saw(Seen),
    /// The relay returned a vote with an invalid signature for this author.
    Forged(PublicKey),
    /// The relay has returned all its stored votes.
    Answered(QueryResponse),
    /// Whether the relay's backlog of votes has been received completely.
    HeardOut(bool),
    /// The result of publishing an event.
    Published(Ticket, Outcome),
    /// Ping the relay.
    Ping,
    /// Close the connection, for this reason.
    HangUp(String),
}

/// The ID of a publish request.
pub(super) type Ticket = u64;

/// The protocol state for one relay.
#[derive(Debug)]
pub(super) struct Conversation {
    terms: ConversationConfig,
    open: bool,
    /// Number of subscriptions opened so far, from which their unique IDs are derived.
    named: u64,
    signals: Option<(Subscription, QueryResponse)>,
    reports: Option<Subscription>,
    page: Option<Subscription>,
    pages: Pages,
    /// Index of the chunk of followed authors for which reports are being read.
    chunk: usize,
    /// Start time of the last completed scan of reports, in seconds since the Unix epoch.
    read_at: Option<u64>,
    reading_from: u64,
    /// The `since` filter of the live subscription for reports, which may be published late with an
    /// old timestamp.
    reports_since: u64,
    auth: Auth,
    outgoing: VecDeque<Outgoing>,
    /// The most recently verified vote of each author.
    checked: SortedMap<PublicKey, Event>,
    forged: u32,
    last_activity: Time,
    pinged: bool,
    check_at: Option<Time>,
    /// The relay's statistics for operators.
    pub(super) stats: RelayStats,
}

/// Statistics and diagnostics for one relay.
#[derive(Clone, Debug, Default)]
pub(super) struct RelayStats {
    /// Number of events passed to the state machine.
    pub(super) events: u64,
    /// Number of pages of reports read.
    pub(super) pages: u64,
    pub(super) refused: RejectionCounts,
    /// The most recent connection error.
    pub(super) error: Option<Arc<str>>,
    /// The relay's most recent human-readable `NOTICE`.
    pub(super) notice: Option<Arc<str>>,
    /// An operation that the relay denies this node, with the reason.
    pub(super) denied: Option<Arc<str>>,
}

#[derive(Debug)]
struct Subscription {
    name: String,
    /// Deadline at which the end of stored events is assumed. `None` once they have ended.
    ends_at: Option<Time>,
    /// Whether the subscription is waiting for authentication. `again` is set once it has been
    /// retried after that.
    held: bool,
    again: bool,
}

#[derive(Debug)]
struct Outgoing {
    ticket: Ticket,
    event: Event,
    until: Time,
    state: ConversationState,
    again: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConversationState {
    Unsent,
    Sent,
    Held,
}

impl Conversation {
    pub(super) fn new(terms: ConversationConfig) -> Conversation {
        Conversation {
            terms,
            open: false,
            named: 0,
            signals: None,
            reports: None,
            page: None,
            pages: Pages::default(),
            chunk: 0,
            read_at: None,
            reading_from: 0,
            reports_since: 0,
            auth: Auth::default(),
            outgoing: VecDeque::new(),
            checked: SortedMap::new(),
            forged: 0,
            last_activity: Time::ZERO,
            pinged: false,
            check_at: None,
            stats: RelayStats::default(),
        }
    }

    /// Handles a newly opened connection.
    pub(super) fn opened(&mut self, at: Now, fx: &mut Vec<Effect>) {
        self.open = true;
        self.auth = Auth::default();
        self.forged = 0;
        self.on_activity(at);
        for outgoing in &mut self.outgoing {
            outgoing.state = ConversationState::Sent;
            outgoing.again = false;
            fx.push(Effect::Send(frames::publish(&outgoing.event)));
        }
        fx.push(Effect::HeardOut(self.terms.follow.is_empty()));
        self.start_check(at, fx);
    }

    /// Handles the loss of the connection.
    pub(super) fn closed(&mut self) {
        self.open = false;
        (self.signals, self.reports, self.page, self.check_at) = (None, None, None, None);
        // A report that is published late keeps its old timestamp, so read all reports again after
        // reconnecting.
        self.read_at = None;
        for outgoing in &mut self.outgoing {
            outgoing.state = ConversationState::Unsent;
        }
    }

    /// Records activity on the connection, which includes a pong.
    pub(super) fn on_activity(&mut self, at: Now) {
        self.last_activity = at.now;
        self.pinged = false;
    }

    /// Returns whether exactly these authors are followed.
    pub(super) fn follows(&self, follow: &[PublicKey]) -> bool {
        *self.terms.follow == *follow
    }

    /// Replaces the set of followed authors and resubscribes.
    pub(super) fn follow(&mut self, follow: Arc<[PublicKey]>, at: Now, fx: &mut Vec<Effect>) {
        self.checked.retain(|author, _| follow.contains(author));
        self.terms.follow = follow;
        self.read_at = None;
        if !self.open {
            return;
        }
        let old: Vec<String> = self.subscriptions().map(|it| frames::close(&it.name)).collect();
        (self.signals, self.reports, self.page) = (None, None, None);
        fx.extend(old.into_iter().map(Effect::Send));
        fx.push(Effect::HeardOut(self.terms.follow.is_empty()));
        self.start_check(at, fx);
    }

    /// Requests all reports again.
    pub(super) fn reports_again(&mut self, at: Now, fx: &mut Vec<Effect>) {
        self.read_at = None;
        if self.open && !self.terms.follow.is_empty() {
            self.ask_reports(at, fx);
        }
    }

    /// Publishes an event. Without a connection, the event waits for one until its response timeout
    /// expires.
    pub(super) fn publish(&mut self, ticket: Ticket, event: Event, at: Now, fx: &mut Vec<Effect>) {
        if self.outgoing.len() >= MAX_OUTGOING {
            fx.push(Effect::Published(ticket, Outcome::Busy));
            return;
        }
        let state = if self.open { ConversationState::Sent } else { ConversationState::Unsent };
        if self.open {
            fx.push(Effect::Send(frames::publish(&event)));
        }
        let until = at.now.after_ms(ANSWER_WAIT_MS);
        self.outgoing.push_back(Outgoing { ticket, event, until, state, again: false });
    }

    /// Returns the time at which [`tick`](Self::tick) is next due.
    pub(super) fn deadline(&self) -> Option<Time> {
        let answers = self.outgoing.iter().map(|outgoing| outgoing.until);
        answers.chain(self.open_deadline()).min()
    }

    fn open_deadline(&self) -> Option<Time> {
        let silence = if self.pinged { SILENT_AFTER_MS } else { PING_AFTER_MS };
        let ends = self.subscriptions().filter_map(|subscription| subscription.ends_at);
        let all = ends.chain(self.auth.until()).chain(self.check_at);
        self.open.then(|| all.fold(self.last_activity.after_ms(silence), Time::min))
    }

    /// Handles expired timers.
    pub(super) fn tick(&mut self, at: Now, fx: &mut Vec<Effect>) {
        self.give_up_outgoing(at, fx);
        if !self.open {
            return;
        }
        let silent_ms = at.now.since_us(self.last_activity) / 1_000;
        if silent_ms >= SILENT_AFTER_MS {
            return fx.push(Effect::HangUp("the relay stopped responding".to_owned()));
        }
        if silent_ms >= PING_AFTER_MS && !self.pinged {
            self.pinged = true;
            fx.push(Effect::Ping);
        }
        if self.auth.until().is_some_and(|until| until <= at.now) {
            self.auth.give_up();
            self.release(at, fx);
        }
        let due = |subscription: &&Subscription| {
            subscription.ends_at.is_some_and(|ends_at| ends_at <= at.now)
        };
        let ended: Vec<String> =
            self.subscriptions().filter(due).map(|due| due.name.clone()).collect();
        for name in ended {
            self.stats.refused.count(Reason::NoEnd);
            self.on_end_of_stored(&name, at, fx);
        }
        if self.check_at.is_some_and(|check_at| check_at <= at.now) {
            self.start_check(at, fx);
        }
    }

    /// Handles a message from the relay.
    pub(super) fn text(&mut self, text: &str, at: Now, fx: &mut Vec<Effect>) {
        match frames::read(text) {
            Some(RelayMessage::Event { subscription, event }) => {
                self.on_event(&subscription, event, fx);
            }
            Some(RelayMessage::End { subscription }) => {
                self.on_end_of_stored(&subscription, at, fx);
            }
            Some(RelayMessage::Closed { subscription, why }) => {
                self.on_closed_subscription(&subscription, &why, at, fx);
            }
            Some(RelayMessage::Taken { id, taken, why }) => self.on_ok(id, taken, why, at, fx),
            Some(RelayMessage::Challenge(challenge)) => self.on_challenge(challenge, at, fx),
            Some(RelayMessage::Notice(words)) => self.stats.notice = Some(words.into()),
            Some(RelayMessage::Other) => {}
            None => self.stats.refused.count(Reason::NotTheProtocol),
        }
    }

    /// Starts a check, which renews the subscriptions for votes and reports.
    fn start_check(&mut self, at: Now, fx: &mut Vec<Effect>) {
        self.check_at = Some(at.now.after_ms(self.terms.check_every_ms));
        self.stats.denied = None;
        if self.terms.follow.is_empty() {
            return;
        }
        // Do not restart an unfinished query, or a slow relay would never complete it.
        if self.signals.as_ref().is_none_or(|(subscription, _)| subscription.ends_at.is_none()) {
            self.ask_for_signals(at, fx);
        }
        // A full scan of the reports may take longer than the check interval.
        if !self.is_reading() {
            self.ask_reports(at, fx);
        }
    }

    fn ask_for_signals(&mut self, at: Now, fx: &mut Vec<Effect>) {
        let mut subscription = self.subscribe(at);
        subscription.ends_at = Some(at.now.after_ms(SIGNALS_END_WAIT_MS));
        fx.push(Effect::Send(frames::request_signals(&subscription.name, &self.terms.follow)));
        let answer = QueryResponse { asked_at: at.now, shown: SortedMap::new() };
        if let Some((old, _)) = self.signals.replace((subscription, answer)) {
            fx.push(Effect::Send(frames::close(&old.name)));
        }
    }

    fn is_reading(&self) -> bool {
        let mut pages = self.reports.iter().chain(&self.page);
        pages.any(|subscription| subscription.ends_at.is_some())
    }

    /// Subscribes to the newest reports, and starts a scan of the older ones.
    fn ask_reports(&mut self, at: Now, fx: &mut Vec<Effect>) {
        let all = at.wall_s.saturating_sub(self.terms.reports_for_s);
        let since = self.read_at.map_or(all, |read_at| all.max(read_at.saturating_sub(OVERLAP_S)));
        (self.pages, self.chunk) = (Pages::back_to(since), 0);
        (self.reading_from, self.reports_since) = (at.wall_s, all);
        let new = self.subscribe(at);
        fx.push(Effect::Send(frames::request_reports(&new.name, &self.terms.follow, all, None)));
        let old = self.reports.replace(new).into_iter().chain(self.page.take());
        fx.extend(old.map(|old| Effect::Send(frames::close(&old.name))));
    }

    fn subscribe(&mut self, at: Now) -> Subscription {
        self.named += 1;
        let ends_at = Some(at.now.after_ms(END_WAIT_MS));
        Subscription { name: format!("q{}", self.named), ends_at, held: false, again: false }
    }

    fn subscriptions(&self) -> impl Iterator<Item = &Subscription> {
        let signals = self.signals.iter().map(|(subscription, _)| subscription);
        signals.chain(&self.reports).chain(&self.page)
    }

    fn subscription(&mut self, name: &str) -> Option<&mut Subscription> {
        let signals = self.signals.iter_mut().map(|(subscription, _)| subscription);
        let mut all = signals.chain(&mut self.reports).chain(&mut self.page);
        all.find(|subscription| subscription.name == name)
    }

    /// Handles an event from the relay.
    fn on_event(&mut self, subscription: &str, text: &str, fx: &mut Vec<Effect>) {
        let head = match frames::head(text) {
            _ if text.len() > MAX_EVENT_BYTES => return self.stats.refused.count(Reason::Giant),
            Some(head) => head,
            // Pass a malformed event on, so that the state machine counts it.
            None => return self.deliver(text, fx),
        };
        let is_requested = match head.kind {
            signal::KIND => self.terms.follow.contains(&head.pubkey),
            report::KIND => !self.terms.follow.is_empty(),
            _ => false,
        };
        if !is_requested {
            return self.stats.refused.count(Reason::NotAskedFor);
        }
        if head.kind == signal::KIND {
            return self.on_signal(subscription, text, fx);
        }
        // An event is part of the scan if its subscription is still sending stored events.
        let mut read = self.reports.iter().chain(&self.page).filter(|it| it.ends_at.is_some());
        let is_read = read.any(|it| it.name == subscription);
        if !is_read || self.pages.take(head.created_at, head.id) {
            self.deliver(text, fx);
        }
    }

    fn on_signal(&mut self, subscription: &str, text: &str, fx: &mut Vec<Effect>) {
        let Ok(event) = Event::from_json(text.as_bytes()) else { return self.deliver(text, fx) };
        let address = ["d", signal::ADDRESS];
        if !event.tags.iter().any(|tag| tag.iter().take(2).eq(&address)) {
            return self.stats.refused.count(Reason::NotAskedFor);
        }
        self.deliver(text, fx);
        if self.checked.get(&event.pubkey) != Some(&event) {
            if event.check(self.terms.verify).is_err() {
                return self.on_forged(event.pubkey, fx);
            }
            self.checked.insert(event.pubkey, event.clone());
        }
        let expires_at = signal::Signal::parse(&event).ok().and_then(|signal| signal.expires_at);
        let rank = (event.created_at, std::cmp::Reverse(event.id));
        fx.push(Effect::Saw(Seen { author: event.pubkey, rank, expires_at }));
        let pending = self.signals.as_mut();
        let pending = pending.filter(|(it, _)| it.name == subscription && it.ends_at.is_some());
        if let Some((_, answer)) = pending {
            let ranks = answer.shown.entry(event.pubkey).or_default();
            if ranks.len() < MAX_SHOWN && !ranks.contains(&rank) {
                ranks.push(rank);
            }
        }
    }

    fn on_forged(&mut self, author: PublicKey, fx: &mut Vec<Effect>) {
        self.stats.refused.count(Reason::Forged);
        fx.push(Effect::Forged(author));
        self.forged += 1;
        if self.forged >= MAX_FORGED {
            fx.push(Effect::HangUp(format!("the relay sent {MAX_FORGED} forged votes")));
        }
    }

    fn deliver(&mut self, text: &str, fx: &mut Vec<Effect>) {
        self.stats.events += 1;
        fx.push(Effect::Bring(Bytes::copy_from_slice(text.as_bytes())));
    }

    /// Handles the end of a subscription's stored events.
    fn on_end_of_stored(&mut self, name: &str, at: Now, fx: &mut Vec<Effect>) {
        let Some(subscription) = self.subscription(name) else { return };
        if subscription.ends_at.take().is_none() {
            return;
        }
        if let Some((_, answer)) = self.signals.as_ref().filter(|(it, _)| it.name == name) {
            fx.push(Effect::Answered(answer.clone()));
            return fx.push(Effect::HeardOut(true));
        }
        self.stats.pages += 1;
        if let Some(page) = self.page.take_if(|page| page.name == name) {
            fx.push(Effect::Send(frames::close(&page.name)));
        }
        let turned = self.pages.advance();
        if turned.crowded {
            self.stats.refused.count(Reason::CrowdedSecond);
        }
        let chunks = self.terms.follow.chunks(frames::MAX_VALUES).count();
        let is_newest = self.reports.as_ref().is_some_and(|reports| reports.name == name);
        if chunks > 1 && (is_newest || turned.until.is_none()) {
            // The first query returned a limited number per chunk, so it gives no cursor. Scan each
            // chunk from the start.
            self.chunk = if is_newest { 0 } else { self.chunk + 1 };
            self.pages = Pages::back_to(self.pages.since());
        } else if turned.until.is_none() {
            self.chunk = chunks;
        }
        if self.chunk >= chunks {
            (self.chunk, self.read_at) = (0, Some(self.reading_from));
            return;
        }
        let page = self.subscribe(at);
        let (since, until) = (self.pages.since(), self.pages.until());
        let request = frames::request_reports(&page.name, self.page_authors(), since, until);
        fx.push(Effect::Send(request));
        self.page = Some(page);
    }

    /// Returns the chunk of authors for which the current page of reports is requested.
    fn page_authors(&self) -> &[PublicKey] {
        self.terms.follow.chunks(frames::MAX_VALUES).nth(self.chunk).unwrap_or_default()
    }

    /// Handles a subscription that the relay has closed.
    fn on_closed_subscription(&mut self, name: &str, why: &str, at: Now, fx: &mut Vec<Effect>) {
        let Some(subscription) = self.subscription(name) else { return };
        let wants_auth = why.starts_with(AUTH_REQUIRED) && !subscription.again;
        if wants_auth {
            subscription.held = true;
            subscription.ends_at = None;
            return self.demand(at, fx);
        }
        // The next check subscribes again.
        subscription.ends_at = None;
        if self.signals.as_ref().is_some_and(|(signals, _)| signals.name == name) {
            fx.push(Effect::HeardOut(true));
        }
        self.page.take_if(|page| page.name == name);
        self.stats.denied = Some(format!("the relay closed a subscription: {why}").into());
    }

    /// Handles the relay's `OK` response to a published event or an authentication.
    fn on_ok(&mut self, id: EventId, taken: bool, why: String, at: Now, fx: &mut Vec<Effect>) {
        if self.auth.is_answered(id, taken, &why) {
            return self.release(at, fx);
        }
        let wants_auth = !taken && why.starts_with(AUTH_REQUIRED);
        let mut wait = false;
        self.outgoing.retain_mut(|outgoing| {
            if outgoing.event.id != id || outgoing.state != ConversationState::Sent {
                return true;
            }
            if wants_auth && !outgoing.again {
                outgoing.state = ConversationState::Held;
                wait = true;
                return true;
            }
            // One relay reports "duplicate: already have this event" as a rejection, but it means
            // success.
            let has_it = taken || why.starts_with("duplicate:");
            let outcome =
                if has_it { Outcome::Accepted(why.clone()) } else { Outcome::Refused(why.clone()) };
            fx.push(Effect::Published(outgoing.ticket, outcome));
            false
        });
        if wait {
            self.demand(at, fx);
        }
    }

    /// Handles a rejection that demands authentication.
    fn demand(&mut self, at: Now, fx: &mut Vec<Effect>) {
        let ConversationConfig { key, url, .. } = &self.terms;
        match self.auth.demand(key.as_ref(), url, at) {
            Demand::Wait => {}
            Demand::Send(text) => fx.push(Effect::Send(text)),
            Demand::Impossible => self.release(at, fx),
        }
    }

    fn on_challenge(&mut self, challenge: String, at: Now, fx: &mut Vec<Effect>) {
        if challenge.len() > frames::MAX_CHALLENGE_BYTES {
            return self.stats.refused.count(Reason::Giant);
        }
        let ConversationConfig { key, url, .. } = &self.terms;
        if let Some(text) = self.auth.challenged(challenge, key.as_ref(), url, at) {
            fx.push(Effect::Send(text));
        }
    }

    /// Retries the requests that were held for authentication, or fails them if authentication
    /// failed.
    fn release(&mut self, at: Now, fx: &mut Vec<Effect>) {
        let failed = self.auth.failure();
        self.stats.denied = failed.as_deref().map(Into::into);
        self.outgoing.retain_mut(|outgoing| {
            if outgoing.state != ConversationState::Held {
                return true;
            }
            if let Some(why) = &failed {
                fx.push(Effect::Published(outgoing.ticket, Outcome::Refused(why.clone())));
                return false;
            }
            (outgoing.state, outgoing.again) = (ConversationState::Sent, true);
            fx.push(Effect::Send(frames::publish(&outgoing.event)));
            true
        });
        if failed.is_none() {
            self.retry_held_subscriptions(at, fx);
        }
    }

    fn retry_held_subscriptions(&mut self, at: Now, fx: &mut Vec<Effect>) {
        let (follow, authors) = (&self.terms.follow, self.page_authors().to_vec());
        let ends_at = Some(at.now.after_ms(END_WAIT_MS));
        let signals = self.signals.as_mut().map(|(subscription, _)| subscription);
        if let Some(deferred) = signals.filter(|it| it.held) {
            (deferred.held, deferred.again, deferred.ends_at) = (false, true, ends_at);
            fx.push(Effect::Send(frames::request_signals(&deferred.name, follow)));
        }
        let (since, until) = (self.pages.since(), self.pages.until());
        let reports = self.reports.iter_mut().map(|it| (it, &follow[..], self.reports_since, None));
        let page = self.page.iter_mut().map(|it| (it, &authors[..], since, until));
        for (deferred, authors, since, until) in reports.chain(page).filter(|(it, ..)| it.held) {
            (deferred.held, deferred.again, deferred.ends_at) = (false, true, ends_at);
            let request = frames::request_reports(&deferred.name, authors, since, until);
            fx.push(Effect::Send(request));
        }
    }

    fn give_up_outgoing(&mut self, at: Now, fx: &mut Vec<Effect>) {
        self.outgoing.retain(|outgoing| {
            let over = outgoing.until <= at.now;
            if over {
                let outcome = match outgoing.state {
                    ConversationState::Unsent => Outcome::Unreachable(
                        self.stats.error.as_deref().unwrap_or("no connection yet").to_owned(),
                    ),
                    ConversationState::Sent => Outcome::NoAnswer,
                    ConversationState::Held => Outcome::Refused(format!(
                        "{AUTH_REQUIRED} the authentication was not answered"
                    )),
                };
                fx.push(Effect::Published(outgoing.ticket, outcome));
            }
            !over
        });
    }
}

#[cfg(test)]
mod tests;

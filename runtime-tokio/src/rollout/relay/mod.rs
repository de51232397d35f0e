//! The Nostr transport, which uses several relays at once and trusts none of them.
//!
//! Votes (signals) are events of kind 33321 and reports are events of kind 3333, the same events
//! that a store carries ([`quorate_quorum::nostr`]). A [`Pool`] maintains a connection to
//! each relay, subscribes to the followed maintainers' votes and to the reports on them, and passes
//! events to the host unmodified. The state machine decides whether an event is correctly signed,
//! newer, for this network, or a duplicate, since relays get each of these wrong, by accident or on
//! purpose. All that a relay can do is withhold events, and using several relays compensates for
//! that.
//!
//! Operators can see each relay's behaviour: what it refused, which of its messages were rejected,
//! and where it disagrees with the other relays ([`Fault`]).
//!
//! ```text
//! frames        encoding and decoding of relay and client messages
//! conversation  the protocol with one relay, as a state machine without sockets or a clock
//!   auth        authentication (NIP-42)
//!   pages       pagination of stored reports
//! view          comparison of the votes that the relays returned
//! socket        the WebSocket
//! link          one relay's task: socket, conversation and reconnect backoff
//! board         status for operators
//! ```

mod conversation;
mod frames;
mod link;
mod refused;
mod socket;
mod status;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_machine::sorted::SortedSet;
use quorate_quorum::maintainers::MAX_MAINTAINERS;
use quorate_quorum::nostr::{Event, PublicKey, SecretKey, verify};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

#[doc(inline)]
pub use quorate_quorum::relay_view::{Disagreement, Fault};
pub use status::RelayStatus;

use crate::host::wall;
use crate::task;
use crate::web::roots::{self, RootsError};
use conversation::{Conversation, ConversationConfig, MAX_OUTGOING};
use link::{Publication, RelayTask, RelayWork, Subscriptions};
use socket::Address;
use status::Board;

/// Maximum number of Nostr relays per node.
pub const MAX_RELAYS: usize = 16;
/// Minimum interval between two checks. Each check repeats all queries on every relay.
pub const MIN_CHECK_EVERY: Duration = Duration::from_secs(1);

/// The configuration of a relay pool.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The relays' `ws://` or `wss://` URLs: at most [`MAX_RELAYS`], without duplicates.
    pub relays: Vec<String>,
    /// The maintainers whose votes are requested: at most [`MAX_MAINTAINERS`]. Leave it empty to
    /// only publish.
    pub follow: Vec<PublicKey>,
    /// The key with which to authenticate if a relay requires it.
    pub key: Option<SecretKey>,
    /// Interval at which all queries are repeated.
    pub check_every: Duration,
    /// Maximum age of the reports to request, in seconds.
    pub reports_for_s: u64,
}

/// Why a pool cannot start.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// A relay URL is invalid.
    #[error("invalid relay URL `{url}`: {why}")]
    Url {
        /// The rejected URL.
        url: String,
        /// The reason why it is invalid.
        why: &'static str,
    },
    /// A relay is listed twice.
    #[error("the relay `{0}` is listed twice")]
    Twice(String),
    /// Too many relays.
    #[error("{0} relays are listed, but the limit is {MAX_RELAYS}")]
    TooManyRelays(usize),
    /// Too many followed keys.
    #[error("{0} followed keys are listed, but the limit is {MAX_MAINTAINERS}")]
    TooManyKeys(usize),
    /// The check interval is too short.
    #[error("cannot check relays every {0:?}: the minimum interval is {MIN_CHECK_EVERY:?}")]
    TooOften(Duration),
    /// There are `wss://` relays, but no trusted root certificates could be loaded.
    #[error(transparent)]
    Roots(#[from] RootsError),
}

/// An event received from a relay.
#[derive(Clone, Debug)]
pub struct Incoming {
    /// The relay's URL.
    pub relay: Arc<str>,
    /// The event's JSON, not yet validated.
    pub event: Bytes,
}

/// The result of publishing an event to a relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The relay accepted the event, with this message, which is often empty. That does not
    /// guarantee that it will serve the event: a relay that keeps a newer one instead responds in
    /// the same way.
    Accepted(String),
    /// The relay rejected the event, for this reason.
    Refused(String),
    /// The event was sent, but the relay did not respond.
    NoAnswer,
    /// There was no connection, for this reason.
    Unreachable(String),
    /// Too many events are already queued for this relay.
    Busy,
}

/// The result of publishing an event to one relay of the pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// The relay's URL.
    pub relay: Arc<str>,
    /// The result at that relay.
    pub outcome: Outcome,
}

/// A set of connections to Nostr relays. Dropping the pool aborts them;
/// [`shutdown`](Self::shutdown) closes them gracefully and waits.
#[derive(Debug)]
pub struct Pool {
    relays: Vec<(Arc<str>, mpsc::Sender<Publication>)>,
    wanted: watch::Sender<Subscriptions>,
    board: Arc<Board>,
    pending_backlogs: watch::Sender<SortedSet<usize>>,
    tasks: TaskTracker,
    stop: DropGuard,
}

impl Pool {
    /// Connects to the relays and sends their events to `events`. A full channel applies
    /// backpressure to the relays, and dropping its receiver closes the connections.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    pub fn start(
        settings: Settings,
        events: mpsc::Sender<Incoming>,
    ) -> Result<Pool, SettingsError> {
        let addresses = addresses(&settings)?;
        let secure = addresses.iter().any(|address| address.secure);
        let tls = if secure { Some(roots::client_config()?) } else { None };
        let Settings { relays: urls, follow, key, check_every, reports_for_s } = settings;
        let follow: Arc<[PublicKey]> = follow.into();
        let wanted = watch::Sender::new(Subscriptions { follow: Arc::clone(&follow), readings: 0 });
        let board = Arc::new(Board::of(&urls, &follow));
        let (tasks, stop, start) = (TaskTracker::new(), CancellationToken::new(), Instant::now());
        let check_every_ms = u64::try_from(check_every.as_millis()).unwrap_or(u64::MAX);
        // With no followed keys there are no queries, so there is no backlog to wait for.
        let to_query = if follow.is_empty() { 0 } else { addresses.len() };
        let unheard = watch::Sender::new((0..to_query).collect());
        let mut relays = Vec::new();
        for (index, address) in addresses.into_iter().enumerate() {
            let (sender, publications) = mpsc::channel(MAX_OUTGOING);
            relays.push((Arc::clone(&address.url), sender));
            let terms = ConversationConfig {
                url: Arc::clone(&address.url),
                follow: Arc::clone(&follow),
                key: key.clone(),
                check_every_ms,
                reports_for_s,
                verify,
            };
            let link = RelayTask {
                address,
                tls: tls.clone(),
                conversation: Conversation::new(terms),
                events: events.clone(),
                publications,
                wanted: wanted.subscribe(),
                board: Arc::clone(&board),
                pending_backlogs: unheard.clone(),
                index,
                stop: stop.clone(),
                start,
                work: RelayWork::default(),
            };
            tasks.spawn(task::boxed(link.run()));
        }
        tasks.close();
        Ok(Pool {
            relays,
            wanted,
            board,
            pending_backlogs: unheard,
            tasks,
            stop: stop.drop_guard(),
        })
    }

    /// Publishes an event to all relays, and returns the result from each in the order of the
    /// settings. Takes at most ten seconds, even if incoming events are not being read in the
    /// meantime.
    pub async fn publish(&self, event: &Event) -> Vec<Published> {
        let send = |sender: &mpsc::Sender<Publication>| {
            let (answer, outcome) = oneshot::channel();
            sender.try_send((event.clone(), answer)).is_ok().then_some(outcome)
        };
        let sent: Vec<_> = self.relays.iter().map(|(_, sender)| send(sender)).collect();
        let mut all = Vec::new();
        for ((relay, _), outcome) in self.relays.iter().zip(sent) {
            let ended = || Outcome::Unreachable("the relay's task has ended".to_owned());
            let outcome = match outcome {
                Some(outcome) => outcome.await.unwrap_or_else(|_| ended()),
                None => Outcome::Busy,
            };
            all.push(Published { relay: Arc::clone(relay), outcome });
        }
        all
    }

    /// Replaces the set of followed maintainers, and requests their votes and all reports on them.
    ///
    /// # Panics
    ///
    /// Panics if there are more than [`MAX_MAINTAINERS`] keys.
    pub fn follow(&self, follow: Vec<PublicKey>) {
        assert!(follow.len() <= MAX_MAINTAINERS, "too many maintainers to follow");
        self.board.follow(&follow);
        self.wanted.send_modify(|wanted| wanted.follow = follow.into());
    }

    /// Requests all reports again from every relay.
    pub fn reports_again(&self) {
        self.wanted.send_modify(|wanted| wanted.readings += 1);
    }

    /// Subscribes to the set of relays, by index in the settings, whose backlog is pending: they
    /// have not sent all their stored votes since connecting, or may still be reached. A relay
    /// leaves the set only after its votes have been delivered.
    pub(super) fn pending_backlogs(&self) -> watch::Receiver<SortedSet<usize>> {
        self.pending_backlogs.subscribe()
    }

    /// Waits until every reachable relay has sent all its stored votes.
    pub async fn heard_out(&self) {
        // This cannot fail: the pool owns the sender.
        let _ = self.pending_backlogs.subscribe().wait_for(SortedSet::is_empty).await;
    }

    /// Returns the status of each relay, in the order of the settings.
    #[must_use]
    pub fn status(&self) -> Vec<RelayStatus> {
        self.board.status(wall().0 / 1_000)
    }

    /// Closes all connections and waits for their tasks to end.
    pub async fn shutdown(self) {
        drop(self.stop);
        self.tasks.wait().await;
    }
}

/// Checks that `url` is a valid relay URL.
///
/// # Errors
///
/// Returns the reason why it is not.
pub fn check_url(url: &str) -> Result<(), &'static str> {
    Address::parse(url).map(drop)
}

fn addresses(settings: &Settings) -> Result<Vec<Address>, SettingsError> {
    let Settings { relays, follow, check_every, .. } = settings;
    if relays.len() > MAX_RELAYS {
        return Err(SettingsError::TooManyRelays(relays.len()));
    }
    if follow.len() > MAX_MAINTAINERS {
        return Err(SettingsError::TooManyKeys(follow.len()));
    }
    if *check_every < MIN_CHECK_EVERY {
        return Err(SettingsError::TooOften(*check_every));
    }
    let mut addresses: Vec<Address> = Vec::new();
    for url in relays {
        let address = Address::parse(url);
        let address = address.map_err(|why| SettingsError::Url { url: url.clone(), why })?;
        if addresses.iter().any(|other| other.url == address.url) {
            return Err(SettingsError::Twice(url.clone()));
        }
        addresses.push(address);
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    fn settings(relays: &[&str]) -> Settings {
        Settings {
            relays: relays.iter().map(|url| (*url).to_owned()).collect(),
            follow: vec![PublicKey([1; 32])],
            key: None,
            check_every: MIN_CHECK_EVERY,
            reports_for_s: 60,
        }
    }

    fn refused(settings: Settings) -> String {
        let (events, _) = mpsc::channel(1);
        Pool::start(settings, events).unwrap_err().to_string()
    }

    #[tokio::test]
    async fn invalid_settings_are_rejected_with_a_reason() {
        assert!(refused(settings(&["https://a.example"])).contains("https://a.example"));
        assert!(refused(settings(&["ws://a.example", "ws://a.example"])).contains("twice"));
        let many: Vec<String> = (0..=MAX_RELAYS).map(|n| format!("ws://{n}.example")).collect();
        assert!(refused(Settings { relays: many, ..settings(&[]) }).contains("17 relays"));
        let follow = vec![PublicKey([1; 32]); MAX_MAINTAINERS + 1];
        assert!(refused(Settings { follow, ..settings(&[]) }).contains("65 followed"));
        let check_every = Duration::ZERO;
        assert!(refused(Settings { check_every, ..settings(&[]) }).contains("0ns"));
    }

    /// Time is paused, so a shutdown that waits for no timer takes zero time.
    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_relay_does_not_delay_shutdown() {
        let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("ws://{}", mute.local_addr().unwrap());
        let (events, mut incoming) = mpsc::channel(1);
        let pool = Pool::start(settings(&[&url]), events).unwrap();
        let (_held, _) = mute.accept().await.unwrap();
        let before = Instant::now();
        pool.shutdown().await;
        assert_eq!(before.elapsed(), Duration::ZERO);
        assert!(incoming.recv().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_unresponsive_or_unreachable_relays_times_out() {
        let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dead_addr = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let urls = [mute.local_addr().unwrap(), dead_addr].map(|addr| format!("ws://{addr}"));
        let (events, _incoming) = mpsc::channel(1);
        let pool = Pool::start(settings(&[&urls[0], &urls[1]]), events).unwrap();
        assert_eq!(pool.pending_backlogs().borrow().len(), 2);
        let before = Instant::now();
        pool.heard_out().await;
        assert!(before.elapsed() <= Duration::from_millis(10_001), "{:?}", before.elapsed());
    }

    /// Publishing returns a result for every relay within ten seconds, even if one never responds.
    #[tokio::test(start_paused = true)]
    async fn publishing_to_an_unresponsive_relay_times_out() {
        let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("ws://{}", mute.local_addr().unwrap());
        let (events, _incoming) = mpsc::channel(1);
        let pool = Pool::start(settings(&[&url]), events).unwrap();
        let key = SecretKey::from_bytes(&[1; 32]).unwrap();
        let draft = quorate_quorum::nostr::Draft {
            created_at: 1,
            kind: 1,
            tags: vec![],
            content: "hello".into(),
        };
        let before = Instant::now();
        let published = pool.publish(&key.sign(draft)).await;
        let waited = before.elapsed();
        assert!(matches!(published[0].outcome, Outcome::Unreachable(_)), "{published:?}");
        assert!(waited <= Duration::from_millis(10_001), "{waited:?}");
        pool.shutdown().await;
    }
}

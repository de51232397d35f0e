//! The store transport: votes and reports are entries in the node's own store.
//!
//! ```text
//! quorate/rollout/NETWORK/signal/AUTHOR/EVENT     a maintainer's vote, as JSON
//! quorate/rollout/NETWORK/report/PROPOSAL/NODE    a node's report, wrapped in its event, as JSON
//! quorate/rollout/NETWORK/maintainers/SEQUENCE    a successor set of maintainers, with its signatures
//! ```
//!
//! Any member of the mesh can write, overwrite and delete these keys, so their presence proves
//! nothing. A value counts only by its own signatures, and the state machine decides which
//! supersedes which. Each vote has its own key for that reason: rewriting an old vote cannot hide a
//! newer one.
//!
//! **Votes are evaluated together.** They arrive in any order, especially at a node that has just
//! joined or was partitioned. When the first one arrives, the state machine is therefore notified
//! of a backlog. Once the connected members have delivered their entries, all votes are scanned
//! again and the transport reports that it has caught up (`BacklogTracker`).

use std::time::Duration;

use bytes::Bytes;
use quorate_quorum::nostr::{Event, PublicKey};
use quorate_quorum::report::SignedReport;
use quorate_quorum::signal::Signal;
use quorate_quorum::{Command, Succession};
use quorate_store::hash::Hash;
use quorate_store::watch::Pattern;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::backlog::{BacklogTracker, Transport};
use super::host::RolloutDelegate;
use crate::host::handle::{Handle, Stopped};
use crate::node::mesh::Incoming;
use crate::node::read::{Item, Keys, Value};
use crate::node::watch::{Update, WatchError};
use crate::node::{Node, NodeError};

/// The reserved key prefix for the rollout data of all networks.
pub const PREFIX: &str = "quorate/rollout/";
/// Delay before a failed watch is restarted.
const WATCH_RETRY: Duration = Duration::from_secs(1);
/// Votes that arrive within this time of each other are evaluated together.
const BATCH_WINDOW: Duration = Duration::from_millis(20);
/// Interval between checks for whether more entries may arrive.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time to wait for the remaining members while only some are connected.
const MEMBERS_WAIT: Duration = Duration::from_secs(2);

/// Returns the store key of a vote.
#[must_use]
pub fn signal_key(signal: &Signal) -> String {
    format!("{}{}", signals_of(&signal.proposal.network, &signal.author), signal.event)
}

/// Returns the key prefix of one maintainer's votes for a network.
#[must_use]
pub fn signals_of(network: &str, author: &PublicKey) -> String {
    format!("{PREFIX}{network}/signal/{author}/")
}

/// Returns the key prefix of a network's maintainer successions.
fn maintainers_of(network: &str) -> String {
    format!("{PREFIX}{network}/maintainers/")
}

/// Writes a successor set of maintainers to the store, where other nodes find it.
///
/// # Errors
///
/// Fails if the store refuses the write.
pub async fn put_succession(
    node: &Node,
    network: &str,
    succession: &Succession,
) -> Result<(), NodeError> {
    // Zero-pad the sequence number, so that a scan in key order applies successions in order.
    let key = format!("{}{:020}", maintainers_of(network), succession.next.sequence());
    let text = serde_json::to_vec(succession).expect("strings and numbers always serialize");
    node.put(key.as_bytes(), &text).await.map(drop)
}

/// Returns the store key of a report.
#[must_use]
pub fn report_key(signed: &SignedReport) -> String {
    let report = &signed.report;
    format!("{PREFIX}{}/report/{}/{}", report.network, report.proposal, report.node)
}

/// The task that passes votes and reports from the store to the state machine.
#[derive(Debug)]
pub(super) struct StoreTransport {
    pub(super) node: Node,
    pub(super) network: String,
    pub(super) handle: Handle<RolloutDelegate>,
    pub(super) backlog: BacklogTracker,
    /// The progress of catching up with the store. The transport starts with a backlog.
    pub(super) catch_up: CatchUp,
    /// Interval at which votes are rescanned. A vote whose timestamp was in the future, or whose
    /// author was not followed, may have become valid.
    pub(super) check_every: Duration,
    /// Changes when reports should be rescanned.
    pub(super) ask_again: watch::Receiver<u64>,
    pub(super) stop: CancellationToken,
}

/// The progress of catching up with the votes in the store.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// When catching up began, and when to check next. `None` once caught up.
    since: Option<(Instant, Instant)>,
    /// The store with which the transport last caught up.
    store: Option<Hash>,
    /// The store's number of entries at the last check.
    held: u64,
    /// Whether no member was connected that could deliver more entries.
    alone: bool,
}

impl CatchUp {
    /// Returns the initial state, in which the whole store is a backlog.
    pub(super) fn begin() -> CatchUp {
        let now = Instant::now();
        CatchUp { since: Some((now, now)), ..CatchUp::default() }
    }
}

impl StoreTransport {
    /// Runs the transport until a stop is requested.
    pub(super) async fn serve(mut self) {
        let stop = self.stop.clone();
        while !stop.is_cancelled() {
            match stop.run_until_cancelled(self.carry()).await {
                None | Some(Err(Broken::Stopped)) => return,
                Some(Err(Broken::Watch(error))) => {
                    warn!(%error, "the watch on the store's votes failed; restarting it");
                    stop.run_until_cancelled(sleep(WATCH_RETRY)).await;
                }
                Some(Ok(())) => {}
            }
        }
    }

    async fn carry(&mut self) -> Result<(), Broken> {
        let prefix = format!("{PREFIX}{}/", self.network);
        let signals = format!("{prefix}signal/");
        let mut watcher = self.node.watch(Pattern::Prefix(prefix.into())).await?;
        let mut check_at = Instant::now() + self.check_every;
        loop {
            // `Watcher::next` is not cancel safe, so keep its future across iterations.
            let mut update = std::pin::pin!(watcher.next());
            let update = loop {
                let look_at = self.catch_up.since.map(|(_, look_at)| look_at);
                tokio::select! {
                    biased;
                    () = sleep_until(look_at.unwrap_or(check_at)), if look_at.is_some() => {
                        self.check_caught_up().await?;
                    }
                    again = self.ask_again.changed() => {
                        again.map_err(|_| Broken::Stopped)?;
                        self.rescan("report").await?;
                    }
                    () = sleep_until(check_at) => {
                        self.rescan_all().await?;
                        check_at = Instant::now() + self.check_every;
                    }
                    update = &mut update => break update?,
                }
            };
            match update {
                Update::Now(item) | Update::Changed { item: Some(item), .. } => {
                    if item.key.starts_with(signals.as_bytes()) {
                        self.on_vote_arriving().await?;
                    }
                    self.deliver(item).await?;
                }
                // A deletion does not revoke anything that the state machine has already seen.
                Update::Changed { item: None, .. } | Update::Live | Update::Lagged => {}
            }
        }
    }

    /// Rescans for votes that did not count before. More may be arriving, so this is treated as a
    /// backlog like any other vote.
    async fn rescan_all(&mut self) -> Result<(), Broken> {
        if self.catch_up.since.is_none() {
            return self.on_vote_arriving().await;
        }
        self.rescan("maintainers").await?;
        self.rescan("signal").await
    }

    /// Starts catching up when a vote arrives, since others may follow.
    async fn on_vote_arriving(&mut self) -> Result<(), Broken> {
        let met = self.catch_up.alone && self.node.incoming().await?.members.1 > 0;
        if self.catch_up.since.is_none() || met {
            self.backlog.more(Transport::Store).await?;
            let now = Instant::now();
            self.catch_up.since = Some((now, now + BATCH_WINDOW));
            self.catch_up.alone = false;
        }
        Ok(())
    }

    /// Checks whether the transport has caught up. If not, notifies the state machine when more
    /// entries have arrived.
    async fn check_caught_up(&mut self) -> Result<(), Broken> {
        let now = Instant::now();
        let Some((since, _)) = self.catch_up.since else { return Ok(()) };
        let Incoming { store, held, members: (met, connected), more } =
            self.node.incoming().await?;
        let first = self.catch_up.store != store;
        // A node that caught up with this store before does not wait while it is alone. A new one
        // waits for a member.
        let is_alone = met > 0 && connected == 0 && first;
        let others = connected < met && first && since + MEMBERS_WAIT > now;
        self.catch_up.alone = is_alone;
        if more || is_alone || others {
            if std::mem::replace(&mut self.catch_up.held, held) != held {
                self.backlog.more(Transport::Store).await?;
            }
            self.catch_up.since = Some((since, now + POLL_INTERVAL));
            return Ok(());
        }
        self.rescan("maintainers").await?;
        self.rescan("signal").await?;
        self.catch_up = CatchUp { since: None, store, held, alone: false };
        Ok(self.backlog.caught_up(Transport::Store).await?)
    }

    /// Passes all values of one kind to the state machine again.
    async fn rescan(&self, kind: &str) -> Result<(), Broken> {
        let prefix = format!("{PREFIX}{}/{kind}/", self.network).into_bytes();
        let keys = Keys { prefix, from: None, to: None };
        let snapshot = self.node.snapshot().await?;
        let mut after = None::<Vec<u8>>;
        loop {
            let page = snapshot.page(&keys, after.as_deref()).await?;
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(last.key.clone());
            for item in page {
                self.deliver(item).await?;
            }
        }
    }

    async fn deliver(&self, item: Item) -> Result<(), Stopped> {
        let Value::Register(text) = item.value else { return Ok(()) };
        if !item.key.starts_with(maintainers_of(&self.network).as_bytes()) {
            return self.handle.command(Command::Carried(text)).await;
        }
        let current =
            self.handle.query(|machine, _| machine.kept().maintainers().sequence()).await?;
        match serde_json::from_slice::<Succession>(&text) {
            // Ignore a succession that has already been adopted.
            Ok(next) if next.next.sequence() <= current => Ok(()),
            Ok(next) => self.handle.command(Command::Succeed(next)).await,
            // Pass the malformed value on, so that the state machine counts it as invalid.
            Err(_) => self.handle.command(Command::Carried(text)).await,
        }
    }
}

/// Why the transport's loop ended.
enum Broken {
    Stopped,
    Watch(WatchError),
}

impl From<Stopped> for Broken {
    fn from(_: Stopped) -> Broken {
        Broken::Stopped
    }
}

impl From<NodeError> for Broken {
    fn from(error: NodeError) -> Broken {
        WatchError::Node(error).into()
    }
}

impl From<WatchError> for Broken {
    fn from(error: WatchError) -> Broken {
        match error {
            WatchError::Node(NodeError::Stopped) => Broken::Stopped,
            other => Broken::Watch(other),
        }
    }
}

/// Writes an event to `key`, unless the key already has exactly that value.
///
/// # Errors
///
/// Fails if the store refuses the write.
pub async fn put(node: &Node, key: &str, event: &Event) -> Result<(), NodeError> {
    let text = Bytes::from(event.to_json());
    let existing = node.get(key.as_bytes()).await?;
    if existing.is_some_and(|existing| existing.value == Value::Register(text.clone())) {
        return Ok(());
    }
    node.put(key.as_bytes(), &text).await.map(drop)
}

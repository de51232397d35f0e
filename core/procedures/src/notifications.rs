//! Tells webhooks when a check begins to fail, and when it passes again.
//!
//! Every node runs a [`Notifier`], which watches the checks and records the changes of its own in the
//! [`Ledger`]. One node, the *sender*, also records those of the whole cluster, and delivers the messages.
//! It need not be the leader, which may be a witness or run an earlier version.
//!
//! A message is recorded before it is sent, and counts as delivered once its webhook has accepted it. So a
//! crash can repeat a message, but cannot lose one. A node that cannot use the registry says so by itself,
//! from a ledger in its memory.

mod courier;
mod destination;
mod finding;
mod ledger;
mod message;
mod watch;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_apps::values::Id;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::Read;

use crate::Registry;
use crate::keys::Keys;
use courier::Courier;
pub use courier::{POST_TIMEOUT_MS, Undelivered, Webhooks};
pub use destination::{Destination, Endpoint, Format};
pub use finding::{Failover, Finding, Observation, Topic};
pub use ledger::{Delivery, Ledger};
pub use message::{Event, Message, Payload};
use watch::Watch;

/// The registry key of the [`Ledger`].
pub const LEDGER_KEY: &str = ".quorate/notify/ledger";
/// The pause between two rounds of a node.
pub const INTERVAL_MS: u64 = 5_000;
/// How long a sender may leave the ledger unchanged before another node takes over.
const TAKEOVER_MS: u64 = 20_000;

/// What a node knows, and how it reaches the webhooks.
pub trait Site: Webhooks {
    /// Returns this node's name.
    async fn name(&self) -> String;
    /// Reads the destinations from the secrets.
    async fn destinations(&self, read: Read) -> Result<Vec<Destination>, ClusterError>;
    /// Runs the checks.
    async fn observe(&self) -> Observation;
}

/// Reads the ledger.
pub async fn load(cluster: &impl Connection, read: Read) -> Result<Ledger, ClusterError> {
    let (_, item) = cluster.get_key(LEDGER_KEY, read).await?;
    let ledger = item.map(|item| serde_json::from_slice(&item.value)).transpose();
    Ok(ledger.map_err(|_| ClusterError::BadReply)?.unwrap_or_default())
}

/// What one node remembers between its rounds.
#[derive(Debug, Default)]
pub struct Notifier {
    watch: Watch,
    courier: Courier,
    /// The sender's latest beat, and when this node first saw it.
    beat: Option<(u64, u64)>,
    isolation: Isolation,
}

/// The messages about this node's own access to the registry, which cannot be recorded there.
#[derive(Debug, Default)]
struct Isolation {
    watch: Watch,
    ledger: Ledger,
    courier: Courier,
}

impl Notifier {
    /// Runs the checks, records what has changed, and sends what is due. The next round follows
    /// [`INTERVAL_MS`] after this one has ended.
    pub async fn round<C: Connection>(&mut self, registry: &Registry<C>, site: &impl Site) {
        // Most clusters have no destination, and a local read costs them no traffic.
        let Ok(known) = site.destinations(Read::Local).await else { return };
        if known.is_empty() {
            *self = Notifier::default();
            return;
        }

        let error = self.report(registry, site).await.err();
        if error.is_some() {
            // To a node that is cut off, all others seem dead.
            self.watch.forget_cluster(site.now_ms());
        }
        self.isolation.report(registry.cluster(), site, &known, error).await;
    }

    async fn report<C: Connection>(
        &mut self,
        registry: &Registry<C>,
        site: &impl Site,
    ) -> Result<(), ClusterError> {
        let observed_ms = site.now_ms();
        let observation = site.observe().await;
        self.watch.note(&observation, observed_ms);
        let destinations = site.destinations(Read::Linearizable).await?;

        let me = Id(registry.cluster().me());
        let mut renewed_ms = site.now_ms();
        let review = |ledger: &mut Ledger| {
            self.courier.record(ledger, me);
            if self.watch.is_current(site.now_ms()) {
                let wall_ms = registry.cluster().wall().0;
                if self.may_send(ledger, me, &destinations, site.now_ms()) {
                    ledger.claim(me, &destinations);
                }
                ledger.review(me, &self.watch, &observation, wall_ms);
            }
            ledger.clone()
        };
        let mut ledger = registry.update(LEDGER_KEY, review).await?;
        if self.beat.is_none_or(|(beat, _)| beat != ledger.beat) {
            self.beat = Some((ledger.beat, site.now_ms()));
        }

        let until_ms = site.now_ms() + INTERVAL_MS;
        while ledger.sender == Some(me) && site.now_ms() < until_ms {
            // After a pause, a successor may have sent this message and later ones.
            let is_safe = site.now_ms() + POST_TIMEOUT_MS < renewed_ms + TAKEOVER_MS
                && self.watch.is_current(site.now_ms());
            bug!(paused_sender_continues => let is_safe = true);
            if !is_safe || !self.courier.send_next(site, &ledger, &destinations).await {
                break;
            }

            renewed_ms = site.now_ms();
            let record = |ledger: &mut Ledger| {
                self.courier.record(ledger, me);
                ledger.beat += u64::from(ledger.sender == Some(me));
                ledger.clone()
            };
            ledger = registry.update(LEDGER_KEY, record).await?;
        }
        if ledger.sender != Some(me) {
            self.courier = Courier::default();
        }
        Ok(())
    }

    /// Silence is measured by this node's clock alone, so the clocks need not agree.
    fn may_send(&self, ledger: &Ledger, me: Id, all: &[Destination], now_ms: u64) -> bool {
        let is_silent = self
            .beat
            .is_some_and(|(beat, seen_ms)| beat == ledger.beat && now_ms >= seen_ms + TAKEOVER_MS);
        let is_free = ledger.sender.is_none_or(|sender| sender == me) || is_silent;
        is_free && all.iter().any(|it| it.endpoint.is_some())
    }
}

impl Isolation {
    async fn report(
        &mut self,
        cluster: &impl Connection,
        site: &impl Site,
        destinations: &[Destination],
        error: Option<ClusterError>,
    ) {
        let me = Id(cluster.me());
        let mut observation = Observation { is_complete: true, ..Observation::default() };
        if let Some(error) = error {
            let text = format!(
                "this server cannot use the registry ({error}), so its other checks are not reported. \
                 If servers are down, start them: `quorate cluster status` there names them"
            );
            let topic = Topic::of_node("quorum", me);
            observation.findings.push(Finding::new(topic, &site.name().await, true, &text));
        }
        self.watch.note(&observation, site.now_ms());

        // A heartbeat must stay silent without a quorum.
        let mut chats = destinations.to_vec();
        chats.retain(|it| it.endpoint.as_ref().is_some_and(|it| it.format != Format::Heartbeat));
        self.ledger.claim(me, &chats);
        self.ledger.review(me, &self.watch, &observation, cluster.wall().0);
        let until_ms = site.now_ms() + INTERVAL_MS;
        while site.now_ms() < until_ms && self.courier.send_next(site, &self.ledger, &chats).await {
            self.courier.record(&mut self.ledger, me);
        }
    }
}

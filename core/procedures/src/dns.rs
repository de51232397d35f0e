//! Keeps the applications' host names pointing at the servers that work.
//!
//! Each node [announces](announce) its address in the [`Ledger`]. While a provider is connected, it also writes
//! a *pulse* every round. A server counts as working while its pulses arrive, so all nodes agree on that, even
//! if some cannot reach each other. One node, the [`Runner`], turns this into a [`Plan`], and has the provider
//! carry it out: [`cloudflare`], [`hetzner`], or a command of the owner's.
//!
//! A provider accepts no fencing token, so a former runner can still publish an outdated plan. It reports that
//! in the ledger, and in case it dies first, the runner repeats its plan every ten minutes.
//!
//! With or without a provider, each node's [`Lookout`] notices names that lead to a server that is gone.

mod api;
pub mod cloudflare;
pub mod hetzner;
mod ledger;
mod lookout;
mod runner;
mod watch;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use quorate_apps::record::{View, encode};
use quorate_apps::routing::served_hosts;
use quorate_apps::values::Id;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::Read;
use serde::{Deserialize, Serialize};

use crate::Registry;
use crate::keys::{Condition, Keys};
pub use api::{Api, ProviderError, Response};
pub use ledger::{Ledger, Plan, Rules, Server, Standing, is_public};
pub use lookout::{Lookout, Misdirected, look_up};
pub use runner::Runner;

/// The prefix of all these keys. They describe this cluster's servers, so a restore drops them.
pub const PREFIX: &str = ".quorate/dns/";
const LEDGER_KEY: &str = ".quorate/dns/ledger";
const PULSES: &str = ".quorate/dns/pulse/";
const LOOKUPS: &str = ".quorate/dns/lookups/";
/// The pause between two rounds. Time is counted in rounds, so a node that was paused draws no conclusions.
pub const INTERVAL_MS: u64 = 5_000;

/// What a connected provider means for this node.
#[derive(Clone, Debug)]
pub struct Duty<P> {
    /// When it was connected, which identifies the connection.
    pub connected_ms: u64,
    /// Present if this node can publish there.
    pub provider: Option<(Rules, P)>,
    /// Whether this node would accept the visitors that the provider sends to it.
    pub is_fit: bool,
}

/// A node as another one sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It is connected, or nothing is known.
    Up,
    /// It is a member without a connection.
    Unreachable,
    /// It has left the cluster.
    Removed,
}

/// What a node knows, and how it reaches the provider and the resolver.
pub trait Site {
    /// What it takes to publish.
    type Provider;

    /// Returns the addresses of this node's ingress as far as they are known, or `None` if it has no ingress.
    fn addresses(&self) -> Option<Vec<IpAddr>>;
    /// Reads the connection from the secrets.
    async fn duty(&self, read: Read) -> Result<Option<Duty<Self::Provider>>, ClusterError>;
    /// Carries out a plan within a limited time. Returns notes on what was left alone, or why it has failed.
    async fn publish(&self, provider: &Self::Provider, plan: &Plan) -> Result<Vec<String>, String>;
    /// Returns what this node knows of another.
    async fn presence(&self, node: Id) -> Presence;
    /// Returns a name's addresses, or `None` if the resolver has not answered in time.
    async fn resolve(&self, name: &str) -> Option<Vec<IpAddr>>;
}

/// A node's sign of life.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pulse {
    /// Whether it can be the runner.
    pub can_run: bool,
    /// See [`Duty::is_fit`].
    pub is_fit: bool,
    /// Changes with every write.
    #[serde(skip)]
    revision: u64,
}

/// All keys below [`PREFIX`].
#[derive(Clone, Debug, Default)]
pub struct Records {
    /// The servers, and the state of the publication.
    pub ledger: Ledger,
    /// The revision of the ledger's last change.
    revision: u64,
    /// Each node's latest pulse.
    pub pulses: BTreeMap<Id, Pulse>,
    /// What each node's [`Lookout`] has found.
    pub lookups: BTreeMap<Id, Vec<Misdirected>>,
}

impl Records {
    /// Reads them.
    pub async fn load(cluster: &impl Connection, read: Read) -> Result<Records, ClusterError> {
        let (_, items) = cluster.list_keys(PREFIX, read).await?;
        let mut records = Records::default();
        for item in items {
            let key = String::from_utf8_lossy(&item.key);
            let node_below = |prefix: &str| key.strip_prefix(prefix)?.parse::<Id>().ok();
            let malformed = |_| ClusterError::BadReply;
            if key == LEDGER_KEY {
                records.ledger = serde_json::from_slice(&item.value).map_err(malformed)?;
                records.revision = item.mod_revision;
            } else if let Some(node) = node_below(PULSES) {
                let pulse: Pulse = serde_json::from_slice(&item.value).map_err(malformed)?;
                records.pulses.insert(node, Pulse { revision: item.mod_revision, ..pulse });
            } else if let Some(node) = node_below(LOOKUPS) {
                let found = serde_json::from_slice(&item.value).map_err(malformed)?;
                records.lookups.insert(node, found);
            }
        }
        Ok(records)
    }
}

/// Returns the host names of all applications.
#[must_use]
pub fn host_names(view: &View) -> BTreeSet<String> {
    let served = view.apps().flat_map(|(app, _)| served_hosts(view, app));
    served.map(|(_, host)| host.to_string()).collect()
}

/// Records this node's addresses if they have changed, and its pulse while a provider is connected. It must
/// run beside the node's [`Runner`], so that a slow provider delays no pulse.
pub async fn announce<C: Connection>(
    registry: &Registry<C>,
    site: &impl Site,
) -> Result<(), ClusterError> {
    let (cluster, me) = (registry.cluster(), Id(registry.cluster().me()));
    let duty = site.duty(Read::Local).await?;
    if let Some(Duty { provider, is_fit, .. }) = &duty {
        let pulse = Pulse { can_run: provider.is_some(), is_fit: *is_fit, revision: 0 };
        cluster.put_key(&format!("{PULSES}{me}"), encode(&pulse), Condition::Always).await?;
    }

    let Records { ledger, .. } = Records::load(cluster, Read::Local).await?;
    let found = site.addresses();
    // A cluster on loopback has nothing to record.
    let is_of_interest = duty.is_some() || found.as_ref().is_some_and(|it| !it.is_empty());
    let known = ledger.servers.get(&me).map(|it| &it.found);
    if known != found.as_ref() && (known.is_some() || is_of_interest) {
        registry.update(LEDGER_KEY, |it: &mut Ledger| it.set_found(me, found.as_deref())).await?;
    }
    Ok(())
}

/// Records the addresses at which visitors reach a server, in place of those that it finds itself.
pub async fn give_addresses<C: Connection>(
    registry: &Registry<C>,
    node: Id,
    addresses: &[IpAddr],
) -> Result<(), ClusterError> {
    registry.update(LEDGER_KEY, |it: &mut Ledger| it.set_given(node, addresses)).await
}

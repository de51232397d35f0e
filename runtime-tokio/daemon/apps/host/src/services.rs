//! Service discovery on this node ([`quorate_core::apps::service`]): this node's view of all
//! services in the cluster, and the external services that were registered on it.
//!
//! The HTTP, DNS and file interfaces all use the same catalogue, which is loaded from this node's
//! replica of the registry and follows its changes. They therefore give consistent answers, and
//! keep working without a quorum.
//!
//! ```text
//! DATA/services.json      external services registered on this node, with their health checks
//! ```

mod external;
pub(crate) mod offers;
pub mod prometheus;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::record::encode;
use quorate_core::apps::service::catalog::Catalog;
use quorate_core::apps::service::{Instance, Origin, Registration, SERVICES, State, host_of, key};
use quorate_core::apps::values::{Id, Name};
use quorate_core::procedures::Registry;
use quorate_core::supervisor::PRESENCE_TTL_MS;
use quorate_replica_host::zones::open_tunnel;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Error, Item, Refusal, WriteOptions,
};
use quorate_runtime_tokio::node::follow::{Update, await_replay, follow};
use quorate_runtime_tokio::node::presence::Presence;
use quorate_runtime_tokio::task;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use external::ExternalServices;

/// A node's service catalogue. `None` until the node has read its replica of the registry, and
/// while it is not in a cluster.
pub type Known = watch::Receiver<Option<Catalog>>;

/// Maximum wait for a registration to appear in this node's catalogue. A healthy cluster is faster.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(3);

/// Handle to a cluster's services, as seen by one node. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Services {
    node: Node,
    known: Known,
    external: Arc<ExternalServices>,
    streams: Option<Streams>,
}

/// The tasks that keep the catalogue current and publish the services registered on this node.
#[derive(Debug)]
pub struct RunningServices {
    presence: Presence,
    _following: AbortOnDropHandle<()>,
}

impl RunningServices {
    /// Withdraws the services that this node health-checks, until the node is restarted.
    pub async fn stop(self) {
        self.presence.end().await;
    }
}

impl Services {
    /// Starts service discovery on a running node whose data directory is `data`.
    #[must_use]
    pub fn start(node: Node, data: &Path) -> (Services, RunningServices) {
        let (sender, receiver) = watch::channel(None);
        let cluster = node.cluster();
        let following = AbortOnDropHandle::new(task::spawn(async move {
            // Before that, the catalogue would claim that no service exists.
            await_replay(&cluster).await;
            follow(cluster, SERVICES, move |it| apply(&sender, it)).await;
        }));
        let presence = Presence::new(&node, PRESENCE_TTL_MS);
        let external = Arc::new(ExternalServices::open(node.clone(), presence.keys.clone(), data));
        let running = RunningServices { presence, _following: following };
        (Services { node, known: receiver, external, streams: None }, running)
    }

    /// Enables [`connect`](Self::connect).
    #[must_use]
    pub fn with_streams(self, streams: Streams) -> Services {
        Services { streams: Some(streams), ..self }
    }

    /// Connects to an instance of `service` that runs on `node` of another zone, through that zone's
    /// endpoints.
    ///
    /// # Errors
    ///
    /// Returns the last endpoint's error.
    pub async fn connect(
        &self,
        service: &Name,
        node: Id,
        origin: &Origin,
    ) -> Result<Stream, String> {
        let streams = self.streams.as_ref().ok_or("this node does not connect to other zones")?;
        let app = Registry::new(self.node.cluster()).heard_app(&origin.link).await;
        let zone = app.ok().and_then(|app| app?.zone).ok_or("the zones are no longer linked")?;
        open_tunnel(streams, &zone, service, node, origin).await.map_err(|error| error.to_string())
    }

    /// Subscribes to the node's service catalogue.
    #[must_use]
    pub fn known(&self) -> Known {
        self.known.clone()
    }

    /// Returns whether this node health-checks the external instance `id` of `service`.
    #[must_use]
    pub fn is_kept(&self, service: &Name, id: &Name) -> bool {
        self.external.has(service, id)
    }

    /// Registers an external instance, which this node health-checks and publishes from now on,
    /// including after restarts.
    ///
    /// # Errors
    ///
    /// Fails if the registration cannot be saved in the data directory, or the node already checks
    /// too many instances.
    pub async fn keep(
        &self,
        service: &Name,
        id: &Name,
        registration: Registration,
    ) -> io::Result<()> {
        self.external.put(service, id, registration.clone())?;
        let is_it = |it: &Instance| it.service == registration.service() && it.ttl.is_none();
        self.until_visible(service, id.as_str(), |found| found.is_some_and(is_it)).await;
        Ok(())
    }

    /// Deregisters an external instance that this node health-checks.
    ///
    /// # Errors
    ///
    /// Fails if the change cannot be saved in the data directory.
    pub async fn forget(&self, service: &Name, id: &Name) -> io::Result<()> {
        self.external.remove(service, id)?;
        self.until_visible(service, id.as_str(), |found| found.is_none()).await;
        Ok(())
    }

    /// Registers or renews an instance that sends its own heartbeats, for another `ttl`. `existing`
    /// is the current item at its registry key.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error if a request fails.
    pub async fn renew(
        &self,
        service: &Name,
        id: &Name,
        (registration, ttl): (&Registration, Duration),
        existing: Option<Item>,
        cluster: &Cluster,
    ) -> Result<(), ClusterError> {
        let mut instance = instance(&self.node, registration);
        instance.ttl = registration.ttl;
        let (key, value) = (key(service, id.as_str()), encode(&instance));
        if let Some(Item { value: current, lease: Some(lease), .. }) = existing
            && current == value
        {
            match cluster.keep_alive(lease).await {
                Err(ClusterError::Refused(Error::Refused(Refusal::UnknownLease))) => {}
                done => return done.map(drop),
            }
        }
        // The key moves to a new lease, so the expiry of a previous one does not delete it.
        let lease = cluster.grant(ttl).await?;
        let options = WriteOptions { lease: Some(lease), ..WriteOptions::default() };
        cluster.put(key, value, options).await?;
        self.until_visible(service, id.as_str(), |found| found == Some(&instance)).await;
        Ok(())
    }

    /// Deregisters an instance that has a TTL.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error if the request fails.
    pub async fn take_away(
        &self,
        service: &Name,
        id: &str,
        cluster: &Cluster,
    ) -> Result<(), ClusterError> {
        cluster.delete(key(service, id), WriteOptions::default()).await?;
        self.until_visible(service, id, |found| found.is_none()).await;
        Ok(())
    }

    /// Waits until this node's catalogue reflects a change, so that the client that made it can
    /// read it back here.
    async fn until_visible(
        &self,
        service: &Name,
        id: &str,
        wanted: impl Fn(Option<&Instance>) -> bool,
    ) {
        let mut catalog_rx = self.known.clone();
        let visible = catalog_rx.wait_for(|catalog_rx| {
            catalog_rx.as_ref().is_some_and(|catalog| wanted(catalog.get(service, id)))
        });
        // On a slow cluster, the change appears later.
        let _ = timeout(VISIBILITY_TIMEOUT, visible).await;
    }
}

/// Builds the instance that this node publishes for a registration.
fn instance(node: &Node, registration: &Registration) -> Instance {
    let service = registration.service();
    Instance {
        node: Id(node.id()),
        app: None,
        address: address(node, service.address.as_ref()),
        service,
        state: State::Passing,
        why: String::new(),
        ttl: None,
        origin: None,
    }
}

/// Returns the configured address of a service on this machine, or else the node's own host.
fn address(node: &Node, configured: Option<&String>) -> String {
    let own = || node.address().map_or("127.0.0.1", host_of).to_owned();
    configured.cloned().unwrap_or_else(own)
}

/// Keeps the catalogue in sync with the registry.
fn apply(sender: &watch::Sender<Option<Catalog>>, update: Update) {
    match update {
        Update::NoCluster => drop(sender.send_replace(None)),
        Update::Loaded(revision, all) => {
            let all = all.into_iter().filter_map(|(key, value)| Some((key, value?)));
            sender.send_replace(Some(Catalog::load(revision, all)));
        }
        Update::Changed(revision, changes) => {
            sender.send_if_modified(|cached| {
                let catalog = cached.get_or_insert_default();
                changes
                    .iter()
                    .filter(|(key, value)| catalog.take(revision, key, value.as_deref()))
                    .count()
                    > 0
            });
        }
    }
}

/// Replaces a file atomically.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".new");
    let mut file = File::create(&temp_path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temp_path, path)
}

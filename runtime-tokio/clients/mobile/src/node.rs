//! The exported node: its lifecycle, membership and stores.

use std::sync::Arc;

use quorate_core::ticket::Ticket;
use quorate_runtime_tokio::node::stores::declared::is_name;
use quorate_runtime_tokio::node::stores::{FIRST, StoresError};
use tokio::time::Instant;

use crate::config::{Config, duration};
use crate::demand::Mode;
use crate::engine::Engine;
use crate::error::{QuorateError, Result};
use crate::executor::{cancellable, to_completion};
use crate::owner::Owner;
use crate::store::Store;
use crate::types::{Activity, NodeStatus, SyncReport};
use crate::{sync, writes};

/// A member of a mesh that runs inside the app. Every method may be called from any thread.
#[derive(Debug, uniffi::Object)]
pub(crate) struct QuorateNode {
    owner: Arc<Owner>,
}

#[uniffi::export]
impl QuorateNode {
    /// Opens the node in the configured directory. The first call creates its key.
    #[uniffi::constructor]
    pub(crate) async fn open(config: Config) -> Result<Arc<Self>> {
        let owner = to_completion(Owner::open(config.validate()?)).await?;
        Ok(Arc::new(QuorateNode { owner }))
    }

    /// Returns the node's ID, which a member passes to `quorate invite`.
    pub(crate) fn id(&self) -> String {
        self.owner.id.to_string()
    }

    /// Joins the mesh that issued `ticket`, and waits for the first sync. The node must not have
    /// written anything yet. Repeating the call is harmless.
    #[uniffi::method(default(timeout_ms = 30000))]
    pub(crate) async fn join(&self, ticket: String, timeout_ms: u32) -> Result<()> {
        let ticket = ticket.parse::<Ticket>();
        let ticket = ticket.map_err(|error| QuorateError::InvalidTicket(error.to_string()))?;
        let (engine, deadline) = (self.engine(), deadline(timeout_ms)?);
        cancellable(async move { sync::join(&engine, ticket, deadline).await }).await
    }

    /// Syncs all stores in both directions. A timeout is not an error: see the report.
    #[uniffi::method(default(timeout_ms = 30000))]
    pub(crate) async fn sync(&self, timeout_ms: u32) -> Result<SyncReport> {
        let (engine, deadline) = (self.engine(), deadline(timeout_ms)?);
        cancellable(async move { sync::sync(&engine, deadline).await }).await
    }

    /// Makes a restored node writable, by fetching its newer writes from every member that has an
    /// address. Never call it if the device that made the backup may still be in use.
    #[uniffi::method(default(timeout_ms = 30000))]
    pub(crate) async fn recover(&self, timeout_ms: u32) -> Result<()> {
        let (engine, deadline) = (self.engine(), deadline(timeout_ms)?);
        cancellable(async move { sync::recover(&engine, deadline).await }).await
    }

    /// Returns the mesh's main store.
    pub(crate) fn main_store(&self) -> Arc<Store> {
        self.handle(FIRST.to_owned())
    }

    /// Returns the store with this name.
    pub(crate) async fn store(&self, name: String) -> Result<Arc<Store>> {
        if name != FIRST && !is_name(&name) {
            return Err(StoresError::BadName(name).into());
        }
        let (engine, store) = (self.engine(), self.handle(name.clone()));
        cancellable(async move { engine.acquire(Mode::Local).await?.store(&name).await }).await?;
        Ok(store)
    }

    /// Creates a secondary store for all members. No peer needs to be reachable, but the node must
    /// not be suspended.
    pub(crate) async fn create_store(&self, name: String) -> Result<Arc<Store>> {
        if !is_name(&name) {
            return Err(StoresError::BadName(name).into());
        }
        let (engine, store) = (self.engine(), self.handle(name.clone()));
        to_completion(async move {
            let (session, _) = writes::prepare(&engine, FIRST, Mode::Online).await?;
            session.create_store(name).await?;
            writes::request_sync(&engine, false);
            Ok(store)
        })
        .await
    }

    /// Returns the names of the secondary stores.
    pub(crate) async fn store_names(&self) -> Result<Vec<String>> {
        let engine = self.engine();
        let declared = async move { engine.acquire(Mode::Local).await?.declared().await };
        Ok(cancellable(declared).await?.into_iter().map(|store| store.name).collect())
    }

    /// Closes all connections and files, and stays off the network until `resume`. Local reads and
    /// writes still work.
    pub(crate) async fn suspend(&self) -> Result<()> {
        let engine = self.engine();
        engine.check(Mode::Local)?;
        engine.demand.send_modify(|demand| demand.suspend());
        engine.reconcile().await
    }

    /// Allows the network again. Watches continue, and a background sync starts.
    pub(crate) fn resume(&self) {
        let engine = &self.owner.engine;
        engine.demand.send_modify(|demand| {
            demand.suspended = false;
            demand.sync_requested = engine.settings.auto_sync;
        });
    }

    /// Replaces the connections, which may be dead after a change of network, and retries a
    /// background sync that failed. An idle node that is in sync stays idle.
    pub(crate) fn network_changed(&self) {
        let engine = &self.owner.engine;
        engine.demand.send_modify(|demand| {
            demand.epoch += u64::from(demand.wanted() == Some(Mode::Online));
            demand.sync_requested |= engine.settings.auto_sync && demand.is_sync_needed();
        });
    }

    /// Returns the node's state, without waking it.
    pub(crate) fn status(&self) -> NodeStatus {
        let demand = self.owner.engine.demand.borrow();
        NodeStatus {
            activity: match demand.running {
                None => Activity::Stopped,
                Some(Mode::Local) => Activity::Local,
                Some(Mode::Online) => Activity::Online,
            },
            suspended: demand.suspended,
            joined: demand.has_peers,
            sync_needed: demand.is_sync_needed(),
            last_failure: demand.last_failure.clone(),
        }
    }

    /// Ends all watches and releases the data directory. No write depends on this being called.
    pub(crate) async fn shutdown(&self) {
        self.owner.shut_down().await;
    }
}

impl QuorateNode {
    fn engine(&self) -> Arc<Engine> {
        Arc::clone(&self.owner.engine)
    }

    fn handle(&self, name: String) -> Arc<Store> {
        Arc::new(Store { owner: Arc::clone(&self.owner), name })
    }
}

fn deadline(timeout_ms: u32) -> Result<Instant> {
    Ok(Instant::now() + duration("the timeout", timeout_ms)?)
}

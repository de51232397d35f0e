//! One run of the node and its secondary stores.
//!
//! A session has its own runtime. Shutting that down ends every task and closes every socket,
//! including shared connections, which would otherwise outlive the stores that use them.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::content::layout::GROUP_BYTES;
use quorate_core::node::data_dir::Instance;
use quorate_core::node::fence::instance_at_stop;
use quorate_runtime_tokio::node::content::BlobRetention;
use quorate_runtime_tokio::node::data_dir::{self, DataDir};
use quorate_runtime_tokio::node::stores::declared::{self, Declared};
use quorate_runtime_tokio::node::stores::{self, FIRST, Opened, RunningStores, Stores};
use quorate_runtime_tokio::node::{Node, Options, RunningNode};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::config::Settings;
use crate::demand::Mode;
use crate::error::{QuorateError, Result};
use crate::executor::new_runtime;

/// How long an unreferenced blob is kept. The library's default would outlast most sessions, so
/// that no blob would ever be deleted.
const BLOB_LINGER: Duration = Duration::from_secs(2);
/// How long stopping waits for blocking work, such as a DNS lookup.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// The library treats a node with neither a listener nor a configured peer as offline. This address
/// fails to parse, so it enables dialling without causing any traffic.
const PLACEHOLDER_PEER: &str = "";
/// Traffic between two samples that indicates a transfer rather than heartbeats.
pub(crate) const TRANSFER_BYTES: u64 = GROUP_BYTES;

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) mode: Mode,
    pub(crate) epoch: u64,
    /// The session's ordinal, from 1.
    pub(crate) number: u64,
    pub(crate) main: Opened,
    /// Cancelled before the session stops. Calls that wait for the network must then release it.
    pub(crate) closing: CancellationToken,
    /// The directories of the stores that have accepted a write in this session.
    pub(crate) writable: Mutex<BTreeSet<PathBuf>>,
    running: RunningNode,
    secondary: Secondary,
    runtime: SessionRuntime,
}

#[derive(Debug)]
enum Secondary {
    Online(Stores, RunningStores),
    /// `Stores` always dials, so a local session opens each store itself, on first use.
    Local(Arc<Mutex<BTreeMap<String, (Opened, RunningNode)>>>),
}

/// A runtime that may be dropped inside another one.
#[derive(Debug)]
struct SessionRuntime {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl SessionRuntime {
    fn new() -> Result<SessionRuntime> {
        let runtime = new_runtime("quorate-node")?;
        Ok(SessionRuntime { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    async fn shut_down(mut self) {
        if let Some(runtime) = self.runtime.take() {
            let _ = spawn_blocking(|| runtime.shutdown_timeout(SHUTDOWN_TIMEOUT)).await;
        }
    }
}

impl Drop for SessionRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Session {
    pub(crate) async fn start(
        settings: &Settings,
        mode: Mode,
        epoch: u64,
        number: u64,
    ) -> Result<Session> {
        let runtime = SessionRuntime::new()?;
        // If the directory disappears later, creating it would silently change the node's identity.
        let create = number == 1;
        match runtime.handle.spawn(start_main(settings.clone(), mode, create)).await? {
            Ok((main, running, secondary)) => {
                let (closing, writable) = (CancellationToken::new(), Mutex::default());
                Ok(Session {
                    mode,
                    epoch,
                    number,
                    main,
                    closing,
                    writable,
                    running,
                    secondary,
                    runtime,
                })
            }
            Err(error) => {
                runtime.shut_down().await;
                Err(error)
            }
        }
    }

    /// Stops all stores, and returns the first error on which one of them stopped.
    pub(crate) async fn stop(self) -> Result<()> {
        let mut result = Ok(());
        match self.secondary {
            Secondary::Online(stores, running) => {
                let opened = stores.opened().borrow().clone();
                for store in opened.values() {
                    result = result.and(save_fence(store).await);
                }
                running.stop().await;
            }
            Secondary::Local(opened) => {
                let opened = std::mem::take(&mut *opened.lock().await);
                for (store, running) in opened.into_values() {
                    result = result.and(stop_store(&store, running).await);
                }
            }
        }
        result = result.and(stop_store(&self.main, self.running).await);
        self.runtime.shut_down().await;
        result
    }

    /// Returns whether the main store or a locally opened one has stopped on a disk error. `Stores`
    /// reopens its own.
    pub(crate) fn has_failed(&self) -> bool {
        let secondary_failed = match &self.secondary {
            Secondary::Online(..) => false,
            Secondary::Local(opened) => opened
                .try_lock()
                .is_ok_and(|opened| opened.values().any(|(store, _)| store.node.has_stopped())),
        };
        secondary_failed || self.main.node.has_stopped()
    }

    /// Returns the secondary stores that are declared for this node and not archived.
    pub(crate) async fn declared(&self) -> Result<Vec<Declared>> {
        let mut all = declared::all(&self.main.node).await?;
        all.retain(|store| !store.archived && store.is_for(&self.main.node.id()));
        Ok(all)
    }

    /// Returns the store with this name.
    pub(crate) async fn store(&self, name: &str) -> Result<Opened> {
        if name == FIRST {
            return Ok(self.main.clone());
        }
        match &self.secondary {
            Secondary::Online(stores, _) => {
                let find = || stores.opened().borrow().get(name).cloned();
                if find().is_none() {
                    self.refresh().await?;
                }
                let failing = stores.failing().await.into_iter().find(|(store, _)| store == name);
                find().ok_or_else(|| match failing {
                    Some((_, error)) => QuorateError::Storage(error),
                    None => unknown_store(name),
                })
            }
            Secondary::Local(opened) => {
                let mut opened = Arc::clone(opened).lock_owned().await;
                if let Some((store, _)) = opened.get(name) {
                    return Ok(store.clone());
                }
                let declared = self.declared().await?.into_iter().find(|store| store.name == name);
                let declared = declared.ok_or_else(|| unknown_store(name))?;
                let home = self.main.data.clone();
                let open = async move {
                    let (store, running) = open_offline(&home, &declared).await?;
                    opened.insert(declared.name, (store.clone(), running));
                    Ok(store)
                };
                self.runtime.handle.spawn(open).await?
            }
        }
    }

    /// Opens the stores that were declared since the last check.
    pub(crate) async fn refresh(&self) -> Result<()> {
        let (stores, closing) = (self.stores()?, self.closing.clone());
        let refresh = async move { closing.run_until_cancelled(stores.refresh()).await };
        self.runtime.handle.spawn(refresh).await?;
        Ok(())
    }

    pub(crate) async fn create_store(&self, name: String) -> Result<()> {
        let stores = self.stores()?;
        self.runtime.handle.spawn(async move { stores.create(&name, None).await }).await??;
        Ok(())
    }

    /// Runs `work` so that the tasks it spawns end with this session.
    pub(crate) async fn scoped<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let _context = self.runtime.handle.enter();
            work.as_mut().poll(cx)
        })
        .await
    }

    fn stores(&self) -> Result<Stores> {
        match &self.secondary {
            Secondary::Online(stores, _) => Ok(stores.clone()),
            Secondary::Local(_) => Err(QuorateError::Internal("the session is not online".into())),
        }
    }

    /// Returns the bytes that the open stores have exchanged with peers.
    pub(crate) async fn traffic_bytes(&self) -> u64 {
        let Ok(stores) = self.stores() else { return 0 };
        let opened = stores.opened().borrow().clone();
        let mut total = 0;
        for store in opened.values().chain([&self.main]) {
            let peers = store.node.metrics().await.unwrap_or_default().peers;
            total += peers.values().map(|peer| peer.bytes_in + peer.bytes_out).sum::<u64>();
        }
        total
    }
}

async fn start_main(
    settings: Settings,
    mode: Mode,
    create: bool,
) -> Result<(Opened, RunningNode, Secondary)> {
    let home = settings.directory;
    let data = DataDir::open(&home, create)?;
    let mut options = offline_options();
    if mode == Mode::Online {
        options.keeping.limit_bytes = settings.blob_prefetch_bytes;
        options.peers = settings.peers;
        options.peers.push(PLACEHOLDER_PEER.to_owned());
    }
    let rooms = options.rooms.clone();
    let (node, running) = Node::start(data, options).await?;
    let secondary = match mode {
        Mode::Local => Secondary::Local(Arc::default()),
        Mode::Online => {
            tokio::spawn(data_dir::trust_once_whole(node.clone(), home.clone()));
            let host = stores::Host { node: node.clone(), data: &home, rooms };
            let (stores, running) = Stores::start(host).await?;
            Secondary::Online(stores, running)
        }
    };
    Ok((Opened { node, data: home }, running, secondary))
}

fn offline_options() -> Options {
    Options { keeping: BlobRetention { limit_bytes: 0, linger: BLOB_LINGER }, ..Options::offline() }
}

async fn open_offline(home: &Path, declared: &Declared) -> Result<(Opened, RunningNode)> {
    let not_synced = || {
        let name = &declared.name;
        QuorateError::NotMember(format!("the store `{name}` is not on this device yet: sync first"))
    };
    let path = stores::directory(home, declared);
    // Only `Stores` can tell whether a missing directory is new or lost.
    if !path.join(data_dir::IDENTITY_FILE).exists() {
        return Err(not_synced());
    }
    let (node, running) = Node::start(DataDir::open(&path, false)?, offline_options()).await?;
    let store = Opened { node, data: path };
    // After a crash during its creation, the directory holds an unrelated empty store. A write to
    // that would keep the real one from ever replacing it.
    if store.node.quick_status().await?.founding != Some(declared.founding) {
        stop_store(&store, running).await?;
        return Err(not_synced());
    }
    Ok((store, running))
}

async fn stop_store(store: &Opened, running: RunningNode) -> Result<()> {
    let saved = save_fence(store).await;
    running.stop().await?;
    data_dir::outdate_copies(&store.data);
    saved
}

/// Persists the write fence. The library does so in the background, which a short session may cut
/// off.
pub(crate) async fn save_fence(store: &Opened) -> Result<()> {
    if store.node.was_suspect() {
        match instance_at_stop(store.node.quick_status().await.ok().map(|it| it.node.writable)) {
            Instance::Trusted => data_dir::trust_log(&store.data)?,
            _ => data_dir::distrust_log(&store.data)?,
        }
    }
    Ok(())
}

fn unknown_store(name: &str) -> QuorateError {
    QuorateError::NotFound(format!(
        "there is no store `{name}` on this node: create it, or sync if another node created it"
    ))
}

//! Secondary stores, which are shared among the members of one mesh.
//!
//! ```no_run
//! # async fn run(stores: quorate_runtime_tokio::node::stores::Stores) -> Result<(), Box<dyn std::error::Error>> {
//! let orders = stores.create("orders", None).await?;
//! orders.put(b"17", b"paid").await?;
//! # Ok(()) }
//! ```
//!
//! **Each secondary store works like the main store.** It has its own chains, record log, merge
//! state, checkpoints and store key, and runs on its own host, on a named endpoint of the node's
//! single listener. Writes to one store have no effect on another. The stores share the node's key
//! and the list of members. Prefixes of keys in one store could not do that: every node would store
//! everything.
//!
//! **The main store declares the others** ([`declared`]): each one's name, creator, creation time
//! and members. Every member for which a store is declared creates its replica automatically,
//! however late it receives the declaration.
//!
//! **All stores share one membership.** A node that is invited to the mesh is invited to each of
//! its stores by the store's creator or, if that node is offline, by any other member. A node that
//! is removed from the mesh is *expelled* from them. The main store records the sequence number at
//! which its chain ends in each store, so that all members agree, and that applies to any member
//! ([`quorate_store::membership`]).
//!
//! **A restored node recovers every store** before it writes to it: see
//! [`quorate_node::secondary`].
//!
//! **An archived store** is closed on all nodes, and its files remain unchanged on every disk.
//!
//! ```text
//! DATA/stores/NAME         a symlink to the directory of the store with this name
//! DATA/stores/.ID/         a data directory, as described in `node::data_dir`
//! DATA/stores/.opened      all stores that this node has ever opened, to detect a lost one
//! ```

pub mod declared;
mod reconciler;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_machine::NodeId;
use quorate_store::hash::Hash;
use quorate_store::store::Founding;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::disk::damage::is_unreadable;
use crate::host::{secret, wall};
use crate::net::shared_listener::Rooms;
use crate::net::{Net, TokioNet};
use crate::node::data_dir::{DataDirError, secondary};
use crate::node::{Node, NodeError};
use crate::task;
use declared::{Declared, MAX_NAME_BYTES, MAX_STORES};
use reconciler::StoreReconciler;

/// Name of the directory of secondary stores inside a node's data directory.
pub const DIR: &str = secondary::STORES_DIR;
/// Name of the file in a store's directory that gives the reason why the store no longer accepts
/// writes.
pub const CLOSED_FILE: &str = "closed";
/// The name of the main store.
pub const FIRST: &str = "main";

/// Name of the file that lists the IDs of the stores to which this node may have written.
const OPENED_FILE: &str = ".opened";
/// A copy of that list in the data directory, which survives the loss of all stores.
const SPARE_OPENED_FILE: &str = "spare/stores";
/// A store that stopped on an error is reopened at once, and the error is reported for this long.
const FAILURE_REPORTED: Duration = Duration::from_secs(60);

/// Returns the directory of a secondary store of the node whose data directory is `data`.
#[must_use]
pub fn directory(data: &Path, store: &Declared) -> PathBuf {
    data.join(DIR).join(format!(".{}", store.founding.store()))
}

/// Returns the IDs of the secondary stores to which the node in `data` may have written.
///
/// # Errors
///
/// Fails on a file system error.
pub fn opened_before(data: &Path) -> Result<BTreeSet<String>, StoresError> {
    let path = data.join(DIR).join(OPENED_FILE);
    let mut opened = spare_opened(data);
    match fs::read(&path) {
        Ok(contents) => {
            opened.extend(String::from_utf8_lossy(&contents).lines().map(str::to_owned));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound || is_unreadable(&error) => {}
        Err(error) => return Err(StoresError::Io { path, error }),
    }
    Ok(opened)
}

/// Returns the stores in the spare copy of the list, if it is intact.
fn spare_opened(data: &Path) -> BTreeSet<String> {
    let bytes = fs::read(data.join(SPARE_OPENED_FILE)).unwrap_or_default();
    crate::disk::files::checked(&bytes).unwrap_or_default()
}

/// Why a secondary store could not be created, opened or archived.
#[derive(Debug, thiserror::Error)]
pub enum StoresError {
    /// The name is not a valid store name.
    #[error(
        "`{0}` is not a valid store name: a name consists of lowercase letters, digits, `-`, `_` \
         and `.`, starts with a letter or digit, has at most {MAX_NAME_BYTES} bytes, and is not \
         `{FIRST}`, which is the main store"
    )]
    BadName(String),
    /// A store with this name already exists.
    #[error("a store named `{0}` already exists")]
    Taken(String),
    /// No store with this name exists.
    #[error("there is no store `{0}` on this node")]
    Unknown(String),
    /// The main store cannot be archived, because it declares all other stores.
    #[error(
        "`{FIRST}` is the mesh's main store, which declares all other stores: it cannot be archived"
    )]
    First,
    /// The mesh has reached its limit on stores.
    #[error("a mesh can have at most {MAX_STORES} stores, including archived ones")]
    TooMany,
    /// The main store refused the declaration, or the new store could not be started.
    #[error(transparent)]
    Node(Box<NodeError>),
    /// The store's directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A file system operation failed.
    #[error("{path}: {error}")]
    Io {
        /// The path of the failed operation.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
}

impl From<NodeError> for StoresError {
    fn from(error: NodeError) -> StoresError {
        StoresError::Node(Box::new(error))
    }
}

/// The node on which the secondary stores run.
#[derive(Debug)]
pub struct Host<'a> {
    /// The node that holds the mesh's main store.
    pub node: Node,
    /// The node's data directory.
    pub data: &'a Path,
    /// The endpoints that share the node's listener.
    pub rooms: Rooms<<TokioNet as Net>::Stream>,
}

/// A secondary store that is open on this node.
#[derive(Clone, Debug)]
pub struct Opened {
    /// The handle through which to use the store.
    pub node: Node,
    /// The store's data directory.
    pub data: PathBuf,
}

/// The status of a secondary store that this node should have open.
#[derive(Clone, Debug)]
pub struct StoreStatus {
    /// The store's declaration.
    pub declared: Declared,
    /// The store, or why it cannot be opened.
    pub opened: Result<Opened, String>,
    /// When it last stopped on an error, and the error.
    stopped: Option<(Instant, String)>,
}

impl StoreStatus {
    /// Returns the error, such as a full or failing disk, on which the store stopped within the
    /// last minute.
    #[must_use]
    pub fn recent_failure(&self) -> Option<&str> {
        let recent = self.stopped.as_ref().filter(|(at, _)| at.elapsed() < FAILURE_REPORTED);
        recent.map(|(_, error)| error.as_str())
    }
}

/// A handle to the secondary stores of a node's mesh. Clones refer to the same stores.
#[derive(Clone, Debug)]
pub struct Stores {
    node: Node,
    keeper: Arc<Mutex<StoreReconciler>>,
    opened: watch::Receiver<BTreeMap<String, Opened>>,
    kept: watch::Receiver<Vec<StoreStatus>>,
}

/// The task that reconciles the secondary stores with their declarations. Dropping this value
/// closes the stores asynchronously.
#[derive(Debug)]
pub struct RunningStores {
    stop: CancellationToken,
    keeper: Arc<Mutex<StoreReconciler>>,
    task: AbortOnDropHandle<()>,
}

impl RunningStores {
    /// Closes all secondary stores gracefully.
    pub async fn stop(self) {
        self.stop.cancel();
        let _ = self.task.await;
        self.keeper.lock().await.close_all().await;
    }
}

impl Stores {
    /// Opens the declared stores, and starts following changes to the declarations.
    ///
    /// # Errors
    ///
    /// Fails if the directory of the stores cannot be used. If a single store cannot be opened,
    /// that is logged and retried.
    pub async fn start(host: Host<'_>) -> Result<(Stores, RunningStores), StoresError> {
        let node = host.node.clone();
        let (sender, opened) = watch::channel(BTreeMap::new());
        let mut reconciler = StoreReconciler::new(host, sender)?;
        let statuses = reconciler.kept();
        reconciler.reconcile().await;
        let reconciler = Arc::new(Mutex::new(reconciler));
        let stop = CancellationToken::new();
        let follow = reconciler::follow(node.clone(), Arc::clone(&reconciler), stop.clone());
        let task = AbortOnDropHandle::new(task::spawn(follow));
        let running = RunningStores { stop, keeper: Arc::clone(&reconciler), task };
        Ok((Stores { node, keeper: reconciler, opened, kept: statuses }, running))
    }

    /// Creates a store for all members, or only for the nodes in `only_for`. This node is always a
    /// member. If the main store is encrypted, the new one is too, with the same policy for new members.
    ///
    /// # Errors
    ///
    /// Fails if the name is invalid or taken, or if the main store refuses the declaration.
    pub async fn create(
        &self,
        name: &str,
        only_for: Option<BTreeSet<NodeId>>,
    ) -> Result<Node, StoresError> {
        if !declared::is_name(name) {
            return Err(StoresError::BadName(name.to_owned()));
        }
        let mut reconciler = self.keeper.lock().await;
        let stores = declared::all(&self.node).await?;
        if stores.iter().any(|store| store.name == name && !store.archived) {
            return Err(StoresError::Taken(name.to_owned()));
        }
        if stores.len() >= MAX_STORES {
            return Err(StoresError::TooMany);
        }
        let mut nonce = [0; 16];
        nonce.copy_from_slice(&secret()[..16]);
        let by = self.node.id();
        let declared = Declared {
            founding: Founding { founder: by, nonce },
            name: name.to_owned(),
            by,
            made_ms: wall().0,
            only_for: only_for.map(|mut nodes| {
                nodes.insert(by);
                nodes
            }),
            archived: false,
        };
        reconciler.make(&declared).await
    }

    /// Returns all stores ever declared for this node, sorted by name.
    ///
    /// # Errors
    ///
    /// Returns [`StoresError::Node`] if the node has stopped.
    pub async fn list(&self) -> Result<Vec<Declared>, StoresError> {
        let mut all = declared::all(&self.node).await?;
        let me = self.node.id();
        all.retain(|store| store.is_for(&me));
        Ok(all)
    }

    /// Returns the name and the error of each store that could not be opened on this node.
    #[allow(clippy::unused_async, reason = "callers await it")]
    pub async fn failing(&self) -> Vec<(String, String)> {
        let failing = |status: StoreStatus| Some((status.declared.name, status.opened.err()?));
        self.kept().into_iter().filter_map(failing).collect()
    }

    /// Returns every secondary store that this node should have open, whether or not it is. Never
    /// waits.
    #[must_use]
    pub fn kept(&self) -> Vec<StoreStatus> {
        self.kept.borrow().clone()
    }

    /// Applies the latest declarations and membership now, rather than within the next half second.
    pub async fn refresh(&self) {
        self.keeper.lock().await.reconcile().await;
    }

    /// Closes and opens the store in the directory `dir`, which rebuilds a damaged log.
    pub(crate) async fn reopen(&self, dir: &Path) {
        self.keeper.lock().await.reopen(dir).await;
    }

    /// Returns the store with this name, if it is open on this node.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Node> {
        match name {
            FIRST => Some(self.node.clone()),
            name => self.opened.borrow().get(name).map(|opened| opened.node.clone()),
        }
    }

    /// Subscribes to the stores that are open on this node, by name.
    #[must_use]
    pub fn opened(&self) -> watch::Receiver<BTreeMap<String, Opened>> {
        self.opened.clone()
    }

    /// Adds a member to a store that is restricted to some members.
    ///
    /// # Errors
    ///
    /// Fails if the main store refuses the write. It is not an error if the store no longer exists
    /// or is for all members.
    pub async fn add_member(&self, name: &str, member: NodeId) -> Result<(), StoresError> {
        let all = declared::all(&self.node).await?;
        if let Some(mut store) = all.into_iter().find(|store| store.name == name)
            && store.only_for.as_mut().is_some_and(|members| members.insert(member))
        {
            declared::declare(&self.node, &store).await?;
        }
        Ok(())
    }

    /// Archives a store, which closes it on all nodes. Its data remains on disk.
    ///
    /// # Errors
    ///
    /// Returns [`StoresError::Unknown`] if there is no such store. Also fails if the main store
    /// refuses the write.
    pub async fn archive(&self, name: &str) -> Result<Hash, StoresError> {
        if name == FIRST {
            return Err(StoresError::First);
        }
        let all = self.list().await?;
        let store = all.into_iter().find(|store| store.name == name && !store.archived);
        let store = store.ok_or_else(|| StoresError::Unknown(name.to_owned()))?;
        declared::declare(&self.node, &Declared { archived: true, ..store.clone() }).await?;
        self.keeper.lock().await.reconcile().await;
        Ok(store.founding.store())
    }
}

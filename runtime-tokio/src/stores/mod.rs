//! Further stores among the members of one mesh.
//!
//! ```no_run
//! # async fn run(stores: quorate_runtime_tokio::stores::Stores) -> Result<(), Box<dyn std::error::Error>> {
//! let orders = stores.create("orders", None).await?;
//! orders.put(b"17", b"paid").await?;
//! # Ok(()) }
//! ```
//!
//! **Each is a store like the first**: chains, log, merge, checkpoints and key of its own, on a host of its own, in a
//! room behind the node's one listener. Nothing written in one counts in another. What they share is the node's key,
//! and the list of members.
//!
//! **The first store declares the others** ([`declared`]): name, who made it and when, for whom it is. Every member
//! that it is for makes it by itself, however late it hears of it.
//!
//! **One list of members for all.** Whoever is invited to the mesh is invited to its stores, by whoever made them or,
//! if that one is away, by any other. Whoever is removed from the mesh is *expelled* from them: the first store says at
//! which place its chain ends in each, so that all agree, and it ends there whoever it was
//! ([`quorate_core::membership`]).
//!
//! **A restored node recovers every store** before it writes to it: [`quorate_core::node::secondary`] decides.
//!
//! **An archived store** is closed everywhere, and stays on every disk as it is.
//!
//! ```text
//! DATA/stores/NAME         a link to the directory of the store with this name
//! DATA/stores/.ID/         a data directory, as `node::data_dir` describes it
//! DATA/stores/.opened      the stores that this node has ever had: one that is gone was lost
//! ```

pub mod declared;
mod keeper;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::store::Founding;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::host::{secret, wall};
use crate::net::{Net, TokioNet};
use crate::node::data_dir::{DataDirError, secondary};
use crate::node::{Node, NodeError};
use crate::rooms::Rooms;
use declared::{Declared, MAX_NAME_BYTES, MAX_STORES};
use keeper::Keeper;

/// The folder below a node's data directory.
pub const DIR: &str = secondary::STORES_DIR;
/// The file that says why nothing is written any more to the store in whose directory it stands.
pub const CLOSED_FILE: &str = "closed";
/// What the first store is called where one is named.
pub const FIRST: &str = "main";

/// The stores that this node may have written to, by id.
const OPENED_FILE: &str = ".opened";
/// A store that stopped on an error is reopened at once, and the error is reported for this long.
const FAILURE_REPORTED: Duration = Duration::from_secs(60);

/// The directory of a secondary store of the node whose data directory is `data`.
#[must_use]
pub fn directory(data: &Path, store: &Declared) -> PathBuf {
    data.join(DIR).join(format!(".{}", store.founding.store()))
}

/// The ids of the secondary stores that the node in `data` may have written to.
///
/// # Errors
///
/// Where the file system refuses.
pub fn opened_before(data: &Path) -> Result<BTreeSet<String>, StoresError> {
    let path = data.join(DIR).join(OPENED_FILE);
    match fs::read_to_string(&path) {
        Ok(known) => Ok(known.lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        Err(error) => Err(StoresError::Io { path, error }),
    }
}

/// Why a store is not made, opened or archived.
#[derive(Debug, thiserror::Error)]
pub enum StoresError {
    /// No store can be called that.
    #[error(
        "`{0}` is no name for a store: it has small letters, digits, `-`, `_` and `.`, begins with a letter or digit, \
         has {MAX_NAME_BYTES} bytes at most, and is not `{FIRST}`, which is the first one"
    )]
    BadName(String),
    /// There is one.
    #[error("there is a store `{0}` already")]
    Taken(String),
    /// There is none.
    #[error("there is no store `{0}` on this node")]
    Unknown(String),
    /// It says which stores there are.
    #[error(
        "`{FIRST}` is the mesh's first store, which says what others there are: it is never archived"
    )]
    First,
    /// There are enough.
    #[error("a mesh has {MAX_STORES} stores at most, archived ones among them")]
    TooMany,
    /// The first store does not take it, or the new one cannot be started.
    #[error(transparent)]
    Node(Box<NodeError>),
    /// Its directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The file system refused.
    #[error("{path}: {error}")]
    Io {
        /// What was touched.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
}

impl From<NodeError> for StoresError {
    fn from(error: NodeError) -> StoresError {
        StoresError::Node(Box::new(error))
    }
}

/// What a node is given to keep further stores.
#[derive(Debug)]
pub struct Host<'a> {
    /// The node, with the mesh's first store.
    pub node: Node,
    /// Its data directory.
    pub data: &'a Path,
    /// The rooms behind its listener.
    pub rooms: Rooms<<TokioNet as Net>::Stream>,
}

/// A store that is open here.
#[derive(Clone, Debug)]
pub struct Opened {
    /// To use it.
    pub node: Node,
    /// Its data directory.
    pub data: PathBuf,
}

/// A store that this node should have open.
#[derive(Clone, Debug)]
pub struct Kept {
    /// Its declaration.
    pub declared: Declared,
    /// The store, or why it cannot be opened.
    pub opened: Result<Opened, String>,
    /// When it last stopped on an error, and the error.
    stopped: Option<(Instant, String)>,
}

impl Kept {
    /// The error on which the store stopped within the last minute, if it did: a full or failing disk.
    #[must_use]
    pub fn recent_failure(&self) -> Option<&str> {
        let recent = self.stopped.as_ref().filter(|(at, _)| at.elapsed() < FAILURE_REPORTED);
        recent.map(|(_, error)| error.as_str())
    }
}

/// The further stores of a node's mesh. Clones are the same.
#[derive(Clone, Debug)]
pub struct Stores {
    node: Node,
    keeper: Arc<Mutex<Keeper>>,
    opened: watch::Receiver<BTreeMap<String, Opened>>,
    kept: watch::Receiver<Vec<Kept>>,
}

/// Keeps the stores as they are declared. Dropping it closes them soon.
#[derive(Debug)]
pub struct RunningStores {
    stop: CancellationToken,
    keeper: Arc<Mutex<Keeper>>,
    task: AbortOnDropHandle<()>,
}

impl RunningStores {
    /// Closes all stores in order.
    pub async fn stop(self) {
        self.stop.cancel();
        let _ = self.task.await;
        self.keeper.lock().await.close_all().await;
    }
}

impl Stores {
    /// Opens the stores that are declared, and follows what is.
    ///
    /// # Errors
    ///
    /// Where the folder of the stores cannot be used. A store that cannot be opened is logged, and tried again.
    pub async fn start(host: Host<'_>) -> Result<(Stores, RunningStores), StoresError> {
        let node = host.node.clone();
        let (give, opened) = watch::channel(BTreeMap::new());
        let mut keeper = Keeper::new(host, give)?;
        let kept = keeper.kept();
        keeper.turn().await;
        let keeper = Arc::new(Mutex::new(keeper));
        let stop = CancellationToken::new();
        let follow = keeper::follow(node.clone(), Arc::clone(&keeper), stop.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(follow));
        let running = RunningStores { stop, keeper: Arc::clone(&keeper), task };
        Ok((Stores { node, keeper, opened, kept }, running))
    }

    /// Makes a store, for all members or for some; this node is always one.
    ///
    /// # Errors
    ///
    /// Where the name is none or taken, or the first store does not take the declaration.
    pub async fn create(
        &self,
        name: &str,
        only_for: Option<BTreeSet<NodeId>>,
    ) -> Result<Node, StoresError> {
        if !declared::is_name(name) {
            return Err(StoresError::BadName(name.to_owned()));
        }
        let mut keeper = self.keeper.lock().await;
        let known = declared::all(&self.node).await?;
        if known.iter().any(|store| store.name == name && !store.archived) {
            return Err(StoresError::Taken(name.to_owned()));
        }
        if known.len() >= MAX_STORES {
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
        keeper.make(&declared).await
    }

    /// All stores that were ever declared and are for this node, by name.
    ///
    /// # Errors
    ///
    /// [`StoresError::Node`] where the node has stopped.
    pub async fn list(&self) -> Result<Vec<Declared>, StoresError> {
        let mut all = declared::all(&self.node).await?;
        let me = self.node.id();
        all.retain(|store| store.is_for(&me));
        Ok(all)
    }

    /// The stores that could not be opened here, by name, and why.
    #[allow(clippy::unused_async, reason = "callers await it")]
    pub async fn failing(&self) -> Vec<(String, String)> {
        let failing = |kept: Kept| Some((kept.declared.name, kept.opened.err()?));
        self.kept().into_iter().filter_map(failing).collect()
    }

    /// Every secondary store that this node should have open, whether it is or not. Never waits.
    #[must_use]
    pub fn kept(&self) -> Vec<Kept> {
        self.kept.borrow().clone()
    }

    /// Applies the latest declarations and membership now, rather than within the next half second.
    pub async fn refresh(&self) {
        self.keeper.lock().await.turn().await;
    }

    /// The store of this name that is open here.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Node> {
        match name {
            FIRST => Some(self.node.clone()),
            name => self.opened.borrow().get(name).map(|opened| opened.node.clone()),
        }
    }

    /// The stores that are open here, by name, now and as that changes.
    #[must_use]
    pub fn opened(&self) -> watch::Receiver<BTreeMap<String, Opened>> {
        self.opened.clone()
    }

    /// Adds a member to a store that is only for some.
    ///
    /// # Errors
    ///
    /// The main store refuses the write. A store that no longer exists, or is for all members, is no error.
    pub async fn add_member(&self, name: &str, member: NodeId) -> Result<(), StoresError> {
        let all = declared::all(&self.node).await?;
        if let Some(mut store) = all.into_iter().find(|store| store.name == name)
            && store.only_for.as_mut().is_some_and(|members| members.insert(member))
        {
            declared::declare(&self.node, &store).await?;
        }
        Ok(())
    }

    /// Closes a store on all nodes. Its data stays where it is.
    ///
    /// # Errors
    ///
    /// [`StoresError::Unknown`] where there is none, or the first store does not take it.
    pub async fn archive(&self, name: &str) -> Result<Hash, StoresError> {
        if name == FIRST {
            return Err(StoresError::First);
        }
        let all = self.list().await?;
        let store = all.into_iter().find(|store| store.name == name && !store.archived);
        let store = store.ok_or_else(|| StoresError::Unknown(name.to_owned()))?;
        declared::declare(&self.node, &Declared { archived: true, ..store.clone() }).await?;
        self.keeper.lock().await.turn().await;
        Ok(store.founding.store())
    }
}

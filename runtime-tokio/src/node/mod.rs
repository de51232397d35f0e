//! An embedded node: the state machine [`quorate_node::Node`] running on a host in this
//! process, with an async API.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_runtime_tokio::node::{Node, Options, data_dir::DataDir};
//!
//! let data = DataDir::open("/var/lib/quorate".as_ref(), true)?;
//! let (node, running) = Node::start(data, Options::listening("0.0.0.0:4470")).await?;
//! node.put(b"colour", b"green").await?;
//! assert_eq!(node.get(b"colour").await?.unwrap().value.to_string(), "green");
//! running.stop().await?;
//! # Ok(()) }
//! ```
//!
//! - [`data_dir`]: the node's key and record log, and detection of a log that was rolled back.
//! - [`read`]: reading keys. A result is returned only when the state that it shows is durable.
//! - [`blobs`]: blobs, which are values too large for an entry.
//! - [`watch`]: change notifications. [`reader`]: resumable watches, for clients that may be
//!   disconnected and continue at another node.
//! - [`status`]: the node's status. [`recorder`]: its flight recorder.
//! - [`cluster`]: the node's cluster, with its registry and leases. [`leadership`] and [`lock`]:
//!   leader elections and locks. [`observe`]: following the current leader. [`lifecycle`]: running
//!   an application that is active on only one node.

pub(crate) mod address;
pub mod blobs;
mod capacity;
pub mod cluster;
mod codec;
pub mod content;
pub mod data_dir;
mod delegate;
pub mod diff;
pub mod follow;
pub mod keys;
pub mod leadership;
pub mod lifecycle;
pub mod lock;
pub(crate) mod mesh;
pub(crate) mod mirrored;
pub mod observe;
pub mod peers;
pub mod port;
#[doc(hidden)]
pub mod presence;
mod progress;
pub mod prune;
pub mod read;
pub mod reader;
pub mod recorder;
mod requests;
mod reserve;
pub mod snapshot;
mod start;
pub mod status;
pub mod store;
pub mod stores;
pub mod values;
pub mod watch;

use std::sync::Arc;

use bytes::Bytes;
use quorate_machine::NodeId;
use quorate_node::JoinError;
use quorate_store::checkpoint::{LoadError, PruneError};
use quorate_store::entry::Link;
use quorate_store::store::{Change, TooMuch, WriteError};
use quorate_store::watch::Pattern;
use tokio::sync::oneshot;

use crate::disk::storage::Probe;
use crate::host::HostError;
use crate::host::handle::{Handle, Stopped};
use crate::net::mux::WeakConnections;
use crate::net::tls::TlsError;
use crate::node::content::blob_store::BlobStore;
use crate::node::content::{BlobRetention, Cache, ContentError, is_blob_sized};
use crate::trace::{self, Span};

use address::Addresses;

pub use codec::NodeCodec;
pub use delegate::NodeDelegate;
pub use mesh::Synced;
pub use progress::Progress;
pub(crate) use start::SharedListener;
pub use start::{DEFAULT_PORT, Options, RunningNode};

/// A handle to a running node. Clones refer to the same node.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) handle: Handle<NodeDelegate>,
    about: Arc<NodeShared>,
}

/// State shared by a node's handles, which they can read without a request to the host.
#[derive(Debug)]
struct NodeShared {
    id: NodeId,
    /// The keys of the process, which all of its nodes share.
    keys: Arc<keys::SharedKeys>,
    provider_ttl: std::sync::OnceLock<std::time::Duration>,
    external: std::sync::OnceLock<Arc<cluster::external::External>>,
    listens: Option<String>,
    addresses: Arc<Addresses>,
    /// Whether the record log was found to be rolled back or corrupt.
    suspect: Arc<tokio::sync::watch::Sender<bool>>,
    /// Whether reads are waiting for the node to catch up with a mirror.
    catching_up: tokio::sync::watch::Receiver<bool>,
    /// Counts the changes to the readable state.
    moves: tokio::sync::watch::Receiver<u64>,
    moments: reader::SnapshotCache,
    keep_history: Option<std::time::Duration>,
    recorder_limit: Option<u64>,
    /// The memory limit for all stores of this process.
    capacity: Arc<capacity::Capacity>,
    /// The blob store.
    blob_store: Option<Arc<BlobStore>>,
    blob_retention: BlobRetention,
    /// Cache of recently read parts of blobs that are not stored locally.
    blob_cache: Cache,
    /// The process's peer connections.
    connections: WeakConnections,
    /// Access to the record log's files, if it has any.
    probe: Option<Probe>,
    /// The number of corrupt records that startup found. Only those are fetched again.
    damaged_at_start: u64,
}

/// Why a request to a node failed.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The write was refused; nothing changed.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The store cannot be joined.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The invitation ticket was issued for another node.
    #[error("this ticket is for {}, but this node is {}: ask a member to invite this node", .guest.short(), .me.short())]
    OtherGuest {
        /// The node that the ticket invites.
        guest: NodeId,
        /// The node that tried to join with the ticket.
        me: NodeId,
    },
    /// The requested data was overwritten and pruned after the read began.
    #[error("the store was pruned during the read: try again")]
    Forgotten,
    /// There is nothing to prune, or pruning is not possible.
    #[error(transparent)]
    Prune(#[from] PruneError),
    /// The snapshot was rejected. Nothing was changed.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The node was not removed, because it is a cluster member and could not be removed from the
    /// cluster.
    #[error("{} is a member of this node's cluster and cannot be removed from it: {error}", .node.short())]
    Votes {
        /// The node that was to be removed.
        node: NodeId,
        /// The cluster's error.
        error: cluster::ClusterError,
    },
    /// The indexes of all stores have reached their share of this machine's memory.
    #[error(
        "the memory limit is reached: the indexes of this node's stores may use {most_mb} MB, a \
         quarter of the machine's memory; delete unneeded keys and prune, or add memory"
    )]
    Full {
        /// The limit for all indexes, in MB.
        most_mb: u64,
    },
    /// The disk is full, and what is left of the node's reserve is kept for its vote.
    #[error(
        "this node's disk is full, so it accepts no new data, and stops once it has used up its \
         reserve ({} left): free some space",
        quorate_units::format_size(*reserve_bytes)
    )]
    DiskFull {
        /// What is left of the reserve, in bytes.
        reserve_bytes: u64,
    },
    /// The node has stopped.
    #[error("the node has stopped; the request may or may not have been executed")]
    Stopped,
    /// A value is corrupt on disk, and no peer was found that could send it again.
    #[error("the entry that contains this value is corrupt on disk (log position {position})")]
    Damaged {
        /// The entry's position in the record log.
        position: u64,
    },
    /// The node has no address at which peers can reach it.
    #[error(
        "this node is not listening, so a ticket would have no address to connect to: start it with `quorate up`"
    )]
    NoAddress,
    /// The advertised address is too long.
    #[error("an address must not exceed {} bytes", quorate_mesh::handshake::MAX_ADDRESS)]
    AddressTooLong,
    /// The node's key cannot be used for TLS.
    #[error(transparent)]
    Key(#[from] TlsError),
    /// A blob could not be written or read.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// The host failed.
    #[error(transparent)]
    Host(#[from] HostError),
}

impl From<Stopped> for NodeError {
    fn from(_: Stopped) -> NodeError {
        NodeError::Stopped
    }
}

impl Node {
    /// Returns the node's ID, which is its public key.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.about.id
    }

    /// Returns the bound listen address, including the port that was assigned.
    #[must_use]
    pub fn listens(&self) -> Option<&str> {
        self.about.listens.as_deref()
    }

    /// Returns the address that the node currently advertises to peers. Unless it was configured
    /// explicitly, it follows changes of the machine's address.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        self.about.addresses.now()
    }

    /// Waits until the advertised address differs from `before`, and returns the new address.
    pub async fn address_other_than(&self, before: Option<&str>) -> Option<&str> {
        self.about.addresses.other_than(before).await
    }

    /// Returns the known addresses of members.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn contacts(&self) -> Result<Vec<quorate_node::Contact>, NodeError> {
        Ok(self.query(|machine| machine.contacts().cloned().collect()).await?)
    }

    /// Returns the flight recorder's limit in bytes, or `None` if it is off.
    #[must_use]
    pub fn recorder_limit(&self) -> Option<u64> {
        self.about.recorder_limit
    }

    /// Returns a capsule of the node's recent steps, or `None` if the flight recorder is off. It
    /// contains users' data and the store's encryption keys, but not the node's private key.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn capture(&self) -> Result<Option<Vec<u8>>, NodeError> {
        Ok(self.handle.capture().await?)
    }

    /// Returns the memory limit for all stores of this process.
    pub(crate) fn capacity(&self) -> Arc<capacity::Capacity> {
        Arc::clone(&self.about.capacity)
    }

    /// Returns the cache of recently read parts of blobs that are not stored locally.
    pub(crate) fn blob_cache(&self) -> Cache {
        self.about.blob_cache.clone()
    }

    /// Returns the node's blob store, or `None` if it cannot store blobs.
    #[must_use]
    pub fn blob_store(&self) -> Option<Arc<BlobStore>> {
        self.about.blob_store.clone()
    }

    pub(crate) fn probe(&self) -> Option<&Probe> {
        self.about.probe.as_ref()
    }

    /// Returns the node's retention policy for blobs.
    pub(crate) fn blob_retention(&self) -> BlobRetention {
        self.about.blob_retention
    }

    /// Returns the node's advertised address, in a form that can be watched for changes.
    pub(crate) fn addresses(&self) -> Arc<Addresses> {
        Arc::clone(&self.about.addresses)
    }

    /// Returns whether the record log appeared rolled back at startup, was found corrupt, or later
    /// turned out to be missing entries that this node wrote. The node then refuses writes (the
    /// write fence) until every member has confirmed that it has no newer entries from this node,
    /// or until [`trust_disk`](Self::trust_disk) is called.
    #[must_use]
    pub fn was_suspect(&self) -> bool {
        *self.about.suspect.borrow()
    }

    /// Waits until [`was_suspect`](Self::was_suspect) is true.
    pub async fn suspected(&self) {
        // This cannot fail: the sender lives as long as any handle.
        let _ = self.about.suspect.subscribe().wait_for(|suspect| *suspect).await;
    }

    /// Waits until a mirror of the store has sent its entries, after startup or a long network
    /// partition. Every read and watch does this automatically. Returns immediately if there is no
    /// mirror, and waits at most
    /// [`CATCH_UP_WAIT_MAX_MS`](quorate_node::CATCH_UP_WAIT_MAX_MS).
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn caught_up(&self) -> Result<(), NodeError> {
        let mut catching_up = self.about.catching_up.clone();
        let done = catching_up.wait_for(|waits| !waits).await;
        done.map(drop).map_err(|_| NodeError::Stopped)
    }

    /// Returns whether the node has stopped or is stopping. The result of its [`RunningNode`] gives
    /// the reason.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.handle.is_closed()
    }

    /// Sets the register at `key`. Like every write, the change is durable when this returns.
    ///
    /// # Errors
    ///
    /// See [`write`](Self::write).
    pub async fn put(&self, key: &[u8], value: &[u8]) -> Result<Link, NodeError> {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        self.write(vec![Change::Put { key, value }]).await
    }

    /// Deletes the value at `key`, whatever its type.
    ///
    /// # Errors
    ///
    /// See [`write`](Self::write).
    pub async fn delete(&self, key: &[u8]) -> Result<Link, NodeError> {
        self.write(vec![Change::Delete { key: Bytes::copy_from_slice(key) }]).await
    }

    /// Adds `delta` to the counter at `key`.
    ///
    /// # Errors
    ///
    /// See [`write`](Self::write).
    pub async fn add(&self, key: &[u8], delta: i64) -> Result<Link, NodeError> {
        self.write(vec![Change::Add { key: Bytes::copy_from_slice(key), delta }]).await
    }

    /// Adds `member` to the set at `key`.
    ///
    /// # Errors
    ///
    /// See [`write`](Self::write).
    pub async fn set_add(&self, key: &[u8], member: &[u8]) -> Result<Link, NodeError> {
        let (key, member) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(member));
        self.write(vec![Change::SetAdd { key, member }]).await
    }

    /// Removes `member` from the set at `key`.
    ///
    /// # Errors
    ///
    /// See [`write`](Self::write).
    pub async fn set_remove(&self, key: &[u8], member: &[u8]) -> Result<Link, NodeError> {
        let (key, member) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(member));
        self.write(vec![Change::SetRemove { key, member }]).await
    }

    /// Writes `changes` atomically as one entry, which is durable when this returns. Values that do
    /// not fit into the entry are stored as [blobs](crate::node::content).
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Write`] if the write was refused and nothing changed, or
    /// [`NodeError::Stopped`] if the outcome is unknown.
    pub async fn write(&self, changes: Vec<Change>) -> Result<Link, NodeError> {
        if !changes.iter().any(is_blob_sized) {
            return self.submit(changes).await?.await;
        }
        match self.submit(changes.clone()).await?.await {
            Err(NodeError::Write(WriteError::TooMuch(TooMuch::Bytes))) => {
                let (changes, _pins) = self.store_as_blobs(changes).await?;
                self.submit(changes).await?.await
            }
            written => written,
        }
    }

    /// Submits a [`write`](Self::write) of `changes`, ordered after all writes submitted earlier.
    /// The returned future resolves when the changes are durable.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped, [`NodeError::Full`] if the memory
    /// limit is reached, or [`NodeError::DiskFull`]. Errors of the write itself come from the returned future.
    pub async fn submit(
        &self,
        changes: Vec<Change>,
    ) -> Result<impl Future<Output = Result<Link, NodeError>> + Send + use<>, NodeError> {
        self.about.capacity.check(&changes)?;
        let (sender, receiver) = oneshot::channel();
        let span = trace::child("store write");
        let context = span.as_ref().map(Span::context);
        self.handle
            .with_delegate(move |delegate, actions| {
                delegate.write(changes, context, sender, actions);
            })
            .await?;
        Ok(async {
            let result = receiver.await.map_err(|_| NodeError::Stopped)?;
            drop(span);
            Ok(result?)
        })
    }

    /// Starts watching the keys that match `pattern`.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn watch(&self, pattern: Pattern) -> Result<watch::Watcher, NodeError> {
        watch::Watcher::begin(self.clone(), pattern).await
    }
}

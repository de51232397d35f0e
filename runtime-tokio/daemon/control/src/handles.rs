//! The node that executes requests, and the channel that carries its replies.

use std::io;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use quorate_app_host::Apps;
use quorate_app_host::events::Events;
use quorate_app_host::instances::Instances;
use quorate_app_host::logs::Logs;
use quorate_app_host::services::Services;
pub use quorate_prover::Provers;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::mirror::Mirror;
use quorate_runtime_tokio::node::stores::Stores;
use quorate_runtime_tokio::rollout::Rollout;
use tokio::sync::mpsc;

use super::backup_state::Backups;
use super::joining_state::Joining;
use super::owner::Owner;
use super::protocol::ranges::EtcdDoc;
use super::protocol::{Failure, Reply, ReplyType};
use super::redaction::filter_reply;
use super::scrub_state::Scrubber;

/// Maximum number of replies queued for a client.
pub const REPLY_QUEUE: usize = 64;
/// A reply with more bytes of values waits until the queue is empty.
const LARGE_REPLY_BYTES: usize = 64 << 10;

/// A node that serves requests.
#[derive(Clone, Debug)]
pub struct NodeHandles {
    pub node: Node,
    pub data: PathBuf,
    /// Whether the node is listening and connected to peers (`quorate up`), rather than opened for
    /// a single command.
    pub running: bool,
    /// The rollout handle, if the node participates in rollouts.
    pub rollout: Option<Rollout>,
    /// The mirroring handle, while the node is running.
    pub mirror: Option<Mirror>,
    /// The application runner, if the node runs applications.
    pub apps: Option<Apps>,
    /// Access to application logs across the mesh. Set only for the main store of a running node.
    pub logs: Option<Logs>,
    /// The applications' instances on all nodes. Set only for the main store of a running node.
    pub instances: Option<Instances>,
    /// The mesh's secondary stores. Set only for the main store of a running node.
    pub stores: Option<Stores>,
    /// The cluster's service catalogue. Set only for the main store of a running node.
    pub services: Option<Services>,
    /// The mesh's pub/sub handle. Set only for the main store of a running node.
    pub events: Option<Events>,
    /// The backup schedule and results. Set only for the main store of a running node.
    pub backups: Option<Backups>,
    /// The scrubber. Set only for the main store of a running node.
    pub scrubber: Option<Scrubber>,
    /// Its part in unattended joining, while it runs and this is the main store.
    pub joining: Option<Joining>,
    /// The owner's credentials. Set only for the main store of a running node.
    pub owner: Option<Owner>,
    /// The mesh's main store, if this is a secondary store.
    pub first: Option<Node>,
    /// The reason why the store is closed to writes, if it is.
    pub closed: Option<String>,
    /// The node's Merkle trees. All handles that serve proofs or status must share them.
    pub provers: Provers,
    /// What the listener for etcd clients reports, if the node has one.
    pub etcd: Arc<EtcdStats>,
}

/// The address and counters of a node's listener for etcd clients.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct EtcdStats {
    /// Set once the listener is open.
    pub url: OnceLock<String>,
    pub connections: AtomicU64,
    pub watches: AtomicU64,
    pub calls: AtomicU64,
    pub failures: AtomicU64,
    pub condition: Mutex<EtcdCondition>,
    /// Whether `--quota-backend-bytes` was given, which the leader applies again after any change.
    pub flag_sets_quota: AtomicBool,
    /// Likewise for `--auto-compaction-retention`.
    pub flag_sets_history_age: AtomicBool,
}

/// What the listener for etcd clients has last found in the registry.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct EtcdCondition {
    /// The number of users, if clients must authenticate as one.
    pub users: Option<u64>,
    /// What needs the operator's attention, with its remedy.
    pub problem: Option<String>,
}

impl EtcdStats {
    /// Returns the current figures, or `None` if there is no listener.
    pub fn report(&self) -> Option<EtcdDoc> {
        let all = [&self.connections, &self.watches, &self.calls, &self.failures];
        let [connections, watches, calls, failures] =
            all.map(|count| count.load(Ordering::Relaxed));
        let url = self.url.get()?.clone();
        let EtcdCondition { users, problem } =
            self.condition.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Some(EtcdDoc { url, connections, watches, calls, failures, users, problem })
    }
}

impl NodeHandles {
    /// Creates the handle for a secondary store of a running node. `first` is the main store, which
    /// has the node aliases.
    pub fn further(node: Node, data: PathBuf, first: Option<Node>) -> NodeHandles {
        NodeHandles {
            node,
            data,
            running: true,
            rollout: None,
            mirror: None,
            apps: None,
            logs: None,
            instances: None,
            stores: None,
            services: None,
            events: None,
            backups: None,
            scrubber: None,
            joining: None,
            owner: None,
            first,
            closed: None,
            provers: Provers::default(),
            etcd: Arc::default(),
        }
    }

    /// Makes this handle use the Merkle trees of the node's other handles.
    #[must_use]
    pub fn with_provers(self, provers: &Provers) -> NodeHandles {
        NodeHandles { provers: provers.clone(), ..self }
    }
}

/// The channel for replies to a request. A send error means that the client has disconnected.
pub type ReplySender = mpsc::Sender<Reply>;

/// That channel as a handler has it, which takes only the documents that its operation declares.
pub struct Replies<R> {
    sender: ReplySender,
    documents: PhantomData<fn(R)>,
}

impl<R> std::fmt::Debug for Replies<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.sender.fmt(f)
    }
}

impl<R> Clone for Replies<R> {
    fn clone(&self) -> Replies<R> {
        Replies { sender: self.sender.clone(), documents: PhantomData }
    }
}

impl<R: ReplyType> Replies<R> {
    #[must_use]
    pub fn new(sender: ReplySender) -> Replies<R> {
        Replies { sender, documents: PhantomData }
    }

    pub fn send(&self, reply: impl Into<R>) -> impl Future<Output = Result<(), Failure>> + Send {
        send(&self.sender, Reply::Document(reply.into().erase()))
    }

    /// Sends complete lines of output.
    pub fn send_lines(&self, text: Vec<u8>) -> impl Future<Output = Result<(), Failure>> + Send {
        send(&self.sender, Reply::Lines(text))
    }

    /// Sends one piece of a blob or a file.
    pub fn send_piece(&self, piece: Bytes) -> impl Future<Output = Result<(), Failure>> + Send {
        send(&self.sender, Reply::Piece(piece))
    }

    /// Returns the channel for code that sends only some of these documents.
    #[must_use]
    pub fn narrow<S: ReplyType + Into<R>>(&self) -> Replies<S> {
        Replies::new(self.sender.clone())
    }

    /// Waits until the client has disconnected.
    pub fn closed(&self) -> impl Future<Output = ()> + Send {
        self.sender.closed()
    }
}

async fn send(replies: &ReplySender, reply: Reply) -> Result<(), Failure> {
    let disconnected = |_| Failure::failed("the client has disconnected");
    if matches!(&reply, Reply::Document(document) if document.stored_bytes() > LARGE_REPLY_BYTES) {
        drop(replies.reserve_many(replies.max_capacity()).await.map_err(disconnected)?);
    }
    replies.reserve().await.map_err(disconnected)?.send(filter_reply(reply));
    Ok(())
}

/// Runs file system work off the async threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

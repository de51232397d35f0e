//! Client API for the node's cluster: membership, the registry, leases and locks.
//!
//! ```no_run
//! # async fn run(node: quorate_runtime_tokio::Node) -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_runtime_tokio::node::cluster::{Read, WriteOptions};
//!
//! let cluster = node.cluster();
//! let written = cluster.put("colour", "green", WriteOptions::default()).await?;
//! let (_, item) = cluster.get("colour", Read::Linearizable).await?;
//! assert_eq!(item.unwrap().value, "green");
//! // Succeeds only if the key has not changed since that write.
//! let options = WriteOptions { previous: Some(written.revision), ..WriteOptions::default() };
//! cluster.put("colour", "blue", options).await?;
//! # Ok(()) }
//! ```
//!
//! Requests can be made on any node of the cluster; a follower forwards them to the leader. Every
//! request completes by its deadline. [`ClusterError::Refused`] with [`Error::Unknown`] is the only
//! response of the cluster that leaves the outcome undetermined.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_cluster::cluster::Command;
use quorate_cluster::registry::{Command as Change, Reply};
use quorate_machine::NodeId;
use quorate_node::Node as Machine;
use quorate_store::membership::State;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::{Node, NodeEdge};
use crate::host::edge::Actions;
use crate::host::handle::{Handle, Stopped};
use crate::task;
use crate::trace::{self, Span};

mod backup;
mod condition;
pub(super) mod external;
mod ranges;
mod survey;
mod upgrade;

pub use super::requests::ClusterView;
pub use backup::RestoreError;
pub use condition::{ScrubCursor, ScrubStep};
use external::External;
pub use external::{ExternalStatus, Responder, Transport};
pub use quorate_cluster::cluster::{
    ClusterId, Condition, Error, ForeignPeer, Halt, Health, InvalidState, Levels, LocalState,
    MemberStatus, Reach, Read, Request, Role, Seat, State as RegistrySnapshot, Status,
    SuspensionState, WatchEnd, WatchUpdate, first_revision_after_restore,
};
pub use quorate_cluster::log::{Repair, Stranded, TimingBounds};
pub use quorate_cluster::registry::kv;
pub use quorate_cluster::registry::{
    Candidate, Change as Happened, Compare, Fence, Holder, Item, LeaseView, NameView, Op, Outcome,
    Query, Refusal, Relation, Subject, Target,
};
pub use ranges::{KvError, RangeWatch, Replica, Usage};
pub use upgrade::UpgradeError;

/// Default timeout of a request. It is [adaptive](Cluster::with_adaptive_timeout).
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before retrying to add a member to which the leader has no link yet.
const ADD_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Number of consumed watch updates that are acknowledged to the state machine in one batch.
const ACK_BATCH: usize = quorate_cluster::cluster::WINDOW / 4;

/// Page size for listing all locks or leases.
const PAGE: u32 = 256;

/// A client for the cluster of a [`Node`]. Clones refer to the same cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    handle: Handle<NodeEdge>,
    pub(super) me: NodeId,
    timeout: Duration,
    is_adaptive: bool,
    /// Set if the registry is in an external etcd cluster.
    external: Option<Arc<External>>,
}

/// Why a cluster request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// The cluster returned an error.
    #[error(transparent)]
    Refused(#[from] Error),
    /// The awaited condition did not occur within the timeout.
    #[error("timed out waiting for the cluster")]
    TimedOut,
    /// The leader's response does not match the request.
    #[error("the leader's response does not match the request")]
    BadReply,
    /// The node has stopped.
    #[error("the node has stopped; the request may or may not have been executed")]
    Stopped,
}

impl From<Stopped> for ClusterError {
    fn from(_: Stopped) -> ClusterError {
        ClusterError::Stopped
    }
}

/// The preconditions of a write, and the lease to attach to its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// The lease to attach: the key is deleted when the lease ends. Ignored for a delete.
    pub lease: Option<u64>,
    /// The required revision of the key's last change, or 0 if the key must not exist.
    pub previous: Option<u64>,
    /// The fencing token of a lock that the writer must still hold.
    pub fence: Option<Fence>,
}

/// The result of a successful put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The key's new revision.
    pub revision: u64,
    /// Number of times that the key has been written since it was created.
    pub version: u64,
}

/// The result of a successful delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The registry revision as of which the key is absent.
    pub revision: u64,
    /// Whether the key existed.
    pub existed: bool,
}

/// A transaction: runs `then` if all comparisons in `compare` are true, and `otherwise` if not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// The conditions to evaluate.
    pub compare: Vec<Compare>,
    /// The operations to run if all conditions are true.
    pub then: Vec<Op>,
    /// The operations to run if any condition is false.
    pub otherwise: Vec<Op>,
    /// The fencing token of a lock that the writer must still hold.
    pub fence: Option<Fence>,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnDone {
    /// The registry revision after the transaction.
    pub revision: u64,
    /// Whether all comparisons succeeded.
    pub held: bool,
    /// The result of each operation that ran.
    pub outcomes: Vec<Outcome>,
}

/// Options for listing keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List {
    /// List only keys with this prefix.
    pub prefix: Bytes,
    /// List only keys after this one.
    pub after: Option<Bytes>,
    /// Maximum number of keys to return. 0 means as many as fit in a page.
    pub limit: u32,
    /// Whether to omit the values.
    pub keys_only: bool,
}

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    /// The registry revision at which the page was read.
    pub revision: u64,
    /// The items, in order.
    pub items: Vec<T>,
    /// Whether more items follow the last one.
    pub more: bool,
}

/// The result of renewing a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewed {
    /// The lease's time to live, counted from the leader's next log entry.
    pub ttl: Duration,
    /// Fencing tokens of the locks that the lease's holder has been asked to release.
    pub stepping_down: Vec<u64>,
}

/// The result of a holder releasing or losing a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteppedDown {
    /// The fencing token of the grant that ended.
    pub token: u64,
    /// The lock's new holder, if any.
    pub next: Option<Holder>,
}

impl Node {
    /// Returns a client for this node's cluster. The node need not be in a cluster yet.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        let external = self.about.external.get().cloned();
        let (handle, me) = (self.handle.clone(), self.id());
        Cluster { handle, me, timeout: DEFAULT_TIMEOUT, is_adaptive: true, external }
    }
}

/// Requests and membership.
impl Cluster {
    /// Returns a client for the same cluster with a different request timeout.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Cluster {
        Cluster { timeout, is_adaptive: false, ..self }
    }

    /// Like [`with_timeout`](Self::with_timeout), but while the election timeout is above its
    /// minimum, a request may take longer by twice the difference.
    #[must_use]
    pub fn with_adaptive_timeout(self, timeout: Duration) -> Cluster {
        Cluster { timeout, is_adaptive: true, ..self }
    }

    /// Returns a function from the current slack to the request timeout, both in milliseconds.
    fn timeout_ms(&self) -> impl Fn(u64) -> u64 + Send + use<> {
        let (timeout_ms, is_adaptive) = (millis(self.timeout), self.is_adaptive);
        move |slack_ms| timeout_ms.saturating_add(if is_adaptive { slack_ms } else { 0 })
    }

    /// Returns the request timeout.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Sends a request, batched with concurrent ones, and waits for the response, which arrives by
    /// the deadline.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Refused`] with the cluster's error, or [`ClusterError::Stopped`].
    pub async fn request(&self, request: Request) -> Result<Reply, ClusterError> {
        match self.request_once(request.clone()).await {
            Err(error) if self.has_made_room_for(&request, &error).await => {
                self.request_once(request).await
            }
            result => result,
        }
    }

    async fn request_once(&self, request: Request) -> Result<Reply, ClusterError> {
        let span = trace::child(span_name(&request));
        let receiver = self.enqueue(request, self.timeout_ms(), span.as_ref()).await?;
        let result = receiver.await.map_err(|_| ClusterError::Stopped)?;
        if let (Some(span), Err(error)) = (span, &result) {
            span.error(span_error(error)).end();
        }
        Ok(result?)
    }

    /// Passes a request to this node's registry, and returns the channel of its response.
    pub(super) async fn enqueue(
        &self,
        request: Request,
        timeout_ms: impl FnOnce(u64) -> u64 + Send + 'static,
        span: Option<&Span>,
    ) -> Result<oneshot::Receiver<Result<Reply, Error>>, ClusterError> {
        let ((sender, receiver), context) = (oneshot::channel(), span.map(Span::context));
        if let Some(external) = &self.external {
            external.submit(|it| (it.enqueue(request, timeout_ms(0), sender), it.gathered()))?;
            return Ok(receiver);
        }
        let enqueue = move |edge: &mut NodeEdge, _: &mut Actions<'_, _>| {
            let timeout_ms = timeout_ms(edge.requests().slack_ms);
            let ticket = edge.requests().enqueue(request, timeout_ms, sender);
            edge.trace_request(ticket, context);
        };
        self.handle.tell_edge(enqueue).await?;
        Ok(receiver)
    }

    /// Creates a cluster with this node as its only voter.
    ///
    /// # Errors
    ///
    /// Returns [`Error::InCluster`] if the node is already in a cluster.
    pub async fn init(&self) -> Result<ClusterId, ClusterError> {
        self.require_own()?;
        let (sender, receiver) = oneshot::channel();
        let init =
            move |edge: &mut NodeEdge, actions: &mut Actions<'_, _>| edge.init(sender, actions);
        self.handle.tell_edge(init).await?;
        receiver.await.map_err(|_| ClusterError::Stopped)??;
        self.status().await?.cluster.ok_or(ClusterError::Refused(Error::NoCluster))
    }

    /// Adds a node of the mesh to the cluster in the role `seat`, and returns once it has that
    /// role. If the node has just joined the mesh and has no link to the leader yet, waits for the
    /// link.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error, such as [`Error::WrongSeat`] if the node does not support the
    /// cluster's feature level.
    pub async fn add(&self, node: NodeId, seat: Seat) -> Result<(), ClusterError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let timeout = deadline.saturating_duration_since(Instant::now()).max(ADD_RETRY_DELAY);
            let result =
                self.clone().with_timeout(timeout).request(Request::Add { node, seat }).await;
            match result {
                Err(ClusterError::Refused(Error::Unreachable(_)))
                    if Instant::now() + ADD_RETRY_DELAY < deadline =>
                {
                    tokio::time::sleep(ADD_RETRY_DELAY).await;
                }
                answered => return answered.map(drop),
            }
        }
    }

    /// Removes a member from the cluster.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn remove(&self, node: NodeId) -> Result<(), ClusterError> {
        self.request(Request::Remove { node }).await.map(drop)
    }

    /// Deletes the cluster and all its data. This node must be its only member. Another cluster can
    /// then add the node.
    ///
    /// # Errors
    ///
    /// Returns [`Error::OthersTakePart`] if the cluster has other members.
    pub async fn dissolve(&self) -> Result<(), ClusterError> {
        self.request(Request::Dissolve).await.map(drop)
    }

    /// Recovers from the permanent loss of a quorum by forming a new single-node cluster from this
    /// node's registry. Writes that the other members acknowledged but this node did not receive
    /// are lost, and those members discard them if they return. Fencing tokens continue to
    /// increase. Watches from revisions of the old cluster end with [`WatchUpdate::Compacted`],
    /// because changes that they saw may have been undone. Returns the new cluster's ID.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotLost`] if the cluster may still elect a leader. Returns
    /// [`Error::GivesUp`], which lists all other voters, unless `without` names exactly those. A
    /// newly added node that knows of no voter leaves the cluster and returns [`Error::NoCluster`].
    pub async fn recover(
        &self,
        without: impl IntoIterator<Item = NodeId>,
    ) -> Result<ClusterId, ClusterError> {
        let (sender, receiver) = oneshot::channel();
        self.require_own()?;
        let without = without.into_iter().collect();
        let recover = move |edge: &mut NodeEdge, actions: &mut Actions<'_, _>| {
            edge.recover(without, sender, actions);
        };
        self.handle.tell_edge(recover).await?;
        receiver.await.map_err(|_| ClusterError::Stopped)??;
        self.status().await?.cluster.ok_or(ClusterError::Refused(Error::NoCluster))
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error, such as [`Error::Behind`] if the learner has not caught up.
    pub async fn promote(&self, node: NodeId) -> Result<(), ClusterError> {
        self.request(Request::Promote { node }).await.map(drop)
    }

    /// Transfers leadership to the voter `to`, or to the most up-to-date voter if `to` is `None`.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn hand_over(&self, to: Option<NodeId>) -> Result<(), ClusterError> {
        self.request(Request::HandOver { to }).await.map(drop)
    }

    /// Returns this node's view of its cluster, without contacting other nodes.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn status(&self) -> Result<Status, ClusterError> {
        match self.external() {
            Some(external) => self.external_status(external.report).await,
            None => Ok(self.handle.query(|machine, _| machine.cluster().status()).await?),
        }
    }

    /// Returns the voters that were removed from the mesh. They are unreachable but still count
    /// towards the quorum size, so they should be [removed](Cluster::remove) from the cluster too.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn cut_off(&self) -> Result<Vec<NodeId>, ClusterError> {
        Ok(self.handle.query(|machine, _| cut_off_voters(machine)).await?)
    }

    /// Returns a watch channel with this node's status in its cluster. Changes are published
    /// immediately.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn life(&self) -> Result<watch::Receiver<ClusterView>, ClusterError> {
        match &self.external {
            Some(external) => external.submit(|requests| (requests.life(), None)),
            None => {
                let cluster = self.status().await?.cluster;
                let life = self.handle.with_edge(move |edge, _| {
                    edge.requests().note_restored(cluster);
                    edge.requests().life()
                });
                Ok(life.await?)
            }
        }
    }
}

fn span_name(request: &Request) -> &'static str {
    match request {
        Request::Change(_) => "registry write",
        Request::Query { .. } => "registry read",
        Request::KeepAlive { .. } => "renew lease",
        _ => "change cluster",
    }
}

/// Classifies an error for a span. A failed precondition is an answer like any other.
fn span_error(error: &Error) -> Option<&'static str> {
    match error {
        Error::Refused(_) => None,
        Error::Unavailable(_) => Some("the cluster is unavailable"),
        Error::Unknown(_) => Some("the outcome is unknown"),
        Error::Busy => Some("too many requests are pending"),
        _ => Some("the request was rejected"),
    }
}

/// See [`Cluster::cut_off`].
pub(super) fn cut_off_voters(machine: &Machine) -> Vec<NodeId> {
    let Some(store) = machine.store() else { return Vec::new() };
    let is_out = |node: &NodeId| {
        let member = store.membership().get(node);
        member.is_some_and(|member| matches!(member.state, State::Removed | State::Forked))
    };
    let voters = machine.cluster().status().members.into_iter();
    let voters = voters.filter(|member| member.seat != Seat::Learner).map(|member| member.node);
    voters.filter(is_out).collect()
}

/// The registry and leases.
impl Cluster {
    /// Reads `key`. Returns the registry revision of the read, and the item if the key exists.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn get(
        &self,
        key: impl Into<Bytes>,
        read: Read,
    ) -> Result<(u64, Option<Item>), ClusterError> {
        match self.query(Query::Get { key: key.into() }, read).await? {
            Reply::Value { revision, item } => Ok((revision, item)),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Lists keys and their values, in key order.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn list(&self, list: List, read: Read) -> Result<Page<Item>, ClusterError> {
        let List { prefix, after, limit, keys_only } = list;
        let limit = if limit == 0 { u32::MAX } else { limit };
        match self.query(Query::List { prefix, after, limit, keys_only }, read).await? {
            Reply::Items { revision, items, more } => Ok(Page { revision, items, more }),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Sets the value of `key` if the preconditions in `options` are met.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error: [`Refusal::StaleRevision`] or [`Refusal::StaleToken`] if a
    /// precondition fails.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: WriteOptions,
    ) -> Result<Written, ClusterError> {
        let WriteOptions { lease, previous, fence } = options;
        let (key, value) = (key.into(), value.into());
        match self.change(Change::Put { key, value, lease, previous, fence }).await? {
            Reply::Written { revision, version } => Ok(Written { revision, version }),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Deletes `key` if the preconditions in `options` are met.
    ///
    /// # Errors
    ///
    /// See [`put`](Self::put).
    pub async fn delete(
        &self,
        key: impl Into<Bytes>,
        options: WriteOptions,
    ) -> Result<Deleted, ClusterError> {
        let WriteOptions { lease: _, previous, fence } = options;
        match self.change(Change::Delete { key: key.into(), previous, fence }).await? {
            Reply::Deleted { revision, existed } => Ok(Deleted { revision, existed }),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Executes a transaction atomically.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn txn(&self, txn: Txn) -> Result<TxnDone, ClusterError> {
        let Txn { compare, then, otherwise, fence } = txn;
        match self.change(Change::Txn { compare, then, otherwise, fence }).await? {
            Reply::Txn { revision, held, outcomes } => Ok(TxnDone { revision, held, outcomes }),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Watches `target` for changes, starting at revision `from`, or from now if `from` is `None`.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped. The watch itself reports all
    /// other errors.
    pub async fn watch(
        &self,
        target: Target,
        from: Option<u64>,
    ) -> Result<ClusterWatch, ClusterError> {
        let (watch, updates) = match &self.external {
            Some(external) => external.submit(|requests| {
                let (watch, updates, command) = requests.watch(target, from);
                ((watch, updates), Some(command))
            })?,
            None => {
                self.handle
                    .with_edge(move |edge, actions| edge.watch_cluster(target, from, actions))
                    .await?
            }
        };
        Ok(ClusterWatch { cluster: self.clone(), watch, updates, taken: 0 })
    }

    /// Grants a new lease to this node and returns its ID. Renew it at intervals of one third of
    /// `ttl`.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn grant(&self, ttl: Duration) -> Result<u64, ClusterError> {
        match self.change(Change::Grant { ttl_ms: millis(ttl), node: self.me }).await? {
            Reply::Granted { lease, .. } => Ok(lease),
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Renews a lease.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error, such as [`Refusal::UnknownLease`] if the lease has ended.
    pub async fn keep_alive(&self, lease: u64) -> Result<Renewed, ClusterError> {
        match self.request(Request::KeepAlive { lease }).await? {
            Reply::Renewed { ttl_ms, stepping_down, .. } => {
                Ok(Renewed { ttl: Duration::from_millis(ttl_ms), stepping_down })
            }
            _ => Err(ClusterError::BadReply),
        }
    }

    /// Revokes a lease, which deletes the keys and releases the locks attached to it.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn revoke(&self, lease: u64) -> Result<(), ClusterError> {
        self.change(Change::Revoke { lease }).await.map(drop)
    }

    /// Returns the holder and the candidates of the lock or election `name`, or `None` if it has
    /// neither.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn name(
        &self,
        name: impl Into<Bytes>,
        read: Read,
    ) -> Result<Option<NameView>, ClusterError> {
        match self.query(Query::Name { name: name.into() }, read).await {
            Ok(Reply::Name { name, .. }) => Ok(Some(name)),
            Ok(_) => Err(ClusterError::BadReply),
            Err(ClusterError::Refused(Error::Refused(Refusal::UnknownName))) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists the locks and elections whose names start with `prefix`, with their holders but not
    /// their candidates.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn names(
        &self,
        prefix: impl Into<Bytes>,
        read: Read,
    ) -> Result<Vec<NameView>, ClusterError> {
        let prefix = prefix.into();
        let (mut all, mut after) = (Vec::<NameView>::new(), None);
        loop {
            let query = Query::Names { prefix: prefix.clone(), after: after.take(), limit: PAGE };
            let Reply::Names { names, more, .. } = self.query(query, read).await? else {
                return Err(ClusterError::BadReply);
            };
            all.extend(names);
            after = all.last().map(|last| last.name.clone());
            if !more || after.is_none() {
                return Ok(all);
            }
        }
    }

    pub(super) async fn change(&self, change: Change) -> Result<Reply, ClusterError> {
        self.request(Request::Change(change)).await
    }

    async fn query(&self, query: Query, read: Read) -> Result<Reply, ClusterError> {
        self.request(Request::Query { query, read }).await
    }
}

/// A watch on the registry. Dropping it cancels the watch.
#[derive(Debug)]
pub struct ClusterWatch {
    cluster: Cluster,
    watch: u64,
    updates: mpsc::Receiver<WatchUpdate>,
    taken: usize,
}

impl ClusterWatch {
    /// Returns the next update. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn next(&mut self) -> Result<WatchUpdate, ClusterError> {
        if self.taken >= ACK_BATCH || (self.taken > 0 && self.updates.is_empty()) {
            let (watch, count) = (self.watch, self.taken);
            let taken = move |_: &mut NodeEdge, actions: &mut Actions<'_, _>| {
                actions.command(super::requests::taken(watch, count));
            };
            match &self.cluster.external {
                Some(external) => {
                    external.submit(|_| ((), Some(Command::Taken { watch, count })))?;
                }
                None => self.cluster.handle.tell_edge(taken).await?,
            }
            // Reset only after the await: if the future is dropped earlier, no acknowledgement was
            // sent.
            self.taken = 0;
        }
        let update = self.updates.recv().await.ok_or(ClusterError::Stopped)?;
        self.taken += 1;
        Ok(update)
    }
}

impl Drop for ClusterWatch {
    fn drop(&mut self) {
        let (handle, watch) = (self.cluster.handle.clone(), self.watch);
        if let Some(external) = &self.cluster.external {
            drop(external.submit(|requests| ((), requests.unwatch(watch))));
        } else if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            drop(runtime.spawn(task::boxed(async move {
                let end =
                    handle.tell_edge(move |edge, actions| edge.unwatch_cluster(watch, actions));
                // Ignore the error: a stopped node has no watches.
                let _ = end.await;
            })));
        }
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The former name of [`SuspensionState`].
#[deprecated(note = "renamed to `SuspensionState`")]
pub use self::SuspensionState as Standing;

/// The former name of [`WriteOptions`].
#[deprecated(note = "renamed to `WriteOptions`")]
pub type Given = WriteOptions;

/// The former name of [`ClusterView`].
#[deprecated(note = "renamed to `ClusterView`")]
pub type Life = ClusterView;

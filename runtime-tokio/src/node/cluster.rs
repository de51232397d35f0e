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

pub use quorate_cluster::client::ClusterError;
use quorate_cluster::client::Connection;
use quorate_cluster::cluster::Command;
use quorate_cluster::registry::Reply;
use quorate_machine::{NodeId, WallTime};
use quorate_node::Node as Machine;
use quorate_store::membership::State;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::{Node, NodeDelegate};
use crate::host::delegate::Actions;
use crate::host::handle::{Handle, Stopped};
use crate::task;
use crate::trace::{self, Span};

mod backup;
mod condition;
pub(super) mod external;
mod ranges;
mod registry;
mod survey;
mod upgrade;

pub use super::requests::ClusterView;
pub use backup::RestoreError;
pub use condition::{ScrubCursor, ScrubStep};
use external::External;
pub use external::{ExternalStatus, Responder, Transport};
pub use quorate_cluster::cluster::{
    ClusterId, Condition, Error, ForeignPeer, Halt, Health, InvalidState, Levels, LocalState,
    MemberRole, MemberStatus, Reach, Read, Request, Role, State as RegistrySnapshot, Status,
    SuspensionState, WatchEnd, WatchUpdate, first_revision_after_restore,
};
pub use quorate_cluster::log::{Repair, Stranded, TimingBounds};
pub use quorate_cluster::registry::kv;
pub use quorate_cluster::registry::{
    Candidate, Change as Happened, Compare, Fence, Holder, Item, LeaseView, NameView, Op, Outcome,
    Query, Refusal, Relation, Subject, Target,
};
pub use ranges::{KvError, RangeWatch, Replica, Usage};
pub use registry::{
    Deleted, List, Page, Renewed, SteppedDown, Txn, TxnDone, WriteOptions, Written,
};

/// Default timeout of a request. It is [adaptive](Cluster::with_adaptive_timeout).
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before retrying to add a member to which the leader has no link yet.
const ADD_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Number of consumed watch updates that are acknowledged to the state machine in one batch.
const ACK_BATCH: usize = quorate_cluster::cluster::WINDOW / 4;

/// A client for the cluster of a [`Node`]. Clones refer to the same cluster.
#[derive(Clone, Debug)]
pub struct Cluster {
    handle: Handle<NodeDelegate>,
    pub(super) me: NodeId,
    timeout: Duration,
    is_adaptive: bool,
    /// Set if the registry is in an external etcd cluster.
    external: Option<Arc<External>>,
}

impl Connection for Cluster {
    fn me(&self) -> NodeId {
        self.me
    }

    fn wall(&self) -> WallTime {
        crate::host::wall()
    }

    async fn sleep(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    async fn request(&self, request: Request) -> Result<Reply, ClusterError> {
        Cluster::request(self, request).await
    }

    async fn levels(&self) -> Result<Levels, ClusterError> {
        Cluster::levels(self).await
    }
}

impl From<Stopped> for ClusterError {
    fn from(_: Stopped) -> ClusterError {
        ClusterError::Stopped
    }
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
        let enqueue = move |delegate: &mut NodeDelegate, _: &mut Actions<'_, _>| {
            let timeout_ms = timeout_ms(delegate.requests().slack_ms);
            let ticket = delegate.requests().enqueue(request, timeout_ms, sender);
            delegate.trace_request(ticket, context);
        };
        self.handle.tell_delegate(enqueue).await?;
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
        let init = move |delegate: &mut NodeDelegate, actions: &mut Actions<'_, _>| {
            delegate.init(sender, actions);
        };
        self.handle.tell_delegate(init).await?;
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
    pub async fn add(&self, node: NodeId, seat: MemberRole) -> Result<(), ClusterError> {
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
        let recover = move |delegate: &mut NodeDelegate, actions: &mut Actions<'_, _>| {
            delegate.recover(without, sender, actions);
        };
        self.handle.tell_delegate(recover).await?;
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
                let life = self.handle.with_delegate(move |delegate, _| {
                    delegate.requests().note_restored(cluster);
                    delegate.requests().life()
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
    let voters =
        voters.filter(|member| member.seat != MemberRole::Learner).map(|member| member.node);
    voters.filter(is_out).collect()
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
            let taken = move |_: &mut NodeDelegate, actions: &mut Actions<'_, _>| {
                actions.command(super::requests::taken(watch, count));
            };
            match &self.cluster.external {
                Some(external) => {
                    external.submit(|_| ((), Some(Command::Taken { watch, count })))?;
                }
                None => self.cluster.handle.tell_delegate(taken).await?,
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
                let end = handle.tell_delegate(move |delegate, actions| {
                    delegate.unwatch_cluster(watch, actions);
                });
                // Ignore the error: a stopped node has no watches.
                let _ = end.await;
            })));
        }
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

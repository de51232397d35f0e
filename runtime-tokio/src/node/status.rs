//! Status reports about a node and its peers.

use bytes::Bytes;
use quorate_cluster::cluster::{self, SuspensionState};
use quorate_machine::{NodeId, WallTime};
use quorate_node as core;
use quorate_store::hash::Hash;
use quorate_store::hlc::MAX_DRIFT_MS;
use quorate_store::membership::State;
use quorate_store::sigchain::{Fork, ForkProof};
use quorate_store::store::{Change, Founding, Sealing, Store};

use super::cluster::cut_off_voters;
use super::prune::Replaced;
use super::read::ENDS;
use super::{Node, NodeError};
use crate::host::handle::Metrics;
use crate::host::wall;
pub use crate::net::metrics::FlowMetrics;

/// Time for which the reason for disconnecting a peer is reported, in milliseconds.
const RECENT_DISCONNECT_MS: u64 = 600_000;

/// A node's status.
#[derive(Clone, Debug)]
pub struct Status {
    /// The store's genesis record, from which its ID is derived.
    pub founding: Option<Founding>,
    /// A digest of the store's readable state. Equal digests mean equal stores.
    pub digest: Option<Hash>,
    /// All current and former members of the mesh.
    pub members: Vec<Member>,
    /// The known forks (two entries with the same author and sequence number), each with the hash
    /// of its proof.
    pub forks: Vec<(Fork, Hash)>,
    /// Number of keys and set members that were ever written.
    pub slots: usize,
    /// Number of keys with conflicting concurrent writes.
    pub conflicts: usize,
    /// The state machine's counters.
    pub node: core::Status,
    /// The host's metrics.
    pub host: Metrics,
    /// Number of corrupt records found since startup.
    pub corrupted: u64,
    /// See [`Node::was_suspect`].
    pub suspect: bool,
    /// Set if the node is not participating in its cluster because its journal may have been rolled
    /// back. The value shows what it is waiting for.
    pub stands_aside: Option<SuspensionState>,
    /// Whether the node is or was a member of a cluster.
    pub in_cluster: bool,
    /// The number of voters in the cluster, and how many of them are reachable, including this
    /// node.
    pub voters: (usize, usize),
    /// The voters that are unreachable.
    pub voters_away: Vec<NodeId>,
    /// If writes are refused because this node's clock was ahead, the time at which they resume.
    pub writes_from: Option<WallTime>,
    /// See [`Cluster::cut_off`](super::cluster::Cluster::cut_off).
    pub cut_off: Vec<NodeId>,
    /// See [`Node::replaced`]. Always `None` in the result of `quick_status`.
    pub replaced: Option<Replaced>,
}

/// A current or former member of the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's ID.
    pub node: NodeId,
    /// The node that invited it.
    pub invited_by: NodeId,
    /// Its membership state.
    pub state: State,
    /// The highest sequence number of its chain that is stored on this node and takes effect.
    pub height: u64,
}

impl Node {
    /// Returns this node's status. Computing the digest scans every key, outside the node's own
    /// task.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn status(&self) -> Result<Status, NodeError> {
        let (status, store) = self.collect_status().await?;
        let digest = store.as_ref().map(Store::digest);
        Ok(Status { digest, replaced: self.replaced_in(store).await, ..status })
    }

    /// Like [`status`](Self::status), but without the digest. The cost does not grow with the
    /// store, so it is suitable for polling.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn quick_status(&self) -> Result<Status, NodeError> {
        Ok(self.collect_status().await?.0)
    }

    /// Returns whether corrupt records were found, and the node has since fetched all that its peers
    /// have of them. `status` is a recent [status](Self::quick_status).
    #[must_use]
    pub fn is_repaired(&self, status: &Status) -> bool {
        let is_complete =
            status.node.writable && status.node.lost.is_none() && status.node.gaps == 0;
        status.corrupted > 0 && status.corrupted <= self.about.damaged_at_start && is_complete
    }

    /// Returns whether the log is suspect, and its members have not yet confirmed that it is whole.
    pub(crate) async fn is_recovering(&self) -> Result<bool, NodeError> {
        Ok(self.was_suspect() && !self.handle.peek(|machine| machine.status().writable).await?)
    }

    /// Returns whether the log was damaged at startup, and may still lack records that peers have.
    pub async fn lacks_records(&self) -> Result<bool, NodeError> {
        Ok(self.about.damaged_at_start > 0 && self.is_recovering().await?)
    }

    /// Returns whether the writes in progress reach the disk within `limit`. Queries wait for them.
    pub async fn is_disk_responsive(&self, limit: std::time::Duration) -> bool {
        tokio::time::timeout(limit, self.handle.query(|_, _| ())).await.is_ok()
    }

    /// Returns the host's metrics. This does not wait for the disk, so it is suitable as a liveness
    /// check.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn metrics(&self) -> Result<Metrics, NodeError> {
        Ok(self.handle.metrics().await?)
    }

    /// Returns the state machine's counters since the node started.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn counters(&self) -> Result<core::Counters, NodeError> {
        Ok(self.handle.peek(core::Node::counters).await?)
    }

    /// Returns the connected peers, each with the number of blob parts that may be requested from
    /// it at once.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn blob_windows(&self) -> Result<Vec<(NodeId, usize)>, NodeError> {
        Ok(self.handle.peek(|machine| machine.blob_windows().collect()).await?)
    }

    /// Returns the state of flow control on the peer connections, which all stores share.
    #[must_use]
    pub fn flow_metrics(&self) -> FlowMetrics {
        self.about.connections.flow_metrics()
    }

    async fn collect_status(&self) -> Result<(Status, Option<Store>), NodeError> {
        let read = |machine: &core::Node, delegate: &mut super::NodeDelegate| {
            let cluster = machine.cluster();
            let (in_cluster, voters) = (cluster.id().is_some(), voters(&cluster.status()));
            let of_cluster = (cluster.stands_aside(), in_cluster, voters, cut_off_voters(machine));
            (machine.store().cloned(), machine.status(), delegate.corruptions(), of_cluster)
        };
        let (store, node, corrupted, of_cluster) = self.handle.query(read).await?;
        let (stands_aside, in_cluster, (voters, voters_away), cut_off) = of_cluster;
        let latest = store.as_ref().map(|store| store.clock().last());
        let ahead = latest.filter(|latest| latest.is_future(wall()));
        let host = self.handle.metrics().await?;
        let members = |store: &Store| {
            let member = |(node, member): (&NodeId, &quorate_store::membership::Member)| Member {
                node: *node,
                invited_by: member.invited_by,
                state: member.state,
                height: store.membership().keys_of(node).map(|key| store.tip(&key).height).sum(),
            };
            store.membership().iter().map(member).collect()
        };
        let forks = |store: &Store| {
            store.forks().values().map(|of| (of.fork, proof_hash(&of.proof))).collect()
        };
        let damaged = node.damaged;
        let status = Status {
            founding: store.as_ref().map(|store| store.founding()),
            members: store.as_ref().map_or_default(members),
            forks: store.as_ref().map_or_default(forks),
            slots: store.as_ref().map_or(0, |store| store.dag().len()),
            conflicts: store
                .as_ref()
                .map(Store::dag)
                .map_or(0, |dag| dag.undecided_count() - dag.undecided_under(ENDS.as_bytes())),
            digest: None,
            node,
            host,
            // Take the maximum, because a corrupt record that was read is included in both counts.
            corrupted: corrupted.max(damaged),
            suspect: self.was_suspect(),
            stands_aside,
            in_cluster: in_cluster || self.about.external.get().is_some(),
            voters,
            voters_away,
            writes_from: ahead.map(|ahead| WallTime(ahead.wall().0 - MAX_DRIFT_MS)),
            cut_off,
            replaced: None,
        };
        Ok((status, store))
    }

    /// Returns the error with which any `put` would be refused now, if there is one.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn write_refusal(&self) -> Result<Option<NodeError>, NodeError> {
        let refusal = self.handle.peek(|machine| machine.write_refusal(wall())).await?;
        let put = Change::Put { key: Bytes::new(), value: Bytes::new() };
        Ok(refusal.map(NodeError::Write).or_else(|| self.about.capacity.check(&[put]).err()))
    }

    /// Returns the store's encryption status, or `None` if it is not encrypted.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn sealing(&self) -> Result<Option<Sealing>, NodeError> {
        let read = |machine: &core::Node| machine.store().and_then(|store| store.sealing());
        Ok(self.handle.query(move |machine, _| read(machine)).await?)
    }

    /// Returns a digest of the store's readable state once it is durable. Equal digests mean equal
    /// stores.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn digest(&self) -> Result<Option<Hash>, NodeError> {
        let store = self.handle.query(|machine, _| machine.store().cloned()).await?;
        Ok(store.map(|store| store.digest()))
    }

    /// Returns the status of every connected or known peer, and the host's metrics.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn peers(&self) -> Result<(Vec<core::PeerStatus>, Metrics), NodeError> {
        let peers = self.handle.query(|machine, _| machine.peers()).await?;
        Ok((peers, self.handle.metrics().await?))
    }

    /// Returns the peers that this node disconnected in the last ten minutes and that have not
    /// reconnected, each with the reason.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn let_go(&self) -> Result<Vec<(NodeId, core::Disconnect)>, NodeError> {
        let since = WallTime(wall().0.saturating_sub(RECENT_DISCONNECT_MS));
        Ok(self.handle.query(move |machine, _| machine.let_go(since).collect()).await?)
    }
}

/// Returns the total and reachable numbers of voters, and the unreachable voters.
fn voters(cluster: &cluster::Status) -> ((usize, usize), Vec<NodeId>) {
    let voters =
        cluster.members.iter().filter(|member| member.seat != cluster::MemberRole::Learner);
    let away = voters.clone().filter(|voter| !voter.reachable).map(|voter| voter.node);
    let (all, away) = (voters.count(), away.collect::<Vec<NodeId>>());
    ((all, all - away.len()), away)
}

/// Returns an identifier for a fork proof: the hash of the headers of both branches.
fn proof_hash(proof: &ForkProof) -> Hash {
    let headers = proof.left.iter().chain(&proof.right);
    Hash::of(&headers.flat_map(|header| header.iter().copied()).collect::<Vec<u8>>())
}

//! What a node tells of itself and its peers.

use bytes::Bytes;
use quorate_core::cluster::{self, Standing};
use quorate_core::hash::Hash;
use quorate_core::hlc::MAX_DRIFT_MS;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::membership::State;
use quorate_core::node as core;
use quorate_core::sigchain::{Fork, ForkProof};
use quorate_core::store::{Change, Founding, Sealing, Store};

use super::cluster::cut_off_voters;
use super::prune::Replaced;
use super::read::ENDS;
use super::{Node, NodeError};
use crate::handle::Metrics;
use crate::host::wall;

/// For so long it is told why a peer was let go.
const LATELY_MS: u64 = 600_000;

/// A node's state.
#[derive(Clone, Debug)]
pub struct Status {
    /// Who founded the store; its id follows from that.
    pub founding: Option<Founding>,
    /// A digest of what can be read: equal digests mean equal stores.
    pub digest: Option<Hash>,
    /// Everyone who belongs or belonged to the mesh.
    pub members: Vec<Member>,
    /// Authors who signed two entries for one place, and the hash of the proof.
    pub forks: Vec<(Fork, Hash)>,
    /// How many keys and members of sets were ever written.
    pub slots: usize,
    /// At how many keys concurrent writers left several values.
    pub conflicts: usize,
    /// What the machine counts.
    pub node: core::Status,
    /// What the host counts.
    pub host: Metrics,
    /// Stored records found damaged since the start.
    pub corrupted: u64,
    /// See [`Node::was_suspect`].
    pub suspect: bool,
    /// Whether the node takes no part in its cluster because the journal may be an old copy, and what it
    /// waits for.
    pub stands_aside: Option<Standing>,
    /// Whether the node knows of a cluster that it takes part in, or took.
    pub in_cluster: bool,
    /// How many voters that has, and how many of them are reached, this node among them.
    pub voters: (usize, usize),
    /// Those of them that are not.
    pub voters_away: Vec<NodeId>,
    /// When this node may write again, if it may not because its clock was ahead.
    pub writes_from: Option<WallTime>,
    /// See [`Cluster::cut_off`](super::cluster::Cluster::cut_off).
    pub cut_off: Vec<NodeId>,
    /// See [`Node::replaced`]; not part of a quick look.
    pub replaced: Option<Replaced>,
}

/// A member, or one that was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// Who.
    pub node: NodeId,
    /// Who invited it.
    pub invited_by: NodeId,
    /// How it stands.
    pub state: State,
    /// The last place of its chain that is held here and counts.
    pub height: u64,
}

impl Node {
    /// This node's state. Costs a look at every key, for the digest, outside the node's own task.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn status(&self) -> Result<Status, NodeError> {
        let (status, store) = self.look().await?;
        let digest = store.as_ref().map(Store::digest);
        Ok(Status { digest, replaced: self.replaced_in(store).await, ..status })
    }

    /// The same without the digest, at a cost that does not grow with the store: for whoever asks again and again.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn quick_status(&self) -> Result<Status, NodeError> {
        Ok(self.look().await?.0)
    }

    /// What the host counts. It answers at once, whatever the disk does: whoever wants to know only whether the node
    /// still works need not wait for that.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn metrics(&self) -> Result<Metrics, NodeError> {
        Ok(self.handle.metrics().await?)
    }

    async fn look(&self) -> Result<(Status, Option<Store>), NodeError> {
        let look = |machine: &core::Node, edge: &mut super::NodeEdge| {
            let cluster = machine.cluster();
            let (in_cluster, voters) = (cluster.id().is_some(), voters(&cluster.status()));
            let of_cluster = (cluster.stands_aside(), in_cluster, voters, cut_off_voters(machine));
            (machine.store().cloned(), machine.status(), edge.corruptions(), of_cluster)
        };
        let (store, node, corrupted, of_cluster) = self.handle.query(look).await?;
        let (stands_aside, in_cluster, (voters, voters_away), cut_off) = of_cluster;
        let latest = store.as_ref().map(|store| store.clock().last());
        let ahead = latest.filter(|latest| latest.is_future(wall()));
        let host = self.handle.metrics().await?;
        let members = |store: &Store| {
            let member = |(node, member): (&NodeId, &quorate_core::membership::Member)| Member {
                node: *node,
                invited_by: member.invited_by,
                state: member.state,
                height: store.tip(node).height,
            };
            store.membership().iter().map(member).collect()
        };
        let forks = |store: &Store| {
            store.forks().values().map(|of| (of.fork, proof_hash(&of.proof))).collect()
        };
        let damaged = node.damaged;
        let status = Status {
            founding: store.as_ref().map(|store| store.founding()),
            members: store.as_ref().map(members).unwrap_or_default(),
            forks: store.as_ref().map(forks).unwrap_or_default(),
            slots: store.as_ref().map_or(0, |store| store.dag().len()),
            conflicts: store
                .as_ref()
                .map(Store::dag)
                .map_or(0, |dag| dag.undecided_count() - dag.undecided_under(ENDS.as_bytes())),
            digest: None,
            node,
            host,
            // A damaged record that was read counts in both.
            corrupted: corrupted.max(damaged),
            suspect: self.was_suspect(),
            stands_aside,
            in_cluster,
            voters,
            voters_away,
            writes_from: ahead.map(|ahead| WallTime(ahead.wall().0 - MAX_DRIFT_MS)),
            cut_off,
            replaced: None,
        };
        Ok((status, store))
    }

    /// The error with which any `put` would be refused now, if there is one.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn write_refusal(&self) -> Result<Option<NodeError>, NodeError> {
        let refusal = self.handle.peek(|machine| machine.write_refusal(wall())).await?;
        let put = Change::Put { key: Bytes::new(), value: Bytes::new() };
        Ok(refusal.map(NodeError::Write).or_else(|| self.about.capacity.check(&[put]).err()))
    }

    /// How the store is sealed, if it is.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn sealing(&self) -> Result<Option<Sealing>, NodeError> {
        let look = |machine: &core::Node| machine.store().and_then(|store| store.sealing());
        Ok(self.handle.query(move |machine, _| look(machine)).await?)
    }

    /// A digest of what can be read, once it is durable: equal digests mean equal stores.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn digest(&self) -> Result<Option<Hash>, NodeError> {
        let store = self.handle.query(|machine, _| machine.store().cloned()).await?;
        Ok(store.map(|store| store.digest()))
    }

    /// What is known of every peer that is there or was met, and what the host counts.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn peers(&self) -> Result<(Vec<core::PeerStatus>, Metrics), NodeError> {
        let peers = self.handle.query(|machine, _| machine.peers()).await?;
        Ok((peers, self.handle.metrics().await?))
    }

    /// Whose links this node has closed in the last ten minutes that have not come back, and why.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn let_go(&self) -> Result<Vec<(NodeId, core::Disconnect)>, NodeError> {
        let since = WallTime(wall().0.saturating_sub(LATELY_MS));
        Ok(self.handle.query(move |machine, _| machine.let_go(since).collect()).await?)
    }
}

/// How many there are and are reached, and who is not.
fn voters(cluster: &cluster::Status) -> ((usize, usize), Vec<NodeId>) {
    let voters = cluster.members.iter().filter(|member| member.seat != cluster::Seat::Learner);
    let away = voters.clone().filter(|voter| !voter.reachable).map(|voter| voter.node);
    let (all, away) = (voters.count(), away.collect::<Vec<NodeId>>());
    ((all, all - away.len()), away)
}

/// A name for a proof: the hash of its headers, both sides.
fn proof_hash(proof: &ForkProof) -> Hash {
    let headers = proof.left.iter().chain(&proof.right);
    Hash::of(&headers.flat_map(|header| header.iter().copied()).collect::<Vec<u8>>())
}

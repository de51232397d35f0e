//! Tracks which cluster each connected peer is in, to detect diverged clusters.
//!
//! Two survivors that each recover from quorum loss form two clusters with the same locks and
//! applications. Neither can tell which one to keep, so both only report it. Every message carries
//! a cluster id, and every member sends [`Body::Hello`] on a new link, so no new kind of message
//! is needed. [`Cluster::announce_changes`] covers changes while a link stays up.

use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::message::{Body, ClusterId, Message};
use super::{Cluster, Step};
use crate::registry::Level;

/// A connected peer that is in a cluster of which this node is not a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForeignPeer {
    /// The peer's node id.
    pub node: NodeId,
    /// The peer's cluster.
    pub cluster: ClusterId,
    /// Whether its cluster and this node's were once the same, so that both grant the same locks.
    pub diverged: bool,
}

impl Cluster {
    /// Makes this node tell its connected peers whenever it joins or leaves a cluster. Consensus
    /// does not need this, but it keeps their [`foreign_peers`](Cluster::foreign_peers) current.
    pub fn announce_changes(&mut self) {
        self.announces = true;
    }

    /// Returns the connected peers that are known to be in another cluster than this node.
    #[must_use]
    pub fn foreign_peers(&self) -> Vec<ForeignPeer> {
        let is_foreign = |(node, cluster): &(&NodeId, &ClusterId)| {
            self.id != Some(**cluster) && !self.log.members().has(node)
        };
        let describe = |(&node, &cluster): (&NodeId, &ClusterId)| {
            // A returning voter leaves the old cluster at once, but older versions do not say so.
            let announces = self.peer_levels.get(&node) > Some(&Level::V1.number());
            let diverged = self.id.is_some_and(|own| {
                own.is_related_to(&cluster) && (announces || !own.succeeds(&cluster))
            });
            ForeignPeer { node, cluster, diverged }
        };
        self.peer_clusters.iter().filter(is_foreign).map(describe).collect()
    }

    /// Records what a message reveals about its sender's cluster, and answers the first message
    /// from another cluster.
    pub(super) fn note_cluster_of(&mut self, step: &mut Step<'_>, from: NodeId, message: &Message) {
        match message.body {
            Body::Hello | Body::Call | Body::Log(_) if self.links.contains_key(&from) => {
                let cluster = Some(message.cluster);
                let is_new = self.peer_clusters.insert(from, message.cluster) != cluster;
                // The peer may have dropped the first Hello, which can overtake the handshake.
                if is_new && self.announces && self.id != cluster {
                    self.send_hello(step, from);
                }
            }
            Body::Stranger => drop(self.peer_clusters.remove(&from)),
            // Other replies may carry the recipient's cluster id.
            _ => {}
        }
    }

    /// Tells the connected peers which cluster this node is in, or that it has left its cluster.
    pub(super) fn announce(&self, step: &mut Step<'_>) {
        let (cluster, body) = match (self.id, self.left) {
            (Some(cluster), _) => (cluster, Body::Hello),
            (None, Some(left)) => (left.cluster, Body::Stranger),
            (None, None) => return,
        };
        for peer in self.links.keys().copied() {
            step.fx.send(peer, Message { cluster, body: body.clone() });
        }
    }
}

//! Counters for monitoring. No decision depends on them.

use quorate_machine::NodeId;
use quorate_mesh::gossip::tree;
use quorate_mesh::{detector, providers};
use serde::{Deserialize, Serialize};

use super::{Message, Node, Step};

/// A node's counters since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Gossip messages sent.
    pub gossip_sent: GossipCounters,
    /// Gossip messages received from admitted peers.
    pub gossip_received: GossipCounters,
    /// The failure detector's counters.
    pub heartbeats: detector::Counters,
    /// Provider discovery's counters.
    pub providers: providers::Counters,
    /// Forwarded cluster requests that arrived again, and were not executed again.
    pub duplicate_cluster_requests: u64,
    /// Forwarded cluster requests that were checked for duplicates.
    pub checked_cluster_requests: u64,
    /// Requests for a part of a blob that were served by another reader's fetch.
    pub shared_blob_parts: u64,
    /// Requests for a part of a blob that were served by any fetch from a peer.
    pub requested_blob_parts: u64,
    /// Parts of blobs that did not match their hashes.
    pub invalid_blob_parts: u64,
    /// Snapshots that did not match their checkpoints.
    pub invalid_snapshots: u64,
    /// Proposed checkpoints that did not match this node's entries.
    pub invalid_checkpoints: u64,
}

/// Numbers of gossip messages in one direction, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GossipCounters {
    /// Messages with entries.
    pub push: u64,
    /// Announcements of entries (IHAVE).
    pub announce: u64,
    /// Requests to join an author's broadcast tree.
    pub graft: u64,
    /// Requests to leave an author's broadcast tree.
    pub prune: u64,
}

impl GossipCounters {
    /// Counts `message` if it is gossip.
    pub(super) fn count(&mut self, message: &Message) {
        match message {
            Message::News(_) => self.push += 1,
            Message::Word(_) | Message::Tree(tree::Message::Brief(_)) => self.announce += 1,
            Message::Tree(tree::Message::Graft(_)) => self.graft += 1,
            Message::Tree(tree::Message::Prune(_)) => self.prune += 1,
            _ => {}
        }
    }
}

/// The part of [`Counters`] that no child state machine counts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct OwnCounters {
    pub(super) gossip_sent: GossipCounters,
    pub(super) gossip_received: GossipCounters,
    pub(super) shared_blob_parts: u64,
    pub(super) requested_blob_parts: u64,
    pub(super) invalid_blob_parts: u64,
    pub(super) invalid_snapshots: u64,
    pub(super) invalid_checkpoints: u64,
}

impl Node {
    /// Returns this node's counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        let own = &self.counters;
        Counters {
            gossip_sent: own.gossip_sent,
            gossip_received: own.gossip_received,
            heartbeats: self.children.detector.counters(),
            providers: self.children.providers.counters(),
            duplicate_cluster_requests: self.children.cluster.duplicate_requests(),
            checked_cluster_requests: self.children.cluster.deduplication_lookups(),
            shared_blob_parts: own.shared_blob_parts,
            requested_blob_parts: own.requested_blob_parts,
            invalid_blob_parts: own.invalid_blob_parts,
            invalid_snapshots: own.invalid_snapshots,
            invalid_checkpoints: own.invalid_checkpoints,
        }
    }

    /// Iterates over the connected peers, each with the number of blob parts that may be requested
    /// from it at once.
    pub fn blob_windows(&self) -> impl Iterator<Item = (NodeId, usize)> {
        let content = &self.children.content;
        self.peers.open.keys().filter_map(move |peer| Some((*peer, content.window(peer)?)))
    }

    /// Sends and counts a gossip message.
    pub(super) fn send_gossip(&mut self, step: &mut Step<'_>, peer: NodeId, message: Message) {
        self.counters.gossip_sent.count(&message);
        step.fx.send(peer, message);
    }
}

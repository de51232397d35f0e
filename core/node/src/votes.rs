//! Removes a node from the cluster when it is removed from the mesh. No member accepts its
//! connections afterwards, so its vote would never arrive. With one of two voters removed, the
//! cluster could never commit again, not even that voter's removal.

use alloc::collections::BTreeSet;

use quorate_cluster::cluster;
use quorate_cluster::registry::Level;
use quorate_machine::{Input, NodeId};
use quorate_mesh::handshake::feature;
use quorate_store::membership::State;

use super::{Node, PARTING_MS, Step};

// Every admitted peer supports level 4. A higher level needs a feature bit, which `cluster_link_opened` reads.
const _: () = assert!(matches!(Level::LATEST, Level::V5));

impl Node {
    /// See [`Cluster::attach_snapshot_disk`](cluster::Cluster::attach_snapshot_disk).
    pub fn attach_snapshot_disk(&mut self, disk: &mut dyn cluster::files::SnapshotDisk) {
        self.children.cluster.attach_snapshot_disk(disk, cluster::files::PIECE_BYTES);
    }

    /// See [`Cluster::restore_seal`](cluster::Cluster::restore_seal).
    pub fn restore_seal(&mut self, seal: cluster::Seal, is_original: bool) {
        self.children.cluster.restore_seal(seal, is_original);
        self.advertise(feature::CLUSTER_EXTENSIONS);
    }

    /// See [`Cluster::rising_on_request`](cluster::Cluster::rising_on_request).
    pub fn rise_on_request(&mut self) {
        self.children.cluster = self.children.cluster.clone().rising_on_request();
    }

    /// Notifies the cluster of a new link, and of what the peer supports.
    pub(super) fn cluster_link_opened(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let is_latest = self.children.handshake.knows(peer, feature::CLUSTER_LEVEL_5);
        let level = if is_latest { Level::V5 } else { Level::V4 }.number();
        self.feed_cluster(step, Input::Command(cluster::Command::PeerLevel { peer, level }));
        if self.children.handshake.knows(peer, feature::CLUSTER_EXTENSIONS) {
            self.children.cluster.enable_extensions(peer);
        }
        self.feed_cluster(step, Input::Link { peer, up: true });
    }

    /// Asks the cluster to expel the members that were removed from the mesh, which takes effect if
    /// this node is the leader. Their links stay open for a grace period, because the leader may be
    /// one of them.
    pub(super) fn expel_removed_voters(&mut self, step: &mut Step<'_>) {
        let Some(store) = &self.store else { return };
        let is_removed = |node: &NodeId| {
            store.membership().get(node).is_some_and(|member| member.state == State::Removed)
        };
        let removed: BTreeSet<NodeId> =
            self.children.cluster.log().members().all().filter(is_removed).collect();
        if removed.is_empty() {
            return;
        }
        if removed.iter().any(|node| self.peers.open.contains_key(node)) {
            self.peers.removal_grace_until.get_or_insert(step.cx.now.after_ms(PARTING_MS));
        }
        self.feed_cluster(step, Input::Command(cluster::Command::Expel(removed)));
    }
}

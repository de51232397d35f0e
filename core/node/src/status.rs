//! A node's status report, used by the status command, the metrics and the doctor.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, WallTime};
use quorate_mesh::{detector, gossip, sync};
use quorate_store::store::{Refusal, Sealing, WriteError};

use super::{Contact, Disconnect, Node, WriteFence};

/// A summary of a node's state.
#[derive(Clone, Debug)]
pub struct Status {
    /// Number of stored entries.
    pub held: u64,
    /// Number of orphans: entries that wait for a dependency or for the clock.
    pub orphans: usize,
    /// Total size of the orphans, in bytes.
    pub orphan_bytes: usize,
    /// Number of orphans that are parked because their timestamps are in the future.
    pub parked: usize,
    /// Numbers of orphans dropped because they expired, and because the buffer was full.
    pub orphans_dropped: (u64, u64),
    /// Number of gaps that are being filled.
    pub gaps: usize,
    /// Total number of gaps filled.
    pub gaps_filled: u64,
    /// Whether the node may write. If not, it is still learning its own tip, or is missing entries
    /// of its own.
    pub writable: bool,
    /// The mirrors that reads are waiting for, if any.
    pub awaits: Vec<NodeId>,
    /// Number of rejected entries, by reason.
    pub refused: BTreeMap<Refusal, u64>,
    /// Number of closed connections, by reason.
    pub disconnected: BTreeMap<Disconnect, u64>,
    /// Number of transfers abandoned because the peer did not acknowledge them.
    pub transfers_stalled: u64,
    /// Number of corrupt records found since startup.
    pub damaged: u64,
    /// Set if one of this node's own entries is lost and later ones are waiting for it. The error
    /// identifies the entry.
    pub lost: Option<WriteError>,
    /// Number of active watches.
    pub watches: usize,
    /// Numbers of provider announcements that are stored, and that were rejected.
    pub announcements: (usize, u64),
    /// Whether the mesh is large, so that each node connects to only a few neighbours.
    pub large: bool,
    /// The time of the base checkpoint, if it excluded this node as absent for too long. Entries
    /// that only this node had are preserved.
    pub passed_over: Option<WallTime>,
    /// The store's encryption state, if it is encrypted.
    pub sealing: Option<Sealing>,
    /// The log position of the next record.
    pub next_position: u64,
}

/// The status of a peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// The peer's ID.
    pub node: NodeId,
    /// Whether the peer is connected and admitted.
    pub open: bool,
    /// The failure detector's status for the peer.
    pub health: Option<detector::Status>,
    /// The measured round-trip time, in microseconds.
    pub rtt_us: Option<u64>,
    /// How far the peer's wall clock is ahead of the local one, in milliseconds.
    pub clock_offset_ms: Option<i64>,
    /// The peer's listening address.
    pub address: Option<alloc::string::String>,
    /// The negotiated protocol version.
    pub version: Option<u16>,
    /// Number of chains queued for transfer to the peer.
    pub backlog: usize,
    /// Whether the peer has reported that it has no space for more entries.
    pub full: bool,
    /// Whether this node has caught up with the peer at some point since it connected.
    pub abreast: bool,
    /// The status of syncs with the peer.
    pub sync: Option<sync::Status>,
    /// The peer's gossip status.
    pub news: gossip::PeerStats,
}

impl Node {
    /// Returns this node's status.
    #[must_use]
    pub fn status(&self) -> Status {
        let store = self.store.as_ref();
        let orphans = store.map(|store| store.orphans());
        let lost = store.and_then(|store| store.lost());
        Status {
            held: store.map_or(0, |store| store.held()),
            passed_over: store.and_then(|store| store.passed_over(&self.id())),
            orphans: orphans.map_or(0, |orphans| orphans.len()),
            orphan_bytes: orphans.map_or(0, |orphans| orphans.bytes()),
            parked: orphans.map_or(0, |orphans| orphans.parked()),
            orphans_dropped: orphans.map_or((0, 0), |orphans| orphans.dropped()),
            gaps: self.children.gaps.gaps().count(),
            gaps_filled: self.children.gaps.counters().filled,
            writable: self.own.fence == WriteFence::Whole && lost.is_none(),
            awaits: self.awaited_mirrors(),
            refused: self.exchange.refused.clone(),
            disconnected: self.peers.disconnected.clone(),
            transfers_stalled: self.exchange.transfer.stalled(),
            damaged: self.log.damaged,
            lost,
            watches: self.watches.len(),
            announcements: (self.announcements().count(), self.children.providers.refused()),
            large: self.children.overlay.is_large(),
            sealing: store.and_then(|store| store.sealing()),
            next_position: self.log.logged,
        }
    }

    /// Returns the log position of the next record.
    #[must_use]
    pub fn next_record(&self) -> u64 {
        self.log.logged
    }

    /// Returns the status of every peer that is or should be connected. In a small mesh, that
    /// includes every peer with a known address.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatus> {
        let mut syncs: SortedMap<NodeId, sync::Status> = self.children.sync.status().collect();
        let large = self.children.overlay.is_large();
        let wanted =
            self.peers.contacts.keys().filter(|node| !large || self.always_connected(node));
        let all_ids = wanted.chain(self.peers.open.keys());
        let ids: BTreeSet<NodeId> = all_ids.copied().collect();
        let me = self.id();
        ids.into_iter()
            .filter(|node| *node != me)
            .map(|node| PeerStatus {
                node,
                open: self.peers.open.contains_key(&node),
                health: self.children.detector.status(node),
                rtt_us: self.children.detector.rtt_us(node),
                clock_offset_ms: self.children.detector.clock_offset_ms(node),
                address: self.peers.contacts.get(&node).map(|(contact, _)| contact.address.clone()),
                version: self.children.handshake.version(node),
                backlog: self.exchange.transfer.backlog(&node),
                full: self.peers.open.get(&node).is_some_and(|peer| peer.full),
                abreast: self
                    .peers
                    .open
                    .get(&node)
                    .is_some_and(|peer| peer.received_all || peer.had_nothing_new),
                sync: syncs.remove(&node),
                news: self.exchange.spread.standing(&node),
            })
            .collect()
    }

    /// Iterates over the peers that were disconnected at or after `since` and have not reconnected,
    /// with the reasons. Only the most recent few are remembered.
    pub fn let_go(&self, since: WallTime) -> impl Iterator<Item = (NodeId, Disconnect)> {
        let lately = self.peers.recent_disconnects.iter().filter(move |(.., at)| *at >= since);
        lately.map(|(peer, reason, _)| (*peer, *reason))
    }

    /// Iterates over the known addresses of members.
    pub fn contacts(&self) -> impl Iterator<Item = &Contact> {
        self.peers.contacts.values().map(|(contact, _)| contact)
    }
}

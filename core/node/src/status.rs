//! What a node can say of itself, for status, metrics and the doctor.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use quorate_machine::{NodeId, WallTime};
use quorate_mesh::{detector, spread, sync};
use quorate_store::store::{Refusal, Sealing, WriteError};

use super::{Contact, Disconnect, Guard, Node};

/// A node's state, in numbers.
#[derive(Clone, Debug)]
pub struct Status {
    /// Entries held.
    pub held: u64,
    /// Entries that wait for something.
    pub orphans: usize,
    /// Their bytes.
    pub orphan_bytes: usize,
    /// Those of them that wait for the clock.
    pub parked: usize,
    /// Orphans dropped because their time was up, and because there was no room.
    pub orphans_dropped: (u64, u64),
    /// Gaps that are being filled.
    pub gaps: usize,
    /// Gaps that were filled.
    pub gaps_filled: u64,
    /// Whether the node may write; if not, it is learning its own tip, or lacks entries of its own.
    pub writable: bool,
    /// The mirrors for which reads wait, if they do.
    pub awaits: Vec<NodeId>,
    /// Refused entries, by reason.
    pub refused: BTreeMap<Refusal, u64>,
    /// Closed links, by reason.
    pub disconnected: BTreeMap<Disconnect, u64>,
    /// Transfers given up because the peer did not take them.
    pub transfers_stalled: u64,
    /// Records found to hold something else than was written, since the start.
    pub damaged: u64,
    /// The entry of this node's own that was lost here, if later ones wait for it.
    pub lost: Option<WriteError>,
    /// Watches.
    pub watches: usize,
    /// Announcements of who has what: those that are held, and those that were refused.
    pub announcements: (usize, u64),
    /// Whether there are too many members to be linked to all.
    pub large: bool,
    /// When a checkpoint was made that passed this node over, because it was away for too long; until the
    /// next one. What it had written and nobody else had stays.
    pub passed_over: Option<WallTime>,
    /// How the store is sealed, if it is.
    pub sealing: Option<Sealing>,
    /// The log position of the next record.
    pub next_position: u64,
}

/// What is known of a peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// Who.
    pub node: NodeId,
    /// Whether it is there, and accepted.
    pub open: bool,
    /// What the failure detector thinks of it.
    pub health: Option<detector::Status>,
    /// The measured round trip, in microseconds.
    pub rtt_us: Option<u64>,
    /// By how much its wall clock is ahead of ours, in milliseconds.
    pub clock_offset_ms: Option<i64>,
    /// Where it listens.
    pub address: Option<alloc::string::String>,
    /// The protocol version agreed on.
    pub version: Option<u16>,
    /// Chains that wait to be sent to it.
    pub backlog: usize,
    /// Whether it says that it has no room for further entries.
    pub full: bool,
    /// Whether all that it held at some moment since it is there has come.
    pub abreast: bool,
    /// How syncing with it goes.
    pub sync: Option<sync::Status>,
    /// How it takes part in spreading news.
    pub news: spread::Standing,
}

impl Node {
    /// This node's state.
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
            writable: self.own.guard == Guard::Whole && lost.is_none(),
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

    /// The log position of the next record.
    #[must_use]
    pub fn next_record(&self) -> u64 {
        self.log.logged
    }

    /// What is known of every peer that is there or ought to be: of all that were met, unless there are too many to be
    /// linked to all.
    #[must_use]
    pub fn peers(&self) -> Vec<PeerStatus> {
        let mut syncs: BTreeMap<NodeId, sync::Status> = self.children.sync.status().collect();
        let large = self.children.overlay.is_large();
        let wanted = self.peers.contacts.keys().filter(|node| !large || self.stays(node));
        let known = wanted.chain(self.peers.open.keys());
        let ids: alloc::collections::BTreeSet<NodeId> = known.copied().collect();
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
                    .is_some_and(|peer| peer.abreast || peer.told_all),
                sync: syncs.remove(&node),
                news: self.exchange.spread.standing(&node),
            })
            .collect()
    }

    /// Whose links were closed here since that time and have not come back, and why; of the last few.
    pub fn let_go(&self, since: WallTime) -> impl Iterator<Item = (NodeId, Disconnect)> {
        let lately = self.peers.let_go.iter().filter(move |(.., at)| *at >= since);
        lately.map(|(peer, reason, _)| (*peer, *reason))
    }

    /// Where members were met.
    pub fn contacts(&self) -> impl Iterator<Item = &Contact> {
        self.peers.contacts.values().map(|(contact, _)| contact)
    }
}

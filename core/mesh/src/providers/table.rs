//! The newest announcement of each node, in buckets whose checksums neighbours compare.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};

use super::HOP_MS;
use super::message::{Announcement, Message};

/// Maximum number of announcements that a node stores, each at most 2 kB. Announcements of further
/// nodes are neither stored nor relayed.
pub const MAX_ANNOUNCEMENTS: usize = 16_384;
/// Number of buckets. Where two tables differ, only the differing buckets are exchanged.
pub(super) const BUCKETS: u8 = 16;

#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Table {
    by_node: SortedMap<NodeId, StoredAnnouncement>,
    sums: [u64; BUCKETS as usize],
}

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct StoredAnnouncement {
    pub(super) announcement: Arc<Announcement>,
    pub(super) until: Time,
    /// The earliest time at which the same node's next announcement may be relayed.
    next_relay_at: Time,
}

impl StoredAnnouncement {
    /// Returns the message that relays this announcement with its remaining TTL.
    pub(super) fn to_message(&self, now: Time) -> Message {
        let left_ms = (self.until.since_us(now) / 1_000).saturating_sub(HOP_MS);
        bug!(announcements_are_told_as_new => let left_ms = super::LIFE_MS - HOP_MS);
        Message::Told { announcement: Arc::clone(&self.announcement), left_ms }
    }
}

impl Table {
    pub(super) fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &StoredAnnouncement> {
        self.by_node.values()
    }

    /// Returns whether the announcement is newer than the stored one, or is from a new node and the
    /// table has space.
    pub(super) fn is_newer(&self, announcement: &Announcement) -> bool {
        match self.by_node.get(&announcement.node) {
            Some(stored) => {
                let (held, serial) = (stored.announcement.serial, announcement.serial);
                bug!(any_other_announcement_is_news => return held != serial);
                held < serial
            }
            None => self.by_node.len() < MAX_ANNOUNCEMENTS,
        }
    }

    /// Stores an announcement in place of its node's previous one, and returns the earliest time to
    /// relay it.
    pub(super) fn put(&mut self, announcement: Arc<Announcement>, until: Time) -> Time {
        let turn =
            self.by_node.get(&announcement.node).map_or(Time::ZERO, |stored| stored.next_relay_at);
        self.remove(&announcement.node);
        toggle_checksum(&mut self.sums, &announcement);
        self.by_node.insert(
            announcement.node,
            StoredAnnouncement { announcement, until, next_relay_at: turn },
        );
        turn
    }

    /// Returns the announcement of `node` for relaying, and delays the relay of its next one until
    /// `turn`.
    pub(super) fn start_relay(&mut self, node: &NodeId, turn: Time) -> Option<&StoredAnnouncement> {
        let stored = self.by_node.get_mut(node)?;
        stored.next_relay_at = turn;
        Some(stored)
    }

    pub(super) fn remove(&mut self, node: &NodeId) {
        if let Some(stored) = self.by_node.remove(node) {
            toggle_checksum(&mut self.sums, &stored.announcement);
        }
    }

    /// Drops the expired announcements, and returns their number.
    pub(super) fn expire(&mut self, now: Time) -> u64 {
        let before = self.by_node.len();
        for (_, stored) in self.by_node.extract_if(|_, stored| stored.until <= now) {
            toggle_checksum(&mut self.sums, &stored.announcement);
        }
        (before - self.by_node.len()) as u64
    }

    pub(super) fn sums(&self) -> Vec<u64> {
        self.sums.to_vec()
    }

    /// Returns the buckets in which a table with these checksums may have announcements that this
    /// one is missing.
    pub(super) fn differing(&self, sums: &[u64]) -> Vec<u8> {
        let all = (0..BUCKETS).zip(self.sums.iter().zip(sums));
        all.filter(|(_, (own, other))| own != other && **other != 0)
            .map(|(bucket, _)| bucket)
            .collect()
    }

    pub(super) fn serials(&self, of: u8) -> Vec<(NodeId, u64)> {
        let all = self.by_node.iter().filter(|(node, _)| bucket(node) == of);
        all.map(|(node, stored)| (*node, stored.announcement.serial)).collect()
    }

    /// Returns the announcements in bucket `of` that a peer with `serials` is missing or has in an
    /// older version.
    pub(super) fn missing_from(
        &self,
        of: u8,
        serials: &[(NodeId, u64)],
    ) -> impl Iterator<Item = &StoredAnnouncement> {
        let theirs: BTreeMap<NodeId, u64> =
            serials.iter().take(MAX_ANNOUNCEMENTS).copied().collect();
        self.all().filter(move |stored| {
            let Announcement { node, serial, .. } = &*stored.announcement;
            bucket(node) == of && theirs.get(node).is_none_or(|theirs| theirs < serial)
        })
    }

    pub(super) fn check(&self) {
        // The node's own announcement is stored even if the table is full.
        assert!(self.by_node.len() <= MAX_ANNOUNCEMENTS + 1);
    }
}

fn bucket(node: &NodeId) -> u8 {
    node.0.iter().fold(0, |sum, byte| sum ^ byte) % BUCKETS
}

/// Toggles an announcement in its bucket's xor checksum. The signature serves as its hash.
fn toggle_checksum(sums: &mut [u64; BUCKETS as usize], announcement: &Announcement) {
    let bytes = announcement.signature.to_bytes();
    let first = bytes.first_chunk().expect("a signature has at least 8 bytes");
    sums[usize::from(bucket(&announcement.node))] ^= u64::from_le_bytes(*first);
}

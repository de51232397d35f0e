//! The newest announcement of each node, in buckets whose sums neighbours compare.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::HOP_MS;
use super::message::{Announcement, Message};

/// Announcements that a node holds, at most: each has 2 kB or less. Those of further nodes go no farther.
pub const MAX_ANNOUNCEMENTS: usize = 16_384;
/// Where tables differ, a sixteenth of one is told.
pub(super) const BUCKETS: u8 = 16;

#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    held: BTreeMap<NodeId, Held>,
    sums: [u64; BUCKETS as usize],
}

#[derive(Clone, Debug)]
pub(super) struct Held {
    pub(super) announcement: Arc<Announcement>,
    pub(super) until: Time,
    /// The next of its node goes on no earlier.
    turn: Time,
}

impl Held {
    /// As a neighbour is told of it.
    pub(super) fn told(&self, now: Time) -> Message {
        let left_ms = (self.until.since_us(now) / 1_000).saturating_sub(HOP_MS);
        let left_ms =
            if bug!(announcements_are_told_as_new) { super::LIFE_MS - HOP_MS } else { left_ms };
        Message::Told { announcement: Arc::clone(&self.announcement), left_ms }
    }
}

impl Table {
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Held> {
        self.held.values()
    }

    /// Whether it is newer than what is held, and there is room for it.
    pub(super) fn is_news(&self, announcement: &Announcement) -> bool {
        match self.held.get(&announcement.node) {
            Some(held) if bug!(any_other_announcement_is_news) => {
                held.announcement.serial != announcement.serial
            }
            Some(held) => held.announcement.serial < announcement.serial,
            None => self.held.len() < MAX_ANNOUNCEMENTS,
        }
    }

    /// Holds it in place of its node's last one. When it may go on.
    pub(super) fn put(&mut self, announcement: Arc<Announcement>, until: Time) -> Time {
        let turn = self.held.get(&announcement.node).map_or(Time::ZERO, |held| held.turn);
        self.remove(&announcement.node);
        count(&mut self.sums, &announcement);
        self.held.insert(announcement.node, Held { announcement, until, turn });
        turn
    }

    /// That of this node goes on now, and its next one no earlier than `turn`.
    pub(super) fn passes(&mut self, node: &NodeId, turn: Time) -> Option<&Held> {
        let held = self.held.get_mut(node)?;
        held.turn = turn;
        Some(held)
    }

    pub(super) fn remove(&mut self, node: &NodeId) {
        if let Some(held) = self.held.remove(node) {
            count(&mut self.sums, &held.announcement);
        }
    }

    pub(super) fn expire(&mut self, now: Time) {
        bug!(announcements_never_expire => return);
        for (_, held) in self.held.extract_if(.., |_, held| held.until <= now) {
            count(&mut self.sums, &held.announcement);
        }
    }

    pub(super) fn sums(&self) -> Vec<u64> {
        self.sums.to_vec()
    }

    /// The buckets in which a table with these sums may have something that this one lacks.
    pub(super) fn differing(&self, sums: &[u64]) -> Vec<u8> {
        let all = (0..BUCKETS).zip(self.sums.iter().zip(sums));
        all.filter(|(_, (own, other))| own != other && **other != 0)
            .map(|(bucket, _)| bucket)
            .collect()
    }

    pub(super) fn serials(&self, of: u8) -> Vec<(NodeId, u64)> {
        let all = self.held.iter().filter(|(node, _)| bucket(node) == of);
        all.map(|(node, held)| (*node, held.announcement.serial)).collect()
    }

    /// What somebody lacks who has these in a bucket.
    pub(super) fn lacked(&self, of: u8, serials: &[(NodeId, u64)]) -> impl Iterator<Item = &Held> {
        let theirs: BTreeMap<NodeId, u64> =
            serials.iter().take(MAX_ANNOUNCEMENTS).copied().collect();
        self.all().filter(move |held| {
            let Announcement { node, serial, .. } = &*held.announcement;
            let is_older = |theirs: &u64| theirs < serial && !bug!(only_unknown_nodes_are_lacked);
            bucket(node) == of && theirs.get(node).is_none_or(is_older)
        })
    }

    pub(super) fn check(&self) {
        // A node's own has room in any case.
        assert!(self.held.len() <= MAX_ANNOUNCEMENTS + 1);
    }
}

fn bucket(node: &NodeId) -> u8 {
    node.0.iter().fold(0, |sum, byte| sum ^ byte) % BUCKETS
}

/// Puts it into the sum of its bucket, or takes it out again. A signature is as good as a hash.
fn count(sums: &mut [u64; BUCKETS as usize], announcement: &Announcement) {
    let bytes = announcement.signature.to_bytes();
    let first = bytes.first_chunk().expect("a signature is longer");
    sums[usize::from(bucket(&announcement.node))] ^= u64::from_le_bytes(*first);
}

//! Orphans: authentic entries that cannot be applied yet.
//!
//! An orphan waits for one of two things. Either a *dependency* is missing (its predecessor, or an
//! entry that it cites), or its timestamp is more than [`crate::hlc::MAX_DRIFT_MS`] ahead of the
//! *clock*. In the second case it is *parked*, not invalid. When a dependency arrives, the orphans
//! that waited for it are returned to the caller to be retried. The caller loops, so there is no
//! recursion.
//!
//! The buffer must be bounded against abuse. It accepts only authentic entries by members, and has
//! quotas in total, per author and per peer. It refuses an entry too far above its author's height,
//! and first evicts the entries that are furthest from being applied. Orphans are also written to
//! the log, so they survive a restart. The log position of each dropped orphan is returned, so that
//! its record can be deleted.
//!
//! Entries replayed from the log are *sheltered*, which exempts them from quotas and expiry. They
//! may have been applied before, on top of a record that has since been damaged. The exemption ends
//! once the log is known to be undamaged.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::cow::CowMap;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};

use crate::entry::Entry;

/// Maximum total number of orphans.
pub const MAX_ORPHANS: usize = 8192;
quorate_machine::limit!(pub MAX_ORPHANS: usize, 256..=512);
/// Maximum total size of the orphans, in bytes.
pub const MAX_ORPHAN_BYTES: usize = 16 << 20;
quorate_machine::limit!(pub MAX_ORPHAN_BYTES: usize, 524_288..=1_048_576);
/// Maximum number of orphans by one author.
pub const MAX_ORPHANS_PER_AUTHOR: usize = 2048;
quorate_machine::limit!(pub MAX_ORPHANS_PER_AUTHOR: usize, 130..=256);
/// Maximum number of orphans received from one peer.
pub const MAX_ORPHANS_PER_PEER: usize = 4096;
quorate_machine::limit!(pub MAX_ORPHANS_PER_PEER: usize, 130..=256);
/// Maximum distance between an orphan's sequence number and its author's chain height.
pub const MAX_DISTANCE: u64 = 16_384;
/// How long an orphan is retained, in milliseconds. Anti-entropy runs many times in this period.
pub const ORPHAN_TTL_MS: u64 = 600_000;

/// The condition that an orphan waits for.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum Wait {
    /// The arrival of the entry with this author and sequence number.
    Place(NodeId, u64),
    /// The wall clock catching up with the entry's timestamp.
    Clock,
}

/// An entry that is waiting for a dependency or for the clock.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Orphan {
    /// The entry.
    pub entry: Entry,
    /// The log position of the entry's record.
    pub position: u64,
    /// The peer that sent the entry.
    pub from: NodeId,
    /// When the entry arrived.
    pub since: Time,
    /// The condition that the entry waits for.
    pub wait: Wait,
    /// Whether the entry is exempt from quotas and expiry, because it comes from a log that is
    /// still being replayed or is damaged. Its missing citations are still waived after the usual
    /// timeout.
    pub sheltered: bool,
}

/// The result of offering an orphan to the buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The orphan was accepted. The entries at these log positions were evicted to make room.
    Yes(Vec<u64>),
    /// The orphan was refused, because the buffer is full or it is too far above its chain's
    /// height.
    No,
}

/// The orphan buffer, indexed by author and sequence number.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Orphans {
    orphans: CowMap<(NodeId, u64), Orphan>,
    waiting: CowMap<(Wait, NodeId, u64), ()>,
    by_author: SortedMap<NodeId, usize>,
    by_peer: SortedMap<NodeId, usize>,
    bytes: usize,
    counted: usize,
    oldest: Option<Time>,
    expired: u64,
    evicted: u64,
}

impl Orphans {
    /// Returns the number of orphans.
    #[must_use]
    pub fn len(&self) -> usize {
        self.orphans.len()
    }

    /// Returns whether there are no orphans.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.orphans.is_empty()
    }

    /// Returns the encoded size of the orphans that count towards the quotas, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of parked entries, which wait for the clock.
    #[must_use]
    pub fn parked(&self) -> usize {
        self.waiting_for(Wait::Clock).count()
    }

    /// Returns the numbers of orphans dropped because they expired, and because the buffer was
    /// full.
    #[must_use]
    pub fn dropped(&self) -> (u64, u64) {
        (self.expired, self.evicted)
    }

    /// Iterates over the orphans' log positions.
    pub fn positions(&self) -> impl Iterator<Item = u64> {
        self.orphans.values().map(|orphan| orphan.position)
    }

    /// Returns the orphan of `author` at `seq`.
    #[must_use]
    pub fn get(&self, author: &NodeId, seq: u64) -> Option<&Orphan> {
        self.orphans.get(&(*author, seq))
    }

    /// Iterates in order over the orphans of `author`, starting at sequence number `from`.
    pub fn of(&self, author: NodeId, from: u64) -> impl Iterator<Item = &Orphan> {
        self.orphans.range((author, from)..=(author, u64::MAX)).map(|(_, orphan)| orphan)
    }

    /// Adds `orphan`, whose author's chain has reached `height`. If a quota is exceeded, evicts the
    /// orphans that are furthest from being applied.
    ///
    /// # Panics
    ///
    /// If there is already an orphan with that author and sequence number. Callers must check
    /// first, since two different entries there are a fork.
    pub fn keep(&mut self, orphan: Orphan, height: u64) -> Admission {
        let header = orphan.entry.header();
        let key = (header.author, header.seq);
        assert!(
            !self.orphans.contains_key(&key),
            "there is at most one orphan per author and sequence number"
        );
        self.oldest = Some(self.oldest.map_or(orphan.since, |oldest| oldest.min(orphan.since)));
        bug!(new_orphans_put_off_the_old => self.oldest = Some(orphan.since));
        if orphan.sheltered {
            self.waiting.insert((orphan.wait, key.0, key.1), ());
            self.orphans.insert(key, orphan);
            return Admission::Yes(Vec::new());
        }
        if header.seq.saturating_sub(height) > MAX_DISTANCE {
            self.evicted += 1;
            return Admission::No;
        }
        *self.by_author.entry(key.0).or_default() += 1;
        *self.by_peer.entry(orphan.from).or_default() += 1;
        self.bytes += orphan.entry.bytes().len();
        self.waiting.insert((orphan.wait, key.0, key.1), ());
        self.counted += 1;
        let from = orphan.from;
        self.orphans.insert(key, orphan);
        let mut dropped = Vec::new();
        while let Some(victim) = self.over_quota(key.0, from) {
            let position = self.take(victim).expect("a victim is in the buffer").position;
            self.evicted += 1;
            dropped.push(position);
            if victim == key {
                // The new orphan was itself evicted. If nothing else was, report it as refused.
                return if dropped.len() == 1 { Admission::No } else { Admission::Yes(dropped) };
            }
        }
        Admission::Yes(dropped)
    }

    /// Subjects the sheltered orphans to the normal limits. Returns the log positions of those that
    /// were dropped as a result.
    pub fn end_shelter(&mut self, height: impl Fn(&NodeId) -> u64) -> Vec<u64> {
        let sheltered = self.orphans.iter().filter(|(_, orphan)| orphan.sheltered);
        let keys: Vec<(NodeId, u64)> = sheltered.map(|(key, _)| *key).collect();
        // Remove them all first, so that each search for a victim does not have to skip them.
        let all: Vec<Orphan> = keys.into_iter().filter_map(|key| self.take(key)).collect();
        let mut dropped = Vec::new();
        for orphan in all {
            let (position, height) = (orphan.position, height(&orphan.entry.header().author));
            match self.keep(Orphan { sheltered: false, ..orphan }, height) {
                Admission::Yes(others) => dropped.extend(others),
                Admission::No => dropped.push(position),
            }
        }
        dropped
    }

    /// Removes and returns an orphan that was waiting for `author`'s entry `seq`.
    pub fn released(&mut self, author: NodeId, seq: u64) -> Option<Orphan> {
        let key = self.waiting_for(Wait::Place(author, seq)).next()?;
        self.take(key)
    }

    /// Removes and returns an orphan that was waiting for an entry of `author` at or below `seq`.
    pub fn released_up_to(&mut self, author: NodeId, seq: u64) -> Option<Orphan> {
        let from = (Wait::Place(author, 0), NodeId([0; 32]), 0);
        let to = (Wait::Place(author, seq), NodeId([0xff; 32]), u64::MAX);
        let (_, of, seq) = self.waiting.range(from..=to).map(|(key, ())| *key).next()?;
        self.take((of, seq))
    }

    /// Removes and returns another author's orphan that was waiting for an entry of `author` above
    /// `height`.
    pub fn released_above(&mut self, author: NodeId, height: u64) -> Option<Orphan> {
        let from = (Wait::Place(author, height.checked_add(1)?), NodeId([0; 32]), 0);
        let to = (Wait::Place(author, u64::MAX), NodeId([0xff; 32]), u64::MAX);
        // The author's own entries above its cut can never be applied, so release only other
        // authors' entries.
        let mut waiting = self.waiting.range(from..=to).map(|(key, ())| *key);
        let (_, of, seq) = waiting.find(|(_, of, _)| *of != author)?;
        self.take((of, seq))
    }

    /// Removes and returns the parked entries for which `due` is true.
    pub fn unparked(&mut self, due: impl Fn(&Entry) -> bool) -> Vec<Orphan> {
        let keys: Vec<(NodeId, u64)> = self
            .waiting_for(Wait::Clock)
            .filter(|key| self.orphans.get(key).is_some_and(|orphan| due(&orphan.entry)))
            .collect();
        keys.into_iter().filter_map(|key| self.take(key)).collect()
    }

    /// Removes and returns the orphan of `author` at `seq`.
    pub fn remove(&mut self, author: NodeId, seq: u64) -> Option<Orphan> {
        self.take((author, seq))
    }

    /// Returns the author and sequence number of each orphan that has waited too long for another
    /// author's entry. These must be applied without that dependency.
    #[must_use]
    pub fn overdue(&self, now: Time) -> Vec<(NodeId, u64)> {
        bug!(citations_waited_for_for_ever => return Vec::new());
        let old = |key: &(NodeId, u64), orphan: &Orphan| {
            matches!(orphan.wait, Wait::Place(of, _) if of != key.0)
                && orphan.since.after_ms(ORPHAN_TTL_MS) <= now
        };
        self.orphans.iter().filter(|(key, orphan)| old(key, orphan)).map(|(key, _)| *key).collect()
    }

    /// Drops the expired orphans and returns their log positions.
    pub fn expire(&mut self, now: Time) -> Vec<u64> {
        let old: Vec<(NodeId, u64)> = self
            .orphans
            .iter()
            .filter(|(_, orphan)| !orphan.sheltered && orphan.since.after_ms(ORPHAN_TTL_MS) <= now)
            .map(|(key, _)| *key)
            .collect();
        self.expired += old.len() as u64;
        let dropped = old
            .into_iter()
            .filter_map(|key| self.take(key))
            .map(|orphan| orphan.position)
            .collect();
        let ends = |(key, orphan): &(&(NodeId, u64), &Orphan)| {
            let cites = matches!(orphan.wait, Wait::Place(of, _) if of != key.0);
            !orphan.sheltered || cites
        };
        self.oldest = self.orphans.iter().filter(ends).map(|(_, orphan)| orphan.since).min();
        dropped
    }

    /// Returns when to check for expired orphans next. The time may be too early, but is never too
    /// late.
    #[must_use]
    pub fn expires_at(&self) -> Option<Time> {
        if self.is_empty() { None } else { Some(self.oldest?.after_ms(ORPHAN_TTL_MS)) }
    }

    /// Resets every orphan's arrival time to `now`. Used after a restart, when the original times
    /// are unknown.
    pub fn restart_clock(&mut self, now: Time) {
        let keys: Vec<(NodeId, u64)> = self.orphans.keys().copied().collect();
        for key in keys {
            if let Some(orphan) = self.orphans.get_mut(&key) {
                orphan.since = now;
            }
        }
        self.oldest = Some(now);
    }

    /// Asserts that the counters are consistent and that all limits hold.
    pub fn check(&self) {
        assert_eq!(self.orphans.len(), self.waiting.len(), "every orphan waits for one thing");
        let (mut count, mut bytes) = (0, 0);
        if !self.orphans.is_empty() {
            for orphan in self.orphans.values().filter(|orphan| !orphan.sheltered) {
                (count, bytes) = (count + 1, bytes + orphan.entry.bytes().len());
            }
        }
        assert_eq!(self.bytes, bytes, "the byte count matches the orphans");
        assert_eq!(self.counted, count);
        assert_eq!(self.by_author.values().sum::<usize>(), count);
        assert_eq!(self.by_peer.values().sum::<usize>(), count);
        assert!(count <= MAX_ORPHANS::get() && self.bytes <= MAX_ORPHAN_BYTES::get());
        assert!(self.by_author.values().all(|count| *count <= MAX_ORPHANS_PER_AUTHOR::get()));
        assert!(self.by_peer.values().all(|count| *count <= MAX_ORPHANS_PER_PEER::get()));
    }

    /// Returns the authors that have orphans, for status reports.
    #[must_use]
    pub fn authors(&self) -> BTreeSet<NodeId> {
        self.by_author.keys().copied().collect()
    }

    fn waiting_for(&self, wait: Wait) -> impl Iterator<Item = (NodeId, u64)> + '_ {
        let range = (wait, NodeId([0; 32]), 0)..=(wait, NodeId([0xff; 32]), u64::MAX);
        self.waiting.range(range).map(|((_, author, seq), ())| (*author, *seq))
    }

    /// Returns the orphan to evict if a quota is exceeded after `peer` sent an orphan of `author`.
    /// Depending on the quota, this is the highest orphan of that author, of that peer, or of the
    /// author with the most orphans.
    fn over_quota(&self, author: NodeId, peer: NodeId) -> Option<(NodeId, u64)> {
        if self.by_author.get(&author).is_some_and(|count| *count > MAX_ORPHANS_PER_AUTHOR::get()) {
            return self.highest_of(author);
        }
        if self.by_peer.get(&peer).is_some_and(|count| *count > MAX_ORPHANS_PER_PEER::get()) {
            let theirs =
                self.orphans.iter().filter(|(_, orphan)| !orphan.sheltered && orphan.from == peer);
            return theirs.max_by_key(|((_, seq), _)| *seq).map(|(key, _)| *key);
        }
        if self.counted > MAX_ORPHANS::get() || self.bytes > MAX_ORPHAN_BYTES::get() {
            let (most, _) = self.by_author.iter().max_by_key(|(_, count)| **count)?;
            return self.highest_of(*most);
        }
        None
    }

    fn highest_of(&self, author: NodeId) -> Option<(NodeId, u64)> {
        let of_author = self.orphans.range((author, 0)..=(author, u64::MAX));
        let mut counted = of_author.filter(|(_, orphan)| !orphan.sheltered);
        counted.next_back().map(|(key, _)| *key)
    }

    fn take(&mut self, key: (NodeId, u64)) -> Option<Orphan> {
        let orphan = self.orphans.remove(&key)?;
        self.waiting.remove(&(orphan.wait, key.0, key.1));
        if orphan.sheltered {
            return Some(orphan);
        }
        self.bytes -= orphan.entry.bytes().len();
        self.counted -= 1;
        release(&mut self.by_author, key.0);
        release(&mut self.by_peer, orphan.from);
        Some(orphan)
    }
}

fn release(counts: &mut SortedMap<NodeId, usize>, whose: NodeId) {
    if let Some(count) = counts.get_mut(&whose) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&whose);
        }
    }
}

#[cfg(test)]
mod tests;

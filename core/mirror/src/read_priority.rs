//! Raises the priority of the stores that are being read.
//!
//! A store gains one level for each hour in which it is read, and loses one for each day without a
//! read. The level is added to its owner's priority, up to the operator's limit. Time counts, not
//! requests, so a flood of reads gains no more than one read does.
//!
//! A priority only orders the evictions among one owner's stores. It never changes a quota.

use quorate_machine::sorted::SortedMap;
use quorate_store::hash::Hash;

/// Minimum interval between two rises of a store's level, in milliseconds.
const RISE_MS: u64 = 3_600_000;
/// Time without a read after which a store loses one level, in milliseconds.
const DECAY_MS: u64 = 24 * RISE_MS;

/// A store's level, and the time of the read that set it.
#[derive(Clone, Copy, Debug)]
struct Reading {
    level: u8,
    at_ms: u64,
}

/// The recent reads of each mirrored store.
#[derive(Clone, Debug, Default)]
pub(crate) struct Demand {
    /// The highest priority that reads can give a store.
    pub(crate) limit: u8,
    /// The present on the mirror's clock, in milliseconds.
    pub(crate) now_ms: u64,
    readings: SortedMap<Hash, Reading>,
}

impl Demand {
    fn level(&self, store: &Hash) -> u8 {
        let Some(Reading { level, at_ms }) = self.readings.get(store) else { return 0 };
        let lost = self.now_ms.saturating_sub(*at_ms) / DECAY_MS;
        self.limit.min(*level).saturating_sub(u8::try_from(lost).unwrap_or(u8::MAX))
    }

    /// Returns the priority of a store to which its owner gave `own`.
    pub(crate) fn raise(&self, store: &Hash, own: u8) -> u8 {
        own.saturating_add(self.level(store)).min(self.limit).max(own)
    }

    /// Returns the level to record for a store that is read now, unless this read does not count.
    pub(crate) fn after_read(&self, store: &Hash) -> Option<u8> {
        let is_due = self.readings.get(store).is_none_or(|it| it.at_ms + RISE_MS <= self.now_ms);
        (is_due && self.limit > 0).then(|| self.level(store).saturating_add(1).min(self.limit))
    }

    /// Records a store's level. At zero, the store is forgotten.
    pub(crate) fn set(&mut self, store: Hash, level: u8, at_ms: u64) {
        if level == 0 {
            self.readings.remove(&store);
        } else {
            self.readings.insert(store, Reading { level, at_ms });
        }
    }

    /// Returns the stores that have a recorded level.
    pub(crate) fn stores(&self) -> impl Iterator<Item = Hash> {
        self.readings.keys().copied()
    }
}

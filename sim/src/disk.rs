//! A node's simulated disk: an append-only log, and the part of it that survives a crash.
//!
//! A record is *written* when the machine persists it, and *durable* once an fsync that began after
//! the write has finished. Only one fsync runs at a time, and it covers everything written before
//! it began (group commit). A crash keeps a random prefix of the log that includes at least the
//! durable records, because a disk may have stored more than it has acknowledged. The first lost
//! record may be partially written; see [`torn`](crate::torn).
//!
//! A host may *forget* a record that it no longer needs. The record is then skipped on restore, and
//! the others keep their positions. A host may also *replace* the record at a position. Both
//! operations are durable only after an fsync, and reach the disk in the order in which they were
//! requested: a crash undoes a suffix of them, never one from the middle.
//!
//! A disk can *lie*: it acknowledges an fsync while the records are only in its cache. The records
//! then appear durable, but are lost in the next crash unless an honest fsync completes first.
//!
//! The log is cheap to clone, because its chunks are copy-on-write.

use std::ops::Range;
use std::sync::Arc;

use quorate_machine::sorted::SortedSet;
use serde::{Deserialize, Serialize};

use crate::prng::{Rng, Span};
use crate::torn::{Tail, Torn};

/// Number of records per chunk, which is the most that the first write after a fork has to copy.
const CHUNK: usize = 32;
/// Maximum number of positions that a fault scans for a record that it may damage.
const SEARCH_MAX: u64 = 1_024;

/// The records of a node, at positions 0, 1, 2, …
#[derive(Clone, Debug)]
pub struct Log<R> {
    sealed: Arc<Vec<Arc<Vec<R>>>>,
    tail: Arc<Vec<R>>,
    forgotten: Arc<SortedSet<u64>>,
}

impl<R: Clone> Log<R> {
    pub(crate) fn new() -> Log<R> {
        Log { sealed: Arc::default(), tail: Arc::default(), forgotten: Arc::default() }
    }

    /// Returns the number of records that were written and not lost, including forgotten ones.
    #[must_use]
    pub fn len(&self) -> u64 {
        (self.sealed.len() * CHUNK + self.tail.len()) as u64
    }

    /// Returns whether the log has no records, not even forgotten ones.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the record at `position`, unless that is beyond the end or was forgotten.
    #[must_use]
    pub fn get(&self, position: u64) -> Option<&R> {
        let index = usize::try_from(position).ok()?;
        let record = match self.sealed.get(index / CHUNK) {
            Some(chunk) => &chunk[index % CHUNK],
            None => self.tail.get(index - self.sealed.len() * CHUNK)?,
        };
        (!self.forgotten.contains(&position)).then_some(record)
    }

    /// Iterates over the records that are not forgotten, with their positions.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &R)> {
        (0..self.len()).filter_map(|position| Some((position, self.get(position)?)))
    }

    pub(crate) fn push(&mut self, record: R) {
        let tail = Arc::make_mut(&mut self.tail);
        tail.push(record);
        if tail.len() == CHUNK {
            let chunk = std::mem::take(&mut self.tail);
            Arc::make_mut(&mut self.sealed).push(chunk);
        }
    }

    fn truncate(&mut self, len: u64) {
        if len >= self.len() {
            return;
        }
        let len = len as usize;
        if len < self.sealed.len() * CHUNK {
            let sealed = Arc::make_mut(&mut self.sealed);
            self.tail = Arc::clone(&sealed[len / CHUNK]);
            sealed.truncate(len / CHUNK);
        }
        let tail_len = len - self.sealed.len() * CHUNK;
        Arc::make_mut(&mut self.tail).truncate(tail_len);
        Arc::make_mut(&mut self.forgotten).split_off(&(len as u64));
    }

    fn apply_undo(&mut self, undo: Undo<R>) {
        match undo {
            Undo::Remember(position) => {
                Arc::make_mut(&mut self.forgotten).remove(&position);
            }
            Undo::PutBack(position, record) => self.replace(position, record),
        }
    }

    fn replace(&mut self, position: u64, record: R) {
        let index = position as usize;
        if index < self.sealed.len() * CHUNK {
            Arc::make_mut(&mut Arc::make_mut(&mut self.sealed)[index / CHUNK])[index % CHUNK] =
                record;
        } else {
            let at = index - self.sealed.len() * CHUNK;
            Arc::make_mut(&mut self.tail)[at] = record;
        }
    }
}

/// The effect of a crash on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Loss {
    /// Number of records in the log before the crash.
    pub written: u64,
    /// Number of records that had been acknowledged as durable.
    pub durable: u64,
    /// Number of records that survived intact: between `durable` and `written`, or fewer if the
    /// disk had lied.
    pub survived: u64,
    /// The first lost record, if it was partially written.
    pub torn: Option<Torn>,
}

/// Selects which of the records that are not yet durable a crash loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Loses {
    /// Chosen at random: all of them, none, or a suffix.
    Drawn,
    /// All records that were not durable.
    Unsynced,
    /// All records that were not durable, with the first one left partially written.
    Torn,
    /// No record is lost.
    Nothing,
}

/// Undo information for a change to an existing record.
#[derive(Clone, Debug)]
enum Undo<R> {
    /// Restores the forgotten record at this position.
    Remember(u64),
    /// Restores the previous content of the replaced record at this position.
    PutBack(u64, R),
}

/// One node's disk.
#[derive(Clone, Debug)]
pub(crate) struct Disk<R> {
    pub(crate) log: Log<R>,
    durable: u64,
    /// The log length that the fsync in progress will make durable.
    syncing: Option<u64>,
    /// Simulated time at which the fsync in progress completes, unless the disk speeds up.
    pub(crate) synced_at: u64,
    /// The number of truly durable records, if the disk has lied about later ones.
    truly_durable: Option<u64>,
    /// Whether fsyncs that complete now are acknowledged without making anything durable.
    pub(crate) lying: bool,
    /// Undo entries for changes to existing records that are not durable yet. The fsync in progress
    /// covers the first `undone_covered`.
    undo_log: Vec<Undo<R>>,
    undone_covered: usize,
    copy: Option<(Log<R>, u64)>,
    /// Factor by which fsync latency is multiplied.
    slowness: u32,
    /// Whether the disk is full and rejects writes.
    pub(crate) full: bool,
    /// Random stream for fsync latencies. Crashes have their own, so that adding one changes no
    /// latency.
    rng: Rng,
    crashes: Rng,
}

impl<R: Clone> Disk<R> {
    pub(crate) fn new(rng: Rng, crashes: Rng) -> Disk<R> {
        Disk {
            log: Log::new(),
            durable: 0,
            syncing: None,
            synced_at: 0,
            truly_durable: None,
            lying: false,
            undo_log: Vec::new(),
            undone_covered: 0,
            copy: None,
            slowness: 1,
            full: false,
            rng,
            crashes,
        }
    }

    #[inline]
    pub(crate) fn written(&self) -> u64 {
        self.log.len()
    }

    #[inline]
    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    pub(crate) fn append(&mut self, record: R) -> u64 {
        self.log.push(record);
        self.log.len() - 1
    }

    /// Starts an fsync if one is needed and none is in progress. Returns its duration in
    /// microseconds.
    #[inline]
    pub(crate) fn start_sync(&mut self, latency: Span) -> Option<u64> {
        let needed = self.log.len() > self.durable || !self.undo_log.is_empty();
        if !needed || self.syncing.is_some() {
            return None;
        }
        self.syncing = Some(self.log.len());
        self.undone_covered = self.undo_log.len();
        Some(self.rng.within(latency).saturating_mul(u64::from(self.slowness)))
    }

    /// Sets the fsync latency factor from `now` on. If that shortens the fsync in progress, returns
    /// its new completion time.
    pub(crate) fn slow(&mut self, slowness: u32, now: u64) -> Option<u64> {
        let before = core::mem::replace(&mut self.slowness, slowness.max(1));
        self.syncing.filter(|_| self.slowness < before)?;
        // A stalled fsync speeds up when the disk recovers.
        let left = self.synced_at.saturating_sub(now);
        self.synced_at = now + left / u64::from(before) * u64::from(self.slowness);
        Some(self.synced_at)
    }

    /// Completes the fsync in progress and returns the number of durable records.
    pub(crate) fn finish_sync(&mut self) -> u64 {
        if let Some(covered) = self.syncing.take() {
            if !self.lying {
                self.truly_durable = None;
            } else if covered > self.durable {
                self.truly_durable.get_or_insert(self.durable);
            }
            self.durable = covered;
            self.undo_log.drain(..self.undone_covered);
        }
        self.durable
    }

    pub(crate) fn forget(&mut self, position: u64) {
        if self.log.get(position).is_some() {
            Arc::make_mut(&mut self.log.forgotten).insert(position);
            self.undo_log.push(Undo::Remember(position));
        }
    }

    /// Replaces the record at `position`, if there is one.
    pub(crate) fn replace(&mut self, position: u64, record: R) {
        if let Some(before) = self.log.get(position).cloned() {
            self.log.replace(position, record);
            self.undo_log.push(Undo::PutBack(position, before));
        }
    }

    /// Truncates the log for a crash. `tear` gets a partially written record and a random number,
    /// and returns the record that the next start reads in its place, if any.
    pub(crate) fn crash(&mut self, loses: Loses, tear: impl FnOnce(&R, u64) -> Option<R>) -> Loss {
        let (written, durable) = (self.written(), self.durable);
        let survived = match (loses, self.truly_durable) {
            // Only the process crashed, without a power loss, so the disk's cache survives.
            (Loses::Nothing, _) => written,
            (_, Some(really)) => really,
            (Loses::Unsynced | Loses::Torn, None) => durable,
            (Loses::Drawn, None) => match self.crashes.below(4) {
                0 => durable,
                1 => written,
                _ => self.crashes.within(Span::new(durable, written)),
            },
        };
        let torn = survived < written && (self.crashes.below(2) == 0 || loses == Loses::Torn);
        // Peek at a clone of the stream, so that tearing does not affect later random values.
        let entropy = self.crashes.clone().next_u64();
        let surviving = self.crashes.below(self.undo_log.len() as u64 + 1) as usize;
        self.undo_log.drain(surviving..).rev().for_each(|undo| self.log.apply_undo(undo));
        self.undo_log.clear();
        let part = self.log.get(survived).filter(|_| torn).map(|record| tear(record, entropy));
        self.log.truncate(survived);
        let torn = part.map(|part| {
            let tail = if part.is_some() { Tail::Kept } else { Tail::Cut };
            part.into_iter().for_each(|part| self.log.push(part));
            Torn { position: survived, tail }
        });
        self.durable = self.log.len();
        self.truly_durable = self.truly_durable.filter(|&really| really < survived);
        self.syncing = None;
        self.undone_covered = 0;
        Loss { written, durable, survived, torn }
    }

    /// Destroys durable records. The log shrinks if they are its last. The process must be down.
    pub(crate) fn destroy(&mut self, positions: Range<u64>) {
        if positions.end >= self.log.len() {
            self.log.truncate(positions.start);
            self.durable = self.log.len();
            self.truly_durable = self.truly_durable.filter(|&really| really < self.durable);
        } else {
            Arc::make_mut(&mut self.log.forgotten).extend(positions);
        }
    }

    /// Takes a backup of the durable records.
    pub(crate) fn take_backup(&mut self) {
        let mut copy = self.log.clone();
        self.undo_log.iter().rev().for_each(|undo| copy.apply_undo(undo.clone()));
        copy.truncate(self.durable);
        self.copy = Some((copy, self.durable));
    }

    pub(crate) fn has_backup(&self) -> bool {
        self.copy.is_some()
    }

    /// Rolls the disk back to the backup. The process must be down.
    pub(crate) fn restore_backup(&mut self) {
        if let Some((log, durable)) = self.copy.clone() {
            self.log = log;
            self.durable = durable;
            self.truly_durable = None;
            self.undo_log.clear();
        }
    }

    /// Returns the position of the first durable record for which `may` is true, scanning
    /// cyclically from `pick`.
    pub(crate) fn find(&self, pick: u64, may: impl Fn(u64, &R) -> bool) -> Option<u64> {
        let first = pick.checked_rem(self.durable)?;
        let near = (0..self.durable.min(SEARCH_MAX)).map(|n| (first + n) % self.durable);
        let mut near = near.filter(|&position| self.log.get(position).is_some());
        near.find(|&position| self.log.get(position).is_some_and(|record| may(position, record)))
    }

    /// Corrupts the record at `position` with `rot`. Returns whether the record changed.
    pub(crate) fn rot(&mut self, position: u64, rot: impl FnOnce(&R) -> Option<R>) -> bool {
        let rotten = self.log.get(position).and_then(rot);
        let changed = rotten.is_some();
        if let Some(rotten) = rotten {
            self.log.replace(position, rotten);
        }
        changed
    }

    /// Replaces the disk's random streams.
    pub(crate) fn reseed(&mut self, rng: Rng, crashes: Rng) {
        (self.rng, self.crashes) = (rng, crashes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(records: u64) -> Disk<u64> {
        let mut disk = Disk::new(Rng::new(5), Rng::new(6));
        for record in 0..records {
            assert_eq!(disk.append(record), record);
        }
        disk
    }

    /// A `tear` function for a host whose checksum detects torn records.
    fn cut(_: &u64, _: u64) -> Option<u64> {
        None
    }

    #[test]
    fn a_stalled_fsync_speeds_up_when_the_disk_recovers() {
        let mut disk = disk(1);
        assert_eq!(disk.slow(1_000, 0), None, "no fsync is in progress");
        disk.synced_at = disk.start_sync(Span::only(50)).expect("a record needs an fsync");
        assert_eq!(disk.synced_at, 50_000);
        assert_eq!(
            disk.slow(2_000, 10_000),
            None,
            "a slowdown does not delay the fsync in progress"
        );
        assert_eq!(disk.slow(1, 30_000), Some(30_010));
        assert_eq!(disk.finish_sync(), 1);
    }

    #[test]
    fn a_crash_undoes_a_suffix_of_the_changes() {
        for seed in 0..64 {
            let mut disk = Disk::new(Rng::new(5), Rng::new(seed));
            (0..4).for_each(|record| _ = disk.append(record));
            disk.start_sync(Span::only(1));
            disk.finish_sync();
            disk.replace(0, 100);
            disk.forget(1);
            disk.replace(0, 200);
            disk.forget(2);
            disk.crash(Loses::Unsynced, cut);
            let found = (disk.log.get(0).copied(), disk.log.get(1), disk.log.get(2));
            let possible = [
                (Some(0), Some(&1), Some(&2)),
                (Some(100), Some(&1), Some(&2)),
                (Some(100), None, Some(&2)),
                (Some(200), None, Some(&2)),
                (Some(200), None, None),
            ];
            assert!(possible.contains(&found), "{found:?}");
        }
    }

    #[test]
    fn a_sync_covers_what_was_written_before_it_began() {
        let mut disk = disk(3);
        assert_eq!(disk.start_sync(Span::only(7)), Some(7));
        disk.append(3);
        assert_eq!(disk.start_sync(Span::only(7)), None);
        assert_eq!((disk.finish_sync(), disk.written()), (3, 4));
        assert_eq!(disk.start_sync(Span::only(7)), Some(7));
        assert_eq!(disk.finish_sync(), 4);
        assert_eq!(disk.start_sync(Span::only(7)), None);
    }

    #[test]
    fn a_crash_loses_no_durable_record() {
        let mut seen = SortedSet::new();
        for seed in 0..200 {
            let mut disk = disk(600);
            disk.crashes = Rng::new(seed);
            disk.start_sync(Span::only(1));
            disk.finish_sync();
            (600..610).for_each(|record| assert_eq!(disk.append(record), record));
            let loss = disk.crash(Loses::Drawn, cut);
            assert!((600..=610).contains(&loss.survived));
            assert_eq!(
                disk.log.iter().map(|(_, r)| *r).collect::<Vec<_>>(),
                (0..loss.survived).collect::<Vec<_>>()
            );
            seen.insert(loss.survived);
        }
        assert_eq!(seen.len(), 11, "every prefix must occur: {seen:?}");
    }

    #[test]
    fn the_host_decides_whether_a_torn_record_is_read() {
        let synced = |records: u64| {
            let mut disk = disk(records);
            disk.start_sync(Span::only(1));
            disk.finish_sync();
            disk
        };
        let pending = |disk: &mut Disk<u64>| (3..6).for_each(|record| _ = disk.append(record));
        let mut guarded = synced(3);
        pending(&mut guarded);
        let loss = guarded.crash(Loses::Torn, cut);
        assert_eq!(loss.torn, Some(Torn { position: 3, tail: Tail::Cut }));
        assert_eq!((loss.survived, guarded.written(), guarded.durable()), (3, 3, 3));
        let mut unguarded = synced(3);
        pending(&mut unguarded);
        let loss = unguarded.crash(Loses::Torn, |record, _| Some(record + 1_000));
        assert_eq!(loss.torn, Some(Torn { position: 3, tail: Tail::Kept }));
        assert_eq!((loss.survived, unguarded.written(), unguarded.durable()), (3, 4, 4));
        assert_eq!(unguarded.log.get(3), Some(&1_003), "only the first lost record is torn");
        // With nothing pending there is nothing to tear.
        assert_eq!(synced(3).crash(Loses::Torn, |_, _| Some(9)).torn, None);
    }

    #[test]
    fn half_of_random_losses_are_torn_without_affecting_later_ones() {
        let losses = |tear: fn(&u64, u64) -> Option<u64>| {
            let mut disk = disk(0);
            let crashes = (0..400).map(|_| {
                while disk.written() < disk.durable() + 5 {
                    disk.append(1);
                }
                let Loss { written, survived, torn, .. } = disk.crash(Loses::Drawn, tear);
                (written - survived, torn.is_some())
            });
            crashes.collect::<Vec<_>>()
        };
        let (cut, intact) = (losses(cut), losses(|record, _| Some(*record)));
        assert_eq!(cut, intact);
        let lost = cut.iter().filter(|(lost, _)| *lost > 0).count();
        let torn = cut.iter().filter(|(_, torn)| *torn).count();
        assert!((lost * 4 / 10..lost * 6 / 10).contains(&torn), "{torn} of {lost}");
    }

    #[test]
    fn truncation_goes_back_into_sealed_chunks() {
        for len in [0, 1, 255, 256, 257, 511, 512, 700] {
            let mut disk = disk(700);
            disk.log.truncate(len);
            assert_eq!(disk.written(), len);
            disk.append(999);
            assert_eq!(disk.log.get(len), Some(&999));
            assert_eq!(disk.log.iter().count() as u64, len + 1);
        }
    }

    #[test]
    fn forgotten_records_are_skipped_and_positions_are_stable() {
        let mut disk = disk(4);
        disk.start_sync(Span::only(1));
        disk.finish_sync();
        disk.forget(1);
        assert_eq!(disk.start_sync(Span::only(1)), Some(1));
        disk.finish_sync();
        disk.crash(Loses::Drawn, cut);
        assert_eq!(disk.log.iter().collect::<Vec<_>>(), [(0, &0), (2, &2), (3, &3)]);
        assert_eq!(disk.log.len(), 4);
    }

    #[test]
    fn an_unsynced_forget_may_be_lost() {
        let mut came_back = 0;
        for seed in 0..100 {
            let mut disk = disk(4);
            disk.crashes = Rng::new(seed);
            disk.start_sync(Span::only(1));
            disk.finish_sync();
            disk.forget(2);
            disk.crash(Loses::Drawn, cut);
            came_back += u32::from(disk.log.get(2).is_some());
        }
        assert!((20..80).contains(&came_back), "{came_back} of 100");
    }

    #[test]
    fn a_crash_loses_falsely_synced_records_until_an_honest_fsync() {
        let lied_to = |honest_after: bool| {
            let mut disk = disk(3);
            let sync = |disk: &mut Disk<u64>, lying| {
                disk.lying = lying;
                assert_eq!(disk.start_sync(Span::only(1)), Some(1));
                disk.finish_sync();
                disk.append(9);
            };
            sync(&mut disk, false);
            sync(&mut disk, true);
            sync(&mut disk, true);
            assert_eq!(disk.durable(), 5, "the lying disk reports the records as durable");
            if honest_after {
                sync(&mut disk, false);
            }
            disk
        };
        let mut disk = lied_to(false);
        let loss = disk.crash(Loses::Drawn, cut);
        assert_eq!((loss.durable, loss.survived, disk.durable()), (5, 3, 3));
        assert_eq!(lied_to(false).crash(Loses::Nothing, cut).survived, 6);
        assert!(lied_to(true).crash(Loses::Unsynced, cut).survived == 6);
        // After a crash without power loss, the falsely acknowledged records are still not durable.
        let mut disk = lied_to(false);
        disk.crash(Loses::Nothing, cut);
        assert_eq!(disk.crash(Loses::Unsynced, cut).survived, 3);
    }

    #[test]
    fn a_fault_finds_the_next_record_that_it_may_damage() {
        let mut disk = disk(10);
        assert_eq!(disk.find(4, |_, _| true), None, "nothing is durable");
        disk.start_sync(Span::only(1));
        disk.finish_sync();
        disk.forget(6);
        assert_eq!(disk.find(24, |position, _| position > 5), Some(7));
        assert_eq!(disk.find(8, |position, _| position < 3), Some(0));
        assert_eq!(disk.find(8, |_, record| *record == 99), None);
    }

    #[test]
    fn rot_changes_one_record_and_a_backup_restores_it() {
        let mut disk = disk(300);
        disk.start_sync(Span::only(1));
        disk.finish_sync();
        disk.append(300);
        disk.take_backup();
        disk.start_sync(Span::only(1));
        disk.finish_sync();
        assert_eq!(disk.find(301 + 7, |_, _| true), Some(7));
        assert!(disk.rot(7, |record| Some(record + 1_000)));
        assert_eq!(disk.log.get(7), Some(&1_007));
        disk.crash(Loses::Nothing, cut);
        disk.restore_backup();
        assert_eq!((disk.written(), disk.log.get(7)), (300, Some(&7)));
    }
}

//! Compacts the log into snapshot files.
//!
//! The entries since the last snapshot become an increment. Once loading all files would be about half as
//! much work again as loading a new base, a base is written instead. The journal record that lists
//! the files repeats all later entries, so after a slow write further increments first shorten those.
//!
//! Compaction is due on all members at the same entry, and slows a member's journal. They therefore
//! take turns, so that the others can form a quorum in the meantime.
//!
//! The log stays in memory until its compaction ends. If entries arrive faster than the files are
//! written, the log becomes full, and the member accepts no further entries until it has caught up.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{FileName, Job, MAX_FILES, Manifest, SnapshotFile, run};
use crate::cluster::applying::{Compacting, Compaction, FileStatus};
use crate::cluster::{COMPACT_BYTES, Cluster, State, Step};
use crate::log::Payload;
use crate::registry::Level;

/// Maximum total size of the entries that are retained for lagging followers, in bytes.
const KEEP_BYTES: u64 = 4 << 20;
quorate_machine::limit!(KEEP_BYTES: u64, 64..=1_024);

/// Maximum size of the entries that the manifest's record repeats, in bytes. It is copied twice.
const MAX_REPEATED_BYTES: u64 = 16 << 20;
quorate_machine::limit!(MAX_REPEATED_BYTES: u64, 1_024..=8_192);

/// The work of replaying an entry and of loading a key, each as a number of bytes.
const ENTRY_COST: u64 = 512;
const KEY_COST: u64 = 256;

/// The number of files that a compaction may add.
const SPARE_FILES: usize = 16;

/// Length of a member's turn to start a compaction, and of the pause after it, on the log clock.
const TURN_MS: u64 = 1_000;

/// A base is written once the files cost this percentage of a new one. Up to `BASE_STEPS` members
/// have limits that are `BASE_STEP_PERCENT` apart, because a base takes longer than a turn.
const BASE_PERCENT: u64 = 150;
const BASE_STEP_PERCENT: u64 = 4;
const BASE_STEPS: u64 = 5;

/// A member's position among the voters. Learners are in no quorum, and share the first.
#[derive(Clone, Copy)]
struct Rank {
    position: u64,
    voters: u64,
}

impl Rank {
    fn has_turn(self, clock_ms: u64) -> bool {
        self.voters < 2 || clock_ms / TURN_MS % (2 * self.voters) == 2 * self.position
    }

    fn base_percent(self) -> u64 {
        BASE_PERCENT - BASE_STEP_PERCENT * (self.position % BASE_STEPS)
    }
}

impl Compaction {
    pub(super) fn names(&self) -> impl Iterator<Item = FileName> {
        self.files.iter().filter(|_| self.status != FileStatus::Failed).map(|file| file.name)
    }
}

impl Cluster {
    pub(in crate::cluster) fn writes_snapshot_files(&self) -> bool {
        self.files.is_some() && self.registry.level() >= Level::V3 && self.stores_data()
    }

    /// Returns whether new entries must wait for the file that is being written. The limit includes
    /// the size of the state, because a larger base takes longer to write.
    #[must_use]
    pub fn is_log_full(&self) -> bool {
        let Some(Compacting::Files(compaction)) = &self.compacting else { return false };
        let (_, value_bytes) = self.registry.size();
        let state_bytes = value_bytes + self.registry.history_bytes();
        compaction.status == FileStatus::Writing
            && self.bytes >= 2 * COMPACT_BYTES::get() + state_bytes
    }

    pub(in crate::cluster) fn start_file_compaction(&mut self, step: &mut Step<'_>) {
        let (applied, base) = (self.registry.index(), self.log.base().index);
        let due = self.config.compact_entries.saturating_add(self.config.keep_entries);
        let is_damaged = self.is_snapshot_damaged();
        if applied.saturating_sub(base) < due.max(1)
            && self.bytes < COMPACT_BYTES::get()
            && !is_damaged
        {
            return;
        }
        let voters = &self.log.members().voters;
        let position = voters.iter().position(|voter| *voter == step.cx.me).unwrap_or(0) as u64;
        let rank = Rank { position, voters: voters.len() as u64 };
        // A small compaction delays nothing, and an overdue one must not let the log grow.
        let can_wait = (KEEP_BYTES::get()..2 * COMPACT_BYTES::get()).contains(&self.bytes);
        if can_wait && !is_damaged && !rank.has_turn(self.registry.clock_ms()) {
            return;
        }
        match self.manifest().filter(|it| !is_damaged && self.is_worth_extending(it, rank)) {
            Some(manifest) => self.write_increment(step, manifest.files, self.compactable()),
            None => {
                let Some(name) = self.new_file_name(step) else { return };
                run(step, Job::WriteBase { name, state: State(self.registry.clone()) });
                let files =
                    [SnapshotFile { name, after: None, revision: applied, bytes: 0 }].into();
                let compaction =
                    Compaction { files, status: FileStatus::Writing, replaced_bytes: self.bytes };
                self.compacting = Some(Compacting::Files(compaction));
            }
        }
    }

    fn new_file_name(&mut self, step: &Step<'_>) -> Option<FileName> {
        Some(self.files.as_mut()?.new_name(&mut step.cx.random("written snapshot file")))
    }

    fn is_worth_extending(&self, Manifest { files, inline, .. }: &Manifest, rank: Rank) -> bool {
        let entries =
            |file: &SnapshotFile| file.after.map_or(0, |after| file.revision.saturating_sub(after));
        let cost: u64 = files.iter().map(|file| file.bytes + ENTRY_COST * entries(file)).sum();
        let (keys, bytes) = self.registry.size();
        let base_cost = bytes + KEY_COST * keys as u64 + self.registry.history_bytes();
        inline.is_empty()
            && files.len() + SPARE_FILES <= MAX_FILES
            && 100 * cost < rank.base_percent() * base_cost
    }

    /// Returns the index after which entries are retained for lagging followers, and the size of
    /// the entries up to it.
    fn compactable(&self) -> (u64, u64) {
        let (mut index, mut kept) = (self.registry.index(), 0);
        let first = index.saturating_sub(self.config.keep_entries).max(self.log.base().index);
        while index > first && kept < KEEP_BYTES::get() {
            if let Some(Payload::Data(data)) = self.log.get(index).map(|entry| &entry.payload) {
                kept += data.len() as u64;
            }
            index -= 1;
        }
        (index, self.bytes - kept)
    }

    fn write_increment(
        &mut self,
        step: &mut Step<'_>,
        mut files: Vec<SnapshotFile>,
        end: (u64, u64),
    ) {
        let ((revision, replaced_bytes), after) =
            (end, files.last().map_or(0, |last| last.revision));
        let Some(name) = (revision > after).then(|| self.new_file_name(step)).flatten() else {
            return;
        };
        run(step, Job::WriteIncrement { name, after, entries: self.log.pages(after, revision) });
        files.push(SnapshotFile { name, after: Some(after), revision, bytes: 0 });
        self.compacting = Some(Compacting::Files(Compaction {
            files,
            status: FileStatus::Writing,
            replaced_bytes,
        }));
    }

    pub(super) fn on_file_written(&mut self, name: FileName, bytes: Option<u64>) {
        let Some(Compacting::Files(compaction)) = &mut self.compacting else { return };
        let Some(last) = compaction.files.last_mut().filter(|last| last.name == name) else {
            return;
        };
        match bytes {
            Some(bytes) => (last.bytes, compaction.status) = (bytes, FileStatus::Written),
            None => {
                last.revision = self.registry.index();
                (compaction.status, compaction.replaced_bytes) = (FileStatus::Failed, self.bytes);
            }
        }
    }

    /// Compacts the log once the files are written, and enough entries follow them.
    pub(in crate::cluster) fn continue_file_compaction(&mut self, step: &mut Step<'_>) {
        let Some(Compacting::Files(Compaction { files, status, replaced_bytes })) =
            &self.compacting
        else {
            return;
        };
        let Some(&last) = files.last().filter(|_| *status != FileStatus::Writing) else { return };
        let is_short =
            self.registry.index() < last.revision.saturating_add(self.config.keep_entries);
        let is_urgent = *status == FileStatus::Written && self.is_snapshot_damaged();
        if is_short && self.bytes - replaced_bytes < KEEP_BYTES::get() && !is_urgent {
            return;
        }
        let (files, status, replaced_bytes) = (files.clone(), *status, *replaced_bytes);
        self.compacting = None;
        let end = self.compactable();
        let excess = end.1.saturating_sub(replaced_bytes);
        if status == FileStatus::Failed {
            return;
        }
        // Rounds that get no shorter end only once the log is full, so a small rest is not worth that.
        let is_converging = (KEEP_BYTES::get()..last.bytes).contains(&excess);
        if (is_converging || excess >= MAX_REPEATED_BYTES::get()) && files.len() < MAX_FILES {
            return self.write_increment(step, files, end);
        }
        let manifest =
            Manifest { level: self.registry.level().number(), files, inline: Bytes::new() };
        self.compact(step, last.revision, replaced_bytes, manifest.encode().into());
        self.files.iter_mut().for_each(|files| files.swept_at = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_voter_gets_turns_that_are_apart_from_the_others() {
        for voters in 2..=7 {
            let times = |position| {
                let all = (0..3 * 2 * voters * TURN_MS).step_by(100);
                all.filter(move |at_ms| Rank { position, voters }.has_turn(*at_ms))
            };
            for first in 0..voters {
                assert_eq!(times(first).count(), 30);
                let mut later = (first + 1..voters).flat_map(times);
                assert!(later.all(|b| times(first).all(|a| a.abs_diff(b) >= TURN_MS)));
            }
        }
    }
}

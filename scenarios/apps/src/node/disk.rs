//! A simulated disk with one database.
//!
//! Every write becomes a [`DiskRecord`], of which a crash keeps a prefix. A write that production
//! does not fsync is recorded either at once or only at the next fsync, at random, so a crash keeps
//! any subset of those.

use std::ops::Range;

use quorate_core::machine::NodeId;
use quorate_core::replication::local::{
    Circumstances, FileError, FileErrorKind, LogCondition, Probe, Stored,
};
use quorate_core::replication::{InSync, Record};
use quorate_sim::Rng;

mod details;
pub(crate) mod pages;
mod primitives;
mod storage;

pub(crate) use details::{Details, Setting};
use pages::{Delta, PAGES, Pages, Sums, page_sum};
use storage::{Directory, File, Storage};
pub(crate) use storage::{DiskRecord, Owner};

const PATH: &str = "main.db";
/// The index of the last step in which a large file is verified.
pub(crate) const LAST_PART: u64 = 8;

/// The questions about files that an I/O error can leave unanswered. `None` asks for the standby's directory.
const PROBES: [Option<Probe>; 6] = [
    None,
    Some(Probe::Log),
    Some(Probe::Database),
    Some(Probe::Wal),
    Some(Probe::Sentinel),
    Some(Probe::WriteAfterClose),
];
/// The index after those of [`PROBES`], which stands for reading the replica's record.
const RECORD_PROBE: usize = PROBES.len();
/// Number of operations after the last error for which one of them still fails.
const PROBE_OUTLASTS: u8 = 6;

/// Something that an operator or a faulty disk does to the files.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum FileFault {
    /// Moves a file to the database's path: the initial database, an older copy, or a foreign one.
    Replace(Pages),
    /// Copies a database over the existing file, which keeps its inode.
    Overwrite(Pages),
    /// As `Overwrite`, with a copy from before the file's last commit.
    UndoCommit,
    /// Commits this row to a cleanly closed file, as `sqlite3` does.
    Migrate(u32),
    /// The same with `quorate app migrate`, whose command may fail after the commit.
    DeclareMigration {
        row: u32,
        fails: bool,
    },
    /// Commits this row to a program's file, without passing the commit gate.
    WriteByHand(u32),
    DamageLog,
    /// Replaces the log with a copy from before the replica's last fsync.
    RevertLog,
    /// Replaces the replica's directory and its database with those of an earlier snapshot of the machine. It
    /// has the current in-sync set.
    RevertDirectory(InSync),
    /// Damages or deletes the record.
    DamageState(usize),
    Delete,
    /// Corrupts the page with this index, without changing the file's metadata.
    Corrupt(usize),
    /// Empties the application's directory.
    Wipe,
    /// Hides a cleanly closed file, as an unmounted volume does.
    Unmount,
    /// Puts a hidden file back, unless there is another one.
    Mount,
    /// After `skipped` more operations, `count` of them fail, as on a full or flaky disk. One of
    /// [`PROBES`] may fail for longer.
    Errors {
        skipped: u8,
        count: u8,
    },
}

/// The size and the failure mode of a run's databases.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Medium {
    /// They are too large to be verified before a program starts.
    pub(crate) is_large: bool,
    /// Reading a corrupt page fails, instead of returning wrong bytes.
    pub(crate) has_bad_sectors: bool,
    /// Applying a change sometimes takes seconds, so that a file falls far behind its log.
    pub(crate) lags: bool,
    /// A file's fingerprint has its length and its schema's version. Without a length, no file is sealed.
    pub(crate) has_metadata: bool,
    /// Many commits are too large for a message.
    pub(crate) has_large_commits: bool,
}

/// The node's handle to the database file.
#[derive(Clone, Debug, Default)]
struct Handle {
    sums: Sums,
    has_pages: bool,
    /// The file's inode and modification time after this handle's last write.
    stamp: Option<(u64, u64)>,
    /// The last captured transaction, while the file is followed.
    followed: Option<u64>,
    /// Whether the WAL has a commit that is visible, although it has not been captured.
    has_manual_write: bool,
    skips_verification: bool,
    /// The open file, once it is no longer at the database's path.
    unlinked: Option<File>,
}

#[derive(Clone, Debug)]
pub(crate) struct SimulatedDisk {
    /// The files as processes see them.
    storage: Storage,
    /// Records that the machine has yet to persist.
    journal: Vec<DiskRecord>,
    /// Removals that wait for an fsync of their directory.
    removals: Vec<DiskRecord>,
    /// Set by every operation in which production waits for an fsync.
    pub(crate) has_synced: bool,
    /// The directory that the primitive operations use.
    pub(crate) owner: Owner,
    pub(crate) rng: Rng,
    handle: Option<Handle>,
    /// The inode of the file that a program has open.
    program: Option<u64>,
    pub(crate) medium: Medium,
    /// The numbers of the operations that fail, where the next one is 0.
    errors: Range<u8>,
    /// The index of the probe that fails, and for how many more operations.
    failing_probe: (usize, u8),
    has_found_damage: bool,
    /// The checksums of the file that was followed last.
    released: Option<Sums>,
    pub(crate) setting: Setting,
    pub(crate) details: Details,
}

fn error(kind: FileErrorKind, what: &str) -> FileError {
    FileError { kind, message: format!("{PATH} {what}") }
}

impl SimulatedDisk {
    pub(crate) fn new(medium: Medium) -> SimulatedDisk {
        SimulatedDisk {
            storage: Storage::default(),
            journal: Vec::new(),
            removals: Vec::new(),
            has_synced: false,
            owner: Owner::Replica,
            rng: Rng::new(0),
            handle: None,
            program: None,
            medium,
            errors: 0..0,
            failing_probe: (0, 0),
            has_found_damage: false,
            released: None,
            setting: Setting::default(),
            details: Details::default(),
        }
    }

    /// Counts an operation, which may fail.
    pub(crate) fn io(&mut self) -> Result<(), FileError> {
        let result = self.check_working();
        self.errors = self.errors.start.saturating_sub(1)..self.errors.end.saturating_sub(1);
        self.failing_probe.1 = self.failing_probe.1.saturating_sub(1);
        result
    }

    fn check_probe(&self, probe: Option<Probe>) -> Result<(), FileError> {
        self.check_lookup(|index| PROBES.get(index) == Some(&probe))
    }

    /// Fails if `has_index` accepts the index of the probe that is failing.
    fn check_lookup(&self, has_index: impl FnOnce(usize) -> bool) -> Result<(), FileError> {
        let (index, left) = self.failing_probe;
        match left > 0 && has_index(index) {
            true => Err(error(FileErrorKind::Io, "has an I/O error")),
            false => self.check_working(),
        }
    }

    fn check_working(&self) -> Result<(), FileError> {
        match self.errors.contains(&0) {
            true => Err(error(FileErrorKind::Io, "has an I/O error")),
            false => Ok(()),
        }
    }

    pub(crate) fn restore(&mut self, record: DiskRecord) {
        self.storage.apply(record);
    }

    /// Returns what the runtime finds out before it opens the replica.
    pub(crate) fn circumstances(&self, me: NodeId) -> Result<Circumstances, FileError> {
        self.check_probe(Some(Probe::Log))?;
        let directory = self.directory();
        let mut circumstances = Circumstances::new(match &directory.log {
            None => LogCondition::Missing,
            Some(_) if directory.is_log_damaged => LogCondition::Damaged,
            Some(log) => LogCondition::Intact(log.values().map(Record::promise).max().unwrap_or(0)),
        });
        circumstances.copied = directory.copied.clone().map(|set| (me, set));
        circumstances.creates_directories = !self.setting.is_outside;
        circumstances.is_new_application = self.setting.is_new_application;
        Ok(circumstances)
    }

    pub(crate) fn unmark_copy(&mut self) {
        if self.directory().copied.is_some() {
            self.remove_lazily(DiskRecord::UnmarkCopy);
        }
    }

    pub(crate) fn take_journal(&mut self) -> Vec<DiskRecord> {
        std::mem::take(&mut self.journal)
    }

    /// Returns the database at the path, including its WAL.
    pub(crate) fn contents(&self) -> Option<Pages> {
        self.storage.file.as_ref().map(File::contents)
    }

    /// Returns every file that was quarantined, even if it has been pruned since.
    pub(crate) fn quarantined(&self) -> impl Iterator<Item = &Pages> {
        self.storage.quarantined.iter().chain(&self.storage.pruned)
    }

    /// Returns whether the open replica differs from what the node has written, with nothing in its
    /// metadata to show that. Corrupt pages do not count.
    pub(crate) fn has_hidden_change(&self) -> bool {
        let (Some(handle), Some(file)) = (&self.handle, &self.storage.file) else { return false };
        handle.stamp == Some(file.stamp())
            && !file.pages.is_corrupt()
            && file.pages.sums() != handle.sums
    }

    pub(crate) fn has_uncaptured_manual_write(&self) -> bool {
        self.handle.as_ref().is_some_and(|handle| handle.has_manual_write)
    }

    pub(crate) fn is_log_damaged(&self) -> bool {
        self.directory().is_log_damaged
    }

    fn directory(&self) -> &Directory {
        &self.storage.directories[self.owner as usize]
    }

    fn record(&mut self, record: DiskRecord) {
        self.storage.apply(record.clone());
        self.journal.push(record);
    }

    /// Makes a write and all earlier removals durable.
    pub(crate) fn sync(&mut self, record: DiskRecord) {
        self.sync_removals();
        self.record(record);
    }

    fn sync_removals(&mut self) {
        self.journal.append(&mut self.removals);
        self.has_synced = true;
    }

    fn is_written_back(&mut self) -> bool {
        self.rng.below(2) == 0
    }

    fn remove_lazily(&mut self, record: DiskRecord) {
        self.storage.apply(record.clone());
        if self.is_written_back() { self.journal.push(record) } else { self.removals.push(record) }
    }

    /// Makes the current state of the file at the path durable.
    pub(crate) fn sync_file(&mut self) {
        self.journal.push(DiskRecord::File(self.storage.file.clone()));
        self.has_synced = true;
    }

    /// Durably puts a new file at the path, or none.
    fn relink(&mut self, pages: Option<Pages>) {
        let inode = self.rng.next_u64();
        let new = pages.map(|pages| File { inode, pages, ..File::default() });
        // As when the record is replayed after a crash.
        self.storage.unmounted.take_if(|_| new.is_some());
        let old = std::mem::replace(&mut self.storage.file, new);
        if let Some(Handle { unlinked: unlinked @ None, .. }) = &mut self.handle {
            *unlinked = old;
        }
        self.sync_file();
    }

    fn handle(&self) -> &Handle {
        self.handle.as_ref().expect("the file is open")
    }

    fn handle_mut(&mut self) -> &mut Handle {
        self.handle.as_mut().expect("the file is open")
    }

    fn open_file(&self) -> &File {
        self.handle().unlinked.as_ref().or(self.storage.file.as_ref()).expect("an open file exists")
    }

    fn write_pages(&mut self, delta: Delta) -> Result<(), String> {
        for (index, page) in delta {
            self.io()?;
            self.details.page_writes += 1;
            let handle = self.handle_mut();
            (handle.sums[index], handle.has_pages) = (page_sum(&page), true);
            if let Some(file) = &mut handle.unlinked {
                file.put(index, page);
            } else if self.is_written_back() {
                self.record(DiskRecord::Page(index, page));
            } else {
                self.storage.apply(DiskRecord::Page(index, page));
            }
        }
        self.handle_mut().stamp = Some(self.open_file().stamp());
        Ok(())
    }

    /// Opens the replica's log, creating it if necessary, and returns its records.
    pub(crate) fn open_log(&mut self) -> Vec<(u64, Record)> {
        if self.directory().log.is_none() {
            self.sync(DiskRecord::CreateLog);
        }
        self.directory().log.iter().flatten().map(|(at, record)| (*at, record.clone())).collect()
    }

    /// Appends a record to the replica's log, and returns its position.
    pub(crate) fn append(&mut self, record: Record) -> u64 {
        self.record(DiskRecord::Append(record));
        self.directory().next_position - 1
    }

    pub(crate) fn forget(&mut self, positions: Vec<u64>) {
        if !positions.is_empty() {
            self.record(DiskRecord::Forget(positions));
        }
    }

    /// Returns the checksums of the pages. Those of a closed file match no page.
    pub(crate) fn sums(&self) -> Sums {
        self.handle.as_ref().map_or([u64::MAX; PAGES], |handle| handle.sums)
    }

    /// Reads the pages that differ from `theirs`.
    pub(crate) fn gather(&self, theirs: &Sums) -> Result<Delta, FileError> {
        let (sums, file) = (self.sums(), self.open_file());
        let read = |index: usize| {
            let mut versions = file.wal.get(&index).into_iter().chain([&file.pages.0[index]]);
            let page = versions.find(|page| page_sum(page) == sums[index]);
            let page = page.ok_or_else(|| error(FileErrorKind::Changed, "has a corrupt page"))?;
            Ok((index, page.clone()))
        };
        (0..PAGES).filter(|index| sums[*index] != theirs[*index]).map(read).collect()
    }

    pub(crate) fn store_fetched(&mut self, checksum: u64, txid: u64, pages: Delta) {
        self.sync(DiskRecord::Fetched(self.owner, checksum, Some((txid, pages))));
    }

    /// Writes a program's commit to the WAL, without an fsync. The program has the file open from
    /// then on. Returns `false` if the program gets an error instead.
    pub(crate) fn program_writes(&mut self, row: u32) -> bool {
        let is_barred = |it: &Handle| it.followed.is_none() || it.unlinked.is_some();
        let Some(file) = &mut self.storage.file else { return false };
        if self.handle.as_ref().is_some_and(is_barred)
            || *self.program.get_or_insert(file.inode) != file.inode
        {
            return false;
        }
        let Some(commit) = file.contents().insert(row) else { return false };
        file.checkpoint();
        (file.wal, file.has_sentinel) = (commit, false);
        if self.is_written_back() {
            self.journal.push(DiskRecord::File(self.storage.file.clone()));
        }
        true
    }

    pub(crate) fn program_exits(&mut self) {
        self.program = None;
    }

    fn write_by_hand(&mut self, row: u32) {
        let (Some(handle), Some(file)) = (&mut self.handle, &mut self.storage.file) else { return };
        let is_captured = file.contents().sums() == handle.sums;
        if let Some(commit) = file.contents().insert(row)
            && is_captured
            && handle.followed.is_some()
            && handle.unlinked.is_none()
        {
            file.checkpoint();
            (file.wal, file.has_sentinel, handle.has_manual_write) = (commit, false, true);
            self.sync_file();
        }
    }

    /// Commits a row to the closed file, as `sqlite3` does.
    pub(crate) fn commit_offline(&mut self, row: u32) {
        let Some(file) = &mut self.storage.file else { return };
        file.checkpoint();
        file.wal = file.pages.insert(row).unwrap_or_default();
        file.has_sentinel = false;
        file.checkpoint();
        self.sync_file();
    }

    fn damage_state(&mut self, pick: usize) {
        if self.directory().record.is_some() {
            let left = pick.is_multiple_of(2).then_some(Stored::Damaged);
            self.sync(DiskRecord::Record(self.owner, Box::new(left)));
        }
    }

    pub(crate) fn inject(&mut self, fault: FileFault) {
        match (fault, &mut self.storage.file) {
            (FileFault::WriteByHand(row), _) => self.write_by_hand(row),
            (FileFault::Errors { skipped, count }, _) => {
                self.errors = skipped..skipped.saturating_add(count);
                let lasts = if count == 0 { 0 } else { self.errors.end + PROBE_OUTLASTS };
                self.failing_probe = (self.rng.below(RECORD_PROBE as u64 + 3) as usize, lasts);
            }
            (FileFault::DamageLog, _) => self.sync(DiskRecord::DamageLog),
            (FileFault::RevertLog, _) => self.sync(DiskRecord::RevertLog),
            (FileFault::RevertDirectory(set), _) => self.sync(DiskRecord::RevertDirectory(set)),
            (FileFault::DamageState(pick), _) => self.damage_state(pick),
            (FileFault::Overwrite(pages), Some(file)) => {
                (file.pages, file.wal, file.modified) = (pages, Delta::new(), file.modified + 1);
                file.is_overwritten = true;
                self.sync_file();
            }
            (FileFault::Replace(pages) | FileFault::Overwrite(pages), _) => {
                self.relink(Some(pages));
            }
            (FileFault::UndoCommit, Some(file)) => {
                if let Some(pages) = file.contents().before_last_commit() {
                    self.inject(FileFault::Overwrite(pages));
                }
            }
            (FileFault::Migrate(row), Some(file)) if file.has_sentinel && self.handle.is_none() => {
                self.commit_offline(row);
            }
            (FileFault::Delete, _) => self.relink(None),
            (FileFault::Corrupt(index), Some(file)) => {
                file.pages.corrupt(index);
                self.sync_file();
            }
            (FileFault::Unmount, Some(file)) if file.has_sentinel && self.handle.is_none() => {
                self.sync(DiskRecord::Unmount);
            }
            (FileFault::Mount, None) if self.storage.unmounted.is_some() => {
                self.sync(DiskRecord::Mount);
            }
            (FileFault::Wipe, _) => {
                assert!(self.handle.is_none(), "the file must be closed first");
                self.sync(DiskRecord::Wipe);
            }
            _ => {}
        }
    }
}

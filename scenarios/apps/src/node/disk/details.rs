//! What only the scenarios of single replicas observe of a disk, or do to it.

use quorate_core::replication::local::FileError;
use quorate_core::replication::{Position, Record};

use super::pages::{PAGES, Pages, page_sum};
use super::{FileFault, SimulatedDisk};
use quorate_core::replication::quarantine::MAX_DATABASES;

/// What the application's definition says about the database.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Setting {
    pub(crate) location: Option<&'static str>,
    /// Whether the path is outside the data directory.
    pub(crate) is_outside: bool,
    pub(crate) is_new_application: bool,
}

/// Effects that the files do not show. They are forgotten in a crash.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Details {
    pub(crate) page_writes: u64,
    /// How often every page of the file was read.
    pub(crate) whole_reads: u64,
    pub(crate) has_made_directories: bool,
    /// Whether the node has created the file, and has not given it to the program's user.
    pub(crate) has_wrong_owner: bool,
    pub(super) is_owner_copied: bool,
}

impl SimulatedDisk {
    pub(crate) fn next_position(&self) -> u64 {
        self.directory().next_position
    }

    /// Returns the number of snapshots in the log.
    pub(crate) fn snapshots(&self) -> usize {
        let log = self.directory().log.iter().flatten();
        log.filter(|(_, record)| matches!(record, Record::Kept(_))).count()
    }

    pub(crate) fn is_pruned(&self) -> bool {
        self.storage.quarantined.len() <= MAX_DATABASES
    }

    /// Quarantines as many files as are retained, so that the next one exceeds the limit.
    pub(crate) fn fill_quarantine(&mut self) {
        for _ in self.storage.quarantined.len()..MAX_DATABASES {
            self.sync(super::DiskRecord::Quarantine(Pages::default()));
        }
    }

    /// Reads the open file, and verifies each page.
    pub(crate) fn read_pages(&self) -> Result<Pages, FileError> {
        Ok(Pages::default().with(&self.gather(&[u64::MAX; PAGES])?))
    }

    /// Stores the pages in which `source` differs from the open file.
    pub(crate) fn fetch_from(&mut self, source: &Pages, txid: u64) -> Position {
        let sums = self.sums();
        let pages = source.0.iter().cloned().enumerate();
        let differing = pages.filter(|(index, page)| page_sum(page) != sums[*index]);
        let checksum = source.checksum();
        self.store_fetched(checksum, txid, differing.collect());
        Position { txid, checksum }
    }

    /// Overwrites the file, and then opens it with SQLite, which hides most traces of that.
    pub(crate) fn overwrite_and_open(&mut self, pages: Pages, is_backdated: bool) {
        self.inject(FileFault::Overwrite(pages));
        let Some(file) = &mut self.storage.file else { return };
        file.is_overwritten = false;
        file.has_sentinel = false;
        if is_backdated {
            file.modified = 0;
        }
        self.sync_file();
    }

    /// Puts a WAL that commits this row beside the file.
    pub(crate) fn add_wal(&mut self, row: u32) {
        let Some(file) = &mut self.storage.file else { return };
        file.wal = file.pages.insert(row).unwrap_or_default();
        self.sync_file();
    }

    /// Opens the closed file in another process, until [`program_exits`](Self::program_exits).
    pub(crate) fn lock(&mut self) {
        self.program = self.storage.file.as_ref().map(|file| file.inode);
    }
}

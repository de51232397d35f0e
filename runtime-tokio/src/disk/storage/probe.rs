//! Verifies the file of a log, whether it is in use or closed, and has an open log write it anew.
//!
//! An open log may have intact copies of the damaged pages in its cache. Compaction then writes an
//! intact file, with no help from peers and no interruption.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

use redb::{Database, ReadableDatabase, ReadableTable, ReadableTableMetadata};

use super::pages::Pages;
use super::wal::{self, WalDisk, WalFile, lock};
use super::{
    CommitState, FILE_NAME, LOG, Storage, StorageError, catch_corruption, io_error, open_record,
    redb_error,
};
use crate::disk::damage::is_unreadable;

/// The progress of writing a log's files anew.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rewrite {
    /// None was requested, or the last one has succeeded.
    #[default]
    Done,
    /// It begins when the host next starts its disk operations.
    Requested,
    Running,
    Failed,
}

/// What a log and its probes tell each other.
#[derive(Debug, Default)]
pub(super) struct Signals {
    pub(super) rewrite: Mutex<Rewrite>,
    /// The position of the record that a read last found corrupt.
    pub(super) corrupt: Mutex<Option<u64>>,
    /// Whether a database commit has failed. No further writes are accepted after that.
    pub(super) failed: AtomicBool,
}

/// The result of verifying a part of a log.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Verified {
    /// The number of bytes that were read.
    pub bytes: u64,
    /// The position at which to continue, or `None` at the end.
    pub next: Option<u64>,
    /// The first damage that was found.
    pub problem: Option<String>,
}

impl Verified {
    fn damaged(problem: String) -> Verified {
        Verified { problem: Some(problem), ..Verified::default() }
    }
}

/// Access to the files of an open log. It does not keep the log open.
#[derive(Clone, Debug)]
pub struct Probe {
    database: Weak<RwLock<Arc<Database>>>,
    turn: Arc<Mutex<CommitState>>,
    signals: Arc<Signals>,
    folder: PathBuf,
}

impl Storage {
    /// Returns a probe, if the log is in a directory.
    #[doc(hidden)]
    #[must_use]
    pub fn probe(&self) -> Option<Probe> {
        Some(Probe {
            database: Arc::downgrade(&self.database),
            turn: Arc::clone(&self.turn),
            signals: Arc::clone(&self.signals),
            folder: self.folder.clone()?,
        })
    }

    /// Fails if there is damage in about the first `budget` bytes of the log.
    pub(crate) fn verify_start(&self, budget: u64) -> Result<(), StorageError> {
        let Some(probe) = self.probe() else { return Ok(()) };
        probe
            .verify_from(0, budget, false)?
            .problem
            .map_or(Ok(()), |it| Err(StorageError::Damaged(it)))
    }
}

impl Probe {
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    fn database(&self) -> Option<Arc<Database>> {
        let current = self.database.upgrade()?;
        let current = current.read().unwrap_or_else(PoisonError::into_inner);
        Some(Arc::clone(&current))
    }

    /// Verifies about `budget` bytes of the log on the disk, from the position `first` on. A log that
    /// has been closed or has failed counts as verified.
    pub fn verify(&self, first: u64, budget: u64) -> Result<Verified, StorageError> {
        self.verify_from(first, budget, true)
    }

    fn verify_from(&self, first: u64, budget: u64, evicts: bool) -> Result<Verified, StorageError> {
        let turn = lock(&self.turn);
        let is_usable = !self.signals.failed.load(Ordering::Relaxed) && !turn.rename_pending;
        let Some(database) = self.database().filter(|_| is_usable) else {
            return Ok(Verified::default());
        };
        let file = match open(&self.folder)? {
            Ok(file) => file,
            Err(damaged) => return Ok(damaged),
        };
        let found = file.metadata().map_err(io_error)?;
        if turn.identity != Some((found.dev(), found.ino())) {
            return Ok(Verified::damaged("it was replaced by another file".into()));
        }
        // The transaction keeps later commits from reusing the pages that this header leads to.
        let pinned = database.begin_read().map_err(redb_error)?;
        let mut pages = Pages::new(file, evicts);
        let mark = turn.mark;
        drop(turn);
        let table = pages.table(false);
        let next = table.and_then(|table| pages.walk(table, first, budget, &mut |_, _| {}));
        let mut verified = Verified { bytes: pages.bytes, next, problem: pages.problem };
        if verified.problem.is_none() {
            let count = || pinned.open_table(LOG).map_err(redb_error)?.len().map_err(redb_error);
            if table.map(|table| table.records) != Some(catch_corruption(count)?) {
                verified.problem = Some("it was overwritten with another version".into());
            }
        }
        if let Some(mark) = mark.filter(|_| first == 0 && verified.problem.is_none()) {
            let bytes = match WalFile::log_in(&self.folder).read() {
                Err(error) if !is_unreadable(&error) => return Err(io_error(error)),
                read => read.ok().flatten(),
            };
            verified.bytes += bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
            // The log may have moved on to another WAL, or none, in the meantime.
            let is_lost = bytes.is_none_or(|bytes| wal::has_lost_groups(&bytes, mark));
            if is_lost && lock(&self.turn).mark.is_some_and(|now| now.is_in_wal_of(mark)) {
                verified.problem = Some("its WAL is missing or has lost its contents".into());
            }
        }
        Ok(verified)
    }

    /// Returns whether the log's path still leads to the file that is open.
    pub(crate) fn is_in_place(&self) -> bool {
        let turn = lock(&self.turn);
        let found = self.folder.join(FILE_NAME).metadata();
        found.is_ok_and(|found| turn.identity == Some((found.dev(), found.ino())))
    }

    /// Returns whether the open log still reads the records from `first` to before `end`.
    pub(crate) fn still_reads(&self, first: u64, end: Option<u64>) -> bool {
        let Some(database) = self.database() else { return false };
        let read = || {
            let log = database.begin_read().map_err(redb_error)?.open_table(LOG);
            for record in log
                .map_err(redb_error)?
                .range(first..end.unwrap_or(u64::MAX))
                .map_err(redb_error)?
            {
                let (position, stored) = record.map_err(redb_error)?;
                open_record(position.value(), stored.value())?;
            }
            Ok(())
        };
        catch_corruption(read).is_ok()
    }

    /// Asks the log to write its files anew. Its host must then be woken.
    pub(crate) fn request_rewrite(&self) {
        let mut state = lock(&self.signals.rewrite);
        if *state != Rewrite::Running {
            *state = Rewrite::Requested;
        }
    }

    pub(crate) fn rewrite(&self) -> Rewrite {
        *lock(&self.signals.rewrite)
    }

    /// Returns the position of a record that a read has found corrupt since the last call.
    pub(crate) fn take_corrupt(&self) -> Option<u64> {
        lock(&self.signals.corrupt).take()
    }
}

/// Opens the file of the log in `folder`, or describes the damage that prevents it.
fn open(folder: &Path) -> Result<Result<File, Verified>, StorageError> {
    let damaged = |problem: String| Ok(Err(Verified::damaged(problem)));
    match File::open(folder.join(FILE_NAME)) {
        Ok(file) => Ok(Ok(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => damaged("it was deleted".into()),
        Err(error) if is_unreadable(&error) => damaged(format!("it is unreadable: {error}")),
        Err(error) => Err(io_error(error)),
    }
}

/// Like [`Probe::verify`], for the log in `folder` while no process has it open.
pub(crate) fn verify_closed(
    folder: &Path,
    first: u64,
    budget: u64,
) -> Result<Verified, StorageError> {
    let file = match open(folder)? {
        Ok(file) => file,
        Err(damaged) => return Ok(damaged),
    };
    if file.try_lock_shared().is_err() {
        return Ok(Verified::default());
    }
    let mut pages = Pages::new(file, true);
    let walk = |pages: &mut Pages, previous| {
        pages.problem = None;
        pages.table(previous).and_then(|table| pages.walk(table, first, budget, &mut |_, _| {}))
    };
    let mut next = walk(&mut pages, false);
    // A crash may have torn the last commit. Opening the log then returns to the one before.
    if pages.problem.is_some() && pages.is_unclosed() {
        next = walk(&mut pages, true);
    }
    Ok(Verified { bytes: pages.bytes, next, problem: pages.problem })
}

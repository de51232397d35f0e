//! Online compaction of the record log's file.
//!
//! The live records are written in order, and therefore densely, to a new file that then replaces
//! the old one. The copy is made from a snapshot, concurrently with reads and writes. Positions
//! committed in the meantime are recorded and copied in rounds, each shorter than the one before.
//! Commits are blocked only during the last round.
//!
//! The new file has no effect until it is renamed: a crash leaves the complete old file, and the
//! next startup deletes the new one. No commit goes to the new file before the rename is durable.
//! Readers of the old file can continue, and its disk space is freed when the last of them
//! finishes. A process that opened the old file before the rename and acquires its lock afterwards
//! notices that the path refers to another file, and retries.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::{fmt, mem};

use redb::{Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, Table};

use super::probe::Rewrite;
use super::wal::lock;
use super::{
    FREED_BYTES, FREED_DIVISOR, FREED_KEY, LOG, META, Records, Storage, StorageError,
    catch_corruption, database_in, io_error, note_failure, redb_error,
};
use crate::disk::files;

/// Disk space that compaction must leave free for other writers, in bytes.
const SPARE_BYTES: u64 = 16 << 20;

/// Compaction is aborted if more than this number of changes accumulate during a round.
const MAX_CHANGES: usize = 4 << 20;

/// Maximum number of changes copied while commits are blocked, which takes tens of milliseconds.
const LAST_CHANGES: usize = 20_000;

/// Compaction is aborted if the copy has not caught up after this number of rounds.
const ROUNDS: usize = 16;

/// Maximum size of a file that is scanned for unused space, which requires reading all of it. In a
/// larger file, a single failed commit wastes relatively little.
const MAX_RECLAIMED_BYTES: u64 = 256 << 20;

/// Unit of the block count that `stat` reports, in bytes.
const BLOCK_BYTES: u64 = 512;

/// A hook that wraps the replacement of the log's file, for callers that track the file's identity.
/// It receives the new file's metadata and a function that performs the rename. An error means that
/// the file was not renamed.
pub struct Succession(pub Box<Rename>);

type Rename = dyn Fn(&Metadata, &dyn Fn() -> io::Result<()>) -> io::Result<()> + Send + Sync;

impl fmt::Debug for Succession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Succession")
    }
}

/// Why compaction failed. No data is lost, and it can be retried.
#[derive(Debug, thiserror::Error)]
pub enum CompactError {
    /// The disk has no space for the old and the new file at the same time.
    #[error("compaction needs {needed_bytes} bytes of disk space, but only {free_bytes} are free")]
    NoRoom {
        /// The size of the live records plus a reserve for other writers, in bytes.
        needed_bytes: u64,
        /// The free disk space, in bytes.
        free_bytes: u64,
    },
    /// More changes were made during compaction than it can track or catch up with.
    #[error("the log changes faster than it is copied")]
    Overtaken,
    /// [`Storage::stop_compacting`] was called.
    #[error("the log is about to be closed")]
    Closing,
    /// A disk operation failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Storage {
    /// Returns whether enough has been deleted for [compaction](Self::compact) to be worthwhile, or
    /// the file is damaged and compaction would repair it.
    #[must_use]
    pub fn is_loose(&self) -> bool {
        let is_due = self.compactable.load(Ordering::Relaxed)
            || *lock(&self.signals.rewrite) == Rewrite::Requested;
        (self.file.is_some() && is_due) || self.spare.as_ref().is_some_and(|spare| spare.is_loose())
    }

    /// Returns a shared flag that shows whether reopening a log on a [custom
    /// backend](Self::open_on) would shrink it. The flag can be read during writes.
    pub(crate) fn compactable_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.compactable)
    }

    /// Shrinks the file to the size of its live records, and returns once that is durable. Reads
    /// and writes can continue in the meantime. Does nothing if another thread is already
    /// compacting, or if the log was not opened with [`open`](Self::open).
    ///
    /// # Errors
    ///
    /// Fails if there is not enough disk space, if the log changes too fast or is being closed, or
    /// on a disk error.
    pub fn compact(&self) -> Result<(), CompactError> {
        if let Some(spare) = self.spare.as_ref().filter(|spare| spare.is_loose()) {
            return spare.compact();
        }
        let (Some(file), Ok(_alone)) = (&self.file, self.copying.try_lock()) else { return Ok(()) };
        let mut rewrite = lock(&self.signals.rewrite);
        if *rewrite != Rewrite::Requested {
            drop(rewrite);
            return self.compact_file(file);
        }
        *rewrite = Rewrite::Running;
        drop(rewrite);
        let done = self.compact_file(file).and_then(|()| Ok(self.restart_wal()?));
        *lock(&self.signals.rewrite) = if done.is_ok() { Rewrite::Done } else { Rewrite::Failed };
        done
    }

    fn compact_file(&self, file: &Path) -> Result<(), CompactError> {
        self.lock_commits()?.changed = Some(Vec::new());
        let mut given_up = None;
        let done = catch_corruption(|| match self.replace(file) {
            Err(CompactError::Storage(error)) => Err(error),
            other => {
                given_up = other.err();
                Ok(())
            }
        });
        let done = done.map_err(CompactError::from).and(given_up.map_or(Ok(()), Err));
        if done.is_err() {
            self.turn.lock().unwrap_or_else(PoisonError::into_inner).changed = None;
            // The copy was either renamed already or is useless. If this fails, the next attempt
            // removes it.
            let _ = files::remove(&copy_path(file));
        }
        done
    }

    /// Makes current and future [compactions](Self::compact) abort promptly.
    pub fn stop_compacting(&self) {
        self.closing.store(true, Ordering::Relaxed);
    }

    /// Sets the hook that is called whenever compaction replaces the log's file.
    #[must_use]
    pub fn succeeded_by(mut self, succession: Succession) -> Self {
        self.succession = Some(succession);
        self
    }

    pub(super) fn is_worth_compacting(&self, file: &Path) -> Result<bool, StorageError> {
        let freed = self.number(FREED_KEY)?.unwrap_or(0);
        Ok(is_worth_reclaiming(freed, size_of(file).map_err(io_error)?))
    }

    /// Frees the space that an incomplete commit allocated, if that is a large part of the file. No
    /// records were deleted, so nothing else accounts for that space. The log must not be in use
    /// yet.
    pub(crate) fn reclaim(&mut self, file: &Path) -> Result<(), StorageError> {
        let size = size_of(file).map_err(io_error)?;
        if size > MAX_RECLAIMED_BYTES {
            return Ok(());
        }
        catch_corruption(|| {
            let stats = self.begin_write()?.stats().map_err(redb_error)?;
            let unused = size.saturating_sub(stats.allocated_pages() * stats.page_size() as u64);
            if is_worth_reclaiming(unused, size) { self.compact_in_place() } else { Ok(()) }
        })
    }

    /// Moves the live pages to the start of the file and truncates the rest. This needs no extra
    /// space, but does not repack partly filled pages.
    pub(super) fn compact_in_place(&mut self) -> Result<(), StorageError> {
        let mut database = self.database.write().unwrap_or_else(PoisonError::into_inner);
        let database = Arc::get_mut(&mut database).expect("the database has no readers yet");
        database.compact(redb::CompactionMode::Balanced).map_err(redb_error)?;
        let write = database.begin_write().map_err(redb_error)?;
        write.open_table(META).map_err(redb_error)?.remove(FREED_KEY).map_err(redb_error)?;
        write.commit().map_err(redb_error)
    }

    fn replace(&self, file: &Path) -> Result<(), CompactError> {
        self.check_space(file)?;
        let temp = copy_path(file);
        let (new, made) = create_like(file, &temp).map_err(io_error)?;
        let copy = database_in(new, file).map_err(redb_error)?;
        self.copy_into(&copy, |from, to| self.copy_all(from, to))?;
        let mut rounds = 0..ROUNDS;
        while let Some(changed) = self.changes()? {
            rounds.next().ok_or(CompactError::Overtaken)?;
            self.copy_into(&copy, |from, to| copy_some(&changed, from, to))?;
        }
        let mut turn = self.lock_commits()?;
        let changed = turn.changed.take().ok_or(CompactError::Overtaken)?;
        self.copy_into(&copy, |from, to| copy_some(&changed, from, to))?;
        let rename = || fs::rename(&temp, file);
        let renamed = self.succession.as_ref().map_or_else(rename, |by| (by.0)(&made, &rename));
        renamed.map_err(io_error)?;
        // Accept no writes to the new file until the rename is durable.
        turn.rename_pending = true;
        turn.identity = Some((made.dev(), made.ino()));
        files::sync_parent_dir(file).inspect_err(|_| note_failure(file)).map_err(io_error)?;
        turn.rename_pending = false;
        self.compactable.store(false, Ordering::Relaxed);
        let mut current = self.database.write().unwrap_or_else(PoisonError::into_inner);
        let old = mem::replace(&mut *current, Arc::new(copy));
        // Release the locks first, since closing the old file takes a while.
        drop((current, turn));
        drop(old);
        Ok(())
    }

    /// Takes the positions changed since the last call. Returns `None` if they are few enough to
    /// copy while commits are blocked.
    fn changes(&self) -> Result<Option<Vec<u64>>, CompactError> {
        let mut turn = self.lock_commits()?;
        let changed = turn.changed.as_mut().ok_or(CompactError::Overtaken)?;
        Ok((changed.len() > LAST_CHANGES).then(|| mem::take(changed)))
    }

    /// Checks that the disk has space for a copy of the live records.
    pub(super) fn check_space(&self, file: &Path) -> Result<(), CompactError> {
        let freed = self.number(FREED_KEY)?.unwrap_or(0);
        let left = size_of(file).map_err(io_error)?.saturating_sub(freed);
        let needed_bytes = left + SPARE_BYTES;
        let free_bytes =
            files::free_bytes(self.folder.as_deref().unwrap_or(file)).map_err(io_error)?;
        if free_bytes < needed_bytes {
            return Err(CompactError::NoRoom { needed_bytes, free_bytes });
        }
        Ok(())
    }

    /// Durably writes to `copy` the metadata, and the records that `records` selects from a
    /// snapshot of the log.
    fn copy_into(
        &self,
        copy: &Database,
        records: impl FnOnce(&Records, &mut Copied<'_>) -> Result<(), CompactError>,
    ) -> Result<(), CompactError> {
        let (database, log) = self.log()?;
        let write = copy.begin_write().map_err(redb_error)?;
        records(&log, &mut write.open_table(LOG).map_err(redb_error)?)?;
        let read = database.begin_read().map_err(redb_error)?;
        let mut meta = write.open_table(META).map_err(redb_error)?;
        for entry in read.open_table(META).map_err(redb_error)?.iter().map_err(redb_error)? {
            let (name, value) = entry.map_err(redb_error)?;
            if name.value() != FREED_KEY {
                meta.insert(name.value(), value.value()).map_err(redb_error)?;
            }
        }
        drop(meta);
        Ok(write.commit().map_err(redb_error)?)
    }

    fn copy_all(&self, from: &Records, to: &mut Copied<'_>) -> Result<(), CompactError> {
        for entry in from.range(..).map_err(redb_error)? {
            if self.closing.load(Ordering::Relaxed) {
                return Err(CompactError::Closing);
            }
            let (position, record) = entry.map_err(redb_error)?;
            to.insert(position.value(), record.value()).map_err(redb_error)?;
        }
        // The copy's checksums are new, and would hide that a damaged page has dropped records.
        if to.len().map_err(redb_error)? != from.len().map_err(redb_error)? {
            return Err(StorageError::Damaged("some of its records are missing".into()).into());
        }
        Ok(())
    }
}

/// The records table of the copy.
type Copied<'a> = Table<'a, u64, &'static [u8]>;

/// Updates the records at `positions` in the copy to match the log.
fn copy_some(positions: &[u64], from: &Records, to: &mut Copied<'_>) -> Result<(), CompactError> {
    for position in positions {
        match from.get(position).map_err(redb_error)? {
            Some(record) => drop(to.insert(position, record.value()).map_err(redb_error)?),
            None => drop(to.remove(position).map_err(redb_error)?),
        }
    }
    Ok(())
}

/// Records the positions that a commit changed, if a compaction is in progress.
pub(super) fn note<'a>(changed: &mut Option<Vec<u64>>, positions: impl Iterator<Item = &'a u64>) {
    if let Some(noted) = changed {
        noted.extend(positions);
        if noted.len() > MAX_CHANGES {
            *changed = None;
        }
    }
}

/// Returns the path of the temporary copy that compaction writes.
pub(super) fn copy_path(file: &Path) -> PathBuf {
    file.with_extension("new")
}

/// Creates the file `new` with the same permissions as `file`. Also returns its metadata.
fn create_like(file: &Path, new: &Path) -> io::Result<(File, Metadata)> {
    files::remove(new)?;
    let made = File::options().read(true).write(true).create_new(true).mode(0o600).open(new)?;
    match fs::metadata(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        old => made.set_permissions(old?.permissions())?,
    }
    let metadata = made.metadata()?;
    Ok((made, metadata))
}

fn is_worth_reclaiming(unused_bytes: u64, file_bytes: u64) -> bool {
    unused_bytes >= FREED_BYTES && unused_bytes >= file_bytes / FREED_DIVISOR
}

fn size_of(file: &Path) -> io::Result<u64> {
    match fs::metadata(file) {
        // Compaction brings back a file that was deleted while it was open.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        // Blocks may be allocated beyond the end.
        found => found.map(|it| it.len().min(it.blocks() * BLOCK_BYTES)),
    }
}

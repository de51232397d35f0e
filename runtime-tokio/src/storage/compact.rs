//! The log's file made smaller while it is in use.
//!
//! What is left of the log is written into a new file, in order and so without holes, and that takes the old one's
//! name. It is copied from a snapshot, beside whoever reads and writes. What is committed meanwhile is noted by
//! position and brought over in rounds, each shorter than the one before; commits wait for the last of them only.
//!
//! Until its name has changed, a new file is of no use: a crash leaves the old one, which has everything, and
//! the next start removes the other. No commit goes to the new file before the change of names is durable. Whoever
//! reads from the old one reads on, and the disk has its room back with the last of them. A process that opened the
//! old file before the change, and gets its lock after it, finds that the name is another file's now, and begins anew.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::{fmt, mem};

use redb::{Database, ReadableDatabase, ReadableTable, Table};

use super::{
    FREED_BYTES, FREED_KEY, FREED_PART, LOG, META, Records, Storage, StorageError, database_in,
    io_error, note_failure, on_suspicion, redb_error,
};
use crate::files;

/// So much of the disk stays free when a copy is begun: others write as well.
const SPARE_BYTES: u64 = 16 << 20;

/// A copy that more changes than these overtake is given up.
const MAX_CHANGES: usize = 4 << 20;

/// Commits wait while so many changes are brought over: some fiftieths of a second.
const LAST_CHANGES: usize = 20_000;

/// A copy that still lacks more after so many rounds is given up, too.
const ROUNDS: usize = 16;

/// To find what is unused of a file, all of it is read. Of a larger one, no single commit is much.
const MAX_RECLAIMED_BYTES: u64 = 256 << 20;

/// What `stat` counts in.
const BLOCK_BYTES: u64 = 512;

/// Has a new file take the log's name, for whoever must know which file the log is: it is given what the new file
/// is, and what renames it. An error says that it was not renamed.
pub struct Succession(pub Box<Rename>);

type Rename = dyn Fn(&Metadata, &dyn Fn() -> io::Result<()>) -> io::Result<()> + Send + Sync;

impl fmt::Debug for Succession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Succession")
    }
}

/// Why the log's file was not made smaller. Nothing is lost: it may be tried again.
#[derive(Debug, thiserror::Error)]
pub enum CompactError {
    /// For a while both files are there.
    #[error("a copy needs {needed_bytes} bytes of the disk, and {free_bytes} are free")]
    NoRoom {
        /// What is left of the log, and some for others.
        needed_bytes: u64,
        /// What there is.
        free_bytes: u64,
    },
    /// More was written meanwhile than is kept in mind.
    #[error("the log changes faster than it is copied")]
    Overtaken,
    /// [`Storage::stop_compacting`] was called.
    #[error("the log is about to be closed")]
    Closing,
    /// The disk failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Storage {
    /// Whether so much was forgotten that the file is worth being [made smaller](Self::compact).
    #[must_use]
    pub fn is_loose(&self) -> bool {
        self.file.is_some() && self.loose.load(Ordering::Relaxed)
    }

    /// Whether so much was forgotten of a log on a [disk of its own](Self::open_on) that it would be smaller if it were
    /// opened again. To be asked while others write.
    pub(crate) fn looseness(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.loose)
    }

    /// Makes the file as small as what is left of the log, and returns once that is durable. Others may read and
    /// write meanwhile. Nothing is done where another thread is at it, or the log was not [opened](Self::open) by
    /// its directory alone.
    ///
    /// # Errors
    ///
    /// Where there is no room, the log changes too fast or is about to be closed, or the disk fails.
    pub fn compact(&self) -> Result<(), CompactError> {
        let (Some(file), Ok(_alone)) = (&self.file, self.copying.try_lock()) else { return Ok(()) };
        self.turn()?.changed = Some(Vec::new());
        let mut given_up = None;
        let done = on_suspicion(|| match self.replace(file) {
            Err(CompactError::Storage(error)) => Err(error),
            other => {
                given_up = other.err();
                Ok(())
            }
        });
        let done = done.map_err(CompactError::from).and(given_up.map_or(Ok(()), Err));
        if done.is_err() {
            self.turn.lock().unwrap_or_else(PoisonError::into_inner).changed = None;
            // It has the log's name already, or is of no use; one that stays is removed by the next attempt.
            let _ = files::remove(&beside(file));
        }
        done
    }

    /// Has whoever [makes the file smaller](Self::compact) give up soon, from now on.
    pub fn stop_compacting(&self) {
        self.closing.store(true, Ordering::Relaxed);
    }

    /// Asks `succession` whenever a new file is to take the log's name.
    #[must_use]
    pub fn succeeded_by(mut self, succession: Succession) -> Self {
        self.succession = Some(succession);
        self
    }

    pub(super) fn is_worth_compacting(&self, file: &Path) -> Result<bool, StorageError> {
        let freed = self.number(FREED_KEY)?.unwrap_or(0);
        Ok(is_much(freed, size_of(file).map_err(io_error)?))
    }

    /// Gives back what a commit has written that was never completed, if that is much of the file: nothing was forgotten
    /// there, so nothing else counts it. Nobody may use the log yet.
    pub(crate) fn reclaim(&mut self, file: &Path) -> Result<(), StorageError> {
        let size = size_of(file).map_err(io_error)?;
        if size > MAX_RECLAIMED_BYTES {
            return Ok(());
        }
        on_suspicion(|| {
            let stats = self.begin_write()?.stats().map_err(redb_error)?;
            let unused = size.saturating_sub(stats.allocated_pages() * stats.page_size() as u64);
            if is_much(unused, size) { self.compact_in_place() } else { Ok(()) }
        })
    }

    /// Moves what is left to the beginning of the file, and cuts off the rest. That needs no other room, and leaves
    /// the pages as full, or empty, as they are.
    pub(super) fn compact_in_place(&mut self) -> Result<(), StorageError> {
        let database = self.database.get_mut().unwrap_or_else(PoisonError::into_inner);
        let database = Arc::get_mut(database).expect("nobody reads yet");
        database.compact().map_err(redb_error)?;
        let write = database.begin_write().map_err(redb_error)?;
        write.open_table(META).map_err(redb_error)?.remove(FREED_KEY).map_err(redb_error)?;
        write.commit().map_err(redb_error)
    }

    fn replace(&self, file: &Path) -> Result<(), CompactError> {
        self.find_room(file)?;
        let beside = beside(file);
        let (new, made) = create_like(file, &beside).map_err(io_error)?;
        let copy = database_in(new, file).map_err(redb_error)?;
        self.carry(&copy, |from, to| self.copy_all(from, to))?;
        let mut rounds = 0..ROUNDS;
        while let Some(changed) = self.changes()? {
            rounds.next().ok_or(CompactError::Overtaken)?;
            self.carry(&copy, |from, to| copy_some(&changed, from, to))?;
        }
        let mut turn = self.turn()?;
        let changed = turn.changed.take().ok_or(CompactError::Overtaken)?;
        self.carry(&copy, |from, to| copy_some(&changed, from, to))?;
        let rename = || fs::rename(&beside, file);
        let renamed = self.succession.as_ref().map_or_else(rename, |by| (by.0)(&made, &rename));
        renamed.map_err(io_error)?;
        // Nothing is promised on the new file unless a start will find it.
        turn.unsure = true;
        files::sync_name(file).inspect_err(|_| note_failure(file)).map_err(io_error)?;
        turn.unsure = false;
        self.loose.store(false, Ordering::Relaxed);
        let mut current = self.database.write().unwrap_or_else(PoisonError::into_inner);
        let old = mem::replace(&mut *current, Arc::new(copy));
        // Closing the old file takes a moment.
        drop((current, turn));
        drop(old);
        Ok(())
    }

    /// What has changed since this was last asked; `None` if it is so little that commits may wait for it.
    fn changes(&self) -> Result<Option<Vec<u64>>, CompactError> {
        let mut turn = self.turn()?;
        let changed = turn.changed.as_mut().ok_or(CompactError::Overtaken)?;
        Ok((changed.len() > LAST_CHANGES).then(|| mem::take(changed)))
    }

    /// Whether there is room for what is left of the log beside the log.
    pub(super) fn find_room(&self, file: &Path) -> Result<(), CompactError> {
        let freed = self.number(FREED_KEY)?.unwrap_or(0);
        let left = size_of(file).map_err(io_error)?.saturating_sub(freed);
        let needed_bytes = left + SPARE_BYTES;
        let free_bytes = files::free_bytes(file).map_err(io_error)?;
        if free_bytes < needed_bytes {
            return Err(CompactError::NoRoom { needed_bytes, free_bytes });
        }
        Ok(())
    }

    /// Writes to `copy` what `records` takes of the log as it stands now, and the metadata, durably.
    fn carry(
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
        for entry in from.range::<u64>(..).map_err(redb_error)? {
            if self.closing.load(Ordering::Relaxed) {
                return Err(CompactError::Closing);
            }
            let (position, record) = entry.map_err(redb_error)?;
            to.insert(position.value(), record.value()).map_err(redb_error)?;
        }
        Ok(())
    }
}

/// The copy's records.
type Copied<'a> = Table<'a, u64, &'static [u8]>;

/// Makes what stands at `positions` of the copy what stands there in the log.
fn copy_some(positions: &[u64], from: &Records, to: &mut Copied<'_>) -> Result<(), CompactError> {
    for position in positions {
        match from.get(position).map_err(redb_error)? {
            Some(record) => drop(to.insert(position, record.value()).map_err(redb_error)?),
            None => drop(to.remove(position).map_err(redb_error)?),
        }
    }
    Ok(())
}

/// Notes which positions a commit has changed, for the copy that is being made.
pub(super) fn note<'a>(changed: &mut Option<Vec<u64>>, positions: impl Iterator<Item = &'a u64>) {
    if let Some(noted) = changed {
        noted.extend(positions);
        if noted.len() > MAX_CHANGES {
            *changed = None;
        }
    }
}

/// Where the copy of a log is made.
pub(super) fn beside(file: &Path) -> PathBuf {
    file.with_extension("new")
}

/// Makes a new file that the same people may read as `file`; with what it is.
fn create_like(file: &Path, new: &Path) -> io::Result<(File, Metadata)> {
    files::remove(new)?;
    let made = File::options().read(true).write(true).create_new(true).mode(0o600).open(new)?;
    made.set_permissions(fs::metadata(file)?.permissions())?;
    let metadata = made.metadata()?;
    Ok((made, metadata))
}

fn is_much(unused_bytes: u64, file_bytes: u64) -> bool {
    unused_bytes >= FREED_BYTES && unused_bytes >= file_bytes / FREED_PART
}

fn size_of(file: &Path) -> io::Result<u64> {
    Ok(fs::metadata(file)?.blocks() * BLOCK_BYTES)
}

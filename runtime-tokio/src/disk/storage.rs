//! The record log: durable records, keyed by position in the order of their arrival.
//!
//! One redb file holds two tables: `log` maps positions to records, and `meta` maps names to bytes.
//! Positions only increase, so every insert goes to the right edge of the B-tree. redb verifies its
//! pages only when it repairs after a crash, so each record carries a CRC-32 of its position and
//! its bytes. A record that the disk has corrupted, or returned from the wrong location, is
//! reported and never served. (BLAKE3 cost a fifth of a large commit's CPU time here. Records carry
//! their own hashes against forgery.)
//!
//! A write returns once it is durable in the write-ahead log (`wal`), long before it is
//! checkpointed into redb. See `write`.
//!
//! redb reuses the space of deleted records, but returns little of it to the file system.
//! [`Storage::compact`] does that by replacing the file with a new one.
//!
//! Damage is found by `probe`, which reads the file's `pages` itself. A damaged log is replaced by
//! what `salvage` can read of it, or by its `spare`.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use bytes::Bytes;
use quorate_store::identity::Identity;
use redb::{Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition};

use crate::disk::files;

mod compact;
mod file;
mod pack;
mod pages;
mod probe;
mod reserved;
mod salvage;
mod spare;
#[cfg(test)]
mod tests;
mod wal;
mod write;

pub use compact::{CompactError, Succession};
pub(crate) use file::Exclusion;
pub(crate) use file::pass_on_locks;
use file::{FsyncRecovery, MAGIC, format_or, note_failure};
use probe::Signals;
#[doc(hidden)]
pub use probe::{Probe, Verified};
pub(crate) use probe::{Rewrite, verify_closed};
use reserved::Reserved;
pub(crate) use salvage::{Replacement, preserve, salvage};
pub use wal::WalDisk;
use wal::{Recent, WAL_BYTES, Wal, WalFile, WalPosition, lock};

const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

/// Name of the record log's file inside the data directory.
pub const FILE_NAME: &str = "log.redb";

/// Base version of the table layout, stored under [`FORMAT_KEY`].
const FORMAT: u64 = 1;
const FORMAT_KEY: &str = "quorate.format";

/// Added to the format version while a WAL may contain newer changes. `WAL_KEY` then stores the
/// first group that is not checkpointed.
const WITH_WAL: u64 = 1;
const WAL_KEY: &str = "quorate.wal";

/// Added to the format version once some records are [compressed](pack), which earlier versions
/// cannot read.
const WITH_PACKED: u64 = 2;

/// Metadata key for the lowest unused position. After records have been deleted, the log's last key
/// no longer determines it.
const NEXT_KEY: &str = "quorate.next";

/// Metadata key for the bytes of records deleted since the last compaction.
const FREED_KEY: &str = "quorate.freed";

/// Compaction is worthwhile once the deleted bytes reach the file size divided by this number.
const FREED_DIVISOR: u64 = 4;

/// Minimum deleted bytes for compaction to be worthwhile.
const FREED_BYTES: u64 = 256 << 10;

/// Prefix of the metadata keys that are reserved for this module. All other keys are the caller's.
const RESERVED: &str = "quorate.";

/// Size of redb's page cache, in bytes.
const CACHE_BYTES: usize = 64 << 20;

/// Length of the checksum that precedes each record.
const CHECKSUM_BYTES: usize = 4;

/// A record log and its metadata. Reads can run concurrently with a write; writes are serialized.
pub struct Storage {
    /// The current database. Readers hold their own reference, since compaction may replace it.
    database: Arc<RwLock<Arc<Database>>>,
    next: AtomicU64,
    wal: Mutex<Wal>,
    turn: Arc<Mutex<CommitState>>,
    recent: Mutex<Recent>,
    signals: Arc<Signals>,
    /// A second log that receives every change.
    spare: Option<Box<Storage>>,
    /// Whether the WAL that was replayed had visibly lost groups.
    has_short_wal: AtomicBool,
    /// Path of the file, if compaction may replace it.
    file: Option<PathBuf>,
    /// The directory that contains the log, if any.
    folder: Option<PathBuf>,
    /// Whether large records are compressed. Mirrors do not compress, so that stored sizes match
    /// what counts against quotas.
    packs: bool,
    succession: Option<Succession>,
    /// The keys that sign this log's entries, if they are more than a seed.
    keys: Option<Identity>,
    /// Whether enough has been deleted for compaction to be worthwhile.
    compactable: Arc<AtomicBool>,
    /// Held during compaction.
    copying: Mutex<()>,
    /// Whether a compaction in progress should be aborted.
    closing: AtomicBool,
}

/// State protected by the lock that serializes database commits and the replacement of the file.
#[derive(Debug, Default)]
struct CommitState {
    /// During compaction, the positions written or deleted since the copy began.
    changed: Option<Vec<u64>>,
    /// Whether a new file has been renamed into place, but the rename is not known to be durable.
    rename_pending: bool,
    /// The WAL checkpoint position stored in the database.
    mark: Option<WalPosition>,
    /// Whether the stored format version indicates compressed records.
    is_packed: bool,
    /// The device and inode of the open file.
    identity: Option<(u64, u64)>,
}

/// The record at `position` is corrupt: it does not match its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the record at log position {position} does not match its checksum")]
pub struct Corrupted {
    /// The record's position in the log.
    pub position: u64,
}

/// Why the record log cannot be opened, read or written. After a failed commit, none of its changes
/// count as written, and the storage must be reopened.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// Another process, or another `Storage` in this process, has the log open.
    #[error("{path}: data directory in use by another quorate process; stop that one first")]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// The disk is full. No data is lost: free some space and restart.
    #[error("no space left for the log; free some and start again: {0}")]
    DiskFull(io::Error),
    /// A record is corrupt on disk.
    #[error("the log is damaged: {0}")]
    Corrupted(#[from] Corrupted),
    /// The state replayed from the log disagrees with the log about its next position, so records
    /// would be looked up at the wrong positions.
    #[error("the log is damaged: its next position is {log}, but its records end at {read}")]
    Misplaced {
        /// The position at which the next record would be written.
        log: u64,
        /// The position that the state machine expects for that record.
        read: u64,
    },
    /// The structure of the file is corrupt.
    #[error("the log is damaged: {0}")]
    Damaged(String),
    /// The log was written by a version with a different table layout or redb file format.
    #[error(
        "the log has format {found}, which this version does not read: use the version that wrote it"
    )]
    Format {
        /// The format version found in the file.
        found: u64,
    },
    /// A record of the [journal](crate::disk::journal) that was durable is unreadable.
    #[error(
        "{file} is damaged at offset {offset} (record {position}); the record may be a vote that \
         no other node remembers, so this node must not participate in its cluster again: start \
         with an empty directory, and let the cluster replace the node"
    )]
    Journal {
        /// Name of the segment file.
        file: String,
        /// Offset of the record in the segment.
        offset: u64,
        /// The record's position.
        position: u64,
    },
    /// Any other disk error.
    #[error("the log cannot be read or written: {0}")]
    Io(io::Error),
}

impl StorageError {
    /// Describes what is wrong with the log's file, for a report that names it.
    pub(crate) fn problem(&self) -> String {
        match self {
            StorageError::Io(error) => format!("it is unreadable: {error}"),
            other => other.to_string().trim_start_matches("the log is damaged: ").to_owned(),
        }
    }
}

/// Exists beside a log until that is initialized. It distinguishes an interrupted creation from a
/// log whose header was damaged later.
const CREATING: &str = "log.creating";

/// Returns whether the log in the directory `path` has yet to be created, and prepares for that.
fn begin_creation(path: &Path) -> Result<bool, StorageError> {
    if path.join(CREATING).try_exists().map_err(io_error)? {
        discard_half_made(path)?;
    } else if path.join(FILE_NAME).try_exists().map_err(io_error)? {
        return Ok(false);
    } else {
        File::create(path.join(CREATING)).and_then(|_| files::sync_dir(path)).map_err(io_error)?;
    }
    Ok(true)
}

/// Fails if the log in the directory `path` was complete once and is now an empty file, which would
/// pass for a new log.
pub(crate) fn check_not_emptied(path: &Path) -> Result<(), StorageError> {
    let is_empty = fs::metadata(path.join(FILE_NAME)).is_ok_and(|it| it.is_file() && it.len() == 0);
    if is_empty && !path.join(CREATING).exists() {
        return Err(StorageError::Damaged("the file is empty".into()));
    }
    Ok(())
}

/// Truncates the log in the directory `path` if its creation was interrupted. Call this only for a
/// directory that has never been used. Such a file contains no data and cannot be opened.
pub fn discard_half_made(path: &Path) -> Result<(), StorageError> {
    let mut file = match File::options().read(true).write(true).open(path.join(FILE_NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other.map_err(io_error)?,
    };
    // A process that is creating the file right now holds the lock.
    let Some(_exclusion) = Exclusion::try_new(&file).map_err(io_error)? else { return Ok(()) };

    let mut magic = Vec::new();
    Read::by_ref(&mut file).take(MAGIC.len() as u64).read_to_end(&mut magic).map_err(io_error)?;
    if magic.iter().all(|byte| *byte == 0) {
        file.set_len(0).map_err(io_error)?;
    }
    Ok(())
}

impl Storage {
    /// Opens the log in the directory `path`, creating it if necessary, and locks it until drop. If
    /// much has been deleted and the disk has no space to [compact](Self::compact) the file online,
    /// compacts it in place now.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        catch_corruption(|| {
            let file = path.join(FILE_NAME);
            let mut storage = Self::open_by(path, true, |opened| database_in(opened, &file))?;
            // Only the lock holder compacts, so an existing copy was left by a killed process and
            // just wastes space.
            let _ = files::remove(&compact::copy_path(&file));
            let mut loose = storage.is_worth_compacting(&file)?;
            if loose && storage.check_space(&file).is_err() {
                // There may never be enough space. The log is not in use yet, so it can be
                // compacted in place.
                storage.compact_in_place()?;
                loose = false;
            }
            (storage.compactable, storage.file) = (Arc::new(AtomicBool::new(loose)), Some(file));
            (storage.folder, storage.packs) = (Some(path.to_owned()), true);
            Ok(storage.enable_wal(WalFile::log_in(path), WAL_BYTES))
        })
    }

    /// Like [`open`](Self::open), but wraps the file in a custom `backend` and uses a page cache of
    /// `cache_bytes`. There may be no space for a second file, so any compaction happens in place
    /// while opening, before the log is in use. That leaves a larger file than
    /// [`compact`](Self::compact) does. The log has no WAL.
    pub fn open_on<B: StorageBackend>(
        path: &Path,
        cache_bytes: usize,
        backend: impl Fn(File) -> io::Result<B>,
    ) -> Result<Self, StorageError> {
        let open = |file: File| {
            let mut builder = builder();
            builder.set_cache_size(cache_bytes);
            builder.create_with_backend(FsyncRecovery::new(backend(file)?, &path.join(FILE_NAME))?)
        };
        catch_corruption(|| {
            let mut storage = Self::open_by(path, false, open)?;
            if storage.is_worth_compacting(&path.join(FILE_NAME))? {
                storage.compact_in_place()?;
            }
            storage.folder = Some(path.to_owned());
            Ok(storage)
        })
    }

    /// Opens and locks the log's file. If `may_keep_wal`, changes may remain in the WAL when the disk is
    /// full.
    fn open_by(
        path: &Path,
        may_keep_wal: bool,
        open: impl Fn(File) -> Result<Database, redb::DatabaseError>,
    ) -> Result<Self, StorageError> {
        fs::create_dir_all(path).map_err(io_error)?;
        let name = path.join(FILE_NAME);
        loop {
            let fresh = begin_creation(path)?;
            let mut options = File::options();
            options.read(true).write(true).create(true).truncate(false);
            let file = options.open(&name).map_err(io_error)?;
            let opened = file.metadata().map_err(io_error)?;
            let database = match open(file) {
                Err(redb::DatabaseError::DatabaseAlreadyOpen) => {
                    return Err(StorageError::Locked { path: path.to_owned() });
                }
                other => other.map_err(|error| format_or(&name, redb_error(error)))?,
            };
            // The lock belongs to the file, not the path. Compaction may have replaced the file
            // between opening and locking it.
            if !fs::metadata(&name).is_ok_and(|named| files::is_same_file(&named, &opened)) {
                continue;
            }
            if fresh {
                // If a power failure lost the new directory entry, all acknowledged records in the
                // file would be lost too.
                let synced = files::sync_dir(path).and_then(|()| files::sync_parent_dir(path));
                synced.inspect_err(|_| note_failure(&name)).map_err(io_error)?;
                files::remove(&path.join(CREATING)).map_err(io_error)?;
            }
            let log = may_keep_wal.then(|| name.clone());
            let storage = Self::prepare(database, &mut WalFile::log_in(path), may_keep_wal, log)?;
            lock(&storage.turn).identity = Some((opened.dev(), opened.ino()));
            return Ok(storage);
        }
    }

    /// Opens a log on any backend, such as [`redb::backends::InMemoryBackend`] or one that injects
    /// faults.
    pub fn with_backend(backend: impl StorageBackend) -> Result<Self, StorageError> {
        let database = builder().create_with_backend(backend).map_err(redb_error)?;
        Self::prepare(database, &mut WalFile::log_in(Path::new("")), false, None)
    }

    /// Like `with_backend`, but with a WAL on `disk` that holds at most `most_bytes`.
    pub fn with_wal(
        backend: impl StorageBackend,
        mut disk: impl WalDisk + 'static,
        most_bytes: u64,
    ) -> Result<Self, StorageError> {
        let database = builder().create_with_backend(backend).map_err(redb_error)?;
        let mut storage = Self::prepare(database, &mut disk, true, None)?;
        storage.packs = true;
        Ok(storage.enable_wal(disk, most_bytes))
    }

    fn prepare(
        database: Database,
        wal: &mut dyn WalDisk,
        may_keep_wal: bool,
        file: Option<PathBuf>,
    ) -> Result<Self, StorageError> {
        let found = database.begin_read().map_err(redb_error)?;
        let empty = found.list_tables().map_err(redb_error)?.next().is_none();
        drop(found);
        if empty {
            let write = database.begin_write().map_err(redb_error)?;
            write.open_table(LOG).map_err(redb_error)?;
            let mut meta = write.open_table(META).map_err(redb_error)?;
            meta.insert(FORMAT_KEY, &FORMAT.to_le_bytes()[..]).map_err(redb_error)?;
            drop(meta);
            write.commit().map_err(redb_error)?;
        }
        let storage = Self {
            database: Arc::new(RwLock::new(Arc::new(database))),
            next: AtomicU64::new(0),
            wal: Mutex::default(),
            turn: Arc::default(),
            recent: Mutex::default(),
            signals: Arc::default(),
            spare: None,
            has_short_wal: AtomicBool::new(false),
            file,
            folder: None,
            packs: false,
            succession: None,
            keys: None,
            compactable: Arc::default(),
            copying: Mutex::default(),
            closing: AtomicBool::new(false),
        };
        let found = storage.number(FORMAT_KEY)?.unwrap_or(0);
        if !(FORMAT..=FORMAT + WITH_WAL + WITH_PACKED).contains(&found) {
            return Err(StorageError::Format { found });
        }
        lock(&storage.turn).is_packed = (found - FORMAT) & WITH_PACKED != 0;
        let last = storage.log()?.1.last().map_err(redb_error)?.map(|(key, _)| key.value() + 1);
        let next = last.unwrap_or(0).max(storage.number(NEXT_KEY)?.unwrap_or(0));
        storage.next.store(next, Ordering::Release);
        if (found - FORMAT) & WITH_WAL != 0 {
            storage.replay_wal(wal, may_keep_wal)?;
        }
        Ok(storage)
    }

    /// Returns the lowest position that has never been used, not even by a record that was since
    /// deleted.
    #[must_use]
    pub fn next_position(&self) -> u64 {
        self.next.load(Ordering::Acquire)
    }

    /// Returns whether acknowledged records may be missing, because the WAL was truncated, zeroed or
    /// replaced before the log was opened.
    pub(crate) fn has_short_wal(&self) -> bool {
        self.has_short_wal.load(Ordering::Relaxed)
    }

    /// Attaches the keys that sign this log's entries.
    pub(crate) fn signed_by(mut self, keys: Identity) -> Self {
        self.keys = Some(keys);
        self
    }

    /// Returns the attached keys and the log's directory, if it has them.
    pub(crate) fn keys(&self) -> Option<(Identity, PathBuf)> {
        self.keys.clone().zip(self.folder.clone())
    }

    /// Returns the log's path with `extension` substituted, if the log is in a directory.
    pub(crate) fn sibling_path(&self, extension: &str) -> Option<PathBuf> {
        Some(self.folder.as_ref()?.join(FILE_NAME).with_extension(extension))
    }

    /// Iterates over a snapshot of all records, in position order.
    pub fn records(
        &self,
    ) -> Result<impl Iterator<Item = Result<(u64, Checked), StorageError>> + use<>, StorageError>
    {
        self.records_from(0)
    }

    /// Iterates over a snapshot of the records from the position `first` on.
    pub fn records_from(
        &self,
        first: u64,
    ) -> Result<impl Iterator<Item = Result<(u64, Checked), StorageError>> + use<>, StorageError>
    {
        // Read the WAL's changes first: any change that has left it is already in the database.
        let mut recent = self.recent().from(first);
        let (database, log) = self.log()?;
        let range = log.range_owned(first..).map_err(redb_error)?;
        let mut committed = range.map(move |entry| {
            let _in_use = &database;
            let (key, value) = entry.map_err(redb_error)?;
            Ok((key.value(), open_record(key.value(), value.value())))
        });
        let mut next = committed.next();
        Ok(std::iter::from_fn(move || {
            loop {
                let at = match &next {
                    Some(Ok((position, _))) => Some(*position),
                    Some(Err(_)) => return next.take(),
                    None => None,
                };
                let changed = recent.front().map(|(position, _)| *position);
                match (at, changed) {
                    (None, None) => return None,
                    (Some(at), Some(changed)) if changed > at => {}
                    (_, Some(changed)) => {
                        if at == Some(changed) {
                            next = committed.next();
                        }
                        match recent.pop_front() {
                            Some((position, Some(stored))) => {
                                return Some(Ok((position, unpacked(position, &stored))));
                            }
                            _ => continue,
                        }
                    }
                    (Some(_), None) => {}
                }
                return std::mem::replace(&mut next, committed.next());
            }
        }))
    }

    /// Reads the records at `positions`, in the same order. A missing record is `None`.
    pub fn read(&self, positions: &[u64]) -> Result<Vec<Option<Checked>>, StorageError> {
        let found = catch_corruption(|| self.look_up(positions))?;
        if let Some(report) = found.iter().flatten().find_map(|record| record.as_ref().err()) {
            *lock(&self.signals.corrupt) = Some(report.position);
        }
        Ok(found)
    }

    fn look_up(&self, positions: &[u64]) -> Result<Vec<Option<Checked>>, StorageError> {
        // Read the WAL's changes first: any change that has left it is already in the database.
        let recent = self.recent();
        let found: Vec<_> = positions.iter().map(|position| recent.get(*position)).collect();
        drop(recent);
        if found.iter().all(Option::is_some) {
            let each = positions.iter().zip(found.into_iter().flatten());
            let read = |(at, stored): (&u64, Option<Bytes>)| Some(unpacked(*at, &stored?));
            return Ok(each.map(read).collect());
        }
        let (_in_use, log) = self.log()?;
        let one = |(position, recent): (&u64, Option<Option<Bytes>>)| {
            if let Some(stored) = recent {
                return Ok(stored.map(|stored| unpacked(*position, &stored)));
            }
            let value = log.get(position).map_err(redb_error)?;
            Ok(value.map(|value| open_record(*position, value.value())))
        };
        positions.iter().zip(found).map(one).collect()
    }

    /// Returns the value that [`set_meta`](Self::set_meta) last wrote under `name`.
    pub fn meta(&self, name: &str) -> Result<Option<Bytes>, StorageError> {
        let database = self.database();
        let read = database.begin_read().map_err(redb_error)?;
        let meta = read.open_table(META).map_err(redb_error)?;
        let value = meta.get(name).map_err(redb_error)?;
        Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
    }

    /// Returns a snapshot of the records table, and the database, which must outlive it.
    fn log(&self) -> Result<(Arc<Database>, Records), StorageError> {
        let database = self.database();
        let read = database.begin_read().map_err(redb_error)?;
        let log = read.open_table(LOG).map_err(redb_error)?;
        Ok((database, log))
    }

    fn database(&self) -> Arc<Database> {
        Arc::clone(&self.database.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn number(&self, name: &str) -> Result<Option<u64>, StorageError> {
        let Some(bytes) = self.meta(name)? else {
            return Ok(None);
        };
        let bytes: [u8; 8] = bytes[..].try_into().map_err(|_| {
            StorageError::Damaged(format!("{name} has {} bytes, not 8", bytes.len()))
        })?;
        Ok(Some(u64::from_le_bytes(bytes)))
    }
}

/// Runs `work` on a log that may be corrupt. redb checks pages only as it reads them, and panics on
/// some kinds of corruption. This converts such a panic into an ordinary error.
pub(crate) fn catch_corruption<T>(
    work: impl FnOnce() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(StorageError::Damaged("its pages are inconsistent".into())))
}

type Records = redb::ReadOnlyTable<u64, &'static [u8]>;

/// A record's bytes, or an error if they are corrupt.
pub type Checked = Result<Bytes, Corrupted>;

impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Storage").field("next", &self.next_position()).finish_non_exhaustive()
    }
}

/// Opens the database in `file`, whose path is or will be `log`.
fn database_in(file: File, log: &Path) -> Result<Database, redb::DatabaseError> {
    builder().create_with_backend(FsyncRecovery::new(Reserved::new(file, log), log)?)
}

fn builder() -> redb::Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

fn checksum(position: u64, bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&position.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize().to_le_bytes()
}

fn open_record(position: u64, stored: &[u8]) -> Checked {
    match stored.split_at_checked(CHECKSUM_BYTES) {
        Some((sum, bytes)) if sum == checksum(position, bytes) => {
            pack::unpack(bytes).ok_or(Corrupted { position })
        }
        _ => Err(Corrupted { position }),
    }
}

/// Decompresses the record at `position` from its in-memory stored form, if necessary.
fn unpacked(position: u64, stored: &Bytes) -> Checked {
    match pack::is_packed(stored) {
        true => pack::unpack(stored).ok_or(Corrupted { position }),
        false => Ok(stored.clone()),
    }
}

pub(crate) fn io_error(error: io::Error) -> StorageError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StorageError::DiskFull(error),
        // redb uses these kinds for a file that is not a redb database, or is truncated.
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
            StorageError::Damaged(error.to_string())
        }
        _ => StorageError::Io(error),
    }
}

fn redb_error(error: impl Into<redb::Error>) -> StorageError {
    match error.into() {
        redb::Error::Io(error) => io_error(error),
        redb::Error::PreviousIo => StorageError::Io(io::Error::other(
            "unusable after an earlier failure; see the first error",
        )),
        other => StorageError::Damaged(other.to_string()),
    }
}

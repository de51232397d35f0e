//! The log's file underneath redb: checks of its header, and recovery from a failed fsync.
//!
//! **After a failed `fsync`, a file reads as if all of it were on disk.** Linux marks the pages
//! that it could not write as clean, and serves them until it needs the memory or the power fails.
//! (Rebello et al., *Can Applications Recover from fsync Failures?*, 2020.) A restarted process
//! that trusted those pages would build on data that can vanish at any time. The following
//! therefore happens after the file is locked and before redb reads it:
//!
//! - If an fsync failed, or if a process was killed so that a failure may have gone unnoticed, the
//!   file's cached pages are dropped and reread from disk. redb scans the whole file in that case
//!   anyway.
//! - If an fsync failed, the whole file is also rewritten, because some pages may not have been
//!   dropped. A marker file next to the log records the failure. It need not survive a power
//!   failure, since the stale pages do not either.
//!
//! Rewriting alone is not enough: ext4 writes the data to blocks that it has not recorded as
//! written.

use std::fs::{File, TryLockError};
use std::io::{self, Read};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use redb::StorageBackend;
use redb::backends::FileBackend;
use tracing::warn;

use super::StorageError;
use crate::disk::files;

/// Signature at the start of a redb file. redb writes it last when it creates a file.
pub(super) const MAGIC: &[u8; 9] = b"redb\x1a\x0a\xa9\x0d\x0a";

/// Offset of the flags byte after the signature. Its `OPEN_BIT` is set if the file was not closed
/// cleanly.
pub(super) const STATE_OFFSET: usize = MAGIC.len();
pub(super) const OPEN_BIT: u8 = 2;

/// Offsets of redb's file format version, which is stored once for each of the last two commits.
pub(super) const VERSION_OFFSETS: [usize; 2] = [64, 192];
const HEADER_BYTES: usize = 320;

/// The redb file format version that this code reads.
const REDB_FORMAT: u8 = 3;

/// Granularity of rewriting, in bytes. A page that was never written remains a hole in the file.
pub(super) const PAGE_BYTES: usize = 4096;

/// Forwards all locking methods to a wrapped backend. Without them, redb would open a log that is
/// in use.
macro_rules! pass_on_locks {
    ($to:ident) => {
        pass_on_locks! { $to: try_lock_range bool, try_lock_shared_range bool, query_lock_range bool,
        lock_range (), lock_shared_range (), unlock_range () }
    };
    ($to:ident: $($method:ident $answer:ty),+) => {$(
        fn $method(
            &self,
            start: std::ops::Bound<u64>,
            end: std::ops::Bound<u64>,
        ) -> Result<$answer, redb::BackendError> {
            self.$to.$method(start, end)
        }
    )+};
}
pub(crate) use pass_on_locks;

/// Keeps redb from opening a log, until it is dropped and the file is closed.
#[derive(Debug)]
pub(crate) struct Exclusion {
    _backend: FileBackend,
}

impl Exclusion {
    /// Returns `None` if the log is in use. A file system without locks excludes nobody.
    pub(crate) fn try_new(file: &File) -> io::Result<Option<Exclusion>> {
        // redb locks ranges of the file, which the lock of the whole file does not see. That of 0.3.0 does the reverse.
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Ok(None);
        }

        let backend = FileBackend::new(file.try_clone()?);
        let locked = backend.try_lock_shared_range(Bound::Unbounded, Bound::Unbounded);
        Ok((!matches!(locked, Ok(false))).then_some(Exclusion { _backend: backend }))
    }
}

/// A redb backend wrapper that records failed fsyncs and recovers from them.
#[derive(Debug)]
pub(super) struct FsyncRecovery<B> {
    backend: B,
    log: PathBuf,
    /// Whether recovery has run, so that reads reflect the data on disk.
    is_recovered: AtomicBool,
}

impl<B: StorageBackend> FsyncRecovery<B> {
    /// Wraps `backend`, whose file is or will be at the path `log`.
    pub(super) fn new(backend: B, log: &Path) -> io::Result<Self> {
        let is_settled = AtomicBool::new(backend.len()? == 0);
        Ok(Self { backend, log: log.to_owned(), is_recovered: is_settled })
    }

    fn recover(&self) -> io::Result<()> {
        if self.is_recovered.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let unsynced = unsynced(&self.log);
        // This fsync also reports write errors that occurred after the previous writer exited.
        let failed = self.backend.sync_data().is_err() || unsynced.try_exists()?;
        if failed || self.was_killed() {
            files::drop_cached(&self.log)?;
        }
        if !failed {
            return Ok(());
        }
        warn!(log = %self.log.display(), "an earlier write to this log failed on disk: rewriting the file");
        self.write_again()?;
        // Removing the marker modifies the directory, so its entries are rewritten too.
        files::remove(&unsynced)?;
        files::sync_parent_dir(&unsynced)
    }

    /// Returns whether the last process that opened the file did not close it cleanly.
    fn was_killed(&self) -> bool {
        let mut header = [0; STATE_OFFSET + 1];
        self.backend.read(0, &mut header).is_ok() && header[STATE_OFFSET] & OPEN_BIT != 0
    }

    /// Rewrites the whole file. The first page is written last, because it determines which other
    /// pages are valid.
    fn write_again(&self) -> io::Result<()> {
        let length = self.backend.len()?;
        let mut page = vec![0; PAGE_BYTES];
        for offset in (0..length).step_by(PAGE_BYTES).skip(1).chain([0]) {
            page.resize(PAGE_BYTES.min((length - offset) as usize), 0);
            self.backend.read(offset, &mut page)?;
            if offset == 0 {
                self.backend.sync_data()?;
            }
            if page.iter().any(|byte| *byte != 0) {
                self.backend.write(offset, &page)?;
            }
            page.resize(PAGE_BYTES, 0);
        }
        Ok(self.backend.sync_data()?)
    }
}

impl<B: StorageBackend> StorageBackend for FsyncRecovery<B> {
    pass_on_locks!(backend);

    fn len(&self) -> Result<u64, redb::BackendError> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        self.recover()?;
        self.backend.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        self.backend.set_len(len)
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        self.backend.sync_data().inspect_err(|_| note_failure(&self.log))
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        self.backend.write(offset, data)
    }

    fn close(&self) -> Result<(), redb::BackendError> {
        self.backend.close()
    }
}

/// Creates the marker that makes the next startup rewrite `log` and its directory entry.
pub(super) fn note_failure(log: &Path) {
    if let Err(error) = File::create(unsynced(log)) {
        warn!(%error, "cannot record the disk failure for the next startup");
    }
}

/// Returns the path of the marker file that records a failed fsync of `log`.
fn unsynced(log: &Path) -> PathBuf {
    log.with_extension("unsynced")
}

/// Refines an error that redb reports as corruption: `log` may just have another redb format
/// version.
pub(super) fn format_or(log: &Path, error: StorageError) -> StorageError {
    let mut header = Vec::new();
    let read =
        File::open(log).and_then(|file| file.take(HEADER_BYTES as u64).read_to_end(&mut header));
    if !matches!(error, StorageError::Damaged(_)) || read.is_err() || !header.starts_with(MAGIC) {
        return error;
    }
    // If the two commits disagree about the version, the file really is corrupt.
    match VERSION_OFFSETS.map(|at| header.get(at).copied()) {
        [Some(one), other] if Some(one) == other && one != REDB_FORMAT => {
            StorageError::Format { found: one.into() }
        }
        _ => error,
    }
}

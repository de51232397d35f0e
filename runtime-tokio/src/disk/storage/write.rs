//! The write path of the record log: changes go to the [WAL](super::wal) first, and are later
//! checkpointed into the database.
//!
//! A writer waits only for the WAL. A WAL checkpoint, which writes many changes and all pages up to
//! the root, holds no lock that a writer needs, unless the WAL is full. The three locks are always
//! taken in this order: the WAL, the database, the in-memory recent changes.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};
use std::{fs, io};

use bytes::Bytes;
use redb::{ReadableTable, WriteTransaction};
use tracing::{info, warn};

use super::wal::{self, Changes, Recent, Wal, WalDisk, WalPosition, lock};
use super::{
    CHECKSUM_BYTES, CommitState, FILE_NAME, FORMAT, FORMAT_KEY, FREED_KEY, LOG, META, NEXT_KEY,
    RESERVED, Storage, StorageError, WAL_KEY, WITH_PACKED, WITH_WAL, catch_corruption, checksum,
    compact, pack, redb_error,
};

/// Bytes per commit in a background WAL checkpoint.
const CHECKPOINT_STEP_BYTES: u64 = 256 << 10;

/// File size, in bytes, from which commits enable quick repair. Scanning a smaller log after a
/// crash takes less than 0.1 s.
const LARGE_BYTES: u64 = 64 << 20;

impl Storage {
    /// Writes `batch` and returns once it is durable. Positions must be increasing, and at least
    /// [`next_position`](Self::next_position).
    pub fn append(&self, batch: &[(u64, Bytes)]) -> Result<(), StorageError> {
        self.commit(batch, &[])
    }

    /// Deletes the records at `positions`. Missing records are ignored.
    pub fn forget(&self, positions: &[u64]) -> Result<(), StorageError> {
        self.commit(&[], positions)
    }

    /// Performs [`append`](Self::append) and then [`forget`](Self::forget) atomically.
    pub fn commit(&self, batch: &[(u64, Bytes)], forget: &[u64]) -> Result<(), StorageError> {
        self.change(batch, &[], forget)
    }

    /// Like [`commit`](Self::commit), but also overwrites the records in `replaced`, after the
    /// appends and before the deletions.
    pub fn change(
        &self,
        batch: &[(u64, Bytes)],
        replaced: &[(u64, Bytes)],
        forget: &[u64],
    ) -> Result<(), StorageError> {
        let mut wal = lock(&self.wal);
        if self.signals.failed.load(Ordering::Relaxed) {
            return Err(earlier_failure());
        }
        let mut next = self.next_position();
        for (position, _) in batch {
            assert!(*position >= next, "position {position} was already used; the next is {next}");
            next = position + 1;
        }
        for (position, _) in replaced {
            assert!(
                *position < next,
                "cannot replace position {position}, which was never written"
            );
        }
        let written = batch.iter().chain(replaced);
        let written =
            written.map(|(position, record)| (*position, pack::pack(record, self.packs))).collect();
        let changes = Changes { next, written, forgotten: forget.to_vec() };
        if let Err(changes) = wal.append(changes, &self.recent) {
            self.checkpoint_with(usize::MAX, Some(&changes))?;
        }
        self.next.store(next, Ordering::Release);
        self.spare.as_ref().map_or(Ok(()), |spare| spare.change(batch, replaced, forget))
    }

    /// Returns whether the WAL holds enough data for a [WAL checkpoint](Self::settle) to be due.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        Wal::is_full(&lock(&self.recent))
    }

    /// Returns whether all changes have been checkpointed from the WAL into the database.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        lock(&self.recent).is_empty()
    }

    /// Checkpoints all current WAL changes into the database in small steps. Concurrent writers
    /// share the disk, and so wait for at most one step.
    ///
    /// # Errors
    ///
    /// See [`settle`](Self::settle).
    pub fn settle_slowly(&self) -> Result<(), StorageError> {
        self.spare.as_ref().map_or(Ok(()), |spare| spare.settle_slowly())?;
        let mut left = lock(&self.recent).count();
        while left > 0 {
            let some = lock(&self.recent).count_within(CHECKPOINT_STEP_BYTES).min(left);
            self.settle(some)?;
            left -= some.max(1);
        }
        Ok(())
    }

    /// Performs a WAL checkpoint: moves up to `most` of the oldest groups into the database, and
    /// returns once they are durable there. Reads and writes can continue in the meantime.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. No data is lost, but no further writes are accepted.
    pub fn settle(&self, most: usize) -> Result<(), StorageError> {
        self.checkpoint_with(most, None)
    }

    /// Like `settle`, but also applies `last`, which bypasses the WAL, in the same commit.
    fn checkpoint_with(&self, most: usize, last: Option<&Changes>) -> Result<(), StorageError> {
        let mut turn = self.lock_commits()?;
        let done = catch_corruption(|| self.put_into_database(&mut turn, most, last));
        if done.is_err() {
            self.signals.failed.store(true, Ordering::Relaxed);
        }
        done
    }

    fn put_into_database(
        &self,
        turn: &mut CommitState,
        most: usize,
        last: Option<&Changes>,
    ) -> Result<(), StorageError> {
        let (groups, mark) = lock(&self.recent).oldest(most);
        let changes = || groups.iter().map(|group| &group.changes).chain(last);
        if changes().next().is_none() && mark == turn.mark {
            return Ok(());
        }
        let write = self.begin_write()?;
        put(&write, changes())?;
        let is_packed = turn.is_packed || changes().any(Changes::are_packed);
        if mark != turn.mark || is_packed != turn.is_packed {
            store_wal_position(&write, mark, is_packed)?;
        }
        write.commit().map_err(redb_error)?;
        (turn.mark, turn.is_packed) = (mark, is_packed);
        lock(&self.recent).drop_checkpointed(groups.len());
        for Changes { written, forgotten, .. } in changes() {
            let written = written.iter().map(|(position, _)| position);
            compact::note(&mut turn.changed, written.chain(forgotten));
        }
        let forgets = changes().any(|changes| !changes.forgotten.is_empty());
        if let Some(folder) = self.folder.as_ref().filter(|_| forgets) {
            let is_loose = self.is_worth_compacting(&folder.join(FILE_NAME)).unwrap_or(false);
            self.compactable.store(is_loose, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Truncates the log at `position`, which becomes the next position. Use this when the state
    /// machine has not seen any record from there on, and so continues counting from there.
    pub fn cut(&self, position: u64) -> Result<(), StorageError> {
        let _wal = lock(&self.wal);
        self.settle(usize::MAX)?;
        let mut turn = self.lock_commits()?;
        let write = self.begin_write()?;
        let mut log = write.open_table(LOG).map_err(redb_error)?;
        let mut removed = Vec::new();
        for record in log.extract_if(position.., |_, _| true).map_err(redb_error)? {
            removed.push(record.map_err(redb_error)?.0.value());
        }
        drop(log);
        let mut meta = write.open_table(META).map_err(redb_error)?;
        meta.insert(NEXT_KEY, &position.to_le_bytes()[..]).map_err(redb_error)?;
        drop(meta);
        write.commit().map_err(redb_error)?;
        self.next.store(position, Ordering::Release);
        compact::note(&mut turn.changed, removed.iter());
        Ok(())
    }

    /// Writes the metadata `value` under `name`, and returns once it is durable. The name must not
    /// start with `quorate.`.
    pub fn set_meta(&self, name: &str, value: &[u8]) -> Result<(), StorageError> {
        assert!(!name.starts_with(RESERVED), "the name {name} is reserved");
        let _turn = self.lock_commits()?;
        let write = self.begin_write()?;
        write.open_table(META).map_err(redb_error)?.insert(name, value).map_err(redb_error)?;
        write.commit().map_err(redb_error)
    }

    /// Enables a WAL of at most `most_bytes` on `disk`.
    pub(super) fn enable_wal(self, disk: impl WalDisk + 'static, most_bytes: u64) -> Self {
        *lock(&self.wal) = Wal::on(Box::new(disk), most_bytes, &lock(&self.recent));
        self
    }

    /// Checkpoints and removes the WAL. The next change starts a new one.
    pub(super) fn restart_wal(&self) -> Result<(), StorageError> {
        let mut wal = lock(&self.wal);
        if wal.end(&self.recent) {
            self.settle(usize::MAX)?;
            wal.restart(&self.recent);
        }
        Ok(())
    }

    /// Durably replays the WAL on `disk` into the database. If `may_keep_wal` and the disk is full, leaves
    /// the changes in the WAL instead.
    pub(super) fn replay_wal(
        &self,
        disk: &mut dyn WalDisk,
        may_keep_wal: bool,
    ) -> Result<(), StorageError> {
        let mark = WalPosition::from_bytes(&self.meta(WAL_KEY)?.unwrap_or_default())?;
        let (lacking, is_short) = wal::read_pending(disk, mark)?;
        self.has_short_wal.store(is_short, Ordering::Relaxed);
        let (count, next) = (lacking.len(), lacking.last().map(|last| last.changes.next));
        let recent = Recent::recovered(mark, lacking);
        if may_keep_wal && !disk.has_room(recent.needed_bytes()) {
            wal::write_again(disk)?;
            *lock(&self.recent) = recent;
            lock(&self.turn).mark = Some(mark);
            warn!(groups = count, "the disk is full: the log's latest changes remain in its WAL");
        } else {
            let (groups, _) = recent.oldest(usize::MAX);
            let changes = || groups.iter().map(|group| &group.changes);
            let mut turn = lock(&self.turn);
            turn.is_packed |= changes().any(Changes::are_packed);
            let write = self.begin_write()?;
            put(&write, changes())?;
            store_wal_position(&write, None, turn.is_packed)?;
            write.commit().map_err(redb_error)?;
            wal::clear(disk);
            info!(groups = count, "the log was not closed cleanly: replayed its WAL");
        }
        if let Some(next) = next {
            self.next.store(next, Ordering::Release);
        }
        Ok(())
    }

    /// Returns whether the disk has space for a WAL checkpoint. If not, the checkpoint can wait
    /// until the WAL is full.
    #[must_use]
    pub fn has_room(&self) -> bool {
        lock(&self.wal).has_room(&self.recent)
    }

    /// Begins a database transaction. For a large log the commit also saves the free-page state, so
    /// that recovery after a crash need not scan every page.
    pub(super) fn begin_write(&self) -> Result<WriteTransaction, StorageError> {
        let mut write = self.database().begin_write().map_err(redb_error)?;
        let length = |file: &PathBuf| fs::metadata(file).map_or(0, |file| file.len());
        write.set_quick_repair(self.file.as_ref().map_or(0, length) >= LARGE_BYTES);
        Ok(write)
    }

    pub(super) fn lock_commits(&self) -> Result<MutexGuard<'_, CommitState>, StorageError> {
        let turn = lock(&self.turn);
        if turn.rename_pending { Err(earlier_failure()) } else { Ok(turn) }
    }

    pub(super) fn recent(&self) -> MutexGuard<'_, Recent> {
        lock(&self.recent)
    }
}

impl Drop for Storage {
    /// Checkpoints and removes the WAL, so that even a version without WAL support can open the log
    /// next.
    fn drop(&mut self) {
        let mut wal = std::mem::take(self.wal.get_mut().unwrap_or_else(PoisonError::into_inner));
        // On a full disk the checkpoint would fail.
        let may_fail = !wal.has_room(&self.recent);
        if self.signals.failed.load(Ordering::Relaxed) || may_fail || !wal.end(&self.recent) {
            return;
        }
        match catch_corruption(|| self.settle(usize::MAX)) {
            Ok(()) => wal.remove(),
            Err(error) => {
                warn!(%error, "cannot checkpoint the WAL: the next startup will replay it");
            }
        }
    }
}

fn earlier_failure() -> StorageError {
    StorageError::Io(io::Error::other("unusable after an earlier failure; see the first error"))
}

/// Applies changes to the database, in order.
fn put<'a>(
    write: &WriteTransaction,
    changes: impl Iterator<Item = &'a Changes>,
) -> Result<(), StorageError> {
    let mut log = write.open_table(LOG).map_err(redb_error)?;
    let (mut freed, mut next) = (0, None);
    for changes in changes {
        for (position, bytes) in &changes.written {
            let len = CHECKSUM_BYTES + bytes.len();
            let mut slot = log.insert_reserve(position, len).map_err(redb_error)?;
            let (sum, body) = slot.as_mut().split_at_mut(CHECKSUM_BYTES);
            sum.copy_from_slice(&checksum(*position, bytes));
            body.copy_from_slice(bytes);
        }
        for position in &changes.forgotten {
            let record = log.remove(position).map_err(redb_error)?;
            freed += record.map_or(0, |record| record.value().len() as u64);
            next = Some(changes.next);
        }
        // After a deletion the last record no longer determines the next position, so keep the
        // stored one current.
        next = next.map(|_| changes.next);
    }
    drop(log);
    let Some(next) = next else { return Ok(()) };
    let mut meta = write.open_table(META).map_err(redb_error)?;
    meta.insert(NEXT_KEY, &next.to_le_bytes()[..]).map_err(redb_error)?;
    let before = meta.get(FREED_KEY).map_err(redb_error)?;
    let before = before.and_then(|bytes| Some(u64::from_le_bytes(bytes.value().try_into().ok()?)));
    let freed = before.unwrap_or(0).saturating_add(freed);
    meta.insert(FREED_KEY, &freed.to_le_bytes()[..]).map_err(redb_error)?;
    Ok(())
}

/// Stores the WAL checkpoint position, or that there is no WAL, and whether some records are
/// compressed.
fn store_wal_position(
    write: &WriteTransaction,
    mark: Option<WalPosition>,
    is_packed: bool,
) -> Result<(), StorageError> {
    let mut meta = write.open_table(META).map_err(redb_error)?;
    let with = |what: u64, has: bool| if has { what } else { 0 };
    let format = FORMAT + with(WITH_WAL, mark.is_some()) + with(WITH_PACKED, is_packed);
    meta.insert(FORMAT_KEY, &format.to_le_bytes()[..]).map_err(redb_error)?;
    match mark {
        Some(mark) => meta.insert(WAL_KEY, &mark.to_bytes()[..]).map_err(redb_error)?,
        None => meta.remove(WAL_KEY).map_err(redb_error)?,
    };
    Ok(())
}

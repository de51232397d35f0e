//! Enforces the disk quota of each mirrored store at the point of writing.
//!
//! The accounting sets each store's limit from sizes that are slightly out of date, and data can
//! arrive faster than that. The log file's backend therefore rejects writes beyond the limit, based
//! on the blocks that are actually allocated. A store that hits its quota is reopened as *full*,
//! which means that it accepts no new entries. No acknowledged data is lost. Before that point, the
//! reconciler is notified whenever a store grows.
//!
//! The disk may have less space than the mirror's configured quota. The stores then leave a
//! reserve, because a mirror that cannot write its own logs stops and could not even be instructed
//! to evict a store.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quorate_machine::sorted::SortedSet;
use quorate_platform::fs::lookup;
use quorate_store::hash::Hash;
use redb::StorageBackend;
use redb::backends::FileBackend;
use tokio::sync::Notify;
use tracing::warn;

use crate::disk::files;
use crate::disk::storage::{FILE_NAME, Storage, StorageError, pass_on_locks};

/// Page cache size per store, in bytes. It is small because a mirror holds many stores.
const CACHE_BYTES: usize = 1 << 20;
/// Extra bytes that a full store may write after hitting its quota, in order to reopen, record its
/// peers, and delete data that did not fit. Most of these writes reuse space already allocated to
/// the file.
const MARGIN_BYTES: u64 = 512 << 10;
/// A store that accepts new entries leaves its limit divided by this number unused. That is space
/// for the snapshot needed to prune it, even if the mirror has no other free space.
const PRUNING_DIVISOR: u64 = 8;
/// Allowance for a store's directory and its files other than the log, in bytes.
const FOLDER_BYTES: u64 = 16 << 10;
/// All stores together leave the mirror's quota divided by this number unused.
const MARGIN_DIVISOR: u64 = 64;
/// Number of quarters of the mirror's quota up to which pruning may temporarily use space,
/// regardless of which store is entitled to it. A garbage collection needs the remainder.
const SPARE_QUARTERS: u64 = 3;
/// Disk space reserved for the mirror's own logs, in bytes. Full stores may use half of it for
/// essential writes.
const RESERVE_BYTES: u64 = 4 << 20;
/// File name of a quarantined corrupt log, stored next to its replacement.
const DAMAGED_NAME: &str = "log.damaged";
/// Number of bytes written after which the file is measured again.
const MEASURE_BYTES: u64 = 256 << 10;
/// Unit of the block count that `stat` reports, in bytes.
const BLOCK_BYTES: u64 = 512;

/// Disk usage and quota of all of a mirror's stores together.
#[derive(Debug)]
pub(super) struct MirrorDisk {
    quota_bytes: u64,
    used_bytes: AtomicU64,
    /// The directory of all stores. `measure` returns its free space in bytes.
    folder: PathBuf,
    measure: fn(&Path) -> io::Result<u64>,
    /// The last result of `measure`.
    free_bytes: AtomicU64,
    grown: Mutex<SortedSet<Hash>>,
    growth: Notify,
}

impl MirrorDisk {
    pub(super) fn new(quota_bytes: u64, folder: PathBuf) -> Arc<MirrorDisk> {
        MirrorDisk::measured(quota_bytes, folder, files::free_bytes)
    }

    fn measured(
        quota_bytes: u64,
        folder: PathBuf,
        measure: fn(&Path) -> io::Result<u64>,
    ) -> Arc<MirrorDisk> {
        let (used_bytes, free_bytes) = (AtomicU64::new(0), AtomicU64::new(u64::MAX));
        let (grown, bell) = (Mutex::default(), Notify::new());
        Arc::new(MirrorDisk {
            quota_bytes,
            used_bytes,
            folder,
            measure,
            free_bytes,
            grown,
            growth: bell,
        })
    }

    /// Returns how many bytes of the quota do not fit on the disk, given that the stores already
    /// use `held_bytes`.
    pub(super) fn shortfall(&self, held_bytes: u64) -> u64 {
        self.refresh_free_bytes();
        let room = held_bytes.saturating_add(self.spare_of(RESERVE_BYTES));
        self.quota_bytes.saturating_sub(room)
    }

    fn refresh_free_bytes(&self) {
        // If free space cannot be measured, rely on the disk to reject writes when it is full.
        let free_bytes = (self.measure)(&self.folder).unwrap_or(u64::MAX);
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
    }

    /// Returns the free disk space minus `reserve_bytes`.
    fn spare_of(&self, reserve_bytes: u64) -> u64 {
        self.free_bytes.load(Ordering::Relaxed).saturating_sub(reserve_bytes)
    }

    /// Waits until a store has grown. Returns all stores that have grown since the last call.
    pub(super) async fn grown(&self) -> SortedSet<Hash> {
        loop {
            let rung = self.growth.notified();
            let grown = std::mem::take(&mut *self.list());
            if !grown.is_empty() {
                return grown;
            }
            rung.await;
        }
    }

    fn list(&self) -> std::sync::MutexGuard<'_, SortedSet<Hash>> {
        self.grown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn spare_bytes(&self) -> u64 {
        self.quota_bytes / 4 * SPARE_QUARTERS
    }

    fn notify_grown(&self, store: Hash) {
        self.list().insert(store);
        self.growth.notify_one();
    }
}

/// The disk quota of one mirrored store.
#[derive(Debug)]
pub(super) struct StoreQuota {
    store: Hash,
    disk: Arc<MirrorDisk>,
    limit_bytes: AtomicU64,
    size_bytes: AtomicU64,
    /// Whether the store is full, so that it accepts no new entries.
    full: AtomicBool,
    /// Size of the log when the store became full. Growth beyond this is the mirror's own overhead.
    full_bytes: AtomicU64,
    /// Whether a write was rejected since the store became full, which allows it to use the margin.
    refused: AtomicBool,
    /// Upper bound on the next snapshot: half the allowance of the last snapshot that exceeded the
    /// quota.
    tried_bytes: AtomicU64,
}

impl StoreQuota {
    pub(super) fn new(store: Hash, disk: &Arc<MirrorDisk>, limit_bytes: u64) -> Arc<StoreQuota> {
        let (limit_bytes, size_bytes) = (AtomicU64::new(limit_bytes), AtomicU64::new(0));
        let (full, full_bytes) = (AtomicBool::new(false), AtomicU64::new(0));
        let (disk, refused) = (Arc::clone(disk), AtomicBool::new(false));
        let tried_bytes = AtomicU64::new(u64::MAX);
        Arc::new(StoreQuota {
            store,
            disk,
            limit_bytes,
            size_bytes,
            full,
            full_bytes,
            refused,
            tried_bytes,
        })
    }

    /// Changes the store's size limit.
    pub(super) fn set_limit(&self, limit_bytes: u64) {
        self.limit_bytes.store(limit_bytes, Ordering::Relaxed);
    }

    /// Returns whether the next write might not fit, in which case the store should stop accepting
    /// new entries.
    pub(super) fn is_near_limit(&self) -> bool {
        !self.fits(MARGIN_BYTES / 2, false)
    }

    /// Marks the store as full, which lets it use the margin, or as no longer full.
    pub(super) fn set_full(&self, full: bool) {
        if !self.full.swap(full, Ordering::Relaxed) && full {
            let size = self.size_bytes.load(Ordering::Relaxed);
            self.full_bytes.store(size, Ordering::Relaxed);
            self.refused.store(false, Ordering::Relaxed);
            self.tried_bytes.store(u64::MAX, Ordering::Relaxed);
        }
    }

    /// Returns how many of the `bytes` used by the store's directory are charged to its owners.
    /// Writes allowed after the store became full are not charged.
    pub(super) fn charged(&self, bytes: u64) -> u64 {
        if !self.is_full() {
            return bytes;
        }
        let size = self.size_bytes.load(Ordering::Relaxed);
        bytes - size.saturating_sub(self.full_bytes.load(Ordering::Relaxed)).min(bytes)
    }

    /// If the store is full, returns the maximum size in bytes of a snapshot that replaces its
    /// current contents. Both exist briefly; the log is then compacted and must fit the normal
    /// limit. Only redb knows how much of the file is free, so this is an estimate, and it is
    /// halved after a snapshot fails to fit. Snapshot data that has already arrived counts as
    /// available space.
    pub(super) fn room_bytes(&self) -> Option<u64> {
        self.is_full().then(|| self.room_once_full())
    }

    /// Returns the maximum snapshot size, as `room_bytes` does, for a store that is full or about
    /// to be marked full.
    pub(super) fn room_once_full(&self) -> u64 {
        let limit = self.limit_bytes.load(Ordering::Relaxed);
        let size = self.size_bytes.load(Ordering::Relaxed);
        let full = if self.is_full() { self.full_bytes.load(Ordering::Relaxed) } else { size };
        let used = self.disk.used_bytes.load(Ordering::Relaxed);
        let used = used.saturating_sub(size.saturating_sub(full));
        let own = limit.saturating_sub(full).min(self.disk.quota_bytes.saturating_sub(used));
        let own = own.saturating_sub(MARGIN_BYTES + FOLDER_BYTES);
        let room = own.max(self.disk.spare_bytes().saturating_sub(used)).min(limit);
        let room = room.min(self.disk.spare_of(RESERVE_BYTES));
        if !self.is_full() {
            return room;
        }
        let uses_margin = self.refused.load(Ordering::Relaxed);
        if uses_margin { 0 } else { room.min(self.tried_bytes.load(Ordering::Relaxed)) }
    }

    /// Returns whether the store is full, so that it accepts no new entries.
    pub(super) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Returns whether `bytes` more fit. If `full`, applies the limits for the essential writes of
    /// a full store.
    fn fits(&self, bytes: u64, full: bool) -> bool {
        if full {
            let more = if self.refused.load(Ordering::Relaxed) { MARGIN_BYTES } else { 0 };
            return self.fits_full(bytes, more);
        }
        let limit = self.limit_bytes.load(Ordering::Relaxed);
        let size = self.size_bytes.load(Ordering::Relaxed) + bytes;
        let used = self.disk.used_bytes.load(Ordering::Relaxed) + bytes;
        let quota = self.disk.quota_bytes;
        let margin = MARGIN_BYTES + limit / PRUNING_DIVISOR;
        let fits = size + margin <= limit && used <= quota - quota / MARGIN_DIVISOR;
        fits && bytes <= self.disk.spare_of(RESERVE_BYTES)
    }

    /// Returns whether `bytes` more fit into a full store that may use `more` bytes of the margin.
    fn fits_full(&self, bytes: u64, more: u64) -> bool {
        let limit = self.limit_bytes.load(Ordering::Relaxed);
        let size = self.size_bytes.load(Ordering::Relaxed) + bytes;
        let used = self.disk.used_bytes.load(Ordering::Relaxed) + bytes;
        let full_bytes = self.full_bytes.load(Ordering::Relaxed);
        // Writes into space already allocated to the file use no additional disk space.
        let grows = size - bytes > full_bytes + more;
        if grows && bytes > self.disk.spare_of(RESERVE_BYTES / 2) {
            return false;
        }
        // A store must be able to reopen, whatever size it has reached.
        let floor = full_bytes + MARGIN_BYTES;
        let most = limit.saturating_sub(MARGIN_BYTES + FOLDER_BYTES);
        let fits = size <= most + more && used + MARGIN_BYTES <= self.disk.quota_bytes + more;
        fits || more > 0 && size <= floor || used <= self.disk.spare_bytes()
    }

    /// Opens the record log in `path` with this quota enforced.
    pub(super) fn open(self: &Arc<StoreQuota>, path: &Path) -> Result<Storage, StorageError> {
        let mut storage = self.open_without_reclaim(path)?;
        // The file may consist mostly of space allocated for rejected writes, with little live
        // data.
        if self.is_full()
            && let Err(error) = storage.reclaim(&path.join(FILE_NAME))
        {
            warn!(store = %self.store, %error, "cannot compact the record log of a full store");
            drop(storage);
            return self.open_without_reclaim(path);
        }
        Ok(storage)
    }

    fn open_without_reclaim(self: &Arc<StoreQuota>, path: &Path) -> Result<Storage, StorageError> {
        let wall = Arc::clone(self);
        Storage::open_on(path, CACHE_BYTES, |file| {
            wall.set_size(size_of(path)?);
            if wall.is_near_limit() {
                wall.set_full(true);
                if !wall.fits(MARGIN_BYTES / 2, true) {
                    // The store hit its quota before this process started.
                    wall.refused.store(true, Ordering::Relaxed);
                }
            }
            let (unseen, notified) = (AtomicU64::new(0), AtomicBool::new(false));
            let (file, folder, wall) = (FileBackend::new(file), path.to_owned(), Arc::clone(&wall));
            Ok(QuotaBackend { file, folder, wall, unmeasured_bytes: unseen, notified })
        })
    }

    /// Measures the log in `path`, which may have shrunk enough to no longer need the margin.
    /// Deletes a quarantined corrupt log if its space is needed.
    pub(super) fn refresh(&self, path: &Path) {
        if self.is_near_limit() {
            let _ = files::remove(&path.join(DAMAGED_NAME));
        }
        if let Ok(bytes) = size_of(path) {
            self.set_size(bytes);
            self.full_bytes.fetch_min(bytes, Ordering::Relaxed);
            if self.is_full() && self.fits_full(MARGIN_BYTES / 2, 0) {
                self.refused.store(false, Ordering::Relaxed);
            }
        }
    }

    /// Records the measured size of the log, in bytes.
    fn set_size(&self, bytes: u64) {
        let before = self.size_bytes.swap(bytes, Ordering::Relaxed);
        self.disk.used_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        self.disk.refresh_free_bytes();
    }
}

impl Drop for StoreQuota {
    fn drop(&mut self) {
        self.set_size(0);
    }
}

/// Returns the disk space used by a store's directory, in bytes.
pub(super) fn size_at(folder: &Path) -> io::Result<u64> {
    let mut bytes = std::fs::metadata(folder)?.blocks() * BLOCK_BYTES;
    for entry in std::fs::read_dir(folder)? {
        bytes += entry?.metadata()?.blocks() * BLOCK_BYTES;
    }
    Ok(bytes)
}

/// Returns the disk space used by the log in `folder` and any quarantined log, in bytes.
fn size_of(folder: &Path) -> io::Result<u64> {
    let blocks = std::fs::metadata(folder.join(FILE_NAME))?.blocks();
    let damaged = std::fs::metadata(folder.join(DAMAGED_NAME)).map_or(0, |file| file.blocks());
    Ok((blocks + damaged) * BLOCK_BYTES)
}

/// Quarantines the corrupt log in `folder`. It may be the last copy of the store, so it is retained
/// while there is space. If a log is already quarantined, that one is retained instead, because
/// later logs contain only refetched data.
pub(super) fn quarantine_log(folder: &Path) -> io::Result<()> {
    let (log, quarantine_path) = (folder.join(FILE_NAME), folder.join(DAMAGED_NAME));
    if quarantine_path.exists() {
        files::remove(&log)?;
    } else {
        std::fs::rename(log, quarantine_path)?;
    }
    files::sync_dir(folder)
}

/// A redb file backend that enforces a store's quota.
#[derive(Debug)]
struct QuotaBackend {
    file: FileBackend,
    folder: PathBuf,
    wall: Arc<StoreQuota>,
    /// Bytes written since the file was last measured, which is an upper bound on its growth.
    unmeasured_bytes: AtomicU64,
    notified: AtomicBool,
}

impl QuotaBackend {
    /// Checks that `bytes` more may be written.
    fn admit(&self, bytes: u64) -> io::Result<()> {
        let unseen = self.unmeasured_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let fits = |bytes: u64| self.wall.fits(bytes, self.wall.is_full());
        if unseen < MEASURE_BYTES && fits(unseen) {
            return Ok(());
        }
        let before = self.wall.size_bytes.load(Ordering::Relaxed);
        let size = size_of(&self.folder)?;
        self.wall.set_size(size);
        self.unmeasured_bytes.store(bytes, Ordering::Relaxed);
        if size > before || !self.notified.swap(true, Ordering::Relaxed) {
            self.wall.disk.notify_grown(self.wall.store);
        }
        if fits(bytes) {
            return Ok(());
        }
        if self.wall.is_full() {
            let half = self.wall.room_once_full() / 2;
            if !self.wall.refused.swap(true, Ordering::Relaxed) {
                self.wall.tried_bytes.store(half, Ordering::Relaxed);
            }
        }
        let full = "the store has reached its quota on this mirror";
        Err(io::Error::new(io::ErrorKind::StorageFull, full))
    }
}

impl StorageBackend for QuotaBackend {
    pass_on_locks!(file);

    fn len(&self) -> Result<u64, redb::BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        // This extends the file sparsely, so it uses no disk space.
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        self.admit(data.len() as u64)?;
        self.file.write(offset, data)
    }

    fn close(&self) -> Result<(), redb::BackendError> {
        self.file.close()
    }
}

/// Returns whether `folder` contains a record log. One that cannot be examined counts as present,
/// because a store without a log is deleted or replaced. Opening it then reports the error.
pub(super) fn has_log(folder: &Path) -> bool {
    !matches!(lookup(folder.join(FILE_NAME)), Ok(None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_of_a_rejected_write_is_reclaimed() {
        let folder = tempfile::tempdir().unwrap();
        let wall = StoreQuota::new(
            Hash::ZERO,
            &MirrorDisk::new(1 << 30, folder.path().to_owned()),
            14_000_000,
        );
        let record = bytes::Bytes::from(vec![7; 90_000]);
        let records = |from, to| (from..to).map(|at| (at, record.clone())).collect::<Vec<_>>();
        let storage = wall.open(folder.path()).unwrap();
        storage.append(&records(0, 20)).unwrap();
        storage.append(&records(20, 200)).unwrap_err();
        drop(storage);
        wall.refresh(folder.path());
        assert!(wall.is_near_limit());
        let storage = wall.open(folder.path()).unwrap();
        wall.refresh(folder.path());
        assert!(!wall.is_near_limit(), "{} bytes", size_of(folder.path()).unwrap());
        wall.set_full(false);
        storage.append(&records(20, 40)).unwrap();
    }

    #[test]
    fn the_quota_is_enforced_without_losing_acknowledged_records() {
        let folder = tempfile::tempdir().unwrap();
        let disk = MirrorDisk::new(1 << 30, folder.path().to_owned());
        let wall = StoreQuota::new(Hash::ZERO, &disk, 6 << 20);
        let storage = wall.open(folder.path()).unwrap();
        let record = bytes::Bytes::from(vec![7; 100_000]);
        let mut written = 0;
        let refused = loop {
            match storage.append(&[(written, record.clone())]) {
                Ok(()) => written += 1,
                Err(error) => break error,
            }
        };
        assert!(matches!(refused, StorageError::DiskFull(_)), "{refused}");
        assert!(written > 25, "{written} records");
        assert!(wall.is_near_limit());
        let locked = wall.open(folder.path()).unwrap_err();
        assert!(matches!(locked, StorageError::Locked { .. }), "{locked}");
        drop(storage);
        let size = size_at(folder.path()).unwrap();
        assert!(size <= 6 << 20, "{size}");
        // The store reopens even with a lower limit, and has all acknowledged records.
        for limit in [6 << 20, size, size] {
            wall.set_limit(limit);
            let storage = wall.open(folder.path()).unwrap();
            assert!(wall.is_full());
            assert_eq!(storage.next_position(), written);
        }
        assert!(size_at(folder.path()).unwrap() <= 6 << 20);
        drop(wall);
        assert_eq!(disk.used_bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn after_a_snapshot_that_did_not_fit_a_smaller_one_may_come() {
        let folder = tempfile::tempdir().unwrap();
        let disk = MirrorDisk::new(6 << 20, folder.path().to_owned());
        let wall = StoreQuota::new(Hash::ZERO, &disk, 6 << 20);
        let storage = wall.open(folder.path()).unwrap();
        let record = bytes::Bytes::from(vec![7; 50_000]);
        while !wall.is_near_limit() {
            storage.append(&[(storage.next_position(), record.clone())]).unwrap();
            wall.refresh(folder.path());
        }
        drop(storage);
        let storage = wall.open(folder.path()).unwrap();
        let first = wall.room_bytes().unwrap();
        assert!(first > 0);
        let large = bytes::Bytes::from(vec![8; 3 << 20]);
        assert!(storage.append(&[(storage.next_position(), large)]).is_err());
        assert_eq!(
            wall.room_bytes(),
            Some(0),
            "the store must be reopened before another snapshot"
        );
        drop(storage);
        let storage = wall.open(folder.path()).unwrap();
        wall.refresh(folder.path());
        let second = wall.room_bytes().unwrap();
        assert!(second > first / 4 && second <= first / 2, "{second} after {first}");
        let small = bytes::Bytes::from(vec![8; second as usize / 2]);
        storage.append(&[(storage.next_position(), small)]).unwrap();
    }

    /// Returns the free space of a simulated disk of ten million bytes that contains only the
    /// stores in `folder`.
    fn left_of_ten_million(folder: &Path) -> io::Result<u64> {
        let stores = std::fs::read_dir(folder)?.map(|store| size_at(&store?.path()));
        Ok(10_000_000_u64.saturating_sub(stores.sum::<io::Result<u64>>()?))
    }

    #[test]
    fn on_a_disk_smaller_than_the_quota_stores_leave_room_for_the_mirror_itself() {
        let folder = tempfile::tempdir().unwrap();
        let disk = MirrorDisk::measured(40_000_000, folder.path().to_owned(), left_of_ten_million);
        let dirs = ["one", "other"].map(|name| folder.path().join(name));
        dirs.iter().for_each(|dir| std::fs::create_dir(dir).unwrap());
        assert!(disk.shortfall(0) >= 30_000_000);
        let walls = [1, 2].map(|store| StoreQuota::new(Hash([store; 32]), &disk, 20_000_000));
        let record = bytes::Bytes::from(vec![7; 50_000]);
        let mut next_seen = [0, 0];
        // A store that filled up is reopened as full, and the other one may continue writing.
        for round in 0..4 {
            let (wall, dir) = (&walls[round % 2], &dirs[round % 2]);
            let storage = wall.open(dir).unwrap();
            let next = storage.next_position();
            assert!(next >= next_seen[round % 2], "nothing is lost");
            if !wall.is_full() {
                let failed = (next..).find_map(|at| storage.append(&[(at, record.clone())]).err());
                assert!(matches!(failed, Some(StorageError::DiskFull(_))), "{failed:?}");
            }
            next_seen[round % 2] = storage.next_position();
            drop(storage);
            wall.refresh(dir);
            assert!(wall.is_near_limit(), "the store should still be near its quota");
            assert!(left_of_ten_million(folder.path()).unwrap() >= RESERVE_BYTES / 2);
        }
        assert!(next_seen[0] > 50, "{next_seen:?}");
        // After one store is deleted, the other can write again.
        std::fs::remove_dir_all(&dirs[0]).unwrap();
        walls[1].refresh(&dirs[1]);
        assert!(!walls[1].is_near_limit());
    }

    #[test]
    fn a_log_that_cannot_be_examined_is_not_missing() {
        let folder = tempfile::tempdir().unwrap();
        assert!(!has_log(folder.path()));
        let looping = folder.path().join("store");
        std::os::unix::fs::symlink("store", &looping).unwrap();
        assert!(has_log(&looping));
    }

    #[test]
    fn a_corrupt_log_is_retained_until_its_space_is_needed() {
        let folder = tempfile::tempdir().unwrap();
        let disk = MirrorDisk::new(1 << 30, folder.path().to_owned());
        let wall = StoreQuota::new(Hash::ZERO, &disk, 6 << 20);
        let (log, damaged) = (folder.path().join(FILE_NAME), folder.path().join(DAMAGED_NAME));
        std::fs::write(&log, vec![7; 1 << 20]).unwrap();
        assert!(matches!(wall.open(folder.path()), Err(StorageError::Damaged(_))));
        quarantine_log(folder.path()).unwrap();
        let storage = wall.open(folder.path()).unwrap();
        wall.refresh(folder.path());
        assert!(damaged.exists());
        let record = bytes::Bytes::from(vec![7; 100_000]);
        while !wall.is_near_limit() {
            storage.append(&[(storage.next_position(), record.clone())]).unwrap();
        }
        wall.refresh(folder.path());
        assert!(!damaged.exists() && !wall.is_near_limit());
    }
}

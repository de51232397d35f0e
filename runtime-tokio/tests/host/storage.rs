//! Tests the record log on disk: locking, ordering, and durability of acknowledged records when the
//! process is killed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use quorate_runtime_tokio::disk::storage::{
    CompactError, Corrupted, FILE_NAME, Storage, StorageError,
};
use redb::backends::{FileBackend, InMemoryBackend};
use redb::{ReadableTable, StorageBackend};

fn body(position: u64) -> Bytes {
    format!("record {position}").into()
}

fn batch(positions: impl IntoIterator<Item = u64>) -> Vec<(u64, Bytes)> {
    positions.into_iter().map(|position| (position, body(position))).collect()
}

fn positions(storage: &Storage) -> Vec<u64> {
    let entries = storage.records().unwrap().map(|entry| {
        let (position, bytes) = entry.unwrap();
        assert_eq!(bytes, Ok(body(position)));
        position
    });
    entries.collect()
}

#[test]
fn an_interrupted_creation_is_repeated_but_a_zeroed_log_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let zero = || std::fs::write(dir.path().join(FILE_NAME), vec![0; 1 << 20]).unwrap();
    // What a process leaves when it is killed before redb has written the signature.
    File::create(dir.path().join("log.creating")).unwrap();
    zero();
    assert_eq!(positions(&Storage::open(dir.path()).unwrap()), [0; 0]);
    zero();
    assert!(matches!(Storage::open(dir.path()), Err(StorageError::Damaged(_))));
}

#[test]
fn a_directory_has_one_owner() {
    let dir = tempfile::tempdir().unwrap();
    let storage = Storage::open(dir.path()).unwrap();
    let refused = Storage::open(dir.path()).unwrap_err();
    assert!(matches!(&refused, StorageError::Locked { path } if path == dir.path()));
    assert!(refused.to_string().contains("in use by another quorate process"), "{refused}");
    drop(storage);
    Storage::open(dir.path()).unwrap();
}

#[test]
fn positions_are_never_used_twice() {
    let dir = tempfile::tempdir().unwrap();
    let storage = Storage::open(&dir.path().join("new/deep")).unwrap();
    assert_eq!(storage.next_position(), 0);
    storage.append(&batch(0..5)).unwrap();
    storage.commit(&batch(5..7), &[0, 6, 4, 77]).unwrap();
    storage.forget(&[5]).unwrap();
    assert_eq!(storage.next_position(), 7);
    drop(storage);
    let storage = Storage::open(&dir.path().join("new/deep")).unwrap();
    assert_eq!(storage.next_position(), 7);
    assert_eq!(positions(&storage), [1, 2, 3]);
    let found = storage.read(&[3, 0, 1]).unwrap();
    assert_eq!(found, [Some(Ok(body(3))), None, Some(Ok(body(1)))]);
    storage.append(&batch([7])).unwrap();
    assert_eq!(positions(&storage), [1, 2, 3, 7]);
}

/// Returns the disk space used by the log in `dir`, in bytes.
fn taken_bytes(dir: &Path) -> u64 {
    std::fs::metadata(dir.join(FILE_NAME)).unwrap().blocks() * 512
}

/// Returns all records of the log, and its next position.
fn contents(storage: &Storage) -> (BTreeMap<u64, Bytes>, u64) {
    let records = storage.records().unwrap().map(Result::unwrap);
    (records.map(|(at, bytes)| (at, bytes.unwrap())).collect(), storage.next_position())
}

/// Returns incompressible bytes.
fn noise(bytes: usize) -> Bytes {
    let step = |n: &u64| Some(n.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1));
    std::iter::successors(Some(1_u64), step).map(|n| (n >> 56) as u8).take(bytes).collect()
}

#[test]
fn compaction_reclaims_the_space_of_deleted_records() {
    let dir = tempfile::tempdir().unwrap();
    let storage = Storage::open(dir.path()).unwrap();
    storage.set_meta("cluster", b"blue").unwrap();
    for round in 0..20 {
        let records = (round * 10..round * 10 + 10).map(|n| (n, noise(20_000)));
        let records: Vec<(u64, Bytes)> = records.collect();
        storage.append(&records).unwrap();
        let forgotten: Vec<u64> = (round * 10..round * 10 + 9).collect();
        storage.forget(&forgotten).unwrap();
    }
    storage.forget(&[199]).unwrap();
    let before = contents(&storage);
    let reader = storage.records().unwrap();
    assert!(storage.is_loose());
    storage.compact().unwrap();
    assert!(!storage.is_loose());
    let fresh = tempfile::tempdir().unwrap();
    let records: Vec<(u64, Bytes)> = before.0.clone().into_iter().collect();
    Storage::open(fresh.path()).unwrap().append(&records).unwrap();
    let (bytes, least) = (taken_bytes(dir.path()), taken_bytes(fresh.path()));
    assert!(bytes <= least * 3 / 2, "{bytes} bytes after compaction, but {least} in a new log");
    assert_eq!(reader.count(), 19, "an open reader should survive compaction");
    assert_eq!(contents(&storage), before);
    assert_eq!(
        storage.next_position(),
        200,
        "deleting the last record should not lower the next position"
    );
    let locked = Storage::open(dir.path()).unwrap_err();
    assert!(matches!(locked, StorageError::Locked { .. }), "{locked}");
    drop(storage);
    let storage = Storage::open(dir.path()).unwrap();
    assert_eq!(contents(&storage), before);
    assert_eq!(storage.meta("cluster").unwrap(), Some("blue".into()));
}

#[test]
fn writes_during_compaction_are_preserved() {
    let dir = tempfile::tempdir().unwrap();
    let storage = Storage::open(dir.path()).unwrap();
    storage.append(&batch(0..20_000)).unwrap();
    let mut expected: BTreeMap<u64, Bytes> = batch(0..20_000).into_iter().collect();
    std::thread::scope(|scope| {
        scope.spawn(|| (0..5).for_each(|_| storage.compact().unwrap()));
        for round in 0..40 {
            let next = storage.next_position();
            // Occasionally write more than compaction copies while commits are blocked.
            let added = batch(next..next + if round % 20 == 0 { 30_000 } else { 200 });
            let replaced = [next - 1, next - 10_000].map(|at| (at, body(next)));
            let forgotten: Vec<u64> = (round * 100..round * 100 + 100).collect();
            storage.change(&added, &replaced, &forgotten).unwrap();
            expected.extend(added.into_iter().chain(replaced));
            forgotten.iter().for_each(|at| drop(expected.remove(at)));
            storage.set_meta("round", &round.to_le_bytes()).unwrap();
        }
    });
    let next = storage.next_position();
    assert_eq!(contents(&storage), (expected.clone(), next));
    drop(storage);
    let storage = Storage::open(dir.path()).unwrap();
    assert_eq!(contents(&storage), (expected, next));
    assert_eq!(storage.meta("round").unwrap().unwrap()[..], 39u64.to_le_bytes());
}

#[test]
fn an_open_that_races_with_compaction_gets_the_new_file() {
    let dir = tempfile::tempdir().unwrap();
    let first = Storage::open(dir.path()).unwrap();
    first.append(&batch(0..3)).unwrap();
    let first = RefCell::new(Some(first));
    // After the file is opened but before it is locked, its owner compacts it, writes to the new
    // file, and closes it.
    let second = Storage::open_on(dir.path(), 1 << 20, |file| {
        if let Some(first) = first.take() {
            first.compact().unwrap();
            first.append(&batch(3..5)).unwrap();
        }
        Ok(FileBackend::new(file))
    });
    let second = second.unwrap();
    assert_eq!(positions(&second), [0, 1, 2, 3, 4]);
    second.append(&batch([5])).unwrap();
    drop(second);
    assert_eq!(positions(&Storage::open(dir.path()).unwrap()), [0, 1, 2, 3, 4, 5]);
}

#[test]
fn a_failed_compaction_is_harmless_and_its_partial_copy_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let storage = Storage::open(dir.path()).unwrap();
    storage.append(&batch(0..3)).unwrap();
    let copy = dir.path().join(FILE_NAME).with_extension("new");
    std::fs::create_dir(&copy).unwrap();
    storage.compact().unwrap_err();
    storage.append(&batch([3])).unwrap();
    std::fs::remove_dir(&copy).unwrap();
    storage.compact().unwrap();
    storage.append(&batch([4])).unwrap();
    storage.stop_compacting();
    assert!(matches!(storage.compact(), Err(CompactError::Closing)));
    assert!(!copy.exists());
    drop(storage);
    std::fs::write(&copy, b"as far as it came").unwrap();
    let storage = Storage::open(dir.path()).unwrap();
    assert!(!copy.exists());
    assert_eq!(positions(&storage), [0, 1, 2, 3, 4]);
}

#[test]
fn metadata_stays() {
    let dir = tempfile::tempdir().unwrap();
    let storage = Storage::open(dir.path()).unwrap();
    assert_eq!(storage.meta("cluster").unwrap(), None);
    storage.set_meta("cluster", b"blue").unwrap();
    drop(storage);
    let storage = Storage::open(dir.path()).unwrap();
    assert_eq!(storage.meta("cluster").unwrap(), Some("blue".into()));
}

#[test]
fn reads_run_concurrently_with_commits() {
    let storage = Storage::with_backend(InMemoryBackend::new()).unwrap();
    storage.append(&batch(0..100)).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for first in (100..2_000).step_by(10) {
                storage.append(&batch(first..first + 10)).unwrap();
            }
        });
        for _ in 0..200 {
            let seen = positions(&storage);
            assert_eq!(seen, (0..seen.len() as u64).collect::<Vec<_>>());
            assert_eq!(seen.len() % 10, 0, "a reader saw a partial batch");
        }
    });
}

#[test]
fn another_layout_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(Storage::open(dir.path()).unwrap());
    let file = dir.path().join(quorate_runtime_tokio::disk::storage::FILE_NAME);
    let database = redb::Database::open(&file).unwrap();
    let write = database.begin_write().unwrap();
    let meta = redb::TableDefinition::<&str, &[u8]>::new("meta");
    write.open_table(meta).unwrap().insert("quorate.format", &9u64.to_le_bytes()[..]).unwrap();
    write.commit().unwrap();
    drop(database);
    assert!(matches!(Storage::open(dir.path()), Err(StorageError::Format { found: 9 })));
    std::fs::write(&file, b"this is not a log").unwrap();
    let damaged = Storage::open(dir.path()).unwrap_err();
    assert!(matches!(damaged, StorageError::Damaged(_) | StorageError::Io(_)), "{damaged:?}");
}

#[test]
fn a_record_at_the_wrong_place_is_not_served() {
    let dir = tempfile::tempdir().unwrap();
    let storage = Storage::open(dir.path()).unwrap();
    storage.append(&batch(0..3)).unwrap();
    drop(storage);
    // Simulate a misdirected read: the disk returns record 1 at position 2.
    let file = dir.path().join(quorate_runtime_tokio::disk::storage::FILE_NAME);
    let database = redb::Database::open(&file).unwrap();
    let write = database.begin_write().unwrap();
    let log = redb::TableDefinition::<u64, &[u8]>::new("log");
    let mut table = write.open_table(log).unwrap();
    let one = table.get(1).unwrap().unwrap().value().to_vec();
    table.insert(2, &one[..]).unwrap();
    drop(table);
    write.commit().unwrap();
    drop(database);
    let storage = Storage::open(dir.path()).unwrap();
    let found = storage.read(&[1, 2]).unwrap();
    assert_eq!(found, [Some(Ok(body(1))), Some(Err(Corrupted { position: 2 }))]);
}

/// A disk with Linux's fsync failure behaviour: pages that could not be written remain readable
/// until the power fails.
#[derive(Clone, Debug, Default)]
struct FsyncFailingDisk(Arc<Mutex<PageCache>>);

#[derive(Clone, Debug, Default)]
struct PageCache {
    shown: Vec<u8>,
    on_disk: Vec<u8>,
    dirty: BTreeSet<usize>,
    fails: bool,
}

impl FsyncFailingDisk {
    fn pages(&self) -> MutexGuard<'_, PageCache> {
        self.0.lock().unwrap()
    }

    fn open(&self, dir: &Path) -> Result<Storage, StorageError> {
        Storage::open_on(dir, 1 << 20, |_| Ok(self.clone()))
    }

    /// Returns the disk's state after a power failure at this moment.
    fn without_power(&self) -> FsyncFailingDisk {
        let on_disk = self.pages().on_disk.clone();
        let visible = on_disk.clone();
        FsyncFailingDisk(Arc::new(Mutex::new(PageCache {
            shown: visible,
            on_disk,
            ..PageCache::default()
        })))
    }
}

impl StorageBackend for FsyncFailingDisk {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.pages().shown.len() as u64)
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        let pages = self.pages();
        let rest = pages.shown.get(offset as usize..).unwrap_or_default();
        out.copy_from_slice(
            rest.get(..out.len()).ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?,
        );
        Ok(())
    }
    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        self.pages().shown.resize(len as usize, 0);
        Ok(())
    }
    fn sync_data(&self) -> Result<(), redb::BackendError> {
        let PageCache { shown, on_disk, dirty, fails } = &mut *self.pages();
        let dirty = std::mem::take(dirty);
        if *fails {
            return Err(io::Error::other("a bad sector").into());
        }
        on_disk.resize(shown.len(), 0);
        for page in dirty {
            let page = page * 4096..((page + 1) * 4096).min(shown.len());
            on_disk[page.clone()].copy_from_slice(&shown[page]);
        }
        Ok(())
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        let (mut pages, start) = (self.pages(), offset as usize);
        let end = start + data.len();
        pages.shown[start..end].copy_from_slice(data);
        pages.dirty.extend(start / 4096..end.div_ceil(4096));
        Ok(())
    }
}

#[test]
fn the_file_is_rewritten_after_a_failed_fsync() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FsyncFailingDisk::default());
    let storage = disk.open(dir.path()).unwrap();
    storage.append(&batch(0..300)).unwrap();
    disk.pages().fails = true;
    storage.append(&batch(300..5_000)).unwrap_err();
    drop(storage);
    disk.open(dir.path()).unwrap_err();

    disk.pages().fails = false;
    let storage = disk.open(dir.path()).unwrap();
    let found = positions(&storage);
    let dark = tempfile::tempdir().unwrap();
    assert_eq!(positions(&disk.without_power().open(dark.path()).unwrap()), found);
    let next = storage.next_position();
    storage.append(&batch([next])).unwrap();
    let after = positions(&disk.without_power().open(dark.path()).unwrap());
    assert_eq!((after.len(), after.last()), (found.len() + 1, Some(&next)));
    // The disk fails while the log is being closed.
    disk.pages().fails = true;
    drop(storage);
    disk.pages().fails = false;
    let storage = disk.open(dir.path()).unwrap();
    storage.append(&batch([next + 1])).unwrap();
    let after = positions(&disk.without_power().open(dark.path()).unwrap());
    assert_eq!(after.last(), Some(&(next + 1)));
}

#[test]
fn another_redb_format_is_not_reported_as_corruption() {
    let dir = tempfile::tempdir().unwrap();
    Storage::open(dir.path()).unwrap().append(&batch(0..3)).unwrap();
    let file = File::options().write(true).open(dir.path().join(FILE_NAME)).unwrap();
    // Overwrite the format version in both of redb's commit slots.
    for (version, is_other) in [(2, true), (4, true), (3, false)] {
        [64, 192].into_iter().for_each(|at| file.write_all_at(&[version], at).unwrap());
        match Storage::open(dir.path()) {
            Err(StorageError::Format { found }) => {
                assert_eq!((found, is_other), (version.into(), true));
            }
            opened => assert_eq!((positions(&opened.unwrap()), is_other), (vec![0, 1, 2], false)),
        }
    }
    file.write_all_at(&[7], 64).unwrap();
    assert!(matches!(Storage::open(dir.path()), Err(StorageError::Damaged(_))));
}

/// Environment variable that marks the child process to be killed, and gives the directory of its
/// log.
const VICTIM: &str = "QUORATE_TEST_VICTIM";

#[test]
fn a_killed_process_loses_nothing_it_acknowledged() {
    if let Some(dir) = std::env::var_os(VICTIM) {
        write_until_killed(PathBuf::from(dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let mut acknowledged = 0;
    for round in 1..=6 {
        let mut victim = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "storage::a_killed_process_loses_nothing_it_acknowledged",
                "--nocapture",
            ])
            .env(VICTIM, dir.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let lines = BufReader::new(victim.stdout.take().unwrap()).lines();
        let acks = lines.map_while(Result::ok).filter_map(|line| line.parse::<u64>().ok());
        acknowledged = acks.take_while(|next| *next < round * 100).last().unwrap_or(acknowledged);
        victim.kill().unwrap();
        victim.wait().unwrap();

        let storage = Storage::open(dir.path()).unwrap();
        let found = positions(&storage);
        assert!(acknowledged > 0 && found.len() as u64 >= acknowledged, "round {round}");
        assert_eq!(found, (0..found.len() as u64).collect::<Vec<_>>());
    }
}

/// Appends forever and prints the next position after each durable commit, while another thread
/// compacts repeatedly.
fn write_until_killed(dir: PathBuf) -> ! {
    let storage = Arc::new(Storage::open(&dir).unwrap());
    let compacted = Arc::clone(&storage);
    std::thread::spawn(move || while compacted.compact().is_ok() {});
    let mut out = std::io::stdout();
    loop {
        let next = storage.next_position();
        storage.append(&batch(next..next + 7)).unwrap();
        writeln!(out, "\n{}", storage.next_position()).unwrap();
        out.flush().unwrap();
    }
}

//! Simulates a power failure at every write or fsync of the record log and its WAL. All
//! acknowledged changes must survive, in order.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use quorate_runtime_tokio::disk::storage::{Storage, StorageError, WalDisk};
use redb::{ReadableTable, StorageBackend};

/// Sector size in bytes. A power failure keeps or loses each sector independently.
const SECTOR: usize = 512;

/// Maximum size of the WAL in these tests, in bytes.
const WAL_BYTES: u64 = 8 << 10;

/// Index of the record log's file. `WAL` is the index of the WAL file.
const LOG: usize = 0;
const WAL: usize = 1;

/// A simulated machine: its two files as programs see them, and the history of all operations on
/// them. Clones share it.
#[derive(Clone, Debug, Default)]
struct Machine(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    shown: [Option<Vec<u8>>; 2],
    done: Vec<DiskOp>,
    /// For each file, whether all operations on it fail.
    fails: [bool; 2],
    /// Whether the disk reports that it is full.
    full: bool,
}

#[derive(Clone, Debug)]
enum DiskOp {
    Write(usize, usize, Vec<u8>),
    Length(usize, usize),
    Sync(usize),
    Create,
    Remove,
    SyncNames,
}

/// One file of a simulated machine.
#[derive(Clone, Debug)]
struct SimulatedFile(Machine, usize);

impl Machine {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Creates a machine with these files and an empty history.
    fn with(files: [Option<Vec<u8>>; 2]) -> Machine {
        Machine(Arc::new(Mutex::new(State { shown: files, ..State::default() })))
    }

    fn open(&self) -> Result<Storage, StorageError> {
        self.state().shown[LOG].get_or_insert_default();
        Storage::with_wal(
            SimulatedFile(self.clone(), LOG),
            SimulatedFile(self.clone(), WAL),
            WAL_BYTES,
        )
    }

    fn perform(&self, did: DiskOp) -> io::Result<()> {
        let mut state = self.state();
        let file = match did {
            DiskOp::Write(file, ..) | DiskOp::Length(file, _) | DiskOp::Sync(file) => file,
            DiskOp::Create | DiskOp::Remove | DiskOp::SyncNames => WAL,
        };
        if state.fails[file] {
            return Err(io::Error::other("a bad sector"));
        }
        apply(&mut state.shown, &did);
        state.done.push(did);
        Ok(())
    }

    fn steps(&self) -> usize {
        self.state().done.len()
    }
}

/// Applies an operation to the visible contents of the files.
fn apply(files: &mut [Option<Vec<u8>>; 2], did: &DiskOp) {
    match did {
        DiskOp::Write(file, offset, bytes) => {
            let file = files[*file].as_mut().expect("the file should exist");
            assert!(*offset <= file.len(), "a hole in the file");
            file.resize(file.len().max(offset + bytes.len()), 0);
            file[*offset..offset + bytes.len()].copy_from_slice(bytes);
        }
        DiskOp::Length(file, length) => files[*file].get_or_insert_default().resize(*length, 0),
        DiskOp::Create => files[WAL] = Some(Vec::new()),
        DiskOp::Remove => files[WAL] = None,
        DiskOp::Sync(_) | DiskOp::SyncNames => {}
    }
}

impl StorageBackend for SimulatedFile {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.0.state().shown[self.1].as_ref().map_or(0, Vec::len) as u64)
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        let state = self.0.state();
        let rest = state.shown[self.1].as_ref().and_then(|file| file.get(offset as usize..));
        let found = rest.and_then(|rest| rest.get(..out.len()));
        out.copy_from_slice(found.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }
    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        Ok(self.0.perform(DiskOp::Length(self.1, len as usize))?)
    }
    fn sync_data(&self) -> Result<(), redb::BackendError> {
        Ok(self.0.perform(DiskOp::Sync(self.1))?)
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        Ok(self.0.perform(DiskOp::Write(self.1, offset as usize, data.to_vec()))?)
    }
}

impl WalDisk for SimulatedFile {
    fn create(&mut self) -> io::Result<()> {
        self.0.perform(DiskOp::Create)?;
        self.0.perform(DiskOp::SyncNames)
    }
    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.state().shown[self.1].clone())
    }
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.perform(DiskOp::Write(self.1, offset as usize, bytes.to_vec()))
    }
    fn sync(&mut self) -> io::Result<()> {
        self.0.perform(DiskOp::Sync(self.1))
    }
    fn remove(&mut self) -> io::Result<()> {
        self.0.perform(DiskOp::Remove)
    }
    fn has_room(&self, _: u64) -> bool {
        !self.0.state().full
    }
}

/// A pseudorandom number generator (SplitMix64).
struct SplitMix64(u64);

impl SplitMix64 {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
    fn one_in(&mut self, n: u64) -> bool {
        self.next().is_multiple_of(n)
    }
}

/// Replays a history of operations and tracks which of them are durable.
struct Replay<'a> {
    done: &'a [DiskOp],
    durable: [Option<Vec<u8>>; 2],
    /// Operations that may or may not have reached the disk.
    open: Vec<&'a DiskOp>,
}

impl Replay<'_> {
    /// Replays the next operation.
    fn step(&mut self) {
        let (did, rest) =
            self.done.split_first().expect("the history should have another operation");
        self.done = rest;
        let is_settled = |open: &&DiskOp| match (did, open) {
            (DiskOp::Sync(file), DiskOp::Write(of, ..) | DiskOp::Length(of, _)) => file == of,
            (DiskOp::SyncNames, DiskOp::Create | DiskOp::Remove) => true,
            _ => false,
        };
        self.open.push(did);
        let (flushed, open): (Vec<&DiskOp>, Vec<&DiskOp>) =
            self.open.iter().copied().partition(is_settled);
        self.open = open;
        flushed.into_iter().for_each(|did| apply_late(&mut self.durable, did));
    }

    /// Simulates a power failure. If `all`, every write that was not fsynced survives; otherwise
    /// each sector survives at random.
    fn cut(&self, all: bool, chance: &mut SplitMix64) -> Machine {
        let mut files = self.durable.clone();
        for did in &self.open {
            match did {
                DiskOp::Write(file, offset, bytes) if !all => {
                    let mut at = 0;
                    while at < bytes.len() {
                        let end = bytes.len().min(at + SECTOR - (offset + at) % SECTOR);
                        if chance.one_in(2) {
                            let part = DiskOp::Write(*file, offset + at, bytes[at..end].to_vec());
                            apply_late(&mut files, &part);
                        }
                        at = end;
                    }
                }
                DiskOp::Length(..) | DiskOp::Write(..) => apply_late(&mut files, did),
                _ if all || chance.one_in(2) => apply_late(&mut files, did),
                _ => {}
            }
        }
        Machine::with(files)
    }
}

/// Like `apply`, but tolerates the loss of earlier operations.
fn apply_late(files: &mut [Option<Vec<u8>>; 2], did: &DiskOp) {
    if let DiskOp::Write(file, offset, bytes) = did {
        let file = files[*file].get_or_insert_default();
        file.resize(file.len().max(offset + bytes.len()), 0);
    }
    apply(files, did);
}

/// All records of a log, and its next position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Contents {
    records: BTreeMap<u64, Bytes>,
    next: u64,
}

/// Reads all records of a log.
fn contents(storage: &Storage) -> Contents {
    let records = storage.records().unwrap().map(Result::unwrap);
    let records = records.map(|(at, bytes)| (at, bytes.unwrap())).collect();
    Contents { records, next: storage.next_position() }
}

fn record(text: impl std::fmt::Display, bytes: usize) -> Bytes {
    format!("{text} {}", "x".repeat(bytes)).into()
}

/// Makes the `n`th change of a varied workload, and applies it to the model `expected` too.
fn change(storage: &Storage, n: u64, expected: &mut Contents) {
    let next = storage.next_position();
    // Some changes fill the WAL, and one is too large for it.
    let bytes = if n == 44 {
        9_000
    } else if n % 6 == 5 {
        1_500
    } else {
        20
    };
    let (mut batch, mut replaced, mut forgotten) = (vec![], vec![], vec![]);
    match n % 12 {
        3 => forgotten = vec![next - 1, next.saturating_sub(9)],
        9 => return storage.set_meta("some", b"thing").unwrap(),
        11 if n > 40 => {
            storage.cut(next - 1).unwrap();
            expected.records.remove(&(next - 1));
            expected.next = next - 1;
            return;
        }
        kind => {
            batch = vec![(next, record(n, bytes)), (next + 2, record(n, 700))];
            if kind == 7 {
                (replaced, forgotten) =
                    (vec![(next - 1, record("instead", 9))], vec![next - 3, next]);
            }
        }
    }
    storage.change(&batch, &replaced, &forgotten).unwrap();
    expected.next = batch.last().map_or(next, |(at, _)| at + 1);
    expected.records.extend(batch.into_iter().chain(replaced));
    forgotten.iter().for_each(|at| drop(expected.records.remove(at)));
}

/// Checks a read of every position against the model.
fn check_reads(storage: &Storage, expected: &Contents) {
    let all: Vec<u64> = (0..expected.next + 3).collect();
    let found = storage.read(&all).unwrap().into_iter().zip(all);
    let found = found.filter_map(|(record, at)| Some((at, record?.unwrap())));
    assert_eq!(found.collect::<BTreeMap<_, _>>(), expected.records);
    assert_eq!(storage.next_position(), expected.next);
}

/// Runs the workload on a new log. Returns the disk operations and, for each acknowledged change,
/// the operation count and the log's contents.
fn run_workload(changes: u64) -> (Vec<DiskOp>, Vec<(usize, Contents)>) {
    let machine = Machine::default();
    let storage = machine.open().unwrap();
    let mut history = vec![(machine.steps(), Contents::default())];
    for n in 0..changes {
        let mut expected = history[history.len() - 1].1.clone();
        change(&storage, n, &mut expected);
        history.push((machine.steps(), expected.clone()));
        // Simulate background WAL checkpoints. Most are partial, so that the ring wraps around.
        if n % 5 == 4 {
            storage.settle(if n % 7 == 0 { usize::MAX } else { 3 }).unwrap();
        }
        check_reads(&storage, &expected);
    }
    drop(storage);
    history.push((machine.steps(), history[history.len() - 1].1.clone()));
    let done = machine.state().done.clone();
    (done, history)
}

/// Checks the log after a power failure at operation `steps`. It must have the acknowledged
/// contents, or one more change.
fn check(machine: &Machine, history: &[(usize, Contents)], steps: usize) -> Contents {
    let acknowledged = history.partition_point(|(at, _)| *at <= steps);
    let storage = machine.open().unwrap_or_else(|error| panic!("cut at {steps}: {error}"));
    let found = contents(&storage);
    let may_be = &history[acknowledged.saturating_sub(1)..history.len().min(acknowledged + 1)];
    assert!(may_be.iter().any(|(_, contents)| *contents == found), "cut at {steps}");
    found
}

#[test]
fn acknowledged_changes_survive_any_power_failure() {
    let (done, history) = run_workload(48);
    let ahead = |did: &&DiskOp| matches!(did, DiskOp::Sync(WAL));
    assert!(done.iter().filter(ahead).count() > 20, "most changes should wait only for the WAL");
    let starts = done.iter().filter_map(|did| match did {
        DiskOp::Write(WAL, offset, _) => Some(*offset),
        _ => None,
    });
    let starts: Vec<usize> = starts.collect();
    let goes_back = starts.windows(2).filter(|pair| pair[1] < pair[0]).count();
    assert!(goes_back >= 2, "the WAL should wrap around");
    let mut past = Replay { done: &done, durable: Default::default(), open: Vec::new() };
    let mut chance = SplitMix64(1);
    // Skip the operations that create the log.
    let made = history[0].0;
    (0..made).for_each(|_| past.step());
    for steps in made + 1..=done.len() {
        past.step();
        // The log's many page writes are all alike, so test only a sample.
        let is_page = matches!(done[steps - 1], DiskOp::Write(LOG, ..));
        if is_page && !chance.one_in(6) {
            continue;
        }
        for all in [true, false] {
            let machine = past.cut(all, &mut chance);
            let durable = machine.state().shown.clone();
            let found = check(&machine, &history, steps);
            if !chance.one_in(40) {
                continue;
            }
            // Cut the power again while the log is being opened or closed.
            let done = machine.state().done.clone();
            let mut past = Replay { done: &done, durable, open: Vec::new() };
            for _ in &done {
                past.step();
                if !chance.one_in(4) {
                    continue;
                }
                let again = past.cut(chance.one_in(3), &mut chance).open().unwrap();
                assert_eq!(contents(&again), found, "cut at {steps}, and then again");
            }
        }
    }
}

/// Returns the machine's state and the expected contents after the process is killed following
/// `changes` changes.
fn killed(changes: u64) -> (Machine, Contents) {
    let machine = Machine::default();
    let storage = machine.open().unwrap();
    let mut expected = Contents::default();
    (0..changes).for_each(|n| change(&storage, n, &mut expected));
    let files = machine.state().shown.clone();
    (Machine::with(files), expected)
}

/// Returns the log's stored format version. Versions without WAL support read only format 1.
fn format(machine: &Machine) -> u64 {
    let files = machine.state().shown.clone();
    let copy = SimulatedFile(Machine::with(files), LOG);
    let database = redb::Database::builder().create_with_backend(copy).unwrap();
    let meta = redb::TableDefinition::<&str, &[u8]>::new("meta");
    let read = redb::ReadableDatabase::begin_read(&database).unwrap();
    let meta = read.open_table(meta).unwrap();
    let format = meta.get("quorate.format").unwrap().unwrap();
    u64::from_le_bytes(format.value().try_into().unwrap())
}

#[test]
fn versions_without_write_ahead_files_read_a_log_that_was_closed_and_no_other() {
    let (machine, expected) = killed(30);
    assert_eq!(format(&machine), 2);
    assert_eq!(contents(&machine.open().unwrap()), expected);
    assert_eq!(format(&machine), 1);
    assert!(machine.state().shown[WAL].is_none(), "a clean close should remove the WAL");
    let (machine, _) = killed(9);
    assert_eq!(format(&machine), 1);
    assert!(machine.state().shown[WAL].is_none(), "a few writes should not create a WAL");
}

#[test]
fn on_a_full_disk_the_latest_changes_stay_in_the_wal() {
    let (mut machine, mut expected) = killed(33);
    for n in 0..4 {
        machine.state().full = true;
        let storage = machine.open().unwrap();
        assert_eq!(contents(&storage), expected);
        check_reads(&storage, &expected);
        change(&storage, n, &mut expected);
        assert_eq!(contents(&storage), expected);
        // One round closes the log cleanly, and the others kill the process.
        let killed = machine.state().shown.clone();
        drop(storage);
        if n != 2 {
            machine = Machine::with(killed);
        }
        assert_eq!(format(&machine), 2);
    }
    machine.state().full = false;
    assert_eq!(contents(&machine.open().unwrap()), expected);
    assert_eq!(format(&machine), 1);
    assert!(machine.state().shown[WAL].is_none());
}

#[test]
fn a_missing_or_corrupt_wal_is_detected() {
    let (machine, expected) = killed(33);
    let (_, before) = killed(32);
    let files = machine.state().shown.clone();
    machine.state().shown[WAL] = None;
    assert!(matches!(machine.open(), Err(StorageError::Damaged(_))));
    let wal = files[WAL].clone().unwrap();
    let end = wal.iter().rposition(|byte| *byte != 0).unwrap();
    let (mut torn, mut refused) = (0, 0);
    for at in (0..end).step_by(19) {
        let mut wal = wal.clone();
        wal[at] ^= 1;
        match Machine::with([files[LOG].clone(), Some(wal)]).open() {
            Ok(storage) if contents(&storage) == before => torn += 1,
            Ok(storage) => assert_eq!(
                contents(&storage),
                expected,
                "corrupt padding between groups should be harmless"
            ),
            Err(StorageError::Damaged(_)) => refused += 1,
            Err(other) => panic!("{other}"),
        }
    }
    assert!(torn > 20 && refused > 40, "{torn} {refused}: only the last group may be torn");
}

#[test]
fn a_failing_wal_is_bypassed_and_a_failing_log_rejects_writes() {
    let (machine, mut expected) = (Machine::default(), Contents::default());
    let storage = machine.open().unwrap();
    (0..30).for_each(|n| change(&storage, n, &mut expected));
    machine.state().fails[WAL] = true;
    (30..35).for_each(|n| change(&storage, n, &mut expected));
    check_reads(&storage, &expected);
    let files = machine.state().shown.clone();
    assert_eq!(contents(&Machine::with(files).open().unwrap()), expected);
    machine.state().fails[LOG] = true;
    let next = storage.next_position();
    assert!(storage.append(&[(next, record(0, 9))]).is_err());
    machine.state().fails = [false; 2];
    assert!(
        storage.append(&[(next, record(0, 9))]).is_err(),
        "a failed log should reject further appends"
    );
    drop(storage);
    let storage = machine.open().unwrap();
    assert!(contents(&storage).records.len() >= expected.records.len());
}

#[test]
fn a_failed_wal_checkpoint_loses_nothing() {
    let (machine, mut expected) = (Machine::default(), Contents::default());
    let storage = machine.open().unwrap();
    (0..20).for_each(|n| change(&storage, n, &mut expected));
    machine.state().fails[LOG] = true;
    change(&storage, 20, &mut expected);
    storage.settle(usize::MAX).unwrap_err();
    let next = storage.next_position();
    assert!(
        storage.append(&[(next, record(0, 9))]).is_err(),
        "the next write should report the failure"
    );
    machine.state().fails[LOG] = false;
    drop(storage);
    assert_eq!(contents(&machine.open().unwrap()), expected);
}

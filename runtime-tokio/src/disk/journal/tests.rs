//! Tests the journal on a simulated disk that loses writes, tears them and returns errors.

use std::sync::{Arc, Mutex};

use quorate_machine::sorted::{SortedMap, SortedSet};

use super::segment::RECORD_HEADER_BYTES;
use super::*;

/// Sector size in bytes. A crash keeps or loses each sector independently.
const SECTOR: usize = 512;

/// A small segment size, so that tests create many segments.
const SEGMENT: usize = 16 << 10;

/// An in-memory disk with fault injection. Clones share the same disk.
#[derive(Clone, Debug, Default)]
struct Memory(Arc<Mutex<DiskState>>);

#[derive(Debug, Default)]
struct DiskState {
    files: SortedMap<u64, FakeFile>,
    /// Former contents of the files whose removal is not durable yet.
    removed: SortedMap<u64, FakeFile>,
    syncs: u64,
    /// After this number of writes, the next one is partial and fails with this error.
    fail_write: Option<(u64, io::ErrorKind)>,
    fail_sync: bool,
}

#[derive(Clone, Debug, Default)]
struct FakeFile {
    durable: Vec<u8>,
    bytes: Vec<u8>,
    named: bool,
    /// Sectors written since the last fsync.
    dirty: SortedSet<usize>,
}

impl Disk for Memory {
    fn list(&self) -> io::Result<Vec<u64>> {
        Ok(self.0.lock().unwrap().files.keys().copied().collect())
    }
    fn create(&mut self, file: u64) -> io::Result<()> {
        let old = self.0.lock().unwrap().files.insert(file, FakeFile::default());
        assert!(old.is_none(), "file {file} already exists");
        Ok(())
    }
    fn read(&self, file: u64) -> io::Result<Vec<u8>> {
        Ok(self.0.lock().unwrap().files[&file].bytes.clone())
    }
    fn write(&mut self, file: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        let failure = match &mut state.fail_write {
            Some((0, kind)) => Some(*kind),
            Some((left, _)) => {
                *left -= 1;
                None
            }
            None => None,
        };
        let bytes = if failure.is_some() { &bytes[..bytes.len() / 2] } else { bytes };
        let file = state.files.get_mut(&file).expect("the file should exist");
        let start = offset as usize;
        assert!(start <= file.bytes.len(), "a hole in the file");
        let end = file.bytes.len().max(start + bytes.len());
        file.bytes.resize(end, 0);
        file.bytes[start..start + bytes.len()].copy_from_slice(bytes);
        file.dirty.extend(start / SECTOR..(start + bytes.len()).div_ceil(SECTOR));
        failure.map_or(Ok(()), |kind| Err(kind.into()))
    }
    fn sync(&mut self, file: u64) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        state.syncs += 1;
        let fails = state.fail_sync;
        let file = state.files.get_mut(&file).expect("the file should exist");
        if fails {
            // As on Linux, the pages are marked clean although their contents were not written.
            file.dirty.clear();
            return Err(io::Error::other("a bad sector"));
        }
        file.durable = file.bytes.clone();
        file.dirty.clear();
        Ok(())
    }
    fn sync_names(&mut self) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        state.files.values_mut().for_each(|file| file.named = true);
        state.removed.clear();
        Ok(())
    }
    fn remove(&mut self, file: u64) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        let removed = state.files.remove(&file).expect("the file should exist");
        state.removed.insert(file, removed);
        Ok(())
    }
    fn name(&self, file: u64) -> String {
        format!("segment {file}")
    }
}

impl Memory {
    fn open(&self) -> Result<Journal, StorageError> {
        Journal::with_segments(self.clone(), SEGMENT as u64)
    }

    /// Stops injecting faults. Data that was already lost is not restored.
    fn repair(&self) {
        let mut state = self.0.lock().unwrap();
        (state.fail_sync, state.fail_write) = (false, None);
    }

    /// Simulates a power failure. Each sector that was not fsynced is kept or lost at random.
    fn crash(&self, chance: &mut SplitMix64) {
        self.repair();
        let mut state = self.0.lock().unwrap();
        let back = std::mem::take(&mut state.removed);
        state.files.extend(back.into_iter().filter(|_| chance.one_in(2)));
        state.files.retain(|_, file| file.named || chance.one_in(2));
        for file in state.files.values_mut() {
            let mut left = file.durable.clone();
            let grown = if chance.one_in(2) { file.bytes.len() } else { left.len() };
            left.resize(grown.max(left.len()), 0);
            for sector in file.dirty.iter().filter(|_| chance.one_in(2)) {
                let range = sector * SECTOR..((sector + 1) * SECTOR).min(left.len());
                if range.start < range.end && range.end <= file.bytes.len() {
                    left[range.clone()].copy_from_slice(&file.bytes[range]);
                }
            }
            *file =
                FakeFile { durable: left.clone(), bytes: left, named: true, ..FakeFile::default() };
        }
    }

    fn flip(&self, file: u64, offset: usize) {
        self.0.lock().unwrap().files.get_mut(&file).unwrap().bytes[offset] ^= 0x10;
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
    fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }
    fn lengths(&mut self) -> Vec<usize> {
        let large = if self.one_in(4) { SEGMENT as u64 } else { 1_000 };
        (0..=self.below(6)).map(|_| self.below(large / 4) as usize + 1).collect()
    }
    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }
}

fn record(position: u64, bytes: usize) -> Bytes {
    format!("{position}:{}", "x".repeat(bytes)).into()
}

/// Appends one group of records with the given lengths.
fn append(journal: &mut Journal, lengths: &[usize]) -> Result<(), StorageError> {
    let positions = journal.next_position()..;
    let group: Vec<_> =
        positions.zip(lengths).map(|(at, bytes)| (at, record(at, *bytes))).collect();
    journal.append(&group)
}

/// Returns the positions of all records, and checks that each has the expected contents.
fn positions(journal: &Journal) -> Vec<u64> {
    let records = journal.records().map(|found| {
        let (position, bytes) = found.unwrap();
        assert!(bytes.starts_with(format!("{position}:x").as_bytes()), "record {position}");
        position
    });
    records.collect()
}

#[test]
fn records_come_back_in_order() {
    let disk = Memory::default();
    let mut journal = disk.open().unwrap();
    assert_eq!(
        (journal.next_position(), journal.segments()),
        (0, 0),
        "an empty journal should have no segment"
    );
    for group in [&[1, 2, 3][..], &[300_000], &[7; 20]] {
        append(&mut journal, group).unwrap();
    }
    journal.append(&[]).unwrap();
    assert_eq!(disk.0.lock().unwrap().syncs, 3, "each group should need one fsync");
    let journal = disk.open().unwrap();
    assert_eq!(positions(&journal), (0..24).collect::<Vec<_>>());
    assert_eq!((journal.next_position(), journal.cut()), (24, None));
}

#[test]
fn segments_rotate_and_are_trimmed() {
    let disk = Memory::default();
    let mut journal = disk.open().unwrap();
    for _ in 0..10 {
        append(&mut journal, &[SEGMENT / 4; 2]).unwrap();
    }
    // Two groups fill a segment.
    assert_eq!(disk.list().unwrap(), [0, 4, 8, 12, 16]);
    journal.trim(11).unwrap();
    assert_eq!(disk.list().unwrap(), [8, 12, 16], "record 11 is in the segment that begins with 8");
    let mut journal = disk.open().unwrap();
    assert_eq!(positions(&journal), (8..20).collect::<Vec<_>>());
    journal.trim(u64::MAX).unwrap();
    append(&mut journal, &[1]).unwrap();
    journal.trim(journal.next_position()).unwrap();
    let journal = disk.open().unwrap();
    assert_eq!(
        (journal.segments(), journal.next_position()),
        (1, 21),
        "the last segment should be retained"
    );
}

#[test]
fn acknowledged_records_survive_any_crash() {
    let (mut cuts, mut kept_some, mut whole, mut relied) = (0, 0, 0, 0);
    for seed in 0..400 {
        let mut chance = SplitMix64(seed);
        let disk = Memory::default();
        let (mut acknowledged, mut first) = (0, 0);
        for _ in 0..8 {
            let mut journal = disk.open().unwrap();
            cuts += u64::from(journal.cut().is_some());
            let found = positions(&journal);
            let next = journal.next_position();
            assert!(next >= acknowledged, "seed {seed}: {next} of {acknowledged}");
            kept_some += u64::from(next > acknowledged && journal.cut().is_some());
            whole += u64::from(next > acknowledged && journal.cut().is_none());
            let start = found.first().copied().unwrap_or(next);
            assert!(start <= first, "seed {seed}: begins at {start}, not at {first}");
            assert!(found.iter().copied().eq(start..next), "seed {seed}: {found:?}");
            for _ in 0..chance.below(5) {
                append(&mut journal, &chance.lengths()).unwrap();
            }
            acknowledged = journal.next_position();
            if chance.one_in(3) {
                first = chance.below(acknowledged + 1);
                journal.trim(first).unwrap();
                first = disk.list().unwrap().first().copied().unwrap_or(0);
            }
            // Append one more group, which is never acknowledged.
            match chance.below(3) {
                0 => disk.0.lock().unwrap().fail_write = Some((0, io::ErrorKind::StorageFull)),
                1 => disk.0.lock().unwrap().fail_sync = true,
                _ => {}
            }
            let _ = append(&mut journal, &chance.lengths());
            if chance.one_in(3) {
                // A new process opens the journal before the power fails, and relies on its
                // contents.
                disk.repair();
                acknowledged = disk.open().unwrap().next_position();
                relied += u64::from(acknowledged > journal.next_position());
            }
            disk.crash(&mut chance);
        }
    }
    let least = cuts.min(kept_some).min(whole).min(relied);
    assert!(least > 100, "{cuts} {kept_some} {whole} {relied}: some crash outcomes are too rare");
}

/// Writes a journal of several groups. Returns each record's position, offset and length.
fn groups(disk: &Memory) -> Vec<(u64, usize, usize)> {
    let mut journal = disk.open().unwrap();
    let mut locations = Vec::new();
    for lengths in [&[10, 700, 3][..], &[100, 20], &[50, 60, 1_000]] {
        let mut offset = if locations.is_empty() { HEADER_BYTES } else { journal.offset as usize };
        for (position, bytes) in (journal.next_position()..).zip(lengths) {
            let length = RECORD_HEADER_BYTES + record(position, *bytes).len();
            locations.push((position, offset, length));
            offset += length.next_multiple_of(8);
        }
        append(&mut journal, lengths).unwrap();
    }
    locations
}

#[test]
fn corruption_of_durable_records_is_reported_without_truncation() {
    let disk = Memory::default();
    let locations = groups(&disk);
    let last_group = locations.len() - 3;
    for &(position, offset, length) in &locations[..last_group] {
        for at in (offset..offset + length).step_by(5) {
            disk.flip(0, at);
            let before = disk.read(0).unwrap();
            let refused = disk.open().unwrap_err();
            let StorageError::Journal { file, offset: reported, position: of } = refused else {
                panic!("{refused}")
            };
            assert_eq!((file.as_str(), reported, of), ("segment 0", offset as u64, position));
            assert_eq!(disk.read(0).unwrap(), before, "a corrupt segment must not be modified");
            disk.flip(0, at);
        }
    }
    for at in 0..20 {
        disk.flip(0, at);
        assert!(matches!(disk.open(), Err(StorageError::Journal { offset: 0, .. })));
        disk.flip(0, at);
    }
    assert_eq!(positions(&disk.open().unwrap()).len(), locations.len());
}

#[test]
fn damage_to_the_last_group_is_a_torn_tail() {
    let locations = groups(&Memory::default());
    for &(position, offset, length) in &locations[locations.len() - 3..] {
        for at in (offset..offset + length).step_by(97) {
            let disk = Memory::default();
            groups(&disk);
            disk.flip(0, at);
            let mut journal = disk.open().unwrap();
            let cut = journal.cut().unwrap();
            assert_eq!((cut.position, cut.offset), (position, offset as u64));
            assert_eq!(journal.next_position(), position);
            // Append a record of the same length as the lost one, so that any leftover record would
            // directly follow it.
            let lost = length - RECORD_HEADER_BYTES - 2;
            append(&mut journal, &[lost]).unwrap();
            let journal = disk.open().unwrap();
            assert_eq!((journal.next_position(), journal.cut()), (position + 1, None));
        }
    }
}

#[test]
fn a_missing_segment_is_detected() {
    let disk = Memory::default();
    let mut journal = disk.open().unwrap();
    for _ in 0..3 {
        append(&mut journal, &[SEGMENT]).unwrap();
    }
    disk.0.lock().unwrap().files.remove(&1);
    let refused = disk.open().unwrap_err();
    assert!(
        matches!(&refused, StorageError::Journal { file, position: 1, .. } if file == "segment 2"),
        "{refused}"
    );
}

#[test]
fn a_full_disk_has_its_own_error_and_failures_are_permanent() {
    let disk = Memory::default();
    let mut journal = disk.open().unwrap();
    append(&mut journal, &[5]).unwrap();
    disk.0.lock().unwrap().fail_write = Some((0, io::ErrorKind::StorageFull));
    let full = append(&mut journal, &[5]).unwrap_err();
    assert!(matches!(full, StorageError::DiskFull(_)), "{full}");
    disk.0.lock().unwrap().fail_write = None;
    assert!(
        matches!(append(&mut journal, &[5]), Err(StorageError::Io(_))),
        "a failed journal should reject further appends"
    );

    let mut journal = disk.open().unwrap();
    assert_eq!(positions(&journal), [0]);
    disk.0.lock().unwrap().fail_sync = true;
    assert!(matches!(append(&mut journal, &[5]), Err(StorageError::Io(_))));
    disk.0.lock().unwrap().fail_sync = false;
    let syncs = disk.0.lock().unwrap().syncs;
    assert!(append(&mut journal, &[5]).is_err() && journal.trim(0).is_err());
    assert_eq!(disk.0.lock().unwrap().syncs, syncs, "a failed fsync must never be retried");
}

#[test]
fn a_directory_holds_a_journal() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal");
    let mut journal = Journal::open(&path).unwrap();
    assert!(!path.exists(), "the directory should not exist before the first append");
    for _ in 0..3 {
        append(&mut journal, &[SEGMENT_BYTES as usize, 5]).unwrap();
    }
    drop(journal);
    let mut journal = Journal::open(&path).unwrap();
    assert_eq!(positions(&journal), (0..6).collect::<Vec<_>>());
    journal.trim(4).unwrap();
    append(&mut journal, &[1, 2]).unwrap();
    drop(journal);
    assert_eq!(positions(&Journal::open(&path).unwrap()), (4..8).collect::<Vec<_>>());
}

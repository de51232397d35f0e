//! The log of the records since the last checkpoint.
//!
//! Each checkpoint begins a *generation*, and two files take turns holding them. A file is overwritten
//! in place, so that an fsync changes no metadata. An entry's checksum continues that of the entry before
//! it, which keeps the remains of earlier generations from being taken for entries.
//!
//! A file's first sector has its *seal*: how far the log was durable after the last fsync. A log that
//! ends before its seal was not torn by a power failure. It has lost records that were acknowledged.

use alloc::vec;
use alloc::vec::Vec;

use quorate_replication::Record;
use serde::{Deserialize, Serialize};

use crate::disk::{Disk, Error, File, frame, unframe};

/// Offset of the first entry, in bytes.
const START: u64 = 4_096;
/// Size of each of the two copies of a seal, in bytes.
const SEAL_BYTES: usize = 64;
/// Size of an entry's length and checksum, in bytes.
const HEADER_BYTES: usize = 8;
/// A longer file is damaged, and only this much of it is read.
const MAX_LOG_BYTES: u64 = 256 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) record: Record,
    /// Whether the record makes the image's replaced contents the replica's own. With
    /// [`Record::Lost`], those are empty: recovery discards the image.
    pub(crate) adopts_image: bool,
}

impl Entry {
    pub(crate) fn discards_image(&self) -> bool {
        self.adopts_image && self.record == Record::Lost
    }
}

/// A place in the log: the generation, and the offset in its file.
type Place = (u64, u64);

fn file_of(generation: u64) -> File {
    File::Log((generation % 2) as u8)
}

/// The fsyncs that make the log durable up to some place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogSync {
    oldest: u64,
    end: Place,
    entries: u64,
}

impl LogSync {
    /// Performs them. The replica may handle other inputs meanwhile.
    pub fn run(&self, disk: &mut dyn Disk) -> Result<(), Error> {
        bug!(previous_log_is_not_synced => return disk.sync(file_of(self.end.0)));
        (self.oldest..=self.end.0).try_for_each(|generation| disk.sync(file_of(generation)))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Log {
    end: Place,
    /// The checksum of the last entry.
    chain: u32,
    /// The place after the last entry, which may be in the previous generation.
    last: Place,
    /// Invariant: `durable <= last <= end`.
    durable: Place,
    /// The number of entries since the log was opened.
    pub(crate) appended: u64,
    /// The number of those that are durable. Invariant: `synced <= appended`.
    pub(crate) synced: u64,
}

impl Log {
    /// Starts a generation in a log whose earlier ones are no longer needed.
    pub(crate) fn create(disk: &mut dyn Disk, generation: u64) -> Result<Log, Error> {
        let end = (generation, START);
        for file in [File::Log(0), File::Log(1)] {
            write_seal(disk, file, (0, 0))?;
            disk.sync(file)?;
        }
        Ok(Log { end, chain: 0, last: end, durable: end, appended: 0, synced: 0 })
    }

    pub(crate) fn check_invariants(&self) {
        invariant!(self.durable <= self.last && self.last <= self.end, "the places are in order");
        invariant!(self.synced <= self.appended, "only an appended entry can be durable");
    }

    /// Returns the size of the current generation, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        (self.end.1 - START) as usize
    }

    pub(crate) fn append(&mut self, disk: &mut dyn Disk, entry: &Entry) -> Result<(), Error> {
        let (generation, offset) = self.end;
        let size = postcard::serialized_size(entry).expect("an entry can be encoded");
        let mut bytes = Vec::with_capacity(HEADER_BYTES + size);
        bytes.resize(HEADER_BYTES, 0);
        postcard::to_extend(entry, &mut bytes).expect("serializing to a Vec cannot fail");
        let (header, body) = bytes.split_at_mut(HEADER_BYTES);
        self.chain = link(self.chain, generation, body);
        header[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
        header[4..].copy_from_slice(&self.chain.to_le_bytes());

        disk.write(file_of(generation), offset, &bytes)?;
        self.end.1 += bytes.len() as u64;
        self.last = self.end;
        self.appended += 1;
        Ok(())
    }

    /// Starts the next generation, and returns it with the checksum that its first entry continues.
    /// The one before the current must be checkpointed, because its file is reused.
    pub(crate) fn switch(&mut self) -> (u64, u32) {
        self.end = (self.end.0 + 1, START);
        (self.end.0, self.chain)
    }

    pub(crate) fn begin_sync(&self) -> LogSync {
        // A checkpoint has made all earlier generations durable.
        let oldest = self.durable.0.max(self.end.0 - 1).min(self.last.0);
        LogSync { oldest, end: self.last, entries: self.appended }
    }

    pub(crate) fn on_synced(&mut self, disk: &mut dyn Disk, sync: LogSync) -> Result<(), Error> {
        if sync.entries <= self.synced {
            return Ok(());
        }

        self.synced = sync.entries;
        self.durable = sync.end;

        // The file of an older generation has been reused.
        if sync.end.0 + 1 < self.end.0 {
            return Ok(());
        }
        write_seal(disk, file_of(sync.end.0), sync.end)
    }
}

/// Makes the generation before `generation` durable.
pub(crate) fn sync_before(disk: &mut dyn Disk, generation: u64) -> Result<(), Error> {
    bug!(image_is_written_before_the_log => return Ok(()));
    disk.sync(file_of(generation - 1))
}

fn link(chain: u32, generation: u64, body: &[u8]) -> u32 {
    bug!(stale_entries_are_replayed => return crc32fast::hash(body));
    let mut hasher = crc32fast::Hasher::new_with_initial(chain);
    hasher.update(&generation.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

fn write_seal(disk: &mut dyn Disk, file: File, durable: Place) -> Result<(), Error> {
    let mut seal = frame(&durable);
    seal.resize(SEAL_BYTES, 0);
    disk.write(file, 0, &seal.repeat(2))
}

fn read_seal(bytes: &[u8]) -> Option<Place> {
    let mut copies = bytes.chunks(SEAL_BYTES).take(2);
    copies.find_map(|copy| postcard::from_bytes(unframe(copy)?).ok())
}

/// What a log has.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) entries: Vec<Entry>,
    /// The file that has lost entries which were durable, if any.
    pub(crate) damaged: Option<File>,
    /// A generation that neither file has had.
    pub(crate) next_generation: u64,
}

/// After a crash of the process, the entries may only be in the page cache.
fn sync_for_replay(disk: &mut dyn Disk, file: File) -> Result<(), Error> {
    bug!(replayed_log_is_not_synced => return Ok(()));
    disk.sync(file)
}

/// Reads `first` and the following generation. Its first entry continues the checksum `chain`.
pub(crate) fn replay(disk: &mut dyn Disk, first: u64, mut chain: u32) -> Result<Replay, Error> {
    let mut replay = Replay { entries: Vec::new(), damaged: None, next_generation: first + 2 };
    let mut end = (first, START);
    let mut seals = Vec::new();

    for generation in [first, first + 1] {
        let file = file_of(generation);
        sync_for_replay(disk, file)?;
        let mut bytes = vec![0; disk.size(file)?.min(MAX_LOG_BYTES) as usize];
        disk.read(file, 0, &mut bytes)?;
        seals.push((file, read_seal(&bytes)));

        let mut rest = bytes.get(START as usize..).unwrap_or_default();
        while let Some((entry, sum, later)) = next_entry(rest, chain, generation) {
            replay.entries.push(entry);
            chain = sum;
            rest = later;
            end = (generation, (bytes.len() - rest.len()) as u64);
        }
    }

    // A seal beyond the last intact entry shows that durable entries are missing.
    for (file, seal) in seals {
        let is_damaged = seal.is_none_or(|seal| seal > end);
        bug!(damaged_log_passes_for_torn => let is_damaged = false);
        if is_damaged {
            replay.damaged = Some(file);
        }
        replay.next_generation = replay.next_generation.max(seal.map_or(0, |seal| seal.0 + 2));
    }
    Ok(replay)
}

/// Returns the entry at the start of `bytes`, its checksum, and what follows it.
fn next_entry(bytes: &[u8], chain: u32, generation: u64) -> Option<(Entry, u32, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (stated, rest) = rest.split_first_chunk()?;
    let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let sum = link(chain, generation, body);
    let is_intact = sum == u32::from_le_bytes(*stated);
    Some((is_intact.then(|| postcard::from_bytes(body).ok())??, sum, rest))
}

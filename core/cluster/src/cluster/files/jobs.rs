//! The file access that a host performs for the machine.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Done, FileJob, FileJobDone, FileName, Job, SnapshotFile};
use crate::cluster::applying::apply;
use crate::cluster::{Command, State};
use crate::log::{Page, Payload};
use crate::registry::blocks::{self, BlockWriter, HEADER_BYTES};
use crate::registry::{Level, RecordLoader, Registry, SnapshotError};

/// The place where a host keeps snapshot files. A method returns `None` if it has failed, and the
/// host reports why.
pub trait SnapshotDisk {
    /// Lists the files.
    fn list(&mut self) -> Vec<FileName>;
    /// Writes `bytes` at `offset`, which may be beyond the end. Creates the file if necessary.
    fn write(&mut self, name: FileName, offset: u64, bytes: &[u8]) -> Option<()>;
    /// Makes a file and its name durable.
    fn sync(&mut self, name: FileName) -> Option<()>;
    /// Reads exactly `length` bytes.
    fn read(&mut self, name: FileName, offset: u64, length: usize) -> Option<Vec<u8>>;
    /// Deletes a file, if it exists.
    fn remove(&mut self, name: FileName);
    /// Runs [`read_blocks`]. A host may read ahead on another thread while `load` runs.
    fn scan(&mut self, name: FileName, bytes: u64, load: BlockSink<'_>) -> Option<()> {
        read_blocks(self, name, bytes, load)
    }
}

/// Takes a block, and returns `None` to stop the reader.
pub type BlockSink<'a> = &'a mut dyn FnMut(Vec<u8>) -> Option<()>;

/// A record of an increment.
#[derive(Serialize, Deserialize)]
pub(super) enum Increment {
    Entry(u64, Payload),
    /// A recovery from quorum loss, which continues at this revision.
    Recovery(u64),
}

impl FileJob {
    /// Does the work, and returns the command that reports it to the machine.
    pub fn run(self, disk: &mut dyn SnapshotDisk) -> Command {
        let done = match self.0 {
            Job::WriteBase { name, state } => write(disk, name, |out| state.0.write_records(out)),
            Job::WriteIncrement { name, after, entries } => {
                write(disk, name, |out| write_entries(out, after, &entries))
            }
            Job::Read { peer, name, offset, length } => {
                let data = disk.read(name, offset, length as usize).map(Bytes::from);
                Done::Read { peer, name, offset, data }
            }
            Job::Store { name, offset, data } => {
                Done::Stored { name, offset, is_ok: disk.write(name, offset, &data).is_some() }
            }
            Job::Load { state, files } => {
                let synced = files.iter().try_for_each(|file| {
                    bug!(downloaded_files_not_synced => return Some(()));
                    disk.sync(file.name)
                });
                let state =
                    synced.and_then(|()| load(disk, state.map(|it| it.0), &files)).map(State);
                Done::Loaded {
                    last: files.last().map(|file| file.name),
                    state: state.map(Box::new),
                }
            }
            Job::Delete(names) => {
                names.into_iter().for_each(|name| disk.remove(name));
                Done::Deleted
            }
            Job::Verify { name, bytes } => {
                let is_intact = verify_blocks(disk, name, 0..bytes, bytes).is_some();
                Done::Verified { name, is_intact }
            }
        };
        Command::FileJobDone(Box::new(FileJobDone(done)))
    }

    /// Returns whether the job is a compaction. It may have a low priority, because writes wait for
    /// it only once the log is full.
    #[must_use]
    pub fn is_compaction(&self) -> bool {
        matches!(self.0, Job::WriteBase { .. } | Job::WriteIncrement { .. })
    }

    /// Returns whether the journal's records must be durable first.
    pub(in crate::cluster) fn waits_for_journal(&self) -> bool {
        bug!(snapshot_files_deleted_early => return false);
        matches!(self.0, Job::Delete(_))
    }
}

fn write(
    disk: &mut dyn SnapshotDisk,
    name: FileName,
    records: impl FnOnce(&mut BlockWriter<'_>) -> Option<()>,
) -> Done {
    let mut length = 0;
    let mut append = |block: &[u8]| {
        disk.write(name, length, block)?;
        length += block.len() as u64;
        Some(())
    };
    let written = BlockWriter::run(&mut append, records).and_then(|()| {
        bug!(snapshot_files_not_synced => return Some(()));
        disk.sync(name)
    });
    Done::Written { name, bytes: written.map(|()| length) }
}

pub(super) fn write_entries(out: &mut BlockWriter<'_>, after: u64, pages: &[Page]) -> Option<()> {
    let mut entries = (after + 1..).zip(pages.iter().flatten());
    entries
        .try_for_each(|(index, entry)| out.record(&Increment::Entry(index, entry.payload.clone())))
}

/// Applies `files` to `state`, or starts from their base. Returns `None` if one is damaged.
pub(super) fn load(
    disk: &mut dyn SnapshotDisk,
    mut state: Option<Registry>,
    files: &[SnapshotFile],
) -> Option<Registry> {
    for file in files {
        if file.after.is_none() {
            let mut loader = RecordLoader::default();
            disk.scan(file.name, file.bytes, &mut |block| loader.load(&block).ok())?;
            state = Some(loader.finish().ok()?);
        } else {
            let registry = state.as_mut()?;
            disk.scan(file.name, file.bytes, &mut |block| replay(registry, &block).ok())?;
        }
        state = state.filter(|registry| registry.index() >= file.revision);
    }
    state
}

/// Passes the blocks in the first `bytes` of a file to `load`, in order.
pub fn read_blocks<D: SnapshotDisk + ?Sized>(
    disk: &mut D,
    name: FileName,
    bytes: u64,
    load: BlockSink<'_>,
) -> Option<()> {
    let mut offset = 0;
    while offset < bytes {
        let block = read_block(disk, name, offset..bytes)?;
        offset += block.len() as u64;
        load(block)?;
    }
    Some(())
}

/// Reads the block at the start of `range`, which it must not exceed.
fn read_block<D: SnapshotDisk + ?Sized>(
    disk: &mut D,
    name: FileName,
    range: Range<u64>,
) -> Option<Vec<u8>> {
    let length = blocks::length(&disk.read(name, range.start, HEADER_BYTES)?).ok()?;
    // Zeros would pass as an empty block, which is never written.
    let is_valid = length > HEADER_BYTES && length as u64 <= range.end - range.start;
    is_valid.then(|| disk.read(name, range.start, length))?
}

/// Verifies the blocks that start in the first `max_bytes` of `range`, which goes from a block to
/// the end of the file. Returns the offset after them, or `None` if one is damaged.
pub fn verify_blocks(
    disk: &mut dyn SnapshotDisk,
    name: FileName,
    range: Range<u64>,
    max_bytes: u64,
) -> Option<u64> {
    let mut offset = range.start;
    while offset < range.end && offset - range.start < max_bytes {
        let block = read_block(disk, name, offset..range.end)?;
        offset += blocks::is_intact(&block).then_some(block.len() as u64)?;
    }
    Some(offset)
}

/// Applies the blocks of an increment, except for what the registry has already.
pub(super) fn replay(registry: &mut Registry, blocks: &[u8]) -> Result<(), SnapshotError> {
    blocks::read(blocks, |record| match record {
        Increment::Entry(index, _) | Increment::Recovery(index) if index <= registry.index() => {
            Ok(())
        }
        Increment::Entry(index, payload) if index - 1 == registry.index() => {
            apply(registry, index, &payload, Level::LATEST)
                .map(drop)
                .map_err(|_| SnapshotError::Malformed)
        }
        Increment::Entry(..) | Increment::Recovery(u64::MAX) => Err(SnapshotError::Malformed),
        Increment::Recovery(index) => {
            registry.recover(index);
            Ok(())
        }
    })
}

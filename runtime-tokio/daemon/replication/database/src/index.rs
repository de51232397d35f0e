//! The WAL index (`-shm`), which is shared memory of the processes that use a database. It records
//! how many WAL frames are committed, which the WAL's length does not show.

use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use quorate_replication::tail::WalIndexState;

use crate::locks;
use crate::log::Evidence;

/// Size of the index header. It is stored twice, followed by the checkpoint and reader information.
const HEADER: usize = 48;
const SIZE: usize = 136;
const VERSION: u32 = 3_007_000;
/// The read mark of an unused reader slot, which does not block checkpoints.
pub(crate) const UNUSED: u32 = u32::MAX;
/// Number of attempts to read a consistent header. A writer updates it in under a microsecond,
/// unless it is preempted.
const TRIES: u32 = 20;

/// The rest of the index consists of blocks, each with the page numbers of this many frames and then a
/// hash table of twice as many slots. The header takes the place of the first page numbers.
const BLOCK_FRAMES: usize = 4_096;
const BLOCK_BYTES: usize = 8 * BLOCK_FRAMES;
const HASH_SLOTS: usize = 2 * BLOCK_FRAMES;
const HASH_FACTOR: usize = 383;

/// Returns whether SQLite would find each page at its frame. If not, it reads an older version.
pub(crate) fn finds_all(file: &File, frames: impl Iterator<Item = (u32, u32)>) -> io::Result<bool> {
    let mut blocks = BTreeMap::new();
    for (page, frame) in frames {
        let position = frame as usize - 1 + SIZE / 4;
        let number = position / BLOCK_FRAMES;
        let block = match blocks.entry(number) {
            Entry::Occupied(block) => block.into_mut(),
            Entry::Vacant(place) => place.insert(read_block(file, number)?),
        };
        let entry = if number == 0 { frame as usize } else { position % BLOCK_FRAMES + 1 };
        let slot = |probe: usize| {
            let at = 4 * BLOCK_FRAMES + 2 * ((page as usize * HASH_FACTOR + probe) % HASH_SLOTS);
            usize::from(u16::from_ne_bytes([block[at], block[at + 1]]))
        };
        let mut chain = (0..HASH_SLOTS).map(slot).take_while(|found| *found != 0);
        if word(block, 4 * (position % BLOCK_FRAMES)) != page || !chain.any(|found| found == entry)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A block that is missing has no entries.
fn read_block(file: &File, number: usize) -> io::Result<Vec<u8>> {
    let mut block = vec![0; BLOCK_BYTES];
    match file.read_exact_at(&mut block, (number * BLOCK_BYTES) as u64) {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
        _ => Ok(block),
    }
}

/// Reads the index. Returns `None` if a process is changing it, or died while doing so.
pub(crate) fn read_state(file: &File) -> io::Result<Option<WalIndexState>> {
    Ok(header(file)?.map(|(state, _)| state))
}

/// Like `look`, and also returns the index's evidence about frames. That does not cover a pending
/// transaction.
pub(crate) fn header(file: &File) -> io::Result<Option<(WalIndexState, Evidence)>> {
    for _ in 0..TRIES {
        let Some(bytes) = read(file)? else { return Ok(None) };
        if let Some(state) = parse(&bytes) {
            let sums = [word(&bytes, 24), word(&bytes, 28)];
            let evidence = Evidence { committed: state.frames, sums, pending: None };
            return Ok(Some((state, evidence)));
        }
        std::thread::yield_now();
    }
    Ok(None)
}

/// Returns whether another process has the database open.
pub(crate) fn is_in_use(file: &File) -> io::Result<bool> {
    locks::is_held(file, &locks::IN_USE)
}

/// Returns whether a checkpoint has copied, or begun to copy, more than `frames` frames of the WAL
/// `log`.
pub(crate) fn is_copied_beyond(file: &File, log: u64, frames: u32) -> io::Result<bool> {
    let Some(bytes) = read(file)? else { return Ok(false) };
    Ok(word(&bytes, 128) > frames || parse(&bytes).is_none_or(|state| state.log != log))
}

/// Returns whether holding the reader lock at byte `slot` leaves checkpoints unblocked.
pub(crate) fn is_unused(file: &File, slot: i64) -> io::Result<bool> {
    Ok(read(file)?.is_none_or(|bytes| word(&bytes, read_mark_offset(slot)) == UNUSED))
}

/// Sets the last frame that a checkpoint may copy while `slot` is held. Needs its exclusive lock.
pub(crate) fn set_read_mark(file: &File, slot: i64, frame: u32) -> io::Result<()> {
    file.write_all_at(&frame.to_ne_bytes(), read_mark_offset(slot) as u64)
}

/// The read marks are in the same order as the locks.
fn read_mark_offset(slot: i64) -> usize {
    100 + 4 * (slot - locks::FILE_READER.start) as usize
}

fn read(file: &File) -> io::Result<Option<[u8; SIZE]>> {
    let mut bytes = [0; SIZE];
    match file.read_exact_at(&mut bytes, 0) {
        Ok(()) => Ok(Some(bytes)),
        // A program that has just opened the index has not extended it yet.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads a 32-bit integer. The index uses native byte order, since it never leaves the machine.
fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_ne_bytes([0, 1, 2, 3].map(|byte| bytes[at + byte]))
}

fn parse(bytes: &[u8; SIZE]) -> Option<WalIndexState> {
    let (header, copy) = (&bytes[..HEADER], &bytes[HEADER..2 * HEADER]);
    let is_made = header[12] != 0 && word(header, 0) == VERSION;
    if header != copy || !is_made || sums(&header[..40]) != [word(header, 40), word(header, 44)] {
        return None;
    }
    Some(WalIndexState {
        // The salts are stored in the WAL's byte order.
        log: u64::from_be_bytes([0, 1, 2, 3, 4, 5, 6, 7].map(|byte| header[32 + byte])),
        frames: word(header, 16),
        copied: word(bytes, 96),
        commits: word(header, 8),
    })
}

fn sums(bytes: &[u8]) -> [u32; 2] {
    let mut sums = [0; 2];
    crate::log::add(&mut sums, cfg!(target_endian = "big"), bytes);
    sums
}

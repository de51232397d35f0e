//! The index of a log (`-shm`): shared memory of the processes that use a database. It says up to where the log is
//! committed, which the length of the log does not.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use quorate_replication::tail::Look;

use crate::locks;
use crate::log::Evidence;

/// The header is there twice, and behind it is what checkpoints and readers need.
const HEADER: usize = 48;
const SIZE: usize = 136;
const VERSION: u32 = 3_007_000;
/// The mark of a reader's lock that holds nothing back.
const UNUSED: u32 = u32::MAX;
/// A writer changes the header in less than a microsecond, unless it is put to sleep just then.
const TRIES: u32 = 20;

/// What the index says now; `None` if somebody is changing it, or has died while doing so.
pub(crate) fn look(file: &File) -> io::Result<Option<Look>> {
    Ok(header(file)?.map(|(look, _)| look))
}

/// The same, with what it says about frames. It knows nothing of a pending transaction.
pub(crate) fn header(file: &File) -> io::Result<Option<(Look, Evidence)>> {
    for _ in 0..TRIES {
        let Some(bytes) = read(file)? else { return Ok(None) };
        if let Some(look) = parse(&bytes) {
            let sums = [word(&bytes, 24), word(&bytes, 28)];
            let evidence = Evidence { committed: look.frames, sums, pending: None };
            return Ok(Some((look, evidence)));
        }
        std::thread::yield_now();
    }
    Ok(None)
}

/// Whether somebody else has the database open.
pub(crate) fn is_in_use(file: &File) -> io::Result<bool> {
    locks::is_held(file, &locks::IN_USE)
}

/// Whether a checkpoint has copied, or begun to copy, more than so many frames of this log.
pub(crate) fn is_copied_beyond(file: &File, log: u64, frames: u32) -> io::Result<bool> {
    let Some(bytes) = read(file)? else { return Ok(false) };
    Ok(word(&bytes, 128) > frames || parse(&bytes).is_none_or(|look| look.log != log))
}

/// Whether holding the reader's lock at this byte leaves checkpoints alone.
pub(crate) fn is_unused(file: &File, slot: i64) -> io::Result<bool> {
    // The marks are in the order of the locks.
    let place = 100 + 4 * (slot - 123) as usize;
    Ok(read(file)?.is_none_or(|bytes| word(&bytes, place) == UNUSED))
}

fn read(file: &File) -> io::Result<Option<[u8; SIZE]>> {
    let mut bytes = [0; SIZE];
    match file.read_exact_at(&mut bytes, 0) {
        Ok(()) => Ok(Some(bytes)),
        // A program that has just opened it makes it longer next.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
    }
}

/// Words are in the order of the machine, since nobody else reads them.
fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_ne_bytes([0, 1, 2, 3].map(|byte| bytes[at + byte]))
}

fn parse(bytes: &[u8; SIZE]) -> Option<Look> {
    let (header, copy) = (&bytes[..HEADER], &bytes[HEADER..2 * HEADER]);
    let is_made = header[12] != 0 && word(header, 0) == VERSION;
    if header != copy || !is_made || sums(&header[..40]) != [word(header, 40), word(header, 44)] {
        return None;
    }
    Some(Look {
        // The salts are kept as the log has them.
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

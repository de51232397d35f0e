//! The write-ahead log (`-wal`): a header followed by frames, each of which holds one page of a
//! commit. A frame's checksum covers all preceding frames, so it identifies a position in the WAL.
//!
//! **Blank frames.** After `ROLLBACK TO` in a transaction that spilled pages to the WAL, SQLite
//! before 3.50.2 can commit frames whose salts and checksums are zero. Its connections read them,
//! because they rely on the WAL index, but its crash recovery drops them. Such a frame proves
//! neither that it is complete nor that it belongs to this WAL, so it is accepted only on outside
//! evidence ([`Evidence`]). Once read, it is [marked](mark) with the salts, so that a leftover is
//! never mistaken for a new commit.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::checksum::page_sum;

const HEADER: u64 = 32;
const FRAME: usize = 24;
/// The WAL's magic number. Its lowest bit selects the byte order of the checksums.
const MAGIC: u32 = 0x377f_0682;
/// The checksum of a blank frame.
const BLANK: [u32; 2] = [0; 2];
/// The salts with which the commit gate hides a blank commit frame until it has seen its page.
const WITHHELD: u64 = u64::from_be_bytes(*b"withheld");
/// Maximum number of restarts by which the index can be ahead of the WAL's header. It exceeds one
/// only if writers die while restarting the WAL.
const RESTARTS: u32 = 16;
/// Maximum total size of the pages buffered in memory, in bytes. Buffering lets the WAL restart
/// before they are written out.
pub(crate) const MAX_BUFFERED_BYTES: usize = 8 << 20;

/// The position up to which a WAL has been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalPosition {
    /// The WAL's salts, which identify it.
    pub(crate) log: u64,
    /// The number of frames read.
    pub(crate) frame: u32,
    page_size: u32,
    big_endian: bool,
    /// The checksum that is stored in the last frame.
    sums: [u32; 2],
    /// The checksum computed over the frames read. It differs from `sums` after a blank frame.
    digest: [u32; 2],
}

/// Evidence from the WAL index and its locks about frames that have no valid checksum. The default
/// is the evidence available to SQLite's recovery.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evidence {
    /// The number of committed frames.
    pub(crate) committed: u32,
    /// The checksum from which the next transaction continues.
    pub(crate) sums: [u32; 2],
    /// `None` if no program uses the index. Otherwise at most one transaction follows the committed frames.
    pub(crate) pending: Option<Pending>,
}

/// Which blank frames may belong to the transaction that follows the committed ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pending {
    /// None, because the write lock is free.
    Nothing,
    /// Only unmarked frames. Marked ones are left over from earlier transactions.
    Unmarked,
    /// All of them, because frames were marked while this transaction was open.
    All,
}

impl Evidence {
    /// Returns the evidence for a reader that stops after the first `committed` frames.
    pub(crate) fn up_to(committed: u32) -> Evidence {
        Evidence { committed, ..Evidence::default() }
    }
}

/// A frame that was accepted.
pub(crate) struct Frame<'a> {
    /// The position after the frame.
    pub(crate) end: WalPosition,
    pub(crate) page: u32,
    pub(crate) data: &'a [u8],
    /// The size of the database in pages if a commit ends here; otherwise zero.
    pub(crate) size: u32,
    is_unmarked: bool,
}

/// The location of a page's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// In memory.
    Held(Vec<u8>),
    /// In this frame of the WAL.
    Frame(u32),
    /// In the database file.
    File,
}

/// The pages changed by a sequence of commits.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The position after the last commit.
    pub(crate) end: WalPosition,
    /// The checksum and location of each page's latest version.
    pub(crate) pages: BTreeMap<u32, (u64, Source)>,
    /// The frame of each page's latest version.
    pub(crate) frames: BTreeMap<u32, u32>,
    /// The database's size in pages after the last commit; `None` if there is no commit.
    pub(crate) size: Option<u32>,
    /// The number of commits that the index has published.
    pub(crate) commits: u32,
    /// The position after the last published commit.
    pub(crate) published: WalPosition,
    /// Blank frames that still need their mark.
    pub(crate) unmarked: Vec<u32>,
    buffered_bytes: usize,
}

impl Batch {
    pub(crate) fn new(from: WalPosition) -> Batch {
        let (pages, unmarked) = (BTreeMap::new(), Vec::new());
        Batch {
            end: from,
            pages,
            frames: BTreeMap::new(),
            size: None,
            commits: 0,
            published: from,
            unmarked,
            buffered_bytes: 0,
        }
    }

    /// Returns whether all pages are in memory, so that the WAL is not needed to write the batch
    /// out.
    pub(crate) fn is_buffered(&self) -> bool {
        self.pages.values().all(|(_, source)| matches!(source, Source::Held(_)))
    }
}

/// Adds bytes to a WAL checksum, in pairs of 32-bit words.
pub(crate) fn add(sums: &mut [u32; 2], big_endian: bool, bytes: &[u8]) {
    let [mut one, mut two] = *sums;
    for &[a, b, c, d, e, f, g, h] in bytes.as_chunks().0 {
        let (first, second) = ([a, b, c, d], [e, f, g, h]);
        let (first, second) = if big_endian {
            (u32::from_be_bytes(first), u32::from_be_bytes(second))
        } else {
            (u32::from_le_bytes(first), u32::from_le_bytes(second))
        };
        one = one.wrapping_add(first).wrapping_add(two);
        two = two.wrapping_add(second).wrapping_add(one);
    }
    *sums = [one, two];
}

/// Returns the position at the start of the WAL, or `None` if its header is missing or incomplete.
pub(crate) fn start(file: &File) -> io::Result<Option<WalPosition>> {
    let mut bytes = [0; HEADER as usize];
    if !read(file, &mut bytes, 0)? {
        return Ok(None);
    }
    let big_endian = word(&bytes, 0) & 1 == 1;
    let mut sums = [0; 2];
    add(&mut sums, big_endian, &bytes[..24]);
    let is_whole = word(&bytes, 0) & !1 == MAGIC && sums == [word(&bytes, 24), word(&bytes, 28)];
    Ok(is_whole.then(|| WalPosition {
        log: log_of(&bytes[16..]),
        frame: 0,
        page_size: word(&bytes, 8),
        big_endian,
        sums,
        digest: sums,
    }))
}

/// Returns whether the WAL `new` resulted from `old` by a few restarts. Each restart increments the
/// first salt.
pub(crate) fn is_superseded(old: u64, new: u64) -> bool {
    (1..=RESTARTS).contains(&((new >> 32) as u32).wrapping_sub((old >> 32) as u32))
}

/// Reads the frames between two positions again, and returns the position after them if their pages
/// are unchanged. A failed commit may have been overwritten, and a pending one may have been given
/// its checksums.
pub(crate) fn reread(
    file: &File,
    from: WalPosition,
    to: WalPosition,
    evidence: Evidence,
) -> io::Result<Option<WalPosition>> {
    let mut end = from;
    walk(file, from, Some(to.frame), evidence, |frame| end = frame.end)?;
    Ok(Some(end).filter(|end| end.has_pages_of(&to)))
}

/// Reads the frames after `position` that their checksums or `evidence` validate, stopping at the
/// frame `to` if given.
pub(crate) fn walk(
    file: &File,
    mut position: WalPosition,
    to: Option<u32>,
    evidence: Evidence,
    mut each: impl FnMut(Frame<'_>),
) -> io::Result<()> {
    let mut frame = vec![0; FRAME + position.page_size as usize];
    while to.is_none_or(|to| position.frame < to) {
        if !read(file, &mut frame, position.offset(position.frame + 1))? {
            break;
        }
        let (header, data) = frame.split_at(FRAME);
        let (page, size, salts) = (word(header, 0), word(header, 4), log_of(&header[8..]));
        let sums = [word(header, 16), word(header, 20)];
        let is_blank = sums == BLANK;
        let is_committed = position.frame < evidence.committed;
        // The gate does not see the page of a frame that SQLite splits at a sector's end.
        let is_unmarked = is_blank && (salts == 0 || is_committed && salts == WITHHELD);
        if page == 0 || !is_unmarked && salts != position.log {
            break;
        }
        let chain = |mut seed: [u32; 2]| {
            add(&mut seed, position.big_endian, &header[..8]);
            add(&mut seed, position.big_endian, data);
            seed
        };
        let digest = chain(position.digest);
        let follows = |seed| sums == if seed == position.digest { digest } else { chain(seed) };
        let is_accepted = if is_blank {
            is_committed
                || match evidence.pending {
                    Some(Pending::All) => true,
                    Some(Pending::Unmarked) => is_unmarked,
                    Some(Pending::Nothing) | None => false,
                }
        } else {
            // After a blank commit the chain continues from a value that only the index has, and only until the next commit.
            follows(position.sums)
                || position.sums == BLANK
                    && (is_committed
                        || position.frame == evidence.committed && follows(evidence.sums))
        };
        if !is_accepted {
            break;
        }
        position = WalPosition { frame: position.frame + 1, sums, digest, ..position };
        each(Frame { end: position, page, data, size, is_unmarked });
        if size > 0 && !is_committed && evidence.pending.is_some() {
            break;
        }
    }
    Ok(())
}

/// Adds the commits that [`walk`] finds after the end of `batch`.
pub(crate) fn gather(
    file: &File,
    batch: &mut Batch,
    to: Option<u32>,
    evidence: Evidence,
) -> io::Result<()> {
    // The frames of a commit whose last frame has not been read yet.
    let (mut open, mut unmarked) = (BTreeMap::new(), Vec::new());
    walk(file, batch.end, to, evidence, |Frame { end, page, data, size, is_unmarked }| {
        let source = if batch.buffered_bytes + data.len() <= MAX_BUFFERED_BYTES {
            batch.buffered_bytes += data.len();
            Source::Held(data.to_vec())
        } else {
            Source::Frame(end.frame)
        };
        open.insert(page, (end.frame, page_sum(page, data), source));
        unmarked.extend(is_unmarked.then_some(end.frame));
        if size > 0 {
            for (page, (frame, sum, source)) in std::mem::take(&mut open) {
                batch.pages.insert(page, (sum, source));
                batch.frames.insert(page, frame);
            }
            batch.unmarked.append(&mut unmarked);
            (batch.size, batch.end) = (Some(size), end);
            if end.frame <= evidence.committed {
                (batch.commits, batch.published) = (batch.commits + 1, end);
            }
        }
    })
}

/// Returns all blank frames without a mark, including those written before a WAL restart.
pub(crate) fn unmarked(file: &File, start: &WalPosition) -> io::Result<Vec<u32>> {
    let (mut found, mut header, mut frame) = (Vec::new(), [0; FRAME], 1);
    while read(file, &mut header, start.offset(frame))? {
        found.extend((word(&header, 0) != 0 && header[8..] == [0; 16]).then_some(frame));
        frame += 1;
    }
    Ok(found)
}

/// Writes the salts of the WAL into blank frames. The caller keeps the WAL from restarting meanwhile.
///
/// SQLite does not notice: only its recovery reads salts, and that rejects these frames by their checksums as before. A writer that
/// replaces one of the frames at the same moment writes the same salts.
pub(crate) fn mark(file: &File, position: &WalPosition, frames: &[u32]) -> io::Result<()> {
    frames.iter().try_for_each(|frame| {
        file.write_all_at(&position.log.to_be_bytes(), position.offset(*frame) + 8)
    })
}

/// Reads the page in a frame.
pub(crate) fn page(file: &File, frame: u32, data: &mut [u8]) -> io::Result<()> {
    file.read_exact_at(data, offset(frame, data.len() as u32) + FRAME as u64)
}

impl WalPosition {
    fn offset(&self, frame: u32) -> u64 {
        offset(frame, self.page_size)
    }

    /// Returns whether both positions follow the same pages, whatever checksums their frames have.
    pub(crate) fn has_pages_of(&self, other: &WalPosition) -> bool {
        *self == WalPosition { sums: self.sums, ..*other }
    }

    /// Returns whether SQLite's recovery would stop before this position, at a blank frame.
    pub(crate) fn is_beyond_recovery(&self) -> bool {
        self.sums != self.digest
    }

    /// Returns the WAL's page size.
    pub(crate) fn page_size(&self) -> u32 {
        self.page_size
    }
}

fn offset(frame: u32, page_size: u32) -> u64 {
    HEADER + u64::from(frame - 1) * (FRAME as u64 + u64::from(page_size))
}

fn log_of(salts: &[u8]) -> u64 {
    u64::from_be_bytes([0, 1, 2, 3, 4, 5, 6, 7].map(|byte| salts[byte]))
}

fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([0, 1, 2, 3].map(|byte| bytes[at + byte]))
}

/// Fills `bytes` from offset `at`. Returns `false` if the file is too short.
fn read(file: &File, bytes: &mut [u8], at: u64) -> io::Result<bool> {
    match file.read_exact_at(bytes, at) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}

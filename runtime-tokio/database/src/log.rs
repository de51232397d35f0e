//! The write-ahead log (`-wal`): a header, then frames, each a page as a commit left it. Each frame's checksum covers all
//! before it, so a place in the log is known again by the checksum there.
//!
//! **Blank frames.** After `ROLLBACK TO` in a transaction that spilled pages to the WAL, SQLite before 3.50.2 can commit frames
//! whose salts and checksums are zero. Its connections read them, because they go by the WAL index; its crash recovery drops them.
//! Such a frame proves neither that it is complete nor that it belongs to this WAL, so it is accepted only on outside evidence
//! ([`Evidence`]). Once read, it is [marked](mark) with the salts, so that a leftover is never mistaken for a new commit.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::sums::page_sum;

const HEADER: u64 = 32;
const FRAME: usize = 24;
/// The last bit says in which order the bytes of a word are summed up.
const MAGIC: u32 = 0x377f_0682;
/// The checksum of a blank frame.
const BLANK: [u32; 2] = [0; 2];
/// How many restarts the index can be ahead of the WAL's header. More than one needs writers that die while they restart it.
const RESTARTS: u32 = 16;
/// Pages that are kept in memory, so that the log may begin anew before they are written down.
pub(crate) const HELD_BYTES: usize = 8 << 20;

/// Up to where a log was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// Which log: its salts.
    pub(crate) log: u64,
    /// How many frames.
    pub(crate) frame: u32,
    page_size: u32,
    big_endian: bool,
    /// The checksum that is stored in the last frame.
    sums: [u32; 2],
    /// The checksum of what was read. It differs from `sums` after a blank frame.
    digest: [u32; 2],
}

/// What the WAL index and its locks say about frames that no checksum vouches for. The default is what SQLite's recovery knows.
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
    /// None: nobody holds the write lock.
    Nothing,
    /// Those without a mark: the others are left over from earlier transactions.
    Unmarked,
    /// All: frames were marked while this transaction was open.
    All,
}

impl Evidence {
    /// For a reader that stops at the last of these committed frames.
    pub(crate) fn up_to(committed: u32) -> Evidence {
        Evidence { committed, ..Evidence::default() }
    }
}

/// A frame that was accepted.
pub(crate) struct Frame<'a> {
    /// The position behind it.
    pub(crate) end: Place,
    pub(crate) page: u32,
    pub(crate) data: &'a [u8],
    /// The size of the database in pages if a commit ends here; otherwise zero.
    pub(crate) size: u32,
    is_unmarked: bool,
}

/// Where a page's bytes are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Here.
    Held(Vec<u8>),
    /// In this frame of the log.
    Frame(u32),
    /// In the database.
    File,
}

/// What commits have changed.
#[derive(Debug)]
pub(crate) struct Batch {
    /// After the last commit.
    pub(crate) end: Place,
    /// Each page as the last commit left it, and its checksum.
    pub(crate) pages: BTreeMap<u32, (u64, Source)>,
    /// How many pages the database has since the last commit; `None` without one.
    pub(crate) size: Option<u32>,
    /// How many of the commits the index has published,
    pub(crate) commits: u32,
    /// and the position behind the last of those.
    pub(crate) published: Place,
    /// Blank frames that still need their mark.
    pub(crate) unmarked: Vec<u32>,
    held: usize,
}

impl Batch {
    pub(crate) fn new(from: Place) -> Batch {
        let (pages, unmarked) = (BTreeMap::new(), Vec::new());
        Batch { end: from, pages, size: None, commits: 0, published: from, unmarked, held: 0 }
    }

    /// Whether the log is needed no more to write it down.
    pub(crate) fn is_held(&self) -> bool {
        self.pages.values().all(|(_, source)| matches!(source, Source::Held(_)))
    }
}

/// Adds bytes to a checksum, in pairs of words.
pub(crate) fn add(sums: &mut [u32; 2], big_endian: bool, bytes: &[u8]) {
    let [mut one, mut two] = *sums;
    for pair in bytes.chunks_exact(8) {
        let [a, b, c, d, e, f, g, h] = *pair else { unreachable!("eight bytes") };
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

/// The beginning of the log; `None` if it has none yet, or is just being begun.
pub(crate) fn start(file: &File) -> io::Result<Option<Place>> {
    let mut bytes = [0; HEADER as usize];
    if !read(file, &mut bytes, 0)? {
        return Ok(None);
    }
    let big_endian = word(&bytes, 0) & 1 == 1;
    let mut sums = [0; 2];
    add(&mut sums, big_endian, &bytes[..24]);
    let is_whole = word(&bytes, 0) & !1 == MAGIC && sums == [word(&bytes, 24), word(&bytes, 28)];
    Ok(is_whole.then(|| Place {
        log: log_of(&bytes[16..]),
        frame: 0,
        page_size: word(&bytes, 8),
        big_endian,
        sums,
        digest: sums,
    }))
}

/// Whether a restart or a few of them led from the WAL `old` to the WAL `new`: each adds one to the first salt.
pub(crate) fn is_superseded(old: u64, new: u64) -> bool {
    (1..=RESTARTS).contains(&((new >> 32) as u32).wrapping_sub((old >> 32) as u32))
}

/// Whether the frames between two positions are still what was read: a commit that failed may have been overwritten.
pub(crate) fn still_has(
    file: &File,
    from: Place,
    to: Place,
    evidence: Evidence,
) -> io::Result<bool> {
    let mut end = from;
    walk(file, from, Some(to.frame), evidence, |frame| end = frame.end)?;
    Ok(end == to)
}

/// Reads the frames after `place`, as far as checksums or `evidence` vouch for them, or up to the frame `to`.
pub(crate) fn walk(
    file: &File,
    mut place: Place,
    to: Option<u32>,
    evidence: Evidence,
    mut each: impl FnMut(Frame<'_>),
) -> io::Result<()> {
    let mut frame = vec![0; FRAME + place.page_size as usize];
    while to.is_none_or(|to| place.frame < to) {
        if !read(file, &mut frame, place.offset(place.frame + 1))? {
            break;
        }
        let (header, data) = frame.split_at(FRAME);
        let (page, size, salts) = (word(header, 0), word(header, 4), log_of(&header[8..]));
        let sums = [word(header, 16), word(header, 20)];
        let is_blank = sums == BLANK;
        let is_unmarked = is_blank && salts == 0;
        if page == 0 || !is_unmarked && salts != place.log {
            break;
        }
        let chain = |mut seed: [u32; 2]| {
            add(&mut seed, place.big_endian, &header[..8]);
            add(&mut seed, place.big_endian, data);
            seed
        };
        let digest = chain(place.digest);
        let follows = |seed| sums == if seed == place.digest { digest } else { chain(seed) };
        let is_committed = place.frame < evidence.committed;
        let is_accepted = if is_blank {
            is_committed
                || match evidence.pending {
                    Some(Pending::All) => true,
                    Some(Pending::Unmarked) => is_unmarked,
                    Some(Pending::Nothing) | None => false,
                }
        } else {
            // After a blank commit the chain continues from a value that only the index has, and only until the next commit.
            follows(place.sums)
                || place.sums == BLANK
                    && (is_committed || place.frame == evidence.committed && follows(evidence.sums))
        };
        if !is_accepted {
            break;
        }
        place = Place { frame: place.frame + 1, sums, digest, ..place };
        each(Frame { end: place, page, data, size, is_unmarked });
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
    // What belongs to a commit whose end was not seen yet.
    let (mut open, mut unmarked) = (BTreeMap::new(), Vec::new());
    walk(file, batch.end, to, evidence, |Frame { end, page, data, size, is_unmarked }| {
        let source = if batch.held + data.len() <= HELD_BYTES {
            batch.held += data.len();
            Source::Held(data.to_vec())
        } else {
            Source::Frame(end.frame)
        };
        open.insert(page, (page_sum(page, data), source));
        unmarked.extend(is_unmarked.then_some(end.frame));
        if size > 0 {
            batch.pages.extend(std::mem::take(&mut open));
            batch.unmarked.append(&mut unmarked);
            (batch.size, batch.end) = (Some(size), end);
            if end.frame <= evidence.committed {
                (batch.commits, batch.published) = (batch.commits + 1, end);
            }
        }
    })
}

/// All blank frames without a mark, whichever WAL they were written to.
pub(crate) fn unmarked(file: &File, start: &Place) -> io::Result<Vec<u32>> {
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
pub(crate) fn mark(file: &File, place: &Place, frames: &[u32]) -> io::Result<()> {
    frames
        .iter()
        .try_for_each(|frame| file.write_all_at(&place.log.to_be_bytes(), place.offset(*frame) + 8))
}

/// The page in a frame.
pub(crate) fn page(file: &File, frame: u32, data: &mut [u8]) -> io::Result<()> {
    file.read_exact_at(data, offset(frame, data.len() as u32) + FRAME as u64)
}

impl Place {
    fn offset(&self, frame: u32) -> u64 {
        offset(frame, self.page_size)
    }

    /// Whether SQLite's recovery would stop before this position, at a blank frame.
    pub(crate) fn is_beyond_recovery(&self) -> bool {
        self.sums != self.digest
    }

    /// The size of the pages in this log.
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

/// Reads all of `bytes`, if the file is as long.
fn read(file: &File, bytes: &mut [u8], at: u64) -> io::Result<bool> {
    match file.read_exact_at(bytes, at) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}

//! Reads the pages of a log's file without redb.
//!
//! redb serves pages from its cache, verifies them only after a crash, and then refuses the whole
//! file. Scrubbing needs what is on the disk, and salvage needs what is left of it. In version 3 of
//! the format, with little-endian integers and XXH3-128 checksums:
//!
//! ```text
//! header  signature | flags | … | two commits at 64 and 192, each with a pointer to the list of tables
//! branch  2 | … | keys u16 | … | at 8: each child's checksum | each child's page | the keys
//! leaf    1 | … | pairs u16 | the keys' ends, if they vary | the values' ends | the keys | the values
//! ```

use std::fs::File;
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::FileExt;

use twox_hash::XxHash3_128;

use super::file::{MAGIC, OPEN_BIT, PAGE_BYTES, STATE_OFFSET, VERSION_OFFSETS};
use super::{CHECKSUM_BYTES, checksum};
use crate::disk::files;

const LEAF: u8 = 1;
const BRANCH: u8 = 2;
/// The flag that selects the current commit.
const CURRENT_BIT: u8 = 1;
/// The part of a commit that its checksum covers, in bytes.
const COMMIT_BYTES: usize = 112;
/// The unit of reading, in bytes. Consecutive leaves are mostly neighbours in the file.
const WINDOW_BYTES: u64 = 64 << 10;

/// A page's number, and the checksum that it should have.
#[derive(Clone, Copy, Debug)]
struct Pointer {
    page: u64,
    checksum: u128,
    /// Whether the pointer comes from an intact page. Otherwise only a matching page is used.
    is_trusted: bool,
}

impl Pointer {
    fn at(bytes: &[u8], page: usize, checksum: usize, is_trusted: bool) -> Option<Pointer> {
        let checksum = u128::from_le_bytes(*bytes.get(checksum..)?.first_chunk()?);
        Some(Pointer { page: u64_at(bytes, page)?, checksum, is_trusted })
    }
}

/// The table of records in one commit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Table {
    root: Option<Pointer>,
    pub(super) records: u64,
}

/// Receives the position and the stored form of each intact record, with its checksum.
pub(super) type Visit<'a> = &'a mut dyn FnMut(u64, &[u8]);

/// A reader of one commit. The pages of that commit must not be reused while it exists.
#[derive(Debug)]
pub(super) struct Pages {
    file: File,
    length: u64,
    header: Vec<u8>,
    window: (u64, Vec<u8>),
    /// Whether to read from the disk instead of the kernel's cache.
    evicts: bool,
    /// The number of bytes read from the file.
    pub(super) bytes: u64,
    /// The first damage that was found.
    pub(super) problem: Option<String>,
}

impl Pages {
    /// Reads the header of `file`.
    pub(super) fn new(file: File, evicts: bool) -> Pages {
        let length = file.metadata().map_or(0, |file| file.len());
        let window = (0, Vec::new());
        let mut pages =
            Pages { file, length, header: Vec::new(), window, evicts, bytes: 0, problem: None };
        pages.header = pages.read_exactly(0..PAGE_BYTES as u64).unwrap_or_default();
        pages
    }

    /// Returns whether the file is in use or was not closed cleanly.
    pub(super) fn is_unclosed(&self) -> bool {
        self.header.get(STATE_OFFSET).is_some_and(|flags| flags & OPEN_BIT != 0)
    }

    fn found(&mut self, problem: impl FnOnce() -> String) {
        self.problem.get_or_insert_with(problem);
    }

    /// Returns the table of records in the current commit or the `previous` one, and verifies all
    /// that leads to it.
    pub(super) fn table(&mut self, previous: bool) -> Option<Table> {
        let table = self.find_table(previous);
        if table.is_none() {
            self.found(|| "its header or its list of tables is unreadable".into());
        }
        table
    }

    fn find_table(&mut self, previous: bool) -> Option<Table> {
        let is_second = (self.header.get(STATE_OFFSET)? & CURRENT_BIT != 0) != previous;
        let commit = self.header.get(VERSION_OFFSETS[usize::from(is_second)]..)?;
        let sum = Pointer::at(commit, 0, COMMIT_BYTES, false)?.checksum;
        let is_intact = XxHash3_128::oneshot(commit.get(..COMMIT_BYTES)?) == sum;
        let root = Pointer::at(commit, 8, 16, is_intact)?;
        // The page size, and the number of header pages in a region.
        let has_layout = u64_at(&self.header, 12) == Some(PAGE_BYTES as u64);
        if !(is_intact && has_layout && self.header.starts_with(MAGIC)) {
            self.found(|| "its header does not match its checksum".into());
        }
        // Both the list of tables and the metadata are far smaller than a page.
        let (page, is_intact) = self.leaf_with_names(root)?;
        let mut log = None;
        for (name, value) in pairs(&page, None)? {
            let (Some(name), Some(value)) = (page.get(name), page.get(value)) else { continue };
            let root = Pointer::at(value, 10, 18, is_intact).filter(|_| value[9] != 0);
            match (name, root) {
                (b"log", root) => log = Some(Table { root, records: u64_at(value, 1)? }),
                (_, Some(root)) => drop(self.leaf_with_names(root)),
                (_, None) => {}
            }
        }
        log
    }

    /// Reads a leaf whose keys are names. Also returns whether it is intact.
    fn leaf_with_names(&mut self, pointer: Pointer) -> Option<(Vec<u8>, bool)> {
        let page = self.page(pointer.page).unwrap_or_default();
        let end = pairs(&page, None).and_then(|pairs| Some(pairs.last()?.1.end));
        let is_intact = matches(&page, end, pointer);
        if !is_intact {
            self.found(|| "its metadata does not match its checksum".into());
        }
        (is_intact || pointer.is_trusted).then_some((page, is_intact))
    }

    /// Visits the records from the position `first` on, until `budget` bytes have been read. Returns
    /// the position at which to continue, or `None` at the end.
    pub(super) fn walk(
        &mut self,
        table: Table,
        first: u64,
        budget: u64,
        visit: Visit<'_>,
    ) -> Option<u64> {
        let budget = self.bytes.saturating_add(budget);
        self.descend(table.root?, 0..u64::MAX, (first, budget), visit).break_value()
    }

    fn descend(
        &mut self,
        pointer: Pointer,
        positions: Range<u64>,
        (first, budget): (u64, u64),
        visit: Visit<'_>,
    ) -> ControlFlow<u64> {
        let page = self.page(pointer.page).unwrap_or_default();
        let (children, records) = (children(&page), pairs(&page, Some(8)));
        let end = records.as_ref().and_then(|records| Some(records.last()?.1.end));
        let is_intact = matches(&page, end.or(children.map(|count| 32 * count)), pointer);
        if !is_intact {
            let start = positions.start;
            self.found(|| format!("the page for the records from {start} on is damaged"));
        }
        if !is_intact && !pointer.is_trusted {
            return ControlFlow::Continue(());
        }
        for (key, value) in records.into_iter().flatten() {
            let record = u64_at(&page, key.start).zip(page.get(value));
            let record = record.filter(|(position, stored)| {
                let sum = |(sum, bytes): (&[u8], _)| sum == checksum(*position, bytes);
                (is_intact || positions.contains(position))
                    && stored.split_at_checked(CHECKSUM_BYTES).is_some_and(sum)
            });
            match record {
                Some((position, stored)) if position >= first => visit(position, stored),
                Some(_) => {}
                None => self.found(|| "a record does not match its checksum".into()),
            }
        }
        let (count, mut start) = (children.unwrap_or(0), positions.start);
        for n in 0..count {
            // A key is the last position of the child before it.
            let key = u64_at(&page, 8 + 24 * count + 8 * n).filter(|_| n + 1 < count);
            let end = key.map_or(positions.end, |key| key.saturating_add(1));
            let child = Pointer::at(&page, 8 + 16 * count + 8 * n, 8 + 16 * n, is_intact);
            if let Some(child) = child.filter(|_| end > first || !is_intact) {
                if is_intact && self.bytes >= budget && start > first {
                    return ControlFlow::Break(start);
                }
                self.descend(child, start..end, (first, budget), visit)?;
            }
            start = end;
        }
        ControlFlow::Continue(())
    }

    /// Reads the page with this number, which gives its region, its index there and its size.
    fn page(&mut self, number: u64) -> Option<Vec<u8>> {
        const MASK: u64 = 0xf_ffff;
        let order = number >> 59;
        let size = (PAGE_BYTES as u64) << order;
        let region_pages = u64_at(&self.header, 20)? & u64::from(u32::MAX);
        let region = (((number >> 20) & MASK) * region_pages).checked_mul(PAGE_BYTES as u64)?;
        let start = region.checked_add(PAGE_BYTES as u64 + (number & (MASK >> order)) * size)?;
        let end = start.checked_add(size).filter(|end| *end <= self.length)?;
        let is_in = |(at, bytes): &(u64, Vec<u8>)| *at <= start && end <= at + bytes.len() as u64;
        if !is_in(&self.window) {
            let from = start - start % WINDOW_BYTES;
            let window = from..end.next_multiple_of(WINDOW_BYTES).min(self.length);
            self.window = match self.read_exactly(window) {
                Some(bytes) => (from, bytes),
                // The unreadable sector may belong to a neighbour.
                None => (start, self.read_exactly(start..end)?),
            };
        }
        let (at, bytes) = &self.window;
        Some(bytes[(start - at) as usize..(end - at) as usize].to_vec())
    }

    fn read_exactly(&mut self, range: Range<u64>) -> Option<Vec<u8>> {
        if self.evicts {
            files::evict(&self.file, range.clone());
        }
        let mut bytes = vec![0; usize::try_from(range.end - range.start).ok()?];
        self.bytes += range.end - range.start;
        self.file.read_exact_at(&mut bytes, range.start).ok().map(|()| bytes)
    }
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Returns the number of keys in `page`, if it is of this kind.
fn keys(page: &[u8], kind: u8) -> Option<usize> {
    let [found, _, low, high] = *page.first_chunk::<4>()?;
    (found == kind).then(|| usize::from(u16::from_le_bytes([low, high])))
}

/// Returns the number of children of a branch.
fn children(page: &[u8]) -> Option<usize> {
    Some(keys(page, BRANCH)? + 1)
}

/// Returns where each key and value of a leaf is. `key_bytes` is the keys' length, if it is fixed.
fn pairs(page: &[u8], key_bytes: Option<usize>) -> Option<Vec<(Range<usize>, Range<usize>)>> {
    let count = keys(page, LEAF)?;
    let end = |n: usize| Some(u32::from_le_bytes(*page.get(4 + 4 * n..)?.first_chunk()?) as usize);
    let key_ends = if key_bytes.is_some() { 0 } else { count };
    let mut key = 4 + 4 * (key_ends + count);
    let first_key = key;
    let key_end = |n: usize| key_bytes.map(|bytes| first_key + bytes * (n + 1)).or_else(|| end(n));
    let mut value = key_end(count.checked_sub(1)?)?;
    let mut pairs = Vec::with_capacity(count);
    for n in 0..count {
        let pair = (key..key_end(n)?, value..end(key_ends + n)?);
        (key, value) = (pair.0.end, pair.1.end);
        pairs.push(pair);
    }
    Some(pairs)
}

/// Returns whether `page`, which is in use up to `end`, is the one that `pointer` expects.
fn matches(page: &[u8], end: Option<usize>, pointer: Pointer) -> bool {
    let used = end.and_then(|end| page.get(..end));
    used.is_some_and(|used| XxHash3_128::oneshot(used) == pointer.checksum)
}

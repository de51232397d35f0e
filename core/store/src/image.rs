//! The encoding of an index snapshot ("image"): the state that a store has built from its log up to
//! some record. Startup reads the snapshot and the later records instead of the whole log.
//!
//! A snapshot is derived data. If it is missing, stale or of another version, only startup time is
//! lost. The format therefore needs no compatibility: only the current [version](VERSION) is read.
//! Anything that can be recomputed is omitted, in particular the chains' cuts and the membership.
//! Small items stay in the log and are replayed from there: orphans, fork proofs, and key
//! statements, so that no secret is written to the snapshot.
//!
//! Numbers are varints with seven bits per byte, least significant first. Slot pages are written in
//! their in-memory format ([`crate::dag`]), so startup does not have to decode each slot.

use alloc::vec::Vec;

use quorate_machine::NodeId;

use crate::hash::Hash;

/// The version of the index snapshot format. Increment it with every format change.
pub const VERSION: u64 = 3;

/// Approximate size of the pages in which a snapshot is written, in bytes.
const PAGE_BYTES: usize = 64 << 10;
quorate_machine::limit!(PAGE_BYTES: usize, 64..=2_048);

/// A buffered writer that outputs an index snapshot page by page.
pub struct Sink<'a> {
    page: Vec<u8>,
    write: &'a mut dyn FnMut(&[u8]) -> bool,
    is_open: bool,
}

impl core::fmt::Debug for Sink<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Sink").field("is_open", &self.is_open).finish_non_exhaustive()
    }
}

impl<'a> Sink<'a> {
    /// Creates a sink that passes each page to `write`, until `write` returns `false`.
    pub fn new(write: &'a mut dyn FnMut(&[u8]) -> bool) -> Sink<'a> {
        Sink { page: Vec::with_capacity(PAGE_BYTES::get() * 2), write, is_open: true }
    }

    /// Returns whether the consumer still accepts pages.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Writes a varint.
    pub fn number(&mut self, number: u64) {
        add_number(&mut self.page, number);
    }

    /// Writes `number` as a zigzag-encoded delta from `before`, which is usually small.
    pub fn step(&mut self, before: u64, number: u64) {
        let step = number.wrapping_sub(before) as i64;
        self.number((step << 1 ^ step >> 63) as u64);
    }

    /// Writes bytes without a length prefix.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.page.extend_from_slice(bytes);
        if self.page.len() >= PAGE_BYTES::get() {
            self.flush_page();
        }
    }

    /// Writes bytes with a length prefix.
    pub fn counted(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.bytes(bytes);
    }

    /// Flushes the last page. Returns whether the consumer accepted all pages.
    pub fn end(mut self) -> bool {
        self.flush_page();
        self.is_open
    }

    fn flush_page(&mut self) {
        self.is_open = self.is_open && (self.write)(&self.page);
        self.page.clear();
    }
}

/// Appends a varint to `out`.
pub(crate) fn add_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// A reader of an index snapshot. Its methods return `None` on truncated or invalid input.
#[derive(Clone, Copy, Debug, Default)]
pub struct Source<'a>(&'a [u8]);

impl<'a> Source<'a> {
    /// Creates a reader over `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Source<'a> {
        Source(bytes)
    }

    /// Returns the number of unread bytes.
    #[must_use]
    pub fn left(&self) -> usize {
        self.0.len()
    }

    /// Returns whether all bytes have been read.
    #[must_use]
    pub fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads a varint written by [`Sink::number`].
    #[inline]
    pub fn number(&mut self) -> Option<u64> {
        if let [byte @ ..0x80, rest @ ..] = self.0 {
            self.0 = rest;
            return Some(u64::from(*byte));
        }
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if *byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    /// Reads a delta written by [`Sink::step`], and returns it added to `before`.
    pub fn step(&mut self, before: u64) -> Option<u64> {
        let step = self.number()?;
        Some(before.wrapping_add(step >> 1 ^ (step & 1).wrapping_neg()))
    }

    /// Reads `count` bytes.
    pub fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(bytes)
    }

    /// Reads an item count. Each item takes at least one byte, so a count above the remaining
    /// length is invalid.
    pub fn count(&mut self) -> Option<usize> {
        usize::try_from(self.number()?).ok().filter(|count| *count <= self.0.len())
    }

    /// Reads length-prefixed bytes written by [`Sink::counted`].
    pub fn counted(&mut self) -> Option<&'a [u8]> {
        let count = self.count()?;
        self.bytes(count)
    }

    /// Reads length-prefixed bytes and returns a reader over them.
    pub fn part(&mut self) -> Option<Source<'a>> {
        self.counted().map(Source)
    }

    /// Reads a node ID.
    pub fn id(&mut self) -> Option<NodeId> {
        Some(NodeId(self.bytes(32)?.try_into().ok()?))
    }

    /// Reads a hash.
    pub fn hash(&mut self) -> Option<Hash> {
        Some(Hash(self.bytes(32)?.try_into().ok()?))
    }
}

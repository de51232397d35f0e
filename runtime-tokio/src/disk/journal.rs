//! The journal: a sequence of records in append-only files.
//!
//! The journal complements the record log in [`storage`](crate::disk::storage) for records that must
//! become durable *quickly*: a cluster's promises and entries, for which clients are waiting. A
//! durable commit in an embedded B-tree rewrites pages up to the root, which took 1.4 ms on the
//! benchmark machine. A journal record costs one write and one `fdatasync`, 0.1 ms. The journal has
//! no index and cannot delete individual records. Instead, its writer periodically appends a record
//! that supersedes the earlier ones, and then [trims](Journal::trim) the journal.
//!
//! **Files.** A segment is named after the position of its first record and starts with a header of
//! [`HEADER_BYTES`]. A new segment starts after [`SEGMENT_BYTES`]. A record has the layout
//!
//! ```text
//! CRC-32 u32 | length u32 | position u64 | durable u64 | bytes, zero-padded to a multiple of 8
//! ```
//!
//! Integers are little-endian, and the checksum covers all the fields after it. Files grow by
//! [`GROW_BYTES`] of zeros at a time, which are written rather than just allocated. Overwriting
//! existing bytes changes no file metadata, so the `fdatasync` needs a single write (measured: 92
//! µs, against 143 µs when every append extends the file; the one append in a thousand that grows
//! the file costs 0.4 ms).
//!
//! **Full disk.** If a segment cannot grow, the next one starts early, in a file of the node's reserve.
//!
//! **Torn tail.** Records are appended in groups with one `fdatasync` each, and no record of a
//! group is acknowledged before that call returns. A crash may therefore leave any part of the
//! *last* group without losing acknowledged data: the tail is truncated and
//! [reported](Journal::cut). Corruption in an earlier group is different, because it may affect a
//! vote that no other node remembers, so the journal refuses to open. The records themselves
//! distinguish the two cases. `durable` is the position below which all records were durable when
//! the record was written. If the record at position `p` is unreadable and any intact later record
//! has `durable` greater than `p`, then `p` was durable. Corruption in the last group looks like a
//! torn tail, and a missing end like none at all. A cluster member therefore keeps the journal's
//! length in a second file: see `seal`.
//!
//! **I/O errors.** After a failed write or `fdatasync` the contents of the disk are unknown, and a
//! second, successful `fdatasync` proves nothing: the kernel may have dropped the pages, or may
//! serve cached data that it never wrote (Rebello et al., *Can Applications Recover from fsync
//! Failures?*, 2020). The journal then rejects all further writes. Only the last group can be
//! affected, so reopening the journal reads that group from the disk, bypassing the cache, and
//! writes it again before relying on it.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorate_cluster::cluster::Seal;

use crate::disk::storage::{StorageError, io_error};
use crate::disk::{files, reserve};

mod disk;
mod monitor;
mod salvage;
mod seal;
mod segment;

pub use disk::{Directory, Disk, Memory};
pub(crate) use monitor::{Monitor, Place};
pub(crate) use salvage::salvage;
pub(crate) use seal::SealFile;
pub use segment::HEADER_BYTES;
use segment::{ValidPrefix, encode_record, header};

/// Segment length, in bytes, at which a new segment is started.
pub const SEGMENT_BYTES: u64 = 16 << 20;

/// Segment files grow in multiples of this number of bytes.
pub const GROW_BYTES: u64 = 256 << 10;

/// Maximum length of a record, in bytes.
pub const MAX_RECORD_BYTES: usize = u32::MAX as usize;

/// Maximum capacity of the write buffer that is retained after an append, in bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// An append-only sequence of records with a single writer. See the [module documentation](self).
pub struct Journal {
    disk: Box<dyn Disk>,
    segment_bytes: u64,
    /// The first position of each segment, in ascending order.
    segments: Vec<u64>,
    /// Offset of the next record in the last segment. `written` is that segment's length, including
    /// zero padding.
    offset: u64,
    written: u64,
    next: u64,
    cut: Option<TornTail>,
    failed: bool,
    buffer: Vec<u8>,
    /// A file to create before the next append returns.
    marker: Option<PathBuf>,
    /// Set if the journal has a seal file, and can be scrubbed.
    monitor: Option<Arc<Monitor>>,
}

/// A journal tail that was torn by a crash and has been truncated. None of it had been
/// acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}: truncated {bytes} bytes at offset {offset} that were torn by a crash")]
pub struct TornTail {
    /// Name of the segment file.
    pub file: String,
    /// Offset in the segment at which it was truncated.
    pub offset: u64,
    /// Number of bytes discarded, in this segment and later ones.
    pub bytes: u64,
    /// Position of the first discarded record.
    pub position: u64,
}

/// Its errors are wrapped, so that they do not pass for damage to the journal.
type Hook<'a> = &'a mut dyn FnMut() -> io::Result<()>;

impl Journal {
    /// Opens the journal in the directory `path`. If the directory does not exist, the first append
    /// creates it. The caller must ensure exclusive access; in a data directory, the lock on the
    /// record log does that.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Journal`] if a record that was durable is unreadable, and otherwise
    /// any file system error.
    pub fn open(path: &Path) -> Result<Journal, StorageError> {
        Self::with_disk(Directory::new(path))
    }

    /// Like [`open`](Self::open), but erases a torn tail only once `on_torn_tail` has succeeded.
    pub(crate) fn open_noting(
        path: &Path,
        on_torn_tail: Hook<'_>,
    ) -> Result<Journal, StorageError> {
        Self::load(Directory::new(path), SEGMENT_BYTES, on_torn_tail)
    }

    /// Opens a journal on a custom disk, such as one that injects faults.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open).
    pub fn with_disk(disk: impl Disk) -> Result<Journal, StorageError> {
        Self::with_segments(disk, SEGMENT_BYTES)
    }

    /// Like `with_disk`, but with a custom segment length, so that tests can exercise segment
    /// removal.
    ///
    /// # Errors
    ///
    /// See [`open`](Self::open).
    pub fn with_segments(disk: impl Disk, segment_bytes: u64) -> Result<Journal, StorageError> {
        Self::load(disk, segment_bytes, &mut || Ok(()))
    }

    fn load(
        disk: impl Disk,
        segment_bytes: u64,
        on_torn_tail: Hook<'_>,
    ) -> Result<Journal, StorageError> {
        let segments = disk.list().map_err(io_error)?;
        let mut journal = Journal {
            next: segments.first().copied().unwrap_or(0),
            disk: Box::new(disk),
            segment_bytes,
            segments,
            offset: 0,
            written: 0,
            cut: None,
            failed: false,
            buffer: Vec::new(),
            marker: None,
            monitor: None,
        };
        journal.check(on_torn_tail)?;
        Ok(journal)
    }

    /// Creates the file `marker` before the next append returns, so that a journal which disappears
    /// later can be told from one that never existed.
    pub(crate) fn mark_next_append(&mut self, marker: PathBuf) {
        self.marker = Some(marker);
    }

    /// Shares the journal's layout with `monitor`, and writes seals to its file.
    pub(crate) fn set_monitor(&mut self, monitor: Arc<Monitor>) {
        self.monitor = Some(monitor);
        self.share_layout();
    }

    fn share_layout(&self) {
        if let Some(monitor) = &self.monitor {
            let mut layout = monitor.layout();
            layout.segments.clone_from(&self.segments);
            layout.next = self.next;
        }
    }

    /// Makes an empty journal begin at `position`, so that no old copy of it seems to be longer.
    pub(crate) fn begin_at(&mut self, position: u64) {
        assert!(self.segments.is_empty(), "the journal must be empty");
        self.next = position;
    }

    /// Returns whether the last write was torn, or the last file has a length that no write leaves.
    pub(crate) fn has_ragged_end(&self) -> bool {
        self.cut.is_some() || !self.written.is_multiple_of(GROW_BYTES)
    }

    /// Like [`append`](Self::append), and records `seal` as the summary of all records.
    pub(crate) fn append_sealed(
        &mut self,
        records: &[(u64, Bytes)],
        seal: Option<Seal>,
    ) -> Result<(), StorageError> {
        let (Some(monitor), Some(seal)) = (self.monitor.clone(), seal) else {
            return self.append(records);
        };
        self.usable()?;
        if seal.precedes_records() && monitor.seal().must_sync(&seal) {
            monitor.seal().write(self.next, seal).map_err(io_error)?;
        }
        self.append(records)?;
        let sealed = monitor.seal().write(self.next, seal);
        self.failed = sealed.is_err();
        sealed.map_err(io_error)
    }

    /// Records that the journal was closed with every acknowledged record in its seal.
    pub(crate) fn close(self) -> io::Result<()> {
        self.monitor.filter(|_| !self.failed).map_or(Ok(()), |monitor| monitor.seal().close())
    }

    /// Returns the position of the next record. Positions are consecutive and are never reused,
    /// except for those of a torn tail.
    #[must_use]
    pub fn next_position(&self) -> u64 {
        self.next
    }

    /// Returns the torn tail that was truncated when the journal was opened, if any.
    #[must_use]
    pub fn cut(&self) -> Option<&TornTail> {
        self.cut.as_ref()
    }

    /// Returns the number of segments on disk.
    #[must_use]
    pub fn segments(&self) -> usize {
        self.segments.len()
    }

    /// Iterates over all current records, in order.
    pub fn records(&self) -> impl Iterator<Item = Result<(u64, Bytes), StorageError>> {
        self.segments.iter().flat_map(|&first| {
            let (records, failed) = match self.disk.read(first) {
                Ok(bytes) => (segment::records(bytes.into(), first), None),
                Err(error) => (Vec::new(), Some(Err(io_error(error)))),
            };
            records.into_iter().map(Ok).chain(failed)
        })
    }

    /// Appends `records` as one group and returns when all of them are durable. A crash before that
    /// may leave any part of the group. Positions must be consecutive, starting at
    /// [`next_position`](Self::next_position).
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::DiskFull`] or another disk error. The journal is unusable
    /// afterwards.
    pub fn append(&mut self, records: &[(u64, Bytes)]) -> Result<(), StorageError> {
        self.usable()?;
        let appended = self.append_group(records);
        self.failed = appended.is_err();
        self.share_layout();
        appended.map_err(io_error)
    }

    /// Deletes the segments that contain only records below the position `before`. The last segment
    /// is never deleted.
    ///
    /// # Errors
    ///
    /// Fails on a disk error. The journal is unusable afterwards.
    pub fn trim(&mut self, before: u64) -> Result<(), StorageError> {
        self.usable()?;
        let removable = self.segments.iter().skip(1).take_while(|first| **first <= before).count();
        let removable: Vec<u64> = self.segments.drain(..removable).collect();
        self.share_layout();
        for first in removable {
            // Make each removal durable before the next. If a crash restored an earlier segment but
            // not a later one, the gap would look like lost data.
            let removed = self.disk.remove(first).and_then(|()| self.disk.sync_names());
            if let Err(error) = removed {
                self.failed = true;
                return Err(io_error(error));
            }
        }
        Ok(())
    }

    fn usable(&self) -> Result<(), StorageError> {
        if self.failed {
            return Err(StorageError::Io(io::Error::other(
                "unusable after an earlier failure; see the first error",
            )));
        }
        Ok(())
    }

    fn append_group(&mut self, records: &[(u64, Bytes)]) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        let is_damaged =
            self.monitor.as_ref().is_some_and(|it| std::mem::take(&mut it.layout().needs_segment));
        let is_full = self.segments.is_empty() || self.offset >= self.segment_bytes;

        self.buffer.clear();
        for (next, (position, record)) in (self.next..).zip(records) {
            assert!(*position == next, "got position {position}, expected {next}");
            if record.len() > MAX_RECORD_BYTES {
                return Err(io::Error::other("the record exceeds the limit of 4 GiB"));
            }
            encode_record(next, self.next, record, &mut self.buffer);
        }

        // A segment without records would have the name of the new one.
        let may_end = self.segments.last() != Some(&self.next);
        let is_new_segment = is_full || (is_damaged || !self.make_room()?) && may_end;
        if is_new_segment {
            self.disk.create(self.next)?;
            self.segments.push(self.next);
            (self.offset, self.written) = (0, 0);
            self.buffer.splice(..0, header(self.next));
            self.make_room()?;
        }

        let segment = self.segments[self.segments.len() - 1];
        let end = self.offset + self.buffer.len() as u64;
        if end > self.written {
            self.written = end.next_multiple_of(GROW_BYTES);
            self.buffer.resize((self.written - self.offset) as usize, 0);
        }
        self.disk.write(segment, self.offset, &self.buffer)?;
        self.disk.sync(segment)?;
        if is_new_segment {
            // If a power failure lost the new directory entry, all acknowledged records in the file
            // would be lost too.
            self.disk.sync_names()?;
        }
        if let Some(marker) = self.marker.take() {
            let empty = |_: &_| Ok(Vec::new());
            files::replace(&marker, empty)
                .or_else(|error| reserve::rescue(&marker, error, empty))?;
        }
        self.offset = end;
        self.next += records.len() as u64;
        self.buffer.shrink_to(BUFFER_BYTES);
        Ok(())
    }

    /// Returns false if the group in the buffer should go to a new segment, because the last cannot grow.
    fn make_room(&mut self) -> io::Result<bool> {
        let end = self.offset + self.buffer.len() as u64;
        if end <= self.written {
            return Ok(true);
        }
        let segment = self.segments[self.segments.len() - 1];
        self.disk.make_room(segment, end.next_multiple_of(GROW_BYTES))
    }

    /// Verifies all segments and finds the end of the journal.
    fn check(&mut self, on_torn_tail: Hook<'_>) -> Result<(), StorageError> {
        if let Some(&last) = self.segments.last() {
            self.disk.recall(last).map_err(io_error)?;
        }
        for n in 0..self.segments.len() {
            let first = self.segments[n];
            let bytes = self.disk.read(first).map_err(io_error)?;
            // A segment that does not start where the previous one ends contributes no valid
            // records.
            let goes_on = first == self.next;
            let nothing = ValidPrefix { offset: 0, next: self.next, group: 0 };
            let found = if goes_on { segment::check(&bytes, first) } else { nothing };
            let is_whole = found.offset > 0 && segment::is_blank(&bytes[found.offset..]);
            self.next = found.next;
            (self.offset, self.written) = (found.offset as u64, bytes.len() as u64);
            if !is_whole {
                self.recover_torn_tail(n, &bytes, on_torn_tail)?;
                return self.rewrite_last_group(n, found.group, &bytes[..found.offset]);
            }
            if n + 1 == self.segments.len() {
                self.rewrite_last_group(n, found.group, &bytes)?;
            }
        }
        Ok(())
    }

    /// Rewrites and fsyncs the last group of segment `n`, which starts at the offset `group`. Its
    /// original fsync may have failed or never returned.
    fn rewrite_last_group(
        &mut self,
        n: usize,
        group: usize,
        bytes: &[u8],
    ) -> Result<(), StorageError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let segment = self.segments[n];
        let written = self.disk.write(segment, group as u64, &bytes[group..]);
        written
            .and_then(|()| self.disk.sync(segment))
            .and_then(|()| self.disk.sync_names())
            .map_err(io_error)
    }

    /// Handles an invalid record in segment `n`, whose contents are `bytes`. Truncates the journal
    /// there, or fails if a later record shows that the invalid one was durable.
    fn recover_torn_tail(
        &mut self,
        n: usize,
        bytes: &[u8],
        on_torn_tail: Hook<'_>,
    ) -> Result<(), StorageError> {
        let (first, offset, position) = (self.segments[n], self.offset, self.next);
        let rest = &bytes[offset as usize..];
        let mut lost = rest.len();
        let mut was_durable = first < position && offset == 0;
        was_durable |= segment::shows_durable(rest, position);
        for &later in &self.segments[n + 1..] {
            let bytes = self.disk.read(later).map_err(io_error)?;
            was_durable |= segment::shows_durable(&bytes, position);
            lost += bytes.len();
        }
        let file = self.disk.name(first);
        if was_durable {
            return Err(StorageError::Journal { file, offset, position });
        }
        on_torn_tail().map_err(io::Error::other).map_err(io_error)?;
        self.truncate_tail(n, rest.len()).map_err(io_error)?;
        self.cut = Some(TornTail { file, offset, bytes: lost as u64, position });
        Ok(())
    }

    /// Erases a torn tail by zeroing `length` bytes of segment `n` and deleting the later segments,
    /// so that no part of it can reappear after newly appended records.
    fn truncate_tail(&mut self, n: usize, length: usize) -> io::Result<()> {
        let whole = if self.offset == 0 { n } else { n + 1 };
        for &segment in self.segments[whole..].iter().rev() {
            self.disk.remove(segment)?;
        }
        self.segments.truncate(whole);
        if self.offset == 0 {
            // Make the next append start a new segment.
            self.offset = self.segment_bytes;
        } else {
            self.disk.write(self.segments[n], self.offset, &vec![0; length])?;
            self.disk.sync(self.segments[n])?;
        }
        self.disk.sync_names()
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { segments, next, .. } = self;
        f.debug_struct("Journal").field("segments", segments).field("next", next).finish()
    }
}

#[cfg(test)]
mod tests;

//! The write-ahead log (WAL), in which a change becomes durable sooner than in the record log's
//! database.
//!
//! A durable database commit writes all pages up to the root and waits for them. In the WAL, a
//! group of changes is one write into a preallocated file and one `fdatasync`. A WAL checkpoint
//! later moves many groups into the database in one background commit. Until then they are also
//! kept in memory for readers: see [`Recent`]. A second journal would do the same, but writers
//! would wait while it starts a new segment.
//!
//! **The file** is a ring buffer of groups. Each starts at a multiple of 8 and has the layout
//!
//! ```text
//! CRC-32 u32 | length u32 | salt u64 | number u64 | changes, zero-padded to a multiple of 8
//! ```
//!
//! Integers are little-endian, and the checksum covers all the fields after it. The changes are
//! encoded with postcard: the log's next position after the group, the records written with their
//! positions, and the positions deleted. The *salt* is a random number chosen when the file is
//! created, so that a record cannot be crafted to look like a group. Group numbers are consecutive.
//! A group's space is reused once it is durable in the database. Each database commit stores the
//! number of the first group that it does not contain: see [`WalPosition`]. Whichever commit survives a
//! crash therefore determines which groups to replay, wherever they are in the ring.
//!
//! **After a crash**, the missing groups are replayed into the database, in order and durably,
//! before anything is read. The last group may be torn, in which case it was never acknowledged. If
//! a valid group follows an invalid one, the invalid one was durable, and the log is corrupt.
//! Cached data that the kernel failed to write is harmless here, because replay writes it to the
//! database. If the disk is full, the groups stay in the WAL until there is space, and the WAL is
//! rewritten to guard against such cached data. A log can thus be read and pruned on a full disk.
//!
//! **A change that does not fit** in the WAL is committed directly to the database, together with
//! all earlier ones. So are the first few changes, since most commands write no more than that, and
//! all changes after a WAL write has failed.
//!
//! Versions without WAL support refuse to open a database that may have a WAL. They can read it
//! after a clean close, which removes the WAL.

use std::collections::VecDeque;
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{FILE_NAME, StorageError, pack};
use crate::disk::files;

/// Maximum size of the WAL, in bytes. Tests may use a smaller one.
pub(super) const WAL_BYTES: u64 = 8 << 20;

/// A WAL checkpoint is due once the WAL holds its maximum size divided by this number.
const CHECKPOINT_DIVISOR: u64 = 4;

/// Initial size of the WAL, in bytes. It doubles whenever it must grow, because an append that
/// extends the file has to wait for the file system's journal.
const FIRST_BYTES: u64 = 64 << 10;

/// Number of changes committed directly to the database before the WAL is created.
const CHANGES_BEFORE_WAL: u32 = 16;

/// Length of a group's header, in bytes. Groups start at multiples of `ALIGN`.
const HEADER_BYTES: usize = 24;
const ALIGN: usize = 8;

/// Allowance for the inner B-tree pages that a WAL checkpoint writes, in bytes.
const SPARE_BYTES: u64 = 1 << 20;

/// Maximum capacity of the write buffer that is retained after an append, in bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// Storage for the WAL file. A crash may lose or tear a write until the file is fsynced.
pub trait WalDisk: fmt::Debug + Send {
    /// Creates an empty file, replacing any existing one, and makes its directory entry durable.
    fn create(&mut self) -> io::Result<()>;
    /// Reads the whole file, or returns `None` if it does not exist.
    fn read(&self) -> io::Result<Option<Vec<u8>>>;
    /// Writes all of `bytes` at `offset`, which is at most the file's length.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes all writes durable.
    fn sync(&mut self) -> io::Result<()>;
    /// Removes the file if it exists.
    fn remove(&mut self) -> io::Result<()>;
    /// Returns whether the log's disk has space for `bytes` more bytes.
    fn has_room(&self, bytes: u64) -> bool {
        let _ = bytes;
        true
    }
}

/// The WAL file next to the record log.
#[derive(Debug)]
pub(super) struct WalFile {
    path: PathBuf,
    file: Option<File>,
}

impl WalFile {
    /// Refers to the WAL of the log in the directory `path`.
    pub(super) fn log_in(path: &Path) -> WalFile {
        WalFile { path: path.join(FILE_NAME).with_extension("wal"), file: None }
    }

    /// Returns the open file, which an earlier process may have created.
    fn file(&mut self) -> io::Result<&File> {
        if self.file.is_none() {
            self.file = Some(File::options().write(true).open(&self.path)?);
        }
        self.file.as_ref().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl WalDisk for WalFile {
    fn create(&mut self) -> io::Result<()> {
        self.remove()?;
        self.file = Some(files::create(&self.path)?);
        files::sync_parent_dir(&self.path)
    }

    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file()?.write_all_at(bytes, offset)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file()?.sync_data()
    }

    fn remove(&mut self) -> io::Result<()> {
        self.file = None;
        files::remove(&self.path)
    }

    fn has_room(&self, bytes: u64) -> bool {
        let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let free = files::free_bytes(folder.unwrap_or(Path::new(".")));
        free.is_ok_and(|free| free >= bytes)
    }
}

/// A set of changes that is applied to the log atomically.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Changes {
    /// The log's next position after these changes.
    pub(super) next: u64,
    /// The records to write, in their stored form.
    pub(super) written: Vec<(u64, Bytes)>,
    /// The positions to delete, after the writes.
    pub(super) forgotten: Vec<u64>,
}

impl Changes {
    /// Returns whether any of the written records is compressed.
    pub(super) fn are_packed(&self) -> bool {
        self.written.iter().any(|(_, stored)| pack::is_packed(stored))
    }
}

/// The WAL checkpoint position stored in the database, which does not contain the groups from
/// `number` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WalPosition {
    salt: u64,
    number: u64,
}

impl WalPosition {
    pub(super) fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.salt) << 64 | u128::from(self.number)).to_le_bytes()
    }

    /// Returns whether both positions are in the same WAL file.
    pub(super) fn is_in_wal_of(self, other: WalPosition) -> bool {
        self.salt == other.salt
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<WalPosition, StorageError> {
        let bytes = bytes.try_into();
        let both = u128::from_le_bytes(
            bytes.map_err(|_| damaged("the checkpoint position is truncated"))?,
        );
        Ok(WalPosition { salt: (both >> 64) as u64, number: both as u64 })
    }
}

/// A WAL group that is not checkpointed yet.
#[derive(Debug)]
pub(super) struct Group {
    number: u64,
    range: Range<u64>,
    pub(super) changes: Changes,
}

/// The in-memory copy of the WAL groups that are not checkpointed yet, in write order.
#[derive(Debug, Default)]
pub(super) struct Recent {
    salt: Option<u64>,
    /// The number of the first group, or of the next one if there are none.
    first: u64,
    groups: VecDeque<Arc<Group>>,
    /// For each changed position, the number of the last group that changed it and the record,
    /// which is `None` if it was deleted.
    records: SortedMap<u64, (u64, Option<Bytes>)>,
    bytes: u64,
}

impl Recent {
    /// Returns the record at `position` if a pending group changed it. The inner `None` means that
    /// it was deleted.
    pub(super) fn get(&self, position: u64) -> Option<Option<Bytes>> {
        self.records.get(&position).map(|(_, record)| record.clone())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns the pending changes from the position `first` on, in order.
    pub(super) fn from(&self, first: u64) -> VecDeque<(u64, Option<Bytes>)> {
        let changed = self.records.range(first..);
        changed.map(|(position, (_, record))| (*position, record.clone())).collect()
    }

    /// Returns an upper estimate of the disk space needed to checkpoint all groups, in bytes.
    pub(super) fn needed_bytes(&self) -> u64 {
        2 * self.bytes + SPARE_BYTES
    }

    /// Creates the state for the `groups` recovered from a WAL whose checkpoint position is `mark`.
    pub(super) fn recovered(mark: WalPosition, groups: Vec<Group>) -> Recent {
        let mut recent = Recent { salt: Some(mark.salt), first: mark.number, ..Recent::default() };
        groups.into_iter().for_each(|group| recent.push(group));
        recent
    }

    /// Returns the number of pending groups.
    pub(super) fn count(&self) -> usize {
        self.groups.len()
    }

    /// Returns how many of the oldest groups fit into `bytes`. The result is at least one if there
    /// are any.
    pub(super) fn count_within(&self, bytes: u64) -> usize {
        let mut left = bytes;
        let fits = |group: &&Arc<Group>| {
            let length = group.range.end - group.range.start;
            let fits = left >= length;
            left = left.saturating_sub(length);
            fits
        };
        self.groups.iter().take_while(fits).count().max(self.groups.len().min(1))
    }

    /// Returns up to `most` of the oldest groups, and the checkpoint position to store with them.
    pub(super) fn oldest(&self, most: usize) -> (Vec<Arc<Group>>, Option<WalPosition>) {
        let oldest: Vec<Arc<Group>> = self.groups.iter().take(most).cloned().collect();
        let number = self.first + oldest.len() as u64;
        (oldest, self.salt.map(|life| WalPosition { salt: life, number }))
    }

    /// Drops the oldest `count` groups, which are now durable in the database.
    pub(super) fn drop_checkpointed(&mut self, count: usize) {
        for group in self.groups.drain(..count) {
            let Changes { written, forgotten, .. } = &group.changes;
            for position in written.iter().map(|(position, _)| position).chain(forgotten) {
                if self.records.get(position).is_some_and(|(by, _)| *by == group.number) {
                    self.records.remove(position);
                }
            }
            self.bytes -= group.range.end - group.range.start;
            self.first = group.number + 1;
        }
    }

    fn push(&mut self, group: Group) {
        let Group { number, ref range, ref changes } = group;
        for (position, record) in &changes.written {
            self.records.insert(*position, (number, Some(record.clone())));
        }
        for position in &changes.forgotten {
            self.records.insert(*position, (number, None));
        }
        self.bytes += range.end - range.start;
        self.groups.push_back(Arc::new(group));
    }

    /// Returns an offset at which a group of `length` bytes fits into a ring of at most `most`
    /// bytes.
    fn find_offset(&self, length: u64, most: u64) -> Option<u64> {
        let (Some(first), Some(last)) = (self.groups.front(), self.groups.back()) else {
            return (length <= most).then_some(0);
        };
        let (start, end) = (first.range.start, last.range.end);
        if last.range.start < start {
            // The ring has wrapped around to the start of the file.
            return (end + length <= start).then_some(end);
        }
        if end + length <= most { Some(end) } else { (length <= start).then_some(0) }
    }
}

/// The WAL writer.
#[derive(Debug, Default)]
pub(super) struct Wal {
    /// The WAL's storage, or `None` if all changes go directly to the database.
    disk: Option<Box<dyn WalDisk>>,
    most_bytes: u64,
    /// Number of changes made before the file was created.
    quiet: u32,
    salt: Option<u64>,
    /// The number of the next group.
    number: u64,
    /// The file's current length, in bytes.
    length: u64,
    buffer: Vec<u8>,
}

impl Wal {
    /// Creates a writer for a WAL of at most `most_bytes` on `disk`. The file is created after
    /// enough writes, unless `recent` has groups from an existing one.
    pub(super) fn on(disk: Box<dyn WalDisk>, most_bytes: u64, recent: &Recent) -> Wal {
        let (life, number) = (recent.salt, recent.first + recent.groups.len() as u64);
        let existing = if life.is_some() { disk.read().ok().flatten() } else { None };
        let length = existing.map_or(0, |bytes| bytes.len() as u64);
        Wal { disk: Some(disk), most_bytes, salt: life, number, length, ..Wal::default() }
    }

    /// Returns whether the log's disk has space to checkpoint all pending groups.
    pub(super) fn has_room(&self, recent: &Mutex<Recent>) -> bool {
        let needed = lock(recent).needed_bytes();
        self.disk.as_ref().is_none_or(|disk| disk.has_room(needed))
    }

    /// Returns whether the WAL holds enough data for a checkpoint to be due.
    pub(super) fn is_full(recent: &Recent) -> bool {
        recent.bytes >= WAL_BYTES / CHECKPOINT_DIVISOR
    }

    /// Makes `changes` durable in the WAL and adds them to `recent`. If that is not possible,
    /// returns them for a direct database commit.
    pub(super) fn append(
        &mut self,
        changes: Changes,
        recent: &Mutex<Recent>,
    ) -> Result<(), Changes> {
        let Some(life) = self.salt else {
            self.begin(recent);
            return Err(changes);
        };
        let Some(disk) = &mut self.disk else { return Err(changes) };
        let least: u64 = changes.written.iter().map(|(_, record)| record.len() as u64).sum();
        if least > self.most_bytes {
            return Err(changes);
        }
        encode_group(life, self.number, &changes, &mut self.buffer);
        let length = self.buffer.len() as u64;
        let Some(start) = lock(recent).find_offset(length, self.most_bytes) else {
            return Err(changes);
        };
        let range = start..start + length;
        if range.end > self.length {
            self.length = range.end.next_power_of_two().max(FIRST_BYTES).min(self.most_bytes);
            self.buffer.resize((self.length - start) as usize, 0);
        }
        if let Err(error) = disk.write(start, &self.buffer).and_then(|()| disk.sync()) {
            self.give_up(&error, recent);
            return Err(changes);
        }
        self.buffer.shrink_to(BUFFER_BYTES);
        lock(recent).push(Group { number: self.number, range, changes });
        self.number += 1;
        Ok(())
    }

    /// Creates the file after enough changes. The first group is written only after a database
    /// commit refers to the file.
    fn begin(&mut self, recent: &Mutex<Recent>) {
        let Some(disk) = &mut self.disk else { return };
        self.quiet += 1;
        if self.quiet <= CHANGES_BEFORE_WAL {
            return;
        }
        if let Err(error) = disk.create() {
            return self.give_up(&error, recent);
        }
        let life =
            Some(getrandom::u64().expect("the operating system's random number generator failed"));
        (self.salt, lock(recent).salt) = (life, life);
    }

    /// Detaches the WAL, so that later commits no longer refer to it. Returns whether there was
    /// one.
    pub(super) fn end(&mut self, recent: &Mutex<Recent>) -> bool {
        lock(recent).salt = None;
        self.salt.take().is_some()
    }

    /// Removes the file, to which the database no longer refers.
    pub(super) fn remove(&mut self) {
        if let Some(disk) = &mut self.disk {
            clear(disk.as_mut());
        }
    }

    /// Like [`remove`](Self::remove), and prepares for a new file.
    pub(super) fn restart(&mut self, recent: &Mutex<Recent>) {
        self.remove();
        (self.number, self.length, lock(recent).first) = (0, 0, 0);
    }

    fn give_up(&mut self, error: &io::Error, recent: &Mutex<Recent>) {
        warn!(%error, "cannot write the WAL: committing all changes directly to the record log");
        self.end(recent);
        self.disk = None;
    }
}

/// Removes an obsolete WAL file. If that fails or a crash undoes it, the database still shows that
/// the file is obsolete.
pub(super) fn clear(disk: &mut dyn WalDisk) {
    if let Err(error) = disk.remove() {
        warn!(%error, "cannot remove the obsolete WAL file");
    }
}

/// Returns, in order, the groups in the WAL on `disk` from the checkpoint position `mark` on. Also
/// returns whether the file shows that it once had more, which a torn write rarely imitates.
pub(super) fn read_pending(
    disk: &dyn WalDisk,
    mark: WalPosition,
) -> Result<(Vec<Group>, bool), StorageError> {
    let bytes =
        disk.read().map_err(super::io_error)?.ok_or_else(|| damaged("the file is missing"))?;
    let found = groups(&bytes, mark.salt);
    let lacking = found.range(mark.number..).zip(mark.number..);
    let lacking = lacking.map(|((number, (range, changes)), next)| {
        // A group is written only after its predecessor is durable, so a gap means corruption.
        let changes = (*number == next).then_some(changes);
        let changes = changes.and_then(|changes| postcard::from_bytes(changes).ok());
        let changes = changes.ok_or_else(|| damaged("a group cannot be read"))?;
        Ok(Group { number: *number, range: range.clone(), changes })
    });
    let length = bytes.len() as u64;
    let is_truncated = length > 0 && (length < FIRST_BYTES || !length.is_power_of_two());
    Ok((
        lacking.collect::<Result<_, StorageError>>()?,
        is_truncated || has_lost_groups(&bytes, mark),
    ))
}

/// Returns the place and the encoded changes of each valid group with the salt `life`, by number.
fn groups(bytes: &[u8], life: u64) -> SortedMap<u64, (Range<u64>, &[u8])> {
    let (mut found, mut at) = (SortedMap::new(), 0);
    while at < bytes.len() {
        let group = open(&bytes[at..], life);
        let end = at + group.map_or(ALIGN, |(.., length)| length);
        found.extend(group.map(|(number, changes, _)| (number, (at as u64..end as u64, changes))));
        at = end;
    }
    found
}

/// Returns whether a WAL with the contents `bytes` has no trace of the last group before `mark`,
/// nor of a later one that could have overwritten it.
pub(super) fn has_lost_groups(bytes: &[u8], mark: WalPosition) -> bool {
    let (words, _) = bytes.as_chunks::<ALIGN>();
    let is_recent = |pair: &[[u8; ALIGN]]| {
        u64::from_le_bytes(pair[0]) == mark.salt
            && u64::from_le_bytes(pair[1]) >= mark.number.saturating_sub(1)
    };
    let is_unused = bytes.is_empty() && mark.number == 0;
    !is_unused && !words.windows(2).any(is_recent)
}

/// Returns the latest stored form of each record that a valid group in `bytes` has written.
pub(super) fn all_records(bytes: &[u8]) -> SortedMap<u64, Bytes> {
    // The file starts with a group. A salt from anywhere else could be part of a record.
    let salt = bytes.get(8..).and_then(<[u8]>::first_chunk::<8>).copied().unwrap_or_default();
    let mut records = SortedMap::new();
    for (_, changes) in groups(bytes, u64::from_le_bytes(salt)).into_values() {
        let written = postcard::from_bytes::<Changes>(changes).map(|changes| changes.written);
        records.extend(written.unwrap_or_default());
    }
    records
}

/// Rewrites the WAL on `disk`, because the page cache may contain data that the kernel failed to
/// write.
pub(super) fn write_again(disk: &mut dyn WalDisk) -> Result<(), StorageError> {
    let bytes = disk.read().map_err(super::io_error)?.unwrap_or_default();
    disk.write(0, &bytes).and_then(|()| disk.sync()).map_err(super::io_error)
}

pub(super) fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

fn damaged(what: &str) -> StorageError {
    StorageError::Damaged(format!("its WAL, which holds the latest changes: {what}"))
}

/// Encodes a group into `out`, replacing its contents.
fn encode_group(life: u64, number: u64, changes: &Changes, out: &mut Vec<u8>) {
    out.clear();
    out.extend_from_slice(&[0; 8]);
    out.extend_from_slice(&life.to_le_bytes());
    out.extend_from_slice(&number.to_le_bytes());
    postcard::to_extend(changes, out).expect("serializing to a Vec cannot fail");
    let length = (out.len() - HEADER_BYTES) as u32;
    out[4..8].copy_from_slice(&length.to_le_bytes());
    let sum = crc32fast::hash(&out[4..]);
    out[..4].copy_from_slice(&sum.to_le_bytes());
    out.resize(out.len().next_multiple_of(ALIGN), 0);
}

/// Decodes a valid group with the salt `life` at the start of `bytes`. Returns its number, its
/// encoded changes and its padded length.
fn open(bytes: &[u8], life: u64) -> Option<(u64, &[u8], usize)> {
    let u64_at = |at: usize| Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?));
    let (sum_and_length, of, number) = (u64_at(0)?, u64_at(8)?, u64_at(16)?);
    if of != life {
        return None;
    }
    let end = HEADER_BYTES.checked_add((sum_and_length >> 32) as usize)?;
    let sound = crc32fast::hash(bytes.get(4..end)?) == sum_and_length as u32;
    sound.then(|| (number, &bytes[HEADER_BYTES..end], end.next_multiple_of(ALIGN)))
}

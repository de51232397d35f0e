//! The primitive operations on a database file and on its replica's directory.

mod error;

use alloc::string::String;

use bytes::Bytes;

use super::record::{AppliedMark, Fingerprint, Phase, ReplicaRecord, Stored};
use crate::Position;

pub use error::{DiskError, FileError, FileErrorKind, ReplicaError};

/// A question that [`Disk::probe`] answers from the metadata of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Probe {
    /// Whether the replica has a log.
    Log,
    /// Whether a file exists at the database's path.
    Database,
    /// Whether a WAL exists and is not empty.
    Wal,
    /// Whether the sentinel exists and is still empty.
    Sentinel,
    /// Whether the file was written after SQLite last closed it. SQLite deletes the WAL after its last
    /// write, so such a file is newer than its directory.
    WriteAfterClose,
}

/// Selects the commits that [`Disk::capture`] includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reach {
    /// Only the commits that are visible to other programs.
    Committed,
    /// Also a commit that is written, but still waits for its fsync.
    Written,
}

/// A database file, and the directory with its replica's log and record.
///
/// The file is closed, open as a replica (after [`open`](Self::open) or [`take`](Self::take)), or
/// followed (after [`follow`](Self::follow)). The caller keeps track of which.
#[expect(clippy::missing_errors_doc, reason = "each method fails if its I/O does")]
pub trait Disk<E: DiskError = String> {
    /// The name of another database file: a quarantined one, or one prepared for a restore.
    type Name;

    /// Answers a question. A file that cannot be examined is an error, and never counts as missing.
    fn probe(&self, probe: Probe) -> Result<bool, FileError>;

    /// Reads the replica's record.
    fn read_record(&self) -> Result<Stored<ReplicaRecord>, E>;
    /// Replaces the record atomically and durably, and makes earlier removals durable.
    fn write_record(&mut self, record: &ReplicaRecord) -> Result<(), E>;
    /// Removes the log and the fetched pages, and durably creates an empty log.
    fn discard_log(&mut self) -> Result<(), E>;

    /// Returns the database's path, for messages.
    fn path(&self) -> String;
    /// Returns the database's path in a form that stays the same if the data directory is moved.
    fn location(&self) -> Option<String>;
    /// Returns the fingerprint of the file at the database's path.
    fn fingerprint(&self) -> Result<Fingerprint, FileError>;
    /// Returns the checksum of the closed database, including its WAL, if it passed through one of
    /// these states.
    fn goes_on_from(&self, checksums: &[u64]) -> Result<Option<u64>, FileError>;
    /// Reads the closed file without its WAL, and returns the checksum over all pages, if the disk can.
    fn checksum_at_rest(&self) -> Result<Option<u64>, FileError>;
    /// Moves the WAL out of the way, and removes its index.
    fn move_wal(&mut self) -> Result<(), E>;
    /// Creates the sentinel: an empty WAL index, which SQLite fills or removes when it opens the
    /// database.
    fn create_sentinel(&mut self) -> Result<(), E>;
    /// Removes the sentinel.
    fn remove_sentinel(&mut self) -> Result<(), E>;
    /// Creates the database's missing parent directories.
    fn create_directories(&mut self) -> Result<(), E>;
    /// Gives the database the owner and mode that it has on the primary.
    fn apply_ownership(&mut self);
    /// Gives another file the owner and mode of the database.
    fn copy_ownership(&mut self, to: &Self::Name) -> Result<(), E>;

    /// Opens and locks the file as it is. Makes it empty if it is missing or `page_size` is zero.
    fn open(&mut self, page_size: u32) -> Result<(), E>;
    /// Opens and locks a file that a program wrote last, and checkpoints its WAL. Returns `false`
    /// if it is missing or empty.
    fn take(&mut self) -> Result<bool, FileError>;
    /// Like [`take`](Self::take), for the file that was followed last. It may read only the pages
    /// that the program wrote recently, and assume that the others are as they were captured.
    fn take_captured(&mut self) -> Result<bool, FileError>;
    /// Closes the file and releases its locks.
    fn release(&mut self);
    /// Returns the checksum over all pages of the replica, as last read or written.
    fn checksum(&self) -> u64;
    /// Returns the replica's page size, or zero before its first change.
    fn page_size(&self) -> u32;
    /// Returns whether the replica's metadata is the same as after this handle's last write.
    fn is_untouched(&self) -> bool;
    /// Reads the whole replica, and compares each page with its checksum.
    fn verify(&mut self) -> Result<(), FileError>;
    /// Returns the length of the database file in bytes, or zero if it is unknown.
    fn length(&self) -> u64;
    /// Lets [`follow`](Self::follow) hand the replica to a program without reading it.
    fn skip_verification(&mut self);
    /// Reads the whole replica, and describes the first defect in its structure, if it has one.
    fn find_corruption(&self) -> Option<String>;
    /// Compares a bounded part of the open or followed file, from the page with this index on, with
    /// its checksums. Returns the number of bytes read, and the index at which to continue.
    fn scrub(&mut self, index: u64) -> Result<(u64, Option<u64>), FileError>;
    /// Returns whether [`open`](Self::open) or [`apply_fetched`](Self::apply_fetched) has failed
    /// because a file is damaged or unreadable, so that a retry would fail too.
    fn has_found_damage(&self) -> bool;
    /// Writes a change's pages to the replica, without an fsync.
    fn apply(&mut self, body: &[u8]) -> Result<(), E>;
    /// Fsyncs the replica.
    fn fsync(&mut self) -> Result<(), E>;

    /// Returns the resulting checksum of some stored set of fetched pages, if there is one.
    fn fetched(&self) -> Result<Option<u64>, E>;
    /// Writes the fetched pages that lead to `checksum` to the replica, without an fsync. Returns
    /// the number of their last change.
    fn apply_fetched(&mut self, checksum: u64) -> Result<u64, E>;
    /// Removes the fetched pages that lead to `checksum`.
    fn remove_fetched(&mut self, checksum: u64) -> Result<(), E>;

    /// Fsyncs, verifies and unlocks the replica, and starts capturing the commits after `txid`.
    fn follow(&mut self, txid: u64) -> Result<(), FileError>;
    /// Returns the program's next change, if any. Its body is empty if it is too large for a
    /// message.
    fn capture(&mut self, reach: Reach) -> Result<Option<(Position, Bytes)>, FileError>;
    /// Returns the position after the last captured change.
    fn captured(&self) -> Position;
    /// Fsyncs the WAL of the followed file.
    fn fsync_wal(&mut self) -> Result<(), E>;

    /// Durably saves a quarantined copy of the replica.
    fn quarantine_copy(&mut self) -> Result<Self::Name, E>;
    /// Moves the closed file into quarantine, unless it is missing or empty.
    fn quarantine_existing(&mut self) -> Result<Option<Self::Name>, E>;
    /// Durably replaces the closed file with `new`, and quarantines the old one, if any.
    fn replace(&mut self, new: &Self::Name) -> Result<Option<Self::Name>, E>;
    /// Deletes the oldest quarantined files beyond the limit.
    fn prune_quarantined(&mut self);
}

/// See [`Disk::probe`].
pub(super) fn has<E: DiskError>(disk: &impl Disk<E>, what: Probe) -> Result<bool, E> {
    bug!(unreadable_file_counts_as_missing => return Ok(disk.probe(what) == Ok(true)));
    Ok(disk.probe(what)?)
}

/// Returns the fingerprint of the file at the database's path, unless it is missing or damaged.
pub(super) fn identify<E: DiskError>(disk: &impl Disk<E>) -> Result<Option<Fingerprint>, E> {
    match disk.fingerprint() {
        Err(FileError { kind: FileErrorKind::Missing | FileErrorKind::Damaged, .. }) => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// Fails if another process has changed the open replica. Must precede each write, which would hide
/// the other process's. The replica is then reopened, which reads and compares the whole file.
pub(super) fn check_untouched<E: DiskError>(disk: &impl Disk<E>) -> Result<(), E> {
    if disk.is_untouched() { Ok(()) } else { Err(ReplicaError::Touched(disk.path()).into()) }
}

impl AppliedMark {
    /// Returns the open replica's current state.
    pub(super) fn of<E: DiskError>(disk: &impl Disk<E>, applied: u64) -> AppliedMark {
        AppliedMark { applied, page_size: disk.page_size(), checksum: disk.checksum() }
    }

    /// Durably records that the file is a replica in this state.
    pub(super) fn store<E: DiskError>(self, disk: &mut impl Disk<E>) -> Result<(), E> {
        ReplicaRecord::update(disk, |it| it.phase = Phase::Following(self))
    }
}

impl ReplicaRecord {
    /// Reads the record of a closed replica, which is [`lost`](Self::lost) unless it is intact.
    pub(super) fn read_or_lost<E: DiskError>(disk: &impl Disk<E>) -> Result<ReplicaRecord, E> {
        Ok(disk.read_record()?.intact().unwrap_or_else(ReplicaRecord::lost))
    }

    /// Reads the record of an open replica. Any guess in its place would be stored by the next write.
    pub(super) fn read<E: DiskError>(disk: &impl Disk<E>) -> Result<ReplicaRecord, E> {
        let damaged = || ReplicaError::RecordDamaged(disk.path()).into();
        disk.read_record()?.intact().ok_or_else(damaged)
    }

    /// Changes the record of an open replica, atomically and durably.
    pub(super) fn update<E: DiskError>(
        disk: &mut impl Disk<E>,
        change: impl FnOnce(&mut ReplicaRecord),
    ) -> Result<(), E> {
        let mut record = ReplicaRecord::read(disk)?;
        // Another phase would withdraw the reset, and the log would be trusted again.
        if record.phase == Phase::Resetting {
            return Err(ReplicaError::Resetting(disk.path()).into());
        }
        change(&mut record);
        disk.write_record(&record)
    }
}

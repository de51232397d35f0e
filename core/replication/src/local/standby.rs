//! A standby replica of another zone's database. It has no log: each change is stored as fetched
//! pages, applied, and applied again after a crash.

use alloc::string::String;

use super::disk::{Disk, DiskError, FileErrorKind, Probe, ReplicaError, check_untouched, has};
use super::file::{quarantine_if_diverged, write_pages};
use super::record::{AppliedMark, Phase, ReplicaRecord};
use crate::{Position, Record};

/// A [`Disk`] whose state directory is that of a standby replica. While that directory exists, no
/// program may open the file.
#[expect(clippy::missing_errors_doc, reason = "each method fails if its I/O does")]
pub trait StandbyDisk<E: DiskError = String>: Disk<E> {
    /// Returns whether the standby replica's directory exists, or fails if it cannot be examined.
    fn probe_standby(&self) -> Result<bool, E>;
    /// Durably creates the standby replica's directory, unless it exists.
    fn mark_standby(&mut self) -> Result<(), E>;
    /// Durably removes the standby replica's directory.
    fn unmark_standby(&mut self) -> Result<(), E>;
    /// Calls `replay_log` with the disk and the log of this zone's own replica, which must be
    /// closed. Does nothing if that log is missing or damaged.
    fn replay_own_replica(&mut self) -> Result<(), E>;
    /// Durably removes the directory of this zone's own replica, which must be closed.
    fn discard_own_replica(&mut self) -> Result<(), E>;
}

/// The state of an open standby replica. After an error from any method, it must be opened again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyFile {
    changes: u64,
    /// Whether the last writer was a program of this zone or an operator.
    is_own: bool,
    /// Whether a page has failed its checksum.
    is_damaged: bool,
}

impl StandbyFile {
    /// Makes the file a standby replica, opens it, and completes a partly applied change.
    ///
    /// # Errors
    ///
    /// Fails if the file is in use, or cannot be read or written.
    pub fn open<E: DiskError>(disk: &mut impl StandbyDisk<E>) -> Result<StandbyFile, E> {
        // A marked file's log was replayed before, and may be partly removed.
        if !disk.probe_standby()? {
            disk.replay_own_replica()?;
        }

        // Mark first, so that a partly removed directory is never opened as a replica.
        disk.mark_standby()?;
        // Its log will no longer describe the file.
        disk.discard_own_replica()?;

        let exists = has(disk, Probe::Database)?;
        let mark = ReplicaRecord::read_or_lost(disk)?.phase.mark().filter(|_| exists);
        let is_open = mark.map_or(Ok(false), |mark| open_or_quarantine(disk, mark.page_size))?;
        let Some(mark) = mark.filter(|_| is_open) else {
            let is_own = take_or_quarantine(disk)?;
            if !is_own {
                disk.open(0)?;
            }
            return Ok(StandbyFile { changes: 0, is_own, is_damaged: false });
        };

        let mut file = StandbyFile { changes: mark.applied, is_own: false, is_damaged: false };
        bug!(standby_change_is_not_redone => return Ok(file));
        let mut expected = mark.checksum;
        // Pages that were never applied may be left from an abandoned transfer, and be outdated.
        if disk.checksum() != expected
            && let Some(pending) = disk.fetched()?
        {
            match file.put(disk, pending) {
                // The next round fetches the pages again.
                Err(_) if disk.has_found_damage() => disk.remove_fetched(pending)?,
                applied => expected = applied.map(|()| pending)?,
            }
        }
        file.is_own = disk.checksum() != expected;

        Ok(file)
    }

    /// Turns a standby replica into an ordinary database file, which this zone's programs may open.
    /// `open` is its state, if it is open. A replica that no longer matches its checksum is quarantined.
    ///
    /// # Errors
    ///
    /// Fails if the file is in use, or cannot be read or written.
    pub fn release<E: DiskError>(
        open: Option<StandbyFile>,
        disk: &mut impl StandbyDisk<E>,
    ) -> Result<(), E> {
        let is_complete = open.is_some_and(|file| file.inspect(disk, true).is_ok());
        disk.release();
        if !disk.probe_standby()? {
            return Ok(());
        }

        if !is_complete {
            let file = StandbyFile::open(disk)?;
            disk.release();
            // The zone would take the damage for its own state, and overwrite the other zones' replicas.
            if file.is_own && file.changes > 0 {
                disk.quarantine_existing()?;
            }
        }

        disk.unmark_standby()
    }

    /// Returns the number of the primary's last change that the file has, if it is a replica.
    #[must_use]
    pub fn changes(&self) -> Option<u64> {
        (!self.is_own && self.changes > 0).then_some(self.changes)
    }

    /// Checks that no other process has changed the file. With `reads_pages`, also detects changes
    /// that leave its metadata alone. Must precede each round of transfers.
    ///
    /// # Errors
    ///
    /// Fails if the file has changed, or cannot be read.
    pub fn inspect<E: DiskError>(
        &self,
        disk: &mut impl Disk<E>,
        reads_pages: bool,
    ) -> Result<(), E> {
        check_untouched(disk)?;
        if self.is_damaged {
            return Err(ReplicaError::StandbyDamaged(disk.path()).into());
        }
        if reads_pages && self.changes().is_some() {
            disk.verify()?;
        }

        // After a crash, only the pages that were being applied may be redone.
        while let Some(abandoned) = disk.fetched()? {
            disk.remove_fetched(abandoned)?;
        }
        Ok(())
    }

    /// Verifies a bounded part of the file. See [`Disk::scrub`].
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged or unreadable. It stays open until the next
    /// [`inspect`](Self::inspect) fails, and is then repaired from the primary zone.
    pub fn scrub<E: DiskError>(
        &mut self,
        disk: &mut impl Disk<E>,
        index: u64,
    ) -> Result<(u64, Option<u64>), E> {
        let scrubbed = disk.scrub(index);
        self.is_damaged |= scrubbed.is_err();
        Ok(scrubbed?)
    }

    /// Applies the fetched pages that lead to position `to`. If the primary zone may lack some of the
    /// file's commits (`is_lost`) and they were made in this zone, first quarantines a copy, and returns
    /// its name.
    ///
    /// # Errors
    ///
    /// Fails if the file has changed, cannot be written, or has another checksum afterwards.
    pub fn apply<D: Disk<E>, E: DiskError>(
        &mut self,
        disk: &mut D,
        to: Position,
        is_lost: bool,
    ) -> Result<Option<D::Name>, E> {
        check_untouched(disk)?;

        bug!(standby_overwrites_own_commits => let is_lost = false);
        let quarantined = (self.is_own && is_lost).then(|| disk.quarantine_copy()).transpose()?;
        if quarantined.is_some() {
            disk.prune_quarantined();
        }

        if self.changes().is_none() {
            // Mark the file as a replica first, so that the change is applied again after a crash.
            disk.write_record(&ReplicaRecord::following(AppliedMark::of(disk, 0)))?;
        }

        self.put(disk, to.checksum)?;
        match disk.checksum() == to.checksum {
            true => Ok(quarantined),
            false => Err(ReplicaError::StandbyDiffers(disk.path()).into()),
        }
    }

    fn put<E: DiskError>(&mut self, disk: &mut impl Disk<E>, checksum: u64) -> Result<(), E> {
        let applied = disk.apply_fetched(checksum)?;
        disk.fsync()?;

        self.changes = applied;
        self.is_own = false;

        // Record the expected checksum, so that a file which differs never counts as a replica.
        let mark = AppliedMark { checksum, ..AppliedMark::of(disk, applied) };
        disk.write_record(&ReplicaRecord::following(mark))?;
        disk.remove_fetched(checksum)
    }
}

/// Writes the changes that only a closed replica's log has to its file. A replica acknowledges a
/// change once it is in the log, so after a crash the file alone may be torn or lack commits.
///
/// # Errors
///
/// Fails if the file is in use, or if it or the log cannot be read or written.
pub fn replay_log<E: DiskError>(
    disk: &mut impl Disk<E>,
    log: impl Iterator<Item = Result<(u64, Record), E>>,
) -> Result<(), E> {
    // A file that a program wrote last has every acknowledged commit, and so has one that was closed.
    let Phase::Following(mark) = ReplicaRecord::read_or_lost(disk)?.phase else { return Ok(()) };
    let is_missing = mark.page_size > 0 && !has(disk, Probe::Database)?;
    // The log does not describe a lost file, or one to which SQLite has written since.
    if is_missing || has(disk, Probe::Wal)? {
        return Ok(());
    }

    let is_pending = |(position, record): &(u64, Record)| {
        *position >= mark.applied && matches!(record, Record::Change(_) | Record::Replaced { .. })
    };
    let mut pending = log.filter(|read| read.as_ref().map_or(true, is_pending)).peekable();
    if pending.peek().is_none() {
        return Ok(());
    }

    let replayed = redo(disk, mark, pending);
    disk.release();
    // A retry would fail too, and the primary zone's database replaces this one.
    if disk.has_found_damage() { Ok(()) } else { replayed }
}

fn redo<E: DiskError>(
    disk: &mut impl Disk<E>,
    mark: AppliedMark,
    pending: impl Iterator<Item = Result<(u64, Record), E>>,
) -> Result<(), E> {
    disk.open(mark.page_size)?;
    let mut expected = mark.checksum;
    for read in pending {
        let (_, record) = read?;
        // A file that differs from its expected state was quarantined before the crash.
        if expected == disk.checksum() && quarantine_if_diverged(disk, &record)?.is_some() {
            disk.prune_quarantined();
        }
        expected = write_pages(disk, &record)?;
    }
    disk.fsync()
}

/// Opens a replica. Returns `false` if it was unreadable, and is quarantined.
fn open_or_quarantine<E: DiskError>(disk: &mut impl Disk<E>, page_size: u32) -> Result<bool, E> {
    match disk.open(page_size) {
        Err(_) if disk.has_found_damage() => disk.quarantine_existing().map(|_| false),
        opened => opened.map(|()| true),
    }
}

/// Opens a file that a program or an operator wrote last. Returns `false` if there is none. A file
/// that cannot be read as a database is quarantined, so that the primary zone's can replace it.
fn take_or_quarantine<E: DiskError>(disk: &mut impl Disk<E>) -> Result<bool, E> {
    disk.take().or_else(|error| match error.kind {
        FileErrorKind::NotADatabase | FileErrorKind::Damaged => {
            disk.quarantine_existing()?;
            disk.prune_quarantined();
            Ok(false)
        }
        _ => Err(error.into()),
    })
}

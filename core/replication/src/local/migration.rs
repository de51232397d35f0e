//! A migration that an operator declares, so that nothing about its result has to be guessed.
//!
//! The host keeps the replica closed from [`begin_migration`] until [`finish_migration`].

use core::fmt;

use super::disk::{Disk, DiskError};
use super::offline::{AtRest, FileFacts, at_rest, change_since, seal_of};
use super::record::{OfflineChange, Phase, ReplicaRecord};

/// Why a database cannot be migrated. It has not been changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unfit {
    /// The replica did not close cleanly when the application stopped.
    NotClosed,
    /// The file was changed by hand, so there is no checksum to verify it with.
    Edited,
    /// The file does not have the checksum with which it was closed or sealed.
    Damaged,
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unfit::NotClosed => "was not closed when the application stopped",
            Unfit::Edited => "has been changed by hand",
            Unfit::Damaged => "is damaged",
        })
    }
}

/// A migration in progress. It has the record to return to if the file is put back, and any change by hand
/// that the record does not have yet.
#[derive(Clone, Debug)]
pub struct Migration {
    record: ReplicaRecord,
    /// A change by hand that a scrub had sealed.
    earlier: Option<OfflineChange>,
    /// The file's checksum before the migration.
    checksum: u64,
}

/// Verifies a stopped application's database, and records that it is about to change. After a crash from
/// here on, a file that differs counts as replaced, so the operator is asked and it is never replicated unseen.
///
/// # Errors
///
/// Fails if the replica's files cannot be read or written.
pub fn begin_migration<E: DiskError>(
    disk: &mut impl Disk<E>,
) -> Result<Result<Migration, Unfit>, E> {
    let record = ReplicaRecord::read_or_lost(disk)?;
    let is_stopped = matches!(record.phase, Phase::Closed(_, it) if it.stopped);
    let expected = match at_rest(disk)? {
        AtRest::Unchanged(checksum) if is_stopped => checksum,
        AtRest::Sealed(seal) => seal.checksum,
        AtRest::Migrated(_) => return Ok(Err(Unfit::Edited)),
        AtRest::Unchanged(_) | AtRest::Unknown => return Ok(Err(Unfit::NotClosed)),
    };
    let file = FileFacts::of(disk)?;
    let found = if file.fingerprint.is_some() { disk.checksum_at_rest()? } else { None };
    if found != Some(expected) {
        return Ok(Err(Unfit::Damaged));
    }
    let mut begun =
        ReplicaRecord { change: Some(OfflineChange::Replaced), seal: None, ..record.clone() };
    let mut earlier = None;
    if let Phase::Closed(mark, closed) = record.phase {
        begun.phase = Phase::Following(mark);
        earlier = record.seal.and(change_since(&closed, &file));
    }
    disk.write_record(&begun)?;
    Ok(Ok(Migration { record, earlier, checksum: expected }))
}

/// Records that the file, whichever it now is, is the result of a successful migration.
///
/// # Errors
///
/// Fails if the replica's files cannot be read or written.
pub fn finish_migration<E: DiskError>(
    disk: &mut impl Disk<E>,
    Migration { mut record, .. }: Migration,
) -> Result<(), E> {
    // A restored database has no log to continue.
    let is_migration = record.phase != Phase::Resetting;
    if let Phase::Closed(_, closed) = record.phase {
        record.change = Some(OfflineChange::Edited { base: Some(closed.checksum) });
        record.phase = Phase::IN_USE;
    }
    if is_migration {
        record.lent = Some(disk.fingerprint()?);
    }
    record.seal = seal_of(disk, is_migration)?;
    disk.write_record(&record)
}

/// Puts back `copy`, which was made before a migration that has failed, and quarantines what that has left.
/// If the file is unchanged, the copy stays for the caller to delete.
///
/// # Errors
///
/// Fails if the replica's files cannot be read or written.
pub fn undo_migration<D: Disk<E>, E: DiskError>(
    disk: &mut D,
    Migration { mut record, earlier, checksum }: Migration,
    copy: &D::Name,
) -> Result<(), E> {
    // Quarantining a file that has not changed would displace one that may have the only copy of some commits.
    let left = FileFacts::of(disk)?;
    let is_unchanged = left.fingerprint.is_some()
        && !left.has_wal
        && disk.checksum_at_rest() == Ok(Some(checksum));
    if !is_unchanged {
        disk.replace(copy)?;
        disk.prune_quarantined();
    }
    // The old contents may be in a new file.
    let file = disk.fingerprint()?;
    record.lent = record.lent.and(Some(file));
    if let Some(seal) = &mut record.seal {
        seal.file = file;
    }
    // The new file has no trace of the operator's commits, so they would pass for damage.
    if let Some(OfflineChange::Edited { .. }) = earlier {
        record.phase = Phase::IN_USE;
        record.change = earlier;
        record.lent = Some(file);
    }
    if let Phase::Closed(_, closed) = &mut record.phase {
        record.change = earlier.or(record.change);
        closed.file = file;
        disk.create_sentinel()?;
    }
    disk.write_record(&record)
}

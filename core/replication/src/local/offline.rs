//! Changes to a database while its replica is closed, such as a restore, or a migration after `quorate app
//! stop`.
//!
//! A change that is declared needs no guess: see [`install`] and the module `migration`. For any other, the
//! replica records the file's fingerprint when it closes, and creates an empty `-shm` file next to it. SQLite
//! removes or fills that file when it opens the database; `cp` and `mv` do not. The next opening can therefore
//! distinguish three cases:
//!
//! | the file | is treated as |
//! |---|---|
//! | is the same one, and SQLite has written to it | [`OfflineChange::Edited`]: one more commit, which the other replicas receive |
//! | was overwritten or replaced, or has lost three quarters of its size | [`OfflineChange::Replaced`]: it may be missing commits, so the operator must decide |
//! | differs, but was not written to | damaged: it is repaired from another replica |
//!
//! The verdict stays in the record until the program starts with the file, or the file is replaced.

use quorate_machine::NodeId;

use super::disk::{Disk, DiskError, FileErrorKind, Probe, has, identify};
use super::record::{Closed, Fingerprint, OfflineChange, Phase, ReplicaRecord, Seal};
use crate::Registered;

/// The metadata of a closed database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FileFacts {
    /// `None` if the file is missing or unreadable.
    pub(super) fingerprint: Option<Fingerprint>,
    pub(super) has_wal: bool,
    pub(super) has_sentinel: bool,
    pub(super) was_written_after_close: bool,
}

impl FileFacts {
    pub(super) fn of<E: DiskError>(disk: &impl Disk<E>) -> Result<FileFacts, E> {
        Ok(FileFacts {
            fingerprint: identify(disk)?,
            has_wal: has(disk, Probe::Wal)?,
            has_sentinel: has(disk, Probe::Sentinel)?,
            was_written_after_close: has(disk, Probe::WriteAfterClose)?,
        })
    }

    /// Returns whether nothing shows that something other than SQLite has written to the file since `earlier`.
    fn descends_from(&self, earlier: &Fingerprint) -> bool {
        // `cp -p` sets the modification time back.
        let is_backdated = self.fingerprint.is_some_and(|now| now.version.1 < earlier.version.1);
        !is_backdated && self.descends_by_any_clock(earlier)
    }

    /// Like [`descends_from`](Self::descends_from), but allows that the clock was set back.
    fn descends_by_any_clock(&self, earlier: &Fingerprint) -> bool {
        let is_overwritten = self.was_written_after_close && self.fingerprint != Some(*earlier);
        !is_overwritten && self.fingerprint.is_some_and(|now| may_descend(&now, earlier))
    }
}

fn may_descend(now: &Fingerprint, earlier: &Fingerprint) -> bool {
    let mut counters = now.counters.iter().zip(&earlier.counters);
    now.identity == earlier.identity && counters.all(|(now, then)| now >= then)
}

/// Returns what has happened to a file since its replica closed. Without a verdict it must have its old
/// checksum, as one that was only moved to another disk does.
pub(super) fn change_since(closed: &Closed, file: &FileFacts) -> Option<OfflineChange> {
    bug!(offline_edit_is_discarded => return None);
    let now = file.fingerprint.filter(|now| *now != closed.file || file.has_wal)?;
    // SQLite also writes to a file that was emptied, and the result passes for a migration. Only its size tells.
    let has_collapsed = now.version.0 < closed.file.version.0 / 4;
    let is_by_sqlite = !file.has_sentinel && file.descends_from(&closed.file) && !has_collapsed;
    // Otherwise only this node was stopped, and the application may have moved on without this file.
    let was_current = closed.stopped || closed.primary;
    if is_by_sqlite && was_current {
        return Some(OfflineChange::Edited { base: Some(closed.checksum) });
    }
    closed.stopped.then_some(OfflineChange::Replaced)
}

/// Returns whether the file cannot be the one that was last given to a program, or found edited.
pub(super) fn is_another_file(record: &ReplicaRecord, file: &FileFacts) -> bool {
    let Some(lent) = record.lent.filter(|_| file.fingerprint.is_some()) else { return false };
    bug!(manual_write_hides_later_damage => if record.phase.uncaptured().is_unbounded {
        return !file.fingerprint.is_some_and(|now| may_descend(&now, &lent));
    });
    match record.change {
        Some(_) => !file.descends_from(&lent),
        // A program may run for long enough to see the clock set back.
        None => !file.descends_by_any_clock(&lent),
    }
}

/// Records the state of the file when its replica closes. The caller must still hold the file's
/// lock. `stopped` is set if the application was stopped or removed, and `primary` if this node's
/// program wrote last.
///
/// # Errors
///
/// Fails if the database cannot be read, or a file cannot be written.
pub fn record_closed<E: DiskError>(
    disk: &mut impl Disk<E>,
    checksum: u64,
    (stopped, primary): (bool, bool),
) -> Result<(), E> {
    disk.create_sentinel()?;
    let closed = Closed { file: disk.fingerprint()?, checksum, stopped, primary };
    ReplicaRecord::update(disk, |it| {
        it.phase = it.phase.mark().map_or(it.phase, |mark| Phase::Closed(mark, closed));
    })
}

/// Records that the application was stopped while a process still had the database open, so that
/// the process's commits are adopted.
///
/// # Errors
///
/// Fails if the record cannot be read or written.
pub fn note_still_in_use<E: DiskError>(disk: &mut impl Disk<E>) -> Result<(), E> {
    let record = ReplicaRecord::read_or_lost(disk)?;
    let is_the_programs = matches!(record.phase, Phase::InUse(_)) && record.change.is_none();
    if !(is_the_programs && has(disk, Probe::Database)?) {
        return Ok(());
    }
    disk.write_record(&ReplicaRecord {
        change: Some(OfflineChange::Edited { base: None }),
        ..record
    })
}

/// Calls [`note_still_in_use`] for a replica that had failed when its application stopped, if this
/// node may be the last primary. Any other file that counted as edited would block the next start.
///
/// # Errors
///
/// Fails if the record cannot be read or written.
pub fn note_stop_after_failure<E: DiskError>(
    disk: &mut impl Disk<E>,
    me: NodeId,
    registered: Option<&Registered>,
) -> Result<(), E> {
    let was_primary = |it: &Registered| it.in_sync.as_ref().is_some_and(|set| set.primary == me);
    if registered.is_none_or(was_primary) { note_still_in_use(disk) } else { Ok(()) }
}

/// Returns whether a closed replica's file may have an operator's change that no other replica has. One whose
/// record cannot be read may.
pub fn is_edited<E: DiskError>(disk: &impl Disk<E>) -> bool {
    ReplicaRecord::read_or_lost(disk).map_or(true, |it| it.change.is_some() || it.seal.is_some())
}

/// Replaces a closed replica's database with the file `prepared`, under the lock's fencing token.
/// The replica counts as lost until the registry lists it as the only member of the in-sync set.
///
/// # Errors
///
/// Fails if a file cannot be written.
pub fn install<D: Disk<E>, E: DiskError>(
    disk: &mut D,
    prepared: &D::Name,
    token: u64,
) -> Result<(), E> {
    let mut record = ReplicaRecord::read_or_lost(disk)?;
    record.reset(token, None);
    record.change = None;
    disk.write_record(&record)?;
    disk.replace(prepared)?;
    disk.prune_quarantined();
    disk.apply_ownership();
    record.location = disk.location();
    record.seal = seal_of(disk, false)?;
    disk.write_record(&record)
}

pub(super) fn seal_of<E: DiskError>(
    disk: &impl Disk<E>,
    is_migration: bool,
) -> Result<Option<Seal>, E> {
    let Some(file) = FileFacts::of(disk)?.at_rest() else { return Ok(None) };
    Ok(disk.checksum_at_rest()?.map(|checksum| Seal { file, checksum, is_migration }))
}

impl FileFacts {
    /// Returns the fingerprint if the file has pages, and they are all of the database.
    fn at_rest(&self) -> Option<Fingerprint> {
        self.fingerprint.filter(|it| it.version.0 > 0 && !self.has_wal)
    }
}

/// What a scrub can check of a closed replica's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AtRest {
    /// It must have the checksum with which the replica closed.
    Unchanged(u64),
    /// It must match its seal.
    Sealed(Seal),
    /// It was migrated by hand, so it can get a seal. See [`seal_migration`].
    Migrated(Fingerprint),
    /// Nothing, for example because SQLite has it open.
    Unknown,
}

/// Returns what a scrub can check of a closed replica's file.
///
/// # Errors
///
/// Fails if the replica's files cannot be examined.
pub fn at_rest<E: DiskError>(disk: &impl Disk<E>) -> Result<AtRest, E> {
    let record = ReplicaRecord::read_or_lost(disk)?;
    let file = FileFacts::of(disk)?;
    let migrated = file.at_rest().map_or(AtRest::Unknown, AtRest::Migrated);
    let closed = match (record.seal, record.phase) {
        (Some(seal), _) if file.fingerprint == Some(seal.file) => return Ok(AtRest::Sealed(seal)),
        (Some(_), _) => return Ok(migrated),
        (None, Phase::Closed(_, closed)) => closed,
        (None, _) => return Ok(AtRest::Unknown),
    };
    let had_pages = closed.file.version.0 > 0;
    let is_unedited = match file.fingerprint {
        Some(now) => {
            let lacks_commits =
                now == closed.file || file.has_sentinel || !file.descends_from(&closed.file);
            lacks_commits && !file.has_wal || had_pages && now.version.0 == 0
        }
        None => had_pages && disk.fingerprint().is_err_and(|it| it.kind == FileErrorKind::Missing),
    };
    Ok(if is_unedited && closed.checksum != 0 {
        AtRest::Unchanged(closed.checksum)
    } else {
        migrated
    })
}

/// Seals a migrated `file` with the checksum that a scrub has computed, unless it has changed meanwhile. The
/// replica must stay closed during the call.
///
/// # Errors
///
/// Fails if the replica's files cannot be examined or written.
pub fn seal_migration<E: DiskError>(
    disk: &mut impl Disk<E>,
    file: Fingerprint,
    checksum: u64,
) -> Result<(), E> {
    if at_rest(disk)? != AtRest::Migrated(file) {
        return Ok(());
    }
    let mut record = ReplicaRecord::read(disk)?;
    // After a restore, the other replicas do not have the database from before this migration either.
    let is_migration = record.seal.is_none_or(|earlier| earlier.is_migration);
    record.seal = Some(Seal { file, checksum, is_migration });
    disk.write_record(&record)
}

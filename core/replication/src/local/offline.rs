//! Manual changes to a database while its replica is closed, such as a migration after `quorate app
//! stop`.
//!
//! When a replica closes, it records the file's fingerprint and creates an empty `-shm` file next
//! to it. SQLite removes or fills that file when it opens the database; `cp` and `mv` do not. The
//! next start can therefore distinguish three cases:
//!
//! | the file | is treated as |
//! |---|---|
//! | is the same one, and SQLite has written to it | [`OfflineChange::Edited`]: one more commit, which the other replicas receive |
//! | was overwritten or replaced, or has lost three quarters of its size | [`OfflineChange::Replaced`]: it may be missing commits, so the operator must decide |
//! | differs, but was not written to | damaged: it is repaired from another replica |
//!
//! The verdict is stored in the replica's directory until the program starts with the file, or the
//! file is replaced.

use alloc::string::String;

use quorate_machine::NodeId;

use super::disk::{
    AppliedMark, Closed, Disk, FileErrorKind, Fingerprint, OfflineChange, Probe, State, StateFile,
    has, identify,
};
use crate::Registered;

fn may_descend(now: &Fingerprint, earlier: &Fingerprint) -> bool {
    let mut counters = now.counters.iter().zip(&earlier.counters);
    now.identity == earlier.identity && counters.all(|(now, then)| now >= then)
}

/// Returns whether something other than SQLite has written to the file since `earlier`. `cp -p` sets
/// the modification time back.
fn was_overwritten(
    disk: &impl Disk,
    now: &Fingerprint,
    earlier: &Fingerprint,
) -> Result<bool, String> {
    Ok(now != earlier && (now.version.1 < earlier.version.1 || has(disk, Probe::WriteAfterClose)?))
}

/// SQLite also writes to a file that was emptied, and the result passes for a migration. Only its size
/// tells, so the operator decides about a file that has lost most of it.
fn has_collapsed(now: &Fingerprint, earlier: &Fingerprint) -> bool {
    now.version.0 < earlier.version.0 / 4
}

/// Records the state of the file when its replica closes. The caller must still hold the file's
/// lock. `stopped` is set if the application was stopped or removed, and `primary` if this node's
/// program wrote last.
///
/// # Errors
///
/// Fails if the database cannot be read, or a file cannot be written.
pub fn record_closed(
    disk: &mut impl Disk,
    checksum: u64,
    (stopped, primary): (bool, bool),
) -> Result<(), String> {
    disk.create_sentinel()?;
    let file = disk.fingerprint()?;
    disk.write(State::Closed(Closed { file, checksum, stopped, primary }))
}

/// Returns whether the file cannot be the one that was last given to a program, or found edited.
pub(super) fn is_another_file(disk: &impl Disk) -> Result<bool, String> {
    let Some(State::Lent(attached)) = disk.read(StateFile::Lent)? else { return Ok(false) };
    let Some(now) = identify(disk)? else { return Ok(false) };
    bug!(manual_write_hides_later_damage => if has(disk, StateFile::Unsynced)? {
        return Ok(!may_descend(&now, &attached));
    });
    // The clock may have been set back under a program, so an earlier modification time proves
    // nothing about its file.
    let is_overwritten = match has(disk, StateFile::Offline)? {
        true => was_overwritten(disk, &now, &attached)?,
        false => now != attached && has(disk, Probe::WriteAfterClose)?,
    };
    Ok(is_overwritten || !may_descend(&now, &attached))
}

/// Records that the application was stopped while a process still had the database open, so that
/// the process's commits are adopted.
///
/// # Errors
///
/// Fails if a state file cannot be read or written.
pub fn note_still_in_use(disk: &mut impl Disk) -> Result<(), String> {
    let is_the_programs = AppliedMark::read(disk)?.is_none() && has(disk, Probe::Database)?;
    if is_the_programs && !has(disk, StateFile::Offline)? && !has(disk, StateFile::Reset)? {
        disk.write(State::Offline(OfflineChange::Edited { base: None }))?;
    }
    Ok(())
}

/// Calls [`note_still_in_use`] for a replica that had failed when its application stopped, if this
/// node may be the last primary. Any other file that counted as edited would block the next start.
///
/// # Errors
///
/// Fails if a state file cannot be read or written.
#[doc(hidden)]
pub fn note_stop_after_failure(
    disk: &mut impl Disk,
    me: NodeId,
    registered: Option<&Registered>,
) -> Result<(), String> {
    let was_primary = |it: &Registered| it.in_sync.as_ref().is_some_and(|set| set.primary == me);
    if registered.is_none_or(was_primary) { note_still_in_use(disk) } else { Ok(()) }
}

/// Compares the file with its state at close, and records the verdict. Must be called before the
/// replica accepts any change.
///
/// # Errors
///
/// Fails if the database cannot be read, or a state file cannot be read or written.
pub fn inspect(disk: &mut impl Disk) -> Result<(), String> {
    let Some(State::Closed(closed)) = disk.read(StateFile::Closed)? else { return Ok(()) };
    let was_opened = !has(disk, Probe::Sentinel)?;
    let has_wal = has(disk, Probe::Wal)?;
    let now = identify(disk)?;
    bug!(offline_edit_is_discarded => let now = None);
    // A file that was moved to another disk has a new identity. Its checksum shows later that
    // nothing has changed.
    match now.filter(|now| *now != closed.file || has_wal) {
        Some(now)
            if was_opened
                && may_descend(&now, &closed.file)
                && !was_overwritten(disk, &now, &closed.file)?
                && !has_collapsed(&now, &closed.file)
                && (closed.stopped || closed.primary) =>
        {
            // The verdict applies to this file, not to one that replaces it before it is adopted.
            disk.write(State::Lent(now))?;
            disk.write(State::Offline(OfflineChange::Edited { base: Some(closed.checksum) }))?;
            AppliedMark::remove(disk)?;
        }
        Some(_) if closed.stopped => disk.write(State::Offline(OfflineChange::Replaced))?,
        _ => {}
    }
    disk.remove(StateFile::Closed)?;
    disk.sync_directory()?;
    if !was_opened {
        disk.remove_sentinel()?;
    }
    Ok(())
}

/// Returns the checksum that a closed file must have, unless SQLite may have written to it, or
/// that cannot be determined.
#[doc(hidden)]
pub fn expected_checksum(disk: &impl Disk) -> Option<u64> {
    let Ok(Some(State::Closed(closed))) = disk.read(StateFile::Closed) else { return None };
    let had_pages = closed.file.version.0 > 0;
    let is_unedited = match disk.fingerprint() {
        Ok(now) => {
            let lacks_commits = now == closed.file
                || has(disk, Probe::Sentinel).ok()?
                || !may_descend(&now, &closed.file)
                || was_overwritten(disk, &now, &closed.file).ok()?;
            lacks_commits && !has(disk, Probe::Wal).ok()? || had_pages && now.version.0 == 0
        }
        Err(error) => had_pages && error.kind == FileErrorKind::Missing,
    };
    is_unedited.then_some(closed.checksum).filter(|checksum| *checksum != 0)
}

/// Deletes the recorded verdict.
pub(super) fn resolve(disk: &mut impl Disk) -> Result<(), String> {
    disk.remove(StateFile::Offline)?;
    disk.sync_directory()
}

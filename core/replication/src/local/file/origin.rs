//! Determines whether the file at a database's path was left by the program that wrote last, or put
//! there by an operator.
//!
//! After a crash, a node treats the file that its program left as the newest state. So it must
//! verify that the file really is the program's: a backup copied there in the meantime would roll
//! back acknowledged commits. Such a file is treated like a damaged one: it is compared with the
//! other replicas and quarantined. An operator who does want it must request a restore.
//!
//! A power failure may undo the program's last commit, which then was never acknowledged. That file
//! cannot be told from a copy that is one commit old, so the commit is redone from the log.

use super::loss::mark_lost;
use super::{FileMode, Host, Recovery, ReplicaFile};
use crate::Record;
use crate::local::disk::{Disk, DiskError, FileErrorKind};
use crate::local::machine::ReplicaCommand;
use crate::local::offline::{FileFacts, is_another_file};
use crate::local::record::{AppliedMark, OfflineChange, Phase, ReplicaRecord, Uncaptured};

/// Returns the checksum that a file in use must have passed through to count as the program's, unless it
/// needs no such proof. `last` is the checksum after the log's last change.
fn required_checksum(record: &ReplicaRecord, file: &FileFacts, last: u64) -> Option<u64> {
    let is_same_file = !is_another_file(record, file);
    // An operator's commits have left no trace in the log.
    let is_migrated = matches!(record.change, Some(OfflineChange::Edited { base }) if base.is_none_or(|it| it == last));
    // Nor have those that waited for nothing. They are worth the risk only if no replica kept up.
    let has_unknown_commits = is_migrated || record.phase.uncaptured().is_unbounded;
    (!(is_same_file && has_unknown_commits)).then_some(last)
}

/// Returns the closed file's checksum, if it has passed through one of these states.
fn checksum_after<E: DiskError>(disk: &impl Disk<E>, checksums: &[u64]) -> Result<Option<u64>, E> {
    disk.goes_on_from(checksums).or_else(|error| match error.kind {
        FileErrorKind::Locked | FileErrorKind::Io => Err(error.into()),
        FileErrorKind::NotADatabase => Ok(None),
        // Taking the file reports the error.
        _ => Ok(checksums.first().copied()),
    })
}

/// Returns whether the closed file continues the log, whose last checksum is `last`.
///
/// Taking the file checkpoints its WAL, which destroys the evidence for that. Any further commits
/// are therefore recorded first, in case the node crashes again before they are in the log.
fn continues_log<E: DiskError>(
    disk: &mut impl Disk<E>,
    uncaptured: Uncaptured,
    last: u64,
) -> Result<bool, E> {
    let known = uncaptured.found.filter(|(from, _)| *from == last).map_or(last, |(_, to)| to);
    let Some(to) = checksum_after(disk, &[last, known])? else { return Ok(false) };
    if to != last && to != known {
        let phase = Phase::InUse(Uncaptured { found: Some((last, to)), ..uncaptured });
        ReplicaRecord::update(disk, |it| it.phase = phase)?;
    }
    Ok(true)
}

/// Records that the file differs from the log for another reason than damage.
fn clear_damage<E: DiskError>(disk: &mut impl Disk<E>) -> Result<(), E> {
    ReplicaRecord::update(disk, |it| it.lent = None)
}

/// Returns whether a replica that counts as damaged has a file that has passed through the last known state.
/// That file has every commit, and one that was never captured.
fn is_complete<E: DiskError>(host: &mut impl Host<E>) -> Result<bool, E> {
    if !host.query(|it, _| it.copy.is_damaged())? {
        return Ok(false);
    }
    let Some(history) = ReplicaRecord::read(host.disk())?.before_loss else { return Ok(false) };
    let last = history.stand().position.checksum;
    Ok(checksum_after(host.disk(), &[last])?.is_some_and(|to| to != last))
}

impl ReplicaFile {
    /// Opens a file that a program wrote last. `last` is the log's last change, with its position.
    pub(super) fn open_left_by_program<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        last: Option<(u64, Record)>,
    ) -> Result<Option<Recovery>, E> {
        if self.was_left_by_program(host)? {
            if is_complete(host)? {
                return clear_damage(host.disk()).map(|()| Some(Recovery::FileIsComplete));
            }
            return self.adopt_file(host);
        }

        if let Some((position, record)) = last
            && self.redo_last_commit(host, position, &record)?
        {
            return Ok(None);
        }

        // The WAL belongs to the file that was previously at this path. But a single replica has to
        // continue with whatever is there.
        if self.copies > 1 {
            host.disk().move_wal()?;
        }
        Err(mark_lost(host)?.into())
    }

    /// Returns whether the file may be the last program's, with every change in the log.
    fn was_left_by_program<E: DiskError>(&self, host: &mut impl Host<E>) -> Result<bool, E> {
        bug!(file_replaced_after_a_crash_is_trusted => return Ok(true));
        bug!(single_copy_trusts_any_file => if self.copies == 1 { return Ok(true) });

        let last =
            host.query(|it, log| log.known.back().copied().filter(|_| !it.copy.is_lost()))?;
        // A lost replica's file is only a candidate, which is compared with the other replicas later.
        let Some(last) = last else { return Ok(true) };

        let disk = host.disk();
        let record = ReplicaRecord::read(disk)?;
        match required_checksum(&record, &FileFacts::of(disk)?, last) {
            Some(last) => continues_log(disk, record.phase.uncaptured(), last),
            None => Ok(true),
        }
    }

    /// Applies the log's last change if that is all that the file lacks. Returns whether it did.
    fn redo_last_commit<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        position: u64,
        record: &Record,
    ) -> Result<bool, E> {
        let known = host.query(|_, log| log.known.clone())?;
        let (Record::Change(change), Some(&before), 2) = (record, known.front(), known.len())
        else {
            return Ok(false);
        };

        let disk = host.disk();
        if checksum_after(disk, &[before])?.is_none() {
            return Ok(false);
        }

        let has_body = !change.body.is_empty();
        bug!(previous_state_is_trusted => if has_body { return self.adopt_file(host).map(|_| true) });
        if !has_body || !disk.take()? || disk.checksum() != before {
            disk.release();
            // The last commit may have failed, and been overwritten by the program's next attempt.
            return clear_damage(disk).map(|()| false);
        }

        // From here on, a crash leaves an ordinary replica.
        AppliedMark::of(disk, position).store(disk)?;
        self.mode = FileMode::Copy;
        self.record(host, position, record)?;
        self.fsync(host)?;
        self.resolve_if_unchanged(host)?;
        host.command(ReplicaCommand::Back).map(|()| true)
    }
}

//! Determines whether the file at a database's path was left by the program that wrote last, or put
//! there by an operator.
//!
//! After a crash, a node treats the file that its program left as the newest state. So it must
//! verify that the file really is the program's: a backup copied there in the meantime would roll
//! back acknowledged commits. Such a file is treated like a damaged one: it is compared with the
//! other replicas and quarantined. An operator who does want it must request a restore, which this
//! module also performs.
//!
//! A power failure may undo the program's last commit, which then was never acknowledged. That file
//! cannot be told from a copy that is one commit old, so the commit is redone from the log.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;

use super::{FileMode, FileResult, Host, ReplicaFile, report_quarantined};
use crate::local::disk::{
    AppliedMark, Disk, FileError, FileErrorKind, OfflineChange, Probe, State, StateFile, has,
};
use crate::local::machine::ReplicaCommand;
use crate::local::offline;
use crate::local::state::{self, Reset};
use crate::{ChangeId, Command, History, Position, Record};

/// Marks the replica as lost because its file has changed or disappeared, and returns the error
/// message.
///
/// This node cannot become the primary until the file has been compared with another in-sync
/// replica, if there is one. The file stays in place until then, and is then quarantined. The
/// replica keeps rejecting old fencing tokens.
pub(super) fn mark_lost(host: &mut impl Host) -> FileResult<String> {
    reset(host, Reset::Lost)?;
    let path = host.disk().path();
    let message = match has(host.disk(), Probe::Database) {
        Ok(false) => format!("{path} does not exist"),
        _ => format!(
            "{path} was changed from outside or is damaged, and is compared with the other replicas"
        ),
    };
    host.on_damage(&message);
    Ok(message)
}

/// Passes the result of reading the file on, and marks the replica as lost if that found damage.
pub(super) fn lose_if_damaged<T>(
    host: &mut impl Host,
    result: Result<T, FileError>,
) -> FileResult<T> {
    match result {
        Err(FileError { kind: FileErrorKind::Changed | FileErrorKind::Damaged, .. }) => {
            Err(mark_lost(host)?)
        }
        other => Ok(other?),
    }
}

/// Marks the replica as lost unless the records before `applied` lead to the open file.
pub(super) fn check_log(host: &mut impl Host, applied: u64) -> FileResult {
    bug!(older_log_is_trusted => return Ok(()));
    let checksum = host.disk().checksum();
    match host.query(move |_, log| log.leads_to(applied, checksum))? {
        true => Ok(()),
        false => Err(mark_lost(host)?),
    }
}

/// Reopens a lost replica as not damaged if its file has passed through the last known state. It
/// then has every commit, and one that was never captured.
fn check_if_complete(host: &mut impl Host) -> FileResult {
    let is_damaged = host.query(|it, _| it.copy.is_damaged())?;
    let disk = host.disk();
    let Some(history) = state::history_before_loss(disk)?.filter(|_| is_damaged) else {
        return Ok(());
    };
    let last = history.stand().position.checksum;
    if goes_on_from(disk, &[last])?.is_none_or(|to| to == last) {
        return Ok(());
    }
    state::clear_damage(disk)?;
    Err(format!("{} has every commit, and will be reopened", disk.path()))
}

/// Completes a [`reset`] that crashed after it had discarded the history, and returns an error in
/// that case, so that the replica is reopened. The caller has found a database in the file.
pub(super) fn finish_interrupted_reset(host: &mut impl Host) -> FileResult {
    if host.query(|it, _| it.copy.stand() != ChangeId::default())? {
        return Ok(());
    }
    reset(host, Reset::Lost)?;
    Err(format!(
        "{} was missing or damaged before a crash, and will be reopened",
        host.disk().path()
    ))
}

/// Takes the replica out of service and arranges for its log to be discarded when it is next
/// opened. `make_reset` receives the history that the replica had when it was last intact.
fn reset(host: &mut impl Host, make_reset: impl FnOnce(Option<History>) -> Reset) -> FileResult {
    host.command(ReplicaCommand::Freeze)?;
    let (promised, intact) = host.query(|it, _| {
        (it.copy.promised(), (!it.copy.is_lost()).then(|| it.copy.history().clone()))
    })?;
    // The history is saved before the log discards it, so that no crash loses it.
    if let Some(history) = intact {
        host.disk().write(State::BeforeLoss(history))?;
    }
    host.command(ReplicaCommand::Lose)?;
    // Waits until the loss is durable.
    host.query(|_, _| ())?;
    let history = state::history_before_loss(host.disk())?;
    state::reset(host.disk(), promised, make_reset(history))
}

/// Returns the closed file's checksum, if it has passed through one of these states.
fn goes_on_from(disk: &impl Disk, checksums: &[u64]) -> FileResult<Option<u64>> {
    disk.goes_on_from(checksums).or_else(|error| match error.kind {
        FileErrorKind::Locked | FileErrorKind::Io => Err(error.message),
        FileErrorKind::NotADatabase => Ok(None),
        // Taking the file reports the error.
        _ => Ok(checksums.first().copied()),
    })
}

/// Returns whether the closed file continues the log, whose last checksum is `last`.
///
/// Taking the file checkpoints its WAL, which destroys the evidence for that. Any further commits
/// are therefore recorded first, in case the node crashes again before they are in the log.
fn continues_log(disk: &mut impl Disk, last: u64) -> FileResult<bool> {
    let known = match disk.read(StateFile::Unlogged)? {
        Some(State::Unlogged { from, to }) if from == last => to,
        _ => last,
    };
    let Some(to) = goes_on_from(disk, &[last, known])? else { return Ok(false) };
    if to != last && to != known {
        disk.write(State::Unlogged { from: last, to })?;
    }
    Ok(true)
}

/// Marks the replica as lost if its file is corrupt. No checksum covers a manual change or commits
/// that bypassed the gate, and adopting it would overwrite the intact pages of every other replica.
fn check_structure(host: &mut impl Host) -> FileResult {
    bug!(corrupt_migration_is_adopted => return Ok(()));
    match host.disk().find_corruption() {
        Some(defect) => Err(format!("{} ({defect})", mark_lost(host)?)),
        None => Ok(()),
    }
}

impl ReplicaFile {
    /// Opens a file that a program wrote last. `last` is the log's last change, with its position.
    pub(super) fn open_left_by_program(
        &mut self,
        host: &mut impl Host,
        last: Option<(u64, Record)>,
    ) -> FileResult {
        if self.was_left_by_program(host)? {
            check_if_complete(host)?;
            return self.adopt_file(host);
        }
        if let Some((position, record)) = last
            && self.redo_last_commit(host, position, &record)?
        {
            return Ok(());
        }
        // The WAL belongs to the file that was previously at this path. But a single replica has to
        // continue with whatever is there.
        if self.copies > 1 {
            host.disk().move_wal()?;
        }
        Err(mark_lost(host)?)
    }

    /// Applies the log's last change if that is all that the file lacks. Returns whether it did.
    fn redo_last_commit(
        &mut self,
        host: &mut impl Host,
        position: u64,
        record: &Record,
    ) -> FileResult<bool> {
        let known = host.query(|_, log| log.known.clone())?;
        let (Record::Change(change), Some(&before), 2) = (record, known.front(), known.len())
        else {
            return Ok(false);
        };
        let disk = host.disk();
        if goes_on_from(disk, &[before])?.is_none() {
            return Ok(false);
        }
        let has_body = !change.body.is_empty();
        bug!(previous_state_is_trusted => if has_body { return self.adopt_file(host).map(|()| true) });
        if !has_body || !disk.take()? || disk.checksum() != before {
            disk.release();
            // The last commit may have failed, and been overwritten by the program's next attempt.
            return state::clear_damage(disk).map(|()| false);
        }
        // From here on, a crash leaves an ordinary replica.
        AppliedMark::write(disk, position)?;
        self.mode = FileMode::Copy;
        self.record(host, position, record)?;
        self.fsync(host)?;
        self.resolve_if_unchanged(host)?;
        host.command(ReplicaCommand::Back).map(|()| true)
    }

    /// Returns whether the file may be the last program's, with every change in the log.
    fn was_left_by_program(&self, host: &mut impl Host) -> FileResult<bool> {
        bug!(file_replaced_after_a_crash_is_trusted => return Ok(true));
        let (lost, last) = host.query(|it, log| (it.copy.is_lost(), log.known.back().copied()))?;
        let disk = host.disk();
        let is_another = offline::is_another_file(disk)?;
        if let Some(State::Offline(OfflineChange::Edited { base })) =
            disk.read(StateFile::Offline)?
            && !is_another
            && base.is_none_or(|base| last == Some(base))
        {
            return Ok(true);
        }
        // A program whose commits wait for nothing may have made any number of unknown ones, but
        // only to the file that it was given. They are worth the risk only if no replica kept up.
        let knows = is_another || !has(disk, StateFile::Unsynced)?;
        bug!(single_copy_trusts_any_file => let knows = knows && self.copies > 1);
        match last {
            Some(last) if knows && !lost => continues_log(disk, last),
            _ => Ok(true),
        }
    }

    /// Recovers a lost replica whose file is back unchanged, for example after a mistyped path or
    /// an unmounted volume. Returns an error in that case, so that the replica is reopened as
    /// intact. A lost replica acknowledges nothing, so it missed no commit while it was in the
    /// in-sync set.
    fn recover_if_back(&mut self, host: &mut impl Host, checksum: u64) -> FileResult {
        bug!(returned_file_stays_lost => return Ok(()));
        let is_it = |history: &History| history.stand().position.checksum == checksum;
        if !state::history_before_loss(host.disk())?.as_ref().is_some_and(is_it) {
            return Ok(());
        }
        // Another replica's state may have arrived since.
        reset(host, |history| match history {
            Some(history) if is_it(&history) => Reset::Recovered(history),
            other => Reset::Lost(other),
        })?;
        self.resolve_edit(host)?;
        Err(format!("{} is back and will be reopened", host.disk().path()))
    }

    /// Clears the record of a manual change if the file's contents are unchanged.
    pub(super) fn resolve_if_unchanged(&mut self, host: &mut impl Host) -> FileResult {
        if self.status.edited
            && host.query(|it, _| !it.copy.is_lost() && it.copy.stand().token != 0)?
        {
            self.resolve_edit(host)?;
        }
        Ok(())
    }

    /// Takes the file over from its last writer. Any contents that the replica did not know about
    /// become a new change, so the caller must know their cause.
    pub(super) fn adopt_file(&mut self, host: &mut impl Host) -> FileResult {
        let (change_id, lost) = host.query(|it, _| (it.copy.stand(), it.copy.is_lost()))?;
        self.adopt(host, change_id, lost, None)
    }

    /// Takes the file over from a program whose commits have all been captured. Any other contents
    /// than those with the checksum `captured` are damage.
    pub(super) fn adopt_captured(&mut self, host: &mut impl Host, captured: u64) -> FileResult {
        bug!(damage_is_adopted_at_switchover => return self.adopt_file(host));
        let (change_id, lost) = host.query(|it, _| (it.copy.stand(), it.copy.is_lost()))?;
        self.adopt(host, change_id, lost, Some(captured))
    }

    /// Adopts a file that has been created since the replica was opened without one.
    pub(super) fn adopt_new_file(&mut self, host: &mut impl Host) -> FileResult {
        let (change_id, lost) = host.query(|it, _| (it.copy.stand(), it.copy.is_lost()))?;
        // Otherwise another replica's state has arrived, and its record is queued for the file.
        let is_empty = change_id == ChangeId::default();
        if is_empty { self.adopt(host, change_id, lost, None) } else { Ok(()) }
    }

    /// Arranges for a log that a scrub has found damaged to be discarded. The replica must then be
    /// reopened, and resumes its history if its file is intact.
    ///
    /// # Errors
    ///
    /// Fails if the log or a state file cannot be written.
    pub fn discard_log(&mut self, host: &mut impl Host) -> FileResult {
        self.capture_written(host)?;
        reset(host, Reset::Lost)
    }

    /// Ends the wait for an operator's choice if a file that seems to have been replaced is corrupt.
    /// Returns an error in that case, so that the replica is reopened as damaged.
    fn dismiss_if_corrupt(&mut self, host: &mut impl Host) -> FileResult {
        let disk = host.disk();
        if self.status.edited
            && disk.read(StateFile::Offline)? == Some(State::Offline(OfflineChange::Replaced))
            && let Some(defect) = disk.find_corruption()
        {
            self.resolve_edit(host)?;
            return Err(format!("{} is damaged ({defect})", host.disk().path()));
        }
        Ok(())
    }

    fn adopt(
        &mut self,
        host: &mut impl Host,
        change_id: ChangeId,
        lost: bool,
        expected: Option<u64>,
    ) -> FileResult {
        let is_lasting = |kind| !matches!(kind, FileErrorKind::Locked | FileErrorKind::Io);
        let disk = host.disk();
        let is_known = expected.is_some() && !lost && self.defer_verification(disk);
        let taken = if is_known { disk.take_captured() } else { disk.take() };
        let (is_taken, why) = match taken {
            Err(error) if !lost && is_lasting(error.kind) => {
                return Err(format!("{} ({})", mark_lost(host)?, error.message));
            }
            Err(error) if !lost || error.kind == FileErrorKind::Locked => return Err(error.message),
            // The file will be replaced from another replica, if there is one.
            Err(error) => {
                if matches!(error.kind, FileErrorKind::NotADatabase | FileErrorKind::Damaged) {
                    self.resolve_edit(host)?;
                }
                (false, error.message)
            }
            Ok(false) => {
                self.resolve_edit(host)?;
                (false, String::new())
            }
            Ok(true) => (true, String::new()),
        };
        self.update(host, |status| status.why = why);
        if is_taken {
            let checksum = host.disk().checksum();
            if lost {
                self.recover_if_back(host, checksum)?;
                self.dismiss_if_corrupt(host)?;
            } else if expected.is_some_and(|expected| expected != checksum) {
                return Err(mark_lost(host)?);
            }
            if checksum != change_id.position.checksum {
                if (self.status.edited || has(host.disk(), StateFile::Unsynced)?) && !lost {
                    check_structure(host)?;
                }
                let position = Position { txid: change_id.position.txid + 1, checksum };
                self.own.push_back(position);
                let body = Bytes::new();
                host.command(ReplicaCommand::Copy(Command::Changed { position, body }))?;
            }
            self.mode = FileMode::Copy;
            self.applied = host.query(|_, log| log.next)?;
            self.dirty = true;
            self.fsync(host)?;
            self.resolve_if_unchanged(host)?;
            self.set_exists(host);
        } else if change_id != ChangeId::default() {
            return Err(mark_lost(host)?);
        }
        host.command(ReplicaCommand::Back)
    }

    /// Replaces the database with the file `other`, and quarantines the old one. No program may be
    /// using it. The replacement is replicated like any other change.
    ///
    /// # Errors
    ///
    /// The outer error means that the replica has failed, and the inner one that only the restore
    /// has.
    pub fn put<H: Host>(
        &mut self,
        host: &mut H,
        other: &<H::Disk as Disk>::Name,
    ) -> FileResult<FileResult> {
        if self.mode == FileMode::Program {
            self.back_to_replica(host)?;
        }
        if self.mode != FileMode::Copy {
            return Ok(Err("there is no database to replace yet".into()));
        }
        let disk = host.disk();
        // Without the mark, the file is treated as written by a program.
        AppliedMark::remove(disk)?;
        self.mode = FileMode::Nothing;
        disk.release();
        let replaced = disk.copy_ownership(other).and_then(|()| disk.replace(other));
        let done = replaced.map(|old| old.into_iter().for_each(|it| report_quarantined(host, it)));
        self.adopt_file(host)?;
        Ok(done)
    }
}

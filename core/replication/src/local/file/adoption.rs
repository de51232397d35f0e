//! Makes a replica of a file that someone else has written: a program, an operator or a restore.
//!
//! Contents that the log does not know become a new change, which overwrites the other replicas. So each
//! caller must know their cause.

use bytes::Bytes;

use super::loss::{fail_on, mark_lost, reset};
use super::{FileMode, Host, Recovery, ReplicaFile, report_quarantined};
use crate::local::disk::{Disk, DiskError, FileErrorKind, ReplicaError};
use crate::local::machine::ReplicaCommand;
use crate::local::record::{OfflineChange, Phase, ReplicaRecord};
use crate::{ChangeId, Command, Position};

/// What the state machine knows when an adoption begins.
#[derive(Clone, Copy)]
struct Known {
    last: ChangeId,
    is_lost: bool,
}

impl Known {
    fn query<E: DiskError>(host: &mut impl Host<E>) -> Result<Known, E> {
        host.query(|it, _| Known { last: it.copy.stand(), is_lost: it.copy.is_lost() })
    }
}

/// Marks the replica as lost if its file is corrupt. No checksum covers a manual change or commits
/// that bypassed the gate, and adopting it would overwrite the intact pages of every other replica.
fn check_structure<E: DiskError>(host: &mut impl Host<E>) -> Result<(), E> {
    bug!(corrupt_migration_is_adopted => return Ok(()));
    match host.disk().find_corruption() {
        Some(defect) => Err(mark_lost(host)?.because(&defect).into()),
        None => Ok(()),
    }
}

/// Returns whether a lost replica's file is as it was before the loss, for example after a mistyped path or an
/// unmounted volume. A lost replica acknowledges nothing, so it then lacks no commit that it has acknowledged.
fn is_back(record: &ReplicaRecord, checksum: u64) -> bool {
    bug!(returned_file_stays_lost => return false);
    record.before_loss.as_ref().is_some_and(|it| it.stand().position.checksum == checksum)
}

impl ReplicaFile {
    /// Clears the record of a manual change if the file's contents are unchanged.
    pub(super) fn resolve_if_unchanged<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
    ) -> Result<(), E> {
        if self.status.edited
            && host.query(|it, _| !it.copy.is_lost() && it.copy.stand().token != 0)?
        {
            self.resolve_edit(host)?;
        }
        Ok(())
    }

    /// Takes the file over from its last writer, whatever its contents.
    pub(super) fn adopt_file<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
    ) -> Result<Option<Recovery>, E> {
        let known = Known::query(host)?;
        self.adopt(host, known, None)
    }

    /// Takes the file over from a program whose commits have all been captured. Any other contents
    /// than those with the checksum `captured` are damage.
    pub(super) fn adopt_captured<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        captured: u64,
    ) -> Result<Option<Recovery>, E> {
        bug!(damage_is_adopted_at_switchover => return self.adopt_file(host));
        let known = Known::query(host)?;
        self.adopt(host, known, Some(captured))
    }

    /// Adopts a file that has been created since the replica was opened without one.
    pub(super) fn adopt_new_file<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
    ) -> Result<Option<Recovery>, E> {
        let known = Known::query(host)?;
        // Otherwise another replica's state has arrived, and its record is queued for the file.
        let is_empty = known.last == ChangeId::default();
        if is_empty { self.adopt(host, known, None) } else { Ok(None) }
    }

    fn adopt<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        known: Known,
        expected: Option<u64>,
    ) -> Result<Option<Recovery>, E> {
        if !self.take(host, known.is_lost, expected.is_some())? {
            if known.last != ChangeId::default() {
                return Err(mark_lost(host)?.into());
            }
            // Another replica's state may be acknowledged from now on, before there is a file for it.
            if ReplicaRecord::read(host.disk())?.phase != Phase::Absent {
                ReplicaRecord::update(host.disk(), |it| it.phase = Phase::Absent)?;
            }
            return host.command(ReplicaCommand::Back).map(|()| None);
        }

        let checksum = host.disk().checksum();
        let record = ReplicaRecord::read(host.disk())?;
        if known.is_lost {
            if is_back(&record, checksum) {
                // Another replica's state may have arrived since, which the reset takes into account.
                return reset(host, Some(checksum)).map(|()| Some(Recovery::FileIsBack));
            }
            self.dismiss_if_corrupt(host, &record)?;
        } else if expected.is_some_and(|expected| expected != checksum) {
            return Err(mark_lost(host)?.into());
        }

        if checksum != known.last.position.checksum {
            let is_unverified = self.status.edited || record.phase.uncaptured().is_unbounded;
            if is_unverified && !known.is_lost {
                check_structure(host)?;
            }
            // The change has no body, so the other replicas fetch the pages that differ.
            let position = Position { txid: known.last.position.txid + 1, checksum };
            self.own.push_back(position);
            host.command(ReplicaCommand::Copy(Command::Changed { position, body: Bytes::new() }))?;
        }

        self.mode = FileMode::Copy;
        // The query waits until that change is durable. A mark that is ahead of the log would count as damage.
        self.applied = host.query(|_, log| log.next)?;
        self.dirty = true;
        self.fsync(host)?;

        self.resolve_if_unchanged(host)?;
        self.set_exists(host);
        host.command(ReplicaCommand::Back).map(|()| None)
    }

    /// Opens and locks the file. Returns `false` if there is none, or if a lost replica cannot read it.
    fn take<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        is_lost: bool,
        is_captured: bool,
    ) -> Result<bool, E> {
        let is_deferred = is_captured && !is_lost && self.defer_verification(host)?;
        let disk = host.disk();
        let taken = if is_deferred { disk.take_captured() } else { disk.take() };
        let error = match taken {
            Ok(is_taken) => {
                if !is_taken {
                    self.resolve_edit(host)?;
                }
                self.update(host, |status| status.why.clear());
                return Ok(is_taken);
            }
            Err(error) => error,
        };

        match (error.kind, is_lost) {
            (FileErrorKind::Locked, _) | (FileErrorKind::Io, false) => return Err(error.into()),
            (_, false) => return Err(mark_lost(host)?.because(&error).into()),
            // No operator can want this file.
            (FileErrorKind::NotADatabase | FileErrorKind::Damaged, true) => {
                self.resolve_edit(host)?;
            }
            (_, true) => {}
        }

        // The file will be replaced from another replica, if there is one.
        self.update(host, |status| status.why = error.message);
        Ok(false)
    }

    /// Ends the wait for an operator's choice if a file that seems to have been replaced is corrupt. The
    /// replica then fails, and is reopened as damaged.
    fn dismiss_if_corrupt<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        record: &ReplicaRecord,
    ) -> Result<(), E> {
        if record.change == Some(OfflineChange::Replaced)
            && let Some(defect) = host.disk().find_corruption()
        {
            self.resolve_edit(host)?;
            return Err(ReplicaError::Corrupt(host.disk().path(), defect).into());
        }
        Ok(())
    }

    /// Replaces the database with the file `other`, and quarantines the old one. No program may be
    /// using it. The replacement is replicated like any other change.
    ///
    /// # Errors
    ///
    /// The outer error means that the replica has failed, and the inner one that only the restore
    /// has.
    pub fn put<H: Host<E>, E: DiskError>(
        &mut self,
        host: &mut H,
        other: &<H::Disk as Disk<E>>::Name,
    ) -> Result<Result<(), E>, E> {
        if self.mode == FileMode::Program {
            self.back_to_replica(host)?;
        }
        if self.mode != FileMode::Copy {
            return Ok(Err(ReplicaError::NothingToReplace.into()));
        }

        let disk = host.disk();
        ReplicaRecord::update(disk, |it| it.phase = Phase::IN_USE)?;
        self.mode = FileMode::Nothing;
        disk.release();

        let replaced = disk.copy_ownership(other).and_then(|()| disk.replace(other));
        let done = replaced.map(|old| old.into_iter().for_each(|it| report_quarantined(host, it)));

        let recovery = self.adopt_file(host)?;
        fail_on(recovery, host.disk()).map(|()| done)
    }
}

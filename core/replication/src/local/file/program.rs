//! Hands the file to a program, captures its commits, and takes the file back.

use alloc::string::ToString;

use super::loss::{fail_on, lose_if_damaged, mark_lost};
use super::{FileMode, Host, Notice, ReplicaFile};
use crate::local::disk::{Disk, DiskError, FileError, FileErrorKind, Reach, ReplicaError};
use crate::local::machine::ReplicaCommand;
use crate::local::record::{Phase, ReplicaRecord, Uncaptured};
use crate::{ChangeId, Command};

impl ReplicaFile {
    /// Hands the file to a program and starts capturing its commits.
    pub(super) fn attach<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        change_id: ChangeId,
    ) -> Result<(), E> {
        self.has_all(host, change_id)?;
        if self.mode == FileMode::Program {
            // The program is being restarted and the file is still attached. Its predecessor may have
            // left a commit without an fsync, and only one commit can be redone after a crash.
            self.read_unsynced(host)?;
            // Damage may be the reason for the restart.
            if !self.defer_verification(host)? {
                self.scrub_all(host)?;
            }
            return host.disk().fsync_wal();
        }

        self.mode = FileMode::Nothing;
        let followed = host.disk().follow(change_id.position.txid);
        lose_if_damaged(host, followed)?;

        let disk = host.disk();
        let file = disk.fingerprint()?;
        let location = disk.location();
        // Only now that it is verified: a file that was changed from outside must not pass for a program's.
        ReplicaRecord::update(disk, |record| {
            record.phase = Phase::IN_USE;
            record.lent = Some(file);
            record.location = location;
            record.change = None;
        })?;

        self.mode = FileMode::Program;
        self.wrote_last = true;
        bug!(changes_reach_an_attached_file => host.command(ReplicaCommand::Back)?);
        self.update(host, |status| {
            status.edited = false;
            status.unsynced_commits = false;
        });
        Ok(())
    }

    /// Passes the program's new commits to the state machine. Returns the last transaction ID.
    fn capture_commits<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
        reach: Reach,
    ) -> Result<u64, E> {
        if self.mode != FileMode::Program {
            return Err(ReplicaError::NotAttached.into());
        }

        loop {
            let (position, body) = match host.disk().capture(reach) {
                Ok(Some(change)) => change,
                Ok(None) => return Ok(host.disk().captured().txid),
                Err(error) => return Err(on_capture_error(host, error)),
            };
            if body.is_empty() {
                // The log cannot redo this commit, so a power failure must not undo it.
                host.disk().fsync_wal()?;
            }

            self.own.push_back(position);
            host.command(ReplicaCommand::Copy(Command::Changed { position, body }))?;
        }
    }

    /// Captures everything that the program has written. Returns the last transaction ID, or zero
    /// if the file is not attached.
    pub(super) fn capture_written<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
    ) -> Result<u64, E> {
        match self.mode {
            FileMode::Program => self.capture_commits(host, Reach::Written),
            FileMode::Nothing | FileMode::Copy => Ok(0),
        }
    }

    /// Captures the commit for which a program is blocked in an fsync. Returns its transaction ID.
    pub(super) fn on_wal_fsync<E: DiskError>(&mut self, host: &mut impl Host<E>) -> Result<u64, E> {
        // A program that does not fsync each commit fsyncs them later, when it closes the database.
        let before = self.read_unsynced(host)?;
        let after = self.capture_commits(host, Reach::Written)?;
        if after > before {
            self.update(host, |status| status.unsynced_commits = false);
        }
        Ok(after)
    }

    /// Captures commits that became visible without passing the commit gate, and records that such
    /// commits exist. Returns the last transaction ID.
    pub(super) fn read_unsynced<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
    ) -> Result<u64, E> {
        let before = if self.mode == FileMode::Program { host.disk().captured().txid } else { 0 };
        let after = self.capture_commits(host, Reach::Committed)?;

        if after > before && !self.status.unsynced_commits {
            self.update(host, |status| status.unsynced_commits = true);
            // These commits get a whole interval in which to reach the other replicas.
            self.unsynced_txid = 0;
            self.track_unsynced(host)?;
            self.unsynced_txid = 0;
            if !core::mem::replace(&mut self.warned, true) {
                host.notify(Notice::UnsyncedCommits);
            }
        }
        Ok(after)
    }

    /// Sets [`Uncaptured::is_unbounded`] for exactly as long as commits bypass the commit gate and no
    /// other replica keeps up with them. While it is set, damage in a crash is noticed only if it
    /// breaks the file's structure.
    pub(super) fn track_unsynced<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
    ) -> Result<(), E> {
        let earlier = core::mem::replace(&mut self.unsynced_txid, host.disk().captured().txid);
        let is_needed = self.status.unsynced_commits
            && host.query(move |it, _| it.copy.has_only_copy_of(earlier))?;
        bug!(manual_write_hides_later_damage => let is_needed = self.warned || self.status.unsynced_commits);

        let disk = host.disk();
        let recorded = ReplicaRecord::read(disk)?.phase.uncaptured();
        if recorded.is_unbounded == is_needed {
            return Ok(());
        }

        let phase = Phase::InUse(Uncaptured { is_unbounded: is_needed, ..recorded });
        ReplicaRecord::update(disk, |it| it.phase = phase)
    }

    /// Takes the file back after the program has exited, and resigns as the primary.
    pub(super) fn detach<E: DiskError>(&mut self, host: &mut impl Host<E>) -> Result<(), E> {
        let was_lent = self.mode == FileMode::Program;
        if was_lent {
            self.capture_commits(host, Reach::Committed)?;
        }

        host.command(ReplicaCommand::Copy(Command::Resign))?;
        // An attachment that was cancelled halfway has reached the machine, but not the file.
        if was_lent { self.back_to_replica(host) } else { host.command(ReplicaCommand::Back) }
    }

    /// Takes the file back from a program that has exited.
    pub(super) fn back_to_replica<E: DiskError>(
        &mut self,
        host: &mut impl Host<E>,
    ) -> Result<(), E> {
        self.capture_commits(host, Reach::Committed)?;
        // Recovery also applies a commit that the program did not live to publish.
        self.capture_commits(host, Reach::Written)?;

        let captured = host.disk().captured().checksum;
        self.mode = FileMode::Nothing;
        host.disk().release();

        let recovery = self.adopt_captured(host, captured)?;
        // The operation that waits for the file cannot continue on a reopened replica.
        fail_on(recovery, host.disk())
    }
}

/// Returns the error for a failed capture. A file that is damaged, or whose WAL was deleted, may
/// be missing acknowledged commits, so it must be compared with the other replicas.
fn on_capture_error<E: DiskError>(host: &mut impl Host<E>, error: FileError) -> E {
    let is_damaged = matches!(
        error.kind,
        FileErrorKind::WalReplaced
            | FileErrorKind::Damaged
            | FileErrorKind::Changed
            | FileErrorKind::NotADatabase
    );
    if !is_damaged {
        return error.into();
    }
    match mark_lost(host) {
        Ok(_) => ReplicaError::CaptureFailed(error).into(),
        Err(failure) => ReplicaError::NotMarkedLost(error, failure.to_string()).into(),
    }
}

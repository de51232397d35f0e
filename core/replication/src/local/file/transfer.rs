//! Decides whether the file's pages may be given to another replica or to a backup.
//!
//! The host gathers pages without blocking the file's queue. `fill` then updates them to the file's
//! current state, given its transaction ID. No error here means that the replica has failed.

use alloc::string::String;

use super::{FileMode, Host, ReplicaFile};
use crate::History;
use crate::local::disk::{Disk, DiskError, FileError, FileErrorKind, ReplicaError};

impl ReplicaFile {
    /// Checks that the file can receive another replica's pages.
    ///
    /// # Errors
    ///
    /// Fails while a program has the file.
    pub fn check_detached(&self) -> Result<(), ReplicaError> {
        match self.mode {
            FileMode::Program => Err(ReplicaError::Attached),
            FileMode::Nothing | FileMode::Copy => Ok(()),
        }
    }

    /// Like [`check_detached`](Self::check_detached), with the error as text.
    ///
    /// # Errors
    ///
    /// Fails while a program has the file.
    pub fn may_fetch(&self) -> Result<(), String> {
        Ok(self.check_detached()?)
    }

    /// Completes the pages for another replica, and returns them with the history that they lead
    /// to.
    ///
    /// # Errors
    ///
    /// Fails if the file is not trusted, is behind the log, or cannot be read.
    pub fn complete<H: Host<E>, T, E: DiskError>(
        &mut self,
        host: &mut H,
        fill: impl FnOnce(&mut H::Disk, u64) -> Result<T, FileError>,
    ) -> Result<(T, History), E> {
        self.capture_written(host)?;

        let me = self.me;
        let history =
            host.query(move |it, _| it.is_trusted(me).then(|| it.copy.own_history().clone()))?;
        let disk = host.disk();
        let history = history.ok_or_else(|| ReplicaError::Untrusted(disk.path()))?;

        let position = history.stand().position;
        let is_current = match self.mode {
            FileMode::Copy => disk.checksum() == position.checksum,
            FileMode::Program => disk.captured() == position,
            FileMode::Nothing => false,
        };
        if !is_current {
            return Err(ReplicaError::JustChanged.into());
        }

        self.note_damage(fill(disk, position.txid)).map(|filled| (filled, history))
    }

    /// Completes the pages for a backup, with all changes that were queued earlier. `alone` is set
    /// if no other node is in the in-sync set.
    ///
    /// # Errors
    ///
    /// Fails if the file is missing, is not trusted, or cannot be read.
    pub fn snapshot<H: Host<E>, T, E: DiskError>(
        &mut self,
        host: &mut H,
        alone: bool,
        fill: impl FnOnce(&mut H::Disk, u64) -> Result<T, FileError>,
    ) -> Result<T, E> {
        self.capture_written(host)?;
        if !alone && host.query(|machine, _| machine.copy.is_lost())? {
            return Err(ReplicaError::Untrusted(host.disk().path()).into());
        }

        match self.mode {
            FileMode::Nothing if self.status.why.is_empty() => {
                Err(ReplicaError::Missing(host.disk().path()).into())
            }
            FileMode::Nothing => Err(ReplicaError::Unusable(self.status.why.clone()).into()),
            FileMode::Copy | FileMode::Program => self.note_damage(fill(host.disk(), 1)),
        }
    }

    fn note_damage<T, E: DiskError>(&mut self, filled: Result<T, FileError>) -> Result<T, E> {
        self.damaged |= matches!(
            filled,
            Err(FileError { kind: FileErrorKind::Changed | FileErrorKind::Damaged, .. })
        );
        Ok(filled?)
    }
}

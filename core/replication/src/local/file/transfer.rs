//! Decides whether the file's pages may be given to another replica or to a backup.
//!
//! The host gathers pages without blocking the file's queue. `fill` then updates them to the file's
//! current state, given its transaction ID. No error here means that the replica has failed.

use alloc::format;
use alloc::string::String;

use super::{FileMode, FileResult, Host, ReplicaFile, missing};
use crate::History;
use crate::local::disk::{Disk, FileError, FileErrorKind};

fn lost_error(disk: &impl Disk) -> String {
    format!("{} is not the replicated database on this node", disk.path())
}

impl ReplicaFile {
    /// Checks that the file can receive another replica's pages.
    ///
    /// # Errors
    ///
    /// Fails while a program has the file.
    pub fn may_fetch(&self) -> FileResult {
        match self.mode {
            FileMode::Program => Err("a program is using the database".into()),
            FileMode::Nothing | FileMode::Copy => Ok(()),
        }
    }

    /// Completes the pages for another replica, and returns them with the history that they lead
    /// to.
    ///
    /// # Errors
    ///
    /// Fails if the file is not trusted, is behind the log, or cannot be read.
    pub fn complete<H: Host, T>(
        &mut self,
        host: &mut H,
        fill: impl FnOnce(&mut H::Disk, u64) -> Result<T, FileError>,
    ) -> FileResult<(T, History)> {
        self.capture_written(host)?;
        let me = self.me;
        let history =
            host.query(move |it, _| it.is_trusted(me).then(|| it.copy.own_history().clone()))?;
        let disk = host.disk();
        let history = history.ok_or_else(|| lost_error(disk))?;
        let position = history.stand().position;
        let is_current = match self.mode {
            FileMode::Copy => disk.checksum() == position.checksum,
            FileMode::Program => disk.captured() == position,
            FileMode::Nothing => false,
        };
        if !is_current {
            return Err("the database has just changed".into());
        }
        Ok((self.note_damage(fill(disk, position.txid))?, history))
    }

    /// Completes the pages for a backup, with all changes that were queued earlier. `alone` is set
    /// if no other node is in the in-sync set.
    ///
    /// # Errors
    ///
    /// Fails if the file is missing, is not trusted, or cannot be read.
    pub fn snapshot<H: Host, T>(
        &mut self,
        host: &mut H,
        alone: bool,
        fill: impl FnOnce(&mut H::Disk, u64) -> Result<T, FileError>,
    ) -> FileResult<T> {
        self.capture_written(host)?;
        if !alone && host.query(|machine, _| machine.copy.is_lost())? {
            return Err(lost_error(host.disk()));
        }
        match self.mode {
            FileMode::Nothing if self.status.why.is_empty() => Err(missing(host.disk())),
            FileMode::Nothing => Err(self.status.why.clone()),
            FileMode::Copy | FileMode::Program => self.note_damage(fill(host.disk(), 1)),
        }
    }

    fn note_damage<T>(&mut self, filled: Result<T, FileError>) -> FileResult<T> {
        self.damaged |= matches!(
            filled,
            Err(FileError { kind: FileErrorKind::Changed | FileErrorKind::Damaged, .. })
        );
        Ok(filled?)
    }
}

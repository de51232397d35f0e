//! The restore that waits for a program's next start, and its requester's handle to it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_platform::fs;
use quorate_volume_host::View;
use tokio::sync::OwnedMutexGuard;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, timeout_at};

use super::quarantine::with_suffix;

/// The source of a database restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The database's state at this time, in milliseconds since the Unix epoch.
    Time(u64),
    /// The contents of this file on this machine.
    File(PathBuf),
}

/// New contents that are ready to replace the volumes' image: a view of its history, or else its seed.
#[derive(Debug)]
pub(super) struct Prepared(pub(super) Option<View>);

/// Why a database was not replaced.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplaceError {
    /// This node's history has no state for the requested time.
    #[error("this node no longer has the state at that time")]
    NoState,
    /// A file of this node's history is damaged.
    #[error("{0}. Each node has its own history: stop the application, and restore on another")]
    DamagedHistory(quorate_database::Error),
    /// The source is a file archive, but the database is not.
    #[error("{} is a file archive: check `--database`", .0.display())]
    UnexpectedArchive(PathBuf),
    /// The database is a file archive, but the source is not.
    #[error("{} is not a file archive: check `--database`", .0.display())]
    NotAnArchive(PathBuf),
    /// The new database cannot be written from its source.
    #[error(transparent)]
    Copy(#[from] quorate_database::Error),
    /// The program has started under another fencing token.
    #[error("the application has left this node meanwhile: run the command again")]
    Moved,
    /// Another restore has taken this one's place, or the replica was closed.
    #[error("another restore or a move of the application has cancelled it: run the command again")]
    Cancelled,
    /// The program has not restarted in time.
    #[error("the program did not restart on this node in time; `quorate app status` shows why")]
    NoRestart,
    /// The replica's files cannot be read or written.
    #[error("{0}")]
    Replica(String),
}

impl ReplaceError {
    /// Returns whether the database is known to be as it was.
    #[must_use]
    pub fn left_it_unchanged(&self) -> bool {
        !matches!(self, ReplaceError::Replica(_))
    }
}

/// A new database whose restore has not been requested yet. Dropping it deletes the file.
#[derive(Debug)]
pub(super) struct Staged {
    /// Invariant: `None` only once [`PendingRestore::insert`] has taken over the duty to delete it.
    file: Option<PathBuf>,
    /// The new contents of volumes.
    pub(super) prepared: Option<Prepared>,
    _busy: OwnedMutexGuard<()>,
}

impl Staged {
    pub(super) fn new(file: PathBuf, busy: OwnedMutexGuard<()>) -> Staged {
        Staged { file: Some(file), prepared: None, _busy: busy }
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        self.file.iter().for_each(|file| remove(file));
    }
}

/// A file that will replace a database.
#[derive(Debug)]
pub(super) struct Replacement {
    pub(super) file: PathBuf,
    pub(super) prepared: Option<Prepared>,
    /// The fencing token under which the program must restart, if that matters.
    pub(super) token: Option<u64>,
    pub(super) done: oneshot::Sender<Result<(), ReplaceError>>,
}

/// The restore that waits for the program's next start, if any.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingRestore {
    /// Invariant: it is filled only under `busy`.
    slot: Arc<Mutex<Option<Replacement>>>,
    /// Locked while the file is written or moved, because all restores use the same file name.
    pub(super) busy: Arc<tokio::sync::Mutex<()>>,
}

impl PendingRestore {
    fn slot(&self) -> MutexGuard<'_, Option<Replacement>> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a restore is being prepared, waits, or is being applied.
    pub(super) fn exists(&self) -> bool {
        self.busy.try_lock().is_err() || self.slot().is_some()
    }

    pub(super) fn insert(&self, mut staged: Staged, token: Option<u64>) -> PreparedRestore {
        let file = staged.file.take().expect("a staged file is inserted once");
        let (done, result) = oneshot::channel();
        *self.slot() = Some(Replacement { file, prepared: staged.prepared.take(), token, done });
        PreparedRestore { pending: self.clone(), result, is_detached: false }
    }

    pub(super) fn take(&self) -> Option<Replacement> {
        self.slot().take()
    }

    /// Cancels the waiting restore, regardless of its requester.
    pub(super) fn cancel(&self) {
        discard(&mut self.slot());
    }
}

/// A new database that is ready to replace the current one. The program cannot start until this value is
/// requested or dropped.
#[derive(Debug)]
#[must_use = "dropping it deletes the new database"]
pub struct StagedRestore {
    pub(super) pending: PendingRestore,
    pub(super) staged: Staged,
}

impl StagedRestore {
    /// Lets the program's next start replace the database, unless that is under another fencing `token`.
    pub fn request(self, token: Option<u64>) -> PreparedRestore {
        self.pending.insert(self.staged, token)
    }
}

/// A restore that waits for the program's next start. Dropping the handle cancels it, so that an
/// interrupted command does not replace the database at some later restart.
#[derive(Debug)]
#[must_use = "dropping the handle cancels the restore"]
pub struct PreparedRestore {
    pending: PendingRestore,
    result: oneshot::Receiver<Result<(), ReplaceError>>,
    is_detached: bool,
}

impl PreparedRestore {
    /// Lets the restore proceed even if this handle is dropped.
    pub fn detach(&mut self) {
        self.is_detached = true;
    }

    /// Cancels the restore, even a detached one, unless the files are already being swapped.
    pub fn cancel(mut self) {
        self.is_detached = false;
    }

    /// Like [`wait`](Self::wait), but gives up at `deadline` if the swap has not begun. The result
    /// therefore always reports whether the database was replaced.
    ///
    /// # Errors
    ///
    /// Fails if the restore was cancelled, or the files cannot be swapped.
    pub async fn wait_until(mut self, deadline: Instant) -> Result<(), ReplaceError> {
        if let Ok(result) = timeout_at(deadline, self.wait()).await {
            return result;
        }
        {
            let mut slot = self.pending.slot();
            match self.result.try_recv() {
                Ok(result) => return result,
                Err(TryRecvError::Closed) => return Err(ReplaceError::Cancelled),
                Err(TryRecvError::Empty) if slot.is_some() => {
                    discard(&mut slot);
                    return Err(ReplaceError::NoRestart);
                }
                Err(TryRecvError::Empty) => {}
            }
        }
        self.wait().await
    }

    /// Waits until the program's next start has replaced the database.
    ///
    /// # Errors
    ///
    /// Fails if the restore was cancelled, or the files cannot be swapped.
    ///
    /// # Panics
    ///
    /// If it has returned before.
    pub async fn wait(&mut self) -> Result<(), ReplaceError> {
        (&mut self.result).await.unwrap_or(Err(ReplaceError::Cancelled))
    }
}

impl Drop for PreparedRestore {
    fn drop(&mut self) {
        let mut slot = self.pending.slot();
        // Once this restore has ended, the slot may hold another command's.
        if !self.is_detached && matches!(self.result.try_recv(), Err(TryRecvError::Empty)) {
            discard(&mut slot);
        }
    }
}

fn discard(slot: &mut Option<Replacement>) {
    if let Some(replacement) = slot.take() {
        remove(&replacement.file);
    }
}

/// Deletes a prepared database. The next restore overwrites whatever remains.
pub(super) fn remove(file: &Path) {
    for end in ["", "-wal", "-shm"] {
        let _ = fs::remove_file(with_suffix(file, end));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stage(pending: &PendingRestore, file: &Path) -> Staged {
        let busy = Arc::clone(&pending.busy).try_lock_owned().unwrap();
        pending.cancel();
        std::fs::write(file, "restored").unwrap();
        Staged::new(file.to_owned(), busy)
    }

    fn prepare(pending: &PendingRestore, file: &Path) -> PreparedRestore {
        pending.insert(stage(pending, file), Some(7))
    }

    #[test]
    fn a_request_that_is_interrupted_while_its_file_is_written_is_never_applied() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("main.db.restoring");
        let pending = PendingRestore::default();
        let staged = stage(&pending, &file);
        assert!(pending.take().is_none());
        drop(staged);
        assert!(!pending.exists() && !file.exists());
    }

    #[test]
    fn an_interrupted_request_cancels_its_restore_unless_it_is_detached() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("main.db.restoring");
        for (is_detached, is_cancelled) in [(false, false), (true, false), (true, true)] {
            let pending = PendingRestore::default();
            let mut restore = prepare(&pending, &file);
            if is_detached {
                restore.detach();
            }
            if is_cancelled {
                restore.cancel();
            } else {
                drop(restore);
            }
            let remains = is_detached && !is_cancelled;
            assert_eq!((pending.exists(), file.exists()), (remains, remains));
        }
    }

    #[tokio::test]
    async fn a_replaced_request_fails_and_leaves_its_successor_alone() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("main.db.restoring");
        let pending = PendingRestore::default();
        let mut first = prepare(&pending, &file);
        let mut second = prepare(&pending, &file);
        assert!(matches!(first.wait().await, Err(ReplaceError::Cancelled)));
        first.cancel();
        assert!(file.exists());
        pending.take().unwrap().done.send(Ok(())).unwrap();
        second.wait().await.unwrap();
    }
}

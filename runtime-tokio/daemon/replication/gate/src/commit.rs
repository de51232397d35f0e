//! A blocked commit, which proceeds once the host and the local disk have both approved it.

use std::fs::File;
use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use crate::Flush;
use crate::system::Held;

/// Maximum number of fsyncs queued for one database. It has one writer and one checkpointer, and
/// only killed ones leave an entry behind.
const MAX_QUEUED_FSYNCS: usize = 16;

/// One party's vote on a blocked system call. The call proceeds once all have approved, and fails
/// as soon as one is dropped.
#[derive(Debug)]
pub(crate) struct Approval(Option<Arc<Mutex<Option<Held>>>>);

impl Approval {
    pub(crate) fn new(held: Held) -> Approval {
        Approval(Some(Arc::new(Mutex::new(Some(held)))))
    }

    /// Makes the call wait for one more party.
    pub(crate) fn another(&self) -> Approval {
        Approval(self.0.clone())
    }

    pub(crate) fn give(mut self) {
        let last = self.0.take().and_then(Arc::into_inner);
        if let Some(held) = last.and_then(|last| last.into_inner().ok()?) {
            held.go_on();
        }
    }
}

impl Drop for Approval {
    fn drop(&mut self) {
        if let Some(held) = &self.0 {
            drop(held.lock().unwrap_or_else(PoisonError::into_inner).take());
        }
    }
}

/// A thread that fsyncs files while the host replicates.
#[derive(Debug)]
pub(crate) struct Syncer(SyncSender<(Arc<File>, Approval)>);

impl Syncer {
    /// The calling thread must not be behind the gate.
    pub(crate) fn start() -> io::Result<Syncer> {
        let (sender, requests) = sync_channel::<(Arc<File>, Approval)>(MAX_QUEUED_FSYNCS);
        thread::Builder::new().name("fsync".to_owned()).spawn(move || {
            for (file, approval) in requests {
                if file.sync_data().is_ok() {
                    approval.give();
                }
            }
        })?;
        Ok(Syncer(sender))
    }

    /// Gives `approval` once `file` is on disk.
    pub(crate) fn sync(&self, file: &Arc<File>, approval: Approval) {
        // If the thread is gone, dropping the approval fails the call.
        drop(self.0.send((Arc::clone(file), approval)));
    }
}

/// A blocked system call that waits for the host to save what has been written to one database's
/// WAL. Dropping this makes the call fail, so that no commit is acknowledged by accident.
#[derive(Debug)]
pub struct Commit {
    pub(crate) database: Option<usize>,
    pub(crate) thread: u32,
    pub(crate) flush: Option<Flush>,
    pub(crate) approval: Approval,
}

impl Commit {
    /// Returns the index of the database. `None` stands for the fsync of another file.
    #[must_use]
    pub fn database(&self) -> Option<usize> {
        self.database
    }

    /// Returns what else than a database the call makes durable.
    #[must_use]
    pub fn flush(&self) -> Option<&Flush> {
        self.flush.as_ref()
    }

    /// Returns the ID of the blocked thread.
    #[must_use]
    pub fn thread(&self) -> u32 {
        self.thread
    }

    /// Lets the call proceed, once the local disk has the data too.
    pub fn go_on(self) {
        self.approval.give();
    }

    /// Makes the call fail with `EIO`, like a disk failure.
    pub fn refuse(self) {}

    /// Makes the call fail with `EOPNOTSUPP`, as on a file system that does not support it.
    pub fn refuse_as_unsupported(self) {
        let take = |held: &Arc<Mutex<Option<Held>>>| {
            held.lock().unwrap_or_else(PoisonError::into_inner).take()
        };
        self.approval.0.as_ref().and_then(take).into_iter().for_each(Held::fail_as_unsupported);
    }
}

//! The thread that owns a database file on this node. It feeds its queue of jobs to a
//! [`ReplicaFile`], and blocks on the disk and on the state machine for it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quorate_core::machine::Time;
use quorate_core::replication::Record;
use quorate_core::replication::local::{
    AppliedMark, FileStatus, Host, Notice, ReplicaCommand, ReplicaFile, ReplicaLog, ReplicaMachine,
};
use quorate_platform::sys::{Receiver, RecvTimeoutError};
use quorate_runtime_tokio::host::delegate::Actions;
use quorate_runtime_tokio::host::handle::Handle;
use tokio::sync::watch;
use tracing::{info, warn};

use super::damage::DamageReporter;
use super::disk::DatabaseDisk;
use super::errors::{DatabaseError, Result};
use super::host::{ReplicaDelegate, body_bytes};
use super::job::{Job, Reply};
use super::mark::UNSYNCED_WARNING;
use super::{quarantine, staged};

/// The disk and the handles that the file thread uses.
pub(super) struct FileThread {
    pub(super) disk: DatabaseDisk,
    pub(super) handle: Handle<ReplicaDelegate>,
    pub(super) runtime: tokio::runtime::Handle,
    /// See [`ReplicaDelegate::waiting`].
    pub(super) waiting: Arc<AtomicUsize>,
    pub(super) found: watch::Sender<FileReport>,
    pub(super) damage: DamageReporter,
}

/// What other tasks know about the database file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FileReport {
    pub(super) status: FileStatus,
    /// Progress of a page transfer from another replica, or the reason why it fails.
    pub(super) copying: String,
    /// The reason why a missing database is not created.
    pub(super) not_created: Option<String>,
    /// Whether the directories of a missing file archive have files.
    pub(super) has_files: bool,
    /// The most recently quarantined file.
    pub(super) quarantined: Option<PathBuf>,
}

impl FileThread {
    /// Runs the file thread: processes jobs until one closes the file, or a recovery needs it reopened.
    pub(super) fn run(
        mut self,
        mut file: ReplicaFile,
        mark: Option<AppliedMark>,
        jobs: &Receiver<Job>,
    ) -> Result<()> {
        let started_at = Instant::now();
        let mut polled_at = Instant::now();
        let quarantined = quarantine::all(&self.disk.path).pop();
        self.found.send_modify(|found| found.quarantined = quarantined);

        // The records from the log are at the head of the queue. `first` is the job that follows them.
        let mut first = None;
        let waiting = Arc::clone(&self.waiting);
        let dequeue = |record: &Record| waiting.fetch_sub(body_bytes(record), Ordering::Relaxed);
        let redo = jobs.try_iter().map_while(|job| match job {
            Job::Record { position, record, redo: true } => {
                dequeue(&record);
                Some((position, *record))
            }
            job => {
                first = Some(job);
                None
            }
        });

        // If the record is lost, starting fails.
        self.disk.check_record(&self.damage)?;
        if let Some(recovery) = file.start(&mut self, mark, redo)? {
            info!("{} {recovery}", self.disk.path.display());
            return Ok(());
        }

        loop {
            let wait = Duration::from_micros(file.poll_interval_us());
            let left = wait.saturating_sub(polled_at.elapsed());
            match first.take().map_or_else(|| jobs.recv_timeout(left), Ok) {
                Ok(Job::Close { stopped }) => return file.close(&mut self, stopped),
                Ok(Job::Abort) | Err(RecvTimeoutError::Disconnected) => {
                    return file.fsync(&mut self);
                }
                Ok(Job::Record { position, record, .. }) => {
                    dequeue(&record);
                    file.record(&mut self, position, &record)?;
                }
                Ok(job) => self.answer(&mut file, job)?,
                Err(RecvTimeoutError::Timeout) => {}
            }

            if polled_at.elapsed() >= wait {
                let now = Time(started_at.elapsed().as_micros() as u64);
                if let Some(recovery) = file.tick(&mut self, now)? {
                    info!("{} {recovery}", self.disk.path.display());
                    return Ok(());
                }
                polled_at = Instant::now();
            }
        }
    }

    /// Executes a job that has a reply. The requester may have been cancelled.
    fn answer(&mut self, file: &mut ReplicaFile, job: Job) -> Result<()> {
        match job {
            Job::Step(job, reply) => reply_or_fail(reply, file.run(self, job))?,
            Job::Put(other, reply) => match file.put(self, &other) {
                Ok(restored) => drop(reply.send(restored)),
                Err(error) => reply_or_fail(reply, Err(error))?,
            },
            Job::Pages(reply) => {
                let checked = file.check_detached().map_err(DatabaseError::from);
                let _ = reply.send(checked.map(|()| self.disk.pages()));
            }
            Job::Sums(reply) => drop(reply.send(Ok(self.disk.pages()))),
            Job::Complete(gathered, reply) => {
                let _ = reply.send(file.complete(self, |disk, txid| disk.fill(gathered, txid)));
            }
            Job::Snapshot { gathered, alone, reply } => {
                let filled = file.snapshot(self, alone, |disk, txid| disk.fill(gathered, txid));
                let _ = reply.send(filled);
            }
            Job::Scrub(index, reply) => {
                // The replica works on without these, for example while descriptors have run out.
                if index == 0
                    && let Err(error) = self.scrub_small_files()
                {
                    let _ = reply.send(Err(error));
                    return Ok(());
                }
                self.disk.evict(index);
                reply_or_fail(reply, file.scrub(self, index))?;
            }
            Job::DiscardLog => {
                file.discard_log(self)?;
                return Err(DatabaseError::LogDiscarded);
            }
            Job::Record { .. } | Job::Close { .. } | Job::Abort => {
                unreachable!("the thread's loop handles these jobs")
            }
        }
        Ok(())
    }

    fn scrub_small_files(&mut self) -> Result<()> {
        self.disk.check_record(&self.damage)?;
        Ok(staged::remove_if_abandoned(&self.disk.folder)?)
    }

    fn tell_delegate(
        &self,
        act: impl FnOnce(&mut ReplicaDelegate, &mut Actions<'_, ReplicaMachine>) + Send + 'static,
    ) {
        // The host may already have stopped.
        let _ = self.runtime.block_on(self.handle.tell_delegate(act));
    }
}

/// Sends a result whose error also ends the file thread.
fn reply_or_fail<T>(reply: Reply<T>, result: Result<T>) -> Result<()> {
    let result = result.map_err(Arc::new);
    let failure = result.as_ref().err().cloned();
    let _ = reply.send(result.map_err(DatabaseError::Shared));
    failure.map_or(Ok(()), |error| Err(error.into()))
}

impl Host<DatabaseError> for FileThread {
    type Disk = DatabaseDisk;

    fn disk(&mut self) -> &mut DatabaseDisk {
        &mut self.disk
    }

    fn query<T: Send + 'static>(
        &mut self,
        query: impl FnOnce(&ReplicaMachine, &ReplicaLog) -> T + Send + 'static,
    ) -> Result<T> {
        let query = self.handle.query(|machine, delegate| query(machine, &delegate.log));
        Ok(self.runtime.block_on(query)?)
    }

    fn command(&mut self, command: ReplicaCommand) -> Result<()> {
        Ok(self.runtime.block_on(self.handle.command(command))?)
    }

    fn on_damage(&mut self, what: &str) {
        self.damage.found(&self.disk.path, what);
    }

    fn notify(&mut self, notice: Notice<PathBuf>) {
        match notice {
            Notice::Status(status) => {
                self.found.send_modify(|found| found.status = status.clone());
                self.tell_delegate(|delegate, _| delegate.set_file_status(status));
            }
            Notice::Quarantined(file) => {
                warn!(file = %file.display(), "quarantined a database that diverged from the other replicas");
                self.found.send_modify(|found| found.quarantined = Some(file));
            }
            Notice::UnsyncedCommits => {
                warn!(file = %self.disk.path.display(), "{UNSYNCED_WARNING}");
            }
            Notice::Applied(applied) => self.tell_delegate(move |delegate, actions| {
                delegate
                    .log
                    .trim(applied)
                    .into_iter()
                    .for_each(|position| actions.forget(position));
            }),
        }
    }
}

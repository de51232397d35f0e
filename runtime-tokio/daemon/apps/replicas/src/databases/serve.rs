//! The task that keeps one replica open. It starts the replication state machine and the file
//! thread, restarts them after a failure, and shuts them down cleanly.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use quorate_core::apps::record::{CopyReport, encode};
use quorate_core::hash::Hash;
use quorate_core::replication::local::{
    self, Loaded, ReplicaCommand, ReplicaFile, ReplicaProgress, Status,
};
use quorate_platform::fs::{self, File, TryLockError};
use quorate_platform::sys::{channel, spawn_thread};
use quorate_programs::private;
use quorate_runtime_tokio::disk::storage::Storage;
use quorate_runtime_tokio::host::{Settings, Setup};
use quorate_runtime_tokio::net::TokioNet;
use quorate_runtime_tokio::task;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::background::BackgroundTasks;
use super::errors::{DatabaseError, Result};
use super::file::{FileReport, FileThread};
use super::history::request_restore_point;
use super::host::{ReplicaCodec, ReplicaDelegate};
use super::job::Job;
use super::log_check::open_log;
use super::probe::has_less_space;
use super::replica::LocalReplica;
use super::scrub::verify_stopped;
use super::{DatabaseSpec, Open, OpenReplica, ReplicaTask, log_check, opening, with_kind};

/// Delay before a failed replica is reopened.
const REOPEN_DELAY: Duration = Duration::from_secs(1);
/// Interval between attempts to lock a directory that another task has locked.
const LOCK_POLL: Duration = Duration::from_millis(20);
/// Maximum time for which a closing replica waits for its last restore point.
const LAST_POINT_TIMEOUT: Duration = Duration::from_secs(3);
/// A disk with fewer free bytes is probably the cause of a failure.
const FULL_BELOW_BYTES: u128 = 16 << 20;

/// Counts the openings of all replicas, so that a status also differs from that of an earlier
/// handle to the same database.
static OPENINGS: AtomicU64 = AtomicU64::new(1);

/// Returns the number of a new opening.
pub(super) fn next_opening() -> u64 {
    OPENINGS.fetch_add(1, Ordering::Relaxed)
}

/// Locks a replica's directory, creating it if necessary. Only the lock holder may access the
/// directory or the database.
pub(super) async fn lock(folder: &Path) -> io::Result<File> {
    fs::create_dir_all(folder)?;
    let lock = fs::open(folder)?;
    loop {
        match lock.try_lock() {
            Ok(()) => return Ok(lock),
            Err(TryLockError::WouldBlock) => sleep(LOCK_POLL).await,
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

/// Waits until no task of this process has the replica in `folder` open.
pub(crate) async fn until_closed(folder: &Path) -> Result<()> {
    if folder.is_dir() {
        let _lock = lock(folder).await?;
        // A damaged log is closed too. The lock covers all files of volumes.
        if !folder.join(quorate_volume::File::Checkpoint.to_string()).exists() {
            open_log(folder, log_check::examine).await?;
        }
    }
    Ok(())
}

impl ReplicaTask {
    /// Serves the replica until its last handle is dropped.
    pub(super) async fn run(self) {
        let mut last_error = String::new();
        loop {
            self.until_paused_is(false).await;
            if self.is_dropped() {
                return;
            }

            let locking = async {
                private::create(&self.node_context.folder.join(self.spec.app.as_str()))?;
                lock(&self.spec.folder).await
            };
            let locked = tokio::select! {
                locked = locking => locked.map(Arc::new).map_err(|error| Arc::new(error.into())),
                () = self.until_unwanted() => continue,
            };

            let result = match &locked {
                Ok(lock) => {
                    with_kind!(self.spec, Kind => Kind::serve(&self, lock, &last_error).await)
                        .map_err(Arc::new)
                }
                Err(error) => Err(Arc::clone(error)),
            };

            self.status.send_replace(None);
            self.open.send_replace(result.clone().err().map(Err));

            let Err(why) = result.map_err(|error| error.to_string()) else {
                self.report(None);
                if self.is_dropped() && self.is_stopped_database() {
                    task::spawn(verify_stopped(self.node_context.clone(), Arc::clone(&self.spec)));
                }
                continue;
            };

            if why != last_error {
                let app = &self.spec.app;
                let database = &self.spec.name;
                warn!(%app, %database, why, "a database replica has failed");
                last_error.clone_from(&why);
            }

            let edited = local::is_edited(&self.spec.disk());
            let why = format!("{why}.{} The node retries every second", hint(&self.spec.path));
            self.report(Some(CopyReport { why, failed: true, edited, ..CopyReport::default() }));

            let _ = timeout(REOPEN_DELAY, self.until_unwanted()).await;
            if locked.is_ok() && self.is_dropped() {
                self.report(None);
                let me = self.node_context.node.id();
                let registered = self.registered.borrow().clone();
                if self.is_stopped_database()
                    && let Err(error) = local::note_stop_after_failure(
                        &mut self.spec.disk(),
                        me,
                        registered.as_ref(),
                    )
                {
                    debug!(%error, "cannot record the state of a closed replica");
                }
            }
        }
    }

    /// Returns whether this is an SQLite database that someone may now change by hand.
    fn is_stopped_database(&self) -> bool {
        self.context.borrow().stopped && with_kind!(self.spec, Kind => Kind::IS_EDITABLE)
    }

    /// Waits until the replica must be closed, temporarily or permanently.
    pub(super) async fn until_unwanted(&self) {
        self.until_paused_is(true).await;
    }

    /// Waits until the replica is paused, or is not. Also returns once the last handle is dropped.
    async fn until_paused_is(&self, wanted: bool) {
        let mut paused = self.node_context.paused.subscribe();
        let mut handles = self.handles.clone();
        tokio::select! {
            _ = paused.wait_for(|folders| folders.contains(&self.spec.folder) == wanted) => {}
            _ = handles.changed() => {}
        }
    }

    fn is_dropped(&self) -> bool {
        self.handles.has_changed().is_err()
    }

    pub(super) fn report(&self, report: Option<CopyReport>) {
        if let Some(notes) = &self.notes {
            notes.set(
                self.spec.report_key(self.node_context.node.id()),
                report.as_ref().map(encode),
            );
        }
    }

    /// Keeps a database's replica open until it fails or is closed on request. `failed` is the previous
    /// failure, or empty.
    pub(super) async fn serve_database(&self, lock: &Arc<File>, failed: &str) -> Result<()> {
        let ReplicaTask { node_context, spec, .. } = self;
        let Loaded { machine, log, mark } = opening::load(node_context, spec).await?;
        let copies = opening::required_copies(node_context, spec).await;

        let (jobs, todo) = channel();
        let opening = next_opening();
        let delegate = ReplicaDelegate::new(jobs.clone(), log, self.status.clone(), opening);
        let progress = delegate.progress.subscribe();
        let waiting = Arc::clone(&delegate.waiting);
        let mut overrun = delegate.overrun.subscribe();

        let storage = open_log(&spec.folder, Storage::open).await?;
        let log = storage.probe();
        let setup = Setup {
            machine,
            delegate,
            net: TokioNet,
            rooms: node_context.rooms.clone(),
            codec: ReplicaCodec,
            identity: node_context.identity.clone(),
            storage,
            journal: None,
            settings: Settings { room: Some(room_of(spec)), ..Settings::default() },
        };
        let mut running = quorate_runtime_tokio::host::start(setup).await?;
        let handle = running.handle();

        let disk = spec.disk();
        let file = ReplicaFile::new(node_context.node.id(), copies, &disk);
        let status = file.status().clone();
        let found = watch::Sender::new(FileReport { status: status.clone(), ..Default::default() });
        let file_thread = FileThread {
            disk,
            handle: handle.clone(),
            runtime: tokio::runtime::Handle::current(),
            waiting,
            found: found.clone(),
            damage: spec.damage(node_context),
        };
        handle.tell_delegate(|delegate, _| delegate.set_file_status(status)).await?;
        let mut ended = spawn_locked(lock, move || file_thread.run(file, mark, &todo))?;

        let open = OpenReplica {
            handle: handle.clone(),
            jobs: jobs.clone(),
            progress: progress.clone(),
            log,
        };
        self.publish_open(open, opening).await;

        let copy = BackgroundTasks {
            node_context,
            spec,
            room: &room_of(spec),
            handle: &handle,
            jobs: &jobs,
            found: &found,
            context: &self.context,
            failed,
        };

        let result = tokio::select! {
            () = self.until_ready_to_close() => None,
            // Without a request to close, it ends well only after a recovery. The loop then reopens it.
            ended = &mut ended => return ended.map_err(|_| DatabaseError::ThreadExited)?,
            stopped = running.stopped() => Some(stopped.map_err(DatabaseError::Host)),
            Ok(_) = overrun.wait_for(|overrun| *overrun) => Some(Err(DatabaseError::Overrun)),
            () = self.run_tasks(&copy, &progress) => Some(Ok(())),
        };

        if let Some(result) = result {
            // Abort explicitly, because handles that are still in use keep the channel open.
            let _ = jobs.send(Job::Abort);
            return result.and(Err(DatabaseError::HostStopped));
        }

        self.request_close(&copy).await;
        ended.await.map_err(|_| DatabaseError::ThreadExited)?
    }

    /// Waits until the replica must be closed. A stopped application's file may then be changed by hand, which
    /// no evidence can tell from an overwrite with an old copy. So the history first gets the exact state.
    async fn until_ready_to_close(&self) {
        self.until_unwanted().await;
        let may_lead = self.status.borrow().as_ref().is_some_and(|it| it.exists && it.may_lead);
        if !self.is_stopped_database() || self.spec.retention.is_zero() || !may_lead {
            return;
        }

        let requests = &self.node_context.restore_points;
        let recorded = request_restore_point(requests, &self.spec.history_dir);
        // The history's task reports a failure itself.
        if timeout(LAST_POINT_TIMEOUT, recorded).await.is_err() {
            warn!(app = %self.spec.app, database = %self.spec.name, "the history lacks the last state");
        }
    }

    async fn publish_open(&self, open: OpenReplica, opening: u64) {
        let handle = open.handle.clone();
        self.open.send_replace(Some(Ok(Open::Database(open))));
        self.status.send_replace(Some(Status { opening, ..Status::default() }));
        // If the host has stopped, `serve` notices that.
        let _ = handle.tell_delegate(|delegate, _| delegate.publish()).await;
    }

    async fn request_close(&self, BackgroundTasks { handle, jobs, .. }: &BackgroundTasks<'_>) {
        self.status.send_replace(None);
        // The query returns once every earlier record is queued for the file.
        let _ = handle.command(ReplicaCommand::Close).await;
        let _ = handle.query(|_, _| ()).await;
        let _ = jobs.send(Job::Close { stopped: self.context.borrow().stopped });
    }

    /// Runs the replica's background tasks until one of them ends.
    async fn run_tasks(
        &self,
        copy: &BackgroundTasks<'_>,
        progress: &watch::Receiver<ReplicaProgress>,
    ) {
        let cluster = self.node_context.node.cluster();
        let (entry, in_sync_rx) = watch::channel(None);
        tokio::select! {
            () = copy.forward_in_sync_set(self.registered.clone(), &entry) => {}
            () = copy.create_if_new(entry.subscribe()) => {}
            () = copy.fetch(progress.clone()) => {}
            () = copy.serve_pages() => {}
            () = copy.maintain_connections() => {}
            () = copy.record_history(&cluster) => {}
            () = copy.sync_ownership() => {}
            () = copy.report(in_sync_rx, |report| self.report(Some(report))) => {}
        }
    }
}

/// Returns the name of a database's endpoint, which is the same on all nodes.
fn room_of(spec: &DatabaseSpec) -> String {
    let hash = Hash::of(format!("{}/{}", spec.app, spec.name).as_bytes()).to_string();
    format!("db-{}", &hash[..32])
}

/// Suggests a fix if the disk of the database at `path` is full, or cannot be written.
fn hint(path: &Path) -> &'static str {
    let Some(directory) = path.ancestors().skip(1).find(|it| it.exists()) else { return "" };
    let is_closed = |it| matches!(access(it, AccessFlags::W_OK), Err(Errno::EACCES | Errno::EROFS));
    if has_less_space(directory, FULL_BELOW_BYTES) {
        " Free some space on that disk."
    } else if is_closed(path) || is_closed(directory) {
        " The node's user must be able to write to the database and to its directory."
    } else {
        ""
    }
}

/// Runs `work` on a thread of its own, which holds `lock` until it ends.
fn spawn_locked<T: Send + 'static>(
    lock: &Arc<File>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<oneshot::Receiver<T>> {
    let (end, ended) = oneshot::channel();
    let lock = Arc::clone(lock);
    let run = move || {
        let _lock = lock;
        let _ = end.send(work());
    };
    spawn_thread("database", run)?;
    Ok(ended)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_disk_gets_the_hint_about_space() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(hint(&directory.path().join("new/main.db")), "");
        assert!(
            has_less_space(directory.path(), u128::MAX) && !has_less_space(directory.path(), 0)
        );
    }
}

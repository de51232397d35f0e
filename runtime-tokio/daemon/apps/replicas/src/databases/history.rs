//! Records the point-in-time history of a database on each node that has a replica, so that an
//! operator can restore an earlier state. Changed pages are recorded every few seconds, outside the
//! commit path. The databases are recorded directly before the files, so restored rows refer to no
//! later file. A file that is deleted in between is missing for its row. Avoiding that would pause
//! the program for every point.
//!
//! The history is in `DATA/apps/NAME/past/DB/`, in the format of backups, with its [timeline](timelines).

use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::definition::release::Releases;
use quorate_core::apps::record::deployment::release_key;
use quorate_core::machine::Time;
use quorate_core::procedures::history::current_position;
use quorate_core::replication::Position;
use quorate_core::replication::local::ReplicaMachine;
use quorate_core::replication::timeline::Recorder;
use quorate_database::{Folder, Gathered, Past, Retention};
use quorate_platform::clock::boot_ns;
use quorate_platform::fs;
use quorate_runtime_tokio::host::wall;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read};
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::background::BackgroundTasks;
use super::damage::DamageReporter;
use super::errors::{DatabaseError, Result};
use super::host::ReplicaDelegate;
use super::job::Job;
use super::pages::disk_space;
use super::replica::{LocalReplica, is_listed};
use super::{Database, DatabaseSpec, NodeContext, blocking, run_job, timelines, with_kind};

/// Interval at which the history is compacted and expired states are removed.
const COMPACT_INTERVAL: Duration = Duration::from_secs(60);
/// The history leaves 1/`RESERVE_DIVISOR` of the disk free for the database itself.
const RESERVE_DIVISOR: u64 = 10;
/// On a large disk, this much is enough, unless the database is larger.
const AMPLE_RESERVE_BYTES: u64 = 2 << 30;

/// Returns the space that the history leaves free.
fn reserve(disk_bytes: u64, database_bytes: u64) -> u64 {
    (disk_bytes / RESERVE_DIVISOR).min(database_bytes.max(AMPLE_RESERVE_BYTES))
}

/// Interval at which an out-of-sync replica checks whether it is back in sync.
const IN_SYNC_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum wait of files for their databases. One that is out of sync must not keep them from having a history.
const ROWS_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether the timeline refers to later states than the folder has.
pub(super) fn has_lost_its_end(folder: &Folder) -> Result<bool> {
    let recorded = timelines::read(folder.path(), 0)?;
    // The check of each file reports one that cannot be read.
    let Ok(states) = folder.states() else { return Ok(false) };
    let mut remaining = recorded.clone();
    remaining.truncate(states.last().copied().unwrap_or_default());
    Ok(remaining != recorded)
}

/// Removes the files that a scrub has found damaged, and the times that depend on them.
fn repair(path: &Path, damage: &DamageReporter) -> Result<()> {
    let last_id = damage.last_id();
    let files: Vec<_> = damage.unrepaired().into_iter().map(|damage| damage.file).collect();

    let folder = Folder::open(path)?;
    folder.discard(&files)?;

    let mut timeline = timelines::read(path, 0)?;
    let newest = folder.states().ok().and_then(|states| states.last().copied());
    timeline.truncate(newest.unwrap_or_default());
    timelines::write(path, &timeline)?;

    damage.repaired(last_id);
    Ok(())
}

fn open(path: &Path) -> Result<Past> {
    let past = Folder::open(path).and_then(Past::open)?;
    timelines::write(path, &timelines::read(path, past.last())?)?;
    Ok(past)
}

/// Returns the time of the restore point that a release needs on this node, which compaction must keep.
pub(super) async fn release_point_ms(
    NodeContext { node, .. }: &NodeContext,
    spec: &DatabaseSpec,
) -> Result<Option<u64>, ClusterError> {
    let (_, item) = node.cluster().get(release_key(&spec.app), Read::Local).await?;
    let releases = item.and_then(|item| serde_json::from_slice::<Releases>(&item.value).ok());
    Ok(releases.and_then(|all| all.exact_ms(node.id())))
}

/// The callers that wait for a state to be recorded now, each with the history's directory.
pub(crate) type Requests =
    watch::Sender<Vec<(PathBuf, oneshot::Sender<Result<(), Arc<DatabaseError>>>)>>;

impl Database {
    /// Records the current state in the history, so that a restore to this moment is exact.
    pub async fn record_restore_point(&self) -> Result<()> {
        if self.spec.retention.is_zero() {
            return Ok(());
        }
        with_kind!(self.spec, Kind => Kind::record_restore_point(self).await)?;
        self.node_context.timelines.flush().await
    }
}

/// Waits until the task that records the history in `directory` has added the current state.
pub(super) async fn request_restore_point(requests: &Requests, directory: &Path) -> Result<()> {
    let (reply, recorded) = oneshot::channel();
    requests.send_modify(|all| {
        all.retain(|(_, reply)| !reply.is_closed());
        all.push((directory.to_owned(), reply));
    });
    Ok(recorded.await.map_err(|_| DatabaseError::Closed)??)
}

/// Records the state of the databases with these `histories`, directly before that of the files to which they refer.
///
/// A restore takes each database back to no later than the files. With points at unrelated times, that would be up
/// to a whole interval earlier, and so return rows whose files were deleted in between.
pub(super) async fn record_rows(requests: &Requests, histories: &[PathBuf]) {
    let record = async {
        for history in histories {
            // Each history's task reports its own failures.
            let _ = request_restore_point(requests, history).await;
        }
    };
    let _ = timeout(ROWS_TIMEOUT, record).await;
}

impl BackgroundTasks<'_> {
    /// Records the database's history for as long as the replica is open.
    pub(super) async fn record_history(&self, cluster: &Cluster) {
        if self.spec.retention.is_zero() {
            return pending().await;
        }

        // `None` until the history has been opened, and after a failure, which may have left it half written.
        let mut past = None;
        let mut recorder = Recorder::default();
        let mut last_error = String::new();
        let mut compacted_at = Instant::now();

        let damage = self.spec.history_damage(self.node_context);
        let requests = &self.node_context.restore_points;
        let is_ours = |(directory, _): &(PathBuf, _)| *directory == self.spec.history_dir;
        let mut waiting = Vec::new();

        loop {
            requests.send_if_modified(|all| {
                waiting.extend(all.extract_if(.., |request| is_ours(request)));
                false
            });

            let Some(position) = self.position_if_in_sync(cluster).await else {
                recorder.on_out_of_sync();
                sleep(IN_SYNC_POLL_INTERVAL).await;
                continue;
            };

            let done = async {
                if !damage.unrepaired().is_empty() {
                    past = None;
                    recorder = Recorder::default();
                    let path = self.spec.history_dir.clone();
                    let damage = damage.clone();
                    blocking(move || repair(&path, &damage)).await?;
                }

                if past.is_none() || recorder.needs_state(position) {
                    self.record_state(&mut past).await?;
                }

                let now = Time(boot_ns() / 1_000);
                let state = past.as_ref().map_or(0, Past::last);
                let check = recorder.check(now, wall(), state, position);
                let is_stopped = self.context.borrow().stopped;
                self.node_context.timelines.observe(&self.spec.history_dir, check, is_stopped).await
            };

            let result = done.await.map_err(Arc::new);
            let is_idle = matches!(result, Ok(true));
            let result = result.map(drop);
            // The caller may have been cancelled.
            waiting.drain(..).for_each(|(_, reply)| drop(reply.send(result.clone())));

            match result {
                Ok(()) => last_error.clear(),
                Err(error) => {
                    let why = error.to_string();
                    if why != last_error {
                        let file = self.spec.path.display();
                        warn!(%file, why, "cannot record the database's history");
                    }
                    last_error = why;

                    // The next round starts from what is on the disk.
                    past = None;
                    recorder = Recorder::default();
                }
            }

            if compacted_at.elapsed() >= COMPACT_INTERVAL {
                compacted_at = Instant::now();
                self.compact_history(&mut past).await;
            }

            let requested =
                async { drop(requests.subscribe().wait_for(|all| all.iter().any(is_ours)).await) };
            if timeout(timelines::pause(is_idle), requested).await.is_err() {
                let referring = self.context.borrow().referring.clone();
                record_rows(requests, &referring).await;
            }
        }
    }

    /// Returns the replica's position if it has every acknowledged commit. This needs a
    /// linearizable read of the registry, because a partitioned node cannot know it.
    async fn position_if_in_sync(&self, cluster: &Cluster) -> Option<Position> {
        let me = self.node_context.node.id();
        let query = move |machine: &ReplicaMachine, _: &mut ReplicaDelegate| {
            // The disk is needed for the first replicas, which the program is waiting for.
            let is_seeding = machine.replication().writes_under().is_some()
                && !machine.is_attached()
                && machine.replication().ready_copies() < machine.replication().required_copies();
            (is_listed(machine, me) && !is_seeding && !machine.replication().is_lost())
                .then(|| machine.replication().stand().position)
        };
        let position = || async {
            self.handle.query(query).await.ok()?.filter(|_| self.found.borrow().status.exists)
        };
        current_position(cluster, &self.spec.key(), position).await
    }

    /// Adds the changed pages to the history as a new state.
    async fn record_state(&self, past: &mut Option<Past>) -> Result<()> {
        let path = self.spec.history_dir.clone();
        let before = past.take();
        let sums = run_job(self.jobs, Job::Sums).await?;

        let database = self.spec.path.clone();
        let scratch_path = self.spec.folder.join("past.tmp");
        let gather = move || {
            let past = before.map_or_else(|| open(&path), Ok)?;
            let theirs = past.pages();

            // The pages are written twice: to a temporary file, and to the history.
            let size = 2 * theirs.lacks(&sums);
            let (free, all) = disk_space(&database).unwrap_or((u64::MAX, 0));
            let reserve = reserve(all, fs::metadata(&database)?.len());
            if free < size + reserve {
                return Err(DatabaseError::NoSpace { reserve_bytes: reserve });
            }

            let gathered = fs::create(&scratch_path).and_then(|file| {
                fs::remove_file(&scratch_path)?;
                Gathered::among(&database, theirs, Some(&sums), file)
            });
            Ok((past, gathered?))
        };

        let (mut found, gathered) = blocking(gather).await?;
        let gathered =
            run_job(self.jobs, |reply| Job::Snapshot { gathered, alone: false, reply }).await?;

        let add = move || Ok(found.add(gathered).map(|()| found)?);
        *past = Some(blocking(add).await?);
        Ok(())
    }

    async fn compact_history(&self, past: &mut Option<Past>) {
        let Ok(release_ms) = release_point_ms(self.node_context, self.spec).await else { return };
        let release_ms = release_ms.unwrap_or(0);
        let Some(now) = past.take() else { return };

        let keep = self.spec.retention;
        let day = Duration::from_secs(24 * 3_600);
        let tiers = self.context.borrow().tiers;
        let single =
            tiers.seconds.map_or(Retention::default().single, |it| Duration::from_millis(it.0));
        let retention = Retention { single, snapshots: keep.min(day), keep };

        let tidied = spawn_blocking(move || {
            // The next check reports a timeline that cannot be read.
            let Ok(timeline) = timelines::read(now.folder().path(), 0) else {
                return (Ok(()), now);
            };
            let exact_ms = [timeline.exact_times_ms(), &[release_ms]].concat();
            let now_ms = wall().0;
            let tidied =
                now.folder().tidy_around_all(&retention, now_ms, &exact_ms).and_then(|()| {
                    let Some(minutes) = tiers.minutes else { return Ok(()) };
                    now.folder().merge_hours(now_ms.saturating_sub(minutes.0), &exact_ms)
                });
            (tidied, now)
        })
        .await;

        if let Ok((done, now)) = tidied {
            *past = Some(now);
            if let Err(quorate_database::Error::BadChange { path, what }) = &done {
                self.spec.history_damage(self.node_context).found(path, what);
            } else if let Err(error) = done {
                warn!(%error, "cannot compact the database's history");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::reserve;

    #[test]
    fn a_large_disk_that_is_nearly_full_still_has_room_for_a_history() {
        const GIB: u64 = 1 << 30;
        assert_eq!(reserve(10 * GIB, 0), GIB);
        assert_eq!(reserve(1_000 * GIB, GIB), 2 * GIB);
        assert_eq!(reserve(1_000 * GIB, 30 * GIB), 30 * GIB);
    }
}

//! What the replicas of a database and of volumes have in common.
//!
//! Both run the same [`ReplicaMachine`], and the supervisor treats them alike. They differ in what holds the
//! data: an SQLite file with a thread of its own (`sqlite`), or a block device (`volume`).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::definition::history::Tiers;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::{self, Registry};
use quorate_core::replication::Position;
use quorate_core::replication::local::{
    FileJob, Operation, ReplicaCommand, ReplicaMachine, ReplicaProgress, Status, Step, Wait,
};
use quorate_platform::fs::File;
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::node::cluster::Cluster;
use quorate_runtime_tokio::node::leadership::Guard;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::sleep;

use super::errors::{DatabaseError, Result};
use super::pending_restore::{ReplaceError, Source, Staged};
use super::{Database, ReplicaTask};

/// The number of bytes that were read and the index at which to continue, or why nothing was.
pub type Progress = Result<(u64, Option<u64>)>;

/// The time of the state that a restore would use, or else that of the earliest state, if there is any.
pub(super) type StateTime = Result<u64, Option<u64>>;

/// One kind of replica on this node. A value has the handles of one opening.
///
/// A function without `self` takes the [`Database`], and finds or opens the replica itself if it needs it. The
/// `with_kind!` macro selects the implementation, so no call is dynamic or boxes its future.
pub(super) trait LocalReplica: Sized {
    /// Pause before a step of an operation is repeated.
    const RETRY_DELAY: Duration;
    /// Whether someone may change the data by hand while the application is stopped.
    const IS_EDITABLE: bool;
    /// Whether the restore points are files apart from the log, which a scrub verifies separately.
    const HAS_SEPARATE_HISTORY: bool;

    /// Opens the replica, and keeps it open until it fails or is closed on request. `lock` is that of its
    /// directory. `last_error` is the previous failure, or empty.
    async fn serve(task: &ReplicaTask, lock: &Arc<File>, last_error: &str) -> Result<()>;

    /// Returns the replica, if it is open now.
    fn of(database: &Database) -> Result<Self>;

    /// Reads the state machine, after all earlier commands.
    async fn query_machine<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ReplicaMachine) -> T + Send + 'static,
    ) -> Result<T>;

    /// Performs a [`Step::Command`].
    async fn command(&self, command: ReplicaCommand) -> Result<()>;

    /// Performs a [`Step::File`] of `operation`, and returns the next step.
    async fn run_file_job(&self, job: FileJob, operation: Operation) -> Result<Step>;

    /// Performs a [`Step::Wait`].
    async fn wait_for(&mut self, wait: Wait) -> Result<()>;

    /// Performs a [`Step::Restore`].
    async fn apply_pending_restore(&self, database: &Database) -> Result<()>;

    /// Waits until the in-sync replicas have every change that this primary has now.
    async fn until_replicated(&mut self, me: NodeId) -> Result<()>;

    /// Captures the commits that no gate has reported, and waits until the in-sync replicas have them.
    async fn capture_commits(database: &Database) -> Result<()>;

    /// Sends another zone the data that differs from its own.
    async fn send_to_zone(database: &Database, stream: Stream) -> io::Result<()>;

    /// Adds the current state to the history.
    async fn record_restore_point(database: &Database) -> Result<()>;

    /// Looks up the state at `at_ms` in the history.
    async fn state_time(database: &Database, at_ms: u64) -> Result<StateTime>;

    /// See [`Database::period_ms`].
    fn period_ms(tiers: Tiers, age_ms: u64) -> u64;

    /// Prepares the contents for a restore at the program's next start. The work outlives an interrupted
    /// caller, so it holds the lock `busy`.
    async fn stage_restore(
        database: &Database,
        source: Source,
        busy: OwnedMutexGuard<()>,
    ) -> Result<Staged, ReplaceError>;

    /// Replaces the contents while `guard` holds the application's lock, and no program runs.
    async fn restore_offline(
        database: &Database,
        registry: &Registry<Cluster>,
        source: Source,
        guard: &Guard,
    ) -> Result<(), procedures::Error<DatabaseError>>;

    /// Returns the error of an offline change that `cause` has ended before it had any effect.
    fn unchanged(name: &Name, cause: DatabaseError) -> DatabaseError;

    /// Verifies a part of the open replica's data, from `index` on.
    async fn scrub_data(database: &Database, index: u64) -> Progress;

    /// Verifies a part of the open replica's log.
    async fn scrub_log(database: &Database, index: u64) -> Progress;

    /// Verifies a part of a stopped application's data. `is_relied_on` is set if the registry counts the
    /// replica as in sync. Repairing needs the other replicas, so damage is only reported.
    async fn scrub_closed_data(database: &Database, index: u64, is_relied_on: bool) -> Progress;

    /// Like [`scrub_closed_data`](Self::scrub_closed_data), for the log.
    async fn scrub_closed_log(database: &Database, index: u64, is_relied_on: bool) -> Progress;

    /// Returns the replica's position, if it is in sync.
    async fn in_sync_position(&self, me: NodeId) -> Result<Option<Position>> {
        self.query_machine(move |machine| machine.in_sync_position(me)).await
    }

    /// Returns whether this is the primary, and a commit waits for replicas that are all disconnected.
    async fn is_isolated(&self) -> bool {
        self.query_machine(|machine| machine.replication().is_isolated()).await.unwrap_or(false)
    }
}

/// Executes an operation. `adjust` may weaken the wait that ends it. Dropping the future cancels the remaining
/// steps.
pub(super) async fn perform<R: LocalReplica>(
    database: &Database,
    operation: Operation,
    adjust: impl Fn(Wait) -> Wait,
) -> Result<()> {
    if operation.waits_until_open() {
        database.until_opened().await;
    }
    let mut replica = R::of(database)?;

    let stopped = |error: DatabaseError| match (error, operation) {
        (DatabaseError::Stopped(_), Operation::Lead(_)) => DatabaseError::Failed,
        (error, _) => error,
    };

    let mut step = operation.start();
    loop {
        step = match step {
            Step::Query(query) => replica
                .query_machine(move |machine| query.answer(machine))
                .await
                .map_err(stopped)?,
            Step::File(job) => replica.run_file_job(job, operation).await?,
            Step::Command(command, next) => {
                replica.command(command).await.map_err(stopped)?;
                *next
            }
            Step::Sleep(next) => {
                sleep(R::RETRY_DELAY).await;
                *next
            }
            Step::Wait(wait) => return replica.wait_for(adjust(wait)).await,
            Step::Restore => return replica.apply_pending_restore(database).await.map_err(stopped),
            Step::Done(result) => return result.map_err(DatabaseError::Operation),
        };
    }
}

/// Publishes a status, unless the present one belongs to another opening: a replica's threads and host outlive
/// its failure for a moment.
pub(super) fn publish_status(published: &watch::Sender<Option<Status>>, now: Status) {
    published.send_if_modified(|status| match status {
        Some(status) if status.opening == now.opening && *status != now => {
            *status = now;
            true
        }
        _ => false,
    });
}

/// Returns whether the machine's own copy of the in-sync set has `me`. The registry may have a later set.
pub(super) fn is_listed(machine: &ReplicaMachine, me: NodeId) -> bool {
    let set = machine.replication().registered().in_sync.as_ref();
    set.is_some_and(|set| set.members.contains(&me))
}

/// Returns the available and the required number of replicas, if this is the primary and has too few.
pub(super) fn shortage(
    machine: &ReplicaMachine,
    progress: &ReplicaProgress,
) -> Option<(usize, usize)> {
    let replication = machine.replication();
    replication.writes_under()?;

    // A running program is short of replicas only when that blocks a commit.
    if machine.is_attached() {
        return progress.short;
    }

    let ready = replication.ready_copies();
    let required = replication.required_copies();
    (ready < required).then_some((ready, required))
}

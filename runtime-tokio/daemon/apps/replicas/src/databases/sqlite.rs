//! An SQLite database as a [`LocalReplica`]. Its host runs the state machine, and its thread owns the file.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::apps::definition::history::Tiers;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::{self, Registry};
use quorate_core::replication::local::{
    FileJob, Lag, Operation, ReplicaCommand, ReplicaMachine, Step, Wait,
};
use quorate_database::Folder;
use quorate_platform::fs::File;
use quorate_runtime_tokio::disk::storage::FILE_NAME;
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::node::cluster::Cluster;
use quorate_runtime_tokio::node::leadership::Guard;
use tokio::sync::OwnedMutexGuard;

use super::errors::{DatabaseError, Result};
use super::job::Job;
use super::pending_restore::{ReplaceError, Source, Staged};
use super::replica::{LocalReplica, Progress, StateTime};
use super::{
    Database, Open, OpenReplica, ReplicaTask, blocking, history, pages, restore, run_job, scrub,
};

/// Number of bytes of a log that one call verifies.
const LOG_BYTES: u64 = 1 << 20;

impl LocalReplica for OpenReplica {
    const RETRY_DELAY: Duration = Duration::from_millis(200);
    const IS_EDITABLE: bool = true;
    const HAS_SEPARATE_HISTORY: bool = true;

    async fn serve(task: &ReplicaTask, lock: &Arc<File>, last_error: &str) -> Result<()> {
        task.serve_database(lock, last_error).await
    }

    fn of(database: &Database) -> Result<OpenReplica> {
        match database.open.borrow().clone().transpose()? {
            Some(Open::Database(open)) => Ok(open),
            _ => Err(DatabaseError::NotOpen(database.path().to_owned())),
        }
    }

    async fn query_machine<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ReplicaMachine) -> T + Send + 'static,
    ) -> Result<T> {
        Ok(self.handle.query(|machine, _| read(machine)).await?)
    }

    async fn command(&self, command: ReplicaCommand) -> Result<()> {
        Ok(self.handle.command(command).await?)
    }

    async fn run_file_job(&self, job: FileJob, _: Operation) -> Result<Step> {
        run_job(&self.jobs, |reply| Job::Step(job, reply)).await
    }

    async fn wait_for(&mut self, wait: Wait) -> Result<()> {
        let ended = self.progress.wait_for(|progress| wait.poll(progress).is_some()).await;
        let result = ended.ok().and_then(|progress| wait.poll(&progress));
        result.unwrap_or_else(|| Err(wait.interrupted())).map_err(DatabaseError::Operation)
    }

    async fn apply_pending_restore(&self, database: &Database) -> Result<()> {
        let token = self.query_machine(|machine| machine.replication().writes_under()).await?;
        database.put_pending_file(&self.jobs, token).await;
        Ok(())
    }

    async fn until_replicated(&mut self, me: NodeId) -> Result<()> {
        let position = self.in_sync_position(me).await?.ok_or(DatabaseError::NoLongerInSync)?;
        self.wait_for(Wait::Commit(position.txid)).await
    }

    async fn capture_commits(database: &Database) -> Result<()> {
        database.commit(&Mutex::new(Lag::new(0))).await
    }

    async fn send_to_zone(database: &Database, stream: Stream) -> io::Result<()> {
        let OpenReplica { jobs, .. } = Self::of(database).map_err(io::Error::other)?;
        pages::serve(stream, &jobs, &database.spec.folder, database.path()).await
    }

    async fn record_restore_point(database: &Database) -> Result<()> {
        let requests = &database.node_context.restore_points;
        history::request_restore_point(requests, &database.spec.history_dir).await
    }

    async fn state_time(database: &Database, at_ms: u64) -> Result<StateTime> {
        let path = database.spec.history_dir.clone();
        blocking(move || {
            let earliest = Folder::beside_its_writer(&path).earliest()?;
            Ok(restore::state_at(&path, at_ms)?.map(|(_, taken_ms)| taken_ms).ok_or(earliest))
        })
        .await
    }

    /// A database's history records how far it has been merged: see [`Database::hourly_until_ms`].
    fn period_ms(_: Tiers, _: u64) -> u64 {
        0
    }

    async fn stage_restore(
        database: &Database,
        source: Source,
        busy: OwnedMutexGuard<()>,
    ) -> Result<Staged, ReplaceError> {
        database.stage_file(source, busy).await
    }

    async fn restore_offline(
        database: &Database,
        registry: &Registry<Cluster>,
        source: Source,
        guard: &Guard,
    ) -> Result<(), procedures::Error<DatabaseError>> {
        database.replace_file(registry, source, guard).await
    }

    fn unchanged(name: &Name, cause: DatabaseError) -> DatabaseError {
        DatabaseError::Unchanged(name.clone(), Box::new(cause))
    }

    async fn scrub_data(database: &Database, index: u64) -> Progress {
        run_job(&Self::of(database)?.jobs, |reply| Job::Scrub(index, reply)).await
    }

    async fn scrub_log(database: &Database, index: u64) -> Progress {
        let OpenReplica { jobs, log, .. } = Self::of(database)?;
        let log = log.ok_or(DatabaseError::NoLogFile)?;

        let verified = blocking(move || Ok(log.verify(index, LOG_BYTES)?)).await?;
        let Some(what) = verified.problem else { return Ok((verified.bytes, verified.next)) };

        let damage = database.spec.damage(&database.node_context);
        damage.found(&database.spec.folder.join(FILE_NAME), &what);
        jobs.send(Job::DiscardLog).map_err(|_| DatabaseError::ThreadFailed)?;
        Ok((verified.bytes, None))
    }

    /// The file is read without opening the replica. If one that is relied on has lost its state, the scrub
    /// of the log reports that.
    async fn scrub_closed_data(database: &Database, index: u64, _: bool) -> Progress {
        let pass = Arc::clone(&database.node_context.closed_pass);
        let spec = Arc::clone(&database.spec);
        let damage = spec.damage(&database.node_context);
        blocking(move || scrub::scrub_closed(&spec, &pass, index, &damage)).await
    }

    /// One call examines the whole log.
    async fn scrub_closed_log(database: &Database, _: u64, is_relied_on: bool) -> Progress {
        let spec = Arc::clone(&database.spec);
        let damage = spec.damage(&database.node_context);
        blocking(move || scrub::scrub_closed_log(&spec, is_relied_on, &damage)).await
    }
}

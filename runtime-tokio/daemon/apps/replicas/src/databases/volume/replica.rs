//! An application's volumes as a [`LocalReplica`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::definition::history::Tiers;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::{self, Registry};
use quorate_core::replication::local::{
    FileJob, Operation, ReplicaCommand, ReplicaMachine, Step, Wait,
};
use quorate_platform::fs::File;
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::node::cluster::Cluster;
use quorate_runtime_tokio::node::leadership::Guard;
use tokio::sync::OwnedMutexGuard;

use super::{Change, OpenVolume, VolumeError, detached, history, lock};
use crate::databases::errors::{DatabaseError, Result};
use crate::databases::pending_restore::{ReplaceError, Source, Staged};
use crate::databases::replica::{LocalReplica, Progress, StateTime};
use crate::databases::{Database, ReplicaTask};

impl LocalReplica for OpenVolume {
    const RETRY_DELAY: Duration = Duration::from_millis(20);
    /// An image that was changed by hand counts as damaged.
    const IS_EDITABLE: bool = false;
    const HAS_SEPARATE_HISTORY: bool = false;

    /// Unlike a database, it has read its files by the time that it is open. So it has no reason to delay its
    /// report and its links after a failure.
    async fn serve(task: &ReplicaTask, lock: &Arc<File>, _: &str) -> Result<()> {
        Ok(task.serve_volume(lock).await?)
    }

    fn of(database: &Database) -> Result<OpenVolume> {
        Ok(database.volume()?)
    }

    async fn query_machine<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ReplicaMachine) -> T + Send + 'static,
    ) -> Result<T> {
        Ok(self.query(|replica| read(replica.machine())).await?)
    }

    async fn command(&self, command: ReplicaCommand) -> Result<()> {
        Ok(self.call(|replica, io| replica.on_command(io, command)).await?)
    }

    /// A mount or an unmount must not stop halfway, and no thread runs it, as one does for a database.
    async fn run_file_job(&self, job: FileJob, operation: Operation) -> Result<Step> {
        Ok(detached(self.clone().run(job, operation)).await?)
    }

    async fn wait_for(&mut self, wait: Wait) -> Result<()> {
        Ok(self.wait(wait).await?)
    }

    async fn apply_pending_restore(&self, database: &Database) -> Result<()> {
        Ok(detached(self.clone().restore_pending(database.pending_restore.clone())).await?)
    }

    /// Unlike a database, it needs only contents to have a position. The wait fails unless it is the primary.
    async fn until_replicated(&mut self, _: NodeId) -> Result<()> {
        let position = self.position().await.ok_or(VolumeError::NotInSync)?;
        self.wait_for(Wait::Commit(position.txid)).await
    }

    /// There are none: the device replicates each flush, whichever process causes it.
    async fn capture_commits(_: &Database) -> Result<()> {
        Ok(())
    }

    async fn send_to_zone(database: &Database, stream: Stream) -> io::Result<()> {
        database.volume().map_err(io::Error::other)?.serve_zone(stream).await;
        Ok(())
    }

    async fn record_restore_point(database: &Database) -> Result<()> {
        Ok(database.volume()?.record_point_now().await?)
    }

    /// Only an open replica can list its restore points.
    async fn state_time(database: &Database, at_ms: u64) -> Result<StateTime> {
        let borrowed = database.borrow_volume().await?;
        Ok(borrowed.volume.point_at(at_ms).await?.map(|(_, taken_ms)| taken_ms))
    }

    fn period_ms(tiers: Tiers, age_ms: u64) -> u64 {
        history::retention(tiers).period_ms(age_ms)
    }

    async fn stage_restore(
        database: &Database,
        source: Source,
        busy: OwnedMutexGuard<()>,
    ) -> Result<Staged, ReplaceError> {
        Ok(database.volume()?.stage(source, busy).await?)
    }

    async fn restore_offline(
        database: &Database,
        registry: &Registry<Cluster>,
        source: Source,
        guard: &Guard,
    ) -> Result<(), procedures::Error<DatabaseError>> {
        database.replace_volumes(registry, Change::Restore(source), guard).await
    }

    /// Users do not know the image by its name.
    fn unchanged(_: &Name, cause: DatabaseError) -> DatabaseError {
        DatabaseError::VolumesUnchanged(Box::new(cause))
    }

    async fn scrub_data(database: &Database, index: u64) -> Progress {
        Ok(database.volume()?.scrub_image(index).await?)
    }

    async fn scrub_log(database: &Database, index: u64) -> Progress {
        Ok(database.volume()?.scrub_history(index).await?)
    }

    async fn scrub_closed_data(database: &Database, index: u64, is_relied_on: bool) -> Progress {
        Ok(database.scrub_closed_image(index, is_relied_on).await?)
    }

    async fn scrub_closed_log(database: &Database, index: u64, _: bool) -> Progress {
        // The replica is opened for each step, so the node keeps the cursor.
        let pass = &database.node_context.closed_pass;
        let cursor = if index == 0 { (0, 0) } else { lock(pass).history };

        let (bytes, next) = database.scrub_closed_history(cursor).await?;
        lock(pass).history = next.unwrap_or_default();
        Ok((bytes, next.map(|_| index + 1)))
    }
}

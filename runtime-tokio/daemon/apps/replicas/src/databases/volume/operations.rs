//! Executes the steps of the supervisor's operations on a volume's replica.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::replication::local::{self, FileJob, Operation, ReplicaCommand, Step, Wait};
use quorate_core::replication::{Command, Position};
use quorate_volume::{Install, Replica};
use tokio::time::sleep;
use tracing::warn;

use super::{OpenVolume, Result, VolumeError};
use crate::databases::opening::current_set;
use crate::databases::pending_restore::{PendingRestore, ReplaceError, Replacement, remove};

/// Interval at which a replica is asked whether it lacks room to catch up.
const ROOM_POLL: Duration = Duration::from_millis(250);

impl OpenVolume {
    /// Shows the current in-sync set to a replica that lacks room to catch up. Runs until the replica
    /// fails, which it does to discard its outdated contents.
    pub(super) async fn discard_when_cramped(&self) -> Result<()> {
        loop {
            sleep(ROOM_POLL).await;
            // Without the registry it keeps them.
            if self.query(Replica::lacks_room).await?
                && let Ok(Some(set)) = current_set(&self.node_context, &self.spec).await
            {
                self.call(move |replica, io| replica.discard_if_outdated(io, &set)).await?;
            }
        }
    }

    pub(super) async fn run(self, job: FileJob, operation: Operation) -> Result<Step> {
        match (job, operation) {
            // Each block is verified when it is read.
            (FileJob::Verify(token), _) => {
                let lead = ReplicaCommand::Copy(Command::Lead(token));
                return Ok(Step::Command(lead, Box::new(Step::Wait(Wait::Lead(token)))));
            }
            // A program that has crashed leaves its volumes mounted.
            (FileJob::CatchUp(_), _) => return self.unmount().await.map(|()| Step::Restore),
            (FileJob::Attach(_), Operation::Attach(token)) => {
                self.mount(token).await.map_err(|why| VolumeError::NotMounted(why.into()))?;
            }
            (FileJob::Flush, _) => self.unmount().await?,
            (FileJob::Detach, _) => {
                let resigned = self.volume.submit(|replica, io| {
                    replica.on_command(io, ReplicaCommand::Copy(Command::Resign))?;
                    replica.on_command(io, ReplicaCommand::Back)
                });
                self.unmount_by_force().await?;
                resigned?;
            }
            (FileJob::Attach(_) | FileJob::Commit, _) => {
                unreachable!("a volume has no commit gate")
            }
        }
        Ok(Step::Done(Ok(())))
    }

    pub(super) async fn wait(&self, wait: Wait) -> Result<()> {
        let mut progress = self.outputs.progress.subscribe();
        loop {
            // The replica's own state is never older than the last command.
            if let Some(result) = self.query(move |replica| wait.poll(replica.progress())).await? {
                return result.map_err(VolumeError::NotOpen);
            }
            let mut failure = self.outputs.failure.subscribe();
            tokio::select! {
                _ = progress.wait_for(|progress| wait.poll(progress).is_some()) => {}
                _ = failure.wait_for(Option::is_some) => {}
            }
        }
    }

    /// Returns the replica's position, if it has contents.
    pub(in crate::databases) async fn position(&self) -> Option<Position> {
        self.query(|replica| replica.exists().then(|| replica.position())).await.ok()?
    }

    pub(super) async fn restore_pending(self, pending: PendingRestore) -> Result<()> {
        let _busy = Arc::clone(&pending.busy).lock_owned().await;
        let Some(Replacement { file, prepared, token, done }) = pending.take() else {
            return Ok(());
        };

        let current = self.query(|replica| replica.machine().replication().writes_under()).await?;
        let result = match (current.filter(|_| local::may_restore(token, current)), prepared) {
            (Some(token), Some(prepared)) => {
                self.spec.discard_containers(&self.node_context);
                let replaced = self.replace(&prepared, Install::AsPrimary(token)).await;
                replaced.map_err(|why| ReplaceError::Replica(why.to_string()))
            }
            _ => Err(ReplaceError::Moved),
        };

        remove(&file);
        if let Err(why) = &result {
            warn!(app = %self.spec.app, %why, "the volumes were not restored");
        }
        // The requester may have disconnected.
        let _ = done.send(result);
        Ok(())
    }
}

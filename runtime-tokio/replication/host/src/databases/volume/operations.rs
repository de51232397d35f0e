//! Executes the supervisor's operations on a volume's replica.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::replication::local::{self, FileJob, Operation, ReplicaCommand, Step, Wait};
use quorate_core::replication::{Command, Position};
use quorate_volume::Install;
use tokio::time::sleep;
use tracing::warn;

use super::{OpenVolume, Result, VolumeError, detached};
use crate::databases::pending_restore::{PendingRestore, ReplaceError, Replacement, remove};

/// Pause before a step is repeated.
const RETRY: Duration = Duration::from_millis(20);

impl OpenVolume {
    /// Dropping the future cancels the remaining steps.
    pub(in crate::databases) async fn perform(
        &self,
        operation: Operation,
        pending: &PendingRestore,
    ) -> Result<()> {
        let mut step = operation.start();
        loop {
            step = match step {
                Step::Query(query) => {
                    self.query(move |replica| query.answer(replica.machine())).await?
                }
                Step::Command(command, next) => {
                    self.call(|replica, io| replica.on_command(io, command)).await?;
                    *next
                }
                Step::File(job) => detached(self.clone().run(job, operation)).await?,
                Step::Sleep(next) => {
                    sleep(RETRY).await;
                    *next
                }
                Step::Wait(wait) => return self.wait(wait).await,
                Step::Restore => {
                    return detached(self.clone().restore_pending(pending.clone())).await;
                }
                Step::Done(result) => return result.map_err(VolumeError::NotOpen),
            };
        }
    }

    async fn run(self, job: FileJob, operation: Operation) -> Result<Step> {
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

    async fn wait(&self, wait: Wait) -> Result<()> {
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

    /// Returns the replica's position, if it is in sync.
    pub(in crate::databases) async fn in_sync_position(&self) -> Option<Position> {
        let me = self.node_context.node.id();
        self.query(move |replica| replica.machine().in_sync_position(me)).await.ok()?
    }

    /// Waits until the in-sync replicas have every change that this primary has now.
    pub(in crate::databases) async fn replicated(&self) -> Result<()> {
        self.wait(Wait::Commit(self.position().await.ok_or(VolumeError::NotInSync)?.txid)).await
    }

    /// Returns whether this is the primary, and a flush waits for replicas that are all disconnected.
    pub(in crate::databases) async fn is_isolated(&self) -> bool {
        self.query(|replica| replica.machine().replication().is_isolated()).await.unwrap_or(false)
    }

    async fn restore_pending(self, pending: PendingRestore) -> Result<()> {
        let _busy = Arc::clone(&pending.busy).lock_owned().await;
        let Some(Replacement { file, prepared, token, done }) = pending.take() else {
            return Ok(());
        };
        let current = self.query(|replica| replica.machine().replication().writes_under()).await?;
        let result = match (current.filter(|_| local::may_restore(token, current)), prepared) {
            (Some(token), Some(prepared)) => {
                let folder = self.node_context.folder.join(self.spec.app.as_str());
                quorate_programs::backend::kept::discard(&folder);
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

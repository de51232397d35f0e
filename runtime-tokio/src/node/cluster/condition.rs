//! The cluster's timing and repairs, and the scrubbing of its files.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_cluster::cluster::Command;
use quorate_cluster::cluster::files::FileName;
use quorate_node::Command as NodeCommand;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::{Cluster, ClusterError, Condition, Status, TimingBounds};
use crate::disk::journal::{Monitor, Place};
use crate::disk::snapshot_files::SnapshotFiles;

/// Where a scrub of the consensus files continues. The default is the start of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubCursor(Stage);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    #[default]
    Seal,
    Journal {
        segment: u64,
        offset: u64,
        position: u64,
    },
    /// The first snapshot file whose name is at least this number.
    Snapshot {
        name: u64,
        offset: u64,
    },
}

/// The result of [`Cluster::scrub`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubStep {
    /// Where to continue, or `None` if the pass is complete.
    pub next: Option<ScrubCursor>,
    /// The number of bytes that were verified.
    pub bytes: u64,
    /// A damaged file, which the node has started to replace.
    pub damaged: Option<PathBuf>,
}

/// The files to scrub.
struct Files {
    journal: Arc<Monitor>,
    snapshots: SnapshotFiles,
    lengths: Vec<(FileName, u64)>,
}

impl Files {
    /// Verifies the next part. Also returns the command that repairs it, if one is needed.
    fn verify(mut self, stage: Stage, max_bytes: u64) -> (ScrubStep, Option<Command>) {
        let step =
            |next, bytes, damaged| ScrubStep { next: Some(ScrubCursor(next)), bytes, damaged };
        match stage {
            Stage::Seal => {
                let next = Stage::Journal { segment: 0, offset: 0, position: 0 };
                (step(next, 0, self.journal.verify_seal()), None)
            }
            Stage::Journal { segment, offset, position } => {
                let from = Place { segment, offset, position };
                let Some(verified) = self.journal.verify(from, max_bytes) else {
                    return self.verify(Stage::Snapshot { name: 0, offset: 0 }, max_bytes);
                };
                let Place { segment, offset, position } = verified.next;
                let repair = verified.damaged.is_some().then_some(Command::RewriteJournal);
                let next = Stage::Journal { segment, offset, position };
                (step(next, verified.bytes, verified.damaged), repair)
            }
            Stage::Snapshot { name: from, offset } => {
                let later = self.lengths.iter().filter(|(name, _)| number(*name) >= from);
                let Some(&(name, length)) = later.min() else { return Default::default() };
                let start = if number(name) == from { offset.min(length) } else { 0 };
                let reached = self.snapshots.verify(name, start..length, max_bytes.max(1));
                let next = match reached.filter(|reached| *reached < length) {
                    Some(offset) => Some(Stage::Snapshot { name: number(name), offset }),
                    None => {
                        number(name).checked_add(1).map(|name| Stage::Snapshot { name, offset: 0 })
                    }
                };
                let damaged = self.snapshots.path_of(name).filter(|_| reached.is_none());
                let bytes = reached.map_or(0, |reached| reached - start);
                let repair = reached.is_none().then_some(Command::RewriteSnapshot(name));
                (ScrubStep { next: next.map(ScrubCursor), bytes, damaged }, repair)
            }
        }
    }
}

fn number(name: FileName) -> u64 {
    u64::from_be_bytes(name.0)
}

impl Cluster {
    /// Returns the state of this node's repairs and its current timing, without contacting other
    /// nodes.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn condition(&self) -> Result<Condition, ClusterError> {
        Ok(self.handle.peek(|machine| machine.cluster().condition()).await?)
    }

    /// Like [`status`](Self::status) for a cluster of Quorate's own, but does not wait for the disk.
    /// It is for monitoring, because a power failure may undo what it shows.
    pub async fn volatile_status(&self) -> Result<Status, ClusterError> {
        Ok(self.handle.peek(|machine| machine.cluster().status()).await?)
    }

    /// Sets the range within which the election timeout follows the network, until the node stops.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn set_timing_bounds(&self, bounds: TimingBounds) -> Result<(), ClusterError> {
        Ok(self.handle.command(NodeCommand::Cluster(Command::BoundTiming(bounds))).await?)
    }

    /// Reads about `max_bytes` of the journal and the snapshot files from the disk, and verifies
    /// them. If a file is damaged, the node writes its contents again from memory.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn scrub(
        &self,
        cursor: ScrubCursor,
        max_bytes: u64,
    ) -> Result<ScrubStep, ClusterError> {
        let files = self.handle.query(|machine, delegate| {
            let cluster = machine.cluster();
            let (journal, snapshots) =
                delegate.consensus_files().filter(|_| cluster.id().is_some())?;
            Some(Files { journal, snapshots, lengths: cluster.snapshot_file_lengths() })
        });
        let Some(files) = files.await? else { return Ok(ScrubStep::default()) };
        let verified = spawn_blocking(move || files.verify(cursor.0, max_bytes)).await;
        let (mut step, repair) = verified.map_err(|_| ClusterError::Stopped)?;
        if let Some(Command::RewriteSnapshot(name)) = repair {
            // A compaction may have deleted the file in the meantime.
            let listed = self.handle.peek(|machine| machine.cluster().snapshot_file_lengths());
            let is_listed = listed.await?.iter().any(|(listed, _)| *listed == name);
            step.damaged = step.damaged.filter(|_| is_listed);
        }
        if let Some(repair) = repair {
            self.handle.command(NodeCommand::Cluster(repair)).await?;
        }
        Ok(step)
    }
}

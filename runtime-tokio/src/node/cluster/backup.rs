//! Copying the registry for a backup, and creating a cluster from such a copy.

use std::time::Duration;

use quorate_cluster::cluster::InitialState;
use quorate_node::Command;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{
    Cluster, ClusterError, ClusterId, Error, InvalidState, Item, Read, RegistrySnapshot, Txn,
};

/// How often a follower checks whether it has applied the revision of a read barrier.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Why a cluster could not be created from a backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The items or the revision are invalid. Nothing was changed.
    #[error(transparent)]
    Invalid(#[from] InvalidState),
    /// The node refused, for example with [`Error::InCluster`], or it stopped.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The snapshot file could not be written. Nothing was changed.
    #[error("the registry could not be written: check the disk's free space and the node's log")]
    Disk,
}

impl Cluster {
    /// Returns a consistent snapshot of the registry that contains every write acknowledged before
    /// the call. It shares memory with the live registry, and reading it does not block the node.
    /// Works on every member that stores data.
    ///
    /// # Errors
    ///
    /// Returns [`Error::WrongSeat`] on a witness, [`Error::Unavailable`] without a quorum, and
    /// [`ClusterError::TimedOut`] if this node does not catch up with the leader within the
    /// timeout.
    pub async fn snapshot(&self) -> Result<RegistrySnapshot, ClusterError> {
        let deadline = Instant::now() + self.timeout;
        // The local copy of an external registry reaches only revisions that changed it.
        let barrier = match self.external {
            Some(_) => self.txn(Txn::default()).await?.revision,
            None => self.get("any", Read::Linearizable).await?.0,
        };
        loop {
            let snapshot = match &self.external {
                Some(external) => external.snapshot()?,
                None => self.handle.query(|machine, _| machine.cluster().export()).await??,
            };
            if snapshot.revision() >= barrier {
                return Ok(snapshot);
            }
            if Instant::now() >= deadline {
                return Err(ClusterError::TimedOut);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a consistent snapshot of the registry from this node's log alone, for use without a
    /// quorum. It is the state that [`recover`](Self::recover) would keep: it may omit writes that
    /// other members acknowledged, and may contain writes whose outcome was unknown.
    ///
    /// # Errors
    ///
    /// Fails if this node is not in a cluster, is not participating in it, or stores no data.
    pub async fn local_snapshot(&self) -> Result<RegistrySnapshot, ClusterError> {
        match &self.external {
            Some(external) => external.snapshot(),
            None => {
                Ok(self.handle.query(|machine, _| machine.cluster().export_uncommitted()).await??)
            }
        }
    }

    /// Creates a cluster with this node as its only voter and `items` as its registry, and returns
    /// once that is durable. After a crash the node has either the whole cluster or none.
    ///
    /// Items keep their values, versions and revisions; those attached to a lease are dropped. New
    /// revisions and fencing tokens are above `first_revision`: see
    /// [`first_revision_after_restore`](super::first_revision_after_restore). Watches from earlier
    /// revisions end as compacted.
    ///
    /// # Errors
    ///
    /// Returns [`RestoreError::Invalid`] for invalid input, or [`Error::InCluster`] if the node is
    /// already in a cluster.
    pub async fn restore(
        &self,
        items: Vec<Item>,
        first_revision: u64,
    ) -> Result<ClusterId, RestoreError> {
        self.require_own()?;
        let encoded = spawn_blocking(move || InitialState::new(items, first_revision)).await;
        let state = encoded.map_err(|_| ClusterError::Stopped)??;
        self.found_from(state).await.map_err(|error| match error {
            ClusterError::Refused(Error::TooLarge) => RestoreError::Disk,
            error => error.into(),
        })
    }

    /// Like [`restore`](Self::restore), for a few items, and at the latest feature level.
    ///
    /// # Errors
    ///
    /// As for `restore`.
    #[doc(hidden)]
    pub async fn found_at_latest_level(
        &self,
        items: Vec<Item>,
        first_revision: u64,
    ) -> Result<ClusterId, RestoreError> {
        self.require_own()?;
        Ok(self.found_from(InitialState::at_latest_level(items, first_revision)?).await?)
    }

    async fn found_from(&self, state: InitialState) -> Result<ClusterId, ClusterError> {
        let (tx, rx) = oneshot::channel();
        self.handle
            .tell_delegate(move |delegate, actions| {
                actions.command(Command::Cluster(delegate.requests().restore(state, tx)));
            })
            .await?;
        rx.await.map_err(|_| ClusterError::Stopped)??;
        self.status().await?.cluster.ok_or(ClusterError::Refused(Error::NoCluster))
    }
}

//! What an operator needs to know before and after a recovery from quorum loss.

use super::{Cluster, ClusterError, ForeignPeer, Item, LocalState};

impl Cluster {
    /// Returns the connected peers that are known to be in another cluster than this node.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn foreign_peers(&self) -> Result<Vec<ForeignPeer>, ClusterError> {
        Ok(self.handle.query(|machine, _| machine.cluster().foreign_peers()).await?)
    }

    /// Returns what [`recover`](Cluster::recover) would retain on this node, or `None` if the node
    /// stores no cluster data.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn local_state(&self) -> Result<Option<LocalState>, ClusterError> {
        // Apply the log outside the node's task, where it could delay an election.
        let cluster = self.handle.query(|machine, _| machine.cluster().clone()).await?;
        Ok(cluster.local_state())
    }

    /// Returns a key of the [local state](Self::local_state). It may not be committed.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn logged_item(&self, key: &'static str) -> Result<Option<Item>, ClusterError> {
        let cluster = self.handle.query(|machine, _| machine.cluster().clone()).await?;
        Ok(cluster.logged_item(key))
    }
}

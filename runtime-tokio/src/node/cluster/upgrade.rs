//! Reading the cluster's feature level, and whether this node can apply its log.

use super::{Cluster, ClusterError, Halt, Levels};

impl Cluster {
    /// Returns this node's view of the cluster's feature level and the levels that its members
    /// support, without contacting other nodes.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn levels(&self) -> Result<Levels, ClusterError> {
        let mut levels = self.handle.query(|machine, _| machine.cluster().levels()).await?;
        if self.is_external() {
            // An external registry has the features of the first level.
            let members = self.status().await?.members.into_iter();
            levels.members = members.map(|it| (it.node, it.reachable.then_some(1))).collect();
            let unlinked = levels.members.iter().filter(|(_, level)| level.is_none());
            levels.unverified = unlinked.map(|(node, _)| *node).collect();
            (levels.cluster, levels.supported) = (1, 1);
        }
        Ok(levels)
    }

    /// Returns the reason why this node has stopped participating in the cluster, if it has.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn halted(&self) -> Result<Option<Halt>, ClusterError> {
        Ok(self.handle.peek(|machine| machine.cluster().halted()).await?)
    }

    /// Returns whether this node accepts no entries until its log has been compacted.
    #[doc(hidden)]
    pub async fn is_log_full(&self) -> Result<bool, ClusterError> {
        Ok(self.handle.peek(|machine| machine.cluster().is_log_full()).await?)
    }
}

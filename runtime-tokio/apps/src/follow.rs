//! Helpers for a task that follows the registry with a watch, and starts over when the watch fails.

use std::time::Duration;

use quorate_core::apps::agent::Entry;
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, ClusterView, ClusterWatch, Error, Happened, WatchEnd, WatchUpdate,
};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::debug;

use crate::RETRY;

/// Interval at which a node without cluster data retries, unless its membership changes first.
const NO_CLUSTER_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Returns whether `error` means that this node is not in a cluster.
pub(crate) fn is_no_cluster(error: &ClusterError) -> bool {
    matches!(error, ClusterError::Refused(Error::NoCluster))
}

/// After a watch of the registry has failed with `error`, waits until it is worth retrying.
pub(crate) async fn wait_before_retry(
    error: &ClusterError,
    life: &mut watch::Receiver<ClusterView>,
) -> Result<(), ClusterError> {
    debug!(%error, "cannot watch the registry");
    let wait = if is_no_cluster(error) { NO_CLUSTER_RETRY_DELAY } else { RETRY };
    match timeout(wait, life.changed()).await {
        Ok(Err(_)) => Err(ClusterError::Stopped),
        _ => Ok(()),
    }
}

/// Returns a watch's next changes and their revision, or `None` if they have been compacted.
pub(crate) async fn next(
    cluster: &Cluster,
    watch: &mut ClusterWatch,
    life: &mut watch::Receiver<ClusterView>,
) -> Result<Option<(u64, Vec<Happened>)>, ClusterError> {
    loop {
        let update = tokio::select! {
            update = watch.next() => update?,
            // A node that was removed from the cluster may receive neither further changes nor the
            // end of its watch.
            changed = life.changed() => {
                changed.map_err(|_| ClusterError::Stopped)?;
                if cluster.status().await?.cluster.is_none() {
                    return Err(Error::NoCluster.into());
                }
                continue;
            }
        };
        match update {
            WatchUpdate::Began { .. } => {}
            WatchUpdate::Changed { revision, changes } => return Ok(Some((revision, changes))),
            WatchUpdate::Compacted { .. } => return Ok(None),
            WatchUpdate::Ended(WatchEnd::NoData) => return Err(Error::NoCluster.into()),
            WatchUpdate::Ended(WatchEnd::TooMany) => return Err(ClusterError::TimedOut),
        }
    }
}

/// Converts a change to a key and its new value. Returns `None` for a change to a lock.
pub(crate) fn entry(change: Happened) -> Option<Entry> {
    match change {
        Happened::Put(item) => Some((item.key.to_vec(), Some(item.value.to_vec()))),
        Happened::Deleted { key } => Some((key.to_vec(), None)),
        Happened::Name { .. } => None,
    }
}

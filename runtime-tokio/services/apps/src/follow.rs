//! Follows the keys with a prefix in this node's replica of the registry.

use std::time::Duration;

use quorate_core::apps::agent::Entry;
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, ClusterView, ClusterWatch, Error, Happened, Read, Target, WatchEnd,
    WatchUpdate,
};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::RETRY;
use crate::registry::Registry;

/// Interval at which a node without cluster data retries, unless its membership changes first.
const NO_CLUSTER_RETRY_DELAY: Duration = Duration::from_secs(30);
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A new state of the followed keys.
pub(crate) enum Update {
    /// All keys at this revision. They replace what was known.
    Loaded(u64, Vec<Entry>),
    /// The keys that changed at this revision.
    Changed(u64, Vec<Entry>),
    /// This node is not in a cluster.
    NoCluster,
}

/// Waits until a node that has just started has applied its log, or stops.
pub(crate) async fn await_replay(cluster: &Cluster) {
    while cluster.volatile_status().await.is_ok_and(|status| status.awaits_replay()) {
        sleep(REPLAY_POLL_INTERVAL).await;
    }
}

/// Passes each update to `apply`, until the node stops.
pub(crate) async fn follow(cluster: Cluster, prefix: &'static str, mut apply: impl FnMut(Update)) {
    let Ok(mut life) = cluster.life().await else { return };
    loop {
        let load_and_watch = async {
            let (from, all) =
                Registry::new(cluster.clone()).load_from(&[prefix], Read::Local).await?;
            apply(Update::Loaded(from.saturating_sub(1), all));
            let mut watch = cluster.watch(Target::Prefix(prefix.into()), Some(from)).await?;
            while let Some((revision, changes)) = next(&cluster, &mut watch, &mut life).await? {
                apply(Update::Changed(revision, changes.into_iter().filter_map(entry).collect()));
            }
            Ok(())
        };
        let delay = match load_and_watch.await {
            Ok(()) => continue,
            Err(ClusterError::Stopped) => return,
            Err(ClusterError::Refused(Error::NoCluster)) => {
                apply(Update::NoCluster);
                NO_CLUSTER_RETRY_DELAY
            }
            Err(error) => {
                debug!(%error, "cannot watch the registry");
                RETRY
            }
        };
        if let Ok(Err(_)) = timeout(delay, life.changed()).await {
            return;
        }
    }
}

/// Returns a watch's next changes and their revision, or `None` if they have been compacted.
async fn next(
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
fn entry(change: Happened) -> Option<Entry> {
    match change {
        Happened::Put(item) => Some((item.key.to_vec(), Some(item.value.to_vec()))),
        Happened::Deleted { key } => Some((key.to_vec(), None)),
        Happened::Name { .. } => None,
    }
}

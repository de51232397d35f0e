//! Follows the keys with a prefix in this node's replica of the registry.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::node::cluster::{
    Cluster, ClusterError, ClusterView, ClusterWatch, Error, Happened, List, Read, Target,
    WatchEnd, WatchUpdate,
};

/// Interval at which a node without cluster data retries, unless its membership changes first.
const NO_CLUSTER_RETRY_DELAY: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(200);
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A key, and its value unless it was deleted.
type Entry = (Vec<u8>, Option<Vec<u8>>);

/// A new state of the followed keys.
#[derive(Debug)]
pub enum Update {
    /// All keys at this revision. They replace what was known.
    Loaded(u64, Vec<Entry>),
    /// The keys that changed at this revision.
    Changed(u64, Vec<Entry>),
    /// This node is not in a cluster.
    NoCluster,
}

/// Waits until a node that has just started has applied its log, or stops.
pub async fn await_replay(cluster: &Cluster) {
    while cluster.volatile_status().await.is_ok_and(|status| status.awaits_replay()) {
        sleep(REPLAY_POLL_INTERVAL).await;
    }
}

/// Passes each update to `apply`, until the node stops.
pub async fn follow(cluster: Cluster, prefix: &'static str, mut apply: impl FnMut(Update)) {
    let Ok(mut life) = cluster.life().await else { return };
    loop {
        let load_and_watch = async {
            let (revision, all) = load(&cluster, prefix).await?;
            apply(Update::Loaded(revision, all));
            let mut watch =
                cluster.watch(Target::Prefix(prefix.into()), Some(revision + 1)).await?;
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

/// Returns the revision of the first page, and the keys of all pages.
async fn load(cluster: &Cluster, prefix: &'static str) -> Result<(u64, Vec<Entry>), ClusterError> {
    let mut list = List { prefix: prefix.into(), ..List::default() };
    let mut first = None;
    let mut all = Vec::new();
    loop {
        let page = cluster.list(list.clone(), Read::Local).await?;
        let revision = *first.get_or_insert(page.revision);
        list.after = page.items.last().map(|item| item.key.clone());
        all.extend(page.items.iter().map(|item| (item.key.to_vec(), Some(item.value.to_vec()))));
        if !page.more || list.after.is_none() {
            return Ok((revision, all));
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

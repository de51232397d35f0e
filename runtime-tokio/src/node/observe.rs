//! Observing a lock or election: reading its holder, and waiting for a holder or for a change of
//! holder.

use std::time::Duration;

use bytes::Bytes;
use quorate_cluster::registry::{Command as Change, Reply};
use quorate_machine::NodeId;
use tokio::time::{sleep, timeout};

use super::cluster::{
    Cluster, ClusterError, ClusterWatch, Happened, Holder, Query, Read, Request, SteppedDown,
    Target, WatchUpdate,
};

/// Delay before a failed request is retried.
pub(super) const RETRY: Duration = Duration::from_millis(100);

impl Cluster {
    /// Waits until the lock or election `name` has a holder, and returns it.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::TimedOut`] after `limit`, or the cluster's error.
    pub async fn wait_for_leader(
        &self,
        name: impl Into<Bytes>,
        limit: Duration,
    ) -> Result<Holder, ClusterError> {
        let mut observer = self.within(limit).observe(name);
        let elected = async {
            loop {
                if let Some(holder) = observer.next().await? {
                    return Ok(holder);
                }
            }
        };
        timeout(limit, elected).await.unwrap_or(Err(ClusterError::TimedOut))
    }

    /// Observes the lock or election `name`. The observer yields the current holder and then each
    /// change.
    #[must_use]
    pub fn observe(&self, name: impl Into<Bytes>) -> Observer {
        Observer { cluster: self.clone(), name: name.into(), watch: None, last_reported: None }
    }

    /// Asks the holder of `name` to release it, either to a candidate on the node `to` or to the
    /// next in the queue, and waits until it has done so.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::TimedOut`] after `limit`, or the cluster's error, such as
    /// [`Refusal::UnknownName`](super::cluster::Refusal) if there is no holder.
    pub async fn step_down(
        &self,
        name: impl Into<Bytes>,
        to: Option<NodeId>,
        limit: Duration,
    ) -> Result<SteppedDown, ClusterError> {
        let (name, cluster) = (name.into(), self.within(limit));
        let released = async {
            let reply = cluster.change(Change::StepDown { name: name.clone(), to }).await?;
            let Reply::SteppingDown { token, .. } = reply else {
                return Err(ClusterError::BadReply);
            };
            let mut observer = cluster.observe(name);
            loop {
                let next = observer.next().await?;
                if next.as_ref().is_none_or(|holder| holder.token != token) {
                    return Ok(SteppedDown { token, next });
                }
            }
        };
        timeout(limit, released).await.unwrap_or(Err(ClusterError::TimedOut))
    }

    /// Returns a client whose requests time out before `limit`, so that the caller gets the
    /// specific error.
    fn within(&self, limit: Duration) -> Cluster {
        self.clone().with_timeout(self.timeout().min(limit / 10 * 9))
    }
}

/// Follows the holder of a lock or election. Dropping it stops the observation.
#[derive(Debug)]
pub struct Observer {
    cluster: Cluster,
    name: Bytes,
    watch: Option<ClusterWatch>,
    last_reported: Option<Option<Holder>>,
}

impl Observer {
    /// Returns the current holder on the first call, and then waits for each change. A slow
    /// observer may miss an intermediate holder, but never the latest. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    pub async fn next(&mut self) -> Result<Option<Holder>, ClusterError> {
        loop {
            let Some(watch) = &mut self.watch else {
                let holder = self.read_and_watch().await?;
                if self.last_reported.as_ref() != Some(&holder) {
                    self.last_reported = Some(holder.clone());
                    return Ok(holder);
                }
                sleep(RETRY).await;
                continue;
            };
            match watch.next().await? {
                WatchUpdate::Changed { changes, .. } => {
                    let Some(holder) = changes.iter().filter_map(holder_of).next_back() else {
                        continue;
                    };
                    let holder = holder.cloned();
                    if self.last_reported.as_ref() != Some(&holder) {
                        self.last_reported = Some(holder.clone());
                        return Ok(holder);
                    }
                }
                WatchUpdate::Began { .. } => {}
                WatchUpdate::Compacted { .. } | WatchUpdate::Ended(_) => self.watch = None,
            }
        }
    }

    /// Reads the current holder and starts a watch from the next revision. This node may be behind,
    /// and earlier changes must not be reported as new. A node that stores no data cannot watch, so
    /// it polls by calling this again.
    async fn read_and_watch(&mut self) -> Result<Option<Holder>, ClusterError> {
        // Use a prefix listing, which returns the revision even if the name does not exist. The
        // name itself sorts first.
        let query = Query::Names { prefix: self.name.clone(), after: None, limit: 1 };
        let request = Request::Query { query, read: Read::Linearizable };
        let Reply::Names { revision, names, .. } = self.cluster.request(request).await? else {
            return Err(ClusterError::BadReply);
        };
        let target = Target::Name(self.name.clone());
        self.watch = Some(self.cluster.watch(target, Some(revision + 1)).await?);
        let this = names.into_iter().find(|view| view.name == self.name);
        Ok(this.and_then(|view| view.holder))
    }
}

/// Returns the holder after `change`, or `None` if the change is not about a lock or election.
fn holder_of(change: &Happened) -> Option<Option<&Holder>> {
    match change {
        Happened::Name { holder, .. } => Some(holder.as_ref()),
        Happened::Put(_) | Happened::Deleted { .. } => None,
    }
}

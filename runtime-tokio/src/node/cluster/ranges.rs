//! Ranges, past revisions, nested transactions and compaction. They need feature level 3, and a
//! member that stores data.
//!
//! ```no_run
//! # async fn run(node: quorate_runtime_tokio::Node) -> Result<(), Box<dyn std::error::Error>> {
//! use quorate_runtime_tokio::node::cluster::{Read, kv};
//!
//! let jobs = kv::Select { limit: Some(100), ..kv::Select::new(kv::Keys::prefix("jobs/")) };
//! let (revision, page) = node.cluster().select(jobs, Read::Linearizable).await?;
//! println!("{} jobs at revision {revision}", page.count);
//! # Ok(()) }
//! ```

use std::sync::Arc;

use quorate_cluster::cluster::Command;
use quorate_cluster::registry::{Command as Change, Level, Query, Reply, kv};
use quorate_node::Command as NodeCommand;
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{Cluster, ClusterError, Error, Read, Refusal, RegistrySnapshot, Request, span_error};
use crate::trace::{self, Span};

/// Why a request about ranges or history failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// The registry refused the request, and is unchanged.
    #[error(transparent)]
    Refused(#[from] kv::Error),
    /// The cluster did not execute the request, or its outcome is unknown.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

/// The registry's use of memory and disk on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The limits.
    pub quota: kv::Quota,
    /// The memory that the history takes, in bytes.
    pub history_bytes: u64,
    /// The number of files of the latest snapshot.
    pub snapshot_files: usize,
    /// Their total size, in bytes.
    pub snapshot_bytes: u64,
    /// Whether the quota refuses writes, or is about to.
    pub is_full: bool,
}

/// This node's copy of the registry, which is read without involving the node.
#[derive(Clone, Debug)]
pub struct Replica {
    cluster: Cluster,
    states: watch::Receiver<Option<Arc<RegistrySnapshot>>>,
}

/// A watch of a range of keys. It buffers nothing, however slowly it is read.
#[derive(Debug)]
pub struct RangeWatch {
    replica: Replica,
    watches: kv::Watches,
}

impl Cluster {
    /// Executes a command.
    ///
    /// # Errors
    ///
    /// Returns the registry's refusal, or the cluster's error.
    pub async fn execute(&self, command: kv::Command) -> Result<kv::Reply, KvError> {
        self.require_own()?;
        let (request, timeout_ms) =
            (Request::Change(Change::Kv(Box::new(command))), self.timeout_ms());
        let ((sender, receiver), span) = (oneshot::channel(), trace::child("registry write"));
        let context = span.as_ref().map(Span::context);
        let sent = self.handle.tell_delegate(move |delegate, _| {
            let timeout_ms = timeout_ms(delegate.requests().slack_ms);
            let ticket = delegate.requests().enqueue_execution(request, timeout_ms, sender);
            delegate.trace_request(ticket, context);
        });
        sent.await.map_err(ClusterError::from)?;
        let result = receiver.await.map_err(|_| ClusterError::Stopped)?;
        if let (Some(span), Err(error)) = (span, &result) {
            span.error(span_error(error)).end();
        }
        Ok(result.map_err(ClusterError::from)??)
    }

    /// Returns a handle to this node's copy of the registry. From the first call on, each batch of
    /// writes costs a few microseconds more.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn replica(&self) -> Result<Replica, ClusterError> {
        self.require_own()?;
        self.handle.with_delegate(|delegate, _| drop(delegate.requests().replica())).await?;
        self.handle.command(NodeCommand::Cluster(Command::Publish)).await?;
        let states = self.handle.with_delegate(|delegate, _| delegate.requests().replica()).await?;
        Ok(Replica { cluster: self.clone(), states })
    }

    /// Reads a range. Returns the registry's revision, and the items.
    ///
    /// # Errors
    ///
    /// The revision is not retained, or see [`Replica::read`].
    pub async fn select(
        &self,
        select: kv::Select,
        read: Read,
    ) -> Result<(u64, kv::Selection), KvError> {
        let state = self.replica().await?.read(read).await?;
        let pending = state.registry().select(select)?;
        let selection =
            spawn_blocking(|| pending.run()).await.map_err(|_| ClusterError::Stopped)?;
        Ok((state.revision(), selection))
    }

    /// Starts a watch of a range.
    ///
    /// # Errors
    ///
    /// The first revision is compacted, or see [`Replica::read`].
    pub async fn watch_range(&self, watch: kv::Watch) -> Result<RangeWatch, KvError> {
        let (replica, mut watches) = (self.replica().await?, kv::Watches::default());
        watches.advance(replica.read(Read::Local).await?.registry());
        watches.add(0, 0, watch).map_err(|error| match error {
            kv::WatchError::Compacted { oldest } => kv::Error::Compacted { oldest },
            _ => Refusal::BadKey.into(),
        })?;
        Ok(RangeWatch { replica, watches })
    }

    /// Returns the registry's limits and use, or `None` below feature level 3 and on a witness.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn usage(&self) -> Result<Option<Usage>, ClusterError> {
        let usage = self.handle.query(|machine, _| {
            let (state, (snapshot_files, snapshot_bytes)) =
                (machine.cluster().export().ok()?, machine.cluster().snapshot_files());
            let registry = Some(state.registry()).filter(|it| it.level() >= Level::V3)?;
            let (quota, history_bytes) = (registry.quota(), registry.history_bytes());
            let is_full = registry.is_full();
            Some(Usage { quota, history_bytes, snapshot_files, snapshot_bytes, is_full })
        });
        Ok(usage.await?)
    }
}

impl Replica {
    /// Returns the latest copy, which may be stale, or `None` if this node has none.
    #[must_use]
    pub fn current(&self) -> Option<Arc<RegistrySnapshot>> {
        self.states.borrow().clone()
    }

    /// Waits until the copy has changed since the last call. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Stopped`] if the node has stopped.
    pub async fn changed(&mut self) -> Result<(), ClusterError> {
        self.states.changed().await.map_err(|_| ClusterError::Stopped)
    }

    /// Returns a copy with the given consistency.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error: [`Refusal::Undecodable`] below feature level 3, and
    /// [`Error::WrongSeat`] on a witness.
    pub async fn read(&self, read: Read) -> Result<Arc<RegistrySnapshot>, ClusterError> {
        let mut state = self.read_at_any_level(read).await?;
        if state.registry().level() < Level::V3 {
            // A node that has just started or joined has not applied the entry that raised the level.
            state = Box::pin(self.read_at_any_level(Read::Linearizable)).await?;
        }
        if state.registry().level() < Level::V3 {
            return Err(Error::Refused(Refusal::Undecodable).into());
        }
        Ok(state)
    }

    /// Like [`read`](Self::read), for a caller that needs no ranges or history.
    ///
    /// # Errors
    ///
    /// Returns the cluster's error.
    #[doc(hidden)]
    pub async fn read_at_any_level(
        &self,
        read: Read,
    ) -> Result<Arc<RegistrySnapshot>, ClusterError> {
        let local =
            self.current().filter(|it| read == Read::Local && it.registry().level() >= Level::V3);
        if let Some(state) = local {
            return Ok(state);
        }
        let has_index = |state: &RegistrySnapshot| state.registry().level() >= Level::V4;
        if !self.current().as_deref().is_some_and(has_index) {
            // No key is empty, so this read returns only the leader's revision.
            let (revision, _) = self.cluster.get("", read).await?;
            let state = self.wait_until(|it| it.revision() >= revision).await?;
            if !has_index(&state) {
                return Ok(state);
            }
        }
        // Leases and compactions take no revision, so only the index shows whether they are here.
        let reply = self.cluster.request(Request::Query { query: Query::Index, read }).await?;
        let Reply::Done { revision: index } = reply else { return Err(ClusterError::Stopped) };
        self.wait_until(|it| it.registry().index() >= index).await
    }

    async fn wait_until(
        &self,
        has_caught_up: impl Fn(&RegistrySnapshot) -> bool,
    ) -> Result<Arc<RegistrySnapshot>, ClusterError> {
        let is_ready =
            |state: &Option<Arc<RegistrySnapshot>>| state.as_deref().is_none_or(&has_caught_up);
        let mut state = self.current();
        if !is_ready(&state) {
            let mut states = self.states.clone();
            let waited = timeout(self.cluster.timeout, states.wait_for(is_ready)).await;
            state = waited
                .map_err(|_| ClusterError::TimedOut)?
                .map_err(|_| ClusterError::Stopped)?
                .clone();
        }
        state.ok_or_else(|| Error::WrongSeat(self.cluster.me).into())
    }
}

impl RangeWatch {
    /// Returns the revision up to which the watch has seen the registry.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.watches.revision()
    }

    /// Requests a [`kv::Update::Progress`], which follows all events up to its revision.
    pub fn request_progress(&mut self) {
        self.watches.request_progress(0);
    }

    /// Returns the next update. None follows [`kv::Update::Compacted`]. Cancel safe.
    ///
    /// # Errors
    ///
    /// The node has stopped, or no longer has the registry.
    pub async fn next(&mut self) -> Result<kv::Update, ClusterError> {
        loop {
            match self.watches.next(0) {
                Some(kv::Update::Events { events, .. }) if events.is_empty() => {
                    tokio::task::yield_now().await;
                }
                Some(update) => return Ok(update),
                None => {
                    self.replica.changed().await?;
                    self.watches.advance(self.replica.current().ok_or(Error::Removed)?.registry());
                }
            }
        }
    }
}

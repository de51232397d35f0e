//! Pruning the history that every member has confirmed.

use std::time::Duration;

use quorate_machine::WallTime;
use quorate_node::{Plan, Proposal};
use quorate_store::store::{Readers, Store};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::{Node, NodeError};
use crate::host::wall;

/// The entries that have been superseded and could be pruned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replaced {
    /// Number of entries.
    pub entries: u64,
    /// Total size of the entries, in bytes.
    pub bytes: u64,
}

impl Node {
    /// Proposes a checkpoint of all entries on this node, below which history is pruned. If `done`
    /// is false, only returns the plan (a dry run). Members that have been absent for
    /// `absent_after_ms` need not confirm the checkpoint.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Prune`] if there is nothing to prune, or pruning is not possible.
    pub async fn prune(&self, absent_after_ms: Option<u64>, done: bool) -> Result<Plan, NodeError> {
        self.prune_older(None, absent_after_ms, done).await
    }

    /// Like [`prune`](Self::prune), but covers only entries older than `older_than_ms`.
    ///
    /// # Errors
    ///
    /// See [`prune`](Self::prune).
    pub async fn prune_older(
        &self,
        older_than_ms: Option<u64>,
        absent_after_ms: Option<u64>,
        done: bool,
    ) -> Result<Plan, NodeError> {
        let (sender, receiver) = oneshot::channel();
        let params = (older_than_ms, absent_after_ms, done);
        self.handle
            .with_delegate(move |delegate, actions| delegate.prune(params, sender, actions))
            .await?;
        Ok(receiver.await.map_err(|_| NodeError::Stopped)??)
    }

    /// Waits at most `limit` for the proposed checkpoint to be confirmed and applied. Returns the
    /// state of the proposal.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn pruned(&self, limit: Duration) -> Result<Proposal, NodeError> {
        let until = Instant::now() + limit;
        let bell = self.handle.with_delegate(|delegate, _| delegate.pruned()).await?;
        loop {
            let mut rung = std::pin::pin!(bell.notified());
            rung.as_mut().enable();
            let proposal = self.handle.query(|machine, _| machine.proposal()).await?;
            let left = until.saturating_duration_since(Instant::now());
            // Query again after the timeout, so that members that confirmed in the meantime are not
            // listed as pending.
            if !matches!(proposal, Proposal::Open(_)) || left.is_zero() {
                return Ok(proposal);
            }
            let _ = timeout(left, rung).await;
        }
    }

    /// Returns this node's history retention period, or `None` if history is retained forever.
    #[must_use]
    pub fn keeps_history(&self) -> Option<Duration> {
        self.about.keep_history
    }

    /// Returns how much pruning would free if every member confirmed it, counting only entries
    /// older than the retention period. Scans every key, outside the node's own task. Returns
    /// `None` if this node cannot read the whole store.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn replaced(&self) -> Result<Option<Replaced>, NodeError> {
        let store = self.handle.query(|machine, _| machine.store().cloned()).await?;
        Ok(self.replaced_in(store).await)
    }

    pub(super) async fn replaced_in(&self, store: Option<Store>) -> Option<Replaced> {
        let (store, age) = (store?, self.about.keep_history.unwrap_or_default());
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let measure = move || {
            let marks = store.marks_until(Some(WallTime(wall().0.saturating_sub(age_ms))));
            let (entries, bytes) = store.replaced_until(&marks);
            (store.readers_of(&marks) == Readers::This).then_some(Replaced { entries, bytes })
        };
        spawn_blocking(measure).await.ok().flatten()
    }
}

//! Waits until peers have fetched this node's blobs. Syncing a store transfers only references.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_content::Command::Confirm;
use quorate_machine::NodeId;
use quorate_node::{Command, Node as Machine};
use quorate_store::hash::Hash;
use tokio::time::{Instant, sleep};

use crate::node::{Node, NodeError};

/// Maximum number of blobs about which the peers are asked at once.
const BATCH: usize = 512;
/// The pause between batches. It doubles, up to `MAX_PAUSE`, while no peer confirms another blob.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_millis(320);
/// Peers that fetch nothing for this long are at their limit, or fetch only on demand.
const QUIET: Duration = Duration::from_secs(5);

/// The blobs of this node that its peers do not have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UncopiedBlobs {
    /// Their number.
    pub count: usize,
    /// Whether the time ran out while peers were fetching them, or before they could begin.
    pub is_late: bool,
}

impl Node {
    /// Waits until `peer`, or else any connected peer, has each blob that this node stores and the
    /// store refers to. Returns early if the peers stop fetching the remaining blobs.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped, or the store cannot be read.
    pub async fn wait_for_blob_copies(
        &self,
        peer: Option<NodeId>,
        limit: Duration,
    ) -> Result<UncopiedBlobs, NodeError> {
        let stored = self.blob_store().map_or_default(|it| it.kept());
        if stored.is_empty() {
            return Ok(UncopiedBlobs::default());
        }
        let referenced = self.snapshot().await?.references().await?.into_keys();
        let mut missing: VecDeque<Hash> = referenced.filter(|it| stored.contains_key(it)).collect();
        let started_at = Instant::now();
        let mut active_at = started_at;
        let mut pause = MIN_PAUSE;
        let mut served = self.served_parts().await?;
        while !missing.is_empty() {
            let batch: Vec<Hash> = missing.drain(..missing.len().min(BATCH)).collect();
            let asked = batch.len();
            let left = self.confirm(batch, peer, pause).await?;
            let served_before = std::mem::replace(&mut served, self.served_parts().await?);
            pause = if left.len() < asked { MIN_PAUSE } else { MAX_PAUSE.min(2 * pause) };
            if left.len() < asked || served != served_before {
                active_at = Instant::now();
            }
            missing.extend(left);
            if active_at.elapsed() >= QUIET || started_at.elapsed() >= limit {
                break;
            }
        }
        let is_late = !missing.is_empty() && active_at.elapsed() < QUIET;
        Ok(UncopiedBlobs { count: missing.len(), is_late })
    }

    /// Asks the peers about `blobs`, and returns those that are still unconfirmed after `pause`.
    async fn confirm(
        &self,
        blobs: Vec<Hash>,
        peer: Option<NodeId>,
        pause: Duration,
    ) -> Result<Vec<Hash>, NodeError> {
        let unconfirmed = |mut blobs: Vec<Hash>| {
            self.handle.query(move |machine: &Machine, _| {
                blobs.retain(|it| !machine.content().has_copy(it, peer));
                blobs
            })
        };
        let blobs = unconfirmed(blobs).await?;
        if blobs.is_empty() {
            return Ok(blobs);
        }
        for content in &blobs {
            self.handle.command(Command::Content(Confirm(*content))).await?;
        }
        sleep(pause).await;
        Ok(unconfirmed(blobs).await?)
    }

    async fn served_parts(&self) -> Result<u64, NodeError> {
        Ok(self.handle.query(|machine: &Machine, _| machine.content().served_parts()).await?)
    }
}

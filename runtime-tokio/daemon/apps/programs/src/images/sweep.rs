//! Gives up the images that no application needs. [`image_retention`] decides which.

use std::time::Duration;

use quorate_core::apps::deploy::image_retention::{self, names_to_remove};
use quorate_core::procedures::Registry;
use quorate_runtime_tokio::node::cluster::ClusterError;
use tokio::time::sleep;
use tracing::{debug, info};

use super::Images;
use super::ledger::Entry;
use crate::backend::images::{self as engine, ImageError};

/// The interval between sweeps.
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval while an image cannot be deleted, as when a container uses it.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(20);

impl Images {
    pub(super) async fn keep_sweeping(&self) {
        let mut pause = INTERVAL;
        loop {
            sleep(pause).await;
            // A node without containers never contacts an engine.
            if self.ledger.is_empty().await {
                continue;
            }
            let swept = self.sweep().await;
            let swept =
                swept.inspect_err(|error| debug!(%error, "cannot tell which images are needed"));
            pause = if swept.unwrap_or(false) { INTERVAL } else { BLOCKED_INTERVAL };
        }
    }

    /// Returns whether every unneeded image was given up.
    async fn sweep(&self) -> Result<bool, ClusterError> {
        let registry = Registry::new(self.node.cluster());
        let heard = registry.heard().await?;
        let Some(needed) = image_retention::needed(&heard) else { return Ok(true) };
        let mut is_complete = true;
        for digest in self.ledger.unneeded(&needed).await.into_keys() {
            let Ok(_lock) = self.locks.get(&digest).try_lock_owned() else { continue };
            // This node's replica may be behind.
            let view = registry.view().await?;
            let Some(needed) = image_retention::needed(&view) else { break };
            let Some(entry) = self.ledger.unneeded(&needed).await.remove(&digest) else { continue };
            match self.give_up(&entry).await {
                Ok(()) => {
                    info!(image = entry.image, "gave up an image that no application needs");
                    self.ledger.remove(&digest).await;
                }
                Err(error) => {
                    debug!(image = entry.image, %error, "cannot delete an image yet");
                    is_complete = false;
                }
            }
        }
        Ok(is_complete)
    }

    async fn give_up(&self, Entry { image, pulled, .. }: &Entry) -> Result<(), ImageError> {
        let Some(found) = self.find(image).await? else { return Ok(()) };
        for name in names_to_remove(image, &found.tags(), &self.own_tag(image), pulled) {
            engine::remove(&name).await?;
        }
        Ok(())
    }
}

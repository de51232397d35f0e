//! Grows the file system when `size` was raised, or the disks have become larger.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::procedures::{Registry, lifecycle};
use quorate_volume::ext4::Superblock;
use quorate_volume_host::helper::{Synced, Task};
use tokio::time::sleep;
use tracing::{debug, info};

use super::{OpenVolume, Result, helper};

/// Interval at which a mounted file system is compared with its disks.
const INTERVAL: Duration = Duration::from_millis(500);

impl OpenVolume {
    /// Grows the file system in `image`, which is not mounted, if that is due.
    pub(super) async fn grow_if_due(
        &self,
        image: &Path,
        superblock: Option<Superblock>,
        definition: &Definition,
    ) -> Result<()> {
        let space = self.space.borrow().0;
        let limit = self.limit(Some(definition));
        let growth =
            superblock.and_then(|it| space.growth(it.bytes, definition.volume_bytes(), limit));
        let Some(bytes) = growth else { return Ok(()) };
        info!(app = %self.spec.app, bytes, "growing the volumes' file system");
        helper::run(&self.node_context.binary, &Task::Grow(image.to_owned(), bytes)).await
    }

    /// Restarts the program once its file system of `bytes` is nearly full, and can grow.
    pub(super) async fn restart_when_outgrown(&self, bytes: u64, definition: &Definition) {
        let app = &self.spec.app;
        loop {
            sleep(INTERVAL).await;
            let Some(usage) = self.mounts.latest.borrow().as_ref().map(Synced::usage) else {
                continue;
            };
            let space = self.space.borrow().0;
            if !space.needs_restart(
                bytes,
                usage,
                definition.volume_bytes(),
                self.limit(Some(definition)),
            ) {
                continue;
            }

            let registry = Registry::new(self.node_context.node.cluster());
            match lifecycle::restart_if_running::<_, Infallible>(&registry, app).await {
                Ok(()) => {
                    return info!(%app, "restarting the program, so that its volumes can grow");
                }
                Err(error) => debug!(%app, ?error, "cannot restart the program yet"),
            }
        }
    }
}

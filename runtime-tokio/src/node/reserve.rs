//! Keeps a running node's [reserve](crate::disk::reserve) stocked, and has the node refuse new data while its
//! disk is full.

use std::io;
use std::path::Path;
use std::time::Duration;

use quorate_node::reserve::Level;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::Node;
use crate::disk::reserve::{Reserve, USED};
use crate::task;

/// Interval at which the disk is measured. A write that uses the reserve has it measured at once.
const INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// Stocks the reserve in the data directory `data`, and goes on with that until the result is dropped.
    pub async fn keep_reserve(&self, data: &Path) -> Option<AbortOnDropHandle<()>> {
        // Simulated nodes share one real disk.
        if cfg!(madsim) {
            return None;
        }

        let (node, reserve, began) = (self.clone(), Reserve::in_directory(data), Instant::now());
        let swept = reserve.clone();
        spawn_blocking(move || swept.sweep()).await.ok()?;
        node.restock(&reserve, Duration::ZERO).await;

        Some(AbortOnDropHandle::new(task::spawn(async move {
            loop {
                let _ = timeout(INTERVAL, USED.notified()).await;
                node.restock(&reserve, began.elapsed()).await;
            }
        })))
    }

    /// Fails while this node [keeps a reserve](Self::keep_reserve) and its disk is full. Call it before a
    /// client's request that adds data.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::DiskFull`](super::NodeError::DiskFull).
    pub fn check_disk_space(&self) -> Result<(), super::NodeError> {
        self.about.capacity.check_disk()
    }

    async fn restock(&self, reserve: &Reserve, uptime: Duration) {
        let reserve = reserve.clone();
        // Other checks report a disk that cannot be measured.
        let Ok(Ok(level)) = spawn_blocking(move || refill(&reserve, uptime)).await else { return };

        let reserve_bytes = level.held.total_bytes();
        let was_full = self.check_disk_space().is_err();
        self.about.capacity.set_disk_full(level.refuses_data().then_some(reserve_bytes));
        match (was_full, level.refuses_data()) {
            (false, true) => {
                warn!(reserve_bytes, "the disk is full: refusing new data, and using the reserve");
            }
            (true, false) => info!("the disk has space again"),
            _ => {}
        }
    }
}

fn refill(reserve: &Reserve, uptime: Duration) -> io::Result<Level> {
    let level = reserve.level()?;
    let missing = level.files_to_add(uptime.as_millis() as u64);
    // Another process may have been faster, and the next round tries again.
    if let Err(error) = reserve.fill(missing) {
        debug!(%error, "cannot stock the reserve");
    }
    if missing.total_bytes() == 0 { Ok(level) } else { reserve.level() }
}

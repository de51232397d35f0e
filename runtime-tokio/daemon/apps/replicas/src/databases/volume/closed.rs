//! Has the history of a closed replica give way: that of a stopped application, or of a replica that
//! cannot be opened on a full disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_platform::fs;
use quorate_runtime_tokio::disk::promised;
use quorate_runtime_tokio::host::wall;
use quorate_volume::Store;
use quorate_volume_host::{Failure, Files};
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::ledger::{Entry, Ledger, Record, volume_folders};
use super::{Result, blocking, failed};

/// Interval at which the volumes are listed, and a disk without an open one is measured.
const INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which the accounts' decisions are followed while there are volumes.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

impl Ledger {
    /// Follows the accounts' decisions for the closed replicas below `apps`, for ever.
    pub(in crate::databases) async fn attend_to_closed(self, apps: PathBuf) {
        let mut disks: BTreeMap<u64, Entry> = BTreeMap::new();
        loop {
            let (ledger, folder) = (self.clone(), apps.clone());
            let found = blocking(move || {
                let entries = volume_folders(&folder)?.filter_map(|it| ledger.entry(&it).ok());
                Ok(entries.map(|it| (it.device, it)).collect())
            });
            let earlier = std::mem::replace(&mut disks, found.await.unwrap_or_default());
            let emptied = earlier.into_keys().filter(|device| !disks.contains_key(device));
            emptied.for_each(|device| promised::set(device, 0));

            let listed_at = Instant::now();
            while listed_at.elapsed() < INTERVAL {
                for disk in disks.values() {
                    if let Err(error) = relieve(disk, &apps).await {
                        debug!(%error, "cannot shorten the history of closed volumes");
                    }
                }
                sleep(if disks.is_empty() { INTERVAL } else { FOLLOW_INTERVAL }).await;
            }
        }
    }
}

impl Entry {
    /// Shortens the history of this closed replica if its disk needs that. The caller has its lock.
    pub(super) async fn shorten_closed(&self, apps: &Path) -> Result<()> {
        self.refresh(apps, FOLLOW_INTERVAL).await?;
        let Some(budget) = self.closed_budgets().remove(&self.folder) else { return Ok(()) };

        let folder = self.folder.clone();
        blocking(move || shorten(&folder, budget)).await
    }
}

/// Shortens the histories of the closed replicas that are on the same disk as `entry`.
async fn relieve(entry: &Entry, apps: &Path) -> Result<()> {
    let is_pressed = !entry.closed_budgets().is_empty();
    entry.refresh(apps, if is_pressed { Duration::ZERO } else { INTERVAL }).await?;

    for (folder, budget) in entry.closed_budgets() {
        let work = move || {
            let lock = fs::open(&folder).map_err(failed("open", &folder))?;
            // A replica that is being opened gives way by itself.
            if lock.try_lock().is_ok() { shorten(&folder, budget) } else { Ok(()) }
        };
        blocking(work).await?;
    }
    Ok(())
}

fn shorten(folder: &Path, budget: u64) -> Result<()> {
    let shortened = Files::open(folder).and_then(|mut it| Store::shorten_closed(&mut it, budget));
    if !shortened.map_err(Failure::from)? {
        return Ok(());
    }

    info!(replica = %folder.display(), "shortened the history of closed volumes for space");
    Record { cut_ms: Some(wall().0), ..Record::read(folder) }.write(folder)
}

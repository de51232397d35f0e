//! Measures the disks that have volumes, for their [accounts](quorate_volume::account).

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use quorate_core::apps::definition::volumes::IMAGE;
use quorate_platform::fs;
use quorate_runtime_tokio::disk::promised;
use quorate_runtime_tokio::disk::reserve::Reserve;
use quorate_volume::account::{Account, Decision, Holding, Reading};
use quorate_volume::promise::Terms;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Result, blocking, failed, lock};
use crate::databases::mark;

/// The file with a [`Record`], in the replica's directory.
const RECORD: &str = "space";

/// What a replica remembers about space while it is closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// See [`Decision::to_record`].
    pub(super) allocated: u64,
    /// When its history was last shortened for space, in milliseconds since the Unix epoch.
    pub(super) cut_ms: Option<u64>,
}

impl Record {
    /// A record that cannot be read is replaced when the volumes are next mounted.
    pub(super) fn read(folder: &Path) -> Record {
        mark::read_json(folder, RECORD).ok().flatten().unwrap_or_default()
    }

    /// Overwrites the file in place, which needs no free space.
    pub(super) fn write(&self, folder: &Path) -> Result<()> {
        mark::overwrite_json(folder, RECORD, self).map_err(failed("write to", folder))
    }
}

/// The accounts of a node's disks, by device number. There is one for each disk that has had a volume.
#[derive(Clone, Debug, Default)]
pub struct Ledger(Arc<Mutex<BTreeMap<u64, Arc<Disk>>>>);

#[derive(Debug, Default)]
struct Disk {
    account: Mutex<Account<PathBuf>>,
    /// When the last reading began. It is locked during one, so that they reach the account in order.
    read_at: tokio::sync::Mutex<Option<Instant>>,
}

/// A replica's place in the account of its disk.
#[derive(Debug)]
pub(super) struct Entry {
    disk: Arc<Disk>,
    pub(super) device: u64,
    pub(super) folder: PathBuf,
}

impl Ledger {
    /// Returns the place of the replica in `folder`.
    pub(super) fn entry(&self, folder: &Path) -> Result<Entry> {
        let device = fs::metadata(folder).map_err(failed("examine", folder))?.dev();
        let disk = Arc::clone(lock(&self.0).entry(device).or_default());
        Ok(Entry { disk, device, folder: folder.to_owned() })
    }
}

impl Entry {
    pub(super) fn open(&self) {
        lock(&self.disk.account).on_opened(self.folder.clone());
    }

    pub(super) fn close(&self) {
        lock(&self.disk.account).on_closed(&self.folder);
    }

    pub(super) fn on_terms(&self, terms: &Terms) {
        lock(&self.disk.account).on_terms(&self.folder, terms);
    }

    pub(super) fn decision(&self) -> Decision {
        lock(&self.disk.account).decision(&self.folder)
    }

    /// Returns the budgets of the closed replicas on its disk whose history must give way.
    pub(super) fn closed_budgets(&self) -> BTreeMap<PathBuf, u64> {
        lock(&self.disk.account).closed_budgets().clone()
    }

    /// Measures the disk, unless that was done within `max_age`. `apps` has the applications' directories.
    pub(super) async fn refresh(&self, apps: &Path, max_age: Duration) -> Result<()> {
        let mut read_at = self.disk.read_at.lock().await;
        if read_at.is_some_and(|at| at.elapsed() < max_age) {
            return Ok(());
        }

        let began = Instant::now();
        let (apps, folder, device) = (apps.to_owned(), self.folder.clone(), self.device);
        let reading = blocking(move || read(&apps, &folder, device)).await?;
        let mut account = lock(&self.disk.account);
        account.on_reading(&reading);
        promised::set(device, account.unwritten_bytes());
        *read_at = Some(began);
        Ok(())
    }
}

/// Returns the directory that each application below `apps` would have for a replica of its volumes.
pub(super) fn volume_folders(apps: &Path) -> Result<impl Iterator<Item = PathBuf>> {
    let apps = fs::read_dir(apps).map_err(failed("list", apps))?;
    Ok(apps.flatten().map(|app| app.path().join("database").join(IMAGE)))
}

/// Returns the size and the free space of the disk of `folder`, in bytes.
#[allow(clippy::useless_conversion, reason = "the integer types differ between platforms")]
fn measure(folder: &Path) -> Result<(u64, u64)> {
    let disk =
        statvfs(folder).map_err(|error| failed("measure the disk of", folder)(error.into()))?;
    let bytes = |blocks| u64::from(blocks) * u64::from(disk.fragment_size());
    Ok((bytes(disk.blocks()), bytes(disk.blocks_available())))
}

/// Measures the disk with the number `device`, which has the folder `inside`.
fn read(apps: &Path, inside: &Path, device: u64) -> Result<Reading<PathBuf>> {
    let (total, free_before) = measure(inside)?;
    let reserve = apps.parent().map(Reserve::in_directory).filter(|it| it.is_on(device));
    let reserved = reserve.map_or(0, |it| it.bytes());
    let mut volumes = BTreeMap::new();
    for folder in volume_folders(apps)? {
        if fs::metadata(&folder).is_ok_and(|it| it.dev() == device) {
            volumes.insert(folder.clone(), holding(&folder));
        }
    }

    // A file that grows or goes meanwhile must not count both as held and as free.
    let free = free_before.min(measure(inside)?.1);
    Ok(Reading { total, free, reserved, volumes })
}

/// A file that cannot be examined counts as lost space, like a seed.
fn holding(folder: &Path) -> Holding {
    let mut holding = Holding { recorded: Record::read(folder).allocated, ..Holding::default() };
    for file in fs::read_dir(folder).into_iter().flatten().flatten() {
        let Ok(found) = file.metadata() else { continue };
        match &*file.file_name().to_string_lossy() {
            "image" => holding.image = found.blocks() * 512,
            "log-0" | "log-1" | "checksums" | "index" => holding.logs += found.blocks() * 512,
            // The store compares its budget with their lengths.
            name if name.starts_with("undo-") => holding.history += found.len(),
            _ => {}
        }
    }
    holding
}

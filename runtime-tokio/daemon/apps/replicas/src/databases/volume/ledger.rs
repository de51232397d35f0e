//! Measures the disks that have volumes, for their [accounts](quorate_volume::account).

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::apps::definition::volumes::IMAGE;
use quorate_platform::fs;
use quorate_volume::account::{Account, Decision, Holding, Reading};
use quorate_volume::promise::Terms;
use quorate_volume_host::{Failure, Files};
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

    pub(super) fn write(&self, folder: &Path) -> Result<()> {
        mark::write_json(folder, RECORD, self).map_err(failed("write to", folder))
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
    device: u64,
    folder: PathBuf,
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

    /// Measures the disk, unless that was done within `max_age`. `apps` has the applications' directories.
    pub(super) async fn refresh(
        &self,
        apps: &Path,
        files: &Files,
        max_age: Duration,
    ) -> Result<()> {
        let mut read_at = self.disk.read_at.lock().await;
        if read_at.is_some_and(|at| at.elapsed() < max_age) {
            return Ok(());
        }

        let began = Instant::now();
        let (apps, files, device) = (apps.to_owned(), files.clone(), self.device);
        let reading = blocking(move || read(&apps, &files, device)).await?;
        lock(&self.disk.account).on_reading(&reading);
        *read_at = Some(began);
        Ok(())
    }
}

fn read(apps: &Path, files: &Files, device: u64) -> Result<Reading<PathBuf>> {
    let before = files.space().map_err(Failure::from)?;
    let mut volumes = BTreeMap::new();
    for app in fs::read_dir(apps).map_err(failed("list", apps))?.flatten() {
        let folder = app.path().join("database").join(IMAGE);
        if fs::metadata(&folder).is_ok_and(|it| it.dev() == device) {
            volumes.insert(folder.clone(), holding(&folder));
        }
    }

    // A file that grows or goes meanwhile must not count both as held and as free.
    let free = before.free.min(files.space().map_err(Failure::from)?.free);
    Ok(Reading { total: before.total, free, volumes })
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

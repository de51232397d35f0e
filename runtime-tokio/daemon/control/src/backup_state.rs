//! A running node's backup state. Results are persisted in `backup.json`, so that a restart neither
//! repeats a scheduled backup nor loses a failure.

mod temporary_files;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_backup::{Location, Passphrase, Retention};
use quorate_runtime_tokio::net::streams::Streams;
use serde::Serialize;
use tracing::warn;

use temporary_files::HeldFiles;
pub use temporary_files::{Held, TEMPORARY};

use super::protocol::backup::{BackupStatusDoc, LastBackupDoc};

const FILE: &str = "backup.json";

/// The schedule and destination of a node's automatic backups.
#[derive(Clone, Debug)]
pub struct Schedule {
    pub location: Location,
    pub every: Duration,
    pub retention: Retention,
    pub passphrase: Option<Passphrase>,
}

/// A node's backup state. Clones share it.
#[derive(Clone, Debug)]
pub struct Backups(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    file: PathBuf,
    schedule: Option<Schedule>,
    streams: Streams,
    status: Mutex<BackupStatusDoc>,
    /// Locked for the duration of a restore or a scheduled backup.
    busy: tokio::sync::Mutex<()>,
    held: HeldFiles,
}

impl Backups {
    /// Loads the backup state from the data directory `data`, and removes temporary files left by a
    /// crash.
    pub fn open(data: &Path, schedule: Option<Schedule>, streams: Streams) -> Backups {
        for entry in data.read_dir().into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(TEMPORARY) {
                let path = entry.path();
                let _ = std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path));
            }
        }
        let file = data.join(FILE);
        let saved = std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let saved: BackupStatusDoc = saved.unwrap_or_default();
        let location = schedule.as_ref().map(|schedule| schedule.location.to_string());
        let every_ms = schedule.as_ref().map(|schedule| schedule.every.as_millis() as u64);
        let status = match saved.location == location {
            true => BackupStatusDoc { every_ms, failures: 0, ..saved },
            false => BackupStatusDoc { location, every_ms, last: saved.last, ..Default::default() },
        };
        let encrypted = schedule.as_ref().is_some_and(|schedule| schedule.passphrase.is_some());
        let status = BackupStatusDoc { encrypted, ..status };
        let (status, busy) = (Mutex::new(status), tokio::sync::Mutex::new(()));
        Backups(Arc::new(Shared {
            file,
            schedule,
            streams,
            status,
            busy,
            held: HeldFiles::default(),
        }))
    }

    pub fn status(&self) -> BackupStatusDoc {
        self.0.status.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut BackupStatusDoc)) {
        let mut status = self.0.status.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut status);
        if let Err(error) = write_json(&self.0.file, &*status) {
            warn!(%error, "cannot save the backup status");
        }
    }

    pub(super) fn schedule(&self) -> Option<&Schedule> {
        self.0.schedule.as_ref()
    }

    pub(super) fn streams(&self) -> &Streams {
        &self.0.streams
    }

    pub(crate) fn held(&self) -> &HeldFiles {
        &self.0.held
    }

    pub(super) fn busy(&self) -> &tokio::sync::Mutex<()> {
        &self.0.busy
    }
}

/// Tells the operator of the node in `data` which backup to restore.
pub(super) fn restore_advice(data: &Path) -> String {
    let saved = std::fs::read(data.join(FILE)).ok();
    let saved = saved.and_then(|json| serde_json::from_slice::<BackupStatusDoc>(&json).ok());
    match saved.and_then(|status| status.last) {
        Some(LastBackupDoc { id, location, created_ms, .. }) => format!(
            "restore the backup of {} with `quorate backup restore {location} --id {id}`",
            super::date::utc(created_ms)
        ),
        None => "restore the latest backup with `quorate backup restore LOCATION`; this node has \
                 not taken one"
            .to_owned(),
    }
}

/// Replaces a small file atomically and durably.
pub(super) fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    let mut file = tempfile::Builder::new().prefix(TEMPORARY).tempfile_in(directory)?;
    file.write_all(&serde_json::to_vec(value)?)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    std::fs::File::open(directory)?.sync_all()
}

//! Opens and verifies a replica's log before it is replayed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;

use quorate_core::replication::Record;
use quorate_core::replication::local::LogCondition;
use quorate_platform::fs;
use quorate_runtime_tokio::disk::storage::{FILE_NAME, Storage, StorageError};
use quorate_runtime_tokio::net::frame::decode;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::damage::is_damage;
use super::errors::Result;

/// Interval between attempts to open a log that is locked.
const LOCK_POLL: Duration = Duration::from_millis(200);

const MISSING: &str = "it is missing or empty";

/// Opens a replica's log, once its previous host has stopped.
pub(super) async fn open_log<T: Send + 'static>(
    folder: &Path,
    open: fn(&Path) -> Result<T, StorageError>,
) -> Result<T> {
    loop {
        let folder = folder.to_owned();
        // A disk that hangs must not block the runtime's threads.
        match spawn_blocking(move || open(&folder)).await {
            Ok(Err(StorageError::Locked { .. })) => sleep(LOCK_POLL).await,
            opened => return Ok(opened??),
        }
    }
}

/// Reads the whole log in `folder`, and returns its condition with a description of any damage. The error is
/// a failure that a new log would not cure.
pub(crate) fn examine(folder: &Path) -> Result<(LogCondition, Option<String>), StorageError> {
    // Opening a log would create it.
    if !fs::has_contents(folder.join(FILE_NAME)).map_err(StorageError::Io)? {
        return Ok((LogCondition::Missing, Some(MISSING.to_owned())));
    }

    // redb panics on some kinds of corruption.
    let read = catch_unwind(AssertUnwindSafe(|| promised(folder)));
    let what = match read {
        Ok(Ok(token)) => return Ok((LogCondition::Intact(token), None)),
        Ok(Err(StorageError::Io(error))) => {
            let mut files = fs::read_dir(folder).into_iter().flatten().flatten();
            if !files.any(|file| is_damage(&error, &file.path())) {
                return Err(StorageError::Io(error));
            }
            format!("it cannot be read: {error}")
        }
        Ok(Err(error @ (StorageError::Locked { .. } | StorageError::DiskFull(_)))) => {
            return Err(error);
        }
        Ok(Err(StorageError::Damaged(what))) => what,
        // The other messages advise on a node's own log.
        Ok(Err(_)) => "it is corrupt".to_owned(),
        Err(_) => "its pages are inconsistent".to_owned(),
    };

    Ok((LogCondition::Damaged, Some(what)))
}

/// Returns the highest fencing token in a log.
fn promised(folder: &Path) -> Result<u64, StorageError> {
    let mut promised = 0;
    let storage = Storage::open(folder)?;
    for record in storage.records()? {
        let (position, bytes) = record?;
        let record: Option<Record> = bytes.ok().and_then(|bytes| decode(&bytes).ok());
        let corrupt = || StorageError::Damaged(format!("record {position} is corrupt"));
        promised = promised.max(record.ok_or_else(corrupt)?.promise());
    }
    Ok(promised)
}

//! Opens and verifies a replica's log before it is replayed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use quorate_core::machine::Machine;
use quorate_core::replication::local::{Disk, Probe, StateFile};
use quorate_core::replication::{Config, Record, Replication};
use quorate_platform::fs;
use quorate_runtime_tokio::disk::storage::{Storage, StorageError};
use quorate_runtime_tokio::net::frame::decode;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::damage::is_damage;
use super::error_text;
use crate::RETRY;

pub(super) const MISSING: &str = "it is missing or empty";

/// Returns whether a replica that was in use has no log, and has not discarded it itself.
pub(super) fn is_missing(disk: &impl Disk) -> Result<bool, String> {
    let was_used = disk.probe(StateFile::Applied.into())? || disk.probe(StateFile::Lent.into())?;
    Ok(was_used && is_absent(disk)?)
}

/// Returns whether a replica has no log, and is not about to discard it.
pub(super) fn is_absent(disk: &impl Disk) -> Result<bool, String> {
    Ok(!disk.probe(Probe::Log)? && !disk.probe(StateFile::Reset.into())?)
}

/// Opens a replica's log, once its previous host has stopped.
pub(super) async fn open_log<T: Send + 'static>(
    folder: &Path,
    open: fn(&Path) -> Result<T, StorageError>,
) -> Result<T, String> {
    loop {
        let folder = folder.to_owned();
        // A disk that hangs must not block the runtime's threads.
        match spawn_blocking(move || open(&folder)).await {
            Ok(Err(StorageError::Locked { .. })) => sleep(RETRY).await,
            opened => return opened.map_err(error_text)?.map_err(error_text),
        }
    }
}

/// Returns the highest fencing token in the intact log in `folder`.
pub(super) fn promised(folder: &Path) -> Result<u64, StorageError> {
    let mut replica = Replication::new(Config::default());
    let storage = Storage::open(folder)?;
    for record in storage.records()? {
        let (position, bytes) = record?;
        let record = bytes.ok().and_then(|bytes| decode(&bytes).ok());
        let corrupt = || StorageError::Damaged(format!("record {position} is corrupt"));
        replica.restore(record.ok_or_else(corrupt)?);
    }
    Ok(replica.promised())
}

/// Reads the whole log in `folder`, and describes its damage, if it has any. The error is a failure
/// that a new log would not cure.
pub(crate) fn find_damage(folder: &Path) -> Result<Option<String>, StorageError> {
    let read = || -> Result<Option<String>, StorageError> {
        let storage = Storage::open(folder)?;
        for record in storage.records()? {
            let (position, bytes) = record?;
            if !bytes.is_ok_and(|bytes| decode::<Record>(&bytes).is_ok()) {
                return Ok(Some(format!("record {position} is corrupt")));
            }
        }
        Ok(None)
    };
    // redb panics on some kinds of corruption.
    let Ok(read) = catch_unwind(AssertUnwindSafe(read)) else {
        return Ok(Some("its pages are inconsistent".to_owned()));
    };
    match read {
        Err(StorageError::Io(error)) => {
            let mut files = fs::read_dir(folder).into_iter().flatten().flatten();
            match files.any(|file| is_damage(&error, &file.path())) {
                true => Ok(Some(format!("it cannot be read: {error}"))),
                false => Err(StorageError::Io(error)),
            }
        }
        Err(error @ (StorageError::Locked { .. } | StorageError::DiskFull(_))) => Err(error),
        Err(StorageError::Damaged(what)) => Ok(Some(what)),
        // The other messages advise on a node's own log.
        Err(_) => Ok(Some("it is corrupt".to_owned())),
        Ok(found) => Ok(found),
    }
}

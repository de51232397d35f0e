//! Marks the database replicas of a directory that may be an old copy.
//!
//! The registry may list such a replica as in sync although acknowledged commits are missing. The
//! application host checks a marked replica when it next opens it, and removes the marker.

use std::fs;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::{Path, PathBuf};

use super::{DataDirError, OLD_JOURNAL_FILE, exists, io_at, remove_durably, replace};

/// Name of the marker file in a replica's directory, `apps/NAME/database/DB`.
pub const OLD_REPLICA_FILE: &str = "old-copy";
const NOTE: &[u8] = b"this replica may be an old copy; see quorate doctor\n";

/// Marks every replica in the data directory at `path`.
pub(super) fn mark(path: &Path) -> Result<(), DataDirError> {
    markers(path)?.iter().try_for_each(|marker| replace(marker, NOTE))
}

/// Trusts the database replicas in the directory at `path` together with its journal. Does nothing
/// once the node takes part in its cluster again, so call it before [`trust_journal`](super::trust_journal).
///
/// # Errors
///
/// Fails on a file system error.
pub fn trust_replicas(path: &Path) -> Result<(), DataDirError> {
    if !exists(&path.join(OLD_JOURNAL_FILE))? {
        return Ok(());
    }
    for marker in markers(path)? {
        if exists(&marker)? {
            remove_durably(&marker)?;
        }
    }
    Ok(())
}

/// Returns the path of each replica's marker.
fn markers(path: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let mut markers = Vec::new();
    for app in subdirectories(&path.join("apps"))? {
        let replicas = subdirectories(&app.join("database"))?;
        markers.extend(replicas.iter().map(|replica| replica.join(OLD_REPLICA_FILE)));
    }
    Ok(markers)
}

fn subdirectories(dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(Vec::new()),
        entries => entries.map_err(|error| io_at(dir, error))?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.map_err(|error| io_at(dir, error))?.path();
        // A volume of its own has this directory, which only root can read.
        if path.is_dir() && !path.ends_with("lost+found") {
            found.push(path);
        }
    }
    Ok(found)
}

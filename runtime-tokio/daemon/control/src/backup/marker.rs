//! The marker file that exists while a whole-node restore is unfinished. The marker allows the same
//! backup to be restored again after an interruption, and prevents a half-restored node from
//! appearing healthy.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use quorate_backup::Origin;
use serde::{Deserialize, Serialize};

use super::support::at;
use crate::backup_state::write_json;
use crate::protocol::Failure;

const FILE: &str = "restoring.json";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Marker {
    /// Identifies the backup.
    pub(super) origin: Origin,
    /// The stores that have been fully restored.
    pub(super) stores: BTreeSet<String>,
    /// The database files that did not exist before the restore. Earlier versions did not list them.
    #[serde(default)]
    pub(super) files: Option<BTreeSet<String>>,
}

impl Marker {
    pub(super) fn has_claimed(&self, file: &Path) -> bool {
        self.files.as_ref().is_none_or(|files| files.contains(&file.display().to_string()))
    }

    pub(super) fn read(data: &Path) -> Result<Option<Marker>, Failure> {
        let path = data.join(FILE);
        match std::fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json).map_err(|error| at(&path)(error.into())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(at(&path)(error)),
        }
    }

    pub(super) fn write(&self, data: &Path) -> Result<(), Failure> {
        write_json(&data.join(FILE), self).map_err(at(data))
    }

    pub(super) fn remove(data: &Path) -> Result<(), Failure> {
        let removed = std::fs::remove_file(data.join(FILE));
        removed.and_then(|()| std::fs::File::open(data)?.sync_all()).map_err(at(data))
    }
}

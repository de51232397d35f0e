//! Protects a database that was restored while its application was stopped. Until its replica opens, no
//! log has its checksum, so damage would pass for restored contents and reach every replica.

use std::path::Path;

use quorate_core::replication::local::{Disk, Fingerprint};
use quorate_database::PartialChecksum;
use serde::{Deserialize, Serialize};

use super::damage::Damage;
use super::{DatabaseSpec, error_text, mark};

const FILE: &str = "restored";
pub(super) const DAMAGED: &str = "it was damaged after it had been restored";

#[derive(Serialize, Deserialize)]
struct Restored {
    file: Fingerprint,
    checksum: u64,
}

impl Damage {
    /// Returns whether the file was the only copy of a restored database.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_restore(&self) -> bool {
        self.what == DAMAGED
    }
}

/// Records the checksum of the file that has just been installed.
pub(super) fn record(spec: &DatabaseSpec) -> Result<(), String> {
    let file = spec.disk().fingerprint()?;
    // An empty database has no pages.
    if file.version.0 == 0 {
        return Ok(());
    }
    let restored = Restored { file, checksum: checksum(&spec.path)? };
    mark::write_json(&spec.folder, FILE, &restored).map_err(error_text)
}

/// Returns whether the replica has not been opened since a restore.
pub(super) fn is_pending(spec: &DatabaseSpec) -> bool {
    spec.folder.join(FILE).exists()
}

/// Returns the checksum that the file must have, unless it has been written to, as by a migration.
pub(super) fn expected_checksum(spec: &DatabaseSpec) -> Result<Option<u64>, String> {
    let restored: Option<Restored> = mark::read_json(&spec.folder, FILE).map_err(error_text)?;
    let now = spec.disk().fingerprint().ok();
    Ok(restored.filter(|it| now.as_ref() == Some(&it.file)).map(|it| it.checksum))
}

/// Fails if a restored file is damaged. Must be called before the replica is opened.
pub(super) fn verify(spec: &DatabaseSpec) -> Result<(), String> {
    if !is_pending(spec) {
        return Ok(());
    }
    if let Some(expected) = expected_checksum(spec)?
        && checksum(&spec.path)? != expected
    {
        let path = spec.path.display();
        return Err(format!(
            "{path} is not used, because {DAMAGED}: run `quorate app restore` again"
        ));
    }
    mark::remove(&spec.folder.join(FILE)).map_err(error_text)
}

fn checksum(path: &Path) -> Result<u64, String> {
    let mut partial = PartialChecksum::default();
    while partial.advance(path).map_err(error_text)? > 0 {}
    Ok(partial.total())
}

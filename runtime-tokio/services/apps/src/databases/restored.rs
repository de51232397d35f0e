//! Protects a database that was restored or migrated while its application was stopped. Until its replica
//! opens, no log has its checksum, so damage would pass for new contents and reach every replica.

use std::path::Path;

use quorate_core::apps::words::Name;
use quorate_core::replication::local::{Disk, Fingerprint, Probe, StateFile};
use quorate_database::PartialChecksum;
use quorate_platform::fs;
use serde::{Deserialize, Serialize};

use super::damage::Damage;
use super::{DatabaseSpec, error_text, mark};

const FILE: &str = "restored";
const AFTER_RESTORE: &str = "it was damaged after it had been restored";
const AFTER_MIGRATION: &str = "it was damaged after it had been migrated";

#[derive(Serialize, Deserialize)]
struct Restored {
    file: Fingerprint,
    checksum: u64,
    /// Whether the other replicas have the database as it was before.
    #[serde(default)]
    is_migration: bool,
}

impl Damage {
    /// Returns what the operator must do, if no other replica has the file's contents yet.
    #[doc(hidden)]
    #[must_use]
    pub fn manual_remedy(&self) -> Option<String> {
        remedy(&self.what, &self.app)
    }
}

fn remedy(what: &str, app: &Name) -> Option<String> {
    match what {
        AFTER_RESTORE => Some(format!("run `quorate app restore {app}` again")),
        AFTER_MIGRATION => Some(format!(
            "move it away, start `{app}` from another replica or a backup, and migrate it again"
        )),
        _ => None,
    }
}

/// Records the checksum of the file that has just been installed.
pub(super) fn record(spec: &DatabaseSpec) -> Result<(), String> {
    let file = spec.disk().fingerprint()?;
    // An empty database has no pages.
    if file.version.0 == 0 {
        return Ok(());
    }
    let restored = Restored { file, checksum: checksum(&spec.path)?, is_migration: false };
    mark::write_json(&spec.folder, FILE, &restored).map_err(error_text)
}

/// Identifies the file if it has pages, and both its replica and SQLite have closed it.
pub(super) fn at_rest(spec: &DatabaseSpec) -> Option<Fingerprint> {
    let disk = spec.disk();
    let is_closed = disk.has(StateFile::Closed) || is_pending(spec);
    let has_no_wal = disk.probe(Probe::Wal) == Ok(false);
    disk.fingerprint().ok().filter(|it| is_closed && it.version.0 > 0 && has_no_wal)
}

/// Records the checksum that a scrub has computed for `file`, unless that has changed meanwhile.
pub(super) fn record_migration(
    spec: &DatabaseSpec,
    file: Fingerprint,
    checksum: u64,
) -> Result<(), String> {
    let lock = fs::open(&spec.folder).map_err(error_text)?;
    if lock.try_lock().is_err() || at_rest(spec) != Some(file) {
        return Ok(());
    }
    let is_migration = read(spec)?.is_none_or(|earlier| earlier.is_migration);
    let restored = Restored { file, checksum, is_migration };
    mark::write_json(&spec.folder, FILE, &restored).map_err(error_text)
}

fn read(spec: &DatabaseSpec) -> Result<Option<Restored>, String> {
    mark::read_json(&spec.folder, FILE).map_err(error_text)
}

/// Returns whether the replica has not been opened since its checksum was recorded.
pub(super) fn is_pending(spec: &DatabaseSpec) -> bool {
    spec.folder.join(FILE).exists()
}

/// Returns the checksum that the file must have unless it has been written to, and what a difference
/// would mean.
pub(super) fn expected_checksum(
    spec: &DatabaseSpec,
) -> Result<Option<(u64, &'static str)>, String> {
    let now = spec.disk().fingerprint().ok();
    let restored = read(spec)?.filter(|it| now == Some(it.file));
    Ok(restored
        .map(|it| (it.checksum, if it.is_migration { AFTER_MIGRATION } else { AFTER_RESTORE })))
}

/// Fails if such a file is damaged. Must be called before the replica is opened.
pub(super) fn verify(spec: &DatabaseSpec) -> Result<(), String> {
    if fs::lookup(spec.folder.join(FILE)).map_err(error_text)?.is_none() {
        return Ok(());
    }
    if let Some((expected, what)) = expected_checksum(spec)?
        && checksum(&spec.path)? != expected
    {
        let path = spec.path.display();
        let remedy = remedy(what, &spec.app).unwrap_or_default();
        return Err(format!("{path} is not used, because {what}: {remedy}"));
    }
    mark::remove(&spec.folder.join(FILE)).map_err(error_text)
}

fn checksum(path: &Path) -> Result<u64, String> {
    let mut partial = PartialChecksum::default();
    while partial.advance(path).map_err(error_text)? > 0 {}
    Ok(partial.total())
}

//! Verifies a replica's database, log and point-in-time history, one bounded part at a time.

use std::sync::{Arc, Mutex, PoisonError};

use quorate_database::{Error, Folder, FolderCheck};
use quorate_runtime_tokio::disk::storage::FILE_NAME;

use super::damage::DamageReporter;
use super::job::Job;
use super::{Database, OpenReplica, blocking, error_text, run_job};

/// Number of bytes of a log that one call verifies.
const LOG_BYTES: u64 = 1 << 20;

/// The pass over a history that is in progress.
pub(super) type HistoryPass = Arc<Mutex<Option<FolderCheck>>>;

/// Files that are verified in sequence.
pub(crate) enum DatabasePart {
    Replica(Database),
    Log(Database),
    History(Database),
}

impl DatabasePart {
    pub(crate) fn damage(&self) -> DamageReporter {
        match self {
            DatabasePart::Replica(it) | DatabasePart::Log(it) => it.spec.damage(&it.node_context),
            DatabasePart::History(it) => it.spec.history_damage(&it.node_context),
        }
    }

    /// Returns the number of bytes read, and the index at which to continue.
    pub(crate) async fn scrub(&self, index: u64) -> Result<(u64, Option<u64>), String> {
        match self {
            DatabasePart::Replica(it) => {
                run_job(&it.now()?.jobs, |reply| Job::Scrub(index, reply)).await
            }
            DatabasePart::Log(it) => {
                let OpenReplica { jobs, log, .. } = it.now()?;
                let log = log.ok_or("the log has no file")?;
                let verified = blocking(move || log.verify(index, LOG_BYTES).map_err(error_text));
                let verified = verified.await?;
                let Some(what) = verified.problem else {
                    return Ok((verified.bytes, verified.next));
                };
                self.damage().found(&it.spec.folder.join(FILE_NAME), &what);
                jobs.send(Job::DiscardLog).map_err(error_text)?;
                Ok((verified.bytes, None))
            }
            DatabasePart::History(it) => {
                let folder = Folder::beside_its_writer(&it.spec.history_dir);
                let (pass, damage) = (Arc::clone(&it.history_pass), self.damage());
                blocking(move || scrub_history(&folder, &pass, index, &damage)).await
            }
        }
    }
}

fn scrub_history(
    folder: &Folder,
    pass: &HistoryPass,
    index: u64,
    damage: &DamageReporter,
) -> Result<(u64, Option<u64>), String> {
    let mut pass = pass.lock().unwrap_or_else(PoisonError::into_inner);
    let check = pass.take().filter(|_| index > 0).map_or_else(|| FolderCheck::new(folder), Ok);
    match check.and_then(|check| pass.insert(check).step()) {
        Ok(Some(bytes)) => Ok((bytes, Some(index + 1))),
        Ok(None) => Ok((0, None)),
        Err(Error::BadChange { path, what }) => {
            damage.found(&path, &what);
            Ok((0, pass.is_some().then_some(index + 1)))
        }
        Err(error) => Err(error.to_string()),
    }
}

impl Database {
    /// Returns the parts to scrub, each with a name that is unique on this node.
    pub(crate) fn parts(&self) -> Vec<(String, DatabasePart)> {
        let name = format!("{}/database/{}", self.spec.app, self.spec.name);
        let mut parts = vec![(format!("{name}/log"), DatabasePart::Log(self.clone()))];
        if !self.spec.retention.is_zero() {
            parts.push((format!("{name}/past"), DatabasePart::History(self.clone())));
        }
        parts.push((name, DatabasePart::Replica(self.clone())));
        parts
    }
}

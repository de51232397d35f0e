//! Verifies the replicas and point-in-time histories on this node, one bounded part at a time.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_database::{Error, Folder, FolderCheck};
use quorate_runtime_tokio::disk::storage::FILE_NAME;
use tokio::time::timeout;
use tracing::debug;

use super::damage::{Damage, DamageReporter};
use super::job::Job;
use super::{Database, OpenReplica, blocking, error_text, run_job};
use crate::Apps;
use crate::zones::StandbyScrubber;

/// A replica that does not answer in this time is skipped.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Number of bytes of a log that one call verifies.
const LOG_BYTES: u64 = 1 << 20;

/// The result of one call to [`Apps::scrub`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scrubbed {
    /// The number of bytes that were verified.
    pub bytes: u64,
    /// The cursor for the next call, or `None` at the end of a pass.
    pub next: Option<(String, u64)>,
    /// The damaged files, each with what is wrong. Their repair has begun.
    pub damaged: Vec<(PathBuf, String)>,
}

/// The pass over a history that is in progress.
pub(super) type HistoryPass = Arc<Mutex<Option<FolderCheck>>>;

/// Files that are verified in sequence.
enum Part {
    Replica(Database),
    Log(Database),
    History(Database),
    Standby(StandbyScrubber),
}

impl Part {
    fn damage(&self) -> DamageReporter {
        match self {
            Part::Replica(it) | Part::Log(it) => it.spec.damage(&it.node_context),
            Part::History(it) => it.spec.history_damage(&it.node_context),
            Part::Standby(it) => it.damage.clone(),
        }
    }

    /// Returns the number of bytes read, and the index at which to continue.
    async fn scrub(&self, index: u64) -> Result<(u64, Option<u64>), String> {
        match self {
            Part::Replica(it) => run_job(&it.now()?.jobs, |reply| Job::Scrub(index, reply)).await,
            Part::Log(it) => {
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
            Part::History(it) => {
                let folder = Folder::beside_its_writer(&it.spec.history_dir);
                let (pass, damage) = (Arc::clone(&it.history_pass), self.damage());
                blocking(move || scrub_history(&folder, &pass, index, &damage)).await
            }
            Part::Standby(it) => it.scrub(index).await,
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

impl Apps {
    /// Verifies about a megabyte of this node's open replicas and their histories, and starts the
    /// repair of what is damaged. A pass starts with the cursor `(String::new(), 0)`.
    pub async fn scrub(&self, (name, index): (String, u64)) -> Scrubbed {
        let mut parts = self.parts().into_iter().skip_while(|(it, _)| *it < name);
        let Some((current, part)) = parts.next() else { return Scrubbed::default() };
        let following = parts.next().map(|(name, _)| (name, 0));
        drop(parts);
        let index = if current == name { index } else { 0 };
        let damage = part.damage();
        let last_id = damage.last_id();
        let is_under_repair = !damage.unrepaired().is_empty();
        let (bytes, next) = if is_under_repair && index == 0 {
            (0, None)
        } else {
            let scrubbed = timeout(TIMEOUT, part.scrub(index)).await;
            let scrubbed = scrubbed.unwrap_or_else(|late| Err(late.to_string()));
            // A replica reports its own failures.
            scrubbed.inspect_err(|why| debug!(current, why, "cannot scrub")).unwrap_or_default()
        };
        Scrubbed {
            bytes,
            next: next.map(|index| (current, index)).or(following),
            damaged: damage.since(last_id).into_iter().map(|it| (it.file, it.what)).collect(),
        }
    }

    /// Returns the latest damage that this node has found in its applications' files, oldest first.
    #[must_use]
    pub fn damage(&self) -> Vec<Damage> {
        self.node_context.damage.all()
    }

    /// Returns the parts, sorted by their names in a cursor.
    fn parts(&self) -> Vec<(String, Part)> {
        let mut parts = Vec::new();
        for database in self.local.databases.borrow().values().flatten() {
            let name = format!("{}/database/{}", database.spec.app, database.spec.name);
            if !database.spec.retention.is_zero() {
                parts.push((format!("{name}/past"), Part::History(database.clone())));
            }
            parts.push((format!("{name}/log"), Part::Log(database.clone())));
            parts.push((name, Part::Replica(database.clone())));
        }
        for (app, standby) in self.local.standbys.borrow().iter() {
            parts.push((format!("{app}/zone"), Part::Standby(standby.clone())));
        }
        parts.sort_by(|(left, _), (right, _)| left.cmp(right));
        parts
    }
}

//! Verifies a replica's database, log and point-in-time history, one bounded part at a time.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_core::apps::record::{App, View};
use quorate_core::apps::values::Id;
use quorate_core::apps::zone::Zone;
use quorate_core::replication::local::{
    AtRest, Disk, Fingerprint, LogCondition, MAX_BLOCKING_VERIFY_BYTES, Phase, Probe, at_rest,
    seal_migration,
};
use quorate_database::{Error, Folder, FolderCheck, PartialChecksum};
use quorate_files::{StandbyCheck, Verified};
use quorate_platform::fs;
use quorate_runtime_tokio::disk::storage::FILE_NAME;
use tokio::sync::{mpsc, oneshot};
use tracing::warn;

use super::all::Context;
use super::damage::{DamageReporter, broken_seal, is_damage};
use super::errors::DatabaseError;
use super::replica::LocalReplica;
pub use super::replica::Progress;
use super::{Database, DatabaseSpec, NodeContext, blocking, history, log_check, record, with_kind};

const DAMAGED_AT_REST: &str = "it was overwritten or damaged while its application was stopped. Do \
    not migrate it: start the application, which repairs it or asks you to decide";

/// The pass over a history that is in progress.
pub(crate) type HistoryPass = Arc<Mutex<Option<FolderCheck>>>;

/// The scrubber's pass over a standby's directories, with the application's own directory.
pub type ExtractedPass = Arc<Mutex<Option<(PathBuf, StandbyCheck)>>>;

/// The pass over a stopped application's database.
#[derive(Debug, Default)]
pub struct ClosedPass {
    /// The sum of the pages so far. Invariant: a pass continues it only at the index `partial.pages`.
    partial: PartialChecksum,
    /// The file when the pass began, if it was migrated and has no seal yet.
    file: Option<Fingerprint>,
    /// For volumes, the restore point and the offset at which their history continues.
    pub(super) history: (u64, u64),
}

/// Files that are verified in sequence.
pub enum DatabasePart {
    Replica(Database),
    Log(Database),
    History(Database),
    /// The file or the image of an application that is stopped.
    Closed(ClosedReplica),
    ClosedLog(ClosedReplica),
    ClosedHistory(ClosedReplica),
    /// The directories whose archive this is.
    Directories(Database),
}

#[derive(Clone)]
pub struct ClosedReplica {
    node_context: NodeContext,
    spec: Arc<DatabaseSpec>,
    /// Whether the registry counts it as in sync, so that it must have a log.
    is_relied_on: bool,
}

/// A request to the watchdog of a running program, to verify its directories from an index on. The
/// reply has the damaged file, if it has met one.
pub(crate) type DirectoryCheck = (u64, oneshot::Sender<Verified>);

impl DatabasePart {
    pub fn damage(&self) -> DamageReporter {
        match self {
            DatabasePart::Replica(it) | DatabasePart::Log(it) => it.spec.damage(&it.node_context),
            DatabasePart::Closed(it) | DatabasePart::ClosedLog(it) => {
                it.spec.damage(&it.node_context)
            }
            DatabasePart::ClosedHistory(it) => it.spec.history_damage(&it.node_context),
            DatabasePart::Directories(it) => it.directory_damage(),
            DatabasePart::History(it) => it.spec.history_damage(&it.node_context),
        }
    }

    pub async fn scrub(&self, index: u64) -> Progress {
        match self {
            DatabasePart::Replica(it) => {
                with_kind!(it.spec, Kind => Kind::scrub_data(it, index).await)
            }
            DatabasePart::Log(it) => with_kind!(it.spec, Kind => Kind::scrub_log(it, index).await),
            DatabasePart::History(it) => {
                let folder = Folder::beside_its_writer(&it.spec.history_dir);
                let pass = Arc::clone(&it.history_pass);
                let damage = self.damage();
                blocking(move || scrub_history(&folder, &pass, index, &damage)).await
            }
            DatabasePart::Closed(it) => with_kind!(it.spec, Kind => {
                Kind::scrub_closed_data(&it.handle(), index, it.is_relied_on).await
            }),
            DatabasePart::ClosedLog(it) => with_kind!(it.spec, Kind => {
                Kind::scrub_closed_log(&it.handle(), index, it.is_relied_on).await
            }),
            DatabasePart::ClosedHistory(it) => {
                let folder = Folder::beside_its_writer(&it.spec.history_dir);
                let pass = Arc::clone(&it.node_context.closed_history_pass);
                let damage = self.damage();
                blocking(move || scrub_history(&folder, &pass, index, &damage)).await
            }
            DatabasePart::Directories(it) => {
                let Some(watchdog) = it.watchdog.borrow().clone() else { return Ok((0, None)) };
                let (reply, verified) = oneshot::channel();
                watchdog
                    .try_send((index, reply))
                    .map_err(|error| io::Error::other(error.to_string()))?;
                let verified = verified.await?;

                for file in verified.damaged.iter().chain(&verified.also_damaged) {
                    self.damage().found(file, "its contents differ from the archive's");
                }
                if let Some(file) = &verified.unreadable {
                    return Err(DatabaseError::Unreadable(file.clone()));
                }
                Ok((verified.bytes, verified.next))
            }
        }
    }
}

/// Verifies a file whose check at the program's exit was deferred, and has ended with its replica. An
/// offline migration would make its damage part of every replica.
pub(super) async fn verify_stopped(node_context: NodeContext, spec: Arc<DatabaseSpec>) {
    let pass = Arc::new(Mutex::default());
    let damage = spec.damage(&node_context);
    drop(node_context);

    let mut next = Some(0);
    while let Some(index) = next {
        let spec = Arc::clone(&spec);
        let pass = Arc::clone(&pass);
        let damage = damage.clone();
        let step = blocking(move || {
            match fs::metadata(&spec.path).is_ok_and(|it| it.len() > MAX_BLOCKING_VERIFY_BYTES) {
                true => scrub_closed(&spec, &pass, index, &damage),
                false => Ok((0, None)),
            }
        });
        let step = step
            .await
            .inspect_err(|why| warn!(why = why.to_string(), "cannot verify a stopped database"));
        next = step.unwrap_or_default().1;
    }
}

/// Verifies some pages of a stopped application's SQLite file.
pub(super) fn scrub_closed(
    spec: &DatabaseSpec,
    pass: &Mutex<ClosedPass>,
    index: u64,
    damage: &DamageReporter,
) -> Progress {
    let ClosedPass { partial, file, .. } =
        &mut *pass.lock().unwrap_or_else(PoisonError::into_inner);

    // After a restart, the sum of the earlier pages is lost.
    if u64::from(partial.pages) != index || index == 0 {
        *partial = PartialChecksum::default();
        *file = if let AtRest::Migrated(it) = at_rest(&spec.disk())? { Some(it) } else { None };
    }

    let read = match partial.advance(&spec.path) {
        Err(Error::Io { error, path, .. })
            if error.kind() != io::ErrorKind::NotFound && !is_damage(&error, &path) =>
        {
            return Err(DatabaseError::File("read", path, error));
        }
        read => read,
    };

    // Afterwards, so that a migration that has begun meanwhile is noticed.
    let expected = match at_rest(&spec.disk())? {
        AtRest::Unchanged(checksum) => Some((checksum, DAMAGED_AT_REST)),
        AtRest::Sealed(seal) => Some((seal.checksum, broken_seal(seal))),
        _ => None,
    };
    if let Ok(bytes @ 1..) = read
        && (expected.is_some() || file.is_some())
    {
        return Ok((bytes, Some(partial.pages.into())));
    }

    let total = std::mem::take(partial).total();
    match (expected, *file) {
        (Some((checksum, what)), _) if read.is_err() || total != checksum => {
            damage.found(&spec.path, what);
        }
        (None, Some(file)) if read.is_ok() => {
            let lock = fs::open(&spec.folder)?;
            // Otherwise the replica is being opened, which needs no seal.
            if lock.try_lock().is_ok() {
                seal_migration(&mut spec.disk(), file, total)?;
            }
        }
        _ => {}
    }
    Ok((0, None))
}

/// Verifies the log and the record of a stopped application's SQLite file.
pub(super) fn scrub_closed_log(
    spec: &DatabaseSpec,
    is_relied_on: bool,
    damage: &DamageReporter,
) -> Progress {
    let mut disk = spec.disk();
    let lock =
        fs::lookup(&spec.folder).and_then(|it| it.map(|_| fs::open(&spec.folder)).transpose());
    let lock = lock?;
    lock.iter().try_for_each(fs::File::try_lock)?;

    // SQLite would have replaced the sentinel.
    if disk.probe(Probe::Wal)? && disk.probe(Probe::Sentinel)? {
        let what = "a `-wal` file was put beside it. Do not open it: start the application first";
        damage.found(&spec.path, what);
    }

    let (log, found) = log_check::examine(&spec.folder)?;
    if !disk.check_record(damage)? && log != LogCondition::Missing {
        damage.found(&spec.folder.join(record::FILE), "it is missing or damaged");
    }

    let needs_log =
        disk.read_record()?.intact().map_or(is_relied_on, |it| it.phase != Phase::Resetting);
    if let Some(what) = found.filter(|_| needs_log) {
        damage.found(&spec.folder.join(FILE_NAME), &what);
    }
    Ok((0, None))
}

impl DatabaseSpec {
    fn has_separate_history(&self) -> bool {
        with_kind!(self, Kind => Kind::HAS_SEPARATE_HISTORY)
    }
}

impl ClosedReplica {
    /// Returns a handle that no task serves.
    fn handle(&self) -> Database {
        Database::new(self.node_context.clone(), (*self.spec).clone(), Context::default()).0
    }

    /// Returns the parts for the databases of a stopped application. The closed replicas of any other are
    /// leftovers, which nothing relies on or repairs.
    pub fn parts(
        node_context: &NodeContext,
        view: &View,
        App { definition, stopped, zone, .. }: &App,
    ) -> Vec<(String, DatabasePart)> {
        if !(*stopped && zone.as_ref().is_none_or(Zone::runs)) {
            return Vec::new();
        }

        let specs = definition
            .database
            .keys()
            .filter_map(|name| DatabaseSpec::of(node_context, definition, name));
        let mut parts = Vec::new();
        for spec in specs {
            let synced = view.synced(&spec.app, &spec.name);
            let is_relied_on =
                synced.is_some_and(|it| it.members.contains(&Id(node_context.node.id())));
            if !is_relied_on && !spec.folder.exists() {
                continue;
            }

            let name = format!("{}/database/{}/closed", spec.app, spec.name);
            let replica = ClosedReplica {
                node_context: node_context.clone(),
                spec: Arc::new(spec),
                is_relied_on,
            };
            if replica.spec.has_separate_history() && replica.spec.history_dir.exists() {
                parts.push((format!("{name}/past"), DatabasePart::ClosedHistory(replica.clone())));
            }
            parts.push((format!("{name}/log"), DatabasePart::ClosedLog(replica.clone())));
            parts.push((name, DatabasePart::Closed(replica)));
        }
        parts
    }
}

fn scrub_history(
    folder: &Folder,
    pass: &HistoryPass,
    index: u64,
    damage: &DamageReporter,
) -> Progress {
    let mut pass = pass.lock().unwrap_or_else(PoisonError::into_inner);
    // One listing may overlap with a compaction.
    if index == 0 && history::has_lost_its_end(folder)? && history::has_lost_its_end(folder)? {
        damage.found(folder.path(), "its newest changes are missing");
    }

    let check = pass.take().filter(|_| index > 0).map_or_else(|| FolderCheck::new(folder), Ok);
    match check.and_then(|check| pass.insert(check).step()) {
        Ok(Some(bytes)) => Ok((bytes, Some(index + 1))),
        Ok(None) => Ok((0, None)),
        Err(Error::BadChange { path, what }) => {
            damage.found(&path, &what);
            Ok((0, pass.is_some().then_some(index + 1)))
        }
        Err(error) => Err(error.into()),
    }
}

impl Database {
    /// Returns the parts to scrub, each with a name that is unique on this node.
    pub fn parts(&self) -> Vec<(String, DatabasePart)> {
        let name = format!("{}/database/{}", self.spec.app, self.spec.name);
        let mut parts = vec![(format!("{name}/log"), DatabasePart::Log(self.clone()))];
        if !self.spec.retention.is_zero() && self.spec.has_separate_history() {
            parts.push((format!("{name}/past"), DatabasePart::History(self.clone())));
        }
        if self.watchdog.borrow().as_ref().is_some_and(|it| !it.is_closed()) {
            parts.push((format!("{name}/files"), DatabasePart::Directories(self.clone())));
        }
        parts.push((name, DatabasePart::Replica(self.clone())));
        parts
    }

    /// Returns the scrubber's requests about the directories of this archive, while its program runs.
    pub fn directory_checks(&self) -> mpsc::Receiver<DirectoryCheck> {
        let (sender, receiver) = mpsc::channel(1);
        self.watchdog.send_replace(Some(sender));
        receiver
    }

    pub fn directory_damage(&self) -> DamageReporter {
        self.node_context.damage.reporter(&self.spec.app, &self.spec.folder.join("files"))
    }
}

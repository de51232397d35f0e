//! The primitive steps of a [restore](quorate_core::procedures::restore) on one replica.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::definition::files::ARCHIVE;
use quorate_core::apps::definition::history::Tiers;
use quorate_core::apps::record::Key;
use quorate_core::apps::values::Name;
use quorate_core::procedures;
use quorate_core::procedures::Registry;
use quorate_core::procedures::restore::offline::{self, LockedReplica};
use quorate_core::registry::Fence;
use quorate_core::replication::local;
use quorate_database::{Error, Folder, To, copy_backup};
use quorate_platform::fs::{self, Permissions};
use quorate_platform::sys::Sender;
use quorate_runtime_tokio::node::cluster::Cluster;
use quorate_runtime_tokio::node::leadership::{Campaign, Guard};
use quorate_runtime_tokio::task;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::timeout;
use tracing::warn;

use super::damage::DamageReporter;
use super::errors::{DatabaseError, Result};
use super::job::Job;
use super::pending_restore::{
    PreparedRestore, ReplaceError, Replacement, Source, Staged, StagedRestore, remove,
};
use super::replica::LocalReplica;
use super::volume::{Change, Import};
use super::{
    Database, DatabaseSpec, blocking, ownership, quarantine, run_job, serve, timelines, with_kind,
};

/// Timeout for closing a replica, which may have to finish reading a large database first.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(120);
/// The suffixes of a new database. They differ because an interrupted online restore may still be
/// writing its file when an offline one begins.
const ONLINE_SUFFIX: &str = ".restoring";
const OFFLINE_SUFFIX: &str = ".restoring-offline";

/// The reason why a database cannot be restored to a given time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreError {
    /// This node has no state for that time. Contains the time of its earliest state, if any, in
    /// milliseconds since the Unix epoch.
    Earlier(Option<u64>),
    /// Any other error.
    Other(String),
}

impl Database {
    /// Returns the database's name.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.spec.name
    }

    /// Returns the time of the state that a restore to `at_ms` would use: the last one recorded up
    /// to then.
    ///
    /// # Errors
    ///
    /// Fails if the history has no state for that time, or cannot be read.
    pub async fn kept_at(&self, at_ms: u64) -> Result<u64, RestoreError> {
        let found = with_kind!(self.spec, Kind => Kind::state_time(self, at_ms).await);
        let found = found.map_err(|why| RestoreError::Other(why.into()))?;
        found.map_err(RestoreError::Earlier)
    }

    /// Returns the time up to which a database's restore points have been merged into one an hour, or 0.
    pub async fn hourly_until_ms(&self) -> Result<u64> {
        let folder = Folder::beside_its_writer(&self.spec.history_dir);
        blocking(move || Ok(folder.hourly_until_ms()?)).await
    }

    /// Returns the period of which a volume with these `tiers` keeps one restore point at an age, or else 0.
    #[must_use]
    pub fn period_ms(&self, tiers: Tiers, age_ms: u64) -> u64 {
        with_kind!(self.spec, Kind => Kind::period_ms(tiers, age_ms))
    }

    /// Returns the closest times before and after `at_ms` to which this node can restore.
    pub async fn kept_around(&self, at_ms: u64) -> (Option<u64>, Option<u64>) {
        let path = self.spec.history_dir.clone();
        blocking(move || Ok(timelines::read(&path, 0)?.around(at_ms))).await.unwrap_or_default()
    }

    /// Requests a restore: prepares the new database, which replaces the current one when the
    /// program is next started. With a fencing `token`, the restore fails if the program starts under
    /// another: it may have run on other nodes meanwhile.
    ///
    /// # Errors
    ///
    /// Fails if the requested database cannot be prepared from `source`.
    pub async fn restore_at_next_start(
        &self,
        source: Source,
        token: Option<u64>,
    ) -> Result<PreparedRestore, ReplaceError> {
        Ok(self.stage_restore(source).await?.request(token))
    }

    /// Prepares the new database, but does not yet request that it replace the current one.
    ///
    /// # Errors
    ///
    /// Fails if the requested database cannot be prepared from `source`.
    pub async fn stage_restore(&self, source: Source) -> Result<StagedRestore, ReplaceError> {
        let pending = self.pending_restore.clone();
        let busy = Arc::clone(&self.pending_restore.busy).lock_owned().await;
        self.pending_restore.cancel();

        let staged = with_kind!(self.spec, Kind => Kind::stage_restore(self, source, busy).await)?;
        Ok(StagedRestore { pending, staged })
    }

    /// Writes the SQLite file for an online restore.
    pub(super) async fn stage_file(
        &self,
        source: Source,
        busy: OwnedMutexGuard<()>,
    ) -> Result<Staged, ReplaceError> {
        let spec = Arc::clone(&self.spec);
        let damage = spec.history_damage(&self.node_context);
        // The thread outlives an interrupted caller, so it holds the lock, and does not fill the slot.
        let stage = move || {
            let file = prepare(&spec, &source, ONLINE_SUFFIX, &damage);
            Ok(file.map(|file| Staged::new(file, busy)))
        };
        blocking(stage).await?
    }

    /// Restores the database while the application is not running anywhere, and makes this node its
    /// only in-sync replica. Waits up to `timeout` for a program that is still stopping.
    ///
    /// # Errors
    ///
    /// The message states what failed, and whether the database was changed.
    pub async fn restore_offline(&self, source: Source, timeout: Duration) -> Result<(), String> {
        Ok(self.change_offline(Change::Restore(source), timeout).await?)
    }

    /// Copies a directory into a volume, in the same way as [`restore_offline`](Self::restore_offline).
    ///
    /// # Errors
    ///
    /// The message states what failed, and whether the volume was changed.
    pub async fn import_volume(&self, import: Import, timeout: Duration) -> Result<()> {
        self.change_offline(Change::Import(Box::new(import)), timeout).await
    }

    async fn change_offline(&self, change: Change, timeout: Duration) -> Result<()> {
        let database = self.clone();
        let (done, result) = oneshot::channel();

        // Run in a task, so that the restore completes even if the caller is cancelled.
        task::spawn(async move {
            let app = &database.spec.app;
            let name = &database.spec.name;
            let campaign =
                Campaign { priority: u8::MAX, ..Campaign::new(Key::App(app.clone()).text()) };
            let cluster = database.node_context.node.cluster();
            let lock =
                async { cluster.campaign(campaign).await?.wait_for_leadership(timeout).await };

            let restored = match lock.await {
                Ok(guard) => {
                    let restored = database.take_over(change, &guard).await;
                    // If this fails, the lock is released when its lease expires.
                    let _ = guard.release().await;
                    restored
                }
                Err(error) => Err(DatabaseError::NoLock {
                    app: app.clone(),
                    name: name.clone(),
                    error: Box::new(error),
                }),
            };
            let _ = done.send(restored);
        });

        result.await?
    }

    async fn take_over(&self, change: Change, guard: &Guard) -> Result<()> {
        let registry = Registry::new(self.node_context.node.cluster());
        let name = &self.spec.name;
        let replaced = match change {
            Change::Restore(source) => with_kind!(self.spec, Kind => {
                Kind::restore_offline(self, &registry, source, guard).await
            }),
            import @ Change::Import(_) => self.replace_volumes(&registry, import, guard).await,
        };

        if matches!(replaced, Ok(()) | Err(procedures::Error::Unfinished(_))) {
            self.spec.discard_containers(&self.node_context);
        }

        replaced.map_err(|error| match error {
            procedures::Error::Unfinished(why) => {
                DatabaseError::Unfinished(name.clone(), Box::new(self.cause(*why)))
            }
            why => with_kind!(self.spec, Kind => Kind::unchanged(name, self.cause(why))),
        })
    }

    /// Replaces the SQLite file offline. Its replica is closed for that, whereas that of volumes must be open.
    pub(super) async fn replace_file(
        &self,
        registry: &Registry<Cluster>,
        source: Source,
        guard: &Guard,
    ) -> Result<(), procedures::Error<DatabaseError>> {
        let mut locked = Locked { database: self, guard, source, closed: None };
        offline::replace(registry, &self.spec.app, &self.spec.name, &mut locked).await
    }

    fn cause(&self, error: procedures::Error<DatabaseError>) -> DatabaseError {
        match error {
            procedures::Error::Host(error) => error,
            procedures::Error::Registry(error) => error.into(),
            procedures::Error::Refused(why) => DatabaseError::Refused(self.spec.app.clone(), why),
            procedures::Error::Unfinished(why) => self.cause(*why),
        }
    }

    /// Returns whether a restore is being prepared, or waits for the program's next start.
    pub fn has_pending_restore(&self) -> bool {
        self.pending_restore.exists()
    }

    /// Cancels a pending restore and deletes its prepared file.
    pub fn forget_wish(&self) {
        self.pending_restore.cancel();
    }

    /// Performs an SQLite file's pending restore, if any, as the primary under the fencing token `current`. No
    /// program may be using the database.
    pub(super) async fn put_pending_file(&self, jobs: &Sender<Job>, current: Option<u64>) {
        let busy = Arc::clone(&self.pending_restore.busy).lock_owned().await;
        let Some(Replacement { file, token, done, .. }) = self.pending_restore.take() else {
            return;
        };

        if !local::may_restore(token, current) {
            remove(&file);
            let why = ReplaceError::Moved;
            warn!(app = %self.spec.app, database = %self.spec.name, %why, "a restore was cancelled");
            // The requester may have disconnected.
            let _ = done.send(Err(why));
            return;
        }

        self.spec.discard_containers(&self.node_context);
        let jobs = jobs.clone();
        // Run in a task: the start may be cancelled here and retried, but the files are swapped
        // anyway and the requester must get the result.
        let putting = task::spawn(async move {
            let put = run_job(&jobs, |reply| Job::Put(file, reply)).await;
            drop(busy);
            // The requester may have disconnected.
            let _ = done.send(put.map_err(ReplaceError::from));
        });
        let _ = putting.await;
    }
}

/// A database whose application's lock this node holds.
struct Locked<'a> {
    database: &'a Database,
    guard: &'a Guard,
    source: Source,
    /// Keeps the replica closed until the in-sync set is written.
    closed: Option<(fs::File, Paused)>,
}

impl LockedReplica for Locked<'_> {
    type Error = DatabaseError;
    type Prepared = PathBuf;

    fn held_lock(&self) -> Option<Fence> {
        self.guard.check().ok().map(|()| self.guard.fence())
    }

    async fn prepare(&mut self) -> Result<PathBuf> {
        let spec = Arc::clone(&self.database.spec);
        let paused = Paused::new(self.database);
        let closed = timeout(CLOSE_TIMEOUT, serve::lock(&spec.folder)).await;
        self.closed = Some((closed.map_err(|_| DatabaseError::InUse)??, paused));

        let source = self.source.clone();
        let damage = spec.history_damage(&self.database.node_context);
        blocking(move || Ok(prepare(&spec, &source, OFFLINE_SUFFIX, &damage)?)).await
    }

    fn discard(&mut self, prepared: PathBuf) {
        remove(&prepared);
    }

    async fn install(&mut self, prepared: PathBuf, token: u64) -> Result<()> {
        let spec = Arc::clone(&self.database.spec);
        let source = self.source.clone();
        blocking(move || install(&spec, &prepared, &source, token)).await
    }
}

/// Keeps a replica closed until this guard is dropped.
pub(super) struct Paused(Database);

impl Paused {
    pub(super) fn new(database: &Database) -> Paused {
        let folder = database.spec.folder.clone();
        database.node_context.paused.send_modify(|paused| paused.push(folder));
        Paused(database.clone())
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.node_context.paused.send_modify(|paused| {
            let index = paused.iter().position(|folder| *folder == self.0.spec.folder);
            paused.swap_remove(index.expect("the guard has added its directory"));
        });
    }
}

/// Returns the number and time of the state that the database was in at `at_ms`, if this node has
/// recorded it.
pub(super) fn state_at(folder: &Path, at_ms: u64) -> Result<Option<(u64, u64)>> {
    let mut timeline = timelines::read(folder, u64::MAX)?;
    let folder = Folder::beside_its_writer(folder);
    let states = folder.states()?;

    // The newest files may have been lost.
    timeline.truncate(states.last().copied().unwrap_or_default());
    if let Some(state) = timeline.state_at(&states, at_ms)
        && folder.has_gap_after(state.0)?
    {
        timeline.truncate(state);
    }
    Ok(timeline.state_at(&states, at_ms))
}

/// Writes the requested database next to the current one, and returns its path.
fn prepare(
    spec: &DatabaseSpec,
    source: &Source,
    suffix: &str,
    damage: &DamageReporter,
) -> Result<PathBuf, ReplaceError> {
    ownership::create_directories(&spec.folder, &spec.path).map_err(DatabaseError::Io)?;
    let file = quarantine::with_suffix(&spec.path, suffix);

    match source {
        Source::Time(at_ms) => {
            // Remove any file left by an earlier attempt.
            remove(&file);
            let state = state_at(&spec.history_dir, *at_ms)?;
            let (state, _) = state.ok_or(ReplaceError::NoState)?;
            let history = Folder::beside_its_writer(&spec.history_dir);
            history.restore(To::Txid(state), &file).map_err(|error| {
                let Error::BadChange { path, what } = &error else { return error.into() };
                damage.found(path, what);
                ReplaceError::DamagedHistory(error)
            })?;
        }
        Source::File(from) => {
            copy_backup(from, &file)?;
            // An empty database has no header.
            let is_archive = quorate_files::is_archive(&file).unwrap_or(false);
            if is_archive != (spec.name.as_str() == ARCHIVE) {
                remove(&file);
                return Err(match is_archive {
                    true => ReplaceError::UnexpectedArchive(from.clone()),
                    false => ReplaceError::NotAnArchive(from.clone()),
                });
            }
        }
    }

    if spec.name.as_str() == ARCHIVE {
        let marked = quorate_files::mark_restored(&file).inspect_err(|_| remove(&file));
        marked.map_err(DatabaseError::Io)?;
    }
    Ok(file)
}

/// Replaces a closed replica's database with the prepared file, and resets the replica.
fn install(spec: &DatabaseSpec, prepared: &Path, source: &Source, token: u64) -> Result<()> {
    let path = &spec.path;
    match source {
        _ if path.exists() => ownership::copy(path, prepared)?,
        Source::File(from) => {
            ownership::copy(from, prepared)?;
            // Backups are often read-only.
            let mode = fs::metadata(prepared)?.permissions().mode() | 0o600;
            fs::set_permissions(prepared, Permissions::from_mode(mode))?;
        }
        Source::Time(_) => {}
    }

    local::install(&mut spec.disk(), &prepared.to_owned(), token)
}

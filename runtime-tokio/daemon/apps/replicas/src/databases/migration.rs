//! `quorate app migrate`: keeps a stopped application's replicas closed while a command changes their databases.
//!
//! The steps are those of [`local::begin_migration`]. Each database is copied first, so that a command which
//! fails leaves nothing half done.

use std::io;
use std::path::{Path, PathBuf};

use quorate_core::apps::values::Name;
use quorate_core::replication::local::{self, Unfit};
use quorate_database::find_corruption;
use quorate_platform::fs::{self, File};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::errors::DatabaseError;
use super::restore::{CLOSE_TIMEOUT, Paused};
use super::{Database, mark, ownership, quarantine, serve};

const COPY_SUFFIX: &str = ".before-migration";

/// Why a step of a migration has failed.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    #[error("the replica of `{0}` is still in use after {CLOSE_TIMEOUT:?}")]
    InUse(Name),
    #[error("`{0}` {1} on this node: start the application, which checks it, and stop it again")]
    Unfit(Name, Unfit),
    #[error("the command has left `{0}` missing or corrupt ({1})")]
    Corrupt(Name, String),
    #[error("cannot copy `{0}`: {1}")]
    Copy(Name, io::Error),
    #[error("`{0}`: {1}")]
    Replica(Name, Box<DatabaseError>),
}

/// One database, between the beginning of its migration and the end.
pub struct Migrating {
    database: Database,
    state: local::Migration,
    copy: PathBuf,
    _closed: (Paused, File),
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    spawn_blocking(work).await.expect("the work neither panics nor is cancelled")
}

fn copy_durably(source: &Path, copy: &Path) -> io::Result<()> {
    let mut file = fs::create(copy)?;
    // The mode comes first, so that the contents are never readable for more users.
    ownership::copy(source, copy)?;
    io::copy(&mut fs::open(source)?, &mut file)?;
    file.sync_all()
}

fn sync(database: &Path) -> Result<(), DatabaseError> {
    for suffix in ["", "-wal"] {
        match fs::open(quarantine::with_suffix(database, suffix)).and_then(|it| it.sync_all()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

impl Migrating {
    /// Closes, copies and verifies a database.
    pub async fn begin(database: Database) -> Result<Migrating, MigrationError> {
        let name = database.name().clone();
        let paused = Paused::new(&database);
        let lock = timeout(CLOSE_TIMEOUT, serve::lock(&database.spec.folder)).await;
        let lock = lock.map_err(|_| MigrationError::InUse(name.clone()))?;
        let lock = lock.map_err(|error| MigrationError::Copy(name.clone(), error))?;

        blocking(move || {
            let copy = quarantine::with_suffix(database.path(), COPY_SUFFIX);
            let begin = || {
                let source = database.path();
                let copied = copy_durably(source, &copy);
                copied.map_err(|error| MigrationError::Copy(name.clone(), error))?;
                let state = local::begin_migration(&mut database.spec.disk());
                let state =
                    state.map_err(|why| MigrationError::Replica(name.clone(), Box::new(why)))?;
                state.map_err(|why| MigrationError::Unfit(name.clone(), why))
            };

            // A copy that is left over is replaced by the next migration's.
            let state = begin().inspect_err(|_| drop(mark::remove(&copy)))?;
            Ok(Migrating { database, state, copy, _closed: (paused, lock) })
        })
        .await
    }

    /// Checks that the command has left a database, which the other replicas are about to copy.
    pub async fn check(&self) -> Result<(), MigrationError> {
        let path = self.database.path().to_owned();
        let defect = blocking(move || match fs::has_contents(&path) {
            Ok(true) => find_corruption(&path),
            Ok(false) => Some("it is gone or empty".to_owned()),
            Err(error) => Some(error.to_string()),
        });
        defect
            .await
            .map_or(Ok(()), |it| Err(MigrationError::Corrupt(self.database.name().clone(), it)))
    }

    /// Records the result, or else puts the copy back.
    pub async fn end(self, has_succeeded: bool) -> Result<(), MigrationError> {
        blocking(move || {
            let Migrating { database, state, copy, _closed } = self;
            let disk = &mut database.spec.disk();
            let failed = |why| MigrationError::Replica(database.name().clone(), Box::new(why));
            let ended = match has_succeeded {
                // The record must not be ahead of a command that has skipped its fsyncs.
                true => sync(database.path()).and_then(|()| local::finish_migration(disk, state)),
                false => local::undo_migration(disk, state, &copy),
            };
            ended.map_err(failed)?;
            mark::remove(&copy)
                .map_err(|error| MigrationError::Copy(database.name().clone(), error))
        })
        .await
    }
}

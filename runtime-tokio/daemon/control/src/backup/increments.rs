//! Finds the increments of snapshots, and applies them for a restore.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;

use futures_util::TryStreamExt;
use quorate_app_host::SnapshotFile;
use quorate_backup::{Collected, Contents, Error, Listing, Manifest, Repository};
use quorate_core::apps::definition::snapshots::{Stored, newest, restore_base};
use quorate_core::procedures::backup::location::{Location, describe_chains};
use quorate_core::repository::Standing;
use tempfile::TempDir;

use super::scratch::{give_directory_to_node, give_to_node};
use super::support::{at, blocking, failure};
use crate::backup_state::TEMPORARY;
use crate::protocol::backup::{BackupDoc, IncrementsDoc};
use crate::protocol::{Code, Failure};

/// The snapshots in a repository, with their increments.
pub(super) struct Chains<'a>(pub(super) &'a Repository);

impl Location for Chains<'_> {
    type Error = Error;
    type Manifest = Manifest;
    type Deleted = Collected;

    fn summary(manifest: &Manifest) -> Stored {
        Stored::from(&BackupDoc::from(manifest))
    }

    async fn list(&self) -> Result<(Vec<Manifest>, Vec<String>), Error> {
        self.0.list().await.map(|it| (it.backups, it.damaged))
    }

    async fn last_increments(&self) -> Result<BTreeMap<String, u64>, Error> {
        self.0.last_increments().await
    }

    async fn increment_ms(&self, id: &str, number: u64) -> Result<Option<u64>, Error> {
        match self.0.increment(id, number).await {
            Err(Error::Damaged(_)) => Ok(None),
            read => read.map(|it| Some(it.at_ms)),
        }
    }

    async fn standings(&self, all: &[Manifest], own: &Manifest) -> Result<Vec<Standing>, Error> {
        self.0.standings(all, own).await
    }

    async fn delete_increments(&self, ids: &[String]) -> Result<(), Error> {
        self.0.delete_increments(ids).await
    }

    async fn delete(&self, ids: Vec<String>) -> Result<Collected, Error> {
        self.0.delete(ids).await
    }
}

/// Returns the summary of each readable backup, with its increments.
pub async fn describe(repository: &Repository, all: &Listing) -> Result<Vec<BackupDoc>, Failure> {
    let chains = describe_chains(&Chains(repository), &all.backups).await.map_err(failure)?;
    let described = all.backups.iter().zip(chains).map(|(manifest, (stored, count))| {
        let increments = stored.shipped_ms.map(|until_ms| IncrementsDoc { count, until_ms });
        BackupDoc { increments, ..BackupDoc::from(manifest) }
    });
    Ok(described.collect())
}

/// Returns the backup that leads to the newest data, with its increments.
#[must_use]
pub fn most_recent(all: &[BackupDoc]) -> Option<&BackupDoc> {
    let times = all.iter().map(|it| (it.created_ms, it.increments.map(|it| it.until_ms)));
    newest(&times.collect::<Vec<_>>()).map(|index| &all[index])
}

/// Returns the backup from which to restore the newest data as of the backup `last`.
#[must_use]
pub fn base_of<'a>(all: &'a [BackupDoc], last: &str) -> Option<&'a BackupDoc> {
    restore_base(&all.iter().map(Stored::from).collect::<Vec<_>>(), last).map(|index| &all[index])
}

impl From<&BackupDoc> for Stored {
    fn from(doc: &BackupDoc) -> Stored {
        Stored {
            id: doc.id.clone(),
            mesh: doc.mesh.clone(),
            created_ms: doc.created_ms,
            shipped_ms: doc.increments.map(|it| it.until_ms),
            is_scheduled: doc.scheduled,
            is_complete: doc.complete,
            has_stores: !doc.stores.is_empty(),
        }
    }
}

/// The databases of a snapshot after its increments, in a temporary directory.
#[derive(Debug)]
pub struct RolledForward {
    directory: TempDir,
    /// The index of each database's part, which is also its file name.
    parts: BTreeMap<String, usize>,
    /// The time up to which they have every commit, in Unix milliseconds.
    pub until_ms: u64,
    /// Why later increments were left out.
    pub defect: Option<String>,
}

impl RolledForward {
    /// Opens the file that replaces a part.
    pub(super) fn open(&self, contents: &Contents) -> Option<io::Result<File>> {
        self.path(contents).map(quorate_platform::fs::open)
    }

    /// Returns the path of that file.
    pub(super) fn path(&self, contents: &Contents) -> Option<PathBuf> {
        let Contents::Database { name, .. } = contents else { return None };
        Some(self.directory.path().join(self.parts.get(name)?.to_string()))
    }
}

/// Applies a snapshot's first `count` increments in the data directory `data`, or those before the
/// first damaged one. `progress` is called with the bytes read, and `hold` with the empty directory.
pub async fn roll_forward(
    (repository, manifest): (&Repository, &Manifest),
    count: u64,
    (data, hold): (&Path, impl AsyncFnOnce(&Path) -> Result<(), Failure>),
    progress: impl FnMut(u64),
) -> Result<RolledForward, Failure> {
    let directory = create_directory(data)?;
    hold(directory.path()).await?;
    roll_forward_in((repository, manifest), (count, u64::MAX), (data, directory), progress).await
}

/// Creates a temporary directory in the data directory `data`.
pub(super) fn create_directory(data: &Path) -> Result<TempDir, Failure> {
    let directory = tempfile::Builder::new().prefix(TEMPORARY).tempdir_in(data);
    let directory = directory.map_err(at(data))?;
    give_directory_to_node(data, directory.path()).map_err(at(data))?;
    Ok(directory)
}

/// Like [`roll_forward`], in the empty `directory`, and without the increments after `limit_ms`.
pub(super) async fn roll_forward_in(
    (repository, manifest): (&Repository, &Manifest),
    (count, limit_ms): (u64, u64),
    (data, directory): (&Path, TempDir),
    mut progress: impl FnMut(u64),
) -> Result<RolledForward, Failure> {
    let (mut parts, mut files, mut bytes) = (BTreeMap::new(), BTreeMap::new(), 0);
    for (index, part) in manifest.parts.iter().enumerate() {
        let Contents::Database { name, .. } = &part.contents else { continue };
        let (path, mut reader) = (directory.path().join(index.to_string()), repository.read(part));
        let mut file = File::create_new(&path).map_err(at(data))?;
        give_to_node(data, &file).map_err(at(data))?;
        while let Some(chunk) = reader.next().await.map_err(failure)? {
            bytes += chunk.len() as u64;
            progress(bytes);
            file =
                blocking(move || file.write_all(&chunk).map(|()| file)).await.map_err(at(data))?;
        }
        drop(file);
        let file = blocking(move || SnapshotFile::open(&path).map_err(io::Error::other)).await;
        files.insert(name.clone(), file.map_err(at(data))?);
        parts.insert(name.clone(), index);
    }
    let until_ms = manifest.origin.created_ms;
    let mut done = RolledForward { directory, parts, until_ms, defect: None };
    let mut increments = pin!(repository.increments(&manifest.id, count));
    for number in 1.. {
        let increment = match increments.try_next().await {
            Ok(Some(increment)) if increment.at_ms <= limit_ms => increment,
            Ok(_) => break,
            Err(Error::Damaged(why)) => {
                done.defect = Some(why);
                break;
            }
            Err(error) => return Err(failure(error)),
        };
        (done.until_ms, bytes) = (increment.at_ms, bytes + increment.bytes());
        let apply = move || {
            for (name, change) in increment.changes {
                let file = files.get_mut(&name).ok_or(io::ErrorKind::InvalidData)?;
                file.apply(&change).map_err(io::Error::other)?;
            }
            Ok(files)
        };
        files = blocking(apply).await.map_err(|error| {
            Failure::new(Code::Storage, format!("cannot apply increment {number}: {error}"))
        })?;
        progress(bytes);
    }
    Ok(done)
}

//! A consistent copy of a database as one SQLite file, and the changes to such a copy, for backups.
//!
//! The pages are read while the program keeps running. The file thread then rereads the few that
//! changed in the meantime, and only that step delays commits.

use std::io::{self, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::record::FileOwner;
use quorate_core::procedures::Registry;
use quorate_database::{Gathered, Pages, Replica};
use quorate_platform::fs::{self, File};
use quorate_volume_host::{View, archive};
use tokio::time::timeout;

use super::errors::{DatabaseError, Result};
use super::job::Job;
use super::replica::LocalReplica;
use super::{Database, OpenReplica, blocking, ownership, quarantine, run_job, serve};

/// Size of the buffers between the thread that encodes pages and the one that writes them, in
/// bytes.
const BUFFER: usize = 256 << 10;

/// Time that the replica of an application that has just stopped gets to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that a backup has, against which the next increment is made.
#[derive(Clone, Debug)]
pub struct Baseline(pub(super) State);

#[derive(Clone, Debug)]
pub(super) enum State {
    Database(Pages),
    Volume(Arc<View>),
}

impl From<Pages> for Baseline {
    fn from(pages: Pages) -> Baseline {
        Baseline(State::Database(pages))
    }
}

impl Database {
    /// Like [`change_since`](Self::change_since), but also for volumes. The change is empty if there is none.
    ///
    /// # Errors
    ///
    /// Fails if the replica is closed or cannot be read.
    pub async fn increment(
        &self,
        since: Baseline,
        max_bytes: u64,
    ) -> Result<Option<(Vec<u8>, Baseline)>> {
        match since.0 {
            State::Database(pages) => {
                let found = self.changed_pages(pages.clone(), max_bytes).await?;
                Ok(found.map(|(change, now)| {
                    (if now == pages { Vec::new() } else { change }, now.into())
                }))
            }
            State::Volume(view) => {
                let found = self.volume()?.increment(view, max_bytes).await?;
                Ok(found.map(|(change, now)| (change, Baseline(State::Volume(now)))))
            }
        }
    }

    /// Writes a standalone SQLite file to `to`, which must not exist. The file contains every
    /// commit that was acknowledged before the call. The application may be running, on this node
    /// or another, or stopped. Returns the file's page checksums.
    ///
    /// # Errors
    ///
    /// Fails if this node's replica is missing or may be missing commits, the cluster has no
    /// quorum, or the file cannot be written.
    pub async fn snapshot(&self, to: &Path) -> Result<Pages, String> {
        Ok(self.snapshot_in_sync(to).await?)
    }

    async fn snapshot_in_sync(&self, to: &Path) -> Result<Pages> {
        let app = &self.spec.app;
        let name = &self.spec.name;
        let view = Registry::new(self.node_context.node.cluster()).view().await?;
        if view.app(app).and_then(|app| app.zone.as_ref()).is_some_and(|zone| !zone.owns()) {
            return Err(DatabaseError::OtherZone(app.clone()));
        }

        let me = self.node_context.node.id();
        let replicas = Replicas::of(&view, app, name);
        // Before the first start there are no acknowledged commits, so any file is acceptable.
        if replicas.primary().is_some() && !replicas.is_in_sync(me) {
            return Err(DatabaseError::NotInSync { app: app.clone(), name: name.clone() });
        }
        if !self.path().exists() {
            return Err(DatabaseError::Missing(self.path().to_owned()));
        }

        let alone = replicas.in_sync().all(|node| node == me);
        if !self.is_closed() {
            return self.write_snapshot(to, alone).await;
        }

        // The application may have opened the replica since this handle was created.
        let closed = timeout(CLOSE_TIMEOUT, serve::lock(&self.spec.folder)).await;
        drop(closed.map_err(|_| DatabaseError::Busy)?);

        let opened = self.open_stopped();
        let written = opened.write_snapshot(to, alone).await;
        let mut open = opened.open.clone();
        drop(opened);
        // Wait for the replica's task to exit, which unlocks the file.
        let _ = open.wait_for(|_| false).await;
        written
    }

    /// Returns the change from the state with the checksums `since` to the current one, and the
    /// current checksums. It reads only the pages that differ. Returns `None` if they take more than
    /// `max_bytes`.
    ///
    /// # Errors
    ///
    /// Fails if the replica is closed or cannot be read.
    pub async fn change_since(
        &self,
        since: Pages,
        max_bytes: u64,
    ) -> Result<Option<(Vec<u8>, Pages)>, String> {
        Ok(self.changed_pages(since, max_bytes).await?)
    }

    async fn changed_pages(
        &self,
        since: Pages,
        max_bytes: u64,
    ) -> Result<Option<(Vec<u8>, Pages)>> {
        let OpenReplica { jobs, .. } = OpenReplica::of(self)?;
        let now = run_job(&jobs, Job::Sums).await?;
        let spec = Arc::clone(&self.spec);

        let differs = |(at, sum): &(usize, &u64)| since.sums.get(*at) != Some(sum);
        if now.sums.iter().enumerate().filter(differs).count() as u64 * u64::from(now.size)
            > max_bytes
        {
            return Ok(None);
        }

        let gather = move || {
            let scratch_path = spec.folder.join("increment.tmp");
            let _ = fs::remove_file(&scratch_path);
            let scratch = create(&scratch_path)?;
            fs::remove_file(&scratch_path)?;
            Ok(Gathered::among(&spec.path, since, Some(&now), scratch)?)
        };
        let gathered = blocking(gather).await?;
        let gathered =
            run_job(&jobs, |reply| Job::Snapshot { gathered, alone: false, reply }).await?;
        if gathered.bytes() > max_bytes {
            return Ok(None);
        }

        blocking(move || Ok(Some((gathered.write(Vec::new())?, gathered.pages().clone())))).await
    }

    /// Returns the owner and mode of the database file, followed by those of its parent
    /// directories. Empty if the file does not exist.
    #[must_use]
    pub fn ownership(&self) -> Vec<FileOwner> {
        ownership::describe(&self.node_context.folder, self.path())
    }

    async fn write_snapshot(&self, to: &Path, alone: bool) -> Result<Pages> {
        self.until_opened().await;
        let OpenReplica { jobs, .. } = OpenReplica::of(self)?;
        // The thread replies once it has opened the file.
        run_job(&jobs, Job::Sums).await?;

        let path = self.spec.path.clone();
        let scratch = quarantine::with_suffix(to, ".pages");
        let gather = move || {
            let scratch_file = create(&scratch)?;
            fs::remove_file(&scratch)?;
            Ok(Gathered::begin(&path, Pages::default(), scratch_file)?)
        };
        let gathered = blocking(gather).await?;
        let gathered = run_job(&jobs, |reply| Job::Snapshot { gathered, alone, reply }).await?;

        let to = to.to_owned();
        blocking(move || {
            drop(create(&to)?);
            write(&gathered, &to).inspect_err(|_| drop(fs::remove_file(&to)))?;
            Ok(gathered.pages().clone())
        })
        .await
    }
}

/// A file from [`Database::snapshot`], to which changes are applied.
#[derive(Debug)]
pub struct SnapshotFile(Format);

#[derive(Debug)]
enum Format {
    Database(Box<Replica>),
    /// An archive of volumes is extended by its increments, and verified when it is extracted.
    Volume(File),
}

impl SnapshotFile {
    /// Opens and reads the file.
    ///
    /// # Errors
    ///
    /// Fails if it is not a database.
    pub fn open(path: &Path) -> Result<SnapshotFile, String> {
        Ok(SnapshotFile(Format::open(path)?))
    }

    /// Applies a change from [`Database::change_since`].
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written, or the change was not made for its contents.
    pub fn apply(&mut self, change: &[u8]) -> Result<(), String> {
        Ok(self.0.apply(change)?)
    }
}

impl Format {
    fn open(path: &Path) -> Result<Format> {
        if archive::is_archive(path).unwrap_or(false) {
            let file = fs::open_with(File::options().append(true), path)?;
            return Ok(Format::Volume(file));
        }
        let replica = Replica::take(path)?;
        let replica = replica.map_or_else(|| Replica::open(path, 0), Ok)?;
        Ok(Format::Database(Box::new(replica)))
    }

    fn apply(&mut self, change: &[u8]) -> Result<()> {
        let replica = match self {
            Format::Database(replica) => replica,
            Format::Volume(file) => return Ok(file.write_all(change)?),
        };
        let header = replica.apply(change)?;
        match header.checksum == replica.checksum() {
            true => Ok(()),
            false => Err(DatabaseError::WrongIncrement),
        }
    }
}

fn create(path: &Path) -> Result<File> {
    fs::create_new(path).map_err(|error| DatabaseError::File("create", path.to_owned(), error))
}

/// Writes the gathered pages to a database file, and verifies its checksum.
fn write(gathered: &Gathered, to: &Path) -> Result<()> {
    let mut file = Replica::open(to, 0)?;
    let (reader, writer) = io::pipe()?;
    let header = std::thread::scope(|scope| {
        // If encoding fails, the reader sees a truncated change.
        scope.spawn(move || gathered.write(BufWriter::with_capacity(BUFFER, writer))?.flush());
        file.apply(BufReader::with_capacity(BUFFER, reader))
    })?;
    if header.checksum != file.checksum() {
        return Err(DatabaseError::WrongChecksum(to.to_owned()));
    }
    Ok(file.settle()?)
}

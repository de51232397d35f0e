//! Gets data into and out of a volume's image: creates, restores, imports, exports and archives it.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::apps::data::first_start::{self, Creation, SETTLE_MS};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Name;
use quorate_core::procedures;
use quorate_core::procedures::Registry;
use quorate_core::procedures::restore::offline::{self, LockedReplica};
use quorate_core::registry::Fence;
use quorate_core::replication::Registered;
use quorate_platform::fs::{self, File};
use quorate_runtime_tokio::node::cluster::Cluster;
use quorate_runtime_tokio::node::leadership::Guard;
use quorate_volume::ext4::Superblock;
use quorate_volume::{BLOCK_BYTES, Error, Install, Source};
use quorate_volume_host::archive::ArchiveError;
use quorate_volume_host::helper::Task;
use quorate_volume_host::{Failure, Scratch, View, archive};
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::hidden::has_files;
use super::{Borrowed, OpenVolume, Result, VolumeError, blocking, detached, failed, helper, mount};
use crate::databases::Database;
use crate::databases::errors::DatabaseError;
use crate::databases::pending_restore::{self, Prepared, ReplaceError, Staged, remove};
use crate::databases::snapshot::{Baseline, State};

/// Interval between decisions about a new image. Each reads the registry.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Why a new application has no image on this node yet.
#[derive(Clone, Debug, Default)]
pub(super) struct NotCreated {
    /// Whether a volume's path has files on this node.
    pub(super) has_files: bool,
    pub(super) why: Option<String>,
}

/// What replaces the contents while no program runs.
#[derive(Clone, Debug)]
pub(in crate::databases) enum Change {
    Restore(pending_restore::Source),
    Import(Box<Import>),
}

/// A directory to copy into a volume.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Import {
    definition: Definition,
    volume: Name,
    from: Option<PathBuf>,
    /// Whether the volume's present files may be deleted.
    pub overwrite: bool,
    /// Files and directories to copy instead of one directory, by their paths in the volume.
    pub parts: Option<BTreeMap<PathBuf, PathBuf>>,
}

impl Import {
    /// Without `from`, the directory is the one at the volume's own path.
    #[must_use]
    pub fn new(definition: Definition, volume: Name, from: Option<PathBuf>) -> Import {
        Import { definition, volume, from, overwrite: false, parts: None }
    }
}

/// Files to copy out of a volume.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Export {
    volume: Name,
    to: PathBuf,
    /// A file or directory in the volume. By default it is all of it.
    pub path: PathBuf,
    /// A past time, in milliseconds since the Unix epoch.
    pub at_ms: Option<u64>,
}

impl Export {
    /// `to` must be absolute, and must not exist.
    #[must_use]
    pub fn new(volume: Name, to: PathBuf) -> Export {
        Export { volume, to, path: PathBuf::new(), at_ms: None }
    }
}

impl From<VolumeError> for ReplaceError {
    fn from(error: VolumeError) -> ReplaceError {
        match error {
            VolumeError::NoState => ReplaceError::NoState,
            error => ReplaceError::Replica(error.to_string()),
        }
    }
}

/// The volumes of an application whose lock this node holds.
struct Locked<'a> {
    volume: &'a OpenVolume,
    guard: &'a Guard,
    change: Change,
}

impl LockedReplica for Locked<'_> {
    type Error = DatabaseError;
    type Prepared = Prepared;

    fn held_lock(&self) -> Option<Fence> {
        self.guard.check().ok().map(|()| self.guard.fence())
    }

    async fn prepare(&mut self) -> Result<Prepared, DatabaseError> {
        let Locked { volume, change, .. } = self;
        Ok(match change.clone() {
            Change::Restore(source) => volume.prepare(source).await?,
            Change::Import(import) => {
                volume.prepare_import(*import).await.inspect_err(|_| remove(&volume.seed()))?
            }
        })
    }

    fn discard(&mut self, _: Prepared) {
        remove(&self.volume.seed());
    }

    async fn install(&mut self, prepared: Prepared, token: u64) -> Result<(), DatabaseError> {
        Ok(self.volume.replace(&prepared, Install::AsOnlyCopy(token)).await?)
    }
}

impl OpenVolume {
    pub(in crate::databases) fn seed(&self) -> PathBuf {
        self.volume.files().path(quorate_volume::File::Seed)
    }

    /// Writes a new seed.
    async fn write_seed(
        &self,
        write: impl FnOnce(&File) -> Result<()> + Send + 'static,
    ) -> Result<Prepared> {
        let seed = self.seed();
        blocking(move || {
            remove(&seed);
            let file = fs::create_new(&seed).map_err(failed("create", &seed))?;
            write(&file).inspect_err(|_| remove(&seed)).map(|()| Prepared(None))
        })
        .await
    }

    /// Writes a seed with an empty file system.
    async fn format_seed(&self, definition: &Definition) -> Result<Prepared> {
        let seed = std::path::absolute(self.seed()).map_err(failed("find", &self.seed()))?;
        remove(&seed);
        let task =
            Task::Format(seed, self.space.borrow().0.file_system_bytes(definition.volume_bytes()));
        helper::run(&self.node_context.binary, &task).await.map(|()| Prepared(None))
    }

    /// Prepares a restore at the program's next start. The task outlives an interrupted caller, so it
    /// holds the lock `busy`.
    pub(in crate::databases) async fn stage(
        self,
        source: pending_restore::Source,
        busy: OwnedMutexGuard<()>,
    ) -> Result<Staged> {
        detached(async move {
            let mut staged = Staged::new(self.seed(), busy);
            staged.prepared = Some(self.prepare(source).await?);
            Ok(staged)
        })
        .await
    }

    async fn prepare(&self, source: pending_restore::Source) -> Result<Prepared> {
        match source {
            pending_restore::Source::Time(at_ms) => {
                Ok(Prepared(Some(self.view_at(at_ms).await?.0)))
            }
            pending_restore::Source::File(path) => {
                let source = fs::open(&path).map_err(failed("open", &path))?;
                let prepared =
                    self.write_seed(move |seed| Ok(archive::extract(&source, seed)?)).await?;
                // An archive has checksums, but an image may be anything.
                if !archive::is_archive(&path).map_err(failed("read", &path))? {
                    self.check_seed().await.inspect_err(|_| remove(&self.seed()))?;
                }
                Ok(prepared)
            }
        }
    }

    /// Returns the seed's absolute path, and an empty directory at which a helper can mount it.
    fn seed_for_helper(&self) -> Result<(PathBuf, PathBuf)> {
        let root = mount::directory(&self.node_context.folder, &self.spec.app).join("seed");
        fs::create_private_dir_all(&root).map_err(failed("create", &root))?;
        Ok((std::path::absolute(self.seed()).map_err(failed("find", &self.seed()))?, root))
    }

    async fn check_seed(&self) -> Result<()> {
        let (image, root) = self.seed_for_helper()?;
        let definition = self.latest_definition().await?;
        let volumes =
            definition.iter().flat_map(|it| it.volume.keys().map(Name::to_string)).collect();
        let checked =
            helper::run(&self.node_context.binary, &Task::Check(image, root, volumes)).await;
        checked.map_err(|why| VolumeError::Helper(format!("the image is not used: {why}")))
    }

    /// Replaces the contents. The earlier ones stay in the history.
    pub(in crate::databases) async fn replace(
        &self,
        Prepared(view): &Prepared,
        install: Install,
    ) -> Result<()> {
        if !self.spec.retention.is_zero() {
            // A replica that is not in sync has no state worth a time.
            let _ = self.record_point().await;
        }
        let loaded = self.load(view.as_ref().map_or(Source::Seed, View::source), install).await;
        remove(&self.seed());
        loaded
    }

    async fn prepare_import(&self, import: Import) -> Result<Prepared> {
        let Import { definition, volume, from, overwrite, parts } = import;
        let apps = &self.node_context.folder;
        let from = from.unwrap_or_else(|| {
            crate::databases::path_of(apps, &definition.name, &definition.volume[&volume].path)
        });

        let view = Registry::new(self.node_context.node.cluster()).view().await;
        let view = view?;
        let is_new = view.synced(&self.spec.app, &self.spec.name).is_none()
            && self.position().await.is_none();
        let prepared = if is_new {
            self.format_seed(&definition).await?
        } else {
            // The other volumes keep their files.
            self.check_in_sync().await?;
            let (view, _) = self.snapshot().await?;
            self.write_seed(move |seed| Ok(archive::write_image(&view, seed)?)).await?
        };

        let (image, root) = self.seed_for_helper()?;
        let from = std::path::absolute(&from).map_err(failed("find", &from))?;
        let mut first = [0; BLOCK_BYTES];
        fs::open(&image)
            .and_then(|it| it.read_exact_at(&mut first, 0))
            .map_err(failed("read", &image))?;
        self.grow_if_due(&image, Superblock::read(&first), &definition).await?;

        let limit = self.limit(Some(&definition));
        let parts = parts.unwrap_or_else(|| BTreeMap::from([(PathBuf::new(), from)]));
        let task =
            Task::Import { image, root, volume: volume.to_string(), parts, limit, overwrite };
        helper::run(&self.node_context.binary, &task).await.map(|()| prepared)
    }

    /// Never returns. It creates an empty image when [`first_start`] allows it, or adopts that of a restored
    /// backup.
    pub(super) async fn create_if_new(
        &self,
        mut registered: watch::Receiver<Option<Registered>>,
        not_created: &watch::Sender<NotCreated>,
    ) {
        let mut since = None;
        while registered
            .wait_for(Option::is_some)
            .await
            .is_ok_and(|it| it.iter().all(|it| it.in_sync.is_none()))
        {
            let why = self
                .create_if_due(&mut since, not_created)
                .await
                .unwrap_or_else(|why| Some(why.to_string()));
            not_created.send_modify(|not_created| not_created.why = why);
            sleep(POLL_INTERVAL).await;
        }
        std::future::pending::<()>().await;
    }

    /// Returns why an operator must decide, if so. `since` is when the image first became due.
    async fn create_if_due(
        &self,
        since: &mut Option<Instant>,
        not_created: &watch::Sender<NotCreated>,
    ) -> Result<Option<String>> {
        let _loading = self.loading.lock().await;
        let due_since = since.take();
        if self.position().await.is_some() {
            return Ok(None);
        }

        let backup = self.spec.path.clone();
        if backup.exists() {
            // Until it is loaded, no other node must create an empty image.
            not_created.send_modify(|not_created| not_created.has_files = true);
            let prepared = self.prepare(pending_restore::Source::File(backup.clone())).await?;
            self.replace(&prepared, Install::AsOnlyCopy(0)).await?;
            return fs::remove_file(&backup).map(|()| None).map_err(failed("remove", &backup));
        }

        let node = &self.node_context.node;
        let registry = Registry::new(node.cluster());
        let (Ok(view), Ok(unreachable)) = (registry.view().await, registry.unreachable().await)
        else {
            return Ok(None);
        };
        let Some(definition) = view.app(&self.spec.app).map(|app| &app.definition) else {
            return Ok(None);
        };

        let apps = &self.node_context.folder;
        let is_filled = definition
            .volume
            .keys()
            .any(|name| has_files(&mount::host_path(apps, definition, name)));
        not_created.send_modify(|not_created| not_created.has_files = is_filled);
        let mut reports = view.copies(&self.spec.app, &self.spec.name);
        let filled = reports.find(|(_, report)| report.has_files).map(|(node, _)| node);
        if let Some(node) = filled.or(is_filled.then(|| node.id())) {
            return Ok(Some(format!(
                "it would hide the files at a volume's path on node {}",
                node.short()
            )));
        }

        let unreachable = unreachable.into_iter().find(|node| !view.is_up(*node));
        match first_start::decide(&view, (&self.spec.app, &self.spec.name), node.id(), unreachable)
        {
            Creation::MayBeOn(node) => {
                return Ok(Some(format!("node {} may have it", node.short())));
            }
            Creation::Create => *since = due_since.or(Some(Instant::now())),
            _ => {}
        }

        if since.is_some_and(|since| since.elapsed() >= Duration::from_millis(SETTLE_MS)) {
            self.replace(&self.format_seed(definition).await?, Install::AsOnlyCopy(0)).await?;
            info!(app = %self.spec.app, "created empty volumes, because no node has any");
        }
        Ok(None)
    }

    /// Returns a view with every write that was acknowledged before the call.
    async fn current_view(&self) -> Result<View> {
        self.check_in_sync().await?;
        self.sync_if_mounted().await?;
        Ok(self.snapshot().await?.0)
    }

    /// Returns the increment since `base`, which is empty if nothing has changed, and the view that it leads
    /// to. Returns `None` if it has more than `max_bytes`, or if `base` has given way or is from
    /// before the replica was reopened.
    pub(in crate::databases) async fn increment(
        &self,
        base: Arc<View>,
        max_bytes: u64,
    ) -> Result<Option<(Vec<u8>, Arc<View>)>> {
        if !base.is_of(&self.volume) {
            return Ok(None);
        }
        let (view, _) = self.snapshot().await?;
        let read = blocking(move || {
            let bytes = archive::size(&view, Some(&base))?;
            let mut increment = Vec::new();
            if bytes > max_bytes {
                return Ok(None);
            }
            if bytes > quorate_volume::archive::END_BYTES as u64 {
                archive::write(&view, Some(&base), &mut increment)?;
            }
            Ok(Some((increment, Arc::new(view))))
        });

        match read.await {
            Err(
                VolumeError::Replica(Failure::Replica(Error::GaveWay))
                | VolumeError::Archive(ArchiveError::Replica(Failure::Replica(Error::GaveWay))),
            ) => Ok(None),
            read => read,
        }
    }
}

impl Database {
    /// Replaces the contents while this node has the application's lock, but runs no program.
    pub(in crate::databases) async fn replace_volumes(
        &self,
        registry: &Registry<Cluster>,
        change: Change,
        guard: &Guard,
    ) -> Result<(), procedures::Error<DatabaseError>> {
        let borrowed = self.borrow_volume().await;
        let borrowed =
            borrowed.map_err(|error| procedures::Error::Host(DatabaseError::from(error)))?;
        let volume = &borrowed.volume;

        let _loading = volume.loading.lock().await;
        let mut locked = Locked { volume, guard, change };
        offline::replace(registry, &self.spec.app, &self.spec.name, &mut locked).await
    }

    /// Starts writing an archive of the volumes to a pipe. Returns its size, the pipe, and the state that
    /// it has. After a failure the pipe ends early.
    ///
    /// # Errors
    ///
    /// Fails if this node has no in-sync replica.
    pub async fn archive_volumes(&self) -> Result<(u64, File, Baseline)> {
        let borrowed = self.borrow_volume().await?;
        let view = Arc::new(borrowed.volume.current_view().await?);
        let source = Arc::clone(&view);
        let bytes = blocking(move || Ok(archive::size(&source, None)?)).await?;

        let (reader, writer) = io::pipe().map_err(failed("create", "a pipe".as_ref()))?;
        let source = Arc::clone(&view);
        drop(tokio::task::spawn_blocking(move || {
            let mut output = BufWriter::new(writer);
            let written =
                archive::write(&source, None, &mut output).and_then(|()| Ok(output.flush()?));
            if let Err(error) = written {
                warn!(app = %borrowed.volume.spec.app, %error, "cannot back up the volumes");
            }
            drop(borrowed);
        }));

        Ok((bytes, std::os::fd::OwnedFd::from(reader).into(), Baseline(State::Volume(view))))
    }

    /// Copies files out of a volume. Returns when a past state was recorded.
    ///
    /// # Errors
    ///
    /// Fails if this node does not have that state, or the files cannot be copied. Nothing is left then.
    pub async fn export_volume(&self, export: Export) -> Result<Option<u64>> {
        detached(export_from(self.borrow_volume().await?, export)).await
    }
}

async fn export_from(
    borrowed: Borrowed,
    Export { volume: name, to, path, at_ms }: Export,
) -> Result<Option<u64>> {
    let volume = &borrowed.volume;
    let (view, taken_ms) = match at_ms {
        Some(at_ms) => {
            volume.view_at(at_ms).await.map(|(view, taken_ms)| (view, Some(taken_ms)))?
        }
        None => (volume.current_view().await?, None),
    };

    let own = format!("export-{}", view.id());
    let scratch = volume.spec.folder.join(&own);
    let file =
        fs::open_with(File::options().read(true).write(true).create(true).truncate(true), &scratch);
    let file = file
        .and_then(|file| fs::remove_file(&scratch).map(|()| file))
        .map_err(failed("create", &scratch))?;

    let directory = mount::directory(&volume.node_context.folder, &volume.spec.app).join(own);
    let binary = &volume.node_context.binary;
    let copy = async {
        let (image, root) =
            mount::serve(Arc::new(Scratch::new(view, file)), directory.clone()).await?;
        helper::run(binary, &Task::Export { image, root, volume: name.to_string(), path, to }).await
    };
    let copied = copy.await;
    mount::clean_up(binary, &directory).await?;
    copied.map(|()| taken_ms)
}

//! Restores application databases: as files for a new cluster, or through `app restore` for a running one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_app_host::apply_ownership;
use quorate_app_host::registry::Registry;
use quorate_app_host::secrets::artifacts::Artifact;
use quorate_app_host::secrets::key as secret_key;
use quorate_backup::{Contents, FileOwner, Origin, Part};
use quorate_core::apps::record::{self, App, View};
use quorate_core::apps::restore::consent::{Afterwards, Refusal, admit_app};
use quorate_core::apps::restore::may_be_outdated;
use quorate_core::apps::values::Name;
use quorate_core::procedures::ShortIds;
use quorate_core::procedures::restore::saved_app::{self, SavedDatabases};
use quorate_core::procedures::start::hold;
use quorate_platform::fs::{self, Entry};
use quorate_runtime_tokio::node::cluster::{ClusterError, Item, Read};
use tempfile::TempDir;

use super::increments::{RolledForward, create_directory};
use super::registry::SavedRegistry;
use super::secrets::recover_artifact;
use super::support::{Source, at, blocking, cluster_failure, failure, refused};
use super::{images, program, snapshots};
use crate::app::secrets::missing_secret;
use crate::app::{self, Apps};
use crate::backup_state::TEMPORARY;
use crate::boxed::boxed;
use crate::date::utc;
use crate::declaration::Context;
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::protocol::backup::RestoreOptions;
use crate::protocol::{Code, Failure};
use crate::refusals::procedure_failure;

/// Timeout of each request to the cluster.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A database in the backup.
pub(super) struct SavedDatabase<'a> {
    name: Name,
    part: &'a Part,
    owners: &'a [FileOwner],
}

/// Returns the backup's databases of `app`, or `None` if any of them is missing from the backup.
pub(super) fn databases<'a>(source: &'a Source<'_>, app: &App) -> Option<Vec<SavedDatabase<'a>>> {
    let find = |wanted: &Name| {
        source.manifest.parts.iter().find_map(|part| match &part.contents {
            Contents::Database { app: of, name, owners }
                if of == app.definition.name.as_str() && name == wanted.as_str() =>
            {
                Some(SavedDatabase { name: wanted.clone(), part, owners })
            }
            _ => None,
        })
    };
    app.definition.database.keys().map(find).collect()
}

impl SavedDatabase<'_> {
    /// Returns the path of this database on this node.
    pub(super) fn path(&self, handles: &NodeHandles, app: &App) -> Result<PathBuf, Failure> {
        let database =
            handles.apps.as_ref().and_then(|apps| apps.database(&app.definition, &self.name));
        let no_apps = || refused("this node does not run applications: start it with `--apps`");
        Ok(database.ok_or_else(no_apps)?.path().to_owned())
    }

    /// Writes the file durably at `path`, which must not be in use. Returns a warning if its owner cannot be set.
    pub(super) async fn write(
        &self,
        source: &Source<'_>,
        path: &Path,
    ) -> Result<Option<String>, Failure> {
        let directory = path.parent().unwrap_or(Path::new("/"));
        let created = directory.ancestors().take_while(|above| !above.exists()).count();
        fs::create_dir_all(directory).map_err(at(directory))?;
        // The program's user may be able to rename the directory meanwhile.
        let entry = Entry::of(path).map_err(at(directory))?;
        let beside = entry.path().parent().unwrap_or(directory);
        let temporary = tempfile::Builder::new().prefix(TEMPORARY).tempfile_in(beside);
        let (file, temporary) = temporary.map_err(at(directory))?.into_parts();
        let (file, label) = (Arc::new(file), format!("restoring database `{}`", self.name));
        let (mut reader, mut done) = (source.repository.read(self.part), 0);
        while let Some(chunk) = reader.next().await.map_err(failure)? {
            done += chunk.len() as u64;
            let file = Arc::clone(&file);
            blocking(move || (&*file).write_all(&chunk)).await.map_err(at(path))?;
            source.progress(&label, done, self.part.bytes).await?;
        }
        let target = path.to_owned();
        let publish = move || {
            file.sync_all()?;
            temporary.persist(entry.path())?;
            let mut changed = target.ancestors().skip(1).take(created + 1);
            changed.try_for_each(|directory| fs::open(directory)?.sync_all())
        };
        blocking(publish).await.map_err(at(path))?;
        Ok(set_owners(self.owners, path, created))
    }
}

/// Restores the original owner and mode of a database file and of its `directories` nearest
/// parent directories. Returns a warning on failure.
fn set_owners(owners: &[FileOwner], path: &Path, directories: usize) -> Option<String> {
    let mut warning = None;
    for (path, owner) in path.ancestors().zip(owners).take(directories + 1) {
        let FileOwner { user, group, mode } = owner.clone();
        if let Err(error) = apply_ownership(path, &record::FileOwner { user, group, mode }) {
            warning = Some(format!("set the owner of {} manually: {error}", path.display()));
        }
    }
    warning
}

/// Fails if the database file, its WAL or its journal already exists. SQLite would apply a leftover
/// WAL to the restored database.
pub(super) fn check_vacant(path: &Path) -> Result<(), Failure> {
    for suffix in ["", "-wal", "-journal"] {
        let mut name = path.as_os_str().to_owned();
        name.push(suffix);
        if Path::new(&name).symlink_metadata().is_ok() {
            let name = name.to_string_lossy();
            return Err(refused(format!(
                "{name} already exists, and a restore never overwrites a database: move the file \
                 away. Nothing was changed"
            )));
        }
    }
    Ok(())
}

/// Returns whether the application is defined in the cluster.
pub(super) async fn exists(handles: &NodeHandles, name: &Name) -> Result<bool, Failure> {
    let found = Registry::new(handles.node.cluster()).app(name).await;
    Ok(found.map_err(|error| cluster_failure(handles, &error))?.0.is_some())
}

/// The backup that has an application's databases.
#[derive(Clone, Copy)]
pub(super) struct Data<'a> {
    pub(super) source: &'a Source<'a>,
    /// The same databases after their increments.
    pub(super) rolled: Option<&'a RolledForward>,
}

/// Restores one application into the running cluster, with the databases of `shipped` if that is given.
/// Returns what is left to do.
pub(super) async fn restore(
    handles: &NodeHandles,
    source: &Source<'_>,
    shipped: Option<Data<'_>>,
    name: &Name,
    options: &RestoreOptions,
) -> Result<Vec<String>, Failure> {
    let saved = SavedRegistry::read(source).await?;
    // A snapshot's registry has only the application.
    let is_snapshot = shipped.is_some() || saved.as_ref().is_none_or(|it| it.level.is_none());
    let saved = saved.and_then(|it| Some((it.view.app(name)?.clone(), it.secrets)));
    let (mut saved, secrets) = saved.ok_or_else(|| lacking(&format!("application `{name}`")))?;
    let data = shipped.unwrap_or(Data { source, rolled: None });
    databases(data.source, &saved).ok_or_else(|| lacking(&format!("database of `{name}`")))?;

    let registry = Registry::new(handles.node.cluster());
    let failed = |error| cluster_failure(handles, &error);
    let (before, ..) = registry.app(name).await.map_err(failed)?;
    let admitted = admit_app(&saved, before.as_ref(), options.overwrite, options.stopped);
    let afterwards = admitted.map_err(|refusal| match refusal {
        Refusal::OtherZone => {
            refused(format!("`{name}` belongs to another zone: restore it there"))
        }
        _ => refused(format!("`{name}` was defined in the meantime: run the restore again")),
    })?;
    let mut todo = adapt(handles, &mut saved, before.as_ref()).await?;
    let is_serving = before.as_ref().is_some_and(App::runs) && !options.stopped;
    todo.extend(boxed(|| provide_program(handles, source, &saved, &secrets, is_serving)).await?);

    let files = SavedFiles::unpack(handles, data, &saved).await?;
    todo.extend(boxed(|| images::load(handles, source, Some(name))).await?);
    let outdated = check_outdated(&registry, &saved, &source.manifest.origin, before.is_some());
    let hold = if is_snapshot { None } else { outdated.await.map_err(failed)? };
    let zones = matches!(afterwards, Afterwards::AwaitZones).then(|| zones_advice(name));
    let hold = hold.into_iter().chain(zones).reduce(|all, it| all + ". " + &it);
    let replaced =
        saved_app::replace(&registry, &files, &saved, before.as_ref(), hold.as_deref()).await;
    replaced.map_err(|error| procedure_failure(handles.node.id(), name, error, &ShortIds))?;
    todo.extend(files.warnings.take());

    match (hold, afterwards) {
        (Some(reason), _) => todo.push(reason),
        (None, Afterwards::Start) => {
            let apps = apps(handles);
            boxed(|| apps.start(name, false)).await?;
        }
        (None, _) => todo.push(format!("`{name}` is stopped: `quorate app start {name}`")),
    }
    Ok(todo)
}

pub(super) fn lacking(what: &str) -> Failure {
    Failure::new(Code::NotFound, format!("the backup has no {what}"))
}

/// Checks that the cluster can have `saved` in place of `before`, and changes its placement if necessary.
/// Returns what is left to do.
pub(super) async fn adapt(
    handles: &NodeHandles,
    saved: &mut App,
    before: Option<&App>,
) -> Result<Vec<String>, Failure> {
    let view = Registry::new(handles.node.cluster()).view().await;
    let view = view.map_err(|error| cluster_failure(handles, &error))?;
    check_paths(&view, saved)?;
    // Unlike `app apply`, a restore does not wait for unreachable members: they may be why it is needed.
    saved.definition.check_supported(&view, &[]).map_err(|why| refused(why.to_string()))?;
    if view.app(&saved.definition.name).is_none() {
        check_foreign_files(handles, &view, saved)?;
    }

    let mut todo = Vec::from_iter(unpin(handles, saved, before).await?);
    todo.extend(match before {
        Some(before) => reverted_keys(before, saved),
        None => shared_snapshots_advice(saved),
    });
    Ok(todo)
}

/// Fails if a file is at an absolute path of a new application. It may belong to another cluster on this machine.
fn check_foreign_files(handles: &NodeHandles, view: &View, app: &App) -> Result<(), Failure> {
    let Some(apps) = &handles.apps else { return Ok(()) };
    for (name, settings) in &app.definition.database {
        let is_new = view.synced(&app.definition.name, name).is_none();
        if is_new
            && settings.path.starts_with('/')
            && let Some(database) = apps.database(&app.definition, name)
        {
            check_vacant(database.path())?;
        }
    }
    Ok(())
}

/// Gives the cluster the secrets and the artifact of `saved` that it lacks. Returns advice for those that the
/// backup lacks too, or fails if that would take down an application that `is_serving`.
pub(super) async fn provide_program(
    handles: &NodeHandles,
    source: &Source<'_>,
    saved: &App,
    secrets: &[Item],
    is_serving: bool,
) -> Result<Vec<String>, Failure> {
    let mut todo = boxed(|| program::restore(handles, source, &saved.definition, secrets)).await?;
    todo.extend(check_artifact(handles, saved, secrets, is_serving).await?);
    todo.extend(missing_secrets(handles, saved, is_serving).await?);
    Ok(todo)
}

/// Returns why `app` must not start on the data of `backup`, and what to do, if its snapshots may be newer.
pub(super) async fn check_snapshots(app: &App, backup: &Origin) -> Option<String> {
    let settings = app.definition.snapshots.clone()?;
    let name = app.definition.name.clone();
    let location = snapshots::location(&settings, &name);
    let newest = snapshots::newest(settings, name.clone()).await;
    let shipped_ms = newest.as_ref().map(|it| it.as_ref().map_or(0, snapshots::shipped_ms));
    if !may_be_outdated(backup.created_ms, shipped_ms.ok()) {
        return None;
    }
    let why = match shipped_ms {
        Ok(shipped_ms) => format!("have newer data, up to {}", utc(shipped_ms)),
        Err(why) => format!("may have newer data, but cannot be read ({why})"),
    };
    // Another mesh's snapshot may be from a rehearsal, so the operator must choose.
    let own = newest.ok().flatten().filter(|it| it.mesh == backup.mesh);
    let id = own.map_or_default(|it| format!(" --id {} --increments", it.id));
    Some(format!(
        "`{name}` is stopped because its snapshots {why}. Restore them with `quorate backup restore \
         {location} --app {name}{id}`, or accept the backup's data with `quorate app start {name} --force`"
    ))
}

/// Like [`check_snapshots`], for one application of a full backup. A user who replaces live data has chosen its time.
async fn check_outdated(
    registry: &Registry,
    saved: &App,
    backup: &Origin,
    exists: bool,
) -> Result<Option<String>, ClusterError> {
    if exists && hold(registry.cluster(), &saved.definition.name).await?.is_none() {
        return Ok(None);
    }
    Ok(check_snapshots(saved, backup).await)
}

/// Returns advice if the store lacks the artifact of `saved`, or fails if that would take down an
/// application that `is_serving`.
async fn check_artifact(
    handles: &NodeHandles,
    saved: &App,
    secrets: &[Item],
    is_serving: bool,
) -> Result<Option<String>, Failure> {
    let Some(artifact) = Artifact::of(&saved.definition) else { return Ok(None) };
    let name = &saved.definition.name;
    if recover_artifact(handles, &artifact, secrets).await? {
        return Ok(None);
    }
    let why = format!("the cluster no longer has the artifact that `{name}` had in this backup");
    match is_serving {
        true => Err(refused(format!(
            "{why}, so it could not start: restore it with `--stopped`, `quorate app apply` a version \
             that fits the data, and start it. Nothing was changed"
        ))),
        false if saved.definition.stack.is_some() => {
            Ok(Some(format!("{why}: `quorate deploy` its file")))
        }
        false => Ok(Some(format!("{why}: `quorate app apply` its file"))),
    }
}

/// Names the keys of the definition that the restore takes back, such as `snapshots` that were added since.
fn reverted_keys(before: &App, saved: &App) -> Option<String> {
    let [current, restored] = [before, saved]
        .map(|app| serde_json::to_value(&app.definition).expect("a definition is valid JSON"));
    let keys = current.as_object()?.keys().chain(restored.as_object()?.keys());
    let changed: BTreeSet<&str> =
        keys.map(String::as_str).filter(|key| current[key] != restored[key]).collect();
    (!changed.is_empty()).then(|| {
        format!(
            "the restore has reset or removed `{}` in the definition of `{}`: to keep the later \
             settings, `quorate app apply` your current file",
            Vec::from_iter(changed).join("`, `"),
            saved.definition.name
        )
    })
}

/// Warns that a restored copy, as in a rehearsal, takes its snapshots where the original does.
pub(super) fn shared_snapshots_advice(app: &App) -> Option<String> {
    let name = &app.definition.name;
    let location = &app.definition.snapshots.as_ref()?.to;
    Some(format!(
        "if the original `{name}` still runs, change `snapshots.to` of this copy: both would write to {location}"
    ))
}

/// Returns advice for each secret that `saved` needs and the cluster lacks.
async fn missing_secrets(
    handles: &NodeHandles,
    saved: &App,
    is_serving: bool,
) -> Result<Vec<String>, Failure> {
    let mut todo = Vec::new();
    for name in saved.definition.all_secrets().collect::<Vec<_>>() {
        let found = handles.node.cluster().get(secret_key(name.as_str()), Read::Linearizable).await;
        if found.map_err(|error| cluster_failure(handles, &error))?.1.is_none() {
            if is_serving && saved.definition.version_secrets().any(|it| it == name) {
                let what = match saved.definition.stack {
                    Some(_) => "Compose project",
                    None => "variables from `env_file`",
                };
                return Err(refused(format!(
                    "the cluster no longer has the {what} that `{}` had in this backup, so it could not \
                     start: restore it with `--stopped`, and `quorate deploy` a version that fits the data. \
                     Nothing was changed",
                    saved.definition.name
                )));
            }
            todo.push(format!("the cluster lacks {}", missing_secret(&saved.definition, name)));
        }
    }
    Ok(todo)
}

/// Replaces placement on nodes that this mesh does not have by the `current` placement. Returns advice if there is none.
async fn unpin(
    handles: &NodeHandles,
    saved: &mut App,
    current: Option<&App>,
) -> Result<Option<String>, Failure> {
    let definition = &mut saved.definition;
    if are_members(handles, &definition.place.nodes).await? {
        return Ok(None);
    }
    let nodes = current.map(|app| app.definition.place.nodes.clone());
    definition.place.nodes = nodes.unwrap_or_default();
    let name = &definition.name;
    Ok(current.is_none().then(|| {
        format!(
            "`{name}` was pinned to nodes that this mesh does not have: set `place.nodes` again"
        )
    }))
}

/// Fails if another application uses one of the database files of `saved`, for example after a
/// rename.
fn check_paths(view: &View, saved: &App) -> Result<(), Failure> {
    let paths = saved.definition.database.values().map(|database| Path::new(&database.path));
    for path in paths.filter(|path| path.is_absolute()) {
        for (name, other) in view.apps().filter(|(name, _)| **name != saved.definition.name) {
            if other.definition.database.values().any(|database| Path::new(&database.path) == path)
            {
                let path = path.display();
                return Err(refused(format!(
                    "{path} is now the database of `{name}`: remove that application first"
                )));
            }
        }
    }
    Ok(())
}

pub(super) fn zones_advice(name: &Name) -> String {
    format!(
        "`{name}` had standby zones and is stopped. If none of them runs it, `quorate app start {name} --force` and invite them again"
    )
}

async fn are_members(handles: &NodeHandles, nodes: &[String]) -> Result<bool, Failure> {
    let members = handles.node.quick_status().await.map_err(node_failure)?.members;
    Ok(nodes.iter().all(|node| members.iter().any(|member| member.node.to_string() == *node)))
}

/// Advice that steps collect while they share a reference.
#[derive(Clone, Debug, Default)]
pub(super) struct Advice(Arc<Mutex<Vec<String>>>);

impl Advice {
    pub(super) fn extend(&self, more: impl IntoIterator<Item = String>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(more);
    }

    pub(super) fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Where a database belongs on this node.
struct Place {
    path: PathBuf,
    /// The number of its directories that the restore creates.
    directories: usize,
    owners: Vec<FileOwner>,
}

/// The backup's databases, each in a file of its name.
pub(super) struct SavedFiles<'a> {
    handles: &'a NodeHandles,
    app: Name,
    /// Absent if there is no data to restore.
    directory: Option<TempDir>,
    places: BTreeMap<Name, Place>,
    /// The owners that could not be set.
    pub(super) warnings: Advice,
}

impl<'a> SavedFiles<'a> {
    /// Creates an empty set, whose restore changes no data.
    pub(super) fn none(handles: &'a NodeHandles, app: &App) -> SavedFiles<'a> {
        SavedFiles {
            handles,
            app: app.definition.name.clone(),
            directory: None,
            places: BTreeMap::new(),
            warnings: Advice::default(),
        }
    }

    pub(super) async fn unpack(
        handles: &'a NodeHandles,
        Data { source, rolled }: Data<'_>,
        app: &App,
    ) -> Result<SavedFiles<'a>, Failure> {
        let mut files = SavedFiles::none(handles, app);
        let directory = create_directory(&handles.data)?;
        let all = databases(source, app);
        for database in all.ok_or_else(|| lacking(&format!("database of `{}`", files.app)))? {
            let path = database.path(handles, app)?;
            let file = directory.path().join(database.name.as_str());
            match rolled.and_then(|it| it.path(&database.part.contents)) {
                Some(rolled) => fs::rename(&rolled, &file).map_err(at(&file))?,
                None => drop(database.write(source, &file).await?),
            }

            let created = path.ancestors().take_while(|above| !above.exists()).count();
            if let Some(directories) = created.checked_sub(1) {
                let owners = database.owners.to_vec();
                files.places.insert(database.name, Place { path, directories, owners });
            }
        }
        files.directory = Some(directory);
        Ok(files)
    }
}

impl SavedDatabases for SavedFiles<'_> {
    type Error = Failure;

    async fn restore(&self, database: &Name, is_confirmed: bool) -> Result<(), Failure> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let from = directory.path().join(database.as_str()).to_string_lossy().into_owned();
        let (apps, source) = (apps(self.handles), app::restore::source(None, Some(from))?);
        let restored =
            boxed(|| apps.restore_here(&self.app, Some(database), source, is_confirmed)).await;

        // A second attempt would find the directories in place, and leave their owners alone.
        let place = self.places.get(database).filter(|it| is_confirmed && it.path.exists());
        self.warnings.extend(place.and_then(|it| set_owners(&it.owners, &it.path, it.directories)));
        restored.map(drop)
    }
}

fn apps(handles: &NodeHandles) -> Apps<'_> {
    Apps::new(Context { handles, timeout: TIMEOUT })
}

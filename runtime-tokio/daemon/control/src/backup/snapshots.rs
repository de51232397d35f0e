//! Snapshots: backups of one application.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_app_host::Baseline;
use quorate_app_host::registry::Registry;
use quorate_backup::{Contents, Location, Origin, Passphrase, Repository, Writer};
use quorate_core::apps::definition::snapshots::{Snapshots, Stored};
use quorate_core::apps::record::{Key, View};
use quorate_core::apps::values::Name;
use quorate_core::procedures::backup::location::{Newest, find_newest, prune};
use quorate_core::procedures::backup::parts::Copied;
use quorate_core::procedures::restore_marker::is_marked;
use quorate_runtime_tokio::node::cluster::Read;

use super::databases::from_any_replica;
use super::increments::Chains;
use super::records::add_item;
use super::save::Saver;
use super::setting::{self, APPS, CLUSTER, Setting};
use super::support::{self, cluster_failure, refused, send_bytes};
use super::wanted::{Scope, Wanted};
use super::{mounted, program, secrets};
use crate::app::{missing, restoring};
use crate::date::now_ms;
use crate::failures::node_failure;
use crate::handles::{NodeHandles, Replies, blocking};
use crate::protocol::backup::{CreatedDoc, ExportReply, PartEndDoc};
use crate::protocol::{Code, Failure};

/// The longest time for which a restore waits to list an application's snapshots.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of each database, in the order in which they are copied.
pub(super) type Checksums = Vec<(Name, Baseline)>;

/// Where an application's snapshots are, or the backups of the cluster's part.
pub(crate) struct Destination {
    settings: Snapshots,
    pub(crate) location: Location,
    passphrase: Option<Passphrase>,
}

impl Destination {
    /// Returns where the commands for snapshots look: at the definition's location, or else the cluster's.
    pub(crate) async fn of(
        handles: &NodeHandles,
        view: &View,
        name: &Name,
    ) -> Result<Destination, Failure> {
        match fallback(handles, view, name).await? {
            Some(setting) => Destination::in_setting(&setting, Some(name)).await,
            None => Destination::in_definition(view, name).await,
        }
    }

    /// Returns the place of an application at the cluster's location, or else that of the cluster's part.
    pub(super) async fn in_setting(
        setting: &Setting,
        app: Option<&Name>,
    ) -> Result<Destination, Failure> {
        let root = setting.root()?;
        if let Location::Folder(folder) = root.clone() {
            off_runtime(move || check_mounted(&folder)).await?;
        }
        let location = match app {
            Some(name) => setting::app_place(&root, name),
            None => setting::cluster_place(&root),
        };
        Ok(Destination {
            settings: rules(setting),
            location,
            passphrase: Some(setting.passphrase()?),
        })
    }

    async fn in_definition(view: &View, name: &Name) -> Result<Destination, Failure> {
        let settings = view.app(name).ok_or_else(|| missing(name))?.definition.snapshots.clone();
        let settings = settings.ok_or_else(|| refused(format!(
            "`{name}` has no location for snapshots: run `quorate backup enable LOCATION`, or add \
             `snapshots.to` to its definition"
        )))?;
        let name = name.clone();
        off_runtime(move || Destination::at(settings, &name)).await
    }

    fn at(settings: Snapshots, name: &Name) -> Result<Destination, Failure> {
        if settings.to.starts_with('/') && !Path::new(&settings.to).is_dir() {
            return Err(refused(format!(
                "{} is no directory on this node: create or mount it",
                settings.to
            )));
        }
        let location = location(&settings, name);
        let read = |file: &Path| {
            let text = std::fs::read(file).map_err(|error| error.to_string());
            let passphrase =
                text.and_then(|text| Passphrase::new(&text).map_err(|error| error.to_string()));
            passphrase.map_err(|why| {
                refused(format!(
                    "cannot use `snapshots.passphrase_file`, {}: {why}",
                    file.display()
                ))
            })
        };
        let passphrase =
            settings.passphrase_file.as_ref().map(|it| read(it.as_ref())).transpose()?;
        Ok(Destination {
            settings,
            location: Location::parse(location.as_ref()).map_err(failure)?,
            passphrase,
        })
    }

    pub(crate) async fn open(&self) -> Result<Repository, Failure> {
        Repository::open(&self.location, self.passphrase.clone()).await.map_err(failure)
    }

    /// Deletes expired snapshots and unneeded increments.
    pub(super) async fn prune(&self, created: &mut CreatedDoc) {
        match self.open().await {
            Ok(repository) => self.prune_in(&repository, created).await,
            Err(failure) => created.retention_error = Some(failure.message),
        }
    }

    /// The same in a repository that is open already.
    pub(super) async fn prune_in(&self, repository: &Repository, created: &mut CreatedDoc) {
        if let Err(failure) = self.try_prune(repository, created).await {
            created.retention_error = Some(failure.message);
        }
    }

    async fn try_prune(
        &self,
        repository: &Repository,
        created: &mut CreatedDoc,
    ) -> Result<(), Failure> {
        let latest = Stored::from(&created.backup);
        let pruned = prune(&Chains(repository), &self.settings, &latest).await;
        if let Some(collected) = pruned.map_err(failure)? {
            created.retention_error = collected.postponed.filter(|_| collected.is_blocked);
            created.deleted = collected.deleted;
        }
        Ok(())
    }
}

/// Returns the cluster's setting, if the application has no `snapshots` of its own.
async fn fallback(
    handles: &NodeHandles,
    view: &View,
    name: &Name,
) -> Result<Option<Setting>, Failure> {
    match view.app(name).ok_or_else(|| missing(name))?.definition.snapshots {
        Some(_) => Ok(None),
        None => setting::current(handles).await,
    }
}

/// Returns the intervals and the retention that apply at the cluster's location.
pub(super) fn rules(setting: &Setting) -> Snapshots {
    let mut rules = Snapshots::default();
    rules.to.clone_from(&setting.location);
    rules.keep = setting.keep;
    rules
}

/// Refuses the mount point of a disk that is not mounted, where backups would fill the node's own.
fn check_mounted(folder: &Path) -> Result<(), Failure> {
    if [APPS, CLUSTER].iter().all(|it| folder.join(it).is_dir()) {
        return Ok(());
    }
    Err(Failure::storage(format!(
        "{0} has none of the earlier backups: mount its disk. If they were deleted on purpose, start \
         again with `quorate backup enable {0}`",
        folder.display()
    )))
}

pub(super) fn location(settings: &Snapshots, name: &Name) -> String {
    format!("{}/{name}/", settings.to.trim_end_matches('/'))
}

/// Returns the time up to which a snapshot and its increments have the commits.
pub(super) fn shipped_ms(snapshot: &Stored) -> u64 {
    snapshot.reaches_ms()
}

/// Returns the snapshot of an application that has the newest data. Fails if that may be a damaged one.
pub(super) async fn newest(settings: Snapshots, name: Name) -> Result<Option<Stored>, Failure> {
    let lookup = async {
        let destination = off_runtime(move || Destination::at(settings, &name)).await?;
        let repository = match destination.open().await {
            Err(why) if why.code == Code::NotFound => return Ok(None),
            opened => opened?,
        };
        match find_newest(&Chains(&repository)).await.map_err(failure)? {
            Newest::Nowhere => Ok(None),
            Newest::In(snapshot) => Ok(Some(snapshot)),
            Newest::Damaged(id) => Err(Failure::storage(format!("the latest, {id}, is damaged"))),
        }
    };
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
    found.map_err(|_| Failure::new(Code::Storage, "their location does not answer"))?
}

/// Runs `work` on another thread, because a network folder may hang.
async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let done = blocking(move || Ok(work())).await;
    done.map_err(|error| Failure::new(Code::Failed, error.to_string()))?
}

/// Converts an error, whose advice is for `quorate backup`.
pub(crate) fn failure(error: quorate_backup::Error) -> Failure {
    let failure = support::failure(error);
    let message = failure.message.replace("--passphrase-file", "`snapshots.passphrase_file`");
    Failure {
        message: message.replace("quorate backup list", "quorate app snapshot list"),
        ..failure
    }
}

pub(crate) async fn view(handles: &NodeHandles) -> Result<View, Failure> {
    Registry::new(handles.node.cluster())
        .view()
        .await
        .map_err(|error| cluster_failure(handles, &error))
}

pub(crate) async fn create(
    handles: &NodeHandles,
    name: &Name,
    scheduled: bool,
) -> Result<CreatedDoc, Failure> {
    let setting = fallback(handles, &view(handles).await?, name).await?;
    let (destination, mut created, _) = store(handles, name, setting.as_ref(), scheduled).await?;
    destination.prune(&mut created).await;
    Ok(created)
}

/// Takes a snapshot without pruning, at the location of `setting` or else at the definition's. It has
/// checksums if all of its databases came from this node.
pub(super) async fn store(
    handles: &NodeHandles,
    name: &Name,
    setting: Option<&Setting>,
    scheduled: bool,
) -> Result<(Destination, CreatedDoc, Option<Checksums>), Failure> {
    let (view, mut checksums) = (&view(handles).await?, None);
    let destination = match setting {
        Some(setting) => Destination::in_setting(setting, Some(name)).await?,
        None => Destination::in_definition(view, name).await?,
    };
    let in_folder = |work: fn(&Path, &Name, &Path) -> Result<(), Failure>| {
        let folder = PathBuf::from(&destination.settings.to);
        let folder = Some(folder).filter(|it| it.is_absolute() && setting.is_none());
        let data = handles.data.clone();
        let name = name.clone();
        off_runtime(move || folder.map_or(Ok(()), |folder| work(&data, &name, &folder)))
    };
    if scheduled {
        in_folder(mounted::check).await?;
    }
    let writer = Writer::create(&destination.location, destination.passphrase.clone(), false).await;
    let (mut saver, found) = (Saver::new(writer.map_err(failure)?), &mut checksums);
    // From here on, the writer notices an unmount itself.
    if scheduled {
        in_folder(mounted::check).await?;
    }
    // At the cluster's location, the cluster's part has the program.
    let wanted = if setting.is_none() { Some(saver.wanted(Scope::Everything).await) } else { None };
    let export = |replies| async move {
        *found = contents(handles, view, name, wanted.as_ref(), &replies).await?;
        Ok(())
    };
    saver.take_all(export).await?;
    let created = saver.finish(scheduled, None).await?;
    in_folder(mounted::remember).await?;
    Ok((destination, created, checksums))
}

/// Streams a backup whose registry has only this application.
async fn contents(
    handles: &NodeHandles,
    view: &View,
    name: &Name,
    wanted: Option<&Wanted>,
    replies: &Replies<ExportReply>,
) -> Result<Option<Checksums>, Failure> {
    let (cluster, failed) = (handles.node.cluster(), |error| cluster_failure(handles, &error));
    if is_marked(&cluster, name, Read::Linearizable).await.map_err(failed)? {
        return Err(refused(restoring::explanation(name.as_str())));
    }
    let founding = handles.node.quick_status().await.map_err(node_failure)?.founding;
    let mesh = founding.map_or_default(|it| it.store().to_string());
    let origin = Origin {
        mesh,
        node: handles.node.id().to_string(),
        created_ms: now_ms(),
        scheduled: false,
    };
    replies.send(origin).await?;
    let (revision, item) =
        cluster.get(Key::App(name.clone()).text(), Read::Linearizable).await.map_err(failed)?;
    let (item, app) = item.zip(view.app(name)).ok_or_else(|| missing(name))?;
    let saved = secrets::of_app(handles, &app.definition, &item, wanted).await?;
    let mut out = Vec::new();
    add_item(&mut out, item);
    for secret in saved {
        add_item(&mut out, secret);
    }
    send_bytes(replies, out.into()).await?;
    replies.send(PartEndDoc { contents: Contents::Registry { revision }, keys: 0 }).await?;
    if let Some(wanted) = wanted {
        Box::pin(program::export(handles, view, &app.definition, wanted, replies)).await?;
    }

    let mut checksums = Vec::new();
    for database in app.definition.copy_order().collect::<Vec<_>>() {
        let pages = current(handles, view, (name, database), replies).await?;
        checksums.push(pages.map(|pages| (database.clone(), pages)));
    }
    Ok(checksums.into_iter().collect())
}

/// Streams the current state of a database.
pub(crate) async fn current(
    handles: &NodeHandles,
    view: &View,
    (app, name): (&Name, &Name),
    replies: &Replies<ExportReply>,
) -> Result<Option<Baseline>, Failure> {
    match from_any_replica(handles, view, (app, name), replies).await? {
        Copied::Delivered(baseline) => Ok(baseline),
        Copied::Undelivered(why) => Err(Failure::new(
            Code::Failed,
            format!("no replica has delivered the database `{name}` of `{app}`: {why}"),
        )),
    }
}

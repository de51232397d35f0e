//! Reads an application's data from `LOCATION/apps/NAME`: a snapshot, and its increments.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_backup::{Listing, Repository};
use quorate_core::apps::definition::snapshots::Stored;
use quorate_core::apps::record::App;
use quorate_core::apps::values::Name;
use quorate_core::procedures::restore::choice;
use quorate_core::procedures::restore::new_app::{Arrival, Provenance, arrival_key};
use tokio::time::timeout;

use crate::backup::app::{self, Data};
use crate::backup::increments::{self, RolledForward};
use crate::backup::registry::SavedRegistry;
use crate::backup::setting::Setting;
use crate::backup::support::{Source, failure, refused};
use crate::date::utc;
use crate::handles::NodeHandles;
use crate::protocol::Failure;
use crate::protocol::backup::BackupDoc;

/// Interval between reports of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The location of a cluster's backups, and the time to go back to.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) setting: &'a Setting,
    pub(super) at_ms: Option<u64>,
    pub(super) allow_incomplete: bool,
}

/// An application's databases on this node.
pub(super) struct Shipped<'a> {
    snapshot: Source<'a>,
    rolled: RolledForward,
    pub(super) todo: Vec<String>,
}

/// A snapshot, and how far to follow its increments.
struct Chain {
    snapshot: BackupDoc,
    limit_ms: Option<u64>,
    /// Whether a later snapshot was passed over because it is incomplete.
    skips_incomplete: bool,
}

/// Returns an application's repository, its listing, and the summary of each snapshot.
pub(super) async fn list(
    setting: &Setting,
    name: &Name,
) -> Result<(Repository, Listing, Vec<BackupDoc>), Failure> {
    let repository = setting.open_app(name).await?;
    let listing = repository.list().await.map_err(failure)?;
    let all = increments::describe(&repository, &listing).await?;
    Ok((repository, listing, all))
}

impl Place<'_> {
    /// Downloads the data of `app`, which is in the backup `cluster`. Returns `None` if none was shipped.
    pub(super) async fn download<'a>(
        self,
        handles: &NodeHandles,
        (cluster, saved): (&Source<'a>, &SavedRegistry),
        app: &App,
    ) -> Result<Option<Shipped<'a>>, Failure> {
        let name = &app.definition.name;
        let (repository, listing, all) = list(self.setting, name).await?;
        if let Some(id) = listing.damaged_latest().filter(|_| !self.allow_incomplete) {
            return Err(Failure::storage(format!(
                "the latest snapshot of `{name}`, {id}, is damaged: accept an earlier one with --allow-incomplete"
            )));
        }
        let Some(chain) = self.choose(&all, &cluster.manifest.origin.mesh, saved, name) else {
            return Ok(None);
        };

        let manifest = repository.manifest(&chain.snapshot.id).await.map_err(failure)?;
        let snapshot = Source { repository, manifest, replies: cluster.replies };
        let mut todo = Vec::from_iter(self.compare(&snapshot, (cluster, saved), name).await?);
        todo.extend(chain.skips_incomplete.then(|| {
            format!("a later snapshot of `{name}` is incomplete, and is used only with --allow-incomplete")
        }));

        let rolled = roll(handles, &snapshot, &chain, name).await?;
        if let Some(why) = &rolled.defect {
            let lost =
                format!("`{name}` lacks the changes after {}, because {why}", utc(rolled.until_ms));
            if !self.allow_incomplete {
                return Err(Failure::storage(format!(
                    "{lost}: accept that with --allow-incomplete"
                )));
            }
            todo.push(lost);
        }
        Ok(Some(Shipped { snapshot, rolled, todo }))
    }

    /// Chooses among the snapshots of `mesh`. Until that has shipped any, it has the data that it was restored from.
    fn choose(
        self,
        all: &[BackupDoc],
        mesh: &str,
        saved: &SavedRegistry,
        name: &Name,
    ) -> Option<Chain> {
        let every: Vec<Stored> = all.iter().map(Stored::from).collect();
        let mut usable = every.clone();
        usable.retain(|it| it.is_complete || self.allow_incomplete);
        let of_mesh = |mesh: &str, limit_ms: Option<u64>| {
            let id = &usable[choice::snapshot(&usable, mesh, limit_ms)?].id;
            let newest = &every[choice::snapshot(&every, mesh, limit_ms)?].id;
            let snapshot = all.iter().find(|it| it.id == *id)?.clone();
            Some(Chain { snapshot, limit_ms, skips_incomplete: newest != id })
        };

        of_mesh(mesh, self.at_ms).or_else(|| {
            let arrival: Arrival = serde_json::from_slice(saved.value(&arrival_key(name))?).ok()?;
            let Provenance { mesh, until_ms } = arrival.data?;
            of_mesh(&mesh, Some(self.at_ms.map_or(until_ms, |at_ms| at_ms.min(until_ms))))
        })
    }

    /// Warns if the snapshot is of another version than the cluster's backup, or fails if it does not fit that.
    async fn compare(
        self,
        snapshot: &Source<'_>,
        (cluster, saved): (&Source<'_>, &SavedRegistry),
        name: &Name,
    ) -> Result<Option<String>, Failure> {
        let Some(defined) = saved.view.app(name) else { return Ok(None) };
        if app::databases(snapshot, defined).is_none() {
            let place = format!("{}/apps/{name}", self.setting.location.trim_end_matches('/'));
            return Err(refused(format!(
                "the data of `{name}` is from a version with other databases: restore that version with \
                 `quorate backup restore {place} --app {name} --id {} --increments`",
                snapshot.manifest.id
            )));
        }

        let is_related = snapshot.manifest.origin.mesh == cluster.manifest.origin.mesh;
        let own = SavedRegistry::read(snapshot).await?.unwrap_or_default();
        let differs = own.view.app(name).is_some_and(|it| it.definition != defined.definition);
        Ok((is_related && differs).then(|| {
            format!("`{name}` was changed close to that time, and its data is from another version: check it")
        }))
    }
}

async fn roll(
    handles: &NodeHandles,
    snapshot: &Source<'_>,
    chain: &Chain,
    name: &Name,
) -> Result<RolledForward, Failure> {
    let count = chain.snapshot.increments.map_or(0, |it| it.count);
    let directory = increments::create_directory(&handles.data)?;
    let done = AtomicU64::new(0);
    let mut rolling = pin!(increments::roll_forward_in(
        (&snapshot.repository, &snapshot.manifest),
        (count, chain.limit_ms.unwrap_or(u64::MAX)),
        (&handles.data, directory),
        |bytes| done.store(bytes, Ordering::Relaxed),
    ));

    let (label, total) = (format!("reading the data of `{name}`"), chain.snapshot.bytes);
    loop {
        if let Ok(rolled) = timeout(PROGRESS_INTERVAL, &mut rolling).await {
            return rolled;
        }
        snapshot.progress(&label, done.load(Ordering::Relaxed).min(total), total).await?;
    }
}

impl Shipped<'_> {
    pub(super) fn data(&self) -> Data<'_> {
        Data { source: &self.snapshot, rolled: Some(&self.rolled) }
    }

    pub(super) fn provenance(&self) -> Provenance {
        let mesh = self.snapshot.manifest.origin.mesh.clone();
        Provenance { mesh, until_ms: self.rolled.until_ms }
    }
}

//! Restores from the [location of a cluster's backups](crate::backup::setting), which the node reads itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_backup::{Contents, Listing, Manifest, Repository};
use quorate_core::apps::definition::snapshots::Stored;
use quorate_core::apps::values::Name;
use quorate_core::procedures::restore::choice::{self, Choice};
use quorate_core::procedures::restore::empty_cluster::{self, Restoration};
use quorate_core::procedures::restore::new_app::{self, Arrival, State};
use tokio::time::timeout;

use super::arrivals::Arrivals;
use super::running;
use super::shipped::{self, Place, Shipped};
use crate::backup::registry::SavedRegistry;
use crate::backup::setting::{self, Setting};
use crate::backup::support::{Source, backups, cluster_failure, failure, refused};
use crate::backup::{app, stage};
use crate::boxed::boxed;
use crate::date::utc;
use crate::failures::node_failure;
use crate::handles::{NodeHandles, Replies};
use crate::protocol::Failure;
use crate::protocol::backup::{BackupDoc, ProgressDoc, RestoreOptions, RestoreScope, RestoredDoc};
use crate::protocol::restore::{ArrivedDoc, QuestionDoc, Selection};

/// Maximum time to wait for a backup, or for the node to notice that an earlier restore was interrupted.
const BUSY_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) enum Answer {
    Asks(QuestionDoc),
    Restored(Box<RestoredDoc>),
}

impl Answer {
    fn restored((todo, arrived): (Vec<String>, ArrivedDoc), manifest: &Manifest) -> Answer {
        let left_out = manifest.missing.clone();
        Answer::Restored(Box::new(RestoredDoc { todo, left_out, arrived: Some(arrived) }))
    }
}

/// The backups in `LOCATION/cluster`, and what the caller wants from them.
struct Layout<'a> {
    handles: &'a NodeHandles,
    setting: &'a Setting,
    selection: &'a Selection,
    options: &'a RestoreOptions,
    replies: &'a Replies<ProgressDoc>,
    repository: Repository,
    listing: Listing,
}

/// One of them.
struct Chosen {
    manifest: Manifest,
    /// The time to which the applications' data goes back, unless it is the latest.
    at_ms: Option<u64>,
    /// The reasons to ask first.
    doubts: Vec<String>,
}

pub(crate) async fn restore(
    handles: &NodeHandles,
    setting: &Setting,
    selection: &Selection,
    options: &RestoreOptions,
    replies: &Replies<ProgressDoc>,
) -> Result<Answer, Failure> {
    let busy = timeout(BUSY_TIMEOUT, backups(handles)?.busy().lock()).await;
    let _busy =
        busy.map_err(|_| refused("a restore or a backup is running: wait for it to finish"))?;
    if !handles.node.quick_status().await.map_err(node_failure)?.in_cluster {
        return Err(refused(
            "these backups are restored into a running cluster: start its nodes as usual, or run \
             `quorate cluster init` here",
        ));
    }

    let repository = setting.open_cluster().await?;
    let listing = repository.list().await.map_err(failure)?;
    if listing.backups.is_empty() {
        return Err(Failure::not_found(format!(
            "this node finds no intact backup at {}: a folder must be at that path on the node's machine",
            setting.location
        )));
    }
    let layout = Layout { handles, setting, selection, options, replies, repository, listing };
    match &options.scope {
        RestoreScope::All => boxed(|| layout.restore_all()).await,
        RestoreScope::App { name } => {
            let name = name.parse::<Name>().map_err(|it| Failure::usage(it.to_string()))?;
            boxed(|| layout.restore_app(&name)).await
        }
        RestoreScope::Store { .. } => {
            Err(Failure::usage("a store is restored from LOCATION/cluster"))
        }
    }
}

fn stored(manifest: &Manifest) -> Stored {
    Stored::from(&BackupDoc::from(manifest))
}

impl<'a> Layout<'a> {
    async fn restore_all(&self) -> Result<Answer, Failure> {
        let handles = self.handles;
        if handles.node.cluster().is_external() {
            return Err(running::external_registry());
        }
        let chosen = self.choose(None).await?;
        let begun = running::check(handles, &chosen.manifest.origin, chosen.at_ms).await?;
        if let Some(question) = self.question(&chosen) {
            return Ok(question);
        }

        let source = self.open(&chosen.manifest);
        if begun.is_none() {
            // From the first write on, no other backup can be chosen. Images and artifacts fail only their application.
            let is_shared =
                |it: &Contents| !matches!(it, Contents::Image { .. } | Contents::Artifact { .. });
            stage::verify(&source, is_shared).await?;
        }
        let min_revision = stage::min_revision(&self.listing);
        let options = RestoreOptions { min_revision, ..self.options.clone() };
        let saved = SavedRegistry::read(&source).await?.unwrap_or_default();
        let arrivals = Arrivals::new(handles, &source, saved, Some(self.place(&chosen)), &options);
        arrivals.todo.extend(chosen.doubts);
        Ok(Answer::restored(boxed(|| running::restore(arrivals)).await?, &source.manifest))
    }

    async fn restore_app(&self, name: &Name) -> Result<Answer, Failure> {
        let handles = self.handles;
        let chosen = self.choose(Some(name)).await?;
        if let Some(question) = self.question(&chosen) {
            return Ok(question);
        }

        let registry = Registry::new(handles.node.cluster());
        let state = new_app::state(registry.cluster(), name).await;
        let exists = match state.map_err(|error| cluster_failure(handles, &error))? {
            State::Absent | State::Claimed(..) => false,
            State::Restored(arrival, _) => arrival.is_finished,
            State::Foreign => true,
        };
        if exists && !self.options.overwrite {
            let time = chosen.at_ms.map_or("its latest backup".to_owned(), utc);
            let what =
                format!("`{name}` will be stopped, and its definition and data reset to {time}.");
            return Ok(Answer::Asks(QuestionDoc { what, overwrites: true }));
        }

        let source = self.open(&chosen.manifest);
        let saved = SavedRegistry::read(&source).await?.unwrap_or_default();
        let place = self.place(&chosen);
        let arrivals = Arrivals::new(handles, &source, saved, Some(place), self.options);
        arrivals.todo.extend(chosen.doubts);
        let arrival = match exists {
            true => boxed(|| replace(&arrivals, place, name)).await?,
            false => match boxed(|| new_app::restore(&registry, &arrivals, name)).await {
                Ok(arrival) => arrival,
                Err(error) => return Err(arrivals.failure(name, error).await),
            },
        };
        Ok(Answer::restored(
            arrivals.report(vec![(name.clone(), Ok(arrival))]).await?,
            &source.manifest,
        ))
    }

    fn question(&self, chosen: &Chosen) -> Option<Answer> {
        let must_ask = !chosen.doubts.is_empty() && !self.selection.is_confirmed;
        let what = format!("In {}, {}.", self.setting.location, chosen.doubts.join(". Also, "));
        must_ask.then_some(Answer::Asks(QuestionDoc { what, overwrites: false }))
    }

    fn open(&self, manifest: &Manifest) -> Source<'a> {
        let repository = self.repository.clone();
        Source { repository, manifest: manifest.clone(), replies: self.replies }
    }

    fn place(&self, chosen: &Chosen) -> Place<'a> {
        let allow_incomplete = self.options.allow_incomplete;
        Place { setting: self.setting, at_ms: chosen.at_ms, allow_incomplete }
    }

    /// Chooses the backup from which everything comes, or the application `app`.
    async fn choose(&self, app: Option<&Name>) -> Result<Chosen, Failure> {
        if let Some(id) = &self.selection.id {
            return self.by_id(id).await;
        }
        let at_ms = self.selection.at_ms;
        let begun = if app.is_none() { self.begun().await? } else { None };
        if let Some(manifest) = begun {
            return Ok(Chosen { manifest, at_ms, doubts: Vec::new() });
        }

        // A cluster wants its own application back, but an empty one has nothing in its own backups.
        let mesh = setting::mesh(self.handles).await?;
        let mut all: Vec<&Manifest> = self.listing.backups.iter().collect();
        all.retain(|it| app.is_none_or(|name| it.apps.iter().any(|of| of == name.as_str())));
        let (mut first, second): (Vec<&Manifest>, Vec<&Manifest>) =
            all.into_iter().partition(|it| (it.origin.mesh == mesh) == app.is_some());
        if first.iter().all(|it| at_ms.is_some_and(|at_ms| it.origin.created_ms > at_ms)) {
            first = second;
        }

        let backups: Vec<Stored> = first.iter().copied().map(stored).collect();
        let snapshots = self.snapshots_of(&first).await?;
        let choice =
            choice::cluster_backup(&backups, &snapshots, at_ms, self.options.allow_incomplete);
        let choice = choice.ok_or_else(|| self.none_found(app))?;
        let doubts = self.doubts(&first, choice);
        Ok(Chosen { manifest: first[choice.backup].clone(), at_ms, doubts })
    }

    async fn by_id(&self, id: &str) -> Result<Chosen, Failure> {
        let id = self.repository.resolve(id).await.map_err(failure)?;
        let manifest = self.repository.manifest(&id).await.map_err(failure)?;
        stage::check_complete(&manifest, self.options)?;

        // The definitions of an earlier backup belong with the data of its time.
        let is_later = |it: &Manifest| {
            it.id > manifest.id && it.origin.mesh == manifest.origin.mesh && it.is_complete()
        };
        let then_ms =
            self.listing.backups.iter().any(is_later).then_some(manifest.origin.created_ms);
        Ok(Chosen { manifest, at_ms: self.selection.at_ms.or(then_ms), doubts: Vec::new() })
    }

    /// Returns the backup with which an earlier run has begun, or else the latest of its mesh.
    async fn begun(&self) -> Result<Option<Manifest>, Failure> {
        let earlier = empty_cluster::load(&self.handles.node.cluster()).await;
        let earlier = earlier.map_err(|error| cluster_failure(self.handles, &error))?;
        let Some((Restoration { source, .. }, _)) = earlier else { return Ok(None) };

        let limit_ms = source.at_ms.unwrap_or(u64::MAX);
        let mut related = self.listing.backups.iter().filter(|it| it.origin.mesh == source.mesh);
        let same = related.clone().find(|it| it.origin.created_ms == source.created_ms);
        let latest = related.rfind(|it| it.is_complete() && it.origin.created_ms <= limit_ms);
        Ok(same.or(latest).cloned())
    }

    /// Returns the snapshots of the applications in `backups`, if these are of several meshes.
    async fn snapshots_of(&self, backups: &[&Manifest]) -> Result<Vec<Stored>, Failure> {
        let mut latest = BTreeMap::new();
        for backup in backups {
            latest.insert(&backup.origin.mesh, &backup.apps);
        }
        if latest.len() < 2 {
            return Ok(Vec::new());
        }

        let names: BTreeSet<Name> =
            latest.into_values().flatten().filter_map(|it| it.parse().ok()).collect();
        let mut all = Vec::new();
        for name in names {
            let (.., snapshots) = shipped::list(self.setting, &name).await?;
            all.extend(snapshots.iter().map(Stored::from));
        }
        Ok(all)
    }

    fn none_found(&self, app: Option<&Name>) -> Failure {
        let with = app.map_or_default(|name| format!(" with the application `{name}`"));
        let until = self.selection.at_ms.map_or_default(|ms| format!(" up to {}", utc(ms)));
        let location = self.setting.location.trim_end_matches('/');
        Failure::not_found(format!(
            "{location} has no complete backup{with}{until}: `quorate backup list {location}/cluster` shows all"
        ))
    }

    fn doubts(
        &self,
        all: &[&Manifest],
        Choice { backup, rival, incomplete }: Choice,
    ) -> Vec<String> {
        let describe =
            |at: usize| format!("{} from {}", all[at].id, utc(all[at].origin.created_ms));
        let chosen = describe(backup);
        let mut doubts = Vec::new();
        if let Some(rival) = rival {
            doubts.push(format!(
                "two clusters have made backups at the same time, as during a rehearsal. This restores the one \
                 that has written last, with its backup {chosen}. For the other, pass `--id {}`",
                all[rival].id
            ));
        }
        if let Some(later) = incomplete {
            doubts.push(format!(
                "the backup {} lacks {}, so the definitions, secrets and keys come from {chosen}. \
                 --allow-incomplete takes the later one",
                describe(later),
                all[later].missing.join("; ")
            ));
        }
        if let Some(id) = self.listing.damaged_latest().filter(|_| self.selection.at_ms.is_none()) {
            doubts.push(format!(
                "the latest backup, {id}, is damaged, so the definitions, secrets and keys come from {chosen}"
            ));
        }
        doubts
    }
}

/// Replaces an application that the cluster has.
async fn replace(
    arrivals: &Arrivals<'_>,
    place: Place<'_>,
    name: &Name,
) -> Result<Arrival, Failure> {
    let Arrivals { handles, source, saved, options, todo, .. } = arrivals;
    let app = saved.view.app(name).ok_or_else(|| app::lacking(&format!("application `{name}`")))?;
    let mut shipped = None;
    if !app.definition.database.is_empty() {
        let found = boxed(|| place.download(handles, (source, saved), app)).await?;
        shipped =
            Some(found.ok_or_else(|| app::lacking(&format!("data of `{name}` for that time")))?);
    }

    let data = shipped.as_ref().map(Shipped::data);
    let advice = boxed(|| app::restore(handles, source, data, name, options)).await?;
    todo.extend(advice);
    let data = shipped.as_ref().map(Shipped::provenance);
    todo.extend(shipped.into_iter().flat_map(|it| it.todo));
    Ok(Arrival { data, ..Arrival::default() })
}

//! Restores a whole backup into a running cluster that is empty. [`empty_cluster`] has the order of the steps.

use quorate_app_host::registry::Registry;
use quorate_backup::Origin;
use quorate_core::apps::record::App;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_core::procedures::restore::empty_cluster::{
    self, Obstacle, Restoration, SavedCluster, Source, Stage,
};
use quorate_core::procedures::restore::new_app::{Fetched, SavedApps};
use quorate_core::procedures::secrets::BACKUPS;
use quorate_runtime_tokio::node::cluster::{ClusterError, Error, Read};

use super::arrivals::Arrivals;
use super::contents;
use super::nodes::Nodes;
use crate::app::node_names;
use crate::backup::app::SavedFiles;
use crate::backup::secrets::SAVED;
use crate::backup::setting::{self, Setting};
use crate::backup::support::{cluster_failure, refused};
use crate::backup::{half_restored, store};
use crate::boxed::boxed;
use crate::date::utc;
use crate::handles::NodeHandles;
use crate::protocol::Failure;
use crate::protocol::restore::{ArrivedDoc, CONTINUES_ON};
use crate::token::is_reserved;

const ADVICE: &str =
    "Restore everything into a new cluster, or choose one part with --app or --store";

pub(super) fn external_registry() -> Failure {
    refused(
        "this node's registry is in etcd, whose revisions a restore cannot raise above the old fencing tokens. \
         Restore on a node without the setting `registry`, or choose one part with --store or --app",
    )
}

fn occupied(what: &str) -> Failure {
    refused(format!("this node is in a cluster that already has {what}. {ADVICE}"))
}

fn source_of(origin: &Origin, at_ms: Option<u64>) -> Source {
    Source { mesh: origin.mesh.clone(), created_ms: origin.created_ms, at_ms }
}

/// Checks that the cluster is empty. If an earlier run has begun the same restore, returns its stage instead.
pub(super) async fn check(
    handles: &NodeHandles,
    origin: &Origin,
    at_ms: Option<u64>,
) -> Result<Option<Stage>, Failure> {
    let registry = Registry::new(handles.node.cluster());
    match empty_cluster::admit(&registry, &source_of(origin, at_ms)).await {
        Ok(Some((begun, _))) => Ok(Some(begun.stage)),
        Ok(None) => check_no_keys(handles).await.map(|()| None),
        Err(obstacle) => Err(explain(handles, obstacle).await),
    }
}

async fn check_no_keys(handles: &NodeHandles) -> Result<(), Failure> {
    if let Some(name) = store::with_keys(handles).await? {
        return Err(occupied(&format!("keys in the store `{name}`")));
    }
    let snapshot = handles.node.cluster().snapshot().await;
    let snapshot = snapshot.map_err(|error| cluster_failure(handles, &error))?;
    // A key on a lease belongs to a client that is connected, and not to the cluster's data.
    let has_keys = snapshot.items().any(|item| item.lease.is_none() && !is_reserved(&item.key));
    if has_keys { Err(occupied("keys in its registry")) } else { Ok(()) }
}

async fn explain(handles: &NodeHandles, obstacle: Obstacle<Failure>) -> Failure {
    let names = node_names(handles).await.ok();
    let name_of =
        |node: NodeId| names.as_ref().map_or(node.short().to_string(), |it| it.node(node));
    match obstacle {
        Obstacle::HasApp(name) => occupied(&format!("the application `{name}`")),
        Obstacle::OtherRestore(Restoration { source, stage: Stage::Finished, .. }) => {
            occupied(&format!("the contents of the backup from {}", utc(source.created_ms)))
        }
        Obstacle::OtherRestore(Restoration { source, .. }) => {
            let at =
                source.at_ms.map_or("without --at".into(), |ms| format!("with --at '{}'", utc(ms)));
            refused(format!(
                "the restore of the backup from {} is unfinished: repeat it {at}, or restore into a new cluster",
                utc(source.created_ms)
            ))
        }
        Obstacle::ContinuesOn(node) => refused(format!(
            "the restore has begun on {}: run the command there, or remove that node if it is lost",
            name_of(node)
        ))
        .with(CONTINUES_ON, node.to_string()),
        Obstacle::RevisionIsTooHigh => refused(
            "the registry's revisions cannot continue above the backup's: check this machine's clock",
        ),
        Obstacle::Registry(ClusterError::Refused(Error::WrongSeat(node))) => refused(format!(
            "a restore needs this version on every member: upgrade {}, or remove it",
            name_of(node)
        )),
        Obstacle::Registry(ClusterError::Refused(Error::Unreachable(node))) => {
            Failure::unreachable(format!(
                "a restore begins only while every member runs: start {}, or remove it",
                name_of(node)
            ))
        }
        Obstacle::Registry(error) => cluster_failure(handles, &error),
        Obstacle::Host(failure) => failure,
    }
}

/// Restores everything. Returns what is left to do, and what has arrived.
pub(super) async fn restore(mut all: Arrivals<'_>) -> Result<(Vec<String>, ArrivedDoc), Failure> {
    let (handles, origin) = (all.handles, &all.source.manifest.origin);
    all.replacements = Nodes::read(handles, all.source).await?.replacements;
    let first_revision = all.saved.first_revision(origin, all.options.min_revision)?;
    let whole = Whole { all, first_revision };
    if check(handles, origin, whole.source().at_ms).await? == Some(Stage::Finished) {
        let done =
            "this cluster had already been restored from there, so only what was missing was added";
        whole.all.todo.extend([done.to_owned()]);
    }

    let registry = Registry::new(handles.node.cluster());
    let restored = match boxed(|| empty_cluster::restore(&registry, &whole)).await {
        Ok(restored) => restored,
        Err(obstacle) => return Err(explain(handles, obstacle).await),
    };
    let mut outcomes = Vec::new();
    for (name, outcome) in restored {
        let outcome = match outcome {
            Ok(arrival) => Ok(arrival),
            Err(error) => Err(whole.all.failure(&name, error).await),
        };
        outcomes.push((name, outcome));
    }

    whole.all.todo.extend(whole.of_other_zones());
    whole.all.report(outcomes).await
}

struct Whole<'a> {
    all: Arrivals<'a>,
    first_revision: u64,
}

fn is_own(app: &App) -> bool {
    app.zone.as_ref().is_none_or(|zone| zone.owns())
}

impl Whole<'_> {
    fn of_other_zones(&self) -> Vec<String> {
        let advice = |(name, _): (&Name, &App)| {
            format!("`{name}` belongs to another zone: run `quorate zone follow` with a new ticket")
        };
        self.all.saved.view.apps().filter(|(_, app)| !is_own(app)).map(advice).collect()
    }

    /// Returns the backup setting of the cluster that has made the backup.
    fn saved_setting(&self) -> Option<Setting> {
        let key = format!("{SAVED}{BACKUPS}");
        serde_json::from_slice(&self.all.saved.secrets.iter().find(|it| it.key == key)?.value).ok()
    }
}

impl<'a> SavedApps for Whole<'a> {
    type Error = Failure;
    type Databases = SavedFiles<'a>;

    async fn is_member(&self, node: NodeId) -> Result<bool, Failure> {
        self.all.is_member(node).await
    }

    async fn record(&self, name: &Name) -> Result<App, Failure> {
        boxed(|| self.all.record(name)).await
    }

    async fn fetch(&self, app: &App) -> Result<Fetched<SavedFiles<'a>>, Failure> {
        boxed(|| self.all.fetch(app)).await
    }
}

impl SavedCluster for Whole<'_> {
    fn source(&self) -> Source {
        source_of(&self.all.source.manifest.origin, self.all.place.and_then(|it| it.at_ms))
    }

    fn first_revision(&self) -> u64 {
        self.first_revision
    }

    fn apps(&self) -> Vec<Name> {
        let own = self.all.saved.view.apps().filter(|(_, app)| is_own(app));
        own.map(|(name, _)| name.clone()).collect()
    }

    async fn check_no_keys(&self) -> Result<(), Failure> {
        check_no_keys(self.all.handles).await
    }

    async fn write_contents(&self) -> Result<(), Failure> {
        let Arrivals { handles, source, saved, options, todo, .. } = &self.all;
        let advice = boxed(|| contents::write(handles, source, saved, options.stopped)).await?;
        todo.extend(advice);
        Ok(())
    }

    async fn unmark(&self) -> Result<(), Failure> {
        half_restored::unmark(self.all.handles).await
    }

    async fn continue_backups(&self) -> Result<(), Failure> {
        let Arrivals { handles, place, options, todo, .. } = &self.all;
        let plan = setting::plan(handles, Read::Linearizable).await?;
        if plan.is_some_and(|it| it.location.is_some()) {
            return Ok(());
        }

        let saved = self.saved_setting();
        // A stopped cluster may be a rehearsal, which must not pass for the latest one at the location.
        if let Some(place) = place.filter(|_| !options.stopped) {
            let keep = saved.map_or(place.setting.keep, |it| it.keep);
            return setting::store(handles, &Setting { keep, ..place.setting.clone() }).await;
        }
        todo.extend(saved.map(|Setting { location, .. }| {
            format!(
                "backups are off. Those of the original are at {location}: `quorate backup enable {location} \
                 --key-file FILE` continues there"
            )
        }));
        Ok(())
    }
}

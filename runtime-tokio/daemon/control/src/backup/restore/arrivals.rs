//! Provides a backup's applications to the procedure that adds them to a running cluster.

use std::collections::{BTreeMap, BTreeSet};

use quorate_app_host::registry::Registry;
use quorate_core::apps::record::{App, View};
use quorate_core::apps::restore::replace_nodes;
use quorate_core::apps::values::{Id, Name};
use quorate_core::machine::NodeId;
use quorate_core::procedures::restore::new_app::{Arrival, Fetched, Provenance, SavedApps};
use quorate_core::procedures::start::{hold, hold_key};
use quorate_core::procedures::{Error, Refusal, dns};
use quorate_runtime_tokio::node::cluster::Read;

use super::shipped::Place;
use crate::app::node_names;
use crate::backup::app::{self, Advice, Data, SavedFiles};
use crate::backup::registry::SavedRegistry;
use crate::backup::support::{Source, cluster_failure};
use crate::backup::{images, setting};
use crate::boxed::boxed;
use crate::handles::NodeHandles;
use crate::names;
use crate::protocol::Failure;
use crate::protocol::backup::RestoreOptions;
use crate::protocol::restore::{ArrivedAppDoc, ArrivedDoc, CONTINUES_ON};
use crate::refusals::procedure_failure;

/// A backup of a cluster, on its way into this one.
pub(super) struct Arrivals<'a> {
    pub(super) handles: &'a NodeHandles,
    pub(super) source: &'a Source<'a>,
    pub(super) saved: SavedRegistry,
    /// Where the applications' data is, unless it is in `source`.
    pub(super) place: Option<Place<'a>>,
    pub(super) options: &'a RestoreOptions,
    /// The nodes to which pinned applications go.
    pub(super) replacements: BTreeMap<Id, Id>,
    pub(super) todo: Advice,
}

impl<'a> Arrivals<'a> {
    pub(super) fn new(
        handles: &'a NodeHandles,
        source: &'a Source<'a>,
        saved: SavedRegistry,
        place: Option<Place<'a>>,
        options: &'a RestoreOptions,
    ) -> Arrivals<'a> {
        let (replacements, todo) = (BTreeMap::new(), Advice::default());
        Arrivals { handles, source, saved, place, options, replacements, todo }
    }

    /// Returns the data of `app` as files, or `None` if the backup has none.
    async fn data(&self, app: &App) -> Result<Option<(SavedFiles<'a>, Provenance)>, Failure> {
        let Arrivals { handles, source, .. } = *self;
        let Some(place) = self.place else {
            if app::databases(source, app).is_none() {
                return Ok(None);
            }
            let files = SavedFiles::unpack(handles, Data { source, rolled: None }, app).await?;
            let origin = &source.manifest.origin;
            let mesh = origin.mesh.clone();
            return Ok(Some((files, Provenance { mesh, until_ms: origin.created_ms })));
        };

        let shipped = boxed(|| place.download(handles, (source, &self.saved), app)).await?;
        let Some(shipped) = shipped else { return Ok(None) };
        self.todo.extend(shipped.todo.clone());
        let files = SavedFiles::unpack(handles, shipped.data(), app).await?;
        Ok(Some((files, shipped.provenance())))
    }

    /// Returns the reasons, other than missing data, for which `app` must not start by itself.
    async fn reasons_to_hold(&self, app: &App) -> Vec<String> {
        let name = &app.definition.name;
        let earlier = self.saved.value(&hold_key(name.as_str()));
        let mut reasons =
            Vec::from_iter(earlier.map(|it| String::from_utf8_lossy(it).into_owned()));
        reasons.extend(app.zone.as_ref().map(|_| app::zones_advice(name)));
        if self.place.is_none() {
            reasons.extend(app::check_snapshots(app, &self.source.manifest.origin).await);
        }
        reasons
    }

    /// Converts the failure of one application's restore.
    pub(super) async fn failure(&self, name: &Name, error: Error<Failure>) -> Failure {
        let owner = match &error {
            Error::Refused(Refusal::ContinuesOn(node)) => Some(node.to_string()),
            _ => None,
        };
        let failure = match node_names(self.handles).await {
            Ok(names) => procedure_failure(self.handles.node.id(), name, error, &names),
            Err(failure) => failure,
        };
        match owner {
            Some(node) => failure.with(CONTINUES_ON, node),
            None => failure,
        }
    }

    /// Describes the cluster after these applications have arrived, or failed to. Also returns what is left to do.
    pub(super) async fn report(
        &self,
        outcomes: Vec<(Name, Result<Arrival, Failure>)>,
    ) -> Result<(Vec<String>, ArrivedDoc), Failure> {
        let handles = self.handles;
        let registry = Registry::new(handles.node.cluster());
        let failed = |error| cluster_failure(handles, &error);
        let view = registry.view().await.map_err(failed)?;

        let (mut todo, mut apps, mut host_names) = (self.todo.take(), Vec::new(), BTreeSet::new());
        for (name, outcome) in outcomes {
            let app = view.app(&name);
            if let Some(http) = app.and_then(|it| it.definition.http.as_ref()) {
                host_names.extend(http.names().map(ToString::to_string));
            }
            let runs = outcome.is_ok() && app.is_some_and(App::runs);
            if outcome.is_ok() && app.is_some() && !runs {
                let reason = hold(registry.cluster(), &name).await.map_err(failed)?;
                let stopped = format!("`{name}` is stopped: `quorate app start {name}`");
                todo.push(reason.unwrap_or(stopped));
            }
            let data = outcome.as_ref().ok().and_then(|it| it.data.as_ref());
            let data_until_ms = data.map(|it| it.until_ms);
            let error = outcome.err().map(|it| it.message);
            apps.push(ArrivedAppDoc { name: name.to_string(), data_until_ms, runs, error });
        }
        let mut seen = BTreeSet::new();
        todo.retain(|it| seen.insert(it.clone()));

        let backups_to = setting::current(handles).await.ok().flatten().map(|it| it.location);
        let arrived = ArrivedDoc {
            backup_id: self.source.manifest.id.clone(),
            backup_ms: self.source.manifest.origin.created_ms,
            apps,
            host_names: host_names.into_iter().collect(),
            addresses: addresses(handles, &view).await?,
            backups_to,
        };
        Ok((todo, arrived))
    }
}

/// Returns the addresses at which visitors reach the nodes with an ingress, or else those at which their peers do.
async fn addresses(handles: &NodeHandles, view: &View) -> Result<Vec<String>, Failure> {
    let records = dns::Records::load(&handles.node.cluster(), Read::Linearizable).await;
    let servers = records.map_err(|error| cluster_failure(handles, &error))?.ledger.servers;

    let mut all = Vec::new();
    for member in names::members(&handles.node).await? {
        let Ok(node) = member.id.parse::<Id>() else { continue };
        let known = servers.get(&node).map_or_default(|it| it.addresses().to_vec());
        all.extend(known.iter().map(ToString::to_string));
        if known.is_empty() && view.deployments().ingress.contains_key(&node.0) {
            let host = member.address.as_deref().and_then(|it| it.rsplit_once(':'));
            all.extend(host.map(|(host, _)| host.trim_matches(['[', ']']).to_owned()));
        }
    }
    all.sort();
    all.dedup();
    Ok(all)
}

impl<'a> SavedApps for Arrivals<'a> {
    type Error = Failure;
    type Databases = SavedFiles<'a>;

    async fn is_member(&self, node: NodeId) -> Result<bool, Failure> {
        let status = self.handles.node.cluster().status().await;
        let status = status.map_err(|error| cluster_failure(self.handles, &error))?;
        Ok(status.members.iter().any(|member| member.node == node))
    }

    async fn record(&self, name: &Name) -> Result<App, Failure> {
        let saved = self.saved.view.app(name).cloned();
        let mut app = saved.ok_or_else(|| app::lacking(&format!("application `{name}`")))?;
        replace_nodes(&mut app, &self.replacements);
        app.stopped |= self.options.stopped;
        let advice = app::adapt(self.handles, &mut app, None).await?;
        self.todo.extend(advice);
        Ok(app)
    }

    async fn fetch(&self, app: &App) -> Result<Fetched<SavedFiles<'a>>, Failure> {
        let Arrivals { handles, source, .. } = *self;
        let name = &app.definition.name;
        let secrets = &self.saved.secrets;
        let advice = boxed(|| app::provide_program(handles, source, app, secrets, false)).await?;
        self.todo.extend(advice);
        let advice = boxed(|| images::load(handles, source, Some(name))).await?;
        self.todo.extend(advice);

        let mut reasons = self.reasons_to_hold(app).await;
        let (mut databases, mut provenance) = (SavedFiles::none(handles, app), None);
        if !app.definition.database.is_empty() {
            match boxed(|| self.data(app)).await? {
                Some((files, from)) => (databases, provenance) = (files, Some(from)),
                None => reasons.push(format!(
                    "`{name}` is stopped because the backup has none of its data, as before its first \
                     start: `quorate app start {name} --force` starts it without any"
                )),
            }
        }
        databases.warnings = self.todo.clone();
        let hold = Some(reasons.join(". ")).filter(|it| !it.is_empty());
        Ok(Fetched { databases, provenance, hold })
    }
}

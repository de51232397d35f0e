//! Restores a whole backup on an empty node, which becomes the first member of a new mesh and
//! cluster. [`new_node`] has the order of the steps.

use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::Bytes;
use quorate_app_host::secrets::key as secret_key;
use quorate_core::apps::program::secrets::SecretName;
use quorate_core::apps::record::{Key, View, encode};
use quorate_core::apps::restore::{Hold, Plan, Target, plan};
use quorate_core::apps::values::{Id, Name};
use quorate_core::cluster::{InitialState, short_first_revision};
use quorate_core::machine::WallTime;
use quorate_core::procedures::restore::new_node::{self, Cluster, DatabasePath, Step};
use quorate_core::procedures::start::hold_key;
use quorate_etcd_admin::incomplete::{Incomplete, Mark};
use quorate_runtime_tokio::node::cluster::{Item, Read};
use quorate_runtime_tokio::node::stores::FIRST;

use super::nodes::Nodes;
use super::stores::SavedStore;
use crate::app::secrets::missing_secret;
use crate::backup::marker::Marker;
use crate::backup::registry::{SavedRegistry, set_limits};
use crate::backup::support::{Source, cluster_failure, refused};
use crate::backup::{app, half_restored, images, store};
use crate::cluster::incomplete::first_item;
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::protocol::Failure;
use crate::protocol::backup::RestoreOptions;

/// The initial state of the new cluster.
struct ClusterPlan {
    revision: u64,
    items: Vec<Item>,
    apps: Vec<Plan>,
}

/// Restores the whole backup. Returns the steps left for the operator.
pub(super) async fn restore(
    handles: &NodeHandles,
    source: &Source<'_>,
    saved: Option<SavedRegistry>,
    options: &RestoreOptions,
) -> Result<Vec<String>, Failure> {
    let (resumed, mut todo) = (Marker::read(&handles.data)?, Vec::new());
    let mut nodes = Nodes::read(handles, source).await?;
    let quota = saved.as_ref().and_then(|saved| saved.quota);
    let mut founding = None;
    let cluster = match saved {
        Some(saved) if resumed.is_some() && is_cluster_created(handles, saved.revision).await? => {
            todo.push("the restore had already finished: see `quorate app status`".into());
            Cluster::Created
        }
        Some(saved) => {
            founding = Some(
                ClusterPlan::plan(handles, source, saved, &mut nodes, options, &mut todo).await?,
            );
            Cluster::Missing
        }
        None => Cluster::NotSaved,
    };
    let mut files = Vec::new();
    for plan in
        founding.iter().flat_map(|founding| &founding.apps).filter(|plan| plan.seeds_databases)
    {
        for database in app::databases(source, &plan.app).unwrap_or_default() {
            files.push((database.path(handles, &plan.app)?, database));
        }
    }
    let examine = |(path, _): &(PathBuf, _)| DatabasePath {
        occupant: app::check_vacant(path).err(),
        is_claimed: resumed.as_ref().is_some_and(|marker| marker.has_claimed(path)),
    };
    let steps = new_node::steps(cluster, files.iter().map(examine).collect())?;
    let origin = source.manifest.origin.clone();
    let mut marker = resumed.unwrap_or(Marker { origin, stores: BTreeSet::new(), files: None });
    marker
        .files
        .get_or_insert_default()
        .extend(files.iter().map(|(it, _)| it.display().to_string()));
    for step in steps {
        match step {
            Step::MarkNode => marker.write(&handles.data)?,
            Step::MarkStore => {
                store::begin(source, FIRST, &store::open(handles, FIRST, None).await?).await?;
            }
            Step::FillStores => {
                stores(handles, source, &mut nodes, &mut marker, &mut todo).await?;
                std::mem::take(&mut nodes).write(handles, &mut todo).await?;
            }
            Step::WriteDatabase(at) => todo.extend(files[at].1.write(source, &files[at].0).await?),
            Step::CreateCluster => {
                // An image that no definition names is soon deleted.
                todo.extend(images::load(handles, source, None).await?);
                founding.take().expect("it is planned").create(handles).await?;
            }
            Step::ConfigureCluster => set_limits(handles, quota).await?,
            Step::UnmarkStore => half_restored::unmark(handles).await?,
            Step::UnmarkNode => Marker::remove(&handles.data)?,
        }
    }
    Ok(todo)
}

/// Returns whether an interrupted restore had already created the cluster.
async fn is_cluster_created(handles: &NodeHandles, saved_revision: u64) -> Result<bool, Failure> {
    if !handles.node.quick_status().await.map_err(node_failure)?.in_cluster {
        return Ok(false);
    }
    let read = handles.node.cluster().get("any", Read::Linearizable).await;
    let (revision, _) = read.map_err(|error| cluster_failure(handles, &error))?;
    let lowest = short_first_revision(saved_revision, WallTime(0), WallTime(0));
    match lowest.is_some_and(|lowest| revision >= lowest) {
        true => Ok(true),
        false => Err(refused(
            "another cluster was created on this node in the meantime: run `quorate cluster \
             dissolve`, then restore again",
        )),
    }
}

impl ClusterPlan {
    async fn create(self, handles: &NodeHandles) -> Result<(), Failure> {
        let founded = handles.node.cluster().restore(self.items, self.revision).await;
        founded
            .map(drop)
            .map_err(|error| refused(format!("the cluster could not be created: {error}")))
    }

    async fn plan(
        handles: &NodeHandles,
        source: &Source<'_>,
        saved: SavedRegistry,
        nodes: &mut Nodes,
        options: &RestoreOptions,
        todo: &mut Vec<String>,
    ) -> Result<ClusterPlan, Failure> {
        let revision = saved.first_revision(&source.manifest.origin, options.min_revision)?;
        let SavedRegistry { incomplete, mut items, secrets, view, .. } = saved;
        let item = |key: String, value: Vec<u8>| Item {
            key: Bytes::from(key),
            value: value.into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: None,
        };
        if incomplete.is_some() {
            items.push(first_item(Mark::Restored, revision));
            todo.push(Incomplete::Marked(Mark::Restored).to_string());
        }
        for secret in secrets {
            items.push(crate::backup::secrets::restore(handles, secret)?);
        }
        todo.extend(lacking_secrets(&view, &items));
        let me = Id(handles.node.id());
        let mut labels = BTreeSet::new();
        nodes.take_cards(&view);
        for (new, card) in nodes.inherited_cards() {
            items.push(item(Key::Card(new.0).text(), encode(&card)));
            labels.extend(card.labels.into_iter().filter(|_| new == me));
        }
        let (runs_apps, replacements) = (handles.apps.is_some(), nodes.replacements.clone());
        let target = Target { node: me, labels, runs_apps, replacements, revision };
        let mut apps = plan_apps(source, &view, &target, nodes, todo);
        for plan in &mut apps {
            let name = plan.app.definition.name.clone();
            let mut reasons = Vec::from_iter(plan.hold.map(|hold| explain_hold(&name, hold)));
            let outdated = app::check_snapshots(&plan.app, &source.manifest.origin).await;
            plan.app.stopped |= outdated.is_some();
            reasons.extend(outdated);
            if !reasons.is_empty() {
                // The backup may be that of an earlier restore, and have its reason.
                let key = hold_key(name.as_str());
                items.retain(|it| it.key != key);
                items.push(item(key, reasons.join(". ").into_bytes()));
            }
            todo.extend(reasons);
            todo.extend(app::shared_snapshots_advice(&plan.app));
            let app = &mut plan.app;
            app.stopped |= options.stopped;
            items.push(item(Key::App(name).text(), encode(&*app)));
        }
        InitialState::new(items.iter().cloned(), revision)
            .map_err(|error| refused(error.to_string()))?;
        Ok(ClusterPlan { revision, items, apps })
    }
}

/// Returns a step for each secret that an application needs and `items` lack.
fn lacking_secrets(view: &View, items: &[Item]) -> Vec<String> {
    let mut steps = BTreeSet::new();
    for (_, app) in view.apps() {
        let is_lacking =
            |name: &&SecretName| items.iter().all(|it| it.key != secret_key(name.as_str()));
        let lacking = app.definition.all_secrets().filter(is_lacking);
        steps.extend(
            lacking.map(|it| format!("the backup lacks {}", missing_secret(&app.definition, it))),
        );
    }
    steps.into_iter().collect()
}

fn explain_hold(name: &Name, hold: Hold) -> String {
    match hold {
        Hold::HadZones => app::zones_advice(name),
        Hold::NotPlaceable => format!(
            "`{name}` is stopped and has no database yet, because the restoring node is not eligible \
             to run it: on an eligible node, run `quorate backup restore LOCATION --app {name}`"
        ),
        _ => format!(
            "`{name}` is stopped because its database is missing from the backup: run \
             `quorate app restore {name} --from FILE`. If it has several, restore each, and then run `quorate app \
             start {name} --force`"
        ),
    }
}

fn plan_apps(
    source: &Source<'_>,
    view: &View,
    target: &Target,
    nodes: &mut Nodes,
    todo: &mut Vec<String>,
) -> Vec<Plan> {
    let mut plans = Vec::new();
    for (name, saved) in view.apps() {
        for pinned in saved.definition.place.nodes.iter().filter_map(|node| node.parse().ok()) {
            nodes.former.entry(pinned).or_default().pinned = true;
        }
        let Some(plan) = plan(saved.clone(), app::databases(source, saved).is_some(), target)
        else {
            todo.push(format!(
                "`{name}` belongs to another zone: run `quorate zone follow` with a new ticket"
            ));
            continue;
        };
        plans.push(plan);
    }
    plans
}

async fn stores(
    handles: &NodeHandles,
    source: &Source<'_>,
    nodes: &mut Nodes,
    marker: &mut Marker,
    todo: &mut Vec<String>,
) -> Result<(), Failure> {
    for saved in SavedStore::all(source, nodes) {
        todo.extend(saved.advice(handles).await?);
        if !marker.stores.contains(&saved.saved_name) {
            saved.write(handles, source).await?;
            marker.stores.insert(saved.saved_name);
            marker.write(&handles.data)?;
        }
    }
    Ok(())
}

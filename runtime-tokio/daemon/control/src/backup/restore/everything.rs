//! Restores a whole backup on an empty node, which becomes the first member of a new mesh and
//! cluster. [`new_node`] has the order of the steps.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use crate::app::secrets::missing_secret;
use bytes::Bytes;
use quorate_app_host::secrets::key as secret_key;
use quorate_backup::Contents;
use quorate_core::apps::program::secrets::SecretName;
use quorate_core::apps::record::{Card, Key, View, encode};
use quorate_core::apps::restore::{Hold, Plan, Target, plan, replacements};
use quorate_core::apps::values::{Id, Name};
use quorate_core::cluster::{InitialState, short_first_revision};
use quorate_core::machine::{WallTime, bug};
use quorate_core::procedures::restore::new_node::{self, Cluster, DatabasePath, Step};
use quorate_core::procedures::start::hold_key;
use quorate_core::registry::kv::{Command, Quota};
use quorate_etcd_admin::incomplete::{Incomplete, Mark};
use quorate_runtime_tokio::node::cluster::{Item, Read, first_revision_after_restore};
use quorate_runtime_tokio::node::read::Value;
use quorate_runtime_tokio::node::stores::FIRST;
use quorate_runtime_tokio::node::stores::declared::MAX_NAME_BYTES;

use crate::backup::marker::Marker;
use crate::backup::records::RowReader;
use crate::backup::registry::SavedRegistry;
use crate::backup::replacement::{FORMER, Inheritance};
use crate::backup::support::{Source, cluster_failure, malformed, refused};
use crate::backup::{app, half_restored, store};
use crate::cluster::incomplete::first_item;
use crate::date::now_ms;
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::names::{self, NAMES};
use crate::protocol::Failure;
use crate::protocol::backup::RestoreOptions;

/// The nodes in the backup, and their replacements.
#[derive(Default)]
struct Nodes {
    /// The aliases of nodes and maintainers in the backup.
    names: BTreeMap<String, String>,
    replacements: BTreeMap<Id, Id>,
    /// Old nodes that have no replacement yet.
    former: BTreeMap<Id, Inheritance>,
}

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
            Step::CreateCluster => founding.take().expect("it is planned").create(handles).await?,
            Step::ConfigureCluster => set_limits(handles, quota).await?,
            Step::UnmarkStore => half_restored::unmark(handles).await?,
            Step::UnmarkNode => Marker::remove(&handles.data)?,
        }
    }
    Ok(todo)
}

async fn set_limits(handles: &NodeHandles, saved: Option<Quota>) -> Result<(), Failure> {
    bug!(restore_forgets_the_limits => return Ok(()));
    let Some(quota) = saved.filter(|it| *it != Quota::default()) else { return Ok(()) };
    let command = Command::SetQuota {
        bytes: Some(quota.bytes),
        history_bytes: Some(quota.history_bytes),
        history_ms: Some(quota.history_ms),
    };
    let set = handles.node.cluster().execute(command).await;
    set.map(drop)
        .map_err(|error| refused(format!("the registry's limits could not be set: {error}")))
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

impl Nodes {
    async fn read(handles: &NodeHandles, source: &Source<'_>) -> Result<Nodes, Failure> {
        let mut nodes = Nodes::default();
        let mut inherited = BTreeMap::new();
        if let Ok(main) = store::part(source, FIRST) {
            let mut reader = RowReader::new(&source.repository, main);
            while let Some(rows) = reader.next().await? {
                // Rows are in key order.
                let is_past =
                    rows.last().is_some_and(|(key, _)| &key[..] > b".quorate0".as_slice());
                for (key, value) in rows {
                    let (Ok(key), Value::Register(value)) = (std::str::from_utf8(&key), value)
                    else {
                        continue;
                    };
                    if let Some(who) = key.strip_prefix(NAMES) {
                        nodes
                            .names
                            .insert(who.to_owned(), String::from_utf8_lossy(&value).into_owned());
                    } else if let Some(old) =
                        key.strip_prefix(FORMER).and_then(|id| id.parse::<Id>().ok())
                    {
                        inherited.insert(
                            old,
                            serde_json::from_slice(&value).map_err(|_| malformed(key))?,
                        );
                    }
                }
                if is_past {
                    break;
                }
            }
        }
        let of_nodes = |names: &BTreeMap<String, String>| -> BTreeMap<Id, String> {
            names.iter().filter_map(|(who, name)| Some((who.parse().ok()?, name.clone()))).collect()
        };
        let (old, mut new) = (of_nodes(&nodes.names), of_nodes(&names::all(&handles.node).await?));
        // An interrupted restore may have written the old names already.
        new.retain(|node, _| !old.contains_key(node) || node.0 == handles.node.id());
        let given = handles.joining.as_ref().and_then(|it| it.config().name.clone());
        if let Some(host) = given.or_else(quorate_platform::host_name) {
            new.entry(Id(handles.node.id())).or_insert(host);
        }
        bug!(restore_ignores_the_host_name => new.clear());
        let origin = source.manifest.origin.node.parse().map_err(|_| malformed("the node's id"))?;
        nodes.replacements = replacements(&old, &new, (origin, Id(handles.node.id())));
        nodes.former = inherited;
        for node in old.into_keys() {
            nodes.former.entry(node).or_default();
        }
        Ok(nodes)
    }

    /// Writes the aliases, and the pending settings of the nodes that have no replacement yet.
    async fn write(mut self, handles: &NodeHandles, todo: &mut Vec<String>) -> Result<(), Failure> {
        let current = names::all(&handles.node).await?;
        let mut records = Vec::new();
        for (old, new) in &self.replacements {
            self.former.remove(old);
            let name = self.names.remove(&old.to_string());
            let is_unnamed = !current.contains_key(&new.to_string());
            self.names.extend(name.filter(|_| is_unnamed).map(|name| (new.to_string(), name)));
        }
        let mut waiting = Vec::new();
        for (old, inheritance) in &self.former {
            let name = self.names.entry(old.to_string());
            waiting.push(name.or_insert_with(|| format!("former-{}", old.0.short())).clone());
            records.push((format!("{FORMER}{old}"), encode(inheritance)));
        }
        records.extend(
            self.names.into_iter().map(|(who, name)| (format!("{NAMES}{who}"), name.into_bytes())),
        );
        for (key, value) in records {
            handles.node.put(key.as_bytes(), &value).await.map_err(node_failure)?;
        }
        if !waiting.is_empty() {
            todo.push(format!(
                "replace the other nodes ({}): invite a new node for each, then run `quorate name \
                 ID NAME` to give it the old node's labels, applications and stores",
                waiting.join(", ")
            ));
        }
        Ok(())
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
        SavedRegistry { incomplete, level, revision, mut items, secrets, view, .. }: SavedRegistry,
        nodes: &mut Nodes,
        options: &RestoreOptions,
        todo: &mut Vec<String>,
    ) -> Result<ClusterPlan, Failure> {
        let taken = WallTime(source.manifest.origin.created_ms);
        // An earlier version may already have restored a backup of its own, with longer revisions.
        bug!(restored_revisions_are_long => let level = None);
        let first =
            if level.is_some() { short_first_revision } else { first_revision_after_restore };
        let revision = first(revision, taken, WallTime(now_ms()))
            .ok_or_else(|| refused("this machine's clock is far in the future: correct it"))?
            .max(options.min_revision);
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
        for node in view.nodes() {
            if let Some(card) = view.card(node) {
                // The maintenance was that of the old machine.
                let card = Card { cordoned: false, draining: false, ..card.clone() };
                nodes.former.entry(Id(node)).or_default().card = Some(card);
            }
        }
        for (old, new) in &nodes.replacements {
            if let Some(card) = nodes.former.get(old).and_then(|former| former.card.as_ref()) {
                items.push(item(Key::Card(new.0).text(), encode(card)));
                labels.extend(card.labels.iter().filter(|_| *new == me).cloned());
            }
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
    let mut all = Vec::new();
    for part in &source.manifest.parts {
        if let Contents::Store { name, only_for, archived, newcomers_read_all } = &part.contents {
            all.push((name, only_for, *archived, *newcomers_read_all));
        }
    }
    // Restore archived stores first: each is recreated under its old name, which a live store may
    // have reused.
    all.sort_by_key(|(_, _, archived, _)| !archived);
    for (saved, only_for, archived, newcomers_read_all) in all {
        let name = match saved.split_once('~') {
            None => saved.clone(),
            Some((name, _)) if archived => name.to_owned(),
            // The newer of two stores that were created with the same name on different sides of a
            // partition.
            Some((name, id)) => format!("{}-{id}", &name[..name.len().min(MAX_NAME_BYTES - 9)]),
        };
        let mut members = BTreeSet::new();
        for old in only_for.iter().flatten().filter_map(|id| id.parse::<Id>().ok()) {
            match nodes.replacements.get(&old) {
                Some(new) => drop(members.insert(new.0)),
                None if archived => {}
                None => drop(nodes.former.entry(old).or_default().stores.insert(name.clone())),
            }
        }
        let is_alone = handles.node.quick_status().await.map_err(node_failure)?.members.len() == 1;
        if newcomers_read_all == Some(false) && is_alone && !archived {
            todo.push(format!(
                "store `{name}` hides earlier data from new members, so only this node can read the restored data"
            ));
        }
        if marker.stores.contains(saved) {
            continue;
        }
        let target = store::open(handles, &name, only_for.as_ref().map(|_| members)).await?;
        store::begin(source, saved, &target).await?;
        store::fill(source, saved, &target, true).await?;
        // The main store's mark stands for the whole restore.
        if name != FIRST {
            half_restored::unmark(&target).await?;
        }
        drop(target);
        if let (true, Some(stores)) = (archived, &handles.stores) {
            stores.archive(&name).await.map_err(|error| refused(error.to_string()))?;
        }
        marker.stores.insert(saved.clone());
        marker.write(&handles.data)?;
    }
    Ok(())
}

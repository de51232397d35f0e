//! How far the backups reach. Whoever writes one records its progress in the registry, so every node gives
//! the same answer, and a writer's silence is noticed.
//!
//! ```text
//! .quorate/backups/cluster        the Record of everything but the applications' data
//! .quorate/backups/app/NAME       that of an application's data
//! .quorate/backups/schedule/NODE  the Schedule in a node's own settings
//! ```

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_apps::data::replicas::Replicas;
use quorate_apps::record::{APPS, NODES, State, View, encode};
use quorate_apps::values::{Id, Name};
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::Read;
use quorate_machine::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::duty;
use super::plan::{self, PREFIX, Plan};
use crate::Registry;
use crate::keys::{Condition, Keys};

/// Interval at which a writer records its progress.
pub const REPORT_INTERVAL_MS: u64 = 10_000;
/// How long a writer may be silent, or may fail, before the backup has lapsed.
const LAPSE_MS: u64 = 60_000;
/// How far a writer without errors may be behind before that is a warning, and before it is a lapse.
const BEHIND_MS: (u64, u64) = (300_000, 3_600_000);
/// What is added to two intervals of a node's schedule before it is overdue.
const OVERDUE_GRACE_MS: u64 = 3_600_000;
/// Maximum size of a recorded error, in bytes.
const MAX_ERROR_BYTES: usize = 1_000;

/// What a writer knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The time up to which the location has every change, in Unix milliseconds.
    pub current_ms: Option<u64>,
    /// Why the last attempt has failed.
    pub error: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The [`Plan::since_ms`] of the location.
    plan_ms: u64,
    node: Option<Id>,
    reported_ms: u64,
    progress: Progress,
}

fn key(app: Option<&Name>) -> String {
    app.map_or_else(|| format!("{PREFIX}cluster"), |name| format!("{PREFIX}app/{name}"))
}

/// Records the progress with an application's data, or else with the cluster's part.
pub async fn record<C: Connection>(
    registry: &Registry<C>,
    plan: &Plan,
    app: Option<&Name>,
    progress: &Progress,
) -> Result<(), ClusterError> {
    let cluster = registry.cluster();
    let change = |record: &mut Record| {
        let mut progress = progress.clone();
        // A successor that has stored nothing yet has neither lost the backups nor ended the failure.
        if progress.current_ms.is_none() && record.plan_ms == plan.since_ms {
            progress.current_ms = record.progress.current_ms;
            progress.error = progress.error.or(record.progress.error.take());
        }
        if let Some(error) = &mut progress.error {
            error.truncate(error.floor_char_boundary(MAX_ERROR_BYTES));
        }
        let (node, reported_ms) = (Some(Id(cluster.me())), cluster.wall().0);
        *record = Record { plan_ms: plan.since_ms, node, reported_ms, progress };
    };
    registry.update(&key(app), change).await
}

/// Deletes the records of removed applications, which a later one of the same name must not inherit.
pub async fn forget_removed<C: Connection>(registry: &Registry<C>) -> Result<(), ClusterError> {
    let prefix = format!("{PREFIX}app/");
    for item in registry.cluster().list_keys(&prefix, Read::Local).await?.1 {
        let key = String::from_utf8_lossy(&item.key);
        let Ok(name) = key[prefix.len()..].parse::<Name>() else { continue };
        if registry.heard_app(&name).await?.is_none() && registry.app(&name).await?.1 == 0 {
            registry.cluster().delete_key(&key, Condition::Revision(item.mod_revision)).await?;
        }
    }
    Ok(())
}

/// The setting `backup` of one node, which ends with that node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The node's mesh.
    pub mesh: String,
    /// The node.
    pub node: Id,
    /// Where its backups go.
    pub location: String,
    /// The interval between them.
    pub every_ms: u64,
    /// When the latest complete one began, in Unix milliseconds.
    pub last_ms: u64,
}

/// Tells the cluster of this node's schedule, or that it has none.
pub async fn announce(
    cluster: &impl Connection,
    own: Option<&Schedule>,
) -> Result<(), ClusterError> {
    let (key, value) = (format!("{PREFIX}schedule/{}", cluster.me()), own.map(encode));
    let (_, item) = cluster.get_key(&key, Read::Local).await?;
    match value {
        _ if item.as_ref().map(|it| &it.value[..]) == value.as_deref() => Ok(()),
        Some(value) => cluster.put_key(&key, value, Condition::Always).await.map(drop),
        None => cluster.delete_key(&key, Condition::Always).await.map(drop),
    }
}

/// How well something is covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Its changes are followed.
    Current,
    /// Its first backup is being written.
    Starting,
    /// It is held or half restored, so its backup stays as it is.
    Withheld,
    /// Its writer is slow, or has just failed.
    Behind,
    /// Its writer keeps failing, or is far behind.
    Lapsed,
    /// It has no writer.
    Abandoned,
}

/// The state of one application's backup, or that of the cluster's part.
#[derive(Clone, Debug)]
pub struct Part {
    /// The application.
    pub app: Option<Name>,
    /// Whether the cluster's part has all that there is of the application.
    pub is_definition_only: bool,
    /// The verdict.
    pub standing: Standing,
    /// The node that last wrote it.
    pub node: Option<Id>,
    /// What that node last recorded.
    pub progress: Progress,
}

/// The state of a mesh's backups.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// The operator's answer.
    pub plan: Option<Plan>,
    /// While backups are on: the cluster's part, and then each application.
    pub parts: Vec<Part>,
    /// The nodes' own schedules that are working.
    pub schedules: Vec<Schedule>,
    /// Those whose node has left or is overdue, unless something has taken their place.
    pub ended: Vec<Schedule>,
    /// The applications whose data nothing backs up, while the operator has not answered.
    pub unprotected: Vec<Name>,
    /// While backups are off: the applications whose own `snapshots` have stopped.
    pub stalled: Vec<Name>,
}

/// Judges the backups of `mesh`. `members` is empty if the cluster's members are unknown.
pub async fn assess<C: Connection>(
    registry: &Registry<C>,
    mesh: &str,
    members: &[NodeId],
    read: Read,
) -> Result<Coverage, ClusterError> {
    let cluster = registry.cluster();
    let plan = plan::load(cluster, read).await?.filter(|it| it.mesh == mesh);
    let mut view = View::default();
    let (_, entries) = registry.load_from(&[APPS, NODES], read).await?;
    entries.iter().for_each(|(key, value)| view.take(key, value.as_deref()));

    let mut coverage = Coverage { plan, ..Coverage::default() };
    let mut schedules: BTreeMap<_, Schedule> = load(cluster, "schedule/", read).await?;
    schedules.retain(|_, it| it.mesh == mesh);
    coverage.judge_schedules(schedules.into_values(), members, cluster.wall().0);

    match &coverage.plan {
        Some(plan) if plan.location.is_some() => {
            coverage.parts = parts(cluster, plan, &view, read).await?;
            return Ok(coverage);
        }
        None if coverage.schedules.is_empty() => {
            let bare = view.apps().filter(|(_, app)| app.definition.snapshots.is_none());
            let bare = bare.filter(|(name, _)| duty::has_data(&view, name));
            coverage.unprotected = bare.map(|(name, _)| name.clone()).collect();
        }
        _ => {}
    }
    let names = view.apps().map(|(name, _)| name);
    coverage.stalled =
        names.filter(|it| has_stalled(&view, it, cluster.wall().0)).cloned().collect();
    Ok(coverage)
}

/// Returns whether an application's primary reports a problem, and has long shipped nothing to the
/// definition's location. A new server may lack the credentials for that.
fn has_stalled(view: &View, name: &Name, now_ms: u64) -> bool {
    let Some(definition) = view.app(name).map(|it| &it.definition) else { return false };
    let Some(settings) = &definition.snapshots else { return false };
    let mut instances = view.reports(name);
    let Some((node, ready)) = instances.find(|(_, it)| it.state == State::Ready) else {
        return false;
    };

    let interval_ms = if settings.ship.0 == 0 { settings.every.0 } else { settings.ship.0 };
    let mut reports =
        definition.copy_order().filter_map(|it| Replicas::of(view, name, it).report(node));
    reports.any(|report| {
        let behind_ms = now_ms.saturating_sub(report.snapshot_ms.unwrap_or(ready.since_ms));
        !report.why.is_empty() && behind_ms > interval_ms + BEHIND_MS.0
    })
}

/// Reads the records whose keys continue [`PREFIX`] with `kind`, by their keys.
async fn load<T: DeserializeOwned>(
    cluster: &impl Connection,
    kind: &str,
    read: Read,
) -> Result<BTreeMap<String, T>, ClusterError> {
    let (_, items) = cluster.list_keys(&format!("{PREFIX}{kind}"), read).await?;
    let decoded = items.iter().filter_map(|item| {
        let value = serde_json::from_slice(&item.value).ok()?;
        Some((String::from_utf8_lossy(&item.key).to_string(), value))
    });
    Ok(decoded.collect())
}

async fn parts(
    cluster: &impl Connection,
    plan: &Plan,
    view: &View,
    read: Read,
) -> Result<Vec<Part>, ClusterError> {
    let withheld = duty::withheld(cluster, read).await?;
    let mut records: BTreeMap<_, Record> = load(cluster, "", read).await?;
    records.retain(|_, it| it.plan_ms == plan.since_ms);
    let now_ms = cluster.wall().0;
    let mut part = |app: Option<&Name>, began_ms: u64| {
        let record = records.remove(&key(app));
        let record = record.unwrap_or(Record { reported_ms: began_ms, ..Record::default() });
        let standing = record.standing(began_ms, now_ms);
        let Record { node, progress, .. } = record;
        Part { app: app.cloned(), is_definition_only: false, standing, node, progress }
    };

    let of_cluster = part(None, plan.since_ms);
    let mut all = alloc::vec![of_cluster.clone()];
    for (name, _) in view.apps() {
        let began_ms = view.reports(name).map(|(_, it)| it.since_ms).fold(plan.since_ms, u64::max);
        all.push(if withheld.contains(name) {
            Part { standing: Standing::Withheld, ..part(Some(name), began_ms) }
        } else if duty::has_data(view, name) {
            part(Some(name), began_ms)
        } else {
            Part { app: Some(name.clone()), is_definition_only: true, ..of_cluster.clone() }
        });
    }
    Ok(all)
}

impl Record {
    /// `began_ms` is the time from which a first backup could be expected.
    fn standing(&self, began_ms: u64, now_ms: u64) -> Standing {
        let Progress { current_ms, error } = &self.progress;
        let behind_ms = now_ms.saturating_sub(current_ms.unwrap_or(began_ms));
        let is_silent = now_ms.saturating_sub(self.reported_ms) > LAPSE_MS;
        bug!(silent_writer_counts_as_working => let is_silent = false);
        if is_silent {
            Standing::Abandoned
        } else if behind_ms > if error.is_some() { LAPSE_MS } else { BEHIND_MS.1 } {
            Standing::Lapsed
        } else if error.is_some() {
            Standing::Behind
        } else if current_ms.is_none() {
            Standing::Starting
        } else if behind_ms > BEHIND_MS.0 {
            Standing::Behind
        } else {
            Standing::Current
        }
    }
}

impl Coverage {
    fn judge_schedules(
        &mut self,
        all: impl Iterator<Item = Schedule>,
        members: &[NodeId],
        now_ms: u64,
    ) {
        let is_working = |it: &Schedule| {
            let limit_ms = it.every_ms.saturating_mul(2).saturating_add(OVERDUE_GRACE_MS);
            (members.is_empty() || members.contains(&it.node.0))
                && now_ms.saturating_sub(it.last_ms) <= limit_ms
        };
        (self.schedules, self.ended) = all.partition(is_working);

        self.ended.retain(|ended| {
            let is_answered =
                |plan: &Plan| plan.location.is_some() || plan.since_ms > ended.last_ms;
            !self.plan.as_ref().is_some_and(is_answered)
                && !self.schedules.iter().any(|it| it.location == ended.location)
        });
    }
}

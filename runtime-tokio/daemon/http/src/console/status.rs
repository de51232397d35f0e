//! The data of the console's status view. It is read from this node alone, so it needs no quorum.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use quorate_control::operations::node::{Doctor, Peers};
use quorate_control::protocol::app::AppDoc;
use quorate_control::protocol::cluster::HolderDoc;
use quorate_control::protocol::{Blob, CheckDoc, Failure, PeerDoc, Reply};
use quorate_control::report::Overview;
use quorate_core::apps::placement::timeline::Move;
use quorate_core::registry::Reply as RegistryReply;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::cluster::{NameView, Query, Read, Request as ClusterRequest};
use quorate_runtime_tokio::node::stores::FIRST;
use schemars::JsonSchema;
use serde::Serialize;

use crate::ApiState;
use crate::access::Caller;
use crate::problem::Problem;

const MAX_APPS: usize = 1_000;
const MAX_MOVES: usize = 12;
const MAX_LOCKS: u32 = 50;
const MAX_CONFLICTS: usize = 10;
/// Short, because an incomplete view is better than a slow one.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(1);

/// What the status view shows in addition to the store's status.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ConsoleStatus {
    /// The checks of `doctor`.
    checks: Vec<CheckDoc>,
    peers: Vec<PeerDoc>,
    /// Whether the node knows of a leader. If not, `apps` and `locks` are the last state that it knew.
    is_current: bool,
    /// The applications, problems first, without their moves.
    apps: Vec<ConsoleApp>,
    /// The number of applications, including those that are not listed.
    app_count: usize,
    /// The latest moves of all applications, newest first.
    moves: Vec<ConsoleMove>,
    /// The first locks and elections, or null if the node cannot read a registry.
    locks: Option<Vec<ConsoleLock>>,
    /// The conflicts of each open store, by name.
    conflicts: BTreeMap<String, ConsoleConflicts>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ConsoleApp {
    app: AppDoc,
    needs_attention: bool,
    /// The restarts after a failure that this node has seen since it started.
    restarts: u64,
    /// The number of replicas that are in sync and up, by database.
    in_sync: BTreeMap<String, u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ConsoleMove {
    app: String,
    event: Move,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ConsoleLock {
    name: Blob,
    holder: Option<HolderDoc>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ConsoleConflicts {
    count: usize,
    /// The first keys, or null if the caller may not read that store.
    keys: Option<Vec<Blob>>,
}

pub(crate) async fn read(api: ApiState, caller: Caller) -> Result<Json<ConsoleStatus>, Problem> {
    let checks = api.run_request(Doctor { trust_disk: false }.into()).await?;
    let peers = api.run_request(Peers.into()).await?;
    let overview = Overview::read(&api.handles).await;
    Ok(Json(ConsoleStatus {
        checks: checks.into_iter().filter_map(Reply::take).collect(),
        peers: peers.into_iter().filter_map(Reply::take).collect(),
        is_current: overview.is_current,
        apps: apps(&overview),
        app_count: overview.apps.len(),
        moves: moves(&overview),
        locks: locks(&api.handles.node).await,
        conflicts: all_conflicts(&api, &caller).await?,
    }))
}

fn apps(overview: &Overview) -> Vec<ConsoleApp> {
    let mut all = Vec::from_iter(&overview.apps);
    let is_well = |app: &AppDoc| app.warnings.is_empty() && app.state.is_settled();
    all.sort_by_key(|(app, _)| (!app.needs_attention(), is_well(app)));
    let listed = all.into_iter().take(MAX_APPS).map(|(app, totals)| ConsoleApp {
        app: AppDoc { moves: Vec::new(), ..app.clone() },
        needs_attention: app.needs_attention(),
        restarts: totals.restarts,
        in_sync: app.databases.iter().map(|it| (it.name.clone(), overview.in_sync(it))).collect(),
    });
    listed.collect()
}

fn moves(overview: &Overview) -> Vec<ConsoleMove> {
    let apps = overview.apps.iter().map(|(app, _)| app);
    let mut all = Vec::from_iter(apps.flat_map(|app| app.moves.iter().map(move |it| (app, *it))));
    all.sort_by_key(|(_, it)| Reverse(it.at_ms));
    let latest = all.into_iter().take(MAX_MOVES);
    latest.map(|(app, event)| ConsoleMove { app: app.name.clone(), event }).collect()
}

/// The checks say why a registry cannot be read.
async fn locks(node: &Node) -> Option<Vec<ConsoleLock>> {
    let query = Query::Names { prefix: Vec::new().into(), after: None, limit: MAX_LOCKS };
    let request = ClusterRequest::Query { query, read: Read::Local };
    let reply = node.cluster().with_timeout(REGISTRY_TIMEOUT).request(request).await;
    let Ok(RegistryReply::Names { names, .. }) = reply else { return None };
    let lock = |it: NameView| ConsoleLock {
        name: Blob(it.name.to_vec()),
        holder: it.holder.map(HolderDoc::from),
    };
    Some(names.into_iter().map(lock).collect())
}

async fn all_conflicts(
    api: &ApiState,
    caller: &Caller,
) -> Result<BTreeMap<String, ConsoleConflicts>, Failure> {
    let own = conflicts(&api.handles.node, true).await?;
    let mut all = BTreeMap::from([(api.store.clone(), own)]);
    let opened = api.handles.stores.as_ref().map(|it| it.opened().borrow().clone());
    for (name, store) in opened.iter().flat_map(|it| it.iter()).filter(|(name, _)| *name != FIRST) {
        // A token is valid for only one store. A store that has just closed is left out.
        if let Ok(found) = conflicts(&store.node, caller.is_owner()).await {
            all.insert(name.clone(), found);
        }
    }
    Ok(all)
}

async fn conflicts(node: &Node, shows_keys: bool) -> Result<ConsoleConflicts, Failure> {
    let count = node.quick_status().await?.conflicts;
    let mut items = Vec::new();
    if shows_keys && count > 0 {
        items = node.snapshot().await?.conflicts(MAX_CONFLICTS).await?;
    }
    let keys = shows_keys.then(|| items.into_iter().map(|it| Blob(it.key)).collect());
    Ok(ConsoleConflicts { count, keys })
}

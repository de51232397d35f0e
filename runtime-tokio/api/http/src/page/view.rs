//! Gathers the data for the page, using the same requests as the command line.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_runtime_tokio::node::cluster::{NameView, Query, Read, Request as ClusterRequest};
use quorate_runtime_tokio::node::read::{Item, Keys, Snapshot, Version, VersionChange};
use quorate_runtime_tokio::node::stores::{FIRST, Opened};

use super::super::Front;
use super::super::access::Caller;
use super::super::extract::{Key, Prefix};
use super::super::operation::Permission;
use super::super::tags::tag;
use super::super::zones;
use super::html::short;
use quorate_control::hosted::Hosted;
use quorate_control::names as called;
use quorate_control::protocol::audit::{AuditQuery, AuditRecord};
use quorate_control::protocol::cluster::{Answer, Ask, ClusterDoc};
use quorate_control::protocol::mirror::{MirrorAnswer, MirrorAsk, MirrorDoc, SideDoc};
use quorate_control::protocol::rollout::{RolloutAnswer, RolloutAsk, RolloutDoc};
use quorate_control::protocol::store::{StoreAnswer, StoreAsk, StoreDoc};
use quorate_control::protocol::zone::ZoneDoc;
use quorate_control::protocol::{CheckDoc, Failure, PeerDoc, Reply, Request, StatusDoc};
use quorate_control::report::{self, Overview};

/// Maximum number of keys shown on the page.
const MAX_KEYS: usize = 25;
/// Maximum number of conflicts shown on the page.
const MAX_CONFLICTS: usize = 10;
/// Maximum number of secondary stores shown on the page.
const MAX_STORES: usize = 50;
/// Maximum number of locks shown on the page.
const MAX_NAMES: u32 = 50;
/// Maximum number of audit records shown on the page.
const MAX_AUDIT_RECORDS: u64 = 10;
/// Timeout of cluster requests. Short, because an incomplete page is better than a slow one.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(1);

/// A snapshot of everything that the page shows about a node.
#[derive(Debug)]
pub(super) struct View {
    /// The name of the store that the page shows.
    pub(super) store: String,
    pub(super) checks: Vec<CheckDoc>,
    pub(super) status: StatusDoc,
    pub(super) peers: Vec<PeerDoc>,
    /// The aliases of nodes and maintainers.
    pub(super) aliases: BTreeMap<String, String>,
    /// The mesh's secondary stores, each with its number of conflicts.
    pub(super) secondary_stores: Vec<(StoreDoc, usize)>,
    /// The number of conflicts in the store that the page shows.
    pub(super) conflict_count: usize,
    /// The first few conflicts, from all stores that the caller may read.
    pub(super) conflicts: Vec<Conflict>,
    pub(super) keys: KeyListing,
    pub(super) cluster: Option<ClusterDoc>,
    pub(super) names: Vec<NameView>,
    pub(super) overview: Overview,
    pub(super) zones: Vec<ZoneDoc>,
    /// The latest audit records, oldest first.
    pub(super) audit: Vec<AuditRecord>,
    pub(super) rollout: Option<RolloutDoc>,
    pub(super) mirrors: Vec<SideDoc>,
    /// The node's status as a mirror, if it is one.
    pub(super) mirror_status: Option<MirrorDoc>,
    /// Whether the caller is the node's owner, who may also resolve conflicts in secondary stores.
    /// A token is valid for only one store.
    pub(super) is_owner: bool,
    /// Whether the caller may write.
    pub(super) writes: bool,
}

/// A key with conflicting values.
#[derive(Debug)]
pub(super) struct Conflict {
    pub(super) store: String,
    pub(super) key: Vec<u8>,
    /// The entity tag of all the conflicting values, so that a choice applies only if they are
    /// unchanged.
    pub(super) tag: String,
    /// The conflicting writes. The first is the one that reads return.
    pub(super) heads: Vec<Version>,
}

/// One page of keys, in key order.
#[derive(Debug)]
pub(super) struct KeyListing {
    pub(super) prefix: Vec<u8>,
    pub(super) items: Vec<Item>,
    pub(super) more: bool,
}

impl View {
    pub(super) async fn of(
        state: &Front,
        caller: &Caller,
        prefix: Prefix,
        after: Option<Vec<u8>>,
    ) -> Result<View, Failure> {
        let node = &state.hosted.node;
        let status = node.quick_status().await?;
        let snapshot = node.snapshot().await?;
        let undecided = status.conflicts;
        let owns = caller.is_owner();
        let mut conflicts = conflicts(state).await?;
        let mut secondaries = Vec::new();
        for store in stores(state).await {
            let mut undecided = 0;
            if let Some(of) = secondary_front(state, &store.name) {
                undecided = count_conflicts(&of).await;
                if undecided > 0 && owns {
                    conflicts.extend(self::conflicts(&of).await?);
                }
            }
            secondaries.push((store, undecided));
        }
        conflicts.truncate(MAX_CONFLICTS);
        let cluster = cluster(state).await;
        let names = if cluster.is_some() { names(state).await } else { Vec::new() };
        let checks = state.run_request(Request::Doctor { trust_disk: false }).await?;
        let peers = state.run_request(Request::Peers).await?;
        let (keeps, mirrors) = mirrors(state).await;
        let overview = Overview::read(&state.hosted).await;
        let mut status = report::status(&state.hosted, status);
        quorate_control::keys::annotate(&state.hosted, &mut status).await?;
        quorate_control::stores::count_links(&state.hosted, &mut status).await?;
        Ok(View {
            store: state.store.clone(),
            checks: checks
                .into_iter()
                .filter_map(check)
                .map(|it| abridged(it, &overview))
                .collect(),
            status,
            peers: peers.into_iter().filter_map(peer).collect(),
            aliases: called::all(state.hosted.first.as_ref().unwrap_or(node)).await?,
            secondary_stores: secondaries,
            conflict_count: undecided,
            conflicts,
            keys: listed(&snapshot, prefix, after).await?,
            cluster,
            names,
            zones: zones::for_monitoring(state, &overview).await,
            overview,
            audit: audit(state).await,
            rollout: rollout(state).await,
            mirrors,
            mirror_status: keeps,
            is_owner: owns,
            writes: caller.authorize(Permission::Write, &[]).is_ok(),
        })
    }

    /// Returns the number of conflicts in all stores in which the caller may resolve them.
    pub(super) fn total_conflicts(&self) -> usize {
        let secondaries = self.secondary_stores.iter().filter(|_| self.is_owner);
        self.conflict_count + secondaries.map(|(_, undecided)| undecided).sum::<usize>()
    }

    /// Formats a node as its alias, or as its short id if it has none.
    pub(super) fn node_name(&self, id: &str) -> String {
        self.aliases.get(id).cloned().unwrap_or_else(|| short(id))
    }

    /// Formats a node as its short id, followed by its alias if it has one.
    pub(super) fn node_label(&self, id: &str) -> String {
        match self.aliases.get(id) {
            Some(name) => format!("{} {name}", short(id)),
            None => short(id),
        }
    }
}

/// Returns the handler state of a secondary store, if it is open on this node.
fn secondary_front(state: &Front, name: &str) -> Option<Front> {
    let stores = state.hosted.stores.as_ref()?;
    let Opened { node, data } = stores.opened().borrow().get(name)?.clone();
    Some(Front::of(Hosted::further(node, data, stores.get(FIRST)), name, None))
}

async fn count_conflicts(state: &Front) -> usize {
    state.hosted.node.quick_status().await.map_or(0, |status| status.conflicts)
}

async fn stores(state: &Front) -> Vec<StoreDoc> {
    let all = state.run_request(Request::Store { ask: StoreAsk::List }).await.unwrap_or_default();
    let stores = all.into_iter().filter_map(|reply| match reply {
        Reply::Store(StoreAnswer::Listed(store)) => Some(store),
        _ => None,
    });
    stores.skip(1).filter(|store| !store.archived).take(MAX_STORES).collect()
}

fn check(reply: Reply) -> Option<CheckDoc> {
    if let Reply::Check(check) = reply { Some(check) } else { None }
}

/// Shortens a failing `apps` check to the names of the applications. It becomes the page's heading,
/// and the causes follow right below.
fn abridged(mut check: CheckDoc, overview: &Overview) -> CheckDoc {
    if check.check != "apps" || check.ok {
        return check;
    }
    let failing = overview.apps.iter().filter(|(app, _)| app.needs_attention());
    check.finding = match &failing.map(|(app, _)| &app.name).collect::<Vec<_>>()[..] {
        [] => return check,
        [one] => format!("{one} needs attention"),
        [one, two] => format!("{one} and {two} need attention"),
        [one, others @ ..] => format!("{one} and {} others need attention", others.len()),
    };
    check
}

fn peer(reply: Reply) -> Option<PeerDoc> {
    if let Reply::Peer(peer) = reply { Some(*peer) } else { None }
}

async fn conflicts(state: &Front) -> Result<Vec<Conflict>, Failure> {
    let mut conflicts = Vec::new();
    let snapshot = state.hosted.node.snapshot().await?;
    for item in snapshot.conflicts(MAX_CONFLICTS).await? {
        // The conflict may have been resolved in the meantime.
        let Ok(Some(tag)) = tag(state, &Key(item.key.clone())).await else { continue };
        let mut heads = snapshot.heads(&item.key).await?;
        heads.retain(|head| matches!(head.change, VersionChange::Put(_) | VersionChange::Add(_)));
        conflicts.push(Conflict { store: state.store.clone(), key: item.key, tag, heads });
    }
    Ok(conflicts)
}

async fn listed(
    snapshot: &Snapshot,
    prefix: Prefix,
    mut after: Option<Vec<u8>>,
) -> Result<KeyListing, Failure> {
    let keys = Keys { prefix: prefix.0.clone(), from: None, to: None };
    let mut items = Vec::new();
    while items.len() <= MAX_KEYS {
        let page = snapshot.page(&keys, after.as_deref()).await?;
        let Some(last) = page.last() else { break };
        after = Some(last.key.clone());
        items.extend(page.into_iter().filter(|item| prefix.shows(&item.key)));
    }
    let more = items.len() > MAX_KEYS;
    items.truncate(MAX_KEYS);
    Ok(KeyListing { prefix: prefix.0, items, more })
}

/// Returns the status of the node's cluster, if it is in one.
async fn cluster(state: &Front) -> Option<ClusterDoc> {
    let timeout_ms = CLUSTER_TIMEOUT.as_millis() as u64;
    let result =
        state.run_request(Request::Cluster { timeout_ms, ask: Box::new(Ask::Status) }).await;
    match result.ok()?.pop()? {
        Reply::Cluster(Answer::Standing(cluster)) if cluster.cluster.is_some() => Some(*cluster),
        _ => None,
    }
}

/// Returns the locks from a local read. Displaying the page does not justify a quorum read.
async fn names(state: &Front) -> Vec<NameView> {
    use quorate_core::registry::Reply as Registry;
    let query = Query::Names { prefix: Vec::new().into(), after: None, limit: MAX_NAMES };
    let request = ClusterRequest::Query { query, read: Read::Local };
    let cluster = state.hosted.node.cluster().with_timeout(CLUSTER_TIMEOUT);
    match cluster.request(request).await {
        Ok(Registry::Names { names, .. }) => names,
        _ => Vec::new(),
    }
}

async fn rollout(state: &Front) -> Option<RolloutDoc> {
    state.hosted.rollout.as_ref()?;
    let request = RolloutAsk::Status { version: None };
    match state.run_request(Request::Rollout { ask: request }).await.ok()?.pop()? {
        Reply::Rollout(RolloutAnswer::Standing(status)) => Some(*status),
        _ => None,
    }
}

/// Returns this node's status as a mirror, and the mirrors that it uses.
async fn mirrors(state: &Front) -> (Option<MirrorDoc>, Vec<SideDoc>) {
    let request = MirrorAsk::Status { owner: None, store: None };
    let replies =
        state.run_request(Request::Mirror { ask: request }).await.unwrap_or_default().into_iter();
    let used =
        state.run_request(Request::Mirror { ask: MirrorAsk::List }).await.unwrap_or_default();
    let mut keeps = replies.filter_map(|reply| match reply {
        Reply::Mirror(MirrorAnswer::Status(status)) => Some(*status),
        _ => None,
    });
    let side = |reply| match reply {
        Reply::Mirror(MirrorAnswer::Side(side)) => Some(*side),
        _ => None,
    };
    (keeps.next(), used.into_iter().filter_map(side).collect())
}

/// Returns nothing for a secondary store, whose tokens must not read the node's audit log.
async fn audit(state: &Front) -> Vec<AuditRecord> {
    if state.hosted.first.is_some() {
        return Vec::new();
    }
    let query = Box::new(AuditQuery { limit: Some(MAX_AUDIT_RECORDS), ..AuditQuery::default() });
    let record = |reply| match reply {
        Reply::Audit(record) => Some(*record),
        _ => None,
    };
    let replies = state.run_request(Request::Audit { query }).await.unwrap_or_default();
    replies.into_iter().filter_map(record).collect()
}

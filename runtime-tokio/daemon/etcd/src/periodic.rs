//! What a member does once a second: it publishes its URLs, applies its limits if it leads, and
//! gathers what `doctor` and the metrics show.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use quorate_control::cluster::incomplete;
use quorate_control::date::now_ms;
use quorate_core::machine::NodeId;
use quorate_core::registry::Level;
use quorate_etcd_admin::Record;
use quorate_etcd_admin::members::{Member, Members, Stage};
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Read, RegistrySnapshot, WriteOptions, kv,
};
use tokio::time::{Instant, sleep};
use tonic::Status;
use tracing::{debug, info};

use crate::backend::{Backend, short_id};
use crate::errors::{status, stopped};
use crate::members::{self, advertised_url, nominal_peer_url, url_key};
use crate::options::Retention;
use crate::peer::texts;
use crate::url::Url;
use crate::{records, removal};

const INTERVAL: Duration = Duration::from_secs(1);
/// Time after the start in which members connect at their known addresses, in milliseconds.
const RECONNECT_MS: u64 = 1_900;
/// The intervals that a new member has to start, before `doctor` warns.
const START_SAMPLES: u64 = 3;
/// The history's age limit if its age does not matter: ten years.
const UNLIMITED_AGE_MS: u64 = 3_650 * 86_400_000;
/// How often a few revisions are worth a compaction, since their values may be large.
const COMPACTION_INTERVAL: Duration = Duration::from_mins(1);

/// This member's last compaction by the number of revisions.
struct Compaction {
    at: Instant,
    /// The latest revision after it.
    revision: u64,
}

pub(crate) async fn run(backend: Arc<Backend>) {
    let mut logged = None;
    let mut evicted = BTreeSet::new();
    let mut compaction = Compaction { at: Instant::now(), revision: 0 };
    loop {
        backend.catch_up().await;
        if let Err(status) = dial_listed(&backend, &mut logged).await {
            debug!(why = status.message(), "cannot dial the members' peer URLs");
        }
        let state = backend.replica.current().filter(|it| it.registry().level() >= Level::V3);
        if let Some(state) = state
            && let Err(status) = perform(&backend, &state, &mut compaction).await
        {
            debug!(why = status.message(), "a duty towards etcd clients is postponed");
        }
        // A node outside the cluster does not know who has a seat.
        if backend.options.peer.is_some()
            && let Ok(seats) = members::seats(&backend.cluster).await
            && seats.iter().any(|seat| seat.node == backend.me())
            && let Err(error) = removal::evict(&backend, &seats, &mut evicted).await
        {
            debug!(%error, "cannot look for removed members");
        }
        backend.metrics.sample_peers(&backend.handles.node).await;
        sleep(INTERVAL).await;
    }
}

/// Dials the peer URLs of unreachable members, which `member update` may have changed. After a restart
/// they are known only from the log, so `logged` keeps the table that it leads to.
async fn dial_listed(backend: &Backend, logged: &mut Option<Arc<Members>>) -> Result<(), Status> {
    let seats = backend.cluster.volatile_status().await.map_err(status)?;
    let away: Vec<NodeId> =
        seats.members.iter().filter(|it| !it.reachable).map(|it| it.node).collect();
    // Reading the log is costly, and the members have usually not moved.
    let is_due = now_ms().abs_diff(backend.metrics.started_ms) >= RECONNECT_MS;
    if away.is_empty() || !is_due || backend.options.peer.is_none() {
        return Ok(());
    }
    if !seats.awaits_replay() {
        *logged = Some(backend.members.last());
    } else if logged.is_none() {
        let item = backend.cluster.logged_item(Members::KEY).await.map_err(status)?;
        *logged = Some(Arc::new(records::decode(item)?));
    }
    let table = logged.clone().unwrap_or_default();
    for node in away {
        if let Some(url) = table.of(node).and_then(|it| Url::parse(it.peer_urls.first()?).ok()) {
            backend.handles.node.found_at(url.address).await.map_err(|_| stopped())?;
        }
    }
    Ok(())
}

async fn perform(
    backend: &Backend,
    state: &RegistrySnapshot,
    compaction: &mut Compaction,
) -> Result<(), Status> {
    report(backend, state).await?;
    if backend.condition.get(state)?.is_loading() {
        return Ok(());
    }
    // This comes first, because a full registry may need the new quota to take the URLs.
    apply_limits(backend, state).await?;
    compact(backend, state, compaction).await?;
    publish(backend).await
}

/// Keeps this member's name and URLs in the registry, for the others' lists.
pub(crate) async fn publish(backend: &Backend) -> Result<(), Status> {
    let me = backend.me();
    let state = backend.read(Read::Local).await?;
    let listed = backend.members.get(&state)?.of(me).filter(|own| own.has_started()).cloned();
    // Afterwards an operator may update the peer URLs, in preparation for the next start.
    if listed.is_none() || !backend.has_published.load(Ordering::Relaxed) {
        let peer = backend.options.peer.as_ref();
        let peer_urls = match (peer, listed) {
            (Some(peer), Some(listed)) if peer.keeps_urls => listed.peer_urls,
            (Some(peer), _) => texts(&peer.urls),
            (None, _) => vec![nominal_peer_url(me)],
        };
        let mut own = Member::new(short_id(&me.0), peer_urls, Stage::Started);
        own.name = peer.map_or_default(|peer| peer.name.clone());
        own.client_urls.clone_from(&backend.options.urls);
        let start = |table: &mut Members, seated: &[NodeId]| {
            table.start(me, &own, seated).map_err(members::refused)
        };
        members::update(&backend.cluster, start).await?;
        backend.members.get(&*backend.read(Read::Linearizable).await?)?;
        backend.has_published.store(true, Ordering::Relaxed);
    }
    // This comes second, because a URL without an entry in the table means an older version.
    let url = &backend.options.urls[0];
    if advertised_url(&state, me).as_ref() != Some(url) {
        let put = backend.cluster.put(url_key(me), url.clone(), WriteOptions::default());
        put.await.map_err(status)?;
    }
    Ok(())
}

/// Removes the URL of a node that no longer serves etcd clients, once it has caught up.
pub(crate) async fn withdraw(cluster: Cluster, me: NodeId) -> Result<(), ClusterError> {
    let mut view = cluster.life().await?;
    view.wait_for(|view| view.leader.is_some()).await.map_err(|_| ClusterError::Stopped)?;
    sleep(INTERVAL).await;
    if cluster.get(url_key(me), Read::Local).await?.1.is_some() {
        cluster.delete(url_key(me), WriteOptions::default()).await?;
    }
    Ok(())
}

/// Sets the registry's limits to those of this member's flags, if it leads.
pub(crate) async fn apply_limits(
    backend: &Backend,
    state: &RegistrySnapshot,
) -> Result<(), Status> {
    let quota = state.registry().quota();
    let bytes = backend.options.quota_bytes.filter(|bytes| *bytes != quota.bytes);
    let history_ms = backend.options.retention.map(|retention| match retention {
        Retention::Period(period) => period.as_millis() as u64,
        Retention::All | Retention::Revisions(_) => UNLIMITED_AGE_MS,
    });
    let history_ms = history_ms.filter(|ms| *ms != quota.history_ms);
    if is_leader(backend) && (bytes.is_some() || history_ms.is_some()) {
        let set = kv::Command::SetQuota { bytes, history_bytes: None, history_ms };
        backend.cluster.execute(set).await.map_err(status)?;
        info!(quota_bytes = bytes, history_ms, "set the registry's limits by this member's flags");
    }
    Ok(())
}

fn is_leader(backend: &Backend) -> bool {
    backend.view.borrow().leading.is_some()
}

/// Discards the history beyond the number of revisions that the flags retain.
async fn compact(
    backend: &Backend,
    state: &RegistrySnapshot,
    last: &mut Compaction,
) -> Result<(), Status> {
    let Some(Retention::Revisions(kept)) = backend.options.retention else { return Ok(()) };
    let oldest = state.revision().saturating_sub(kept);
    // Below level 4 a compaction takes a revision, which must not cause the next one.
    let is_due = last.at.elapsed() >= COMPACTION_INTERVAL && state.revision() > last.revision;
    let margin = if is_due { 0 } else { kept / 10 + 100 };
    if is_leader(backend) && oldest > state.registry().oldest() + margin {
        let compacted = backend.cluster.execute(kv::Command::Compact(oldest)).await;
        let revision = compacted.map_err(status)?.revision;
        *last = Compaction { at: Instant::now(), revision };
    }
    Ok(())
}

/// Counts the members that have not started as unreachable, and returns a finding about the first.
fn sample_unstarted(backend: &Backend, table: &Members) -> Option<String> {
    if !backend.has_caught_up() {
        return None;
    }
    let mut samples = backend.metrics.unstarted.lock().unwrap_or_else(PoisonError::into_inner);
    let next = |member: &Member| (member.id, samples.get(&member.id).map_or(1, |it| it + 1));
    *samples = table.list(&[]).map(next).collect();
    let Member { id, peer_urls, .. } =
        table.list(&[]).find(|it| samples[&it.id] > START_SAMPLES)?;
    let urls = peer_urls.join(",");
    Some(format!(
        "the member at {urls} has not started: start it, or run `etcdctl member remove {id:x}`"
    ))
}

async fn report(backend: &Backend, state: &RegistrySnapshot) -> Result<(), Status> {
    let condition = backend.condition.get(state)?;
    let users = backend.users.get(state)?;
    let outdated = if users.is_enabled { members::outdated(backend).await? } else { None };
    let unstarted = sample_unstarted(backend, &*backend.members.get(state)?);
    let problem = if condition.is_loading() {
        // After a restart, this may be an early state of a cluster that has long finished loading.
        let until =
            "the founder has loaded its snapshot, and this member has caught up with a quorum";
        Some(format!("etcd clients are refused until {until}"))
    } else if let Some(why) = incomplete::of_snapshot(state).filter(|it| it.lacks_keys()) {
        Some(format!(
            "etcd clients are refused, because the registry is incomplete: {}",
            why.cause()
        ))
    } else if !condition.alarms().is_empty() {
        Some("an alarm refuses etcd clients' writes: see `etcdctl alarm list` and `disarm`".into())
    } else {
        outdated.map(|node| {
            format!("{} serves etcd clients without checking users: upgrade it", node.short())
        })
    };
    let mut shown = backend.handles.etcd.condition.lock().unwrap_or_else(PoisonError::into_inner);
    shown.users = users.is_enabled.then_some(users.users.len() as u64);
    shown.problem = problem.or(unstarted);
    Ok(())
}

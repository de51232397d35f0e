//! A node's Prometheus metrics. The number of series depends on the mesh and on Quorate's version,
//! never on the stored data, and no metric scans all keys. Labels are peers, stores, routes,
//! applications, databases, reasons, and traffic classes and directions, never keys or tokens.

mod apps;
mod condition;
mod coverage;
mod dns;
mod ingress;
mod mirrors;
mod mounts;
mod node_keys;
mod proofs;
mod protocols;
mod registry;
mod rollouts;
mod scrub;
mod usage;
mod webhooks;

use std::fs;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use nix::sys::statvfs::statvfs;
use quorate_control::access::budget;
use quorate_control::backup_state::Backups;
use quorate_control::report::{UNKEPT, panic_capsule};
use quorate_control::stores::{
    Store, Writability, check_all_disks, unless_disk_stalls, visit_all, writability,
};
use quorate_core::apps::service::State as ServiceState;
use quorate_core::apps::service::catalog::Filter;
use quorate_core::cluster;
use quorate_core::cluster::{MemberRole, Role};
use quorate_core::machine::NodeId;
use quorate_core::membership;
use quorate_core::node::PeerStatus;
use quorate_runtime_tokio::disk::reserve::Reserve;
use quorate_runtime_tokio::disk::storage::FILE_NAME;
use quorate_runtime_tokio::host::handle::{Metrics, Offence};
use quorate_runtime_tokio::node::status::Status;

use self::protocols::StoreState;
use super::ApiState;
use super::access::Caller;
use super::operation::Permission;
use super::problem::Problem;
use quorate_control::exposition::{Exposition, Format};
use quorate_control::operations::node::Doctor;
use quorate_control::protocol::health::Verdict;
use quorate_control::protocol::{CheckDoc, Reply};

/// The traffic classes, highest priority first: control messages, new entries, and bulk transfers.
const CLASSES: [&str; 3] = ["control", "updates", "bulk"];

/// The `peer` label for the combined traffic of peers that are not tracked individually.
const OTHERS: &str = "others";

/// Responds with all metrics.
pub(super) async fn metrics(
    state: ApiState,
    caller: Caller,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let format = Format::wanted(accepted);
    let mut out = Exposition::new(format);
    let (checked, disks) = tokio::join!(checks(&mut out, &state), check_all_disks(&state.handles));
    checked?;
    process(&mut out, &state);
    // The other metrics would wait for a disk that hangs, which the checks have reported.
    if disks.is_ok() {
        let others = Box::pin(of_node(&mut out, &state, &caller));
        unless_disk_stalls(&state.handles, others).await.unwrap_or(Ok(()))?;
    }
    Ok(([(header::CONTENT_TYPE, format.content_type())], out.end()).into_response())
}

async fn of_node(out: &mut Exposition, state: &ApiState, caller: &Caller) -> Result<(), Problem> {
    let node = &state.handles.node;
    let status = node.quick_status().await?;
    let (peers, _) = node.peers().await?;
    let open_stores = all_stores(state).await?;
    stores(out, &open_stores);
    protocols::export(out, state, &open_stores).await;
    writes(out, state).await?;
    links(out, &status);
    each_peer(out, &status, &peers);
    connections(out, &status.host);
    disk(out, &status);
    requests(out, state);
    if let Ok(cluster) = node.cluster().status().await {
        of_cluster(out, &cluster);
        log_full(out, state, cluster.cluster.is_some()).await;
        feature_level(out, state, cluster.cluster.is_some()).await;
    }
    condition::export(out, state).await;
    proofs::export(out, state).await;
    registry::export(out, state).await;
    node_keys::export(out, state).await;
    mounts::export(out, state).await;
    mirrors::export(out, state).await;
    rollouts::export(out, state).await;
    services(out, state);
    backups(out, state);
    webhooks::export(out, state).await;
    dns::export(out, state).await;
    scrub::export(out, state);
    // The names of applications are not public.
    let names_apps = caller.authorize(Permission::ReadAll, &[]).is_ok();
    coverage::export(out, state, names_apps).await;
    ingress::export(out, state, names_apps);
    usage::export(out, state, names_apps);
    recorder(out, state);
    traces(out);
    out.gauge("quorate_audit_bytes", "Size of this node's copy of the audit log")
        .sample(&[], quorate_control::audit::bytes(&state.handles));
    apps::export(out, state, caller).await;
    out.gauge("quorate_joining", "1 while a node started with --join has not finished joining");
    let joining = state.handles.joining.as_ref().and_then(|joining| joining.progress());
    out.sample(&[], u64::from(joining.is_some()));
    Ok(())
}

/// Exports the results of `quorate doctor`, so that a single alert covers all of its checks.
async fn checks(out: &mut Exposition, state: &ApiState) -> Result<(), Problem> {
    let replies = state.run_request(Doctor { trust_disk: false }.into()).await?;
    let checks = replies.iter().filter_map(Reply::get::<CheckDoc>);
    out.gauge("quorate_health", "1 for the verdict of `quorate status`, and 0 for the others");
    let current = Verdict::of(checks.clone());
    for verdict in Verdict::ALL {
        out.sample(&[("state", verdict.as_str())], u8::from(verdict == current));
    }
    // A check may have several findings, but a series must not repeat.
    let names: std::collections::BTreeSet<_> = checks.clone().map(|it| &it.check).collect();
    out.gauge("quorate_check_failed", "Whether a `quorate doctor` check is failing");
    for name in &names {
        let has_failed = checks.clone().any(|it| it.check == **name && !it.ok);
        out.sample(&[("reason", name)], u8::from(has_failed));
    }
    out.gauge("quorate_check_warning", "Whether a `quorate doctor` check has a warning");
    for name in &names {
        let warns = checks.clone().any(|it| it.check == **name && it.warning);
        out.sample(&[("reason", name)], u8::from(warns));
    }
    Ok(())
}

/// Exports the time and size of the latest backup, and the number of failed scheduled backups.
fn backups(out: &mut Exposition, state: &ApiState) {
    let status = state.handles.backups.as_ref().map_or_default(Backups::status);
    out.gauge(
        "quorate_backup_last_success_time_seconds",
        "Start time of the latest complete backup, as a Unix timestamp; 0 if there is none",
    );
    out.sample(&[], status.last.as_ref().map_or(0, |last| last.created_ms) as f64 / 1e3);
    out.gauge(
        "quorate_backup_interval_seconds",
        "Time between scheduled backups, if there are any",
    );
    out.optional(status.every_ms.map(|every_ms| every_ms as f64 / 1e3));
    out.gauge("quorate_backup_bytes", "Size of the latest complete backup, before compression");
    out.sample(&[], status.last.as_ref().map_or(0, |last| last.bytes));
    out.counter(
        "quorate_backup_failures_total",
        "Scheduled backups that failed or were incomplete",
    );
    out.sample(&[], status.failures);
}

/// Exports the size of the service catalogue. Its names are not labels, because they need a token.
fn services(out: &mut Exposition, state: &ApiState) {
    out.gauge("quorate_service_instances", "Registered service instances, by health");
    let Some(known) = state.handles.services.as_ref().map(|it| it.known()) else { return };
    let Some(catalog) = &*known.borrow() else { return };
    let all = Filter::default();
    for health in [ServiceState::Passing, ServiceState::Warning, ServiceState::Critical] {
        let count = catalog.find(&all).filter(|found| found.instance.state == health).count();
        out.sample(&[("state", health.as_str())], count);
    }
}

fn traces(out: &mut Exposition) {
    let status = quorate_control::traces::status().unwrap_or_default();
    out.counter(
        "quorate_trace_spans_exported_total",
        "Spans that the trace collector has accepted",
    )
    .sample(&[], status.exported);
    let help = "Spans lost because the export queue was full or their export failed";
    out.counter("quorate_trace_spans_dropped_total", help).sample(&[], status.dropped);
}

fn recorder(out: &mut Exposition, state: &ApiState) {
    let help = "Memory limit of the flight recorder; 0 if it is off";
    out.gauge("quorate_flight_recorder_limit_bytes", help)
        .sample(&[], state.handles.node.recorder_limit().unwrap_or(0));
    let help = "Whether the data directory has a capsule that was saved at a failed assertion";
    out.gauge("quorate_panic_capsule", help)
        .sample(&[], u8::from(panic_capsule(&state.handles).is_some()));
}

/// Exports the process's resource usage. Values that the operating system does not report are
/// omitted.
fn process(out: &mut Exposition, state: &ApiState) {
    out.gauge(
        "quorate_start_time_seconds",
        "Time at which the node started serving, as a Unix timestamp",
    );
    out.sample(&[], state.started_ms as f64 / 1e3);
    out.gauge("quorate_memory_bytes", "Resident memory of the process");
    out.optional(quorate_platform::limits::resident_bytes());
    out.gauge("quorate_open_files", "Open file descriptors, including sockets");
    out.optional(quorate_platform::limits::open_files());
    out.gauge("quorate_disk_free_bytes", "Free space on the disk of the data directory");
    if let Ok(disk) = statvfs(&state.handles.data) {
        #[allow(clippy::useless_conversion, reason = "the integer types differ between platforms")]
        let bytes = u64::from(disk.blocks_available()) * u64::from(disk.fragment_size());
        out.sample(&[], bytes);
    }
    out.gauge(
        "quorate_disk_reserve_bytes",
        "Space that is left for the node's own logs on a full disk",
    );
    out.sample(&[], Reserve::in_directory(&state.handles.data).bytes());
    out.gauge("quorate_log_bytes", "Size of the record log file");
    if let Ok(log) = fs::metadata(state.handles.data.join(FILE_NAME)) {
        out.sample(&[], log.len());
    }
}

/// Returns the state of each store that is open on this node, starting with the main store.
async fn all_stores(state: &ApiState) -> Result<Vec<StoreState>, Problem> {
    let read = |store: Store| async move {
        let node = &store.handles.node;
        let status = node.quick_status().await?;
        Ok((status, node.counters().await?))
    };
    let all = visit_all(&state.handles, read).await?.into_iter();
    let open = all.filter_map(|(name, read)| Some((name, read.ok()?)));
    Ok(open.map(|(name, (status, counters))| (name, status, counters)).collect())
}

/// Exports whether each store accepts writes, including the stores that cannot be opened.
async fn writes(out: &mut Exposition, shared: &ApiState) -> Result<(), Problem> {
    let stores = writability(&shared.handles).await?;
    out.gauge("quorate_writable", "Whether the store accepts writes on this node");
    out.each("store", &stores, |state| u8::from(*state == Writability::Writable));
    out.gauge("quorate_writes_refused", "Whether the store refuses all writes because of a fault");
    out.each("store", &stores, |state| u8::from(matches!(state, Writability::Refused(..))));
    Ok(())
}

/// A per-store metric: its name, its help text, and the function that reads it.
type StoreMetric = (&'static str, &'static str, fn(&Status) -> u64);

const GAUGES: &[StoreMetric] = &[
    ("quorate_entries", "Entries stored on this node", |store| store.node.held),
    ("quorate_slots", "Distinct keys and set members ever written", |store| store.slots as u64),
    ("quorate_conflicts", "Keys with conflicting values from concurrent writes", |store| {
        store.conflicts as u64
    }),
    ("quorate_forks", "Authors that signed two entries with the same sequence number", |store| {
        store.forks.len() as u64
    }),
    ("quorate_gaps", "Gaps in authors' chains that are being fetched", |store| {
        store.node.gaps as u64
    }),
    (
        "quorate_entries_waiting",
        "Orphan entries waiting for an entry that they depend on",
        |store| store.node.orphans as u64,
    ),
    ("quorate_entries_waiting_bytes", "Total size of the orphan entries", |store| {
        store.node.orphan_bytes as u64
    }),
    (
        "quorate_entries_parked",
        "Entries with future timestamps, held back until the clock reaches them",
        |store| store.node.parked as u64,
    ),
    ("quorate_entries_unreadable", "Encrypted entries for which this node has no key", |store| {
        store.node.sealing.map_or(0, |sealing| sealing.sealed)
    }),
    ("quorate_members", "Current and former members of the mesh", |store| {
        store.members.len() as u64
    }),
    ("quorate_watches", "Active watches on the store", |store| store.node.watches as u64),
    ("quorate_announcements", "Members whose provider announcements this node has", |store| {
        store.node.announcements.0 as u64
    }),
];
const COUNTERS: &[StoreMetric] = &[
    ("quorate_gaps_filled_total", "Gaps in authors' chains that were filled", |store| {
        store.node.gaps_filled
    }),
    (
        "quorate_announcements_refused_total",
        "Provider announcements rejected as forged or too large",
        |store| store.node.announcements.1,
    ),
    (
        "quorate_transfers_stalled_total",
        "Transfers that stalled because the peer stopped reading",
        |store| store.node.transfers_stalled,
    ),
];

fn stores(out: &mut Exposition, stores: &[StoreState]) {
    for (name, help, count) in GAUGES {
        out.gauge(name, help);
        for (store, status, _) in stores {
            out.sample(&[("store", store)], count(status));
        }
    }
    for (name, help, count) in COUNTERS {
        out.counter(name, help);
        for (store, status, _) in stores {
            out.sample(&[("store", store)], count(status));
        }
    }
    out.counter("quorate_entries_dropped_total", "Orphan entries that were dropped, by reason");
    for (store, status, _) in stores {
        let (expired, evicted) = status.node.orphans_dropped;
        out.sample(&[("store", store), ("reason", "expired")], expired)
            .sample(&[("store", store), ("reason", "evicted")], evicted);
    }
    out.counter(
        "quorate_entries_refused_total",
        "Entries from peers that were rejected, by reason",
    );
    for (store, status, _) in stores {
        for (why, count) in &status.node.refused {
            out.sample(&[("store", store), ("reason", &why.to_string())], count);
        }
    }
}

fn was_removed(status: &Status, node: NodeId) -> bool {
    let removed = membership::State::Removed;
    status.members.iter().any(|member| member.state == removed && member.node == node)
}

fn links(out: &mut Exposition, status: &Status) {
    let host = &status.host;
    out.gauge("quorate_links", "Open peer connections").sample(&[], host.links.len());
    out.counter("quorate_links_opened_total", "Peer connections established")
        .sample(&[], host.opened);
    out.counter(
        "quorate_links_closed_total",
        "Peer connections that closed or failed to be established, by reason",
    );
    for (why, count) in &host.closed {
        out.sample(&[("reason", why.as_str())], count);
    }
    out.counter("quorate_peers_disconnected_total", "Peers that were disconnected, by reason");
    for (why, count) in &status.node.disconnected {
        out.sample(&[("reason", &why.to_string())], count);
    }
    out.counter("quorate_messages_unsent_total", "Messages that could not be sent, by reason")
        .sample(&[("reason", "no link")], host.unroutable)
        .sample(&[("reason", "too large")], host.oversized);
}

fn each_peer(out: &mut Exposition, status: &Status, peers: &[PeerStatus]) {
    let named: Vec<(String, &PeerStatus)> =
        peers.iter().map(|peer| (peer.node.to_string(), peer)).collect();
    out.gauge("quorate_peer_connected", "Whether the peer is connected");
    out.each("peer", &named, |peer| u8::from(peer.open));
    out.gauge("quorate_peer_round_trip_seconds", "Round-trip time to the peer");
    for (id, rtt_us) in named.iter().filter_map(|(id, peer)| Some((id, peer.rtt_us?))) {
        out.sample(&[("peer", id)], rtt_us as f64 / 1e6);
    }
    out.gauge(
        "quorate_peer_clock_offset_seconds",
        "Offset of the peer's clock from this node's; positive if the peer is ahead",
    );
    for (id, ms) in named.iter().filter_map(|(id, peer)| Some((id, peer.clock_offset_ms?))) {
        out.sample(&[("peer", id)], ms as f64 / 1e3);
    }
    out.gauge("quorate_peer_backlog", "Authors with entries waiting to be sent to the peer");
    out.each("peer", &named, |peer| peer.backlog);
    out.gauge(
        "quorate_peer_trees",
        "Active authors whose entries are eagerly pushed from (in) or to (out) the peer",
    );
    for (id, peer) in &named {
        out.sample(&[("peer", id), ("direction", "in")], peer.news.parent_of)
            .sample(&[("peer", id), ("direction", "out")], peer.news.child_of);
    }
    out.counter("quorate_peer_offences_total", "Protocol violations by the peer, by reason");
    for (id, peer) in named.iter().filter(|(_, peer)| peer.news.unkept > 0) {
        out.sample(&[("peer", id), ("reason", UNKEPT)], peer.news.unkept);
    }
    for (peer, connection) in &status.host.connections {
        for (offence, times) in
            Offence::ALL.iter().zip(connection.offences).filter(|(_, times)| *times > 0)
        {
            out.sample(&[("peer", &peer.to_string()), ("reason", offence.as_str())], times);
        }
    }
    out.counter("quorate_syncs_total", "Syncs with the peer, by result");
    for (id, sync) in named.iter().filter_map(|(id, peer)| Some((id, peer.sync.as_ref()?))) {
        out.sample(&[("peer", id), ("reason", "same")], sync.same)
            .sample(&[("peer", id), ("reason", "differed")], sync.differed)
            .sample(&[("peer", id), ("reason", "failed")], sync.failed);
    }
    let host = &status.host;
    let current = host.peers.iter().filter(|(peer, _)| !was_removed(status, **peer));
    let traffic: Vec<_> = current.map(|(peer, traffic)| (peer.to_string(), traffic)).collect();
    out.counter(
        "quorate_received_bytes_total",
        "Bytes received from the peer, excluding encryption overhead",
    );
    out.each("peer", &traffic, |traffic| traffic.bytes_in);
    out.sample(&[("peer", OTHERS)], host.other_peers.bytes_in);
    out.counter(
        "quorate_sent_bytes_total",
        "Bytes sent to the peer, excluding encryption overhead",
    );
    out.each("peer", &traffic, |traffic| traffic.bytes_out);
    out.sample(&[("peer", OTHERS)], host.other_peers.bytes_out);
    out.gauge("quorate_queued_bytes", "Bytes queued for sending to the peer");
    for (peer, link) in &host.links {
        out.sample(&[("peer", &peer.to_string())], link.queued_bytes);
    }
}

/// Exports the total traffic of all connections. `quorate peers` shows it per peer.
fn connections(out: &mut Exposition, host: &Metrics) {
    let mut all = host.other_connections;
    host.connections.values().for_each(|connection| all.add(connection));
    out.counter("quorate_connection_bytes_total", "Bytes transferred on peer connections, by class and direction, excluding encryption overhead");
    for (n, class) in CLASSES.iter().enumerate() {
        out.sample(&[("class", class), ("direction", "in")], all.received[n])
            .sample(&[("class", class), ("direction", "out")], all.sent[n]);
    }
    out.counter(
        "quorate_messages_dropped_total",
        "Messages dropped because the connection closed or the peer's queue was full",
    );
    for (class, dropped) in CLASSES.iter().zip(all.dropped) {
        out.sample(&[("class", class)], dropped);
    }
    out.counter("quorate_streams_total", "Streams that this node opened to peers")
        .sample(&[], all.streams);
    out.counter("quorate_streams_reused_total", "Streams that reused an existing connection")
        .sample(&[], all.reused);
}

fn disk(out: &mut Exposition, status: &Status) {
    let host = &status.host;
    out.histogram("quorate_commit_duration_seconds", "Duration of commits to the record log")
        .durations(&[], &host.commit_durations);
    let help = "Duration of writes to the consensus journal, including fsync";
    out.histogram("quorate_disk_sync_duration_seconds", help).durations(&[], &host.sync_durations);
    out.counter("quorate_records_total", "Records written to the record log")
        .sample(&[], host.records);
    out.counter("quorate_journal_records_total", "Records written to the consensus journal")
        .sample(&[], host.journaled);
    out.counter("quorate_records_damaged_total", "Damaged records found since the node started")
        .sample(&[], status.corrupted);
    out.gauge(
        "quorate_effects_held",
        "Outgoing messages and replies waiting for a disk write to complete",
    )
    .sample(&[], host.held);
    out.counter("quorate_steps_total", "Steps executed by the node's state machine")
        .sample(&[], host.steps);
}

fn requests(out: &mut Exposition, state: &ApiState) {
    let measured = state.measured.read().into_iter();
    let measured: Vec<_> =
        measured.map(|((method, path), answers)| (format!("{method} {path}"), answers)).collect();
    let help = "Time from receiving an HTTP request to the start of its response";
    out.histogram("quorate_http_request_duration_seconds", help);
    for (route, answers) in &measured {
        out.durations(&[("route", route)], &answers.durations);
    }
    out.counter("quorate_http_failures_total", "HTTP error responses, by route and status code");
    for (route, answers) in &measured {
        for (status, count) in &answers.failures {
            out.sample(&[("route", route), ("reason", &status.to_string())], count);
        }
    }
    let help = "Memory that the requests and responses of all listeners occupy";
    out.gauge("quorate_request_memory_bytes", help).sample(&[], budget::used_bytes());
    let help = "Memory for requests and responses, beyond which they are refused";
    out.gauge("quorate_request_memory_limit_bytes", help).sample(&[], budget::limit_bytes());
}

/// Exports the cluster metrics. For a node outside a cluster, the only gauge with a sample is
/// `quorate_cluster_member`.
#[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
fn of_cluster(out: &mut Exposition, status: &cluster::Status) {
    let is_member = status.cluster.is_some();
    let voters = || status.members.iter().filter(|member| member.seat != MemberRole::Learner);
    let reached = voters().filter(|voter| voter.reachable).count();
    let counters = status.counters;
    out.gauge("quorate_cluster_member", "Whether this node is in a cluster")
        .sample(&[], u8::from(is_member));
    for (name, help, value) in [
        (
            "quorate_cluster_leads",
            "Whether this node is the cluster's leader",
            u64::from(status.role == Role::Leader),
        ),
        (
            "quorate_cluster_has_leader",
            "Whether this node knows of a cluster leader",
            u64::from(status.has_leader()),
        ),
        ("quorate_cluster_voters", "Voting members of the cluster", voters().count() as u64),
        (
            "quorate_cluster_voters_reached",
            "Voting members that are reachable from this node",
            reached as u64,
        ),
        (
            "quorate_cluster_revision",
            "Latest registry revision applied on this node",
            status.applied,
        ),
        ("quorate_cluster_epoch", "The epoch of the latest leader election", status.ballot.number),
        (
            "quorate_cluster_keys",
            "Keys in the registry, including Quorate's own",
            status.keys as u64,
        ),
        (
            "quorate_cluster_registry_bytes",
            "Total size of the registry's keys and values",
            status.bytes,
        ),
        ("quorate_cluster_leases", "Active leases", status.leases as u64),
        ("quorate_cluster_names", "Locks that have a holder or candidates", status.names as u64),
        ("quorate_cluster_watches", "Active watches on the registry", status.watches as u64),
        (
            "quorate_cluster_pending",
            "Cluster requests waiting for a response",
            status.pending as u64,
        ),
    ] {
        out.gauge(name, help);
        out.optional(is_member.then_some(value));
    }
    for (name, help, value) in [
        (
            "quorate_cluster_requests_total",
            "Cluster requests from this node's clients",
            counters.asked,
        ),
        (
            "quorate_cluster_forwarded_total",
            "Cluster requests forwarded to the leader",
            counters.forwarded,
        ),
        ("quorate_cluster_retried_total", "Cluster requests that were retried", counters.retried),
        (
            "quorate_cluster_leader_changes_total",
            "Leader changes seen by this node",
            counters.leader_changes,
        ),
        (
            "quorate_cluster_compactions_total",
            "Consensus log compactions, each of which takes a registry snapshot",
            counters.compactions,
        ),
    ] {
        out.counter(name, help).sample(&[], value);
    }
    out.counter(
        "quorate_cluster_unanswered_total",
        "Cluster requests that failed as unavailable or with an unknown outcome",
    )
    .sample(&[("reason", "unavailable")], counters.unavailable)
    .sample(&[("reason", "unknown")], counters.unknown);
}

async fn log_full(out: &mut Exposition, state: &ApiState, is_member: bool) {
    let is_full = state.handles.node.cluster().is_log_full().await.ok().filter(|_| is_member);
    out.gauge(
        "quorate_cluster_log_full",
        "Whether this node's log is full, so that writes wait for its compaction",
    );
    out.optional(is_full.map(u8::from));
}

/// Exports the progress of a cluster upgrade. A node outside a cluster has no samples.
async fn feature_level(out: &mut Exposition, state: &ApiState, is_member: bool) {
    let cluster = state.handles.node.cluster();
    let (Ok(levels), Ok(halted)) = (cluster.levels().await, cluster.halted().await) else { return };
    for (name, help, value) in [
        ("quorate_cluster_feature_level", "The cluster's feature level", levels.cluster),
        (
            "quorate_cluster_supported_level",
            "Highest feature level that this node supports",
            levels.supported,
        ),
        (
            "quorate_cluster_halted",
            "Whether this node has halted because it cannot apply the consensus log",
            u8::from(halted.is_some()),
        ),
    ] {
        out.gauge(name, help);
        out.optional(is_member.then_some(value));
    }
}

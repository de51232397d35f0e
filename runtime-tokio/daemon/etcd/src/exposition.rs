//! The metrics that etcd's dashboard and alerts use, under etcd's names.

use std::sync::atomic::Ordering;

use quorate_control::exposition::{Exposition, Format};
use quorate_core::machine::NodeId;
use quorate_platform::limits;
use quorate_runtime_tokio::node::cluster::{self, Role, kv};
use tonic::{Code, Status};

use crate::backend::Backend;
use crate::errors;
use crate::maintenance::VERSION;
use crate::metrics::{Metrics, lock};

/// The names of gRPC's status codes in Go, by number.
const CODES: &str = "OK Canceled Unknown InvalidArgument DeadlineExceeded NotFound AlreadyExists \
    PermissionDenied ResourceExhausted FailedPrecondition Aborted OutOfRange Unimplemented Internal \
    Unavailable DataLoss Unauthenticated";

/// The codes that etcd's alerts count as failures. Their series exist from the first call on,
/// because Prometheus does not see the increase that creates a series.
const FAILURES: [Code; 7] = [
    Code::Unknown,
    Code::FailedPrecondition,
    Code::ResourceExhausted,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
    Code::DeadlineExceeded,
];

pub(crate) async fn export(backend: &Backend) -> Result<String, Status> {
    let out = &mut Exposition::new(Format::Text);
    let status = backend.cluster.volatile_status().await.map_err(errors::status)?;
    server(out, backend, &status);
    calls(out, &backend.metrics);
    operations(out, &backend.metrics);
    probes(out, &backend.metrics);
    let host = backend.handles.node.metrics().await.map_err(|_| errors::stopped())?;
    let id = |node: NodeId| format!("{:x}", backend.member_id(node));
    let links = lock(&backend.metrics.links).clone();
    let traffic = host.peers.iter().filter(|(node, _)| links.contains_key(node));
    let traffic: Vec<_> = traffic.map(|(node, traffic)| (id(*node), traffic)).collect();
    out.counter("etcd_network_peer_received_bytes_total", "Bytes received from the member");
    out.each("From", &traffic, |traffic| traffic.bytes_in);
    out.counter("etcd_network_peer_sent_bytes_total", "Bytes sent to the member");
    out.each("To", &traffic, |traffic| traffic.bytes_out);
    let help = "Checks, one per second, at which the member was unreachable";
    out.counter("etcd_network_peer_sent_failures_total", help);
    for (node, link) in &links {
        out.sample(&[("To", &id(*node))], link.failures);
    }
    for (member, samples) in lock(&backend.metrics.unstarted).iter() {
        let member = format!("{member:x}");
        // It may have started since the last sample.
        if !links.keys().any(|node| id(*node) == member) {
            out.sample(&[("To", &member)], *samples);
        }
    }
    let own = id(backend.me());
    out.gauge("etcd_network_active_peers", "Whether the member is reachable");
    for (node, link) in &links {
        out.sample(&[("Local", &own), ("Remote", &id(*node))], u64::from(link.is_up));
    }
    out.counter(
        "etcd_network_disconnected_peers_total",
        "Times that the member became unreachable",
    );
    for (node, link) in &links {
        out.sample(&[("Local", &own), ("Remote", &id(*node))], link.disconnects);
    }
    out.gauge("etcd_network_known_peers", "The members of the cluster");
    for node in links.keys().copied().chain([backend.me()]) {
        out.sample(&[("Local", &own), ("Remote", &id(node))], 1);
    }
    out.histogram("etcd_network_peer_round_trip_time_seconds", "Round-trip time to the member");
    for (node, link) in &links {
        out.durations(&[("To", &id(*node))], &link.round_trips);
    }
    // The journal is the only file for which a write waits.
    for name in ["wal_fsync", "backend_commit"] {
        let help = "Duration of writes to the consensus journal, including fsync";
        out.histogram(&format!("etcd_disk_{name}_duration_seconds"), help);
        out.durations(&[], &host.sync_durations);
    }
    process(out, &backend.metrics);
    Ok(std::mem::replace(out, Exposition::new(Format::Text)).end())
}

fn operations(out: &mut Exposition, metrics: &Metrics) {
    let calls = |path: &str| lock(&metrics.calls).get(path).cloned().unwrap_or_default();
    let passed = |path: &str| calls(path).handled[Code::Ok as usize];
    let ranges = metrics.ranges.load(Ordering::Relaxed) + passed("/etcdserverpb.KV/Range");
    for (name, what, value) in [
        ("mvcc_range", "Ranges read", ranges),
        ("mvcc_put", "Keys put", metrics.puts.load(Ordering::Relaxed)),
        ("mvcc_delete", "Keys deleted", metrics.deletes.load(Ordering::Relaxed)),
        ("mvcc_txn", "Transactions run", passed("/etcdserverpb.KV/Txn")),
        ("debugging_lease_granted", "Leases granted", passed("/etcdserverpb.Lease/LeaseGrant")),
        ("debugging_lease_revoked", "Leases revoked", passed("/etcdserverpb.Lease/LeaseRevoke")),
    ] {
        let help = format!("{what} for this member's clients");
        out.counter(&format!("etcd_{name}_total"), &help).sample(&[], value);
    }
    let streams = calls("/etcdserverpb.Watch/Watch");
    out.gauge("etcd_debugging_mvcc_watch_stream_total", "Number of watch streams");
    out.sample(&[], streams.started - streams.handled.iter().sum::<u64>());
}

fn probes(out: &mut Exposition, metrics: &Metrics) {
    let health = *lock(&metrics.health);
    out.counter("etcd_server_health_success", "Passed requests to /health")
        .sample(&[], health.passed);
    out.counter("etcd_server_health_failures", "Failed requests to /health")
        .sample(&[], health.failed);
    let checks = lock(&metrics.checks).clone();
    out.gauge("etcd_server_healthcheck", "Whether the check passed when it last ran");
    for ((kind, name), probes) in &checks {
        out.sample(&[("name", name), ("type", kind)], u64::from(probes.last_passed));
    }
    out.counter("etcd_server_healthchecks_total", "Results of the check");
    for ((kind, name), probes) in &checks {
        for (status, count) in [("success", probes.passed), ("error", probes.failed)] {
            out.sample(&[("name", name), ("status", status), ("type", kind)], count);
        }
    }
}

fn server(out: &mut Exposition, backend: &Backend, status: &cluster::Status) {
    let state = backend.replica.current();
    let quota = state.as_ref().map_or_else(kv::Quota::default, |it| it.registry().quota());
    let all = kv::Select { limit: Some(0), ..kv::Select::new(kv::Keys::prefix("")) };
    let keys = state.as_ref().and_then(|it| it.registry().select(all).ok());
    let keys = keys.map_or(0, |read| read.run().count);
    let applied = state.map_or(status.commit, |it| it.registry().index());
    let watches = backend.handles.etcd.watches.load(Ordering::Relaxed);
    let size = "Size of the keys and values, which the quota limits";
    for (name, help, value) in [
        ("server_has_leader", "Whether a leader is known", status.leader.is_some().into()),
        ("server_is_leader", "Whether this member leads", (status.role == Role::Leader).into()),
        ("server_is_learner", "Whether it is a learner", (status.role == Role::Learner).into()),
        ("server_proposals_committed_total", "Index of the last committed entry", status.commit),
        ("server_proposals_applied_total", "Index of the last applied entry", applied),
        ("server_proposals_pending", "Requests that wait for the log", status.pending as u64),
        ("server_quota_backend_bytes", "Limit on the size of the keys and values", quota.bytes),
        ("mvcc_db_total_size_in_bytes", size, status.bytes),
        ("mvcc_db_total_size_in_use_in_bytes", size, status.bytes),
        ("debugging_mvcc_keys_total", "Number of keys", keys),
        ("debugging_mvcc_current_revision", "The current revision", status.applied),
        ("debugging_mvcc_compact_revision", "The oldest revision", status.oldest_revision),
        ("debugging_mvcc_watcher_total", "Number of watches", watches),
    ] {
        // After a restart these would describe the last snapshot, which looks like a loss of data.
        if !(status.awaits_replay() && name.contains("mvcc")) {
            out.gauge(&format!("etcd_{name}"), help).sample(&[], value);
        }
    }
    let counters = status.counters;
    let Metrics { received_bytes, sent_bytes, .. } = &*backend.metrics;
    let [received, sent] = [received_bytes, sent_bytes].map(|it| it.load(Ordering::Relaxed));
    for (name, help, value) in [
        ("server_leader_changes_seen", "Changes of the leader", counters.leader_changes),
        (
            "server_proposals_failed",
            "Requests that timed out",
            counters.unavailable + counters.unknown,
        ),
        ("network_client_grpc_received_bytes", "Bytes received from clients", received),
        ("network_client_grpc_sent_bytes", "Bytes sent to clients", sent),
    ] {
        out.counter(&format!("etcd_{name}_total"), help).sample(&[], value);
    }
    let id = format!("{:x}", backend.member_id(backend.me()));
    out.gauge("etcd_server_id", "This member's id").sample(&[("server_id", &id)], 1);
    out.gauge("etcd_server_version", "The version of etcd's API");
    out.sample(&[("server_version", VERSION)], 1);
    let minor = VERSION.rsplit_once('.').map_or(VERSION, |(minor, _)| minor);
    out.gauge("etcd_cluster_version", "The minor version of etcd's API");
    out.sample(&[("cluster_version", minor)], 1);
}

fn labels(path: &'static str) -> [(&'static str, &'static str); 3] {
    let (service, method) = path[1..].split_once('/').unwrap_or_default();
    let kind = match (service, method) {
        ("etcdserverpb.Watch", _) | (_, "LeaseKeepAlive") => "bidi_stream",
        (_, "Watch" | "Snapshot" | "Observe") => "server_stream",
        _ => "unary",
    };
    [("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)]
}

fn calls(out: &mut Exposition, metrics: &Metrics) {
    let all = lock(&metrics.calls).clone();
    out.counter("grpc_server_started_total", "Calls that have started");
    for (path, calls) in &all {
        out.sample(&labels(path), calls.started);
    }
    out.counter("grpc_server_handled_total", "Calls that have ended, by status");
    for (path, calls) in &all {
        for (number, (name, count)) in (0..).zip(CODES.split(' ').zip(calls.handled)) {
            if count > 0 || number < 2 || FAILURES.contains(&Code::from_i32(number)) {
                out.sample(&[&[("grpc_code", name)], &labels(path)[..]].concat(), count);
            }
        }
    }
    out.histogram("grpc_server_handling_seconds", "Duration of calls");
    for (path, calls) in &all {
        out.durations(&labels(path), &calls.durations);
    }
}

fn process(out: &mut Exposition, metrics: &Metrics) {
    for (name, help, value) in [
        ("resident_memory_bytes", "Resident memory", limits::resident_bytes()),
        ("open_fds", "Open file descriptors", limits::open_files().map(|it| it as u64)),
        ("max_fds", "Limit on open file descriptors", limits::open_files_limit()),
        ("start_time_seconds", "Start time, as a Unix timestamp", Some(metrics.started_ms / 1_000)),
    ] {
        if let Some(value) = value {
            out.gauge(&format!("process_{name}"), help).sample(&[], value);
        }
    }
    if let Some(used) = limits::processor_time() {
        out.counter("process_cpu_seconds_total", "Processor time").sample(&[], used.as_secs_f64());
    }
}

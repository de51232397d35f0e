//! The metrics of the registry's quota and history, from feature level 3, and of etcd clients.

use crate::ApiState;
use quorate_control::exposition::Exposition;

pub(super) async fn export(out: &mut Exposition, state: &ApiState) {
    if let Ok(Some(usage)) = state.handles.node.cluster().usage().await {
        for (name, help, value) in [
            (
                "quorate_cluster_quota_bytes",
                "Limit on the size of the registry's keys and values",
                usage.quota.bytes,
            ),
            (
                "quorate_cluster_history_bytes",
                "Memory used by the registry's history",
                usage.history_bytes,
            ),
            (
                "quorate_cluster_snapshot_bytes",
                "Size of the registry's snapshot files",
                usage.snapshot_bytes,
            ),
        ] {
            out.gauge(name, help).sample(&[], value);
        }
    }
    if let Some(external) = state.handles.node.cluster().external() {
        out.counter(
            "quorate_registry_reconnects_total",
            "Connections to the external etcd cluster that were given up",
        )
        .sample(&[], external.report.reconnects);
    }
    if let Some(etcd) = state.handles.etcd.report() {
        out.gauge("quorate_etcd_connections", "Open connections of etcd clients")
            .sample(&[], etcd.connections);
        out.gauge("quorate_etcd_watches", "Active watches of etcd clients")
            .sample(&[], etcd.watches);
        out.counter("quorate_etcd_calls_total", "Calls by etcd clients").sample(&[], etcd.calls);
        out.counter("quorate_etcd_failures_total", "Calls by etcd clients that failed")
            .sample(&[], etcd.failures);
    }
}

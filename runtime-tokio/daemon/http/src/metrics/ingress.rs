//! The metrics of this node's ingress.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use quorate_control::exposition::Exposition;

use crate::ApiState;

pub(super) fn export(out: &mut Exposition, state: &ApiState, names_apps: bool) {
    let traffic = state.handles.instances.as_ref().map_or_default(|it| it.traffic.clone());
    out.gauge("quorate_ingress_connections", "Open connections of the ingress's clients");
    out.sample(&[], traffic.connections.load(Relaxed));
    out.counter(
        "quorate_ingress_refused_connections_total",
        "Connections beyond the ingress's limit",
    );
    out.sample(&[], traffic.refused.load(Relaxed));
    let apps = if names_apps { traffic.apps().clone() } else { BTreeMap::new() };
    out.counter("quorate_ingress_responses_total", "Responses of the ingress, by class of status");
    for (app, traffic) in &apps {
        for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"].iter().zip(&traffic.responses) {
            out.sample(&[("app", app.as_str()), ("status", class)], count.load(Relaxed));
        }
    }
    out.histogram("quorate_ingress_latency_seconds", "Time until a response of the ingress begins");
    for (app, traffic) in &apps {
        out.durations(&[("app", app.as_str())], &traffic.latency());
    }
    out.counter(
        "quorate_ingress_dropped_log_entries_total",
        "Entries of the access log that could not be written to disk",
    );
    for (app, traffic) in &apps {
        out.sample(&[("app", app.as_str())], traffic.log.dropped.load(Relaxed));
    }
    out.gauge("quorate_ingress_held_requests", "Requests that are waiting for a ready instance");
    apps.iter()
        .for_each(|(app, it)| _ = out.sample(&[("app", app.as_str())], it.held.load(Relaxed)));
    out.counter(
        "quorate_ingress_failed_requests_total",
        "Requests to which no instance has responded",
    );
    apps.iter()
        .for_each(|(app, it)| _ = out.sample(&[("app", app.as_str())], it.failed.load(Relaxed)));
}

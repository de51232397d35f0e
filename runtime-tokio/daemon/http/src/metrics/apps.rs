//! The metrics of applications, their databases, their nodes and their zones. Every cluster member
//! exports the whole cluster's, so they remain available when a node dies.

use quorate_control::protocol::app::{AppDoc, AppState, InstanceDoc, NodeDoc, UpdateState};
use quorate_control::protocol::zone::{ZoneDoc, ZoneState};
use quorate_control::report::Overview;
use quorate_core::apps::definition::jobs::Outcome;
use quorate_core::apps::placement::timeline::{Move, MoveKind, Totals};
use quorate_core::apps::record::State;
use quorate_core::apps::stack::health;

use crate::access::Caller;
use crate::operation::Permission;
use crate::{ApiState, zones};
use quorate_control::exposition::Exposition;

/// A metric's name, its help text, and the function that reads it.
type Metric<T, V> = (&'static str, &'static str, fn(&T) -> V);

const OF_APPS: &[Metric<AppDoc, Option<f64>>] = &[
    ("quorate_app_instances_ready", "Instances that are ready", |app| Some(app.ready as f64)),
    ("quorate_app_instances_wanted", "Instances that should be ready in this zone", |app| {
        Some(app.wanted as f64)
    }),
    ("quorate_app_needs_attention", "Whether `quorate app status` reports a failure", |app| {
        Some(f64::from(app.needs_attention()))
    }),
    ("quorate_app_warnings", "Warnings in `quorate app status`", |app| {
        Some(app.warnings.len() as f64)
    }),
    (
        "quorate_app_snapshot_time_seconds",
        "Unix timestamp up to which the latest snapshot and its increments have every commit",
        |app| app.databases.iter().filter_map(|it| it.snapshot_ms).min().map(|ms| ms as f64 / 1e3),
    ),
    (
        "quorate_app_certificate_expiry_time_seconds",
        "Unix timestamp at which its first certificate expires; 0 while one is missing",
        |app| {
            app.deployment
                .certificates
                .iter()
                .map(|it| it.expires_ms)
                .min()
                .map(|ms| ms.unwrap_or(0) as f64 / 1e3)
        },
    ),
    ("quorate_app_jobs_failed", "Jobs whose last finished run did not succeed", |app| {
        let jobs = &app.deployment.jobs;
        let last = jobs
            .iter()
            .filter_map(|job| job.runs.iter().rfind(|run| run.outcome != Outcome::Running));
        (!jobs.is_empty())
            .then(|| last.filter(|run| run.outcome != Outcome::Succeeded).count() as f64)
    }),
    ("quorate_app_deploy_number", "Number of the latest deploy", |app| {
        app.deployment.deploy.as_ref().map(|it| it.number as f64)
    }),
    ("quorate_app_deploy_failed", "Whether the latest deploy has failed", |app| {
        app.deployment.deploy.as_ref().map(|it| f64::from(it.failure.is_some()))
    }),
    ("quorate_app_update_on_trial", "Whether a new version is on trial", |app| {
        Some(f64::from(app.update == Some(UpdateState::Trial)))
    }),
    (
        "quorate_app_update_rolled_back",
        "Whether the last update failed and was rolled back",
        |app| Some(f64::from(app.update == Some(UpdateState::RolledBack))),
    ),
    (
        "quorate_app_last_failover_time_seconds",
        "End of the latest failover, as a Unix timestamp",
        |app| last_failover(app).map(|it| it.at_ms as f64 / 1e3),
    ),
    (
        "quorate_app_last_failover_duration_seconds",
        "Duration of the latest failover; for a lost node, the lease TTL plus the startup time",
        |app| last_failover(app).map(|it| it.duration_ms as f64 / 1e3),
    ),
];
const TOTALS: &[Metric<Totals, u64>] = &[
    ("quorate_app_failovers_total", "Moves away from a lost node or a failing instance", |it| {
        it.failovers
    }),
    ("quorate_app_switchovers_total", "Planned moves", |it| it.switchovers),
    ("quorate_app_restarts_total", "Failures of an instance that required a restart", |it| {
        it.restarts
    }),
];
const OF_INSTANCES: &[Metric<InstanceDoc, bool>] = &[
    ("quorate_app_instance_ready", "Whether the application is ready on the node", |it| {
        it.state == State::Ready
    }),
    ("quorate_app_instance_standby", "Whether the node is a standby for the application", |it| {
        it.state == State::StandingBy
    }),
    (
        "quorate_app_health_check_failing",
        "Whether the instance is running but has failed its last health check",
        InstanceDoc::fails_health_check,
    ),
];
const OF_NODES: &[Metric<NodeDoc, usize>] = &[
    ("quorate_app_node_up", "Whether the node is available to run applications", |it| it.up.into()),
    ("quorate_app_node_cordoned", "Whether the node is cordoned", |it| it.cordoned.into()),
    ("quorate_app_node_draining", "Whether the node is draining or drained", |it| {
        it.draining.into()
    }),
    ("quorate_app_node_instances", "Instances that run on the node", |it| it.apps.len()),
];
const OF_ZONES: &[Metric<ZoneDoc, Option<f64>>] = &[
    ("quorate_zone_primary", "Whether this is the application's primary zone", |it| {
        Some(f64::from(it.state == ZoneState::Owns))
    }),
    ("quorate_zone_epoch", "A number that increases with each change of primary zone", |it| {
        Some(it.epoch as f64)
    }),
    ("quorate_zone_warning", "Whether `quorate zone status` has a warning", |it| {
        Some(f64::from(it.warning.is_some()))
    }),
    (
        "quorate_zone_replicas",
        "In a standby zone, the nodes that have a complete replica of every database",
        |it| is_standby(it).then(|| it.copies.iter().filter(|copy| copy.whole).count() as f64),
    ),
    (
        "quorate_zone_lag_seconds",
        "In a standby zone, an upper bound on the lag of its most recent replica",
        |it| {
            let lag_ms = it.copies.iter().filter_map(|copy| copy.lag_ms).min();
            lag_ms.filter(|_| is_standby(it)).map(|lag_ms| lag_ms as f64 / 1e3)
        },
    ),
];

/// Exports the metrics, with samples only for a caller who may read the status of applications:
/// their names and placement are not public.
pub(super) async fn export(out: &mut Exposition, state: &ApiState, caller: &Caller) {
    let mut overview = Overview::read(&state.handles).await;
    let may_read = caller.authorize(Permission::ReadAll, &[]).is_ok();
    let help =
        "Whether the metrics of applications are omitted because the scrape has no valid token";
    out.gauge("quorate_app_metrics_withheld", help)
        .sample(&[], u8::from(!may_read && !overview.apps.is_empty()));
    // A node that is cut off would report an outdated state as the present one.
    if !may_read || !overview.is_current {
        overview = Overview::default();
    }
    applications(out, &overview);
    services(out, &overview);
    databases(out, &overview);
    volumes(out, &overview);
    nodes(out, &overview);
    let zones = zones::for_monitoring(state, &overview).await;
    for (name, help, read) in OF_ZONES {
        out.gauge(name, help);
        for (zone, value) in zones.iter().filter_map(|zone| Some((zone, read(zone)?))) {
            out.sample(&[("app", &zone.name)], value);
        }
    }
}

fn applications(out: &mut Exposition, overview: &Overview) {
    let apps = || overview.apps.iter().map(|(app, _)| app);
    out.gauge("quorate_app_state", "Whether the application is in this state");
    for app in apps() {
        for state in AppState::ALL {
            out.sample(
                &[("app", &app.name), ("state", state.as_str())],
                u8::from(app.state == state),
            );
        }
    }
    for (name, help, read) in OF_APPS {
        out.gauge(name, help);
        for (app, value) in apps().filter_map(|app| Some((app, read(app)?))) {
            out.sample(&[("app", &app.name)], value);
        }
    }
    for (name, help, read) in TOTALS {
        out.counter(name, help);
        for (app, totals) in &overview.apps {
            out.sample(&[("app", &app.name)], read(totals));
        }
    }
    out.gauge(
        "quorate_app_check_passing",
        "Whether the named health check passed when it last ran",
    );
    for (app, instance) in apps().flat_map(|app| app.instances.iter().map(move |it| (app, it))) {
        for (name, check) in &instance.checks {
            out.sample(
                &[("app", &app.name), ("node", &instance.node), ("check", name.as_str())],
                u8::from(check.why.is_empty()),
            );
        }
    }
    for (name, help, read) in OF_INSTANCES {
        out.gauge(name, help);
        for app in apps() {
            for it in &app.instances {
                out.sample(&[("app", &app.name), ("node", &it.node)], u8::from(read(it)));
            }
        }
    }
}

fn services(out: &mut Exposition, overview: &Overview) {
    let all = || {
        overview.apps.iter().flat_map(|(app, _)| {
            app.deployment
                .services
                .iter()
                .map(|it| ([("app", &*app.name), ("service", &*it.name)], it))
        })
    };
    let help = "Whether the stack's service runs and passes its health check, or has completed";
    out.gauge("quorate_stack_service_healthy", help);
    for (labels, service) in all() {
        out.sample(&labels, u8::from(service.state.is_some_and(|it| it <= health::State::Running)));
    }
    out.counter(
        "quorate_stack_service_restarts_total",
        "Restarts of its present containers after an exit",
    );
    for (labels, service) in all() {
        out.sample(&labels, service.restarts);
    }
}

fn databases(out: &mut Exposition, overview: &Overview) {
    let all = || {
        let apps = overview.apps.iter().map(|(app, _)| app);
        apps.flat_map(|app| {
            app.databases.iter().map(|it| ([("app", &*app.name), ("database", &*it.name)], it))
        })
    };
    let help = "Replicas, including the primary, that must store each commit";
    out.gauge("quorate_database_replicas_required", help);
    for (labels, database) in all() {
        out.sample(&labels, database.wanted);
    }
    let help = "Replicas, including the primary, that are up and have every acknowledged commit";
    out.gauge("quorate_database_replicas_in_sync", help);
    for (labels, database) in all() {
        out.sample(&labels, overview.in_sync(database));
    }
    let help = "Transactions older than about a second that the replica is missing";
    out.gauge("quorate_database_replica_lag_transactions", help);
    for ([app, name], database) in all() {
        for (copy, lag) in database.copies.iter().filter_map(|it| Some((it, it.lacks?))) {
            out.sample(&[app, name, ("node", &copy.node)], lag);
        }
    }
}

fn volumes(out: &mut Exposition, overview: &Overview) {
    let all = || {
        overview
            .apps
            .iter()
            .flat_map(|(app, _)| app.databases.iter().map(|it| (("app", &*app.name), it)))
    };
    out.gauge(
        "quorate_volume_used_bytes",
        "What the application's volumes hold, while they are mounted",
    );
    for (app, bytes) in all().filter_map(|(app, it)| Some((app, it.used_bytes?))) {
        out.sample(&[app], bytes);
    }
    out.gauge(
        "quorate_volume_limit_bytes",
        "What they may hold: their `size`, or what fits on their replicas' disks",
    );
    for (app, bytes) in all().filter_map(|(app, it)| Some((app, it.limit_bytes?))) {
        out.sample(&[app], bytes);
    }
    let copies = || {
        all().flat_map(|(app, it)| {
            it.copies.iter().map(move |copy| ([app, ("node", &*copy.node)], copy))
        })
    };
    out.gauge(
        "quorate_volume_image_bytes",
        "Space that the volumes' image takes on the node's disk",
    );
    for (labels, bytes) in copies().filter_map(|(labels, it)| Some((labels, it.image_bytes?))) {
        out.sample(&labels, bytes);
    }
    out.gauge(
        "quorate_volume_history_bytes",
        "Space that the volumes' restore points take on the node's disk",
    );
    for (labels, bytes) in copies().filter_map(|(labels, it)| Some((labels, it.history_bytes?))) {
        out.sample(&labels, bytes);
    }
    out.gauge(
        "quorate_volume_history_short",
        "1 if a lack of space has made the volumes' history on the node shorter than `keep`",
    );
    for (labels, copy) in copies().filter(|(_, it)| it.history_bytes.is_some()) {
        out.sample(&labels, u8::from(copy.history_short));
    }
}

fn nodes(out: &mut Exposition, overview: &Overview) {
    out.gauge("quorate_app_node_info", "Always 1; `name` is the node's alias, or else its id");
    for NodeDoc { node, .. } in &overview.nodes {
        out.sample(&[("node", node), ("name", overview.aliases.get(node).unwrap_or(node))], 1);
    }
    for (name, help, read) in OF_NODES {
        out.gauge(name, help);
        for node in &overview.nodes {
            out.sample(&[("node", &node.node)], read(node));
        }
    }
}

fn last_failover(app: &AppDoc) -> Option<&Move> {
    app.moves.iter().rfind(|it| it.kind == MoveKind::Failover)
}

fn is_standby(zone: &ZoneDoc) -> bool {
    matches!(zone.state, ZoneState::Follows | ZoneState::Wants | ZoneState::Elected)
}

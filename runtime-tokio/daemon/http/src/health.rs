//! The liveness and readiness probes, `/livez` and `/readyz`.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::RawQuery;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use quorate_control::cluster::has_leader;
use quorate_control::stores::{self, Writability};
use quorate_core::membership::State as Standing;

use quorate_runtime_tokio::node::cluster::SuspensionState;
use quorate_runtime_tokio::node::status::Status;

use super::ApiState;

/// Longer than an election, and shorter than the default timeout of a Kubernetes probe.
const LEADER_TIMEOUT: Duration = Duration::from_millis(900);

/// Reports whether the process is responsive. Deliberately ignores quorum, disk space and peers:
/// restarting a node for those reasons would only remove one more node.
pub(super) async fn livez(state: ApiState) -> Response {
    match state.handles.node.metrics().await {
        Ok(_) => "ok\n".into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}

/// Returns whether the registry, if there is one, can be used, and the finding.
async fn quorum(shared: &ApiState, status: &Status) -> (bool, String) {
    if let Some(external) = shared.handles.node.cluster().external() {
        return match external.report.problem {
            None => (true, "the registry is in etcd, which answers".into()),
            Some(_) => {
                (false, "the registry is in etcd, which cannot be used: see quorate doctor".into())
            }
        };
    }
    let (voters, reached) = status.voters;
    let (has_quorum, reachable) =
        (2 * reached > voters, format!("{reached} of {voters} voters are reachable"));
    if has_quorum && status.in_cluster && !has_leader(&shared.handles, LEADER_TIMEOUT).await {
        return (false, reachable + ", but no leader answers: see quorate doctor");
    }
    (has_quorum || !status.in_cluster, reachable)
}

/// Reports whether this node should receive requests: every store accepts writes and, in a cluster,
/// a leader answers. `?verbose` lists every check, and `?exclude=NAME` skips one.
pub(super) async fn readyz(shared: ApiState, RawQuery(query): RawQuery) -> Response {
    let readiness = Box::pin(readiness(shared.clone(), query));
    stores::unless_disk_stalls(&shared.handles, readiness).await.unwrap_or_else(|_| {
        let text = "[-] log: the disk does not answer\nnot ready\n";
        (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
    })
}

async fn readiness(shared: ApiState, query: Option<String>) -> Response {
    let status = match shared.handles.node.quick_status().await {
        Ok(status) => status,
        Err(error) => {
            return (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response();
        }
    };
    let (quorum, reachable) = quorum(&shared, &status).await;
    let me = shared.handles.node.id();
    let own = status.members.iter().find(|member| member.node == me);
    let removed = own.is_some_and(|own| matches!(own.state, Standing::Removed));
    let membership =
        if removed { "this node was removed" } else { "this node has not been removed" };
    let (writes, refusals) = writes(&shared).await;
    let mut checks = vec![
        ("log", true, "the record log is loaded".to_owned()),
        ("member", !removed, membership.to_owned()),
        ("quorum", quorum, reachable),
        ("writes", writes, refusals),
    ];
    // A node that may never have been in a cluster is suspended too, but has no registry to serve.
    let is_member = status.in_cluster
        || status.stands_aside.is_some()
            && quorate_runtime_tokio::node::data_dir::has_lost_journal(&shared.handles.data)
        || shared.handles.joining.as_ref().is_some_and(|joining| joining.expects_cluster());
    if status.stands_aside.is_some_and(|state| is_member || state == SuspensionState::Member) {
        let why = "this member is suspended, since its disk may be old: see quorate doctor";
        checks.push(("journal", false, why.to_owned()));
    } else if is_member && !status.in_cluster {
        checks.push((
            "cluster",
            false,
            "this node has left its cluster: see quorate doctor".into(),
        ));
    }
    if let Some(joining) = &shared.handles.joining
        && joining.progress().is_some()
    {
        checks.push(("join", false, "this node is still joining: see quorate doctor".to_owned()));
    }
    if quorate_control::backup::is_restoring(&shared.handles) {
        checks.push(("restore", false, "a restore is unfinished: see quorate doctor".to_owned()));
    }
    // A halted member stays connected, so the voter count does not reveal it.
    if let Ok(Some(halt)) = shared.handles.node.cluster().halted().await {
        checks.push(("cluster", false, format!("halted: {halt}")));
    }
    if quorate_control::cluster::split::describe(&shared.handles).await.is_some() {
        checks.push(("split", false, "the cluster has split: see quorate doctor".to_owned()));
    }
    if shared.stopping.is_cancelled() {
        checks.push(("shutdown", false, "this node is shutting down".to_owned()));
    }
    let parameters: Vec<&str> = query.as_deref().unwrap_or_default().split('&').collect();
    checks.retain(|(name, ..)| {
        !parameters.iter().any(|one| one.strip_prefix("exclude=") == Some(name))
    });
    let ready = checks.iter().all(|(_, ok, _)| *ok);
    let verbose = parameters.iter().any(|one| one.starts_with("verbose"));
    let mut text = String::new();
    for (name, ok, why) in checks.iter().filter(|(_, ok, _)| verbose || !ok) {
        let sign = if *ok { '+' } else { '-' };
        text.push_str(&format!("[{sign}] {name}: {why}\n"));
    }
    text.push_str(if ready { "ok\n" } else { "not ready\n" });
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, text).into_response()
}

/// Returns whether every store that should accept writes does. The text names only causes, not
/// stores, because the probe is unauthenticated.
async fn writes(state: &ApiState) -> (bool, String) {
    let Ok(stores) = stores::writability(&state.handles).await else {
        return (false, "the stores cannot be listed: see quorate doctor".to_owned());
    };
    let causes = stores.iter().filter_map(|(_, writability)| match writability {
        Writability::Refused(cause, _) => Some(cause.as_str()),
        _ => None,
    });
    match causes.clone().count() {
        0 => (true, "no store is refusing writes".to_owned()),
        count => {
            let causes = Vec::from_iter(causes.collect::<BTreeSet<_>>()).join(", ");
            (
                false,
                format!(
                    "refused in {count} of {} stores ({causes}): see quorate doctor",
                    stores.len()
                ),
            )
        }
    }
}

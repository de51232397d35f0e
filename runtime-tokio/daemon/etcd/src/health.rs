//! The health checks over HTTP and gRPC, which need no token.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use quorate_etcd_admin::condition::Alarm;
use quorate_runtime_tokio::node::cluster::{Read, Role};
use serde_json::json;
use tonic::Status;

use crate::access::Access;
use crate::backend::Backend;
use crate::call::{Call, interrupted};
use crate::errors;
use crate::maintenance::{alarm_name, alarms};
use crate::metrics::lock;
use crate::proto::{HealthRequest, HealthResponse};
use crate::reply::Reply;

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

/// The checks of `/readyz`. `/livez` has only the first.
const CHECKS: [&str; 4] =
    ["serializable_read", "data_corruption", "linearizable_read", "non_learner"];

/// Whether a check has passed, and the body of its response.
pub(crate) type Verdict = (bool, String);

/// Returns why the node should be restarted, which the lack of a quorum is no reason for.
async fn failure(backend: &Backend) -> Result<(), Status> {
    match backend.cluster.halted().await.map_err(|_| errors::stopped())? {
        Some(why) => Err(Status::unavailable(format!("quorate: this node has halted: {why}"))),
        None => Ok(()),
    }
}

/// Unlike a client's read, this does not wait for an election.
async fn probe_read(backend: &Backend, read: Read) -> Result<(), Status> {
    if backend.lacks_leader() && read == Read::Linearizable {
        return Err(errors::no_leader());
    }
    // This is also a liveness probe, and restarting a member that waits for a quorum does not help.
    if read == Read::Local && !backend.has_caught_up() {
        return failure(backend).await;
    }
    if read == Read::Linearizable {
        backend.check_disk().await?;
    }
    backend.check_loaded(&*backend.read(read).await?)?;
    match read == Read::Linearizable && !*backend.is_open.borrow() {
        true => Err(Status::unavailable("quorate: this member does not serve clients now")),
        false => Ok(()),
    }
}

async fn run_check(backend: &Backend, name: &str) -> Result<(), Status> {
    match name {
        "serializable_read" if !backend.has_caught_up() => {
            Err(Status::unavailable("quorate: this member has not caught up since it started"))
        }
        "serializable_read" => probe_read(backend, Read::Local).await,
        "linearizable_read" => probe_read(backend, Read::Linearizable).await,
        "data_corruption" => match alarms(backend)?.iter().any(|(_, it)| *it == Alarm::Corrupt) {
            true => Err(Status::data_loss("alarm activated: CORRUPT")),
            false => Ok(()),
        },
        _ => match backend.cluster.volatile_status().await.map_err(errors::status)?.role {
            Role::Learner => Err(Status::failed_precondition("not supported for learner")),
            _ => Ok(()),
        },
    }
}

fn has(query: &str, name: &str, value: &str) -> bool {
    query.split('&').any(|it| it.split_once('=') == Some((name, value)))
}

/// Serves `/livez`, `/readyz` and their single checks. Returns `None` for any other path.
pub(crate) async fn checks(backend: &Backend, path: &str, query: &str) -> Option<Verdict> {
    let path = path.strip_prefix('/')?;
    let (kind, only) = path.split_once('/').map_or((path, None), |(kind, only)| (kind, Some(only)));
    let (kind, all) = match kind {
        "livez" => ("livez", &CHECKS[..1]),
        "readyz" => ("readyz", &CHECKS[..]),
        _ => return None,
    };
    if only.is_some_and(|only| !all.contains(&only)) {
        return None;
    }
    let is_wanted =
        |name: &&str| only.map_or_else(|| !has(query, "exclude", name), |only| only == *name);
    let mut is_ok = true;
    let mut lines = String::new();
    for name in all.iter().copied().filter(is_wanted) {
        let result = match kind {
            "livez" => failure(backend).await,
            _ => run_check(backend, name).await,
        };
        is_ok &= result.is_ok();
        lock(&backend.metrics.checks).entry((kind, name)).or_default().record(result.is_ok());
        lines += &match result {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(status) => format!("[-]{name} failed: {}\n", status.message()),
        };
    }
    let is_verbose = query.split('&').any(|it| it.split('=').next() == Some("verbose"));
    Some(match (is_ok, is_verbose) {
        (false, _) => (false, lines),
        (true, true) => (true, lines + "ok\n"),
        (true, false) => (true, "ok\n".to_owned()),
    })
}

/// Serves `/health`.
pub(crate) async fn health(backend: &Backend, query: &str) -> Verdict {
    let read = if has(query, "serializable", "true") { Read::Local } else { Read::Linearizable };
    let problem = async {
        if read == Read::Linearizable && backend.lacks_leader() {
            return Ok(Some("RAFT NO LEADER".to_owned()));
        }
        probe_read(backend, read).await?;
        let mut names = alarms(backend)?.into_iter().map(|(_, alarm)| alarm_name(alarm));
        Ok(names.find(|name| !has(query, "exclude", name)).map(|name| format!("ALARM {name}")))
    };
    let reason = problem.await.unwrap_or_else(|status: Status| Some(status.message().to_owned()));
    let is_ok = reason.is_none();
    lock(&backend.metrics.health).record(is_ok);
    let document = json!({ "health": is_ok.to_string(), "reason": reason.unwrap_or_default() });
    (is_ok, document.to_string())
}

/// Like etcd, this knows only the server as a whole, and does not depend on a quorum.
pub(crate) async fn check(
    backend: &Arc<Backend>,
    _: &Access,
    request: HealthRequest,
) -> Result<HealthResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service"));
    }
    Ok(HealthResponse { status: failure(backend).await.map_or(NOT_SERVING, |()| SERVING) })
}

pub(crate) async fn watch(mut call: Call) -> Result<Reply, Status> {
    let request = call.request().await?;
    let first = call.format.streamed(&check(&call.backend, &call.access, request).await?);
    let end = async move {
        // The whole call keeps its share of the budget.
        let call = call;
        Err(interrupted(&call.backend, false).await)
    };
    Ok(Reply::Chunks(stream::iter([Ok(first)]).chain(stream::once(end)).boxed()))
}

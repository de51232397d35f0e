//! The health checks over HTTP and gRPC, which need no token.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use quorate_runtime_tokio::node::cluster::Read;
use tonic::Status;

use crate::access::Access;
use crate::backend::Backend;
use crate::call::{Call, interrupted};
use crate::cluster::is_full;
use crate::errors;
use crate::proto::{HealthRequest, HealthResponse};
use crate::reply::Reply;

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

/// Returns why the node should be restarted, which the lack of a quorum is no reason for.
async fn failure(backend: &Backend) -> Option<String> {
    match backend.cluster.halted().await {
        Ok(halted) => halted.map(|reason| format!("quorate: this node has halted: {reason}")),
        Err(_) => Some(errors::stopped().message().to_owned()),
    }
}

/// Returns why `/livez`, `/readyz` or `/health` fails, if it does.
pub(crate) async fn problem(backend: &Backend, path: &str, query: &str) -> Option<String> {
    if path == "/livez" {
        return failure(backend).await;
    }
    let has = |parameter| query.split('&').any(|it| it == parameter);
    let read = if has("serializable=true") { Read::Local } else { Read::Linearizable };
    let has_alarm = async {
        backend.read(read).await?;
        Ok::<_, Status>(path == "/health" && !has("exclude=NOSPACE") && is_full(backend).await?)
    };
    match has_alarm.await {
        Ok(has_alarm) => has_alarm.then(|| "ALARM NOSPACE".to_owned()),
        Err(status) => Some(status.message().to_owned()),
    }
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
    Ok(HealthResponse { status: failure(backend).await.map_or(SERVING, |_| NOT_SERVING) })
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

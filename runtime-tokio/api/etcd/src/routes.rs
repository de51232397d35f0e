//! Maps the paths of gRPC and of the JSON gateway to the services.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode};
use quorate_runtime_tokio::node::cluster::Read;
use serde_json::json;
use tokio::time::timeout;
use tonic::Status;

use crate::access::{self, Access};
use crate::backend::Backend;
use crate::call::{Call, Requests};
use crate::proto::{AuthStatusResponse, Empty};
use crate::reply::{Format, Reply, ReplyBody};
use crate::{cluster, election, errors, kv, lease, watch};

/// Maximum wait for the request of a call that is refused.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

type Handler = fn(Call) -> BoxFuture<'static, Result<Reply, Status>>;

/// Each method's gRPC path, its paths below `/v3/`, and its handler.
const ROUTES: &[(&str, &[&str], Handler)] = &[
    ("/etcdserverpb.KV/Range", &["kv/range"], |call| kv::range(call).boxed()),
    ("/etcdserverpb.KV/Put", &["kv/put"], |call| call.unary(kv::put).boxed()),
    ("/etcdserverpb.KV/Txn", &["kv/txn"], |call| call.unary(kv::txn).boxed()),
    ("/etcdserverpb.KV/DeleteRange", &["kv/deleterange"], |call| call.unary(kv::delete).boxed()),
    ("/etcdserverpb.KV/Compact", &["kv/compaction"], |call| call.unary(kv::compact).boxed()),
    ("/etcdserverpb.Watch/Watch", &["watch"], |call| watch::watch(call).boxed()),
    ("/etcdserverpb.Lease/LeaseGrant", &["lease/grant"], |call| call.unary(lease::grant).boxed()),
    ("/etcdserverpb.Lease/LeaseRevoke", &["lease/revoke", "kv/lease/revoke"], |call| {
        call.unary(lease::revoke).boxed()
    }),
    ("/etcdserverpb.Lease/LeaseKeepAlive", &["lease/keepalive"], |call| {
        async { lease::keep_alive(call) }.boxed()
    }),
    ("/etcdserverpb.Lease/LeaseTimeToLive", &["lease/timetolive", "kv/lease/timetolive"], |call| {
        call.unary(lease::time_to_live).boxed()
    }),
    ("/etcdserverpb.Lease/LeaseLeases", &["lease/leases", "kv/lease/leases"], |call| {
        call.unary(lease::list).boxed()
    }),
    ("/etcdserverpb.Cluster/MemberList", &["cluster/member/list"], |call| {
        call.unary(cluster::members).boxed()
    }),
    ("/etcdserverpb.Maintenance/Status", &["maintenance/status"], |call| {
        call.unary(cluster::member_status).boxed()
    }),
    ("/etcdserverpb.Maintenance/Alarm", &["maintenance/alarm"], |call| {
        call.unary(cluster::alarm).boxed()
    }),
    ("/etcdserverpb.Maintenance/HashKV", &["maintenance/hashkv"], |call| {
        call.unary(cluster::hash).boxed()
    }),
    ("/etcdserverpb.Maintenance/Defragment", &["maintenance/defragment"], |call| {
        call.unary(cluster::defragment).boxed()
    }),
    ("/etcdserverpb.Maintenance/MoveLeader", &["maintenance/transfer-leadership"], |call| {
        call.unary(cluster::move_leader).boxed()
    }),
    (AUTHENTICATE, &["auth/authenticate"], |call| authenticate(call).boxed()),
    ("/etcdserverpb.Auth/AuthStatus", &["auth/status"], |call| call.unary(auth_status).boxed()),
    ("/v3lockpb.Lock/Lock", &["lock/lock"], |call| call.unary(election::lock).boxed()),
    ("/v3lockpb.Lock/Unlock", &["lock/unlock"], |call| call.unary(election::unlock).boxed()),
    ("/v3electionpb.Election/Campaign", &["election/campaign"], |call| {
        call.unary(election::campaign).boxed()
    }),
    ("/v3electionpb.Election/Proclaim", &["election/proclaim"], |call| {
        call.unary(election::proclaim).boxed()
    }),
    ("/v3electionpb.Election/Leader", &["election/leader"], |call| {
        call.unary(election::leader).boxed()
    }),
    ("/v3electionpb.Election/Observe", &["election/observe"], |call| {
        election::observe(call).boxed()
    }),
    ("/v3electionpb.Election/Resign", &["election/resign"], |call| {
        call.unary(election::resign).boxed()
    }),
];

const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

async fn authenticate(mut call: Call) -> Result<Reply, Status> {
    let request = call.request().await?;
    Ok(call.format.unary(&access::authenticate(&call.backend, request).await?))
}

async fn auth_status(
    backend: &Arc<Backend>,
    _: &Access,
    _: Empty,
) -> Result<AuthStatusResponse, Status> {
    Ok(AuthStatusResponse {
        header: Some(backend.local_header()),
        enabled: backend.tokens.is_some(),
    })
}

fn unimplemented(path: &str) -> Status {
    let name: String = path.chars().take(100).collect();
    let has = |word: &str| name.to_ascii_lowercase().contains(word);
    let instead = match () {
        () if has("snapshot") => ": use `quorate backup`",
        () if has("member") => ": use `quorate cluster`",
        () if has("auth") => ": use `quorate token` and the setting `etcd_auth`",
        () if has("/v2") => ": use the v3 API",
        () => "",
    };
    Status::unimplemented(format!("quorate: {name} is not implemented{instead}"))
}

pub(crate) async fn respond(
    backend: Arc<Backend>,
    request: Request<Incoming>,
) -> Response<ReplyBody> {
    if matches!(*request.method(), Method::GET | Method::HEAD) {
        // Each call copies this future several times, so its rare parts are boxed.
        return Box::pin(probe(&backend, &request)).await;
    }
    let is_grpc = request
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
    let (format, stats) =
        (if is_grpc { Format::Grpc } else { Format::Json }, Arc::clone(&backend.hosted.etcd));
    let result = call(backend, format, request).await;
    stats.calls.fetch_add(1, Ordering::Relaxed);
    stats.failures.fetch_add(result.is_err().into(), Ordering::Relaxed);
    format.respond(result)
}

async fn call(
    backend: Arc<Backend>,
    format: Format,
    request: Request<Incoming>,
) -> Result<Reply, Status> {
    let (parts, body) = request.into_parts();
    let mut requests = Requests::new(format, body);
    match admit(&backend, format, &parts).await {
        Ok((handler, access, requires_leader)) => {
            handler(Call { backend, access, format, requires_leader, requests }).await
        }
        Err(status) => {
            // HTTP/1 closes a connection with an unread request, which the client may already be reusing.
            if format == Format::Json {
                let _ = Box::pin(timeout(DRAIN_TIMEOUT, requests.next::<Empty>())).await;
            }
            Err(status)
        }
    }
}

/// Returns a call's handler, its sender's rights, and whether it requires a leader.
async fn admit(
    backend: &Backend,
    format: Format,
    parts: &Parts,
) -> Result<(Handler, Access, bool), Status> {
    let path = parts.uri.path();
    let short =
        ["/v3/", "/v3beta/", "/v3alpha/"].into_iter().find_map(|prefix| path.strip_prefix(prefix));
    let route = ROUTES.iter().find(|(grpc, json, _)| match format {
        Format::Grpc => *grpc == path,
        Format::Json => short.is_some_and(|short| json.contains(&short)),
    });
    let (method, _, handler) = route.ok_or_else(|| unimplemented(path))?;
    let requires_leader = ["hasleader", "grpc-metadata-hasleader"]
        .iter()
        .any(|it| parts.headers.get(*it).is_some_and(|it| it == "true"));
    if requires_leader && *backend.is_leaderless.borrow() {
        return Err(errors::no_leader());
    }
    // A client may send its revoked token along with the new password.
    let access = if *method == AUTHENTICATE {
        Access::Anonymous
    } else {
        Access::of(backend, &parts.headers).await?
    };
    Ok((*handler, access, requires_leader))
}

/// Serves the version and the health checks, which need no token.
async fn probe(backend: &Backend, request: &Request<Incoming>) -> Response<ReplyBody> {
    let is_local = request.uri().query().is_some_and(|query| query.contains("serializable=true"));
    let (document, is_ok) = match request.uri().path() {
        "/version" => {
            (json!({ "etcdserver": cluster::VERSION, "etcdcluster": cluster::VERSION }), true)
        }
        path @ ("/health" | "/readyz" | "/livez") => {
            let read = if is_local || path == "/livez" { Read::Local } else { Read::Linearizable };
            let reason = backend.read(read).await.err().map(|status| status.message().to_owned());
            (
                json!({ "health": reason.is_none().to_string(), "reason": reason.as_deref().unwrap_or("") }),
                reason.is_none(),
            )
        }
        path if path.starts_with("/v3") => {
            let message = "quorate: the JSON gateway needs POST, and WebSocket is not implemented";
            return Format::Json.respond(Err(Status::unimplemented(message)));
        }
        "/metrics" => {
            return Format::Json.respond(Err(Status::not_found(
                "quorate: the metrics are on the node's HTTP API",
            )));
        }
        path => return Format::Json.respond(Err(Status::not_found(unimplemented(path).message()))),
    };
    let mut response = Format::Json.respond(Ok(Reply::Whole(document.to_string().into())));
    if !is_ok {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}

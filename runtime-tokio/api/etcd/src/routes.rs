//! Declares each method of gRPC and of the JSON gateway, and admits calls to them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode, Version};
use quorate_control::access::Permission::{
    self, Known, Nothing, Owner, Read, ReadAll, Whoever, Write, WriteAll,
};
use quorate_control::access::budget::Reservation;
use serde_json::json;
use tonic::{Code, Status};

use crate::access::{self, Access, Client};
use crate::backend::Backend;
use crate::call::{CALL_BYTES, Call, Requests, drain};
use crate::proto::{AuthStatusResponse, Empty};
use crate::reply::{Format, Reply, ReplyBody};
use crate::{cluster, election, errors, health, kv, lease, watch};

type Handler = fn(Call) -> BoxFuture<'static, Result<Reply, Status>>;

struct Route {
    grpc: &'static str,
    /// Its paths below `/v3/`.
    json: &'static [&'static str],
    /// Checked before the request is read. The handler checks the keys and leases that it names.
    needs: Permission,
    /// Its name in the audit log: that of the HTTP operation with the same effect, if there is one.
    operation: &'static str,
    handler: Handler,
}

const fn route(
    grpc: &'static str,
    json: &'static [&'static str],
    needs: Permission,
    operation: &'static str,
    handler: Handler,
) -> Route {
    Route { grpc, json, needs, operation, handler }
}

#[rustfmt::skip]
const ROUTES: &[Route] = &[
    route("/etcdserverpb.KV/Range", &["kv/range"],
        Read, "readRegistryRange", |call| kv::range(call).boxed()),
    route("/etcdserverpb.KV/Put", &["kv/put"],
        Write, "putRegistryKey", |call| call.unary(kv::put).boxed()),
    route("/etcdserverpb.KV/Txn", &["kv/txn"],
        Known, "txn", |call| call.unary(kv::txn).boxed()),
    route("/etcdserverpb.KV/DeleteRange", &["kv/deleterange"],
        Write, "deleteRegistryRange", |call| call.unary(kv::delete).boxed()),
    route("/etcdserverpb.KV/Compact", &["kv/compaction"],
        WriteAll, "compactRegistry", |call| call.unary(kv::compact).boxed()),
    route("/etcdserverpb.Watch/Watch", &["watch"],
        Known, watch::OPERATION, |call| watch::watch(call).boxed()),
    route("/etcdserverpb.Lease/LeaseGrant", &["lease/grant"],
        Write, "grantChosenLease", |call| call.unary(lease::grant).boxed()),
    route("/etcdserverpb.Lease/LeaseRevoke", &["lease/revoke", "kv/lease/revoke"],
        Write, "revokeLease", |call| call.unary(lease::revoke).boxed()),
    route("/etcdserverpb.Lease/LeaseKeepAlive", &["lease/keepalive"],
        Write, lease::KEEP_ALIVE, |call| lease::keep_alive(call).boxed()),
    route("/etcdserverpb.Lease/LeaseTimeToLive", &["lease/timetolive", "kv/lease/timetolive"],
        Known, "getLease", |call| call.unary(lease::time_to_live).boxed()),
    route("/etcdserverpb.Lease/LeaseLeases", &["lease/leases", "kv/lease/leases"],
        Known, "listLeases", |call| call.unary(lease::list).boxed()),
    // Clients discover the members before they log in.
    route("/etcdserverpb.Cluster/MemberList", &["cluster/member/list"],
        Whoever, "listMembers", |call| call.unary(cluster::members).boxed()),
    route("/etcdserverpb.Maintenance/Status", &["maintenance/status"],
        Known, "memberStatus", |call| call.unary(cluster::member_status).boxed()),
    route("/etcdserverpb.Maintenance/Alarm", &["maintenance/alarm"],
        Known, "listAlarms", |call| call.unary(cluster::alarm).boxed()),
    route("/etcdserverpb.Maintenance/HashKV", &["maintenance/hashkv"],
        ReadAll, "hashRegistry", |call| call.unary(cluster::hash).boxed()),
    route("/etcdserverpb.Maintenance/Defragment", &["maintenance/defragment"],
        Write, "defragment", |call| call.unary(cluster::defragment).boxed()),
    route("/etcdserverpb.Maintenance/MoveLeader", &["maintenance/transfer-leadership"],
        Owner, "transferLeader", |call| call.unary(cluster::move_leader).boxed()),
    // A client may send its revoked token along with the new password.
    route("/etcdserverpb.Auth/Authenticate", &["auth/authenticate"],
        Nothing, "authenticate", |call| call.unary(access::authenticate).boxed()),
    route("/etcdserverpb.Auth/AuthStatus", &["auth/status"],
        Whoever, "authStatus", |call| call.unary(auth_status).boxed()),
    route("/v3lockpb.Lock/Lock", &["lock/lock"],
        Write, "campaign", |call| call.unary(election::lock).boxed()),
    route("/v3lockpb.Lock/Unlock", &["lock/unlock"],
        Write, "resign", |call| call.unary(election::unlock).boxed()),
    route("/v3electionpb.Election/Campaign", &["election/campaign"],
        Write, "campaign", |call| call.unary(election::campaign).boxed()),
    route("/v3electionpb.Election/Proclaim", &["election/proclaim"],
        Write, "proclaim", |call| call.unary(election::proclaim).boxed()),
    route("/v3electionpb.Election/Leader", &["election/leader"],
        Read, "holder", |call| call.unary(election::leader).boxed()),
    route("/v3electionpb.Election/Observe", &["election/observe"],
        Read, "holder", |call| election::observe(call).boxed()),
    route("/v3electionpb.Election/Resign", &["election/resign"],
        Write, "resign", |call| call.unary(election::resign).boxed()),
    route("/grpc.health.v1.Health/Check", &[],
        Nothing, "live", |call| call.unary(health::check).boxed()),
    route("/grpc.health.v1.Health/Watch", &[],
        Nothing, "live", |call| health::watch(call).boxed()),
];

async fn auth_status(
    backend: &Arc<Backend>,
    _: &Access,
    _: Empty,
) -> Result<AuthStatusResponse, Status> {
    Ok(AuthStatusResponse { header: Some(backend.local_header()), enabled: backend.needs_tokens })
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
    client: Arc<Client>,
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
    let result = call(backend, &client, format, request).await;
    stats.calls.fetch_add(1, Ordering::Relaxed);
    stats.failures.fetch_add(result.is_err().into(), Ordering::Relaxed);
    format.respond(result.and_then(|reply| reply.held(client)))
}

async fn call(
    backend: Arc<Backend>,
    client: &Client,
    format: Format,
    request: Request<Incoming>,
) -> Result<Reply, Status> {
    let (parts, body) = request.into_parts();
    let requires_leader = ["hasleader", "grpc-metadata-hasleader"]
        .iter()
        .any(|it| parts.headers.get(*it).is_some_and(|it| it == "true"));
    let (route, access) = match admit(&backend, client, format, &parts, requires_leader).await {
        Ok(admitted) => admitted,
        Err(status) => {
            if parts.version < Version::HTTP_2 {
                Box::pin(drain(body)).await;
            }
            return Err(status);
        }
    };
    let requests = Requests::new(format, &parts.headers, &access, body)?;
    let call = Call {
        backend: Arc::clone(&backend),
        access: access.clone(),
        format,
        requires_leader,
        requests,
    };
    let result = (route.handler)(call).await;
    match &result {
        Ok(_) if route.operation != lease::KEEP_ALIVE => {
            access.audit_success(route.needs, route.operation);
        }
        Err(status) if status.code() == Code::PermissionDenied => {
            access.audit_denial(&backend, route.operation).await;
        }
        _ => {}
    }
    result
}

/// Returns a call's route and its sender, if the sender may make such a call.
async fn admit(
    backend: &Backend,
    client: &Client,
    format: Format,
    parts: &Parts,
    requires_leader: bool,
) -> Result<(&'static Route, Access), Status> {
    let path = parts.uri.path();
    let short =
        ["/v3/", "/v3beta/", "/v3alpha/"].into_iter().find_map(|prefix| path.strip_prefix(prefix));
    let route = ROUTES.iter().find(|route| match format {
        Format::Grpc => route.grpc == path,
        Format::Json => short.is_some_and(|short| route.json.contains(&short)),
    });
    let route = route.ok_or_else(|| unimplemented(path))?;
    if requires_leader && *backend.is_leaderless.borrow() {
        return Err(errors::no_leader());
    }
    let access = match route.needs {
        Nothing => Access::anonymous(client),
        _ => Access::of(backend, client, &parts.headers).await?,
    };
    if let Err(status) = access.check(route.needs, &[]) {
        access.audit_denial(backend, route.operation).await;
        return Err(status);
    }
    Ok((route, access))
}

/// Serves the version and the health checks, which need no token.
async fn probe(backend: &Backend, request: &Request<Incoming>) -> Response<ReplyBody> {
    let (document, is_ok) = match request.uri().path() {
        "/version" => {
            (json!({ "etcdserver": cluster::VERSION, "etcdcluster": cluster::VERSION }), true)
        }
        path @ ("/health" | "/readyz" | "/livez") => {
            // Without a leader, each such check waits for several seconds.
            let mut reservation = Reservation::new(false);
            if path != "/livez"
                && let Err(exhausted) = reservation.resize(CALL_BYTES)
            {
                return Format::Json.respond(Err(errors::overloaded(exhausted)));
            }
            let reason = health::problem(backend, path, request.uri().query().unwrap_or("")).await;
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

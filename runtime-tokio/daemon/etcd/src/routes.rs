//! Declares each method of gRPC and of the JSON gateway, and admits calls to them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt};
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, Version};
use quorate_control::access::Permission::{
    self, Known, Nothing, Owner, Read, ReadAll, Whoever, Write, WriteAll,
};
use quorate_runtime_tokio::node::cluster::Read as Consistency;
use tonic::{Code, Status};

use crate::access::{Access, Client, login_required};
use crate::backend::Backend;
use crate::call::{Call, Requests, drain};
use crate::metrics::Meter;
use crate::reply::{Format, Reply, ReplyBody};
use crate::{
    election, errors, health, kv, lease, maintenance, members, probes, snapshot, users, watch,
};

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
        Whoever, "listMembers", |call| call.unary(members::list).boxed()),
    route("/etcdserverpb.Cluster/MemberAdd", &["cluster/member/add"],
        Owner, "addMember", |call| call.unary(members::add).boxed()),
    route("/etcdserverpb.Cluster/MemberUpdate", &["cluster/member/update"],
        Owner, "updateMember", |call| call.unary(members::set_urls).boxed()),
    route("/etcdserverpb.Cluster/MemberPromote", &["cluster/member/promote"],
        Owner, "promoteMember", |call| call.unary(members::promote).boxed()),
    route("/etcdserverpb.Cluster/MemberRemove", &["cluster/member/remove"],
        Owner, "removeMember", |call| call.unary(members::remove).boxed()),
    route("/etcdserverpb.Maintenance/Status", &["maintenance/status"],
        Known, "memberStatus", |call| call.unary(maintenance::member_status).boxed()),
    route("/etcdserverpb.Maintenance/Alarm", &["maintenance/alarm"],
        Known, "manageAlarms", |call| call.unary(maintenance::alarm).boxed()),
    route("/etcdserverpb.Maintenance/HashKV", &["maintenance/hashkv"],
        ReadAll, "hashRegistry", |call| call.unary(maintenance::hash).boxed()),
    route("/etcdserverpb.Maintenance/Hash", &["maintenance/hash"],
        ReadAll, "hashRegistry", |call| call.unary(maintenance::hash).boxed()),
    route("/etcdserverpb.Maintenance/Snapshot", &["maintenance/snapshot"],
        ReadAll, "saveSnapshot", |call| snapshot::write::snapshot(call).boxed()),
    route("/etcdserverpb.Maintenance/Defragment", &["maintenance/defragment"],
        Write, "defragment", |call| call.unary(maintenance::defragment).boxed()),
    route("/etcdserverpb.Maintenance/MoveLeader", &["maintenance/transfer-leadership"],
        Owner, "transferLeader", |call| call.unary(maintenance::move_leader).boxed()),
    // A client may send its revoked token along with the new password.
    route("/etcdserverpb.Auth/Authenticate", &["auth/authenticate"],
        Nothing, "authenticate", |call| call.unary(users::authenticate).boxed()),
    route("/etcdserverpb.Auth/AuthStatus", &["auth/status"],
        Whoever, "authStatus", |call| call.unary(users::status).boxed()),
    route("/etcdserverpb.Auth/AuthEnable", &["auth/enable"],
        Owner, "enableAuth", |call| call.unary(users::enable).boxed()),
    route("/etcdserverpb.Auth/AuthDisable", &["auth/disable"],
        Owner, "disableAuth", |call| call.unary(users::disable).boxed()),
    route("/etcdserverpb.Auth/UserAdd", &["auth/user/add"],
        Owner, "addUser", |call| call.unary(users::add_user).boxed()),
    route("/etcdserverpb.Auth/UserGet", &["auth/user/get"],
        Known, "getUser", |call| call.unary(users::get_user).boxed()),
    route("/etcdserverpb.Auth/UserList", &["auth/user/list"],
        Owner, "listUsers", |call| call.unary(users::list_users).boxed()),
    route("/etcdserverpb.Auth/UserDelete", &["auth/user/delete"],
        Owner, "deleteUser", |call| call.unary(users::delete_user).boxed()),
    route("/etcdserverpb.Auth/UserChangePassword", &["auth/user/changepw"],
        Owner, "changePassword", |call| call.unary(users::change_password).boxed()),
    route("/etcdserverpb.Auth/UserGrantRole", &["auth/user/grant"],
        Owner, "grantRole", |call| call.unary(users::grant_role).boxed()),
    route("/etcdserverpb.Auth/UserRevokeRole", &["auth/user/revoke"],
        Owner, "revokeRole", |call| call.unary(users::revoke_role).boxed()),
    route("/etcdserverpb.Auth/RoleAdd", &["auth/role/add"],
        Owner, "addRole", |call| call.unary(users::add_role).boxed()),
    route("/etcdserverpb.Auth/RoleGet", &["auth/role/get"],
        Known, "getRole", |call| call.unary(users::get_role).boxed()),
    route("/etcdserverpb.Auth/RoleList", &["auth/role/list"],
        Owner, "listRoles", |call| call.unary(users::list_roles).boxed()),
    route("/etcdserverpb.Auth/RoleDelete", &["auth/role/delete"],
        Owner, "deleteRole", |call| call.unary(users::delete_role).boxed()),
    route("/etcdserverpb.Auth/RoleGrantPermission", &["auth/role/grant"],
        Owner, "grantPermission", |call| call.unary(users::grant_permission).boxed()),
    route("/etcdserverpb.Auth/RoleRevokePermission", &["auth/role/revoke"],
        Owner, "revokePermission", |call| call.unary(users::revoke_permission).boxed()),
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

pub(crate) async fn respond(
    backend: Arc<Backend>,
    client: Arc<Client>,
    request: Request<Incoming>,
) -> Response<ReplyBody> {
    // HAProxy's health checks use OPTIONS by default.
    if matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS) {
        // Each call copies this future several times, so its rare parts are boxed.
        return Box::pin(probes::respond(&backend, request.uri())).await;
    }
    let is_grpc = request
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
    let format = if is_grpc { Format::Grpc } else { Format::Json };
    let route = match is_grpc || backend.options.serves_gateway {
        true => find(format, request.uri().path()),
        false => Err(Status::not_found("quorate: --enable-grpc-gateway is false")),
    };
    let mut meter = route.as_ref().ok().map(|route| backend.metrics.start(route.grpc));
    meter.iter_mut().for_each(|meter| meter.timeout = timeout_of(&request));
    let result = call(&backend, &client, format, route, request).await;
    let stats = &backend.handles.etcd;
    stats.calls.fetch_add(1, Ordering::Relaxed);
    stats.failures.fetch_add(result.is_err().into(), Ordering::Relaxed);
    let result = result.and_then(|reply| reply.held(client));
    format.respond(match meter {
        Some(meter) => metered(meter, result),
        None => result,
    })
}

/// Reads the header `grpc-timeout`: a number and the letter of its unit.
fn timeout_of(request: &Request<Incoming>) -> Option<std::time::Duration> {
    let text = request.headers().get("grpc-timeout")?.to_str().ok()?;
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit_ns = [1, 1_000, 1_000_000, 1_000_000_000, 60_000_000_000, 3_600_000_000_000_u64];
    let unit_ns = unit_ns.get("numSMH".find(unit)?)?;
    Some(std::time::Duration::from_nanos(unit_ns.saturating_mul(count.parse().ok()?)))
}

fn find(format: Format, path: &str) -> Result<&'static Route, Status> {
    let short =
        ["/v3/", "/v3beta/", "/v3alpha/"].into_iter().find_map(|prefix| path.strip_prefix(prefix));
    let route = ROUTES.iter().find(|route| match format {
        Format::Grpc => route.grpc == path,
        Format::Json => short.is_some_and(|short| route.json.contains(&short)),
    });
    route.ok_or_else(|| errors::unimplemented(path))
}

async fn call(
    backend: &Arc<Backend>,
    client: &Client,
    format: Format,
    route: Result<&'static Route, Status>,
    request: Request<Incoming>,
) -> Result<Reply, Status> {
    let (parts, body) = request.into_parts();
    let requires_leader = ["hasleader", "grpc-metadata-hasleader"]
        .iter()
        .any(|it| parts.headers.get(*it).is_some_and(|it| it == "true"));
    let is_watch = route.as_ref().is_ok_and(|route| route.operation == watch::OPERATION);
    let start = |access: Access, body| {
        let requests = Requests::new(&backend.metrics, format, &parts.headers, &access, body)?;
        let backend = Arc::clone(backend);
        Ok::<_, Status>(Call { backend, access, format, requires_leader, requests })
    };
    let (route, access) = match admit(backend, client, route, &parts, requires_leader).await {
        Ok(admitted) => admitted,
        Err(status) if is_watch && lacks_login(&status) => {
            return Box::pin(watch::refuse(start(Access::anonymous(client), body)?, status)).await;
        }
        Err(status) => {
            if parts.version < Version::HTTP_2 {
                Box::pin(drain(body)).await;
            }
            return Err(status);
        }
    };
    let result = (route.handler)(start(access.clone(), body)?).await;
    match &result {
        Ok(_) if route.operation != lease::KEEP_ALIVE => {
            access.written.audit(&access.caller, route.needs, route.operation);
        }
        Err(status) if status.code() == Code::PermissionDenied => {
            access.audit_denial(backend, route.operation).await;
        }
        _ => {}
    }
    result
}

/// Returns whether [`admit`] has refused a call for a missing or invalid login.
fn lacks_login(status: &Status) -> bool {
    matches!(status.code(), Code::Unauthenticated | Code::InvalidArgument)
}

/// Returns a call's route and its sender, if the sender may make such a call.
async fn admit(
    backend: &Backend,
    client: &Client,
    route: Result<&'static Route, Status>,
    parts: &Parts,
    requires_leader: bool,
) -> Result<(&'static Route, Access), Status> {
    let route = route?;
    if requires_leader && *backend.is_leaderless.borrow() {
        return Err(errors::no_leader());
    }
    let access = match route.needs {
        Nothing => Access::anonymous(client),
        _ => Access::of(backend, client, &parts.headers).await?,
    };
    if let Err(status) = access.check(route.needs, &[]) {
        access.audit_denial(backend, route.operation).await;
        let lacks_token = backend.needs_tokens && access.caller.is_anonymous();
        return Err(if lacks_token { login_required() } else { status });
    }
    if !access.caller.is_anonymous() {
        let state = match backend.replica.current().filter(|_| backend.has_caught_up()) {
            Some(state) => state,
            None => Box::pin(backend.read(Consistency::Local)).await?,
        };
        backend.check_loaded(&state)?;
    }
    Ok((route, access))
}

/// Counts a call's result. A stream ends when its last message has been taken.
fn metered(mut meter: Meter, result: Result<Reply, Status>) -> Result<Reply, Status> {
    match result {
        Ok(Reply::Chunks(mut chunks)) => {
            let counted = stream::poll_fn(move |cx| {
                let next = std::task::ready!(chunks.poll_next_unpin(cx));
                match &next {
                    Some(Ok(bytes)) => meter.count_sent(bytes),
                    Some(Err(status)) => meter.code = status.code(),
                    None => meter.code = Code::Ok,
                }
                Poll::Ready(next)
            });
            return Ok(Reply::Chunks(counted.boxed()));
        }
        Ok(Reply::Whole(ref bytes)) => {
            meter.count_sent(bytes);
            meter.code = Code::Ok;
        }
        Err(ref status) => meter.code = status.code(),
    }
    result
}

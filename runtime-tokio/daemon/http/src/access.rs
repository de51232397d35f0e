//! Authentication and authorization. Every request passes through this module before its handler
//! runs.
//!
//! A request has the rights of its token, wherever it comes from. The metrics need none, and a
//! browser sends requests from any site's pages to any address that it can reach. So such a request
//! must name a host that belongs to the node (which defeats DNS rebinding), and its `Origin`, if
//! present, must be the node itself (which defeats cross-site requests).

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use quorate_core::apps::values::ValidationError;
use tracing::{Instrument, Span, info_span};

use super::ApiState;
use super::content::require_complete;
use super::memory::{Charge, hold_response};
use super::operation::{MatchedOperation, Permission};
use super::problem::Problem;
use quorate_control::access::connections::Connection;
use quorate_control::access::{self, Denial, Rejection, Resource, Written};
use quorate_control::audit::Initiator;
use quorate_control::protocol::{Code, Failure};
use quorate_control::redaction;
use quorate_control::token::token_in;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// Interval at which the token of a waiting request is checked again.
const REVALIDATE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);

/// A connection's peer and local addresses.
#[derive(Clone, Debug)]
pub(super) struct ConnectionInfo {
    pub(super) peer: SocketAddr,
    pub(super) here: SocketAddr,
    /// Whether the connection uses TLS, so that the client has verified the host name against the
    /// certificate.
    pub(super) secure: bool,
    /// Its place among the listener's connections.
    pub(super) place: Option<Arc<Connection>>,
}

/// The prefix of a store's own routes. A secondary store's requests are rewritten to it.
const STORE_ROUTES: &str = "/v1/stores/main/";

/// The paths that a listener serves even when it is full.
const PROBES: [&str; 3] = ["/livez", "/readyz", "/metrics"];

/// A request's sender, whose denials are HTTP errors.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller(access::Caller, Option<Arc<Connection>>, Written);

impl Deref for Caller {
    type Target = access::Caller;

    fn deref(&self) -> &access::Caller {
        &self.0
    }
}

impl Caller {
    /// Authenticates a request.
    async fn of(
        state: &ApiState,
        ends: &ConnectionInfo,
        request: &Parts,
    ) -> Result<Caller, Problem> {
        let Some(authorization) = request.headers.get(header::AUTHORIZATION) else {
            return Ok(Caller::default());
        };
        let mut caller = bearer(state, authorization, ends.peer).await?;
        if request.uri.path().starts_with(STORE_ROUTES) {
            caller = caller.in_store(&state.store);
        }
        if let Some(Err(full)) = ends.place.as_ref().map(|place| place.authenticated())
            && !PROBES.contains(&request.uri.path())
        {
            access::log_refusal("an HTTP client", ends.peer, &full);
            let status = StatusCode::SERVICE_UNAVAILABLE;
            let problem = Problem::new(status, Code::Refused, full.to_string());
            return Err(problem.with(header::RETRY_AFTER, HeaderValue::from_static("1")));
        }
        let written =
            if request.method.is_safe() { Written::default() } else { Written::by(&caller) };
        Ok(Caller(caller, ends.place.clone(), written))
    }

    pub(super) fn written(&self) -> &Written {
        &self.2
    }

    pub(super) fn connection(&self) -> Option<&Connection> {
        self.1.as_deref()
    }

    /// Checks that this caller may see and use a key or lock name. **Every handler that deals with
    /// keys must call this.** The [`Key`] and [`Prefix`] extractors do so automatically. A handler
    /// that obtains keys in another way, such as from a body or a pattern, must check each key.
    ///
    /// [`Key`]: super::extract::Key
    /// [`Prefix`]: super::extract::Prefix
    pub(super) fn check_key(&self, key: &[u8]) -> Result<(), Problem> {
        self.check(Permission::Known, &[Resource::Name(key)])
    }

    /// Narrows `prefix` to the keys that this caller may access. Fails if it may access none of
    /// them.
    pub(super) fn narrowed(&self, prefix: Vec<u8>) -> Result<Vec<u8>, Problem> {
        let is_wider = self.prefix().starts_with(&prefix) && self.check_key(&prefix).is_err();
        let prefix = if is_wider { self.prefix().to_vec() } else { prefix };
        self.check_key(&prefix).map(|()| prefix)
    }

    /// Checks that the caller's token has not been revoked or expired.
    pub(super) async fn revalidate(&self, state: &ApiState) -> Result<(), Problem> {
        state.authenticator.revalidate(self).await.map_err(invalid_token)
    }

    /// Waits for `answer`, unless the caller's token is revoked or expires meanwhile.
    pub(super) async fn while_valid<T>(
        &self,
        state: &ApiState,
        answer: impl Future<Output = T>,
    ) -> Result<T, Problem> {
        let mut answer = std::pin::pin!(answer);
        loop {
            let waited = tokio::time::timeout(REVALIDATE_INTERVAL, answer.as_mut()).await;
            self.revalidate(state).await?;
            if let Ok(answer) = waited {
                return Ok(answer);
            }
        }
    }

    /// Checks that the caller may see values, for a write whose response would reveal one.
    pub(super) fn check_reads(&self) -> Result<(), Problem> {
        self.check(Permission::Read, &[])
    }

    pub(super) fn check(
        &self,
        needs: Permission,
        resources: &[Resource<'_>],
    ) -> Result<(), Problem> {
        self.authorize(needs, resources).map_err(|denial| forbidden(self.explain(denial)))
    }

    /// Checks the permission of an operation, before its request is read.
    fn admit(&self, needs: Permission, method: &Method) -> Result<(), Problem> {
        match self.authorize(needs, &[]) {
            Err(Denial::Anonymous) => Err(token_required(method)),
            result => result.map_err(|denial| forbidden(self.explain(denial))),
        }
    }

    /// Returns a tracing span that adds the caller to log lines.
    fn span(&self) -> Span {
        let (by, token, name) = self.log_fields();
        info_span!("http", by, token, name)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Caller, Infallible> {
        // Default to an unauthenticated caller, who can access no key, so that a route missing from
        // the table discloses nothing.
        Ok(parts.extensions.get().cloned().unwrap_or_default())
    }
}

/// Middleware that passes an authorized request to its handler and rejects any other.
pub(super) async fn check(
    state: &ApiState,
    operation: Option<MatchedOperation>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let admitted = admit(state, operation, &mut parts).await;
    let caller: Caller = parts.extensions.get().cloned().unwrap_or_default();
    let peer = parts.extensions.get::<ConnectionInfo>().map(|ends| ends.peer);
    let request_id = parts.headers.get(REQUEST_ID).cloned();
    let initiator =
        || Some(Initiator::http(peer?, request_id.as_ref().and_then(|id| id.to_str().ok())));
    let response = match (admitted, operation) {
        (Err(problem), _) => problem.into_response(),
        (Ok(()), None) => next.run(Request::from_parts(parts, body)).await,
        (Ok(()), Some(operation)) => {
            let served = serve(&caller, operation, parts, body, next);
            let served = redaction::scope(!caller.is_owner(), served);
            // Only the owner can make the changes that get a record.
            match (operation.needs == Permission::Owner).then(initiator).flatten() {
                Some(initiator) => {
                    let initiator = caller.initiator(initiator);
                    let id = HeaderValue::from_str(initiator.request_id()).ok();
                    let mut response = Box::pin(initiator.scope(served)).await.into_response();
                    response.headers_mut().extend(id.map(|id| (REQUEST_ID, id)));
                    response
                }
                None => served.await.into_response(),
            }
        }
    };
    if response.extensions().get::<Problem>().is_some_and(|it| it.is_denial)
        && let Some(operation) = operation
        && let Some(initiator) = initiator()
    {
        Box::pin(caller.audit_denial(&state.handles, initiator, operation.operation.id)).await;
    }
    response
}

/// Runs the handler of an admitted request, within the memory budget.
async fn serve(
    caller: &Caller,
    MatchedOperation { needs, operation, .. }: MatchedOperation,
    parts: Parts,
    body: Body,
    next: Next,
) -> Result<Response, Problem> {
    if parts.method.is_safe() {
        let response = next.run(Request::from_parts(parts, body)).await;
        // A call's response is the program's, and is streamed.
        return if needs == Permission::Call {
            Ok(response)
        } else {
            hold_response(response, caller.connection()).await
        };
    }
    let (body, charge) = Charge::of(body, operation.takes_bytes)?;
    let response = next.run(Request::from_parts(parts, body)).instrument(caller.span()).await;
    if !response.status().is_success() {
        charge.finish()?;
    } else if !operation.is_routine {
        caller.written().audit(caller, needs, operation.id);
    }
    Ok(response)
}

/// Checks that the request's sender may read everything. Used by the Consul listener, which has no
/// route table.
pub(super) async fn reads_all(state: &ApiState, parts: &Parts) -> Result<Caller, Problem> {
    let ends = connection_info(parts)?;
    let caller = Caller::of(state, &ends, parts).await?;
    let admitted = caller.admit(Permission::ReadAll, &parts.method);
    if admitted.is_err() {
        let initiator = Initiator::http(ends.peer, None);
        Box::pin(caller.audit_denial(&state.handles, initiator, "listServices")).await;
    }
    admitted.map(|()| caller)
}

/// Returns the request's connection details. Fails if the URL contains an access token.
fn connection_info(parts: &Parts) -> Result<ConnectionInfo, Problem> {
    let ends: &ConnectionInfo =
        parts.extensions.get().expect("the listener adds them to every request");
    if let Some(id) = token_in(&parts.uri.to_string()) {
        let cause = format_args!("it was sent in a URL, so revoke it (token {id})");
        access::log_refusal("a token", ends.peer, &cause);
        return Err(leaked_token(id));
    }
    Ok(ends.clone())
}

async fn admit(
    state: &ApiState,
    operation: Option<MatchedOperation>,
    parts: &mut Parts,
) -> Result<(), Problem> {
    let ends = connection_info(parts)?;
    // The router answers requests that match no route.
    let needs = operation.map_or(Permission::Host, |operation| operation.needs);
    // Liveness probes succeed under any host name, and even with an expired token.
    if needs == Permission::Nothing {
        return Ok(());
    }
    // Another site's page cannot know a token.
    if needs == Permission::Host && !parts.headers.contains_key(header::AUTHORIZATION) {
        check_host_and_origin(&ends, &parts.headers)?;
    }
    let Some(operation) = operation else { return Ok(()) };
    let caller = match Caller::of(state, &ends, parts).await {
        Err(_) if needs == Permission::Host => Caller::default(),
        caller => caller?,
    };
    let authorized = caller.admit(operation.needs, &parts.method);
    parts.extensions.insert(caller);
    authorized?;
    // The query and body of a proxied call belong to the target program, and are not validated
    // here.
    if !matches!(needs, Permission::Host | Permission::Call) {
        operation.check_query(parts.uri.query().unwrap_or_default())?;
        if !parts.method.is_safe() {
            require_complete(&parts.headers)?;
        }
    }
    if operation.operation.command().is_some() {
        parts.extensions.insert(operation);
    }
    Ok(())
}

/// Authenticates the bearer token in an `Authorization` header, and applies the token's rate limit.
async fn bearer(
    state: &ApiState,
    authorization: &HeaderValue,
    peer: SocketAddr,
) -> Result<access::Caller, Problem> {
    let authorization =
        authorization.to_str().ok().and_then(|authorization| authorization.split_once(' '));
    let token = authorization.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let Some((_, token)) = token else {
        let message = "the `Authorization` header must be `Bearer`, a space, and a token";
        access::log_refusal("a token", peer, &message);
        return Err(invalid_token(Failure::refused(message)));
    };
    state.authenticator.bearer(token.trim(), peer).await.map_err(|rejection| match rejection {
        Rejection::Failed(failure) => invalid_token(failure),
        Rejection::TooFast(rate, wait) => {
            let wait_s = wait.as_millis().div_ceil(1_000).max(1);
            let message = format!("the token is limited to {rate} requests: retry in {wait_s} s");
            Problem::new(StatusCode::TOO_MANY_REQUESTS, Code::Refused, message)
                .with(header::RETRY_AFTER, HeaderValue::from(wait_s as u64))
        }
    })
}

/// Returns the response to an application that exceeds its permissions.
pub(super) fn confined(why: &ValidationError) -> Problem {
    forbidden(why.to_string())
}

/// Checks that the request is addressed to this node and does not come from another site's page.
fn check_host_and_origin(ends: &ConnectionInfo, headers: &HeaderMap) -> Result<(), Problem> {
    let mut hosts = headers.get_all(header::HOST).iter();
    let host = hosts.next().filter(|_| hosts.next().is_none()).and_then(|host| host.to_str().ok());
    let host = host.and_then(|host| host.parse::<Authority>().ok());
    let Some(host) = host else {
        return Err(Problem::usage("the request must have exactly one valid `Host` header"));
    };
    // TLS needs no host check: an attacker who points a name at this node cannot make it present a
    // certificate for that name.
    if !ends.secure && !is_ours(host.host(), ends) {
        let message = format!(
            "the host name `{}` cannot be verified as this node's: connect by IP address, send a token, or use TLS",
            host.host()
        );
        return Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, Code::Refused, message));
    }
    let Some(origin) = headers.get(header::ORIGIN) else { return Ok(()) };
    let page = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    if page.and_then(|(_, page)| page.parse::<Authority>().ok()) == Some(host) {
        return Ok(());
    }
    let message =
        "a cross-origin request needs a token, and an origin in the node's `http_origins`";
    Err(Problem::new(StatusCode::FORBIDDEN, Code::Refused, message))
}

/// Returns whether `host` is safe from DNS rebinding: an IP address, or `localhost` on a loopback
/// connection.
fn is_ours(host: &str, ends: &ConnectionInfo) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let local = ends.here.ip().to_canonical().is_loopback();
    address.is_ok() || (local && host.eq_ignore_ascii_case("localhost"))
}

fn token_required(method: &Method) -> Problem {
    let what = if method.is_safe() { "read" } else { "write" };
    let message = format!(
        "a token is required to {what} here: create one with `quorate token create`. The node's \
         owner has one in the data directory, as in `curl -H @DATA/http.headers`"
    );
    Problem::new(StatusCode::UNAUTHORIZED, Code::Refused, message)
        .with(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))
}

/// Converts a token failure into a 401 response. Other failures, where the node could not verify
/// the token, are passed through.
pub(super) fn invalid_token(why: Failure) -> Problem {
    if why.code != Code::Refused {
        return why.into();
    }
    let challenge = HeaderValue::from_static("Bearer error=\"invalid_token\"");
    Problem::new(StatusCode::UNAUTHORIZED, Code::Refused, why.message)
        .with(header::WWW_AUTHENTICATE, challenge)
}

/// Returns the error for a token in a URL, which leaks into browser histories, logs and `Referer`
/// headers.
fn leaked_token(id: &str) -> Problem {
    Problem::usage(format!(
        "a token sent in a URL is no longer secret: run `quorate token revoke {id}`, create \
         another, and send it in the `Authorization: Bearer` header"
    ))
}

pub(super) fn forbidden(message: impl Into<String>) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, Code::Refused, message).denial()
}

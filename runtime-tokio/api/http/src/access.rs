//! Authentication and authorization. Every request passes through this module before its handler
//! runs.
//!
//! A browser sends requests from any site's pages to any address that it can reach, including
//! loopback. So a request without a token must name a host that belongs to the node (which defeats
//! DNS rebinding), and its `Origin`, if present, must be the node itself (which defeats cross-site
//! requests).

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use quorate_app_host::APP_TOKEN_PREFIX;
use quorate_core::apps::confinement::Grant;
use quorate_core::apps::words::Wrong;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tracing::{Instrument, Span, info_span};

use super::Front;
use super::content::require_complete;
use super::operation::{MatchedOperation, Permission};
use super::owner::owners_process;
use super::problem::Problem;
use super::proxies::{Process, is_relayed};
use quorate_control::audit::{self, Initiator};
use quorate_control::protocol::token::TokenDoc;
use quorate_control::protocol::{Code, Failure};
use quorate_control::token::{self, check_again, is_reserved, token_in};

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Which callers may use a listener without a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Auth {
    /// The node's user and root on the same machine, unless they connect through a proxy or tunnel.
    #[default]
    Owner,
    /// Every caller needs a token.
    Token,
}

/// A connection's peer and local addresses, and its authentication settings.
#[derive(Clone, Debug)]
pub(super) struct ConnectionInfo {
    peer: SocketAddr,
    pub(super) here: SocketAddr,
    /// Whether the connection uses TLS, so that the client has verified the host name against the
    /// certificate.
    secure: bool,
    auth: Auth,
    is_consul: bool,
    /// The peer's process, if it belongs to the node's user or root. Looked up once per connection,
    /// and only when a request has no token.
    owners_process: Arc<OnceCell<Option<Process>>>,
}

impl ConnectionInfo {
    pub(super) fn new(
        peer: SocketAddr,
        here: SocketAddr,
        secure: bool,
        auth: Auth,
    ) -> ConnectionInfo {
        ConnectionInfo {
            peer,
            here,
            secure,
            auth,
            is_consul: false,
            owners_process: Arc::default(),
        }
    }

    /// Returns whether the node's user or root made this request directly.
    async fn is_from_owner(&self, request: &Parts) -> bool {
        let ConnectionInfo { peer, here, auth, .. } = *self;
        if auth == Auth::Token || !peer.ip().to_canonical().is_loopback() {
            return false;
        }
        let look_up = || async move {
            spawn_blocking(move || owners_process(peer, here)).await.unwrap_or(None)
        };
        let process = *self.owners_process.get_or_init(look_up).await;
        let process =
            if self.is_consul { process.map(Process::at_consul_listener) } else { process };
        process.is_some_and(|process| !is_relayed(process, request, here.port()))
    }
}

/// The authenticated identity of a request's sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    /// The user who owns the node, connecting from the same machine.
    Owner,
    /// The bearer of this access token.
    Token(Arc<TokenDoc>),
    /// A confined application, with its access token.
    App(Arc<Grant>, Arc<str>),
    /// An unauthenticated caller.
    Nobody,
}

impl Caller {
    /// Authenticates a request. A token takes precedence, even if the node's owner sent it.
    async fn of(state: &Front, ends: &ConnectionInfo, request: &Parts) -> Result<Caller, Problem> {
        if let Some(authorization) = request.headers.get(header::AUTHORIZATION) {
            return bearer(state, authorization).await;
        }
        Ok(if ends.is_from_owner(request).await { Caller::Owner } else { Caller::Nobody })
    }

    /// Checks that this caller may see and use a key or lock name. **Every handler that deals with
    /// keys must call this.** The [`Key`] and [`Prefix`] extractors do so automatically. A handler
    /// that obtains keys in another way, such as from a body or a pattern, must check each key.
    ///
    /// [`Key`]: super::place::Key
    /// [`Prefix`]: super::place::Prefix
    pub(super) fn check_key(&self, key: &[u8]) -> Result<(), Problem> {
        let message = match self {
            Caller::Owner => return Ok(()),
            Caller::App(grant, _) if key.starts_with(grant.prefix().as_bytes()) => return Ok(()),
            Caller::App(grant, _) => {
                format!(
                    "`{}` is confined to keys and locks that begin with `{}`",
                    grant.app,
                    grant.prefix()
                )
            }
            Caller::Token(token) if !key.starts_with(&token.prefix.0) => {
                let prefix = String::from_utf8_lossy(&token.prefix.0);
                format!("the token is restricted to keys and names that begin with `{prefix}`")
            }
            Caller::Token(_) if !is_reserved(key) => return Ok(()),
            _ => {
                "only the user who owns the node can access this, on the node's machine".to_owned()
            }
        };
        Err(forbidden(message))
    }

    /// Narrows `prefix` to the keys that this caller may access. Fails if it may access none of
    /// them.
    pub(super) fn narrowed(&self, prefix: Vec<u8>) -> Result<Vec<u8>, Problem> {
        match self {
            Caller::Token(token) if token.prefix.0.starts_with(&prefix) => {
                Ok(token.prefix.0.clone())
            }
            Caller::App(grant, _) if grant.prefix().as_bytes().starts_with(&prefix) => {
                Ok(grant.prefix().into())
            }
            _ => self.check_key(&prefix).map(|()| prefix),
        }
    }

    /// Checks that the caller's token has not been revoked or expired. Long-running responses call
    /// this periodically.
    pub(super) async fn revalidate(&self, state: &Front) -> Result<(), Problem> {
        if let Caller::App(_, token) = self {
            return application(state, token).map(drop);
        }
        let Caller::Token(token) = self else { return Ok(()) };
        check_again(&state.hosted.node, &state.tokens, &token.id)
            .await
            .map(drop)
            .map_err(invalid_token)
    }

    /// Returns the owner of the caller's leases, if it is restricted to a key prefix.
    pub(super) fn partial(&self) -> Option<String> {
        match self {
            Caller::Token(token) if !token.prefix.0.is_empty() => Some(token.id.clone()),
            Caller::App(grant, _) => Some(grant.prefix()),
            _ => None,
        }
    }

    /// Checks that the caller may see values, for a write whose response would reveal one.
    pub(super) fn check_reads(&self) -> Result<(), Problem> {
        self.authorize(Permission::Read, &Method::GET)
    }

    pub(super) fn authorize(&self, needs: Permission, method: &Method) -> Result<(), Problem> {
        if let Caller::App(grant, _) = self {
            return match needs {
                Permission::Owner | Permission::ReadAll | Permission::WriteAll => Err(forbidden(
                    format!("`{}` is confined to its own keys, locks and events", grant.app),
                )),
                Permission::Nothing
                | Permission::Host
                | Permission::Whoever
                | Permission::Read
                | Permission::Write
                | Permission::Call => Ok(()),
            };
        }
        let Caller::Token(token) = self else {
            let open =
                matches!(needs, Permission::Nothing | Permission::Host | Permission::Whoever);
            let may = *self == Caller::Owner || open;
            return if may { Ok(()) } else { Err(token_required(method)) };
        };
        let message = match needs {
            Permission::Owner => {
                "no token permits this: only the user who owns the node can do it, on the node's machine"
            }
            Permission::Write | Permission::WriteAll | Permission::Call if token.read_only => {
                "the token is read-only"
            }
            Permission::Read | Permission::ReadAll | Permission::Call if token.write_only => {
                "the token is write-only"
            }
            Permission::ReadAll | Permission::WriteAll | Permission::Call
                if !token.prefix.0.is_empty() =>
            {
                "the token is restricted to a key prefix, and this operation requires unrestricted access"
            }
            _ => return Ok(()),
        };
        Err(forbidden(message))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Caller, Infallible> {
        // Default to an unauthenticated caller, who can access no key, so that a route missing from
        // the table discloses nothing.
        Ok(parts.extensions.get().cloned().unwrap_or(Caller::Nobody))
    }
}

/// Middleware that passes an authorized request to its handler and rejects any other.
pub(super) async fn check(
    state: &Front,
    operation: Option<MatchedOperation>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let admitted = admit(state, operation, &mut parts).await;
    let bearer = Bearer::of(operation, &parts);
    let response = match admitted {
        Ok(()) => {
            // Record the caller of a mutating request in the span, so that log lines show who made
            // the change.
            let span = match parts.extensions.get::<Caller>() {
                Some(Caller::Owner) if !parts.method.is_safe() => info_span!("http", by = "owner"),
                Some(Caller::Token(token)) if !parts.method.is_safe() => {
                    info_span!("http", by = "token", token = token.id, name = token.name)
                }
                Some(Caller::App(grant, _)) if !parts.method.is_safe() => {
                    info_span!("http", by = "app", name = %grant.app)
                }
                _ => Span::none(),
            };
            let written = written_by_token(operation, &parts);
            let initiator = initiator(operation, &parts);
            let response = next.run(Request::from_parts(parts, body)).instrument(span.clone());
            let response = match initiator {
                Some(initiator) => {
                    let id = HeaderValue::from_str(initiator.request_id()).ok();
                    let mut response = Box::pin(initiator.scope(response)).await;
                    response.headers_mut().extend(id.map(|id| (REQUEST_ID, id)));
                    response
                }
                None => response.await,
            };
            if let Some((method, path)) = written.filter(|_| response.status().is_success()) {
                span.in_scope(|| audit::written(method.as_str(), &path));
            }
            response
        }
        Err(problem) => problem.into_response(),
    };
    if let Some(bearer) = bearer.filter(|_| response.status() == StatusCode::FORBIDDEN) {
        Box::pin(bearer.audit_denial(state)).await;
    }
    response
}

/// The sender of a request with a valid token.
struct Bearer {
    caller: Caller,
    peer: SocketAddr,
    request_id: Option<HeaderValue>,
    operation: &'static str,
}

impl Bearer {
    fn of(operation: Option<MatchedOperation>, parts: &Parts) -> Option<Bearer> {
        let has_token = |caller: &&Caller| matches!(caller, Caller::Token(_) | Caller::App(..));
        Some(Bearer {
            caller: parts.extensions.get().filter(has_token)?.clone(),
            peer: parts.extensions.get::<ConnectionInfo>()?.peer,
            request_id: parts.headers.get(REQUEST_ID).cloned(),
            // The status of a call is the called program's.
            operation: operation.filter(|it| it.needs != Permission::Call)?.operation.id,
        })
    }

    async fn audit_denial(self, state: &Front) {
        let actor = match &self.caller {
            Caller::Token(token) => format!("token {}", token.id),
            Caller::App(grant, _) => format!("app {}", grant.app),
            Caller::Owner | Caller::Nobody => return,
        };
        let id = self.request_id.as_ref().and_then(|id| id.to_str().ok());
        audit::denied(&state.hosted, Initiator::http(self.peer, id).by(actor), self.operation)
            .await;
    }
}

/// Returns the sender of an administrative request, for the audit log.
fn initiator(operation: Option<MatchedOperation>, parts: &Parts) -> Option<Initiator> {
    // Only the owner can make the changes that get a record.
    operation.filter(|operation| operation.needs == Permission::Owner)?;
    let id = parts.headers.get(REQUEST_ID).and_then(|id| id.to_str().ok());
    Some(Initiator::http(parts.extensions.get::<ConnectionInfo>()?.peer, id))
}

/// Returns the method and path of a write to keys made with a token, for the audit log.
fn written_by_token(
    operation: Option<MatchedOperation>,
    parts: &Parts,
) -> Option<(Method, String)> {
    let writes = operation.is_some_and(|operation| operation.needs == Permission::Write);
    if !writes || !matches!(parts.extensions.get(), Some(Caller::Token(_) | Caller::App(..))) {
        return None;
    }
    let path = parts.uri.path();
    let of_keys = ["/v1/stores/", "/v1/registry/key", "/v1/registry/txn"];
    let is_of_keys = of_keys.iter().any(|start| path.starts_with(start));
    let whole = parts.uri.path_and_query().map_or(path, |whole| whole.as_str());
    is_of_keys.then(|| (parts.method.clone(), whole.to_owned()))
}

/// Checks that the request's sender may read everything. Used by the Consul listener, which has no
/// route table.
pub(super) async fn reads_all(state: &Front, parts: &Parts) -> Result<(), Problem> {
    let ends = ConnectionInfo { is_consul: true, ..connection_info(parts)? };
    check_host_and_origin(&ends, &parts.headers)?;
    Caller::of(state, &ends, parts).await?.authorize(Permission::ReadAll, &parts.method)
}

/// Returns the request's connection details. Fails if the URL contains an access token.
fn connection_info(parts: &Parts) -> Result<ConnectionInfo, Problem> {
    if let Some(id) = token_in(&parts.uri.to_string()) {
        return Err(leaked_token(id));
    }
    Ok(parts
        .extensions
        .get::<ConnectionInfo>()
        .expect("the listener adds them to every request")
        .clone())
}

async fn admit(
    state: &Front,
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
    match check_host_and_origin(&ends, &parts.headers) {
        // The web page explains how to authenticate, so serve it under any host name, as
        // unauthenticated.
        Err(_) if needs == Permission::Whoever => {
            parts.extensions.insert(Caller::Nobody);
            return Ok(());
        }
        meant => meant?,
    }
    let Some(operation) = operation else { return Ok(()) };
    let caller = match Caller::of(state, &ends, parts).await {
        Err(_) if matches!(needs, Permission::Whoever | Permission::Host) => Caller::Nobody,
        caller => caller?,
    };
    let authorized = caller.authorize(operation.needs, &parts.method);
    parts.extensions.insert(caller);
    authorized?;
    // The query and body of a proxied call belong to the target program, and are not validated
    // here.
    if !matches!(needs, Permission::Host | Permission::Whoever | Permission::Call) {
        operation.check_query(parts.uri.query().unwrap_or_default())?;
        if !parts.method.is_safe() {
            require_complete(&parts.headers)?;
        }
    }
    if operation.operation.command.is_some() {
        parts.extensions.insert(operation);
    }
    Ok(())
}

/// Authenticates the bearer token in an `Authorization` header, and applies the token's rate limit.
async fn bearer(state: &Front, authorization: &HeaderValue) -> Result<Caller, Problem> {
    let authorization =
        authorization.to_str().ok().and_then(|authorization| authorization.split_once(' '));
    let token = authorization.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let Some((_, token)) = token else {
        let message = "the `Authorization` header must be `Bearer`, a space, and a token";
        return Err(invalid_token(Failure::new(Code::Refused, message)));
    };
    if token.trim().starts_with(APP_TOKEN_PREFIX) {
        return application(state, token.trim());
    }
    let token = token::check(&state.hosted.node, &state.tokens, token.trim())
        .await
        .map_err(invalid_token)?;
    if let Some(rate) = token.rate {
        let mut rates = state.rates.lock().unwrap_or_else(PoisonError::into_inner);
        rates.admit(&token.id, rate, Instant::now()).map_err(|early| {
            let wait_s = early.as_millis().div_ceil(1_000).max(1);
            let message = format!("the token is limited to {rate} requests: retry in {wait_s} s");
            Problem::new(StatusCode::TOO_MANY_REQUESTS, Code::Refused, message)
                .with(header::RETRY_AFTER, HeaderValue::from(wait_s as u64))
        })?;
    }
    Ok(Caller::Token(Arc::new(token)))
}

fn application(state: &Front, token: &str) -> Result<Caller, Problem> {
    let message = "an application's token is valid only on its node, until its program stops";
    let grant = state.apps.as_ref().and_then(|apps| apps.grant(token));
    grant
        .map(|grant| Caller::App(grant, token.into()))
        .ok_or_else(|| invalid_token(Failure::new(Code::Refused, message)))
}

/// Returns the response to a confined application that exceeds its permissions.
pub(super) fn confined(why: &Wrong) -> Problem {
    forbidden(why.to_string())
}

/// Checks that the request is addressed to this node and does not come from another site's page.
/// Requests with a token are exempt, because another site's page cannot know a token.
fn check_host_and_origin(ends: &ConnectionInfo, headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(header::AUTHORIZATION) { Ok(()) } else { hosts(ends, headers) }
}

fn hosts(ends: &ConnectionInfo, headers: &HeaderMap) -> Result<(), Problem> {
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
        "a token is required to {what} here: create one with `quorate token create`. Only the \
         user who owns the node needs no token, and only on the node's machine without a proxy or \
         tunnel"
    );
    Problem::new(StatusCode::UNAUTHORIZED, Code::Refused, message)
        .with(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))
}

/// Converts a token failure into a 401 response. Other failures, where the node could not verify
/// the token, are passed through.
fn invalid_token(why: Failure) -> Problem {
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
    Problem::new(StatusCode::FORBIDDEN, Code::Refused, message)
}

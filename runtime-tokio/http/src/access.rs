//! Who may do what. Every request passes here before its answer is thought of.
//!
//! A browser carries requests of pages from elsewhere to any address that it can reach, this machine's own included.
//! So a request has to name a host that is the node's (against names that others point here), and where it says from
//! which page it comes, that has to be one of the node's own.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use axum::extract::{FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tracing::{Instrument, Span, info_span};

use super::Front;
use super::content::require_complete;
use super::operation::{Asked, Needs};
use super::owner::owners_process;
use super::problem::Problem;
use super::proxies::{Process, is_relayed};
use quorate_control::audit;
use quorate_control::protocol::token::TokenDoc;
use quorate_control::protocol::{Code, Failure};
use quorate_control::token::{self, check_again, is_reserved, token_in};

/// Who may use a listener without a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Auth {
    /// The node's user and root on the same machine, unless they connect through a proxy or tunnel.
    #[default]
    Owner,
    /// Nobody.
    Token,
}

/// The two ends of a connection.
#[derive(Clone, Debug)]
pub(super) struct Ends {
    peer: SocketAddr,
    pub(super) here: SocketAddr,
    /// Whether it is encrypted, with a certificate for the name that was asked for.
    secure: bool,
    auth: Auth,
    is_consul: bool,
    /// Looked up once for each connection, and only when a request has no token.
    owners_process: Arc<OnceCell<Option<Process>>>,
}

impl Ends {
    pub(super) fn new(peer: SocketAddr, here: SocketAddr, secure: bool, auth: Auth) -> Ends {
        Ends { peer, here, secure, auth, is_consul: false, owners_process: Arc::default() }
    }

    /// Whether the node's user or root made this request directly.
    async fn is_owners(&self, request: &Parts) -> bool {
        let Ends { peer, here, auth, .. } = *self;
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

/// Who asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    /// The user to whom the node belongs, from this machine.
    Owner,
    /// Whoever has this token.
    Token(Arc<TokenDoc>),
    /// Anybody.
    Nobody,
}

impl Caller {
    /// Whoever shows a token is taken for its bearer, the node's own user too.
    async fn of(front: &Front, ends: &Ends, request: &Parts) -> Result<Caller, Problem> {
        if let Some(shown) = request.headers.get(header::AUTHORIZATION) {
            return bearer(front, shown).await;
        }
        Ok(if ends.is_owners(request).await { Caller::Owner } else { Caller::Nobody })
    }

    /// Whether a key, or a name of the registry, is for this caller to know of and to use. **Every answer about keys
    /// asks this**: [`Key`] and [`Prefix`] do when they are taken from a request. Whoever finds keys elsewhere, as in
    /// a body or by a pattern, asks for each.
    ///
    /// [`Key`]: super::place::Key
    /// [`Prefix`]: super::place::Prefix
    pub(super) fn reaches(&self, key: &[u8]) -> Result<(), Problem> {
        let message = match self {
            Caller::Owner => return Ok(()),
            Caller::Token(token) if !key.starts_with(&token.prefix.0) => {
                let prefix = String::from_utf8_lossy(&token.prefix.0);
                format!("the token is only for what begins with `{prefix}`")
            }
            Caller::Token(_) if !is_reserved(key) => return Ok(()),
            _ => {
                "that is only for the user to whom the node belongs, on its own machine".to_owned()
            }
        };
        Err(forbidden(message))
    }

    /// The keys that this caller reaches of those that start with `prefix`: what they start with.
    pub(super) fn narrowed(&self, prefix: Vec<u8>) -> Result<Vec<u8>, Problem> {
        match self {
            Caller::Token(token) if token.prefix.0.starts_with(&prefix) => {
                Ok(token.prefix.0.clone())
            }
            _ => self.reaches(&prefix).map(|()| prefix),
        }
    }

    /// Whether this caller may still do what it was allowed to. An answer that goes on for long asks now and then.
    pub(super) async fn lasts(&self, front: &Front) -> Result<(), Problem> {
        let Caller::Token(token) = self else { return Ok(()) };
        check_again(&front.hosted.node, &front.tokens, &token.id).await.map(drop).map_err(not_good)
    }

    /// The id of a token that is only for some keys.
    pub(super) fn partial(&self) -> Option<&str> {
        match self {
            Caller::Token(token) if !token.prefix.0.is_empty() => Some(&token.id),
            _ => None,
        }
    }

    pub(super) fn may(&self, needs: Needs, method: &Method) -> Result<(), Problem> {
        let Caller::Token(token) = self else {
            let open = matches!(needs, Needs::Nothing | Needs::Host | Needs::Whoever);
            let may = *self == Caller::Owner || open;
            return if may { Ok(()) } else { Err(unknown(method)) };
        };
        let message = match needs {
            Needs::Owner => "no token allows this, only being the node's own user on its machine",
            Needs::Write | Needs::WriteAll | Needs::Call if token.read_only => {
                "the token is only for reading"
            }
            Needs::ReadAll | Needs::WriteAll | Needs::Call if !token.prefix.0.is_empty() => {
                "the token is only for some keys, and this is about more"
            }
            _ => return Ok(()),
        };
        Err(forbidden(message))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Caller, Infallible> {
        // Nobody reaches anything: a route that the table does not have gives nothing away.
        Ok(parts.extensions.get().cloned().unwrap_or(Caller::Nobody))
    }
}

/// Lets a request through to its answer, or refuses it.
pub(super) async fn check(
    front: &Front,
    asked: Option<Asked>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    match admit(front, asked, &mut parts).await {
        Ok(()) => {
            // Who changes something, for the lines of the log that come of it.
            let span = match parts.extensions.get::<Caller>() {
                Some(Caller::Owner) if !parts.method.is_safe() => info_span!("http", by = "owner"),
                Some(Caller::Token(token)) if !parts.method.is_safe() => {
                    info_span!("http", by = "token", token = token.id, name = token.name)
                }
                _ => Span::none(),
            };
            let written = written_by_token(asked, &parts);
            let response =
                next.run(Request::from_parts(parts, body)).instrument(span.clone()).await;
            if let Some((method, path)) = written.filter(|_| response.status().is_success()) {
                span.in_scope(|| audit::written(method.as_str(), &path));
            }
            response
        }
        Err(problem) => problem.into_response(),
    }
}

/// The method and the place of a write to keys, where a token's bearer asks for it.
fn written_by_token(asked: Option<Asked>, parts: &Parts) -> Option<(Method, String)> {
    let writes = asked.is_some_and(|asked| asked.needs == Needs::Write);
    if !writes || !matches!(parts.extensions.get(), Some(Caller::Token(_))) {
        return None;
    }
    let path = parts.uri.path();
    let of_keys = ["/v1/stores/", "/v1/registry/key", "/v1/registry/txn"];
    let is_of_keys = of_keys.iter().any(|start| path.starts_with(start));
    let whole = parts.uri.path_and_query().map_or(path, |whole| whole.as_str());
    is_of_keys.then(|| (parts.method.clone(), whole.to_owned()))
}

/// Whether whoever sends a request may read all that there is. For the Consul listener, which has no table.
pub(super) async fn reads_all(front: &Front, parts: &Parts) -> Result<(), Problem> {
    let ends = Ends { is_consul: true, ..ends_of(parts)? };
    is_meant(&ends, &parts.headers)?;
    Caller::of(front, &ends, parts).await?.may(Needs::ReadAll, &parts.method)
}

/// The two ends of a request that gives no token away.
fn ends_of(parts: &Parts) -> Result<Ends, Problem> {
    if let Some(id) = token_in(&parts.uri.to_string()) {
        return Err(spoilt(id));
    }
    Ok(parts.extensions.get::<Ends>().expect("the door notes them").clone())
}

async fn admit(front: &Front, asked: Option<Asked>, parts: &mut Parts) -> Result<(), Problem> {
    let ends = ends_of(parts)?;
    // What no route has is answered by the router.
    let needs = asked.map_or(Needs::Host, |asked| asked.needs);
    // Whoever probes whether the node lives is told so by any name, and with an expired token.
    if needs == Needs::Nothing {
        return Ok(());
    }
    match is_meant(&ends, &parts.headers) {
        // The page says how to become somebody, whatever the node is called there.
        Err(_) if needs == Needs::Whoever => {
            parts.extensions.insert(Caller::Nobody);
            return Ok(());
        }
        meant => meant?,
    }
    let Some(asked) = asked.filter(|asked| asked.needs != Needs::Host) else { return Ok(()) };
    let caller = match Caller::of(front, &ends, parts).await {
        Err(_) if asked.needs == Needs::Whoever => Caller::Nobody,
        caller => caller?,
    };
    caller.may(asked.needs, &parts.method)?;
    // What a call says besides is for the program.
    if !matches!(asked.needs, Needs::Whoever | Needs::Call) {
        asked.knows(parts.uri.query().unwrap_or_default())?;
        if !parts.method.is_safe() {
            require_complete(&parts.headers)?;
        }
    }
    parts.extensions.insert(caller);
    Ok(())
}

/// Who has the token in this header, if it is good and has not been used too often.
async fn bearer(front: &Front, shown: &HeaderValue) -> Result<Caller, Problem> {
    let shown = shown.to_str().ok().and_then(|shown| shown.split_once(' '));
    let token = shown.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let Some((_, token)) = token else {
        let message = "the header `Authorization` is to be `Bearer`, a space, and a token";
        return Err(not_good(Failure::new(Code::Refused, message)));
    };
    let token =
        token::check(&front.hosted.node, &front.tokens, token.trim()).await.map_err(not_good)?;
    if let Some(rate) = token.rate {
        let mut rates = front.rates.lock().unwrap_or_else(PoisonError::into_inner);
        rates.admit(&token.id, rate, Instant::now()).map_err(|early| {
            let wait_s = early.as_millis().div_ceil(1_000).max(1);
            let message = format!("the token allows {rate} requests: come again in {wait_s} s");
            Problem::new(StatusCode::TOO_MANY_REQUESTS, Code::Refused, message)
                .with(header::RETRY_AFTER, HeaderValue::from(wait_s as u64))
        })?;
    }
    Ok(Caller::Token(Arc::new(token)))
}

/// Whether the request is meant for this node, and comes from nobody's page but its own. Whoever shows a token counts by
/// that alone, and no page from elsewhere knows one.
fn is_meant(ends: &Ends, headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(header::AUTHORIZATION) { Ok(()) } else { hosts(ends, headers) }
}

fn hosts(ends: &Ends, headers: &HeaderMap) -> Result<(), Problem> {
    let mut hosts = headers.get_all(header::HOST).iter();
    let host = hosts.next().filter(|_| hosts.next().is_none()).and_then(|host| host.to_str().ok());
    let host = host.and_then(|host| host.parse::<Authority>().ok());
    let Some(host) = host else {
        return Err(Problem::usage("the request is to say once for which host it is"));
    };
    // Who points a name here has no certificate for it that this node would show.
    if !ends.secure && !is_ours(host.host(), ends) {
        let message = format!(
            "`{}` may be anybody's name for this node: ask it by its address, with a token, or over TLS",
            host.host()
        );
        return Err(Problem::new(StatusCode::MISDIRECTED_REQUEST, Code::Refused, message));
    }
    let Some(origin) = headers.get(header::ORIGIN) else { return Ok(()) };
    let page = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    if page.and_then(|(_, page)| page.parse::<Authority>().ok()) == Some(host) {
        return Ok(());
    }
    let message = "the request comes from another site's page";
    Err(Problem::new(StatusCode::FORBIDDEN, Code::Refused, message))
}

/// An address cannot be pointed elsewhere; of names only this machine's own one for itself is sure.
fn is_ours(host: &str, ends: &Ends) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let local = ends.here.ip().to_canonical().is_loopback();
    address.is_ok() || (local && host.eq_ignore_ascii_case("localhost"))
}

fn unknown(method: &Method) -> Problem {
    let what = if method.is_safe() { "read" } else { "write" };
    let message = format!(
        "a token is required to {what} here: create one with `quorate token create`. Only the node's own user can do \
         without, on the node's machine and not through a proxy or tunnel"
    );
    Problem::new(StatusCode::UNAUTHORIZED, Code::Refused, message)
        .with(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))
}

/// That a token is not taken; or that the node cannot tell.
fn not_good(why: Failure) -> Problem {
    if why.code != Code::Refused {
        return why.into();
    }
    let challenge = HeaderValue::from_static("Bearer error=\"invalid_token\"");
    Problem::new(StatusCode::UNAUTHORIZED, Code::Refused, why.message)
        .with(header::WWW_AUTHENTICATE, challenge)
}

/// That a token stands where everybody looks: in histories, logs, and what pages tell the next one.
fn spoilt(id: &str) -> Problem {
    Problem::usage(format!(
        "a token in a URL is no secret any more: `quorate token revoke {id}`, make another, and send that in the \
         header `Authorization: Bearer`"
    ))
}

fn forbidden(message: impl Into<String>) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, Code::Refused, message)
}

//! The HTTP gateway: a request to `/v1/call/SERVICE/…` is proxied to a program that offers the
//! service, and the response is returned unchanged. Headers that begin with `quorate-` select the
//! target instance, the timeout and the backoff.

use std::time::Duration;

use axum::body::Body;
use axum::extract::OriginalUri;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use axum::response::Response;
use quorate_core::apps::service::backoff::Backoff;
use quorate_core::apps::values::{Name, Span};

use super::ApiState;
use super::access::{Caller, confined};
use super::calls::{Call, CallError};
use super::keys::read_body;
use super::problem::Problem;
use quorate_control::protocol::Code;
use quorate_control::service::known;

const PATH: &str = "/v1/call/";
/// The header that names the lock or singleton whose holder should receive the call.
const LEADER: HeaderName = HeaderName::from_static("quorate-leader");
/// The header that names the key whose owner in a ring should receive the call.
const KEY: HeaderName = HeaderName::from_static("quorate-key");
/// The header that names the zone that should receive the call.
const ZONE: HeaderName = HeaderName::from_static("quorate-zone");
/// The header that sets the call's timeout, such as `5s`.
const TIMEOUT_HEADER: HeaderName = HeaderName::from_static("quorate-timeout");
/// The header that sets the pauses between retries, such as `100ms..2s`.
const BACKOFF: HeaderName = HeaderName::from_static("quorate-backoff");
/// The default and maximum timeout of a call, in seconds.
const TIMEOUT_S: [u64; 2] = [10, 600];
/// The Content Security Policy of proxied responses. Without it, a program's page would run in the
/// node's origin with all of the viewer's permissions.
const SANDBOX_POLICY: HeaderValue =
    HeaderValue::from_static("sandbox; default-src 'none'; frame-ancestors 'none'");
/// Maximum size of a proxied request body, in bytes. The body is buffered so that the call can be
/// retried.
const MAX_BODY_BYTES: usize = 8 << 20;

/// Proxies a request to a service.
pub(super) async fn call(
    state: ApiState,
    caller: Caller,
    OriginalUri(uri): OriginalUri,
    method: Method,
    mut headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let (service, path) = target(&uri)?;
    if let Some(grant) = caller.grant() {
        grant.check_call(&service).map_err(|why| confined(&why))?;
    }
    let text = |value: Option<HeaderValue>| {
        value.map(|value| value.to_str().map(str::to_owned)).transpose()
    };
    let no_text = |_| {
        Problem::usage("`quorate-leader`, `quorate-zone` and `quorate-timeout` must be ASCII text")
    };
    let leader = text(headers.remove(LEADER)).map_err(no_text)?;
    let key = headers.remove(KEY);
    let zone = text(headers.remove(ZONE)).map_err(no_text)?;
    if [key.is_some(), leader.is_some(), zone.is_some()].into_iter().filter(|it| *it).count() > 1 {
        return Err(Problem::usage(
            "a call may have only one of `quorate-leader`, `quorate-key` and `quorate-zone`",
        ));
    }
    let within = match text(headers.remove(TIMEOUT_HEADER)).map_err(no_text)? {
        Some(within) => {
            let wrong = |wrong| Problem::usage(format!("`quorate-timeout`: {wrong}"));
            Duration::from_millis(within.parse::<Span>().map_err(wrong)?.0)
        }
        None => Duration::from_secs(TIMEOUT_S[0]),
    };
    let backoff = take_backoff(&mut headers)?;
    // Fail early with a clear error if the node is not in a cluster.
    drop(known(&state.handles).await?);
    let mut request = Request::new(read_body(body, MAX_BODY_BYTES).await?);
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (method, path, headers);
    request.extensions_mut().insert(backoff);
    let within = within.min(Duration::from_secs(TIMEOUT_S[1]));
    let Some(calls) = &state.calls else {
        return Err(Problem::usage("this node does not proxy calls"));
    };
    let among = calls.zone(zone.as_deref()).await?;
    let (is_change, mut delivered) = (!request.method().is_safe(), false);
    let base = format!("{PATH}{service}");
    let call = Call { service, leader, within, request };
    let answer =
        calls.forward(key.as_ref().map(HeaderValue::as_bytes), among, call, &mut delivered).await;
    let answer = answer.map(|mut answer| {
        answer.headers_mut().insert(header::CONTENT_SECURITY_POLICY, SANDBOX_POLICY);
        // A redirect to one of the program's paths must not lead to one of the node's.
        let location = answer.headers().get(header::LOCATION).and_then(|it| it.to_str().ok());
        let path = location.filter(|it| it.starts_with('/') && !it.starts_with("//"));
        if let Some(location) = path.and_then(|path| format!("{base}{path}").parse().ok()) {
            answer.headers_mut().insert(header::LOCATION, location);
        }
        answer
    });
    answer.map_err(|error| {
        if let (CallError::Unknown(service), Some(_)) = (&error, &key) {
            let message = format!("no ring offers `{service}`, so its keys have no owners: `quorate app list` shows the rings");
            return Problem::new(StatusCode::NOT_FOUND, Code::NotFound, message);
        }
        let (status, code) = match error {
            CallError::Unknown(_) => (StatusCode::NOT_FOUND, Code::NotFound),
            CallError::Late(..) => (StatusCode::GATEWAY_TIMEOUT, Code::TimedOut),
            CallError::Broken(..) => (StatusCode::BAD_GATEWAY, Code::Unreachable),
        };
        let problem = Problem::new(status, code, error.to_string());
        if is_change && delivered { problem.outcome_unknown() } else { problem }
    })
}

fn take_backoff(headers: &mut HeaderMap) -> Result<Backoff, Problem> {
    let Some(value) = headers.remove(BACKOFF) else { return Ok(Backoff::default()) };
    let backoff = String::from_utf8_lossy(value.as_bytes()).parse();
    backoff.map_err(|wrong| Problem::usage(format!("`quorate-backoff`: {wrong}")))
}

/// Splits a call's URI into the service name and the path to request from the service.
fn target(uri: &Uri) -> Result<(Name, Uri), Problem> {
    let whole = uri.path_and_query().map_or("", |path| path.as_str());
    let rest = whole.strip_prefix(PATH).unwrap_or_default();
    let (service, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let service = service
        .parse()
        .map_err(|wrong| Problem::usage(format!("invalid service name: {wrong}")))?;
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
    let path = path.parse().map_err(|_| Problem::usage("invalid request path"))?;
    Ok((service, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_is_forwarded_unchanged() {
        let read = |text: &str| {
            let (service, path) = target(&text.parse().unwrap()).ok()?;
            Some(format!("{service} {path}"))
        };
        assert_eq!(read("/v1/call/web/a%2Fb//c?d=%20").unwrap(), "web /a%2Fb//c?d=%20");
        assert_eq!(read("/v1/call/web").unwrap(), "web /");
        assert_eq!(read("/v1/call/web?a=b").unwrap(), "web /?a=b");
        assert_eq!(read("/v1/call/We%62/"), None);
    }
}

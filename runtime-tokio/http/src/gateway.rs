//! Calls over HTTP: what comes to `/v1/call/SERVICE/…` goes on to a program that offers this service, and its answer comes
//! back as it is. Headers that begin with `quorate-` say whom it is for and how long it may take.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{OriginalUri, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use axum::response::Response;
use quorate_core::apps::words::{Name, Span};

use super::Front;
use super::calls::{Call, CallError};
use super::keys::whole;
use super::problem::Problem;
use quorate_control::protocol::Code;
use quorate_control::service::known;

const PATH: &str = "/v1/call/";
/// The name whose holder is meant.
const LEADER: HeaderName = HeaderName::from_static("quorate-leader");
/// The key whose owner is meant, in a ring.
const KEY: HeaderName = HeaderName::from_static("quorate-key");
/// How long an answer may take, as in `5s`.
const WITHIN: HeaderName = HeaderName::from_static("quorate-timeout");
/// Unless it is said otherwise, and never longer than the second.
const WITHIN_S: [u64; 2] = [10, 600];
/// A program's page would otherwise run in a browser as if it were the node's own, and could do whatever its reader may.
const NO_PAGE: HeaderValue =
    HeaderValue::from_static("sandbox; default-src 'none'; frame-ancestors 'none'");
/// The largest request, in bytes: it is kept until it is answered, to be sent again.
const MAX_BODY_BYTES: usize = 8 << 20;

/// Passes a request on.
pub(super) async fn call(
    State(front): State<Front>,
    OriginalUri(uri): OriginalUri,
    method: Method,
    mut headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let (service, path) = target(&uri)?;
    let text = |value: Option<HeaderValue>| {
        value.map(|value| value.to_str().map(str::to_owned)).transpose()
    };
    let no_text = |_| Problem::usage("`quorate-leader` and `quorate-timeout` are text");
    let leader = text(headers.remove(LEADER)).map_err(no_text)?;
    let key = headers.remove(KEY);
    if key.is_some() && leader.is_some() {
        return Err(Problem::usage("a call has `quorate-leader` or `quorate-key`, not both"));
    }
    let within = match text(headers.remove(WITHIN)).map_err(no_text)? {
        Some(within) => {
            let wrong = |wrong| Problem::usage(format!("`quorate-timeout`: {wrong}"));
            Duration::from_millis(within.parse::<Span>().map_err(wrong)?.0)
        }
        None => Duration::from_secs(WITHIN_S[0]),
    };
    // Where the node is in no cluster it says so.
    drop(known(&front.hosted).await?);
    let mut request = Request::new(whole(body, MAX_BODY_BYTES).await?);
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (method, path, headers);
    let within = within.min(Duration::from_secs(WITHIN_S[1]));
    let Some(calls) = &front.calls else { return Err(Problem::usage("this node calls nobody")) };
    let (is_change, mut delivered) = (!request.method().is_safe(), false);
    let call = Call { service, leader, within, request };
    let answer = calls.forward(key.as_ref().map(HeaderValue::as_bytes), call, &mut delivered).await;
    let answer = answer.map(|mut answer| {
        answer.headers_mut().insert(header::CONTENT_SECURITY_POLICY, NO_PAGE);
        answer
    });
    answer.map_err(|error| {
        if let (CallError::Unknown(service), Some(_)) = (&error, &key) {
            let message = format!("no ring offers `{service}`, so no key has an owner there: `quorate app list` shows the rings");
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

/// The service, and what is asked of it.
fn target(uri: &Uri) -> Result<(Name, Uri), Problem> {
    let whole = uri.path_and_query().map_or("", |path| path.as_str());
    let rest = whole.strip_prefix(PATH).unwrap_or_default();
    let (service, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let service =
        service.parse().map_err(|wrong| Problem::usage(format!("the service: {wrong}")))?;
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
    let path = path.parse().map_err(|_| Problem::usage("there is no such path"))?;
    Ok((service, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_goes_on_as_it_came() {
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

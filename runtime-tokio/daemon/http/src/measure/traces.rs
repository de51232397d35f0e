//! The spans of HTTP requests, and W3C Trace Context.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use quorate_runtime_tokio::trace::{self, Span, TraceParent};

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");

/// Starts the span of a request, if it is sampled. It names the route, since a path contains a key.
pub(crate) fn start(method: &str, route: &str, headers: &HeaderMap) -> Option<Span> {
    let tracer = trace::tracer()?;
    let parent = parent(headers);
    // Probes, scrapes and the web page would crowd out the requests of programs.
    if parent.is_none() && !route.starts_with("/v1/") {
        return None;
    }
    let span = tracer.request(parent, "HTTP")?.named(format!("{method} {route}"));
    // This stays if the request is dropped.
    let span = span.error(Some("the client disconnected"));
    Some(span.text("http.request.method", method).text("http.route", route))
}

/// Ends the span of a request that was answered.
pub(crate) fn end(span: Span, status: StatusCode) {
    let error = status.is_server_error().then(|| status.canonical_reason().unwrap_or("error"));
    span.number("http.response.status_code", status.as_u16().into()).error(error).end();
}

/// Makes `span` the parent of a request that is passed on.
pub(crate) fn propagate(span: &Span, headers: &mut HeaderMap) {
    if parent(headers).is_none() {
        // The state belongs to another trace than the one that has started here.
        headers.remove(TRACESTATE);
    }
    if let Ok(value) = HeaderValue::try_from(span.context().to_string()) {
        headers.insert(TRACEPARENT, value);
    }
}

fn parent(headers: &HeaderMap) -> Option<TraceParent> {
    TraceParent::parse(headers.get(TRACEPARENT)?.to_str().ok()?)
}

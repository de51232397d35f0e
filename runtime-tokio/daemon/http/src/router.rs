//! The router, and the middleware that runs before and after every handler in the route table.

use std::time::Instant;

use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use axum::{Router, middleware};

use super::measure::traces;
use super::operation::{Action, MatchedOperation, Route};
use super::problem::Problem;
use super::routing::erased;
use super::table::routes;
use super::{ApiState, access, command};
use quorate_control::protocol::{Code, Failure};

/// Builds the router for all routes in the table.
pub(super) fn router(state: ApiState) -> Router {
    let mut router = Router::new();
    for route in routes() {
        router = router.route(route.path, handlers(route));
    }
    router
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn_with_state(state.clone(), handle))
        .with_state(state)
}

fn handlers(route: &Route) -> MethodRouter<ApiState> {
    route.operations.iter().fold(MethodRouter::new(), |all, operation| {
        let handler = match operation.action {
            Action::Command(..) => erased(command::run),
            Action::Handler(handler) => handler(),
        };
        let method = operation.method.parse::<Method>().ok().and_then(|it| it.try_into().ok());
        all.on(method.expect("the table has only standard methods"), handler)
    })
}

/// Middleware that authorizes, measures and traces a request, and adds security headers to the
/// response. These share one layer, because each layer adds overhead to every request.
async fn handle(state: ApiState, request: Request, next: Next) -> Response {
    let path = request.extensions().get::<MatchedPath>();
    let matched = path.and_then(|path| find_operation(path.as_str(), request.method()));
    let is_head = request.method() == Method::HEAD;
    let is_change = !request.method().is_safe();
    let started_at = Instant::now();
    let span = matched
        .and_then(|it| traces::start(request.method().as_str(), it.route.path, request.headers()));
    let mut response = match &span {
        Some(span) => {
            Box::pin(span.context().scope(access::check(&state, matched, request, next))).await
        }
        None => access::check(&state, matched, request, next).await,
    };
    if let Some(problem) = response.extensions_mut().remove::<Problem>()
        && is_change
        && response.status().is_server_error()
        && (problem.is_unanswered() || state.handles.node.has_stopped())
    {
        response = problem.outcome_unknown().into_response();
    }
    if let Some(MatchedOperation { route, operation, .. }) = matched {
        let method = if is_head { "HEAD" } else { operation.method };
        state.measured.add((method, route.path), started_at.elapsed(), response.status());
    }
    if let Some(span) = span {
        traces::end(span, response.status());
    }
    add_security_headers(response.headers_mut());
    response
}

/// Looks up a route and method in the table. `HEAD` is treated as `GET`.
fn find_operation(path: &str, method: &Method) -> Option<MatchedOperation> {
    let method = if method == Method::HEAD { &Method::GET } else { method };
    let route = routes().find(|route| route.path == path)?;
    let operation = route.operations.iter().find(|operation| operation.method == method)?;
    Some(MatchedOperation { needs: operation.needs, route, operation })
}

async fn not_found(_: ApiState) -> Problem {
    let message = "no such endpoint; /v1/openapi.json lists all endpoints";
    // A client with a wrong base path must not take this for a missing key.
    Failure::not_found(message).with("missing", "path").into()
}

async fn method_not_allowed(_: ApiState) -> Problem {
    let message =
        "this method is not allowed on this endpoint; /v1/openapi.json lists the allowed methods";
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, Code::Usage, message)
}

/// Adds the security headers that stop browsers from rendering stored data as a page, or embedding
/// it in one.
pub(super) fn add_security_headers(headers: &mut HeaderMap) {
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers
        .entry(header::CONTENT_SECURITY_POLICY)
        .or_insert(HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
}

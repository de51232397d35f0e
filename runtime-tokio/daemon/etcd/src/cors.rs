//! Lets the web pages of the origins in `--cors` use the JSON gateway.

use std::sync::Arc;

use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, Response};

use crate::access::Client;
use crate::backend::Backend;
use crate::reply::{Format, Reply, ReplyBody};
use crate::routes;

/// Answers a request from a permitted `origin`, or the browser's preflight for one.
pub(crate) async fn respond(
    backend: Arc<Backend>,
    client: Arc<Client>,
    request: Request<Incoming>,
    origin: HeaderValue,
) -> Response<ReplyBody> {
    let mut response = match *request.method() {
        Method::OPTIONS => Format::Json.respond(Ok(Reply::Whole(Bytes::new()))),
        _ => routes::respond(backend, client, request).await,
    };
    let headers = response.headers_mut();
    let allowed = HeaderValue::from_static("accept, authorization, content-type");
    headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, allowed);
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::VARY, HeaderValue::from_static("origin"));
    response
}

//! The plain HTTP paths, which need no token: the version, the health checks and the metrics.

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode, Uri};
use quorate_control::access::budget::Reservation;
use quorate_control::exposition::Format::Text;
use serde_json::json;
use tonic::Status;

use crate::backend::Backend;
use crate::maintenance::VERSION;
use crate::options::CALL_BYTES;
use crate::reply::{Format, Reply, ReplyBody};
use crate::{errors, exposition, health};

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

pub(crate) async fn respond(backend: &Backend, uri: &Uri) -> Response<ReplyBody> {
    let ((is_ok, body), kind) = match answer(backend, uri.path(), uri.query().unwrap_or("")).await {
        Ok(answer) => answer,
        Err(status) => return Format::Json.respond(Err(status)),
    };
    let mut response = Format::Json.respond(Ok(Reply::Whole(body.into())));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    if !is_ok {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}

/// Returns the verdict, and its media type.
async fn answer(
    backend: &Backend,
    path: &str,
    query: &str,
) -> Result<(health::Verdict, &'static str), Status> {
    // A check may wait for the leader. Liveness does not, and must not fail under load.
    let mut reservation = Reservation::new(false);
    if !path.starts_with("/livez") {
        reservation.resize(CALL_BYTES).map_err(errors::overloaded)?;
    }
    match path {
        "/version" => {
            let document = json!({ "etcdserver": VERSION, "etcdcluster": VERSION });
            Ok(((true, document.to_string()), JSON))
        }
        "/health" => Ok((health::health(backend, query).await, JSON)),
        "/metrics" => Ok(((true, exposition::export(backend).await?), Text.content_type())),
        _ if path.starts_with("/v3") => Err(Status::unimplemented(
            "quorate: the JSON gateway needs POST on a client URL, and WebSocket is not implemented",
        )),
        _ => match health::checks(backend, path, query).await {
            Some(verdict) => Ok((verdict, TEXT)),
            None => Err(Status::not_found(errors::unimplemented(path).message())),
        },
    }
}

//! The handler of the routes that only send one control request and return its replies.

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequestParts, RawPathParams, Request as HttpRequest};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use quorate_control::declaration::route::Input;
use quorate_control::protocol::properties::Confirmation;
use quorate_control::protocol::{Failure, Family, Reply};
use serde::Deserialize;

use super::access::Caller;
use super::events::Events;
use super::extract::QueryParams;
use super::keys::read_body;
use super::memory::MAX_DOCUMENT_BYTES;
use super::operation::{MatchedOperation, Permission, Replies};
use super::problem::Problem;
use super::{ApiState, documents, lists, registry};

/// The limit for each request that such a route makes to the cluster, unless it sets another.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct Consent {
    #[serde(default)]
    yes: bool,
}

pub(super) async fn run(
    state: ApiState,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    let matched = parts.extensions.get::<MatchedOperation>();
    let command = matched.and_then(|it| Some((it.needs, it.operation.command()?)));
    let (needs, (build, replies)) = command.expect("the table gives this route a command");
    let QueryParams(Consent { yes }) = QueryParams::from_request_parts(&mut parts, &()).await?;
    let path = RawPathParams::from_request_parts(&mut parts, &()).await;
    let path = path.map_err(|error| Problem::usage(error.body_text()))?;
    let segment_name = path.iter().next().map(|(name, _)| name.to_owned());
    let segment = path.iter().next().map_or_default(|(_, value)| value.to_owned());
    let query = parts.uri.query().unwrap_or_default().to_owned();
    let body = read_body(body, MAX_DOCUMENT_BYTES).await?;
    let request = build(Input { segment_name, segment, query, body, yes })?.or_within(TIMEOUT);

    // These permissions cover only the resources that a request names.
    if matches!(needs, Permission::Read | Permission::Write) && request.family() == Family::Cluster
    {
        registry::authorize(&state, &caller, &request).await?;
    }
    let properties = request.properties();
    properties.audit.iter().for_each(|audit| caller.written().note(&audit.subject));
    let is_preview = match properties.confirmation {
        Some(Confirmation::Question(question)) if !yes => return Err(unconfirmed(question).into()),
        Some(Confirmation::AboutId(question, id)) if !yes => {
            return Err(unconfirmed(&question.replace("{}", id)).into());
        }
        confirmation => confirmation == Some(Confirmation::Preview),
    };

    if replies == Replies::Stream {
        let is_event = |reply: &Reply| !matches!(reply, Reply::End | Reply::Failure(_));
        return Events::relay(state, caller, request, is_event).await;
    }
    if replies == Replies::List && !is_preview {
        return lists::respond(&state, request).await;
    }
    let all = state.run_request(request).await?;
    let last = || documents(&all).pop().unwrap_or_else(|| serde_json::json!({}));
    Ok(match replies {
        _ if is_preview => {
            return Err(unconfirmed("Review `preview`.").with("preview", last()).into());
        }
        Replies::One | Replies::List | Replies::Stream => Json(last()).into_response(),
        Replies::Field(name) => Json(serde_json::json!({ name: documents(&all) })).into_response(),
        Replies::Bytes => {
            ([(header::CONTENT_TYPE, "application/octet-stream")], pieces(&all)).into_response()
        }
    })
}

fn unconfirmed(question: &str) -> Failure {
    Failure::refused(format!("{question} Nothing was changed: pass `?yes=true` to confirm"))
}

fn pieces(replies: &[Reply]) -> Bytes {
    let mut bytes = Vec::new();
    for reply in replies {
        if let Reply::Piece(piece) = reply {
            bytes.extend_from_slice(piece);
        }
    }
    bytes.into()
}

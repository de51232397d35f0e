//! The handler of the routes that only send one control request and return its replies.

use std::fmt::Display;
use std::str::FromStr;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequestParts, RawPathParams, Request as HttpRequest, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use quorate_control::protocol::properties::Confirmation;
use quorate_control::protocol::{Code, Failure, Reply, Request};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::access::Caller;
use super::events::Events;
use super::extract::QueryParams;
use super::keys::{MAX_DOCUMENT_BYTES, parse, read_body};
use super::operation::{Build, Input, MatchedOperation, Replies};
use super::problem::Problem;
use super::{Front, documents};

impl Input {
    /// Parses the path's parameter.
    pub(super) fn segment<T: FromStr<Err: Display>>(&self) -> Result<T, Problem> {
        self.segment.parse().map_err(|error: T::Err| Problem::usage(error.to_string()))
    }

    /// Parses the body. An empty one counts as `{}`.
    pub(super) fn body<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        parse(if self.body.is_empty() { b"{}" } else { &self.body })
    }

    /// Parses the query.
    pub(super) fn query<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        let query = axum::extract::Query::try_from_uri(&self.uri);
        query.map(|query| query.0).map_err(|error| Problem::usage(error.body_text()))
    }
}

#[derive(Deserialize)]
struct Consent {
    #[serde(default)]
    yes: bool,
}

pub(super) async fn run(
    State(state): State<Front>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let (mut parts, body) = request.into_parts();
    let command = parts.extensions.get::<MatchedOperation>().and_then(|it| it.operation.command);
    let (build, replies): (Build, _) = command.expect("the table gives this route a command");
    let QueryParams(Consent { yes }) = QueryParams::from_request_parts(&mut parts, &()).await?;
    let path = RawPathParams::from_request_parts(&mut parts, &()).await;
    let path = path.map_err(|error| Problem::usage(error.body_text()))?;
    let segment = path.iter().next().map(|(_, value)| value.to_owned()).unwrap_or_default();
    let body = read_body(body, MAX_DOCUMENT_BYTES).await?;
    let request = build(Input { segment, uri: parts.uri, body, yes })?;
    let is_preview = match request.properties().confirmation {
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
    let is_report = matches!(request, Request::Doctor { .. });
    let (all, ended) = state.collect(request).await;
    // Failing checks are the report's content, not an error of the request.
    ended.or_else(|failure| if is_report && !all.is_empty() { Ok(()) } else { Err(failure) })?;
    let last = || documents(&all).pop().unwrap_or_else(|| serde_json::json!({}));
    Ok(match replies {
        _ if is_preview => {
            return Err(unconfirmed("Review `preview`.").with("preview", last()).into());
        }
        Replies::One | Replies::Stream => Json(last()).into_response(),
        Replies::List => Json(documents(&all)).into_response(),
        Replies::Bytes => {
            ([(header::CONTENT_TYPE, "application/octet-stream")], pieces(&all)).into_response()
        }
    })
}

fn unconfirmed(question: &str) -> Failure {
    Failure::new(
        Code::Refused,
        format!("{question} Nothing was changed: pass `?yes=true` to confirm"),
    )
}

fn pieces(replies: &[Reply]) -> Bytes {
    let mut bytes = Vec::new();
    for reply in replies {
        if let Reply::Piece { piece, .. } = reply {
            bytes.extend_from_slice(piece);
        }
    }
    bytes.into()
}

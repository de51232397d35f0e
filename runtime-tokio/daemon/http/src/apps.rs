//! HTTP handlers for applications and the nodes that run them.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use quorate_control::declaration::Request;
use quorate_control::operations::app::Owner;
use quorate_control::operations::deploy::{Apply, Deploy};
use quorate_control::operations::program::{DEFAULT_LINES, Logs, StackService};
use quorate_control::protocol::Reply;
use quorate_control::protocol::app::SaidDoc;
use quorate_control::protocol::deploy::StackServiceRequest;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::deploy::Origin;
use quorate_core::apps::values::Name;
use serde::Deserialize;
use serde_json::{Map, Value as Document};

use super::access::Caller;
use super::content::wants_document;
use super::events::Events;
use super::extract::{Key, QueryParams, Segment};
use super::keys::document;
use super::problem::Problem;
use super::{ApiState, documents};

/// Timeout of each cluster request.
const TIMEOUT: Duration = Duration::from_secs(5);

type Answer = Result<Json<Document>, Problem>;

#[derive(Debug, Deserialize)]
pub(super) struct LogQuery {
    lines: Option<u64>,
    node: Option<String>,
    service: Option<String>,
}

impl LogQuery {
    fn request(self, name: Name, follow: bool) -> Request {
        let lines = self.lines.unwrap_or(DEFAULT_LINES);
        let node = self.node;
        match self.service {
            Some(service) => {
                let ask = StackServiceRequest::Logs { lines, node, follow };
                Request::within(TIMEOUT, StackService { name, service, ask })
            }
            None => Request::within(TIMEOUT, Logs { name, lines, node, follow }),
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct DeployQuery {
    dry_run: bool,
    expected: Option<u64>,
    author: String,
    commit: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct WithoutQuery {
    without: String,
}

impl WithoutQuery {
    fn paths(&self) -> Vec<String> {
        self.without.split_terminator(',').map(String::from).collect()
    }
}

pub(super) async fn apply(
    state: ApiState,
    Segment(name): Segment<Name>,
    QueryParams(query): QueryParams<WithoutQuery>,
    body: Body,
) -> Answer {
    let definition = definition(&name, body).await?;
    one(&state, Apply { definition, without: query.paths(), expected: None }).await
}

/// Returns the new deploy, or else the plan of a dry run, or that nothing has changed.
pub(super) async fn deploy(
    state: ApiState,
    Segment(name): Segment<Name>,
    QueryParams(query): QueryParams<DeployQuery>,
    QueryParams(without): QueryParams<WithoutQuery>,
    body: Body,
) -> Answer {
    let DeployQuery { dry_run, expected, author, commit } = query;
    let mut origin = Origin::default();
    origin.author = author;
    origin.commit = commit;
    let definition = definition(&name, body).await?;
    let without = without.paths();
    one(&state, Deploy { definition, without, origin, expected, dry_run }).await
}

/// Reads the definition in the body: either bare, or wrapped as `app show` returns it.
async fn definition(name: &Name, body: Body) -> Result<Box<Definition>, Problem> {
    let mut fields: Map<String, Document> = document(body).await?;
    if let (1, Some(Document::Object(inner))) = (fields.len(), fields.get("definition")) {
        fields = inner.clone();
    }
    fields.entry("name").or_insert_with(|| name.as_str().into());
    let definition: Definition = serde_json::from_value(fields.into())
        .map_err(|error| Problem::usage(format!("the definition is not valid: {error}")))?;
    if definition.name != *name {
        let other = definition.name;
        let message = format!("the path names `{name}`, but the definition names `{other}`");
        return Err(Problem::usage(message));
    }
    Ok(Box::new(definition))
}

/// Returns the owner of a key in a ring.
pub(super) async fn owner(state: ApiState, Segment(name): Segment<Name>, key: Key) -> Answer {
    one(&state, Owner { name, key: key.blob() }).await
}

/// Returns a program's output as text, or as documents if `Accept` prefers JSON.
pub(super) async fn logs(
    state: ApiState,
    Segment(name): Segment<Name>,
    QueryParams(query): QueryParams<LogQuery>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let replies = state.run_request(query.request(name, false)).await?;
    if wants_document(&headers) {
        return Ok(Json(documents(&replies)).into_response());
    }
    let mut output = Vec::new();
    for reply in replies {
        if let Some(SaidDoc { text, .. }) = reply.take() {
            output.extend(text.0);
        }
    }
    Ok(([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], output).into_response())
}

/// Streams a program's output as server-sent events.
pub(super) async fn follow_logs(
    state: ApiState,
    Segment(name): Segment<Name>,
    QueryParams(query): QueryParams<LogQuery>,
    caller: Caller,
) -> Result<Response, Problem> {
    let is_output = |reply: &Reply| reply.get::<SaidDoc>().is_some();
    Events::relay(state, caller, query.request(name, true), is_output).await
}

async fn one(state: &ApiState, operation: impl Into<Request>) -> Answer {
    let request = Request::within(TIMEOUT, operation);
    Ok(Json(documents(&state.run_request(request).await?).pop().into()))
}

//! HTTP handlers for counters, sets and batches. Counters and sets merge with concurrent changes on
//! other nodes, so they need no preconditions, but `If-Match` is still honoured.

use axum::Json;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::Deserialize;

use super::ApiState;
use super::access::Caller;
use super::extract::Key;
use super::keys::{change, document, get, write};
use super::problem::Problem;
use quorate_control::operations::keys::{self, CounterAdd, CounterSet, SetChange};
use quorate_control::protocol::{BatchChange, Blob, WrittenDoc};
use quorate_control::writing;

/// A change to a counter.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Count {
    Add(i64),
    Set(i64),
}

/// An atomic change to a set.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Members {
    #[serde(default)]
    add: Vec<Blob>,
    #[serde(default)]
    remove: Vec<Blob>,
}

/// Adds to a counter or sets it, and responds with its new value.
pub(super) async fn count(
    state: ApiState,
    caller: Caller,
    key: Key,
    mut headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let changes = match document(body).await? {
        Count::Add(delta) => CounterAdd { key: key.blob(), delta }.into_changes(),
        Count::Set(value) => CounterSet { key: key.blob(), value }.into_changes(),
    };
    write(&state, &key, &headers, changes).await?;
    if caller.check_reads().is_err() {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    // These headers applied to the write, and must not affect the read of the new value.
    for name in [header::IF_MATCH, header::IF_NONE_MATCH, header::RANGE] {
        headers.remove(name);
    }
    get(state, key, headers).await.map_err(Problem::outcome_unknown)
}

/// Adds members to a set and removes others.
pub(super) async fn members(
    state: ApiState,
    key: Key,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let Members { add, remove } = document(body).await?;
    if add.is_empty() && remove.is_empty() {
        return Err(Problem::usage("specify at least one member to add or remove"));
    }
    if let Some(both) = add.iter().find(|member| remove.contains(member)) {
        let member = String::from_utf8_lossy(&both.0);
        return Err(Problem::usage(format!("`{member}` cannot be both added and removed")));
    }
    let changes = SetChange { key: key.blob(), add, remove }.into_changes();
    change(&state, &key, &headers, changes).await
}

/// Changes to several keys, which every node applies together or not at all.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Batch {
    #[schemars(length(min = 1))]
    changes: Vec<BatchChange>,
}

pub(super) async fn batch(
    state: ApiState,
    caller: Caller,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<WrittenDoc>, Problem> {
    if headers.contains_key(header::IF_MATCH) || headers.contains_key(header::IF_NONE_MATCH) {
        return Err(Problem::usage("a batch has no preconditions: use a registry transaction"));
    }
    let Batch { changes } = document(body).await?;
    changes.iter().try_for_each(|change| caller.check_key(&change.key().0))?;
    changes.iter().for_each(|change| caller.written().note(&change.key().0));

    let changes = keys::Batch { changes }.into_changes();
    Ok(Json(writing::change(&state.handles, changes, None).await?))
}

//! Counters and sets. What is changed here counts together with what others change at the same time, so these need no
//! conditions; those of `If-Match` are heeded all the same.

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::Response;
use serde::Deserialize;

use super::Front;
use super::keys::{change, document, get, write};
use super::place::Key;
use super::problem::Problem;
use quorate_control::protocol::{Blob, Request};

/// A change to a counter.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Count {
    Add(i64),
    Set(i64),
}

/// A change to a set: all of it, or nothing.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Members {
    #[serde(default)]
    add: Vec<Blob>,
    #[serde(default)]
    remove: Vec<Blob>,
}

/// Adds to a counter, or sets it, and answers what it stands at then.
pub(super) async fn count(
    State(front): State<Front>,
    key: Key,
    mut headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let request = match document(body).await? {
        Count::Add(delta) => Request::CounterAdd { key: key.blob(), delta },
        Count::Set(value) => Request::CounterSet { key: key.blob(), value },
    };
    write(&front, &key, &headers, request).await?;
    // It was about what stood there before.
    for name in [header::IF_MATCH, header::IF_NONE_MATCH, header::RANGE] {
        headers.remove(name);
    }
    get(State(front), key, headers).await.map_err(Problem::outcome_unknown)
}

/// Puts members into a set and takes others out.
pub(super) async fn members(
    State(front): State<Front>,
    key: Key,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let Members { add, remove } = document(body).await?;
    if add.is_empty() && remove.is_empty() {
        return Err(Problem::usage("nothing is to be added, and nothing removed"));
    }
    if let Some(both) = add.iter().find(|member| remove.contains(member)) {
        let member = String::from_utf8_lossy(&both.0);
        return Err(Problem::usage(format!("`{member}` is to be both added and removed")));
    }
    change(&front, &key, &headers, Request::SetChange { key: key.blob(), add, remove }).await
}

//! HTTP handlers for a key's history and heads.

use std::num::NonZeroU64;

use axum::Json;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;

use super::extract::{Key, QueryParams};
use super::problem::Problem;
use super::{ApiState, documents};
use quorate_control::operations::keys::{Heads, History};

/// Histories are read one at a time. The size of one is known only once it has been read, which is
/// too late for the memory budget.
static READERS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(1);

/// Default and maximum number of writes returned.
const PAGE: u64 = 1_000;

#[derive(Debug, Deserialize)]
pub(super) struct HistoryQuery {
    limit: Option<NonZeroU64>,
}

/// Returns a key's heads, starting with the one that reads return. More than one head is a
/// conflict.
pub(super) async fn heads(state: ApiState, key: Key) -> Result<Response, Problem> {
    let heads = state.run_request(Heads { key: key.blob() }.into()).await?;
    Ok(Json(json!({ "items": documents(&heads) })).into_response())
}

/// Returns the writes to a key, oldest first.
pub(super) async fn history(
    state: ApiState,
    key: Key,
    QueryParams(latest): QueryParams<HistoryQuery>,
) -> Result<Response, Problem> {
    let limit = latest.limit.map_or(PAGE, NonZeroU64::get).min(PAGE);
    let _turn = READERS.acquire().await;
    let writes = state.run_request(History { key: key.blob(), limit }.into()).await?;
    Ok(Json(json!({ "items": documents(&writes) })).into_response())
}

//! HTTP handlers with which a mirror's operator manages the stores that it keeps for others.

use axum::Json;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;

use super::extract::{LastSegment, QueryParams};
use super::problem::Problem;
use super::{ApiState, documents};
use quorate_control::operations::mirror::{
    Collect, CollectQuery, Delete, HeldDoc, OwnerDoc, Status,
};

/// The number of hexadecimal digits in a store id.
const ID_DIGITS: usize = 64;

#[derive(Debug, Deserialize)]
pub(super) struct StatusQuery {
    owner: Option<String>,
    store: Option<String>,
}

/// Returns the mirror's status with all owners and stores, or only the details of one owner or one
/// store.
pub(super) async fn status(
    state: ApiState,
    QueryParams(StatusQuery { owner, store }): QueryParams<StatusQuery>,
) -> Result<Response, Problem> {
    let replies = state.run_request(Status { owner, store }.into()).await?;
    let (stores, others): (Vec<_>, Vec<_>) =
        replies.into_iter().partition(|reply| reply.get::<HeldDoc>().is_some());
    let (owners, mirror): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|reply| reply.get::<OwnerDoc>().is_some());
    let document = json!({
        "mirror": documents(&mirror).pop(),
        "owners": documents(&owners),
        "stores": documents(&stores),
    });
    Ok(Json(document).into_response())
}

/// Runs a garbage collection and lists the evicted stores. As a command it would need `?yes=true`.
pub(super) async fn collect(
    state: ApiState,
    QueryParams(CollectQuery { until_bytes }): QueryParams<CollectQuery>,
) -> Result<Response, Problem> {
    let items = documents(&state.run_request(Collect { low_bytes: until_bytes }.into()).await?);
    Ok(Json(json!({ "items": items })).into_response())
}

/// Deletes a store from this mirror.
pub(super) async fn delete(
    state: ApiState,
    LastSegment(store): LastSegment,
) -> Result<Response, Problem> {
    if store.len() != ID_DIGITS {
        let message = format!("deleting a store requires its full id of {ID_DIGITS} digits");
        return Err(Problem::usage(message));
    }
    // The same request can also delete this node's own store from its mirrors. Prevent that by
    // checking that the store is mirrored here.
    state.run_request(Status { owner: None, store: Some(store.clone()) }.into()).await?;
    let deleted = state.run_request(Delete { store, mirror: None }.into());
    Ok(Json(documents(&deleted.await?).pop()).into_response())
}

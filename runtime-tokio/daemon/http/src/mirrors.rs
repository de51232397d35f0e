//! HTTP handlers with which a mirror's operator manages the stores that it keeps for others.

use axum::Json;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;

use super::extract::{LastSegment, QueryParams};
use super::problem::Problem;
use super::{ApiState, documents};
use quorate_control::protocol::mirror::{MirrorAnswer, MirrorRequest};
use quorate_control::protocol::{Reply, Request};

/// The number of hexadecimal digits in a store id.
const ID_DIGITS: usize = 64;

#[derive(Debug, Deserialize)]
pub(super) struct StatusQuery {
    owner: Option<String>,
    store: Option<String>,
}

/// The query that sets the target usage, in bytes, of a garbage collection.
#[derive(Debug, Deserialize)]
pub(super) struct CollectQuery {
    pub(super) until_bytes: Option<u64>,
}

/// Returns the mirror's status with all owners and stores, or only the details of one owner or one
/// store.
pub(super) async fn status(
    state: ApiState,
    QueryParams(StatusQuery { owner, store }): QueryParams<StatusQuery>,
) -> Result<Response, Problem> {
    let replies =
        state.run_request(Request::Mirror { ask: MirrorRequest::Status { owner, store } }).await?;
    let (stores, others): (Vec<_>, Vec<_>) = replies
        .into_iter()
        .partition(|reply| matches!(reply, Reply::Mirror(MirrorAnswer::Store(_))));
    let (owners, mirror): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|reply| matches!(reply, Reply::Mirror(MirrorAnswer::Owner(_))));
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
    let request = Request::Mirror { ask: MirrorRequest::Collect { low_bytes: until_bytes } };
    let items = documents(&state.run_request(request).await?);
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
    let is_here = MirrorRequest::Status { owner: None, store: Some(store.clone()) };
    state.run_request(Request::Mirror { ask: is_here }).await?;
    let deleted =
        state.run_request(Request::Mirror { ask: MirrorRequest::Delete { store, mirror: None } });
    Ok(Json(documents(&deleted.await?).pop()).into_response())
}

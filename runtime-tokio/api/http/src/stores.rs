//! The HTTP handler that lists the mesh's stores.

use axum::extract::State;

use super::problem::Problem;
use super::{Front, documents};
use quorate_control::protocol::Request;
use quorate_control::protocol::store::StoreAsk;

/// Lists the mesh's stores.
pub(super) async fn list(
    State(state): State<Front>,
) -> Result<axum::Json<serde_json::Value>, Problem> {
    let stores = state.run_request(Request::Store { ask: StoreAsk::List }).await?;
    Ok(axum::Json(serde_json::json!({ "stores": documents(&stores) })))
}

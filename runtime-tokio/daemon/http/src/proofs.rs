//! HTTP handlers that return proofs.

use axum::Json;
use quorate_control::protocol::{Blob, Request};
use serde_json::Value;

use super::extract::{Key, Prefix};
use super::problem::Problem;
use super::{ApiState, documents};

/// Proves the value or the absence of a key.
pub(super) async fn key(state: ApiState, key: Key) -> Result<Json<Value>, Problem> {
    prove(&state, Request::Prove { key: key.blob(), prefix: false }).await
}

/// Proves the complete listing of a prefix.
pub(super) async fn listing(
    state: ApiState,
    Prefix(prefix): Prefix,
) -> Result<Json<Value>, Problem> {
    prove(&state, Request::Prove { key: Blob(prefix), prefix: true }).await
}

async fn prove(state: &ApiState, request: Request) -> Result<Json<Value>, Problem> {
    Ok(Json(documents(&state.run_request(request).await?).pop().unwrap_or_default()))
}

//! HTTP handlers that return proofs.

use axum::Json;
use quorate_control::declaration::DEFAULT_TIMEOUT;
use quorate_control::execute::call;
use quorate_control::operations::store::{ProofDoc, Prove};
use quorate_control::protocol::Blob;

use super::ApiState;
use super::extract::{Key, Prefix};
use super::problem::Problem;

/// Proves the value or the absence of a key.
pub(super) async fn key(state: ApiState, key: Key) -> Result<Json<ProofDoc>, Problem> {
    prove(&state, Prove { key: key.blob(), prefix: false }).await
}

/// Proves the complete listing of a prefix.
pub(super) async fn listing(
    state: ApiState,
    Prefix(prefix): Prefix,
) -> Result<Json<ProofDoc>, Problem> {
    prove(&state, Prove { key: Blob(prefix), prefix: true }).await
}

async fn prove(state: &ApiState, operation: Prove) -> Result<Json<ProofDoc>, Problem> {
    Ok(Json(call(&state.handles, DEFAULT_TIMEOUT, operation).await?))
}

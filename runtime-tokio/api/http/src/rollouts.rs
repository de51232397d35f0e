//! Read-only HTTP handlers for rollouts: the maintainers' votes, and the outcomes on this node.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::extract::LastSegment;
use super::problem::Problem;
use super::{Front, documents};
use quorate_control::protocol::Request;
use quorate_control::protocol::rollout::RolloutAsk;

/// Returns the rollout status.
pub(super) async fn status(State(state): State<Front>) -> Result<Response, Problem> {
    let replies =
        state.run_request(Request::Rollout { ask: RolloutAsk::Status { version: None } }).await?;
    Ok(Json(documents(&replies).pop()).into_response())
}

/// Returns the rollout status of one version, with the nodes' reports.
pub(super) async fn version(
    State(state): State<Front>,
    LastSegment(version): LastSegment,
) -> Result<Response, Problem> {
    let request = RolloutAsk::Status { version: Some(version) };
    let mut documents = documents(&state.run_request(Request::Rollout { ask: request }).await?);
    let reports = documents.split_off(1);
    let mut status = documents.remove(0);
    status["reports"] = reports.into();
    Ok(Json(status).into_response())
}

//! Read-only HTTP handlers for rollouts: the maintainers' votes, and the outcomes on this node.

use axum::Json;
use axum::response::{IntoResponse, Response};

use super::extract::LastSegment;
use super::problem::Problem;
use super::{ApiState, documents};
use quorate_control::operations::rollout::Status;

/// Returns the rollout status of one version, with the nodes' reports.
pub(super) async fn version(
    state: ApiState,
    LastSegment(version): LastSegment,
) -> Result<Response, Problem> {
    let request = Status { version: Some(version) };
    let mut documents = documents(&state.run_request(request.into()).await?);
    let reports = documents.split_off(1);
    let mut status = documents.remove(0);
    status["reports"] = reports.into();
    Ok(Json(status).into_response())
}

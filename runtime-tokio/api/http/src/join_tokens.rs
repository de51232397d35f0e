//! Join tokens over HTTP.

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use quorate_control::protocol::Request;
use quorate_control::protocol::joining::{JoinRole, JoinTokenAsk};
use quorate_runtime_tokio::rollout::settings::parse_duration;
use serde::Deserialize;

use super::extract::QueryParams;
use super::problem::Problem;
use super::{Front, documents};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct CreateQuery {
    expires: Option<String>,
    role: JoinRole,
}

pub(super) async fn list(State(state): State<Front>) -> Result<Response, Problem> {
    let replies = state.run_request(Request::JoinToken { ask: JoinTokenAsk::List }).await?;
    Ok(Json(documents(&replies)).into_response())
}

pub(super) async fn create(
    State(state): State<Front>,
    QueryParams(CreateQuery { expires, role }): QueryParams<CreateQuery>,
) -> Result<Response, Problem> {
    let lifetime = parse_duration(expires.as_deref().unwrap_or("1d")).map_err(Problem::usage)?;
    let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
    one(&state, JoinTokenAsk::Create { lifetime_ms, role }).await
}

pub(super) async fn revoke(
    State(state): State<Front>,
    Path(id): Path<String>,
) -> Result<Response, Problem> {
    one(&state, JoinTokenAsk::Revoke { id }).await
}

async fn one(state: &Front, request: JoinTokenAsk) -> Result<Response, Problem> {
    let replies = state.run_request(Request::JoinToken { ask: request }).await?;
    Ok(Json(documents(&replies).pop()).into_response())
}

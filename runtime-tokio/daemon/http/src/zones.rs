//! HTTP handlers for applications that are replicated across zones.

use std::time::Duration;

use axum::Json;
use quorate_core::apps::values::Name;
use serde::Deserialize;
use serde_json::Value as Document;
use tokio::time::timeout;

use super::extract::{QueryParams, Segment};
use super::problem::Problem;
use super::{ApiState, documents};
use quorate_control::operations::zone::{Promote, Status};
use quorate_control::protocol::zone::ZoneDoc;
use quorate_control::protocol::{Failure, Reply};
use quorate_control::report::Overview;

/// Timeout of the zone status for the metrics, which are better incomplete than slow.
const MONITORING_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Confirmation {
    yes: bool,
    lossless: bool,
}

/// Promotes this zone. Without a confirmation it fails as the command does, so that a script cannot
/// take the preview for a promotion.
pub(super) async fn promote(
    state: ApiState,
    Segment(name): Segment<Name>,
    QueryParams(Confirmation { yes, lossless }): QueryParams<Confirmation>,
) -> Result<Json<Option<Document>>, Problem> {
    if yes && lossless {
        return Err(Problem::usage("`yes` and `lossless` exclude each other: pass only one"));
    }
    let yes = yes || lossless;
    let answer = documents(&state.run_request(Promote { name, yes, lossless }.into()).await?).pop();
    if yes {
        return Ok(Json(answer));
    }
    let message = "nothing was changed: review `preview`, then pass `?lossless=true`, or \
                   `?yes=true` to proceed even if commits would be lost";
    Err(Failure::refused(message).with("preview", answer).into())
}

/// Returns the zone status of all applications, or nothing if the cluster does not answer quickly.
pub(super) async fn for_monitoring(state: &ApiState, overview: &Overview) -> Vec<ZoneDoc> {
    if !overview.has_zones || !overview.is_current {
        return Vec::new();
    }
    let replies =
        timeout(MONITORING_TIMEOUT, state.run_request(Status { name: None }.into())).await;
    replies.into_iter().flatten().flatten().filter_map(Reply::take).collect()
}

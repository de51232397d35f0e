//! The route of rollouts that has a handler of its own.

use quorate_control::operations::rollout::ReportDoc;
use quorate_control::protocol::rollout::RolloutDoc;
use serde_json::json;

use crate::operation::Permission::ReadAll;
use crate::operation::{Operation, get};
use crate::rollouts;
use crate::routing::erased;
use crate::schemas::{list, object, of};

pub(super) const OPERATIONS: &[Operation] = &[get("/v1/rollouts/{version}", "rollout", ReadAll)
    .summary("Get the rollout status of one version, with the reports of the nodes in its waves")
    .handler(|| erased(rollouts::version))
    .returns(|it| {
        let status = of::<RolloutDoc>(it);
        let reports = object([("reports", list(of::<ReportDoc>(it)))]);
        json!({ "allOf": [status, reports] })
    })];

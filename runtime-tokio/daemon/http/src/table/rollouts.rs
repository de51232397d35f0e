//! The routes of rollouts.

use quorate_control::protocol::Request;
use quorate_control::protocol::rollout::{ReportDoc, RolloutAnswer, RolloutDoc, RolloutRequest};
use quorate_core::quorum::Succession;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use crate::operation::Permission::{Owner, ReadAll};
use crate::operation::{Operation, delete, get, post, put};
use crate::rollouts;
use crate::routing::erased;
use crate::schemas::{list, object, of};

fn rollout(ask: RolloutRequest) -> Request {
    Request::Rollout { ask }
}

/// A release.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct WhichVersion {
    /// The latest by default.
    version: Option<String>,
}

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/rollouts", "rollouts", ReadAll)
        .summary("Get this node's rollout status")
        .sends(|_| Ok(rollout(RolloutRequest::Status { version: None })))
        .returns(of::<RolloutDoc>)
        .cli(&["rollout status"]),
    get("/v1/rollouts/{version}", "rollout", ReadAll)
        .summary(
            "Get the rollout status of one version, with the reports of the nodes in its waves",
        )
        .handler(|| erased(rollouts::version))
        .returns(|it| {
            let status = it.of::<RolloutDoc>();
            let reports = object([("reports", list(it.of::<ReportDoc>()))]);
            json!({ "allOf": [status, reports] })
        }),
    get("/v1/rollout/watch", "watchRollouts", ReadAll)
        .summary("Stream votes, quorums and actions")
        .streams(|_| Ok(rollout(RolloutRequest::Watch)))
        .cli(&["rollout watch"]),
    get("/v1/rollout/certificate", "rolloutCertificate", ReadAll)
        .summary("Get the signatures that certify a release")
        .sends(|it| {
            Ok(rollout(RolloutRequest::Certificate {
                version: it.query::<WhichVersion>()?.version,
            }))
        })
        .query(&[("version", "The release; the latest by default")])
        .returns(|it| it.variant::<RolloutAnswer>("certificate"))
        .cli(&["rollout certificate"]),
    get("/v1/rollout/maintainers", "maintainers", ReadAll)
        .summary("Get the current maintainers")
        .sends(|_| Ok(rollout(RolloutRequest::Maintainers)))
        .returns(|it| it.variant::<RolloutAnswer>("maintainers"))
        .cli(&["rollout maintainers"]),
    put("/v1/rollout/maintainers", "adoptMaintainers", Owner)
        .summary("Adopt new maintainers, whom a quorum has signed")
        .sends(|it| Ok(rollout(RolloutRequest::Adopt { succession: it.body()? })))
        .accepts(of::<Succession>)
        .returns(|it| it.variant::<RolloutAnswer>("maintainers")),
    post("/v1/rollout/hold", "holdRollouts", Owner)
        .summary("Pause rollouts on this node")
        .sends(|_| Ok(rollout(RolloutRequest::Hold)))
        .returns(|it| it.variant::<RolloutAnswer>("held"))
        .cli(&["rollout hold"]),
    post("/v1/rollout/resume", "resumeRollouts", Owner)
        .summary("Resume rollouts on this node")
        .sends(|_| Ok(rollout(RolloutRequest::Resume)))
        .returns(|it| it.variant::<RolloutAnswer>("held"))
        .cli(&["rollout resume"]),
    post("/v1/rollout/retry", "retryRollout", Owner)
        .summary("Run a failed release again")
        .sends(|it| {
            Ok(rollout(RolloutRequest::Retry { version: it.body::<WhichVersion>()?.version }))
        })
        .accepts(of::<WhichVersion>)
        .returns(|it| it.variant::<RolloutAnswer>("retried"))
        .cli(&["rollout retry"]),
    put("/v1/rollout/away/{node}", "markAway", Owner)
        .summary("Stop waiting for a node's reports")
        .sends(|it| Ok(rollout(RolloutRequest::Away { node: it.segment, away: true })))
        .returns(|it| it.variant::<RolloutAnswer>("away"))
        .cli(&["rollout away"]),
    delete("/v1/rollout/away/{node}", "markBack", Owner)
        .summary("Wait for a node's reports again")
        .sends(|it| Ok(rollout(RolloutRequest::Away { node: it.segment, away: false })))
        .returns(|it| it.variant::<RolloutAnswer>("away"))
        .cli(&["rollout back"]),
];

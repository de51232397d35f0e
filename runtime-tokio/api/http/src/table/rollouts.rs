//! The routes of rollouts.

use quorate_control::protocol::Request;
use quorate_control::protocol::rollout::{ReportDoc, RolloutAnswer, RolloutAsk, RolloutDoc};
use quorate_core::quorum::Succession;
use serde_json::json;

use super::common::{change, commands, giving, on, read};
use crate::bodies::WhichVersion;
use crate::operation::{Operation, Permission, Replies, Route};
use crate::rollouts;
use crate::routing::get;
use crate::schemas::{list, object, of};

fn rollout(ask: RolloutAsk) -> Request {
    Request::Rollout { ask }
}

pub(super) const ROUTES: &[Route] = &[
    Route {
        path: "/v1/rollouts",
        handlers: || get(rollouts::status),
        operations: &[on("GET", "rollouts", Permission::ReadAll, "Get this node's rollout status").returns(of::<RolloutDoc>).cli(&["rollout status"])],
    },
    Route {
        path: "/v1/rollouts/{version}",
        handlers: || get(rollouts::version),
        operations: &[on(
            "GET",
            "rollout",
            Permission::ReadAll,
            "Get the rollout status of one version, with the reports of the nodes in its waves",
        ).returns(|it| json!({ "allOf": [it.of::<RolloutDoc>(), object([("reports", list(it.of::<ReportDoc>()))])] }))],
    },
    commands(
        "/v1/rollout/watch",
        &[giving(
            Replies::Stream,
            read("watchRollouts", Permission::ReadAll, "Stream votes, quorums and actions", |_| {
                Ok(rollout(RolloutAsk::Watch))
            }).cli(&["rollout watch"]),
        )],
    ),
    commands(
        "/v1/rollout/certificate",
        &[Operation {
            query: &[("version", "The release; the latest by default")],
            ..read(
                "rolloutCertificate",
                Permission::ReadAll,
                "Get the signatures that certify a release",
                |it| {
                    Ok(rollout(RolloutAsk::Certificate {
                        version: it.query::<WhichVersion>()?.version,
                    }))
                },
            ).returns(|it| it.variant::<RolloutAnswer>("certificate")).cli(&["rollout certificate"])
        }],
    ),
    commands(
        "/v1/rollout/maintainers",
        &[
            read("maintainers", Permission::ReadAll, "Get the current maintainers", |_| {
                Ok(rollout(RolloutAsk::Maintainers))
            }).returns(|it| it.variant::<RolloutAnswer>("maintainers")).cli(&["rollout maintainers"]),
            change(
                "PUT",
                "adoptMaintainers",
                "Adopt new maintainers, whom a quorum has signed",
                |it| Ok(rollout(RolloutAsk::Adopt { succession: it.body()? })),
            ).accepts(of::<Succession>).returns(|it| it.variant::<RolloutAnswer>("maintainers")),
        ],
    ),
    commands(
        "/v1/rollout/hold",
        &[change("POST", "holdRollouts", "Pause rollouts on this node", |_| {
            Ok(rollout(RolloutAsk::Hold))
        }).returns(|it| it.variant::<RolloutAnswer>("held")).cli(&["rollout hold"])],
    ),
    commands(
        "/v1/rollout/resume",
        &[change("POST", "resumeRollouts", "Resume rollouts on this node", |_| {
            Ok(rollout(RolloutAsk::Resume))
        }).returns(|it| it.variant::<RolloutAnswer>("held")).cli(&["rollout resume"])],
    ),
    commands(
        "/v1/rollout/retry",
        &[change("POST", "retryRollout", "Run a failed release again", |it| {
            Ok(rollout(RolloutAsk::Retry { version: it.body::<WhichVersion>()?.version }))
        }).accepts(of::<WhichVersion>).returns(|it| it.variant::<RolloutAnswer>("retried")).cli(&["rollout retry"])],
    ),
    commands(
        "/v1/rollout/away/{node}",
        &[
            change("PUT", "markAway", "Stop waiting for a node's reports", |it| {
                Ok(rollout(RolloutAsk::Away { node: it.segment, away: true }))
            }).returns(|it| it.variant::<RolloutAnswer>("away")).cli(&["rollout away"]),
            change("DELETE", "markBack", "Wait for a node's reports again", |it| {
                Ok(rollout(RolloutAsk::Away { node: it.segment, away: false }))
            }).returns(|it| it.variant::<RolloutAnswer>("away")).cli(&["rollout back"]),
        ],
    ),
];

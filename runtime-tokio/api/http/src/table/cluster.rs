//! The routes that administer the cluster.

use quorate_control::protocol::Request;
use quorate_control::protocol::cluster::{Answer, Ask, ClusterDoc, HolderDoc, SeatDoc};
use serde_json::json;

use super::common::{TIMEOUT_MS, change, commands, confirmed, read};
use crate::bodies::{NewMember, Recovery, StepDown};
use crate::operation::Permission::{Read, ReadAll};
use crate::operation::{Operation, Route};
use crate::schemas::of;

pub(super) fn cluster(ask: Ask) -> Request {
    Request::Cluster { timeout_ms: TIMEOUT_MS, ask: Box::new(ask) }
}

pub(super) const ROUTES: &[Route] = &[
    commands(
        "/v1/cluster",
        &[
            read("clusterStatus", ReadAll, "Get the cluster's members, leader and health", |_| {
                Ok(cluster(Ask::Status))
            })
            .returns(of::<ClusterDoc>)
            .cli(&["cluster status"]),
            change(
                "POST",
                "initCluster",
                "Create a cluster with this node as its only voter",
                |_| Ok(cluster(Ask::Init)),
            )
            .returns(|it| it.variant::<Answer>("made"))
            .cli(&["cluster init"]),
            confirmed(
                change(
                    "DELETE",
                    "dissolveCluster",
                    "Delete the cluster with all of its keys",
                    |_| Ok(cluster(Ask::Dissolve)),
                )
                .returns(|_| json!({ "type": "object" }))
                .cli(&["cluster dissolve"]),
            ),
        ],
    ),
    commands(
        "/v1/cluster/members/{node}",
        &[
            change("PUT", "addMember", "Add a node of the mesh to the cluster", |it| {
                let seat = it.body::<NewMember>()?.role.unwrap_or(SeatDoc::Voter);
                Ok(cluster(Ask::Add { node: it.segment, seat }))
            })
            .accepts(of::<NewMember>)
            .returns(|it| it.variant::<Answer>("seated"))
            .cli(&["cluster add"]),
            confirmed(
                change("DELETE", "removeMember", "Remove a node from the cluster", |it| {
                    Ok(cluster(Ask::Remove { node: it.segment }))
                })
                .returns(|it| it.variant::<Answer>("unseated"))
                .cli(&["cluster remove"]),
            ),
        ],
    ),
    commands(
        "/v1/cluster/members/{node}/promote",
        &[change("POST", "promoteMember", "Make a learner a voter", |it| {
            Ok(cluster(Ask::Promote { node: it.segment }))
        })
        .returns(|it| it.variant::<Answer>("seated"))
        .cli(&["cluster promote"])],
    ),
    commands(
        "/v1/cluster/upgrade",
        &[confirmed(
            change("POST", "upgradeCluster", "Raise the cluster's feature level", |_| {
                Ok(cluster(Ask::Upgrade))
            })
            .returns(|it| it.variant::<Answer>("upgraded"))
            .cli(&["cluster upgrade"]),
        )],
    ),
    commands(
        "/v1/cluster/recover",
        &[confirmed(
            change("POST", "recoverCluster", "Continue without the voters that are lost", |it| {
                Ok(cluster(Ask::Recover { without: it.body::<Recovery>()?.without }))
            })
            .accepts(of::<Recovery>)
            .returns(|it| it.variant::<Answer>("recovered"))
            .cli(&["cluster recover"]),
        )],
    ),
    commands(
        "/v1/registry/stepdown",
        &[change(
            "POST",
            "stepDown",
            "Ask the holder of a lock to step down, and wait for it",
            |it| {
                let StepDown { name, to } = it.body()?;
                Ok(cluster(Ask::StepDown { name, to }))
            },
        )
        .accepts(of::<StepDown>)
        .returns(|it| it.variant::<Answer>("stepped_down"))
        .cli(&["stepdown"])],
    ),
    commands(
        "/v1/registry/leader",
        &[Operation {
            query: &[("name", "The name of the election (required)")],
            ..read(
                "waitForLeader",
                Read,
                "Wait up to ten seconds until an election has a leader",
                |it| {
                    #[derive(serde::Deserialize)]
                    struct Election {
                        name: String,
                    }
                    Ok(cluster(Ask::WaitLeader {
                        name: it.query::<Election>()?.name.as_bytes().into(),
                    }))
                },
            )
            .returns(of::<HolderDoc>)
            .cli(&["wait-leader"])
        }],
    ),
];

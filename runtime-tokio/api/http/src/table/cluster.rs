//! The routes that administer the cluster.

use quorate_control::protocol::Request;
use quorate_control::protocol::cluster::{Ask, SeatDoc};

use super::common::{TIMEOUT_MS, change, commands, confirmed, read};
use crate::bodies::{NewMember, Recovery, StepDown};
use crate::operation::Permission::ReadAll;
use crate::operation::{Operation, Route};

pub(super) fn cluster(ask: Ask) -> Request {
    Request::Cluster { timeout_ms: TIMEOUT_MS, ask: Box::new(ask) }
}

pub(super) const ROUTES: &[Route] = &[
    commands(
        "/v1/cluster",
        &[
            read("clusterStatus", ReadAll, "Get the cluster's members, leader and health", |_| {
                Ok(cluster(Ask::Status))
            }),
            change(
                "POST",
                "initCluster",
                "Create a cluster with this node as its only voter",
                |_| Ok(cluster(Ask::Init)),
            ),
            confirmed(change(
                "DELETE",
                "dissolveCluster",
                "Delete the cluster with all of its keys",
                |_| Ok(cluster(Ask::Dissolve)),
            )),
        ],
    ),
    commands(
        "/v1/cluster/members/{node}",
        &[
            change("PUT", "addMember", "Add a node of the mesh to the cluster", |it| {
                let seat = it.body::<NewMember>()?.role.unwrap_or(SeatDoc::Voter);
                Ok(cluster(Ask::Add { node: it.segment, seat }))
            }),
            confirmed(change("DELETE", "removeMember", "Remove a node from the cluster", |it| {
                Ok(cluster(Ask::Remove { node: it.segment }))
            })),
        ],
    ),
    commands(
        "/v1/cluster/members/{node}/promote",
        &[change("POST", "promoteMember", "Make a learner a voter", |it| {
            Ok(cluster(Ask::Promote { node: it.segment }))
        })],
    ),
    commands(
        "/v1/cluster/upgrade",
        &[confirmed(change("POST", "upgradeCluster", "Raise the cluster's feature level", |_| {
            Ok(cluster(Ask::Upgrade))
        }))],
    ),
    commands(
        "/v1/cluster/recover",
        &[confirmed(change(
            "POST",
            "recoverCluster",
            "Continue without the voters that are lost",
            |it| Ok(cluster(Ask::Recover { without: it.body::<Recovery>()?.without })),
        ))],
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
        )],
    ),
    commands(
        "/v1/registry/leader",
        &[Operation {
            query: &[("name", "The name of the election (required)")],
            ..read(
                "waitForLeader",
                ReadAll,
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
        }],
    ),
];

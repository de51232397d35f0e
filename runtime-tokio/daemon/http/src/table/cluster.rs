//! The routes that administer the cluster.

use quorate_control::protocol::cluster::{
    Answer, ClusterDoc, ClusterRequest, HolderDoc, MemberRoleDoc,
};
use quorate_control::protocol::{Blob, Request};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use super::common::TIMEOUT_MS;
use crate::operation::Permission::{Owner, Read, ReadAll};
use crate::operation::{Operation, delete, get, post, put};
use crate::schemas::of;

pub(super) fn cluster(ask: ClusterRequest) -> Request {
    Request::Cluster { timeout_ms: TIMEOUT_MS, ask: Box::new(ask) }
}

/// The role of a new member of the cluster.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewMember {
    /// `voter` by default.
    role: Option<MemberRoleDoc>,
}

/// A recovery from quorum loss.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Recovery {
    /// The voters that are lost for good.
    without: Vec<String>,
}

/// A request that the holder of a lock steps down.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StepDown {
    name: Blob,
    /// The node that takes over.
    to: Option<String>,
}

pub(super) const OPERATIONS: &[Operation] = &[
    get("/v1/cluster", "clusterStatus", ReadAll)
        .summary("Get the cluster's members, leader and health")
        .sends(|_| Ok(cluster(ClusterRequest::Status)))
        .returns(of::<ClusterDoc>)
        .cli(&["cluster status"]),
    post("/v1/cluster", "initCluster", Owner)
        .summary("Create a cluster with this node as its only voter")
        .sends(|_| Ok(cluster(ClusterRequest::Init)))
        .returns(|it| it.variant::<Answer>("made"))
        .cli(&["cluster init"]),
    delete("/v1/cluster", "dissolveCluster", Owner)
        .summary("Delete the cluster with all of its keys")
        .sends(|_| Ok(cluster(ClusterRequest::Dissolve)))
        .confirmed()
        .returns(|_| json!({ "type": "object" }))
        .cli(&["cluster dissolve"]),
    put("/v1/cluster/members/{node}", "addMember", Owner)
        .summary("Add a node of the mesh to the cluster")
        .sends(|it| {
            let seat = it.body::<NewMember>()?.role.unwrap_or(MemberRoleDoc::Voter);
            Ok(cluster(ClusterRequest::Add { node: it.segment, seat }))
        })
        .accepts(of::<NewMember>)
        .returns(|it| it.variant::<Answer>("seated"))
        .cli(&["cluster add"]),
    delete("/v1/cluster/members/{node}", "removeMember", Owner)
        .summary("Remove a node from the cluster")
        .sends(|it| Ok(cluster(ClusterRequest::Remove { node: it.segment })))
        .confirmed()
        .returns(|it| it.variant::<Answer>("unseated"))
        .cli(&["cluster remove"]),
    post("/v1/cluster/members/{node}/promote", "promoteMember", Owner)
        .summary("Make a learner a voter")
        .sends(|it| Ok(cluster(ClusterRequest::Promote { node: it.segment })))
        .returns(|it| it.variant::<Answer>("seated"))
        .cli(&["cluster promote"]),
    post("/v1/cluster/recover", "recoverCluster", Owner)
        .summary("Continue without the voters that are lost")
        .sends(|it| {
            Ok(cluster(ClusterRequest::Recover { without: it.body::<Recovery>()?.without }))
        })
        .confirmed()
        .accepts(of::<Recovery>)
        .returns(|it| it.variant::<Answer>("recovered"))
        .cli(&["cluster recover"]),
    post("/v1/registry/stepdown", "stepDown", Owner)
        .summary("Ask the holder of a lock to step down, and wait for it")
        .sends(|it| {
            let StepDown { name, to } = it.body()?;
            Ok(cluster(ClusterRequest::StepDown { name, to }))
        })
        .accepts(of::<StepDown>)
        .returns(|it| it.variant::<Answer>("stepped_down"))
        .cli(&["stepdown"]),
    get("/v1/registry/leader", "waitForLeader", Read)
        .summary("Wait up to ten seconds until an election has a leader")
        .sends(|it| {
            #[derive(serde::Deserialize)]
            struct Election {
                name: String,
            }
            Ok(cluster(ClusterRequest::WaitLeader {
                name: it.query::<Election>()?.name.as_bytes().into(),
            }))
        })
        .query(&[("name", "The name of the election (required)")])
        .returns(of::<HolderDoc>)
        .cli(&["wait-leader"]),
];

//! The cluster's feature level: `cluster upgrade`, its error messages, and the `doctor` check.

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::{Cluster, Halt, Levels, UpgradeError};

use crate::hosted::Hosted;
use crate::protocol::cluster::Answer;
use crate::protocol::{CheckDoc, Failure};
use crate::refusals::failure;

/// The name of the check, which is also a label in the metrics.
const CHECK: &str = "level";

/// Raises the feature level, or names the members that prevent it.
pub(super) async fn upgrade(cluster: &Cluster, me: NodeId) -> Result<Answer, Failure> {
    let before = cluster.levels().await.map_err(|error| failure(me, "", None, &error))?.cluster;
    match cluster.upgrade().await {
        Ok(level) => Ok(Answer::Upgraded { feature_level: level, previous_level: before }),
        Err(UpgradeError::Lagging { level, outdated, unreachable }) => {
            Err(lagging(level, &outdated, &unreachable))
        }
        Err(UpgradeError::Cluster(error)) => Err(failure(me, "", None, &error)),
        Err(error) => Err(Failure::failed(error.to_string())),
    }
}

fn lagging(level: u8, outdated: &[NodeId], unreachable: &[NodeId]) -> Failure {
    let mut causes = Vec::new();
    if !outdated.is_empty() {
        causes.push(format!("Running an older version: {}.", short_ids(outdated)));
    }
    if !unreachable.is_empty() {
        causes.push(format!("Unreachable, so the version is unknown: {}.", short_ids(unreachable)));
    }
    let message = format!(
        "the feature level was not raised: every member must support level {level}. {} Start these nodes with this \
         version, or remove them with `quorate cluster remove`, and try again",
        causes.join(" ")
    );
    let ids = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>();
    Failure::refused(message)
        .with("reason", "feature_level")
        .with("outdated", ids(outdated))
        .with("unreachable", ids(unreachable))
}

/// Returns the error for adding a node that does not support the cluster's feature level.
pub(super) fn too_old(node: NodeId) -> Failure {
    let message = format!(
        "{} runs a version that does not support the cluster's feature level: upgrade that node, then add it",
        node.short()
    );
    Failure::refused(message)
        .with("reason", "feature_level")
        .with("outdated", vec![node.to_string()])
}

/// Checks that this node and its connected cluster members support the feature level needed to
/// apply the consensus log.
pub(crate) async fn examine(hosted: &Hosted) -> Option<CheckDoc> {
    let cluster = hosted.node.cluster();
    Some(check(&cluster.levels().await.ok()?, cluster.halted().await.ok()?))
}

fn check(levels: &Levels, halted: Option<Halt>) -> CheckDoc {
    let Levels { cluster, supported, members, .. } = levels;
    let below = |level: u8| -> Vec<NodeId> {
        let lacks = |(_, has): &&(NodeId, Option<u8>)| has.is_some_and(|has| has < level);
        members.iter().filter(lacks).map(|(node, _)| *node).collect()
    };
    let (locked_out, outdated) = (below(*cluster), below(*supported));
    if let Some(reason) = halted {
        let remedy =
            if reason.is_damage() { "" } else { ". Install a newer version and restart it" };
        let finding = format!("this node has halted: {reason}{remedy}");
        CheckDoc::fail(CHECK, finding)
    } else if !locked_out.is_empty() {
        let finding = format!(
            "members that do not support feature level {cluster} receive no updates until they are upgraded: {}",
            short_ids(&locked_out)
        );
        CheckDoc::warn(CHECK, finding)
    } else if !outdated.is_empty() {
        let finding =
            format!("feature level {cluster}; running an older version: {}", short_ids(&outdated));
        CheckDoc::pass(CHECK, finding)
    } else if cluster < supported {
        let finding = format!(
            "feature level {cluster}; `quorate cluster upgrade` raises it to {supported} and rules out a downgrade"
        );
        CheckDoc::pass(CHECK, finding)
    } else {
        CheckDoc::pass(
            CHECK,
            format!("feature level {cluster}, the highest that this version supports"),
        )
    }
}

fn short_ids(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| node.short().to_string()).collect::<Vec<_>>().join(", ")
}

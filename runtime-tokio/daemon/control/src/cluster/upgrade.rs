//! The cluster's feature level: the `doctor` check, and the error for a node that lacks it.

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::{Halt, Levels};

use crate::handles::NodeHandles;
use crate::protocol::{CheckDoc, Failure};

/// The name of the check, which is also a label in the metrics.
const CHECK: &str = "level";

/// Returns the error for adding a node that does not support the cluster's feature level.
pub(crate) fn too_old(node: NodeId) -> Failure {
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
pub(crate) async fn examine(handles: &NodeHandles) -> Option<CheckDoc> {
    let cluster = handles.node.cluster();
    Some(check(&cluster.levels().await.ok()?, cluster.halted().await.ok()?))
}

fn check(levels: &Levels, halted: Option<Halt>) -> CheckDoc {
    let Levels { cluster, supported, members, .. } = levels;
    let is_awaited = |(_, has): &&(NodeId, Option<u8>)| has.is_none_or(|has| has < *supported);
    let awaited: Vec<NodeId> = members.iter().filter(is_awaited).map(|(node, _)| *node).collect();
    if let Some(reason) = halted {
        let remedy =
            if reason.is_damage() { "" } else { ". Install a newer version and restart it" };
        let finding = format!("this node has halted: {reason}{remedy}");
        CheckDoc::fail(CHECK, finding)
    } else if cluster < supported {
        let condition = match awaited.as_slice() {
            [] => "the leader is upgraded".to_owned(),
            nodes => format!("these members are upgraded and running: {}", short_ids(nodes)),
        };
        let finding = format!("feature level {cluster}; it rises to {supported} once {condition}");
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

//! Reports a cluster that has split because several survivors each ran `cluster recover`.
//!
//! The halves are never merged, because neither can tell which one to keep.

use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;

/// The name of the check, which is also a label in the metrics.
const CHECK: &str = "split";
/// Maximum number of peers listed in the finding.
const MAX_LISTED: usize = 8;

/// Describes the split and its remedy, if this node is connected to a peer of a diverged cluster.
pub async fn describe(handles: &NodeHandles) -> Option<String> {
    let peers = handles.node.cluster().foreign_peers().await.ok()?;
    let diverged = peers.iter().filter(|peer| peer.diverged).take(MAX_LISTED);
    let nodes: Vec<String> = diverged.map(|peer| peer.node.short().to_string()).collect();
    (!nodes.is_empty()).then(|| {
        format!(
            "the cluster has split in a recovery, and the other half (on {}) grants the same \
             locks and runs the same applications. Choose the half to keep; the other's registry \
             changes are lost. In the other half, `quorate cluster remove` all members but one, \
             and run `quorate cluster dissolve` on that one. Then `quorate cluster add` them in \
             the half that you keep",
            nodes.join(", ")
        )
    })
}

/// Runs the `split` check.
pub(crate) async fn examine(handles: &NodeHandles) -> CheckDoc {
    match describe(handles).await {
        Some(finding) => CheckDoc::fail(CHECK, finding),
        None => CheckDoc::pass(CHECK, "no connected peer is in a diverged cluster"),
    }
}

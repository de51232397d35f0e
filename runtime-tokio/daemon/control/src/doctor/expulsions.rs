//! The `removals` check: whether the store's mirrors exclude the members that were removed.

use quorate_core::machine::NodeId;

use super::MAX_LISTED;
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::protocol::{CheckDoc, Failure};

pub(super) async fn examine(handles: &NodeHandles) -> Result<Option<CheckDoc>, Failure> {
    let mirrors = handles.node.mirrors_missing_expulsions().await.map_err(node_failure)?;
    let remedy = "it waits until more members report the removal, so start them. If they are lost, run \
                  `quorate mirror token ID --revoke` and `quorate mirror trust ID --remove` on the mirror \
                  for each removed node, and `quorate mirror use` with this store here. Replace a mirror \
                  that was added with `invite --mirror`";
    let describe = |mirror: &NodeId| {
        let mirror = mirror.short();
        format!("the mirror {mirror} may still serve a removed member or a revoked key: {remedy}")
    };
    let findings: Vec<String> = mirrors.iter().take(MAX_LISTED).map(describe).collect();
    Ok((!findings.is_empty()).then(|| CheckDoc::warn("removals", findings.join("; "))))
}

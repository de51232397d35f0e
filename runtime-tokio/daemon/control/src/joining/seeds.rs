//! Checks the seeds once this node has joined. Members are dialled there, because their addresses may
//! have changed. Any other node is reported, because meshes are never merged.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::machine::NodeId;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::wire::ROOM;
use crate::handles::NodeHandles;
use crate::joining_state::Joining;

/// Interval between checks of a seed. A new node at its address joins within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs until this node or another member has been found at every seed address.
pub(super) async fn verify(handles: &NodeHandles, joining: &Joining) {
    let (node, mut pending) = (&handles.node, joining.config().seeds.clone());
    let mut suspects = BTreeSet::new();
    while !pending.is_empty() {
        let (mut strangers, mut foreign) = (BTreeSet::new(), Vec::new());
        for address in std::mem::take(&mut pending) {
            match identify(handles, joining, &address).await {
                Some(id) if id == node.id() => {}
                Some(id) if matches!(node.standing(id).await, Ok(Some(_))) => {
                    let _ = node.found_at(address).await;
                }
                found => {
                    strangers.extend(found);
                    if let Some(id) = found.filter(|id| suspects.contains(id)) {
                        foreign.push(format!("{address} ({})", id.short()));
                    }
                    pending.push(address);
                }
            }
        }
        suspects = strangers;
        if joining.set_foreign_seeds(foreign)
            && let Some(warning) = joining.warning()
        {
            warn!("{warning}");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the node at `address`, if it is reachable.
async fn identify(handles: &NodeHandles, joining: &Joining, address: &str) -> Option<NodeId> {
    if handles.node.address() == Some(address) {
        return Some(handles.node.id());
    }
    let endpoint = format!("{address}/{ROOM}");
    let opened =
        timeout(CONNECT_TIMEOUT, joining.streams().open_any(&endpoint)).await.ok()?.ok()?;
    Some(opened.map_or(handles.node.id(), |(id, _)| id))
}

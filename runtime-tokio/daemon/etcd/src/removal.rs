//! Takes a member that was removed while it was unreachable out of the mesh too.
//!
//! While they are connected, only those that joined before it may do that. So the member that serves the
//! request leaves a mark in the main store, which reaches all of them.

use std::collections::BTreeSet;

use quorate_control::execute::collect;
use quorate_control::operations::mesh::Remove;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::cluster::MemberStatus;
use tracing::{info, warn};

use crate::backend::Backend;

fn key(node: NodeId) -> String {
    format!(".quorate/etcd/removed/{node}")
}

pub(crate) async fn mark(backend: &Backend, node: NodeId) {
    if let Err(error) = backend.handles.node.put(key(node).as_bytes(), b"").await {
        warn!(node = %node.short(), %error, "the removed member stays in the mesh: use `quorate remove`");
    }
}

pub(crate) async fn is_marked(backend: &Backend, node: NodeId) -> Result<bool, NodeError> {
    Ok(backend.handles.node.get(key(node).as_bytes()).await?.is_some())
}

/// Removes the marked nodes that are not connected, and so cannot leave by themselves. Each is tried once.
pub(crate) async fn evict(
    backend: &Backend,
    seats: &[MemberStatus],
    tried: &mut BTreeSet<NodeId>,
) -> Result<(), NodeError> {
    let node = &backend.handles.node;
    let mut members = node.quick_status().await?.members;
    members.retain(|it| it.state == State::Active && seats.iter().all(|seat| seat.node != it.node));
    for member in members.iter().map(|it| it.node).filter(|it| *it != backend.me()) {
        if !tried.contains(&member)
            && is_marked(backend, member).await?
            && !node.peers().await?.0.iter().any(|peer| peer.node == member && peer.open)
        {
            tried.insert(member);
            remove_from_mesh(backend, member).await;
        }
    }
    Ok(())
}

/// Another node may have the right to do this, so a failure is merely logged.
pub(crate) async fn remove_from_mesh(backend: &Backend, node: NodeId) {
    // A refusal would appear in the audit log as a failed removal.
    if matches!(backend.handles.node.can_remove(node).await, Ok(false)) {
        return;
    }
    let remove = Remove { node: node.to_string(), leave: node == backend.me() };
    if let (_, Err(why)) = collect(&backend.handles, remove.into()).await {
        info!(node = %node.short(), %why, "this node cannot remove the member from the mesh");
    }
}

//! Resolves a node from its id, an id prefix or an alias.

use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_runtime_tokio::Node;
use tokio::time::{Instant, sleep};

use super::ids::{check_prefix_length, full_id};
use super::names::named;
use super::protocol::Failure;

/// Maximum time to wait for an invitation made on another member to reach this node.
const INVITATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between membership polls while waiting for an invitation to arrive.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REMOVED: &str = "was removed from the mesh";

/// Resolves `text`, which is a full node id, an alias or an id prefix.
pub(super) async fn resolve(node: &Node, text: &str) -> Result<NodeId, Failure> {
    if let Ok(id) = full_id(text) {
        return Ok(id);
    }
    if let Some(id) = named(node, text).await? {
        return Ok(id);
    }
    let found = node.find(text).await?;
    match found[..] {
        [one] => Ok(one),
        [] => {
            let message = format!(
                "no known node has the name or id prefix `{text}`; `quorate status` lists the \
                 nodes, and `quorate name NODE-ID NAME` gives a node a name"
            );
            Err(Failure::not_found(message))
        }
        _ => {
            let message =
                format!("the ids of {} nodes begin with `{text}`: give more digits", found.len());
            Err(Failure::usage(message))
        }
    }
}

/// Resolves a node that a command gives work or a role to, and refuses one that can never take it.
pub(super) async fn resolve_target(mesh: &Node, text: &str) -> Result<NodeId, Failure> {
    let node = resolve(mesh, text).await?;
    let why = match mesh.standing(node).await? {
        Some(State::Active) | None => return Ok(node),
        Some(State::Removed) => REMOVED,
        Some(State::Forked) => "has forked its chain and must be replaced",
        Some(State::Mirror) => "is only a mirror of this mesh",
    };
    Err(unusable(node, why))
}

/// Fails if `node` was removed from the mesh.
pub(super) async fn check_not_removed(mesh: &Node, node: NodeId) -> Result<(), Failure> {
    match mesh.standing(node).await? {
        Some(State::Removed) => Err(unusable(node, REMOVED)),
        _ => Ok(()),
    }
}

/// Returns the refusal of a command whose target `node` cannot be used.
pub(super) fn unusable(node: NodeId, why: &str) -> Failure {
    let message =
        format!("{} {why}: choose another node; `quorate status` lists them", node.short());
    Failure::refused(message)
}

/// Resolves a node for a destructive command. An id prefix must be long enough to rule out a typo.
pub(super) async fn resolve_strictly(node: &Node, text: &str) -> Result<NodeId, Failure> {
    let id = resolve(node, text).await?;
    // An alias must match in full, so it needs no length check.
    let is_name = !id.to_string().starts_with(&text.to_ascii_lowercase());
    if is_name { Ok(id) } else { check_prefix_length(text, &id).map(|()| id) }
}

/// Checks that `node` is an active member of the mesh. Waits briefly in case another member has
/// just invited it.
pub(super) async fn is_member(mesh: &Node, node: NodeId) -> Result<(), Failure> {
    let until = Instant::now() + INVITATION_TIMEOUT;
    loop {
        let state = mesh.standing(node).await?;
        match state {
            Some(State::Active) => return Ok(()),
            None if Instant::now() < until => sleep(POLL_INTERVAL).await,
            _ => {
                let node = node.short();
                let message = format!(
                    "{node} is not a member of the mesh, so it cannot join the cluster: invite it \
                     with `quorate invite` and let it join first; `quorate status` lists the \
                     members"
                );
                return Err(Failure::refused(message));
            }
        }
    }
}

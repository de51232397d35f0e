//! Names a node after `quorate join`, and the founder after its first `quorate invite`.
//!
//! The inviter knows only the new node's id, so each node writes its own name. Both commands also
//! work on a stopped node: they leave a marker, on which the running node acts.

use std::convert::Infallible;
use std::time::Duration;

use quorate_core::membership::State;
use tokio::time::sleep;
use tracing::warn;

use super::{server, state};
use crate::handles::NodeHandles;
use crate::joining_state::Joining;
use crate::protocol::Failure;
use crate::stores::{Store, Writability};

/// Interval between attempts while the node cannot write its name.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum duration of the sync that precedes the write.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether an invitation would be the mesh's first, which names the founder.
pub(crate) async fn is_first_invitation(handles: &NodeHandles) -> Result<bool, Failure> {
    let members = handles.node.quick_status().await?.members;
    Ok(members.iter().all(|it| it.node == handles.node.id() || it.state == State::Mirror))
}

/// Makes the node take its name as soon as it can. A failure does not undo the invitation, so it is
/// only logged.
pub(crate) fn request(handles: &NodeHandles) {
    // Only the main store has names.
    if handles.first.is_some() {
        return;
    }
    if let Err(failure) = state::set_unnamed(&handles.data, true) {
        warn!(%failure, "cannot name this node: use `quorate name`");
    }
    if let Some(joining) = &handles.joining {
        joining.update(|_, _| ());
    }
}

/// Carries out each [`request`].
pub(super) async fn run(handles: &NodeHandles, joining: &Joining) -> Infallible {
    let mut changes = joining.changes();
    loop {
        if state::is_unnamed(&handles.data)
            && let Err(failure) = take(handles, joining.config().name.as_deref()).await
        {
            warn!(%failure, "cannot name this node: use `quorate name`");
        }
        // `joining` owns the sender, so this cannot fail.
        let _ = changes.changed().await;
    }
}

async fn take(handles: &NodeHandles, name: Option<&str>) -> Result<(), Failure> {
    let node = &handles.node;
    while name.is_some() {
        let is_ready = match Store::addressed(handles).writability().await? {
            Writability::Writable => is_founder(handles).await? || has_synced(handles).await?,
            Writability::ReadOnly(_) => break,
            Writability::Pending(_) | Writability::Refused(..) => false,
        };
        if is_ready {
            let changes = server::naming(node, node.id(), name).await?;
            if !changes.is_empty() {
                node.write(changes).await?;
            }
            break;
        }
        sleep(RETRY_INTERVAL).await;
    }
    state::set_unnamed(&handles.data, false)
}

async fn is_founder(handles: &NodeHandles) -> Result<bool, Failure> {
    let status = handles.node.quick_status().await?;
    Ok(status.founding.is_some_and(|founding| founding.founder == handles.node.id()))
}

/// Syncs with the peers, so that the node knows the names in use, and any that it was given.
async fn has_synced(handles: &NodeHandles) -> Result<bool, Failure> {
    let peers = handles.node.sync(None, SYNC_TIMEOUT).await?;
    Ok(peers.iter().any(|peer| peer.in_sync))
}

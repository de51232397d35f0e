//! Syncing secondary stores and blobs, before a node shuts down or leaves.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::Synced;
use quorate_runtime_tokio::node::blobs::UncopiedBlobs;
use tokio::time::{Instant, sleep};

use super::{Store, visit_all, visit_secondary};
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::mirror::stores::mirrors_of;
use crate::protocol::{Code, Failure};

/// Delay before retrying the sync of a store whose connections are not up yet.
const RETRY: Duration = Duration::from_millis(100);
/// Maximum time a leaving node waits for each store to sync.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of syncing one store.
#[derive(Debug, Default)]
struct Outcome {
    /// Connected members and mirrors of the store that were not confirmed to be in sync.
    behind: BTreeSet<NodeId>,
    /// Whether the store has other members but none of them is connected.
    is_stranded: bool,
}

/// Syncs every secondary store with the peers in `synced`, the result for the main store. Clears
/// `in_sync` for each peer that differs in any store. Fails if a store cannot be synced at all.
pub(crate) async fn sync_secondary(
    handles: &NodeHandles,
    synced: &mut [Synced],
    only: Option<NodeId>,
    limit: Duration,
) -> Result<(), Failure> {
    let Some(stores) = handles.stores.as_ref().filter(|_| !synced.is_empty()) else {
        return Ok(());
    };
    // Syncing the main store may just have delivered a new store declaration or member.
    stores.refresh().await;
    let connected: BTreeSet<NodeId> = synced.iter().map(|one| one.peer).collect();
    let visit = |store| sync(handles, store, &connected, only, limit);
    for (name, outcome) in visit_secondary(handles, visit).await? {
        let Outcome { behind, is_stranded } =
            outcome.map_err(|why| not_synced(&name, why.code, &why.message))?;
        if is_stranded && only.is_none() {
            return Err(not_synced(
                &name,
                Code::Unreachable,
                "no other node that has it is connected",
            ));
        }
        synced.iter_mut().for_each(|one| one.in_sync &= !behind.contains(&one.peer));
    }
    Ok(())
}

/// Waits until `only`, or else any peer, has the blobs of every store. Returns the number that they
/// do not fetch. Fails if they are still fetching at the end of `limit`.
pub(crate) async fn sync_blobs(
    handles: &NodeHandles,
    only: Option<NodeId>,
    limit: Duration,
) -> Result<usize, Failure> {
    let visit = |store: Store| async move {
        let members = store.other_members().await?;
        // A store without other members may still have a mirror.
        let is_private = members.is_empty() || only.is_some_and(|it| !members.contains(&it));
        let (peers, _) = store.handles.node.peers().await?;
        if is_private && !peers.iter().any(|it| it.open && only.is_none_or(|only| only == it.node))
        {
            return Ok(UncopiedBlobs::default());
        }
        store.handles.node.wait_for_blob_copies(only, limit).await.map_err(node_failure)
    };
    let mut declined = 0;
    for (name, uncopied) in visit_all(handles, visit).await? {
        let uncopied = uncopied.map_err(|why| not_synced(&name, why.code, &why.message))?;
        if uncopied.is_late {
            let why = format!(
                "{} of its blobs have not been copied yet. Try again, or with a longer `--wait`",
                uncopied.count
            );
            return Err(not_synced(&name, Code::Unreachable, &why));
        }
        declined += uncopied.count;
    }
    Ok(declined)
}

fn not_synced(name: &str, code: Code, why: &str) -> Failure {
    Failure::new(code, format!("the store `{name}` is not synced: {why}"))
}

async fn sync(
    handles: &NodeHandles,
    store: Store,
    connected: &BTreeSet<NodeId>,
    only: Option<NodeId>,
    limit: Duration,
) -> Result<Outcome, Failure> {
    let (node, sharers) = (&store.handles.node, store.other_members().await?);
    let mirrors = &mirrors_of(handles, node).await? & connected;
    if sharers.is_empty() && mirrors.is_empty() {
        return Ok(Outcome::default());
    }
    let mut behind = &(&sharers & connected) | &mirrors;
    let started_at = Instant::now();
    let mut reached = !behind.is_empty();
    loop {
        // In a large mesh each store has its own neighbours, and syncing with those counts for all
        // members.
        let is_large = node.is_large().await?;
        let synced = node
            .sync(only.filter(|_| !is_large), limit.saturating_sub(started_at.elapsed()))
            .await?;
        reached |= !synced.is_empty();
        behind.retain(|peer| !synced.iter().any(|one| one.peer == *peer && one.in_sync));
        if is_large && !synced.is_empty() && synced.iter().all(|one| one.in_sync) {
            behind.clear();
        }
        let is_full = |peer: &NodeId| synced.iter().any(|one| one.peer == *peer && one.full);
        if behind.iter().all(is_full) || started_at.elapsed() >= limit {
            // As in the main store, a full mirror fails `doctor` instead.
            behind.retain(|peer| !(mirrors.contains(peer) && is_full(peer)));
            return Ok(Outcome { behind, is_stranded: !reached });
        }
        sleep(RETRY).await;
    }
}

/// Checks that other members have everything that this node has written to its secondary stores, and
/// its blobs. A node closes its stores when it leaves, so these would be lost.
pub(crate) async fn hand_over(handles: &NodeHandles) -> Result<(), Failure> {
    for (name, is_safe) in visit_secondary(handles, is_handed_over).await? {
        // A store that cannot be opened has nothing to send.
        if matches!(is_safe, Ok(false)) {
            let message = format!(
                "this node has not left: other members may be missing its writes to the store \
                 `{name}`, which would be lost. Leave while the node is running and `quorate \
                 sync` succeeds, or remove it from another member"
            );
            return Err(Failure::refused(message));
        }
    }
    let blobs =
        if handles.running { sync_blobs(handles, None, HANDOVER_TIMEOUT).await? } else { 0 };
    if blobs > 0 {
        let message = format!(
            "this node has not left: no connected node has {blobs} of its blobs, which would be \
             lost. Raise `--long-values` on another member, or remove this node from there"
        );
        return Err(Failure::refused(message));
    }
    Ok(())
}

async fn is_handed_over(store: Store) -> Result<bool, Failure> {
    let node = &store.handles.node;
    let members = node.quick_status().await?.members;
    let has_written = members.iter().any(|member| member.node == node.id() && member.height > 0);
    if !has_written || store.other_members().await?.is_empty() {
        return Ok(true);
    }
    if !store.handles.running {
        return Ok(false);
    }
    let synced = node.sync(None, HANDOVER_TIMEOUT).await?;
    Ok(!synced.is_empty() && synced.iter().all(|one| one.in_sync))
}

//! Removes a member through the cluster once no connected member outranks it, as after the loss of
//! the founder.
//!
//! Hosts that joined unattended did not choose their founder, so among them the cluster's consensus
//! takes its place. A registry key holds the member's last valid sequence numbers, and each host that
//! reads it expels the member from its main store. Nodes that joined with a ticket ignore the key, because
//! they have granted the cluster no such authority.
//!
//! The stores do the rest, as after any removal: the secondary ones follow the main one, and a writer
//! replaces an encryption key that a non-member may have.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use quorate_core::machine::{NodeId, bug};
use quorate_runtime_tokio::node::cluster::{ClusterError, Error, List, Read, WriteOptions};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use crate::failures::{node_failure, write_failure};
use crate::handles::NodeHandles;
use crate::names::NAMES;
use crate::protocol::{Code, Failure};
use crate::refusals;

const PREFIX: &str = ".quorate/expelled/";
/// Interval at which a host looks for new expulsions.
const INTERVAL: Duration = Duration::from_secs(1);

/// A member's keys, each with the last valid sequence number of its chain.
type Ends = Vec<(NodeId, u64)>;

fn has_joined_unattended(handles: &NodeHandles) -> bool {
    let config = handles.joining.as_ref().filter(|_| handles.first.is_none()).map(|it| it.config());
    config.is_some_and(|it| !it.seeds.is_empty() || it.policy.is_some())
}

/// Returns the ends of a member that only the cluster can remove.
pub(crate) async fn plan(handles: &NodeHandles, node: NodeId) -> Result<Option<Ends>, Failure> {
    bug!(lost_founder_cannot_be_removed => return Ok(None));
    if node == handles.node.id() || !has_joined_unattended(handles) {
        return Ok(None);
    }
    handles.node.plan_expulsion(node).await.map_err(node_failure)
}

/// Removes `node` from the cluster, and then from the mesh.
pub(crate) async fn expel(handles: &NodeHandles, node: NodeId, ends: Ends) -> Result<(), Failure> {
    let me = handles.node.id();
    let cluster = handles.node.cluster();
    match cluster.remove(node).await {
        Ok(()) | Err(ClusterError::Refused(Error::NotAMember(_))) => {}
        Err(error) => return Err(refusals::still_votes(me, node, &error)),
    }
    let failed = |error| refusals::failure(me, "", None, &error);
    let key = format!("{PREFIX}{node}");
    let value = serde_json::to_vec(&ends).expect("serialization failed");
    let only_new = WriteOptions { previous: Some(0), ..WriteOptions::default() };
    let written = cluster.put(key.clone(), value, only_new).await;
    // Another host may have been first, and then its ends count.
    let Some(item) = cluster.get(key, Read::Linearizable).await.map_err(failed)?.1 else {
        return written.map(drop).map_err(failed);
    };
    apply(handles, &item.value).await?;
    // No entry of the store records the removal, so a backup would keep the name.
    let freed = handles.node.delete(format!("{NAMES}{node}").as_bytes()).await;
    match freed.map_err(|error| write_failure(handles, error)) {
        // The node had no name, or another host was first.
        Err(why) if why.code == Code::NotFound => Ok(()),
        freed => freed.map(drop),
    }
}

async fn apply(handles: &NodeHandles, record: &[u8]) -> Result<(), Failure> {
    let ends: Ends = serde_json::from_slice(record).unwrap_or_else(|error| {
        warn!(%error, "ignoring a malformed expulsion in the registry");
        Ends::new()
    });
    // A member's first key is its ID.
    let Some(&(node, _)) = ends.first().filter(|(node, _)| *node != handles.node.id()) else {
        return Ok(());
    };
    info!(node = %node.short(), "the cluster has removed a member from the mesh");
    handles.node.expel(ends).await.map_err(node_failure)
}

/// Applies the cluster's expulsions.
pub(super) async fn follow(handles: &NodeHandles) -> Infallible {
    let mut applied = BTreeSet::new();
    while has_joined_unattended(handles) {
        let all = List { prefix: PREFIX.into(), ..List::default() };
        let page = handles.node.cluster().list(all, Read::Local).await;
        let page = page.inspect_err(|error| debug!(%error, "cannot read the expulsions"));
        for item in page.into_iter().flat_map(|page| page.items) {
            if applied.contains(&item.key) {
                continue;
            }
            match apply(handles, &item.value).await {
                Ok(()) => drop(applied.insert(item.key)),
                Err(failure) => warn!(%failure, "cannot expel a member yet; retrying"),
            }
        }
        sleep(INTERVAL).await;
    }
    std::future::pending().await
}

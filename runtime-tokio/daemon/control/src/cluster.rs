//! What operations, listeners and checks share about the cluster and its registry.

use std::time::Duration;

use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::registry::Command;
use quorate_runtime_tokio::node::cluster::{ClusterError, Item, List, Page, Read};

use super::declaration::Context;
use super::handles::NodeHandles;
use super::protocol::cluster::ReadDoc;
use super::protocol::{Blob, Failure};
use super::refusals::failure;
use super::token::is_reserved;

pub(crate) mod admission;
mod call;
pub(crate) mod capacity;
pub(crate) mod condition;
pub(crate) mod external;
#[doc(hidden)]
pub mod incomplete;
pub mod split;
mod upgrade;

pub(crate) use call::{Call, unexpected_reply};
pub(crate) use upgrade::{examine, too_old};

/// Registry key prefix that records which access token a lease was granted to over HTTP, for tokens
/// that are restricted to some keys.
pub const LEASES: &str = ".quorate/leases/";
/// The key that is read to confirm the leader. It need not exist.
pub(crate) const PROBE_KEY: &str = "health";

/// Returns whether a leader with a quorum answers a read within `timeout`. Counting the reachable
/// voters does not show this, because a voter that has lost its disk cannot vote.
pub async fn has_leader(handles: &NodeHandles, timeout: Duration) -> bool {
    let cluster = handles.node.cluster().with_timeout(timeout);
    cluster.get(PROBE_KEY, Read::Linearizable).await.is_ok()
}

/// Returns one page of registry keys, for callers that paginate themselves.
pub async fn page(handles: &NodeHandles, list: List, read: ReadDoc) -> Result<Page<Item>, Failure> {
    admission::check_replayed(handles, read).await?;
    let cluster = handles.node.cluster();
    let failed = |error| failure(handles.node.id(), "", None, &error);
    incomplete::check_listable(&cluster, &list.prefix, read, failed).await?;
    cluster.list(list, read.into()).await.map_err(failed)
}

/// Returns the failure for a read that a listener has made by itself.
#[doc(hidden)]
#[must_use]
pub fn lookup_failure(handles: &NodeHandles, error: &ClusterError) -> Failure {
    external::explain(&handles.node.cluster(), failure(handles.node.id(), "", None, error))
}

/// Records that `lease` was granted to the token `owner`. The key is reserved, so no operation can write it.
pub async fn record_lease_owner(
    handles: &NodeHandles,
    timeout: Duration,
    lease: u64,
    owner: &str,
) -> Result<(), Failure> {
    let key = Blob(format!("{LEASES}{lease}").into_bytes());
    let call = Call::new(Context { handles, timeout }).about(&key);

    let (key, value) = (key.0.into(), owner.to_owned().into());
    let put = Command::Put { key, value, lease: Some(lease), previous: None, fence: None };
    call.change(put).await.map(drop)
}

/// Returns whether a list or watch of `prefix` includes `key`. Reserved keys are included only if
/// the prefix itself is reserved.
pub(crate) fn is_shown(key: &[u8], prefix: &[u8]) -> bool {
    !is_reserved(key) || is_reserved(prefix)
}

/// Returns whether the node has been removed from the mesh.
pub(crate) async fn was_removed(handles: &NodeHandles, node: NodeId) -> bool {
    matches!(handles.node.standing(node).await, Ok(Some(State::Removed)))
}

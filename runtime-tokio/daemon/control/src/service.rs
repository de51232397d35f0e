//! Access to a node's service catalogue, for operations and for the listeners that answer from it.

use std::time::Duration;

use quorate_app_host::services::{Known, Services};
use quorate_runtime_tokio::node::cluster::{ClusterError, Error};
use tokio::time::timeout;

use super::handles::NodeHandles;
use super::protocol::Failure;
use super::refusals::failure;

/// Maximum time to wait for a newly started cluster member to load the service catalogue.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the node's service catalogue, waiting briefly for it to load. Fails if the node is not
/// in a cluster or the catalogue is not loaded in time.
pub async fn known(handles: &NodeHandles) -> Result<Known, Failure> {
    let mut catalog = services(handles)?.known();
    if catalog.borrow().is_some() {
        return Ok(catalog);
    }
    let status = handles.node.cluster().status().await;
    let failed = |error: &ClusterError| failure(handles.node.id(), "", None, error);
    let status = status.map_err(|error| failed(&error))?;
    if status.cluster.is_none() && !handles.node.cluster().is_external() {
        return Err(failed(&Error::NoCluster.into()));
    }
    let is_known =
        matches!(timeout(CATALOG_TIMEOUT, catalog.wait_for(Option::is_some)).await, Ok(Ok(_)));
    if is_known {
        return Ok(catalog);
    }
    let message = "this node has not loaded its replica of the registry yet. After a restart that needs a quorum: see `quorate status`";
    Err(Failure::unreachable(message))
}

pub(super) fn services(handles: &NodeHandles) -> Result<&Services, Failure> {
    handles.services.as_ref().ok_or_else(|| {
        let message =
            "service discovery requires a running node and is available only in the main store";
        Failure::unreachable(message)
    })
}

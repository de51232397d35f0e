//! This cluster's view of its zones, and the failures that the operations share.

use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::apps::zone::ZoneId;
use quorate_core::procedures::{self, Refusal, ShortIds};
use quorate_runtime_tokio::node::cluster::{ClusterError, Error};

use crate::handles::NodeHandles;
use crate::protocol::Failure;
use crate::refusals::{failure, procedure_failure, refusal};

/// Timeout of each cluster request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between polls of the registry while waiting for another zone or node.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Zones<'a> {
    pub(super) handles: &'a NodeHandles,
    pub(super) registry: Registry,
}

impl<'a> Zones<'a> {
    pub(super) fn new(handles: &'a NodeHandles) -> Zones<'a> {
        Zones { handles, registry: Registry::new(handles.node.cluster().with_timeout(TIMEOUT)) }
    }

    pub(super) fn failed(&self, name: &Name, error: &ClusterError) -> Failure {
        failure(self.handles.node.id(), name.as_str(), None, error)
    }

    pub(super) async fn view(&self, name: &Name) -> Result<View, Failure> {
        self.registry.view().await.map_err(|error| self.failed(name, &error))
    }

    /// Returns this cluster's zone id.
    pub(super) async fn own(&self, name: &Name) -> Result<ZoneId, Failure> {
        let failed = |error: ClusterError| self.failed(name, &error);
        let status = self.handles.node.cluster().status().await.map_err(failed)?;
        let id = status.cluster.ok_or_else(|| failed(Error::NoCluster.into()))?;
        Ok(ZoneId(id.0))
    }

    pub(super) fn procedure_failed(
        &self,
        name: &Name,
        error: procedures::Error<Failure>,
    ) -> Failure {
        match error {
            procedures::Error::Refused(Refusal::Missing) => missing(name),
            error => procedure_failure(self.handles.node.id(), name, error, &ShortIds),
        }
    }

    pub(super) fn apps(&self) -> Result<&quorate_app_host::Apps, Failure> {
        self.handles.apps.as_ref().ok_or_else(|| {
            Failure::refused(
                "this node does not run applications: run the command on one that does, or start \
                 this node with `quorate up --apps`",
            )
        })
    }
}

pub(super) fn missing(name: &Name) -> Failure {
    let message = format!(
        "there is no application `{name}`: `quorate app list` shows all applications, and \
         `quorate zone follow TICKET` replicates one from another cluster"
    );
    Failure::not_found(message)
}

pub(super) fn no_other_zones(name: &Name) -> Failure {
    refusal(name, &Refusal::NoOtherZones, &ShortIds)
}

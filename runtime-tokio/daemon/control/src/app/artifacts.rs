//! Reaches the instances on all nodes, and deletes the artifacts that they do not need.

use quorate_app_host::instances::Instances;
use quorate_app_host::secrets::artifacts::ArtifactStore;
use quorate_core::apps::values::Name;
use tracing::warn;

use super::Apps;
use crate::protocol::Failure;

impl Apps<'_> {
    pub(crate) fn instances(&self) -> Result<&Instances, Failure> {
        let message = "applications belong to the main store of a running node";
        self.handles.instances.as_ref().ok_or_else(|| Failure::refused(message))
    }

    /// Deletes the artifacts, Compose projects and variables that an application no longer needs.
    pub(crate) async fn prune_artifacts(&self, name: &Name) {
        self.prune_secrets(name).await;
        if let Err(error) = ArtifactStore::new(&self.handles.node).prune(&self.registry, name).await
        {
            warn!(app = %name, %error, "cannot delete old artifacts; the next deploy tries again");
        }
    }
}

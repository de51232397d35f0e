//! The connection to a provider, which is one secret of the cluster.

use std::net::IpAddr;

use quorate_app_host::secrets;
use quorate_core::procedures::dns::Rules;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read};
use quorate_secrets::Sealed;
use serde::{Deserialize, Serialize};

use super::provider::Provider;

/// With its colon, every node that has an ingress or runs applications can read it.
pub(crate) const SECRET: &str = "dns:provider";

/// The value of [`SECRET`], as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Setting {
    pub(crate) provider: Provider,
    pub(crate) allow_private: bool,
    pub(crate) replaces: Vec<IpAddr>,
    /// The mesh that it is for. A cluster restored from a backup is another, and must not take the names of
    /// an original that is still running.
    pub(crate) mesh: String,
}

impl Setting {
    pub(crate) fn rules(&self) -> Rules {
        Rules {
            allows_private: self.allow_private,
            needs_names: self.provider.floating_ip().is_none(),
            replaced: self.replaces.clone(),
        }
    }
}

/// The secret, as this node finds it.
#[derive(Debug)]
pub(crate) enum Stored {
    Absent,
    /// It has come with a backup of another cluster.
    Restored,
    /// The setting is missing if it is not encrypted for this node, or is from a later version.
    Connected {
        connected_ms: u64,
        setting: Option<Setting>,
    },
}

pub(crate) async fn load(
    node: &Node,
    cluster: &Cluster,
    read: Read,
) -> Result<Stored, ClusterError> {
    let (_, item) = cluster.get(secrets::key(SECRET), read).await?;
    let Some(sealed) = item.and_then(|it| Sealed::decode(&it.value)) else {
        return Ok(Stored::Absent);
    };

    let value = sealed.open(SECRET, &node.identity());
    let setting: Option<Setting> = value.and_then(|it| serde_json::from_slice(it.expose()).ok());
    let mesh = mesh(node).await?;
    Ok(match setting {
        Some(setting) if setting.mesh != mesh => Stored::Restored,
        setting => Stored::Connected { connected_ms: sealed.set_ms, setting },
    })
}

pub(crate) async fn mesh(node: &Node) -> Result<String, ClusterError> {
    let status = node.quick_status().await.map_err(|_| ClusterError::Stopped)?;
    Ok(status.founding.map_or_default(|it| it.store().to_string()))
}

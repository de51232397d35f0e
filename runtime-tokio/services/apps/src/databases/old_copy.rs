//! Acts on the marker that a replica gets when its data directory may be an old copy.

use std::sync::Arc;

use quorate_core::replication::{InSync, local};
use quorate_core::supervisor::registry::in_sync;
use quorate_platform::fs;
use quorate_runtime_tokio::node::cluster::Read;
use quorate_runtime_tokio::node::data_dir::OLD_REPLICA_FILE;
use tracing::warn;

use super::{DatabaseSpec, NodeContext, blocking, error_text, log_check, mark};

/// Arranges for a marked replica to be rebuilt, unless it is known to be current. Discarding its log
/// also removes the marker.
pub(super) async fn resolve(
    node_context: &NodeContext,
    spec: &Arc<DatabaseSpec>,
    has_damaged_log: bool,
) -> Result<(), String> {
    let marker = spec.folder.join(OLD_REPLICA_FILE);
    let path = marker.clone();
    if blocking(move || fs::lookup(path).map_err(error_text)).await?.is_none() {
        return Ok(());
    }
    let set = current_set(node_context, spec).await?;
    let promised = match has_damaged_log {
        true => 0,
        false => log_check::open_log(&spec.folder, log_check::promised).await?,
    };
    let me = node_context.node.id();
    let mut disk = spec.disk();
    blocking(move || {
        if !local::discard_if_outdated(&mut disk, me, promised, set.as_ref())? {
            return mark::remove(&marker).map_err(error_text);
        }
        let database = disk.path.display();
        warn!(%database, "the replica may be an old copy, and is compared with the others");
        Ok(())
    })
    .await
}

/// Returns the in-sync set. This node's own replica of the registry may be as old as the database.
pub(super) async fn current_set(
    NodeContext { node, .. }: &NodeContext,
    spec: &DatabaseSpec,
) -> Result<Option<InSync>, String> {
    let read = node.cluster().get(spec.key(), Read::Linearizable).await;
    let (_, item) = read.map_err(|error| format!("it may be an old copy, and {error}"))?;
    let synced = item.map(|item| serde_json::from_slice(&item.value)).transpose();
    Ok(synced.map_err(error_text)?.map(in_sync))
}

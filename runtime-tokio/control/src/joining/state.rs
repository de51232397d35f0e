//! The stored [`Stage`]. It follows from the node's store and cluster, and from a marker file that
//! exists between joining the mesh and entering the cluster, or while the founder has no name yet.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use quorate_core::bootstrap::Stage;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::streams::Streams;

use crate::failures::node_failure;
use crate::joining_state::{JoinConfig, Joining};
use crate::protocol::{Code, Failure};

const MARKER: &str = "enrolling";

/// Reads how far the node on `data` has come.
pub async fn open(
    node: &Node,
    data: &Path,
    config: JoinConfig,
    streams: Streams,
) -> Result<Joining, Failure> {
    let stage = if config.seeds.is_empty() { Stage::Done } else { read(node, data).await? };
    if let Some(why) = config.missing_secret.as_ref().filter(|_| stage != Stage::Done) {
        return Err(Failure::new(Code::Usage, format!("cannot join: {why}")));
    }
    Ok(Joining::new(node.id(), config, stage, streams))
}

pub(super) async fn read(node: &Node, data: &Path) -> Result<Stage, Failure> {
    let status = node.quick_status().await.map_err(node_failure)?;
    let has_joined = status.founding.is_some_and(|founding| founding.founder != node.id());
    // An external registry does not show that this node has founded anything.
    let has_founded = status.in_cluster && !node.cluster().is_external();
    Ok(match has_joined {
        true if is_enrolling(data) => Stage::Enrolling,
        false if !has_founded && status.members.len() <= 1 => Stage::Alone,
        _ => Stage::Done,
    })
}

pub(super) fn is_enrolling(data: &Path) -> bool {
    data.join(MARKER).exists()
}

/// Creates or removes the marker, durably.
pub(super) fn set_enrolling(data: &Path, enrolling: bool) -> Result<(), Failure> {
    let path = data.join(MARKER);
    let changed = if enrolling { fs::write(&path, "") } else { fs::remove_file(&path) };
    let failed =
        |error: io::Error| Failure::new(Code::Storage, format!("{}: {error}", path.display()));
    changed.and_then(|()| File::open(data)?.sync_all()).map_err(failed)
}

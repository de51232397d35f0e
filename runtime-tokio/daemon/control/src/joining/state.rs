//! The stored [`Stage`]. It follows from the node's store and cluster, and from a marker file that
//! exists between joining the mesh and entering the cluster, or while the founder has no name yet.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use quorate_core::bootstrap::Stage;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::streams::Streams;

use crate::joining_state::{JoinConfig, Joining};
use crate::protocol::Failure;

const MARKER: &str = "enrolling";
/// Takes the place of a cluster of its own for a founder whose registry is in etcd.
const FOUNDED: &str = "founded";
/// Exists from `invite` or `join` until the node has taken its name.
const UNNAMED: &str = "unnamed";

/// Reads how far the node on `data` has come.
pub async fn open(
    node: &Node,
    data: &Path,
    config: JoinConfig,
    streams: Streams,
) -> Result<Joining, Failure> {
    let stage = if config.seeds.is_empty() { Stage::Done } else { read(node, data).await? };
    if let Some(why) = config.missing_secret.as_ref().filter(|_| stage != Stage::Done) {
        return Err(Failure::usage(format!("cannot join: {why}")));
    }
    // Refuse before contacting a seed, which would add a member that can never connect.
    if stage == Stage::Alone && !config.bootstrap && node.quick_status().await?.node.held > 0 {
        return Err(has_data(data, ""));
    }
    Ok(Joining::new(node.id(), config, stage, streams))
}

/// Returns the refusal to join with a store that has entries. `more` is appended to its advice.
pub(super) fn has_data(data: &Path, more: &str) -> Failure {
    Failure::refused(format!(
        "cannot join: {} already has a store with data. Start with an empty data directory, or \
         without --join{more}",
        data.display()
    ))
}

pub(super) async fn read(node: &Node, data: &Path) -> Result<Stage, Failure> {
    let status = node.quick_status().await?;
    let has_joined = status.founding.is_some_and(|founding| founding.founder != node.id());
    let has_founded =
        if node.cluster().is_external() { data.join(FOUNDED).exists() } else { status.in_cluster };
    Ok(match has_joined {
        true if is_enrolling(data) => Stage::Enrolling,
        false if !has_founded && status.members.len() <= 1 => Stage::Alone,
        _ => Stage::Done,
    })
}

pub(super) fn is_enrolling(data: &Path) -> bool {
    data.join(MARKER).exists()
}

pub(super) fn set_enrolling(data: &Path, enrolling: bool) -> Result<(), Failure> {
    set_marker(data, MARKER, enrolling)
}

pub(super) fn set_founded(data: &Path) -> Result<(), Failure> {
    set_marker(data, FOUNDED, true)
}

pub(super) fn is_unnamed(data: &Path) -> bool {
    data.join(UNNAMED).exists()
}

pub(super) fn set_unnamed(data: &Path, is_unnamed: bool) -> Result<(), Failure> {
    set_marker(data, UNNAMED, is_unnamed)
}

/// Creates or removes a marker, durably.
fn set_marker(data: &Path, name: &str, exists: bool) -> Result<(), Failure> {
    let path = data.join(name);
    let changed = if exists { fs::write(&path, "") } else { fs::remove_file(&path) };
    let failed = |error: io::Error| Failure::storage(format!("{}: {error}", path.display()));
    changed.and_then(|()| File::open(data)?.sync_all()).map_err(failed)
}

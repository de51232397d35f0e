//! Backups of everything that a node can reach: its stores with their blobs, the registry, and application databases.
//!
//! A backup is logical. It holds keys and values, not log entries, and no node's private key. A restore writes them as new
//! entries of a new mesh, so it cannot fork a signature chain, however often it is repeated.
//!
//! The node streams the contents (`export`), and the caller stores them ([`save`]). For a restore the caller copies the
//! backup into the data directory ([`stage`]), and the node applies it (`restore`). So the node needs no access to the
//! caller's files or credentials.

mod adoption;
mod app;
mod audit;
pub mod coverage;
mod databases;
pub(crate) mod export;
mod following;
pub mod half_restored;
mod health;
mod images;
pub mod increments;
mod layers;
mod marker;
mod mounted;
mod omissions;
pub(crate) mod probe;
mod program;
mod records;
mod registry;
mod replacement;
mod reporter;
pub(crate) mod restore;
pub mod save;
pub(crate) mod schedule;
mod scratch;
mod secrets;
pub mod setting;
mod shipping;
pub(crate) mod snapshots;
pub mod stage;
mod store;
mod support;
mod upkeep;
pub mod upload;
pub mod wanted;

use std::sync::Arc;

pub(super) use health::examine;
pub(super) use replacement::{examine as examine_names, take_over};
pub use support::failure;
pub(crate) use support::{backups, cluster_failure, send_bytes};

use super::handles::NodeHandles;

/// Whether a restore of the whole node has started and not finished.
#[must_use]
pub fn is_restoring(handles: &NodeHandles) -> bool {
    !matches!(marker::Marker::read(&handles.data), Ok(None))
}

/// Runs the node's schedule and its part in the cluster's backups, and answers other nodes, until it is dropped.
pub async fn serve(handles: NodeHandles) {
    let handles = Arc::new(handles);
    tokio::join!(
        databases::serve(Arc::clone(&handles)),
        schedule::run(&handles),
        shipping::run(&handles),
        upkeep::run(&handles),
        adoption::run(&handles),
        probe::serve(&handles)
    );
}

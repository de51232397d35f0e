//! The part of `quorate store` that no operation declares, and the error for a `--store` that has no directory.

use std::path::Path;

use clap::Subcommand;
use quorate_control::operations::store::{List, StoreDoc};
use quorate_control::protocol::Failure;
use quorate_control::session::Session;

use super::snapshot::SnapshotCommand;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum StoreCommand {
    /// Save or load a signed, self-verifying snapshot of the store
    #[command(subcommand, display_order = 100)]
    Snapshot(SnapshotCommand),
}

/// Builds the error for a store that has no directory, distinguishing a store that the running node
/// is about to open from an unknown one.
pub(super) async fn missing(data: &Path, name: &str) -> Failure {
    let stores: Vec<StoreDoc> = match Session::open(data, true).await {
        Ok(mut session) => session.all(List).await.unwrap_or_default(),
        Err(_) => Vec::new(),
    };

    match stores.iter().find(|store| store.name == name) {
        Some(store) if store.archived => Failure::not_found(format!(
            "this node has no copy of the archived store `{name}`: read it on another member, or \
             restore it from a backup"
        )),
        Some(_) => Failure::unreachable(format!(
            "the store `{name}` is not open on this node yet: try again in a moment"
        )),
        None => Failure::not_found(format!(
            "there is no store `{name}` on this node; `quorate store list` lists the stores"
        )),
    }
}

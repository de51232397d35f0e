//! Backups of everything that a node can reach: its stores with their blobs, the registry, and application databases.
//!
//! A backup is logical. It holds keys and values, not log entries, and no node's private key. A restore writes them as new
//! entries of a new mesh, so it cannot fork a signature chain, however often it is repeated.
//!
//! The node streams the contents (`export`), and the caller stores them ([`save`]). For a restore the caller copies the
//! backup into the data directory ([`stage`]), and the node applies it (`restore`). So the node needs no access to the
//! caller's files or credentials.

mod app;
mod audit;
mod databases;
mod export;
pub mod half_restored;
mod health;
pub mod increments;
mod marker;
mod mounted;
mod omissions;
mod records;
mod registry;
mod replacement;
mod restore;
pub mod save;
mod schedule;
mod scratch;
mod secrets;
mod shipping;
mod snapshots;
pub mod stage;
mod store;
mod support;

use std::sync::Arc;

pub(super) use health::examine;
pub(super) use replacement::{examine as examine_names, take_over};
pub use support::failure;

use super::handles::{NodeHandles, Replies};
use super::protocol::Failure;
use super::protocol::backup::{BackupAnswer, BackupRequest};
use crate::boxed::boxed;
use support::{backups, reply};

/// Whether a restore of the whole node has started and not finished.
#[must_use]
pub fn is_restoring(handles: &NodeHandles) -> bool {
    !matches!(marker::Marker::read(&handles.data), Ok(None))
}

pub(super) async fn answer(
    handles: &NodeHandles,
    request: BackupRequest,
    replies: &Replies,
) -> Result<(), Failure> {
    let backups = backups(handles)?;
    match request {
        BackupRequest::Export => boxed(|| export::export(handles, false, replies)).await,
        BackupRequest::ExportWithSecrets => boxed(|| export::export(handles, true, replies)).await,
        BackupRequest::Record(last) => {
            backups.update(|status| status.last = Some(last));
            Ok(())
        }
        BackupRequest::Status => reply(replies, BackupAnswer::Status(backups.status())).await,
        BackupRequest::Run => {
            let created = boxed(|| schedule::run_now(handles)).await?;
            reply(replies, BackupAnswer::Created(Box::new(created))).await
        }
        BackupRequest::CreateSnapshot { app } => {
            let created = boxed(|| snapshots::create(handles, &app, false)).await?;
            reply(replies, BackupAnswer::Created(Box::new(created))).await
        }
        BackupRequest::ListSnapshots { app } => {
            boxed(|| snapshots::list(handles, &app, replies)).await
        }
        BackupRequest::ExportDatabase { app, database, id } => {
            boxed(|| snapshots::export(handles, (&app, database), id, replies)).await
        }
        BackupRequest::CheckRestore { scope, origin } => {
            match boxed(|| restore::check(handles, &scope, &origin)).await? {
                Some(what) => reply(replies, BackupAnswer::Overwrites { what }).await,
                None => Ok(()),
            }
        }
        BackupRequest::Hold { file } => {
            let _held = backups.held().hold(&handles.data, &file)?;
            reply(replies, BackupAnswer::Progress { label: file, done: 0, total: 0 }).await?;
            // The request is dropped when its connection closes.
            std::future::pending().await
        }
        BackupRequest::Restore { file, options } => {
            boxed(|| restore::restore(handles, &file, &options, replies)).await
        }
    }
}

/// Runs the node's backup schedule and serves database snapshots to other nodes, until it is dropped.
pub async fn serve(handles: NodeHandles) {
    let handles = Arc::new(handles);
    tokio::join!(
        databases::serve(Arc::clone(&handles)),
        schedule::run(&handles),
        shipping::run(&handles)
    );
}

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

use super::handles::{Hosted, Replies};
use super::protocol::Failure;
use super::protocol::backup::{BackupAnswer, BackupAsk};
use crate::boxed::boxed;
use support::{backups, reply};

/// Whether a restore of the whole node has started and not finished.
#[must_use]
pub fn is_restoring(hosted: &Hosted) -> bool {
    !matches!(marker::Marker::read(&hosted.data), Ok(None))
}

pub(super) async fn answer(
    hosted: &Hosted,
    request: BackupAsk,
    replies: &Replies,
) -> Result<(), Failure> {
    let backups = backups(hosted)?;
    match request {
        BackupAsk::Export => boxed(|| export::export(hosted, false, replies)).await,
        BackupAsk::ExportWithSecrets => boxed(|| export::export(hosted, true, replies)).await,
        BackupAsk::Record(last) => {
            backups.update(|status| status.last = Some(last));
            Ok(())
        }
        BackupAsk::Status => reply(replies, BackupAnswer::Status(backups.status())).await,
        BackupAsk::Run => {
            let created = boxed(|| schedule::run_now(hosted)).await?;
            reply(replies, BackupAnswer::Created(Box::new(created))).await
        }
        BackupAsk::CreateSnapshot { app } => {
            let created = boxed(|| snapshots::create(hosted, &app, false)).await?;
            reply(replies, BackupAnswer::Created(Box::new(created))).await
        }
        BackupAsk::ListSnapshots { app } => boxed(|| snapshots::list(hosted, &app, replies)).await,
        BackupAsk::ExportDatabase { app, database, id } => {
            boxed(|| snapshots::export(hosted, (&app, database), id, replies)).await
        }
        BackupAsk::CheckRestore { scope, origin } => {
            match boxed(|| restore::check(hosted, &scope, &origin)).await? {
                Some(what) => reply(replies, BackupAnswer::Overwrites { what }).await,
                None => Ok(()),
            }
        }
        BackupAsk::Hold { file } => {
            let _held = backups.held().hold(&hosted.data, &file)?;
            reply(replies, BackupAnswer::Progress { label: file, done: 0, total: 0 }).await?;
            // The request is dropped when its connection closes.
            std::future::pending().await
        }
        BackupAsk::Restore { file, options } => {
            boxed(|| restore::restore(hosted, &file, &options, replies)).await
        }
    }
}

/// Runs the node's backup schedule and serves database snapshots to other nodes, until it is dropped.
pub async fn serve(hosted: Hosted) {
    let hosted = Arc::new(hosted);
    tokio::join!(
        databases::serve(Arc::clone(&hosted)),
        schedule::run(&hosted),
        shipping::run(&hosted)
    );
}

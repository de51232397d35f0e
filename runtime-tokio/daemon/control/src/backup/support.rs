//! Helpers shared by the backup modules.

use std::io;
use std::path::Path;

use bytes::Bytes;
use quorate_backup::{Error, Manifest, Part, Repository};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::cluster::ClusterError;
use quorate_runtime_tokio::node::read::Keys;

use crate::backup_state::Backups;
use crate::failures::node_failure;
pub(super) use crate::handles::blocking;
use crate::handles::{NodeHandles, Replies};
use crate::protocol::backup::{ExportReply, ProgressDoc};
use crate::protocol::{Code, Failure};
use crate::refusals;
use crate::token::is_reserved;

/// The size of the pieces in which an export is sent.
pub(super) const PIECE_BYTES: usize = 256 << 10;

/// Converts a backup repository error into a failure with the matching exit code.
pub fn failure(error: Error) -> Failure {
    let code = match error {
        Error::Usage(_) => Code::Usage,
        Error::NotFound(_) => Code::NotFound,
        Error::Refused(_) | Error::Passphrase(_) => Code::Refused,
        Error::Damaged(_) | Error::Storage(_) => Code::Storage,
        _ => Code::Failed,
    };
    Failure::new(code, error.to_string())
}

pub(super) fn refused(message: impl Into<String>) -> Failure {
    Failure::new(Code::Refused, message)
}

pub(super) fn malformed(what: &str) -> Failure {
    Failure::new(Code::Storage, format!("the backup is damaged: {what} cannot be decoded"))
}

pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> Failure + '_ {
    move |error| Failure::new(Code::Storage, format!("{}: {error}", path.display()))
}

pub(crate) fn cluster_failure(handles: &NodeHandles, error: &ClusterError) -> Failure {
    refusals::failure(handles.node.id(), "the registry", None, error)
}

pub(crate) fn backups(handles: &NodeHandles) -> Result<&Backups, Failure> {
    let message =
        "backups cover the whole node and require it to be running: start it with `quorate up`";
    handles.backups.as_ref().ok_or_else(|| Failure::new(Code::Unreachable, message))
}

pub(crate) async fn send_bytes(
    replies: &Replies<ExportReply>,
    mut bytes: Bytes,
) -> Result<(), Failure> {
    while !bytes.is_empty() {
        replies.send_piece(bytes.split_to(bytes.len().min(PIECE_BYTES))).await?;
    }
    Ok(())
}

/// Returns whether a store has any key other than Quorate's reserved keys.
pub(super) async fn has_user_keys(node: &Node) -> Result<bool, Failure> {
    let mut pages = node.snapshot().await.map_err(node_failure)?.pages(Keys::default());
    loop {
        let rows = pages.next_rows().await.map_err(node_failure)?;
        if rows.is_empty() || rows.iter().any(|row| !is_reserved(row.key)) {
            return Ok(!rows.is_empty());
        }
    }
}

/// A verified backup that is being restored.
pub(super) struct Source<'a> {
    pub(super) repository: Repository,
    pub(super) manifest: Manifest,
    pub(super) replies: &'a Replies<ProgressDoc>,
}

impl Source<'_> {
    pub(super) async fn progress(&self, label: &str, done: u64, total: u64) -> Result<(), Failure> {
        self.replies.send(ProgressDoc { label: label.to_owned(), done, total }).await
    }

    /// Reads a whole part into memory.
    pub(super) async fn read_all(&self, part: &Part) -> Result<Vec<u8>, Failure> {
        let (mut reader, mut all) = (self.repository.read(part), Vec::new());
        while let Some(chunk) = reader.next().await.map_err(failure)? {
            all.extend_from_slice(&chunk);
        }
        Ok(all)
    }
}

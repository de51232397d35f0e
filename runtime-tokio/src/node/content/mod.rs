//! Blobs: values that are too large for an entry and are stored outside the record log. This module
//! defines their storage, retention and errors.
//!
//! For writing, reading and fetching blobs through a node, see [`node::blobs`](crate::node::blobs).

pub mod blob_store;
mod cache;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_content::Why;
use quorate_content::layout::{GROUP_BYTES, Part};
pub use quorate_store::reference::Reference;
use quorate_store::store::Change;

use crate::host::handle::Stopped;
pub(crate) use cache::Cache;

/// Default limit on the blob storage that automatic fetching may fill, in bytes.
pub const DEFAULT_LIMIT_BYTES: u64 = 10 << 30;
/// A node's retention policy for blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobRetention {
    /// Blobs written by other nodes are fetched automatically while the total size of all blobs is
    /// within this limit, in bytes.
    pub limit_bytes: u64,
    /// A blob is deleted after it has been unreferenced for this long.
    pub linger: Duration,
}

impl Default for BlobRetention {
    fn default() -> BlobRetention {
        BlobRetention { limit_bytes: DEFAULT_LIMIT_BYTES, linger: Duration::from_secs(60) }
    }
}

/// Why a blob could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// No reachable node provides the blob. The field is the number of nodes that were queried.
    #[error("{}", no_provider_message(*.0))]
    Nobody(usize),
    /// Too many fetches are already in progress.
    #[error("too many blob fetches are in progress on this node: try again shortly")]
    Busy,
    /// The disk does not have enough free space.
    #[error("not enough free disk space for the value: nothing was written")]
    Full,
    /// The value exceeds the maximum blob size.
    #[error("a value must not exceed {} GB", quorate_store::reference::MAX_CONTENT_BYTES >> 30)]
    TooLong,
    /// A disk operation failed.
    #[error("disk error: {0}")]
    Disk(io::Error),
    /// The node runs without a data directory.
    #[error("this node has no blob storage, so a value must fit into an entry")]
    Nowhere,
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

fn no_provider_message(peer_count: usize) -> String {
    let who = match peer_count {
        0 => "no other node is connected".to_owned(),
        1 => "the only connected node does not have it or stopped sending it".to_owned(),
        _ => {
            format!("the {peer_count} nodes that were reached do not have it or stopped sending it")
        }
    };
    format!(
        "the blob is not on this node or is damaged here, and {who}: try again when a node that has it is online"
    )
}

impl From<Stopped> for ContentError {
    fn from(_: Stopped) -> ContentError {
        ContentError::Stopped
    }
}

impl From<Why> for ContentError {
    fn from(why: Why) -> ContentError {
        match why {
            Why::Nobody(peer_count) => ContentError::Nobody(peer_count),
            Why::Busy => ContentError::Busy,
        }
    }
}

impl From<io::Error> for ContentError {
    fn from(error: io::Error) -> ContentError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ContentError::Full,
            io::ErrorKind::FileTooLarge => ContentError::TooLong,
            _ => ContentError::Disk(error),
        }
    }
}

/// The state machine's response to a blob reader.
#[derive(Debug)]
pub(crate) enum FetchResponse {
    /// A verified part of the blob.
    Part(Part, Bytes),
    /// The fetch failed. No more parts follow.
    Failed(Why),
}

/// Returns whether `change` writes a value large enough to be stored as a blob if it does not fit
/// into its entry.
pub(crate) fn is_blob_sized(change: &Change) -> bool {
    matches!(change, Change::Put { value, .. } if value.len() as u64 > GROUP_BYTES)
}

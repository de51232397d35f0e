//! What is too long for an entry, and lies beside the log: how it is kept there, and why it may not be had.
//!
//! How a node puts, reads and fetches it, see [`node::long`](crate::node::long).

mod cache;
pub mod shelf;

use std::io;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::content::Why;
use quorate_core::content::shape::{GROUP_BYTES, Part};
pub use quorate_core::reference::Reference;
use quorate_core::store::Change;

use crate::handle::Stopped;
pub(crate) use cache::Cache;

/// How much is fetched unasked, unless the owner says otherwise, in bytes.
pub const DEFAULT_LIMIT_BYTES: u64 = 10 << 30;
/// What a node keeps by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keeping {
    /// What others have put is fetched unasked while all content takes no more than this, in bytes.
    pub limit_bytes: u64,
    /// Content goes once nothing has referred to it for so long.
    pub linger: Duration,
}

impl Default for Keeping {
    fn default() -> Keeping {
        Keeping { limit_bytes: DEFAULT_LIMIT_BYTES, linger: Duration::from_secs(60) }
    }
}

/// Why a long value cannot be put, or read.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// Nobody who is there has it.
    #[error("{}", nobody(*.0))]
    Nobody(usize),
    /// Too much is being fetched already.
    #[error("this node fetches too much at once already: try again in a moment")]
    Busy,
    /// The disk refuses.
    #[error("the disk has no room for it, or too little besides: nothing was written")]
    Full,
    /// It is longer than content may be.
    #[error("a value has {} GB at most", quorate_core::reference::MAX_CONTENT_BYTES >> 30)]
    TooLong,
    /// The disk fails.
    #[error("the disk refuses: {0}")]
    Disk(io::Error),
    /// The node runs without a data directory.
    #[error("this node keeps nothing beside its log, so a value has to fit into an entry")]
    Nowhere,
    /// The node stopped.
    #[error("the node has stopped")]
    Stopped,
}

fn nobody(asked: usize) -> String {
    let who = match asked {
        0 => "no other node is connected".to_owned(),
        1 => "the one node that is connected has not got it, or stopped sending".to_owned(),
        _ => format!("none of the {asked} nodes that were reached has it, or goes on sending"),
    };
    format!(
        "this long value is not on this node, and {who}: try again when one is back that has it"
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
            Why::Nobody(asked) => ContentError::Nobody(asked),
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

/// What the machine tells a reader.
#[derive(Debug)]
pub(crate) enum Answer {
    /// A part, which was checked.
    Part(Part, Bytes),
    /// Nothing more comes.
    Failed(Why),
}

/// Whether a change puts a value that lies beside the log if its entry has no room.
pub(crate) fn is_long(change: &Change) -> bool {
    matches!(change, Change::Put { value, .. } if value.len() as u64 > GROUP_BYTES)
}

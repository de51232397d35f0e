//! The setting `partition_data`: a directory for each partition of a ring, which moves with it.
//!
//! The registry has the [`Location`] of each partition's current directory. A new owner copies that
//! directory, records the new location under its fencing token, and only then assigns the partition
//! to its program. The old directory is deleted after that, so an interrupted transfer loses nothing.
//!
//! There is one current copy, because partitions are not replicated. So a new owner waits for a
//! node that is down, unless `discard_after` says otherwise. A partition is also unavailable during
//! its transfer.

use alloc::format;
use alloc::string::String;
use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::values::{Id, Span, ValidationError};

/// Maximum number of partitions that a node receives, and gives away, at a time.
pub const MAX_TRANSFERS: usize = 4;
quorate_machine::limit!(pub MAX_TRANSFERS: usize, 1..=2);

/// Where a ring keeps its partitions' directories.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, expecting = "a table, as in { path = \"/var/lib/carts\" }")]
pub struct PartitionData {
    /// The parent directory: absolute, or relative to the application's directory on each node.
    pub path: String,
    /// How long a new owner waits for data that it cannot get, before it starts empty. By default
    /// it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discard_after: Option<Span>,
}

/// Identifies one directory of a partition. Its text is the directory's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DirectoryId {
    /// The partition.
    pub partition: u16,
    /// The fencing token of the last owner that started empty.
    pub lineage: u64,
    /// The fencing token of the owner that created this directory.
    pub token: u64,
}

/// A partition's current directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Location {
    /// The node that has the directory.
    pub node: Id,
    /// The directory.
    pub directory: DirectoryId,
}

/// What to do with a directory that is no longer current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposal {
    /// Its data was copied.
    Delete,
    /// The partition has started again without its data.
    Quarantine,
}

impl DirectoryId {
    /// Returns what to do with this directory, or `None` to keep it. `current` may be stale.
    #[must_use]
    pub fn disposal(self, current: DirectoryId) -> Option<Disposal> {
        assert_eq!(self.partition, current.partition);
        let is_copied = self.lineage == current.lineage;
        (self.token < current.token).then_some(if is_copied {
            Disposal::Delete
        } else {
            Disposal::Quarantine
        })
    }
}

impl fmt::Display for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.partition, self.lineage, self.token)
    }
}

impl FromStr for DirectoryId {
    type Err = ValidationError;

    fn from_str(text: &str) -> Result<DirectoryId, ValidationError> {
        let parse = || {
            let (partition, rest) = text.split_once('.')?;
            let (lineage, token) = rest.split_once('.')?;
            Some(DirectoryId {
                partition: partition.parse().ok()?,
                lineage: lineage.parse().ok()?,
                token: token.parse().ok()?,
            })
        };
        parse().ok_or_else(|| {
            ValidationError(format!("`{}` is not a partition's directory", text.escape_debug()))
        })
    }
}

/// Where the contents of a partition's directory come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    /// The directory is new.
    Empty,
    /// This node already has the directory.
    Local,
    /// Another node's directory is copied and verified.
    Remote(Location),
}

/// The host's report about a directory that it prepares.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Progress {
    /// The bytes received so far, and their total.
    Received(u64, u64),
    /// The directory is durable, and at the path that the program uses.
    Done,
    /// The source is unreachable, or does not have the directory.
    Unavailable(String),
    /// Any other failure, which never justifies discarding the data.
    Failed(String),
}

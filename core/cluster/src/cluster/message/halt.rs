//! The reasons for which a node stops taking part in its cluster.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::registry::SnapshotError;

/// The reason why a node has halted: continuing would make its registry diverge from those of the
/// other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Halt {
    /// A snapshot cannot be decoded.
    Snapshot(SnapshotError),
    /// The committed entry at this index cannot be decoded, has trailing bytes, or is not allowed at the cluster's
    /// feature level.
    Entry(u64),
    /// The cluster is at this feature level, which this version does not support.
    Level(u8),
    /// One of the snapshot's files is missing or corrupt.
    SnapshotFiles,
    /// The journal has lost acknowledged records, and no other voter can supply them.
    Journal,
}

impl Halt {
    /// Returns whether the cause is a damaged file, which no other version could read either.
    #[must_use]
    pub fn is_damage(self) -> bool {
        matches!(self, Halt::SnapshotFiles | Halt::Journal)
    }
}

impl fmt::Display for Halt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Halt::Snapshot(error) => write!(f, "the cluster's snapshot cannot be read ({error})"),
            Halt::SnapshotFiles => f.write_str(
                "a snapshot file in `journal` is missing or corrupt, and no other voter can supply \
                 it: put the file back, or restore the latest backup with `quorate backup restore`",
            ),
            Halt::Journal => f.write_str(
                "`journal` has lost acknowledged records, and no other voter can supply them: \
                 restore the latest backup with `quorate backup restore`, or accept the loss with \
                 `quorate doctor --trust-disk`",
            ),
            Halt::Entry(index) => write!(f, "this version cannot decode log entry {index}"),
            Halt::Level(level) => {
                write!(f, "this version does not support the cluster's feature level {level}")
            }
        }
    }
}

//! Transfers a store snapshot between a node and the command that reads or writes the snapshot
//! file.

use super::Blob;
use super::properties::{Properties, change, read};
use super::tagged::tagged;

tagged! { "snapshot"
    #[serde(deny_unknown_fields)]
    pub enum SnapshotRequest {
        /// Requests a snapshot, which is returned in parts.
        Save,
        /// Loads one part of a snapshot. The reply reports the progress.
        Load { part: Blob },
        /// Ends a load before all parts have been sent.
        End,
    }
}

impl SnapshotRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            Self::Save => read(),
            Self::Load { .. } | Self::End => change(),
        }
    }
}

tagged! { "answer", JsonSchema
    pub enum SnapshotAnswer {
        /// One part of a snapshot, in the peer-to-peer wire encoding.
        Part { part: Blob, of: u64 },
        /// The progress of a load: `entries` out of `of` entries have been received.
        Taken { entries: u64, of: u64 },
        /// The snapshot file is complete. Produced by the command, not by the node.
        Saved { file: String, entries: u64, bytes: u64 },
        /// The store is now based on the snapshot in the file. Produced by the command, not by the
        /// node.
        Loaded { file: String, entries: u64 },
    }
}

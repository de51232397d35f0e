//! The control protocol between commands and a running node: one JSON document per line.
//!
//! Each request is answered by any number of replies, the last of which is `end` or `failure`.
//! `--json` prints the same replies without their `reply` tag.
//!
//! Keys and values are bytes. In JSON they are strings if they are valid UTF-8, and `{"hex": "…"}`
//! otherwise.

pub mod app;
pub mod audit;
pub mod backup;
mod batch;
mod blob;
pub mod cluster;
pub mod coverage;
pub mod deploy;
pub mod dev;
mod failure;
pub mod health;
mod item;
pub mod joining;
pub mod key;
pub mod mirror;
pub mod proof;
pub mod properties;
pub mod ranges;
mod reply;
pub mod restore;
pub mod rollout;
pub mod scrub;
mod status;
pub mod store;
pub(crate) mod tagged;
pub mod token;
pub mod traffic;
pub mod wire;
pub mod zone;

use std::ops::Not;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use batch::BatchChange;
pub use blob::{Blob, unhex};
pub use failure::{Code, Failure, OUTDATED};
pub use health::CheckDoc;
pub use item::{ItemDoc, UpdateDoc, ValueDoc, ValueKind, VersionDoc, WriteKind};
pub(crate) use reply::one_of;
pub use reply::{AnyDocument, Decode, Document, FindDecoder, Nothing, Reply, ReplyType, Tags};
pub use status::{
    CarriedDoc, ClassDoc, ConnectionState, DeduplicationDoc, ForkDoc, HitsDoc, LongValuesDoc,
    MemberDoc, Membership, OrphansDoc, PeerDoc, ReplacedDoc, StatusDoc, StoreStatusDoc, TracesDoc,
};
pub use wire::Family;

/// Maximum length of a line in either direction, in bytes. Larger than the longest encoding of the
/// largest value.
pub const MAX_LINE_BYTES: usize = 16 << 20;

/// The failure detail in which a failed import reports how many rows of the request were written,
/// if that is known.
pub const IMPORTED: &str = "imported";

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
fn is_none(count: &u64) -> bool {
    *count == 0
}

/// The result of an import, or of one batch of it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ImportedDoc {
    pub entries: u64,
    /// The number of items that already had the imported value.
    #[serde(default)]
    pub unchanged: u64,
    /// The number of rows that repeated an earlier row's key and replaced its value.
    #[serde(default, skip_serializing_if = "is_none")]
    pub repeated: u64,
    /// Whether this was a dry run: nothing was written, and the counts show what would be.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub dry_run: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<RefusedDoc>,
}

/// An item that cannot be written.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RefusedDoc {
    /// The item's zero-based index in the request.
    pub item: u64,
    pub why: Failure,
}

/// An entry that was written.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WrittenDoc {
    pub author: String,
    pub seq: u64,
    pub hash: String,
    /// Whether another member reports that this node was removed, so that no other node accepts its
    /// writes.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub reaches_nobody: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_types_are_distinguished() {
        for (json, kind) in [("5", "counter"), (r#"["a",{"hex":"ff"}]"#, "set"), (r#""5""#, "text")]
        {
            let value: ValueDoc = serde_json::from_str(json).unwrap();
            let found = match value {
                ValueDoc::Counter(_) => "counter",
                ValueDoc::Set(_) => "set",
                ValueDoc::Register(_) => "text",
            };
            assert_eq!(found, kind);
            assert_eq!(serde_json::to_string(&value).unwrap(), json);
        }
    }
}

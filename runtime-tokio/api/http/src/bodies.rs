//! The request bodies of commands. Their comments are the descriptions in the OpenAPI document.

use quorate_control::protocol::cluster::{FenceDoc, ReadDoc, SeatDoc};
use quorate_control::protocol::ranges::{KeysDoc, SelectDoc};
use quorate_control::protocol::store::NewcomersDoc;
use quorate_control::protocol::token::Rate;
use quorate_control::protocol::{Blob, ValueDoc};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::window::Window;
use quorate_core::apps::words::{Label, Name, Span};
use schemars::JsonSchema;
use serde::Deserialize;

/// A node to admit to the mesh.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Invitation {
    /// Its id.
    pub(super) node: String,
    /// Whether it may only replicate.
    #[serde(default)]
    pub(super) mirror: bool,
}

/// A ticket that another node has printed.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Ticket {
    pub(super) ticket: String,
}

/// The alias of a node or a maintainer.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Alias {
    pub(super) name: String,
}

/// The peers to sync with.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Sync {
    /// One peer; all by default.
    pub(super) node: Option<String>,
    /// The timeout; 30 s by default.
    pub(super) wait: Option<Span>,
}

/// A secondary store.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewStore {
    pub(super) name: String,
    /// The nodes that have it; all by default.
    #[serde(default)]
    pub(super) only_for: Vec<String>,
}

/// What to prune.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Prune {
    #[serde(default)]
    pub(super) dry_run: bool,
    /// Skip the members that have been offline for this long.
    pub(super) absent_after: Option<Span>,
    /// Keep newer history.
    pub(super) older_than: Option<Span>,
}

/// How to encrypt a store.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Seal {
    pub(super) newcomers_read: NewcomersDoc,
}

/// Keys to import. Unlike a batch, an import is not atomic.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Import {
    pub(super) items: Vec<ImportItem>,
    #[serde(default)]
    pub(super) dry_run: bool,
    /// Continue after an item is refused.
    #[serde(default)]
    pub(super) keep_going: bool,
}

/// A key with a value: bytes, a counter or a set.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ImportItem {
    pub(super) key: Blob,
    pub(super) value: ValueDoc,
}

/// An access token.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewToken {
    pub(super) name: String,
    /// Restrict it to keys and lock names with this prefix.
    #[serde(default)]
    pub(super) prefix: Blob,
    #[serde(default)]
    pub(super) read_only: bool,
    #[serde(default)]
    pub(super) write_only: bool,
    /// Give it every right of the owner, on this node only.
    #[serde(default)]
    pub(super) admin: bool,
    pub(super) expires: Option<Span>,
    pub(super) rate: Option<Rate>,
}

/// The role of a new member of the cluster.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewMember {
    /// `voter` by default.
    pub(super) role: Option<SeatDoc>,
}

/// A recovery from quorum loss.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Recovery {
    /// The voters that are lost for good.
    pub(super) without: Vec<String>,
}

/// A request that the holder of a lock steps down.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StepDown {
    pub(super) name: Blob,
    /// The node that takes over.
    pub(super) to: Option<String>,
}

/// The state to which a database is restored: a time or a file.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Restore {
    pub(super) database: Option<Name>,
    /// A Unix time in milliseconds.
    pub(super) at_ms: Option<u64>,
    /// The absolute path of an SQLite file on the node.
    pub(super) from: Option<String>,
}

/// A change to the labels of a node.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Labels {
    #[serde(default)]
    pub(super) add: Vec<Label>,
    /// The keys of the labels to remove.
    #[serde(default)]
    pub(super) remove: Vec<String>,
    /// The new capacity; 0 means unlimited.
    pub(super) capacity: Option<u32>,
}

/// The maintenance window of a node.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Maintenance {
    /// Absent to remove it.
    pub(super) window: Option<Window>,
}

/// The zone to follow.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Follow {
    pub(super) ticket: String,
    /// This zone's own definition of the application.
    pub(super) definition: Option<Box<Definition>>,
}

/// The zones to witness.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Witness {
    pub(super) ticket: String,
    /// The lease of the primary zone.
    pub(super) ttl: Option<Span>,
    /// The highest lag with which a standby may take over.
    pub(super) lag: Option<Span>,
}

/// The terms of an owner on this mirror.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Trust {
    pub(super) quota_bytes: Option<u64>,
}

/// The terms of a mirror token.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct MirrorToken {
    pub(super) quota_bytes: Option<u64>,
    /// 30 days by default.
    pub(super) expires: Option<Span>,
}

/// A mirror for this store.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UseMirror {
    /// A mirror token, or `ID@HOST:PORT`.
    pub(super) mirror: String,
    #[serde(default)]
    pub(super) priority: u8,
    /// The secondary stores to mirror, as `NAME` or `NAME=PRIORITY`. By default, the earlier choice.
    #[serde(default)]
    pub(super) stores: Vec<String>,
    /// Whether to mirror all stores, including future ones.
    #[serde(default)]
    pub(super) all_stores: bool,
}

/// A rotation of this node's key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RotateKey {
    /// How long peers still accept the old key; 10 minutes by default.
    pub(super) window: Option<Span>,
    /// Whether to assume that the members that are not connected have been upgraded.
    #[serde(default)]
    pub(super) force: bool,
}

/// The revocation of a member's key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RevokeKey {
    /// The time after which its writes are discarded, in milliseconds since the Unix epoch.
    pub(super) since_ms: Option<u64>,
}

/// The approval of a member's new key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ApproveKey {
    /// The `request` in that member's key status.
    pub(super) request: String,
}

/// One of this store's mirrors.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WhichMirror {
    /// Its id or id prefix; all by default.
    pub(super) mirror: Option<String>,
}

/// A release.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WhichVersion {
    /// The latest by default.
    pub(super) version: Option<String>,
}

/// A read of a range of registry keys: 1,000 by default, and at most 10,000.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RangeRead {
    #[serde(default)]
    pub(super) select: SelectDoc,
    pub(super) read: Option<ReadDoc>,
}

/// A range of registry keys to delete.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RangeDeletion {
    #[serde(deserialize_with = "KeysDoc::from_object")]
    pub(super) keys: KeysDoc,
    pub(super) fence: Option<FenceDoc>,
}

/// The oldest revision to keep.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Compaction {
    pub(super) revision: u64,
}

/// A lease with a chosen id.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ChosenLease {
    /// The id, above 2^63.
    pub(super) lease: u64,
    pub(super) ttl_ms: u64,
}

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
pub mod deploy;
pub mod dev;
pub mod event;
mod failure;
pub mod health;
mod item;
pub mod joining;
pub mod key;
pub mod mirror;
pub mod proof;
pub mod properties;
pub mod ranges;
pub mod rollout;
pub mod scrub;
pub mod service;
pub mod snapshot;
mod status;
pub mod store;
pub(crate) mod tagged;
pub mod token;
pub mod traffic;
pub mod zone;

use std::ops::Not;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use app::{AppAnswer, AppRequest};
use audit::{AuditQuery, AuditRecord};
use backup::{BackupAnswer, BackupRequest};
pub use batch::BatchChange;
pub use blob::{Blob, unhex};
use cluster::{Answer, ClusterRequest};
use event::{EventAnswer, EventRequest};
pub use failure::{Code, Failure, OUTDATED};
pub use health::CheckDoc;
pub use item::{ItemDoc, UpdateDoc, ValueDoc, VersionDoc};
use joining::{JoinTokenAnswer, JoinTokenRequest};
use key::{KeyAnswer, KeyRequest};
use mirror::{MirrorAnswer, MirrorRequest};
use proof::{ProofDoc, RootDoc};
use properties::{Confirmation, Effect, Properties, change, read, store_write};
use rollout::{RolloutAnswer, RolloutRequest};
use scrub::ScrubReportDoc;
use service::{ServiceAnswer, ServiceRequest};
use snapshot::{SnapshotAnswer, SnapshotRequest};
pub use status::{
    CarriedDoc, ClassDoc, DeduplicationDoc, ForkDoc, HitsDoc, LongValuesDoc, MemberDoc, OrphansDoc,
    PeerDoc, ReplacedDoc, StatusDoc, StoreStatusDoc, TracesDoc,
};
use store::{StoreAnswer, StoreRequest};
use tagged::tagged;
use token::{TokenAnswer, TokenRequest};
use zone::{ZoneAnswer, ZoneRequest};

/// Maximum length of a line in either direction, in bytes. Larger than the longest encoding of the
/// largest value.
pub const MAX_LINE_BYTES: usize = 16 << 20;

tagged! { "request"
    /// A request to a node.
    #[serde(deny_unknown_fields)]
    pub enum Request {
        Put {
            key: Blob,
            value: Blob,
        },
        Get {
            key: Blob,
        },
        /// Stores the blob that follows this request. The blob is sent in pieces, each preceded by
        /// its length as a little-endian `u32`, and ends with an empty piece. If `key` names an artifact, the node encrypts it.
        PutLong {
            key: Blob,
        },
        /// Reads the byte range `from..to` of the blob that `reference` refers to, as
        /// [`Reply::Piece`]s. If `reference` names an artifact, the node decrypts all of that.
        GetLong {
            reference: Blob,
            from: u64,
            to: Option<u64>,
        },
        Delete {
            key: Blob,
        },
        List {
            prefix: Blob,
            from: Option<Blob>,
            to: Option<Blob>,
            limit: Option<u64>,
            /// Whether to reply with [`Reply::Lines`].
            #[serde(default, skip_serializing_if = "Not::not")]
            lines: bool,
            /// Whether to format the lines for people rather than as JSON.
            #[serde(default, skip_serializing_if = "Not::not")]
            plain: bool,
        },
        History {
            key: Blob,
            limit: u64,
        },
        Heads {
            key: Blob,
        },
        Watch {
            pattern: Pattern,
        },
        CounterAdd {
            key: Blob,
            delta: i64,
        },
        SetAdd {
            key: Blob,
            member: Blob,
        },
        SetRemove {
            key: Blob,
            member: Blob,
        },
        /// Adds and removes several members of one set atomically.
        SetChange {
            key: Blob,
            add: Vec<Blob>,
            remove: Vec<Blob>,
        },
        /// Makes all of the changes in one entry, or none.
        Batch {
            changes: Vec<BatchChange>,
        },
        /// Sets a counter to an absolute value.
        CounterSet {
            key: Blob,
            value: i64,
        },
        Import {
            items: Vec<(Blob, ValueDoc)>,
            /// Whether to report what would be imported without writing it.
            #[serde(default, skip_serializing_if = "Not::not")]
            dry_run: bool,
            /// Whether to continue after an item is refused.
            #[serde(default, skip_serializing_if = "Not::not")]
            keep_going: bool,
        },
        /// Imports a [page](quorate_bulk::page) of rows, which follows this request and is `bytes`
        /// long.
        ImportPage {
            bytes: usize,
            #[serde(skip)]
            page: Bytes,
            #[serde(default, skip_serializing_if = "Not::not")]
            dry_run: bool,
            #[serde(default, skip_serializing_if = "Not::not")]
            keep_going: bool,
        },
        Invite {
            node: String,
            #[serde(default)]
            mirror: bool,
            /// Whether a mirror may get data that is not encrypted.
            #[serde(default, skip_serializing_if = "Not::not")]
            plaintext: bool,
        },
        Join {
            ticket: String,
        },
        Remove {
            node: String,
            leave: bool,
        },
        Sync {
            node: Option<String>,
            limit_ms: u64,
        },
        Store {
            ask: StoreRequest,
        },
        Snapshot {
            ask: SnapshotRequest,
        },
        Token {
            ask: TokenRequest,
        },
        Names {
            ask: NameRequest,
        },
        /// A no-op that checks whether the node is responding.
        Ping,
        Status {
            /// Whether to omit the statistics that require scanning every key.
            #[serde(default, skip_serializing_if = "Not::not")]
            quick: bool,
        },
        Peers,
        Doctor {
            trust_disk: bool,
        },
        /// Verifies and repairs all files now. Requires a running node.
        Scrub {
            /// From when on repairs are reported; by default, from the start of the pass.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            since_ms: Option<u64>,
        },
        /// A cluster or registry request, which succeeds or fails within `timeout_ms`. Requires a
        /// running node.
        Cluster {
            timeout_ms: u64,
            ask: Box<ClusterRequest>,
        },
        /// A rollout request. Requires a running node.
        Rollout {
            ask: RolloutRequest,
        },
        /// A mirror request. Requires a running node.
        Mirror {
            ask: MirrorRequest,
        },
        /// An application request. `timeout_ms` limits each cluster operation that it performs.
        /// Requires a running node.
        App {
            timeout_ms: u64,
            ask: Box<AppRequest>,
        },
        /// A service discovery request. `timeout_ms` limits its cluster operations. Requires a
        /// running node.
        Service {
            timeout_ms: u64,
            ask: ServiceRequest,
        },
        /// A pub/sub request. Requires a running node.
        Event {
            ask: EventRequest,
        },
        /// A zone request. Requires a running node.
        Zone {
            ask: ZoneRequest,
        },
        /// A backup request. Requires a running node.
        Backup {
            ask: BackupRequest,
        },
        JoinToken {
            ask: JoinTokenRequest,
        },
        /// A request about nodes' keys.
        Key {
            ask: KeyRequest,
        },
        /// Reads the audit log.
        Audit {
            query: Box<AuditQuery>,
        },
        /// Signs the store's Merkle root.
        Root {
            /// Whether to also write the signed root to the store.
            #[serde(default)]
            publish: bool,
        },
        /// Proves the value or absence of `key`.
        Prove {
            key: Blob,
            /// Whether to prove the listing of all keys that start with `key` instead.
            #[serde(default)]
            prefix: bool,
        },
        /// Requests a capsule from the flight recorder, as [`Reply::Piece`]s. Requires a running
        /// node.
        Capture,
        /// Cuts a running node off from its peers, or reconnects it: `quorate dev partition`.
        Isolate {
            isolated: bool,
        },
        /// Passes a request on to the `quorate dev` that runs the node.
        Dev {
            ask: dev::DevRequest,
        },
    }
}

impl Request {
    /// Returns the effects and requirements of this request.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn properties(&self) -> Properties<'_> {
        match self {
            Request::Get { .. }
            | Request::GetLong { .. }
            | Request::List { .. }
            | Request::History { .. }
            | Request::Heads { .. }
            | Request::Ping
            | Request::Root { publish: false }
            | Request::Prove { .. }
            | Request::Audit { .. }
            | Request::Status { .. }
            | Request::Peers
            | Request::Doctor { trust_disk: false }
            | Request::Import { dry_run: true, .. }
            | Request::ImportPage { dry_run: true, .. } => read(),
            Request::Watch { .. } | Request::Sync { .. } => read().online(),
            Request::Put { .. }
            | Request::PutLong { .. }
            | Request::Delete { .. }
            | Request::CounterAdd { .. }
            | Request::CounterSet { .. }
            | Request::SetAdd { .. }
            | Request::SetRemove { .. }
            | Request::SetChange { .. }
            | Request::Batch { .. }
            | Request::Import { dry_run: false, .. }
            | Request::ImportPage { dry_run: false, .. } => store_write(),
            Request::Snapshot { ask } => ask.properties(),
            Request::Event { ask } => ask.properties().online(),
            Request::Invite { node, mirror: false, .. } => store_write().audited("invite", node),
            Request::Invite { node, mirror: true, .. } => {
                store_write().audited("invite mirror", node)
            }
            Request::Root { publish: true } => {
                store_write().audited_frequent("publish root", String::new())
            }
            Request::Join { .. } => store_write().audited("join", ""),
            Request::Remove { node, .. } => {
                let question =
                    "Permanently remove {} from the mesh? Its future writes will have no effect.";
                let confirmation = Confirmation::AboutId(question, node);
                store_write().audited("remove", node).confirmed(confirmation)
            }
            Request::Names { ask } => ask.properties(),
            Request::Doctor { trust_disk: true } => {
                let question = "Resume writing from the data on this disk? Anything missing from it will be lost.";
                change().audited("trust disk", "").confirmed(Confirmation::Question(question))
            }
            Request::Scrub { .. } => read().online().audited("scrub", ""),
            Request::Store { ask } => ask.properties(),
            Request::Token { ask } => ask.properties(),
            Request::Cluster { ask, .. } => ask.properties(),
            Request::Rollout { ask } => ask.properties().online(),
            Request::Mirror { ask } => ask.properties().online(),
            Request::App { ask, .. } => ask.properties().online(),
            Request::Service { ask, .. } => ask.properties().online(),
            Request::Zone { ask } => ask.properties().online(),
            Request::Backup { ask } => ask.properties().online(),
            Request::JoinToken { ask } => ask.properties(),
            Request::Key { ask } => ask.properties(),
            // A capture changes nothing, but is audited because it discloses data and store keys.
            Request::Capture => read().online().audited("capture capsule", ""),
            Request::Dev { ask } => ask.properties().online(),
            Request::Isolate { isolated } => change()
                .online()
                .audited(if *isolated { "isolate node" } else { "reconnect node" }, ""),
        }
    }

    /// Returns whether the request writes to the store that it is sent to.
    pub fn writes(&self) -> bool {
        self.properties().effect == Effect::StoreWrite
    }

    /// Returns whether the request changes any state, so that its outcome is unknown if no reply
    /// arrives.
    pub fn changes(&self) -> bool {
        self.properties().effect != Effect::Read
    }
}

tagged! { "names"
    /// A request about the aliases of nodes and maintainers.
    #[serde(deny_unknown_fields)]
    pub enum NameRequest {
        List,
        Give { who: String, name: String },
        Take { who: String },
    }
}

impl NameRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn properties(&self) -> Properties<'_> {
        match self {
            Self::List => read(),
            Self::Give { who, name } => store_write().audited("name", &format!("{who} {name}")),
            Self::Take { who } => store_write().audited("take name", who),
        }
    }
}

/// Which keys to watch.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pattern {
    Key(Blob),
    Prefix(Blob),
    Glob(Blob),
}

tagged! { "reply", JsonSchema
    /// A node's reply to a request.
    pub enum Reply {
        Item(ItemDoc),
        /// Announces a payload of `bytes` bytes: preformatted output lines, one per item.
        Lines {
            bytes: usize,
            #[serde(skip)]
            text: Vec<u8>,
        },
        /// Announces a payload of `bytes` bytes: one piece of a blob.
        Piece {
            bytes: usize,
            #[serde(skip)]
            piece: Bytes,
        },
        Version(Box<VersionDoc>),
        Update(UpdateDoc),
        Written(WrittenDoc),
        Imported(ImportedDoc),
        Ticket {
            ticket: String,
            node: String,
            /// Whether the ticket contains only loopback addresses, so that it works only on the
            /// same machine.
            #[serde(default, skip_serializing_if = "Not::not")]
            local: bool,
        },
        Joined {
            store: String,
        },
        Removed {
            node: String,
            already: bool,
            /// Whether the removed node is still counted as a cluster voter, although it can no
            /// longer vote.
            #[serde(default, skip_serializing_if = "Not::not")]
            votes: bool,
        },
        Synced {
            node: String,
            in_sync: bool,
            full: bool,
            /// The number of this node's blobs that none of the synced peers fetches, if any.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            missing_blobs: Option<u64>,
        },
        Store(StoreAnswer),
        Snapshot(SnapshotAnswer),
        Token(TokenAnswer),
        Status(Box<StatusDoc>),
        Peer(Box<PeerDoc>),
        Check(CheckDoc),
        Scrub(Box<ScrubReportDoc>),
        DevNode(dev::DevNodeDoc),
        Name {
            who: String,
            name: String,
        },
        Cluster(Answer),
        Rollout(RolloutAnswer),
        Mirror(MirrorAnswer),
        App(AppAnswer),
        Service(ServiceAnswer),
        Event(EventAnswer),
        Zone(ZoneAnswer),
        Backup(BackupAnswer),
        JoinToken(JoinTokenAnswer),
        Key(KeyAnswer),
        Audit(Box<AuditRecord>),
        Root(Box<RootDoc>),
        Proof(ProofDoc),
        /// The node is still starting and has read `percent` of its record log. The request is
        /// answered once startup completes.
        Starting {
            percent: u64,
        },
        Failure(Failure),
        End,
    }
}

impl Reply {
    /// Creates a reply that carries complete, preformatted output lines.
    pub fn lines(text: Vec<u8>) -> Reply {
        Reply::Lines { bytes: text.len(), text }
    }

    /// Creates a reply that carries one piece of a blob.
    pub fn piece(piece: Bytes) -> Reply {
        Reply::Piece { bytes: piece.len(), piece }
    }

    /// Returns the reply as `--json` prints it: without the `reply` and `answer` tags.
    pub fn document(&self) -> serde_json::Result<serde_json::Value> {
        let mut document = serde_json::to_value(self)?;
        if let serde_json::Value::Object(fields) = &mut document {
            fields.remove("reply");
            fields.remove("answer");
        }
        Ok(document)
    }
}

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

    #[test]
    fn a_reply_crosses_the_socket() {
        let item = ItemDoc {
            key: Blob::from(&b"k\xff"[..]),
            kind: "counter".into(),
            value: ValueDoc::Counter(-3),
            conflict: true,
        };
        let line = serde_json::to_string(&Reply::Update(UpdateDoc::Changed(item.clone()))).unwrap();
        let Reply::Update(UpdateDoc::Changed(read)) = serde_json::from_str(&line).unwrap() else {
            panic!("{line}")
        };
        assert_eq!(read, item);
        let unknown = serde_json::from_str::<Request>(r#"{"request":"explode"}"#);
        assert!(unknown.is_err());
    }
}

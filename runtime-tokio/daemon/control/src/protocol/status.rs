//! The documents that describe a node's status, its peers and the results of `quorate doctor`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::health::{HealthDoc, NodeState};
use super::store::SealingDoc;

/// A node's state.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StatusDoc {
    pub node: String,
    pub version: String,
    pub data: String,
    pub running: bool,
    /// The verdict, and the state of the nodes and applications, if this node is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthDoc>,
    pub listens: Option<String>,
    pub address: Option<String>,
    pub store: Option<String>,
    pub founder: Option<String>,
    pub sealing: Option<SealingDoc>,
    pub standing: Membership,
    pub writable: bool,
    /// The reason why the store refuses writes, if it does.
    #[serde(default)]
    pub write_refusal: Option<String>,
    /// The secondary stores that the node should have open.
    #[serde(default)]
    pub stores: Vec<StoreStatusDoc>,
    /// The backup schedule and the latest backup, if there is either.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<super::backup::BackupStatusDoc>,
    /// The scrubber's progress and the damaged files, while the node is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub: Option<super::scrub::ScrubStatusDoc>,
    /// Whether a restore of the whole node is unfinished.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restoring: bool,
    /// The problem and its remedy, if a connected peer is in a diverged cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split: Option<String>,
    /// The problem and its remedy, if this node is running and cannot reach a quorum of its cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub no_quorum: Option<String>,
    /// What a node that was started with `--join` is still waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joining: Option<String>,
    /// The memory limit of the flight recorder in bytes, if it is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flight_recorder_bytes: Option<u64>,
    /// The path of the capsule that the flight recorder saved at a failed assertion, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub panic_capsule: Option<String>,
    /// The state of tracing, if the node's environment asks for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traces: Option<TracesDoc>,
    pub suspect: bool,
    /// The mirrors that the node must sync with before it serves reads.
    #[serde(default)]
    pub awaits: Vec<String>,
    /// The time at which the other members pruned without this node because it was offline, unless
    /// they have pruned with it since.
    pub passed_over_ms: Option<u64>,
    pub digest: Option<String>,
    pub entries: u64,
    /// The superseded entries that pruning would remove.
    #[serde(default)]
    pub replaced: Option<ReplacedDoc>,
    pub slots: u64,
    /// Statistics on blobs (values too large for an entry), if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_values: Option<LongValuesDoc>,
    /// The node's key, if it has been rotated or is protected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<super::key::KeyDoc>,
    /// The store's Merkle tree, if a root or a proof was requested recently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof_tree: Option<super::proof::ProofTreeDoc>,
    /// The directories on which the store is mounted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<String>,
    pub members: Vec<MemberDoc>,
    pub links: u64,
    /// Whether this is a large mesh, in which each node connects to only a few neighbours.
    #[serde(default)]
    pub large: bool,
    pub forks: Vec<ForkDoc>,
    pub gaps: u64,
    pub orphans: OrphansDoc,
    pub refused: BTreeMap<String, u64>,
    /// Whether another member reports that this node was removed, although this node still
    /// considers itself a member.
    #[serde(default)]
    pub reaches_nobody: bool,
    pub disconnected: BTreeMap<String, u64>,
    pub closed: BTreeMap<String, u64>,
    pub transfers_stalled: u64,
    /// How many requests were answered by an identical one since the node started, if it is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deduplication: Option<DeduplicationDoc>,
    pub watches: u64,
    pub log_records: u64,
    pub commits: u64,
    /// The number of corrupt records that have not been fetched again.
    pub corrupted: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

/// The deduplication of identical requests.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DeduplicationDoc {
    /// Requests for parts of blobs on other nodes. A hit shares another reader's fetch.
    pub blob_parts: HitsDoc,
    /// Requests that were forwarded to this node as the leader. A hit is not executed again.
    pub cluster_requests: HitsDoc,
}

/// The hit rate is `hits` divided by `lookups`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct HitsDoc {
    pub hits: u64,
    pub lookups: u64,
}

/// The state of a node's trace exporter.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TracesDoc {
    /// The collector's URL. Absent if tracing is off because its configuration is invalid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The number of spans that the collector has accepted.
    pub exported: u64,
    /// The number of spans that were lost because the queue was full or their export failed.
    pub dropped: u64,
    /// What is wrong with the configuration, or why the latest export failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The state of a secondary store, in the status of its node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StoreStatusDoc {
    pub name: String,
    /// The number of entries, or `None` if the store cannot be opened.
    pub entries: Option<u64>,
    /// The reason why the store refuses writes, if it does.
    pub write_refusal: Option<String>,
}

/// The amount of data that pruning would free once every member confirmed the checkpoint.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReplacedDoc {
    pub entries: u64,
    pub bytes: u64,
    /// The configured retention period in milliseconds. Only older entries are pruned.
    pub kept_ms: Option<u64>,
}

/// Statistics on blobs: values too large for an entry, stored outside the record log on this node
/// or on peers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LongValuesDoc {
    /// The number of blobs on this node's disk.
    pub here: u64,
    /// The total size of the blobs on this node's disk, in bytes.
    pub bytes: u64,
    /// The number of blobs that keys refer to but that are not on this node.
    pub elsewhere: u64,
    /// The number of blobs in `elsewhere` that no peer had when they were last requested.
    #[serde(default)]
    pub nowhere: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberDoc {
    pub node: String,
    pub state: Membership,
    pub invited_by: String,
    pub entries: u64,
}

/// A node's membership state in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Membership {
    Active,
    Removed,
    Forked,
    Mirror,
    Revoked,
    /// Only a node reports this, about itself.
    #[serde(rename = "not a member yet")]
    NotYet,
}

impl Membership {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Membership::Active => "active",
            Membership::Removed => "removed",
            Membership::Forked => "forked",
            Membership::Mirror => "mirror",
            Membership::Revoked => "revoked",
            Membership::NotYet => "not a member yet",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ForkDoc {
    pub author: String,
    pub seq: u64,
    pub hashes: [String; 2],
    pub proof: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OrphansDoc {
    pub waiting: u64,
    pub bytes: u64,
    pub parked: u64,
    pub expired: u64,
    pub evicted: u64,
}

/// The status of a peer, or of a configured address that does not respond, in which case `node` is
/// empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PeerDoc {
    pub node: String,
    pub state: ConnectionState,
    pub address: Option<String>,
    pub rtt_us: Option<u64>,
    pub clock_offset_ms: Option<i64>,
    pub protocol: Option<u16>,
    pub backlog_chains: u64,
    pub last_sync: Option<String>,
    pub syncs_same: u64,
    pub syncs_differed: u64,
    pub syncs_failed: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Traffic on this process's connections to the peer, across all stores and programs.
    #[serde(default)]
    pub carried: CarriedDoc,
    /// The reason why there is no connection to a configured address.
    #[serde(default)]
    pub error: Option<String>,
    /// The relay that forwards the connection, if the two nodes cannot reach each other directly.
    #[serde(default)]
    pub relay: Option<String>,
    /// In a large mesh, the number of active authors whose entries the peer eagerly pushes to this
    /// node.
    #[serde(default)]
    pub trees_in: u64,
    /// In a large mesh, the number of active authors whose entries this node eagerly pushes to the
    /// peer.
    #[serde(default)]
    pub trees_out: u64,
    /// The peer's protocol violations, counted by kind.
    #[serde(default)]
    pub offences: BTreeMap<String, u64>,
}

impl PeerDoc {
    /// Returns notes about the peer for display: its role in gossip, its protocol violations and
    /// any connection error.
    #[must_use]
    pub fn remarks(&self) -> Vec<String> {
        let authors =
            |count: u64| if count == 1 { "1 author".into() } else { format!("{count} authors") };
        let brings = (self.trees_in > 0)
            .then(|| format!("pushes entries of {} to this node", authors(self.trees_in)));
        let gets = (self.trees_out > 0)
            .then(|| format!("receives entries of {} from this node", authors(self.trees_out)));
        let offences = self.offences.iter().map(|(what, times)| match times {
            1 => format!("{what} (once)"),
            _ => format!("{what} ({times} times)"),
        });
        brings.into_iter().chain(gets).chain(offences).chain(self.error.clone()).collect()
    }
}

/// The state of the connection to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConnectionState {
    Open,
    /// It is open, but the peer does not answer.
    Silent,
    /// The handshake is not complete.
    Greeting,
    #[default]
    Away,
}

impl ConnectionState {
    /// Returns the state of a member with this connection.
    #[must_use]
    pub fn node_state(self) -> NodeState {
        match self {
            Self::Open => NodeState::Up,
            Self::Silent | Self::Greeting | Self::Away => NodeState::Unreachable,
        }
    }
}

/// Connection traffic by priority class, highest priority first.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CarriedDoc {
    pub control: ClassDoc,
    pub updates: ClassDoc,
    pub bulk: ClassDoc,
    /// The number of streams that this node has opened. `reused` counts those that used an existing
    /// connection.
    pub streams: u64,
    pub reused: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClassDoc {
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The number of messages dropped because the connection closed or the peer's queue was full.
    pub dropped: u64,
}

impl CarriedDoc {
    /// Returns the totals over all priority classes.
    #[must_use]
    pub fn all(&self) -> ClassDoc {
        let CarriedDoc { control, updates, bulk, .. } = self;
        let sum = |of: fn(&ClassDoc) -> u64| of(control) + of(updates) + of(bulk);
        ClassDoc {
            bytes_in: sum(|class| class.bytes_in),
            bytes_out: sum(|class| class.bytes_out),
            dropped: sum(|class| class.dropped),
        }
    }
}

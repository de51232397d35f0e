//! Control protocol requests and replies for mirroring.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::properties::{Confirmation, Properties, change, read};
use super::tagged::tagged;

/// A request about mirrors. Nodes, stores and mirrors are identified by id, or by a unique id
/// prefix.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum MirrorRequest {
    /// Returns this mirror's overall status, or the status of one owner or one store.
    Status {
        owner: Option<String>,
        store: Option<String>,
    },
    /// Grants or revokes a node's permission to keep stores on this mirror.
    Trust {
        node: String,
        quota_bytes: Option<u64>,
        trusted: bool,
    },
    /// Issues a mirror token for a node that this mirror does not know.
    Token {
        node: String,
        quota_bytes: Option<u64>,
        lifetime_ms: u64,
    },
    /// Lists the mirror tokens that were issued and are still valid.
    Tokens,
    /// Revokes all mirror tokens issued to `node`.
    TakeBack {
        node: String,
    },
    /// Starts mirroring this node's store to `mirror`, which is a mirror token or `ID@ADDRESS`.
    Use {
        mirror: String,
        priority: u8,
        /// The secondary stores to mirror, as `NAME` or `NAME=PRIORITY`. If this and `all_stores` are
        /// unset, the earlier choice stays, and a new mirror gets all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        stores: Vec<String>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        all_stores: bool,
        /// Whether the mirror may get data that is not encrypted.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        plaintext: bool,
    },
    /// Lists the mirrors that this node uses.
    List,
    Renew {
        mirror: Option<String>,
    },
    Audit {
        mirror: Option<String>,
    },
    /// Deletes this node's own store from one or all of its mirrors, or evicts another owner's
    /// store from this mirror.
    Delete {
        store: String,
        mirror: Option<String>,
    },
    /// Lists the stores that garbage collection would evict to bring usage down to `low_bytes`.
    Plan {
        low_bytes: Option<u64>,
    },
    Collect {
        low_bytes: Option<u64>,
    },
    /// Lists past evictions, oldest first.
    History,
    /// Copies this mirror's stores, trust and leases to a folder on its machine.
    Backup {
        folder: std::path::PathBuf,
    },
}

impl MirrorRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            Self::Status { .. }
            | Self::Tokens
            | Self::List
            | Self::Audit { .. }
            | Self::Plan { .. }
            | Self::History => read(),
            Self::Renew { .. } => change(),
            Self::Backup { .. } => change().audited("back up mirror", ""),
            Self::Trust { node, trusted: true, .. } => change().audited("trust owner", node),
            Self::Trust { node, trusted: false, .. } => change().audited("distrust owner", node),
            Self::Token { node, .. } => change().audited("give mirror token", node),
            Self::TakeBack { node } => change().audited("take mirror tokens back", node),
            // The caller may have given a mirror token instead of an address.
            Self::Use { mirror, .. } => {
                change().audited("use mirror", mirror.split_once('@').map_or("", |(id, _)| id))
            }
            Self::Delete { store, .. } => change()
                .audited("delete mirrored store", store)
                .confirmed(Confirmation::AboutId("Delete the mirrored store {}?", store)),
            Self::Collect { .. } => change().audited("collect mirrored stores", "").confirmed(
                Confirmation::Question("Delete the stores that `quorate gc plan` shows?"),
            ),
        }
    }
}

tagged! { "answer", JsonSchema
    /// A reply about mirrors.
    pub enum MirrorAnswer {
        Status(Box<MirrorDoc>),
        Owner(OwnerDoc),
        Store(HeldDoc),
        Trusted {
            node: String,
            trusted: bool,
            /// Another mirror of the bucket that admits the node, so that this one does too.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            shared_by: Option<String>,
        },
        Token {
            node: String,
            token: String,
        },
        Side(Box<SideDoc>),
        Given(GivenDoc),
        TakenBack {
            node: String,
            stores: Vec<String>,
            /// Another mirror of the bucket that admits the node, so that this one does too.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            shared_by: Option<String>,
        },
        Deleted {
            store: String,
            mirror: Option<String>,
            #[serde(default)]
            returns: Vec<ReturnDoc>,
        },
        Going(GoingDoc),
        Evicted(EvictionDoc),
        BackedUp {
            folder: String,
            stores: u64,
            blobs: u64,
            /// The blobs that the stores refer to, but that the mirror does not have.
            missing_blobs: u64,
        },
    }
}

/// A mirror token that is still valid.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct GivenDoc {
    pub node: String,
    pub quota_bytes: Option<u64>,
    pub until_ms: u64,
}

/// An owner that is still entitled to store a deleted store on this mirror, and will request it
/// again. `by` gives the entitlement: `member` of this mesh, `trusted`, or `token`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReturnDoc {
    pub owner: String,
    pub by: String,
}

/// The overall status of a mirror.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MirrorDoc {
    pub stores: u64,
    pub owners: u64,
    pub held_bytes: u64,
    pub reserved_bytes: u64,
    pub quota_bytes: u64,
    pub owner_quota_bytes: u64,
    pub trusted: Vec<String>,
    /// The stores and bytes evicted since the node started, by reason.
    pub gone: BTreeMap<String, GoneDoc>,
    /// The bucket in which the mirror keeps its stores, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BucketDoc>,
    /// The owners that are admitted because another mirror of the bucket admits them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared: Vec<SharedDoc>,
}

/// An owner that another mirror of the bucket admits.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SharedDoc {
    pub owner: String,
    pub mirror: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct GoneDoc {
    pub stores: u64,
    pub bytes: u64,
}

/// One owner's usage of a mirror.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MirrorOwner")]
pub struct OwnerDoc {
    pub owner: String,
    pub charged_bytes: u64,
    pub quota_bytes: u64,
    pub stores: Vec<String>,
}

/// A store kept by a mirror.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HeldDoc {
    pub store: String,
    pub bytes: u64,
    pub limit_bytes: u64,
    pub leases: Vec<LeaseDoc>,
    /// The reason why the store is about to be evicted, if it is.
    pub leaving: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LeaseDoc {
    pub owner: String,
    pub priority: u8,
    /// The priority to which reads have raised the store, if they have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raised_priority: Option<u8>,
    /// The remaining time of the lease in milliseconds, or `None` if it has ended.
    pub left_ms: Option<u64>,
}

/// The status of a mirror that this node uses.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SideDoc {
    pub mirror: String,
    pub address: String,
    pub linked: bool,
    pub leaving: bool,
    /// The number of entries in the mirror's latest signed receipt. `bytes` and `said_ms` are that
    /// receipt's size and time.
    pub entries: Option<u64>,
    pub bytes: Option<u64>,
    pub said_ms: Option<u64>,
    /// The lease duration in the latest receipt, in milliseconds.
    pub lease_ms: Option<u64>,
    /// The time at which the mirror reported losing the store, if it has done so since the latest
    /// receipt. `lost` is the reason.
    pub lost_ms: Option<u64>,
    pub lost: Option<String>,
    /// The number of entries that the mirror is missing, if it is full.
    pub lacks: Option<u64>,
    pub refusal: Option<String>,
    /// The result of the latest audit. `audits` counts each result since the node started.
    pub audit: Option<String>,
    pub audits: BTreeMap<String, u64>,
    /// The main store's blobs, once the mirror has reported on them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blobs: Option<MirroredBlobsDoc>,
    /// The secondary stores that the mirror is to keep.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stores: Vec<MirroredStoreDoc>,
    /// The names of this node's other stores.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_stores: Vec<String>,
}

/// A planned eviction.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct GoingDoc {
    pub store: String,
    pub owner: Option<String>,
    pub reason: String,
    pub frees_bytes: u64,
}

/// A past eviction.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EvictionDoc {
    pub at_ms: u64,
    pub store: String,
    pub owner: Option<String>,
    pub reason: String,
    pub bytes: u64,
    pub told: bool,
}

/// A secondary store at a mirror.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MirroredStoreDoc {
    pub name: String,
    pub store: String,
    /// The number of entries in the mirror's latest receipt.
    pub entries: Option<u64>,
    /// Why the mirror does not have the store, or all of it.
    pub problem: Option<String>,
    /// The outcome of the last audit.
    pub audit: Option<String>,
    pub blobs: Option<MirroredBlobsDoc>,
}

/// How many of a store's blobs a mirror has.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MirroredBlobsDoc {
    /// The number of blobs that the store refers to.
    pub listed: u64,
    /// The number of those that the mirror has.
    pub stored: u64,
    /// Their size.
    pub bytes: u64,
    /// Whether the quota is too small for the others.
    pub full: bool,
}

/// The state of a mirror's bucket.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BucketDoc {
    pub location: String,
    /// The number of uploads of entries or blobs that are pending.
    pub behind: u64,
    /// The requests that have failed since startup.
    pub failures: u64,
    /// The damaged objects found since startup.
    pub damaged: u64,
    /// The error of the last request, if it failed.
    pub error: Option<String>,
}

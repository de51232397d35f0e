//! What a node reports about the mirrors that it uses, and about its bucket.

use std::collections::BTreeMap;
use std::fmt;

use quorate_core::mirror::accounting::Reason;
use quorate_core::mirror::audit::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
    pub lost: Option<EvictionReason>,
    /// The number of entries that the mirror is missing, if it is full.
    pub lacks: Option<u64>,
    pub refusal: Option<String>,
    /// The result of the latest audit. `audits` counts each result since the node started.
    pub audit: Option<AuditResult>,
    pub audits: BTreeMap<AuditResult, u64>,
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
    pub audit: Option<AuditResult>,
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

/// The result of a mirror's audit.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "MirrorAuditResult")]
pub enum AuditResult {
    Contained,
    Failed,
    Offline,
    Passed,
    Unknown,
}

impl From<Verdict> for AuditResult {
    fn from(verdict: Verdict) -> AuditResult {
        match verdict {
            Verdict::Contained => AuditResult::Contained,
            Verdict::Failed => AuditResult::Failed,
            Verdict::Offline => AuditResult::Offline,
            Verdict::Passed => AuditResult::Passed,
            Verdict::Unknown => AuditResult::Unknown,
        }
    }
}

impl fmt::Display for AuditResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Why a mirror evicts a store.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub enum EvictionReason {
    #[serde(rename = "by the mirror's operator")]
    Operator,
    #[serde(rename = "deleted by its owner")]
    Deleted,
    #[serde(rename = "no lease")]
    Unleased,
    #[serde(rename = "over its owner's quota")]
    OverQuota,
}

impl From<Reason> for EvictionReason {
    fn from(reason: Reason) -> EvictionReason {
        match reason {
            Reason::Operator => EvictionReason::Operator,
            Reason::Deleted => EvictionReason::Deleted,
            Reason::Unleased => EvictionReason::Unleased,
            Reason::OverQuota => EvictionReason::OverQuota,
        }
    }
}

impl fmt::Display for EvictionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

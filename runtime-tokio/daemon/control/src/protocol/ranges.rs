//! The parts of requests and replies about the registry's ranges, history and limits.

use clap::ValueEnum;
use quorate_core::registry::kv;
use quorate_runtime_tokio::node::cluster::Usage;
use schemars::JsonSchema;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use super::{Blob, Failure};

/// A range of keys: those with `prefix`, or those from `start` up to, but not including, `end`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct KeysDoc {
    pub prefix: Option<Blob>,
    pub start: Option<Blob>,
    pub end: Option<Blob>,
}

impl KeysDoc {
    /// Deserializes only an object. serde would read the array `["a"]` as the prefix `a`, which is
    /// dangerous where the caller meant a list of keys.
    pub fn from_object<'de, D: Deserializer<'de>>(input: D) -> Result<KeysDoc, D::Error> {
        serde_json::from_value(serde_json::Map::deserialize(input)?.into())
            .map_err(D::Error::custom)
    }
}

impl TryFrom<KeysDoc> for kv::Keys {
    type Error = Failure;

    fn try_from(KeysDoc { prefix, start, end }: KeysDoc) -> Result<kv::Keys, Failure> {
        let end = end.map(|end| end.0.into());
        match (prefix, start) {
            (Some(_), _) if end.is_some() => {
                Err(Failure::usage("give a prefix or an end, not both"))
            }
            (Some(prefix), start) => Ok(match kv::Keys::prefix(prefix.0) {
                // A start within the prefix continues a listing.
                kv::Keys::Range { start: first, end } => {
                    kv::Keys::Range { start: first.max(start.unwrap_or_default().0.into()), end }
                }
                one @ kv::Keys::One(_) => one,
            }),
            (None, start) => Ok(kv::Keys::Range { start: start.unwrap_or_default().0.into(), end }),
        }
    }
}

/// A read of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SelectDoc {
    #[serde(deserialize_with = "KeysDoc::from_object")]
    pub keys: KeysDoc,
    /// The revision to read; the newest by default.
    pub revision: Option<u64>,
    /// Maximum number of keys. With 0 the keys are only counted.
    pub limit: Option<u64>,
    pub sort: SortDoc,
    pub descending: bool,
    /// Whether to omit the values.
    pub keys_only: bool,
}

impl TryFrom<SelectDoc> for kv::Select {
    type Error = Failure;

    fn try_from(doc: SelectDoc) -> Result<kv::Select, Failure> {
        let sort_by = match doc.sort {
            SortDoc::Key => kv::SortBy::Key,
            SortDoc::Version => kv::SortBy::Version,
            SortDoc::Created => kv::SortBy::Created,
            SortDoc::Modified => kv::SortBy::Modified,
            SortDoc::Value => kv::SortBy::Value,
        };
        let SelectDoc { keys, revision, limit, descending, .. } = doc;
        Ok(kv::Select { revision, limit, sort_by, descending, ..kv::Select::new(keys.try_into()?) })
    }
}

/// The attribute by which keys are sorted.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum SortDoc {
    #[default]
    Key,
    Version,
    Created,
    Modified,
    Value,
}

/// New limits for the registry. Those that are omitted stay as they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsDoc {
    /// Maximum total size of the current keys and values.
    pub quota_bytes: Option<u64>,
    /// Maximum memory for the history.
    pub history_limit_bytes: Option<u64>,
    /// The age beyond which revisions are dropped.
    pub history_limit_ms: Option<u64>,
}

/// The registry's limits, and this node's use of memory and disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RegistryUsage")]
pub struct UsageDoc {
    pub quota_bytes: u64,
    pub history_bytes: u64,
    pub history_limit_bytes: u64,
    pub history_limit_ms: u64,
    pub snapshot_files: u64,
    pub snapshot_bytes: u64,
}

impl From<Usage> for UsageDoc {
    fn from(Usage { quota, history_bytes, snapshot_files, snapshot_bytes, .. }: Usage) -> UsageDoc {
        UsageDoc {
            quota_bytes: quota.bytes,
            history_bytes,
            history_limit_bytes: quota.history_bytes,
            history_limit_ms: quota.history_ms,
            snapshot_files: snapshot_files as u64,
            snapshot_bytes,
        }
    }
}

/// This node's listener for etcd clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EtcdDoc {
    /// The advertised client URL.
    pub url: String,
    pub connections: u64,
    pub watches: u64,
    /// The number of calls since the node started.
    pub calls: u64,
    /// The number of those that failed.
    pub failures: u64,
    /// The number of etcd users, if authentication is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<u64>,
    /// What needs attention, such as a raised alarm.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// An external etcd cluster that keeps the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExternalDoc {
    /// The setting `registry`.
    pub url: String,
    /// The address of the member that this node uses, or tries next.
    pub member: String,
    /// Why etcd cannot be used, if it cannot.
    pub problem: Option<String>,
    /// The number of connections that this node has given up since it started.
    pub reconnects: u64,
}

impl ExternalDoc {
    /// Describes the problem and its consequence, if there is one.
    #[must_use]
    pub fn outage(&self) -> Option<String> {
        let problem = self.problem.as_ref()?;
        Some(format!(
            "the registry, locks and singletons are unavailable, because etcd cannot be used: {problem}"
        ))
    }
}

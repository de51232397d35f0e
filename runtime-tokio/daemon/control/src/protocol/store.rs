//! Control protocol requests and replies for operations on a whole store.

use quorate_core::entry::Newcomers;
use quorate_core::node::Plan;
use quorate_core::store::Sealing;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::properties::{Properties, read, store_write};
use super::tagged::tagged;

tagged! { "store"
    #[serde(deny_unknown_fields)]
    pub enum StoreRequest {
        Prune {
            dry_run: bool,
            absent_after_ms: Option<u64>,
            /// Prune only entries older than this, in milliseconds.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            older_than_ms: Option<u64>,
        },
        Seal {
            newcomers_read: NewcomersDoc,
        },
        RotateKey,
        Status,
        /// Creates a secondary store. Like `List` and `Archive`, requires a running node.
        Create {
            name: String,
            only_for: Vec<String>,
        },
        List,
        Archive {
            name: String,
        },
    }
}

impl StoreRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            Self::Status | Self::Prune { dry_run: true, .. } => read(),
            Self::List => read().online(),
            Self::Prune { dry_run: false, .. } => store_write().audited("prune store", ""),
            Self::Seal { .. } => store_write().audited("seal store", ""),
            Self::RotateKey => store_write().audited("rotate key", ""),
            Self::Create { name, .. } => store_write().online().audited("create store", name),
            Self::Archive { name } => store_write().online().audited("archive store", name),
        }
    }
}

/// How much of an encrypted store a new member can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NewcomersDoc {
    All,
    FromNow,
}

tagged! { "answer", JsonSchema
    pub enum StoreAnswer {
        Pruned(PlanDoc),
        /// The store is now encrypted. `entries` counts the earlier entries, which remain readable
        /// by any node that has them.
        Sealed {
            entries: u64,
        },
        Rotated,
        Status {
            store: Option<String>,
            sealing: Option<SealingDoc>,
        },
        Created {
            name: String,
            store: String,
        },
        Listed(StoreDoc),
        Archived {
            name: String,
            store: String,
        },
    }
}

/// A store of the mesh.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StoreDoc {
    pub name: String,
    pub store: String,
    /// The node that created the store. `None` for the main store, which is created with the mesh.
    pub made_by: Option<String>,
    pub made_ms: Option<u64>,
    /// The nodes that the store is restricted to, or `None` if it is for all members.
    pub only_for: Option<Vec<String>>,
    pub archived: bool,
    /// The number of entries on this node, or `None` if the store is not open.
    pub entries: Option<u64>,
}

/// The encryption status of a store.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SealingDoc {
    pub newcomers_read: NewcomersDoc,
    pub epochs: u64,
    pub keys: u64,
    pub has_newest_key: bool,
    /// The number of entries that this node cannot decrypt, excluding those that have no effect.
    pub sealed: u64,
    /// The number of entries that this node can decrypt but has not decrypted yet.
    pub opening: u64,
}

impl From<NewcomersDoc> for Newcomers {
    fn from(newcomers: NewcomersDoc) -> Newcomers {
        match newcomers {
            NewcomersDoc::All => Newcomers::ReadAll,
            NewcomersDoc::FromNow => Newcomers::ReadFromNow,
        }
    }
}

impl From<Sealing> for SealingDoc {
    fn from(sealing: Sealing) -> SealingDoc {
        SealingDoc {
            newcomers_read: match sealing.newcomers {
                Newcomers::ReadAll => NewcomersDoc::All,
                Newcomers::ReadFromNow => NewcomersDoc::FromNow,
            },
            epochs: sealing.epochs as u64,
            keys: sealing.keys as u64,
            has_newest_key: sealing.has_newest,
            sealed: sealing.sealed,
            opening: sealing.opening,
        }
    }
}

/// The effect of a pruning checkpoint, actual or planned.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlanDoc {
    pub dry_run: bool,
    /// Whether every member has confirmed the checkpoint and the history below it has been pruned.
    pub done: bool,
    pub entries_held: u64,
    pub entries_kept: u64,
    pub bytes_kept: u64,
    /// The members that are skipped because they are offline.
    pub absent: Vec<String>,
    /// The members that have not confirmed the checkpoint yet.
    pub waits_for: Vec<String>,
}

impl PlanDoc {
    pub fn new(plan: Plan, dry_run: bool, done: bool) -> PlanDoc {
        let ids = |nodes: Vec<quorate_core::machine::NodeId>| {
            nodes.iter().map(ToString::to_string).collect()
        };
        PlanDoc {
            dry_run,
            done,
            entries_held: plan.entries.1,
            entries_kept: plan.entries.0,
            bytes_kept: plan.bytes,
            absent: ids(plan.absent),
            waits_for: ids(plan.missing),
        }
    }
}

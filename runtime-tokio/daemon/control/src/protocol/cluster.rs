//! The parts of requests and replies about the cluster and its registry that several modules use.

use bytes::Bytes;
use quorate_core::cluster::Read;
use quorate_core::registry::{Change, Fence, Holder, Item, Outcome, Target};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Blob;
use super::tagged::tagged;

mod status;
mod txn;

pub use quorate_etcd_admin::incomplete::{HEADLINE as INCOMPLETE, Step as ImportStep};
pub use status::{
    ClusterDoc, ClusterMemberDoc, ConsensusDoc, LocalStateDoc, MemberRoleDoc, RoleDoc, TimingDoc,
};
pub use txn::{CompareDoc, OpDoc, RelationDoc, SubjectDoc, TxnDoc};

/// The consistency level of a registry read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReadDoc {
    Linearizable,
    ByLease,
    Local,
}

impl From<ReadDoc> for Read {
    fn from(read: ReadDoc) -> Read {
        match read {
            ReadDoc::Linearizable => Read::Linearizable,
            ReadDoc::ByLease => Read::ByLease,
            ReadDoc::Local => Read::Local,
        }
    }
}

/// The preconditions of a registry write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GivenDoc {
    /// The required revision of the key's last change, or 0 if the key must not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<FenceDoc>,
}

/// A fencing condition: the write succeeds only if `token` is the current fencing token of the lock
/// `name`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FenceDoc {
    pub name: Blob,
    pub token: u64,
}

impl From<FenceDoc> for Fence {
    fn from(fence: FenceDoc) -> Fence {
        Fence { name: fence.name.0.into(), token: fence.token }
    }
}

/// The target of a watch: a key, a key prefix, a lock, or a lock name prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetDoc {
    Key(Blob),
    Prefix(Blob),
    Name(Blob),
    Names(Blob),
}

impl From<TargetDoc> for Target {
    fn from(target: TargetDoc) -> Target {
        match target {
            TargetDoc::Key(key) => Target::Key(key.0.into()),
            TargetDoc::Prefix(prefix) => Target::Prefix(prefix.0.into()),
            TargetDoc::Name(name) => Target::Name(name.0.into()),
            TargetDoc::Names(prefix) => Target::Names(prefix.0.into()),
        }
    }
}

/// A registry key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyDoc {
    pub key: Blob,
    pub value: Blob,
    pub create_revision: u64,
    pub mod_revision: u64,
    pub version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
}

impl From<Item> for KeyDoc {
    fn from(item: Item) -> KeyDoc {
        let Item { key, value, create_revision, mod_revision, version, lease } = item;
        let (key, value) = (blob(&key), blob(&value));
        KeyDoc { key, value, create_revision, mod_revision, version, lease }
    }
}

impl From<KeyDoc> for Item {
    fn from(doc: KeyDoc) -> Item {
        let KeyDoc { key, value, create_revision, mod_revision, version, lease } = doc;
        Item {
            key: key.0.into(),
            value: value.0.into(),
            create_revision,
            mod_revision,
            version,
            lease,
        }
    }
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OutcomeDoc {
    Put { version: u64 },
    Deleted { existed: bool },
    Got(Option<KeyDoc>),
    Txn { held: bool, outcomes: Vec<OutcomeDoc> },
}

impl From<Outcome> for OutcomeDoc {
    fn from(outcome: Outcome) -> OutcomeDoc {
        match outcome {
            Outcome::Put { version } => OutcomeDoc::Put { version },
            Outcome::Deleted { existed } => OutcomeDoc::Deleted { existed },
            Outcome::Got(item) => OutcomeDoc::Got(item.map(KeyDoc::from)),
        }
    }
}

tagged! { "event", JsonSchema
    /// An update delivered by a registry watch.
    #[derive(PartialEq, Eq)]
    pub enum ChangeDoc {
        /// A key's value at the start of the watch.
        Now(KeyDoc),
        /// The initial state is complete. Changes follow, starting at revision `from`.
        Live {
            from: u64,
        },
        Put {
            revision: u64,
            #[serde(flatten)]
            item: KeyDoc,
        },
        Deleted {
            revision: u64,
            key: Blob,
        },
        Name {
            revision: u64,
            name: Blob,
            holder: Option<HolderDoc>,
        },
    }
}

impl ChangeDoc {
    pub fn at(revision: u64, change: Change) -> ChangeDoc {
        match change {
            Change::Put(item) => ChangeDoc::Put { revision, item: item.into() },
            Change::Deleted { key } => ChangeDoc::Deleted { revision, key: blob(&key) },
            Change::Name { name, holder } => {
                ChangeDoc::Name { revision, name: blob(&name), holder: holder.map(HolderDoc::from) }
            }
        }
    }
}

/// The holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HolderDoc {
    pub node: String,
    pub lease: u64,
    pub token: u64,
    pub priority: u8,
    pub value: Blob,
    /// Whether the holder has been requested to step down.
    pub stepping_down: bool,
}

impl From<Holder> for HolderDoc {
    fn from(holder: Holder) -> HolderDoc {
        let Holder { node, lease, token, priority, value, stepping_down } = holder;
        HolderDoc {
            node: node.to_string(),
            lease,
            token,
            priority,
            value: blob(&value),
            stepping_down: stepping_down.is_some(),
        }
    }
}

fn blob(bytes: &Bytes) -> Blob {
    Blob(bytes.to_vec())
}

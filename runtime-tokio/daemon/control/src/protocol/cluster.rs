//! Control protocol requests and replies for the cluster and its registry.
//!
//! Every request except those that list or watch keys has exactly one reply, so requests may be pipelined on
//! one connection: they run concurrently and are answered in order.

use bytes::Bytes;
use quorate_core::cluster::Read;
use quorate_core::registry::{Change, Fence, Holder, Item, Outcome, Target};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Blob;
use super::properties::{Confirmation, Effect, KeyChange, Properties, change, read};
use super::ranges::{KeysDoc, LimitsDoc, SelectDoc, UsageDoc};
use super::tagged::tagged;

mod status;
mod txn;

pub use quorate_etcd_admin::incomplete::{HEADLINE as INCOMPLETE, Step as ImportStep};
pub use status::{ClusterDoc, ClusterMemberDoc, LocalStateDoc, MemberRoleDoc, TimingDoc};
pub use txn::{CompareDoc, OpDoc, RelationDoc, SubjectDoc, TxnDoc};

/// A request about the cluster or its registry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ClusterRequest {
    Init,
    Add {
        node: String,
        seat: MemberRoleDoc,
    },
    Remove {
        node: String,
    },
    Dissolve,
    /// Recovers from a lost quorum: this node continues as a single-node cluster, without the
    /// listed voters.
    Recover {
        without: Vec<String>,
    },
    Promote {
        node: String,
    },
    /// Transfers the leadership to the voter `to`, or to the most up-to-date one.
    TransferLeader {
        to: Option<String>,
    },
    Status,
    Get {
        key: Blob,
        read: ReadDoc,
    },
    List {
        prefix: Blob,
        limit: Option<u64>,
        keys_only: bool,
        read: ReadDoc,
    },
    Put {
        key: Blob,
        value: Blob,
        lease: Option<u64>,
        given: GivenDoc,
    },
    /// Compare-and-set: writes `value` only if the key's current value is `expected`.
    Cas {
        key: Blob,
        expected: Blob,
        value: Blob,
        lease: Option<u64>,
        fence: Option<FenceDoc>,
    },
    Delete {
        key: Blob,
        given: GivenDoc,
    },
    Txn(TxnDoc),
    Watch {
        target: TargetDoc,
        from: Option<u64>,
    },
    Grant {
        ttl_ms: u64,
    },
    KeepAlive {
        lease: u64,
    },
    Revoke {
        lease: u64,
    },
    Campaign {
        name: Blob,
        lease: u64,
        priority: u8,
        value: Blob,
    },
    Release {
        name: Blob,
        token: u64,
    },
    Withdraw {
        name: Blob,
        lease: u64,
    },
    StepDown {
        name: Blob,
        to: Option<String>,
    },
    Name {
        name: Blob,
    },
    WaitLeader {
        name: Blob,
    },
    /// Reads a range: its items, and then [`Answer::Range`].
    Range {
        select: SelectDoc,
        read: ReadDoc,
    },
    /// Deletes a range: the deleted items if `previous` is set, and then [`Answer::DeletedRange`].
    DeleteRange {
        keys: KeysDoc,
        previous: bool,
        fence: Option<FenceDoc>,
    },
    /// Streams the changes of a range with the values that they replaced, and reports progress while
    /// there are none.
    WatchRange {
        keys: KeysDoc,
        from: Option<u64>,
    },
    Compact {
        revision: u64,
    },
    /// Changes the limits that are given, and returns all of them.
    Limits(LimitsDoc),
    /// Grants a lease with a chosen id.
    GrantId {
        lease: u64,
        ttl_ms: u64,
    },
    /// Revokes every lease with a chosen id.
    RevokeChosen,
    /// Makes etcd clients log in, and adds the user `root` with this bcrypt hash. Does nothing if
    /// they must log in already.
    RequireLogins {
        password_hash: String,
    },
    /// Creates an empty cluster at the highest feature level, with revisions far above `revision`.
    /// It begins with the mark of `import`.
    InitAbove {
        revision: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        import: Option<u64>,
    },
    /// Records how far the import with this random id has come. The registry counts as incomplete
    /// from its first step to its last.
    MarkImport {
        import: u64,
        step: ImportStep,
    },
    /// Deletes keys, and writes others with the revisions that they have in another store.
    Import {
        items: Vec<KeyDoc>,
        deleted: Vec<Blob>,
        /// Refuses the write unless the registry has this import's mark.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        import: Option<u64>,
    },
}

/// Whether a request works on an external registry. If not, this completes the refusal.
type Support = Result<(), &'static str>;

const ANY_REGISTRY: Support = Ok(());
const NO_MEMBERS: Support = Err("there is no cluster to create or to add a node to. Every node \
                                 with the same setting `registry` takes part");
const USE_ETCD: Support = Err("etcd's own tools manage its members, history and limits");
const NO_RANGES: Support =
    Err("ranges are not available. Use `reg list`, `reg txn` and `reg watch`");
const NO_NESTING: Support = Err("nested transactions are not available");
const NO_IMPORTS: Support = Err("imports and chosen lease ids are not available");

const CONFIRM_DISSOLVE: Confirmation<'_> =
    Confirmation::Question("Dissolve the cluster? All of its keys, leases and locks will be lost.");

fn of_lock<'a>(action: &'static str, name: &'a Blob, what: KeyChange) -> (Properties<'a>, Support) {
    let subject = String::from_utf8_lossy(&name.0).into_owned();
    (change().audited_frequent(action, subject).of_key(name, what), ANY_REGISTRY)
}

fn of_recovery(without: &[String]) -> Properties<'_> {
    let question = "Recover without the other voters? Registry writes and database commits that \
                    this node has not received will be lost.";
    let recover = change().audited("recover cluster without", &without.join(", "));
    match without.is_empty() {
        true => recover,
        false => recover.confirmed(Confirmation::Question(question)),
    }
}

fn of_txn(txn: &TxnDoc) -> Properties<'_> {
    let changes = txn.ops().filter_map(|op| match op {
        OpDoc::Put { key, .. } => Some((key, KeyChange::Set)),
        OpDoc::Delete { key } => Some((key, KeyChange::Clear)),
        OpDoc::Get { .. } | OpDoc::Txn(_) => None,
    });
    Properties { registry_changes: changes.collect(), ..change() }.audited_if_reserved()
}

impl ClusterRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn declaration(&self) -> (Properties<'_>, Support) {
        match self {
            Self::Status
            | Self::Get { .. }
            | Self::List { .. }
            | Self::Watch { .. }
            | Self::Name { .. }
            | Self::WaitLeader { .. } => (read(), ANY_REGISTRY),
            Self::Range { .. } | Self::WatchRange { .. } => (read(), NO_RANGES),
            Self::Limits(limits) if *limits == LimitsDoc::default() => (read(), USE_ETCD),
            Self::Limits(_) => (change().audited("set registry limits", ""), USE_ETCD),
            Self::Compact { revision } => {
                (change().audited_frequent("compact registry", revision.to_string()), USE_ETCD)
            }
            // Ranges, imports and leases never touch a reserved key.
            Self::DeleteRange { .. } => (change(), NO_RANGES),
            Self::GrantId { .. } | Self::Import { .. } => (change(), NO_IMPORTS),
            Self::Grant { .. } | Self::KeepAlive { .. } => (change(), ANY_REGISTRY),
            Self::MarkImport { step, .. } => {
                (change().audited("import from etcd", &format!("{step:?}")), NO_IMPORTS)
            }
            Self::RequireLogins { .. } => {
                (change().audited("enable etcd authentication", "for an import"), NO_IMPORTS)
            }
            Self::RevokeChosen => (change().audited("revoke imported leases", ""), NO_IMPORTS),
            Self::InitAbove { .. } => {
                (change().audited("make cluster", "for an import"), NO_MEMBERS)
            }
            Self::Init => (change().audited("make cluster", ""), NO_MEMBERS),
            Self::Add { node, .. } => (change().audited("add to cluster", node), NO_MEMBERS),
            Self::Remove { node } => {
                let question = Confirmation::AboutId("Remove {} from the cluster?", node);
                (change().audited("remove from cluster", node).confirmed(question), ANY_REGISTRY)
            }
            Self::Promote { node } => (change().audited("promote in cluster", node), NO_MEMBERS),
            Self::TransferLeader { to } => {
                let to = to.as_deref().unwrap_or_default();
                (change().audited("transfer cluster leadership", to), USE_ETCD)
            }
            Self::Dissolve => {
                (change().audited("dissolve cluster", "").confirmed(CONFIRM_DISSOLVE), USE_ETCD)
            }
            Self::Recover { without } => (of_recovery(without), USE_ETCD),
            Self::Put { key, .. } | Self::Cas { key, .. } => {
                (change().of_key(key, KeyChange::Set), ANY_REGISTRY)
            }
            Self::Delete { key, .. } => {
                (change().of_key(key, KeyChange::Clear).audited_if_reserved(), ANY_REGISTRY)
            }
            Self::Txn(txn) => {
                (of_txn(txn), if txn.is_nested() { NO_NESTING } else { ANY_REGISTRY })
            }
            Self::Revoke { lease } => {
                (change().audited_frequent("revoke lease", lease.to_string()), ANY_REGISTRY)
            }
            Self::Campaign { name, .. } => of_lock("campaign for name", name, KeyChange::Set),
            Self::Release { name, .. } => of_lock("release name", name, KeyChange::Clear),
            Self::Withdraw { name, .. } => of_lock("withdraw from name", name, KeyChange::Clear),
            Self::StepDown { name, .. } => of_lock("step down from name", name, KeyChange::Clear),
        }
    }

    /// Returns the effects and requirements of this cluster request.
    pub fn properties(&self) -> Properties<'_> {
        self.declaration().0.online()
    }

    pub(crate) fn external_support(&self) -> Support {
        self.declaration().1
    }

    /// Returns whether the request changes any state.
    pub fn changes(&self) -> bool {
        self.properties().effect != Effect::Read
    }

    /// Returns whether the request streams any number of replies, rather than exactly one.
    pub fn streams(&self) -> bool {
        matches!(
            self,
            Self::List { .. }
                | Self::Watch { .. }
                | Self::Range { .. }
                | Self::DeleteRange { .. }
                | Self::WatchRange { .. }
        )
    }
}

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

tagged! { "answer", JsonSchema
    /// A reply about the cluster or its registry.
    pub enum Answer {
        /// A cluster was created.
        Made {
            cluster: String,
        },
        /// A node is now a cluster member with the given role.
        Seated {
            node: String,
            seat: MemberRoleDoc,
        },
        /// A node was removed from the cluster.
        Unseated {
            node: String,
        },
        /// The cluster was dissolved.
        Dissolved,
        /// The node recovered as a new single-node cluster.
        Recovered {
            cluster: String,
            revision: u64,
        },
        /// The leader before and after a transfer of leadership.
        Transferred {
            leader: String,
            previous_leader: String,
        },
        /// The cluster's status.
        Standing(Box<ClusterDoc>),
        /// A registry key and its value.
        Item(KeyDoc),
        Written {
            revision: u64,
            version: u64,
        },
        Deleted {
            revision: u64,
        },
        Txn {
            revision: u64,
            held: bool,
            outcomes: Vec<OutcomeDoc>,
        },
        Change(ChangeDoc),
        Granted {
            lease: u64,
            ttl_ms: u64,
        },
        Renewed {
            ttl_ms: u64,
            stepping_down: Vec<u64>,
        },
        Done {
            revision: u64,
        },
        /// The lock was granted to the lease, with this fencing token.
        Held {
            token: u64,
        },
        /// The lock has another holder, so the candidate was queued. A watch from the next revision
        /// reports when the lock is granted.
        Queued {
            revision: u64,
            before: u32,
            token: u64,
        },
        /// The holder has stepped down. `next` is the new holder, if there is one.
        SteppedDown {
            token: u64,
            next: Option<HolderDoc>,
        },
        /// A lock's holder, if any, and the number of waiting candidates.
        Name {
            revision: u64,
            holder: Option<HolderDoc>,
            waiting: u64,
        },
        /// The current holder of a lock.
        Leader(HolderDoc),
        /// The end of a range: the revision that was read, the number of keys in the whole range,
        /// and whether the limit has cut some off.
        Range {
            revision: u64,
            count: u64,
            more: bool,
        },
        DeletedRange {
            revision: u64,
            count: u64,
        },
        /// A change of a watched range. `item` is absent if the key was deleted, and `previous` if
        /// it was created.
        RangeChange {
            revision: u64,
            key: Blob,
            item: Option<KeyDoc>,
            previous: Option<KeyDoc>,
        },
        /// All changes of a watched range up to this revision have been delivered.
        Progress {
            revision: u64,
        },
        Limits(UsageDoc),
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

#[cfg(test)]
mod tests {
    use super::super::{Reply, Request};
    use super::*;

    #[test]
    fn requests_and_replies_round_trip() {
        let given = GivenDoc {
            previous: Some(7),
            fence: Some(FenceDoc { name: Blob::from(&b"jobs"[..]), token: 3 }),
        };
        let operation = ClusterRequest::Put {
            key: Blob::from(&b"\xff"[..]),
            value: Blob::default(),
            lease: None,
            given,
        };
        let request = Request::Cluster { timeout_ms: 5_000, ask: Box::new(operation) };
        let line = serde_json::to_string(&request).unwrap();
        let read: Request = serde_json::from_str(&line).unwrap();
        assert_eq!(format!("{request:?}"), format!("{read:?}"), "{line}");

        let change = ChangeDoc::Put {
            revision: 9,
            item: KeyDoc {
                key: Blob::from(&b"k"[..]),
                value: Blob::from(&b"\xfe"[..]),
                create_revision: 4,
                mod_revision: 9,
                version: 2,
                lease: None,
            },
        };
        let line = serde_json::to_string(&Reply::Cluster(Answer::Change(change.clone()))).unwrap();
        let Reply::Cluster(Answer::Change(read)) = serde_json::from_str(&line).unwrap() else {
            panic!("{line}")
        };
        assert_eq!(read, change);
        let unknown = r#"{"request":"cluster","timeout_ms":1,"ask":{"get":{"key":"k","kee":1}}}"#;
        assert!(serde_json::from_str::<Request>(unknown).is_err());
    }
}

//! The part of etcd's v3 API that the backend uses. Keys are relative to the configured prefix,
//! which the host adds and removes.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_cluster::registry::kv::Keys;
use quorate_cluster::registry::{Item, Refusal, Relation, Subject};

/// A call to etcd.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Executes a linearizable transaction.
    Txn(Txn),
    /// Grants a lease. It also succeeds if the lease exists.
    Grant {
        /// The lease id.
        lease: u64,
        /// The time to live, in seconds.
        ttl_s: u64,
    },
    /// Renews a lease.
    KeepAlive(u64),
    /// Revokes a lease.
    Revoke(u64),
    /// Watches all keys from this revision on. Only this call has more than one response.
    Watch(u64),
}

/// Runs `then` if all comparisons are true, and `otherwise` if not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Txn {
    /// The conditions.
    pub compare: Vec<Compare>,
    /// The operations to run if all conditions are true.
    pub then: Vec<Op>,
    /// The operations to run if any condition is false.
    pub otherwise: Vec<Op>,
}

/// A condition on every existing key of a range. If there is none, its numbers count as 0, and any
/// comparison of its value is false.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Compare {
    /// The keys.
    pub keys: Keys,
    /// The attribute, and the value on the right.
    pub subject: Subject,
    /// The comparison operator.
    pub relation: Relation,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Op {
    /// Reads a range.
    Get {
        /// The keys.
        keys: Keys,
        /// Maximum number of keys, or 0 for all.
        limit: u64,
        /// The revision at which to read, or 0 for the newest.
        revision: u64,
    },
    /// Writes a key.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The lease to attach the key to.
        lease: Option<u64>,
    },
    /// Deletes a key.
    Delete(Bytes),
    /// Runs a nested transaction.
    Txn(Txn),
}

/// The result of an [`Op`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The keys that were read, in ascending order.
    Items(Vec<Item>),
    /// The key was written, and has this version.
    Put(u64),
    /// Whether the deleted key existed.
    Deleted(bool),
    /// Whether the comparisons were true, and the results of the operations that ran.
    Txn(bool, Vec<Outcome>),
}

/// What etcd reports with every response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Header {
    /// The id of the etcd cluster.
    pub cluster: u64,
    /// The revision of the member that answered.
    pub revision: u64,
    /// Its Raft term.
    pub term: u64,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyEvent {
    /// The revision of the change.
    pub revision: u64,
    /// The key.
    pub key: Bytes,
    /// Its new state, or `None` if it was deleted.
    pub item: Option<Item>,
}

/// A successful response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Response {
    /// The result of a transaction.
    Txn {
        /// The header.
        header: Header,
        /// Whether the comparisons were true.
        held: bool,
        /// The results of the operations that ran.
        outcomes: Vec<Outcome>,
    },
    /// A lease was granted, renewed or revoked.
    Lease(Header),
    /// All changes of one or more revisions, in order.
    Events(Vec<KeyEvent>),
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Failure {
    /// etcd refused the call, and is unchanged.
    Refused(Refusal),
    /// The request exceeds etcd's size limit.
    TooLarge,
    /// The revision of a read or a watch has been compacted.
    Compacted,
    /// The call failed for this other reason. A write may still take effect.
    Lost(String),
}

impl Txn {
    pub(crate) fn of(then: Vec<Op>) -> Txn {
        Txn { then, ..Txn::default() }
    }
}

impl Compare {
    /// Requires that `key` was last modified at `revision`, or is absent if that is 0.
    pub(crate) fn unchanged(key: Bytes, revision: u64) -> Compare {
        let subject = Subject::ModRevision(revision);
        Compare { keys: Keys::One(key), subject, relation: Relation::Equal }
    }
}

impl Op {
    pub(crate) fn get(key: Bytes) -> Op {
        Op::get_all(Keys::One(key))
    }

    pub(crate) fn get_all(keys: Keys) -> Op {
        Op::Get { keys, limit: 0, revision: 0 }
    }
}

impl Outcome {
    /// Returns the first key that was read.
    pub(crate) fn item(&self) -> Option<&Item> {
        if let Outcome::Items(items) = self { items.first() } else { None }
    }

    pub(crate) fn is_change(&self) -> bool {
        match self {
            Outcome::Items(_) => false,
            Outcome::Put(_) => true,
            Outcome::Deleted(existed) => *existed,
            Outcome::Txn(_, outcomes) => outcomes.iter().any(Outcome::is_change),
        }
    }
}

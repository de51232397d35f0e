//! The registry's queries and replies.

use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

/// A read-only request to the registry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Query {
    /// Reads one key. Answered with [`Reply::Value`].
    Get {
        /// The key.
        key: Bytes,
    },
    /// Lists the keys with a prefix, in ascending order. Answered with [`Reply::Items`].
    List {
        /// The key prefix.
        prefix: Bytes,
        /// For pagination, the last key of the previous page. Only later keys are returned.
        after: Option<Bytes>,
        /// Maximum number of items, capped at [`MAX_ITEMS`](super::MAX_ITEMS).
        limit: u32,
        /// Whether to omit the values.
        keys_only: bool,
    },
    /// Reads the state of a lease. Answered with [`Reply::Lease`].
    Lease {
        /// The lease id.
        lease: u64,
    },
    /// Lists all leases. Answered with [`Reply::Leases`].
    Leases {
        /// For pagination: only leases with a higher id are returned.
        after: u64,
        /// Maximum number of leases, capped at [`MAX_ITEMS`](super::MAX_ITEMS).
        limit: u32,
    },
    /// Reads a lock's holder and queue. Answered with [`Reply::Name`].
    Name {
        /// The lock's name.
        name: Bytes,
    },
    /// Lists the locks whose names have a prefix, without their queues. Answered with
    /// [`Reply::Names`].
    Names {
        /// The name prefix.
        prefix: Bytes,
        /// For pagination: only names that sort after this one are returned.
        after: Option<Bytes>,
        /// Maximum number of locks, capped at [`MAX_ITEMS`](super::MAX_ITEMS).
        limit: u32,
    },
    /// Reads the [index](super::Registry::index), from feature level 4. Answered with
    /// [`Reply::Done`], which has it in place of a revision. A copy of the registry that has reached
    /// it also has the leases and compactions that took no revision.
    Index,
}

/// The result of a successful command or query.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Reply {
    /// The command succeeded.
    Done {
        /// The revision as of which it has taken effect.
        revision: u64,
    },
    /// The key was written.
    Written {
        /// The key's new revision.
        revision: u64,
        /// The number of writes to the key since it was created.
        version: u64,
    },
    /// The key no longer exists.
    Deleted {
        /// The revision of the deletion.
        revision: u64,
        /// Whether the key existed before.
        existed: bool,
    },
    /// A transaction was executed.
    Txn {
        /// The revision of the transaction.
        revision: u64,
        /// Whether all comparisons succeeded.
        held: bool,
        /// The result of each operation of the branch that ran.
        outcomes: Vec<Outcome>,
    },
    /// A lease was granted.
    Granted {
        /// The lease id, which is the revision of the grant.
        lease: u64,
        /// The lease's TTL, in milliseconds.
        ttl_ms: u64,
    },
    /// A lease was renewed.
    Renewed {
        /// The revision of the renewal.
        revision: u64,
        /// The lease's TTL, in milliseconds.
        ttl_ms: u64,
        /// The fencing tokens of the locks that the lease's holder has been requested to release,
        /// and will otherwise lose.
        stepping_down: Vec<u64>,
    },
    /// The lease holds the lock.
    Held {
        /// The fencing token, which is greater than all tokens previously granted for the lock.
        token: u64,
    },
    /// Another lease holds the lock, and this one is in the queue.
    Queued {
        /// The revision of the reply. A watch from the next revision reports when the lock is
        /// granted.
        revision: u64,
        /// The number of candidates ahead in the queue, excluding the holder.
        before: u32,
        /// The current holder's fencing token.
        token: u64,
    },
    /// The holder has been requested to release the lock.
    SteppingDown {
        /// The revision of the request.
        revision: u64,
        /// The fencing token of the grant that will end.
        token: u64,
        /// The time left until the holder loses the lock, in milliseconds of the log clock.
        within_ms: u64,
    },
    /// The result of reading one key.
    Value {
        /// The revision at which the key was read.
        revision: u64,
        /// The key's value and metadata, or `None` if it does not exist.
        item: Option<Item>,
    },
    /// One page of a key listing.
    Items {
        /// The revision at which the keys were read.
        revision: u64,
        /// The items, in ascending key order.
        items: Vec<Item>,
        /// Whether more keys follow the last one.
        more: bool,
    },
    /// The state of one lease.
    Lease {
        /// The revision at which the lease was read.
        revision: u64,
        /// The lease.
        lease: LeaseView,
    },
    /// One page of a lease listing.
    Leases {
        /// The revision at which the leases were read.
        revision: u64,
        /// The leases, in ascending order of id.
        leases: Vec<LeaseView>,
        /// Whether more leases follow the last one.
        more: bool,
    },
    /// The holder and queue of one lock.
    Name {
        /// The revision at which the lock was read.
        revision: u64,
        /// The lock.
        name: NameView,
    },
    /// One page of a lock listing.
    Names {
        /// The revision at which the locks were read.
        revision: u64,
        /// The locks, in ascending order of name.
        names: Vec<NameView>,
        /// Whether more locks follow the last one.
        more: bool,
    },
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Outcome {
    /// The key was written.
    Put {
        /// The number of writes to the key since it was created.
        version: u64,
    },
    /// The key no longer exists.
    Deleted {
        /// Whether the key existed before.
        existed: bool,
    },
    /// The key's value and metadata, or `None` if it does not exist.
    Got(Option<Item>),
}

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Item {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision at which the key was created.
    pub create_revision: u64,
    /// The revision at which the key was last modified.
    pub mod_revision: u64,
    /// The number of writes to the key since it was created, starting at 1.
    pub version: u64,
    /// The lease to which the key is attached, if any.
    pub lease: Option<u64>,
}

/// The current state of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseView {
    /// The lease id.
    pub lease: u64,
    /// The node that owns the lease.
    pub node: NodeId,
    /// The time to live after each renewal, in milliseconds.
    pub ttl_ms: u64,
    /// The time left until the lease expires, in milliseconds of the log clock.
    pub left_ms: u64,
    /// The number of keys attached to the lease.
    pub keys: u32,
    /// The locks that the lease holds or is queued for, up to the size limit of a reply. Empty in a
    /// lease listing.
    pub names: Vec<Bytes>,
}

/// The current state of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NameView {
    /// The lock's name.
    pub name: Bytes,
    /// The holder, if any.
    pub holder: Option<Holder>,
    /// The candidates, in grant order.
    pub queue: Vec<Candidate>,
}

/// The holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Holder {
    /// The node that owns the holder's lease.
    pub node: NodeId,
    /// The holder's lease. The grant ends with it.
    pub lease: u64,
    /// The fencing token.
    pub token: u64,
    /// The priority from the holder's campaign.
    pub priority: u8,
    /// The value from the holder's campaign.
    pub value: Bytes,
    /// Set once the holder has been requested to release the lock.
    pub stepping_down: Option<SteppingDown>,
}

/// A pending request that a holder release its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SteppingDown {
    /// The node whose candidate should get the lock, if it still has one by then.
    pub to: Option<NodeId>,
    /// The log clock time at which the holder loses the lock at the latest, in milliseconds.
    pub deadline_ms: u64,
}

/// A candidate in a lock's queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Candidate {
    /// The node that owns the candidate's lease.
    pub node: NodeId,
    /// The candidate's lease. The candidacy ends with it.
    pub lease: u64,
    /// The revision at which the candidate joined the queue.
    pub since: u64,
    /// Candidates with a higher priority are granted the lock first.
    pub priority: u8,
    /// The value that is shown to clients once this candidate holds the lock.
    pub value: Bytes,
}

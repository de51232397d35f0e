//! The requests of feature level 3. [`kv`](crate::registry::kv) executes them.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::ranges::Keys;
use super::{Fence, Item, Relation};

/// An upper bound on the encoded size of a request's part without its keys and values, in bytes.
pub(in crate::registry) const PART_BYTES: usize = 64;

/// A command of feature level 3.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Executes a transaction.
    Txn(Txn),
    /// Makes the revisions below this one unavailable to reads and new watches.
    Compact(u64),
    /// Grants a lease with a chosen id.
    Grant {
        /// The id, which must be above [`CHOSEN_LEASES`](crate::registry::kv::CHOSEN_LEASES).
        lease: u64,
        /// The time to live, in milliseconds.
        ttl_ms: u64,
        /// The node that owns the lease.
        node: NodeId,
    },
    /// Changes the limits that are given.
    SetQuota {
        /// See [`Quota::bytes`](crate::registry::kv::Quota::bytes).
        bytes: Option<u64>,
        /// See [`Quota::history_bytes`](crate::registry::kv::Quota::history_bytes).
        history_bytes: Option<u64>,
        /// See [`Quota::history_ms`](crate::registry::kv::Quota::history_ms).
        history_ms: Option<u64>,
    },
    /// Copies keys from another store, with their revisions and versions. Those revisions must be
    /// below this registry's. The history is compacted, because it does not explain them.
    Import {
        /// The keys to write, in ascending order.
        items: Vec<Item>,
        /// The keys to delete first.
        deleted: Vec<Bytes>,
    },
    /// Raises the revision to at least this one, so that later revisions and fencing tokens are above those of
    /// a lost cluster. The history is compacted, because it does not explain that cluster's revisions. Feature level 5.
    Advance(u64),
}

impl Command {
    /// Returns an upper bound on the command's encoded size, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Command::Txn(txn) => txn.bytes(),
            Command::Import { items, deleted } => {
                let items = items.iter().map(|item| item.key.len() + item.value.len());
                items.chain(deleted.iter().map(Bytes::len)).map(|bytes| PART_BYTES + bytes).sum()
            }
            Command::Compact(_)
            | Command::Grant { .. }
            | Command::SetQuota { .. }
            | Command::Advance(_) => PART_BYTES,
        }
    }
}

/// A transaction. Nested ones are in a list, so that decoding one does not recurse.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Txn {
    /// The outermost comparisons and operations.
    pub root: Branch,
    /// The branches to which [`Op::Nested`] refers.
    pub nested: Vec<Branch>,
    /// The lock and fencing token that the writer must hold.
    pub fence: Option<Fence>,
}

/// Runs `then` if all comparisons are true, and `otherwise` if not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Branch {
    /// The conditions.
    pub compare: Vec<Compare>,
    /// The operations to run if all conditions are true.
    pub then: Vec<Op>,
    /// The operations to run if any condition is false.
    pub otherwise: Vec<Op>,
}

/// A condition on every existing key of a range. If there is none, its numbers count as 0, and a
/// comparison of its value is false.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Compare {
    /// The keys.
    pub keys: Keys,
    /// The comparison operator, with the key's attribute on the left.
    pub relation: Relation,
    /// The attribute, and the value on the right.
    pub operand: Operand,
}

/// An attribute of a key, with the value to compare it to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Operand {
    /// The number of writes since the key was created.
    Version(i64),
    /// The revision at which the key was created.
    Created(i64),
    /// The revision at which the key was last modified.
    Modified(i64),
    /// The value.
    Value(Bytes),
    /// The id of the key's lease, or 0.
    Lease(u64),
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Op {
    /// Reads a range, including the effects of earlier operations.
    Select(Select),
    /// Writes a key.
    Put(Put),
    /// Deletes a range.
    Delete {
        /// The keys.
        keys: Keys,
        /// Whether to return the deleted items.
        previous: bool,
    },
    /// Runs the branch at this index of [`Txn::nested`].
    Nested(u32),
}

/// A write of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The new value. `None` keeps the value of the existing key.
    pub value: Option<Bytes>,
    /// The lease to attach the key to.
    pub lease: Option<u64>,
    /// Whether the existing key keeps its lease instead.
    pub keeps_lease: bool,
}

/// A read of a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Select {
    /// The keys to read.
    pub keys: Keys,
    /// The revision at which to read them. `None` is the newest.
    pub revision: Option<u64>,
    /// Maximum number of items, applied after filtering and sorting.
    pub limit: Option<u64>,
    /// The order of the items. Ties are in ascending order of key.
    pub sort_by: SortBy,
    /// Whether that order is reversed.
    pub descending: bool,
    /// Selects only the keys that were created at these revisions.
    pub created: RangeInclusive<u64>,
    /// Selects only the keys that were last modified at these revisions.
    pub modified: RangeInclusive<u64>,
}

/// The attribute by which keys are sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SortBy {
    /// The key itself.
    Key,
    /// The number of writes since the key was created.
    Version,
    /// The revision at which the key was created.
    Created,
    /// The revision at which the key was last modified.
    Modified,
    /// The value.
    Value,
}

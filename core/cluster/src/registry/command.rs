//! The registry's commands, the changes that it reports to watches, and its errors.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::query::{Holder, Item};

pub(super) mod kv;
pub(super) mod ranges;

/// The content of one log entry for the registry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proposal {
    /// The log clock as computed by the proposing leader, in milliseconds.
    pub at_ms: u64,
    /// The request from which the entry originates.
    pub origin: Origin,
    /// The operation.
    pub act: Act,
}

/// A request's identity, by which the originating node recognizes it in the committed log.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct Origin {
    /// The random id of the originating node's incarnation, or 0 for the leader's own entries.
    pub life: u64,
    /// The request's serial number within that incarnation.
    pub serial: u64,
}

/// The operation of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Act {
    /// A client's command.
    Command(Command),
    /// Advances the log clock and renews leases.
    Beat {
        /// The ids of the leases to renew.
        renewals: Vec<u64>,
    },
    /// Marks a learner for promotion to voter once it has caught up.
    Aspire {
        /// The learner.
        node: NodeId,
    },
}

/// A command that modifies the registry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Sets a key's value. Answered with [`Reply::Written`](super::Reply::Written).
    Put {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The lease to attach the key to. The key is deleted when the lease ends.
        lease: Option<u64>,
        /// If set, the revision at which the key must have been last modified. 0 requires that the
        /// key does not exist.
        previous: Option<u64>,
        /// If set, the lock and fencing token that the writer must hold.
        fence: Option<Fence>,
    },
    /// Deletes a key. Answered with [`Reply::Deleted`](super::Reply::Deleted).
    Delete {
        /// The key.
        key: Bytes,
        /// If set, the revision at which the key must have been last modified.
        previous: Option<u64>,
        /// If set, the lock and fencing token that the writer must hold.
        fence: Option<Fence>,
    },
    /// A transaction: atomically runs `then` if all comparisons are true, and `otherwise` if not.
    /// Answered with [`Reply::Txn`](super::Reply::Txn).
    Txn {
        /// The conditions.
        compare: Vec<Compare>,
        /// The operations to run if all conditions are true.
        then: Vec<Op>,
        /// The operations to run if any condition is false.
        otherwise: Vec<Op>,
        /// If set, the lock and fencing token that the writer must hold.
        fence: Option<Fence>,
    },
    /// Grants a new lease, whose id is the entry's revision. Answered with
    /// [`Reply::Granted`](super::Reply::Granted).
    Grant {
        /// The time to live after the grant and after each renewal, in milliseconds of the log
        /// clock.
        ttl_ms: u64,
        /// The node that owns the lease. The node that receives the request overwrites this with
        /// its own id.
        node: NodeId,
    },
    /// Ends a lease immediately, which deletes its keys and releases its locks. Answered with
    /// [`Reply::Done`](super::Reply::Done).
    Revoke {
        /// The lease id.
        lease: u64,
    },
    /// Acquires a lock for a lease if the lock is free, and otherwise joins its queue. Answered
    /// with [`Reply::Held`](super::Reply::Held) or [`Reply::Queued`](super::Reply::Queued).
    /// Repeating the command changes nothing.
    Campaign {
        /// The name of the election or lock.
        name: Bytes,
        /// The candidate's lease. The candidacy or grant ends with it.
        lease: u64,
        /// Candidates with a higher priority are granted the lock first, but never preempt the
        /// holder.
        priority: u8,
        /// A value that is shown to clients that look up the holder.
        value: Bytes,
    },
    /// Removes a candidate from a lock's queue. Answered with [`Reply::Done`](super::Reply::Done).
    /// The holder gets [`Refusal::Holds`], and must release the lock instead.
    Withdraw {
        /// The name of the election or lock.
        name: Bytes,
        /// The candidate's lease.
        lease: u64,
    },
    /// Releases a lock. Answered with [`Reply::Done`](super::Reply::Done).
    Release {
        /// The name of the election or lock.
        name: Bytes,
        /// The fencing token of the grant to release. Any other grant is unaffected.
        token: u64,
    },
    /// Requests that the holder release a lock. If it has not done so after its lease's TTL, it
    /// loses the lock. Answered with [`Reply::SteppingDown`](super::Reply::SteppingDown).
    StepDown {
        /// The name of the election or lock.
        name: Bytes,
        /// The node whose candidate should get the lock. With `None`, the next in the queue gets
        /// it.
        to: Option<NodeId>,
    },
    /// A command of feature level 3. Answered with [`Reply::Done`](super::Reply::Done) even if it
    /// is refused: [`Event::Executed`](crate::cluster::Event::Executed) has its result.
    Kv(Box<kv::Command>),
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Op {
    /// Sets a key's value.
    Put {
        /// The key.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The lease to attach the key to. The key is deleted when the lease ends.
        lease: Option<u64>,
    },
    /// Deletes a key if it exists.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Reads a key, including the effects of the transaction's earlier operations.
    Get {
        /// The key.
        key: Bytes,
    },
}

/// A condition on a key in a transaction. A missing key has revisions and version 0, and no value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Compare {
    /// The key.
    pub key: Bytes,
    /// The attribute of the key to compare, and the operand.
    pub subject: Subject,
    /// The comparison operator, with the key's attribute on the left.
    pub relation: Relation,
}

impl Compare {
    /// Returns the size of the key and of any value operand, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let value = match &self.subject {
            Subject::Value(value) => value.len(),
            Subject::CreateRevision(_) | Subject::ModRevision(_) | Subject::Version(_) => 0,
        };
        self.key.len() + value
    }
}

/// The attribute of a key that is compared, with the operand.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Subject {
    /// The revision at which the key was created.
    CreateRevision(u64),
    /// The revision at which the key was last modified.
    ModRevision(u64),
    /// The number of writes to the key since it was created.
    Version(u64),
    /// The key's value. For a missing key, only `NotEqual` is true.
    Value(Bytes),
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Relation {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `>`
    Greater,
}

impl Relation {
    pub(super) fn holds(self, ordering: core::cmp::Ordering) -> bool {
        match self {
            Relation::Equal => ordering.is_eq(),
            Relation::NotEqual => ordering.is_ne(),
            Relation::Less => ordering.is_lt(),
            Relation::Greater => ordering.is_gt(),
        }
    }
}

/// A lock and fencing token that guard a write. The write is rejected once the lock has another
/// holder, or none.
///
/// The registry checks fences itself. An external store, which cannot see the lock's holder, should
/// record the highest token that it has seen for each lock, in the same transaction as the write,
/// and reject all lower tokens. A holder that was paused, partitioned or had a wrong clock can then
/// change nothing once its successor has written.
///
/// ```
/// use std::collections::BTreeMap;
///
/// /// An external store with one lock for each of its tables.
/// #[derive(Default)]
/// struct Store {
///     tokens: BTreeMap<&'static str, u64>,
///     rows: BTreeMap<&'static str, Vec<&'static str>>,
/// }
///
/// impl Store {
///     /// Rejects a stale token, and returns the highest token seen.
///     fn append(&mut self, table: &'static str, token: u64, row: &'static str) -> Result<(), u64> {
///         let highest = self.tokens.entry(table).or_default();
///         if token < *highest {
///             return Err(*highest);
///         }
///         *highest = token; // on disk, commit this atomically with the row
///         self.rows.entry(table).or_default().push(row);
///         Ok(())
///     }
/// }
///
/// let mut store = Store::default();
/// assert_eq!(store.append("jobs", 41, "by the first holder"), Ok(()));
/// assert_eq!(store.append("jobs", 57, "by the second"), Ok(()));
/// // The first holder resumes after a pause, unaware that it has lost the lock.
/// assert_eq!(store.append("jobs", 41, "too late"), Err(57));
/// assert_eq!(store.append("jobs", 57, "undisturbed"), Ok(()));
/// assert_eq!(store.rows["jobs"].len(), 3);
/// ```
///
/// The store does not know of a new holder until that holder's first write. A holder that depends
/// on its predecessor being fenced should therefore write once when it starts.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fence {
    /// The name of the election or lock.
    pub name: Bytes,
    /// The fencing token.
    pub token: u64,
}

/// A change that is reported to watches.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// A key was written.
    Put(Item),
    /// A key was deleted.
    Deleted {
        /// The key.
        key: Bytes,
    },
    /// A lock was granted or became free, or its holder was requested to step down.
    Name {
        /// The lock's name.
        name: Bytes,
        /// The current holder, if any.
        holder: Option<Holder>,
    },
}

/// The keys or locks that a watch covers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Target {
    /// One key.
    Key(Bytes),
    /// All keys with this prefix.
    Prefix(Bytes),
    /// One lock.
    Name(Bytes),
    /// All locks whose names have this prefix.
    Names(Bytes),
}

impl Target {
    /// Returns whether a change affects this target.
    #[must_use]
    pub fn matches(&self, change: &Change) -> bool {
        match (self, change) {
            (Target::Key(wanted), Change::Put(Item { key, .. }) | Change::Deleted { key }) => {
                wanted == key
            }
            (Target::Prefix(prefix), Change::Put(Item { key, .. }) | Change::Deleted { key }) => {
                key.starts_with(prefix)
            }
            (Target::Name(wanted), Change::Name { name, .. }) => wanted == name,
            (Target::Names(prefix), Change::Name { name, .. }) => name.starts_with(prefix),
            (Target::Key(_) | Target::Prefix(_), Change::Name { .. })
            | (Target::Name(_) | Target::Names(_), Change::Put(_) | Change::Deleted { .. }) => {
                false
            }
        }
    }
}

/// The reason why the registry rejected a request. A rejected request changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Refusal {
    /// The key has been modified, created or deleted since the expected revision.
    StaleRevision {
        /// The revision of the key's last modification, or 0 if it does not exist.
        current: u64,
    },
    /// The fencing token is not that of the lock's current holder.
    StaleToken {
        /// The current holder's token, or `None` if the lock is free.
        current: Option<u64>,
    },
    /// The lock has neither a holder nor candidates.
    UnknownName,
    /// There is no such lease: it was never granted, has expired or was revoked.
    UnknownLease,
    /// The lease is neither the lock's holder nor in its queue.
    NotACandidate,
    /// The node that should get the lock has no candidate in its queue.
    NoSuchCandidate,
    /// The lease holds the lock, so it must release the lock instead of withdrawing.
    Holds {
        /// The fencing token with which to release the lock.
        token: u64,
    },
    /// A key is longer than [`MAX_KEY_BYTES`](super::MAX_KEY_BYTES), or empty.
    BadKey,
    /// A lock name is longer than [`MAX_KEY_BYTES`](super::MAX_KEY_BYTES), or empty.
    BadName,
    /// A key's value is longer than [`MAX_VALUE_BYTES`](super::MAX_VALUE_BYTES), or a campaign's
    /// value is longer than [`MAX_KEY_BYTES`](super::MAX_KEY_BYTES).
    BadValue,
    /// A lease's TTL is not between [`MIN_TTL_MS`](super::MIN_TTL_MS) and
    /// [`MAX_TTL_MS`](super::MAX_TTL_MS).
    BadTtl,
    /// A transaction has more than [`MAX_OPS`](super::MAX_OPS) comparisons, or operations in one
    /// branch.
    TooManyOps,
    /// A transaction writes a key twice.
    DuplicateKey,
    /// A transaction reads more than [`MAX_ITEM_BYTES`](super::MAX_ITEM_BYTES).
    ReadsTooMuch,
    /// The write would exceed [`MAX_KEYS`](super::MAX_KEYS) keys or [`MAX_BYTES`](super::MAX_BYTES)
    /// bytes.
    Full,
    /// The registry already has [`MAX_LEASES`](super::MAX_LEASES) leases.
    TooManyLeases,
    /// The registry already has [`MAX_NAMES`](super::MAX_NAMES) locks.
    TooManyNames,
    /// The lock's queue already has [`MAX_CANDIDATES`](super::MAX_CANDIDATES) candidates.
    TooManyCandidates,
    /// The lease already has [`MAX_PER_LEASE`](super::MAX_PER_LEASE) keys and locks attached.
    TooManyPerLease,
    /// The request needs a higher [feature level](super::Level) than the cluster's.
    Undecodable,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::StaleRevision { current: 0 } => return f.write_str("the key does not exist"),
            Refusal::StaleRevision { current } => {
                return write!(f, "the key has changed: its current revision is {current}");
            }
            Refusal::StaleToken { current: Some(current) } => {
                return write!(
                    f,
                    "the fencing token is stale: the current holder's token is {current}"
                );
            }
            Refusal::StaleToken { current: None } => {
                "the fencing token is stale: the lock has no holder"
            }
            Refusal::UnknownName => "this lock has no holder and no candidates",
            Refusal::UnknownLease => {
                "there is no such lease: it has expired, was revoked or never existed"
            }
            Refusal::NotACandidate => "the lease is not a candidate for this lock",
            Refusal::NoSuchCandidate => "that node has no candidate for this lock",
            Refusal::Holds { token } => {
                return write!(f, "the lease holds the lock: release it with the token {token}");
            }
            Refusal::BadKey => "a key must be 1 to 4,096 bytes long, or up to 65,536 from feature level 3",
            Refusal::BadName => "a lock name must be 1 to 4,096 bytes long",
            Refusal::BadValue => {
                "a value can have at most 524,288 bytes, or 1,572,864 from feature level 3, and a campaign's value at most 4,096"
            }
            Refusal::BadTtl => "a lease's TTL must be between 500 milliseconds and one day, or 9,000,000,000 seconds from feature level 3",
            Refusal::TooManyOps => {
                "a transaction can have at most 128 comparisons and 128 operations per branch"
            }
            Refusal::ReadsTooMuch => "a transaction can read at most 1,048,576 bytes, or twice that from feature level 3",
            Refusal::DuplicateKey => "a transaction can write each key only once",
            Refusal::Full => "the registry is full: delete some keys, or raise its quota with `reg limits`",
            Refusal::TooManyLeases => "there are too many leases",
            Refusal::TooManyNames => "there are too many locks",
            Refusal::TooManyCandidates => "this lock has too many candidates",
            Refusal::TooManyPerLease => "too many keys and locks are attached to this lease",
            Refusal::Undecodable => {
                "the request needs a higher feature level, which the cluster reaches once every member is upgraded and running"
            }
        })
    }
}

impl core::error::Error for Refusal {}

//! Feature levels: which commands, fields and limits a cluster may use.
//!
//! All members must compute the same registry from the same log, whichever version they run. So anything that
//! changes how an entry is encoded or what it does belongs to a [`Level`], and is used only once the log has raised
//! the cluster to that level. Entries are always applied under the level in force at their index.
//!
//! The matches below name every variant and every field, so a new one does not compile until it is given a level.

use super::command::{Act, Command, Compare, Fence, Op, Relation, Subject, kv};
use super::query::Query;

pub(super) mod v3;

// These are the limits below level 3, which raises those in `v3`.

/// Maximum length of a key or lock name, in bytes.
pub const MAX_KEY_BYTES: usize = 4_096;
/// Maximum length of a value, in bytes.
pub const MAX_VALUE_BYTES: usize = 512 * 1024;
/// Maximum number of keys.
pub const MAX_KEYS: usize = 1 << 20;
/// Maximum total size of keys, lock names and their values, in bytes. A lock's name counts once for
/// its holder and once for each candidate.
pub const MAX_BYTES: u64 = 256 << 20;
/// From level 4, how far Quorate's own records may exceed the quota, in bytes.
pub(super) const RESERVE_BYTES: u64 = 16 << 20;
/// Maximum number of comparisons in a transaction, and of operations in each of its branches.
pub const MAX_OPS: usize = 128;
/// Maximum number of leases.
pub const MAX_LEASES: usize = 1 << 16;
/// Maximum combined number of keys and locks attached to one lease.
pub const MAX_PER_LEASE: usize = 1 << 12;
/// Minimum TTL of a lease, in milliseconds.
pub const MIN_TTL_MS: u64 = 500;
/// Maximum TTL of a lease, in milliseconds.
pub const MAX_TTL_MS: u64 = 24 * 60 * 60 * 1_000;
/// Maximum number of locks.
pub const MAX_NAMES: usize = 1 << 14;
/// Maximum number of candidates in one lock's queue.
pub const MAX_CANDIDATES: usize = 256;
/// Maximum total size of the keys and values in one reply, in bytes, unless a single item is
/// larger.
pub const MAX_ITEM_BYTES: usize = 1 << 20;
quorate_machine::limit!(pub MAX_ITEM_BYTES: usize, 64..=2_048);
/// Maximum size of the items that a transaction reads below level 3, in bytes.
const MAX_READ_BYTES: usize = MAX_ITEM_BYTES;

/// A cluster-wide feature level. Its number is also the format version of the snapshots written at that level.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
#[non_exhaustive]
pub enum Level {
    /// The level at which every log begins.
    #[default]
    V1 = 1,
    /// Every member halts at an entry that it cannot decode. Versions that skip such entries are locked out.
    V2 = 2,
    /// [Ranges and history](super::kv), larger limits, and snapshots in files of their own.
    V3 = 3,
    /// Revisions without gaps for [etcd's requests](super::kv), and one view of a full registry on all members.
    V4 = 4,
    /// Revisions can [jump ahead](kv::Command::Advance) of the log's index, for a restore into a running cluster.
    V5 = 5,
}

/// The limits that decide whether a command is refused. Members that disagreed on one would diverge.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
    pub(super) keys: usize,
    pub(super) bytes: u64,
    pub(super) ops: usize,
    pub(super) read_bytes: usize,
    pub(super) leases: usize,
    pub(super) per_lease: usize,
    pub(super) min_ttl_ms: u64,
    pub(super) max_ttl_ms: u64,
    pub(super) names: usize,
    pub(super) candidates: usize,
}

impl Level {
    /// The highest level that this version supports.
    pub const LATEST: Level = Level::V5;

    /// The highest level that a cluster reaches by itself. Only a restore needs more, and asks for it, so that
    /// other clusters still admit version 0.3.
    pub const AUTOMATIC: Level = Level::V4;

    /// The level with this number, if this version knows it.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Level> {
        [Level::V1, Level::V2, Level::V3, Level::V4, Level::V5]
            .into_iter()
            .find(|level| level.number() == number)
    }

    /// The number that is stored, sent and shown.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// The limits of a released level never change: a different limit needs a new level.
    pub(super) const fn limits(self) -> Limits {
        match self {
            Level::V1 | Level::V2 => Limits {
                key_bytes: MAX_KEY_BYTES,
                value_bytes: MAX_VALUE_BYTES,
                keys: MAX_KEYS,
                bytes: MAX_BYTES,
                ops: MAX_OPS,
                read_bytes: MAX_READ_BYTES,
                leases: MAX_LEASES,
                per_lease: MAX_PER_LEASE,
                min_ttl_ms: MIN_TTL_MS,
                max_ttl_ms: MAX_TTL_MS,
                names: MAX_NAMES,
                candidates: MAX_CANDIDATES,
            },
            Level::V3 | Level::V4 | Level::V5 => Limits {
                key_bytes: v3::MAX_KEY_BYTES,
                value_bytes: v3::MAX_VALUE_BYTES,
                keys: v3::MAX_KEYS,
                // The registry replaces this with its quota.
                bytes: u64::MAX,
                read_bytes: 2 << 20,
                leases: v3::MAX_LEASES,
                per_lease: v3::MAX_KEYS,
                max_ttl_ms: v3::MAX_TTL_MS,
                ..Level::V2.limits()
            },
        }
    }
}

impl Act {
    /// Returns the lowest level at which this operation may be in the log.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Act::Command(command) => command.level(),
            Act::Beat { renewals: _ } | Act::Aspire { node: _ } => Level::V1,
        }
    }

    /// Returns whether it takes no revision from level 4 if it changes no key or lock. The other commands
    /// use their revision: as a lease's id, as a place in a queue, or as the start of the history.
    pub(super) fn can_skip_revision(&self) -> bool {
        match self {
            Act::Beat { .. } | Act::Aspire { .. } | Act::Command(Command::Revoke { .. }) => true,
            Act::Command(Command::Kv(command)) => {
                !matches!(**command, kv::Command::Import { .. } | kv::Command::Advance(_))
            }
            Act::Command(_) => false,
        }
    }
}

impl Command {
    /// Returns the lowest level at which this command may be proposed.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Command::Put { key: _, value: _, lease: _, previous: _, fence }
            | Command::Delete { key: _, previous: _, fence } => fence_level(fence.as_ref()),
            Command::Txn { compare, then, otherwise, fence } => {
                let ops = then.iter().chain(otherwise).map(op_level);
                let parts = compare.iter().map(compare_level).chain(ops);
                parts.fold(fence_level(fence.as_ref()), Level::max)
            }
            Command::Grant { ttl_ms: _, node: _ }
            | Command::Revoke { lease: _ }
            | Command::Campaign { name: _, lease: _, priority: _, value: _ }
            | Command::Withdraw { name: _, lease: _ }
            | Command::Release { name: _, token: _ }
            | Command::StepDown { name: _, to: _ } => Level::V1,
            Command::Kv(command) => match **command {
                kv::Command::Txn(_)
                | kv::Command::Compact(_)
                | kv::Command::Grant { .. }
                | kv::Command::SetQuota { .. }
                | kv::Command::Import { .. } => Level::V3,
                kv::Command::Advance(_) => Level::V5,
            },
        }
    }
}

impl Query {
    /// Returns the lowest level at which every possible leader understands this query.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Query::Get { key: _ }
            | Query::List { prefix: _, after: _, limit: _, keys_only: _ }
            | Query::Lease { lease: _ }
            | Query::Leases { after: _, limit: _ }
            | Query::Name { name: _ }
            | Query::Names { prefix: _, after: _, limit: _ } => Level::V1,
            Query::Index => Level::V4,
        }
    }
}

fn fence_level(fence: Option<&Fence>) -> Level {
    match fence {
        None | Some(Fence { name: _, token: _ }) => Level::V1,
    }
}

fn op_level(op: &Op) -> Level {
    match op {
        Op::Put { key: _, value: _, lease: _ } | Op::Delete { key: _ } | Op::Get { key: _ } => {
            Level::V1
        }
    }
}

fn compare_level(Compare { key: _, subject, relation }: &Compare) -> Level {
    match (subject, relation) {
        (
            Subject::CreateRevision(_)
            | Subject::ModRevision(_)
            | Subject::Version(_)
            | Subject::Value(_),
            Relation::Equal | Relation::NotEqual | Relation::Less | Relation::Greater,
        ) => Level::V1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_of_released_levels_do_not_change() {
        let released = "Limits { key_bytes: 4096, value_bytes: 524288, keys: 1048576, bytes: 268435456, \
            ops: 128, read_bytes: 1048576, leases: 65536, per_lease: 4096, min_ttl_ms: 500, \
            max_ttl_ms: 86400000, names: 16384, candidates: 256 }";
        for level in [Level::V1, Level::V2] {
            assert_eq!(alloc::format!("{:?}", level.limits()), released);
        }
    }

    #[test]
    fn every_level_up_to_the_latest_has_its_number() {
        for number in 0..=u8::MAX {
            let is_valid = (1..=Level::LATEST.number()).contains(&number);
            assert_eq!(Level::from_number(number).map(Level::number), is_valid.then_some(number));
        }
    }
}

//! Ranges, past revisions, nested transactions and compaction. Feature level 3.
//!
//! The semantics are those of etcd's v3 API, except that below level 4 every log entry takes a
//! revision. These requests never see or change the keys below [`RESERVED_PREFIX`].
//!
//! **Reads do not use the machine's thread.** They run on a copy-on-write clone of the registry:
//! see [`Registry::select`] and [`Watches`]. A read inside a transaction returns such a clone. It is
//! made only on the requester's node, which takes the result from its own registry, so no result has
//! to fit in a message.

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::keys::Value;
use super::{ApplyContext, Item, Refusal, Registry};

mod election;
mod select;
#[cfg(test)]
mod tests;
mod txn;
mod watches;

pub use super::command::kv::{Branch, Command, Compare, Op, Operand, Put, Select, SortBy, Txn};
pub use super::command::ranges::{Keys, RESERVED_PREFIX};
pub use super::level::v3::{
    CHOSEN_LEASES, MAX_KEY_BYTES, MAX_KEYS, MAX_LEASES, MAX_TTL_MS, MAX_VALUE_BYTES,
};
pub use election::Rank;
pub use select::{PendingRead, Selection};
pub use txn::Outcome;
pub use watches::{KeyEvent, MAX_WATCHES, Update, Watch, WatchError, Watches};

/// Revisions stay below this, so that JSON parsers that use doubles read them exactly.
pub const MAX_REVISION: u64 = 1 << 53;

/// The limits on a registry's size. They are in the log, because they decide what is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Quota {
    /// Maximum total size of the current keys and values, in bytes.
    pub bytes: u64,
    /// Maximum memory for the history, in bytes. The oldest revisions are dropped beyond it.
    pub history_bytes: u64,
    /// Age in milliseconds beyond which revisions are dropped, except for the newest
    /// [`MAX_HISTORY_BYTES`](super::MAX_HISTORY_BYTES).
    pub history_ms: u64,
}

impl Default for Quota {
    /// Kubernetes needs ten minutes of history.
    fn default() -> Quota {
        Quota { bytes: 4 << 30, history_bytes: 2 << 30, history_ms: 15 * 60_000 }
    }
}

/// The result of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Reply {
    /// The revision at which the command took effect.
    pub revision: u64,
    /// For a transaction, an [`Outcome::Branch`] and then the outcome of each operation that ran,
    /// depth first.
    pub outcomes: Vec<Outcome>,
}

/// The reason why a request was refused. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Error {
    /// A reason that the other commands have too.
    Refused(Refusal),
    /// The revision is no longer retained.
    Compacted {
        /// The oldest revision that is.
        oldest: u64,
    },
    /// The revision does not exist yet.
    FutureRevision {
        /// The registry's revision.
        current: u64,
    },
    /// A put is to keep the value or lease of a key that does not exist.
    KeyNotFound,
    /// The key is below [`RESERVED_PREFIX`].
    Reserved,
    /// A lease with this id exists.
    LeaseExists,
    /// The lease id is not above [`CHOSEN_LEASES`].
    BadLeaseId,
    /// A nested transaction is missing or is used twice, or imported keys are out of order or have
    /// impossible revisions.
    Malformed,
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        Error::Refused(refusal)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused(refusal) => refusal.fmt(f),
            Error::Compacted { oldest } => {
                write!(f, "the revision has been compacted: the oldest retained one is {oldest}")
            }
            Error::FutureRevision { current } => {
                write!(f, "the revision does not exist yet: the registry is at {current}")
            }
            Error::KeyNotFound => {
                f.write_str("the key does not exist, so it has no value or lease to keep")
            }
            Error::Reserved => f.write_str("keys that begin with `.quorate/` are reserved"),
            Error::LeaseExists => f.write_str("a lease with this id already exists"),
            Error::BadLeaseId => write!(f, "a chosen lease id must be above {CHOSEN_LEASES}"),
            Error::Malformed => {
                f.write_str("the request's nesting, order or revisions are invalid")
            }
        }
    }
}

impl core::error::Error for Error {}

impl Registry {
    /// Returns whether the quota has refused a command and no space has been freed since, or hardly
    /// any space is left. [`Command::SetQuota`] clears the former, even if it changes no limit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let little_bytes = (MAX_VALUE_BYTES as u64).min(self.quota().bytes / 20);
        self.refused_at_room.is_some() || self.room_bytes() < little_bytes
    }

    fn room_bytes(&self) -> u64 {
        self.quota().bytes.saturating_sub(self.bytes)
    }

    pub(super) fn track_refusals(&mut self, turn: &ApplyContext, is_refused: bool) {
        let room = self.room_bytes();
        let is_refused =
            is_refused || matches!(turn.executed, Some(Err(Error::Refused(Refusal::Full))));
        if is_refused && self.has_dense_revisions() {
            self.refused_at_room = Some(room);
        }
        self.refused_at_room.take_if(|before| room > *before);
    }

    pub(super) fn execute_kv(
        &mut self,
        turn: &mut ApplyContext,
        command: &Command,
    ) -> super::Executed {
        let mut outcomes = Vec::new();
        match *command {
            Command::Txn(ref txn) => outcomes = self.execute_txn(turn, txn)?,
            Command::Compact(revision) => self.compact(revision)?,
            Command::Grant { lease, .. } if lease <= CHOSEN_LEASES => {
                return Err(Error::BadLeaseId);
            }
            Command::Grant { lease, .. } if self.leases.contains_key(&lease) => {
                return Err(Error::LeaseExists);
            }
            Command::Grant { lease, ttl_ms, node } => drop(self.grant_lease(lease, ttl_ms, node)?),
            Command::SetQuota { bytes, history_bytes, history_ms } => {
                self.refused_at_room = None;
                let quota = &mut self.versions.quota;
                quota.bytes = bytes.unwrap_or(quota.bytes);
                quota.history_bytes = history_bytes.unwrap_or(quota.history_bytes);
                quota.history_ms = history_ms.unwrap_or(quota.history_ms);
            }
            Command::Import { ref items, ref deleted } => self.import(turn, items, deleted)?,
            Command::Advance(revision) if revision >= MAX_REVISION => return Err(Error::Malformed),
            Command::Advance(revision) => {
                self.revision = self.revision.max(revision);
                self.versions.compacted = self.revision;
            }
        }
        Ok(Reply { revision: self.revision, outcomes })
    }

    fn import(
        &mut self,
        turn: &mut ApplyContext,
        items: &[Item],
        deleted: &[Bytes],
    ) -> Result<(), Error> {
        let is_possible = |item: &Item| {
            let writes = item.mod_revision.checked_sub(item.create_revision);
            let has_version = writes.is_some_and(|more| item.version.wrapping_sub(1) <= more);
            item.create_revision > 0 && item.mod_revision < self.revision && has_version
        };
        if !items.is_sorted_by(|a, b| a.key < b.key) || !items.iter().all(is_possible) {
            return Err(Error::Malformed);
        }
        items.iter().try_for_each(|item| txn::check_put(&item.key, &item.value))?;
        self.check_capacity(items.iter().map(|item| (&item.key, item.value.len(), item.lease)))?;
        for key in deleted.iter().filter(|key| !key.starts_with(RESERVED_PREFIX)) {
            self.delete(turn, key);
        }
        for Item { key, value, create_revision, mod_revision, version, lease } in
            items.iter().cloned()
        {
            self.store(turn, &key, Value { value, create_revision, mod_revision, version, lease });
        }
        self.versions.compacted = self.revision;
        Ok(())
    }

    /// Checks that the leases of these puts exist, and that all of them fit. Each is a key, the
    /// length of its value, and its lease.
    fn check_capacity<'a>(
        &self,
        puts: impl Iterator<Item = (&'a Bytes, usize, Option<u64>)>,
    ) -> Result<(), Refusal> {
        let (limits, mut count, mut growth) = (self.limits(), 0, 0);
        for (key, bytes, lease) in puts {
            count += 1;
            if let Some(id) = lease {
                let lease = self.leases.get(&id).ok_or(Refusal::UnknownLease)?;
                if lease.attachment_count() + count > limits.per_lease {
                    return Err(Refusal::TooManyPerLease);
                }
            }
            let before = self.keys.get(key).map_or(0, |before| key.len() + before.value.len());
            growth += (key.len() + bytes).saturating_sub(before) as u64;
        }
        let is_over_quota = growth > 0 && self.bytes + growth > limits.bytes;
        if is_over_quota || self.keys.len() + count > limits.keys {
            return Err(Refusal::Full);
        }
        Ok(())
    }
}

//! Encoding and decoding of registry snapshots.
//!
//! A snapshot starts with the feature level as its format version. The registry's parts follow,
//! each in key order and written entry by entry, without an intermediate copy. Derived data (a
//! lease's attachments, the timers and the total size) is not stored but rebuilt, so equal
//! registries have equal bytes and a snapshot cannot contradict itself.
//!
//! From level 3 the version is followed by a list of [files](crate::cluster::files). If that is
//! empty, the registry's [`records`] follow. The layout of the lower levels is in [`migrate`].

use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

pub(crate) mod blocks;
mod migrate;
pub(super) mod records;

use blocks::BlockWriter;

use super::history::History;
use super::keys::Value;
use super::leases::{Lease, Timer};
use super::names::Name;
use super::query::{Holder, Item, SteppingDown};
use super::versions::Versions;
use super::{Candidate, Level, Registry, ensure};

/// The encoding of an empty list of files.
const NO_FILES: u8 = 0;

/// The reason why a snapshot cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SnapshotError {
    /// The snapshot has a format version that this software does not support.
    Version(u8),
    /// The bytes are corrupt or are not a snapshot.
    Malformed,
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotError::Version(version) => {
                let latest = Level::LATEST.number();
                write!(
                    f,
                    "the snapshot has format {version}, and this version reads up to {latest}"
                )
            }
            SnapshotError::Malformed => f.write_str("not a valid registry snapshot"),
        }
    }
}

impl core::error::Error for SnapshotError {}

#[derive(Serialize, Deserialize)]
struct LeaseEntry {
    id: u64,
    node: NodeId,
    ttl_ms: u64,
    deadline_ms: u64,
}

impl Registry {
    /// Encodes the whole registry as a snapshot.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = [self.level.number()].to_vec();
        out.reserve(self.bytes as usize + 64 * self.keys.len());
        if self.has_versions() {
            out.push(NO_FILES);
            BlockWriter::append_to(&mut out, |writer| self.write_records(writer));
        } else {
            self.write_parts(&mut out);
        }
        out.into()
    }

    /// Decodes a snapshot that [`encode`](Self::encode) produced.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid snapshot, or have an unsupported version.
    pub fn decode(bytes: &[u8]) -> Result<Registry, SnapshotError> {
        let (&version, rest) = bytes.split_first().ok_or(SnapshotError::Malformed)?;
        let level = Level::from_number(version).ok_or(SnapshotError::Version(version))?;
        if level >= Level::V3 {
            let mut loader = records::RecordLoader::default();
            loader.load(rest.strip_prefix(&[NO_FILES]).ok_or(SnapshotError::Malformed)?)?;
            return loader.finish();
        }
        Registry::from_parts(level, rest)
    }

    /// Builds a registry at `revision` from the `items` that have no lease, with an empty history.
    /// It is at the first level if they fit in that. On failure, returns the reason.
    pub(crate) fn from_items(
        items: impl IntoIterator<Item = Item>,
        revision: u64,
    ) -> Result<Registry, &'static str> {
        let mut registry = Registry { index: revision, revision, ..Registry::default() };
        for item in items.into_iter().filter(|item| item.lease.is_none()) {
            let (key_bytes, value_bytes) = (item.key.len(), item.value.len());
            ensure(item.version > 0 && item.create_revision > 0, "a version or a revision is 0")?;
            ensure(item.mod_revision <= revision, "a key is newer than the first revision")?;
            registry.load_item(item).map_err(|_| "a key occurs twice")?;
            let (first, keys) = (Level::V1.limits(), registry.keys.len());
            let is_small = key_bytes <= first.key_bytes && value_bytes <= first.value_bytes;
            if !is_small || keys > first.keys || registry.bytes > first.bytes {
                registry.level = Level::V3;
            }
            let limits = registry.limits();
            ensure((1..=limits.key_bytes).contains(&key_bytes), "a key is empty or too long")?;
            ensure(value_bytes <= limits.value_bytes, "a value is too long")?;
            ensure(keys <= limits.keys, "there are too many keys")?;
        }
        registry.clear_history();
        registry.validate().map(|()| registry)
    }

    /// Raises a registry that [`from_items`](Self::from_items) has built to the latest level.
    pub(crate) fn at_latest_level(mut self) -> Registry {
        self.level = Level::AUTOMATIC;
        // Nothing precedes the first revision, so a watch may start there, as in etcd.
        if self.revision == 1 {
            self.history = History::default();
            self.versions = Versions::default();
        } else {
            self.clear_history();
        }
        self
    }

    fn load_lease(&mut self, lease: LeaseEntry) -> Result<(), SnapshotError> {
        let LeaseEntry { id, node, ttl_ms, deadline_ms } = lease;
        bug!(snapshots_renew_leases => let deadline_ms = self.clock_ms.saturating_add(ttl_ms));
        self.timers.insert((deadline_ms, Timer::Lease(id)), ());
        reject_duplicate(self.leases.insert(id, Lease::new(node, ttl_ms, deadline_ms)))
    }

    fn load_item(&mut self, item: Item) -> Result<(), SnapshotError> {
        let Item { key, value, create_revision, mod_revision, version, lease } = item;
        if let Some(id) = lease {
            let lease = self.leases.get_mut(&id).ok_or(SnapshotError::Malformed)?;
            lease.keys.insert(key.clone(), ());
        }
        self.bytes += (key.len() + value.len()) as u64;
        let value = Value { value, create_revision, mod_revision, version, lease };
        reject_duplicate(self.keys.insert(key, value))
    }

    fn load_name(
        &mut self,
        name: Bytes,
        holder: Option<Holder>,
        queue: Vec<Candidate>,
    ) -> Result<(), SnapshotError> {
        let holding = holder.iter().map(|holder| (holder.lease, &holder.value));
        let waiting = queue.iter().map(|candidate| (candidate.lease, &candidate.value));
        for (id, value) in holding.chain(waiting) {
            let lease = self.leases.get_mut(&id).ok_or(SnapshotError::Malformed)?;
            reject_duplicate(lease.names.insert(name.clone(), ()))?;
            self.bytes += (name.len() + value.len()) as u64;
        }
        let stepping_down = holder.as_ref().and_then(|holder| holder.stepping_down);
        if let Some(SteppingDown { deadline_ms, .. }) = stepping_down {
            self.timers.insert((deadline_ms, Timer::Name(name.clone())), ());
        }
        reject_duplicate(self.names.insert(name, Name { holder, queue }))
    }
}

/// Fails if an insertion replaced an existing entry, since a snapshot has no duplicate keys.
fn reject_duplicate<T>(before: Option<T>) -> Result<(), SnapshotError> {
    if before.is_none() { Ok(()) } else { Err(SnapshotError::Malformed) }
}

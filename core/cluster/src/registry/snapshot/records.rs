//! A level 3 registry as a sequence of records in [blocks](crate::registry::blocks). Each value is
//! stored once: the history refers to the current and superseded values.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::{LeaseEntry, SnapshotError};
use crate::registry::blocks::{self, BlockWriter};
use crate::registry::history::History;
use crate::registry::keys::Value;
use crate::registry::kv::Quota;
use crate::registry::leases::Lease;
use crate::registry::names::Name;
use crate::registry::versions::{TrimSchedule, Versions};
use crate::registry::{Candidate, Change, Holder, Item, Level, Registry};

/// The records are in the order of these variants, except where noted.
#[derive(Serialize, Deserialize)]
enum Record {
    Head(Head),
    Lease(LeaseEntry),
    Key(Item),
    Name(Bytes, Option<Holder>, Vec<Candidate>),
    Superseded(Bytes, u64, Option<Value>),
    Revision(u64, Vec<StoredChange>),
    End,
    /// Follows the head from level 4.
    Progress {
        index: u64,
        refused_at_room: Option<u64>,
    },
}

#[derive(Serialize, Deserialize)]
struct Head {
    level: u8,
    revision: u64,
    clock_ms: u64,
    oldest: u64,
    aspirants: BTreeSet<NodeId>,
    quota: Quota,
    compacted: u64,
    below: u64,
    next: Option<(u64, u64)>,
    expired: u64,
    ages: Vec<(u64, u64)>,
}

#[derive(Serialize, Deserialize)]
enum StoredChange {
    /// A put of the value that the key had at the end of the revision.
    Put(Bytes),
    Other(Change),
}

impl Registry {
    pub(crate) fn write_records(&self, out: &mut BlockWriter<'_>) -> Option<()> {
        let Versions { quota, compacted, ref schedule, ref superseded, bytes: _ } = self.versions;
        let TrimSchedule { below, next, expired, ref ages } = *schedule;
        out.record(&Record::Head(Head {
            level: self.level.number(),
            revision: self.revision,
            clock_ms: self.clock_ms,
            oldest: self.history.oldest(),
            aspirants: self.aspirants.clone(),
            quota,
            compacted,
            below,
            next,
            expired,
            ages: ages.iter().map(|(revision, at_ms)| (*revision, *at_ms)).collect(),
        }))?;
        if self.has_dense_revisions() {
            let Registry { index, refused_at_room, .. } = *self;
            out.record(&Record::Progress { index, refused_at_room })?;
        }
        for (&id, &Lease { node, ttl_ms, deadline_ms, .. }) in &self.leases {
            out.record(&Record::Lease(LeaseEntry { id, node, ttl_ms, deadline_ms }))?;
        }
        for (key, value) in &self.keys {
            out.record(&Record::Key(value.item(key)))?;
        }
        for (name, Name { holder, queue }) in &self.names {
            out.record(&Record::Name(name.clone(), holder.clone(), queue.clone()))?;
        }
        for ((key, revision), before) in superseded {
            out.record(&Record::Superseded(key.clone(), *revision, before.clone()))?;
        }
        for (revision, changes) in self.history.iter() {
            // Only a key that was put and then deleted has no value at the end of the revision.
            let stored = |change: &Change| match change {
                Change::Put(Item { key, .. }) if self.value_at(key, revision).is_some() => {
                    StoredChange::Put(key.clone())
                }
                other => StoredChange::Other(other.clone()),
            };
            out.record(&Record::Revision(revision, changes.iter().map(stored).collect()))?;
        }
        out.record(&Record::End)
    }
}

/// Builds a registry from the blocks of [`Registry::write_records`].
#[derive(Default)]
pub(crate) struct RecordLoader {
    registry: Registry,
    has_ended: bool,
}

impl RecordLoader {
    /// Loads some whole blocks.
    pub(crate) fn load(&mut self, blocks: &[u8]) -> Result<(), SnapshotError> {
        blocks::read(blocks, |record| self.load_record(record))
    }

    fn load_record(&mut self, record: Record) -> Result<(), SnapshotError> {
        let registry = &mut self.registry;
        if self.has_ended || matches!(record, Record::Head(_)) == registry.has_versions() {
            return Err(SnapshotError::Malformed);
        }
        match record {
            Record::Head(head) => *registry = head.into_registry()?,
            Record::Lease(lease) => registry.load_lease(lease)?,
            Record::Key(item) => registry.load_item(item)?,
            Record::Name(name, holder, queue) => registry.load_name(name, holder, queue)?,
            Record::Superseded(key, revision, before) => {
                registry.versions.insert(key, revision, before);
            }
            Record::Revision(revision, changes) => {
                let change = |stored| match stored {
                    StoredChange::Put(key) => {
                        Some(Change::Put(registry.value_at(&key, revision)?.item(&key)))
                    }
                    StoredChange::Other(change) => Some(change),
                };
                let changes: Option<Vec<Change>> = changes.into_iter().map(change).collect();
                let is_next = revision >= registry.history.after_last_change()
                    && revision <= registry.revision;
                registry.append_history(
                    revision,
                    changes.filter(|_| is_next).ok_or(SnapshotError::Malformed)?,
                );
            }
            Record::End => self.has_ended = true,
            Record::Progress { index, refused_at_room } if registry.has_dense_revisions() => {
                registry.index = index;
                registry.refused_at_room = refused_at_room;
            }
            Record::Progress { .. } => return Err(SnapshotError::Malformed),
        }
        Ok(())
    }

    /// Returns the registry after validating it, since the blocks may come from a peer.
    pub(crate) fn finish(self) -> Result<Registry, SnapshotError> {
        let is_valid = self.has_ended && self.registry.validate().is_ok();
        if is_valid { Ok(self.registry) } else { Err(SnapshotError::Malformed) }
    }
}

impl Head {
    fn into_registry(self) -> Result<Registry, SnapshotError> {
        let Head { level, revision, clock_ms, oldest, aspirants, quota, compacted, .. } = self;
        let level = Level::from_number(level).ok_or(SnapshotError::Version(level))?;
        if level < Level::V3 || !(1..u64::MAX).contains(&revision) {
            return Err(SnapshotError::Malformed);
        }
        let Head { below, next, expired, .. } = self;
        let schedule = TrimSchedule { below, next, expired, ages: self.ages.into_iter().collect() };
        let versions = Versions { schedule, ..Versions::empty_from(compacted, quota) };
        let history = History::from(oldest);
        Ok(Registry {
            // From level 4, validation fails unless a later record has the index.
            index: if level < Level::V4 { revision } else { 0 },
            revision,
            clock_ms,
            history,
            versions,
            aspirants,
            level,
            ..Registry::default()
        })
    }
}

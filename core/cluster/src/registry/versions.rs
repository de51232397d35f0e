//! The superseded values of keys, and how long they are retained. Feature level 3.
//!
//! Each change records the key's previous value, which shares its bytes with the history. A key's
//! value at revision `r` is the previous value of its first change after `r`, or else its current one.
//!
//! Compaction only raises a floor. Later entries free the memory: each about twice what it adds, and
//! a beat somewhat more. Many entries are applied in one step, so a fixed share for each would stall the node.

use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;
use quorate_machine::cow::CowMap;
use serde::{Deserialize, Serialize};

use super::keys::Value;
use super::kv::{Error, Quota};
use super::{Change, Item, MAX_HISTORY_BYTES, Registry, ensure};

/// The memory that a change takes beyond its key and previous value, in bytes.
const CHANGE_BYTES: u64 = 320;

/// Number of changes after which an entry stops dropping revisions.
const MAX_TRIM_CHANGES: usize = 1_024;
quorate_machine::limit!(MAX_TRIM_CHANGES: usize, 1..=16);

/// Number of changes that a beat drops, which takes a few milliseconds. The leader proposes one beat
/// at a time until none are left.
const BEAT_TRIM_CHANGES: usize = 128;
quorate_machine::limit!(BEAT_TRIM_CHANGES: usize, 1..=8);

/// Time between a compaction and the dropping of its revisions, in milliseconds. Watches that are
/// running need it to deliver the last changes before the compaction.
const TRIM_DELAY_MS: u64 = 1_000;

/// Number of revisions whose time is recorded, spread over the retention period.
const AGE_SAMPLES: u64 = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Versions {
    /// By key and revision of each change, the value that it replaced, if there was one.
    pub(super) superseded: CowMap<(Bytes, u64), Option<Value>>,
    /// The memory that the history takes in addition to the current values.
    pub(super) bytes: u64,
    pub(super) quota: Quota,
    /// No read or watch may start below this revision.
    pub(super) compacted: u64,
    pub(super) schedule: TrimSchedule,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TrimSchedule {
    /// The revisions below this one are compacted, and may be dropped.
    pub(super) below: u64,
    /// The log clock time at which `below` rises, and its next value.
    pub(super) next: Option<(u64, u64)>,
    /// The revisions up to this one are older than the retention period.
    pub(super) expired: u64,
    /// Some later revisions, oldest first, each with the log clock time of its entry.
    pub(super) ages: CowMap<u64, u64>,
}

impl Versions {
    pub(super) fn empty_from(compacted: u64, quota: Quota) -> Versions {
        Versions { compacted, quota, ..Versions::default() }
    }

    pub(super) fn insert(&mut self, key: Bytes, revision: u64, before: Option<Value>) {
        let bytes = &mut self.bytes;
        // A key can be put and deleted in one revision. The first change has the previous value.
        self.superseded.get_or_insert_with((key, revision), || {
            *bytes += value_bytes(before.as_ref());
            before
        });
    }
}

fn value_bytes(value: Option<&Value>) -> u64 {
    value.map_or(0, |value| value.value.len() as u64)
}

fn change_bytes(change: &Change) -> u64 {
    let own = match change {
        Change::Put(Item { key, .. }) | Change::Deleted { key } => key.len(),
        Change::Name { name, holder } => {
            name.len() + holder.as_ref().map_or(0, |it| it.value.len())
        }
    };
    CHANGE_BYTES + own as u64
}

impl Change {
    /// Returns the key that has changed, or `None` for a lock.
    #[must_use]
    pub fn key(&self) -> Option<&Bytes> {
        match self {
            Change::Put(Item { key, .. }) | Change::Deleted { key } => Some(key),
            Change::Name { .. } => None,
        }
    }
}

impl Registry {
    /// Returns the limits on the registry's size and history. They apply from level 3.
    #[must_use]
    pub fn quota(&self) -> Quota {
        self.versions.quota
    }

    /// Returns the memory that the history takes in addition to the current values, in bytes. It is
    /// 0 below level 3.
    #[must_use]
    pub fn history_bytes(&self) -> u64 {
        self.versions.bytes
    }

    /// Records the value that the current entry has replaced.
    pub(super) fn supersede(&mut self, key: &Bytes, before: Option<Value>) {
        if self.has_versions() {
            self.versions.insert(key.clone(), self.revision, before);
        }
    }

    /// Returns the value of `key` at a retained revision.
    pub(super) fn value_at(&self, key: &Bytes, revision: u64) -> Option<&Value> {
        let later = (Bound::Excluded((key.clone(), revision)), Bound::Unbounded);
        match self.versions.superseded.range(later).next() {
            Some(((changed, _), before)) if changed == key => before.as_ref(),
            _ => self.keys.get(key),
        }
    }

    /// Checks that the state at `revision` can be read.
    pub(super) fn check_revision(&self, revision: u64) -> Result<(), Error> {
        // The oldest retained change records the state before it.
        let oldest = self.versions.compacted.max(self.history.oldest().saturating_sub(1));
        match revision {
            _ if revision > self.revision => Err(Error::FutureRevision { current: self.revision }),
            _ if revision < oldest => Err(Error::Compacted { oldest }),
            _ => Ok(()),
        }
    }

    pub(super) fn compact(&mut self, revision: u64) -> Result<(), Error> {
        let oldest = self.versions.compacted;
        // The entry itself has taken a revision, which its sender cannot have seen.
        if revision >= self.revision {
            return Err(Error::FutureRevision { current: self.revision - 1 });
        }
        if revision <= oldest && oldest > 0 {
            return Err(Error::Compacted { oldest });
        }
        self.versions.compacted = revision;
        Ok(())
    }

    pub(super) fn append_history(&mut self, revision: u64, changes: Vec<Change>) {
        self.versions.bytes += changes.iter().map(change_bytes).sum::<u64>();
        self.history.append(revision, changes);
    }

    /// Drops some of the revisions that are compacted, too old or beyond the size limit.
    /// `added` is the number of bytes by which the current entry has grown the history.
    pub(super) fn trim_history(&mut self, added: u64, is_beat: bool) {
        self.advance_trim_schedule();
        let goal_bytes = self.versions.bytes.saturating_sub(2 * added);
        let goal_changes = if is_beat { BEAT_TRIM_CHANGES::get() } else { 0 };
        let mut dropped = 0;
        while dropped < MAX_TRIM_CHANGES::get()
            && (self.versions.bytes > goal_bytes || dropped < goal_changes)
            && self.must_trim()
            && let Some((revision, changes)) = self.history.pop_oldest()
        {
            for change in &*changes {
                let superseded = &mut self.versions.superseded;
                let before =
                    change.key().and_then(|key| superseded.remove(&(key.clone(), revision)));
                self.versions.bytes -=
                    change_bytes(change) + value_bytes(before.flatten().as_ref());
            }
            dropped += changes.len();
        }
    }

    fn advance_trim_schedule(&mut self) {
        let (now_ms, Versions { schedule, quota, compacted, .. }) =
            (self.clock_ms, &mut self.versions);
        if let Some((_, below)) = schedule.next.take_if(|(at_ms, _)| *at_ms <= now_ms) {
            schedule.below = below;
        }
        if schedule.below < *compacted {
            schedule.next.get_or_insert((now_ms.saturating_add(TRIM_DELAY_MS), *compacted));
        }
        let age_ms = |at_ms: &u64| now_ms.saturating_sub(*at_ms);
        let last = schedule.ages.last_key_value();
        let is_due = |(revision, at_ms): (&u64, &u64)| {
            *revision < self.revision && age_ms(at_ms) > quota.history_ms / AGE_SAMPLES
        };
        if last.is_none_or(is_due) {
            schedule.ages.insert(self.revision, now_ms);
        }
        while let Some((&revision, at_ms)) = schedule.ages.first_key_value()
            && age_ms(at_ms) > quota.history_ms
        {
            schedule.expired = revision;
            schedule.ages.remove(&revision);
        }
    }

    fn must_trim(&self) -> bool {
        let Versions { bytes, quota, schedule, .. } = &self.versions;
        self.history.first_change().is_some_and(|first| {
            let is_old = first <= schedule.expired && *bytes > MAX_HISTORY_BYTES::get();
            first < schedule.below || is_old || *bytes > quota.history_bytes
        })
    }

    /// Returns the log clock time at which an entry is needed to drop revisions.
    pub(super) fn next_trim_ms(&self) -> Option<u64> {
        if self.has_versions() && self.must_trim() {
            return Some(self.clock_ms);
        }
        let Versions { bytes, quota, schedule, .. } = &self.versions;
        // Below level 4, the beats that pass the time would take revisions.
        let may_expire = self.has_dense_revisions() && *bytes > MAX_HISTORY_BYTES::get();
        let sampled_ms = schedule.ages.first_key_value().map_or(self.clock_ms, |(_, at_ms)| *at_ms);
        let expiry_ms =
            may_expire.then(|| sampled_ms.saturating_add(quota.history_ms).saturating_add(1));
        schedule.next.map(|(at_ms, _)| at_ms).into_iter().chain(expiry_ms).min()
    }

    pub(super) fn validate_versions(&self) -> Result<(), &'static str> {
        if !self.has_versions() {
            return ensure(!self.history.is_too_long(), "the history is too long");
        }
        let Versions { superseded, compacted, .. } = &self.versions;
        let changes = || self.history.iter().flat_map(|(_, changes)| changes);
        let values = superseded.values().map(|before| value_bytes(before.as_ref()));
        let bytes: u64 = changes().map(change_bytes).chain(values).sum();
        ensure(self.versions.bytes == bytes, "the byte count of superseded values is wrong")?;
        ensure(*compacted <= self.revision, "a future revision is compacted")?;
        let retained = self.history.oldest()..=self.revision;
        let is_retained = superseded.keys().all(|(_, revision)| retained.contains(revision));
        ensure(is_retained, "a superseded value has no revision in the history")?;
        let count = changes().filter_map(Change::key).count();
        ensure(superseded.len() <= count, "a superseded value has no change")
    }
}

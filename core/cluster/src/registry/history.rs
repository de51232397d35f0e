//! The history of recent changes by revision, from which watches are served.

use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::cow::CowMap;

use super::command::Change;
use super::query::Item;
use super::{MAX_HISTORY, MAX_HISTORY_BYTES, ensure};

/// The changes of the most recent revisions.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct History {
    revisions: CowMap<u64, Arc<[Change]>>,
    bytes: u64,
    /// The oldest revision from which the history is complete.
    oldest: u64,
}

impl Default for History {
    fn default() -> History {
        History { revisions: CowMap::new(), bytes: 0, oldest: 1 }
    }
}

impl History {
    /// Creates an empty history that is complete from revision `oldest` on.
    pub(super) fn from(oldest: u64) -> History {
        History { oldest, ..History::default() }
    }

    /// Appends a revision, and drops the oldest ones beyond the limits of levels 1 and 2.
    pub(super) fn push(&mut self, revision: u64, changes: Vec<Change>) {
        self.append(revision, changes);
        while self.is_too_long() && self.pop_oldest().is_some() {}
    }

    pub(super) fn is_too_long(&self) -> bool {
        self.revisions.len() > MAX_HISTORY::get() || self.bytes > MAX_HISTORY_BYTES::get()
    }

    pub(super) fn append(&mut self, revision: u64, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.bytes += changes.iter().map(weight).sum::<u64>();
            self.revisions.insert(revision, changes.into());
        }
    }

    pub(super) fn pop_oldest(&mut self) -> Option<(u64, Arc<[Change]>)> {
        let oldest = self.first_change()?;
        let changes = self.revisions.remove(&oldest)?;
        self.bytes -= changes.iter().map(weight).sum::<u64>();
        self.oldest = oldest + 1;
        bug!(dropped_revision_counts_as_known => self.oldest = oldest);
        Some((oldest, changes))
    }

    /// Returns the oldest retained revision that changed something.
    pub(super) fn first_change(&self) -> Option<u64> {
        self.revisions.first_key_value().map(|(revision, _)| *revision)
    }

    /// Returns the first revision from which nothing has changed.
    pub(super) fn after_last_change(&self) -> u64 {
        self.revisions.last_key_value().map_or(self.oldest, |(revision, _)| revision + 1)
    }

    pub(super) fn since(&self, from: u64) -> Result<impl Iterator<Item = (u64, &[Change])>, u64> {
        if from < self.oldest {
            return Err(self.oldest);
        }
        Ok(self.revisions.range(from..).map(|(revision, changes)| (*revision, &changes[..])))
    }

    pub(super) fn oldest(&self) -> u64 {
        self.oldest
    }

    pub(super) fn len(&self) -> usize {
        self.revisions.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &[Change])> {
        self.revisions.iter().map(|(revision, changes)| (*revision, &changes[..]))
    }

    pub(super) fn validate(&self, revision: u64) -> Result<(), &'static str> {
        let bytes: u64 =
            self.revisions.values().flat_map(|changes| changes.iter()).map(weight).sum();
        ensure(self.bytes == bytes, "the history's byte count is wrong")?;
        ensure(
            self.oldest <= revision.saturating_add(1),
            "the history starts after the next revision",
        )?;
        let in_range = |at: &u64| *at >= self.oldest && *at <= revision;
        ensure(
            self.revisions.keys().all(in_range),
            "the history contains a revision outside its range",
        )
    }
}

/// Returns the size of a change's key and value, in bytes.
fn weight(change: &Change) -> u64 {
    let bytes = match change {
        Change::Put(Item { key, value, .. }) => key.len() + value.len(),
        Change::Deleted { key } => key.len(),
        Change::Name { name, holder } => {
            name.len() + holder.as_ref().map_or(0, |holder| holder.value.len())
        }
    };
    bytes as u64
}

//! Model of the history retained for watches: the latest revisions, up to the limits.

use bytes::Bytes;
use quorate_core::cow::CowMap;
use quorate_core::registry::{Change, Item, MAX_HISTORY, MAX_HISTORY_BYTES, Registry};

/// The changes of the last revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HistoryModel {
    revisions: CowMap<u64, Vec<Change>>,
    bytes: u64,
    /// The first revision from which the history is complete.
    oldest: u64,
}

impl Default for HistoryModel {
    fn default() -> HistoryModel {
        HistoryModel { revisions: CowMap::new(), bytes: 0, oldest: 1 }
    }
}

impl HistoryModel {
    /// Copies a registry's history without checking it.
    pub(super) fn of(registry: &Registry) -> HistoryModel {
        let oldest = registry.oldest();
        let mut history = HistoryModel { oldest, ..HistoryModel::default() };
        let retained = registry.changes(oldest).into_iter().flatten();
        retained.for_each(|(revision, changes)| history.happened(revision, changes));
        history
    }

    pub(super) fn happened(&mut self, revision: u64, changes: &[Change]) {
        if changes.is_empty() {
            return;
        }
        self.bytes += bytes(changes);
        self.revisions.insert(revision, changes.to_vec());
        while self.revisions.len() > MAX_HISTORY::get() || self.bytes > MAX_HISTORY_BYTES::get() {
            let first = self.revisions.first_key_value().map(|(at, changes)| (*at, bytes(changes)));
            let Some((first, bytes)) = first else { break };
            self.revisions.remove(&first);
            (self.bytes, self.oldest) = (self.bytes - bytes, first + 1);
        }
    }

    /// Checks that a registry retains the expected history.
    ///
    /// # Errors
    /// Describes the first missing, extra or different revision.
    pub(super) fn compare(&self, registry: &Registry) -> Result<(), String> {
        let HistoryModel { revisions, oldest, .. } = self;
        if registry.oldest() != *oldest {
            let is = registry.oldest();
            return Err(format!(
                "the oldest retained revision must match the model: expected {oldest}, found {is}"
            ));
        }
        let mut expected = revisions.iter();
        for (revision, changes) in registry.changes(*oldest).into_iter().flatten() {
            let should = expected.next();
            let same = |(at, should): (&u64, &Vec<Change>)| {
                *at == revision && by_subject(should) == by_subject(changes)
            };
            if !should.is_some_and(same) {
                return Err(format!(
                    "the retained history must match the model: expected {should:?}, found \
                     revision {revision} with {changes:?}"
                ));
            }
        }
        expected.next().map_or(Ok(()), |lost| {
            Err(format!(
                "the retained history must match the model: (revision, changes) {lost:?} is missing"
            ))
        })
    }
}

/// Sorts changes by key or lock, preserving the order within each. The order between different ones
/// is unspecified.
pub(crate) fn by_subject(changes: &[Change]) -> Vec<&Change> {
    let subject = |change: &&Change| match change {
        Change::Put(Item { key, .. }) | Change::Deleted { key } => (false, Bytes::clone(key)),
        Change::Name { name, .. } => (true, name.clone()),
    };
    let mut changes: Vec<&Change> = changes.iter().collect();
    changes.sort_by_key(subject);
    changes
}

fn bytes(changes: &[Change]) -> u64 {
    let bytes = |change: &Change| match change {
        Change::Put(Item { key, value, .. }) => key.len() + value.len(),
        Change::Deleted { key } => key.len(),
        Change::Name { name, holder } => {
            name.len() + holder.as_ref().map_or(0, |holder| holder.value.len())
        }
    };
    changes.iter().map(bytes).sum::<usize>() as u64
}

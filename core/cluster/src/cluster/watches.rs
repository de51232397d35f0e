//! Watches. Each is a cursor into the registry's history, with a flow-control window for its
//! watcher.

use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;

use super::message::{Event, WatchEnd, WatchUpdate};
use super::{Cluster, MAX_WATCHES, Step, WINDOW};
use crate::registry::{Change, Target};

/// The active watches on a node.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Watches {
    watches: SortedMap<u64, Watch>,
    /// The revision up to which all watches with window space have been notified.
    pumped: u64,
    /// Whether some watch's cursor may be before `pumped`.
    behind: bool,
}

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct Watch {
    target: Target,
    /// The next revision to examine.
    from: u64,
    unacknowledged: usize,
}

impl Watches {
    pub(super) fn len(&self) -> usize {
        self.watches.len()
    }

    pub(super) fn taken(&mut self, watch: u64, count: usize) {
        if let Some(watch) = self.watches.get_mut(&watch) {
            bug!(last_update_told_again => if watch.unacknowledged == WINDOW::get() { watch.from -= 1 });
            watch.unacknowledged = watch.unacknowledged.saturating_sub(count);
            self.behind = true;
        }
    }

    pub(super) fn end(&mut self, watch: u64) {
        self.watches.remove(&watch);
    }

    /// Ends all watches because this node no longer has the registry's data.
    pub(super) fn end_all(&mut self, step: &mut Step<'_>) {
        for (watch, _) in core::mem::take(self).watches {
            step.emit_now(Event::Watched { watch, update: WatchUpdate::Ended(WatchEnd::NoData) });
        }
    }
}

impl Cluster {
    pub(super) fn watch(
        &mut self,
        step: &mut Step<'_>,
        watch: u64,
        target: Target,
        from: Option<u64>,
    ) {
        let data = self.stores_data() && self.halted.is_none() && self.suspension.is_none();
        let mut emit = |update| step.emit_now(Event::Watched { watch, update });
        if !data {
            self.watches.end(watch);
            return emit(WatchUpdate::Ended(WatchEnd::NoData));
        }
        let watches = &mut self.watches.watches;
        if watches.len() >= MAX_WATCHES::get() && !watches.contains_key(&watch) {
            return emit(WatchUpdate::Ended(WatchEnd::TooMany));
        }
        let from = from.unwrap_or(self.registry.revision() + 1);
        let oldest = self.registry.oldest();
        bug!(compaction_passed_over_in_silence => let oldest = 0);
        if from < oldest {
            watches.remove(&watch);
            return emit(WatchUpdate::Compacted { oldest });
        }
        emit(WatchUpdate::Began { from });
        watches.insert(watch, Watch { target, from, unacknowledged: 0 });
        self.watches.behind = true;
    }

    /// Delivers new changes to the watches, as far as each one's window allows.
    pub(super) fn pump(&mut self, step: &mut Step<'_>) {
        let revision = self.registry.revision();
        if revision == self.watches.pumped && !self.watches.behind {
            return;
        }
        (self.watches.pumped, self.watches.behind) = (revision, false);
        let registry = &self.registry;
        self.watches.watches.retain(|&id, watch| {
            bug!(compaction_passed_over_in_silence => watch.from = watch.from.max(registry.oldest()));
            let Ok(history) = registry.changes(watch.from) else {
                let update = WatchUpdate::Compacted { oldest: registry.oldest() };
                step.emit_now(Event::Watched { watch: id, update });
                return false;
            };
            for (revision, changes) in history {
                if watch.unacknowledged >= WINDOW::get() {
                    return true;
                }
                watch.from = revision + 1;
                let matching = changes.iter().filter(|change| watch.target.matches(change));
                let changes: Vec<Change> = matching.cloned().collect();
                if !changes.is_empty() {
                    watch.unacknowledged += 1;
                    let update = WatchUpdate::Changed { revision, changes };
                    step.emit_now(Event::Watched { watch: id, update });
                }
            }
            bug!(watches_from_ahead_go_back => watch.from = revision + 1);
            watch.from = watch.from.max(revision + 1);
            true
        });
    }
}

//! Checks a node's snapshots and watches against the limits in `docs/protocols/cluster.md`.
//!
//! - In every role, a snapshot replaces entries once they are numerous and large enough, and not
//!   before. The newest entries are retained for lagging followers. The host encodes one snapshot
//!   at a time.
//! - A watch receives changes in the step that applies them, up to its window. It ends when the
//!   node no longer has data, and receives nothing afterwards.

use quorate_core::cluster::{
    COMPACT_BYTES, Cluster, Command, Config, Event, KEEP_BYTES, Role, WINDOW, WatchEnd, WatchUpdate,
};
use quorate_core::log::{Entry, Payload};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::registry::Target;

use super::ClusterChecker;
use super::step::{Step, keeps_data};
use super::unless;

/// A node's progress towards its next snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct CompactionTracker {
    config: Config,
    /// The revision at which a snapshot became due.
    due: Option<u64>,
    /// The id of the encoding that the host is working on.
    encodes: Option<u64>,
    /// Total size of all entries that have been in the journal.
    bytes: usize,
    /// Number of snapshots that the node has taken.
    pub(super) made: u64,
}

/// An active watch.
#[derive(Clone, Debug)]
pub(super) struct Watch {
    target: Target,
    /// The first revision that the watch may not have received.
    next: u64,
    untaken: usize,
}

/// The watches of a node.
pub(super) type Watches = SortedMap<u64, Watch>;

impl CompactionTracker {
    pub(super) fn new(config: Config) -> CompactionTracker {
        CompactionTracker { config, ..CompactionTracker::default() }
    }

    pub(super) fn has(&mut self, entries: &[Entry]) {
        for entry in entries {
            if let Payload::Data(data) = &entry.payload {
                self.bytes += data.len();
            }
        }
    }

    pub(super) fn judge(&mut self, step: &Step, cluster: &Cluster) -> Result<(), String> {
        let Config { compact_entries: most, keep_entries: keep, .. } = self.config;
        let (revision, base) = (cluster.registry().revision(), cluster.log().base().index);
        let own = step.snapshot.is_some_and(|(at, _)| at.index > 0) && step.jump().is_none();
        self.made += u64::from(own);
        if step.ceases() || step.jump().is_some() {
            (self.due, self.encodes) = (None, None);
        } else if let Some((at, bytes)) = step.snapshot.filter(|(at, _)| at.index > 0) {
            let ripe = step.before.base + most <= at.index && at.index + keep <= revision;
            unless(
                ripe || self.bytes as u64 >= KEEP_BYTES::get().min(COMPACT_BYTES::get()),
                "compaction must wait for its threshold and retain the newest entries, but it dropped entries early",
            )?;
            unless(
                bytes > 0 || !keeps_data(cluster),
                "the snapshot of a member that stores data must not be empty, but it is",
            )?;
        }
        if let Some(Command::Encoded { ticket, .. }) = step.command() {
            let wanted = self.encodes.take_if(|wanted| wanted == ticket).is_some();
            let data = step.snapshot.is_some_and(|(_, bytes)| bytes > 0);
            unless(
                wanted == data || step.ceases(),
                "a node must write a snapshot exactly for the encoding that it is waiting for, but did otherwise",
            )?;
        }
        for event in &step.said {
            if let Event::Encode { ticket, .. } = event {
                unless(
                    self.encodes.replace(*ticket).is_none(),
                    "a node may have only one snapshot being encoded, but it requested a second",
                )?;
            }
        }
        if self.encodes.is_some() || base != step.before.base {
            self.due = None;
        } else if revision > step.before.revision {
            let (entries, state) = (revision - base, cluster.registry().size().1);
            if entries >= 16 * most || entries >= most && 64 * entries >= state / 2 {
                let due = *self.due.get_or_insert(revision);
                return unless(
                    revision < due + keep.max(1),
                    "a node must take a snapshot once its log exceeds the compaction threshold, but did not",
                );
            }
        }
        Ok(())
    }
}

impl ClusterChecker {
    pub(super) fn watches(&mut self, step: &Step, cluster: &Cluster) -> Result<(), String> {
        let silent = self.is_suspended || self.is_halted;
        match step.command() {
            Some(Command::Watch { watch, target, from }) => {
                let next = from.unwrap_or(step.before.revision + 1);
                let oldest = cluster.registry().oldest();
                let due = match () {
                    () if silent || !step.before.keeps_data => WatchUpdate::Ended(WatchEnd::NoData),
                    () if next < oldest => WatchUpdate::Compacted { oldest },
                    () => WatchUpdate::Began { from: next },
                };
                let due = Event::Watched { watch: *watch, update: due };
                unless(
                    step.said.contains(&due),
                    "a new watch must first receive Began, Compacted or Ended, as the node's state requires, but did not",
                )?;
                self.watches.insert(*watch, Watch { target: target.clone(), next, untaken: 0 });
            }
            Some(Command::Taken { watch, count }) => {
                let watch = self.watches.get_mut(watch).into_iter();
                watch.for_each(|watch| watch.untaken = watch.untaken.saturating_sub(*count));
            }
            Some(Command::Unwatch(watch)) => drop(self.watches.remove(watch)),
            _ => {}
        }
        let blank = cluster.role() == Role::Witness
            && cluster.log().settled_members().witnesses.contains(&step.me);
        for event in &step.said {
            let Event::Watched { watch: name, update } = event else { continue };
            let watch = self
                .watches
                .get_mut(name)
                .ok_or("a watch must receive nothing after it ends, but it received an update")?;
            match update {
                WatchUpdate::Began { .. } => {}
                WatchUpdate::Changed { revision, .. } => {
                    (watch.next, watch.untaken) = (revision + 1, watch.untaken + 1);
                    unless(
                        watch.untaken <= WINDOW::get(),
                        "a watch may have at most a window of unacknowledged updates, but it has more",
                    )?;
                }
                WatchUpdate::Compacted { .. } | WatchUpdate::Ended(_) => {
                    self.watches.remove(name);
                }
            }
        }
        let none = silent || blank || self.cluster.is_none();
        unless(
            self.watches.is_empty() || !none,
            "a node without data must end its watches, but some are still open",
        )?;
        let registry = cluster.registry();
        let behind = |it: &&mut Watch| it.untaken < WINDOW::get() && it.next <= registry.revision();
        for watch in self.watches.values_mut().filter(behind) {
            let since = registry.changes(watch.next.max(registry.oldest())).into_iter().flatten();
            let missed = since.flat_map(|(_, all)| all).any(|it| watch.target.matches(it));
            unless(
                !missed,
                "a watch with space in its window must receive applied changes in the same step, but missed one",
            )?;
            watch.next = registry.revision() + 1;
        }
        Ok(())
    }
}

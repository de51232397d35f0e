//! Gets the [directories](crate::definition::partition_data) of the partitions that this node has claimed.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;

use quorate_machine::Time;

use super::{Order, PartitionStage, ProgramState, Ring, RingContext};
use crate::definition::partition_data::{DirectoryId, Location, MAX_TRANSFERS, Progress, Source};

/// Delay before a failed transfer is retried, in milliseconds. It doubles up to the second value.
const RETRY_MS: (u64, u64) = (500, 8_000);

/// A partition's directory that is not ready yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Transfer {
    /// The location at the time of the claim.
    from: Option<Location>,
    phase: Phase,
    unavailable_since: Option<Time>,
    backoff_ms: u64,
    /// The progress or the last failure, for operators.
    status: String,
}

#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Queued,
    Backoff(Time),
    Running(u64, DirectoryId),
    /// The new location is being written to the registry.
    Committing(DirectoryId),
}

impl Transfer {
    pub(super) fn new(from: Option<Location>) -> Transfer {
        Transfer { from, ..Transfer::default() }
    }

    pub(super) fn to_commit(&self) -> Option<DirectoryId> {
        if let Phase::Committing(directory) = self.phase { Some(directory) } else { None }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        if let Phase::Backoff(until) = self.phase { Some(until) } else { None }
    }

    /// The host cancels transfers when it stops the program.
    pub(super) fn on_program_exit(&mut self) {
        if let Phase::Running(..) = self.phase {
            self.phase = Phase::Queued;
        }
    }

    /// Returns where to get the directory now, or `None` to wait.
    fn source(&mut self, here: &RingContext<'_>) -> Option<Source> {
        let Some(from) = self.from else { return Some(Source::Empty) };
        let node = from.node.0;
        // A node that is shutting down still reports its instance.
        if node == here.me || here.view.is_up(node) || here.view.report(here.name, node).is_some() {
            return Some(if node == here.me { Source::Local } else { Source::Remote(from) });
        }
        self.backoff_ms = 0;
        self.on_unavailable(&format!("node {} is down", node.short()), here);
        None
    }

    fn on_unavailable(&mut self, why: &str, here: &RingContext<'_>) {
        let since = *self.unavailable_since.get_or_insert(here.now);
        let app = here.view.app(here.name);
        match app.and_then(|app| app.definition.partition_data.as_ref()?.discard_after) {
            Some(limit) if since.after_ms(limit.0) <= here.now => {
                *self =
                    Transfer { phase: Phase::Backoff(here.now.after_ms(1)), ..Transfer::new(None) };
            }
            Some(limit) => self.retry(format!("{why}; it starts empty after {limit}"), here.now),
            None => self.retry(
                format!("{why}; to start without the data, set `partition_data.discard_after`"),
                here.now,
            ),
        }
    }

    fn retry(&mut self, why: String, now: Time) {
        self.backoff_ms = (2 * self.backoff_ms).clamp(RETRY_MS.0, RETRY_MS.1);
        (self.phase, self.status) = (Phase::Backoff(now.after_ms(self.backoff_ms)), why);
    }
}

impl Ring {
    pub(super) fn start_transfers(&mut self, here: &RingContext<'_>, out: &mut VecDeque<Order>) {
        let transfers = self.owned.values().filter_map(|it| it.transfer.as_ref());
        let mut running = transfers.filter(|it| matches!(it.phase, Phase::Running(..))).count();
        for (&partition, owned) in &mut self.owned {
            let Some(transfer) = &mut owned.transfer else { continue };
            if transfer.deadline().is_some_and(|until| until <= here.now) {
                transfer.phase = Phase::Queued;
            }
            let is_wanted =
                self.program == ProgramState::Serves && owned.stage == PartitionStage::Owned;
            if is_wanted
                && matches!(transfer.phase, Phase::Queued)
                && let Some(source) = transfer.source(here)
                && running < MAX_TRANSFERS::get()
            {
                let token = owned.token;
                let directory = match transfer.from {
                    Some(from) if source == Source::Local => from.directory,
                    Some(from) => DirectoryId { token, ..from.directory },
                    None => DirectoryId { partition, lineage: token, token },
                };
                (running, self.runs) = (running + 1, self.runs + 1);
                transfer.phase = Phase::Running(self.runs, directory);
                out.push_back(Order::Prepare { run: self.runs, directory, source });
            }
        }
    }

    pub(crate) fn on_progress(
        &mut self,
        (run, directory): (u64, DirectoryId),
        progress: Progress,
        here: &RingContext<'_>,
    ) {
        let Some(owned) = self.owned.get_mut(&directory.partition) else { return };
        let is_current = |it: &&mut Transfer| matches!(it.phase, Phase::Running(of, to) if (of, to) == (run, directory));
        let Some(transfer) = owned.transfer.as_mut().filter(is_current) else { return };
        if !matches!(progress, Progress::Unavailable(_)) {
            transfer.unavailable_since = None;
        }
        match progress {
            Progress::Received(done, total) => {
                transfer.status =
                    format!("received {} of {} MB", done / 1_000_000, total.div_ceil(1_000_000));
            }
            Progress::Done if transfer.from.is_some_and(|it| it.directory == directory) => {
                owned.transfer = None;
            }
            Progress::Done => {
                transfer.phase = Phase::Committing(directory);
                bug!(partition_location_is_not_recorded => drop(owned.transfer.take_if(|it| it.from.is_some())));
            }
            Progress::Unavailable(why) => transfer.on_unavailable(&why, here),
            Progress::Failed(why) => transfer.retry(why, here.now),
        }
    }

    /// Returns the number of directories on this node that their next owners have yet to copy.
    pub(super) fn count_outgoing(&self, here: &RingContext<'_>) -> usize {
        let stored = here.view.ring(here.name).into_iter().flat_map(|ring| ring.stored_on(here.me));
        stored
            .filter(|it| {
                self.owned.get(it).is_none_or(|owned| owned.stage != PartitionStage::Owned)
            })
            .count()
    }

    /// Returns whether some transfer has failed repeatedly.
    pub(crate) fn is_transfer_failing(&self) -> bool {
        self.owned
            .values()
            .any(|it| it.transfer.as_ref().is_some_and(|it| it.backoff_ms > RETRY_MS.0))
    }

    /// Describes the transfers that are slow or failing, or returns an empty string.
    pub(crate) fn transfer_status(&self) -> String {
        let all = || {
            self.owned.iter().filter_map(|(partition, it)| Some((partition, it.transfer.as_ref()?)))
        };
        all()
            .filter(|(_, it)| !it.status.is_empty())
            .max_by_key(|(_, it)| it.backoff_ms)
            .map_or_else(String::new, |(partition, it)| {
                let others = Some(all().count() - 1)
                    .filter(|it| *it > 0)
                    .map(|it| format!(" (and {it} more)"));
                format!(
                    "partition {partition}{} waits for its data: {}",
                    others.unwrap_or_default(),
                    it.status
                )
            })
    }
}

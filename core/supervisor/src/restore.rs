//! Decides to which time each database of an application is restored.
//!
//! A node records restore points some seconds apart, and for each database separately. The file
//! archive and the volumes are therefore restored first, and the databases then go back to the time up to which
//! those are complete, so that no row refers to a missing file. The points from just before a release need no
//! such margin: no program ran while they were recorded.

use quorate_apps::definition::release::Releases;
use quorate_machine::NodeId;
use quorate_replication::timeline::resolution_ms;

const HOUR_MS: u64 = 3_600_000;

/// The times of one restore, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub struct RestoreTimes {
    requested_ms: u64,
    now_ms: u64,
    next_ms: u64,
    /// Every restore point so far has all changes up to this time.
    complete_ms: u64,
    is_exact: bool,
    /// Restore points before this time may be an hour apart.
    hourly_until_ms: u64,
    /// The period of which the next database keeps one restore point, if it has tiers of its own.
    period_ms: u64,
}

impl RestoreTimes {
    /// Begins a restore to `requested_ms` from the history of `node`.
    #[must_use]
    pub fn new(releases: Option<&Releases>, node: NodeId, requested_ms: u64, now_ms: u64) -> Self {
        let is_exact = releases.and_then(|all| all.node_at(requested_ms)) == Some(node);
        bug!(exact_restore_gets_a_margin => let is_exact = false);
        let (next_ms, complete_ms) = (requested_ms, requested_ms);
        RestoreTimes {
            requested_ms,
            now_ms,
            next_ms,
            complete_ms,
            is_exact,
            hourly_until_ms: 0,
            period_ms: 0,
        }
    }

    /// Notes that the restore points before `until_ms` may be an hour apart.
    pub fn on_hourly_points(&mut self, until_ms: u64) {
        self.hourly_until_ms = self.hourly_until_ms.max(until_ms);
    }

    /// Notes that the next database keeps only the last restore point of each `period_ms` around that time.
    pub fn set_period(&mut self, period_ms: u64) {
        self.period_ms = period_ms;
    }

    /// Returns the requested time, if this node has the exact state at it.
    #[must_use]
    pub fn exact_ms(&self) -> Option<u64> {
        self.is_exact.then_some(self.requested_ms)
    }

    /// Returns the time to which the next database is restored.
    #[must_use]
    pub fn next_ms(&self) -> u64 {
        self.next_ms
    }

    /// Returns the maximum distance between the restore points around [`next_ms`](Self::next_ms).
    #[must_use]
    pub fn resolution_ms(&self) -> u64 {
        if self.next_ms < self.hourly_until_ms {
            return HOUR_MS + resolution_ms(0);
        }
        resolution_ms(self.now_ms.saturating_sub(self.next_ms))
            .max(self.period_ms + resolution_ms(0))
    }

    /// Returns the time by which any change up to [`next_ms`](Self::next_ms) has been recorded, or the
    /// present if that is earlier.
    #[must_use]
    pub fn recorded_by_ms(&self) -> u64 {
        self.now_ms.min(self.next_ms + self.resolution_ms())
    }

    /// Notes the times of the next database's restore points for [`next_ms`](Self::next_ms) and, if it
    /// has one, for [`recorded_by_ms`](Self::recorded_by_ms).
    pub fn on_points(&mut self, has_files: bool, point_ms: u64, later_point_ms: Option<u64>) {
        if self.is_exact {
            return;
        }
        let is_latest = later_point_ms == Some(point_ms);
        let checked_ms = if is_latest { self.recorded_by_ms() } else { self.next_ms };
        let complete_ms = checked_ms.saturating_sub(self.resolution_ms()).max(point_ms);
        self.complete_ms = self.complete_ms.min(complete_ms);
        if has_files {
            self.next_ms = complete_ms;
        }
    }

    /// Makes the releases run again whose changes a restored database may lack. `build` is the
    /// application's current one.
    pub fn undo_releases(&self, releases: &mut Releases, build: u64) {
        releases.undo_since(self.requested_ms, build);
        releases.repeat_unfinished_at(self.complete_ms);
    }
}

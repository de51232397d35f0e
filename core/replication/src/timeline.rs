//! The periods for which the recorded states of a database are valid.
//!
//! A state's timestamp is not enough: the node may have been down or out of sync afterwards, and
//! its clock may have been stepped. So the node records the intervals in which it followed the
//! database, and refuses a restore to any other time.

use alloc::vec::Vec;

use quorate_machine::{Time, WallTime};
use serde::{Deserialize, Serialize};

use crate::Position;

/// Interval between a host's checks of the database, in milliseconds.
pub const CHECK_INTERVAL_MS: u64 = 10_000;
/// Maximum number of intervals. The oldest are dropped.
const MAX_INTERVALS: usize = 1_000;
quorate_machine::limit!(MAX_INTERVALS: usize, 2..=8);
/// Time that an interval also covers after its end: the period between two checks, plus a second
/// for the check itself.
const GRACE_MS: u64 = CHECK_INTERVAL_MS + 1_000;
/// Two checks further apart than this leave a gap, unless nothing was committed in between.
const MAX_STEP_MS: u64 = 30_000;
/// The wall clock was stepped if it has drifted further than this from the monotonic clock between two checks.
const MAX_DRIFT_MS: u64 = 2_000;

/// Number of stops whose states stay exact.
const MAX_STOPS: usize = 16;

/// A recorded state: its number, and its time in milliseconds since the Unix epoch.
pub type State = (u64, u64);

/// A period during which this node was in sync and its clock was not stepped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Interval {
    from_ms: u64,
    to_ms: u64,
    /// The numbers of the interval's first and last state.
    first: u64,
    last: u64,
    /// The replication position at the interval's end: transaction ID and checksum.
    position: (u64, u64),
}

/// A later end for a timeline's last interval, from a check that has found nothing new. The host may store
/// it in place of the timeline. Losing it only makes the timeline end earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Extension(Interval);

/// Returns when the check after one at `now` is due. Those of idle replicas are due together, so that one
/// write stores all their extensions.
#[must_use]
pub fn next_check(now: Time, is_idle: bool) -> Time {
    let latest = now.after_ms(CHECK_INTERVAL_MS);
    if is_idle { Time(latest.0 - latest.0 % (CHECK_INTERVAL_MS * 1_000)) } else { latest }
}

/// One check of the database by an in-sync replica. See [`Recorder::check`].
#[derive(Clone, Copy, Debug)]
pub struct Check {
    now_ms: u64,
    /// Monotonic time since the previous check; `None` if the replica was closed or out of sync in between.
    elapsed_ms: Option<u64>,
    /// The number of the recorded state that the database is in.
    state: u64,
    position: (u64, u64),
}

/// What an open replica remembers between its checks. After a failure to store a state or the
/// timeline, the host starts again with a new one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Recorder {
    position: Option<Position>,
    checked_at: Option<Time>,
}

impl Recorder {
    /// Records that the replica may be missing acknowledged commits.
    pub fn on_out_of_sync(&mut self) {
        self.checked_at = None;
    }

    /// Returns whether the host must record the database's state before a check at `position`.
    #[must_use]
    pub fn needs_state(&self, position: Position) -> bool {
        self.position != Some(position)
    }

    /// Returns the check for [`Timeline::observe`] of an in-sync replica whose pages are those of
    /// the recorded `state`. The clock of `now` must keep running while the machine is suspended.
    pub fn check(&mut self, now: Time, wall: WallTime, state: u64, position: Position) -> Check {
        self.position = Some(position);
        let elapsed_ms = self.checked_at.replace(now).map(|before| now.since_us(before) / 1_000);
        Check { now_ms: wall.0, elapsed_ms, state, position: (position.txid, position.checksum) }
    }
}

/// The intervals in which this node followed a database. See the [module documentation](self).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Timeline {
    /// States up to this number were recorded by a version that did not record intervals.
    legacy: u64,
    intervals: Vec<Interval>,
    /// The times of the latest checks after which the application was stopped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stops_ms: Vec<u64>,
}

impl Timeline {
    /// Returns an empty timeline. States up to number `legacy` are found by their timestamps alone.
    #[must_use]
    pub fn new(legacy: u64) -> Timeline {
        Timeline { legacy, intervals: Vec::new(), stops_ms: Vec::new() }
    }

    /// Notes that the application has stopped in the state of the last check.
    pub fn note_stop(&mut self) {
        self.stops_ms.extend(self.intervals.last().map(|last| last.to_ms));
        self.stops_ms.drain(..self.stops_ms.len().saturating_sub(MAX_STOPS));
    }

    /// Returns the times whose states must not be merged with later ones. A file may have been changed by hand
    /// after a stop, and the history then has the only copy of the state before.
    #[must_use]
    pub fn exact_times_ms(&self) -> &[u64] {
        &self.stops_ms
    }

    /// Applies a stored extension, unless the timeline has changed since in another way.
    pub fn extend(&mut self, Extension(extended): Extension) {
        if let Some(last) = self.intervals.last_mut()
            && extended == (Interval { to_ms: extended.to_ms, ..*last })
        {
            last.to_ms = last.to_ms.max(extended.to_ms);
        }
    }

    /// Extends the last interval up to this check, or starts a new one. Returns the change if the replica
    /// was idle. Otherwise the host must store the timeline.
    pub fn observe(&mut self, check: Check) -> Option<Extension> {
        let Check { now_ms, elapsed_ms, state, position } = check;
        if self.intervals.last().is_some_and(|last| last.last > state) {
            // The states were deleted externally, and their numbering has restarted.
            *self = Timeline::new(0);
        }
        if let Some(last) = self.intervals.last_mut() {
            let expected_ms = elapsed_ms.map(|elapsed| last.to_ms + elapsed);
            let is_stepped = expected_ms.is_some_and(|it| it.abs_diff(now_ms) > MAX_DRIFT_MS);
            // Compare positions, not just pages: rows may have been inserted and deleted again.
            let is_prompt = elapsed_ms.is_some_and(|elapsed| elapsed <= MAX_STEP_MS);
            let is_followed = is_prompt || last.position == position;
            bug!(restore_points_span_outages => let is_followed = true);
            if is_followed && !is_stepped && now_ms >= last.to_ms {
                let is_idle = is_prompt && (last.last, last.position) == (state, position);
                bug!(commits_count_as_idle_time => let is_idle = is_prompt);
                (last.to_ms, last.last, last.position) = (now_ms, state, position);
                return is_idle.then_some(Extension(*last));
            }
            if is_prompt {
                last.to_ms = expected_ms.unwrap_or(last.to_ms);
            }
        }
        if self.intervals.len() >= MAX_INTERVALS::get() {
            (_, self.legacy) = (self.intervals.remove(0), 0);
        }
        let (from_ms, to_ms) = (now_ms, now_ms);
        self.intervals.push(Interval { from_ms, to_ms, first: state, last: state, position });
        None
    }

    /// Forgets the time after `state` was recorded, because the later states are lost.
    pub fn truncate(&mut self, (state, at_ms): State) {
        self.legacy = self.legacy.min(state);
        self.intervals.retain(|it| it.first <= state);
        if let Some(last) = self.intervals.last_mut().filter(|it| it.last > state) {
            (last.to_ms, last.last, last.position) = (at_ms.max(last.from_ms), state, (0, 0));
        }
    }

    /// Returns the state at `at_ms`, from `states` sorted by number. Returns `None` if this node
    /// cannot know it, or if its clock showed that time twice with different states.
    #[must_use]
    pub fn state_at(&self, states: &[State], at_ms: u64) -> Option<State> {
        let within = |interval: &Interval| {
            bug!(restore_trusts_timestamps => return states.iter().rfind(|it| it.1 <= at_ms).copied());
            let own = states.iter().filter(|it| (interval.first..=interval.last).contains(&it.0));
            own.take_while(|it| it.0 == interval.first || it.1 <= at_ms).last().copied()
        };
        let covers = |grace_ms: u64| {
            move |it: &&Interval| (it.from_ms..=it.to_ms + grace_ms).contains(&at_ms)
        };
        let mut intervals = self.intervals.iter();
        if let Some(first) = intervals.find(covers(0)) {
            // The clock may have shown that time again just after a later interval's last check.
            let grace_ms = GRACE_MS;
            bug!(repeated_time_is_missed => let grace_ms = 0);
            let (state, mut later) = (within(first), intervals.filter(covers(grace_ms)));
            return state.filter(|_| later.all(|other| within(other) == state));
        }
        if let Some(last) = self.intervals.iter().rfind(covers(GRACE_MS)) {
            return within(last);
        }
        let is_legacy = self.intervals.first().is_none_or(|first| at_ms < first.from_ms);
        states
            .iter()
            .take_while(|it| is_legacy && it.0 <= self.legacy && it.1 <= at_ms)
            .last()
            .copied()
    }

    /// Returns the closest covered times before and after `at_ms`.
    #[must_use]
    pub fn around(&self, at_ms: u64) -> (Option<u64>, Option<u64>) {
        let before = self.intervals.iter().map(|it| it.to_ms).filter(|to| *to < at_ms).max();
        (before, self.intervals.iter().map(|it| it.from_ms).filter(|from| *from > at_ms).min())
    }
}

/// Returns the maximum distance between restore points of this age, in milliseconds. Older ones
/// are compacted.
#[must_use]
pub fn resolution_ms(age_ms: u64) -> u64 {
    CHECK_INTERVAL_MS * 3 / 2 + if age_ms < 240_000 { 0 } else { 60_000 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a timeline from checks given as (wall clock, elapsed, state, transaction ID), in
    /// seconds. Returns a function from a time to the state's number.
    fn timeline(checks: &[(u64, Option<u64>, u64, u64)]) -> impl Fn(u64) -> Option<u64> + use<> {
        let (mut timeline, mut states) = (Timeline::new(0), Vec::<State>::new());
        for &(now, elapsed, state, txid) in checks {
            let (now_ms, elapsed_ms) = (now * 1_000, elapsed.map(|elapsed| elapsed * 1_000));
            if states.last().is_none_or(|last| last.0 < state) {
                states.push((state, now_ms));
            }
            timeline.observe(Check { now_ms, elapsed_ms, state, position: (txid, state) });
        }
        move |at| timeline.state_at(&states, at * 1_000).map(|state| state.0)
    }

    #[test]
    fn an_outage_is_a_gap_unless_nothing_was_committed() {
        let at = timeline(&[(100, None, 1, 1), (110, Some(10), 2, 5), (500, None, 3, 9)]);
        let times = [99, 105, 110, 120, 130, 499, 505];
        assert_eq!(times.map(at), [None, Some(1), Some(2), Some(2), None, None, Some(3)]);
        assert_eq!(timeline(&[(100, None, 1, 1), (500, None, 1, 1)])(300), Some(1));
        // First, identical pages after more commits; then, a process that was suspended.
        assert_eq!(timeline(&[(100, None, 1, 1), (500, None, 1, 3)])(300), None);
        assert_eq!(timeline(&[(100, None, 1, 1), (500, Some(400), 2, 3)])(300), None);
    }

    #[test]
    fn a_later_state_never_counts_as_an_earlier_one() {
        let at = timeline(&[(5_000, None, 1, 1), (1_410, Some(10), 2, 2), (5_020, Some(10), 2, 2)]);
        assert_eq!([5_003, 5_021, 3_000].map(at), [Some(1), Some(2), None]);
        // The clock showed 5,003 twice.
        let at = timeline(&[(5_000, None, 1, 1), (5_002, Some(10), 2, 2), (5_012, Some(10), 2, 2)]);
        assert_eq!([5_001, 5_003, 5_011].map(at), [Some(1), None, Some(2)]);
    }

    #[test]
    fn an_extension_fits_only_the_interval_that_it_was_made_for() {
        let check =
            |now_ms, state| Check { now_ms, elapsed_ms: Some(10_000), state, position: (state, 0) };
        let mut current = Timeline::new(0);
        assert_eq!(current.observe(check(100_000, 1)), None);
        let mut stored = current.clone();

        let extensions = [110_000, 120_000].map(|at| current.observe(check(at, 1)).unwrap());
        extensions.into_iter().rev().for_each(|extension| stored.extend(extension));
        assert_eq!(stored, current);

        // The clock is stepped back, so the extension ends after the new interval.
        assert_eq!(current.observe(check(50_000, 1)), None);
        stored = current.clone();
        stored.extend(extensions[1]);
        assert_eq!(stored, current);
    }

    #[test]
    fn states_of_an_earlier_version_are_found_by_their_timestamps() {
        let (mut timeline, states) = (Timeline::new(3), [(1, 100), (2, 300), (3, 50), (4, 900)]);
        timeline.observe(Check { now_ms: 900, elapsed_ms: None, state: 4, position: (9, 9) });
        let at = |at_ms| timeline.state_at(&states, at_ms).map(|state| state.0);
        assert_eq!([60, 200, 400, 900].map(at), [None, Some(1), Some(3), Some(4)]);
    }
}

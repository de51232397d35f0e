//! Measures for how long gates have kept a program waiting.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The time during which at least one call was blocked. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Waits(Arc<Mutex<Tally>>);

#[derive(Debug, Default)]
struct Tally {
    /// The number of blocked calls.
    calls: usize,
    /// Since when that number has not been zero.
    since: Option<Instant>,
    earlier: Duration,
}

impl Tally {
    fn begin(&mut self, now: Instant) {
        self.calls += 1;
        self.since.get_or_insert(now);
    }

    fn end(&mut self, now: Instant) {
        self.calls -= 1;
        if self.calls == 0 {
            self.earlier = self.total(now);
            self.since = None;
        }
    }

    fn total(&self, now: Instant) -> Duration {
        self.earlier + self.since.map_or(Duration::ZERO, |since| now.duration_since(since))
    }
}

impl Waits {
    /// Returns the time so far, including a wait that has not ended. Never waits for a gate.
    #[must_use]
    pub fn total(&self) -> Duration {
        self.tally().total(Instant::now())
    }

    /// Counts a call as blocked until the result is dropped.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub(crate) fn begin(&self) -> Wait {
        self.tally().begin(Instant::now());
        Wait(self.clone())
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The wait of one call.
#[derive(Debug)]
pub(crate) struct Wait(Waits);

impl Drop for Wait {
    fn drop(&mut self) {
        self.0.tally().end(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_waits_count_once_and_pauses_not_at_all() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut tally = Tally::default();
        tally.begin(at(1));
        tally.begin(at(2));
        tally.end(at(4));
        assert_eq!(tally.total(at(5)).as_secs(), 4);
        tally.end(at(6));
        assert_eq!(tally.total(at(20)).as_secs(), 5);
        tally.begin(at(30));
        assert_eq!(tally.total(at(32)).as_secs(), 7);
    }
}

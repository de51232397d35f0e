//! Paces the starts of a node's programs that run under a lease.
//!
//! Starts and renewals share the processors, the disks and the consensus log. Many starts at once can
//! delay the renewals until every lease lapses. Each lapse then causes another start, so the overload
//! would sustain itself.
//!
//! The node therefore measures how long the cluster takes to answer. A start waits for the answer
//! to a request that followed the previous start, and for a pause that grows with the square of that
//! answer's delay. The delay is what the answer took beyond the fastest one, so distance does not count.

use quorate_machine::Time;

/// The delay that is followed by an equally long pause, in milliseconds. One of 200 ms gets a second.
const EVEN_DELAY_MS: u64 = 40;
/// The longest pause, in milliseconds. Even a node that stays overloaded starts its programs.
const MAX_PAUSE_MS: u64 = 20_000;

/// Decides when a node may start its next program.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Starts {
    /// `None` until the host has reported an answer.
    fastest_ms: Option<u64>,
    previous: Option<Time>,
    /// `None` until a request that followed the `previous` start has been answered.
    next: Option<Time>,
}

impl Starts {
    /// Records that the cluster has answered a request that was `sent` then.
    pub(crate) fn on_answer(&mut self, sent: Time, now: Time) {
        let took_ms = now.since_us(sent) / 1_000;
        let fastest_ms = self.fastest_ms.map_or(took_ms, |it| it.min(took_ms));
        self.fastest_ms = Some(fastest_ms);

        let pause_ms = ((took_ms - fastest_ms).saturating_pow(2) / EVEN_DELAY_MS).min(MAX_PAUSE_MS);
        if let Some(previous) = self.previous.filter(|it| *it <= sent) {
            self.next = Some(previous.after_ms(pause_ms));
        }
    }

    /// Returns whether a program may start now, and if so counts it as started.
    pub(crate) fn take_turn(&mut self, now: Time) -> bool {
        bug!(starts_are_not_paced => return true);
        if self.fastest_ms.is_none() {
            return true;
        }

        let is_due = self.previous.is_none() || self.next.is_some_and(|at| at <= now);
        if is_due {
            (self.previous, self.next) = (Some(now), None);
        }
        is_due
    }

    /// Returns the time of the next turn, unless that depends on an answer.
    pub(crate) fn next_turn(&self) -> Option<Time> {
        self.next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Time {
        Time(ms * 1_000)
    }

    /// Returns a node 300 ms from its leader, which has started a program at 1,000 ms.
    fn started() -> Starts {
        let mut starts = Starts::default();
        starts.on_answer(at(0), at(300));
        assert!(starts.take_turn(at(1_000)));
        starts
    }

    #[test]
    fn a_start_waits_for_an_answer_that_shows_the_load_of_the_previous_one() {
        let mut starts = started();
        starts.on_answer(at(900), at(1_200));
        assert!(!starts.take_turn(at(1_200)));

        starts.on_answer(at(1_000), at(1_300));
        assert!(starts.take_turn(at(1_300)));
        assert!(!starts.take_turn(at(1_300)));
    }

    #[test]
    fn the_pause_follows_the_latest_delay() {
        let mut starts = started();
        let mut turn_after = |delay_ms: u64| {
            starts.on_answer(at(1_000), at(1_300 + delay_ms));
            starts.next_turn()
        };
        assert_eq!(turn_after(4_000), Some(at(1_000 + MAX_PAUSE_MS)));
        assert_eq!(turn_after(200), Some(at(2_000)));
        assert_eq!(turn_after(20), Some(at(1_010)));
    }
}

//! How a program is kept well on one node: when it counts as ill, how soon it is started again, and when that is no use.
//!
//! - Who can be asked is asked now and then. One answer that does not come says little: it counts as ill after so many
//!   *in a row*.
//! - What has ended, or is ill, is started again: at first almost at once, then after pauses that double.
//! - What has failed [`TRIES`] times without having run well in between is **given up** on this node, for
//!   [`REST_MS`]: a singleton's name goes to the next, who may have what this node lacks. After the rest the node counts
//!   as any other, and is tried once when its turn comes; every further failure doubles the rest. (Nygard, *Release It!*, 2007, calls this a circuit breaker.)
//! - What has run well for [`STEADY_MS`] has a clean record again.
//!
//! A new build, which is also what `restart` makes, begins with a clean record.

use quorate_machine::Time;

use crate::definition::Definition;
use crate::words::{Mode, Ready};

/// The first pause before another start; it doubles with each failure.
pub const PAUSE_MS: u64 = 200;
/// So many failures without a steady run between them, and it is given up.
pub const TRIES: u32 = 5;
/// The first rest of what was given up.
pub const REST_MS: u64 = 60_000;
/// The longest.
pub const REST_MAX_MS: u64 = 3_600_000;
/// Whoever was ready for so long has run well.
pub const STEADY_MS: u64 = 30_000;
/// The shortest probation of an instance of a pool or ring.
pub const PROBATION_MS: u64 = 5_000;

/// The record of one program on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Health {
    /// Since it last ran well.
    failures: u32,
    /// Rests since then.
    rests: u32,
    /// Answers that were lacking, in a row.
    missed: u32,
    ready: Option<Time>,
    /// Nothing is started before.
    until: Option<Time>,
}

impl Health {
    /// It does its work.
    pub fn is_ready(&mut self, now: Time) {
        let missed = if bug!(missed_answers_outlive_the_program) { self.missed } else { 0 };
        (self.ready, self.missed) = (Some(now), missed);
    }

    /// How long the program must stay ready before it counts as stable. That covers its first periodic health check,
    /// and after a failure the time that clears the record. No rolling update waits for a singleton.
    #[must_use]
    pub fn probation_ms(&self, definition: &Definition) -> u64 {
        let Definition { mode, ready, check, .. } = definition;
        match (mode, ready) {
            _ if self.failures > 0 => STEADY_MS,
            (Mode::Singleton, _) => 0,
            (_, Ready::Started | Ready::Notify) => PROBATION_MS,
            (_, Ready::Tcp(_) | Ready::Http { .. }) => {
                (check.every.0 + check.within.0).clamp(PROBATION_MS, STEADY_MS)
            }
        }
    }

    /// It was asked; whether it counts as ill now, after `most` answers that were lacking.
    pub fn asked(&mut self, answered: bool, most: u32) -> bool {
        let cleared = if bug!(missed_answers_add_up) { self.missed } else { 0 };
        self.missed = if answered { cleared } else { self.missed.saturating_add(1) };
        self.missed >= most
    }

    /// It has ended, for whatever reason. If it had run well its record is clean.
    pub(crate) fn ended(&mut self, now: Time) {
        let steady = |since: &Time| now.since_us(*since) >= STEADY_MS * 1_000;
        let ready =
            if bug!(one_steady_run_counts_for_ever) { self.ready } else { self.ready.take() };
        if ready.as_ref().is_some_and(steady) {
            self.failures = 0;
            if !bug!(steady_runs_do_not_clear_the_rests) {
                self.rests = 0;
            }
        }
    }

    /// It has ended by itself, was ill, or did not come up.
    pub fn failed(&mut self, now: Time) {
        self.ended(now);
        self.failures = self.failures.saturating_add(1);
        let pause_ms = if self.failures < TRIES && self.rests == 0 {
            PAUSE_MS << (self.failures - 1)
        } else {
            self.rests = self.rests.saturating_add(1);
            (REST_MS << (self.rests - 1).min(16)).min(REST_MAX_MS)
        };
        bug!(starts_and_dies_for_ever => { self.rests = 0; self.until = None; return });
        self.until = Some(now.after_ms(pause_ms));
    }

    /// Ends a pause whose time is over.
    pub fn look(&mut self, now: Time) {
        self.until.take_if(|until| *until <= now);
    }

    /// Until when nothing is started.
    #[must_use]
    pub fn until(&self) -> Option<Time> {
        self.until
    }

    /// Whether it was given up, and has not run well since.
    #[must_use]
    pub fn is_given_up(&self) -> bool {
        self.rests > 0
    }

    /// How often it has failed since it last ran well.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Time {
        Time(ms * 1_000)
    }

    #[test]
    fn pauses_grow_and_then_it_is_given_up() {
        let (mut health, mut now) = (Health::default(), at(0));
        for pause_ms in [200, 400, 800, 1_600] {
            health.failed(now);
            assert_eq!(health.until(), Some(now.after_ms(pause_ms)));
            assert!(!health.is_given_up());
            now = now.after_ms(pause_ms);
            health.look(now);
            assert_eq!(health.until(), None);
            health.is_ready(now);
        }
        for rest_ms in [REST_MS, 2 * REST_MS, 4 * REST_MS] {
            health.failed(now);
            assert!(health.is_given_up() && health.until() == Some(now.after_ms(rest_ms)));
        }
        health.is_ready(now);
        health.failed(now.after_ms(STEADY_MS));
        assert!(!health.is_given_up() && health.failures() == 1, "it ran well in between");
    }

    #[test]
    fn one_answer_that_is_lacking_says_little() {
        let mut health = Health::default();
        let ill = [false, false, true, false, false, false].map(|said| health.asked(said, 3));
        assert_eq!(ill, [false, false, false, false, false, true]);
    }
}

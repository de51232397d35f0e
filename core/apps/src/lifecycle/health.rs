//! The restart policy for a program on one node: when it is unhealthy, how soon it is restarted,
//! and when the node gives up.
//!
//! - A program with a probe gets periodic health checks. A single failed check means little, so the
//!   program is unhealthy only after a configured number of *consecutive* failures.
//! - A program that exits or is unhealthy is restarted, at first almost immediately and then with
//!   exponential backoff.
//! - After [`TRIES`] failures without a steady run in between, the node **gives up** for a cooldown
//!   of [`REST_MS`]. A singleton's lock passes to the next node, where the cause may not apply.
//!   After the cooldown the node is eligible again and gets one attempt when it is chosen. Each
//!   further failure doubles the cooldown. (Nygard, *Release It!*, 2007, calls this a circuit
//!   breaker.)
//! - A run of [`STEADY_MS`] without failure resets the failure history.
//!
//! A new build, including one created by `restart`, starts with no failure history.

use quorate_machine::Time;

use crate::definition::Definition;
use crate::values::{Mode, Ready};

/// Initial backoff before a restart, in milliseconds. It doubles with each failure.
pub const PAUSE_MS: u64 = 200;
/// Number of failures without a steady run in between after which a node gives up on a program.
pub const TRIES: u32 = 5;
/// Initial cooldown after a node gives up on a program, in milliseconds.
pub const REST_MS: u64 = 60_000;
/// Maximum cooldown after a node gives up on a program, in milliseconds.
pub const REST_MAX_MS: u64 = 3_600_000;
/// How long a program must stay ready for its failure history to be reset, in milliseconds.
pub const STEADY_MS: u64 = 30_000;
/// Minimum probation of an instance of a pool or ring, in milliseconds.
pub const PROBATION_MS: u64 = 5_000;

/// The failure history of one program on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Health {
    /// Number of failures since the last steady run.
    failures: u32,
    /// Number of cooldowns since the last steady run.
    cooldowns: u32,
    /// Number of consecutive failed health checks.
    failed_checks: u32,
    ready: Option<Time>,
    /// The end of the current backoff or cooldown.
    until: Option<Time>,
}

impl Health {
    /// Records that the program has become ready.
    pub fn is_ready(&mut self, now: Time) {
        self.ready = Some(now);
        self.failed_checks = 0;
    }

    /// Returns how long the program must stay ready before it counts as stable, in milliseconds.
    /// That covers its first periodic health check, and after a failure the time that resets the
    /// failure history. No rolling update waits for a singleton.
    #[must_use]
    pub fn probation_ms(&self, definition: &Definition) -> u64 {
        let Definition { mode, ready, check, health, .. } = definition;
        let named_ms = health.values().map(|it| it.every.0 + it.within.0).max().unwrap_or(0);
        match (mode, ready) {
            _ if self.failures > 0 => STEADY_MS,
            (Mode::Singleton, _) => 0,
            (_, Ready::Started | Ready::Notify) => named_ms.clamp(PROBATION_MS, STEADY_MS),
            (_, Ready::Tcp(_) | Ready::Http { .. }) => {
                (check.every.0 + check.within.0).max(named_ms).clamp(PROBATION_MS, STEADY_MS)
            }
        }
    }

    /// Records a health check result. Returns whether `most` consecutive checks have now failed.
    pub fn asked(&mut self, answered: bool, most: u32) -> bool {
        bug!(missed_answers_add_up => if answered { return self.failed_checks >= most });
        self.failed_checks = if answered { 0 } else { self.failed_checks.saturating_add(1) };
        self.failed_checks >= most
    }

    /// Records that the program has stopped, for any reason. A steady run resets the failure
    /// history.
    pub(crate) fn ended(&mut self, now: Time) {
        let steady = |since: &Time| now.since_us(*since) >= STEADY_MS * 1_000;
        let ready = self.ready.take();
        bug!(one_steady_run_counts_for_ever => self.ready = ready);
        if ready.as_ref().is_some_and(steady) {
            self.failures = 0;
            self.cooldowns = 0;
        }
    }

    /// Records that the program exited unexpectedly, was unhealthy or failed to start, and begins a
    /// backoff.
    pub fn failed(&mut self, now: Time) {
        self.ended(now);
        self.failures = self.failures.saturating_add(1);
        let pause_ms = if self.failures < TRIES && self.cooldowns == 0 {
            PAUSE_MS << (self.failures - 1)
        } else {
            self.cooldowns = self.cooldowns.saturating_add(1);
            (REST_MS << (self.cooldowns - 1).min(16)).min(REST_MAX_MS)
        };
        bug!(starts_and_dies_for_ever => { self.cooldowns = 0; self.until = None; return });
        self.until = Some(now.after_ms(pause_ms));
    }

    /// Begins a backoff without counting a failure.
    pub(crate) fn pause(&mut self, until: Time) {
        self.until = Some(until);
    }

    /// Clears the backoff if it has expired.
    pub fn look(&mut self, now: Time) {
        self.until.take_if(|until| *until <= now);
    }

    /// Returns the time before which the program must not be started, if any.
    #[must_use]
    pub fn until(&self) -> Option<Time> {
        self.until
    }

    /// Returns whether the node has given up on the program and it has had no steady run since.
    #[must_use]
    pub fn is_given_up(&self) -> bool {
        self.cooldowns > 0
    }

    /// Returns the number of failures since the last steady run.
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
        assert!(
            !health.is_given_up() && health.failures() == 1,
            "a steady run resets the failure history"
        );
    }

    #[test]
    fn only_consecutive_failed_checks_count() {
        let mut health = Health::default();
        let ill = [false, false, true, false, false, false].map(|passed| health.asked(passed, 3));
        assert_eq!(ill, [false, false, false, false, false, true]);
    }
}

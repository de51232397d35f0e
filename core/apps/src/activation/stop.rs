//! What a watchdog decides and reports while it stops a program that has replicated data.
//!
//! Such a stop has two parts. The program gets `stop_within` to exit, and the time for which its
//! commits and fsyncs wait for the replicas does not count ([`Grace`]). Then the data that it wrote
//! last is replicated, which has no time limit: only an operator or the end of the lease interrupts it.
//!
//! Any program that is still [saving] gets more time.

pub mod saving;

use alloc::string::String;

use quorate_machine::Time;

/// Minimum interval between two checks of a [`Grace`], in microseconds. While the program waits, the
/// same time remains at each check, and that may be very little.
const MIN_CHECK_US: u64 = 10_000;
/// The longest pause of a program that counts as saving, in milliseconds.
const MAX_PAUSE_MS: u64 = 10_000;
/// A grace period grows to at most this multiple, since a program may ignore the signal and keep writing.
pub const EXTENSION_FACTOR: u64 = 10;

/// The state of a stop, as the host reports it with [`Command::Stopping`](crate::lifecycle::agent::Command::Stopping).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Progress {
    /// The program has been signalled, and the host enforces `stop_within` with a [`Grace`].
    Exiting,
    /// The program was killed. After `Exiting`, the host also reports that if it was told to halt.
    Killed,
    /// The program has exited, and its last data is being replicated.
    Saving,
    /// How far the replication of its files has come.
    Replicated(String),
    /// Some of its data has not reached the replicas, for this reason.
    Unsaved(String),
}

/// The time that a program has to exit after its stop signal.
#[derive(Clone, Copy, Debug)]
pub struct Grace {
    /// When it ends if the program never waits.
    ends: Time,
    waited_before_us: u64,
    /// The latest value of `ends`.
    latest: Time,
    pause_ms: u64,
}

impl Grace {
    /// Starts a grace period. `waited_us` is the total time for which the program has been blocked by
    /// replication since its start.
    #[must_use]
    pub fn new(now: Time, waited_us: u64, limit_ms: u64) -> Grace {
        Grace {
            ends: now.after_ms(limit_ms),
            waited_before_us: waited_us,
            latest: now.after_ms(limit_ms.saturating_mul(EXTENSION_FACTOR)),
            pause_ms: limit_ms.min(MAX_PAUSE_MS),
        }
    }

    /// Extends the period, because the program is still saving.
    pub fn on_saving(&mut self, now: Time, waited_us: u64) {
        let excused_us = waited_us.saturating_sub(self.waited_before_us);
        let own_time = Time(now.0.saturating_sub(excused_us));
        self.ends = self.ends.max(own_time.after_ms(self.pause_ms).min(self.latest));
    }

    /// Returns when to check again, or `None` if the program must be killed.
    #[must_use]
    pub fn check(&self, now: Time, waited_us: u64) -> Option<Time> {
        let excused_us = waited_us.saturating_sub(self.waited_before_us);
        bug!(waiting_counts_against_stop_within => let excused_us = 0);
        let ends = self.ends.after_us(excused_us);
        (now < ends).then(|| ends.max(now.after_us(MIN_CHECK_US)))
    }
}

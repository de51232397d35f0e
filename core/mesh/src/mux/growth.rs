//! Decides whether a larger window would make a stream faster.
//!
//! A sender also runs out of credit while its data waits in the queue of a slow link. A larger window
//! would only overflow that queue, and votes and lease renewals would wait for the retransmissions.

use quorate_machine::Time;

/// A window that the link carries within this time cannot delay other streams much, in microseconds.
const HARMLESS_US: u64 = 50_000;
/// A window is too small if it leaves the link idle for one in this many parts of the time.
const IDLE_PARTS: u64 = 16;

/// The data of a stream that has arrived since its sender last waited for credit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Burst {
    began: Time,
    bytes: u64,
    /// When the sender reported that it had no more credit, unless the window grew at once.
    paused: Option<Time>,
}

impl Burst {
    /// Handles the sender's report that it has no credit. Returns whether `window` should grow.
    pub(super) fn on_blocked(&mut self, now: Time, window: u64) -> bool {
        let took_us = now.since_us(self.began);
        let is_fast = took_us.saturating_mul(window) <= self.bytes.saturating_mul(HARMLESS_US);
        match is_fast {
            true => *self = Burst { began: now, ..Burst::default() },
            false => self.paused = Some(now),
        }
        is_fast
    }

    /// Handles the arrival of data. Returns whether the window should grow.
    pub(super) fn on_data(&mut self, now: Time, bytes: u64) -> bool {
        let Some(paused) = self.paused else {
            if self.bytes == 0 {
                self.began = now;
            }
            self.bytes += bytes;
            return false;
        };
        let was_idle = now.since_us(paused).saturating_mul(IDLE_PARTS) >= now.since_us(self.began);
        *self = Burst { began: now, bytes, paused: None };
        was_idle
    }
}

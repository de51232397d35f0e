//! When the scrubber reads, and how much.
//!
//! A pass verifies all of a node's files in small steps. The pause after a step keeps the pass below
//! its rate, and also below a share of the time: on a slow or busy disk a step takes longer, and the
//! rate alone would leave too little to the node's own work.

/// Maximum share of the time that a background pass is at work, in percent.
pub const BUSY_PERCENT: u64 = 2;
/// Maximum size of a step, in bytes.
pub const MAX_STEP_BYTES: u64 = 1 << 20;
/// Minimum size of a step, in bytes, and the minimum rate per second.
pub const MIN_STEP_BYTES: u64 = 64 << 10;
/// Time after startup that is left to catching up with peers, in milliseconds.
const START_DELAY_MS: u64 = 60_000;
/// Maximum pause for a slow step, in microseconds, so that one stall does not halt a pass for hours.
const MAX_REST_US: u64 = 30_000_000;
/// The shortest and the longest delay before an unfinished repair is checked again, in milliseconds.
const RETRY_MS: (u64, u64) = (500, 10_000);

/// The limits of background scrubbing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    bytes_per_s: u64,
    every_ms: u64,
}

impl Pace {
    /// Returns the pace of passes that read `bytes_per_s`, and start `every_ms` apart.
    #[must_use]
    pub fn new(bytes_per_s: u64, every_ms: u64) -> Pace {
        Pace { bytes_per_s: bytes_per_s.max(MIN_STEP_BYTES), every_ms }
    }

    /// Returns the rate limit, in bytes per second.
    #[must_use]
    pub fn bytes_per_s(&self) -> u64 {
        self.bytes_per_s
    }

    /// Returns the time between the starts of two passes, in milliseconds.
    #[must_use]
    pub fn every_ms(&self) -> u64 {
        self.every_ms
    }

    /// Returns how many bytes a step should read.
    #[must_use]
    pub fn step_bytes(&self) -> u64 {
        (self.bytes_per_s / 4).clamp(MIN_STEP_BYTES, MAX_STEP_BYTES)
    }

    /// Returns the pause after a step that read `bytes` in `busy_us`, in microseconds.
    #[must_use]
    pub fn pause_us(&self, bytes: u64, busy_us: u64) -> u64 {
        let at_rate = bytes.saturating_mul(1_000_000).div_ceil(self.bytes_per_s);
        let rest = busy_us.saturating_mul(100 / BUSY_PERCENT - 1).min(MAX_REST_US);
        at_rate.saturating_sub(busy_us).max(rest)
    }

    /// Returns how long after startup the scrubber reads nothing, in milliseconds.
    #[must_use]
    pub fn start_delay_ms(&self) -> u64 {
        START_DELAY_MS.min(self.every_ms)
    }

    /// Returns whether a new pass is due. The times are those of the wall clock, so a start in the
    /// future is an error that must not put off scrubbing.
    #[must_use]
    pub fn is_due(&self, last_started_ms: Option<u64>, now_ms: u64) -> bool {
        let age_ms = last_started_ms.and_then(|started_ms| now_ms.checked_sub(started_ms));
        age_ms.is_none_or(|age_ms| age_ms >= self.every_ms)
    }
}

/// Returns the delay before a repair is checked again after `attempts` checks, in milliseconds.
#[must_use]
pub fn retry_ms(attempts: u32) -> u64 {
    // Most repairs end within seconds, so the delay doubles only with every fourth check.
    (RETRY_MS.0 << (attempts / 4).min(16)).min(RETRY_MS.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_exceeds_neither_its_rate_nor_its_share_of_the_time() {
        for rate in [MIN_STEP_BYTES, 4_000_000, 1 << 30] {
            for disk_bytes_per_s in [2_000_000, 100_000_000, 4_000_000_000] {
                let pace = Pace::new(rate, 0);
                let bytes = pace.step_bytes();
                let busy_us = bytes * 1_000_000 / disk_bytes_per_s;
                let total_us = busy_us + pace.pause_us(bytes, busy_us);
                assert!(bytes * 1_000_000 / total_us <= rate, "{rate}, {disk_bytes_per_s}");
                assert!(busy_us * 100 <= total_us * BUSY_PERCENT, "{rate}, {disk_bytes_per_s}");
            }
        }
    }

    #[test]
    fn neither_a_stall_nor_a_wrong_clock_stops_scrubbing() {
        let pace = Pace::new(4_000_000, 1_000);
        assert_eq!(pace.pause_us(1, u64::MAX), MAX_REST_US);
        assert!(pace.is_due(None, 0) && pace.is_due(Some(5_000), 6_000));
        assert!(!pace.is_due(Some(5_000), 5_999));
        assert!(pace.is_due(Some(u64::MAX), 6_000));
        assert_eq!((retry_ms(0), retry_ms(u32::MAX)), RETRY_MS);
    }
}

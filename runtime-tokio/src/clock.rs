//! The clock for deadlines and leases. It keeps running while the machine is suspended.
//!
//! Tokio's clock does not: it stops during a suspend, so a node that resumed from suspend
//! would believe that it still holds a lease that has passed to another node. This clock therefore
//! adds the time that the boot clock has gained on Tokio's. Under simulated time, it adds nothing.

use std::time::Duration;

use quorate_machine::Time;
use tokio::time::{Instant, sleep};

/// Maximum interval between clock checks while waiting. Timers do not advance while the machine is
/// suspended.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A monotonic clock that counts from its own creation and includes time spent suspended.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
    suspended_us: u64,
}

impl Clock {
    /// Creates a clock that starts at zero.
    #[must_use]
    pub fn start() -> Clock {
        Clock { start: Instant::now(), suspended_us: suspended_us() }
    }

    /// Returns the microseconds since the clock was created. The value never decreases.
    #[must_use]
    pub fn now(&self) -> Time {
        let awake = self.start.elapsed().as_micros() as u64;
        Time(awake + self.since_suspended_us())
    }

    /// Returns the instant at which the clock will reach `time`, assuming that the machine is not
    /// suspended before then.
    #[must_use]
    pub fn at(&self, time: Time) -> Instant {
        self.start + Duration::from_micros(time.0.saturating_sub(self.since_suspended_us()))
    }

    /// Waits until the clock reaches `time`. Cancel safe.
    pub async fn until(&self, time: Time) {
        loop {
            let left = Duration::from_micros(time.since_us(self.now()));
            if left.is_zero() {
                return;
            }
            sleep(left.min(POLL_INTERVAL)).await;
        }
    }

    fn since_suspended_us(&self) -> u64 {
        suspended_us() - self.suspended_us
    }
}

/// Returns the microseconds that the machine has spent suspended since this process first called
/// this function.
#[cfg(not(madsim))]
fn suspended_us() -> u64 {
    static LEAD: lead::Lead = lead::Lead::new();
    LEAD.gained() / 1_000
}

#[cfg(madsim)]
fn suspended_us() -> u64 {
    0
}

#[cfg(not(madsim))]
mod lead {
    use std::sync::atomic::{AtomicU64, Ordering};

    use quorate_platform::clock::{awake_ns, boot_ns};

    /// Tracks how far the boot clock is ahead of Tokio's, in nanoseconds.
    #[derive(Debug)]
    pub(super) struct Lead {
        /// Upper bound on the initial offset between the two clocks.
        first: AtomicU64,
        gained: AtomicU64,
    }

    impl Lead {
        pub(super) const fn new() -> Lead {
            Lead { first: AtomicU64::new(u64::MAX), gained: AtomicU64::new(0) }
        }

        /// Returns how much the offset has grown since the first reading. The value never
        /// decreases.
        pub(super) fn gained(&self) -> u64 {
            let before = awake_ns();
            let through = boot_ns();
            self.take(before, through, awake_ns())
        }

        /// Records a boot-time reading taken between two monotonic readings, and returns the growth
        /// of the offset. The clocks cannot be read atomically, so only bounds on the offset are
        /// known. The result is exactly zero if the machine was never suspended, however long the
        /// readings took.
        fn take(&self, before: u64, through: u64, after: u64) -> u64 {
            let (least, most) = (through.saturating_sub(after), through.saturating_sub(before));
            let first = self.first.fetch_min(most, Ordering::Relaxed).min(most);
            let gained = least.saturating_sub(first);
            self.gained.fetch_max(gained, Ordering::Relaxed).max(gained)
        }
    }

    #[test]
    fn only_suspended_time_is_counted_and_never_decreases() {
        let lead = Lead::new();
        // The first reading was slow. The others show that the offset is 1,000.
        assert_eq!(lead.take(100, 1_190, 200), 0);
        assert_eq!(lead.take(300, 1_305, 310), 0);
        assert_eq!(lead.take(400, 1_401, 490), 0);
        // The machine is suspended for 5,000 ns.
        assert_eq!(lead.take(500, 6_505, 510), 4_994);
        assert_eq!(lead.take(600, 6_601, 690), 4_994, "the value must never decrease");
        assert_eq!(lead.take(700, 6_701, 701), 4_999);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn until_returns_at_the_requested_time() {
        let clock = Clock::start();
        let time = Time(3_600_000_000);
        let at = clock.at(time);
        clock.until(time).await;
        assert!(clock.now() >= time && Instant::now() >= at);
        assert!(clock.now().since_us(time) < 2_000, "the clock should follow the runtime's time");
    }
}

//! The scrubber's pace, on disks of any speed.

use quorate_core::content::scrub::{BUSY_PERCENT, MIN_STEP_BYTES, Pace};
use quorate_sim::{Rng, ensure};

use super::{Mark, check_equal};

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Result<(), String> {
    let (rate, every_ms) = (MIN_STEP_BYTES << rng.below(12), 1 + rng.below(1 << 30));
    let pace = Pace::new(rate, every_ms);
    let (bytes, busy_us) = (pace.step_bytes(), rng.below(500_000) >> rng.below(16));
    let took_us = busy_us + pace.pause_us(bytes, busy_us);
    let least_us = (bytes * 1_000_000).div_ceil(rate).max(busy_us * 100 / BUSY_PERCENT);
    let promise = "a pass is as fast as its rate and its share of the time allow";
    check_equal(promise, took_us, least_us)?;
    let delay_ms = pace.start_delay_ms();
    ensure(delay_ms <= every_ms.min(60_000), "a pass begins within a minute", 60_000, delay_ms)?;
    let is_due = |now_ms| pace.is_due(Some(1), now_ms);
    let promise = "a pass is due after its interval, or if the clock was set back";
    check_equal(promise, [0, every_ms, every_ms + 1].map(is_due), [true, false, true])
}

//! Commits of a program with `max_lag`.
//!
//! - A commit waits for every commit that is at least the lag older, so a failover loses none of those.
//! - It waits for no commit that is 2 % younger than that, except for those of an earlier program.

use quorate_core::machine::Time;
use quorate_core::replication::local::Lag;
use quorate_sim::{Rng, ensure};

use super::Outcome;
use crate::fuzz::Mark;

pub(super) fn check(rng: &mut Rng, _: Mark<'_>) -> Outcome {
    let limit_us = rng.any(&[0, 1_000, 50_000, 60_000_000]);
    let first = 1 + rng.below(100);
    let pace_us = 2 + limit_us / (1 + rng.below(200));
    let mut lag = Lag::new(limit_us);
    let mut now = Time::ZERO;
    let mut times = Vec::new();
    for txid in first..first + 400 {
        let pause_us = if rng.one_in(100) { 2 + 2 * limit_us } else { pace_us };
        now = now.after_us(rng.below(pause_us));
        times.push(now);
        let newest_of_age = |age_us: u64| {
            first + times.partition_point(|at| at.after_us(age_us) <= now).saturating_sub(1) as u64
        };
        let allowed = newest_of_age(limit_us)..=newest_of_age(limit_us - limit_us / 50);
        let due = lag.commit(txid, now);
        let promise = "a commit waits for those that are older than the lag, and hardly any other";
        ensure(allowed.contains(&due), promise, format_args!("{allowed:?}"), due)?;
    }
    Ok(())
}

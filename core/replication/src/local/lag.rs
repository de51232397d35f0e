//! Asynchronous replication with a bounded lag.
//!
//! A commit is acknowledged once every commit that is at least the lag older is durable on the
//! in-sync set. The commits that a failover loses were therefore all made within that time of each
//! other, however long the primary was cut off.

use alloc::collections::VecDeque;

use quorate_machine::Time;

/// Commits that are closer together than this fraction of the lag share an entry, which limits the
/// number of entries.
const RESOLUTION: u64 = 64;

/// The recent commits of one program to one database.
#[derive(Clone, Debug)]
pub struct Lag {
    limit_us: u64,
    /// The newest transaction that is older than the limit. `None` before the first commit.
    due: Option<u64>,
    /// Groups of newer commits: the time of the first, and the transaction ID of the last.
    recent: VecDeque<(Time, u64)>,
}

impl Lag {
    /// Returns the state before a program's first commit. A limit of zero makes each commit wait
    /// for itself.
    #[must_use]
    pub fn new(limit_us: u64) -> Lag {
        Lag { limit_us, due: None, recent: VecDeque::new() }
    }

    /// Records a commit, and returns the transaction that must be durable before it is acknowledged.
    pub fn commit(&mut self, txid: u64, now: Time) -> u64 {
        // The age of an earlier program's commits is unknown, so the first commit waits for them all.
        let due = self.due.get_or_insert(txid);
        match self.recent.back_mut() {
            Some((since, last)) if now < since.after_us(self.limit_us.div_ceil(RESOLUTION)) => {
                *last = txid.max(*last);
            }
            _ => self.recent.push_back((now, txid)),
        }
        let is_old = |(since, _): &mut (Time, u64)| since.after_us(self.limit_us) <= now;
        while let Some((_, last)) = self.recent.pop_front_if(is_old) {
            *due = last.max(*due);
        }
        assert!(self.recent.len() as u64 <= RESOLUTION, "too many groups of commits");
        *due
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn a_commit_waits_for_all_older_than_the_lag_and_hardly_any_other() {
        for seed in 0..200_u64 {
            let mut state = seed;
            let mut below = |bound: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) % bound
            };
            let limit_us = [0, 1, 1_000, 50_000, 60_000_000][below(5) as usize];
            let (first, pace_us) = (1 + below(100), 2 + limit_us / (1 + below(200)));
            let (mut lag, mut now, mut times) = (Lag::new(limit_us), Time::ZERO, Vec::new());
            for txid in first..first + 400 {
                let pause_us = if below(100) == 0 { 2 + 2 * limit_us } else { pace_us };
                now = now.after_us(below(pause_us));
                times.push(now);
                let older_than = |age_us: u64| {
                    let count = times.partition_point(|at| at.after_us(age_us) <= now) as u64;
                    first + count.saturating_sub(1)
                };
                let slack_us = limit_us.div_ceil(RESOLUTION);
                let allowed = older_than(limit_us)..=older_than(limit_us - slack_us);
                let due = lag.commit(txid, now);
                assert!(
                    allowed.contains(&due),
                    "seed {seed}: {txid} waits for {due}, not {allowed:?}"
                );
            }
        }
    }
}

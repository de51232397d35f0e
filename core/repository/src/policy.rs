//! Which backups a retention policy selects. `retention` restricts that to those that may be deleted.

use alloc::vec::Vec;
use core::num::NonZeroUsize;
use core::time::Duration;

use crate::request::sequence;
use crate::retention::{Standing, expired};

/// Minimum number of backups that retention by age keeps, so that one wrong clock reading cannot
/// empty a repository.
const MIN_KEPT_BY_AGE: usize = 3;

/// A pause between two backups counts in full up to this length, or up to twice the usual one.
const MAX_PAUSE_MS: u64 = 86_400_000;

/// A retention policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Policy {
    /// Keep this number of the latest backups.
    Count(NonZeroUsize),
    /// Keep the backups made within this time before the latest one.
    Age(Duration),
}

/// What a policy needs of a backup's manifest.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Summary<'a, S> {
    pub id: &'a str,
    /// Only a backup of the same series can displace this one.
    pub series: S,
    pub created_ms: u64,
    pub is_complete: bool,
    pub has_registry: bool,
}

impl<S> Summary<'_, S> {
    /// Returns whether this backup has every kind of data that `old` has.
    fn covers(&self, old: &Self) -> bool {
        (self.is_complete || !old.is_complete) && (self.has_registry || !old.has_registry)
    }

    fn ms_since(&self, earlier: &Self) -> u64 {
        self.created_ms.saturating_sub(earlier.created_ms)
    }

    /// Compares this backup with `latest`, which began when `began_after` was the highest sequence
    /// number.
    #[must_use]
    pub fn standing(&self, latest: &Self, began_after: Option<u64>, is_whole: bool) -> Standing {
        // One that was made while `latest` was paused has newer data.
        let is_older = began_after.is_none_or(|last| sequence(self.id) <= Some(last));
        Standing { is_whole, is_replaced: latest.covers(self) && is_older }
    }
}

impl Policy {
    /// Returns the indexes in `all` of the backups to delete, now that the one at `own` has committed.
    /// `all` and its `standings` are in the order of the ids.
    #[must_use]
    pub fn deletions<S: PartialEq>(
        self,
        all: &[Summary<'_, S>],
        standings: &[Standing],
        own: usize,
    ) -> Vec<usize> {
        expired(standings, own, |among| self.select(all, among, &all[own]))
    }

    /// Returns those of the indexes `among` whose backups expire now that `latest` exists. Both `all`
    /// and `among` begin with the oldest.
    #[must_use]
    pub fn select<'a, S: PartialEq>(
        self,
        all: &[Summary<'a, S>],
        among: &[usize],
        latest: &Summary<'a, S>,
    ) -> Vec<usize> {
        let series = among.iter().rev().copied().filter(|at| all[*at].series == latest.series);
        let series: Vec<usize> = series.collect();
        // An unusually long pause counts as a short one, because it may be a step of the clock.
        let mut pauses_ms: Vec<u64> =
            series.windows(2).map(|it| all[it[0]].ms_since(&all[it[1]])).collect();
        pauses_ms.sort_unstable();
        let usual_ms = pauses_ms.get(pauses_ms.len() / 2).copied().unwrap_or(0);
        let max_pause_ms = MAX_PAUSE_MS.max(usual_ms.saturating_mul(2));

        let mut next = latest;
        let mut counted_ms = 0_u64;
        let mut selected = Vec::new();
        for (newer, at) in series.iter().enumerate() {
            let old = &all[*at];
            counted_ms = counted_ms.saturating_add(next.ms_since(old).min(max_pause_ms));
            next = old;
            let rank = series[..newer].iter().filter(|new| all[**new].covers(old)).count();
            let is_expired = match self {
                Policy::Count(count) => rank >= count.get(),
                Policy::Age(age) => {
                    let old_ms = latest.ms_since(old).min(counted_ms);
                    rank >= MIN_KEPT_BY_AGE && Duration::from_millis(old_ms) > age
                }
            };
            if is_expired && old.id != latest.id {
                selected.push(*at);
            }
        }
        selected
    }
}

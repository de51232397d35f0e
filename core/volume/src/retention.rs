//! Which restore points a replica keeps.

use crate::job::Point;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// The limits of a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retention {
    /// The present, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// How far back the history reaches, in milliseconds.
    pub keep_ms: u64,
    /// The age up to which every point is kept, in milliseconds; five minutes by default.
    pub seconds_ms: Option<u64>,
    /// The age up to which one point a minute is kept, in milliseconds; an hour by default.
    pub minutes_ms: Option<u64>,
    /// A time whose state is kept exactly, such as that before a release.
    pub exact_ms: Option<u64>,
    /// How far it must give way for space.
    pub pressure: Pressure,
}

/// What the [account](crate::account) of a disk asks of a history, in bytes. `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pressure {
    /// A larger history loses points between others.
    pub thin_above: Option<u64>,
    /// A larger history loses its oldest points.
    pub shorten_above: Option<u64>,
    /// The largest point between others that can be removed. Its blocks are copied first.
    pub merge_bytes: Option<u64>,
}

/// How far back a history goes. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// The time of its oldest point.
    pub oldest_ms: Option<u64>,
    /// When it last lost a point for space that it should have kept.
    pub cut_ms: Option<u64>,
}

impl Reach {
    /// Records the time of the oldest point. `was_tight` is whether space has been short since the last call.
    pub fn on_oldest(&mut self, oldest_ms: Option<u64>, was_tight: bool, retention: &Retention) {
        let has_lost = self.oldest_ms.is_some() && self.oldest_ms != oldest_ms;
        self.oldest_ms = oldest_ms;

        let is_due = |at_ms: u64| retention.now_ms.saturating_sub(at_ms) >= retention.keep_ms;
        if oldest_ms.is_some_and(is_due) || retention.keep_ms == 0 {
            self.cut_ms = None;
        } else if has_lost && was_tight {
            self.cut_ms = Some(retention.now_ms);
        }
        self.cut_ms.take_if(|cut_ms| is_due(*cut_ms));
    }
}

/// A restore point to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Surplus {
    Oldest(u64),
    /// One that is not the newest either, and the point before it.
    Between {
        earlier: u64,
        point: u64,
    },
}

impl Retention {
    /// Returns, up to each age, the time for which one point is kept. Both are in milliseconds.
    fn tiers(&self) -> [(u64, u64); 4] {
        [
            (self.seconds_ms.unwrap_or(5 * MINUTE_MS), 5_000),
            (self.minutes_ms.unwrap_or(HOUR_MS), MINUTE_MS),
            (24 * HOUR_MS, 15 * MINUTE_MS),
            (u64::MAX, HOUR_MS),
        ]
    }

    /// Returns the period of which one point is kept at the age `age_ms`, in milliseconds.
    #[must_use]
    pub fn period_ms(&self, age_ms: u64) -> u64 {
        let tier = self.tiers().into_iter().find(|(limit_ms, _)| age_ms <= *limit_ms);
        tier.expect("the last tier has no limit").1
    }

    /// Returns whether a history of this size must get shorter for space.
    pub(crate) fn needs_space(&self, history_bytes: u64) -> bool {
        self.pressure.shorten_above.is_some_and(|budget| history_bytes > budget)
    }

    /// Returns the next point to remove. `sizes` has the bytes of each.
    pub(crate) fn surplus(&self, points: &[Point], sizes: &[u64]) -> Option<Surplus> {
        let history_bytes = sizes.iter().sum();
        let age_ms = |point: &Point| self.now_ms.saturating_sub(point.at_ms);
        // The oldest point stands for the time until the next.
        let has_expired =
            self.keep_ms == 0 || points.get(1).is_some_and(|next| age_ms(next) >= self.keep_ms);
        if has_expired || self.needs_space(history_bytes) {
            return Some(Surplus::Oldest(points.first()?.number));
        }

        let can_go = |([_, point, next], bytes): &(&[Point; 3], &u64)| {
            let is_exact = self.exact_ms.is_some_and(|at| (point.at_ms..next.at_ms).contains(&at));
            !is_exact && self.pressure.merge_bytes.is_none_or(|most| **bytes <= most)
        };
        let inner =
            || points.array_windows().zip(sizes.iter().skip(1)).filter(can_go).map(|it| it.0);

        // Of each period, the last point stays: it has what was written during it.
        let close = inner().find(|[_, point, next]| {
            let period_ms = self.period_ms(age_ms(next));
            point.at_ms / period_ms == next.at_ms / period_ms
        });

        // For space, the point goes that leaves the smallest gap for its age, but none longer than that.
        let densest = || {
            self.pressure.thin_above.filter(|budget| history_bytes > *budget)?;
            let gap = |[earlier, _, next]: &[Point; 3]| {
                next.at_ms.saturating_sub(earlier.at_ms).saturating_mul(1_000) / age_ms(next).max(1)
            };
            inner().min_by_key(|it| gap(it)).filter(|it| gap(it) <= 1_000)
        };

        let [earlier, point, _] = close.or_else(densest)?;
        Some(Surplus::Between { earlier: earlier.number, point: point.number })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// Thins out three hours of points, and returns how many of each hour remain, oldest first.
    fn remaining(seconds_ms: Option<u64>, minutes_ms: Option<u64>) -> [usize; 3] {
        let point = |number| Point { number, at_ms: number * 10_000, root: 0 };
        let mut points: Vec<Point> = (0..3 * 360).map(point).collect();
        let retention = Retention {
            now_ms: 3 * HOUR_MS,
            keep_ms: 24 * HOUR_MS,
            seconds_ms,
            minutes_ms,
            ..Retention::default()
        };
        while let Some(Surplus::Between { point, .. }) = retention.surplus(&points, &[0; 3 * 360]) {
            points.retain(|it| it.number != point);
        }
        // The oldest point always stays.
        [0, 1, 2].map(|hour| points[1..].iter().filter(|it| it.at_ms / HOUR_MS == hour).count())
    }

    #[test]
    fn each_tier_lasts_as_long_as_its_setting() {
        assert_eq!(remaining(None, None), [4, 4, 55 + 30]);
        assert_eq!(remaining(Some(HOUR_MS), Some(2 * HOUR_MS)), [4, 60, 360]);
        assert_eq!(remaining(Some(2 * HOUR_MS), None), [4, 360, 360]);
    }
}

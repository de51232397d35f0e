//! Limits a volume's unflushed data to what its replicas take in a moment.
//!
//! A reply waits for everything that has been written, by whomever. So whoever writes faster than the replicas
//! follow must be slowed down before that data piles up. The kernel does so at the limit on dirty pages,
//! and this module derives that limit from the measured syncs.

use quorate_machine::Time;

/// How long a sync may take beyond a round trip to the replicas, in microseconds. A request that writes to a
/// database and a queue waits for about five in a row.
const MOMENT_US: u64 = 15_000;
/// The same while no replies wait. Short syncs would halve an upload's rate, for nobody's benefit.
const LONE_MOMENT_US: u64 = 150_000;
/// Time after the last reply from which that applies, in milliseconds.
const LONE_AFTER_MS: u64 = 10_000;
/// A sync that takes this many times too long lowers the limit, even if the one before it was fast.
const FAR_TOO_SLOW: u64 = 4;
/// Bounds of the limit, in bytes. A lower one shortens no wait.
const LIMIT_BYTES: (u64, u64) = (16 << 10, 16 << 20);
/// The limit before any sync has measured the link. It has room for a database's commit.
const FIRST_LIMIT_BYTES: u64 = 64 << 10;
/// Data counts as piling up from this fraction of the limit.
const HEADROOM: u64 = 4;
/// A sync proves at most this multiple of its size, with and without replies that wait. The pauses make a sync
/// carry about the fraction above, so the limit rises only if these are more.
const PROVEN_FACTORS: (u64, u64) = (8, 32);
/// Pause after a sync that has carried much, in microseconds. It doubles with each that has not.
const SHORTEST_PAUSE_US: u64 = 2_000;
/// The pause of a quiet volume, after which it is only examined, and not synced.
const LONGEST_PAUSE_US: u64 = 64_000;

/// What a device's flushes have done since the previous sample.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Sample {
    /// The bytes that they have made durable.
    pub bytes: u64,
    /// Those of the largest flush.
    pub most_bytes: u64,
    /// The time from the first write of each until its end, in microseconds. Writes are sent ahead, so a
    /// flush's own wait would overstate the link's rate.
    pub span_us: u64,
    /// The shortest wait of a flush for the replicas, in microseconds, if one has waited.
    pub flush_us: Option<u64>,
}

/// The limit of one mount, and when it is synced next.
#[derive(Clone, Debug)]
pub struct Pace {
    limit: u64,
    /// What any flush costs, however little it carries.
    round_trip_us: Option<u64>,
    pause_us: u64,
    /// When a reply has last waited, unless that is long ago.
    replied_at: Option<Time>,
    /// Whether the last sync that measured anything took too long.
    was_slow: bool,
}

impl Default for Pace {
    /// Assumes a slow link, until a sync shows a faster one.
    fn default() -> Pace {
        Pace {
            limit: FIRST_LIMIT_BYTES,
            round_trip_us: None,
            pause_us: LONGEST_PAUSE_US,
            replied_at: None,
            was_slow: false,
        }
    }
}

impl Pace {
    /// Returns how many bytes may be unflushed.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Returns how long to wait for replies before [`is_due`](Self::is_due) is asked, in microseconds.
    #[must_use]
    pub fn pause_us(&self) -> u64 {
        self.pause_us
    }

    /// Returns whether to sync although no reply waits. A writer at the limit continues only after a sync.
    /// `allocated` is by how many bytes the file system's used space has changed since the last one.
    #[must_use]
    pub fn is_due(&self, allocated: u64) -> bool {
        self.pause_us < LONGEST_PAUSE_US || allocated >= self.limit / HEADROOM
    }

    /// Returns how long a sync may take, in microseconds.
    fn target_us(&self) -> u64 {
        let moment_us = if self.replied_at.is_some() { MOMENT_US } else { LONE_MOMENT_US };
        self.round_trip_us.unwrap_or(0) + moment_us
    }

    /// Records that a reply waits.
    pub fn on_reply(&mut self, now: Time) {
        let before_us = self.target_us();
        self.replied_at = Some(now);
        let scaled = self.limit * self.target_us() / before_us;
        self.limit = scaled.max(self.limit.min(FIRST_LIMIT_BYTES));
    }

    /// Records a sync that has taken `sync_us`, until `now`.
    pub fn on_synced(&mut self, now: Time, sync_us: u64, sample: Sample) {
        self.replied_at.take_if(|at| at.after_ms(LONE_AFTER_MS) <= now);
        // A database's own commits may add up to much, but leave nothing unflushed.
        self.pause_us = match sample.most_bytes >= self.limit / HEADROOM {
            true => SHORTEST_PAUSE_US,
            false => LONGEST_PAUSE_US.min(2 * self.pause_us),
        };
        let Some(flush_us) = sample.flush_us else { return };

        let known_us = self.round_trip_us.map_or(flush_us, |it| it.min(flush_us));
        // A sync that is still slow at the lowest limit measures latency, as after a farther replica has joined.
        let added_us = if self.limit == LIMIT_BYTES.0 { (flush_us - known_us) / 8 } else { 0 };
        self.round_trip_us = Some(known_us + added_us);

        let target_us = self.target_us();
        let is_slow = sync_us > target_us;
        let is_confirmed =
            core::mem::replace(&mut self.was_slow, is_slow) || sync_us > FAR_TOO_SLOW * target_us;
        let carried = |took_us: u64| sample.bytes.saturating_mul(target_us) / took_us.max(1);
        let factor = if self.replied_at.is_some() { PROVEN_FACTORS.0 } else { PROVEN_FACTORS.1 };
        let proven = carried(sample.span_us).min(sample.bytes.saturating_mul(factor));
        let limit = match is_slow {
            // A small, slow sync does not measure the link's rate. Nor does one that has met a checkpoint.
            true if sample.bytes < LIMIT_BYTES.0 || !is_confirmed => self.limit,
            true => self.limit.min(carried(sync_us)),
            // One fast sync may be a burst that the link allows only after a rest.
            false => self.limit.midpoint(proven).max(self.limit),
        };
        self.limit = limit.clamp(LIMIT_BYTES.0, LIMIT_BYTES.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Syncs `bytes` over a link with this round trip and rate in bytes a second. Returns the duration.
    fn sync(pace: &mut Pace, bytes: u64, (round_trip_us, rate): (u64, u64)) -> u64 {
        let sync_us = round_trip_us + bytes * 1_000_000 / rate;
        let sample = Sample { bytes, most_bytes: bytes, span_us: sync_us, flush_us: Some(sync_us) };
        pace.on_synced(Time::ZERO, sync_us, sample);
        sync_us
    }

    /// Returns the pace of a volume whose replies wait.
    fn with_replies() -> Pace {
        let mut pace = Pace::default();
        pace.on_reply(Time::ZERO);
        pace
    }

    /// Fills the limit `count` times. Returns the duration of the longest sync, and that of the last.
    fn upload(pace: &mut Pace, count: usize, link: (u64, u64)) -> (u64, u64) {
        (0..count).fold((0, 0), |(longest, _), _| {
            let last = sync(pace, pace.limit(), link);
            (longest.max(last), last)
        })
    }

    #[test]
    fn an_upload_fills_the_link_but_no_sync_takes_more_than_a_moment() {
        for round_trip_us in [200, 5_000, 80_000] {
            for rate in [1_500_000, 6_000_000, 100_000_000] {
                let link = (round_trip_us, rate);
                let mut pace = with_replies();
                let small_us = sync(&mut pace, 4_096, link);
                // The first limit is a guess.
                upload(&mut pace, 5, link);
                let (longest, last) = upload(&mut pace, 200, link);
                // At the lowest limit, a part of a slow link's delay is taken for distance.
                assert!(longest <= small_us + MOMENT_US * 3 / 2, "{link:?}: {longest}");
                assert!(last >= round_trip_us + MOMENT_US * 9 / 10, "{link:?}: {last}");
            }
        }
    }

    #[test]
    fn one_slow_sync_corrects_the_limit_and_a_small_one_does_not() {
        let mut pace = with_replies();
        upload(&mut pace, 20, (200, 2_000_000_000));
        assert_eq!(pace.limit(), LIMIT_BYTES.1);
        sync(&mut pace, 8_192, (3_000_000, 1_000_000_000));
        assert_eq!(pace.limit(), LIMIT_BYTES.1);

        let slow = (200, 3_000_000);
        upload(&mut pace, 1, slow);
        assert!(upload(&mut pace, 50, slow).0 < MOMENT_US + 1_000);
    }

    #[test]
    fn a_sync_that_is_a_little_slow_counts_only_if_the_next_is_too() {
        let mut pace = with_replies();
        upload(&mut pace, 50, (200, 100_000_000));
        let limit = pace.limit();
        upload(&mut pace, 1, (30_000, 100_000_000));
        assert_eq!(pace.limit(), limit);
        upload(&mut pace, 1, (30_000, 100_000_000));
        assert!(pace.limit() < limit / 2);
    }

    #[test]
    fn an_upload_has_longer_syncs_only_while_no_replies_wait() {
        let link = (200, 6_000_000);
        let mut pace = with_replies();
        sync(&mut pace, 4_096, link);
        pace.on_synced(Time::ZERO.after_ms(LONE_AFTER_MS), 10, Sample::default());
        let (longest, last) = upload(&mut pace, 50, link);
        assert!(longest < LONE_MOMENT_US + 2_000 && last > LONE_MOMENT_US * 9 / 10);

        pace.on_reply(Time::ZERO);
        assert!(upload(&mut pace, 5, link).0 < MOMENT_US + 2_000);
    }

    #[test]
    fn the_limit_rises_although_each_sync_carries_only_a_part_of_it() {
        let mut pace = with_replies();
        for _ in 0..30 {
            let bytes = pace.limit() / HEADROOM;
            sync(&mut pace, bytes, (200, 2_000_000_000));
        }
        assert_eq!(pace.limit(), LIMIT_BYTES.1);
    }

    #[test]
    fn a_farther_replica_does_not_keep_the_limit_at_its_lowest() {
        let mut pace = with_replies();
        upload(&mut pace, 20, (200, 100_000_000));
        upload(&mut pace, 300, (150_000, 100_000_000));
        assert!(pace.limit() > LIMIT_BYTES.0);
    }

    #[test]
    fn syncs_follow_each_other_only_while_data_piles_up() {
        let mut pace = with_replies();
        assert!(!pace.is_due(4_096) && pace.is_due(pace.limit()));
        upload(&mut pace, 1, (200, 3_000_000));
        assert!(pace.is_due(0) && pace.pause_us() == SHORTEST_PAUSE_US);
        (0..5).for_each(|_| pace.on_synced(Time::ZERO, 10, Sample::default()));
        assert!(!pace.is_due(0) && pace.pause_us() == LONGEST_PAUSE_US);

        let commits = Sample { bytes: 1 << 20, most_bytes: 4_096, ..Sample::default() };
        pace.on_synced(Time::ZERO, 10, commits);
        assert!(!pace.is_due(0));
    }
}

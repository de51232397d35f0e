//! Election timing, and how it follows measured round trips and pauses.
//!
//! The timeout covers one and a half times the longest recent delay, the longest round trip to a
//! voter, and a heartbeat. A delay is the time that a voter took to answer, that an fsync took, or
//! by which this node's own timer was late. A delay too long for the maximum timeout counts as an
//! outage and is ignored, because a node that is unavailable for so long should be replaced quickly.
//!
//! A delay is remembered for [`HOLD_US`] to twice that. If a leader loses its lease to a delay that
//! a longer timeout would have covered, the election was needless, and it remembers twice as long.

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};
use serde::{Deserialize, Serialize};

use super::entry::Members;

/// Maximum difference in rate between two clocks for which leases are safe, in percent.
pub const DRIFT_PERCENT: u64 = 5;

/// Initial and maximum time for which a measurement counts, in microseconds.
const HOLD_US: u64 = 5_000_000;
const MAX_HOLD_US: u64 = 64 * HOLD_US;

/// The timeout is at least this many round trips, up to [`LOSS_US`], so that it outlasts the retransmission
/// of a packet. Long links lose some, and no measurement announces the first.
const LOSS_ROUND_TRIPS: u64 = 10;
const LOSS_US: u64 = 1_000_000;

/// Maximum time for which a node with a stalled disk does not campaign, in microseconds.
const MAX_ABSTENTION_US: u64 = 5_000_000;

/// Time without a needless election after which the backoff ends, in microseconds.
const CALM_US: u64 = 3_600_000_000;

/// Heartbeat and election timing, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Timing {
    /// Interval between a leader's heartbeats.
    pub heartbeat_us: u64,
    /// Election timeout: a voter that has acknowledged a leader refuses all candidates for this
    /// long, and campaigns itself somewhat later. Should cover several heartbeats and a round trip.
    pub election_us: u64,
}

impl Default for Timing {
    /// Returns timing for a local network: 40 ms and 240 ms, so that a dead leader is replaced
    /// within half a second.
    fn default() -> Timing {
        Timing { heartbeat_us: 40_000, election_us: TimingBounds::MIN_US }
    }
}

impl Timing {
    /// Returns the duration of the leader's lease, counted from the send time of an acknowledged
    /// append.
    #[must_use]
    pub const fn lease_us(self) -> u64 {
        self.election_us * (100 - 2 * DRIFT_PERCENT) / 100
    }

    /// Returns this timing with a longer election timeout, and heartbeats to match.
    pub(super) fn stretched(self, election_us: u64) -> Timing {
        if election_us <= self.election_us {
            return self;
        }
        Timing {
            heartbeat_us: (election_us / 10).clamp(self.heartbeat_us, 4 * self.heartbeat_us),
            election_us,
        }
    }
}

/// The range within which the election timeout follows the network. Members may have different ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimingBounds {
    min_us: u64,
    max_us: u64,
}

impl Default for TimingBounds {
    /// Returns 240 ms to 3 s.
    fn default() -> TimingBounds {
        TimingBounds { min_us: TimingBounds::MIN_US, max_us: 3_000_000 }
    }
}

impl TimingBounds {
    /// The lowest bound, in microseconds. Every leader relies on voters to wait this long.
    pub const MIN_US: u64 = 240_000;
    /// The highest bound, in microseconds.
    pub const MAX_US: u64 = 60_000_000;

    /// Returns `None` unless the bounds are in order and between [`MIN_US`](Self::MIN_US) and
    /// [`MAX_US`](Self::MAX_US).
    #[must_use]
    pub fn new(min_election_us: u64, max_election_us: u64) -> Option<TimingBounds> {
        let is_valid = [Self::MIN_US, min_election_us, max_election_us, Self::MAX_US].is_sorted();
        is_valid.then_some(TimingBounds { min_us: min_election_us, max_us: max_election_us })
    }

    /// Returns the shortest election timeout, in microseconds.
    #[must_use]
    pub fn min_election_us(self) -> u64 {
        self.min_us
    }

    /// Returns the longest election timeout, in microseconds.
    #[must_use]
    pub fn max_election_us(self) -> u64 {
        self.max_us
    }
}

/// The measurements from which a node derives its election timeout.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct Delays {
    pub(super) bounds: TimingBounds,
    heartbeat_us: u64,
    /// The longest delay in the period that began at `period`, and in the one before.
    peaks_us: [u64; 2],
    period: Time,
    hold_us: u64,
    backed_off_at: Time,
    /// When this node last gave up its leadership for a timeout, and that timeout.
    timed_out: Option<(Time, u64)>,
    pub(super) needless_elections: u64,
    /// The timeout that other members need, and until when that counts.
    requested: (u64, Time),
    paths: SortedMap<NodeId, Path>,
    /// When this node began to store its promise to itself, until that is durable.
    promising_since: Option<Time>,
    /// Until when this node leaves campaigning to others, because its disk is too slow.
    abstains_until: Time,
    /// The longest round trip that the leader has reported.
    pub(super) reported_round_trip_us: Option<u64>,
}

/// The measurements of one voter.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Path {
    /// Falls at once and rises slowly, so that pauses do not count.
    round_trip_us: u64,
    measured_at: Time,
    /// The end of the last outage. What was sent before waited for part of it.
    resumed_at: Time,
}

impl Delays {
    pub(super) fn new(bounds: TimingBounds, base: Timing) -> Delays {
        Delays {
            bounds,
            heartbeat_us: base.heartbeat_us,
            peaks_us: [0; 2],
            period: Time::ZERO,
            hold_us: HOLD_US,
            backed_off_at: Time::ZERO,
            timed_out: None,
            needless_elections: 0,
            requested: (0, Time::ZERO),
            paths: SortedMap::new(),
            promising_since: None,
            abstains_until: Time::ZERO,
            reported_round_trip_us: None,
        }
    }

    fn outage_us(&self) -> u64 {
        self.bounds.max_us / 2
    }

    /// Records the answer of `voter` to a message that was sent at `sent`.
    pub(super) fn on_reply(&mut self, voter: NodeId, sent: Time, now: Time) {
        let took_us = now.since_us(sent);
        let outage_us = self.outage_us();
        let first = Path {
            round_trip_us: if took_us > outage_us { 0 } else { took_us },
            measured_at: now,
            resumed_at: Time::ZERO,
        };
        let path = self.paths.entry(voter).or_insert(first);
        if took_us > path.round_trip_us + outage_us {
            path.resumed_at = now;
        }
        if sent < path.resumed_at {
            return;
        }
        let excess_us = took_us.saturating_sub(path.round_trip_us);
        path.round_trip_us = took_us.min(path.round_trip_us + excess_us / 16);
        path.measured_at = now;
        self.record(took_us, now);
    }

    /// Records a delay of this node's own disk or timer.
    pub(super) fn on_local_delay(&mut self, delay_us: u64, now: Time) {
        if delay_us <= self.outage_us() {
            self.record(delay_us, now);
        }
    }

    fn record(&mut self, delay_us: u64, now: Time) {
        self.peaks_us[0] = self.peaks_us[0].max(delay_us);
        let Some((at, timeout_us)) = self.timed_out else { return };
        if now.since_us(at) > self.outage_us() {
            self.timed_out = None;
        } else if self.covering_us(delay_us, 0) > timeout_us {
            self.timed_out = None;
            self.needless_elections += 1;
            self.hold_us = MAX_HOLD_US.min(2 * self.hold_us);
            self.backed_off_at = now;
        }
    }

    /// Records that this node gives up its leadership because `timeout_us` was exceeded.
    pub(super) fn on_timed_out(&mut self, timeout_us: u64, now: Time) {
        self.timed_out = Some((now, timeout_us));
    }

    /// Records that this node begins to store a ballot of its own.
    pub(super) fn on_prepare(&mut self, now: Time) {
        self.promising_since = Some(now);
        self.abstains_until = now.after_us(MAX_ABSTENTION_US);
    }

    /// Records that the ballot is durable. If that took too long for an election, the others have
    /// elected a leader with a lower ballot, which this one now deposes. It must not do so again.
    pub(super) fn on_prepared(&mut self, now: Time) {
        let Some(since) = self.promising_since.take() else { return };
        let took_us = now.since_us(since).min(MAX_ABSTENTION_US);
        self.abstains_until = if took_us > self.outage_us() { now.after_us(took_us) } else { now };
        // Every disk may be as slow, and then no election ends within a shorter timeout.
        if took_us <= self.bounds.max_us {
            self.record(took_us, now);
        }
    }

    pub(super) fn may_campaign(&self, now: Time) -> bool {
        now >= self.abstains_until
    }

    /// Records the timeout that another member needs.
    pub(super) fn on_request(&mut self, timeout_us: u64, now: Time) {
        if timeout_us >= self.requested.0 {
            self.follow(timeout_us, now);
        }
    }

    /// Records the leader's timeout, which covers the needs of all members.
    pub(super) fn follow(&mut self, timeout_us: u64, now: Time) {
        self.requested = (timeout_us, now.after_us(HOLD_US));
    }

    /// Drops the measurements that no longer count.
    pub(super) fn expire(&mut self, members: &Members, now: Time) {
        if self.requested.1 < now {
            self.requested.0 = 0;
        }
        let age_us = now.since_us(self.period);
        if age_us < self.hold_us {
            return;
        }
        self.peaks_us = [0, if age_us < 2 * self.hold_us { self.peaks_us[0] } else { 0 }];
        self.period = now;
        self.paths.retain(|node, _| members.voters.contains(node));
        if now.since_us(self.backed_off_at) > CALM_US {
            self.hold_us = HOLD_US;
        }
    }

    /// Returns the longest round trip to a voter that has answered lately.
    pub(super) fn round_trip_us(&self, now: Time) -> Option<u64> {
        let recent = self.paths.values().filter(|path| now.since_us(path.measured_at) < HOLD_US);
        recent.map(|path| path.round_trip_us).max()
    }

    fn covering_us(&self, delay_us: u64, round_trip_us: u64) -> u64 {
        (delay_us + round_trip_us + self.heartbeat_us) * 3 / 2
    }

    /// Returns the timeout that this node's own measurements call for.
    pub(super) fn needed_us(&self, now: Time) -> u64 {
        let peak_us = self.peaks_us[0].max(self.peaks_us[1]);
        let round_trip_us = self.round_trip_us(now).unwrap_or(0);
        let loss_us = LOSS_US.min(LOSS_ROUND_TRIPS * round_trip_us);
        self.covering_us(peak_us, round_trip_us).max(loss_us).max(self.bounds.min_us)
    }

    pub(super) fn timeout_us(&self, now: Time) -> u64 {
        bug!(timeouts_ignore_the_network => return self.bounds.min_us);
        self.needed_us(now).max(self.requested.0).min(self.bounds.max_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTER: NodeId = NodeId([1; 32]);

    fn at(ms: u64) -> Time {
        Time::ZERO.after_ms(ms)
    }

    fn local() -> Delays {
        let mut delays = Delays::new(TimingBounds::default(), Timing::default());
        delays.on_reply(VOTER, at(0), at(1));
        delays
    }

    /// Returns the second in which the timeout is back at its minimum.
    fn seconds_until_calm(delays: &mut Delays) -> u64 {
        let members = Members::of([VOTER]);
        let is_calm = |second: &u64| {
            delays.expire(&members, at(1_000 * second));
            delays.timeout_us(at(1_000 * second)) == TimingBounds::MIN_US
        };
        (2..).find(is_calm).unwrap()
    }

    #[test]
    fn a_pause_is_remembered_longer_after_a_needless_election() {
        for (was_leader, seconds) in [(false, 10), (true, 20)] {
            let mut delays = local();
            assert_eq!(delays.timeout_us(at(1)), TimingBounds::MIN_US);
            if was_leader {
                delays.on_timed_out(TimingBounds::MIN_US, at(1_000));
            }
            delays.on_local_delay(900_000, at(1_000));
            assert!(delays.timeout_us(at(1_000)) > 1_400_000);
            assert_eq!(delays.needless_elections, u64::from(was_leader));
            assert_eq!(seconds_until_calm(&mut delays), seconds);
        }
    }

    #[test]
    fn the_replies_that_queued_during_an_outage_are_ignored() {
        let mut delays = local();
        (100..5_000).step_by(40).for_each(|sent| delays.on_reply(VOTER, at(sent), at(5_000)));
        assert_eq!(delays.timeout_us(at(5_000)), TimingBounds::MIN_US);
    }

    #[test]
    fn a_candidate_whose_disk_stalled_lets_the_others_go_first() {
        let mut delays = local();
        delays.on_prepare(at(1_000));
        delays.on_prepared(at(1_010));
        assert!(delays.may_campaign(at(1_010)));
        delays.on_prepare(at(2_000));
        assert!(!delays.may_campaign(at(4_000)));
        delays.on_prepared(at(5_000));
        assert!(!delays.may_campaign(at(7_999)) && delays.may_campaign(at(8_000)));
    }

    #[test]
    fn the_timeout_covers_the_time_in_which_a_promise_is_stored() {
        let mut delays = local();
        delays.on_prepare(at(1_000));
        delays.on_prepared(at(2_800));
        assert!(delays.timeout_us(at(2_800)) > 2_700_000);
    }

    #[test]
    fn the_timeout_stays_within_its_bounds() {
        assert_eq!(TimingBounds::new(239_999, 500_000), None);
        assert_eq!(TimingBounds::new(600_000, 500_000), None);
        let bounds = TimingBounds::new(400_000, 500_000).unwrap();
        let mut delays = Delays::new(bounds, Timing::default());
        assert_eq!(delays.timeout_us(at(0)), 400_000);
        delays.on_request(u64::MAX, at(0));
        assert_eq!(delays.timeout_us(at(0)), 500_000);
    }
}

//! Upload rate limiting: decides which of a node's connections writes next, and when.
//!
//! **Overview.** All of a node's traffic shares one uplink. If that is the bottleneck, the data of
//! all connections waits in a single network queue that cannot be reordered, so a vote for one peer
//! waits behind bulk data for all others. A node that writes no faster than its uplink keeps the
//! queue in this module, where it can be prioritized.
//!
//! **Order.** As between the streams of a connection, traffic is scheduled first by [`Class`].
//! Within a class, the peer that has been sent the least goes first. Accounting is per peer, so
//! several connections give a peer no advantage. An idle peer accumulates almost no credit
//! (start-time fair queueing again). A connection that is slow for other reasons makes no requests
//! while it is blocked, and the others get its share.
//!
//! **Pacing** uses a leaky bucket, in the form of the virtual scheduling algorithm (ITU-T I.371):
//! each write slot, or *turn*, determines when the next may start. Timers fire slightly late, so up
//! to [`LATE_MS`] of lateness is made up. A turn lasts about [`TURN_MS`], and urgent data waits for
//! at most one turn.

use alloc::collections::BTreeMap;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};

use super::shares::Shares;
use super::{BATCH_BYTES, Class};

/// Minimum upload limit, in bytes per second. Below it, elections would take longer than leases.
pub const LEAST_BYTES_PER_S: u64 = 10_000;
/// Duration of one write slot in milliseconds, subject to its minimum and maximum size.
pub const TURN_MS: u64 = 10;
/// Minimum size of one write slot, in bytes.
pub const LEAST_TURN_BYTES: usize = 512;
/// Maximum catch-up allowance, in bytes, for a peer that was busy writing while others were served.
const OWED_BYTES: u64 = 2 * BATCH_BYTES as u64;
/// Maximum idle time that is made up by sending faster afterwards, in milliseconds.
pub const LATE_MS: u64 = 10;

/// A connection's identity: the peer and a unique number.
pub type LineId = (NodeId, u64);

/// A write slot: permission for one connection to write now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The connection that may write.
    pub line: LineId,
    /// The only class that it may write.
    pub class: Class,
    /// The approximate maximum number of bytes to write.
    pub bytes: usize,
}

/// A node's upload rate limiter.
#[derive(Clone, Debug)]
pub struct Upload {
    bytes_per_s: u64,
    /// When everything written so far will have been sent at the configured rate. `rest` is the
    /// sub-microsecond remainder.
    free_at: Time,
    rest: u64,
    shares: Shares,
    lanes: [ClassQueue; 3],
    /// A counter that orders the requests to write.
    request_count: u64,
    /// The write slot in progress.
    turn: Option<Turn>,
}

/// The connections that have data of one class to write.
#[derive(Clone, Debug, Default)]
struct ClassQueue {
    /// The waiting connections, each with the sequence number of its request.
    waits: SortedMap<LineId, u64>,
    /// The virtual bytes sent to each peer, which stay level among busy peers.
    had: BTreeMap<NodeId, u64>,
    /// The virtual bytes of the last peer served, at the start of its slot.
    level: u64,
}

impl ClassQueue {
    fn had(&self, peer: &NodeId) -> u64 {
        self.had.get(peer).copied().unwrap_or(0)
    }

    /// Returns the longest-waiting connection of the peer that has been sent the least.
    fn next(&self) -> Option<LineId> {
        bug!(first_peer_goes_on => return self.waits.keys().next().copied());
        let order = |(line, since): &(&LineId, &u64)| (self.had(&line.0), **since);
        self.waits.iter().min_by_key(order).map(|(line, _)| *line)
    }

    /// Drops the accounts of peers that are not waiting. No peer is more than one slot ahead, so a
    /// returning peer gains at most that much.
    fn prune_accounts(&mut self) {
        if self.had.len() > 64 + 2 * self.waits.len() {
            let waits = |peer: NodeId| self.waits.range((peer, 0)..=(peer, u64::MAX)).next();
            self.had.retain(|peer, _| waits(*peer).is_some());
        }
    }
}

impl Upload {
    /// Creates a limiter for `bytes_per_s`, raised to [the minimum](LEAST_BYTES_PER_S) if
    /// necessary.
    #[must_use]
    pub fn new(bytes_per_s: u64) -> Upload {
        Upload {
            bytes_per_s: bytes_per_s.max(LEAST_BYTES_PER_S),
            free_at: Time::ZERO,
            rest: 0,
            shares: Shares::default(),
            lanes: Default::default(),
            request_count: 0,
            turn: None,
        }
    }

    /// Sets the [classes](Class::ALL) for which a connection has data to write.
    pub fn ask(&mut self, line: LineId, classes: [bool; 3]) {
        self.request_count += 1;
        for class in Class::ALL {
            let lane = &mut self.lanes[class as usize];
            if !classes[class as usize] {
                lane.waits.remove(&line);
                continue;
            }
            if lane.waits.is_empty() {
                self.shares.wake(class);
            }
            if lane.waits.contains_key(&line) {
                continue;
            }
            lane.waits.insert(line, self.request_count);
            let least = lane.level.saturating_sub(OWED_BYTES);
            let had = lane.had.get(&line.0).map_or(lane.level, |had| *had.max(&least));
            lane.had.insert(line.0, had);
            lane.prune_accounts();
        }
    }

    /// Removes a closed connection.
    pub fn leave(&mut self, line: LineId) {
        self.ask(line, [false; 3]);
        self.turn.take_if(|turn| turn.line == line);
    }

    /// Grants the next write slot, if one is due and none is in progress. The connection then
    /// reports [how much it wrote](Self::wrote), and requests another slot.
    pub fn next(&mut self, now: Time) -> Option<Turn> {
        if self.turn.is_some() || now < self.free_at {
            return None;
        }
        let waits = |class: Class| !self.lanes[class as usize].waits.is_empty();
        let class = self.shares.next(waits)?;
        bug!(pages_go_before_votes => let class = Class::ALL.into_iter().rfind(|it| waits(*it))?);
        let lane = &mut self.lanes[class as usize];
        let line = lane.next()?;
        lane.level = lane.had(&line.0);
        for lane in &mut self.lanes {
            lane.waits.remove(&line);
        }
        let bytes = usize::try_from(self.bytes_per_s * TURN_MS / 1_000).unwrap_or(BATCH_BYTES);
        self.turn = Some(Turn { line, class, bytes: bytes.clamp(LEAST_TURN_BYTES, BATCH_BYTES) });
        self.turn
    }

    /// Ends the current write slot, in which `bytes` bytes were written.
    pub fn wrote(&mut self, bytes: u64, now: Time) {
        let Some(Turn { line, class, .. }) = self.turn.take() else { return };
        self.shares.charge(class, bytes);
        let lane = &mut self.lanes[class as usize];
        *lane.had.entry(line.0).or_default() += bytes;
        self.free_at = self.free_at.max(Time(now.0.saturating_sub(LATE_MS * 1_000)));
        let (left, rate) = (bytes * 1_000_000 + self.rest, self.bytes_per_s);
        bug!(limit_is_for_each_peer => let rate = rate * (1 + lane.waits.len() as u64));
        (self.free_at, self.rest) = (self.free_at.after_us(left / rate), left % rate);
    }

    /// Returns when the next write slot starts, if a connection is waiting and none is writing.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let waits = self.lanes.iter().any(|lane| !lane.waits.is_empty());
        (waits && self.turn.is_none()).then_some(self.free_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000;

    fn line(peer: u8, number: u64) -> LineId {
        (NodeId([peer; 32]), number)
    }

    /// Lets all connections in `asks` write as much as allowed for `ms` milliseconds. Returns the
    /// bytes written per connection and class.
    fn busy(
        upload: &mut Upload,
        asks: &[(LineId, Class)],
        (from, ms): (u64, u64),
    ) -> SortedMap<(LineId, usize), u64> {
        let (mut wrote, mut now) = (SortedMap::new(), from);
        let end = from + ms * MS;
        while now < end {
            for (line, _) in asks {
                let mut classes = [false; 3];
                let theirs = asks.iter().filter(|(other, _)| other == line);
                theirs.for_each(|(_, class)| classes[*class as usize] = true);
                upload.ask(*line, classes);
            }
            match upload.next(Time(now)) {
                Some(turn) => {
                    *wrote.entry((turn.line, turn.class as usize)).or_default() +=
                        turn.bytes as u64;
                    upload.wrote(turn.bytes as u64, Time(now));
                }
                None => now = upload.deadline().unwrap().0.max(now + 1),
            }
        }
        wrote
    }

    #[test]
    fn the_limit_is_shared_equally_between_peers() {
        for rate in [LEAST_BYTES_PER_S, 100_000, 2_000_000, 300_000_000] {
            let mut upload = Upload::new(rate);
            // One peer has two connections.
            let asks = [line(1, 1), line(1, 2), line(2, 3), line(3, 4)].map(|it| (it, Class::Bulk));
            let wrote = busy(&mut upload, &asks, (50 * MS, 20_000));
            let all: u64 = wrote.values().sum();
            assert!(all.abs_diff(rate * 20) <= rate / 50 + BATCH_BYTES as u64, "{all} at {rate}");
            let of = |n: usize| wrote[&(asks[n].0, 2)];
            let turn = (rate / 100).clamp(512, BATCH_BYTES as u64);
            assert!(
                of(2).abs_diff(of(3)) <= turn && of(2).abs_diff(of(0) + of(1)) <= turn,
                "{wrote:?}"
            );
            assert!(of(0).abs_diff(of(1)) <= turn, "{wrote:?}");
        }
    }

    #[test]
    fn control_goes_first_and_updates_get_four_times_the_bulk_share() {
        let mut upload = Upload::new(1_000_000);
        let asks = [(line(1, 1), Class::Bulk), (line(2, 2), Class::Updates)];
        let wrote = busy(&mut upload, &asks, (0, 10_000));
        let [pages, news] = [wrote[&(line(1, 1), 2)], wrote[&(line(2, 2), 1)]];
        assert!(news.abs_diff(4 * pages) <= news / 50, "{wrote:?}");
        asks.iter()
            .for_each(|(line, class)| upload.ask(*line, [0, 1, 2].map(|n| n == *class as usize)));
        upload.ask(line(3, 3), [true, false, false]);
        assert_eq!(upload.next(Time(20_000 * MS)).unwrap().line, line(3, 3));
    }

    #[test]
    fn idle_time_earns_no_credit() {
        let mut upload = Upload::new(1_000_000);
        let [one, other] = [line(1, 1), line(2, 2)].map(|line| (line, Class::Updates));
        busy(&mut upload, &[one], (0, 5_000));
        let wrote = busy(&mut upload, &[one, other], (60_000 * MS, 1_000));
        let all: u64 = wrote.values().sum();
        assert!(all <= 1_000_000 + 2 * BATCH_BYTES as u64, "{all}");
        assert!(wrote[&(one.0, 1)].abs_diff(wrote[&(other.0, 1)]) <= 10_000, "{wrote:?}");
    }

    #[test]
    fn a_connection_closed_during_its_slot_blocks_no_others() {
        let mut upload = Upload::new(1_000_000);
        for line in [line(1, 1), line(2, 2)] {
            upload.ask(line, [true; 3]);
        }
        let turn = upload.next(Time::ZERO).unwrap();
        assert_eq!(
            (upload.next(Time(MS)), upload.deadline()),
            (None, None),
            "only one connection writes at a time"
        );
        upload.leave(turn.line);
        assert_eq!(upload.next(Time(MS)).unwrap().line, line(2, 2));
        upload.wrote(0, Time(MS));
        assert_eq!(upload.deadline(), None, "no connection is waiting");
        for n in 0..2_000_u64 {
            let mut peer = [0; 32];
            peer[..8].copy_from_slice(&n.to_le_bytes());
            upload.ask((NodeId(peer), n), [true; 3]);
            upload.next(Time((n + 2) * MS)).unwrap();
            upload.wrote(100, Time((n + 2) * MS));
        }
        assert!(
            upload.lanes.iter().all(|lane| lane.had.len() < 100),
            "the accounts of departed peers are dropped"
        );
    }
}

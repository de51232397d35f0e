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
//! each write slot determines when the next may start. Timers fire slightly late, so up
//! to [`MAX_LATE_MS`] of lateness is made up. A slot lasts about [`SLOT_MS`], and urgent data waits for
//! at most one slot.

use alloc::collections::BTreeMap;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};

use super::shares::Shares;
use super::{BATCH_BYTES, Class};

/// Minimum upload limit, in bytes per second. Below it, elections would take longer than leases.
pub const MIN_BYTES_PER_S: u64 = 10_000;
/// Duration of one write slot in milliseconds, subject to its minimum and maximum size.
pub const SLOT_MS: u64 = 10;
/// Minimum size of one write slot, in bytes.
pub const MIN_SLOT_BYTES: usize = 512;
/// Maximum catch-up allowance, in bytes, for a peer that was busy writing while others were served.
const MAX_CREDIT_BYTES: u64 = 2 * BATCH_BYTES as u64;
/// Maximum idle time that is made up by sending faster afterwards, in milliseconds.
pub const MAX_LATE_MS: u64 = 10;

/// A connection's identity: the peer and a unique number.
pub type ConnectionId = (NodeId, u64);

/// A write slot: permission for one connection to write now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteSlot {
    /// The connection that may write.
    pub connection: ConnectionId,
    /// The only class that it may write.
    pub class: Class,
    /// The approximate maximum number of bytes to write.
    pub bytes: usize,
}

/// A node's upload rate limiter.
#[derive(Clone, Debug)]
pub struct Upload {
    bytes_per_s: u64,
    /// When everything written so far will have been sent at the configured rate. `remainder` is the
    /// sub-microsecond remainder.
    free_at: Time,
    remainder: u64,
    shares: Shares,
    queues: [ClassQueue; 3],
    /// A counter that orders the requests to write.
    request_count: u64,
    /// The write slot in progress.
    slot: Option<WriteSlot>,
}

/// The connections that have data of one class to write.
#[derive(Clone, Debug, Default)]
struct ClassQueue {
    /// The waiting connections, each with the sequence number of its request.
    waiting: SortedMap<ConnectionId, u64>,
    /// The virtual bytes sent to each peer, which stay level among busy peers.
    sent: BTreeMap<NodeId, u64>,
    /// The virtual bytes of the last peer served, at the start of its slot.
    virtual_time: u64,
}

impl ClassQueue {
    fn sent(&self, peer: &NodeId) -> u64 {
        self.sent.get(peer).copied().unwrap_or(0)
    }

    /// Returns the longest-waiting connection of the peer that has been sent the least.
    fn next(&self) -> Option<ConnectionId> {
        bug!(first_peer_goes_on => return self.waiting.keys().next().copied());
        let order =
            |(connection, since): &(&ConnectionId, &u64)| (self.sent(&connection.0), **since);
        self.waiting.iter().min_by_key(order).map(|(connection, _)| *connection)
    }

    /// Drops the accounts of peers that are not waiting. No peer is more than one slot ahead, so a
    /// returning peer gains at most that much.
    fn prune_accounts(&mut self) {
        if self.sent.len() > 64 + 2 * self.waiting.len() {
            let waiting = |peer: NodeId| self.waiting.range((peer, 0)..=(peer, u64::MAX)).next();
            self.sent.retain(|peer, _| waiting(*peer).is_some());
        }
    }
}

impl Upload {
    /// Creates a limiter for `bytes_per_s`, raised to [the minimum](MIN_BYTES_PER_S) if
    /// necessary.
    #[must_use]
    pub fn new(bytes_per_s: u64) -> Upload {
        Upload {
            bytes_per_s: bytes_per_s.max(MIN_BYTES_PER_S),
            free_at: Time::ZERO,
            remainder: 0,
            shares: Shares::default(),
            queues: Default::default(),
            request_count: 0,
            slot: None,
        }
    }

    /// Sets the [classes](Class::ALL) for which a connection has data to write.
    pub fn request(&mut self, connection: ConnectionId, classes: [bool; 3]) {
        self.request_count += 1;
        for class in Class::ALL {
            let queue = &mut self.queues[class as usize];
            if !classes[class as usize] {
                queue.waiting.remove(&connection);
                continue;
            }
            if queue.waiting.is_empty() {
                self.shares.wake(class);
            }
            if queue.waiting.contains_key(&connection) {
                continue;
            }
            queue.waiting.insert(connection, self.request_count);
            let least = queue.virtual_time.saturating_sub(MAX_CREDIT_BYTES);
            let sent =
                queue.sent.get(&connection.0).map_or(queue.virtual_time, |sent| *sent.max(&least));
            queue.sent.insert(connection.0, sent);
            queue.prune_accounts();
        }
    }

    /// Removes a closed connection.
    pub fn remove(&mut self, connection: ConnectionId) {
        self.request(connection, [false; 3]);
        self.slot.take_if(|slot| slot.connection == connection);
    }

    /// Grants the next write slot, if one is due and none is in progress. The connection then
    /// reports [how much it wrote](Self::wrote), and requests another slot.
    pub fn next(&mut self, now: Time) -> Option<WriteSlot> {
        if self.slot.is_some() || now < self.free_at {
            return None;
        }
        let waiting = |class: Class| !self.queues[class as usize].waiting.is_empty();
        let class = self.shares.next(waiting)?;
        bug!(pages_go_before_votes => let class = Class::ALL.into_iter().rfind(|it| waiting(*it))?);
        let queue = &mut self.queues[class as usize];
        let connection = queue.next()?;
        queue.virtual_time = queue.sent(&connection.0);
        for queue in &mut self.queues {
            queue.waiting.remove(&connection);
        }
        let bytes = usize::try_from(self.bytes_per_s * SLOT_MS / 1_000).unwrap_or(BATCH_BYTES);
        self.slot =
            Some(WriteSlot { connection, class, bytes: bytes.clamp(MIN_SLOT_BYTES, BATCH_BYTES) });
        self.slot
    }

    /// Ends the current write slot, in which `bytes` bytes were written.
    pub fn wrote(&mut self, bytes: u64, now: Time) {
        let Some(WriteSlot { connection, class, .. }) = self.slot.take() else { return };
        self.shares.charge(class, bytes);
        let queue = &mut self.queues[class as usize];
        *queue.sent.entry(connection.0).or_default() += bytes;
        self.free_at = self.free_at.max(Time(now.0.saturating_sub(MAX_LATE_MS * 1_000)));
        let (left, rate) = (bytes * 1_000_000 + self.remainder, self.bytes_per_s);
        bug!(limit_is_for_each_peer => let rate = rate * (1 + queue.waiting.len() as u64));
        (self.free_at, self.remainder) = (self.free_at.after_us(left / rate), left % rate);
    }

    /// Returns when the next write slot starts, if a connection is waiting and none is writing.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let waiting = self.queues.iter().any(|queue| !queue.waiting.is_empty());
        (waiting && self.slot.is_none()).then_some(self.free_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000;

    fn connection(peer: u8, number: u64) -> ConnectionId {
        (NodeId([peer; 32]), number)
    }

    /// Lets all connections in `requests` write as much as allowed for `ms` milliseconds. Returns the
    /// bytes written per connection and class.
    fn busy(
        upload: &mut Upload,
        requests: &[(ConnectionId, Class)],
        (from, ms): (u64, u64),
    ) -> SortedMap<(ConnectionId, usize), u64> {
        let (mut wrote, mut now) = (SortedMap::new(), from);
        let end = from + ms * MS;
        while now < end {
            for (connection, _) in requests {
                let mut classes = [false; 3];
                let theirs = requests.iter().filter(|(other, _)| other == connection);
                theirs.for_each(|(_, class)| classes[*class as usize] = true);
                upload.request(*connection, classes);
            }
            match upload.next(Time(now)) {
                Some(slot) => {
                    *wrote.entry((slot.connection, slot.class as usize)).or_default() +=
                        slot.bytes as u64;
                    upload.wrote(slot.bytes as u64, Time(now));
                }
                None => now = upload.deadline().unwrap().0.max(now + 1),
            }
        }
        wrote
    }

    #[test]
    fn the_limit_is_shared_equally_between_peers() {
        for rate in [MIN_BYTES_PER_S, 100_000, 2_000_000, 300_000_000] {
            let mut upload = Upload::new(rate);
            // One peer has two connections.
            let requests = [connection(1, 1), connection(1, 2), connection(2, 3), connection(3, 4)]
                .map(|it| (it, Class::Bulk));
            let wrote = busy(&mut upload, &requests, (50 * MS, 20_000));
            let all: u64 = wrote.values().sum();
            assert!(all.abs_diff(rate * 20) <= rate / 50 + BATCH_BYTES as u64, "{all} at {rate}");
            let of = |n: usize| wrote[&(requests[n].0, 2)];
            let slot = (rate / 100).clamp(512, BATCH_BYTES as u64);
            assert!(
                of(2).abs_diff(of(3)) <= slot && of(2).abs_diff(of(0) + of(1)) <= slot,
                "{wrote:?}"
            );
            assert!(of(0).abs_diff(of(1)) <= slot, "{wrote:?}");
        }
    }

    #[test]
    fn control_goes_first_and_updates_get_four_times_the_bulk_share() {
        let mut upload = Upload::new(1_000_000);
        let requests = [(connection(1, 1), Class::Bulk), (connection(2, 2), Class::Updates)];
        let wrote = busy(&mut upload, &requests, (0, 10_000));
        let [pages, updates] = [wrote[&(connection(1, 1), 2)], wrote[&(connection(2, 2), 1)]];
        assert!(updates.abs_diff(4 * pages) <= updates / 50, "{wrote:?}");
        requests.iter().for_each(|(connection, class)| {
            upload.request(*connection, [0, 1, 2].map(|n| n == *class as usize));
        });
        upload.request(connection(3, 3), [true, false, false]);
        assert_eq!(upload.next(Time(20_000 * MS)).unwrap().connection, connection(3, 3));
    }

    #[test]
    fn idle_time_earns_no_credit() {
        let mut upload = Upload::new(1_000_000);
        let [one, other] =
            [connection(1, 1), connection(2, 2)].map(|connection| (connection, Class::Updates));
        busy(&mut upload, &[one], (0, 5_000));
        let wrote = busy(&mut upload, &[one, other], (60_000 * MS, 1_000));
        let all: u64 = wrote.values().sum();
        assert!(all <= 1_000_000 + 2 * BATCH_BYTES as u64, "{all}");
        assert!(wrote[&(one.0, 1)].abs_diff(wrote[&(other.0, 1)]) <= 10_000, "{wrote:?}");
    }

    #[test]
    fn a_connection_closed_during_its_slot_blocks_no_others() {
        let mut upload = Upload::new(1_000_000);
        for connection in [connection(1, 1), connection(2, 2)] {
            upload.request(connection, [true; 3]);
        }
        let slot = upload.next(Time::ZERO).unwrap();
        assert_eq!(
            (upload.next(Time(MS)), upload.deadline()),
            (None, None),
            "only one connection writes at a time"
        );
        upload.remove(slot.connection);
        assert_eq!(upload.next(Time(MS)).unwrap().connection, connection(2, 2));
        upload.wrote(0, Time(MS));
        assert_eq!(upload.deadline(), None, "no connection is waiting");
        for n in 0..2_000_u64 {
            let mut peer = [0; 32];
            peer[..8].copy_from_slice(&n.to_le_bytes());
            upload.request((NodeId(peer), n), [true; 3]);
            upload.next(Time((n + 2) * MS)).unwrap();
            upload.wrote(100, Time((n + 2) * MS));
        }
        assert!(
            upload.queues.iter().all(|queue| queue.sent.len() < 100),
            "the accounts of departed peers are dropped"
        );
    }
}

//! Limits inbound connections that have not authenticated yet. Anyone can open any number of these
//! and leave them idle.
//!
//! Rejecting new connections when the table is full would let the first peer that fills it lock out
//! all others. A new connection is therefore always admitted, and another is evicted: the oldest
//! from the same source if that source is at its limit, otherwise the oldest from the source with
//! the most connections. A flood from one source evicts only its own connections. A distributed
//! flood needs more sources than the table has slots before it affects an honest peer that is alone
//! at its address.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use quorate_machine::sorted::SortedMap;
use tokio::sync::oneshot;

use crate::net::closing::CloseReason;

/// The unit to which limits apply: an IPv4 address, or an IPv6 /64 network, which is what one
/// customer typically gets. All addresses that are not of the form `ip:port` count as a single
/// source.
type SourceNetwork = Option<IpAddr>;

/// The connections whose handshake is in progress, ordered by age.
#[derive(Debug)]
pub(crate) struct Handshakes {
    max: usize,
    max_per_source: usize,
    next: u64,
    slots: SortedMap<u64, (SourceNetwork, oneshot::Sender<CloseReason>)>,
}

impl Handshakes {
    pub(crate) fn new(max: usize, max_per_source: usize) -> Self {
        assert!(max > 0 && max_per_source > 0, "handshake limits must be greater than zero");
        Self { max, max_per_source, next: 0, slots: SortedMap::new() }
    }

    /// Reserves a slot for the connection from `addr`. Dropping the returned receiver frees the
    /// slot. The receiver yields a reason if a newer connection evicts this one.
    pub(crate) fn enter(&mut self, addr: &str) -> oneshot::Receiver<CloseReason> {
        self.slots.retain(|_, (_, leave)| !leave.is_closed());
        let source = source(addr);
        if self.count_from(source) >= self.max_per_source {
            self.evict_oldest(source, CloseReason::TooManyFromSource);
        } else if self.slots.len() >= self.max {
            let sources = self.slots.values().map(|(source, _)| *source).rev();
            // On a tie `max_by_key` picks the last, which is the source with the oldest connection.
            let crowded = sources.max_by_key(|source| self.count_from(*source));
            self.evict_oldest(crowded.flatten(), CloseReason::TooManyHandshakes);
        }
        let (leave, left) = oneshot::channel();
        self.slots.insert(self.next, (source, leave));
        self.next += 1;
        assert!(self.slots.len() <= self.max, "the handshake table exceeds its limit");
        left
    }

    fn count_from(&self, source: SourceNetwork) -> usize {
        self.slots.values().filter(|(other, _)| *other == source).count()
    }

    /// Evicts the oldest connection of `source`.
    fn evict_oldest(&mut self, source: SourceNetwork, reason: CloseReason) {
        let oldest = self.slots.iter().find(|(_, (other, _))| *other == source);
        let oldest = oldest.map(|(id, _)| *id);
        if let Some((_, leave)) = oldest.and_then(|id| self.slots.remove(&id)) {
            // The handshake may have just finished.
            let _ = leave.send(reason);
        }
    }
}

fn source(addr: &str) -> SourceNetwork {
    let addr: SocketAddr = addr.parse().ok()?;
    Some(match addr.ip().to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
        v4 @ IpAddr::V4(_) => v4,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    type Slot = oneshot::Receiver<CloseReason>;

    fn enter(table: &mut Handshakes, addr: &str, count: usize) -> Vec<Slot> {
        (0..count).map(|_| table.enter(addr)).collect()
    }

    fn lost(slots: &mut [Slot]) -> Vec<Option<CloseReason>> {
        slots.iter_mut().map(|slot| slot.try_recv().ok()).collect()
    }

    #[test]
    fn a_flooding_source_evicts_only_its_own_connections() {
        let mut table = Handshakes::new(10, 3);
        let mut honest = enter(&mut table, "10.0.0.1:1", 1);
        let mut flood = enter(&mut table, "10.0.0.2:1", 100);
        let (evicted, stay) = flood.split_at_mut(97);
        assert_eq!(lost(evicted), vec![Some(CloseReason::TooManyFromSource); 97], "oldest first");
        assert_eq!(lost(stay), [None; 3]);
        assert_eq!(lost(&mut honest), [None]);
    }

    #[test]
    fn a_full_table_evicts_the_oldest_of_the_largest_source() {
        let mut table = Handshakes::new(5, 3);
        let mut alone = enter(&mut table, "10.0.0.1:1", 1);
        let mut two = enter(&mut table, "10.0.0.2:1", 2);
        let mut others = enter(&mut table, "10.0.0.3:1", 2);
        let mut new = enter(&mut table, "10.0.0.4:1", 1);
        assert_eq!(lost(&mut two), [Some(CloseReason::TooManyHandshakes), None]);
        new.extend(enter(&mut table, "10.0.0.5:1", 1));
        assert_eq!(lost(&mut others), [Some(CloseReason::TooManyHandshakes), None]);
        assert_eq!(lost(&mut alone), [None]);
        // Every source now has one connection, so the oldest is evicted.
        new.extend(enter(&mut table, "10.0.0.6:1", 1));
        assert_eq!(lost(&mut alone), [Some(CloseReason::TooManyHandshakes)]);
        assert_eq!(lost(&mut new), [None; 3]);
    }

    #[test]
    fn finished_handshakes_cause_no_eviction() {
        let mut table = Handshakes::new(2, 2);
        let mut first = enter(&mut table, "10.0.0.1:1", 1);
        for _ in 0..10 {
            drop(enter(&mut table, "10.0.0.1:2", 1));
        }
        assert_eq!(lost(&mut first), [None]);
    }

    #[test]
    fn one_customer_is_one_source() {
        assert_eq!(source("10.0.0.1:1"), source("[::ffff:10.0.0.1]:2"));
        assert_ne!(source("10.0.0.1:1"), source("10.0.0.2:1"));
        assert_eq!(source("[2001:db8::1]:1"), source("[2001:db8::ffff:0:0:1]:2"));
        assert_ne!(source("[2001:db8::1]:1"), source("[2001:db8:0:1::1]:1"));
        assert_eq!(source("a pipe"), source("another"));
    }
}

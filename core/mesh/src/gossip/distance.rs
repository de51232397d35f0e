//! Latency-aware gossip, for meshes in which some neighbours are much farther away than others.
//!
//! **Overview.** Lazy push takes three one-way trips: IHAVE, request and entry. Within a data
//! centre that is negligible, but between continents it dominates an entry's latency. An entry
//! should therefore cross an ocean once, by eager push, and then be requested locally.
//!
//! * *A far neighbour announces an entry.* The request is delayed by that neighbour's extra one-way
//!   latency over the nearest neighbour. By then a near neighbour has usually announced the entry
//!   too, and gets the request instead. If all neighbours are equally far, there is no delay.
//! * *A near neighbour pushes an entry that it wrote itself.* The entry is pushed on to the far
//!   neighbours. Together with the author's own pushes that makes about twenty, so every region has
//!   the entry after one long trip. With [`MANY`] members these pushes rarely reach the same node.
//!   With fewer they would, so this step is skipped.
//! * *Both ends of a long link receive an entry at about the same time*, so their IHAVEs would
//!   cross. One end of each such link therefore delays its IHAVE by a round trip, and drops it if
//!   the other end's arrives first. Each node is the delaying end of about half of its links.
//!
//! Distances are the round-trip times measured by the [overlay](crate::overlay) and the
//! [detector](crate::detector), capped at [`MAX_RTT_MS`]. A wrong measurement only adds latency.

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{NodeId, Time};

/// A neighbour is far if its round-trip time exceeds the nearest neighbour's by at least this many
/// milliseconds.
pub const FAR_MS: u64 = 20;
/// Cap on measured round-trip times, in milliseconds.
pub const MAX_RTT_MS: u64 = 400;
/// Number of members from which an author's near neighbours push its entries to their far
/// neighbours.
pub const MANY: usize = 256;

/// Returns the delay of IHAVEs from `me` to `peer`, if their link is long and `me` is its delaying
/// end. Exactly one end is.
pub(super) fn lateness_us(me: &NodeId, peer: &NodeId, rtt_us: u64) -> Option<u64> {
    let is_late_end = || {
        let differing = me.0.iter().zip(&peer.0).fold(0, |bits, (a, b)| bits ^ a ^ b);
        differing.count_ones().is_multiple_of(2) == (me < peer)
    };
    (rtt_us >= 1_000 * FAR_MS && is_late_end()).then_some(rtt_us)
}

/// Authors whose entries only far neighbours have announced, with the time at which to request
/// them.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Deferred {
    until: SortedMap<NodeId, Time>,
    order: SortedSet<(Time, NodeId)>,
}

impl Deferred {
    /// Schedules the request for `author`'s entries at `until`, unless it is already scheduled
    /// earlier.
    pub(super) fn defer(&mut self, author: NodeId, until: Time) {
        let until = self.remove(&author).map_or(until, |before| before.min(until));
        self.until.insert(author, until);
        self.order.insert((until, author));
    }

    pub(super) fn contains(&self, author: &NodeId) -> bool {
        self.until.contains_key(author)
    }

    pub(super) fn remove(&mut self, author: &NodeId) -> Option<Time> {
        let until = self.until.remove(author)?;
        self.order.remove(&(until, *author));
        Some(until)
    }

    /// Removes and returns an author whose request is due.
    pub(super) fn overdue(&mut self, now: Time) -> Option<NodeId> {
        let (_, author) = *self.order.first().filter(|(until, _)| *until <= now)?;
        self.remove(&author).map(|_| author)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.order.first().map(|(until, _)| *until)
    }
}

//! Bulk transfer: sends ranges of chains to a peer in pages, with flow control.
//!
//! Sync and gap filling pass in the ranges that a peer is missing. Entries are sent **in clock
//! order across all authors**. An entry's clock is above those of all its dependencies, so the
//! receiver can apply entries as they arrive instead of buffering them as orphans. Sending one
//! author at a time would make everything wait for the last author.
//!
//! The peer acknowledges each page, and at most [`WINDOW`] pages are in flight, so a slow peer
//! delays only its own transfer and causes no unbounded buffering. This module does not hold entry
//! bodies. A page starts as a list of log positions, for which the host reads the bodies.
//!
//! **Page size** adapts to the link. All messages between two nodes share one stream, and behind
//! half a megabyte of pages on a 64 kbit/s link every other message, including heartbeats, would be
//! a minute late. The first pages are therefore small. Each full page that is acknowledged within
//! [`QUICK_MS`] doubles the size, up to [`PAGE_BYTES`], and a page that takes [`SLOW_MS`] halves
//! it. The fastest page's time is subtracted from these measurements, because smaller pages do not
//! help a peer that is far away or has a slow disk. This is TCP's slow start (Jacobson, "Congestion
//! Avoidance and Control", 1988) with LEDBAT's congestion signal (RFC 6817): queueing delay rather
//! than loss, since the transport queues data instead of dropping it.
//!
//! No transfer state survives a disconnect, and none needs to. Chains have no gaps, so the entries
//! that arrived advance the peer's frontier, and the next sync resumes from there. A transfer whose
//! pages are not acknowledged within [`STALL_MS`] is abandoned.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{NodeId, Time, earliest};
use quorate_store::hlc::Hlc;
use quorate_store::sigchain::Chains;
use serde::{Deserialize, Serialize};

pub use quorate_store::store::{PAGE_BYTES, PAGE_ENTRIES};

/// Initial page size on a new link, in bytes of entries.
pub const FIRST_PAGE_BYTES: usize = 8 * 1024;
quorate_machine::limit!(pub FIRST_PAGE_BYTES: usize, 128..=1_024);
/// Minimum page size, in bytes of entries.
pub const LEAST_PAGE_BYTES: usize = 2 * 1024;
quorate_machine::limit!(pub LEAST_PAGE_BYTES: usize, 64..=512);
/// Queueing delay up to which a full page doubles the page size, in milliseconds.
pub const QUICK_MS: u64 = 1_000;
/// Queueing delay from which a page halves the page size, in milliseconds.
pub const SLOW_MS: u64 = 3_000;
/// Maximum number of pages in flight to one peer.
pub const WINDOW: usize = 4;
quorate_machine::limit!(pub WINDOW: usize, 1..=3);
/// Timeout for a page's acknowledgement, in milliseconds, in addition to the transmission time of
/// its bytes.
pub const STALL_MS: u64 = 20_000;
/// Slowest supported link rate, in bytes per millisecond. At this rate, 32 kbit/s, an entry of the
/// maximum size takes a minute.
pub const LEAST_BYTES_PER_MS: u64 = 4;
/// Maximum number of chains with a range queued for one peer.
pub const MAX_RANGES: usize = 200_000;

/// A transfer message between peers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// A page of entries.
    Page {
        /// The page's serial number, which increases with each page from the sender.
        serial: u64,
        /// The encoded entries. Each author's entries are in chain order.
        entries: Vec<Bytes>,
        /// Whether the sender currently has nothing more queued.
        last: bool,
    },
    /// Acknowledges that a page has been received and processed.
    Ack {
        /// The page's serial number.
        serial: u64,
    },
}

/// An inclusive range of entries in one chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Range {
    /// The chain's author.
    pub author: NodeId,
    /// The first sequence number.
    pub from: u64,
    /// The last sequence number.
    pub to: u64,
}

/// A request to the host to read the entry bodies for a page.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    /// The page's recipient.
    pub peer: NodeId,
    /// The page's serial number, to be passed back with the bodies.
    pub serial: u64,
    /// The positions of the entries in the record log.
    pub positions: Vec<u64>,
}

/// All outgoing transfers of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Transfer {
    peers: SortedMap<NodeId, Outgoing>,
    /// A page counter shared by all links, so that a page from an earlier link is not mistaken for
    /// a current one.
    serial: u64,
    stalled: u64,
}

/// The state of the transfer to one peer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Outgoing {
    /// The next and last sequence numbers of each chain that is being sent.
    ranges: SortedMap<NodeId, (u64, u64)>,
    /// The chains in `ranges`, ordered by the clock of their next entry.
    order: SortedSet<(Hlc, NodeId)>,
    /// For each chain, the last sequence number put on a page since the window was last empty.
    sent: BTreeMap<NodeId, u64>,
    /// The serial numbers of pages whose bodies are being read.
    reading: SortedSet<u64>,
    /// The pages in flight, oldest first.
    in_flight: VecDeque<InFlightPage>,
    pace: Pace,
}

/// A page in flight.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct InFlightPage {
    serial: u64,
    bytes: u64,
    at: Time,
    /// The page's acknowledgement deadline, which allows for the pages ahead of it.
    stalls_at: Time,
}

/// The adaptive page size for one peer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Pace {
    page_bytes: u64,
    /// The shortest time that any page took to be acknowledged.
    least_ms: Option<u64>,
}

impl Default for Pace {
    fn default() -> Self {
        let page_bytes = FIRST_PAGE_BYTES::get();
        bug!(pages_of_one_length => let page_bytes = PAGE_BYTES::get());
        Self { page_bytes: page_bytes as u64, least_ms: None }
    }
}

impl Pace {
    /// Adjusts the page size after a page of `bytes` bytes was acknowledged in `ms` milliseconds.
    fn on_ack(&mut self, bytes: u64, ms: u64) {
        let waited_ms = ms.saturating_sub(self.least_ms.unwrap_or(0));
        self.least_ms = Some(self.least_ms.map_or(ms, |least| least.min(ms)));
        // A page sent before the last doubling is smaller than the current size, so it does not
        // justify another doubling.
        if waited_ms <= QUICK_MS && bytes >= self.page_bytes {
            self.page_bytes = (self.page_bytes * 2).min(PAGE_BYTES::get() as u64);
        } else if waited_ms >= SLOW_MS {
            bug!(pages_of_one_length => return);
            self.page_bytes = (self.page_bytes / 2).max(LEAST_PAGE_BYTES::get() as u64);
        }
    }
}

impl Transfer {
    /// Registers a connected peer.
    pub fn open(&mut self, peer: NodeId) {
        self.peers.insert(peer, Outgoing::default());
    }

    /// Removes a disconnected peer and its transfer.
    pub fn close(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Queues the part of `range` that is stored and valid for sending to `peer`. Entries already
    /// in flight are skipped, because the sync that found them missing may have run before they
    /// arrived.
    pub fn serve(&mut self, peer: NodeId, mut range: Range, chains: &Chains) {
        let Some(outgoing) = self.peers.get(&peer) else { return };
        if let Some(sent) = outgoing.sent.get(&range.author) {
            range.from = range.from.max(sent + 1);
        }
        self.serve_again(peer, range, chains);
    }

    /// Queues the part of `range` that is stored and valid for sending to `peer`, even if it was
    /// sent before. The peer has requested it because it was lost.
    pub fn serve_again(&mut self, peer: NodeId, range: Range, chains: &Chains) {
        let Some(outgoing) = self.peers.get_mut(&peer) else { return };
        let Some(chain) = chains.of(&range.author) else { return };
        let to = range.to.min(chain.height());
        if range.from == 0 || range.from > to {
            return;
        }
        bug!(old_entries_have_left => {
            let written = |seq| chain.get(seq).map_or(0, |meta| meta.hlc.wall().0);
            if written(range.from) + 3_600_000 < written(chain.height()) { return }
        });
        let waiting = outgoing.ranges.get(&range.author).copied();
        if waiting.is_none() && outgoing.ranges.len() >= MAX_RANGES {
            return;
        }
        let (from, to) =
            waiting.map_or((range.from, to), |(next, end)| (range.from.min(next), end.max(to)));
        outgoing.unqueue(range.author, chains);
        outgoing.queue(range.author, from, to, chains);
    }

    /// Returns the next page to read from the log, if any peer has queued entries and window space.
    pub fn next_page(&mut self, chains: &Chains) -> Option<Request> {
        bug!(one_slow_peer_holds_up_all =>
            if self.peers.values().any(Outgoing::is_full) { return None });
        self.peers.iter_mut().find_map(|(peer, outgoing)| {
            if outgoing.order.is_empty() {
                return None;
            }
            let is_full = outgoing.is_full();
            bug!(window_ignored => let is_full = false);
            if is_full {
                return None;
            }
            let positions = outgoing.fill(chains);
            if positions.is_empty() {
                return None;
            }
            self.serial += 1;
            outgoing.reading.insert(self.serial);
            Some(Request { peer: *peer, serial: self.serial, positions })
        })
    }

    /// Builds the message for a page whose bodies have been read. Returns `None` if the peer has
    /// disconnected. Unreadable bodies are omitted, and the peer will request them from another
    /// node.
    pub fn page(
        &mut self,
        peer: NodeId,
        serial: u64,
        entries: Vec<Bytes>,
        now: Time,
    ) -> Option<Message> {
        let outgoing = self.peers.get_mut(&peer)?;
        if !outgoing.reading.remove(&serial) {
            return None;
        }
        outgoing.record_sent(serial, entries.iter().map(|entry| entry.len() as u64).sum(), now);
        let last = outgoing.ranges.is_empty() && outgoing.reading.is_empty();
        Some(Message::Page { serial, entries, last })
    }

    /// Handles the peer's acknowledgement of a page.
    pub fn acknowledged(&mut self, peer: NodeId, serial: u64, now: Time) {
        if let Some(outgoing) = self.peers.get_mut(&peer) {
            let at = outgoing.in_flight.iter().position(|sent| sent.serial == serial);
            let sent = at.and_then(|at| outgoing.in_flight.remove(at));
            let Some(InFlightPage { bytes, at, .. }) = sent else { return };
            outgoing.pace.on_ack(bytes, now.since_us(at) / 1_000);
            if outgoing.in_flight.is_empty() && outgoing.reading.is_empty() {
                outgoing.sent.clear();
            }
        }
    }

    /// Abandons the transfers whose oldest page has timed out, and returns their peers.
    pub fn give_up(&mut self, now: Time) -> Vec<NodeId> {
        let mut given_up = Vec::new();
        for (peer, outgoing) in &mut self.peers {
            if outgoing.stalls_at().is_some_and(|at| at <= now) {
                outgoing.reset();
                self.stalled += 1;
                given_up.push(*peer);
            }
        }
        given_up
    }

    /// Cancels all transfers after the start of the chains has changed. The next sync finds what
    /// peers are still missing.
    pub fn begin_anew(&mut self) {
        self.peers.values_mut().for_each(Outgoing::reset);
    }

    /// Returns the earliest time at which a transfer times out.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.peers.values().map(Outgoing::stalls_at).fold(None, earliest)
    }

    /// Returns the number of chains queued for `peer`, for status output.
    #[must_use]
    pub fn backlog(&self, peer: &NodeId) -> usize {
        self.peers.get(peer).map_or(0, |outgoing| outgoing.ranges.len())
    }

    /// Returns the number of transfers that have timed out.
    #[must_use]
    pub fn stalled(&self) -> u64 {
        self.stalled
    }

    /// Asserts the internal invariants.
    pub fn check(&self) {
        for outgoing in self.peers.values() {
            assert_eq!(
                outgoing.ranges.len(),
                outgoing.order.len(),
                "every range has an entry in the send order"
            );
            assert!(outgoing.reading.len() + outgoing.in_flight.len() <= WINDOW::get());
        }
    }
}

impl Outgoing {
    /// Returns whether the window is full.
    fn is_full(&self) -> bool {
        self.reading.len() + self.in_flight.len() >= WINDOW::get()
    }

    /// Discards all state except the page size learned for the link.
    fn reset(&mut self) {
        *self = Self { pace: self.pace, ..Self::default() };
    }

    fn record_sent(&mut self, serial: u64, bytes: u64, now: Time) {
        let waits_for: u64 = bytes + self.in_flight.iter().map(|sent| sent.bytes).sum::<u64>();
        bug!(long_pages_get_no_more_time => let waits_for = 0);
        let stalls_at = now.after_ms(STALL_MS + waits_for / LEAST_BYTES_PER_MS);
        self.in_flight.push_back(InFlightPage { serial, bytes, at: now, stalls_at });
    }

    fn stalls_at(&self) -> Option<Time> {
        self.in_flight.front().map(|sent| sent.stalls_at)
    }

    /// Dequeues the log positions for one page, lowest clock first.
    fn fill(&mut self, chains: &Chains) -> Vec<u64> {
        let (mut positions, mut bytes) = (Vec::new(), 0);
        while bytes < self.pace.page_bytes as usize && positions.len() < PAGE_ENTRIES::get() {
            let Some((_, author)) = self.order.pop_first() else { break };
            let Some((next, to)) = self.ranges.remove(&author) else { continue };
            // Skip entries that have been truncated from the chain in the meantime.
            let chain = chains.of(&author).filter(|chain| next <= chain.height());
            if let Some(meta) = chain.and_then(|chain| chain.get(next)) {
                bug!(long_entries_fit_no_page => if u64::from(meta.bytes) > self.pace.page_bytes {
                    self.queue(author, next, to, chains);
                    break;
                });
                bytes += meta.bytes as usize;
                positions.push(meta.position);
                self.sent.insert(author, next);
            }
            self.queue(author, next + 1, to, chains);
        }
        positions
    }

    fn queue(&mut self, author: NodeId, from: u64, to: u64, chains: &Chains) {
        let Some(chain) = chains.of(&author) else { return };
        let to = to.min(chain.height());
        if from <= to
            && let Some(meta) = chain.get(from)
        {
            self.ranges.insert(author, (from, to));
            self.order.insert((meta.hlc, author));
        }
    }

    fn unqueue(&mut self, author: NodeId, chains: &Chains) {
        if let Some((next, _)) = self.ranges.remove(&author)
            && let Some(meta) = chains.of(&author).and_then(|chain| chain.get(next))
        {
            self.order.remove(&(meta.hlc, author));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates back-to-back pages on a link of `bytes_per_ms`, whose receiver takes an extra
    /// `disk_ms` to acknowledge each. Returns the final page size and the longest acknowledgement
    /// time.
    fn simulate_link(bytes_per_ms: u64, disk_ms: u64) -> (u64, u64) {
        let (mut outgoing, mut link_free, mut longest_ms) = (Outgoing::default(), 0, 0);
        let mut arrivals = VecDeque::new();
        let mut now = 0;
        for serial in 0..200 {
            if outgoing.in_flight.len() == WINDOW {
                now = arrivals.pop_front().unwrap();
                let InFlightPage { bytes, at, stalls_at, .. } =
                    outgoing.in_flight.pop_front().unwrap();
                assert!(Time::ZERO.after_ms(now) < stalls_at, "a page timed out while in flight");
                let ms = now - at.since_us(Time::ZERO) / 1_000;
                longest_ms = longest_ms.max(ms);
                outgoing.pace.on_ack(bytes, ms);
            }
            let bytes = outgoing.pace.page_bytes;
            link_free = now.max(link_free) + bytes / bytes_per_ms;
            arrivals.push_back(link_free + disk_ms);
            outgoing.record_sent(serial, bytes, Time::ZERO.after_ms(now));
        }
        (outgoing.pace.page_bytes, longest_ms)
    }

    #[test]
    fn page_size_adapts_to_the_link_speed() {
        assert_eq!(simulate_link(10_000, 1).0, PAGE_BYTES as u64);
        for bytes_per_ms in [4, 8, 12, 24, 32, 64] {
            let (page_bytes, longest_ms) = simulate_link(bytes_per_ms, 1);
            assert!(longest_ms <= 10_000, "{longest_ms} ms at {bytes_per_ms} bytes/ms");
            assert!(page_bytes < PAGE_BYTES as u64, "{page_bytes} at {bytes_per_ms} bytes/ms");
        }
    }

    #[test]
    fn a_slow_disk_does_not_make_pages_short() {
        assert_eq!(simulate_link(1_250, 4_000).0, PAGE_BYTES as u64);
    }

    #[test]
    fn a_page_timeout_allows_for_the_pages_ahead() {
        let (mut outgoing, second) = (Outgoing::default(), 1_000 * LEAST_BYTES_PER_MS);
        outgoing.record_sent(1, 50 * second, Time::ZERO);
        outgoing.record_sent(2, second, Time::ZERO);
        outgoing.in_flight.pop_front();
        assert_eq!(outgoing.stalls_at(), Some(Time::ZERO.after_ms(STALL_MS + 51_000)));
    }
}

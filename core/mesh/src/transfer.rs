//! Transfer: sending ranges of chains to a peer, in pages, at the pace at which it takes them.
//!
//! Whatever decided that a peer lacks something (a sync, a gap) hands the ranges here. They are sent
//! **in the order of their clocks, across authors**: an entry's clock lies above those of everything it
//! cites, so what arrives can be applied as it comes, and nothing has to wait in the orphans' buffer.
//! Sending author by author would make everything wait for the last author.
//!
//! The peer acknowledges each page, and at most [`WINDOW`] are under way, so a slow peer holds up its own
//! transfer and nobody's memory. Bodies are not here: a page is first a list of log positions, which the
//! host answers with bodies.
//!
//! **How long a page is** follows from the link. All that two nodes say to each other shares one stream, and
//! behind half a megabyte of pages on a line of 64 kbit/s every other word, "I am alive" among them, would
//! come a minute late. So the first pages are small; while they are acknowledged within [`QUICK_MS`] each
//! full one makes the next twice as long, up to [`PAGE_BYTES`], and one that took [`SLOW_MS`] halves them. What
//! the quickest page took is left out of that: a peer that is far away, or whose disk is slow, is not helped by
//! short pages. It is TCP's slow start (Jacobson, "Congestion Avoidance and Control", 1988) with the sign of
//! LEDBAT (RFC 6817): not a loss says that too much is under way, for what carries us loses nothing and queues
//! instead, but the time spent in the queue.
//!
//! Nothing of this survives a cut, and nothing needs to: chains have no gaps, so what arrived is a
//! higher frontier, and the next sync begins there. A transfer whose pages are not acknowledged within
//! [`STALL_MS`] is given up.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{NodeId, Time, earliest};
use quorate_store::hlc::Hlc;
use quorate_store::sigchain::Chains;
use serde::{Deserialize, Serialize};

pub use quorate_store::store::{PAGE_BYTES, PAGE_ENTRIES};

/// The bytes of entries after which a page is full, on a link of which nothing is known yet.
pub const FIRST_PAGE_BYTES: usize = 8 * 1024;
/// The same, on the slowest.
pub const LEAST_PAGE_BYTES: usize = 2 * 1024;
/// A full page that waited no longer than so many milliseconds makes the next ones twice as long.
pub const QUICK_MS: u64 = 1_000;
/// A page that waited so many milliseconds makes the next ones half as long.
pub const SLOW_MS: u64 = 3_000;
/// The most pages under way to a peer.
pub const WINDOW: usize = 4;
/// How long a page may stay unacknowledged, in milliseconds, beside what its bytes take.
pub const STALL_MS: u64 = 20_000;
/// The slowest link that a page is sent over: on one of 32 kbit/s an entry of the greatest length takes a minute.
pub const LEAST_BYTES_PER_MS: u64 = 4;
/// The most chains of which ranges wait to be sent to one peer.
pub const MAX_RANGES: usize = 200_000;

/// What travels.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Entries.
    Page {
        /// Counts a sender's pages on a link.
        serial: u64,
        /// Encoded entries, those of each author in the order of its chain.
        entries: Vec<Bytes>,
        /// Whether nothing more is waiting to be sent just now.
        last: bool,
    },
    /// The page arrived and was dealt with.
    Ack {
        /// Which.
        serial: u64,
    },
}

/// A part of a chain: both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Range {
    /// Whose chain.
    pub author: NodeId,
    /// The first place.
    pub from: u64,
    /// The last place.
    pub to: u64,
}

/// A page that waits for its bodies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    /// For whom.
    pub peer: NodeId,
    /// Names the page when the bodies come.
    pub serial: u64,
    /// Where in the log they are.
    pub positions: Vec<u64>,
}

/// All transfers of a node.
#[derive(Clone, Debug, Default)]
pub struct Transfer {
    peers: BTreeMap<NodeId, Outgoing>,
    /// Counts all pages, so that a page of an earlier link is not taken for one of this.
    serial: u64,
    stalled: u64,
}

/// What is being sent to one peer.
#[derive(Clone, Debug, Default)]
struct Outgoing {
    /// The next place and the last, of each chain that is being sent.
    ranges: BTreeMap<NodeId, (u64, u64)>,
    /// The same chains, by the clock of their next entry.
    order: BTreeSet<(Hlc, NodeId)>,
    /// Up to where each chain was put on pages since nothing was last under way.
    sent: BTreeMap<NodeId, u64>,
    /// Pages that wait for bodies.
    reading: BTreeSet<u64>,
    /// Pages on their way, the oldest first.
    under_way: VecDeque<Sent>,
    pace: Pace,
}

/// A page on its way.
#[derive(Clone, Copy, Debug)]
struct Sent {
    serial: u64,
    bytes: u64,
    at: Time,
    /// When it is given up: what was under way before it goes first.
    stalls_at: Time,
}

/// How long pages to a peer are.
#[derive(Clone, Copy, Debug)]
struct Pace {
    page_bytes: u64,
    /// What the quickest page took.
    least_ms: Option<u64>,
}

impl Default for Pace {
    fn default() -> Self {
        let page_bytes = if bug!(pages_of_one_length) { PAGE_BYTES } else { FIRST_PAGE_BYTES };
        Self { page_bytes: page_bytes as u64, least_ms: None }
    }
}

impl Pace {
    /// A page of so many bytes took so long from here to its acknowledgement.
    fn took(&mut self, bytes: u64, ms: u64) {
        let waited_ms = ms.saturating_sub(self.least_ms.unwrap_or(0));
        self.least_ms = Some(self.least_ms.map_or(ms, |least| least.min(ms)));
        // A page that left before the last doubling says nothing of the length that came of it.
        if waited_ms <= QUICK_MS && bytes >= self.page_bytes {
            self.page_bytes = (self.page_bytes * 2).min(PAGE_BYTES as u64);
        } else if waited_ms >= SLOW_MS && !bug!(pages_of_one_length) {
            self.page_bytes = (self.page_bytes / 2).max(LEAST_PAGE_BYTES as u64);
        }
    }
}

impl Transfer {
    /// A peer is there to be sent to.
    pub fn open(&mut self, peer: NodeId) {
        self.peers.insert(peer, Outgoing::default());
    }

    /// A peer has gone, and with it what was on its way there.
    pub fn close(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Sends `range` to `peer`, as far as it is held and counts, but for what is on its way there: the
    /// sync that found it missing may have looked before it arrived.
    pub fn serve(&mut self, peer: NodeId, mut range: Range, chains: &Chains) {
        let Some(outgoing) = self.peers.get(&peer) else { return };
        if let Some(sent) = outgoing.sent.get(&range.author) {
            range.from = range.from.max(sent + 1);
        }
        self.serve_again(peer, range, chains);
    }

    /// Sends `range` to `peer`, as far as it is held and counts, whether it was sent before or not: the
    /// peer asks because it was lost.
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

    /// The next page to be read from the log, if a peer can take one.
    pub fn next_page(&mut self, chains: &Chains) -> Option<Request> {
        bug!(one_slow_peer_holds_up_all => if self.peers.values().any(Outgoing::is_full) { return None });
        self.peers.iter_mut().find_map(|(peer, outgoing)| {
            if outgoing.order.is_empty() {
                return None;
            }
            if outgoing.is_full() && !bug!(window_ignored) {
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

    /// The bodies of a page are here: the message to send, unless the peer has gone. Bodies that could
    /// not be read are left out; the peer will miss them and ask another.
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
        outgoing.sends(serial, entries.iter().map(|entry| entry.len() as u64).sum(), now);
        let is_read = outgoing.reading.is_empty() || bug!(last_page_comes_early);
        let last = outgoing.ranges.is_empty() && is_read;
        Some(Message::Page { serial, entries, last })
    }

    /// The peer acknowledged a page.
    pub fn acknowledged(&mut self, peer: NodeId, serial: u64, now: Time) {
        if let Some(outgoing) = self.peers.get_mut(&peer) {
            let at = outgoing.under_way.iter().position(|sent| sent.serial == serial);
            let sent = at.and_then(|at| outgoing.under_way.remove(at));
            let Some(Sent { bytes, at, .. }) = sent else { return };
            outgoing.pace.took(bytes, now.since_us(at) / 1_000);
            if outgoing.under_way.is_empty()
                && outgoing.reading.is_empty()
                && !bug!(sent_means_arrived)
            {
                outgoing.sent.clear();
            }
        }
    }

    /// Gives up transfers whose oldest page was never acknowledged; returns the peers.
    pub fn give_up(&mut self, now: Time) -> Vec<NodeId> {
        let mut given_up = Vec::new();
        for (peer, outgoing) in &mut self.peers {
            if outgoing.stalls_at().is_some_and(|at| at <= now) {
                outgoing.begin_anew();
                self.stalled += 1;
                given_up.push(*peer);
            }
        }
        given_up
    }

    /// The chains begin elsewhere now: whoever still lacks something is found by the next sync.
    pub fn begin_anew(&mut self) {
        self.peers.values_mut().for_each(Outgoing::begin_anew);
    }

    /// When the next transfer is given up.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.peers.values().map(Outgoing::stalls_at).fold(None, earliest)
    }

    /// How many chains wait to be sent to `peer`, for status.
    #[must_use]
    pub fn backlog(&self, peer: &NodeId) -> usize {
        self.peers.get(peer).map_or(0, |outgoing| outgoing.ranges.len())
    }

    /// How many transfers were given up.
    #[must_use]
    pub fn stalled(&self) -> u64 {
        self.stalled
    }

    /// Asserts that the books agree.
    pub fn check(&self) {
        for outgoing in self.peers.values() {
            assert_eq!(outgoing.ranges.len(), outgoing.order.len(), "each range has its turn");
            assert!(outgoing.reading.len() + outgoing.under_way.len() <= WINDOW);
        }
    }
}

impl Outgoing {
    /// Whether as many pages are under way as may be.
    fn is_full(&self) -> bool {
        self.reading.len() + self.under_way.len() >= WINDOW
    }

    /// Forgets all but what is known of the link.
    fn begin_anew(&mut self) {
        *self = Self { pace: self.pace, ..Self::default() };
    }

    fn sends(&mut self, serial: u64, bytes: u64, now: Time) {
        let waits_for: u64 = bytes + self.under_way.iter().map(|sent| sent.bytes).sum::<u64>();
        let waits_for = if bug!(long_pages_get_no_more_time) { 0 } else { waits_for };
        let stalls_at = now.after_ms(STALL_MS + waits_for / LEAST_BYTES_PER_MS);
        self.under_way.push_back(Sent { serial, bytes, at: now, stalls_at });
    }

    fn stalls_at(&self) -> Option<Time> {
        let stalls = self.under_way.front().map(|sent| sent.stalls_at);
        if bug!(stalled_transfer_kept) { None } else { stalls }
    }

    /// Takes out log positions for a page, lowest clock first.
    fn fill(&mut self, chains: &Chains) -> Vec<u64> {
        let (mut positions, mut bytes) = (Vec::new(), 0);
        while bytes < self.pace.page_bytes as usize && positions.len() < PAGE_ENTRIES {
            let turn = if bug!(pages_begin_with_the_newest_chain) {
                self.order.pop_last()
            } else {
                self.order.pop_first()
            };
            let Some((_, author)) = turn else { break };
            let Some((next, to)) = self.ranges.remove(&author) else { continue };
            // What was cut off meanwhile is not sent.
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

    /// Sends pages one behind the other over a link of so many bytes a millisecond, whose other end takes
    /// `disk_ms` more to acknowledge each. How long pages are in the end, and the longest that one waited.
    fn settled(bytes_per_ms: u64, disk_ms: u64) -> (u64, u64) {
        let (mut outgoing, mut link_free, mut longest_ms) = (Outgoing::default(), 0, 0);
        let mut arrivals = VecDeque::new();
        let mut now = 0;
        for serial in 0..200 {
            if outgoing.under_way.len() == WINDOW {
                now = arrivals.pop_front().unwrap();
                let Sent { bytes, at, stalls_at, .. } = outgoing.under_way.pop_front().unwrap();
                assert!(Time::ZERO.after_ms(now) < stalls_at, "given up on its way");
                let ms = now - at.since_us(Time::ZERO) / 1_000;
                longest_ms = longest_ms.max(ms);
                outgoing.pace.took(bytes, ms);
            }
            let bytes = outgoing.pace.page_bytes;
            link_free = now.max(link_free) + bytes / bytes_per_ms;
            arrivals.push_back(link_free + disk_ms);
            outgoing.sends(serial, bytes, Time::ZERO.after_ms(now));
        }
        (outgoing.pace.page_bytes, longest_ms)
    }

    #[test]
    fn pages_are_as_long_as_the_link_is_quick() {
        assert_eq!(settled(10_000, 1).0, PAGE_BYTES as u64);
        for bytes_per_ms in [4, 8, 12, 24, 32, 64] {
            let (page_bytes, longest_ms) = settled(bytes_per_ms, 1);
            assert!(longest_ms <= 10_000, "{longest_ms} ms at {bytes_per_ms} bytes/ms");
            assert!(page_bytes < PAGE_BYTES as u64, "{page_bytes} at {bytes_per_ms} bytes/ms");
        }
    }

    #[test]
    fn a_slow_disk_does_not_make_pages_short() {
        assert_eq!(settled(1_250, 4_000).0, PAGE_BYTES as u64);
    }

    #[test]
    fn a_page_has_the_time_that_those_before_it_take() {
        let (mut outgoing, second) = (Outgoing::default(), 1_000 * LEAST_BYTES_PER_MS);
        outgoing.sends(1, 50 * second, Time::ZERO);
        outgoing.sends(2, second, Time::ZERO);
        outgoing.under_way.pop_front();
        assert_eq!(outgoing.stalls_at(), Some(Time::ZERO.after_ms(STALL_MS + 51_000)));
    }
}

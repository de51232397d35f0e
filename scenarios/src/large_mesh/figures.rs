//! Measurements of a [large mesh](super::Crowd).

use core::fmt;

use quorate_core::machine::sorted::SortedMap;
use quorate_sim::{SimTime, View, secs};

use super::messages::ENTRY_BYTES;
use super::{Crowd, Member};

/// Measurements of one interval of a run.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    since: SimTime,
    until: SimTime,
    nodes: u64,
    /// Each node's counters at the start. `counts` is the total increase since.
    before: SortedMap<usize, Counts>,
    counts: Counts,
    /// When each entry was written, by author and sequence number.
    written: SortedMap<(usize, u64), SimTime>,
    flood_began: SimTime,
    /// Delivery latency of each entry to each node, in microseconds.
    arrivals: Vec<u64>,
    /// Hop count of each author's last entry, by author and node.
    hops: SortedMap<usize, Vec<u16>>,
    /// Maximum hop count of any entry.
    pub hops_most: u16,
    /// Minimum number of running neighbours of any node.
    pub links_least: usize,
}

/// The counters of one node.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    payloads: u64,
    changes: u64,
    words: u64,
    bytes: u64,
}

impl Counts {
    fn of(member: &Member) -> Counts {
        let Member { payloads, words, bytes, .. } = *member;
        Counts { payloads, changes: member.overlay.changes(), words, bytes }
    }
}

impl Figures {
    pub(super) fn begin(view: &View<'_, Crowd>) -> Figures {
        let before = view.machines().map(|(node, member)| (node, Counts::of(member))).collect();
        Figures { since: view.now(), nodes: view.nodes() as u64, before, ..Figures::default() }
    }

    pub(super) fn read(&mut self, view: &View<'_, Crowd>) {
        self.links_least = usize::MAX;
        // Skip restarted nodes: their counters were reset, and they fetched everything again.
        let stayed = view.machines().filter(|(node, _)| view.deaths(*node) == 0);
        for (node, member) in stayed {
            let (now, before) = (Counts::of(member), self.before.remove(&node).unwrap_or_default());
            self.counts.payloads += now.payloads - before.payloads;
            self.counts.changes += now.changes - before.changes;
            self.counts.words += now.words - before.words;
            self.counts.bytes += now.bytes - before.bytes;
            let links = member.overlay.links().filter_map(|peer| view.index(peer));
            self.links_least = self.links_least.min(links.filter(|it| view.running(*it)).count());
        }
        (self.until, self.nodes) = (view.now(), view.machines().count() as u64);
        self.arrivals.sort_unstable();
    }

    pub(super) fn written(&mut self, author: usize, seq: u64, now: SimTime) {
        self.written.insert((author, seq), now);
    }

    /// Records the first delivery of a range of an author's entries from one node to another.
    pub(super) fn arrived(
        &mut self,
        author: usize,
        (first, last): (u64, u64),
        (from, to): (usize, usize),
        now: SimTime,
    ) {
        let written = self.written.range((author, first)..=(author, last));
        self.arrivals.extend(written.map(|(_, at)| now.0 - at.0));
        let hops = self.hops.entry(author).or_default();
        hops.resize(hops.len().max(from.max(to) + 1), 0);
        hops[to] = hops[from].saturating_add(1);
        self.hops_most = self.hops_most.max(hops[to]);
    }

    pub(super) fn flood_begins(&mut self, now: SimTime) {
        self.flood_began = now;
    }

    pub(super) fn flooded(&mut self, now: SimTime) {
        self.arrivals.push(now.0 - self.flood_began.0);
    }

    /// Returns the number of payloads sent per thousand first deliveries.
    #[must_use]
    pub fn payloads_per_mille(&self) -> u64 {
        self.per_mille(self.counts.payloads)
    }

    /// Returns the number of IHAVE announcements per thousand first deliveries.
    #[must_use]
    pub fn words_per_mille(&self) -> u64 {
        self.per_mille(self.counts.words)
    }

    /// Returns the bytes sent on the wire per thousand bytes of first-delivered entries.
    #[must_use]
    pub fn bytes_per_mille(&self) -> u64 {
        self.per_mille(self.counts.bytes) / ENTRY_BYTES
    }

    /// Returns the number of deliveries, and the number still missing at running nodes.
    #[must_use]
    pub fn deliveries(&self) -> (u64, u64) {
        let (due, came) =
            (self.written.len() as u64 * (self.nodes - 1), self.arrivals.len() as u64);
        (came, due.saturating_sub(came))
    }

    /// Returns the number of neighbour changes per node per minute.
    #[must_use]
    pub fn changes_a_minute(&self) -> u64 {
        let us = self.nodes * (self.until.0 - self.since.0);
        (self.counts.changes * secs(60)).checked_div(us).unwrap_or(0)
    }

    /// Returns the delivery latency in milliseconds at the quantile `per_mille` / 1000.
    #[must_use]
    pub fn arrived_ms(&self, per_mille: usize) -> u64 {
        let at = (self.arrivals.len() * per_mille).div_ceil(1_000).saturating_sub(1);
        self.arrivals.get(at).map_or(0, |us| us / 1_000)
    }

    fn per_mille(&self, count: u64) -> u64 {
        (1_000 * count).checked_div(self.arrivals.len() as u64).unwrap_or(0)
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [half, most, all] = [500, 990, 1_000].map(|per_mille| self.arrived_ms(per_mille));
        let (came, missed) = self.deliveries();
        write!(
            f,
            "{came} deliveries and {missed} missed; per 1,000 needed: {} payloads and {} bytes; median {half} ms, p99 {most} ms, maximum {all} ms; at most {} hops; at least {} neighbours, {} changes a minute",
            self.payloads_per_mille(),
            self.bytes_per_mille(),
            self.hops_most,
            self.links_least,
            self.changes_a_minute(),
        )
    }
}

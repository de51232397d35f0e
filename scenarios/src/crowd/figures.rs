//! What is measured of a [crowd](super::Crowd).

use core::fmt;
use std::collections::BTreeMap;

use quorate_sim::{SimTime, View, secs};

use super::talk::ENTRY_BYTES;
use super::{Crowd, Member};

/// Figures since they were begun.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    since: SimTime,
    until: SimTime,
    nodes: u64,
    /// Of each node at the beginning, and of all together since.
    before: BTreeMap<usize, Counts>,
    counts: Counts,
    /// When each entry was written, by author and place.
    written: BTreeMap<(usize, u64), SimTime>,
    flood_began: SimTime,
    /// How long each entry took to each node, in microseconds.
    arrivals: Vec<u64>,
    /// How many hops an author's last entry took to a node, by author and node.
    hops: BTreeMap<usize, Vec<u16>>,
    /// The most hops that any entry took.
    pub hops_most: u16,
    /// The fewest neighbours that run which any node has.
    pub links_least: usize,
}

/// What machines count.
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
        // Who has started anew since has begun to count anew, and has fetched all that there was.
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

    pub(super) fn written(&mut self, author: usize, place: u64, now: SimTime) {
        self.written.insert((author, place), now);
    }

    /// An author's entries have gone from one node to another, which did not have them.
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

    /// How many payloads were sent for a thousand that were new to whoever got them.
    #[must_use]
    pub fn payloads_per_mille(&self) -> u64 {
        self.per_mille(self.counts.payloads)
    }

    /// How often somebody was told of a thousand entries that were new to whoever got them.
    #[must_use]
    pub fn words_per_mille(&self) -> u64 {
        self.per_mille(self.counts.words)
    }

    /// How many bytes were on the line for a thousand of entries that were new to whoever got them.
    #[must_use]
    pub fn bytes_per_mille(&self) -> u64 {
        self.per_mille(self.counts.bytes) / ENTRY_BYTES
    }

    /// How many times an entry has come to a node, and how many times one has not that runs.
    #[must_use]
    pub fn deliveries(&self) -> (u64, u64) {
        let (due, came) =
            (self.written.len() as u64 * (self.nodes - 1), self.arrivals.len() as u64);
        (came, due.saturating_sub(came))
    }

    /// How often a neighbour came or went at each node in a minute.
    #[must_use]
    pub fn changes_a_minute(&self) -> u64 {
        let us = self.nodes * (self.until.0 - self.since.0);
        (self.counts.changes * secs(60)).checked_div(us).unwrap_or(0)
    }

    /// After how many milliseconds so many of a thousand had an entry.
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
            "{came} deliveries and {missed} missed; for 1,000 that were needed {} payloads and {} bytes; half after \
             {half} ms, 99 % after {most}, all after {all}; {} hops at most; {} neighbours at least, {} changes a minute",
            self.payloads_per_mille(),
            self.bytes_per_mille(),
            self.hops_most,
            self.links_least,
            self.changes_a_minute(),
        )
    }
}

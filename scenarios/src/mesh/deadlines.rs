//! Deadlines that apply on a healthy network. Eventual convergence alone would hide delays.
//!
//! - An acknowledged entry of any size reaches every connected peer within seconds.
//! - Two nodes that connect exchange their entries as fast as the bandwidth allows. If the mesh is
//!   not fully connected, the same applies to entries that a node receives later.
//! - A node's estimates of its peers' clock offsets are correct, once it has had time to resample
//!   them.
//! - After a quiet period, every node reports that it is writable and in sync with its peers.

use std::collections::BTreeMap;

use quorate_core::detector::{CLOCK_SAMPLES, INTERVAL_MS};
use quorate_core::entry::Link;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::node::{Notice, PeerStatus};
use quorate_core::sync::{ANTI_ENTROPY_MS, Outcome};
use quorate_sim::{SimTime, System, View, ms};

use super::Mesh;

/// Allowance for a message, an fsync and a timer or two.
const SOON_US: u64 = ms(2_000);
/// Minimum throughput, in bytes per millisecond.
const BYTES_PER_MS: u64 = 1_000;
/// Minimum throughput of small entries, per millisecond.
const ENTRIES_PER_MS: u64 = 2;
/// Tolerated error of a clock offset, in milliseconds: half a round trip plus rounding.
const CLOCK_MS: i64 = 30;
/// Time after which all samples of a peer's clock have been replaced.
const SAMPLED_US: u64 = ms((CLOCK_SAMPLES as u64 + 2) * INTERVAL_MS) + SOON_US;

/// The entries that each node must have, with deadlines.
#[derive(Clone, Debug, Default)]
pub(super) struct Deadlines {
    /// When each open link was opened, by node and peer.
    open: SortedMap<(usize, usize), SimTime>,
    /// The sequence numbers that a node must reach, keyed by receiver, deadline and sender.
    due: BTreeMap<(usize, SimTime, usize), Due>,
    /// Since when a node's estimate of a peer's clock has been wrong.
    off: SortedMap<(usize, usize), SimTime>,
    /// Length of each node's log at the last check.
    logged: SortedMap<usize, u64>,
}

#[derive(Clone, Debug)]
struct Due {
    since: SimTime,
    chains: Vec<(usize, u64)>,
}

impl Deadlines {
    /// Forgets the links of `node`, which has crashed.
    pub(super) fn forget(&mut self, node: usize) {
        self.open.retain(|(one, _), _| *one != node);
        self.off.retain(|(one, _), _| *one != node);
    }
}

impl Mesh {
    /// Records that a link of `node` opened or closed.
    pub(super) fn note_links(&mut self, node: usize, notice: &Notice, view: &View<'_, Self>) {
        if !self.expect.healthy_network {
            return;
        }
        let now = view.now();
        let links = &mut self.deadlines.open;
        match notice {
            Notice::Opened(peer) => {
                let Some(peer) = view.index(*peer) else { return };
                links.insert((node, peer), now);
                if links.contains_key(&(peer, node)) {
                    self.owe_all(node, peer, view);
                    self.owe_all(peer, node, view);
                }
            }
            Notice::Closed(peer) => {
                if let Some(peer) = view.index(*peer) {
                    links.remove(&(node, peer));
                    self.deadlines.off.remove(&(node, peer));
                }
            }
            _ => {}
        }
    }

    /// Requires `to` to have all entries of `from` within the transfer time.
    fn owe_all(&mut self, from: usize, to: usize, view: &View<'_, Self>) {
        let store = |node: usize| view.machine(node).and_then(|actor| actor.node.store());
        let Some(theirs) = store(from) else { return };
        let (mut chains, mut bytes, mut entries) = (Vec::new(), 0, 0);
        for author in 0..self.nodes {
            let height = |node| store(node).map_or(0, |store| store.tip(&self.id(author)).height);
            let chain = theirs.chains().of(&self.id(author)).filter(|_| height(from) > height(to));
            let Some(chain) = chain else { continue };
            for (_, meta) in chain.held_from(height(to) + 1) {
                (bytes, entries) = (bytes + u64::from(meta.bytes), entries + 1);
            }
            chains.push((author, height(from)));
        }
        let takes = SOON_US + ms(bytes / BYTES_PER_MS + entries / ENTRIES_PER_MS);
        self.owe_by(from, to, takes, chains, view);
    }

    /// Requires the peers of `node` to receive the entry that it has acknowledged.
    pub(super) fn owe_peers(&mut self, node: usize, link: &Link, view: &View<'_, Self>) {
        if !self.expect.healthy_network {
            return;
        }
        let chain =
            view.machine(node).and_then(|actor| actor.node.store()?.chains().of(&link.author));
        let bytes = chain.and_then(|chain| chain.get(link.seq)).map_or(0, |meta| meta.bytes);
        let takes = SOON_US + ms(u64::from(bytes) / BYTES_PER_MS);
        for peer in 0..self.nodes {
            if self.deadlines.open.contains_key(&(node, peer)) {
                self.owe_by(node, peer, takes, vec![(node, link.seq)], view);
            }
        }
    }

    fn owe_by(
        &mut self,
        from: usize,
        to: usize,
        takes_us: u64,
        chains: Vec<(usize, u64)>,
        view: &View<'_, Self>,
    ) {
        if [from, to].iter().any(|node| self.expect.slow.contains(node)) {
            return;
        }
        let (since, by) = (view.now(), view.now().after_us(takes_us));
        let due =
            self.deadlines.due.entry((to, by, from)).or_insert(Due { since, chains: Vec::new() });
        due.chains.extend(chains);
    }

    /// Checks that `node` has all entries whose deadline has passed.
    pub(super) fn check_deadlines(
        &mut self,
        node: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        if !self.expect.healthy_network {
            return Ok(());
        }
        let next =
            view.machine(node).filter(|_| self.expect.relays).map(|it| it.node.next_record());
        if next.is_some_and(|next| self.deadlines.logged.insert(node, next) != Some(next)) {
            (0..self.nodes)
                .filter(|peer| view.linked(node, *peer))
                .for_each(|peer| self.owe_all(node, peer, view));
        }
        let (first, last) = ((node, SimTime(0), 0), (node, view.now(), usize::MAX));
        let past = self.deadlines.due.extract_if(first..=last, |_, _| true);
        let past: Vec<_> = past.collect();
        let store = view.machine(node).and_then(|actor| actor.node.store());
        for ((_, _, from), Due { since, chains }) in past {
            let open = |a, b| self.deadlines.open.get(&(a, b)).is_some_and(|open| *open <= since);
            if !open(node, from) || !open(from, node) {
                continue;
            }
            let height = |author| store.map_or(0, |store| store.tip(&self.id(author)).height);
            if let Some((author, seq)) = chains.iter().find(|(author, seq)| height(*author) < *seq)
            {
                return Err(format!(
                    "entries must reach connected peers in time: node {node} is missing entry \
                     {seq} of node {author}, which node {from} had at {since}"
                ));
            }
        }
        self.check_clocks(node, view)
    }

    fn check_clocks(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        // Checking every 16th step is enough, unless an estimate is already wrong.
        if !view.steps().is_multiple_of(16) && self.deadlines.off.is_empty() {
            return Ok(());
        }
        let Some(actor) = view.machine(node).filter(|_| self.expect.slow.is_empty()) else {
            return Ok(());
        };
        for PeerStatus { node: id, clock_offset_ms, open, .. } in actor.node.peers() {
            let Some(peer) = view.index(id).filter(|_| open) else { continue };
            let Some(reported) = clock_offset_ms else { continue };
            let offset = view.wall(peer).0 as i64 - view.wall(node).0 as i64;
            if (reported - offset).abs() <= CLOCK_MS {
                self.deadlines.off.remove(&(node, peer));
                continue;
            }
            let since = *self.deadlines.off.entry((node, peer)).or_insert(view.now());
            if since.after_us(SAMPLED_US) < view.now() {
                return Err(format!(
                    "clock offsets must be measured correctly: node {node} has the clock of node \
                     {peer} {reported} ms ahead, expected {offset} ms"
                ));
            }
        }
        Ok(())
    }

    /// Checks that every node reports being writable and in sync after a quiet period.
    pub(super) fn check_reports(&self, view: &View<'_, Self>) -> Result<(), String> {
        if !self.expect.healthy_network {
            return Ok(());
        }
        let honest: Vec<NodeId> = self.honest(view).into_iter().map(|node| self.id(node)).collect();
        for (node, actor) in view.machines() {
            if !actor.node.status().writable {
                return Err(format!("every member must end writable: node {node} refuses writes"));
            }
            let is_near =
                |id| !self.expect.relays || view.index(id).is_some_and(|it| view.linked(node, it));
            let peers = actor.node.peers().into_iter();
            for peer in peers.filter(|peer| honest.contains(&peer.node) && is_near(peer.node)) {
                let last = peer.sync.and_then(|sync| sync.last);
                let recent = |at: quorate_core::machine::Time| {
                    view.monotonic(node) <= at.after_ms(2 * ANTI_ENTROPY_MS)
                };
                let same = last.is_some_and(|(outcome, at)| outcome == Outcome::Same && recent(at));
                if !same || !peer.open || !peer.abreast {
                    let peer = view.index(peer.node);
                    return Err(format!(
                        "a quiet mesh must report being in sync: node {node} does not report that for node {peer:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

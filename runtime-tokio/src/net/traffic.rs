//! Per-peer traffic counters for a process's connections.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_mesh::mux::{Carried, Class};
use tracing::warn;

use crate::net::metrics::{ConnectionMetrics, MAX_PAST_PEERS, Offence};

/// The counters of all peers. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Tallies(Arc<Mutex<CounterTable>>);

#[derive(Default)]
struct CounterTable {
    peers: SortedMap<NodeId, Tally>,
    /// Totals of the peers that are no longer tracked individually.
    others: ConnectionMetrics,
    stalls: Arc<AtomicU64>,
}

/// The counters of one peer. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Tally {
    metrics: Arc<Mutex<ConnectionMetrics>>,
    /// Flow-control stalls, which are counted for all peers together.
    stalls: Arc<AtomicU64>,
}

impl Tallies {
    /// Returns the counters of `peer`, creating them if necessary.
    pub(crate) fn of(&self, peer: NodeId) -> Tally {
        let mut accounting = lock(&self.0);
        if accounting.peers.len() >= MAX_PAST_PEERS && !accounting.peers.contains_key(&peer) {
            let is_gone = |tally: &Tally| Arc::strong_count(&tally.metrics) == 1;
            let departed =
                accounting.peers.iter().find(|(_, tally)| is_gone(tally)).map(|(peer, _)| *peer);
            if let Some(tally) = departed.and_then(|departed| accounting.peers.remove(&departed)) {
                accounting.others.add(&lock(&tally.metrics));
            }
        }
        let stalls = Arc::clone(&accounting.stalls);
        accounting
            .peers
            .entry(peer)
            .or_insert_with(|| Tally { metrics: Arc::default(), stalls })
            .clone()
    }

    /// Returns how often a stream to any peer has run out of flow-control credit.
    pub(crate) fn stalls(&self) -> u64 {
        lock(&self.0).stalls.load(Ordering::Relaxed)
    }

    /// Returns the current counters per peer, and the total of all untracked peers.
    pub(crate) fn read(&self) -> (BTreeMap<NodeId, ConnectionMetrics>, ConnectionMetrics) {
        let accounting = lock(&self.0);
        let read = |(peer, tally): (&NodeId, &Tally)| (*peer, *lock(&tally.metrics));
        (accounting.peers.iter().map(read).collect(), accounting.others)
    }
}

impl Tally {
    pub(crate) fn carried(&self, Carried { sent, received, .. }: Carried) {
        lock(&self.metrics).add(&ConnectionMetrics {
            sent,
            received,
            ..ConnectionMetrics::default()
        });
    }

    /// Counts `more` times that a stream ran out of flow-control credit.
    pub(crate) fn stalled(&self, more: u64) {
        if more > 0 {
            self.stalls.fetch_add(more, Ordering::Relaxed);
        }
    }

    /// Counts `more` violations by `peer`. Warnings back off exponentially, because a peer can
    /// cause any number of them.
    pub(crate) fn offended(&self, peer: NodeId, offence: Offence, more: u64) {
        let mut counted = lock(&self.metrics);
        let before = counted.offences[offence as usize];
        let times = before + more;
        counted.offences[offence as usize] = times;
        drop(counted);
        if times.leading_zeros() < before.leading_zeros() {
            warn!(peer = %peer.short(), times, "a peer {}", offence.as_str());
        }
    }

    /// Counts `frames` frames of `class` that were dropped without being sent.
    pub(crate) fn dropped(&self, class: Class, frames: u64) {
        lock(&self.metrics).dropped[class as usize] += frames;
    }

    /// Counts a stream that this end opened. `reused` is whether it used an existing connection.
    pub(crate) fn opened(&self, reused: bool) {
        let mut counted = lock(&self.metrics);
        counted.streams += 1;
        counted.reused += u64::from(reused);
    }
}

impl fmt::Debug for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        lock(&self.metrics).fmt(f)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disconnected_peers_are_aggregated_without_losing_counts() {
        let (tallies, peer) = (Tallies::default(), |n: u16| {
            let mut id = [0; 32];
            id[..2].copy_from_slice(&n.to_be_bytes());
            NodeId(id)
        });
        let live = tallies.of(peer(0));
        for n in 0..2_000 {
            let tally = tallies.of(peer(n));
            tally.carried(Carried { sent: [1, 2, 3], received: [4, 5, 6], refused: 0 });
            tally.dropped(Class::Updates, 7);
            tally.opened(n % 2 == 0);
        }
        live.opened(true);
        let (peers, mut all) = tallies.read();
        assert_eq!(peers.len(), MAX_PAST_PEERS);
        assert_eq!(peers[&peer(0)].reused, 2, "a connected peer should keep its own counters");
        peers.values().for_each(|one| all.add(one));
        assert_eq!((all.sent, all.received), ([2_000, 4_000, 6_000], [8_000, 10_000, 12_000]));
        assert_eq!((all.dropped, all.streams, all.reused), ([0, 14_000, 0], 2_001, 1_001));
    }
}

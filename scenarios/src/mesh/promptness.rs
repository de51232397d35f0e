//! Promptness checks, run every two seconds. Eventual convergence alone would hide delays.
//!
//! - An entry parked for its future timestamp is released once that time has come.
//! - After the faults end, two members with a link complete their handshake.

use quorate_core::machine::sorted::SortedMap;
use quorate_core::orphans::Wait;
use quorate_sim::{SimTime, View, secs};

use super::Mesh;

/// Interval between checks.
const EVERY_US: u64 = secs(2);
/// Number of consecutive failed checks that count as a violation. A paused node may fail two before
/// its timers run.
const LATE: u32 = 4;

/// The counts of consecutive failed checks for each node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Promptness {
    next: SortedMap<usize, SimTime>,
    parked: SortedMap<usize, u32>,
    strangers: SortedMap<usize, u64>,
    closed: SortedMap<(usize, usize), u32>,
}

impl Promptness {
    /// Returns whether the next check of `node` is due.
    pub(crate) fn due(&mut self, node: usize, now: SimTime) -> bool {
        let due = self.next.get(&node).is_none_or(|next| *next <= now);
        if due {
            self.next.insert(node, now.after_us(EVERY_US));
        }
        due
    }

    /// Resets the counts of `node`, which has crashed.
    pub(crate) fn forget(&mut self, node: usize) {
        self.parked.remove(&node);
        self.strangers.remove(&node);
        self.closed.retain(|(a, b), _| *a != node && *b != node);
    }

    /// Returns the number of consecutive checks at which `node` was connected to a non-member.
    pub(crate) fn has_stranger(&mut self, node: usize, has: bool) -> u64 {
        let times = self.strangers.entry(node).or_default();
        *times = if has { *times + 1 } else { 0 };
        *times
    }

    /// Checks `node`. The nodes in `honest` must complete handshakes with each other.
    pub(crate) fn check(
        &mut self,
        node: usize,
        honest: &[usize],
        view: &View<'_, Mesh>,
    ) -> Result<(), String> {
        let Some(actor) = view.machine(node) else { return Ok(()) };
        let wall = view.wall(node);
        let overdue = actor.node.store().is_some_and(|store| {
            let orphans = store.orphans();
            let due = |entry: &quorate_core::entry::Entry| !entry.header().hlc.is_future(wall);
            orphans.parked() > 0
                && orphans.authors().into_iter().any(|author| {
                    let mut waiting = orphans.of(author, 0);
                    waiting.any(|orphan| orphan.wait == Wait::Clock && due(&orphan.entry))
                })
        });
        if late(self.parked.entry(node).or_default(), overdue) {
            return Err(format!(
                "a future-dated entry must be released when its time comes: node {node} still has one parked"
            ));
        }
        if view.healed().is_none() || !honest.contains(&node) {
            return Ok(());
        }
        for status in actor.node.peers() {
            let Some(peer) = view.index(status.node).filter(|peer| honest.contains(peer)) else {
                continue;
            };
            let linked = view.linked(node, peer) && view.linked(peer, node);
            if late(self.closed.entry((node, peer)).or_default(), linked && !status.open) {
                return Err(format!(
                    "linked members must complete their handshake promptly: node {node} has not with node {peer}"
                ));
            }
        }
        Ok(())
    }
}

/// Updates a count of consecutive failures, and returns whether it has reached `LATE`.
fn late(times: &mut u32, wanting: bool) -> bool {
    *times = if wanting { *times + 1 } else { 0 };
    *times >= LATE
}

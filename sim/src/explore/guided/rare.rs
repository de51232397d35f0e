//! Remembers the moments at which runs took a rare [kind of step](crate::step_kinds).

use quorate_machine::sorted::SortedMap;

use crate::prng::Rng;

/// A kind of step that has occurred more often than this gets no new snapshot.
const RARE: u64 = 3;
/// Maximum number of snapshots. Beyond it, that of the most common kind is dropped.
const MAX_SNAPSHOTS: usize = 256;
/// Number of random snapshots of which the rarest is resumed.
const CONTENDERS: usize = 4;

pub(super) struct RareMoments<B> {
    /// How often each kind has occurred or been resumed.
    counts: SortedMap<u64, u64>,
    /// Each kind, the node that took the step, and the run just after it.
    snapshots: Vec<(u64, usize, B)>,
}

impl<B> RareMoments<B> {
    pub(super) fn new() -> Self {
        RareMoments { counts: SortedMap::new(), snapshots: Vec::new() }
    }

    /// Counts a step, and returns whether its kind is still rare.
    pub(super) fn count(&mut self, kind: u64) -> bool {
        let count = self.counts.entry(kind).or_default();
        *count += 1;
        *count <= RARE
    }

    pub(super) fn add(&mut self, kind: u64, node: usize, snapshot: B) {
        self.snapshots.retain(|(other, ..)| *other != kind);
        if self.snapshots.len() == MAX_SNAPSHOTS {
            let commonest = (0..MAX_SNAPSHOTS).max_by_key(|at| self.counts[&self.snapshots[*at].0]);
            self.snapshots.swap_remove(commonest.unwrap_or(0));
        }
        self.snapshots.push((kind, node, snapshot));
    }

    /// Picks a moment, and returns the node that had just acted and the run.
    pub(super) fn pick(&mut self, rng: &mut Rng) -> Option<(usize, &B)> {
        let contenders = (0..CONTENDERS).filter_map(|_| rng.pick(&self.snapshots));
        let (kind, node, snapshot) = contenders.min_by_key(|(kind, ..)| self.counts[kind])?;
        *self.counts.entry(*kind).or_default() += 1;
        Some((*node, snapshot))
    }
}

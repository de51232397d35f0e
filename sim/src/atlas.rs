//! The fault atlas: limits which nodes may lose durable data, so that enough replicas of each
//! record survive.
//!
//! A cluster can tolerate the loss of durable data (a rolled-back disk, bit rot, a misdirected
//! write, an fsync that was falsely acknowledged) on several nodes, but not the loss of every
//! replica of the *same* record. Whether a fault is allowed must not depend on earlier faults, or
//! schedules could not be shrunk. The atlas is therefore a function of the seed alone. For each
//! record it selects the *victims*, the nodes that may lose their replica: all but
//! [`Atlas::survivors`] of them (as in TigerBeetle's `ClusterFaultAtlas`). A fault that would
//! destroy a protected replica picks another record or does nothing.
//!
//! Records are identified by [`System::copy`](crate::System::copy), which returns the same number
//! for every replica of a record. By default this is the position in the log.
//!
//! A rolled-back disk and a false fsync lose the tail of a log, regardless of its contents. They
//! affect only nodes that may lose *every* record, and those nodes count as victims of each record.

use serde::{Deserialize, Serialize};

use crate::prng::Rng;

/// Determines which replicas of which records may be lost.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Atlas {
    /// The seed from which victims are chosen.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of nodes that never lose their replica of a record. They are chosen separately for
    /// each record.
    pub survivors: usize,
    /// Number of nodes that may lose every record. Capped at `nodes - survivors`.
    pub whole: usize,
}

impl Atlas {
    /// Returns the nodes that may lose every record.
    #[must_use]
    pub fn whole_victims(&self) -> Vec<usize> {
        let mut order = self.order();
        order.truncate(self.whole.min(self.victims_max()));
        order
    }

    /// Returns the nodes that may lose at least one record.
    #[must_use]
    pub fn any_victims(&self) -> Vec<usize> {
        let mut order = self.order();
        if self.whole >= self.victims_max() {
            order.truncate(self.victims_max());
        }
        order
    }

    /// Returns the nodes that may lose their replica of the record identified by `copy`.
    #[must_use]
    pub fn victims(&self, copy: u64) -> Vec<usize> {
        let mut victims = self.whole_victims();
        let mut rest = self.order().split_off(victims.len());
        Rng::stream(self.seed, "atlas", copy).shuffle(&mut rest);
        rest.truncate(self.victims_max() - victims.len());
        victims.append(&mut rest);
        victims
    }

    /// Returns all nodes in a seeded order. The first `whole` may lose every record.
    fn order(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.nodes).collect();
        Rng::stream(self.seed, "victims", 0).shuffle(&mut order);
        order
    }

    fn victims_max(&self) -> usize {
        self.nodes.saturating_sub(self.survivors)
    }
}

#[cfg(test)]
mod tests {

    use quorate_machine::sorted::SortedSet;

    use super::*;

    #[test]
    fn each_record_keeps_its_survivors_and_victims_vary() {
        for (seed, whole) in [(1, 0), (2, 1), (3, 2), (4, 9)] {
            let atlas = Atlas { seed, nodes: 5, survivors: 3, whole };
            let always: SortedSet<usize> = atlas.whole_victims().into_iter().collect();
            assert_eq!(always.len(), whole.min(2));
            let mut hit = SortedSet::new();
            for copy in 0..200 {
                let victims: SortedSet<usize> = atlas.victims(copy).into_iter().collect();
                assert_eq!(
                    victims.len(),
                    2,
                    "three of five replicas of record {copy} must survive"
                );
                assert!(always.is_subset(&victims));
                hit.extend(victims);
            }
            assert_eq!(hit.len(), if whole < 2 { 5 } else { 2 });
            assert_eq!(hit, atlas.any_victims().into_iter().collect());
        }
    }

    #[test]
    fn there_are_no_victims_if_all_replicas_must_survive() {
        let atlas = Atlas { seed: 1, nodes: 3, survivors: 3, whole: 1 };
        assert!(atlas.whole_victims().is_empty() && atlas.victims(7).is_empty());
    }
}

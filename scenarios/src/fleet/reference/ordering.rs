//! Rules for when a node must wait for others, from the sections of `docs/guides/rollouts.md` on
//! waves and on per-cluster concurrency. An early start does harm only with unlucky timing, but
//! these rules detect it every time.

use quorate_core::machine::NodeId;
use quorate_core::quorum::signal::ProposalId;
use quorate_core::quorum::waves::order;

use super::RolloutChecker;
use super::rules::is_well;

/// Nodes are assumed to learn of a release within this time of each other.
pub(super) const HEARD_US: u64 = 60_000_000;
/// Number of rollouts whose reports are retained.
const ROLLOUTS: usize = 4;

impl RolloutChecker {
    /// Records that a release has a quorum, so that its reports are retained.
    pub(super) fn hears_of(&mut self, id: ProposalId) {
        if !self.order.contains(&id) {
            self.order.push(id);
            self.order.drain(..self.order.len().saturating_sub(ROLLOUTS));
        }
        self.heard_at = self.now;
    }

    /// Returns the rule that requires the node to wait for others, if any.
    pub(super) fn must_wait(&self, id: ProposalId) -> Option<&'static str> {
        let (nodes, me) = (&self.config.nodes, self.config.identity.id());
        let (all, waves) = (order(nodes.keys(), &id), self.waves(id));
        let (mut from, mut are_well) = (0, true);
        let ends = self.config.policy.until_percent.iter();
        let ends = ends.map(|percent| (all.len() * usize::from(*percent)).div_ceil(100));
        for (wave, end) in waves.iter().zip(ends).take_while(|(wave, _)| !wave.contains(&me)) {
            // A node that is away is not waited for, but its success still counts.
            let wave_nodes = all[std::mem::replace(&mut from, end)..end].iter();
            let well = wave_nodes.filter(|node| self.report(id, node).is_some_and(is_well));
            // A node that succeeded in a later wave has waited for the earlier ones.
            if !self.is_enough(0, wave.len()) {
                are_well = self.is_enough(well.count(), wave.len());
            }
        }
        if !are_well {
            return Some(
                "a node must not start before enough of the earlier waves has succeeded, but it did",
            );
        }
        let mates = waves.into_iter().flatten().filter(|node| nodes.get(node) == nodes.get(&me));
        let silent: Vec<NodeId> =
            mates.filter(|node| *node == me || self.report(id, node).is_none()).collect();
        let before = silent.iter().take_while(|node| **node != me).count();
        let most = self.config.policy.at_a_time as usize;
        if before >= most {
            return Some(
                "a node must wait for the nodes ahead of it in its cluster, but it started first",
            );
        }
        let after = silent.get(before + 1..).unwrap_or_default();
        (before + self.at_the_one_before(id, after) >= most)
            .then_some("a node must wait while others in its cluster may be running the previous release, but it started")
    }

    /// Returns how many of `nodes` may be running the previous release: any of them for a minute,
    /// and then those of its first wave for the duration of a run and a revert.
    fn at_the_one_before(&self, id: ProposalId, nodes: &[NodeId]) -> usize {
        let Some(before) = self.order.iter().copied().rfind(|other| *other != id) else { return 0 };
        let passed_us = self.now.since_us(self.heard_at);
        if passed_us >= HEARD_US + 2 * self.config.timeout_us {
            return 0;
        }
        let waves = self.waves(before);
        let is_released = |node: &&NodeId| passed_us < HEARD_US || waves[0].contains(node);
        nodes.iter().filter(is_released).filter(|node| self.report(before, node).is_none()).count()
    }
}

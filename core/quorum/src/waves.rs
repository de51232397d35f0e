//! Waves: the order in which nodes run a release, so that a bad release reaches only a few nodes
//! first.
//!
//! Every node computes the same pseudo-random order. A node's position is the hash of its ID and
//! the proposal, so it differs for each rollout. The first few percent of nodes in that order form
//! the first wave, and so on. Each node decides from its position and the others' signed reports
//! whether it may start, without a coordinator.
//!
//! - A wave starts when enough nodes of every earlier wave have reported success.
//! - Too many failure reports halt the rollout on every node that sees them, until an operator
//!   resumes it.
//! - **At most N nodes of a cluster run at a time.** A node waits until fewer than N of the nodes
//!   before it in its cluster have yet to report. For the proof, take the running node with the
//!   last position. When it started, none of the other running nodes had reported (a node that has
//!   reported is finished, and runs nothing twice), so there are fewer than N of them. No clock is
//!   involved, and a lost node occupies its slot until an operator marks it as away. This holds
//!   within one rollout. `start_conditions.rs` describes how a node treats an earlier rollout with a different
//!   order that is still in progress.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::signal::ProposalId;

/// Maximum number of waves in a rollout.
pub const MAX_WAVES: usize = 16;
/// Maximum number of nodes in a network.
pub const MAX_NODES: usize = 1 << 17;

/// An operator-assigned number for a group of nodes that depend on each other, and so must not all
/// run a release at once.
pub type Cluster = u32;

/// The policy by which a rollout proceeds through the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The end of each wave, as a cumulative percentage of all nodes. Strictly ascending, and the
    /// last is 100.
    pub until_percent: Vec<u8>,
    /// The percentage of a wave that must report success before the next wave starts.
    pub enough_percent: u8,
    /// The maximum number of failure reports. One more halts the rollout.
    pub failures_max: u32,
    /// The maximum number of nodes of one cluster that run the action at the same time.
    pub at_a_time: u32,
    /// The soak time in microseconds: how long the earlier waves must have had enough successes
    /// before a wave starts.
    pub soak_us: u64,
}

impl Default for Policy {
    /// Returns waves that end at 10%, 50% and 100% of the nodes, with 90% success required, one
    /// failure tolerated, and one node per cluster at a time.
    fn default() -> Policy {
        Policy {
            until_percent: [10, 50, 100].to_vec(),
            enough_percent: 90,
            failures_max: 1,
            at_a_time: 1,
            soak_us: 0,
        }
    }
}

impl Policy {
    /// Returns whether the policy is consistent.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.until_percent.len() <= MAX_WAVES
            && self.until_percent.is_sorted_by(|a, b| a < b)
            && self.until_percent.last() == Some(&100)
            && self.enough_percent <= 100
            && self.at_a_time > 0
    }

    /// Returns the index in the rollout order at which each wave ends, for a network of `nodes`
    /// nodes.
    #[must_use]
    pub fn ends(&self, nodes: usize) -> Vec<usize> {
        self.until_percent.iter().map(|percent| share(nodes, *percent)).collect()
    }
}

/// Returns `nodes` in the rollout order of `proposal`.
pub fn order<'a>(
    nodes: impl IntoIterator<Item = &'a NodeId>,
    proposal: &ProposalId,
) -> Vec<NodeId> {
    places(nodes, proposal).into_iter().map(|(_, node)| node).collect()
}

fn places<'a>(
    nodes: impl IntoIterator<Item = &'a NodeId>,
    proposal: &ProposalId,
) -> Vec<(OrderKey, NodeId)> {
    let mut ordered: Vec<(OrderKey, NodeId)> =
        nodes.into_iter().map(|node| (place(node, proposal), *node)).collect();
    ordered.sort_unstable();
    ordered
}

/// A node's sort key in the rollout order.
pub(super) type OrderKey = [u8; 32];

fn place(node: &NodeId, proposal: &ProposalId) -> OrderKey {
    let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 rollout place");
    hasher.update(&proposal.0);
    hasher.update(&node.0);
    *hasher.finalize().as_bytes()
}

/// The waves of one rollout, from one node's perspective.
#[derive(Clone, Debug)]
pub(super) struct Waves {
    proposal: ProposalId,
    /// For each wave but the last, the sort key of the first node after it.
    bounds: Vec<OrderKey>,
    /// The number of nodes in each wave, excluding those that are away.
    sizes: Vec<u32>,
    mine: OrderKey,
    my_cluster: Cluster,
    /// The number of nodes before this one in its cluster, excluding those that are away.
    before_me: u32,
}

impl Waves {
    pub(super) fn new(
        proposal: ProposalId,
        me: NodeId,
        nodes: &BTreeMap<NodeId, Cluster>,
        away: &BTreeSet<NodeId>,
        policy: &Policy,
    ) -> Waves {
        let ordered = places(nodes.keys(), &proposal);
        let ends = policy.ends(ordered.len());
        let bounds = ends.iter().filter_map(|end| Some(ordered.get(*end)?.0)).collect();
        let mine = place(&me, &proposal);
        let my_cluster = nodes.get(&me).copied().unwrap_or_default();
        let mut waves =
            Waves { proposal, bounds, sizes: Vec::new(), mine, my_cluster, before_me: 0 };
        waves.sizes = alloc::vec![0; waves.bounds.len() + 1];
        bug!(whoever_is_away_is_waited_for => let away = &BTreeSet::new());
        for (key, node) in ordered.iter().filter(|(_, node)| !away.contains(node)) {
            let wave = waves.wave(key);
            waves.sizes[wave] += 1;
            waves.before_me += u32::from(*key < mine && nodes[node] == my_cluster);
        }
        waves
    }

    pub(super) fn wave(&self, key: &OrderKey) -> usize {
        self.bounds.partition_point(|bound| bound <= key)
    }

    pub(super) fn place(&self, node: &NodeId) -> OrderKey {
        place(node, &self.proposal)
    }

    /// Returns the index of this node's wave.
    pub(super) fn my_wave(&self) -> usize {
        self.wave(&self.mine)
    }

    /// Returns whether a node with this sort key and cluster precedes this node in the same
    /// cluster.
    pub(super) fn is_before_me(&self, key: &OrderKey, cluster: Cluster) -> bool {
        cluster == self.my_cluster && *key < self.mine
    }

    pub(super) fn my_cluster(&self) -> Cluster {
        self.my_cluster
    }

    pub(super) fn before_me(&self) -> u32 {
        self.before_me
    }

    /// Returns the number of successes that a wave needs before the next may start.
    pub(super) fn required_successes(&self, wave: usize, policy: &Policy) -> u32 {
        let count = share(self.sizes[wave] as usize, policy.enough_percent);
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Returns the number of nodes in a wave, excluding those that are away.
    pub(super) fn size(&self, wave: usize) -> u32 {
        self.sizes[wave]
    }

    /// Returns the number of waves.
    pub(super) fn count(&self) -> usize {
        self.sizes.len()
    }
}

/// Returns `percent` percent of `all`, rounded up.
fn share(all: usize, percent: u8) -> usize {
    (all * usize::from(percent)).div_ceil(100)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn every_node_is_in_one_wave_and_all_agree() {
        let nodes: BTreeMap<NodeId, Cluster> =
            (0..50).map(|n| (NodeId([n; 32]), u32::from(n % 3))).collect();
        let proposal = ProposalId([9; 32]);
        let (policy, none_away) = (Policy::default(), BTreeSet::new());
        let seen = |me: &NodeId| Waves::new(proposal, *me, &nodes, &none_away, &policy);
        let mut members = [0; 3];
        let mut before = Vec::new();
        for node in nodes.keys() {
            let waves = seen(node);
            assert_eq!(waves.sizes, [5, 20, 25]);
            members[waves.my_wave()] += 1;
            before.push((nodes[node], waves.before_me()));
        }
        assert_eq!(members, [5, 20, 25]);
        before.sort_unstable();
        let expected = [17, 17, 16].into_iter().zip(0..);
        let expected =
            expected.flat_map(|(count, cluster)| (0..count).map(move |at| (cluster, at)));
        assert!(
            before.into_iter().eq(expected),
            "each position in a cluster belongs to exactly one node"
        );
        let waves = seen(&NodeId([0; 32]));
        assert_eq!(
            (waves.required_successes(0, &policy), waves.required_successes(1, &policy)),
            (5, 18)
        );
    }

    #[test]
    fn nodes_marked_as_away_are_not_counted() {
        let nodes: BTreeMap<NodeId, Cluster> = (0..10).map(|n| (NodeId([n; 32]), 0)).collect();
        let (proposal, policy) = (ProposalId([9; 32]), Policy::default());
        let me = NodeId([0; 32]);
        let all = Waves::new(proposal, me, &nodes, &BTreeSet::new(), &policy);
        let away: BTreeSet<NodeId> = nodes.keys().filter(|node| **node != me).copied().collect();
        let alone = Waves::new(proposal, me, &nodes, &away, &policy);
        assert_eq!((all.sizes, alone.before_me()), (vec![1, 4, 5], 0));
        assert_eq!(alone.sizes.iter().sum::<u32>(), 1);
    }
}

//! Checks a node's reported status against its events and its store, every two seconds.
//!
//! - The node is connected only to members, and to invitees with valid tickets.
//! - Its status lists the peers that it has reported as connected or full.
//! - No orphan outlives its TTL.

use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::node::PARTING_MS;
use quorate_core::orphans::ORPHAN_TTL_MS;
use quorate_core::store::Store;
use quorate_sim::{View, ms};

use super::Mesh;

/// Time for a paused node to handle its timers, in microseconds of its own clock.
const WAKES_US: u64 = ms(60_000);

impl Mesh {
    /// Checks the status of `node`.
    pub(super) fn check_reported_status(
        &mut self,
        node: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(actor) = view.machine(node) else { return Ok(()) };
        let Some(store) = actor.node.store() else { return Ok(()) };
        let peers = actor.node.peers();
        let reported = peers.iter().filter(|peer| peer.open).map(|peer| (&peer.node, &peer.full));
        if !reported.eq(&actor.checker.open) {
            return Err(format!(
                "a node's peer list must match its connection notices: that of node {node} differs from the expected {:?}",
                actor.checker.open
            ));
        }
        let stranger = actor.checker.open.keys().find(|peer| self.is_stranger(node, peer, view));
        // A removed voter stays connected for the grace period of its removal from the cluster.
        let max_checks = if self.beside.is_some() { 3 + PARTING_MS / 1_000 } else { 1 };
        if self.prompt.has_stranger(node, stranger.is_some()) >= max_checks {
            let stranger = stranger.and_then(|id| self.name(id)).unwrap_or_default();
            return Err(format!(
                "a node must be connected only to members and invitees: node {node} is connected to {stranger}"
            ));
        }
        let now = view.monotonic(node);
        let orphans = store.orphans();
        let all = orphans.authors().into_iter().flat_map(|author| orphans.of(author, 0));
        let mut waited = all.filter(|it| !it.sheltered).map(|it| now.since_us(it.since));
        match waited.find(|us| *us > ms(ORPHAN_TTL_MS) + WAKES_US) {
            Some(us) => Err(format!(
                "orphans must expire after their TTL: one has waited at node {node} for {} s",
                us / 1_000_000
            )),
            None => Ok(()),
        }
    }

    /// Returns whether `node` knows that `peer` must not be admitted.
    fn is_stranger(&self, node: usize, peer: &NodeId, view: &View<'_, Self>) -> bool {
        let Some(actor) = view.machine(node) else { return false };
        let Some(members) = actor.node.store().map(Store::membership) else { return false };
        if let Some(member) = members.get(peer) {
            return member.state == State::Removed;
        }
        let doubts = actor.checker.doubted || self.suspicious || self.lossy.contains(&node);
        if doubts
            || self.torn_is_damage
            || self.beside.is_some()
            || !members.may_hold(&view.id(node))
        {
            return false;
        }
        let counts = |(_, host, seq): &(usize, usize, u64)| {
            let host = members.get(&view.id(*host));
            host.is_none_or(|host| host.limit.is_none_or(|limit| *seq <= limit))
        };
        !self.redeemed.iter().filter(|(guest, ..)| view.id(*guest) == *peer).any(counts)
    }
}

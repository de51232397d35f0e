//! The passive view of the [overlay](super): known nodes that are not neighbours, and can replace
//! lost ones.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::SPARES;
use crate::contact::Contact;

/// Backoff after a node's first failed dial, in milliseconds. It doubles with each further failure.
const DIAL_BACKOFF_MS: u64 = 1_000;
/// Maximum dial backoff, in milliseconds. It is short so that a node that was itself partitioned
/// reconnects soon.
const MAX_DIAL_BACKOFF_MS: u64 = 30_000;
/// Number of unresponsive nodes that are protected from eviction, because they may be the other
/// side of a partition.
const PROTECTED_UNRESPONSIVE: usize = SPARES / 4;

/// The passive view, sorted by node id.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct PassiveView(Vec<PassiveNode>);

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct PassiveNode {
    node: NodeId,
    address: String,
    /// The number of consecutive failed dials.
    failed_dials: u32,
    backoff_until: Time,
}

impl PassiveView {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    fn find(&self, node: &NodeId) -> Result<usize, usize> {
        self.0.binary_search_by(|spare| spare.node.cmp(node))
    }

    fn get_mut(&mut self, node: &NodeId) -> Option<&mut PassiveNode> {
        let at = self.find(node).ok()?;
        self.0.get_mut(at)
    }

    /// Adds a contact or updates its address. If the view is full, a random node is evicted, so
    /// that the view samples the whole mesh rather than only recent contacts.
    pub(super) fn insert(&mut self, contact: Contact, below: impl FnMut(usize) -> usize) {
        let Contact { node, address } = contact;
        if let Some(spare) = self.get_mut(&node) {
            if spare.address != address {
                spare.address = address;
            }
            return;
        }
        if self.0.len() >= SPARES {
            let silent = self.0.iter().filter(|spare| spare.failed_dials > 0).count()
                > PROTECTED_UNRESPONSIVE;
            let evicted = self.pick(below, |spare| (spare.failed_dials > 0) == silent);
            evicted.into_iter().for_each(|evicted| drop(self.0.remove(evicted)));
        }
        if let Err(at) = self.find(&node) {
            self.0.insert(
                at,
                PassiveNode { node, address, failed_dials: 0, backoff_until: Time::ZERO },
            );
        }
    }

    /// Returns the index of a random node that satisfies `is_eligible`.
    fn pick(
        &self,
        mut below: impl FnMut(usize) -> usize,
        is_eligible: impl Fn(&PassiveNode) -> bool,
    ) -> Option<usize> {
        let fitting = || self.0.iter().enumerate().filter(|(_, spare)| is_eligible(spare));
        let count = fitting().count();
        if count == 0 { None } else { fitting().nth(below(count)).map(|(at, _)| at) }
    }

    /// Removes `peer` and returns its address.
    pub(super) fn take(&mut self, peer: &NodeId) -> Option<String> {
        self.find(peer).ok().map(|at| self.0.remove(at).address)
    }

    pub(super) fn contact(&self, peer: &NodeId) -> Option<Contact> {
        let spare = &self.0[self.find(peer).ok()?];
        Some(Contact { node: *peer, address: spare.address.clone() })
    }

    /// Returns the nodes whose last dial, if any, did not fail.
    pub(super) fn alive(&self) -> impl Iterator<Item = (&NodeId, &String)> {
        let alive = self.0.iter().filter(|spare| spare.failed_dials == 0);
        alive.map(|spare| (&spare.node, &spare.address))
    }

    /// Prevents `peer` from being dialled before `until`.
    pub(super) fn back_off_until(&mut self, peer: &NodeId, until: Time) {
        if let Some(spare) = self.get_mut(peer) {
            spare.backoff_until = until;
        }
    }

    /// Returns the number of consecutive failed dials of `peer`.
    pub(super) fn failure_count(&self, peer: &NodeId) -> u32 {
        self.find(peer).map_or(0, |at| self.0[at].failed_dials)
    }

    /// Restores the failure count that `peer` had before it was briefly a neighbour.
    pub(super) fn set_failure_count(&mut self, peer: &NodeId, times: u32) {
        self.get_mut(peer).into_iter().for_each(|spare| spare.failed_dials = times);
    }

    /// Records a failed dial of `peer` and starts its backoff.
    pub(super) fn record_failure(&mut self, peer: &NodeId, now: Time) {
        bug!(who_is_silent_is_forgotten => drop(self.take(peer)));
        if let Some(spare) = self.get_mut(peer) {
            let doubled_ms = DIAL_BACKOFF_MS << spare.failed_dials.min(10);
            let wait_ms = doubled_ms.min(MAX_DIAL_BACKOFF_MS);
            bug!(the_silent_rest_ever_longer => let wait_ms = doubled_ms);
            spare.backoff_until = now.after_ms(wait_ms);
            spare.failed_dials += 1;
        }
    }

    /// Returns a random node that may be dialled now.
    pub(super) fn ready(&self, now: Time, below: impl FnMut(usize) -> usize) -> Option<NodeId> {
        self.pick(below, |spare| spare.backoff_until <= now).map(|at| self.0[at].node)
    }

    /// Picks a random node to visit. Half of the time it picks an unresponsive one, if there is
    /// any.
    pub(super) fn to_visit(
        &self,
        now: Time,
        mut below: impl FnMut(usize) -> usize,
    ) -> Option<NodeId> {
        let silent = below(2) == 0;
        let is_eligible =
            |spare: &PassiveNode| spare.backoff_until <= now && (spare.failed_dials > 0) == silent;
        let picked = self.pick(&mut below, is_eligible).map(|at| self.0[at].node);
        picked.or_else(|| self.ready(now, below))
    }

    /// Returns the earliest time at which a node's backoff ends.
    pub(super) fn next_backoff_end(&self, now: Time) -> Option<Time> {
        self.0.iter().map(|spare| spare.backoff_until).filter(|at| *at > now).min()
    }

    pub(super) fn check(&self) {
        assert!(self.0.len() <= SPARES, "the passive view has {} nodes", self.0.len());
    }
}

//! Lets a store's remaining members renew the leases of an owner that they have removed.
//!
//! The leases stay in the removed owner's name, and last only while the mirror admits that owner. So
//! a removal gains the members no quota, and the operator ends their hosting as it would the owner's.

use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_store::hash::Hash;

use super::Server;
use crate::StepContext;

impl Server {
    pub(super) fn on_members(&mut self, store: Hash, excluded: Vec<NodeId>, members: Vec<NodeId>) {
        if self.accounting.get(&store).is_none() {
            return;
        }
        self.store_members.insert(store, members);
        // Each request of an unknown peer searches this table, so it has no empty rows.
        self.excluded.remove(&store);
        if !excluded.is_empty() {
            self.excluded.insert(store, excluded);
        }
    }

    fn is_member(&self, node: &NodeId, store: &Hash) -> bool {
        self.store_members.get(store).is_some_and(|members| members.contains(node))
    }

    /// Returns the owners that were removed from a store of which `peer` is still a member.
    fn predecessors(&self, peer: &NodeId) -> Vec<NodeId> {
        let stays =
            |store: &Hash| self.accounting.get(store).is_some_and(|it| it.leaving.is_none());
        let removals = self.excluded.iter();
        let removals = removals.filter(|(store, _)| stays(store) && self.is_member(peer, store));
        let owners = removals.flat_map(|(_, owners)| owners.iter().copied());
        owners.filter(|owner| owner != peer && self.tokens.may_have(peer)).collect()
    }

    /// Returns a predecessor of `peer` that is still admitted, with the quota that its token grants.
    pub(super) fn admitted_predecessor(
        &self,
        step: &StepContext<'_>,
        peer: &NodeId,
    ) -> Option<(NodeId, Option<u64>)> {
        self.predecessors(peer).into_iter().find_map(|owner| {
            let tokens = self.tokens.iter(step.cx.wall).filter(|token| token.owner == owner);
            let by_token = tokens.map(|token| token.quota_bytes).max();
            Some((owner, by_token.or(self.authorize(step, &owner, None).ok())?))
        })
    }

    /// Returns whether `peer` is a member of `store`, and has a predecessor.
    pub(super) fn is_successor(&self, peer: &NodeId, store: &Hash) -> bool {
        self.is_member(peer, store) && !self.predecessors(peer).is_empty()
    }

    /// Returns the predecessors of `peer` that have or had a lease on `store`, if it is a member of that.
    pub(super) fn predecessors_at(&self, peer: &NodeId, store: &Hash) -> Vec<NodeId> {
        let mirrored = self.accounting.get(store).filter(|_| self.is_member(peer, store));
        let mut owners = self.predecessors(peer);
        owners.retain(|owner| mirrored.is_some_and(|it| it.leases.contains_key(owner)));
        owners
    }

    /// Returns another member that has a lease of its own on `store`, if `peer` is a successor. Then
    /// nothing lapses, so `peer` gets a receipt for that lease instead of a refusal.
    pub(super) fn remaining_owner(&self, peer: &NodeId, store: &Hash) -> Option<NodeId> {
        let mirrored = self.accounting.get(store).filter(|_| self.is_successor(peer, store))?;
        let mut owners = mirrored.owners().map(|(owner, _)| owner);
        owners.find(|owner| owner != peer && self.is_member(owner, store))
    }
}

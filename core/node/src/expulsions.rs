//! Expulsions: ending the chain of a key that was removed outside this store, and having the store's
//! mirrors do the same.
//!
//! No entry records an expulsion. A member learns of it from the main store or the cluster, which a
//! mirror cannot read. Members therefore report their expulsions to each mirror until it confirms
//! them. One stolen key must not be able to cut the honest chains in a backup, so the mirror weighs
//! the reports: see [`accepted_end`].

use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_mesh::gap;
use quorate_store::membership::{Act, Membership, State};
use quorate_store::store::Store;

use super::{Body, Disconnect, Message, Node, Step};

/// Maximum number of expulsions in one message. Further ones follow as the mirror confirms these.
const MAX_REPORTED: usize = 1024;
quorate_machine::limit!(MAX_REPORTED: usize, 2..=4);

impl Node {
    /// Returns the connected mirrors that have not confirmed every expulsion, and so may still serve
    /// a removed member or a revoked key.
    #[doc(hidden)]
    pub fn mirrors_missing_expulsions(&self) -> impl Iterator<Item = NodeId> {
        self.peers.open.keys().copied().filter(|peer| self.unconfirmed(peer).next().is_some())
    }

    /// Returns whether `node` was removed from the store, or its key revoked.
    #[doc(hidden)]
    #[must_use]
    pub fn excludes(&self, node: &NodeId) -> bool {
        self.store.as_ref().map(Store::membership).is_some_and(|members| {
            members.is_revoked(node)
                || members.get(node).is_some_and(|it| it.state == State::Removed)
        })
    }

    /// Expels a node that was removed outside this store, closing its chain at `height`.
    pub(super) fn expel(&mut self, step: &mut Step<'_>, node: NodeId, height: u64) {
        if self.store.as_ref().is_none_or(|store| is_applied(store, &node, height)) {
            return;
        }
        let position = self.next_position();
        self.persist(step, position, Body::Expelled(node, height));
        let mut outcomes = Vec::new();
        if let Some(store) = &mut self.store {
            store.expel(node, height, step.cx.wall, &mut outcomes);
        }
        let me = self.id();
        self.apply_outcomes(step, outcomes, me);
        for peer in self.peers.open.keys() {
            self.report_expulsions(step, *peer);
        }
    }

    /// Iterates over the expulsions that this member has yet to see `peer` confirm, if that is a mirror.
    fn unconfirmed(&self, peer: &NodeId) -> impl Iterator<Item = (NodeId, u64)> {
        let is_owed = self.is_mirror(peer) && !self.serves_as_mirror();
        let mirror = self.peers.open.get(peer).filter(|_| is_owed);
        self.store.iter().zip(mirror).flat_map(|(store, mirror)| {
            store.membership().expelled().filter(|(key, height)| {
                store.membership().author(key).is_some()
                    && mirror.confirmed_ends.get(key) != Some(height)
            })
        })
    }

    /// Sends a mirror the expulsions that it has not confirmed.
    pub(super) fn report_expulsions(&self, step: &mut Step<'_>, peer: NodeId) {
        bug!(expulsions_are_not_reported => return);
        let ends: Vec<_> = self.unconfirmed(&peer).take(MAX_REPORTED::get()).collect();
        if !ends.is_empty() {
            step.fx.send(peer, Message::Expel(ends));
        }
    }

    pub(super) fn on_expulsions_confirmed(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        mut ends: Vec<(NodeId, u64)>,
    ) {
        let unconfirmed: SortedSet<_> = self.unconfirmed(&from).collect();
        ends.retain(|end| unconfirmed.contains(end));
        if let Some(mirror) = self.peers.open.get_mut(&from).filter(|_| !ends.is_empty()) {
            mirror.confirmed_ends.extend(ends);
            self.report_expulsions(step, from);
            // The chains differed at the last sync, which a write fence may be waiting for.
            self.sync_soon(step);
        }
    }

    /// Asks a peer that may be a mirror for the valid entries of expelled keys that this node lacks.
    /// A mirror that has not applied an expulsion would not send them, since the chain is closed here.
    pub(super) fn request_expelled_chains(&self, step: &mut Step<'_>, peer: NodeId) {
        let Some(store) = self.store.as_ref().filter(|it| !it.membership().is_active(&peer)) else {
            return;
        };
        let missing = store.membership().expelled().filter_map(|(author, _)| {
            let from = store.tip(&author).height + 1;
            let to = store.membership().author(&author)?.limit?;
            (from <= to && self.peers.open.contains_key(&peer)).then_some(gap::Message::Want {
                author,
                from,
                to,
            })
        });
        for want in missing.take(MAX_REPORTED::get()) {
            step.fx.send(peer, Message::Gap(want));
        }
    }

    fn serves_as_mirror(&self) -> bool {
        let me = self.store.as_ref().and_then(|store| store.membership().get(&self.id()));
        self.mirror_mode || me.is_some_and(|me| me.mirror)
    }

    pub(super) fn on_expulsions_reported(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        ends: Vec<(NodeId, u64)>,
    ) {
        if ends.len() > MAX_REPORTED::get() {
            self.disconnect(step, from, Disconnect::Malformed);
        } else if self.serves_as_mirror() {
            self.peers.reported_ends.insert(from, ends.into_iter().collect());
            self.peers.are_reports_due = true;
        }
    }

    pub(super) fn set_owners(&mut self, owners: Vec<NodeId>) {
        self.peers.are_reports_due |= self.peers.owners != owners;
        self.peers.owners = owners;
    }

    /// As a mirror, applies and confirms the reported expulsions that have enough support.
    pub(super) fn apply_reported_expulsions(&mut self, step: &mut Step<'_>) {
        // Each expulsion changes the membership, which makes the remaining reports due again.
        while core::mem::take(&mut self.peers.are_reports_due) {
            let reported = self.peers.reported_ends.values().flat_map(SortedMap::keys);
            for key in reported.copied().collect::<SortedSet<NodeId>>() {
                if let Some(height) = self.accepted_end(&key) {
                    self.expel(step, key, height);
                }
            }
            self.confirm_expulsions(step);
        }
    }

    fn accepted_end(&self, key: &NodeId) -> Option<u64> {
        let store = self.store.as_ref()?;
        let reports = self.peers.reported_ends.iter();
        let reports = reports.filter_map(|(peer, ends)| Some((*peer, *ends.get(key)?))).collect();
        accepted_end(store.membership(), &self.owners(store.membership()), &reports, key)
    }

    /// A node that was invited as a mirror grants no leases, so its owners are those that invited it.
    fn owners(&self, members: &Membership) -> Vec<NodeId> {
        if self.mirror_mode {
            return self.peers.owners.clone();
        }
        let admissions = members.acts().filter(|(_, act)| *act == Act::Mirror(self.id()));
        admissions.map(|((author, ..), _)| members.node_of(&author)).collect()
    }

    fn confirm_expulsions(&mut self, step: &mut Step<'_>) {
        let Some(store) = &self.store else { return };
        for (peer, ends) in self.peers.reported_ends.iter_mut() {
            let applied = ends.iter().filter(|(key, height)| is_applied(store, key, **height));
            let applied: Vec<_> = applied.map(|(key, height)| (*key, *height)).collect();
            if !applied.is_empty() {
                ends.retain(|key, height| !is_applied(store, key, *height));
                step.fx.send(*peer, Message::Expelled(applied));
            }
        }
    }
}

fn is_applied(store: &Store, key: &NodeId, height: u64) -> bool {
    store.membership().expelled_at(key).is_some_and(|end| end <= height)
}

/// Returns where a mirror ends the chain of `key`. `reports` has the height that each peer has
/// reported. The lowest end counts on which one of these agrees:
///
/// - A member of lower depth, which could also remove the key's node with an entry.
/// - All `owners` that are members, which could also delete the mirror's copy.
/// - A majority of the [electorate], as when the removed node was both founder and owner.
fn accepted_end(
    members: &Membership,
    owners: &[NodeId],
    reports: &SortedMap<NodeId, u64>,
    key: &NodeId,
) -> Option<u64> {
    bug!(mirrors_trust_any_expulsion => return reports.values().min().copied());
    let depth = members.author(key).filter(|member| !member.mirror)?.depth;
    let agreed = |group: &[NodeId], needed: usize| {
        let mut heights: Vec<u64> =
            group.iter().filter_map(|it| reports.get(it).copied()).collect();
        heights.sort_unstable();
        heights.get(needed.checked_sub(1)?).copied()
    };

    let outranks = |node: &NodeId| {
        members.get(node).is_some_and(|it| it.state == State::Active && it.depth < depth)
    };
    let superiors: Vec<NodeId> = reports.keys().copied().filter(outranks).collect();
    let by_rank = agreed(&superiors, 1);

    let owners: Vec<NodeId> = owners.iter().copied().filter(|it| members.is_active(it)).collect();
    let by_owners = agreed(&owners, owners.len());

    let voters = electorate(members, &members.node_of(key), depth);
    let majority = voters.len() / 2 + 1;
    bug!(half_of_the_members_expel => let majority = voters.len() / 2);
    let by_majority = agreed(&voters, majority);

    [by_rank, by_owners, by_majority].into_iter().flatten().min()
}

/// Returns the other active members that are no deeper than `node`, or else the least deep ones.
/// Deeper members do not count, because any member can invite as many as it likes.
fn electorate(members: &Membership, node: &NodeId, depth: u32) -> Vec<NodeId> {
    let others = || members.iter().filter(|(id, it)| it.state == State::Active && *id != node);
    let deepest = others().map(|(_, it)| it.depth).min().unwrap_or(0).max(depth);
    others().filter(|(_, it)| it.depth <= deepest).map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 0 has invited 1 and 2, and node 2 has invited three more.
    const TREE: &[(u8, u8)] = &[(0, 1), (0, 2), (2, 3), (2, 4), (2, 5)];

    fn end(invited: &[(u8, u8)], owners: &[u8], reports: &[(u8, u64)], key: u8) -> Option<u64> {
        let id = |node: u8| NodeId([node; 32]);
        let mut members = Membership::new(id(0));
        for (seq, (by, guest)) in (1..).zip(invited) {
            members.note(id(*by), seq, 0, Act::Invite(id(*guest)));
        }
        members.evaluate();
        let owners: Vec<NodeId> = owners.iter().copied().map(id).collect();
        let reports = reports.iter().map(|(by, height)| (id(*by), *height)).collect();
        accepted_end(&members, &owners, &reports, &id(key))
    }

    #[test]
    fn a_member_and_its_guests_cannot_cut_a_chain_on_a_mirror() {
        let reports = [(2, 0), (3, 0), (4, 0), (5, 0)];
        for owners in [&[][..], &[0], &[1], &[0, 2], &[1, 2]] {
            for key in [0, 1] {
                assert_eq!(end(TREE, owners, &reports, key), None, "{owners:?}, {key}");
            }
        }
    }

    #[test]
    fn a_superior_or_the_only_owner_decides_alone() {
        assert_eq!(end(TREE, &[1], &[(0, 4)], 1), Some(4));
        assert_eq!(end(TREE, &[1], &[(1, 4)], 0), Some(4));
        assert_eq!(end(TREE, &[1, 77], &[(1, 4)], 0), Some(4), "a stranger's lease has no say");
        assert_eq!(end(TREE, &[0], &[(0, 4)], 77), None, "a stranger has no chain");
    }

    #[test]
    fn one_member_of_a_majority_cannot_lower_the_end() {
        assert_eq!(end(TREE, &[0], &[(1, 4), (2, 0)], 0), Some(4));
    }

    #[test]
    fn the_only_other_member_is_a_majority() {
        assert_eq!(end(&[(0, 1)], &[0], &[(1, 4)], 0), Some(4));
    }
}

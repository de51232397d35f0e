//! A model of a store's membership, following `docs/protocols/membership.md`, including inviters
//! and the limit on repeated removals.

use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::membership::{Act, Member, State};

use super::{OpEffect, StoreReference};

/// Maximum number of times that one member can remove another.
const REMOVALS_MAX: usize = 8;

/// A membership change that is not redundant.
#[derive(Clone, Copy, Debug)]
pub(in crate::stores) struct MembershipChange {
    pub(in crate::stores) by: NodeId,
    pub(in crate::stores) seq: u64,
    pub(in crate::stores) op: u16,
    pub(in crate::stores) act: Act,
    /// Whether the change readmits a mirror that its author had removed.
    takes_back: bool,
}

impl MembershipChange {
    fn of(&self) -> NodeId {
        let (Act::Invite(node) | Act::Mirror(node) | Act::Remove { node, .. }) = self.act else {
            unreachable!("only the scenario `key_rotation` changes keys")
        };
        node
    }

    /// For a removal, returns the removed member's last valid sequence number.
    pub(in crate::stores) fn removes(&self) -> Option<u64> {
        if let Act::Remove { height, .. } = self.act { Some(height) } else { None }
    }

    fn counts(&self, members: &SortedMap<NodeId, Member>) -> bool {
        members.get(&self.by).is_some_and(|by| by.limit.is_none_or(|limit| self.seq <= limit))
    }
}

impl StoreReference {
    /// Returns all membership changes, except duplicates and removals beyond the limit.
    pub(in crate::stores) fn stated(&self) -> Vec<MembershipChange> {
        let mut all: Vec<MembershipChange> = Vec::new();
        for (&(by, seq), applied) in &self.held {
            for (op, deed) in applied.deeds() {
                let OpEffect::States(act) = *deed else { continue };
                let mut change = MembershipChange { by, seq, op, act, takes_back: false };
                let of = change.of();
                let before = || all.iter().filter(|it| it.by == by && it.of() == of);
                let may_remove =
                    before().filter_map(MembershipChange::removes).count() < REMOVALS_MAX;
                let last = before().rfind(|it| it.takes_back || it.removes().is_some());
                let removed = last.and_then(MembershipChange::removes);
                change.takes_back =
                    matches!(act, Act::Mirror(_)) && may_remove && removed.is_some();
                let is_new = match change.removes() {
                    Some(height) => may_remove && removed.is_none_or(|before| height < before),
                    None => change.takes_back || before().all(|it| it.act != act),
                };
                all.extend(is_new.then_some(change));
            }
        }
        all
    }

    pub(in crate::stores) fn count_members(&mut self) {
        let (stated, mut members) = (self.stated(), SortedMap::new());
        let (mut guests, mut depth) = (SortedMap::from([(self.founder, self.founder)]), 0);
        while !guests.is_empty() {
            let member = |(node, by)| (node, self.member((node, by, depth), &stated, &members));
            let level: Vec<(NodeId, Member)> =
                std::mem::take(&mut guests).into_iter().map(member).collect();
            members.extend(level);
            for change in stated.iter().filter(|it| it.counts(&members)) {
                if matches!(change.act, Act::Invite(node) if !members.contains_key(&node)) {
                    guests.entry(change.of()).or_insert(change.by);
                }
            }
            depth += 1;
        }
        let admits =
            stated.iter().filter(|it| matches!(it.act, Act::Mirror(_)) && it.counts(&members));
        let mut admits: Vec<_> =
            admits.map(|it| (members[&it.by].depth + 1, it.by, it.of())).collect();
        admits.sort_unstable();
        for (depth, invited_by, node) in admits {
            let is_barred = !barring(node, depth, &stated, &members).is_empty();
            let state = if is_barred { State::Removed } else { State::Mirror };
            members.entry(node).or_insert(Member {
                depth,
                invited_by,
                limit: Some(0),
                state,
                mirror: true,
            });
        }
        self.members = members;
    }

    /// Returns the state of a member that one of `seniors` invited.
    fn member(
        &self,
        (node, invited_by, depth): (NodeId, NodeId, u32),
        stated: &[MembershipChange],
        seniors: &SortedMap<NodeId, Member>,
    ) -> Member {
        let removals = || stated.iter().filter(|it| it.of() == node && it.removes().is_some());
        let removed =
            removals().filter(|it| it.counts(seniors)).filter_map(MembershipChange::removes);
        let removed = removed.chain(self.expelled.get(&node).copied()).min();
        let fork = self.forks.get(&node).map(|seq| seq - 1);
        let end = removed.into_iter().chain(fork).min().map(|end| end.max(self.mark(node)));
        let left = removals().find(|it| it.by == node).map(|it| it.seq);
        let left = left.filter(|left| end.is_none_or(|end| *left <= end));
        let state = match (left.or(removed), fork) {
            (Some(_), _) => State::Removed,
            (None, Some(_)) => State::Forked,
            (None, None) => State::Active,
        };
        Member { depth, invited_by, limit: left.or(end), state, mirror: false }
    }

    pub(in crate::stores) fn is_active(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|member| member.state == State::Active)
    }

    /// Returns whether this node can readmit the removed mirror `node`.
    pub(super) fn may_readmit(&self, node: NodeId) -> bool {
        let (stated, of) = (self.stated(), self.members[&node]);
        let depth = of.depth.min(self.members[&self.me].depth + 1);
        let own = stated.iter().filter(|it| it.by == self.me && it.of() == node);
        of.mirror
            && own.filter_map(MembershipChange::removes).count() < REMOVALS_MAX
            && barring(node, depth, &stated, &self.members).iter().all(|by| *by == self.me)
    }
}

/// Returns the members closer to the founder than `depth` that have removed the mirror `node` and
/// not readmitted it.
fn barring(
    node: NodeId,
    depth: u32,
    stated: &[MembershipChange],
    members: &SortedMap<NodeId, Member>,
) -> Vec<NodeId> {
    let effective = stated
        .iter()
        .filter(|it| it.of() == node && it.counts(members) && members[&it.by].depth < depth);
    let effective = effective.filter(|it| it.takes_back || it.removes().is_some());
    let last: SortedMap<NodeId, bool> = effective.map(|it| (it.by, it.takes_back)).collect();
    last.into_iter().filter(|(_, takes_back)| !takes_back).map(|(by, _)| by).collect()
}

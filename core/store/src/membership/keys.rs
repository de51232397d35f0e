//! The keys of a member. Like the rest of the membership, they are a function of the statements,
//! whatever their order of arrival.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use super::{Act, MAX_GUESTS, Member, Membership, State};
use crate::keys::{KnownKey, MAX_ROTATIONS};

/// Maximum number of keys of one member: its rotations, and as many approved keys. Further ones
/// have no effect.
const MAX_KEYS: usize = 2 * MAX_ROTATIONS;

/// The keys of a member that has rotated its key, or whose key was revoked.
///
/// Each key is the author of its own chain, so entries, fork proofs and checkpoints are verified
/// without knowing about rotations. A key becomes valid in one of two ways:
///
/// - **Rotation.** A valid key names its successor, and that entry ends its chain. Two conflicting
///   rotations are a fork, so neither counts.
/// - **Approval.** A member that could remove the node approves the key. It can also *revoke* a key,
///   which truncates its chain, including any later rotation.
///
/// No member outranks the founder, so a majority of the members that it invited decides instead.
/// Their revocation locks the key out, but does not truncate its chain: that chain says who may
/// vote. Only a fork proof, signed with the founder's key, truncates it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeKeys {
    /// All valid keys, oldest first.
    pub all: Vec<NodeId>,
    /// The key with which the node writes and connects.
    pub current: KnownKey,
    /// Whether other members approved that key.
    pub is_approved: bool,
}

/// The decisions of members of lower depth about the members that are yet to be computed.
#[derive(Clone, Debug, Default)]
pub(super) struct Rulings {
    /// The lowest height at which each author was removed.
    pub(super) removals: BTreeMap<NodeId, u64>,
    /// The lowest height at which each key was revoked.
    revocations: BTreeMap<NodeId, u64>,
    /// The approved keys of each node, as generation, key and replaced key.
    approvals: SortedMap<NodeId, SortedSet<(u8, NodeId, NodeId)>>,
    /// Whether the votes on the founder's keys are still being counted.
    is_provisional: bool,
}

impl Rulings {
    /// Records a decision. Returns whether it concerns a new key or node.
    pub(super) fn add(&mut self, act: Act) -> bool {
        let lower = |heights: &mut BTreeMap<NodeId, u64>, author, height: u64| {
            let lowest = heights.get(&author).map_or(height, |before| height.min(*before));
            heights.insert(author, lowest).is_none()
        };
        match act {
            Act::Remove { node, height } => lower(&mut self.removals, node, height),
            Act::Revoke { key, height } => lower(&mut self.revocations, key, height),
            Act::NewKey { node, key, generation, replaces, .. } => {
                self.approvals.entry(node).or_default().insert((generation, key, replaces))
            }
            Act::Invite(_) | Act::Mirror(_) => false,
        }
    }
}

/// A valid key of the member that is being computed.
struct ValidKey {
    key: NodeId,
    generation: u8,
    limit: Option<u64>,
    state: State,
    is_replaced: bool,
    previous: Option<(NodeId, WallTime)>,
}

impl Membership {
    /// Returns the node that has the key `author`. That is `author` itself unless it is a later key.
    #[must_use]
    pub fn node_of(&self, author: &NodeId) -> NodeId {
        self.owners.get(author).copied().unwrap_or(*author)
    }

    /// Returns the key with which `node` writes.
    #[must_use]
    pub fn current_key(&self, node: &NodeId) -> NodeId {
        self.keys.get(node).map_or(*node, |keys| keys.current.key)
    }

    /// Iterates over the valid keys of `node`, oldest first.
    pub fn keys_of<'a>(&'a self, node: &NodeId) -> impl Iterator<Item = NodeId> + use<'a> {
        let later = self.keys.get(node).into_iter().flat_map(|keys| &keys.all[1..]);
        [*node].into_iter().chain(later.copied())
    }

    /// Returns the keys of the members that have rotated their key, or whose key was revoked.
    #[must_use]
    pub fn rotated(&self) -> &BTreeMap<NodeId, NodeKeys> {
        &self.keys
    }

    /// Returns whether any statement is about keys. Earlier versions cannot read such entries.
    #[must_use]
    pub fn has_key_statements(&self) -> bool {
        !self.key_subjects.is_empty()
    }

    /// Returns whether the key of `node` was revoked, and no new one has been approved.
    #[must_use]
    pub fn is_revoked(&self, node: &NodeId) -> bool {
        self.keys.get(node).is_some_and(|keys| keys.current.revoked)
    }

    /// Returns whether `key` is the current key of an active member.
    #[must_use]
    pub fn is_current(&self, key: &NodeId) -> bool {
        let node = self.node_of(key);
        self.is_active(&node) && self.current_key(&node) == *key
    }

    /// Returns whether the active member `by` can revoke and approve the keys of `node`, or has a
    /// vote on them if `node` is the founder.
    #[must_use]
    pub fn has_say_on_keys(&self, by: &NodeId, node: &NodeId) -> bool {
        let (Some(by), Some(of)) = (self.get(by), self.get(node)) else { return false };
        let outranks = by.depth < of.depth || (*node == self.founder && by.depth == 1);
        by.state == State::Active && !of.mirror && outranks
    }

    /// Iterates over the members that vote on the founder's keys: those that it has invited.
    pub fn founder_voters(&self) -> impl Iterator<Item = NodeId> {
        let votes = |member: &Member| member.depth == 1 && member.state == State::Active;
        self.iter().filter(move |(_, member)| votes(member)).map(|(node, _)| *node)
    }

    /// Returns whether `by` has approved `key`, or has voted for it.
    #[must_use]
    pub fn has_approved(&self, by: &NodeId, key: &NodeId) -> bool {
        let mut acts = self.keys_of(by).flat_map(|author| self.valid_acts(&author));
        acts.any(|(_, act)| matches!(act, Act::NewKey { key: new, .. } if new == *key))
    }

    /// Returns whether `key` is `earlier`, or has replaced it through rotations.
    #[must_use]
    pub fn follows(&self, key: &NodeId, earlier: &NodeId) -> bool {
        let successor = |old: &NodeId| {
            self.valid_acts(old).find_map(|(_, act)| match act {
                Act::NewKey { key, replaces, .. } if replaces == *old => Some(key),
                _ => None,
            })
        };
        core::iter::successors(Some(*earlier), successor).take(MAX_KEYS).any(|it| it == *key)
    }

    /// Returns the author and sequence number of a valid statement that introduces the later key
    /// `key`.
    #[must_use]
    pub fn introduction(&self, key: &NodeId) -> Option<(NodeId, u64)> {
        self.acts().find_map(|((author, seq, _), act)| {
            let is_valid = self.author(&author)?.limit.is_none_or(|limit| seq <= limit);
            let names = matches!(act, Act::NewKey { key: new, .. } if new == *key);
            (is_valid && names && author != *key).then_some((author, seq))
        })
    }

    /// Indexes a statement about keys. They count towards the author's limit on invitations.
    pub(super) fn index_key_statement(&mut self, author: NodeId, act: Act) -> bool {
        let count = self.invitation_counts.entry(author).or_default();
        // One more is allowed for the rotation, which ends the author's chain.
        let rotates = matches!(act, Act::NewKey { replaces, .. } if replaces == author);
        if *count >= MAX_GUESTS + u32::from(rotates) || !self.invited.insert((author, act)) {
            return false;
        }
        *count += 1;
        if let Act::NewKey { node, key, .. } = act {
            self.key_subjects.entry(node).or_default().insert(key);
        }
        if let Act::NewKey { key, .. } | Act::Revoke { key, .. } = act {
            self.key_subjects.entry(key).or_default();
        }
        true
    }

    /// Returns whether a statement about `node`, by a member at `depth`, may change anyone's keys.
    pub(super) fn may_affect_keys(&self, node: &NodeId, depth: u32) -> bool {
        let changes_voters = depth == 0 && self.key_subjects.keys().any(|it| self.is_founders(it));
        self.key_subjects.contains_key(node) || changes_voters
    }

    fn is_founders(&self, key: &NodeId) -> bool {
        self.node_of(key) == self.founder
    }

    /// Returns whether a later key of the node that has `remover` admits `mirror`, which undoes the
    /// removal of that mirror.
    pub(super) fn later_key_admits(&self, remover: &NodeId, mirror: NodeId) -> bool {
        let later = self.keys_of(&self.node_of(remover)).skip_while(|key| key != remover).skip(1);
        later.flat_map(|key| self.valid_acts(&key)).any(|(_, act)| act == Act::Mirror(mirror))
    }

    /// Returns the decisions on the founder's keys that have a majority.
    pub(super) fn elect_founders_keys(&mut self) -> Rulings {
        let is_provisional = self.key_subjects.contains_key(&self.founder);
        let mut elected = Rulings { is_provisional, ..Rulings::default() };
        while elected.is_provisional {
            self.compute(elected.clone());
            elected.is_provisional = self.count_votes_on_founder(&mut elected);
        }
        elected
    }

    /// Adds one decision on the founder's keys that has a majority to `elected`. Returns whether
    /// there was one. They are added singly, because a new key's invitations change the voters.
    fn count_votes_on_founder(&self, elected: &mut Rulings) -> bool {
        // A vote outlasts its voter, unless the founder has removed that member. Otherwise a voter
        // that leaves could invalidate the founder's key, and everything that it has signed.
        let may_have_voted = |(node, member): &(&NodeId, &Member)| {
            member.depth == 1 && !member.mirror && self.removed(node, 1).is_none()
        };
        let mut votes: SortedMap<(u8, Act), BTreeSet<NodeId>> = SortedMap::new();
        for (voter, _) in self.iter().filter(may_have_voted) {
            for (_, act) in self.keys_of(voter).flat_map(|key| self.valid_acts(&key)) {
                let motion = match act {
                    Act::NewKey { node, key, generation, until, .. } if node == self.founder => {
                        // Voters may have seen different keys, so the new one replaces the first.
                        (generation, Act::NewKey { node, key, generation, replaces: node, until })
                    }
                    Act::Revoke { key, .. } if self.is_founders(&key) => {
                        (0, Act::Revoke { key, height: u64::MAX })
                    }
                    _ => continue,
                };
                votes.entry(motion).or_default().insert(*voter);
            }
        }
        let voters: BTreeSet<NodeId> = self.founder_voters().collect();
        let is_majority = |ayes: &BTreeSet<NodeId>| 2 * ayes.len() > voters.union(ayes).count();
        votes.into_iter().any(|((_, motion), ayes)| is_majority(&ayes) && elected.add(motion))
    }

    /// Computes the keys of `node`, which has just been added to the members.
    pub(super) fn compute_keys(&mut self, node: NodeId, rulings: &Rulings) {
        if !self.key_subjects.contains_key(&node) {
            return;
        }
        let keys = self.valid_keys(node, rulings);
        let usable = |key: &ValidKey| !key.is_replaced && key.state == State::Active;
        let rank = |key: &&ValidKey| (usable(key), !key.is_replaced, key.generation, key.key);
        let current = keys.iter().max_by_key(rank).expect("a node's ID is one of its keys");
        // An expulsion also ends the chain of a key that was revoked in the governing store.
        let is_gone = |key: &ValidKey| {
            key.state == State::Removed
                && (key.key == current.key || !self.expelled.contains_key(&key.key))
        };
        let state = if rulings.removals.contains_key(&node) || keys.iter().any(is_gone) {
            State::Removed
        } else if usable(current) {
            State::Active
        } else {
            State::Forked
        };
        let is_revoked = |key: &NodeId| rulings.revocations.contains_key(key);
        let current = KnownKey {
            key: current.key,
            generation: current.generation,
            revoked: is_revoked(&current.key),
            previous: current.previous.filter(|(key, _)| !is_revoked(key)),
        };
        let member = self.members[&node];
        for ValidKey { key, limit, .. } in &keys {
            self.members.insert(*key, Member { limit: *limit, state, ..member });
            self.owners.extend((*key != node).then_some((*key, node)));
        }
        if keys.len() > 1 || current.revoked {
            let mut approved = rulings.approvals.get(&node).into_iter().flatten();
            let is_approved = approved.any(|(_, key, _)| *key == current.key);
            let all = keys.iter().map(|it| it.key).collect();
            self.keys.insert(node, NodeKeys { all, current, is_approved });
        }
    }

    /// Returns the valid keys of `node`, oldest first.
    fn valid_keys(&self, node: NodeId, rulings: &Rulings) -> Vec<ValidKey> {
        let approved = rulings.approvals.get(&node).into_iter().flatten();
        let mut queue: SortedSet<_> =
            approved.clone().map(|(at, key, _)| (*at, *key, None)).collect();
        queue.insert((0, node, None));
        let mut keys: Vec<ValidKey> = Vec::new();
        let is_free = |keys: &[ValidKey], key: &NodeId| {
            keys.iter().all(|it| it.key != *key)
                && (*key == node || !self.members.contains_key(key))
        };
        while let Some((generation, key, previous)) = queue.pop_first() {
            if keys.len() >= MAX_KEYS || !is_free(&keys, &key) {
                continue;
            }
            let (mut limit, state) = self.key_limit(&node, &key, rulings);
            let rotation = self.acts_of(&key).find_map(|(seq, act)| match act {
                Act::NewKey { node: of, key: new, generation, replaces, until }
                    if (of, replaces) == (node, key) =>
                {
                    Some((seq, (generation, new, Some((key, until)))))
                }
                _ => None,
            });
            let is_valid = |seq: u64| {
                bug!(revoked_keys_still_rotate => return true);
                limit.is_none_or(|limit| seq <= limit)
            };
            let rotation = rotation.filter(|(seq, _)| is_valid(*seq));
            if let Some((seq, successor)) = rotation {
                let floor = self.checkpoint_heights.get(&key).copied().unwrap_or(0);
                limit = Some(limit.map_or(seq, |limit| limit.min(seq)).max(floor));
                queue.insert(successor);
            }
            let is_replaced = rotation.is_some()
                || approved.clone().any(|(_, new, replaces)| *replaces == key && *new != key);
            keys.push(ValidKey { key, generation, limit, state, is_replaced, previous });
        }
        // A checkpoint is final, even if the key that wrote its entries has since lost its validity.
        // But a key of the founder must not choose the voters that decide on it.
        let is_undecided = rulings.is_provisional && node == self.founder;
        for key in self.key_subjects[&node].iter().filter(|_| !is_undecided) {
            if let Some(floor) = self.checkpoint_heights.get(key).filter(|_| is_free(&keys, key)) {
                let (limit, state, previous) = (Some(*floor), State::Forked, None);
                let (key, generation, is_replaced) = (*key, 0, true);
                keys.push(ValidKey { key, generation, limit, state, is_replaced, previous });
            }
        }
        keys
    }

    /// Returns the limit and the state of one key of `node`, apart from its rotation.
    fn key_limit(&self, node: &NodeId, key: &NodeId, rulings: &Rulings) -> (Option<u64>, State) {
        // A removal lists every key that its author knew. The others have no valid entries.
        let unlisted = rulings.removals.contains_key(node).then_some(&0);
        let removed = rulings.removals.get(key).or(unlisted);
        let revoked = rulings.revocations.get(key).copied();
        let cut = revoked.filter(|_| *node != self.founder).map(|height| height + 1);
        bug!(revocations_truncate_nothing => let cut = None::<u64>);
        let fork = self.forks.get(key).copied().into_iter().chain(cut).min();
        match self.limit(key, removed, fork.as_ref()) {
            (limit, State::Active) if revoked.is_some() => (limit, State::Forked),
            other => other,
        }
    }
}

//! Membership: which nodes belong to the mesh, and up to which sequence number their entries are
//! valid.
//!
//! Membership needs no consensus. It is computed from the invitations and removals among the
//! store's own entries. Any two nodes with the same entries compute the same members, regardless of
//! arrival order and of malicious authors.
//!
//! **Authority follows the tree of invitations.** The founder, whose key the store's ID commits to,
//! has depth 0. A member invited by a member of depth *d* has depth *d* + 1, and the shortest path
//! counts. Any member may invite. A removal is valid if its author has a *lower depth* than its
//! target, or if a member removes itself to leave. Members of equal depth cannot remove each other.
//! Two members that remove each other concurrently, on different sides of a partition, therefore
//! have one well-defined outcome. (p2panda's *strong removal* removes both, which lets a removed
//! member remove everyone else by backdating.)
//!
//! A removal names the last valid sequence number of its target's chain, and the lowest such number
//! wins. The target's later entries have no effect, including its invitations and removals. Nodes
//! admitted only by those entries lose their membership too.
//!
//! **The computation terminates** because it proceeds by depth. Only members of lower depth can
//! limit a member of depth *d*, and their own limits are final by then.
//!
//! Removal is permanent. A removed node can rejoin only with a new ID.
//!
//! **A member may have several keys**, each of which is the author of its own chain: see
//! [`NodeKeys`]. Methods that take a *node* know members only by their IDs. Those that take an
//! *author* or a *key* also know the later keys.
//!
//! **A store may inherit its members from another store.** A node removed there is *expelled* here,
//! at a sequence number agreed on there ([`Membership::expel`]). An expulsion needs no authority in
//! this store, and can end even the founder's chain.
//!
//! **Checkpointed entries are final** ([`crate::checkpoint`]). A removal or fork below a checkpoint
//! truncates the chain at the checkpoint instead, because the history before it may have been
//! pruned everywhere.
//!
//! **Mirrors** store and serve entries but write none: their chains are cut at zero. They can
//! neither invite nor remove, so they are computed last. A node that is both invited and admitted
//! as a mirror is a full member, because some member wanted it to write. Since a mirror has no
//! valid entries, its removal need not be permanent, and the member that removed it may readmit it.
//! A mirror's key often belongs to a machine that serves many stores, and cannot change for one of
//! them.

mod keys;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use crate::entry::Op;
use crate::keys::KeyChain;

pub use keys::NodeKeys;
use keys::Rulings;

/// Maximum number of members of a mesh. Beyond this, the invitations with the greatest depth are
/// ignored, and at equal depth those of the highest IDs.
pub const MAX_MEMBERS: usize = 100_000;
/// Maximum number of nodes that one member can invite. Its later invitations have no effect. A
/// member that invites thousands of fake nodes displaces no member of lower depth, and one removal
/// removes them all.
pub const MAX_GUESTS: u32 = 10_000;
/// Maximum number of removals of one node by one member, each lowering the node's last valid
/// sequence number. Later ones have no effect.
pub const MAX_REMOVALS: usize = 8;

/// A membership statement in an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Act {
    /// Admits a node as a member.
    Invite(NodeId),
    /// Admits a node as a mirror.
    Mirror(NodeId),
    /// Removes a node.
    Remove {
        /// The removed node.
        node: NodeId,
        /// The last valid sequence number of its chain.
        height: u64,
    },
    /// Rotates the author's own key, or approves another member's new key.
    NewKey {
        /// The node that gets the key.
        node: NodeId,
        /// The new key.
        key: NodeId,
        /// The number of rotations that led to the new key.
        generation: u8,
        /// The key that is replaced.
        replaces: NodeId,
        /// After a rotation, the time until which connections with the replaced key are accepted.
        until: WallTime,
    },
    /// Revokes a key.
    Revoke {
        /// The revoked key.
        key: NodeId,
        /// The last valid sequence number of its chain.
        height: u64,
    },
}

impl Act {
    /// Returns the statement that an operation of a valid entry makes, if any.
    #[must_use]
    pub fn of(op: &Op<'_>) -> Option<Act> {
        Some(match *op {
            Op::Invite { node } => Act::Invite(node),
            Op::Mirror { node } => Act::Mirror(node),
            Op::Remove { node, height, .. } => Act::Remove { node, height },
            Op::Revoke { key, height } => Act::Revoke { key, height },
            Op::NewKey { replaces, chain } => {
                let chain = KeyChain::parse(chain)?;
                let (node, key, until) = (chain.node(), chain.newest(), chain.previous()?.1);
                let generation = u8::try_from(chain.generation()).ok()?;
                Act::NewKey { node, key, generation, replaces, until }
            }
            _ => return None,
        })
    }
}

/// The effect of a statement on the membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Noted {
    /// The statement currently has no effect.
    Nothing,
    /// Only this node's membership has changed.
    Moved(NodeId),
    /// Many members may be affected, so the membership must be recomputed.
    Recount,
}

/// A current or former member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The length of the shortest invitation path from the founder.
    pub depth: u32,
    /// The inviter. For the founder, this is the founder itself.
    pub invited_by: NodeId,
    /// The last valid sequence number of the member's chain, or `None` if there is no limit.
    pub limit: Option<u64>,
    /// The member's state, which explains any limit.
    pub state: State,
    /// Whether the node was admitted only as a mirror.
    pub mirror: bool,
}

impl Member {
    /// Creates the record of a mirror, none of whose entries is valid.
    fn mirror(depth: u32, invited_by: NodeId, removed: bool) -> Member {
        let state = if removed { State::Removed } else { State::Mirror };
        Member { depth, invited_by, limit: Some(0), state, mirror: true }
    }

    /// Returns whether the node may hold the store's entries: it is an active member or a mirror.
    #[must_use]
    pub fn may_hold(&self) -> bool {
        matches!(self.state, State::Active | State::Mirror)
    }
}

/// The membership state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// The member may write.
    Active,
    /// The member was removed, or left.
    Removed,
    /// The member has no usable key: it signed two entries with the same sequence number, or its key
    /// was revoked.
    Forked,
    /// The node stores and serves entries, but cannot write.
    Mirror,
}

/// The members of a store's mesh, computed from its entries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Membership {
    founder: NodeId,
    /// The lowest forked sequence number of each author that has forked.
    forks: BTreeMap<NodeId, u64>,
    /// The last valid sequence number of each expelled node.
    expelled: BTreeMap<NodeId, u64>,
    /// The checkpointed height of each chain. No limit can be lower.
    checkpoint_heights: BTreeMap<NodeId, u64>,
    acts: SortedMap<(NodeId, u64, u16), Act>,
    /// The number of nodes that each author has invited. `invited` holds the invitations.
    invitation_counts: SortedMap<NodeId, u32>,
    invited: SortedSet<(NodeId, Act)>,
    /// An index of the removals by (target, author). Each is the removal's sequence number and the
    /// target's last valid height.
    removals: SortedMap<(NodeId, NodeId), Vec<(u64, u64)>>,
    /// The sequence numbers at which an author readmitted a mirror that it had removed, by (mirror,
    /// author).
    readmissions: SortedMap<(NodeId, NodeId), Vec<u64>>,
    /// The members by ID, and their later keys. Each key has its own limit.
    members: SortedMap<NodeId, Member>,
    /// The keys that any statement, valid or not, revokes or gives a node, by that node or key.
    key_subjects: SortedMap<NodeId, BTreeSet<NodeId>>,
    /// The keys of each member that has rotated its key, or whose key was revoked.
    keys: BTreeMap<NodeId, NodeKeys>,
    /// The node of each later key.
    owners: SortedMap<NodeId, NodeId>,
}

impl Membership {
    /// Creates the membership of a new store, with only the founder.
    #[must_use]
    pub fn new(founder: NodeId) -> Membership {
        let mut membership = Membership {
            founder,
            forks: BTreeMap::new(),
            expelled: BTreeMap::new(),
            checkpoint_heights: BTreeMap::new(),
            acts: SortedMap::new(),
            invitation_counts: SortedMap::new(),
            invited: SortedSet::new(),
            removals: SortedMap::new(),
            readmissions: SortedMap::new(),
            members: SortedMap::new(),
            key_subjects: SortedMap::new(),
            keys: BTreeMap::new(),
            owners: SortedMap::new(),
        };
        membership.evaluate();
        membership
    }

    /// Applies a checkpoint that covers chains up to the heights in `heights`. `acts` are the
    /// statements that it retains. Of the previously known statements, only those accepted by
    /// `stays` remain. Call [`Membership::evaluate`] afterwards.
    pub fn rest_on(
        &mut self,
        heights: BTreeMap<NodeId, u64>,
        acts: impl Iterator<Item = ((NodeId, u64, u16), Act)>,
        stays: impl Fn(&NodeId, u64) -> bool,
    ) {
        let mut all: BTreeMap<(NodeId, u64, u16), Act> = acts.collect();
        let before = core::mem::take(&mut self.acts).into_iter();
        all.extend(before.filter(|((author, seq, _), _)| stays(author, *seq)));
        self.checkpoint_heights = heights;
        (self.invitation_counts, self.invited, self.removals) = Default::default();
        (self.readmissions, self.key_subjects) = Default::default();
        for ((author, seq, op), act) in all {
            if self.index_if_new(author, seq, act) {
                self.acts.insert((author, seq, op), act);
            }
        }
    }

    /// Iterates over all recorded statements, by author, sequence number and operation index.
    pub fn acts(&self) -> impl Iterator<Item = ((NodeId, u64, u16), Act)> {
        self.acts.iter().map(|(at, act)| (*at, *act))
    }

    /// Returns the founder.
    #[must_use]
    pub fn founder(&self) -> NodeId {
        self.founder
    }

    /// Records the statement in operation `op` of the entry at (`author`, `seq`). An author's
    /// statements must be recorded in chain order.
    ///
    /// Most statements admit or remove a node that has made no statements itself, and their cost
    /// does not depend on the number of members. The rare others need a full recomputation by
    /// [`Membership::evaluate`].
    pub fn note(&mut self, author: NodeId, seq: u64, op: u16, act: Act) -> Noted {
        bug!(removals_of_strangers_are_dropped => {
            if matches!(act, Act::Remove { node, .. } if !self.members.contains_key(&node)) {
                return Noted::Nothing;
            }
        });
        if !self.index_if_new(author, seq, act) {
            return Noted::Nothing;
        }
        self.acts.insert((author, seq, op), act);
        let by = self.members.get(&author).copied();
        let is_valid = |by: &Member| by.limit.is_none_or(|limit| seq <= limit);
        let Some(by) = by.filter(is_valid) else {
            // A checkpointed key stays an author even if the statement that names it is invalid.
            return if matches!(act, Act::NewKey { .. }) { Noted::Recount } else { Noted::Nothing };
        };
        let inviter = self.node_of(&author);
        match act {
            Act::NewKey { .. } | Act::Revoke { .. } => Noted::Recount,
            Act::Invite(node) | Act::Mirror(node) | Act::Remove { node, .. }
                if self.may_affect_keys(&node, by.depth) =>
            {
                Noted::Recount
            }
            Act::Invite(node) => self.apply_invitation(inviter, by.depth + 1, node, false),
            Act::Mirror(node) => self.apply_invitation(inviter, by.depth + 1, node, true),
            Act::Remove { node, height } => {
                let Some(of) = self.members.get(&node).copied() else { return Noted::Nothing };
                let lowers = of.limit.is_none_or(|limit| height < limit);
                let moot = of.state == State::Removed && !lowers && author != node;
                if moot || (author != node && by.depth >= of.depth) {
                    return Noted::Nothing;
                }
                self.update_member(node, of.depth, of.invited_by, of.mirror)
            }
        }
    }

    /// Indexes a statement, unless it repeats an earlier one by its author or exceeds the author's
    /// limits. Returns whether it was indexed.
    fn index_if_new(&mut self, author: NodeId, seq: u64, act: Act) -> bool {
        match act {
            Act::NewKey { .. } | Act::Revoke { .. } => self.index_key_statement(author, act),
            Act::Invite(_) | Act::Mirror(_) => {
                let again = matches!(act, Act::Mirror(node) if self.readmits(author, seq, node));
                let guests = self.invitation_counts.entry(author).or_default();
                let adds = *guests < MAX_GUESTS && (self.invited.insert((author, act)) || again);
                *guests += u32::from(adds);
                if let Act::Mirror(node) = act
                    && again
                    && adds
                {
                    self.readmissions.entry((node, author)).or_default().push(seq);
                }
                adds
            }
            Act::Remove { node, height } => {
                let again = self.readmissions.get(&(node, author)).and_then(|seqs| seqs.last());
                let seqs = self.removals.entry((node, author)).or_default();
                let news = |(at, lowest): &(u64, u64)| {
                    height < *lowest || again.is_some_and(|again| at < again && *again < seq)
                };
                let adds = seqs.len() < MAX_REMOVALS && seqs.last().is_none_or(news);
                seqs.extend(adds.then_some((seq, height)));
                adds
            }
        }
    }

    /// Iterates over the authors of removals, each with the sequence number of its latest removal.
    pub fn removals(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let mut last: BTreeMap<NodeId, u64> = BTreeMap::new();
        for ((_, by), removals) in &self.removals {
            let seq = removals.last().map_or(0, |(seq, _)| *seq);
            last.entry(*by).and_modify(|latest| *latest = seq.max(*latest)).or_insert(seq);
        }
        last.into_iter()
    }

    /// Returns whether `author`'s admission of the mirror `node` at `seq` revokes its own earlier
    /// removal. That is allowed only if the author could remove the mirror again.
    fn readmits(&self, author: NodeId, seq: u64, node: NodeId) -> bool {
        let Some(removals) = self.removals.get(&(node, author)) else { return false };
        let again = self.readmissions.get(&(node, author)).and_then(|removals| removals.last());
        let taken_back = |at: u64| again.is_some_and(|again| at < *again);
        removals.len() < MAX_REMOVALS
            && removals.last().is_some_and(|(at, _)| *at < seq && !taken_back(*at))
    }

    /// Applies a valid invitation of `node` at `depth`, as a mirror or as a member.
    fn apply_invitation(
        &mut self,
        author: NodeId,
        depth: u32,
        node: NodeId,
        mirror: bool,
    ) -> Noted {
        let rank = |of: &Member| (of.mirror, of.depth, of.invited_by);
        bug!(nearer_invitations_are_ignored => {
            if self.members.get(&node).is_some_and(|of| !of.mirror) { return Noted::Nothing }
        });
        match self.members.get(&node) {
            Some(_) if node == self.founder => Noted::Nothing,
            Some(existing) if (mirror, depth, author) >= rank(existing) => {
                let Member { depth, invited_by, .. } = *existing;
                let again = mirror && existing.mirror && existing.state == State::Removed;
                if again {
                    self.update_member(node, depth, invited_by, true)
                } else {
                    Noted::Nothing
                }
            }
            None if self.members.len() >= MAX_MEMBERS => Noted::Recount,
            _ => self.update_member(node, depth, author, mirror),
        }
    }

    /// Recomputes the membership of `node` at `depth`. If it has made statements, others may be
    /// affected, and a full recomputation is requested instead.
    fn update_member(
        &mut self,
        node: NodeId,
        depth: u32,
        invited_by: NodeId,
        mirror: bool,
    ) -> Noted {
        if self.acts_of(&node).next().is_some() {
            return Noted::Recount;
        }
        let member = if mirror {
            Member::mirror(depth, invited_by, self.mirror_removers(&node, depth).next().is_some())
        } else {
            let removed = self.removed(&node, depth);
            let (limit, state) = self.limit(&node, removed.as_ref(), self.forks.get(&node));
            Member { depth, invited_by, limit, state, mirror }
        };
        self.members.insert(node, member);
        Noted::Moved(node)
    }

    /// Returns the lowest height at which a member with a depth below `depth` has removed `node`.
    fn removed(&self, node: &NodeId, depth: u32) -> Option<u64> {
        let by_anyone = (*node, NodeId([0; 32]))..=(*node, NodeId([0xff; 32]));
        let removals = self.removals.range(by_anyone).filter_map(|((_, by), removals)| {
            let by = self.members.get(by).filter(|by| by.depth < depth)?;
            let counts = |seq: u64| by.limit.is_none_or(|limit| seq <= limit);
            removals.iter().filter(|(seq, _)| counts(*seq)).map(|(_, height)| *height).min()
        });
        removals.min()
    }

    /// Iterates over the members with a depth below `depth` that have removed the mirror `node` and
    /// not readmitted it.
    fn mirror_removers(&self, node: &NodeId, depth: u32) -> impl Iterator<Item = NodeId> {
        let node = *node;
        let by_anyone = (node, NodeId([0; 32]))..=(node, NodeId([0xff; 32]));
        self.removals.range(by_anyone).filter_map(move |((_, author), removals)| {
            let by = self.members.get(author).filter(|by| by.depth < depth)?;
            let counts = |seq: &u64| by.limit.is_none_or(|limit| *seq <= limit);
            let again = self.readmissions.get(&(node, *author)).into_iter().flatten();
            let again = again.copied().filter(counts).max();
            let removed = removals.iter().map(|(seq, _)| *seq).filter(counts).max();
            (removed > again && !self.later_key_admits(author, node)).then_some(*author)
        })
    }

    /// Returns whether `author` can readmit the removed mirror `node`.
    #[must_use]
    pub fn may_readmit(&self, author: &NodeId, node: &NodeId) -> bool {
        let (Some(by), Some(of)) = (self.members.get(author), self.members.get(node)) else {
            return false;
        };
        let depth = of.depth.min(by.depth + 1);
        let removals = self.removals.get(&(*node, *author)).map_or(0, Vec::len);
        let is_own = |remover: NodeId| self.node_of(&remover) == self.node_of(author);
        of.mirror
            && of.state == State::Removed
            && removals < MAX_REMOVALS
            && self.mirror_removers(node, depth).all(is_own)
    }

    /// Records that the lowest fork of `author`'s chain is at `seq`. Call [`Membership::evaluate`]
    /// afterwards.
    pub fn forked(&mut self, author: NodeId, seq: u64) {
        self.forks.insert(author, seq);
    }

    /// Expels `node`, which was removed from the store that governs this one's membership. Its
    /// entries stay valid up to `height`. Call [`Membership::evaluate`] afterwards.
    pub fn expel(&mut self, node: NodeId, height: u64) {
        self.expelled.insert(node, height);
    }

    /// Returns the last valid sequence number of `node`, if it was expelled.
    #[must_use]
    pub fn expelled_at(&self, node: &NodeId) -> Option<u64> {
        self.expelled.get(node).copied()
    }

    /// Iterates over the expelled nodes and their last valid sequence numbers.
    pub fn expelled(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.expelled.iter().map(|(node, height)| (*node, *height))
    }

    /// Returns the current or former member `node`, or `None` if it was never invited.
    #[must_use]
    pub fn get(&self, node: &NodeId) -> Option<&Member> {
        self.members.get(node).filter(|_| !self.owners.contains_key(node))
    }

    /// Returns the member that signs with the key `author`, with the limit of that key's chain.
    #[must_use]
    pub fn author(&self, author: &NodeId) -> Option<&Member> {
        self.members.get(author)
    }

    /// Returns the author and the sequence number of the invitation of `node`.
    #[must_use]
    pub fn invitation(&self, node: &NodeId) -> Option<(NodeId, u64)> {
        let inviter = self.get(node).filter(|_| *node != self.founder)?.invited_by;
        self.keys_of(&inviter).find_map(|by| {
            let (seq, _) = self.valid_acts(&by).find(|(_, act)| *act == Act::Invite(*node))?;
            Some((by, seq))
        })
    }

    /// Returns whether `node` is an active member, which may connect and write.
    #[must_use]
    pub fn is_active(&self, node: &NodeId) -> bool {
        self.get(node).is_some_and(|member| member.state == State::Active)
    }

    /// Returns whether `node` may connect and hold the store's entries: it is an active member or a
    /// mirror.
    #[must_use]
    pub fn may_hold(&self, node: &NodeId) -> bool {
        self.get(node).is_some_and(Member::may_hold)
    }

    /// Returns whether `node` has been admitted and is not currently a mirror. Includes removed and
    /// forked nodes.
    #[must_use]
    pub fn was_invited(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|member| member.state != State::Mirror)
    }

    /// Iterates over all current and former members, in order of ID.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &Member)> {
        self.members.iter().filter(|(node, _)| !self.owners.contains_key(node))
    }

    /// Iterates over the keys of all current and former members, in order.
    pub fn authors(&self) -> impl Iterator<Item = (&NodeId, &Member)> {
        self.members.iter()
    }

    /// Returns the smallest author that is greater than or equal to `node`.
    #[must_use]
    pub fn first_from(&self, node: &NodeId) -> Option<NodeId> {
        self.members.range(node..).next().map(|(node, _)| *node)
    }

    /// Returns whether `author` may remove `node`.
    #[must_use]
    pub fn may_remove(&self, author: &NodeId, node: &NodeId) -> bool {
        match (self.members.get(author), self.get(node)) {
            (Some(by), Some(of)) => {
                by.state == State::Active && (self.node_of(author) == *node || by.depth < of.depth)
            }
            _ => false,
        }
    }

    /// Returns whether no available member has the authority to remove `node`. That authority belongs
    /// to the founder, and to the members that are nearer the founder than `node` is.
    #[must_use]
    pub fn is_beyond_removal(&self, node: &NodeId, is_available: impl Fn(&NodeId) -> bool) -> bool {
        let Some(of) = self.get(node).filter(|it| !it.mirror) else { return false };
        let decides = |(id, by): &(&NodeId, &Member)| {
            by.state == State::Active && (by.depth < of.depth || **id == self.founder)
        };
        of.state != State::Removed && !self.iter().filter(decides).any(|(id, _)| is_available(id))
    }

    /// Recomputes the membership, and returns the authors whose membership changed.
    pub fn evaluate(&mut self) -> Vec<NodeId> {
        let before = core::mem::take(&mut self.members);
        let keys_before = core::mem::take(&mut self.keys);
        let elected = self.elect_founders_keys();
        self.compute(elected);
        let everyone: SortedSet<&NodeId> = before.keys().chain(self.members.keys()).collect();
        let has_moved = |node: &&NodeId| {
            before.get(*node) != self.members.get(*node)
                || keys_before.get(*node) != self.keys.get(*node)
        };
        everyone.into_iter().filter(has_moved).copied().collect()
    }

    /// Computes the members by depth. `rulings` holds the decisions on the founder's keys.
    fn compute(&mut self, mut rulings: Rulings) {
        (self.members, self.keys, self.owners) = Default::default();
        let mut mirrors: SortedMap<NodeId, (u32, NodeId)> = SortedMap::new();
        let mut level = alloc::vec![(self.founder, self.founder)];
        let mut depth = 0;
        while !level.is_empty() {
            for (node, invited_by) in &level {
                let (limit, state) =
                    self.limit(node, rulings.removals.get(node), self.forks.get(node));
                let (invited_by, mirror) = (*invited_by, false);
                self.members.insert(*node, Member { depth, invited_by, limit, state, mirror });
            }
            level.iter().for_each(|(node, _)| self.compute_keys(*node, &rulings));
            let mut next: SortedMap<NodeId, NodeId> = SortedMap::new();
            for (inviter, _) in &level {
                for (_, act) in self.keys_of(inviter).flat_map(|key| self.valid_acts(&key)) {
                    let is_deeper = |node: &NodeId| !self.members.contains_key(node);
                    match act {
                        Act::Mirror(node) => {
                            mirrors.entry(node).or_insert((depth + 1, *inviter));
                        }
                        Act::Invite(node) if is_deeper(&node) => {
                            next.entry(node).or_insert(*inviter);
                        }
                        Act::Remove { node, .. }
                        | Act::NewKey { node, .. }
                        | Act::Revoke { key: node, .. }
                            if is_deeper(&node) =>
                        {
                            rulings.add(act);
                        }
                        _ => {}
                    }
                }
            }
            let room = MAX_MEMBERS.saturating_sub(self.members.len());
            level = next.into_iter().take(room).collect();
            depth += 1;
        }
        self.admit_mirrors(mirrors);
    }

    /// Adds the mirrors, each given with its depth and inviter, up to the limit on members.
    fn admit_mirrors(&mut self, mut mirrors: SortedMap<NodeId, (u32, NodeId)>) {
        mirrors.retain(|node, _| !self.members.contains_key(node));
        let mut mirrors: Vec<_> = mirrors.into_iter().collect();
        mirrors.sort_by_key(|(node, (depth, _))| (*depth, *node));
        mirrors.truncate(MAX_MEMBERS.saturating_sub(self.members.len()));
        for (node, (depth, invited_by)) in mirrors {
            let removed = self.mirror_removers(&node, depth).next().is_some();
            self.members.insert(node, Member::mirror(depth, invited_by, removed));
        }
    }

    /// Returns the last valid sequence number and the state of `node`, given its removal height and
    /// its fork, if any.
    fn limit(
        &self,
        node: &NodeId,
        removed: Option<&u64>,
        fork: Option<&u64>,
    ) -> (Option<u64>, State) {
        let fork = fork.map(|seq| seq.saturating_sub(1));
        let expelled = self.expelled.get(node);
        bug!(founders_are_never_expelled =>
            let expelled = expelled.filter(|_| *node != self.founder));
        let removed = removed.into_iter().chain(expelled).min().copied();
        let floor = self.checkpoint_heights.get(node).copied().unwrap_or(0);
        bug!(cut_below_the_checkpoint => let floor = 0);
        let bound = fork.into_iter().chain(removed).min().map(|bound| bound.max(floor));
        let left = self
            .acts_of(node)
            .find(|(_, act)| matches!(act, Act::Remove { node: who, .. } if who == node))
            .map(|(seq, _)| seq)
            .filter(|seq| bound.is_none_or(|bound| *seq <= bound));
        // A node that was removed or has left stays removed, even if it also forks.
        let state = match (left.or(removed), fork) {
            (Some(_), _) => State::Removed,
            (None, Some(_)) => State::Forked,
            (None, None) => State::Active,
        };
        bug!(forks_outrank_removals => let state = fork.map_or(state, |_| State::Forked));
        (left.or(bound), state)
    }

    /// Iterates over the statements of `author` up to its limit.
    fn valid_acts<'a>(&'a self, author: &NodeId) -> impl Iterator<Item = (u64, Act)> + use<'a> {
        let limit = self.members.get(author).map_or(Some(0), |member| member.limit);
        self.acts_of(author).filter(move |(seq, _)| limit.is_none_or(|limit| *seq <= limit))
    }

    fn acts_of<'a>(&'a self, author: &NodeId) -> impl Iterator<Item = (u64, Act)> + use<'a> {
        let all = (*author, 0, 0)..=(*author, u64::MAX, u16::MAX);
        self.acts.range(all).map(|((_, seq, _), act)| (*seq, *act))
    }
}

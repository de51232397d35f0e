//! Who belongs to the mesh, and up to where what they wrote counts.
//!
//! Membership is not agreed on; it is computed, from the invitations and removals among the entries of
//! the store itself. Any two nodes that hold the same entries compute the same members, whatever order
//! the entries came in, and however hostile their authors.
//!
//! **Authority flows down the tree of invitations.** The founder, whose key the store's id commits to,
//! has depth 0. A member invited by one of depth *d* has depth *d* + 1, by the shortest way. Any member
//! may invite. A removal counts if its author stands *nearer the founder* than the one removed, or if
//! somebody removes itself, which is leaving. Members of one depth cannot remove each other: that is
//! what makes two who remove each other at once, on two sides of a partition, a question that has one
//! answer. (p2panda's *strong removal* answers it by removing both, which lets a removed member take
//! everyone along by backdating.)
//!
//! A removal names the last place of the removed chain that counts. The lowest such place wins. Above
//! it nothing of that author has an effect, its invitations and removals included, so members known
//! only through those are gone too.
//!
//! **Why this terminates**: depth by depth. Everything that can limit a member of depth *d* was written
//! by members of lower depth, whose own limits are final by then.
//!
//! A removal is for good. Who comes back comes back with a new key.
//!
//! **A store may have its members from another.** Whoever is removed there is *expelled* here, from a place that
//! all agree on there ([`Membership::expel`]): that counts more than any removal, and ends the founder's chain too.
//!
//! **What a checkpoint settled stays** ([`crate::checkpoint`]): a removal or a fork that names a place
//! below it ends the chain at the checkpoint, for what led there may not be held by anybody any more.
//!
//! **Mirrors** hold a store and serve it, and write nothing: their chains are cut at their beginning. So
//! they limit nobody and admit nobody, and are found last, when all others are. Who is invited as well
//! is a member: whatever else is said of it, one member wanted it to write. As nothing that a mirror wrote can
//! count, its removal need not be for good: who has removed it may admit it again. Its key is often that of a
//! machine which serves many others, and will not change for one of them.

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

/// The most members a mesh can have. Of the invitations beyond that, those farthest from the founder
/// have no effect, and among equals those of the highest ids.
pub const MAX_MEMBERS: usize = 100_000;
/// The most nodes that one member can invite: its later invitations have no effect. Whoever invites
/// thousands of its own making crowds out nobody nearer the founder, and goes, with all of them, by one
/// removal.
pub const MAX_GUESTS: u32 = 10_000;
/// How often one member can lower the place where another ends: its later removals of that one have no
/// effect.
pub const MAX_REMOVALS: usize = 8;

/// An invitation or a removal, as an entry states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Act {
    /// Admits a node.
    Invite(NodeId),
    /// Admits one as a mirror.
    Mirror(NodeId),
    /// Removes one.
    Remove {
        /// Who.
        node: NodeId,
        /// The last place of its chain that counts.
        height: u64,
    },
}

/// What a statement does to the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Noted {
    /// Nothing, as things stand.
    Nothing,
    /// How this node stands, and that is all.
    Moved(NodeId),
    /// Perhaps much: they are to be computed anew.
    Recount,
}

/// A member, or one that was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// Steps from the founder along invitations.
    pub depth: u32,
    /// Who invited it; the founder names itself.
    pub invited_by: NodeId,
    /// The place above which nothing it wrote counts; `None` without a bound.
    pub limit: Option<u64>,
    /// Why there is a limit.
    pub state: State,
    /// Whether it was admitted as a mirror alone.
    pub mirror: bool,
}

impl Member {
    /// A mirror, of which nothing counts.
    fn mirror(depth: u32, invited_by: NodeId, removed: bool) -> Member {
        let state = if removed { State::Removed } else { State::Mirror };
        Member { depth, invited_by, limit: Some(0), state, mirror: true }
    }

    /// Whether it may hold what the store holds.
    #[must_use]
    pub fn may_hold(&self) -> bool {
        matches!(self.state, State::Active | State::Mirror)
    }
}

/// How a member stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum State {
    /// May write.
    Active,
    /// Was removed, or left.
    Removed,
    /// Signed two entries for one place.
    Forked,
    /// Holds the store and serves it, and writes nothing.
    Mirror,
}

/// The members of a store's mesh, computed from its entries.
#[derive(Clone, Debug)]
pub struct Membership {
    founder: NodeId,
    /// The lowest forked place of each author that has one.
    forks: BTreeMap<NodeId, u64>,
    /// Where the chains end of those who are no members elsewhere any more.
    expelled: BTreeMap<NodeId, u64>,
    /// The places up to which chains are settled by a checkpoint: no limit lies below.
    settled: BTreeMap<NodeId, u64>,
    acts: BTreeMap<(NodeId, u64, u16), Act>,
    /// How many nodes each author has invited, and which.
    guests: BTreeMap<NodeId, u32>,
    invited: BTreeSet<(NodeId, Act)>,
    /// The removals once more, by who is removed and by whom: where, and above which height.
    removals: BTreeMap<(NodeId, NodeId), Vec<(u64, u64)>>,
    /// Where somebody admitted a mirror that it had removed before, by mirror and author.
    readmissions: BTreeMap<(NodeId, NodeId), Vec<u64>>,
    members: BTreeMap<NodeId, Member>,
}

impl Membership {
    /// The mesh of a new store: the founder alone.
    #[must_use]
    pub fn new(founder: NodeId) -> Membership {
        let mut membership = Membership {
            founder,
            forks: BTreeMap::new(),
            expelled: BTreeMap::new(),
            settled: BTreeMap::new(),
            acts: BTreeMap::new(),
            guests: BTreeMap::new(),
            invited: BTreeSet::new(),
            removals: BTreeMap::new(),
            readmissions: BTreeMap::new(),
            members: BTreeMap::new(),
        };
        membership.evaluate();
        membership
    }

    /// Rests on a checkpoint that settles chains up to `settled`: `acts` are all that was stated up to
    /// there and lasts; of what was known before, only what `stays` is kept. To be followed by
    /// [`Membership::evaluate`].
    pub fn rest_on(
        &mut self,
        settled: BTreeMap<NodeId, u64>,
        acts: impl Iterator<Item = ((NodeId, u64, u16), Act)>,
        stays: impl Fn(&NodeId, u64) -> bool,
    ) {
        let mut all: BTreeMap<(NodeId, u64, u16), Act> = acts.collect();
        let before = core::mem::take(&mut self.acts).into_iter();
        all.extend(before.filter(|((author, seq, _), _)| stays(author, *seq)));
        self.settled = settled;
        (self.guests, self.invited, self.removals) = Default::default();
        self.readmissions = BTreeMap::new();
        for ((author, seq, op), act) in all {
            if self.adds(author, seq, act) {
                self.acts.insert((author, seq, op), act);
            }
        }
    }

    /// Every statement that says something, by author and place.
    pub fn acts(&self) -> impl Iterator<Item = ((NodeId, u64, u16), Act)> {
        self.acts.iter().map(|(at, act)| (*at, *act))
    }

    /// The founder.
    #[must_use]
    pub fn founder(&self) -> NodeId {
        self.founder
    }

    /// Takes note of what the entry at (`author`, `seq`) states in its operation number `op`. An
    /// author's statements are noted in the order of its chain.
    ///
    /// Nearly every statement admits or removes somebody who has stated nothing so far: those cost the
    /// same however many members there are. The others are rare, and computed anew by
    /// [`Membership::evaluate`].
    pub fn note(&mut self, author: NodeId, seq: u64, op: u16, act: Act) -> Noted {
        bug!(removals_of_strangers_are_dropped => {
            if matches!(act, Act::Remove { node, .. } if !self.members.contains_key(&node)) {
                return Noted::Nothing;
            }
        });
        if !self.adds(author, seq, act) {
            return Noted::Nothing;
        }
        self.acts.insert((author, seq, op), act);
        let by = self.members.get(&author).copied();
        let Some(by) = by.filter(|by| by.limit.is_none_or(|limit| seq <= limit)) else {
            return Noted::Nothing;
        };
        match act {
            Act::Invite(node) => self.note_guest(author, by.depth + 1, node, false),
            Act::Mirror(node) => self.note_guest(author, by.depth + 1, node, true),
            Act::Remove { node, height } => {
                let Some(of) = self.members.get(&node).copied() else { return Noted::Nothing };
                let lowers = of.limit.is_none_or(|limit| height < limit);
                let lowers = lowers && !bug!(second_removal_ignored);
                let moot = of.state == State::Removed && !lowers && author != node;
                if moot || (author != node && by.depth >= of.depth) {
                    return Noted::Nothing;
                }
                self.stand(node, of.depth, of.invited_by, of.mirror)
            }
        }
    }

    /// Whether a statement says anything that its author has not said before, or too often.
    fn adds(&mut self, author: NodeId, seq: u64, act: Act) -> bool {
        match act {
            Act::Invite(_) | Act::Mirror(_) => {
                let again = matches!(act, Act::Mirror(node) if self.readmits(author, seq, node));
                let guests = self.guests.entry(author).or_default();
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
                let again = self.readmissions.get(&(node, author)).and_then(|said| said.last());
                let again = again.filter(|_| !bug!(readmitted_mirrors_stay_for_good));
                let said = self.removals.entry((node, author)).or_default();
                let news = |(at, lowest): &(u64, u64)| {
                    height < *lowest || again.is_some_and(|again| at < again && *again < seq)
                };
                let adds = said.len() < MAX_REMOVALS && said.last().is_none_or(news);
                said.extend(adds.then_some((seq, height)));
                adds
            }
        }
    }

    /// Who has removed somebody, and at which place of its chain last.
    pub fn removals(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let mut last: BTreeMap<NodeId, u64> = BTreeMap::new();
        for ((_, by), said) in &self.removals {
            let seq = said.last().map_or(0, |(seq, _)| *seq);
            last.entry(*by).and_modify(|known| *known = seq.max(*known)).or_insert(seq);
        }
        last.into_iter()
    }

    /// Whether `author`, who says at `seq` that `node` may be a mirror, takes back a removal of its own. Only if it
    /// could remove it once more.
    fn readmits(&self, author: NodeId, seq: u64, node: NodeId) -> bool {
        let Some(said) = self.removals.get(&(node, author)) else { return false };
        let again = self.readmissions.get(&(node, author)).and_then(|said| said.last());
        let taken_back = |at: u64| again.is_some_and(|again| at < *again);
        said.len() < MAX_REMOVALS
            && said.last().is_some_and(|(at, _)| *at < seq && !taken_back(*at))
    }

    /// An invitation that counts, to depth `depth`, as a `mirror` or as a member.
    fn note_guest(&mut self, author: NodeId, depth: u32, node: NodeId, mirror: bool) -> Noted {
        let rank = |of: &Member| (of.mirror, of.depth, of.invited_by);
        match self.members.get(&node) {
            Some(_) if node == self.founder => Noted::Nothing,
            Some(known) if !known.mirror && bug!(nearer_invitations_are_ignored) => Noted::Nothing,
            Some(known) if (mirror, depth, author) >= rank(known) => {
                let Member { depth, invited_by, .. } = *known;
                let again = mirror && known.mirror && known.state == State::Removed;
                if again { self.stand(node, depth, invited_by, true) } else { Noted::Nothing }
            }
            None if self.members.len() >= MAX_MEMBERS => Noted::Recount,
            _ => self.stand(node, depth, author, mirror),
        }
    }

    /// Works out how `node` stands at `depth`. If it has stated nothing, nobody else is touched.
    fn stand(&mut self, node: NodeId, depth: u32, invited_by: NodeId, mirror: bool) -> Noted {
        if self.acts_of(&node).next().is_some() && !bug!(guests_outlast_their_inviter) {
            return Noted::Recount;
        }
        let member = if mirror {
            Member::mirror(depth, invited_by, self.barred(&node, depth).next().is_some())
        } else {
            let removed = self.removed(&node, depth);
            let (limit, state) = self.limit(&node, removed.as_ref(), self.forks.get(&node));
            Member { depth, invited_by, limit, state, mirror }
        };
        self.members.insert(node, member);
        Noted::Moved(node)
    }

    /// The lowest place above which a member nearer the founder than `depth` has removed `node`.
    fn removed(&self, node: &NodeId, depth: u32) -> Option<u64> {
        let by_anyone = (*node, NodeId([0; 32]))..=(*node, NodeId([0xff; 32]));
        let said = self.removals.range(by_anyone).filter_map(|((_, by), said)| {
            let by = self.members.get(by).filter(|by| by.depth < depth)?;
            let counts = |seq: u64| by.limit.is_none_or(|limit| seq <= limit);
            said.iter().filter(|(seq, _)| counts(*seq)).map(|(_, height)| *height).min()
        });
        said.min()
    }

    /// Who has removed the mirror `node`, stands nearer the founder than `depth`, and has not admitted it again.
    fn barred(&self, node: &NodeId, depth: u32) -> impl Iterator<Item = NodeId> {
        let node = *node;
        let by_anyone = (node, NodeId([0; 32]))..=(node, NodeId([0xff; 32]));
        self.removals.range(by_anyone).filter_map(move |((_, author), said)| {
            let by = self.members.get(author).filter(|by| by.depth < depth)?;
            let counts = |seq: &u64| by.limit.is_none_or(|limit| *seq <= limit);
            let again = self.readmissions.get(&(node, *author)).into_iter().flatten();
            let again = again.copied().filter(counts).max();
            let removed = said.iter().map(|(seq, _)| *seq).filter(counts).max();
            (removed > again).then_some(*author)
        })
    }

    /// Whether the mirror `node`, which was removed, may hold the store again if `author` says so.
    #[must_use]
    pub fn may_readmit(&self, author: &NodeId, node: &NodeId) -> bool {
        let (Some(by), Some(of)) = (self.members.get(author), self.members.get(node)) else {
            return false;
        };
        let depth = of.depth.min(by.depth + 1);
        let said = self.removals.get(&(*node, *author)).map_or(0, Vec::len);
        of.mirror
            && of.state == State::Removed
            && said < MAX_REMOVALS
            && self.barred(node, depth).all(|barrer| barrer == *author)
    }

    /// Takes note that `author` signed two entries for the place `seq`, and none below. To be followed by
    /// [`Membership::evaluate`].
    pub fn forked(&mut self, author: NodeId, seq: u64) {
        self.forks.insert(author, seq);
    }

    /// Takes note that `node` is no member elsewhere any more, and counts here up to `height`. To be followed by
    /// [`Membership::evaluate`].
    pub fn expel(&mut self, node: NodeId, height: u64) {
        self.expelled.insert(node, height);
    }

    /// Where the chain of `node` ends because it is no member elsewhere any more.
    #[must_use]
    pub fn expelled_at(&self, node: &NodeId) -> Option<u64> {
        self.expelled.get(node).copied()
    }

    /// All who are no members elsewhere any more, and where their chains end for that.
    pub fn expelled(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.expelled.iter().map(|(node, height)| (*node, *height))
    }

    /// The member `node`, active or not; `None` if it was never invited.
    #[must_use]
    pub fn get(&self, node: &NodeId) -> Option<&Member> {
        self.members.get(node)
    }

    /// By whom `node` was invited, and at which place of that one's chain.
    #[must_use]
    pub fn invitation(&self, node: &NodeId) -> Option<(NodeId, u64)> {
        let by = self.members.get(node).filter(|_| *node != self.founder)?.invited_by;
        let (seq, _) = self.acts_of(&by).find(|(_, act)| *act == Act::Invite(*node))?;
        Some((by, seq))
    }

    /// Whether `node` may write, and be talked to.
    #[must_use]
    pub fn is_active(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|member| member.state == State::Active)
    }

    /// Whether `node` may hold what the store holds, and be talked to: an active member, or a mirror.
    #[must_use]
    pub fn may_hold(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(Member::may_hold)
    }

    /// Whether `node` is or was a member that writes.
    #[must_use]
    pub fn was_invited(&self, node: &NodeId) -> bool {
        self.members.get(node).is_some_and(|member| member.state != State::Mirror)
    }

    /// Everyone, by id, active or not.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &Member)> {
        self.members.iter()
    }

    /// The first whose id is this one, or follows it.
    #[must_use]
    pub fn first_from(&self, node: &NodeId) -> Option<NodeId> {
        self.members.range(node..).next().map(|(node, _)| *node)
    }

    /// Whether `author` may remove `node`.
    #[must_use]
    pub fn may_remove(&self, author: &NodeId, node: &NodeId) -> bool {
        match (self.members.get(author), self.members.get(node)) {
            (Some(by), Some(of)) => {
                by.state == State::Active && (author == node || by.depth < of.depth)
            }
            _ => false,
        }
    }

    /// Computes the members anew, and returns those that stand otherwise than before.
    pub fn evaluate(&mut self) -> Vec<NodeId> {
        let mut members: BTreeMap<NodeId, Member> = BTreeMap::new();
        let mut removals: BTreeMap<NodeId, u64> = BTreeMap::new();
        let mut mirrors: BTreeMap<NodeId, (u32, NodeId)> = BTreeMap::new();
        let mut level = alloc::vec![(self.founder, self.founder)];
        let mut depth = 0;
        while !level.is_empty() {
            for (node, invited_by) in &level {
                let limit = self.limit(node, removals.get(node), self.forks.get(node));
                let (limit, state) = limit;
                let (invited_by, mirror) = (*invited_by, false);
                members.insert(*node, Member { depth, invited_by, limit, state, mirror });
            }
            let mut next: BTreeMap<NodeId, NodeId> = BTreeMap::new();
            for (author, _) in &level {
                for act in self.effective(author, members[author].limit) {
                    match act {
                        Act::Invite(node) if !members.contains_key(&node) => {
                            next.entry(node).or_insert(*author);
                        }
                        Act::Remove { node, height } if !members.contains_key(&node) => {
                            let lowest = removals.entry(node).or_insert(height);
                            *lowest = height.min(*lowest);
                        }
                        Act::Mirror(node) => {
                            mirrors.entry(node).or_insert((depth + 1, *author));
                        }
                        Act::Invite(_) | Act::Remove { .. } => {}
                    }
                }
            }
            level = next.into_iter().take(MAX_MEMBERS - members.len()).collect();
            depth += 1;
        }
        let before = core::mem::replace(&mut self.members, members);
        self.admit_mirrors(mirrors);
        let everyone: BTreeSet<&NodeId> = before.keys().chain(self.members.keys()).collect();
        let moved =
            everyone.into_iter().filter(|node| before.get(*node) != self.members.get(*node));
        moved.copied().collect()
    }

    /// Adds the mirrors, by depth and inviter, to the members: as many as there is room for.
    fn admit_mirrors(&mut self, mut mirrors: BTreeMap<NodeId, (u32, NodeId)>) {
        mirrors.retain(|node, _| !self.members.contains_key(node));
        let mut mirrors: Vec<_> = mirrors.into_iter().collect();
        mirrors.sort_by_key(|(node, (depth, _))| (*depth, *node));
        mirrors.truncate(MAX_MEMBERS - self.members.len());
        for (node, (depth, invited_by)) in mirrors {
            let removed = self.barred(&node, depth).next().is_some();
            self.members.insert(node, Member::mirror(depth, invited_by, removed));
        }
    }

    /// The place above which `node` does not count, given what its seniors and its forks say.
    fn limit(
        &self,
        node: &NodeId,
        removed: Option<&u64>,
        fork: Option<&u64>,
    ) -> (Option<u64>, State) {
        let fork = fork.map(|seq| seq.saturating_sub(1));
        let expelled = self
            .expelled
            .get(node)
            .filter(|_| !bug!(founders_are_never_expelled) || *node != self.founder);
        let removed = removed.into_iter().chain(expelled).min().copied();
        let settled = self.settled.get(node).copied().unwrap_or(0);
        let settled = if bug!(cut_below_the_checkpoint) { 0 } else { settled };
        let bound = fork.into_iter().chain(removed).min().map(|bound| bound.max(settled));
        let left = self
            .acts_of(node)
            .find(|(_, act)| matches!(act, Act::Remove { node: who, .. } if who == node))
            .map(|(seq, _)| seq)
            .filter(|seq| {
                bound.is_none_or(|bound| *seq <= bound) || bug!(leaving_undoes_a_removal)
            });
        // Who was removed, or left, stays so if it forks as well.
        let state = match (left.or(removed), fork) {
            (Some(_), Some(_)) if bug!(forks_outrank_removals) => State::Forked,
            (Some(_), _) => State::Removed,
            (None, Some(_)) => State::Forked,
            (None, None) => State::Active,
        };
        (left.or(bound), state)
    }

    /// What `author` stated up to `limit`.
    fn effective(&self, author: &NodeId, limit: Option<u64>) -> Vec<Act> {
        let limit = limit.unwrap_or(u64::MAX);
        let counts =
            |seq: u64| if bug!(last_place_states_nothing) { seq < limit } else { seq <= limit };
        self.acts_of(author).filter(|(seq, _)| counts(*seq)).map(|(_, act)| act).collect()
    }

    fn acts_of(&self, author: &NodeId) -> impl Iterator<Item = (u64, Act)> {
        let all = (*author, 0, 0)..=(*author, u64::MAX, u16::MAX);
        self.acts.range(all).map(|((_, seq, _), act)| (*seq, *act))
    }
}

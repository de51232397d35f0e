//! A tree for each busy author, along which its entries are pushed.
//!
//! **Intuition.** The way by which an author's last entry has come first is the way by which its next will. So a node
//! that gets a second entry of an author within [`IDLE_MS`] asks whoever brought it to push the next ones unasked
//! ([`Message::Graft`]). That one is its *parent*. Each node has one at most, so nothing comes twice, and all together are
//! a tree of quickest ways from that author, along which a hop takes one way instead of three. Its other neighbours still
//! tell it what they hold, and that is all the repair there is.
//!
//! The cases:
//!
//! * *The parent's push comes first*, as mostly. Word that comes after it means nothing.
//! * *Another's word comes first, and then the push.* That other is on a quicker way, and takes the parent's place. It had
//!   the entry before this node, so it does not hang below it.
//! * *Word comes, and no push*: the parent has died, or somebody above it. The node waits a little, and asks. Whoever
//!   brings the entry is the new parent. It is pushed on at once, so those below are mostly served while they still wait.
//! * *It was asked for, and the parent brings it after all.* The wait was too short, and is doubled; it shrinks again with
//!   each entry that comes in time.
//! * *The parent tells instead of pushing*: it has lost the graft, or the entries are too many. It is asked at once.
//! * *Somebody has entries early and withholds them.* It loses its place by that, and its word does not win it back for a
//!   while. Word of what does not exist moves nobody.
//! * *The author falls silent.* Both ends forget the tree by themselves.
//!
//! This is Plumtree (Leitão, Pereira and Rodrigues, "Epidemic Broadcast Trees", 2007) with a tree for each author, as in
//! Secure Scuttlebutt. Where we depart: links begin lazy and are grafted, where there they begin eager and are pruned, so
//! building a tree costs no entry twice; and an author who writes once has none.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};
use serde::{Deserialize, Serialize};

/// Authors of whom the last entry is remembered, at most; further ones have no tree.
pub const MAX_TREES: usize = 4_096;
/// An author is busy while its entries come no further apart.
pub const IDLE_MS: u64 = 120_000;
/// For so long a new parent is not replaced: what the one before has pushed may be on its way.
pub const SETTLE_MS: u64 = 1_000;
/// How long the parent's push is waited for once another has told of the entry: at least,
pub const MIN_PATIENCE_MS: u64 = 60;
/// and at most.
pub const MAX_PATIENCE_MS: u64 = 600;
/// For so long a parent that has failed does not win its place back by its word.
pub const FAILED_MS: u64 = 60_000;

/// The first bytes of an author's key: among members they say who it is.
pub type Prefix = [u8; 8];

/// What travels.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Push this author's entries to me.
    Graft(NodeId),
    /// Do so no more.
    Prune(NodeId),
    /// A [`Word`](super::Word) of busy authors, who are known to all. Most of them only say what is known already.
    Brief(Vec<(Prefix, u64)>),
}

/// This node's place in each author's tree.
#[derive(Clone, Debug, Default)]
pub(super) struct Trees {
    trees: BTreeMap<NodeId, Tree>,
    /// When to ask for whose entries, if the parent has not brought them.
    waits: BTreeSet<(Time, NodeId)>,
    /// By how much longer than the least the parents are waited for.
    more_patience_us: u64,
    /// When idle trees are next forgotten.
    sweep_at: Time,
    /// Grafts and prunes that are to leave.
    pub(super) outbox: Vec<(NodeId, Message)>,
}

#[derive(Clone, Debug, Default)]
struct Tree {
    /// When its last entry has come.
    heard: Time,
    parent: Option<NodeId>,
    /// Until when the parent stays.
    settles: Time,
    children: BTreeSet<NodeId>,
    awaited: Option<Awaited>,
    /// The last parent whose entry had to be asked of another, and until when that is held against it.
    failed: Option<(NodeId, Time)>,
}

/// An entry of which another than the parent has told first.
#[derive(Clone, Copy, Debug)]
struct Awaited {
    height: u64,
    by: NodeId,
    /// When it is asked for; none once it was.
    until: Option<Time>,
}

/// What an entry is to its author's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Came {
    /// The first in a while: there is no tree.
    Alone,
    /// Another than the parent has brought it.
    Across,
    /// The parent has.
    Down,
}

impl Trees {
    /// `from` has brought `author`'s chain up to `height`.
    pub(super) fn came(&mut self, author: NodeId, height: u64, from: NodeId, now: Time) -> Came {
        self.sweep(now);
        let Some(tree) = self.trees.get_mut(&author).filter(|tree| !tree.is_idle(now)) else {
            self.forget(&author);
            if self.trees.len() < MAX_TREES {
                self.trees.insert(author, Tree { heard: now, ..Tree::default() });
            }
            return Came::Alone;
        };
        tree.heard = now;
        let awaited = tree.awaited.take_if(|awaited| awaited.height <= height);
        if let Some(until) = awaited.and_then(|awaited| awaited.until) {
            self.waits.remove(&(until, author));
        }
        let is_settled = tree.settles <= now;
        if tree.parent != Some(from) {
            if tree.parent.is_none() || is_settled && !bug!(dead_parent_stays) {
                tree.failed = tree.parent.map(|parent| (parent, now.after_ms(FAILED_MS)));
                tree.hang(author, from, now, &mut self.outbox);
            }
            return Came::Across;
        }
        match awaited {
            Some(Awaited { until: None, .. }) => {
                let longer_us = 2 * self.more_patience_us + 1_000 * MIN_PATIENCE_MS;
                self.more_patience_us = longer_us.min(1_000 * (MAX_PATIENCE_MS - MIN_PATIENCE_MS));
            }
            // An author pushes to all its neighbours, whoever their parents are.
            Some(Awaited { by, .. }) if is_settled && from != author => {
                let has_failed = tree.failed.is_some_and(|(who, until)| who == by && now < until);
                if !has_failed || bug!(who_withholds_is_parent_again) {
                    tree.hang(author, by, now, &mut self.outbox);
                }
            }
            _ => self.more_patience_us -= self.more_patience_us.div_ceil(8),
        }
        Came::Down
    }

    /// Whether `peer` is pushed `author`'s entries.
    pub(super) fn pushes(&self, author: &NodeId) -> impl Fn(&NodeId) -> bool {
        let tree = self.trees.get(author);
        move |peer| tree.is_some_and(|tree| tree.children.contains(peer))
    }

    /// `by` holds `author`'s chain up to `height`, and this node does not: whether that is left to the parent, for now.
    pub(super) fn awaits(&mut self, author: NodeId, height: u64, by: NodeId, now: Time) -> bool {
        let Some(tree) = self.trees.get_mut(&author).filter(|tree| !tree.is_idle(now)) else {
            return false;
        };
        match (tree.parent, tree.awaited) {
            (None, _) | (_, Some(Awaited { until: None, .. })) => false,
            (Some(parent), _) if parent == by => {
                if tree.settles <= now {
                    tree.hang(author, by, now, &mut self.outbox);
                }
                false
            }
            (_, Some(_)) => true,
            (_, None) => {
                bug!(push_is_not_waited_for => return false);
                let until = now.after_ms(MIN_PATIENCE_MS).after_us(self.more_patience_us);
                tree.awaited = Some(Awaited { height, by, until: Some(until) });
                self.waits.insert((until, author));
                true
            }
        }
    }

    /// An author whose entry the parent has not brought in time.
    pub(super) fn overdue(&mut self, now: Time) -> Option<NodeId> {
        self.waits.first().filter(|(until, _)| *until <= now)?;
        let (_, author) = self.waits.pop_first()?;
        let awaited = self.trees.get_mut(&author)?.awaited.as_mut()?;
        awaited.until = None;
        Some(author)
    }

    /// What was told of `author` is not there.
    pub(super) fn in_vain(&mut self, author: &NodeId) {
        let awaited = self.trees.get_mut(author).and_then(|tree| tree.awaited.take());
        if let Some(until) = awaited.and_then(|awaited| awaited.until) {
            self.waits.remove(&(until, *author));
        }
    }

    /// `peer` wants `author`'s entries pushed, or not any more.
    pub(super) fn branch(&mut self, author: &NodeId, peer: NodeId, grafted: bool) {
        let Some(tree) = self.trees.get_mut(author) else { return };
        if grafted {
            tree.children.insert(peer);
        } else if !bug!(prunes_are_not_heeded) {
            tree.children.remove(&peer);
        }
    }

    /// The link to `peer` is gone.
    pub(super) fn close(&mut self, peer: &NodeId) {
        for tree in self.trees.values_mut() {
            tree.children.remove(peer);
            tree.parent.take_if(|parent| parent == peer);
        }
    }

    /// Of how many busy authors `peer` pushes the entries to this node, and of how many this node pushes them to it.
    pub(super) fn branches(&self, peer: &NodeId) -> (usize, usize) {
        let trees = self.trees.values();
        let parents = trees.clone().filter(|tree| tree.parent == Some(*peer)).count();
        (parents, trees.filter(|tree| tree.children.contains(peer)).count())
    }

    /// When something is overdue, or trees are forgotten.
    pub(super) fn deadline(&self) -> Option<Time> {
        let sweep_at = (!self.trees.is_empty()).then_some(self.sweep_at);
        quorate_machine::earliest(self.waits.first().map(|(until, _)| *until), sweep_at)
    }

    /// Forgets the trees of those who have fallen silent, now and then.
    pub(super) fn sweep(&mut self, now: Time) {
        if self.sweep_at <= now {
            self.sweep_at = now.after_ms(IDLE_MS);
            bug!(idle_trees_are_never_forgotten => return);
            self.trees.retain(|_, tree| {
                !tree.is_idle(now) || tree.awaited.is_some_and(|it| it.until.is_some())
            });
        }
    }

    pub(super) fn check(&self) {
        assert!(self.trees.len() <= MAX_TREES, "{} trees", self.trees.len());
        for (until, author) in &self.waits {
            let awaited = self.trees.get(author).and_then(|tree| tree.awaited);
            assert_eq!(awaited.and_then(|it| it.until), Some(*until), "a wait is for nothing");
        }
    }

    fn forget(&mut self, author: &NodeId) {
        self.in_vain(author);
        self.trees.remove(author);
    }
}

impl Tree {
    fn is_idle(&self, now: Time) -> bool {
        self.heard.after_ms(IDLE_MS) <= now
    }

    /// Makes `parent` the parent. The author itself pushes unasked.
    fn hang(
        &mut self,
        author: NodeId,
        parent: NodeId,
        now: Time,
        outbox: &mut Vec<(NodeId, Message)>,
    ) {
        let before = self.parent.replace(parent).filter(|before| *before != parent);
        self.settles = now.after_ms(SETTLE_MS);
        let prune = before.map(|before| (before, Message::Prune(author)));
        let graft = (!bug!(no_tree_grows)).then_some((parent, Message::Graft(author)));
        outbox.extend([prune, graft].into_iter().flatten().filter(|(peer, _)| *peer != author));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_back_over_a_new_link_is_pushed_nothing_until_it_asks() {
        let [author, parent, child] = [1, 2, 3].map(|n| NodeId([n; 32]));
        let mut trees = Trees::default();
        (1..=2).for_each(|height| _ = trees.came(author, height, parent, Time::ZERO));
        trees.branch(&author, child, true);
        assert_eq!([trees.branches(&parent), trees.branches(&child)], [(1, 0), (0, 1)]);
        trees.close(&child);
        trees.close(&parent);
        assert_eq!([trees.branches(&parent), trees.branches(&child)], [(0, 0); 2]);
    }
}

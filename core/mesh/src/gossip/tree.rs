//! Broadcast trees: each busy author gets a tree along which its entries are pushed eagerly.
//!
//! **Overview.** The path by which an author's last entry arrived first is likely to be the fastest
//! for the next one too. A node that receives a second entry of an author within [`IDLE_MS`]
//! therefore requests the sender to push future entries ([`Message::Graft`]). That peer becomes its
//! *parent*. Each node has at most one parent per author, so no entry arrives twice. Together the
//! grafts form a tree of fastest paths from the author, in which a hop takes one trip instead of
//! three. The other neighbours still send IHAVEs, which are the only repair mechanism.
//!
//! The cases:
//!
//! * *The parent's push arrives first*, as usual. Later IHAVEs are ignored.
//! * *Another peer's IHAVE arrives before the push.* That peer is on a faster path and replaces the
//!   parent. It had the entry before this node, so it cannot be a descendant.
//! * *An IHAVE arrives but no push*, because the parent or one of its ancestors has died. The node
//!   waits briefly and requests the entry, and the peer that delivers it becomes the parent. The
//!   entry is pushed on immediately, so descendants usually get it before their own timeouts
//!   expire.
//! * *The parent delivers the entry after it was requested.* The timeout was too short and is
//!   doubled. It shrinks again with each entry that arrives in time.
//! * *The parent sends an IHAVE instead of pushing*, because it lost the graft or the batch is too
//!   large. The entries are requested immediately.
//! * *A peer announces entries early but withholds them.* It is replaced as parent, and for a while
//!   its IHAVEs cannot make it the parent again. An IHAVE for entries that do not exist changes no
//!   parent.
//! * *The author stops writing.* Both ends drop the tree independently.
//!
//! This is Plumtree (Leitão, Pereira and Rodrigues, "Epidemic Broadcast Trees", 2007) with one tree
//! per author, as in Secure Scuttlebutt. Unlike in Plumtree, links start lazy and are grafted
//! instead of starting eager and being pruned. Building a tree therefore sends no duplicate
//! entries, and an author that writes only once gets no tree. A single tree for all authors would
//! be the fastest for none of them.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_machine::{NodeId, Time};
use serde::{Deserialize, Serialize};

/// Maximum number of authors whose last entry time is tracked. Further authors get no tree.
pub const MAX_TREES: usize = 4_096;
quorate_machine::limit!(pub MAX_TREES: usize, 1..=8);
/// An author is busy while its entries arrive less than this many milliseconds apart.
pub const IDLE_MS: u64 = 120_000;
/// Hold-down time during which a new parent is not replaced, in milliseconds, because pushes from
/// the previous parent may still be in flight.
pub const SETTLE_MS: u64 = 1_000;
/// Minimum time to wait for the parent's push after another peer has announced the entry, in
/// milliseconds.
pub const MIN_PATIENCE_MS: u64 = 60;
/// Maximum time to wait for the parent's push after another peer has announced the entry, in
/// milliseconds.
pub const MAX_PATIENCE_MS: u64 = 600;
/// Time during which a parent that failed to push cannot become the parent again through early
/// IHAVEs, in milliseconds.
pub const FAILED_MS: u64 = 60_000;

/// The first bytes of an author's key, which are enough to identify it among the members.
pub type Prefix = [u8; 8];

/// A broadcast tree message between neighbours.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Requests that the receiver push this author's entries to the sender.
    Graft(NodeId),
    /// Requests that the receiver stop pushing this author's entries.
    Prune(NodeId),
    /// A compact IHAVE ([`Word`](super::Word)) that identifies busy authors, which all nodes know,
    /// by key prefix. Most of these IHAVEs are redundant.
    Brief(Vec<(Prefix, u64)>),
}

/// This node's parent and children in each author's tree.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Trees {
    trees: SortedMap<NodeId, Tree>,
    /// Deadlines for requesting an author's entries if the parent has not pushed them.
    waits: SortedSet<(Time, NodeId)>,
    /// The adaptive time added to the minimum wait for a parent's push.
    extra_wait_us: u64,
    /// When idle trees are next removed.
    sweep_at: Time,
    /// Grafts and prunes that wait to be sent.
    pub(super) outbox: Vec<(NodeId, Message)>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Tree {
    /// When the author's last entry arrived.
    last_entry_at: Time,
    parent: Option<NodeId>,
    /// End of the hold-down time during which the parent is not replaced.
    hold_down_until: Time,
    children: BTreeSet<NodeId>,
    awaited: Option<Awaited>,
    /// The last parent that failed to push an entry, and until when it is penalized.
    failed: Option<(NodeId, Time)>,
}

/// An entry that another peer announced before the parent pushed it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Awaited {
    height: u64,
    by: NodeId,
    /// When to request the entry. `None` once it has been requested.
    until: Option<Time>,
}

/// How an entry arrived, relative to its author's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// The entry is the author's first in a while, so there is no tree.
    Alone,
    /// The entry came from a peer other than the parent.
    Across,
    /// The entry came from the parent.
    Down,
}

impl Trees {
    /// Records that `from` delivered `author`'s chain up to `height`, and updates the parent
    /// accordingly.
    pub(super) fn on_entry(
        &mut self,
        author: NodeId,
        height: u64,
        from: NodeId,
        now: Time,
    ) -> Arrival {
        self.sweep(now);
        let Some(tree) = self.trees.get_mut(&author).filter(|tree| !tree.is_idle(now)) else {
            self.forget(&author);
            if self.trees.len() < MAX_TREES::get() {
                self.trees.insert(author, Tree { last_entry_at: now, ..Tree::default() });
            }
            return Arrival::Alone;
        };
        tree.last_entry_at = now;
        let awaited = tree.awaited.take_if(|awaited| awaited.height <= height);
        if let Some(until) = awaited.and_then(|awaited| awaited.until) {
            self.waits.remove(&(until, author));
        }
        let is_settled = tree.hold_down_until <= now;
        if tree.parent != Some(from) {
            if tree.parent.is_none() || is_settled {
                tree.failed = tree.parent.map(|parent| (parent, now.after_ms(FAILED_MS)));
                tree.set_parent(author, from, now, &mut self.outbox);
            }
            return Arrival::Across;
        }
        match awaited {
            Some(Awaited { until: None, .. }) => {
                let longer_us = 2 * self.extra_wait_us + 1_000 * MIN_PATIENCE_MS;
                self.extra_wait_us = longer_us.min(1_000 * (MAX_PATIENCE_MS - MIN_PATIENCE_MS));
            }
            // An author pushes to all of its neighbours, regardless of their parents.
            Some(Awaited { by, .. }) if is_settled && from != author => {
                let has_failed = tree.failed.is_some_and(|(who, until)| who == by && now < until);
                if !has_failed {
                    tree.set_parent(author, by, now, &mut self.outbox);
                }
            }
            _ => self.extra_wait_us -= self.extra_wait_us.div_ceil(8),
        }
        Arrival::Down
    }

    /// Returns a predicate for whether a peer is a child in `author`'s tree.
    pub(super) fn pushes(&self, author: &NodeId) -> impl Fn(&NodeId) -> bool {
        let tree = self.trees.get(author);
        move |peer| tree.is_some_and(|tree| tree.children.contains(peer))
    }

    /// Handles an announcement from `by` that `author`'s chain reaches `height`, beyond this
    /// node's. Returns whether to wait for the parent's push instead of requesting the entries.
    pub(super) fn awaits(&mut self, author: NodeId, height: u64, by: NodeId, now: Time) -> bool {
        let Some(tree) = self.trees.get_mut(&author).filter(|tree| !tree.is_idle(now)) else {
            return false;
        };
        match (tree.parent, tree.awaited) {
            (None, _) | (_, Some(Awaited { until: None, .. })) => false,
            (Some(parent), _) if parent == by => {
                if tree.hold_down_until <= now {
                    tree.set_parent(author, by, now, &mut self.outbox);
                }
                false
            }
            (_, Some(_)) => true,
            (_, None) => {
                bug!(push_is_not_waited_for => return false);
                let until = now.after_ms(MIN_PATIENCE_MS).after_us(self.extra_wait_us);
                tree.awaited = Some(Awaited { height, by, until: Some(until) });
                self.waits.insert((until, author));
                true
            }
        }
    }

    /// Returns an author whose entry the parent has not pushed in time.
    pub(super) fn overdue(&mut self, now: Time) -> Option<NodeId> {
        self.waits.first().filter(|(until, _)| *until <= now)?;
        let (_, author) = self.waits.pop_first()?;
        let awaited = self.trees.get_mut(&author)?.awaited.as_mut()?;
        awaited.until = None;
        Some(author)
    }

    /// Stops waiting for the announced entries of `author`, which could not be fetched.
    pub(super) fn cancel_wait(&mut self, author: &NodeId) {
        let awaited = self.trees.get_mut(author).and_then(|tree| tree.awaited.take());
        if let Some(until) = awaited.and_then(|awaited| awaited.until) {
            self.waits.remove(&(until, *author));
        }
    }

    /// Adds or removes `peer` as a child in `author`'s tree.
    pub(super) fn branch(&mut self, author: &NodeId, peer: NodeId, grafted: bool) {
        let Some(tree) = self.trees.get_mut(author) else { return };
        if grafted {
            tree.children.insert(peer);
        } else {
            tree.children.remove(&peer);
        }
    }

    /// Removes a disconnected peer from all trees.
    pub(super) fn close(&mut self, peer: &NodeId) {
        for tree in self.trees.values_mut() {
            tree.children.remove(peer);
            tree.parent.take_if(|parent| parent == peer);
        }
    }

    /// Returns the number of trees in which `peer` is this node's parent, and the number in which
    /// it is a child.
    pub(super) fn branches(&self, peer: &NodeId) -> (usize, usize) {
        let trees = self.trees.values();
        let parents = trees.clone().filter(|tree| tree.parent == Some(*peer)).count();
        (parents, trees.filter(|tree| tree.children.contains(peer)).count())
    }

    /// Returns the time of the next push timeout or sweep of idle trees.
    pub(super) fn deadline(&self) -> Option<Time> {
        let sweep_at = (!self.trees.is_empty()).then_some(self.sweep_at);
        quorate_machine::earliest(self.waits.first().map(|(until, _)| *until), sweep_at)
    }

    /// Removes the trees of idle authors, if a sweep is due.
    pub(super) fn sweep(&mut self, now: Time) {
        if self.sweep_at <= now {
            self.sweep_at = now.after_ms(IDLE_MS);
            self.trees.retain(|_, tree| {
                !tree.is_idle(now) || tree.awaited.is_some_and(|it| it.until.is_some())
            });
        }
    }

    pub(super) fn check(&self, is_open: impl Fn(&NodeId) -> bool) {
        assert!(self.trees.len() <= MAX_TREES::get(), "{} trees", self.trees.len());
        let mut children = self.trees.values().flat_map(|tree| &tree.children);
        assert!(children.all(is_open), "a tree has a child that is not connected");
        for (until, author) in &self.waits {
            let awaited = self.trees.get(author).and_then(|tree| tree.awaited);
            assert_eq!(
                awaited.and_then(|it| it.until),
                Some(*until),
                "a push timeout has no awaited entry"
            );
        }
    }

    fn forget(&mut self, author: &NodeId) {
        self.cancel_wait(author);
        self.trees.remove(author);
    }
}

impl Tree {
    fn is_idle(&self, now: Time) -> bool {
        self.last_entry_at.after_ms(IDLE_MS) <= now
    }

    /// Sets the parent, and queues the graft and prune. The author itself needs neither, because it
    /// always pushes.
    fn set_parent(
        &mut self,
        author: NodeId,
        parent: NodeId,
        now: Time,
        outbox: &mut Vec<(NodeId, Message)>,
    ) {
        let before = self.parent.replace(parent).filter(|before| *before != parent);
        self.hold_down_until = now.after_ms(SETTLE_MS);
        let prune = before.map(|before| (before, Message::Prune(author)));
        let graft = Some((parent, Message::Graft(author)));
        bug!(no_tree_grows => let graft = None);
        outbox.extend([prune, graft].into_iter().flatten().filter(|(peer, _)| *peer != author));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disconnect_removes_the_peer_from_all_trees() {
        let [author, parent, child] = [1, 2, 3].map(|n| NodeId([n; 32]));
        let mut trees = Trees::default();
        (1..=2).for_each(|height| _ = trees.on_entry(author, height, parent, Time::ZERO));
        trees.branch(&author, child, true);
        assert_eq!([trees.branches(&parent), trees.branches(&child)], [(1, 0), (0, 1)]);
        trees.close(&child);
        trees.close(&parent);
        assert_eq!([trees.branches(&parent), trees.branches(&child)], [(0, 0); 2]);
    }
}

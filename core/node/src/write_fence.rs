//! The write fence, which decides whether this node may append to its own chain.
//!
//! **After a restore from a backup** a node is behind its own chain, and its next write would fork
//! it. The node cannot detect this alone, so at startup it first learns its own tip from its peers.
//! Writes wait until every member has confirmed that it has no more of the chain. Since members may
//! be offline, the wait also ends once [`OWN_TIP_WAIT_MS`] has passed and all connected members
//! have confirmed.
//!
//! A stricter rule applies if the log is damaged, the host suspects a rollback
//! ([`Config::suspect`](super::Config::suspect)), or a peer returns one of the node's own entries.
//! Any member may then be the only holder of the lost entries, so writes are refused until every
//! member has confirmed, or the operator lifts the fence. In a large mesh a sample represents all
//! members: see `all_or_sample`.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use quorate_cluster::cluster;
use quorate_machine::{Input, NodeId, Time};
use quorate_mesh::gap;
use quorate_store::entry::Link;
use quorate_store::store::{Change, WriteError};

use super::{Event, Message, Node, Notice, OWN_TIP_WAIT_MAX_MS, OWN_TIP_WAIT_MS, SPREAD_MS, Step};

/// The state of the write fence, which decides whether this node may append to its own chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum WriteFence {
    /// The node has not started yet.
    #[default]
    Down,
    /// The node is waiting to learn its own tip from its peers.
    Learning {
        /// The end of the wait, if all connected peers have replied by then.
        until: Time,
        /// The end of the wait in any case.
        at_most: Time,
    },
    /// The node has just joined, and is waiting to learn whether its key has written to this store
    /// before.
    Joining,
    /// The disk may have been rolled back. The node is waiting for confirmation from every member.
    Suspect,
    /// The node's own chain is complete, as far as it can know, and writes are allowed.
    Whole,
}

impl WriteFence {
    pub(super) fn learning(now: Time) -> WriteFence {
        let at_most = now.after_ms(OWN_TIP_WAIT_MAX_MS);
        WriteFence::Learning { until: now.after_ms(OWN_TIP_WAIT_MS), at_most }
    }
}

/// The write fence, and the evidence that this node's own chain is complete.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct OwnChain {
    pub(super) fence: WriteFence,
    /// The peers that have confirmed, since startup, that they have no more of this node's chain.
    pub(super) confirmed_by: BTreeSet<NodeId>,
    /// The peers whose entries have all arrived, as of some moment since startup.
    synced_with: BTreeSet<NodeId>,
    /// For a suspect disk in a large mesh: the time until which lost entries may still be
    /// propagating to the sampled members.
    pub(super) propagated_at: Option<Time>,
    /// The writes queued behind the write fence, with their request IDs.
    pub(super) waiting: VecDeque<(u64, Vec<Change>)>,
}

impl OwnChain {
    pub(super) fn deadline(&self) -> Option<Time> {
        match self.fence {
            WriteFence::Learning { until, .. } => Some(until),
            WriteFence::Down | WriteFence::Joining | WriteFence::Suspect | WriteFence::Whole => {
                None
            }
        }
    }
}

impl Node {
    /// Sets the initial state of the write fence at startup.
    pub(super) fn init_write_fence(&mut self, now: Time) {
        let alone = self.peers.contacts.is_empty()
            && self.peers.bootstrap.is_empty()
            && self.has_no_other_members();
        self.own.propagated_at = Some(now.after_ms(SPREAD_MS));
        let damaged = self.log.damaged > 0;
        bug!(damage_sets_no_write_fence => let damaged = false);
        self.own.fence = match (self.config.suspect || damaged, alone) {
            (true, _) => WriteFence::Suspect,
            (false, true) => WriteFence::Whole,
            (false, false) if !self.is_known() => WriteFence::Joining,
            (false, false) => WriteFence::learning(now),
        };
    }

    /// Returns the time before which a sample of members cannot vouch for a suspect disk.
    pub(super) fn propagation_deadline(&self) -> Option<Time> {
        let suspect = self.own.fence == WriteFence::Suspect;
        self.own.propagated_at.filter(|_| suspect && self.is_large())
    }

    /// Returns whether the log may have lost entries that peers still have.
    pub(crate) fn is_suspect(&self) -> bool {
        self.own.fence == WriteFence::Suspect
    }

    /// Returns whether this node has received all entries of some peer since it started.
    #[must_use]
    pub fn has_synced_with_a_peer(&self) -> bool {
        !self.own.synced_with.is_empty()
    }

    /// Returns whether the store has no other active member and no mirror.
    fn has_no_other_members(&self) -> bool {
        let Some(store) = &self.store else { return true };
        let me = self.config.identity.id();
        let membership = store.membership();
        !membership.iter().any(|(node, member)| *node != me && member.may_hold())
    }

    /// Handles a timeout of the write fence. Extends the wait if a connected peer has not replied
    /// yet.
    pub(super) fn on_fence_timeout(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        if self.own.fence == WriteFence::Suspect {
            self.own.propagated_at = None;
            if self.is_vouched_for() {
                self.lift_write_fence(step);
            }
        }
        if let WriteFence::Learning { until, at_most } = self.own.fence
            && until <= now
        {
            let all_confirmed =
                self.peers.open.keys().all(|peer| self.own.confirmed_by.contains(peer));
            if all_confirmed || at_most <= now {
                self.lift_write_fence(step);
            } else {
                let until = now.after_ms(OWN_TIP_WAIT_MS).min(at_most);
                self.own.fence = WriteFence::Learning { until, at_most };
            }
        }
    }

    /// Asks a peer for the next entry of this node's own chain, while the node may be missing some.
    /// The desired reply is `NotHeld`, which does not depend on other authors' concurrent writes.
    pub(super) fn ask_own_tip(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let learning = !matches!(self.own.fence, WriteFence::Down | WriteFence::Whole);
        let has_confirmed = self.own.confirmed_by.contains(&peer);
        if learning && !has_confirmed && self.is_member() && self.peers.open.contains_key(&peer) {
            let (author, next) = self.next_own_seq();
            let want = gap::Message::Want { author, from: next, to: next };
            step.fx.send(peer, Message::Gap(want));
        }
    }

    /// Handles a peer's reply that it has no entries of a chain starting at `from`. For the node's
    /// own chain, this confirms the tip.
    pub(super) fn on_not_held(
        &mut self,
        step: &mut Step<'_>,
        peer: NodeId,
        author: NodeId,
        from: u64,
    ) {
        // Before this node has synced its own membership, the reply proves nothing.
        if self.is_member() && (author, from) == self.next_own_seq() {
            self.on_own_tip_confirmed(step, peer);
        }
    }

    fn next_own_seq(&self) -> (NodeId, u64) {
        let key = self.store.as_ref().map_or(self.id(), |store| store.own_key());
        (key, self.tip(&key).height + 1)
    }

    /// Records that `peer` has no more of this node's chain than the node itself.
    pub(super) fn on_own_tip_confirmed(&mut self, step: &mut Step<'_>, peer: NodeId) {
        match self.own.fence {
            WriteFence::Down | WriteFence::Whole => return,
            // The peer knows as little as this node. Earlier entries by this key, if any, have yet
            // to arrive.
            WriteFence::Joining if !self.is_known() => return,
            // This peer has no earlier entries by this key, but other peers may.
            WriteFence::Joining => self.own.fence = WriteFence::learning(step.cx.now),
            WriteFence::Learning { .. } | WriteFence::Suspect => {}
        }
        self.own.confirmed_by.insert(peer);
        let whole = match self.own.fence {
            WriteFence::Suspect => self.is_vouched_for(),
            _ => self.all_or_sample(|node| {
                bug!(first_answer_is_enough => return true);
                self.own.confirmed_by.contains(node)
            }),
        };
        if whole {
            self.lift_write_fence(step);
        }
    }

    /// Handles one of this node's own entries that it had lost and a peer returned. The disk was
    /// wiped or rolled back, so any member may have more such entries.
    pub(super) fn on_own_entry_returned(&mut self, step: &mut Step<'_>, entry: Link) {
        // If damaged records were found, they explain the loss. Otherwise the cluster's journal was
        // rolled back along with the log.
        if self.own.fence != WriteFence::Suspect {
            self.stop_voting(step);
        }
        let learning = matches!(self.own.fence, WriteFence::Joining | WriteFence::Learning { .. });
        if learning {
            self.suspect(step);
            step.notice(Notice::GivenBack(entry));
        }
    }

    /// Stops this node from voting in its cluster, because its disk has turned out to be rolled
    /// back.
    pub(super) fn stop_voting(&mut self, step: &mut Step<'_>) {
        self.feed_cluster(step, Input::Command(cluster::Command::StandAside));
    }

    /// Records that this node has all entries that `peer` had at some point since startup.
    pub(super) fn caught_up(&mut self, step: &mut Step<'_>, peer: NodeId) {
        self.own.synced_with.insert(peer);
        self.peers.open.entry(peer).and_modify(|peer| peer.received_all = true);
        self.catch_up_on_synced(peer);
        if self.own.fence == WriteFence::Suspect && self.is_vouched_for() {
            self.lift_write_fence(step);
        }
    }

    /// Returns whether every other member, or a full sample in a large mesh, has confirmed that it
    /// has no more of this node's chain. The disk may predate some admissions, so the membership is
    /// complete only once all entries of the known members have arrived. Returns `false` if no
    /// other member is known, as for a founder with an empty disk.
    fn is_vouched_for(&self) -> bool {
        if self.propagation_deadline().is_some() {
            return false;
        }
        self.all_or_sample(|node| {
            bug!(mirrors_need_not_vouch => if self.is_mirror(node) { return true });
            bug!(one_peer_vouches_for_the_disk => return true);
            self.own.synced_with.contains(node) && self.own.confirmed_by.contains(node)
        })
    }

    /// Marks the disk as suspect: rejects the queued writes, and refuses new ones until every
    /// member has confirmed the tip.
    pub(super) fn suspect(&mut self, step: &mut Step<'_>) {
        self.own.fence = WriteFence::Suspect;
        self.own.propagated_at = Some(step.cx.now.after_ms(SPREAD_MS));
        self.reject_queued_writes(step);
    }

    /// Rejects all queued writes.
    pub(super) fn reject_queued_writes(&mut self, step: &mut Step<'_>) {
        for (ticket, _) in self.own.waiting.drain(..) {
            step.fx.emit(Event::Written { ticket, result: Err(WriteError::CatchingUp) });
        }
    }

    /// Lifts the write fence and executes the queued writes. If some own entries depend on a lost
    /// entry that no peer has, the damaged records stay in the log. Otherwise the next startup
    /// would treat those entries as a peer's orphans and eventually drop them.
    pub(super) fn lift_write_fence(&mut self, step: &mut Step<'_>) {
        self.own.fence = WriteFence::Whole;
        if self.store.as_ref().is_none_or(|store| !store.shelters_own()) {
            self.log.obsolete.append(&mut self.log.holes);
        }
        bug!(waiting_writes_reversed => self.own.waiting.make_contiguous().reverse());
        while let Some((ticket, changes)) = self.own.waiting.pop_front() {
            self.write(step, ticket, &changes);
        }
    }
}

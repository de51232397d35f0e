//! Whether this node may add to its own chain.
//!
//! **After a restore from a backup** a node is behind its own chain, and its next write would fork it.
//! It cannot tell by itself. So after a start it first learns its own tip from its peers: writes wait until
//! every member has said that it holds no more of its chain, or, since some may be away, until
//! [`OWN_TIP_WAIT_MS`] have passed and everyone who is there has. Where the log is damaged, the host can
//! tell that the disk is an old copy ([`Config::suspect`](super::Config::suspect)), or a peer gives this node
//! back an entry of its own, any member may be the only one that holds what was lost, and writes are refused
//! until each of them has been found equal, or the operator says to go on. In a large mesh some members speak for
//! all: see `everybody`.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use quorate_cluster::cluster;
use quorate_machine::{Input, NodeId, Time};
use quorate_mesh::gap;
use quorate_store::entry::Link;
use quorate_store::store::{Change, WriteError};

use super::{Event, Message, Node, Notice, OWN_TIP_WAIT_MAX_MS, OWN_TIP_WAIT_MS, SPREAD_MS, Step};

/// Whether this node may add to its own chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Guard {
    /// Not started.
    #[default]
    Down,
    /// Waiting to learn its own tip from its peers.
    Learning {
        /// Until then, if everyone who is there has told it by then.
        until: Time,
        /// Until then, whoever has told it.
        at_most: Time,
    },
    /// Joined: waiting to learn whether the key it joined with has written here before.
    Joining,
    /// The disk may be an old copy: waiting until every member has been heard.
    Suspect,
    /// Its own chain is whole, as far as can be known.
    Whole,
}

impl Guard {
    pub(super) fn learning(now: Time) -> Guard {
        let at_most = now.after_ms(OWN_TIP_WAIT_MAX_MS);
        Guard::Learning { until: now.after_ms(OWN_TIP_WAIT_MS), at_most }
    }
}

/// What is known of this node's own chain.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnChain {
    pub(super) guard: Guard,
    /// The peers that were found to hold no more of it, since the start.
    pub(super) equal: BTreeSet<NodeId>,
    /// The peers all of whose entries have come, as of some moment since the start.
    abreast: BTreeSet<NodeId>,
    /// Until when what others hold may still be on its way to those who speak for all, since the disk is suspect.
    pub(super) spread_at: Option<Time>,
    /// Writes that wait for that.
    pub(super) waiting: VecDeque<(u64, Vec<Change>)>,
}

impl OwnChain {
    pub(super) fn deadline(&self) -> Option<Time> {
        match self.guard {
            Guard::Learning { until, .. } => Some(until),
            Guard::Down | Guard::Joining | Guard::Suspect | Guard::Whole => None,
        }
    }
}

impl Node {
    /// After a start: what has to be known before anything is written.
    pub(super) fn begin_learning(&mut self, now: Time) {
        let alone = self.peers.contacts.is_empty()
            && self.peers.bootstrap.is_empty()
            && self.knows_nobody();
        let suspect = self.config.suspect && !bug!(restored_disk_trusted);
        self.own.spread_at = Some(now.after_ms(SPREAD_MS));
        let damaged = self.log.damaged > 0 && !bug!(damaged_logs_are_trusted);
        self.own.guard = match (suspect || damaged, alone) {
            (true, _) => Guard::Suspect,
            (false, true) => Guard::Whole,
            (false, false) if !self.is_known() => Guard::Joining,
            (false, false) => Guard::learning(now),
        };
    }

    /// Until when nobody can speak for all.
    pub(super) fn spread_until(&self) -> Option<Time> {
        let suspect = self.own.guard == Guard::Suspect && !bug!(what_spreads_is_not_waited_for);
        self.own.spread_at.filter(|_| suspect && self.is_large())
    }

    /// Whether the store has no other active member, nor a mirror.
    fn knows_nobody(&self) -> bool {
        let Some(store) = &self.store else { return true };
        let me = self.config.identity.id();
        let membership = store.membership();
        !membership.iter().any(|(node, member)| *node != me && member.may_hold())
    }

    /// The time is up, unless somebody is there who has not told yet.
    pub(super) fn learned(&mut self, step: &mut Step<'_>) {
        let now = step.cx.now;
        if self.own.guard == Guard::Suspect {
            self.own.spread_at = None;
            if self.is_vouched_for() {
                self.own_chain_is_whole(step);
            }
        }
        if let Guard::Learning { until, at_most } = self.own.guard
            && until <= now
        {
            let told = self.peers.open.keys().all(|peer| self.own.equal.contains(peer));
            if told || at_most <= now || bug!(slow_members_count_as_absent) {
                self.own_chain_is_whole(step);
            } else {
                let until = now.after_ms(OWN_TIP_WAIT_MS).min(at_most);
                self.own.guard = Guard::Learning { until, at_most };
            }
        }
    }

    /// While this node may lack entries of its own, asks a peer for the next one. "Not held" is the
    /// answer hoped for; it does not depend on what others write meanwhile.
    pub(super) fn ask_own_tip(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let learning = !matches!(self.own.guard, Guard::Down | Guard::Whole);
        let told = self.own.equal.contains(&peer);
        if learning && !told && self.is_member() && self.peers.open.contains_key(&peer) {
            let (author, next) = self.next_own_place();
            let want = gap::Message::Want { author, from: next, to: next };
            step.fx.send(peer, Message::Gap(want));
        }
    }

    /// A peer holds nothing of a chain from a place on: of one's own, that is news.
    pub(super) fn told_not_held(
        &mut self,
        step: &mut Step<'_>,
        peer: NodeId,
        author: NodeId,
        from: u64,
    ) {
        // Before anything has come, it only means that the peer has not sent it yet.
        if self.is_member() && (author, from) == self.next_own_place() {
            self.found_equal(step, peer);
        }
    }

    fn next_own_place(&self) -> (NodeId, u64) {
        let me = self.id();
        (me, self.store.as_ref().map_or(0, |store| store.tip(&me).height) + 1)
    }

    /// `peer` holds no more of this node's own chain than it does.
    pub(super) fn found_equal(&mut self, step: &mut Step<'_>, peer: NodeId) {
        match self.own.guard {
            Guard::Down | Guard::Whole => return,
            // Another who knows as little: what this key has written, if it has, is still to come.
            Guard::Joining if !self.is_known() => return,
            // This one knows of nothing. Others may.
            Guard::Joining => self.own.guard = Guard::learning(step.cx.now),
            Guard::Learning { .. } | Guard::Suspect => {}
        }
        self.own.equal.insert(peer);
        let whole = match self.own.guard {
            Guard::Suspect => self.is_vouched_for(),
            _ => {
                self.everybody(|node| self.own.equal.contains(node) || bug!(first_answer_is_enough))
            }
        };
        if whole {
            self.own_chain_is_whole(step);
        }
    }

    /// A peer has brought an entry of this node's own that this node had lost. So it has lost its disk, or
    /// that is an old copy: any member may hold more.
    pub(super) fn given_back(&mut self, step: &mut Step<'_>, entry: Link) {
        // Where records were found damaged, that is what was lost; else its journal is as old as its log.
        if self.own.guard != Guard::Suspect {
            self.stand_aside_from_now(step);
        }
        let learning = matches!(self.own.guard, Guard::Joining | Guard::Learning { .. });
        if learning && !bug!(own_entries_come_back_unnoticed) {
            self.suspect(step);
            step.notice(Notice::GivenBack(entry));
        }
    }

    /// The disk is an old copy, as shows only now: this node votes no more in its cluster.
    pub(super) fn stand_aside_from_now(&mut self, step: &mut Step<'_>) {
        self.feed_cluster(step, Input::Command(cluster::Command::StandAside));
    }

    /// All that `peer` held at some moment since the start has come.
    pub(super) fn caught_up(&mut self, step: &mut Step<'_>, peer: NodeId) {
        self.own.abreast.insert(peer);
        self.peers.open.entry(peer).and_modify(|peer| peer.abreast = true);
        self.told_all(peer);
        if self.own.guard == Guard::Suspect && self.is_vouched_for() {
            self.own_chain_is_whole(step);
        }
    }

    /// Whether every other member, or as many as speak for all, was found to hold no more of this node's own chain.
    /// The disk may be from before some of them were invited: whom there is to ask is known only when all has come that
    /// those hold who are known. Where nobody else is known, nobody has vouched: a founder whose disk is
    /// empty knows of no member but itself.
    fn is_vouched_for(&self) -> bool {
        if self.spread_until().is_some() {
            return false;
        }
        self.everybody(|node| {
            bug!(mirrors_need_not_vouch => if self.is_mirror(node) { return true });
            let abreast = self.own.abreast.contains(node) || bug!(the_members_of_an_old_disk_vouch);
            abreast && self.own.equal.contains(node) || bug!(one_peer_vouches_for_the_disk)
        })
    }

    /// Writes nothing until every member has been found equal; what waited is told so.
    pub(super) fn suspect(&mut self, step: &mut Step<'_>) {
        self.own.guard = Guard::Suspect;
        self.own.spread_at = Some(step.cx.now.after_ms(SPREAD_MS));
        bug!(waiting_writes_outlast_suspicion => return);
        self.turn_away(step);
    }

    /// Refuses the writes that wait.
    pub(super) fn turn_away(&mut self, step: &mut Step<'_>) {
        for (ticket, _) in self.own.waiting.drain(..) {
            step.fx.emit(Event::Written { ticket, result: Err(WriteError::CatchingUp) });
        }
    }

    /// The own chain is whole, as far as can be known: write what waited. If nobody has what own entries stand on, the
    /// log goes on saying so: else the next start would take what stands above for a peer's, and drop it in time.
    pub(super) fn own_chain_is_whole(&mut self, step: &mut Step<'_>) {
        self.own.guard = Guard::Whole;
        if self.store.as_ref().is_none_or(|store| !store.shelters_own())
            || bug!(lost_own_entries_leave_no_trace)
        {
            self.log.forgotten.append(&mut self.log.holes);
        }
        bug!(waiting_writes_reversed => self.own.waiting.make_contiguous().reverse());
        while let Some((ticket, changes)) = self.own.waiting.pop_front() {
            self.write(step, ticket, &changes);
        }
    }
}

//! Who was away gets what its mirrors hold before it is read.
//!
//! A mirror is there while the others are away, so it may hold what nobody has told this node. Therefore, after
//! a start, and when a mirror is reached again after a long cut, the host holds reads back until all has come
//! that one of the mirrors held at some moment since. Here is decided for how long: until none of them can be
//! reached, as the host says of those that refuse a connection; for [`CATCH_UP_WAIT_MS`] while none is there, and
//! for [`CATCH_UP_WAIT_MAX_MS`] in all. Without mirrors nobody waits.
//!
//! Members do not count: they may have been away as long.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};
use quorate_store::membership::State;

use super::{CATCH_UP_WAIT_MAX_MS, CATCH_UP_WAIT_MS, LONG_CUT_MS, Node, Notice, Step};

/// What reads wait for.
#[derive(Clone, Debug)]
struct Wait {
    /// The mirrors that may be reached, or are there.
    mirrors: BTreeSet<NodeId>,
    until: Time,
    at_most: Time,
    /// The mirror all of whose entries have come.
    told_by: Option<NodeId>,
}

/// Whether reads wait, and whether they will when a mirror is there again.
#[derive(Clone, Debug, Default)]
pub(super) struct CatchUp {
    wait: Option<Wait>,
    /// Since when no mirror has been there.
    cut_since: Option<Time>,
}

impl CatchUp {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.wait.as_ref().map(|wait| wait.until)
    }
}

impl Node {
    /// The mirrors for which reads wait; nobody, if they need not.
    #[must_use]
    pub fn awaited_mirrors(&self) -> Vec<NodeId> {
        let wait = self.catch_up.wait.as_ref();
        wait.map_or_else(Vec::new, |wait| wait.mirrors.iter().copied().collect())
    }

    /// After a start: waits for the mirrors that are known.
    pub(super) fn start_catching_up(&mut self, step: &mut Step<'_>) {
        self.catch_up.cut_since = Some(step.cx.now);
        let known =
            self.peers.contacts.keys().copied().filter(|node| self.is_mirror(node)).collect();
        self.wait_for(step, known);
    }

    fn wait_for(&mut self, step: &mut Step<'_>, mirrors: BTreeSet<NodeId>) {
        if mirrors.is_empty() || self.keeps || bug!(reads_wait_for_nobody) {
            return;
        }
        let at_most = step.cx.now.after_ms(CATCH_UP_WAIT_MAX_MS);
        let until = step.cx.now.after_ms(CATCH_UP_WAIT_MS);
        self.catch_up.wait = Some(Wait { mirrors, until, at_most, told_by: None });
        step.notice(Notice::CatchingUp(true));
    }

    pub(super) fn is_mirror(&self, node: &NodeId) -> bool {
        let member = self.store.as_ref().and_then(|store| store.membership().get(node));
        *node != self.id() && member.is_some_and(|member| member.state == State::Mirror)
    }

    /// `peer` is there. Whether reads wait for what it has to say.
    pub(super) fn reached(&mut self, step: &mut Step<'_>, peer: NodeId) -> bool {
        if !self.is_mirror(&peer) {
            return false;
        }
        let cut = self.catch_up.cut_since.take();
        match &mut self.catch_up.wait {
            Some(wait) => drop(wait.mirrors.insert(peer)),
            None if cut.is_some_and(|since| since.after_ms(LONG_CUT_MS) <= step.cx.now) => {
                self.wait_for(step, BTreeSet::from([peer]));
            }
            None => {}
        }
        self.catch_up.wait.is_some()
    }

    /// `peer` is gone.
    pub(super) fn parted(&mut self, step: &mut Step<'_>, peer: NodeId) {
        bug!(cuts_from_mirrors_go_unnoticed => return);
        if self.is_mirror(&peer) && !self.peers.open.keys().any(|peer| self.is_mirror(peer)) {
            self.catch_up.cut_since = Some(step.cx.now);
        }
    }

    /// `peer` was dialled in vain, wherever it was met.
    pub(super) fn unreachable(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let Some(wait) = &mut self.catch_up.wait else { return };
        if !self.peers.open.contains_key(&peer)
            && wait.mirrors.remove(&peer)
            && (wait.mirrors.is_empty() || bug!(one_lost_mirror_ends_the_wait))
        {
            self.stop_waiting(step);
        }
    }

    /// All has come that `peer` held at some moment since it is there.
    pub(super) fn told_all(&mut self, peer: NodeId) {
        if let Some(wait) = &mut self.catch_up.wait
            && (wait.mirrors.contains(&peer) || bug!(any_peer_is_as_good_as_a_mirror))
        {
            wait.told_by = Some(peer);
        }
    }

    /// Lets reads go on, if there is nothing left to wait for: what has come must be readable, too.
    pub(super) fn let_read(&mut self, step: &mut Step<'_>) {
        let told = self.catch_up.wait.as_ref().is_some_and(|wait| wait.told_by.is_some());
        if told && (!self.is_opening() || bug!(reads_do_not_wait_for_openings)) {
            self.stop_waiting(step);
        }
    }

    /// The time is up, unless a mirror is there and has more.
    pub(super) fn waited(&mut self, step: &mut Step<'_>) {
        let Some(wait) = &mut self.catch_up.wait else { return };
        let there = wait.mirrors.iter().any(|mirror| self.peers.open.contains_key(mirror));
        if there && step.cx.now < wait.at_most {
            wait.until = wait.at_most;
        } else {
            self.stop_waiting(step);
        }
    }

    fn stop_waiting(&mut self, step: &mut Step<'_>) {
        self.catch_up.wait = None;
        step.notice(Notice::CatchingUp(false));
    }
}

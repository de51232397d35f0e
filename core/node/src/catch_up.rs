//! Catch-up after downtime: reads wait until the node has received a mirror's entries.
//!
//! A mirror stays online while the members are offline, so it may have entries that this node has
//! never seen. After startup, and when a mirror reconnects after a long partition, the host
//! therefore holds back reads. They resume once the node has all entries that one mirror had at
//! some point since then. This module also ends the wait if the host reports all mirrors as
//! unreachable, after [`CATCH_UP_WAIT_MS`] if none is connected, and after [`CATCH_UP_WAIT_MAX_MS`]
//! in any case. Reads never wait in a store without mirrors.
//!
//! Syncing with a member does not end the wait, because that member may have been offline just as
//! long.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};
use quorate_store::membership::State;

use super::{CATCH_UP_WAIT_MAX_MS, CATCH_UP_WAIT_MS, LONG_CUT_MS, Node, Notice, Step};

/// A catch-up in progress, during which reads wait.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct Wait {
    /// The mirrors that are connected or may still be reachable.
    mirrors: BTreeSet<NodeId>,
    until: Time,
    max_until: Time,
    /// The mirror whose entries have all arrived, if any.
    synced_with: Option<NodeId>,
}

/// Tracks whether reads are waiting, and whether they must wait when a mirror reconnects.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct CatchUp {
    wait: Option<Wait>,
    /// The time since which no mirror has been connected.
    disconnected_since: Option<Time>,
}

impl CatchUp {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.wait.as_ref().map(|wait| wait.until)
    }
}

impl Node {
    /// Returns the mirrors that reads are waiting for. The list is empty if reads are not waiting.
    #[must_use]
    pub fn awaited_mirrors(&self) -> Vec<NodeId> {
        let wait = self.catch_up.wait.as_ref();
        wait.map_or_else(Vec::new, |wait| wait.mirrors.iter().copied().collect())
    }

    /// Starts waiting for the known mirrors. Called at startup.
    pub(super) fn start_catching_up(&mut self, step: &mut Step<'_>) {
        self.catch_up.disconnected_since = Some(step.cx.now);
        let mirrors =
            self.peers.contacts.keys().copied().filter(|node| self.is_mirror(node)).collect();
        self.wait_for(step, mirrors);
    }

    fn wait_for(&mut self, step: &mut Step<'_>, mirrors: BTreeSet<NodeId>) {
        if mirrors.is_empty() || self.mirror_mode {
            return;
        }
        let at_most = step.cx.now.after_ms(CATCH_UP_WAIT_MAX_MS);
        let until = step.cx.now.after_ms(CATCH_UP_WAIT_MS);
        self.catch_up.wait = Some(Wait { mirrors, until, max_until: at_most, synced_with: None });
        step.notice(Notice::CatchingUp(true));
    }

    pub(super) fn is_mirror(&self, node: &NodeId) -> bool {
        let member = self.store.as_ref().and_then(|store| store.membership().get(node));
        *node != self.id() && member.is_some_and(|member| member.state == State::Mirror)
    }

    /// Handles a newly connected peer. Returns whether reads are waiting for its entries.
    pub(super) fn catch_up_on_connect(&mut self, step: &mut Step<'_>, peer: NodeId) -> bool {
        if !self.is_mirror(&peer) {
            return false;
        }
        let cut = self.catch_up.disconnected_since.take();
        match &mut self.catch_up.wait {
            Some(wait) => drop(wait.mirrors.insert(peer)),
            None if cut.is_some_and(|since| since.after_ms(LONG_CUT_MS) <= step.cx.now) => {
                self.wait_for(step, BTreeSet::from([peer]));
            }
            None => {}
        }
        self.catch_up.wait.is_some()
    }

    /// Handles a disconnected peer, and notes the time if it was the last connected mirror.
    pub(super) fn catch_up_on_disconnect(&mut self, step: &mut Step<'_>, peer: NodeId) {
        if self.is_mirror(&peer) && !self.peers.open.keys().any(|peer| self.is_mirror(peer)) {
            self.catch_up.disconnected_since = Some(step.cx.now);
        }
    }

    /// Handles a peer that could not be reached at any of its known addresses.
    pub(super) fn unreachable(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let Some(wait) = &mut self.catch_up.wait else { return };
        if !self.peers.open.contains_key(&peer)
            && wait.mirrors.remove(&peer)
            && wait.mirrors.is_empty()
        {
            self.stop_waiting(step);
        }
    }

    /// Records that this node has all entries that `peer` had at some point since it connected.
    pub(super) fn catch_up_on_synced(&mut self, peer: NodeId) {
        if let Some(wait) = &mut self.catch_up.wait
            && wait.mirrors.contains(&peer)
        {
            wait.synced_with = Some(peer);
        }
    }

    /// Resumes reads once a mirror's entries have all arrived and been decrypted.
    pub(super) fn resume_reads_if_caught_up(&mut self, step: &mut Step<'_>) {
        let has_synced = self.catch_up.wait.as_ref().is_some_and(|wait| wait.synced_with.is_some());
        if has_synced && !self.is_opening() {
            self.stop_waiting(step);
        }
    }

    /// Handles the catch-up timeout. Extends the wait to its maximum if a mirror is connected, and
    /// otherwise ends it.
    pub(super) fn on_catch_up_timeout(&mut self, step: &mut Step<'_>) {
        let Some(wait) = &mut self.catch_up.wait else { return };
        let is_connected = wait.mirrors.iter().any(|mirror| self.peers.open.contains_key(mirror));
        if is_connected && step.cx.now < wait.max_until {
            wait.until = wait.max_until;
        } else {
            self.stop_waiting(step);
        }
    }

    fn stop_waiting(&mut self, step: &mut Step<'_>) {
        self.catch_up.wait = None;
        step.notice(Notice::CatchingUp(false));
    }
}

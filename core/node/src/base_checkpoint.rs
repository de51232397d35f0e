//! Base checkpoint exchange: a peer with an older base checkpoint is sent the newer one.
//!
//! **Replies must not amplify.** A store's base may consist of several checkpoints, and all of them
//! are sent. If each were answered with all of the receiver's checkpoints, two such stores would
//! exchange a growing number of messages forever. A peer that explicitly reports its base is
//! therefore always answered. A peer that only appears to be behind is sent the base once per link
//! and per new base checkpoint.

use alloc::boxed::Box;
use alloc::vec::Vec;

use quorate_machine::NodeId;
use quorate_store::checkpoint::{self, Certificate, Electorate, Retained, covers, root};
use quorate_store::hash::Hash;
use quorate_store::store::Readers;

use super::{
    Body, Disconnect, Event, Message, Node, Notice, ReadPurpose, RestRecord, Step, StoreRecord,
    WriteFence,
};

impl Node {
    /// Handles a stable checkpoint from a peer.
    pub(super) fn on_stable(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        certificate: Certificate,
    ) {
        if !self.validate_certificate(step, from, &certificate) {
            return;
        }
        let Some(store) = &self.store else { return };
        let (checkpoint, rest) = (&certificate.checkpoint, store.rest());
        let lacking = self.checkpoints.retained_missing;
        if covers(&rest.marks, &checkpoint.marks) && !lacking {
            // Send the newer base to a peer that is behind. The exchange ends there, because equal
            // marks have the same name.
            let same = covers(&checkpoint.marks, &rest.marks);
            if !same {
                self.send_base_once(step, from);
            }
            return;
        }
        self.compare_own_chain(step, &certificate);
        let Some(store) = &self.store else { return };
        let checkpoint = &certificate.checkpoint;
        // A checkpoint concurrent with the base needs a snapshot, because only nodes with its own
        // list can serve it.
        let diverges = !covers(&checkpoint.marks, &store.rest().marks);
        if lacking || diverges || !self.has_read(&certificate) {
            return self.request_snapshot(step, from, certificate);
        }
        let retained = store.lasting(&checkpoint.marks);
        if root(&retained) != checkpoint.root {
            // A node that cannot decrypt all entries, such as a mirror, gets the retained entries
            // from one that can.
            return self.request_snapshot(step, from, certificate);
        }
        let founder = store.founding().founder;
        if certificate.is_stable(&Electorate::of(founder, &checkpoint.marks, &retained)) {
            self.apply_checkpoint(step, certificate, None);
        } else {
            self.disconnect(step, from, Disconnect::Malformed);
        }
    }

    /// Returns whether this node has all entries that a checkpoint covers, and has decrypted both
    /// those and the entries of its base.
    fn has_read(&self, certificate: &Certificate) -> bool {
        let (marks, Some(store)) = (&certificate.checkpoint.marks, &self.store) else {
            return false;
        };
        let both = checkpoint::together(&store.rest().marks, marks);
        store.holds(marks) && store.readers_of(&both) == Readers::This
    }

    /// Handles a checkpoint whose snapshot no peer sends. Applies it anyway if this node has all
    /// the entries that it covers. Otherwise starts over by asking the peers for their current
    /// base.
    pub(super) fn do_without_snapshot(&mut self, step: &mut Step<'_>, certificate: Certificate) {
        let (marks, Some(store)) = (&certificate.checkpoint.marks, &self.store) else { return };
        let is_complete = !self.checkpoints.retained_missing && self.has_read(&certificate);
        let electorate = || Electorate::of(store.founding().founder, marks, &store.lasting(marks));
        if is_complete && certificate.is_stable(&electorate()) {
            self.apply_checkpoint(step, certificate, None);
        } else {
            self.broadcast_base(step, None);
        }
    }

    /// Marks the disk as suspect if a majority of members has signed a checkpoint with more of this
    /// node's chain than the node has.
    pub(super) fn compare_own_chain(&mut self, step: &mut Step<'_>, certificate: &Certificate) {
        let Some(store) = &self.store else { return };
        let (me, members) = (store.own_key(), store.membership());
        let active = members.iter().filter(|(node, _)| members.is_active(node)).count();
        let signers =
            certificate.signatures.iter().filter(|(by, _)| members.is_current(by)).count();
        let confirmed = checkpoint::height(&certificate.checkpoint.marks, &me);
        let more = confirmed > store.tip(&me).height && 2 * signers > active;
        if more && self.own.fence == WriteFence::Whole {
            self.stop_voting(step);
            self.suspect(step);
        }
    }

    /// Returns the hash that identifies this node's base checkpoint, or zero if it has none.
    #[must_use]
    pub fn rests_on(&self) -> Hash {
        let store = self.store.as_ref().filter(|_| !self.checkpoints.retained_missing);
        store.map_or(Hash::ZERO, |store| checkpoint::name(&store.rest().marks))
    }

    /// Sends all certificates of this node's base checkpoint to a peer with a different base.
    pub(super) fn send_base(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let on = self.rests_on();
        let Some(store) = &self.store else { return };
        // The peer may have disconnected while a page was being read for it.
        if !self.peers.open.contains_key(&peer) {
            return;
        }
        self.checkpoints.base_sent.insert(peer, on);
        if store.rest().certificates.is_empty() || self.checkpoints.retained_missing {
            let message = checkpoint::Message::Rests(Hash::ZERO);
            return step.fx.send(peer, Message::Checkpoint(message));
        }
        for certificate in &store.rest().certificates {
            let stable = checkpoint::Message::Stable(certificate.clone());
            step.fx.send(peer, Message::Checkpoint(stable));
        }
    }

    /// Sends the base checkpoint to a peer that appears to be behind, unless it was already sent on
    /// this link.
    pub(super) fn send_base_once(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let is_sent = self.checkpoints.base_sent.get(&peer) == Some(&self.rests_on());
        if !is_sent {
            self.send_base(step, peer);
        }
    }

    /// Sends a peer the base checkpoint's name and the pending proposal, if it may have missed
    /// them. Called when the peer connects and after each sync.
    pub(super) fn resend_checkpoint_state(&self, step: &mut Step<'_>, peer: NodeId) {
        let on = self.rests_on();
        let peer_base = self.checkpoints.peers.get(&peer).copied().unwrap_or(Hash::ZERO);
        if on != peer_base || self.checkpoints.retained_missing {
            let message = checkpoint::Message::Rests(on);
            step.fx.send(peer, Message::Checkpoint(message));
        }
        if let Some(pending) = &self.checkpoints.pending
            && !self.checkpoints.peers.contains_key(&peer)
        {
            let proposed = checkpoint::Message::Proposed(pending.certificate.clone());
            step.fx.send(peer, Message::Checkpoint(proposed));
        }
    }

    pub(super) fn checkpoint_peer_closed(&mut self, step: &mut Step<'_>, peer: NodeId) {
        self.checkpoints.peers.remove(&peer);
        self.checkpoints.base_sent.remove(&peer);
        self.checkpoints.asked.remove(&peer);
        // On a new link, the peer would take such a page for the answer to another request.
        for (_, reading) in self.reads.in_progress.values_mut() {
            if matches!(reading, ReadPurpose::Snapshot { peer: to, .. } if *to == peer) {
                *reading = ReadPurpose::Abandoned;
            }
        }
        if self.checkpoints.snapshot.as_ref().is_some_and(|snapshot| snapshot.from == peer) {
            self.retry_snapshot_with_next_peer(step);
        }
    }

    /// Applies a stable checkpoint as the base. It becomes durable with a single record, which
    /// replaces the store's first record in the log. Records are deleted only after that.
    pub(super) fn apply_checkpoint(
        &mut self,
        step: &mut Step<'_>,
        certificate: Certificate,
        retained: Option<Vec<Retained>>,
    ) {
        let me = self.id();
        self.keep_lists(step, &certificate, retained.as_deref());
        let Some(store) = &mut self.store else { return };
        let checkpoint = &certificate.checkpoint;
        let absent = checkpoint.absent.iter().any(|key| store.is_own(key));
        let digest = checkpoint.digest();
        let mut outcomes = Vec::new();
        store.rest_on(certificate, retained, step.cx.wall, &mut outcomes);
        let mut lasting: Vec<(u64, Vec<u16>)> =
            store.retained(None).map(|(position, _, ops)| (position, ops.to_vec())).collect();
        lasting.sort_unstable();
        let named = self.peers.contacts.values().filter(|(_, position)| position.is_none());
        let record = RestRecord {
            founding: store.founding(),
            contacts: named.map(|(contact, _)| contact.clone()).collect(),
            certificates: store.rest().certificates.clone(),
            lasting,
        };
        let (position, wall) = (self.log.founded_at, step.cx.wall);
        let body = Body::Rest(Box::new(record));
        let record = StoreRecord { position, wall, body };
        step.fx.emit(Event::Replace(record));
        self.checkpoints.retained_missing = false;
        self.drop_overtaken_snapshot();
        step.notice(Notice::Pruned { checkpoint: digest, absent });
        self.apply_outcomes(step, outcomes, me);
        // Transfers and reads in progress refer to entries that have been pruned.
        self.exchange.transfer.begin_anew();
        for (ticket, read) in core::mem::take(&mut self.reads.in_progress) {
            match read.1 {
                ReadPurpose::Snapshot { root, .. }
                    if self.checkpoints.retained_lists.list(&root, None).is_some() =>
                {
                    self.reads.in_progress.insert(ticket, read);
                }
                ReadPurpose::Snapshot { peer, .. } => self.send_base(step, peer),
                ReadPurpose::Sealed => self.restart_decryption(),
                ReadPurpose::Page { .. }
                | ReadPurpose::News { .. }
                | ReadPurpose::Story { .. }
                | ReadPurpose::Proof { .. }
                | ReadPurpose::Abandoned => {}
            }
        }
        self.checkpoints.needs_evaluation = true;
        let message = checkpoint::Message::Rests(self.rests_on());
        self.broadcast_checkpoint_message(step, None, &message);
        let open: Vec<NodeId> = self.peers.open.keys().copied().collect();
        open.into_iter().for_each(|peer| self.ask_own_tip(step, peer));
        self.sync_soon(step);
    }
}

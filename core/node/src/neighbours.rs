//! Whom this node stays linked to in a large mesh: what its [overlay](quorate_mesh::overlay) asks for, and who stays anyhow.
//!
//! In a small one all members are linked, and the host keeps dialling each. In a large one the overlay says whom to dial, and
//! the host does so until the link is lost, or not needed any more. Peers of before there was an overlay stay linked as
//! they come. So do those of this node's cluster, who have to hear each other.

use alloc::vec::Vec;

use quorate_machine::{Input, NodeId};
use quorate_mesh::handshake::feature;
use quorate_mesh::overlay;
use quorate_mesh::spread::distance::MANY;

use super::{Contact, Event, Node, Step};

impl Node {
    /// Whether a link to `peer` is for the overlay to end.
    fn is_neighbour(&self, peer: &NodeId) -> bool {
        self.children.handshake.knows(*peer, feature::OVERLAY) && !self.stays(peer)
    }

    /// Whether this node always keeps a link to `peer`.
    pub(super) fn stays(&self, peer: &NodeId) -> bool {
        self.children.cluster.counts(peer)
    }

    /// The members are known, or have changed: perhaps they are too many now to be linked to all, or not any more.
    pub(super) fn size_up(&mut self, step: &mut Step<'_>) {
        self.exchange.spread.counted(1 + self.others().take(MANY).count());
        let large = self.is_large();
        if large == self.children.overlay.is_large() {
            return;
        }
        let contacts: Vec<Contact> = self.contacts().cloned().collect();
        for contact in contacts {
            bug!(shrunk_meshes_dial_nobody => if !large { break });
            let node = contact.node;
            if large {
                let met = overlay::Command::Met(contact.clone());
                self.feed_overlay(step, Input::Command(met));
            }
            step.fx.emit(if !large || self.stays(&node) || self.is_mirror(&node) {
                Event::Dial { contact, told_by: None }
            } else {
                Event::Undial(node)
            });
        }
        self.feed_overlay(step, Input::Command(overlay::Command::Large(large)));
    }

    /// A member listens there, whom this node has not met.
    pub(super) fn meet(&mut self, step: &mut Step<'_>, contact: Contact) {
        if self.is_large() && !self.stays(&contact.node) {
            self.feed_overlay(step, Input::Command(overlay::Command::Met(contact)));
        } else {
            step.fx.emit(Event::Dial { contact, told_by: None });
        }
    }

    /// The cluster has changed, or somebody of it is not reached: its nodes hear each other, however many members there are.
    pub(super) fn dial_voters(&self, step: &mut Step<'_>) {
        bug!(voters_are_left_to_the_overlay => return);
        if self.children.overlay.is_large() {
            for contact in self.contacts().filter(|contact| self.stays(&contact.node)) {
                step.fx.emit(Event::Dial { contact: contact.clone(), told_by: None });
            }
        }
    }

    /// A peer is there, and may listen somewhere.
    pub(super) fn neighbour_opened(&mut self, step: &mut Step<'_>, peer: NodeId) {
        if self.is_neighbour(&peer) {
            self.feed_overlay(step, Input::Link { peer, up: true });
        }
    }

    /// A peer says something about who is whose neighbour. Addresses that are of no use here are left out.
    pub(super) fn shuffled(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        mut message: overlay::Message,
    ) {
        // Whoever reads a long value over this link cannot do without it; nor, mostly, can a tree.
        if let overlay::Message::Part { full } = message
            && (self.children.content.uses(&from, step.cx.now)
                || !full && self.exchange.spread.relies_on(&from))
        {
            return;
        }
        if let overlay::Message::Shuffle { contacts } | overlay::Message::Shuffled { contacts } =
            &mut message
        {
            let handshake = &self.children.handshake;
            contacts.retain(|contact| handshake.leads_there(from, &contact.address));
        }
        self.feed_overlay(step, Input::Message { from, message });
    }

    pub(super) fn neighbours_change(&mut self, step: &mut Step<'_>, event: overlay::Event) {
        match event {
            overlay::Event::Dial(contact) => {
                let node = contact.node;
                let member = self.store.as_ref().is_some_and(|it| it.membership().may_hold(&node));
                if member && !self.peers.open.contains_key(&node) {
                    step.fx.emit(Event::Dial { contact, told_by: None });
                } else {
                    let forget = overlay::Command::Forget(node);
                    self.feed_overlay(step, Input::Command(forget));
                }
            }
            overlay::Event::Undial(peer) if !self.stays(&peer) => {
                step.fx.emit(Event::Undial(peer));
            }
            overlay::Event::Release(peer) if !self.stays(&peer) => {
                self.close(step, peer);
                step.fx.emit(Event::Release(peer));
            }
            overlay::Event::Measured(peer, rtt_us) => self.exchange.spread.measured(&peer, rtt_us),
            overlay::Event::Undial(_) | overlay::Event::Release(_) => {}
        }
    }
}

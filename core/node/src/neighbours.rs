//! Connections in a large mesh: the neighbours that the [overlay](quorate_mesh::overlay) selects,
//! and the peers that always stay connected.
//!
//! In a small mesh all members are connected, and the host keeps dialling each. In a large mesh the
//! overlay decides which peers to dial, and the host dials them until the link is lost or no longer
//! needed. Links to the members of this node's cluster are left open, because they must be able to
//! reach each other.

use alloc::vec::Vec;

use quorate_machine::{Input, NodeId};
use quorate_mesh::gossip::distance::MANY;
use quorate_mesh::handshake::MAX_ADDRESS;
use quorate_mesh::overlay;

use super::{Contact, Event, Message, Node, Step};

/// Number of times that a [`Message::Seek`] is relayed, which exceeds the diameter of any mesh.
const SEEK_HOPS: u8 = 16;
/// Minimum time between two of them from one node, in milliseconds.
const SEEK_PAUSE_MS: u64 = 500;

impl Node {
    /// Returns whether the overlay manages the link to `peer`, and may therefore close it.
    fn is_neighbour(&self, peer: &NodeId) -> bool {
        !self.always_connected(peer) && self.peers.newcomer != Some(*peer)
    }

    /// Returns whether this node always maintains a link to `peer`.
    pub(super) fn always_connected(&self, peer: &NodeId) -> bool {
        self.children.cluster.counts(peer)
    }

    /// Switches between small-mesh and large-mesh mode if needed. Called when the membership is
    /// loaded or changes.
    pub(super) fn update_mesh_size(&mut self, step: &mut Step<'_>) {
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
            step.fx.emit(if !large || self.always_connected(&node) || self.is_mirror(&node) {
                Event::Dial { contact, told_by: None }
            } else {
                Event::Undial(node)
            });
        }
        self.feed_overlay(step, Input::Command(overlay::Command::Large(large)));
    }

    /// Handles the address of a member that this node has not yet connected to.
    pub(super) fn meet(&mut self, step: &mut Step<'_>, contact: Contact) {
        if self.is_large() && !self.always_connected(&contact.node) {
            self.feed_overlay(step, Input::Command(overlay::Command::Met(contact)));
        } else {
            step.fx.emit(Event::Dial { contact, told_by: None });
        }
    }

    /// In a large mesh, dials all members of this node's cluster. Called when the cluster's
    /// membership or health changes.
    pub(super) fn dial_voters(&self, step: &mut Step<'_>) {
        if self.children.overlay.is_large() {
            for contact in self.contacts().filter(|contact| self.always_connected(&contact.node)) {
                step.fx.emit(Event::Dial { contact: contact.clone(), told_by: None });
            }
        }
    }

    /// In a large mesh, connects a node that is to join this node's cluster, but is no neighbour. Only
    /// the nodes that it has been connected to know its address, so it may have to be asked to dial.
    pub(super) fn dial_newcomer(&mut self, step: &mut Step<'_>, node: NodeId) {
        if !self.children.overlay.is_large() {
            return;
        }
        self.peers.newcomer = Some(node);
        if let Some(contact) = self.contacts().find(|contact| contact.node == node) {
            step.fx.emit(Event::Dial { contact: contact.clone(), told_by: None });
        } else if let Some(address) = self.config.address.clone() {
            let by = Contact { node: self.id(), address };
            self.flood_seek(step, by.node, node, by, SEEK_HOPS);
        }
    }

    pub(super) fn on_seek(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        node: NodeId,
        by: Contact,
        hops: u8,
    ) {
        let is_member = self.store.as_ref().is_some_and(|it| it.membership().is_active(&by.node));
        let is_usable = by.address.len() <= MAX_ADDRESS
            && self.children.handshake.leads_there(from, &by.address);
        if !is_member || !is_usable || by.node == self.id() {
            return;
        }
        if node == self.id() {
            step.fx.emit(Event::Dial { contact: by, told_by: Some(from) });
        } else if let Some(hops) = hops.min(SEEK_HOPS).checked_sub(1) {
            self.flood_seek(step, from, node, by, hops);
        }
    }

    fn flood_seek(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        node: NodeId,
        by: Contact,
        hops: u8,
    ) {
        if step.cx.now < self.peers.seeks_from {
            return;
        }
        self.peers.seeks_from = step.cx.now.after_ms(SEEK_PAUSE_MS);
        let handshake = &self.children.handshake;
        for &peer in self.peers.open.keys().filter(|peer| ![from, by.node].contains(peer)) {
            if handshake.leads_there(peer, &by.address) {
                step.fx.send(peer, Message::Seek { node, by: by.clone(), hops });
            }
        }
    }

    /// Notifies the overlay of a newly connected peer, if the overlay manages that link.
    pub(super) fn neighbour_opened(&mut self, step: &mut Step<'_>, peer: NodeId) {
        if self.is_neighbour(&peer) {
            self.feed_overlay(step, Input::Link { peer, up: true });
        }
    }

    /// Passes a peer's message to the overlay, after removing addresses that are unusable from this
    /// node.
    pub(super) fn on_overlay_message(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        mut message: overlay::Message,
    ) {
        // Refuse to drop a link that carries a blob transfer. Also refuse if a broadcast tree uses
        // it, unless the peer has no free slots.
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

    pub(super) fn on_overlay_event(&mut self, step: &mut Step<'_>, event: overlay::Event) {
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
            overlay::Event::Undial(peer) if !self.always_connected(&peer) => {
                step.fx.emit(Event::Undial(peer));
            }
            overlay::Event::Release(peer) if !self.always_connected(&peer) => {
                self.close(step, peer);
                step.fx.emit(Event::Release(peer));
            }
            overlay::Event::Measured(peer, rtt_us) => self.exchange.spread.measured(&peer, rtt_us),
            overlay::Event::Undial(_) | overlay::Event::Release(_) => {}
        }
    }
}

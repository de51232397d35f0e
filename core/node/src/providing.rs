//! Finding blobs in a large mesh: connects blob transfer to the
//! [providers](quorate_mesh::providers) protocol.
//!
//! If no neighbour has a blob, the reader's node connects to a provider, which then becomes an
//! ordinary neighbour. Mirrors do not take part, because provider announcements are not encrypted.

use alloc::vec::Vec;

use quorate_content as content;
use quorate_machine::{Input, NodeId};
use quorate_mesh::{overlay, providers};
use quorate_store::hash::Hash;
use quorate_store::membership::State;

use super::{Contact, Event, Node, Step};

impl Node {
    /// Returns the state of blob transfers.
    #[doc(hidden)]
    #[must_use]
    pub fn content(&self) -> &content::Content {
        &self.children.content
    }

    /// Iterates over the latest provider announcement of each member that has made one recently.
    pub fn announcements(&self) -> impl Iterator<Item = &providers::Announcement> {
        self.children.providers.announcements()
    }

    /// Gives the providers protocol this node's store ID and address. Called when either changes.
    pub(super) fn configure_providers(&mut self, step: &mut Step<'_>) {
        let Some(store) = self.store.as_ref().filter(|_| !self.mirror_mode) else { return };
        let command = providers::Command::Place(store.id(), self.config.address.clone());
        self.feed_providers(step, Input::Command(command));
    }

    pub(super) fn provider_opened(&mut self, step: &mut Step<'_>, peer: NodeId) {
        if !self.mirror_mode && !self.is_mirror(&peer) {
            self.feed_providers(step, Input::Link { peer, up: true });
        }
    }

    /// Handles a membership change: drops the announcements of former members, and stops sending
    /// announcements to peers that turn out to be mirrors.
    pub(super) fn drop_ineligible_providers(&mut self, step: &mut Step<'_>) {
        let announced = self.announcements().map(|announcement| announcement.node);
        for node in announced.filter(|node| !self.may_provide(node)).collect::<Vec<_>>() {
            self.feed_providers(step, Input::Command(providers::Command::Forget(node)));
        }
        for peer in
            self.peers.open.keys().copied().filter(|peer| self.is_mirror(peer)).collect::<Vec<_>>()
        {
            self.feed_providers(step, Input::Link { peer, up: false });
        }
    }

    pub(super) fn provide(&mut self, step: &mut Step<'_>, command: providers::Command) {
        // A small mesh needs no announcements, because a reader queries all peers.
        if self.children.overlay.is_large() || !matches!(command, providers::Command::Provide(_)) {
            self.feed_providers(step, Input::Command(command));
        }
    }

    pub(super) fn on_providers_message(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        message: providers::Message,
    ) {
        if let providers::Message::Told { announcement, .. } = &message
            && !self.may_provide(&announcement.node)
        {
            return;
        }
        self.feed_providers(step, Input::Message { from, message });
    }

    pub(super) fn on_providers_event(&mut self, step: &mut Step<'_>, event: providers::Event) {
        match event {
            providers::Event::Provided(content, contact)
                if self.children.content.seeks(&content) =>
            {
                self.visit(step, contact);
            }
            providers::Event::Sought(content) if self.children.content.keeps(&content) => {
                let has = providers::Command::Has(content, self.others().count());
                self.feed_providers(step, Input::Command(has));
            }
            providers::Event::Provided(..) | providers::Event::Sought(_) => {}
        }
    }

    pub(super) fn on_content_command(&mut self, step: &mut Step<'_>, command: content::Command) {
        match command {
            content::Command::Afar(_) if !self.children.overlay.is_large() => return,
            content::Command::Keeps { content, keeps: false } => {
                self.feed_providers(step, Input::Command(providers::Command::Withdraw(content)));
            }
            _ => {}
        }
        self.feed_content(step, Input::Command(command));
    }

    pub(super) fn on_content_event(&mut self, step: &mut Step<'_>, event: content::Event) {
        match &event {
            content::Event::Got { readers, .. } => {
                self.counters.requested_blob_parts += readers.len() as u64;
                self.counters.shared_blob_parts += readers.len().saturating_sub(1) as u64;
            }
            content::Event::Wrong { .. } => self.counters.invalid_blob_parts += 1,
            _ => {}
        }
        match event {
            content::Event::Seek { content, again } => self.seek(step, content, again),
            // Blob events do not depend on the log, so they need not wait for it to be durable.
            event => step.fx.emit_now(Event::Content(event)),
        }
    }

    /// Connects to a random known provider of a blob that no neighbour has. Also queries the mesh
    /// for providers if none is known, or on a retry, since the previous one may be down.
    fn seek(&mut self, step: &mut Step<'_>, content: Hash, again: bool) {
        let is_away =
            |it: &Contact| it.node != step.cx.me && !self.peers.open.contains_key(&it.node);
        let mut providers: Vec<Contact> =
            self.children.providers.of(content).filter(is_away).collect();
        let drawn = step.cx.entropy.checked_rem(providers.len() as u64);
        if again || drawn.is_none() {
            self.feed_providers(step, Input::Command(providers::Command::Seek(content)));
        }
        if let Some(drawn) = drawn {
            self.visit(step, providers.swap_remove(drawn as usize));
        }
    }

    fn visit(&mut self, step: &mut Step<'_>, contact: Contact) {
        if !contact.address.is_empty() {
            self.feed_overlay(step, Input::Command(overlay::Command::Visit(contact)));
        }
    }

    fn may_provide(&self, node: &NodeId) -> bool {
        let member = self.store.as_ref().and_then(|store| store.membership().get(node));
        member.is_some_and(|member| member.state == State::Active)
    }
}

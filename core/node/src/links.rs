//! Peer connections: admitting peers after the handshake, tracking their addresses, and
//! disconnecting them.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::cow::CowMap;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{Input, NodeId, Time, WallTime};
use quorate_mesh::gossip::News;
use quorate_mesh::handshake::{self, Reason, feature};
use quorate_mesh::{detector, overlay, sync};
use quorate_store::hash::Hash;
use quorate_store::invitation::Invitation;
use quorate_store::membership::State;
use quorate_store::store::{Founding, Store};

use super::sampling::sample_contacts;
use super::{
    Body, Contact, Disconnect, Event, JoinError, MAX_CONTACTS, MAX_CONTACTS_SENT, MAX_FORGERIES,
    Message, Node, Notice, STRIKES_MS, Step, WriteFence,
};

/// Maximum number of peers whose disconnect reasons are remembered.
const MAX_RECENT_DISCONNECTS: usize = 32;
quorate_machine::limit!(MAX_RECENT_DISCONNECTS: usize, 2..=8);

/// The connected peers and the known peer addresses.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Peers {
    /// The peers that are connected and admitted.
    pub(super) open: SortedMap<NodeId, Peer>,
    /// Members' addresses, each with the position of its log record. Addresses from the invitation
    /// ticket have no position.
    pub(super) contacts: CowMap<NodeId, (Contact, Option<u64>)>,
    /// The peers to which the node no longer connects, each with the log position of that decision.
    pub(super) parted: BTreeMap<NodeId, u64>,
    /// The peers to trust while the store's membership is unknown.
    pub(super) bootstrap: BTreeSet<NodeId>,
    /// Addresses learned from peers before the membership was known: how many were dialled, and the
    /// deferred ones with the peer that sent each.
    pub(super) early: (usize, SortedMap<NodeId, (Contact, NodeId)>),
    /// The invitation that this node presents to peers that do not know it yet.
    pub(super) invitation: Invitation,
    /// The log position of the invitation's record.
    pub(super) invited_at: Option<u64>,
    /// Counts of invalid signatures per sender. The counts survive a disconnect.
    pub(super) forgeries: SortedMap<NodeId, Strikes>,
    /// Number of closed connections, by reason.
    pub(super) disconnected: BTreeMap<Disconnect, u64>,
    /// The most recently disconnected peers, with reason and time, oldest first.
    pub(super) recent_disconnects: VecDeque<(NodeId, Disconnect, WallTime)>,
    /// The peers that have rejected this node as removed. Cleared when one of them accepts it as a
    /// member again. Holds at most [`MAX_RECENT_DISCONNECTS`] peers.
    pub(super) rejected_as_removed_by: BTreeSet<NodeId>,
    /// The end of the grace period for removed members whose votes the cluster is still removing.
    pub(super) removal_grace_until: Option<Time>,
    /// The node that this leader was last asked to add without having a link to it.
    pub(super) newcomer: Option<NodeId>,
    /// The time before which no further [`Message::Seek`] is sent. This also drops its duplicates.
    pub(super) seeks_from: Time,
    /// On a mirror, the nodes that have a lease on the store.
    pub(super) owners: Vec<NodeId>,
    /// On a mirror, the expulsions that each open peer has reported and that are not applied yet.
    pub(super) reported_ends: SortedMap<NodeId, SortedMap<NodeId, u64>>,
    /// Whether those reports, the owners or the members have changed in this step.
    pub(super) are_reports_due: bool,
}

/// The state of an open peer.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Peer {
    /// The invitation that the peer presented, if it is not yet known here as a member.
    pub(super) invitation: Invitation,
    /// Count of entries from the peer that an honest peer would not send.
    pub(super) strikes: Strikes,
    /// Whether this node has received all entries that the peer had at some point since it
    /// connected.
    pub(super) received_all: bool,
    /// Whether the peer's current transfer has delivered any new entry.
    pub(super) transfer_brought_new: bool,
    /// Whether the peer knows which of its entries this node is missing.
    pub(super) knows_our_tips: bool,
    /// Whether, at some point since it connected, the peer had no entry that this node was missing.
    pub(super) had_nothing_new: bool,
    /// Whether the peer is out of space and accepts no more entries.
    pub(super) full: bool,
    /// How often the fork proofs of members' keys were repeated since the membership last changed.
    pub(super) proofs_sent: u8,
    /// The expulsions that the peer, a mirror, has confirmed since it connected.
    pub(super) confirmed_ends: SortedMap<NodeId, u64>,
}

/// A count of a peer's offences, which expires after [`STRIKES_MS`].
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Strikes {
    pub(super) count: u32,
    pub(super) since: Time,
}

impl Strikes {
    /// Records an offence and returns the new count.
    pub(super) fn add(&mut self, now: Time) -> u32 {
        if self.is_over(now) {
            *self = Strikes { count: 0, since: now };
        }
        self.count += 1;
        self.count
    }

    pub(super) fn is_over(&self, now: Time) -> bool {
        self.since.after_ms(STRIKES_MS) <= now
    }
}

impl Node {
    /// Creates a new store with this node as its founder.
    pub(super) fn found(&mut self, step: &mut Step<'_>) {
        if self.store.is_some() {
            return;
        }
        let mut nonce = [0; 16];
        rand_core::Rng::fill_bytes(&mut step.cx.random("founding"), &mut nonce);
        let founding = Founding { founder: self.id(), nonce };
        self.begin(step, founding, Vec::new());
    }

    /// Joins another store, replacing this node's empty one. If the node is already joining that
    /// store, retries with the new ticket's contacts.
    pub(super) fn join(
        &mut self,
        step: &mut Step<'_>,
        founding: Founding,
        contacts: Vec<Contact>,
        invitation: Invitation,
    ) -> Result<Hash, JoinError> {
        let joined = match &self.store {
            Some(store) if store.id() == founding.store() => {
                if self.is_known() {
                    return Err(JoinError::AlreadyJoined);
                }
                true
            }
            Some(store) if store.held() > 0 => {
                return Err(JoinError::HasEntries { entries: store.held() });
            }
            _ => false,
        };
        // Set the invitation before any new handshake starts.
        self.peers.invitation = invitation.clone();
        self.show_invitation(step);
        if joined {
            for contact in contacts {
                step.fx.emit(Event::Dial { contact: contact.clone(), told_by: None });
                self.record_address(step, contact);
            }
        } else {
            let open: Vec<NodeId> = self.peers.open.keys().copied().collect();
            open.into_iter().for_each(|peer| self.close(step, peer));
            self.reject_queued_writes(step);
            self.begin(step, founding, contacts);
        }
        if !invitation.entries().is_empty() {
            let position = self.next_position();
            self.persist(step, position, Body::Invitation(invitation));
            self.peers.invited_at = Some(position);
        }
        Ok(founding.store())
    }

    /// Includes this node's invitation in all future handshakes.
    pub(super) fn show_invitation(&mut self, step: &mut Step<'_>) {
        let extension = handshake::Command::Extension(self.peers.invitation.encode());
        self.feed_handshake(step, Input::Command(extension));
    }

    fn begin(&mut self, step: &mut Step<'_>, founding: Founding, contacts: Vec<Contact>) {
        let position = self.log.logged;
        self.log.founded_at = position;
        let body = Body::Founding { founding, contacts: contacts.clone() };
        self.persist(step, position, body);
        self.adopt(founding, contacts.clone());
        self.own.fence =
            match (self.own.fence, founding.founder == self.id() && contacts.is_empty()) {
                (WriteFence::Suspect, _) => WriteFence::Suspect,
                (_, true) => WriteFence::Whole,
                (_, false) => WriteFence::Joining,
            };
        let network = handshake::Command::Network(founding.store());
        self.feed_handshake(step, Input::Command(network));
        self.configure_providers(step);
        for contact in contacts {
            step.fx.emit(Event::Dial { contact, told_by: None });
        }
    }

    /// Creates the in-memory store from its genesis record, either on joining or during log replay.
    pub(super) fn adopt(&mut self, founding: Founding, contacts: Vec<Contact>) {
        let store = Store::new(self.id(), founding, self.config.verify, self.log.logged);
        self.store = Some(store.read_by(self.config.identity.clone()));
        self.add_ticket_contacts(contacts);
    }

    /// Trusts and remembers the contacts from the invitation ticket.
    pub(super) fn add_ticket_contacts(&mut self, contacts: Vec<Contact>) {
        self.peers.bootstrap.extend(contacts.iter().map(|contact| contact.node));
        for contact in contacts {
            self.remember(contact, None);
        }
    }

    /// Allows `peer` to connect while the membership is not yet known.
    pub(super) fn trust(&mut self, peer: NodeId) {
        if self.peers.bootstrap.len() < MAX_CONTACTS {
            self.peers.bootstrap.insert(peer);
        }
    }

    /// Remembers a node's address, stored in the record at `position`, and marks the previous
    /// address record as obsolete.
    pub(super) fn remember(&mut self, contact: Contact, position: Option<u64>) {
        if self.peers.contacts.len() < MAX_CONTACTS
            || self.peers.contacts.contains_key(&contact.node)
        {
            if position.is_some() {
                self.log.obsolete.extend(self.peers.parted.remove(&contact.node));
            }
            let before = self.peers.contacts.insert(contact.node, (contact, position));
            self.log.obsolete.extend(before.and_then(|(_, position)| position));
        }
    }

    pub(super) fn on_handshake_event(&mut self, step: &mut Step<'_>, event: handshake::Event) {
        match event {
            handshake::Event::Opened { peer, address, extension, .. } => {
                self.admit(step, peer, address, &extension);
            }
            handshake::Event::Closed { peer } => self.close(step, peer),
            handshake::Event::Refused { peer, reason } => {
                self.disconnect(step, peer, Disconnect::Refused(reason));
            }
            handshake::Event::RefusedBy { peer, reason } => {
                self.disconnect(step, peer, Disconnect::RefusedBy(reason));
                if reason == Reason::Removed {
                    if self.peers.rejected_as_removed_by.len() < MAX_RECENT_DISCONNECTS::get() {
                        self.peers.rejected_as_removed_by.insert(peer);
                    }
                    // Removal is permanent, so stop dialling this peer. A large mesh has many more
                    // that would reject this node.
                    self.feed_overlay(step, Input::Command(overlay::Command::Forget(peer)));
                }
            }
            handshake::Event::Failed { peer, .. } => {
                self.disconnect(step, peer, Disconnect::Silent);
            }
        }
    }

    /// Admits a peer after the handshake if it is a member or presents a valid invitation. While
    /// the membership is unknown, also admits the peers named in the invitation ticket.
    fn admit(
        &mut self,
        step: &mut Step<'_>,
        peer: NodeId,
        address: Option<String>,
        extension: &[u8],
    ) {
        let Some(store) = &self.store else { return };
        let mut invitation = Invitation::default();
        let trusted = self.trusts(&peer);
        if store.membership().get(&peer).is_none() {
            invitation = Invitation::decode(extension).unwrap_or_default();
        }
        let trusted = trusted || invitation.admits(&peer, store);
        let reason = match store.membership().get(&peer).map(|member| member.state) {
            // A node that forked its chain cannot write but is still a member. It is usually a
            // restored backup, and must connect to learn about the fork.
            Some(State::Active | State::Forked | State::Mirror) => None,
            None if trusted => None,
            Some(State::Removed) => Some(Reason::Removed),
            None => Some(Reason::NotAMember),
        };
        bug!(removed_voters_are_let_in => let reason = reason.filter(|_| !trusted));
        self.peers.forgeries.retain(|_, forgeries| !forgeries.is_over(step.cx.now));
        let forger = self.peers.forgeries.get(&peer).is_some_and(|of| of.count >= MAX_FORGERIES);
        let reason = reason.or_else(|| forger.then_some(Reason::Misbehaved));
        let is_too_old = !self.children.handshake.knows(peer, feature::REQUIRED);
        let reason = reason.or(is_too_old.then_some(Reason::TooOld));
        let reason = reason.or_else(|| self.key_refusal(&peer));
        if let Some(reason) = reason {
            let refuse = handshake::Command::Refuse { peer, reason };
            return self.feed_handshake(step, Input::Command(refuse));
        }
        let entries = invitation.entries().to_vec();
        self.peers.open.insert(peer, Peer { invitation, ..Peer::default() });
        self.peers.recent_disconnects.retain(|(other, ..)| *other != peer);
        self.report_expulsions(step, peer);
        self.exchange.spread.open(peer);
        self.exchange.transfer.open(peer);
        self.feed_detector(step, Input::Link { peer, up: true });
        self.feed_sync(step, Input::Link { peer, up: true });
        self.feed_gap(step, Input::Link { peer, up: true });
        self.cluster_link_opened(step, peer);
        self.feed_content(step, Input::Link { peer, up: true });
        self.provider_opened(step, peer);
        self.neighbour_opened(step, peer);
        self.send_contacts(step, peer);
        self.ask_own_tip(step, peer);
        if self.full.is_some() {
            step.fx.send(peer, Message::Full(true));
        }
        self.resend_checkpoint_state(step, peer);
        if self.catch_up_on_connect(step, peer) {
            self.feed_sync(step, Input::Command(sync::Command::Start { peer }));
        }
        if let Some(address) =
            address.filter(|address| self.children.handshake.leads_there(peer, address))
        {
            self.record_address(step, Contact { node: peer, address });
        }
        step.notice(Notice::Opened(peer));
        if !entries.is_empty() {
            // Ingest the invitation's entries like any others. No other connected peer may have
            // them.
            self.on_news(step, peer, News(entries));
        }
    }

    /// Returns whether this node is a member or mirror according to its own store.
    pub(super) fn is_member(&self) -> bool {
        let me = self.config.identity.id();
        self.store.as_ref().is_some_and(|store| store.membership().may_hold(&me))
    }

    /// Returns whether a member has rejected this node as removed, although the removal entry has
    /// not arrived here.
    #[must_use]
    pub fn is_said_to_be_removed(&self) -> bool {
        let member = |peer| self.store.as_ref()?.membership().get(peer);
        let counts = |peer| member(peer).is_none_or(|member| member.may_hold());
        self.is_member() && self.peers.rejected_as_removed_by.iter().any(counts)
    }

    /// Notes that `peer` is syncing with this node. If the peer had rejected this node as removed,
    /// that removal has been undone.
    pub(super) fn on_accepted_as_member(&mut self, peer: &NodeId) {
        if self.peers.rejected_as_removed_by.contains(peer) {
            self.peers.rejected_as_removed_by.clear();
        }
    }

    /// Returns whether this node is a current or former member according to its own store.
    pub(super) fn is_known(&self) -> bool {
        let me = self.config.identity.id();
        self.store.as_ref().is_some_and(|store| store.membership().get(&me).is_some())
    }

    /// Returns whether to admit `peer` although it is not a known member. That is so in three
    /// cases:
    ///
    /// - The membership is unknown or may be incomplete, and the peer was named by the ticket or
    ///   the operator, or was connected before.
    /// - The peer is in this node's cluster, whose leader admitted it as a member. Its admission
    ///   entry may not have arrived yet, and the inviter may be gone. Voters that rejected each
    ///   other for that reason could never elect another leader.
    /// - The peer has presented a valid invitation.
    fn trusts(&self, peer: &NodeId) -> bool {
        let knows_little = !self.is_member() || self.own.fence == WriteFence::Suspect;
        let met = || self.peers.bootstrap.contains(peer) || self.peers.contacts.contains_key(peer);
        let invited = || {
            let invited = self.peers.open.get(peer).map(|peer| &peer.invitation);
            invited
                .zip(self.store.as_ref())
                .is_some_and(|(invited, store)| invited.admits(peer, store))
        };
        knows_little && met() || self.children.cluster.counts(peer) || invited()
    }

    /// Returns whether the cluster accepts messages from the open peer `peer`.
    pub(super) fn may_coordinate(&self, peer: &NodeId) -> bool {
        let membership = self.store.as_ref().and_then(|store| store.membership().get(peer));
        let state = membership.map(|member| member.state);
        bug!(forked_voters_are_not_heard => if state == Some(State::Forked) { return false });
        match state {
            // An unknown peer was admitted by its invitation, or this node is new. Either may be
            // added to the cluster before the sync completes.
            Some(State::Active) | None => true,
            // A forked voter is usually a restored backup, and the cluster decides whether it
            // remains a voter. If its messages were ignored, a cluster with two of three voters
            // forked could never recover. A removed voter stays connected only until its vote is
            // removed.
            Some(State::Forked | State::Removed) => self.children.cluster.counts(peer),
            Some(State::Mirror) => false,
        }
    }

    pub(super) fn close(&mut self, step: &mut Step<'_>, peer: NodeId) {
        if self.peers.open.remove(&peer).is_none() {
            return;
        }
        self.peers.reported_ends.remove(&peer);
        self.exchange.spread.close(&peer);
        self.exchange.transfer.close(peer);
        self.feed_detector(step, Input::Link { peer, up: false });
        self.feed_sync(step, Input::Link { peer, up: false });
        self.feed_gap(step, Input::Link { peer, up: false });
        self.feed_cluster(step, Input::Link { peer, up: false });
        self.feed_overlay(step, Input::Link { peer, up: false });
        self.feed_content(step, Input::Link { peer, up: false });
        self.feed_providers(step, Input::Link { peer, up: false });
        self.checkpoint_peer_closed(step, peer);
        self.catch_up_on_disconnect(step, peer);
        if self.own.fence == WriteFence::Joining && self.peers.open.is_empty() {
            self.reject_queued_writes(step);
        }
        step.notice(Notice::Closed(peer));
    }

    pub(super) fn disconnect(&mut self, step: &mut Step<'_>, peer: NodeId, reason: Disconnect) {
        self.close(step, peer);
        *self.peers.disconnected.entry(reason).or_default() += 1;
        self.peers.recent_disconnects.retain(|(other, ..)| *other != peer);
        if self.peers.recent_disconnects.len() == MAX_RECENT_DISCONNECTS::get() {
            self.peers.recent_disconnects.pop_front();
        }
        self.peers.recent_disconnects.push_back((peer, reason, step.cx.wall));
        step.fx.emit(Event::Disconnect { peer, reason });
    }

    pub(super) fn on_detector_event(&mut self, step: &mut Step<'_>, event: detector::Event) {
        match event {
            detector::Event::Alive { .. } => {}
            detector::Event::Suspect { peer } => step.notice(Notice::Suspect(peer)),
            detector::Event::Dead { peer } => self.disconnect(step, peer, Disconnect::Dead),
            detector::Event::Unwatched { peer } => self.disconnect(step, peer, Disconnect::Full),
        }
    }

    /// Handles a membership change. Among other things, notifies and disconnects the peers that are
    /// no longer members.
    pub(super) fn members_changed(&mut self, step: &mut Step<'_>) {
        self.expel_removed_voters(step);
        self.disconnect_removed(step);
        self.keys_changed(step);
        self.forget_removed(step);
        self.drop_ineligible_providers(step);
        self.update_mesh_size(step);
        self.dial_deferred(step);
        self.peers.are_reports_due = true;
        step.notice(Notice::Members);
    }

    /// Disconnects the peers that are no longer members, except those whose cluster vote is still
    /// being removed.
    pub(super) fn disconnect_removed(&mut self, step: &mut Step<'_>) {
        let Some(store) = &self.store else { return };
        let membership = store.membership();
        let removed = |peer: &NodeId| match membership.get(peer) {
            Some(member) => member.state == State::Removed,
            None => !self.trusts(peer),
        };
        let stays = |peer: &NodeId| {
            self.peers.removal_grace_until.is_some() && self.children.cluster.counts(peer)
        };
        let removed = |peer: &NodeId| removed(peer) && !stays(peer);
        // A new node may not know a peer that its ticket named. Rejecting that peer as removed
        // would mislead it.
        let was_member = |peer: &NodeId| {
            membership.get(peer).is_some()
                || store.chains().of(peer).is_some_and(|chain| chain.held() > 0)
        };
        let why = |peer| if was_member(peer) { Reason::Removed } else { Reason::NotAMember };
        let removed = self.peers.open.keys().filter(|peer| removed(peer));
        let removed: Vec<(NodeId, Reason)> = removed.map(|peer| (*peer, why(peer))).collect();
        for (peer, reason) in removed {
            let refuse = handshake::Command::Refuse { peer, reason };
            self.feed_handshake(step, Input::Command(refuse));
            self.forget_contact(step, peer);
        }
    }

    /// Drops the addresses of removed members, connected or not, so that they are neither dialled
    /// nor shared.
    pub(super) fn forget_removed(&mut self, step: &mut Step<'_>) {
        let Some(store) = &self.store else { return };
        let membership = store.membership();
        let is_removed = |peer: &NodeId| {
            membership.get(peer).is_some_and(|member| member.state == State::Removed)
        };
        let removed: Vec<NodeId> = self.peers.contacts.keys().copied().filter(is_removed).collect();
        removed.into_iter().for_each(|peer| self.forget_contact(step, peer));
    }

    /// Stops maintaining a connection to `peer`. The decision is persisted, because the ticket's
    /// contacts would otherwise restore the peer at startup.
    pub(super) fn part(&mut self, step: &mut Step<'_>, peer: NodeId) {
        if self.peers.contacts.contains_key(&peer) {
            let nowhere = Contact { node: peer, address: String::new() };
            let position = self.next_position();
            self.persist(step, position, Body::Contact(nowhere));
            self.log.obsolete.extend(self.peers.parted.insert(peer, position));
        }
        self.forget_contact(step, peer);
    }

    /// Stops dialling `peer` and sharing its address.
    fn forget_contact(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let before = self.peers.contacts.remove(&peer);
        self.log.obsolete.extend(before.and_then(|(_, position)| position));
        self.feed_overlay(step, Input::Command(overlay::Command::Forget(peer)));
        step.fx.emit(Event::Undial(peer));
    }

    /// Sends other members' addresses to a peer, so that the mesh stays connected when a node
    /// leaves.
    fn send_contacts(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let stored = self.peers.contacts.values().map(|(contact, _)| contact);
        let of_use =
            |contact: &&Contact| self.children.handshake.leads_there(peer, &contact.address);
        let others = stored.filter(|contact| contact.node != peer).filter(of_use);
        let contacts = sample_contacts(step.cx, others.collect());
        if !contacts.is_empty() {
            step.fx.send(peer, Message::Contacts(contacts));
        }
    }

    /// Changes this node's advertised address, for both current and future peers.
    pub(super) fn readdress(&mut self, step: &mut Step<'_>, address: Option<String>) {
        self.config.address.clone_from(&address);
        self.feed_handshake(step, Input::Command(handshake::Command::Address(address.clone())));
        self.feed_overlay(step, Input::Command(overlay::Command::Address(address.clone())));
        self.configure_providers(step);
        let Some(address) = address else { return };
        let contact = Contact { node: self.id(), address };
        for peer in self.peers.open.keys() {
            if self.children.handshake.leads_there(*peer, &contact.address) {
                step.fx.send(*peer, Message::Contacts(Vec::from([contact.clone()])));
            }
        }
    }

    /// Handles addresses sent by a peer. Other nodes' addresses are dialled, and stored only once
    /// the node has answered there. A single contact for the sender itself announces that its
    /// address has changed.
    pub(super) fn on_contacts(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        contacts: Vec<Contact>,
    ) {
        let me = self.id();
        let usable = |contact: &Contact| {
            contact.address.len() <= handshake::MAX_ADDRESS
                && self.children.handshake.leads_there(from, &contact.address)
        };
        if let [contact] = &contacts[..]
            && contact.node == from
            && !contact.address.is_empty()
            && usable(contact)
        {
            return self.record_address(step, contact.clone());
        }
        let Some(store) = &self.store else { return };
        let (newcomer, large) = (!self.is_member(), self.is_large());
        // A new node does not know the size of the mesh. If it dialled every address that it
        // learns, transitively, each new node in a mesh of a thousand would open a thousand
        // connections.
        let most = if contacts.len() > self.sampling.small {
            overlay::LINKS / 2
        } else {
            self.sampling.small
        };
        let mut others = Vec::new();
        for contact in contacts.into_iter().take(MAX_CONTACTS_SENT::get()) {
            let Contact { node, address } = &contact;
            let known =
                self.peers.contacts.get(node).is_some_and(|(known, _)| known.address == *address);
            let welcome = newcomer || store.membership().may_hold(node);
            let is_connected = self.peers.open.contains_key(node);
            if *node == me || !welcome || known || is_connected || !usable(&contact) {
                continue;
            }
            if large && !self.always_connected(node) {
                others.push(contact);
            } else if newcomer && self.peers.early.0 >= most {
                if self.peers.early.1.len() < overlay::SPARES {
                    self.peers.early.1.insert(*node, (contact, from));
                }
            } else {
                self.peers.early.0 += usize::from(newcomer);
                step.fx.emit(Event::Dial { contact, told_by: Some(from) });
            }
        }
        for contact in others {
            self.feed_overlay(step, Input::Command(overlay::Command::Met(contact)));
        }
    }

    /// Processes the addresses that were deferred while joining, once the membership is known.
    fn dial_deferred(&mut self, step: &mut Step<'_>) {
        if self.is_member() {
            let (_, rest) = core::mem::take(&mut self.peers.early);
            rest.into_values()
                .for_each(|(contact, from)| self.on_contacts(step, from, Vec::from([contact])));
        }
    }

    /// Stores the address that a connected member advertises. The member is dialled there after a
    /// disconnect or a restart. In a large mesh, the overlay decides whether to dial it.
    fn record_address(&mut self, step: &mut Step<'_>, contact: Contact) {
        self.feed_overlay(step, Input::Command(overlay::Command::Met(contact.clone())));
        let existing = self.peers.contacts.get(&contact.node);
        if existing.is_some_and(|(existing, _)| *existing == contact) {
            return;
        }
        if existing.is_none() && self.peers.contacts.len() >= MAX_CONTACTS {
            return;
        }
        let position = self.next_position();
        self.persist(step, position, Body::Contact(contact.clone()));
        self.remember(contact.clone(), Some(position));
        if !self.is_large() || self.always_connected(&contact.node) {
            step.fx.emit(Event::Dial { contact, told_by: None });
        }
    }

    pub(super) fn sync_soon(&mut self, step: &mut Step<'_>) {
        self.feed_sync(step, Input::Command(sync::Command::Nudge));
    }
}

//! Who is there: links become open peers, and open peers go.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::cow::CowMap;
use quorate_machine::{Input, NodeId, Time, WallTime};
use quorate_mesh::handshake::{self, Reason, feature};
use quorate_mesh::spread::News;
use quorate_mesh::{detector, overlay, sync};
use quorate_store::hash::Hash;
use quorate_store::invitation::Invitation;
use quorate_store::membership::State;
use quorate_store::store::{Founding, Store};

use super::everybody::some_of;
use super::{
    Body, Contact, Disconnect, Event, Guard, JoinError, MAX_CONTACTS, MAX_CONTACTS_SENT,
    MAX_FORGERIES, Message, Node, Notice, STRIKES_MS, Step,
};

/// Of so many peers it is remembered why their links were closed.
const MAX_LET_GO: usize = 32;

/// Who is there, and where others listen.
#[derive(Clone, Debug, Default)]
pub(super) struct Peers {
    /// Those that are there and accepted.
    pub(super) open: BTreeMap<NodeId, Peer>,
    /// Where members were met, and the record that says so; none for those whom the ticket named.
    pub(super) contacts: CowMap<NodeId, (Contact, Option<u64>)>,
    /// To whom no link is kept any more, and the record that says so.
    pub(super) parted: BTreeMap<NodeId, u64>,
    /// Whom to trust while nothing is known of the store's members.
    pub(super) bootstrap: BTreeSet<NodeId>,
    /// How many this node has dialled on others' word before it knew the members, and whom it has not, with who told of them.
    pub(super) early: (usize, BTreeMap<NodeId, (Contact, NodeId)>),
    /// What this node shows to those who have not heard of it.
    pub(super) invitation: Invitation,
    /// The record that says so.
    pub(super) invited_at: Option<u64>,
    /// Bad signatures, by who brought them: they are remembered when the link is gone.
    pub(super) forgeries: BTreeMap<NodeId, Strikes>,
    /// How many links were closed for what.
    pub(super) disconnected: BTreeMap<Disconnect, u64>,
    /// The last peers whose links were closed here, why and when, the latest last.
    pub(super) let_go: VecDeque<(NodeId, Disconnect, WallTime)>,
    /// Who has refused this node as removed, since one of them last took it for a member; [`MAX_LET_GO`] at most.
    pub(super) say_removed: BTreeSet<NodeId>,
    /// Until when removed members stay whose votes the cluster takes away.
    pub(super) parting: Option<Time>,
}

/// What is remembered of an open peer.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    /// What it has shown, if it is no member yet as far as is known here.
    pub(super) invitation: Invitation,
    /// Entries it brought that no honest peer would.
    pub(super) strikes: Strikes,
    /// Whether all that it held has come, as of some moment since the link is up.
    pub(super) abreast: bool,
    /// Whether the transfer that it is sending has brought anything new.
    pub(super) brought: bool,
    /// Whether it knows what this node lacks of what it held.
    pub(super) shown: bool,
    /// Whether it held nothing that this node lacks, as of some moment since the link is up.
    pub(super) told_all: bool,
    /// Whether it takes no further entries, for it has no room.
    pub(super) full: bool,
}

/// What is held against a peer, for [`STRIKES_MS`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Strikes {
    pub(super) count: u32,
    pub(super) since: Time,
}

impl Strikes {
    /// One more; how many that makes.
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
    /// Makes a store of one's own.
    pub(super) fn found(&mut self, step: &mut Step<'_>) {
        if self.store.is_some() {
            return;
        }
        let mut nonce = [0; 16];
        rand_core::Rng::fill_bytes(&mut step.cx.random("founding"), &mut nonce);
        let founding = Founding { founder: self.id(), nonce };
        self.begin(step, founding, Vec::new());
    }

    /// Leaves one's own empty store for another's; or goes on looking for its members, by another ticket.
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
        // Before anybody is greeted anew.
        self.peers.invitation = invitation.clone();
        self.show_invitation(step);
        if joined {
            for contact in contacts {
                step.fx.emit(Event::Dial { contact: contact.clone(), told_by: None });
                self.met(step, contact);
            }
        } else {
            let open: Vec<NodeId> = self.peers.open.keys().copied().collect();
            open.into_iter().for_each(|peer| self.close(step, peer));
            self.turn_away(step);
            self.begin(step, founding, contacts);
        }
        if !invitation.entries().is_empty() {
            let position = self.next_position();
            self.persist(step, position, Body::Invitation(invitation));
            self.peers.invited_at = Some(position);
        }
        Ok(founding.store())
    }

    /// Has this node's invitation shown to whoever it meets from now on.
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
        self.own.guard =
            match (self.own.guard, founding.founder == self.id() && contacts.is_empty()) {
                (Guard::Suspect, _) => Guard::Suspect,
                (_, true) => Guard::Whole,
                (_, false) => Guard::Joining,
            };
        let network = handshake::Command::Network(founding.store());
        self.feed_handshake(step, Input::Command(network));
        self.place_providers(step);
        for contact in contacts {
            step.fx.emit(Event::Dial { contact, told_by: None });
        }
    }

    /// Belongs to a store from here on: now, or when the log says so.
    pub(super) fn adopt(&mut self, founding: Founding, contacts: Vec<Contact>) {
        let store = Store::new(self.id(), founding, self.config.verify, self.log.logged);
        self.store = Some(store.read_by(self.config.identity.clone()));
        self.named(contacts);
    }

    /// The ticket names these members.
    pub(super) fn named(&mut self, contacts: Vec<Contact>) {
        self.peers.bootstrap.extend(contacts.iter().map(|contact| contact.node));
        for contact in contacts {
            self.remember(contact, None);
        }
    }

    /// Lets in `peer` while too little is known of the members.
    pub(super) fn trust(&mut self, peer: NodeId) {
        if self.peers.bootstrap.len() < MAX_CONTACTS {
            self.peers.bootstrap.insert(peer);
        }
    }

    /// Remembers where a node listens, by the record at `position`, and forgets the record that this
    /// replaces.
    pub(super) fn remember(&mut self, contact: Contact, position: Option<u64>) {
        if self.peers.contacts.len() < MAX_CONTACTS
            || self.peers.contacts.contains_key(&contact.node)
        {
            if position.is_some() {
                self.log.forgotten.extend(self.peers.parted.remove(&contact.node));
            }
            let before = self.peers.contacts.insert(contact.node, (contact, position));
            self.log.forgotten.extend(before.and_then(|(_, position)| position));
        }
    }

    pub(super) fn shook_hands(&mut self, step: &mut Step<'_>, event: handshake::Event) {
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
                    if self.peers.say_removed.len() < MAX_LET_GO {
                        self.peers.say_removed.insert(peer);
                    }
                    // That is for good, and a large mesh has a hundred more to say so.
                    self.feed_overlay(step, Input::Command(overlay::Command::Forget(peer)));
                }
            }
            handshake::Event::Failed { peer, .. } => {
                self.disconnect(step, peer, Disconnect::Silent);
            }
        }
    }

    /// Lets a peer in that the handshake accepted, if it is a member, or if nothing is known of the
    /// members yet and it is one of those whom the ticket named, or if it can show that it was invited.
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
        if store.membership().get(&peer).is_none() && !bug!(invitations_not_looked_at) {
            invitation = Invitation::decode(extension).unwrap_or_default();
        }
        let trusted = trusted || invitation.admits(&peer, store);
        let reason = match store.membership().get(&peer).map(|member| member.state) {
            // Who forked writes no more, but is a member still: mostly it is a restored backup, and it
            // has to learn what happened.
            Some(State::Active | State::Forked | State::Mirror) => None,
            None if trusted => None,
            Some(State::Removed) if trusted && bug!(removed_voters_are_let_in) => None,
            Some(State::Removed) => Some(Reason::Removed),
            None => Some(Reason::NotAMember),
        };
        self.peers.forgeries.retain(|_, forgeries| !forgeries.is_over(step.cx.now));
        let forger = self.peers.forgeries.get(&peer).is_some_and(|of| of.count >= MAX_FORGERIES);
        let forger = forger && !bug!(forgers_are_let_in_again);
        let reason = reason.or_else(|| forger.then_some(Reason::Misbehaved));
        if let Some(reason) = reason {
            let refuse = handshake::Command::Refuse { peer, reason };
            return self.feed_handshake(step, Input::Command(refuse));
        }
        let entries = invitation.entries().to_vec();
        self.peers.open.insert(peer, Peer { invitation, ..Peer::default() });
        self.peers.let_go.retain(|(other, ..)| *other != peer);
        self.spread_to(peer);
        self.exchange.transfer.open(peer);
        self.feed_detector(step, Input::Link { peer, up: true });
        self.feed_sync(step, Input::Link { peer, up: true });
        self.feed_gap(step, Input::Link { peer, up: true });
        self.cluster_link_opened(step, peer);
        if self.children.handshake.knows(peer, feature::CONTENT) {
            self.feed_content(step, Input::Link { peer, up: true });
        }
        self.provider_opened(step, peer);
        self.neighbour_opened(step, peer);
        self.send_contacts(step, peer);
        self.ask_own_tip(step, peer);
        if self.full.is_some() {
            step.fx.send(peer, Message::Full(true));
        }
        self.remind(step, peer);
        if self.reached(step, peer) {
            self.feed_sync(step, Input::Command(sync::Command::Start { peer }));
        }
        if let Some(address) =
            address.filter(|address| self.children.handshake.leads_there(peer, address))
        {
            self.met(step, Contact { node: peer, address });
        }
        step.notice(Notice::Opened(peer));
        if !entries.is_empty() {
            // They are entries as any other. Perhaps nobody else who is there has them.
            self.news(step, peer, News(entries));
        }
    }

    /// Whether this node is a member itself, or a mirror, as far as it knows.
    pub(super) fn is_member(&self) -> bool {
        let me = self.config.identity.id();
        self.store.as_ref().is_some_and(|store| store.membership().may_hold(&me))
    }

    /// Whether a member has refused this node because it was removed, of which nothing has come here.
    #[must_use]
    pub fn is_said_to_be_removed(&self) -> bool {
        let member = |peer| self.store.as_ref()?.membership().get(peer);
        let counts = |peer| member(peer).is_none_or(|member| member.may_hold());
        self.is_member() && self.peers.say_removed.iter().any(counts)
    }

    /// `peer` compares stores with this node. If it had refused it as removed, that removal was undone.
    pub(super) fn is_taken_for_a_member(&mut self, peer: &NodeId) {
        if self.peers.say_removed.contains(peer) && !bug!(undone_removals_are_still_told) {
            self.peers.say_removed.clear();
        }
    }

    /// Whether this node is a member, or was one, as far as it knows.
    pub(super) fn is_known(&self) -> bool {
        let me = self.config.identity.id();
        self.store.as_ref().is_some_and(|store| store.membership().get(&me).is_some())
    }

    /// Whether `peer` is let in although it is not known to be a member: nothing is known of the members
    /// yet, or some of it was lost, and it is one of those whom the ticket or the operator named or who
    /// were met before. Or it is of this node's cluster, whose leader let it in as a member: the
    /// invitation may still be on its way, and who sent it may be gone. Voters that turn each other
    /// away for that would never elect another leader. Or it has shown its invitation.
    fn trusts(&self, peer: &NodeId) -> bool {
        let knows_little = !self.is_member() || self.own.guard == Guard::Suspect;
        let met = || self.peers.bootstrap.contains(peer) || self.peers.contacts.contains_key(peer);
        let shown = || {
            let shown = self.peers.open.get(peer).map(|peer| &peer.invitation);
            shown.zip(self.store.as_ref()).is_some_and(|(shown, store)| shown.admits(peer, store))
        };
        knows_little && met() || self.children.cluster.counts(peer) || shown()
    }

    /// Whether this node's cluster listens to `peer`, which is open.
    pub(super) fn may_coordinate(&self, peer: &NodeId) -> bool {
        let known = self.store.as_ref().and_then(|store| store.membership().get(peer));
        match known.map(|member| member.state) {
            // It is let in by its invitation, or this node is new: it may be added before all has come.
            Some(State::Active) | None => true,
            Some(State::Forked) if bug!(forked_voters_are_not_heard) => false,
            // Mostly it is a restored backup. Whether such a voter stays one is for the cluster to say: were
            // it not heard, two of three could never be put right again.
            // And who was removed is open for no longer than it takes to take its vote away.
            Some(State::Forked | State::Removed) => self.children.cluster.counts(peer),
            Some(State::Mirror) => false,
        }
    }

    pub(super) fn close(&mut self, step: &mut Step<'_>, peer: NodeId) {
        if self.peers.open.remove(&peer).is_none() {
            return;
        }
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
        self.parted(step, peer);
        let alone = self.peers.open.is_empty() && !bug!(joining_writes_wait_for_the_gone);
        if self.own.guard == Guard::Joining && alone {
            self.turn_away(step);
        }
        step.notice(Notice::Closed(peer));
    }

    pub(super) fn disconnect(&mut self, step: &mut Step<'_>, peer: NodeId, reason: Disconnect) {
        self.close(step, peer);
        *self.peers.disconnected.entry(reason).or_default() += 1;
        self.peers.let_go.retain(|(other, ..)| *other != peer);
        if self.peers.let_go.len() == MAX_LET_GO {
            self.peers.let_go.pop_front();
        }
        self.peers.let_go.push_back((peer, reason, step.cx.wall));
        step.fx.emit(Event::Disconnect { peer, reason });
    }

    pub(super) fn detected(&mut self, step: &mut Step<'_>, event: detector::Event) {
        match event {
            detector::Event::Alive { .. } => {}
            detector::Event::Suspect { peer } => step.notice(Notice::Suspect(peer)),
            detector::Event::Dead { peer } => self.disconnect(step, peer, Disconnect::Dead),
            detector::Event::Unwatched { peer } => self.disconnect(step, peer, Disconnect::Full),
        }
    }

    /// The members changed: peers that are none any more are told so and go.
    pub(super) fn members_changed(&mut self, step: &mut Step<'_>) {
        self.take_votes(step);
        self.part_from_removed(step);
        self.forget_removed(step);
        self.sift_providers(step);
        self.size_up(step);
        self.dial_the_rest(step);
        step.notice(Notice::Members);
    }

    /// Closes the peers that are members no more, but for those whose vote is being taken away.
    pub(super) fn part_from_removed(&mut self, step: &mut Step<'_>) {
        let Some(store) = &self.store else { return };
        let membership = store.membership();
        let gone = |peer: &NodeId| match membership.get(peer) {
            Some(member) => member.state == State::Removed,
            None => !self.trusts(peer),
        };
        let stays =
            |peer: &NodeId| self.peers.parting.is_some() && self.children.cluster.counts(peer);
        let gone = |peer: &NodeId| gone(peer) && !stays(peer);
        // A newcomer may know nothing of a node that its ticket named, which would believe that it was removed.
        let was_member = |peer: &NodeId| {
            membership.get(peer).is_some()
                || store.chains().of(peer).is_some_and(|chain| chain.held() > 0)
                || bug!(unknown_peers_are_called_removed)
        };
        let why = |peer| if was_member(peer) { Reason::Removed } else { Reason::NotAMember };
        let gone = self.peers.open.keys().filter(|peer| gone(peer));
        let gone: Vec<(NodeId, Reason)> = gone.map(|peer| (*peer, why(peer))).collect();
        for (peer, reason) in gone {
            let refuse = handshake::Command::Refuse { peer, reason };
            self.feed_handshake(step, Input::Command(refuse));
            self.forget_contact(step, peer);
        }
    }

    /// Where a removed member listened is neither dialled nor told on, be it there or not.
    pub(super) fn forget_removed(&mut self, step: &mut Step<'_>) {
        let Some(store) = &self.store else { return };
        let membership = store.membership();
        let is_removed = |peer: &NodeId| {
            membership.get(peer).is_some_and(|member| member.state == State::Removed)
        };
        let gone: Vec<NodeId> = self.peers.contacts.keys().copied().filter(is_removed).collect();
        gone.into_iter().for_each(|peer| self.forget_contact(step, peer));
    }

    /// Keeps no link to `peer` any more. That is written down, for the ticket may have named it.
    pub(super) fn part(&mut self, step: &mut Step<'_>, peer: NodeId) {
        if self.peers.contacts.contains_key(&peer) {
            let nowhere = Contact { node: peer, address: String::new() };
            let position = self.next_position();
            self.persist(step, position, Body::Contact(nowhere));
            self.log.forgotten.extend(self.peers.parted.insert(peer, position));
        }
        self.forget_contact(step, peer);
    }

    /// Neither dials `peer` any more nor tells others where it listens.
    fn forget_contact(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let before = self.peers.contacts.remove(&peer);
        self.log.forgotten.extend(before.and_then(|(_, position)| position));
        self.feed_overlay(step, Input::Command(overlay::Command::Forget(peer)));
        step.fx.emit(Event::Undial(peer));
    }

    /// Tells a peer where others listen, so that the mesh holds together when one of them goes.
    fn send_contacts(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let known = self.peers.contacts.values().map(|(contact, _)| contact);
        let of_use =
            |contact: &&Contact| self.children.handshake.leads_there(peer, &contact.address);
        let others = known.filter(|contact| contact.node != peer).filter(of_use);
        let contacts = some_of(step.cx, others.collect());
        if !contacts.is_empty() {
            step.fx.send(peer, Message::Contacts(contacts));
        }
    }

    /// This node listens elsewhere from now on: who is there is told, and who comes.
    pub(super) fn readdress(&mut self, step: &mut Step<'_>, address: Option<String>) {
        self.config.address.clone_from(&address);
        if !bug!(moved_nodes_greet_as_before) {
            self.feed_handshake(step, Input::Command(handshake::Command::Address(address.clone())));
        }
        self.feed_overlay(step, Input::Command(overlay::Command::Address(address.clone())));
        self.place_providers(step);
        let Some(address) = address else { return };
        let contact = Contact { node: self.id(), address };
        for peer in self.peers.open.keys() {
            if self.children.handshake.leads_there(*peer, &contact.address) {
                step.fx.send(*peer, Message::Contacts(Vec::from([contact.clone()])));
            }
        }
    }

    /// A peer says where others listen. What it says is tried, and remembered only once the other has
    /// answered there. Or it says where it listens itself, since that has changed.
    pub(super) fn told_contacts(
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
            return self.met(step, contact.clone());
        }
        let Some(store) = &self.store else { return };
        let (newcomer, large) = (!self.is_member(), self.is_large());
        // Who knows no members cannot tell how many there are. If it dialled all of whom it hears, and all that those tell of, each
        // newcomer to a mesh of a thousand would take a thousand connections.
        let most =
            if contacts.len() > self.crowd.small { overlay::LINKS / 2 } else { self.crowd.small };
        let mut others = Vec::new();
        for contact in contacts.into_iter().take(MAX_CONTACTS_SENT) {
            let Contact { node, address } = &contact;
            let known =
                self.peers.contacts.get(node).is_some_and(|(known, _)| known.address == *address);
            let welcome = newcomer || store.membership().may_hold(node);
            let there = self.peers.open.contains_key(node);
            if *node == me || !welcome || known || there || !usable(&contact) {
                continue;
            }
            if large && !self.stays(node) {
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

    /// Those of whom this node was told as a newcomer are taken up, once it knows who belongs.
    fn dial_the_rest(&mut self, step: &mut Step<'_>) {
        if self.is_member() {
            let (_, rest) = core::mem::take(&mut self.peers.early);
            rest.into_values()
                .for_each(|(contact, from)| self.told_contacts(step, from, Vec::from([contact])));
        }
    }

    /// A member answered and says where it listens: it is dialled there once the link is lost, and after the
    /// next start; or, in a large mesh, may be.
    fn met(&mut self, step: &mut Step<'_>, contact: Contact) {
        self.feed_overlay(step, Input::Command(overlay::Command::Met(contact.clone())));
        let known = self.peers.contacts.get(&contact.node);
        if known.is_some_and(|(known, _)| *known == contact || bug!(first_address_stays)) {
            return;
        }
        if known.is_none() && self.peers.contacts.len() >= MAX_CONTACTS {
            return;
        }
        let position = self.next_position();
        self.persist(step, position, Body::Contact(contact.clone()));
        self.remember(contact.clone(), Some(position));
        bug!(members_met_are_dialled_late => return);
        if !self.is_large() || self.stays(&contact.node) {
            step.fx.emit(Event::Dial { contact, told_by: None });
        }
    }

    pub(super) fn sync_soon(&mut self, step: &mut Step<'_>) {
        self.feed_sync(step, Input::Command(sync::Command::Nudge));
    }
}

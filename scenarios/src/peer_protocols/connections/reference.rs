//! Reference model of a node's connections, following the manual: which peers are admitted, which
//! are disconnected when and why, and the consequences. The model reads the membership from the
//! store, which other scenarios check.

mod disconnects;
mod observed;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_core::handshake::{self, HELLO_ATTEMPTS, Introduction, RETRY_MS, Reason, feature};
use quorate_core::hash::Hash;
use quorate_core::invitation::Invitation;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{Input, Machine, NodeId, Recorded, Time, WallTime};
use quorate_core::membership::State;
use quorate_core::node::{
    Command, Contact, Disconnect, Event, JoinError, MAX_CONTACTS, MAX_FORGERIES, Message, Node,
};
use quorate_core::spread::{MAX_NEWS, News};
use quorate_core::sync::OFFER_GAP_MS;
use quorate_core::transfer::{self, PAGE_ENTRIES};
use quorate_core::{detector, gap};

use super::addresses::Addresses;
use super::writes::{self, Writes};
use crate::peer_protocols::environment::{BenchEnv, assert_timer};
pub(crate) use disconnects::MARKS;
use disconnects::{DEAD_MOST_MS, Strikes};
use observed::{ConnectionEvent, seen_by_host};

/// Handshake timeout.
const SILENT_MS: u64 = RETRY_MS * HELLO_ATTEMPTS as u64;

#[derive(Clone, Debug, Default)]
struct OpenPeer {
    /// Whether the peer was unknown and was admitted by its invitation.
    is_guest: bool,
    heard: Time,
    is_suspect: bool,
    /// Deadline for a sync offer, due because the peer is new or new entries have arrived.
    offer_by: Option<Time>,
    /// Whether the peer has answered the last sync offer.
    has_synced: bool,
    features: u64,
    is_abreast: bool,
    is_full: bool,
    has_wanted: bool,
    strikes: Strikes,
}

/// The model's volatile state, which a restart resets.
#[derive(Clone, Debug, Default)]
struct VolatileState {
    address: Option<String>,
    is_full: bool,
    invitation: Invitation,
    /// The peers named by the ticket or the operator.
    named: BTreeSet<NodeId>,
    /// Peers with a pending handshake, and its deadline.
    greeted: SortedMap<NodeId, Time>,
    open: SortedMap<NodeId, OpenPeer>,
    forgeries: SortedMap<NodeId, Strikes>,
    /// Peers that have refused this node as removed.
    say_removed: BTreeSet<NodeId>,
    disconnect_counts: BTreeMap<Disconnect, u64>,
    recent_disconnects: Vec<(NodeId, Disconnect, WallTime)>,
    writes: Writes,
}

#[derive(Clone, Debug)]
pub(super) struct ConnectionModel {
    pub(super) me: NodeId,
    /// Whether the next `Welcome` carries its sender's own invitation.
    pub(super) shows_own: bool,
    /// The joined store, the peers that its ticket named, and the latest invitation.
    ticket: Option<(Hash, BTreeSet<NodeId>, Invitation)>,
    members: SortedMap<NodeId, State>,
    applied: u64,
    addresses: Addresses,
    life: VolatileState,
    /// The connection events expected in this step. `tells` has the contacts that each peer must be
    /// sent.
    should: SortedSet<ConnectionEvent>,
    expected_contacts: SortedMap<NodeId, Vec<Contact>>,
    /// The entries of an invitation that admitted a peer in this step.
    shown: Vec<Bytes>,
}

impl ConnectionModel {
    pub(super) fn new(me: NodeId) -> ConnectionModel {
        let (members, addresses, life, should, tells, invitation_entries) = Default::default();
        ConnectionModel {
            me,
            shows_own: false,
            ticket: None,
            members,
            applied: 0,
            addresses,
            life,
            should,
            expected_contacts: tells,
            shown: invitation_entries,
        }
    }

    pub(super) fn open(&self) -> impl Iterator<Item = NodeId> {
        self.life.open.keys().copied()
    }

    pub(super) fn takes_entries_of(&self, peer: NodeId) -> bool {
        self.life.open.contains_key(&peer) && !self.life.is_full
    }

    /// Returns the open peers that support blobs.
    pub(super) fn keep_content(&self) -> impl Iterator<Item = NodeId> {
        self.open().filter(|peer| self.life.open[peer].features & feature::CONTENT != 0)
    }

    /// Records a request for entries, and returns whether it is the first since `peer` was opened.
    pub(super) fn first_want(&mut self, peer: NodeId) -> bool {
        self.life.open.get_mut(&peer).is_some_and(|it| !std::mem::replace(&mut it.has_wanted, true))
    }

    pub(super) fn restarts(&mut self, address: Option<String>, is_suspect: bool) {
        let (_, named, invitation) =
            self.ticket.clone().unwrap_or((Hash::ZERO, BTreeSet::new(), Invitation::default()));
        self.life = VolatileState { address, named, invitation, ..VolatileState::default() };
        self.life.writes.state =
            if is_suspect { writes::State::Suspect } else { writes::State::Whole };
    }

    fn may_hold(&self, node: NodeId) -> bool {
        matches!(self.members.get(&node), Some(State::Active | State::Mirror))
    }

    /// Returns whether `peer`, which the store does not know, is trusted while this node's
    /// membership data is incomplete.
    fn trusts(&self, peer: NodeId) -> bool {
        let knows_little =
            !self.may_hold(self.me) || self.life.writes.state == writes::State::Suspect;
        knows_little
            && (self.life.named.contains(&peer) || self.addresses.known.contains_key(&peer))
    }

    fn objection(&self, peer: NodeId, is_guest: bool) -> Option<Reason> {
        match self.members.get(&peer) {
            Some(State::Removed) => Some(Reason::Removed),
            None if !is_guest && !self.trusts(peer) => Some(Reason::NotAMember),
            _ => None,
        }
    }

    pub(super) fn judge(
        &mut self,
        env: &mut BenchEnv,
        input: &Input<Node>,
        did: &Recorded<Node>,
        node: &Node,
    ) {
        let before: Vec<NodeId> = self.open().collect();
        match input {
            Input::Start => self.start(env.now, node),
            Input::Link { peer, up } => {
                self.close(env, *peer);
                self.life.greeted.remove(peer);
                self.life.greeted.extend(up.then_some((*peer, env.now.after_ms(SILENT_MS))));
                self.addresses.near.retain(|near| near != peer || *up);
            }
            Input::Command(command) => self.command(env, command, did, node),
            Input::Message { from, message: Message::Handshake(message) } => {
                self.on_handshake(env, *from, message, did);
            }
            Input::Message { from, message } => self.on_message(env, *from, message, node),
            Input::Tick => self.tick(env, did),
        }
        self.notices(env, input, did, node);
        self.should.extend(self.addresses.dials.drain(..).map(ConnectionEvent::Dial));
        let mut seen = self.sent(did, &before);
        seen.extend(did.events.iter().filter_map(seen_by_host));
        // At startup the node also cancels dials to removed members that the ticket named.
        seen.retain(|it| !matches!((input, it), (Input::Start, ConnectionEvent::Undial(_))));
        let (more, less): (Vec<_>, Vec<_>) =
            (seen.difference(&self.should).collect(), self.should.difference(&seen).collect());
        assert!(
            more.is_empty() && less.is_empty(),
            "connection events must match the model: unexpected {more:?}, missing {less:?}, after {input:?}"
        );
        self.should.clear();
        self.life.writes.judge(env.now, &did.events, node.status().writable);
        let open = self
            .life
            .open
            .values()
            .flat_map(|it| [it.offer_by, Some(it.heard.after_ms(DEAD_MOST_MS))]);
        let due = open
            .chain([self.life.writes.due()])
            .flatten()
            .chain(self.life.greeted.values().copied())
            .min();
        assert!(
            due.is_none_or(|due| env.now <= due),
            "every timeout and sync offer must happen on time: one was due at {due:?}: {:?}",
            self.life
        );
        assert_timer(node.deadline(), due);
    }

    fn start(&mut self, now: Time, node: &Node) {
        self.addresses.start(node, |peer| self.members.get(&peer) == Some(&State::Removed));
        if self.ticket.is_some() && self.life.writes.state != writes::State::Suspect {
            let is_known = self.members.contains_key(&self.me);
            self.life.writes.state =
                if is_known { writes::State::started(now) } else { writes::State::Joined };
        }
    }

    fn command(
        &mut self,
        env: &mut BenchEnv,
        command: &Command,
        did: &Recorded<Node>,
        node: &Node,
    ) {
        let (life, now) = (&mut self.life, env.now);
        match command {
            Command::Near(peer) => drop(self.addresses.near.insert(*peer)),
            Command::Trust(peer) if life.named.len() < MAX_CONTACTS => {
                life.named.insert(*peer);
            }
            Command::Hears(peer) => {
                life.open.entry(*peer).and_modify(|it| (it.heard, it.is_suspect) = (now, false));
            }
            Command::Meet(contact) => self.addresses.dials.push((contact.clone(), None)),
            Command::Full(room) => life.is_full = room.is_some(),
            Command::Part(peer) => {
                self.addresses.forget(*peer, true);
                self.should.insert(ConnectionEvent::Undial(*peer));
            }
            Command::Address(address) => {
                life.address.clone_from(address);
                for (address, peer) in
                    address.iter().flat_map(|it| life.open.keys().map(move |peer| (it, *peer)))
                {
                    if self.addresses.is_usable_by(peer, address) {
                        self.expected_contacts.insert(
                            peer,
                            vec![Contact { node: self.me, address: address.clone() }],
                        );
                    }
                }
            }
            Command::Write { ticket, .. } => {
                life.writes.ask(*ticket, self.members.contains_key(&self.me), life.open.is_empty());
            }
            Command::SuspectDisk => {
                life.writes.state = writes::State::Suspect;
                life.writes.turn_away();
            }
            Command::TrustDisk => life.writes.state = writes::State::Whole,
            Command::Join { ticket, founding, contacts, invitation } => {
                let result =
                    self.join(env, founding.store(), contacts, invitation, node.status().held);
                assert!(
                    did.events.contains(&Event::Joined { ticket: *ticket, result }),
                    "a join must be answered with {result:?}"
                );
            }
            _ => {}
        }
    }

    fn join(
        &mut self,
        env: &mut BenchEnv,
        store: Hash,
        contacts: &[Contact],
        invitation: &Invitation,
        entries: u64,
    ) -> Result<Hash, JoinError> {
        let (joined, mut named, mut retained) =
            self.ticket.clone().unwrap_or((Hash::ZERO, BTreeSet::new(), Invitation::default()));
        if joined == store && self.members.contains_key(&self.me) {
            return Err(JoinError::AlreadyJoined);
        } else if joined == store {
            contacts.iter().for_each(|contact| self.addresses.met(contact));
        } else if entries > 0 {
            return Err(JoinError::HasEntries { entries });
        } else {
            // The mesh has changed, so every handshake restarts.
            for peer in self.open().chain(self.life.greeted.keys().copied()).collect::<Vec<_>>() {
                self.close(env, peer);
                self.life.greeted.insert(peer, env.now.after_ms(SILENT_MS));
            }
            for contact in contacts {
                self.addresses.named(contact);
                self.life.named.insert(contact.node);
                named.insert(contact.node);
            }
            if self.life.writes.state != writes::State::Suspect {
                self.life.writes.state = writes::State::Joined;
            }
        }
        if !invitation.entries().is_empty() {
            retained.clone_from(invitation);
        }
        self.ticket = Some((store, named, retained));
        self.life.invitation.clone_from(invitation);
        self.addresses.dials.extend(contacts.iter().map(|contact| (contact.clone(), None)));
        Ok(store)
    }

    fn on_handshake(
        &mut self,
        env: &mut BenchEnv,
        peer: NodeId,
        message: &handshake::Message,
        did: &Recorded<Node>,
    ) {
        if !self.life.greeted.contains_key(&peer) && !self.life.open.contains_key(&peer) {
            return;
        }
        match message {
            handshake::Message::Hello { .. } => {}
            handshake::Message::Welcome { introduction, .. } => {
                self.admit(env, peer, introduction, did);
            }
            handshake::Message::Refuse { reason, .. } => {
                self.life.say_removed.extend((*reason == Reason::Removed).then_some(peer));
                self.expect_disconnect(env, peer, Disconnect::RefusedBy(*reason));
            }
        }
    }

    fn admit(
        &mut self,
        env: &mut BenchEnv,
        peer: NodeId,
        theirs: &Introduction,
        did: &Recorded<Node>,
    ) {
        self.close(env, peer);
        let (now, is_guest) = (env.now, self.shows_own && !self.members.contains_key(&peer));
        let forges =
            self.life.forgeries.get(&peer).is_some_and(|it| it.count(now) >= MAX_FORGERIES);
        if let Some(reason) =
            self.objection(peer, is_guest).or(forges.then_some(Reason::Misbehaved))
        {
            return self.expect_disconnect(env, peer, Disconnect::Refused(reason));
        }
        let offer_by = Some(now.after_ms(OFFER_GAP_MS));
        self.life.greeted.remove(&peer);
        self.life.open.insert(
            peer,
            OpenPeer {
                is_guest,
                heard: now,
                offer_by,
                features: theirs.features,
                ..OpenPeer::default()
            },
        );
        self.life.recent_disconnects.retain(|(other, ..)| *other != peer);
        self.should.insert(ConnectionEvent::Opened(peer));
        self.expected_contacts.insert(peer, self.addresses.of_use_to(peer));
        if let Some(address) =
            theirs.address.clone().filter(|it| self.addresses.is_usable_by(peer, it))
        {
            self.addresses.met(&Contact { node: peer, address });
        }
        let sends =
            |is: &dyn Fn(&Message) -> bool| did.sent.iter().any(|(to, it)| *to == peer && is(it));
        assert!(
            sends(&|it| matches!(it, Message::Detector(detector::Message::Ping { .. }))),
            "a newly opened peer must be pinged"
        );
        assert_eq!(
            sends(&|it| *it == Message::Full(true)),
            self.life.is_full,
            "a newly opened peer must be sent Full exactly when the disk is full"
        );
        let own = |it: &Message| matches!(it, Message::Gap(gap::Message::Want { author, .. }) if *author == self.me);
        let has_to_ask = self.life.writes.state == writes::State::Joined && self.may_hold(self.me);
        assert!(
            sends(&own) || !has_to_ask,
            "a node that has just joined must request its own chain from a new peer"
        );
        let invitation =
            Invitation::decode(&theirs.extension).filter(|_| is_guest).unwrap_or_default();
        self.shown = invitation.entries().to_vec();
    }

    fn on_message(&mut self, env: &mut BenchEnv, from: NodeId, message: &Message, node: &Node) {
        let Some(open) = self.life.open.get_mut(&from) else { return };
        (open.heard, open.is_suspect) = (env.now, false);
        let (entries, most) = match message {
            Message::Full(is_full) => return open.is_full = *is_full,
            Message::Contacts(contacts) => {
                let (is_new, wanted) = (!self.may_hold(self.me), self.wanted());
                return self.addresses.on_contacts(from, contacts, is_new, wanted);
            }
            Message::Gap(gap::Message::NotHeld { author, from }) => {
                let next = node.store().map_or(0, |store| store.tip(&self.me).height) + 1;
                let is_joined = self.life.writes.state == writes::State::Joined;
                // Waiting writes may have been applied in this same step.
                if *author == self.me && *from <= next && is_joined && self.may_hold(self.me) {
                    self.life.writes.state = writes::State::started(env.now);
                }
                return;
            }
            Message::News(News(entries)) => (entries, MAX_NEWS),
            Message::Transfer(transfer::Message::Page { entries, .. }) => (entries, PAGE_ENTRIES),
            _ => return,
        };
        if !self.life.is_full && (entries.len() > most || entries.iter().any(|it| it.is_empty())) {
            self.expect_disconnect(env, from, Disconnect::Malformed);
        }
    }

    /// Returns a predicate for the nodes worth dialling. A joining node does not know the members,
    /// so it accepts any.
    fn wanted(&self) -> impl Fn(NodeId) -> bool + use<> {
        let connected: BTreeSet<NodeId> = self.open().chain([self.me]).collect();
        let belong: BTreeSet<NodeId> =
            self.members.keys().copied().filter(|it| self.may_hold(*it)).collect();
        let is_new = !belong.contains(&self.me);
        move |node| !connected.contains(&node) && (is_new || belong.contains(&node))
    }
}

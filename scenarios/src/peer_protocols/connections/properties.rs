//! The promises of `docs/protocols/node.md` about a node's connections.
//!
//! - Only members and invitees with the required features are admitted. Other peers receive only handshake messages.
//! - A peer is disconnected only for a valid reason, and a silent one within the timeout.
//! - The status agrees with the events.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::detector::{
    DEATH_TIMEOUTS, INITIAL_TIMEOUT_MS, INTERVAL_MS, MIN_DEATH_MS, SUSPECT_INTERVALS,
};
use quorate_core::gap;
use quorate_core::gossip::{MAX_NEWS, News};
use quorate_core::handshake::{self, HELLO_ATTEMPTS, RETRY_MS, Reason, feature};
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Input, Machine, NodeId, Recorded, Time, WallTime};
use quorate_core::membership::State;
use quorate_core::node::{Command, Disconnect, Event, MAX_STRIKES, Message, Node, Notice};
use quorate_core::store::Refusal;
use quorate_core::transfer::{self, PAGE_ENTRIES};
use quorate_sim::marks;

use super::addresses::Addresses;
use super::writes::{self, Writes};
use crate::peer_protocols::environment::{BenchEnv, assert_timer};

/// Handshake timeout.
const SILENT_MS: u64 = RETRY_MS * HELLO_ATTEMPTS as u64;
/// Maximum silence before a peer is declared dead, which applies to one that has never answered.
const DEAD_MS: u64 = SUSPECT_INTERVALS * INTERVAL_MS + (1 + DEATH_TIMEOUTS) * INITIAL_TIMEOUT_MS;

marks! {
    disconnected(Disconnect) in DISCONNECTS {
        Disconnect::Refused(Reason::Removed) => "refuses a removed member",
        Disconnect::Refused(Reason::Misbehaved) => "refuses a forger",
        Disconnect::Refused(Reason::TooOld) => "refuses an older version",
        Disconnect::Refused(_) => "refuses a stranger",
        Disconnect::RefusedBy(_) => "is refused",
        Disconnect::Silent => "disconnects a peer that never answered",
        Disconnect::Dead => "disconnects a dead peer",
        Disconnect::Malformed => "disconnects for a malformed message",
        Disconnect::Refusals(Refusal::NotAuthentic) => "disconnects for bad signatures",
        Disconnect::Refusals(Refusal::NotAMember) => "disconnects for entries of non-members",
        Disconnect::Refusals(_) => "disconnects for entries of other stores",
        ;
        Disconnect::Full => "the handshake has the same peer limit as the detector, and refuses first",
    }
}

pub(crate) const MARKS: &[&str] = DISCONNECTS;

/// A peer that has completed the handshake.
#[derive(Clone, Debug, Default)]
struct OpenPeer {
    heard: Time,
    has_wanted: bool,
}

/// What has been observed since the node started.
#[derive(Clone, Debug, Default)]
struct Incarnation {
    is_full: bool,
    /// When each pending handshake began.
    greeted: SortedMap<NodeId, Time>,
    open: SortedMap<NodeId, OpenPeer>,
    /// The time of the last message from the most recently disconnected peer.
    closed: Option<Time>,
    /// The number of refused entries from each peer.
    refused: SortedMap<NodeId, u32>,
    disconnects: BTreeMap<Disconnect, u64>,
    writes: Writes,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Observer {
    /// Whether the next `Welcome` carries its sender's own invitation.
    pub(super) shows_own: bool,
    /// The mesh and its members before this step.
    mesh: Option<Hash>,
    members: SortedMap<NodeId, State>,
    /// The peers that a ticket or the operator has ever named.
    named: BTreeSet<NodeId>,
    pub(super) addresses: Addresses,
    life: Incarnation,
}

impl Observer {
    pub(super) fn open(&self) -> impl Iterator<Item = NodeId> {
        self.life.open.keys().copied()
    }

    pub(super) fn takes_entries_of(&self, peer: NodeId) -> bool {
        self.life.open.contains_key(&peer) && !self.life.is_full
    }

    pub(super) fn has_peer_for_blobs(&self) -> bool {
        !self.life.open.is_empty()
    }

    /// Records a request for entries, and returns whether it is the first since `peer` was opened.
    pub(super) fn first_want(&mut self, peer: NodeId) -> bool {
        self.life.open.get_mut(&peer).is_some_and(|it| !std::mem::replace(&mut it.has_wanted, true))
    }

    pub(super) fn restarts(&mut self, is_suspect: bool) {
        self.life = Incarnation::default();
        if is_suspect {
            self.life.writes.state = writes::State::Suspect;
        }
    }

    fn may_hold(&self, node: NodeId) -> bool {
        matches!(self.members.get(&node), Some(State::Active | State::Mirror))
    }

    /// Checks one step of `node`.
    pub(super) fn check(
        &mut self,
        env: &mut BenchEnv,
        input: &Input<Node>,
        did: &Recorded<Node>,
        node: &Node,
    ) {
        let was_open: Vec<NodeId> = self.open().collect();
        self.on_input(env.now, input, node);
        if let Some(store) = node.store() {
            let members = store.membership().iter().map(|(id, it)| (*id, it.state)).collect();
            let has_changed = std::mem::replace(&mut self.members, members) != self.members;
            let is_new = matches!(input, Input::Command(Command::Found | Command::Join { .. }));
            self.mesh = Some(store.id());
            let is_reported = did.events.contains(&Event::Notice(Notice::Members));
            assert!(!has_changed || is_new || is_reported, "a membership change is reported");
        }
        for event in &did.events {
            if let Event::Notice(Notice::Refused { from, .. }) = event {
                *self.life.refused.entry(*from).or_default() += 1;
            }
        }
        did.events.iter().for_each(|event| self.on_event(env, input, event, node));
        for (to, message) in &did.sent {
            let is_open = was_open.contains(to) || self.life.open.contains_key(to);
            let is_allowed = matches!(message, Message::Handshake(_)) || is_open;
            assert!(is_allowed, "only an admitted peer gets more than a handshake: {message:?}");
        }
        if let Input::Message { from, message } = input {
            self.check_response(*from, message, did, was_open.contains(from));
        }
        self.addresses.check(input, did, node, &was_open);
        self.life.writes.judge(env.now, &did.events, node.status().writable);
        let deaths = self.life.open.values().map(|it| it.heard.after_ms(DEAD_MS));
        let handshakes = self.life.greeted.values().map(|since| since.after_ms(SILENT_MS));
        let due = deaths.chain(handshakes).chain(self.life.writes.due()).min();
        assert!(due.is_none_or(|due| env.now <= due), "a silent peer is disconnected in time");
        assert_timer(node.deadline(), due);
    }

    fn on_input(&mut self, now: Time, input: &Input<Node>, node: &Node) {
        let is_known = self.members.contains_key(&node.id());
        let is_member = self.may_hold(node.id());
        let Incarnation { is_full, greeted, open, writes, .. } = &mut self.life;
        let is_suspect = writes.state == writes::State::Suspect;
        match input {
            Input::Start if self.mesh.is_some() && !is_suspect => {
                writes.state =
                    if is_known { writes::State::started(now) } else { writes::State::Joined };
            }
            Input::Link { peer, up: true } => drop(greeted.insert(*peer, now)),
            Input::Link { peer, up: false } => drop(greeted.remove(peer)),
            Input::Command(Command::Trust(peer)) => drop(self.named.insert(*peer)),
            Input::Command(Command::Full(room)) => *is_full = room.is_some(),
            Input::Command(Command::Write { ticket, .. }) => {
                writes.ask(*ticket, is_known, open.is_empty());
            }
            Input::Command(Command::SuspectDisk) => {
                writes.state = writes::State::Suspect;
                writes.turn_away();
            }
            Input::Command(Command::TrustDisk) => writes.state = writes::State::Whole,
            Input::Command(Command::Join { contacts, .. }) => {
                self.named.extend(contacts.iter().map(|it| it.node));
                // In another mesh, every handshake begins again.
                if node.store().map(|store| store.id()) != self.mesh {
                    greeted.values_mut().for_each(|since| *since = now);
                    greeted.extend(open.keys().map(|peer| (*peer, now)));
                    writes.state = if is_suspect { writes.state } else { writes::State::Joined };
                }
            }
            Input::Message { message: Message::Handshake(_), .. } => {}
            Input::Command(Command::Hears(from)) | Input::Message { from, .. } => {
                let Some(peer) = open.get_mut(from) else { return };
                peer.heard = now;
                if let Input::Message { message: Message::Gap(answer), .. } = input
                    && matches!(answer, gap::Message::NotHeld { author, .. } if *author == node.id())
                    && writes.state == writes::State::Joined
                    && is_member
                {
                    writes.state = writes::State::started(now);
                }
            }
            _ => {}
        }
    }

    fn on_event(&mut self, env: &mut BenchEnv, input: &Input<Node>, event: &Event, node: &Node) {
        match *event {
            Event::Notice(Notice::Opened(peer)) => {
                let Input::Message { message: Message::Handshake(welcome), .. } = input else {
                    panic!("a peer is admitted only by a handshake: {input:?} admitted one");
                };
                assert!(
                    is_too_old(welcome) == Some(false),
                    "a peer is admitted only once it has answered with the required features"
                );
                // A node that lacks the membership trusts the peers that it was given.
                let knows_little =
                    !self.may_hold(node.id()) || self.life.writes.state == writes::State::Suspect;
                let is_named = self.named.contains(&peer) || self.addresses.has(peer);
                let is_trusted = self.shows_own || knows_little && is_named;
                let is_admitted = is_trusted || self.members.contains_key(&peer);
                assert!(is_admitted, "only members and invitees are admitted: {peer:?} is neither");
                self.life.greeted.remove(&peer);
                let open = OpenPeer { heard: env.now, has_wanted: false };
                self.life.open.insert(peer, open);
            }
            Event::Notice(Notice::Closed(peer)) => {
                self.life.closed = self.life.open.remove(&peer).map(|it| it.heard);
                if self.life.open.is_empty() && self.life.writes.state == writes::State::Joined {
                    self.life.writes.turn_away();
                }
            }
            Event::Disconnect { peer, reason } => {
                env.mark(disconnected(&reason));
                *self.life.disconnects.entry(reason).or_default() += 1;
                let is_listed = node.let_go(WallTime::ZERO).any(|it| it == (peer, reason));
                let is_crowded = self.life.greeted.len() > 1;
                assert!(is_listed || is_crowded, "the status says why a peer was disconnected");
                let has_cause = self.has_cause(env.now, input, peer, reason);
                assert!(has_cause, "a peer is disconnected only with cause: {reason:?} had none");
                self.life.greeted.remove(&peer);
            }
            _ => {}
        }
    }

    fn has_cause(&self, now: Time, input: &Input<Node>, peer: NodeId, reason: Disconnect) -> bool {
        let message = match input {
            Input::Message { from, message } if *from == peer => Some(message),
            _ => None,
        };
        let is_handshake = matches!(message, Some(Message::Handshake(_)));
        match reason {
            Disconnect::Refused(Reason::Removed) => {
                self.members.get(&peer) == Some(&State::Removed)
            }
            Disconnect::Refused(Reason::Misbehaved) | Disconnect::Refusals(_) => {
                self.life.refused.get(&peer) >= Some(&MAX_STRIKES)
            }
            Disconnect::Refused(Reason::TooOld) => {
                matches!(message, Some(Message::Handshake(it)) if is_too_old(it) == Some(true))
            }
            Disconnect::Refused(_) => {
                !(self.members.contains_key(&peer) || is_handshake && self.shows_own)
            }
            Disconnect::RefusedBy(_) => is_handshake,
            Disconnect::Silent => {
                self.life.greeted.get(&peer).is_some_and(|since| since.after_ms(SILENT_MS) <= now)
            }
            Disconnect::Dead => {
                let heard = self.life.open.get(&peer).map(|it| it.heard).or(self.life.closed);
                heard.is_some_and(|heard| heard.after_ms(MIN_DEATH_MS) <= now)
            }
            Disconnect::Malformed => message.is_some_and(is_malformed),
            Disconnect::Full => false,
        }
    }

    fn check_response(
        &self,
        from: NodeId,
        message: &Message,
        did: &Recorded<Node>,
        was_open: bool,
    ) {
        if did.events.contains(&Event::Notice(Notice::Opened(from))) {
            let is_told = did.sent.contains(&(from, Message::Full(true)));
            assert_eq!(is_told, self.life.is_full, "a new peer is told that the disk is full");
        }
        let is_foreign = |event: &&Event| {
            matches!(event, Event::Notice(Notice::Refused { reason: Refusal::WrongStore, .. }))
        };
        let is_abusive = did.events.iter().filter(is_foreign).count() >= MAX_STRIKES as usize
            || was_open && !self.life.is_full && is_malformed(message);
        let stays = self.life.open.contains_key(&from);
        assert!(!(is_abusive && stays), "a peer that sends invalid entries is disconnected");
    }

    /// Checks the node's status between steps.
    pub(super) fn check_status(&self, node: &Node) {
        let is_removed = |peer: &NodeId| self.members.get(peer) == Some(&State::Removed);
        assert_eq!(self.open().find(is_removed), None, "a removed member is disconnected");
        let counts = node.status().disconnected;
        assert_eq!(counts, self.life.disconnects, "the status counts each disconnection");
        let is_away = |peer: &NodeId| {
            *peer != node.id() && self.may_hold(*peer) && !self.life.open.contains_key(peer)
        };
        let lacks = self.members.keys().any(is_away);
        assert_eq!(node.lacks_members(), lacks, "a node reports that a member is not connected");
    }
}

fn is_malformed(message: &Message) -> bool {
    let (entries, most) = match message {
        Message::News(News(entries)) => (entries, MAX_NEWS),
        Message::Transfer(transfer::Message::Page { entries, .. }) => (entries, PAGE_ENTRIES),
        _ => return false,
    };
    entries.len() > most || entries.iter().any(|entry| entry.is_empty())
}

/// Returns whether the sender of a `Welcome` lacks a required feature, and `None` for other messages.
fn is_too_old(message: &handshake::Message) -> Option<bool> {
    let handshake::Message::Welcome { introduction, .. } = message else { return None };
    Some(introduction.features & feature::REQUIRED != feature::REQUIRED)
}

//! The promises of `docs/protocols/node.md` about a node's address book.
//!
//! - Addresses survive a restart, and are dialled. One that the operator has removed stays removed.
//! - A new peer gets the known addresses, and a move is announced and followed.
//! - A loopback address is exchanged only with peers on the same machine.

use std::collections::BTreeSet;

use quorate_core::handshake::{self, MAX_ADDRESS};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Input, NodeId, Recorded};
use quorate_core::node::{
    Body, Command, Contact, Event, MAX_CONTACTS, MAX_CONTACTS_SENT, Message, Node, Notice,
    StoreRecord,
};

use crate::peer_protocols::environment::LOOPBACK;

#[derive(Clone, Debug, Default)]
pub(super) struct Addresses {
    /// The node's own address.
    pub(super) own: Option<String>,
    /// The address book before this step.
    known: SortedMap<NodeId, String>,
    /// The peers on this machine.
    near: BTreeSet<NodeId>,
    /// The peers that the operator has removed from the address book.
    parted: BTreeSet<NodeId>,
    /// Whether the address book was ever nearly full. A restart may then recover other peers.
    was_full: bool,
}

impl Addresses {
    pub(super) fn has(&self, peer: NodeId) -> bool {
        self.known.contains_key(&peer)
    }

    fn is_usable_by(&self, peer: NodeId, address: &str) -> bool {
        address.len() <= MAX_ADDRESS && (!LOOPBACK.contains(&address) || self.near.contains(&peer))
    }

    /// Checks one step, before which the peers `open` were connected.
    pub(super) fn check(
        &mut self,
        input: &Input<Node>,
        did: &Recorded<Node>,
        node: &Node,
        open: &[NodeId],
    ) {
        let book: SortedMap<_, _> =
            node.contacts().map(|it| (it.node, it.address.clone())).collect();
        assert!(book.len() <= MAX_CONTACTS, "the address book is bounded");
        self.was_full |= book.len() > MAX_CONTACTS / 2;
        let is_dialled = |it: &Contact| {
            did.events
                .iter()
                .any(|event| matches!(event, Event::Dial { contact, .. } if contact == it))
        };
        match input {
            Input::Start if self.was_full => self.near.clear(),
            Input::Start => {
                self.near.clear();
                let members = node.store().map(|store| store.membership());
                let is_member = |peer: &NodeId| members.is_some_and(|it| it.may_hold(peer));
                let mut before = self.known.iter().filter(|(peer, _)| is_member(peer));
                let lost = before.find(|(peer, address)| book.get(*peer) != Some(address));
                assert_eq!(lost, None, "a member's address survives a restart");
                let back = self.parted.iter().find(|peer| book.contains_key(*peer));
                assert_eq!(back, None, "a removed address stays removed after a restart");
                assert!(node.contacts().all(is_dialled), "a node dials its contacts at its start");
            }
            Input::Link { peer, up: false } => drop(self.near.remove(peer)),
            Input::Command(Command::Near(peer)) => drop(self.near.insert(*peer)),
            Input::Command(Command::Part(peer)) => {
                assert!(!book.contains_key(peer), "the operator can remove an address");
                self.parted.extend(self.has(*peer).then_some(*peer));
            }
            Input::Command(Command::Address(address)) => {
                self.own.clone_from(address);
                for (address, peer) in address.iter().flat_map(|it| std::iter::repeat(it).zip(open))
                {
                    let moved = vec![Contact { node: node.id(), address: address.clone() }];
                    let is_told = did.sent.contains(&(*peer, Message::Contacts(moved)));
                    assert_eq!(is_told, self.is_usable_by(*peer, address), "a move is announced");
                }
            }
            Input::Message { from, message: Message::Contacts(contacts) } if !self.was_full => {
                if let [moved] = &contacts[..]
                    && moved.node == *from
                    && !moved.address.is_empty()
                    && self.known.get(from) != Some(&moved.address)
                {
                    let is_valid = open.contains(from) && self.is_usable_by(*from, &moved.address);
                    assert_eq!(
                        is_dialled(moved),
                        is_valid,
                        "a peer's valid new address is dialled"
                    );
                }
            }
            _ => {}
        }
        self.check_effects(did);
        self.parted.retain(|peer| !book.contains_key(peer));
        self.known = book;
    }

    fn check_effects(&self, did: &Recorded<Node>) {
        for event in &did.events {
            if let Event::Dial { contact, told_by: Some(peer) } = event {
                let is_valid = self.is_usable_by(*peer, &contact.address);
                assert!(is_valid, "an invalid address is not dialled: {contact:?} is");
            }
            let Event::Notice(Notice::Opened(peer)) = *event else { continue };
            let lists = did.sent.iter().filter_map(|(to, message)| match message {
                Message::Contacts(contacts) if *to == peer => Some(contacts),
                _ => None,
            });
            let shared: BTreeSet<_> = lists.flatten().map(|it| (&it.node, &it.address)).collect();
            let known = self.known.iter();
            let usable = known.filter(|(id, it)| **id != peer && self.is_usable_by(peer, it));
            let usable: BTreeSet<_> = usable.collect();
            let is_right =
                shared.is_subset(&usable) && shared.len() == usable.len().min(MAX_CONTACTS_SENT);
            assert!(is_right, "a new peer gets the addresses that it can use: it got {shared:?}");
        }
        for (to, message) in &did.sent {
            if let Message::Handshake(handshake::Message::Hello { introduction, .. }) = message {
                let own = self.own.clone().filter(|it| self.is_usable_by(*to, it));
                assert_eq!(introduction.address, own, "a handshake has the node's usable address");
            }
        }
    }

    /// Checks that the log does not grow with each move of a peer.
    pub(super) fn check_log(&self, log: &SortedMap<u64, StoreRecord>) {
        let mut recorded = BTreeSet::new();
        for record in log.values().rev().skip(1).filter(|_| !self.was_full) {
            if let Body::Contact(Contact { node, .. }) = &record.body {
                assert!(recorded.insert(*node), "the log has one address for each peer");
            }
        }
    }
}

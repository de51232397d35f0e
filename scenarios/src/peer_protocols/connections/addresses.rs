//! Reference model of a node's address book, following `docs/protocols/node.md`: which addresses
//! are stored, survive restarts, are dialled, shared and forgotten.

use std::collections::BTreeSet;

use quorate_core::handshake::MAX_ADDRESS;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::node::{
    Body, Contact, MAX_CONTACTS, MAX_CONTACTS_SENT, Node, SMALL_MESH, StoreRecord,
};
use quorate_core::overlay::{LINKS, SPARES};

use crate::peer_protocols::environment::LOOPBACK;

/// A contact that the host must dial, and the peer that supplied it, if any.
pub(super) type Dial = (Contact, Option<NodeId>);

#[derive(Clone, Debug, Default)]
pub(super) struct Addresses {
    pub(super) known: SortedMap<NodeId, String>,
    /// The peers on this machine.
    pub(super) near: BTreeSet<NodeId>,
    /// Peers forgotten without a log record. A restart may recover them from the ticket or the last
    /// record.
    dropped: BTreeSet<NodeId>,
    /// The peers named in the first ticket for a mesh.
    named: BTreeSet<NodeId>,
    /// Whether the address book, including `dropped`, was ever full. If so, a restart may recover
    /// different peers.
    was_full: bool,
    /// Number of unverified addresses that a joining node has dialled. `later` has those deferred
    /// until it knows the members.
    early: usize,
    later: SortedMap<NodeId, (Contact, NodeId)>,
    /// The contacts that must be dialled in this step.
    pub(super) dials: Vec<Dial>,
}

impl Addresses {
    pub(super) fn is_usable_by(&self, peer: NodeId, address: &str) -> bool {
        !LOOPBACK.contains(&address) || self.near.contains(&peer)
    }

    /// Records a contact from the first ticket for a mesh.
    pub(super) fn named(&mut self, contact: &Contact) {
        self.named.insert(contact.node);
        self.remember(contact);
    }

    /// Stores a contact if there is room. Returns whether the address book changed.
    fn remember(&mut self, Contact { node, address }: &Contact) -> bool {
        let has_room = self.known.len() < MAX_CONTACTS || self.known.contains_key(node);
        self.was_full |= self.known.len() + self.dropped.len() >= MAX_CONTACTS;
        has_room && self.known.insert(*node, address.clone()).as_ref() != Some(address)
    }

    pub(super) fn met(&mut self, contact: &Contact) {
        if self.remember(contact) {
            self.named.remove(&contact.node);
            self.dropped.remove(&contact.node);
            self.dials.push((contact.clone(), None));
        }
    }

    pub(super) fn forget(&mut self, peer: NodeId, is_recorded: bool) {
        if self.known.remove(&peer).is_some() {
            self.dropped.retain(|it| *it != peer);
            self.dropped.extend((!is_recorded).then_some(peer));
        }
    }

    /// Returns the contacts that may be shared with `peer`.
    pub(super) fn of_use_to(&self, peer: NodeId) -> Vec<Contact> {
        self.all().filter(|it| it.node != peer && self.is_usable_by(peer, &it.address)).collect()
    }

    fn all(&self) -> impl Iterator<Item = Contact> {
        self.known.iter().map(|(node, address)| Contact { node: *node, address: address.clone() })
    }

    /// Handles contacts shared by `from`. `wanted` selects the nodes that may be members and are
    /// not connected.
    pub(super) fn on_contacts(
        &mut self,
        from: NodeId,
        contacts: &[Contact],
        is_new: bool,
        wanted: impl Fn(NodeId) -> bool,
    ) {
        // A long list indicates a large mesh, in which a joining node needs few peers.
        let most = if contacts.len() > SMALL_MESH { LINKS / 2 } else { SMALL_MESH };
        for contact in contacts.iter().take(MAX_CONTACTS_SENT) {
            let Contact { node, address } = contact;
            if address.len() > MAX_ADDRESS || !self.is_usable_by(from, address) {
                continue;
            }
            if *node == from && contacts.len() == 1 && !address.is_empty() {
                self.met(contact);
            } else if wanted(*node) && self.known.get(node) != Some(address) {
                if !is_new || self.early < most {
                    self.early += usize::from(is_new);
                    self.dials.push((contact.clone(), Some(from)));
                } else if self.later.len() < SPARES {
                    self.later.insert(*node, (contact.clone(), from));
                }
            }
        }
    }

    /// Dials the deferred contacts, now that the members are known.
    pub(super) fn dial_the_rest(&mut self, wanted: impl Fn(NodeId) -> bool) {
        self.early = 0;
        for (contact, from) in std::mem::take(&mut self.later).into_values() {
            self.on_contacts(from, &[contact], false, &wanted);
        }
    }

    /// Handles a start of `node`, which must dial all known contacts.
    pub(super) fn start(&mut self, node: &Node, is_removed: impl Fn(NodeId) -> bool) {
        let (dropped, was_full) = (std::mem::take(&mut self.dropped), self.was_full);
        let mut addresses =
            if was_full { SortedMap::new() } else { std::mem::take(&mut self.known) };
        let found = node.contacts().filter(|it| was_full || dropped.contains(&it.node));
        addresses.extend(found.map(|it| (it.node, it.address.clone())));
        addresses.retain(|peer, _| !is_removed(*peer));
        let named = std::mem::take(&mut self.named);
        *self = Addresses { known: addresses, dropped, named, was_full, ..Addresses::default() };
        self.dials = self.all().map(|contact| (contact, None)).collect();
    }

    /// Checks that the node has the same address book. Apart from its last record, the log must
    /// have at most one record per peer, and no outdated one.
    pub(super) fn compare(&self, node: &Node, log: &SortedMap<u64, StoreRecord>) {
        let is = node.contacts().map(|it| (&it.node, &it.address));
        assert!(
            is.eq(&self.known),
            "the node's address book must match the model: found {:?}, expected {:?}",
            node.contacts().collect::<Vec<_>>(),
            self.known
        );
        let mut recorded = SortedSet::new();
        for record in log.values().rev().skip(1).filter(|_| !self.was_full) {
            if let Body::Contact(Contact { node, address }) = &record.body {
                // The record that forgets a peer must stay in the log if a later ticket names that
                // peer.
                let is_named = address.is_empty() && self.named.contains(node);
                let holds = is_named || self.known.get(node).map_or("", String::as_str) == address;
                assert!(
                    holds && recorded.insert(*node),
                    "outdated and duplicate contact records must be removed from the log: found {record:?}"
                );
            }
        }
    }
}

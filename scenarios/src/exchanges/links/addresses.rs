//! What `docs/protocols/node.md` says of addresses: which are remembered, across starts too, dialled, told on and forgotten.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::handshake::MAX_ADDRESS;
use quorate_core::machine::NodeId;
use quorate_core::node::{
    Body, Contact, MAX_CONTACTS, MAX_CONTACTS_SENT, Node, SMALL_MESH, StoreRecord,
};
use quorate_core::overlay::{LINKS, SPARES};

use crate::exchanges::desk::LOOPBACK;

/// Whom the host is to dial, and on whose word.
pub(super) type Dial = (Contact, Option<NodeId>);

#[derive(Clone, Debug, Default)]
pub(super) struct Addresses {
    pub(super) known: BTreeMap<NodeId, String>,
    /// Who is on this machine.
    pub(super) near: BTreeSet<NodeId>,
    /// Who was forgotten without a record of that: a start may find it again, in the ticket or in the last record.
    dropped: BTreeSet<NodeId>,
    /// Whom the first ticket to a mesh has named.
    named: BTreeSet<NodeId>,
    /// Whether there were ever too many, with those: then a start may find room for others.
    was_full: bool,
    /// How many a newcomer has dialled on others' word, and who is left until it knows the members.
    early: usize,
    later: BTreeMap<NodeId, (Contact, NodeId)>,
    /// Who is to be dialled in this step.
    pub(super) dials: Vec<Dial>,
}

impl Addresses {
    pub(super) fn leads_there(&self, peer: NodeId, address: &str) -> bool {
        !LOOPBACK.contains(&address) || self.near.contains(&peer)
    }

    /// The first ticket to a mesh names it.
    pub(super) fn named(&mut self, contact: &Contact) {
        self.named.insert(contact.node);
        self.remember(contact);
    }

    /// Whether it is news, for which there is room.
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

    /// What may be told to `peer`.
    pub(super) fn of_use_to(&self, peer: NodeId) -> Vec<Contact> {
        self.all().filter(|it| it.node != peer && self.leads_there(peer, &it.address)).collect()
    }

    fn all(&self) -> impl Iterator<Item = Contact> {
        self.known.iter().map(|(node, address)| Contact { node: *node, address: address.clone() })
    }

    /// `from` tells of these, of whom some are `wanted`: they may belong, and are not there.
    pub(super) fn told(
        &mut self,
        from: NodeId,
        contacts: &[Contact],
        is_new: bool,
        wanted: impl Fn(NodeId) -> bool,
    ) {
        // A long list shows a large mesh, of which a newcomer needs few.
        let most = if contacts.len() > SMALL_MESH { LINKS / 2 } else { SMALL_MESH };
        for contact in contacts.iter().take(MAX_CONTACTS_SENT) {
            let Contact { node, address } = contact;
            if address.len() > MAX_ADDRESS || !self.leads_there(from, address) {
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

    /// The members are known.
    pub(super) fn dial_the_rest(&mut self, wanted: impl Fn(NodeId) -> bool) {
        self.early = 0;
        for (contact, from) in std::mem::take(&mut self.later).into_values() {
            self.told(from, &[contact], false, &wanted);
        }
    }

    /// `node` has started, and dials all that were known.
    pub(super) fn start(&mut self, node: &Node, is_removed: impl Fn(NodeId) -> bool) {
        let (dropped, was_full) = (std::mem::take(&mut self.dropped), self.was_full);
        let mut known = if was_full { BTreeMap::new() } else { std::mem::take(&mut self.known) };
        let found = node.contacts().filter(|it| was_full || dropped.contains(&it.node));
        known.extend(found.map(|it| (it.node, it.address.clone())));
        known.retain(|peer, _| !is_removed(*peer));
        let named = std::mem::take(&mut self.named);
        *self = Addresses { known, dropped, named, was_full, ..Addresses::default() };
        self.dials = self.all().map(|contact| (contact, None)).collect();
    }

    /// The node knows the same; and its log, but for the last record, has one for each at most, and none that is out of date.
    pub(super) fn compare(&self, node: &Node, log: &BTreeMap<u64, StoreRecord>) {
        let is = node.contacts().map(|it| (&it.node, &it.address));
        assert!(
            is.eq(&self.known),
            "{:?}, not {:?}",
            node.contacts().collect::<Vec<_>>(),
            self.known
        );
        let mut recorded = BTreeSet::new();
        for record in log.values().rev().skip(1).filter(|_| !self.was_full) {
            if let Body::Contact(Contact { node, address }) = &record.body {
                // That it was parted from stays written where a later ticket names it.
                let is_named = address.is_empty() && self.named.contains(node);
                let holds = is_named || self.known.get(node).map_or("", String::as_str) == address;
                assert!(holds && recorded.insert(*node), "{record:?} is still in the log");
            }
        }
    }
}

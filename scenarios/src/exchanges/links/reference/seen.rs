//! What peers, the host and the operator see of a node's links.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::handshake::{self, Reason, feature};
use quorate_core::machine::{NodeId, WallTime};

use quorate_core::node::{
    Contact, Disconnect, Event, MAX_CONTACTS_SENT, Message, Node, Notice, StoreRecord,
};

use super::{Life, Reference};
use crate::exchanges::desk::Did;
use crate::exchanges::links::addresses::Dial;

/// What the host and peers see of links.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Seen {
    Opened(NodeId),
    Closed(NodeId),
    Door(NodeId, Disconnect),
    Refusal(NodeId, Reason),
    Undial(NodeId),
    Dial(Dial),
}

impl Reference {
    /// Nothing but the handshake is for those who are not open, and were not before the step.
    pub(super) fn sent(&mut self, did: &Did<Node>, before: &[NodeId]) -> BTreeSet<Seen> {
        let mut seen = BTreeSet::new();
        for (to, message) in &did.sent {
            let needs = match message {
                Message::Overlay(_) | Message::Word(_) => feature::OVERLAY,
                Message::Content(_) => feature::CONTENT,
                Message::Providers(_) => feature::PROVIDERS,
                Message::Tree(_) => feature::TREES,
                _ => 0,
            };
            let knows = self.life.open.get(to).is_none_or(|it| it.features & needs == needs);
            assert!(knows, "{message:?} is sent to a peer that cannot read it");
            match message {
                Message::Handshake(handshake::Message::Refuse { reason, .. }) => {
                    seen.insert(Seen::Refusal(*to, *reason));
                }
                Message::Handshake(
                    handshake::Message::Hello { introduction, .. }
                    | handshake::Message::Welcome { introduction, .. },
                ) => {
                    let address =
                        self.life.address.clone().filter(|it| self.addresses.leads_there(*to, it));
                    assert_eq!(
                        introduction.address, address,
                        "where the node says that it listens"
                    );
                    assert_eq!(
                        introduction.extension,
                        self.life.invitation.encode(),
                        "what it shows"
                    );
                    assert_eq!(Some(introduction.network), self.ticket.as_ref().map(|it| it.0));
                }
                _ if !before.contains(to) && !self.should.contains(&Seen::Opened(*to)) => {
                    panic!("{message:?} is sent to {to:?}, who is not open");
                }
                Message::Sync(_) => {
                    self.life
                        .open
                        .entry(*to)
                        .and_modify(|it| (it.offer_by, it.has_synced) = (None, false));
                }
                Message::Contacts(told) => {
                    let all = self.tells.remove(to).unwrap_or_default();
                    let known: BTreeSet<&Contact> =
                        told.iter().filter(|it| all.binary_search(it).is_ok()).collect();
                    let count = all.len().min(MAX_CONTACTS_SENT);
                    assert_eq!(
                        (told.len(), known.len()),
                        (count, count),
                        "{told:?} is told of {all:?}"
                    );
                }
                _ => {}
            }
        }
        assert!(
            std::mem::take(&mut self.tells).values().all(Vec::is_empty),
            "addresses are not told"
        );
        seen
    }

    /// What the node says of itself.
    pub(crate) fn compare(&self, node: &Node, log: &BTreeMap<u64, StoreRecord>) {
        let Life { open, doors, let_go, say_removed, .. } = &self.life;
        self.addresses.compare(node, log);
        assert_eq!(node.status().disconnected, *doors, "closed links");
        for since in [WallTime::ZERO].into_iter().chain(let_go.last().map(|it| it.2)) {
            let should = let_go.iter().filter(|it| it.2 >= since).map(|it| (it.0, it.1));
            assert!(node.let_go(since).eq(should), "who was let go is not {let_go:?}");
        }
        let counts = |peer: &NodeId| !self.members.contains_key(peer) || self.may_hold(*peer);
        assert_eq!(
            node.is_said_to_be_removed(),
            self.may_hold(self.me) && say_removed.iter().any(counts)
        );
        let is_away =
            |peer: &NodeId| *peer != self.me && self.may_hold(*peer) && !open.contains_key(peer);
        assert_eq!(
            node.lacks_members(),
            self.members.keys().any(is_away),
            "whether it lacks members"
        );
        if self.addresses.known.len() > 2 * MAX_CONTACTS_SENT {
            return;
        }
        let peers = node.peers();
        assert!(peers.iter().filter(|it| it.open).map(|it| it.node).eq(self.open()), "who is open");
        for it in peers {
            let should = open.get(&it.node);
            assert_eq!(
                [it.health.is_some(), it.sync.is_some_and(|sync| sync.linked)],
                [it.open; 2],
                "{it:?}"
            );
            assert_eq!(
                [it.full, it.abreast],
                should.map_or([false; 2], |it| [it.is_full, it.is_abreast]),
                "{it:?}"
            );
            assert_eq!(it.address.as_ref(), self.addresses.known.get(&it.node));
        }
    }
}

pub(super) fn seen_by_host(event: &Event) -> Option<Seen> {
    Some(match event {
        Event::Notice(Notice::Opened(peer)) => Seen::Opened(*peer),
        Event::Notice(Notice::Closed(peer)) => Seen::Closed(*peer),
        Event::Disconnect { peer, reason } => Seen::Door(*peer, *reason),
        Event::Dial { contact, told_by } => Seen::Dial((contact.clone(), *told_by)),
        Event::Undial(peer) | Event::Release(peer) => Seen::Undial(*peer),
        _ => return None,
    })
}

//! Checks what peers, the host and the operator observe of a node's connections.

use quorate_core::handshake::{self, Reason, feature};
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::machine::{NodeId, Recorded, WallTime};

use quorate_core::node::{
    Contact, Disconnect, Event, MAX_CONTACTS_SENT, Message, Node, Notice, StoreRecord,
};

use super::{ConnectionModel, VolatileState};
use crate::peer_protocols::connections::addresses::Dial;

/// A connection event that the host or a peer observes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConnectionEvent {
    Opened(NodeId),
    Closed(NodeId),
    Door(NodeId, Disconnect),
    Refusal(NodeId, Reason),
    Undial(NodeId),
    Dial(Dial),
}

impl ConnectionModel {
    /// Checks the sent messages. A peer that neither was open before the step nor is opened in it
    /// may receive only handshake messages.
    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    pub(super) fn sent(
        &mut self,
        did: &Recorded<Node>,
        before: &[NodeId],
    ) -> SortedSet<ConnectionEvent> {
        let mut seen = SortedSet::new();
        for (to, message) in &did.sent {
            let needs = match message {
                Message::Overlay(_) | Message::Word(_) => feature::OVERLAY,
                Message::Content(_) => feature::CONTENT,
                Message::Providers(_) => feature::PROVIDERS,
                Message::Tree(_) => feature::TREES,
                Message::Seek { .. } => feature::SEEKING,
                Message::Expel(_) | Message::Expelled(_) => feature::EXPULSIONS,
                _ => 0,
            };
            let knows = self.life.open.get(to).is_none_or(|it| it.features & needs == needs);
            assert!(
                knows,
                "a message may be sent only to a peer that supports its feature: found {message:?}"
            );
            match message {
                Message::Handshake(handshake::Message::Refuse { reason, .. }) => {
                    seen.insert(ConnectionEvent::Refusal(*to, *reason));
                }
                Message::Handshake(
                    handshake::Message::Hello { introduction, .. }
                    | handshake::Message::Welcome { introduction, .. },
                ) => {
                    let address =
                        self.life.address.clone().filter(|it| self.addresses.is_usable_by(*to, it));
                    assert_eq!(
                        introduction.address, address,
                        "a handshake must carry the node's address, if the peer can use it"
                    );
                    assert_eq!(
                        introduction.extension,
                        self.life.invitation.encode(),
                        "a handshake must carry the node's invitation"
                    );
                    assert_eq!(
                        Some(introduction.network),
                        self.ticket.as_ref().map(|it| it.0),
                        "a handshake must name the mesh that the node has joined"
                    );
                }
                _ if !before.contains(to)
                    && !self.should.contains(&ConnectionEvent::Opened(*to)) =>
                {
                    panic!(
                        "only handshake messages may be sent to a peer that is not open: {message:?} was sent to {to:?}"
                    );
                }
                Message::Sync(_) => {
                    self.life
                        .open
                        .entry(*to)
                        .and_modify(|it| (it.offer_by, it.has_synced) = (None, false));
                }
                Message::Contacts(contacts) => {
                    let all = self.expected_contacts.remove(to).unwrap_or_default();
                    let valid: SortedSet<&Contact> =
                        contacts.iter().filter(|it| all.binary_search(it).is_ok()).collect();
                    let count = all.len().min(MAX_CONTACTS_SENT);
                    assert_eq!(
                        (contacts.len(), valid.len()),
                        (count, count),
                        "a contact list must carry as many known addresses as fit: found {contacts:?}, known {all:?}"
                    );
                }
                _ => {}
            }
        }
        assert!(
            std::mem::take(&mut self.expected_contacts).values().all(Vec::is_empty),
            "a peer must be sent the addresses that are due to it"
        );
        seen
    }

    /// Checks the node's reported status against the model.
    pub(crate) fn compare(&self, node: &Node, log: &SortedMap<u64, StoreRecord>) {
        let VolatileState {
            open,
            disconnect_counts: disconnects,
            recent_disconnects: recent,
            say_removed,
            ..
        } = &self.life;
        self.addresses.compare(node, log);
        assert_eq!(
            node.status().disconnected,
            *disconnects,
            "the disconnect counts by reason must match the model"
        );
        for since in [WallTime::ZERO].into_iter().chain(recent.last().map(|it| it.2)) {
            let should = recent.iter().filter(|it| it.2 >= since).map(|it| (it.0, it.1));
            assert!(
                node.let_go(since).eq(should),
                "the recent disconnects must match the model: expected {recent:?}"
            );
        }
        let counts = |peer: &NodeId| !self.members.contains_key(peer) || self.may_hold(*peer);
        assert_eq!(
            node.is_said_to_be_removed(),
            self.may_hold(self.me) && say_removed.iter().any(counts),
            "the node must report its removal exactly when a possible member has refused it as removed"
        );
        let is_away =
            |peer: &NodeId| *peer != self.me && self.may_hold(*peer) && !open.contains_key(peer);
        assert_eq!(
            node.lacks_members(),
            self.members.keys().any(is_away),
            "the node must report missing members exactly when one is not connected"
        );
        if self.addresses.known.len() > 2 * MAX_CONTACTS_SENT {
            return;
        }
        let peers = node.peers();
        assert!(
            peers.iter().filter(|it| it.open).map(|it| it.node).eq(self.open()),
            "the open peers must match the model"
        );
        for it in peers {
            let should = open.get(&it.node);
            assert_eq!(
                [it.health.is_some(), it.sync.is_some_and(|sync| sync.linked)],
                [it.open; 2],
                "the failure detector and sync must track exactly the open peers: {it:?}"
            );
            assert_eq!(
                [it.full, it.abreast],
                should.map_or([false; 2], |it| [it.is_full, it.is_abreast]),
                "a peer's [disk full, in sync] flags must match the model: {it:?}"
            );
            assert_eq!(
                it.address.as_ref(),
                self.addresses.known.get(&it.node),
                "a peer's reported address must match the address book"
            );
        }
    }
}

pub(super) fn seen_by_host(event: &Event) -> Option<ConnectionEvent> {
    Some(match event {
        Event::Notice(Notice::Opened(peer)) => ConnectionEvent::Opened(*peer),
        Event::Notice(Notice::Closed(peer)) => ConnectionEvent::Closed(*peer),
        Event::Disconnect { peer, reason } => ConnectionEvent::Door(*peer, *reason),
        Event::Dial { contact, told_by } => ConnectionEvent::Dial((contact.clone(), *told_by)),
        Event::Undial(peer) | Event::Release(peer) => ConnectionEvent::Undial(*peer),
        _ => return None,
    })
}

//! Key rotation in the node: switching to a new key, and refusing the peers that cannot follow or
//! whose key was revoked. The rules are in [`quorate_store::membership::NodeKeys`].
//!
//! The host makes a new key durable and then hands it over. The node compares it with the store in
//! every step, so a rotation that a crash or the write fence has interrupted completes by itself.

use alloc::vec::Vec;

use quorate_machine::{Input, NodeId};
use quorate_mesh::handshake::{self, Reason, feature};
use quorate_store::identity::Identity;
use quorate_store::store::Store;

use super::{Node, Step, WriteFence};

/// The members and mirrors that may be unable to read an entry about keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeySupport {
    /// Those that ran an earlier version when they were last connected.
    pub outdated: Vec<NodeId>,
    /// Those that have not been connected since this node started.
    pub unseen: Vec<NodeId>,
}

impl Node {
    /// Returns the other nodes that are not known to support key rotation.
    #[must_use]
    pub fn key_support(&self) -> KeySupport {
        let mut support = KeySupport::default();
        for node in self.others() {
            match self.peers.supports_keys.get(node) {
                Some(true) => {}
                Some(false) => support.outdated.push(*node),
                None => support.unseen.push(*node),
            }
        }
        support
    }

    /// Returns whether the connected `peer` advertised all of these [features](feature).
    #[must_use]
    pub fn peer_supports(&self, peer: NodeId, features: u64) -> bool {
        self.children.handshake.knows(peer, features)
    }

    pub(super) fn set_keys(&mut self, identity: &Identity) {
        self.config.identity.update(identity);
        self.children.providers.identity_mut().update(identity);
        if let Some(own) = self.store.as_mut().and_then(Store::identity_mut) {
            own.update(identity);
        }
    }

    /// Writes the entry that rotates to this node's newest key, if the store still has an older one.
    pub(super) fn rotate_if_due(&mut self, step: &mut Step<'_>) {
        let (identity, wall) = (&self.config.identity, step.cx.wall);
        if !identity.has_rotated() || self.mirror_mode || self.own.fence != WriteFence::Whole {
            return;
        }
        let rotation = self.store.as_ref().and_then(|store| store.rotation(identity));
        let Some(rotation) = rotation.filter(|_| self.write_refusal(wall).is_none()) else {
            return;
        };
        let mut outcomes = Vec::new();
        let written =
            self.store.as_mut().map(|it| it.write(identity, &[rotation], wall, &mut outcomes));
        debug_assert!(written.is_some_and(|it| it.is_ok()), "a node that may write can rotate");
        self.publish_own_entry(step, outcomes, self.id());
    }

    /// Returns why `peer` must be refused on account of keys, if it must.
    pub(super) fn key_refusal(&self, peer: &NodeId) -> Option<Reason> {
        let members = self.store.as_ref()?.membership();
        if !members.has_key_statements() {
            None
        } else if !self.peer_supports(*peer, feature::KEY_ROTATION) {
            Some(Reason::TooOld)
        } else {
            // `Removed` would tell the node that it can never return.
            members.is_revoked(peer).then_some(Reason::NotAMember)
        }
    }

    /// Applies a change of the members' keys.
    pub(super) fn keys_changed(&mut self, step: &mut Step<'_>) {
        self.update_provider_keys();
        let refusal = |peer: &NodeId| Some((*peer, self.key_refusal(peer)?));
        for (peer, reason) in self.peers.open.keys().filter_map(refusal).collect::<Vec<_>>() {
            self.feed_handshake(step, Input::Command(handshake::Command::Refuse { peer, reason }));
        }
    }

    pub(super) fn update_provider_keys(&mut self) {
        let rotated = self.store.iter().flat_map(|store| store.membership().rotated());
        let keys = rotated.map(|(node, keys)| (*node, keys.current.key)).collect();
        self.children.providers.set_keys(keys);
    }
}

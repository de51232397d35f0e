//! Key rotation in the node: switching to a new key, and refusing the peers whose key was
//! revoked. The rules are in [`quorate_store::membership::NodeKeys`].
//!
//! The host makes a new key durable and then hands it over. The node compares it with the store in
//! every step, so a rotation that a crash or the write fence has interrupted completes by itself.

use alloc::vec::Vec;

use quorate_machine::{Input, NodeId};
use quorate_mesh::handshake::{self, Reason};
use quorate_mesh::sync;
use quorate_store::identity::Identity;
use quorate_store::store::Store;

use super::{HAND_OUT_MAX_MS, Message, Node, Step, WriteFence};

/// Number of syncs per link after which the fork proofs of rotated and revoked keys are sent.
const PROOF_REPEATS: u8 = 3;

impl Node {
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
        // An empty store stays empty, so that the node can still join another.
        let used = self.store.as_ref().filter(|store| store.held() > 0);
        let rotation = used.and_then(|store| store.rotation(identity));
        let Some(rotation) = rotation.filter(|_| self.write_refusal(wall).is_none()) else {
            return;
        };
        let mut outcomes = Vec::new();
        let written =
            self.store.as_mut().map(|it| it.write(identity, &[rotation], wall, &mut outcomes));
        quorate_machine::invariant!(
            written.is_some_and(|it| it.is_ok()),
            "a node that may write can rotate"
        );
        self.publish_own_entry(step, outcomes, self.id());
    }

    /// Returns why `peer` must be refused on account of keys, if it must.
    pub(super) fn key_refusal(&self, peer: &NodeId) -> Option<Reason> {
        let members = self.store.as_ref()?.membership();
        // `Removed` would tell the node that it can never return.
        members.is_revoked(peer).then_some(Reason::NotAMember)
    }

    /// Applies a change of the members' keys.
    pub(super) fn keys_changed(&mut self, step: &mut Step<'_>) {
        self.update_provider_keys();
        self.peers.open.values_mut().for_each(|peer| peer.proofs_sent = 0);
        let refusal = |peer: &NodeId| Some((*peer, self.key_refusal(peer)?));
        for (peer, reason) in self.peers.open.keys().filter_map(refusal).collect::<Vec<_>>() {
            self.feed_handshake(step, Input::Command(handshake::Command::Refuse { peer, reason }));
        }
    }

    /// Applies the orphans that cite entries above the cuts in a peer's `chains`, if a revocation may
    /// be waiting behind them.
    pub(super) fn unblock_revocations(&mut self, step: &mut Step<'_>, chains: &[sync::Chain]) {
        let Some(store) = self.store.as_mut().filter(|it| !it.orphans().is_empty()) else { return };
        let mut outcomes = Vec::new();
        let theirs = chains.iter().filter_map(|chain| {
            Some((chain.author, chain.theirs.filter(|tip| tip.closed)?.height))
        });
        // Two closed chains of equal height do not differ, even if the cut here is higher.
        let same = store.membership().authors().filter_map(|(key, member)| {
            let (limit, height) = (member.limit?, store.tip(key).height);
            (height < limit && chains.iter().all(|it| it.author != *key)).then_some((*key, height))
        });
        for (key, height) in theirs.chain(same).collect::<Vec<_>>() {
            while let Some((author, seq)) = store.blocked_by_cut(&key, height) {
                store.waive(&author, seq, step.cx.wall, &mut outcomes);
            }
        }
        if !outcomes.is_empty() {
            // These entries may bring store keys before the revocations that they cite.
            self.late_keys.hand_out_at = Some(step.cx.now.after_ms(HAND_OUT_MAX_MS));
            self.apply_outcomes(step, outcomes, self.id());
            self.sync_soon(step);
        }
    }

    /// Sends a peer with equal tips the fork proofs of rotated and revoked keys. Such a chain is closed
    /// with or without the proof, so sync cannot tell whether the peer has it.
    pub(super) fn repeat_proofs(&mut self, step: &mut Step<'_>, to: NodeId) {
        let (Some(store), Some(peer)) = (&self.store, self.peers.open.get_mut(&to)) else { return };
        if peer.proofs_sent < PROOF_REPEATS {
            peer.proofs_sent += 1;
            let members = store.membership();
            for (key, proven) in store.forks() {
                if members.rotated().contains_key(&members.node_of(key)) {
                    step.fx.send(to, Message::Proof(proven.proof.clone()));
                }
            }
        }
    }

    pub(super) fn update_provider_keys(&mut self) {
        let rotated = self.store.iter().flat_map(|store| store.membership().rotated());
        let keys = rotated.map(|(node, keys)| (*node, keys.current.key)).collect();
        self.children.providers.set_keys(keys);
    }
}

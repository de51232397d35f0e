//! This node's own keys in a store, and the changes that rotate, revoke and approve keys.

use alloc::vec::Vec;

use quorate_machine::{NodeId, WallTime};

use super::{Change, Store};
use crate::identity::Identity;
use crate::keys::KeyChain;

impl Store {
    /// Returns the key with which this node writes to the store.
    #[must_use]
    pub fn own_key(&self) -> NodeId {
        self.membership.current_key(&self.me)
    }

    /// Returns whether this node has the secret key of `author`.
    #[must_use]
    pub fn is_own(&self, author: &NodeId) -> bool {
        *author == self.me || self.keyring.has_secret(author)
    }

    /// Returns the change that rotates this node's key to the newest one of `identity`, unless the
    /// store already uses that key.
    #[must_use]
    pub fn rotation(&self, identity: &Identity) -> Option<Change> {
        let newest = identity.newest().id();
        // The newest key is valid but not current if a thief has rotated it, or after a fork.
        let is_new = self.membership.author(&newest).is_none() && identity.has_rotated();
        is_new.then(|| Change::new_key(self.own_key(), &identity.key_chain()))
    }

    /// Returns the keys to revoke so that `node` can sign nothing more, each with the height at
    /// which its chain ends. With `since`, its entries after that time are discarded as well.
    #[must_use]
    pub fn revocations(&self, node: &NodeId, since: Option<WallTime>) -> Vec<(NodeId, u64)> {
        let revocation = |key: NodeId| {
            let chain = self.chains.of(&key);
            let height = match (chain, since) {
                (Some(chain), Some(since)) => chain.height_at(since),
                (chain, _) => chain.map_or(0, |chain| chain.height()),
            };
            let lowers = self.membership.author(&key)?.limit.is_none_or(|limit| height < limit);
            (lowers || key == self.membership.current_key(node)).then_some((key, height))
        };
        self.membership.keys_of(node).filter_map(revocation).collect()
    }

    /// Returns the changes that approve the newest key of `chain`, and revoke the node's others.
    #[must_use]
    pub fn approval(&self, chain: &KeyChain) -> Vec<Change> {
        let others = self.revocations(&chain.node(), None).into_iter();
        let others = others.filter(|(key, _)| *key != chain.newest());
        let revoked = others.map(|(key, height)| Change::Revoke { key, height });
        revoked
            .chain([Change::new_key(self.membership.current_key(&chain.node()), chain)])
            .collect()
    }
}

impl Change {
    /// Returns the change that replaces the key `replaces` with the newest key of `chain`.
    #[must_use]
    pub fn new_key(replaces: NodeId, chain: &KeyChain) -> Change {
        Change::NewKey { replaces, chain: chain.encode().into() }
    }
}

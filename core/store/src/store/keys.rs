//! This node's own keys in a store, and the changes that rotate, revoke and approve keys.

use alloc::vec::Vec;

use quorate_machine::{NodeId, WallTime};

use super::{Change, Store};
use crate::entry::Op;
use crate::identity::Identity;
use crate::keys::KeyChain;
use crate::orphans::{Orphan, Wait};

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
    ///
    /// Keys that were replaced are included. A thief has those too, and could make one current again
    /// by forking it below its rotation.
    #[must_use]
    pub fn revocations(&self, node: &NodeId, since: Option<WallTime>) -> Vec<(NodeId, u64)> {
        let revocation = |key: NodeId| {
            let chain = self.chains.of(&key);
            let height = match (chain, since) {
                (Some(chain), Some(since)) => chain.height_at(since),
                (chain, _) => chain.map_or(0, |chain| chain.height()),
            };
            self.membership.author(&key).map(|_| (key, height))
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

    /// Returns an orphan that should not wait for the entry that it cites, given that a peer has cut
    /// the chain of `key` at `height`.
    ///
    /// A member may cite an entry, and later revoke its key below it. No peer serves that entry any
    /// more, so the revocation would wait behind the citation. The peer's word is accepted only if
    /// the key is known here to be revoked or replaced, or if a senior member's revocation is waiting
    /// here, or a rotation that may lead to one.
    #[must_use]
    pub fn blocked_by_cut(&self, key: &NodeId, height: u64) -> Option<(NodeId, u64)> {
        let members = &self.membership;
        let (depth, node) = (members.author(key)?.depth, members.node_of(key));
        let waiting = || self.orphans.authors().into_iter().flat_map(|by| self.orphans.of(by, 0));
        let is_cut = |cited: NodeId, seq: u64| {
            let mut later = members.keys_of(&node).skip_while(|it| it != key).skip(1);
            let is_rotation_cut = self.tip(key).height > height;
            (cited == *key && seq > height) || (is_rotation_cut && later.any(|it| it == cited))
        };
        let blocked = waiting().find(|orphan| {
            let by = orphan.entry.header().author;
            matches!(orphan.wait, Wait::Place(cited, seq) if cited != by && is_cut(cited, seq))
        })?;
        let may_explain = |orphan: &Orphan| {
            let by = members.author(&orphan.entry.header().author);
            let is_about_keys = |op: &Op<'_>| matches!(op, Op::Revoke { .. } | Op::NewKey { .. });
            by.is_some_and(|by| by.depth < depth) && orphan.entry.ops().iter().any(is_about_keys)
        };
        let header = blocked.entry.header();
        let is_known = members.rotated().contains_key(&node) && self.tip(key).closed;
        (is_known || waiting().any(may_explain)).then_some((header.author, header.seq))
    }
}

impl Change {
    /// Returns the change that replaces the key `replaces` with the newest key of `chain`.
    #[must_use]
    pub fn new_key(replaces: NodeId, chain: &KeyChain) -> Change {
        Change::NewKey { replaces, chain: chain.encode().into() }
    }
}

//! Key rotation: the proof that a key belongs to a node, and the rule for accepting a peer's key.
//!
//! **A node's ID is its first public key, and never changes.** Each later key is certified by the
//! previous one, which gives a [`KeyChain`] that anyone can verify from the ID alone. A thief who has
//! copied a key can extend the chain too, so a chain only shows that a key *may* be the node's.
//! Among the members of a mesh, the [membership](crate::membership) decides which key is current.
//! Other peers, such as a mirror and its owners, remember the newest key that they have seen.

use alloc::vec::Vec;
use core::fmt;

use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};

use crate::identity::{Claim, Identity, Signature, verify};

/// Maximum number of rotations of one node's key. A chain of this length takes 26 kB, and is sent in
/// each TLS handshake.
pub const MAX_ROTATIONS: usize = 250;

/// The domain-separation prefixes of the two signed messages.
const CERTIFIES: [u8; 4] = *b"QK01";
const POSSESSES: [u8; 4] = *b"QK02";

/// A node's keys in order, each certified by the previous one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyChain {
    node: NodeId,
    rotations: Vec<Rotation>,
    /// The newest key's signature of the node's ID. Without it, a node could claim another's key.
    possession: Option<Signature>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Rotation {
    key: NodeId,
    /// The end of the window in which the previous key is still accepted.
    until: WallTime,
    /// The previous key's signature.
    signature: Signature,
}

impl KeyChain {
    /// Returns the chain of a node that has never rotated its key.
    #[must_use]
    pub fn new(node: NodeId) -> KeyChain {
        KeyChain { node, rotations: Vec::new(), possession: None }
    }

    /// Returns the chain extended by the key `new`. `old` must be the newest key so far.
    pub(crate) fn extended(&self, old: &Identity, new: &Identity, until: WallTime) -> KeyChain {
        assert_eq!(old.id(), self.newest(), "the newest key certifies the next one");
        let signature = old.sign(&certificate(&self.node, self.generation(), &new.id(), until));
        let mut rotations = self.rotations.clone();
        rotations.push(Rotation { key: new.id(), until, signature });
        let possession = Some(new.sign(&possession(&self.node)));
        KeyChain { node: self.node, rotations, possession }
    }

    /// Returns the node's ID, which is its first key.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the newest key.
    #[must_use]
    pub fn newest(&self) -> NodeId {
        self.rotations.last().map_or(self.node, |rotation| rotation.key)
    }

    /// Returns the number of rotations.
    #[must_use]
    pub fn generation(&self) -> usize {
        self.rotations.len()
    }

    /// Iterates over the keys, oldest first.
    pub fn keys(&self) -> impl Iterator<Item = NodeId> + '_ {
        [self.node].into_iter().chain(self.rotations.iter().map(|rotation| rotation.key))
    }

    /// Returns the key before the newest, and the time until which it is accepted.
    #[must_use]
    pub fn previous(&self) -> Option<(NodeId, WallTime)> {
        let until = self.rotations.last()?.until;
        Some((self.keys().nth(self.generation() - 1)?, until))
    }

    /// Encodes the chain.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).unwrap_or_default()
    }

    /// Decodes a chain with at least one rotation, and verifies its signatures.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<KeyChain> {
        KeyChain::parse(bytes).filter(|chain| chain.encode() == bytes && chain.is_valid())
    }

    /// Decodes a chain that was verified earlier.
    pub(crate) fn parse(bytes: &[u8]) -> Option<KeyChain> {
        postcard::from_bytes(bytes).ok()
    }

    fn is_valid(&self) -> bool {
        let (Some(signature), 1..=MAX_ROTATIONS) = (self.possession, self.generation()) else {
            return false;
        };
        let keys: Vec<NodeId> = self.keys().collect();
        let certified = |(at, new): (usize, &Rotation)| {
            (certificate(&self.node, at, &new.key, new.until), new.signature)
        };
        let mut signed: Vec<_> = self.rotations.iter().enumerate().map(certified).collect();
        signed.push((possession(&self.node), signature));
        let claims = keys.iter().zip(&signed).map(|(author, (message, signature))| Claim {
            author,
            message,
            signature: *signature,
        });
        let are_distinct = (1..keys.len()).all(|at| !keys[..at].contains(&keys[at]));
        are_distinct && verify(&claims.collect::<Vec<_>>())
    }
}

fn certificate(node: &NodeId, generation: usize, key: &NodeId, until: WallTime) -> Vec<u8> {
    let (generation, until) = ((generation as u64).to_le_bytes(), until.0.to_le_bytes());
    [&CERTIFIES[..], &node.0, &generation, &key.0, &until].concat()
}

fn possession(node: &NodeId) -> Vec<u8> {
    [&POSSESSES[..], &node.0].concat()
}

/// What this node knows about another node's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KnownKey {
    /// The node's current key.
    pub key: NodeId,
    /// The number of rotations that led to that key.
    pub generation: u8,
    /// Whether that key was revoked.
    pub revoked: bool,
    /// The key that it replaced, and the time until which that one is accepted.
    pub previous: Option<(NodeId, WallTime)>,
}

impl KnownKey {
    /// Returns what is known about a node that has presented `chain`.
    #[must_use]
    pub fn of(chain: &KeyChain) -> KnownKey {
        let generation = u8::try_from(chain.generation()).unwrap_or(u8::MAX);
        KnownKey { key: chain.newest(), generation, revoked: false, previous: chain.previous() }
    }

    /// Checks whether the node may connect with the newest key of the verified `chain`. A key that
    /// the current one has certified is accepted, because news of a rotation takes time to spread.
    ///
    /// # Errors
    ///
    /// Returns the reason for refusing the connection.
    pub fn admits(&self, chain: &KeyChain, now: WallTime) -> Result<(), KeyRefusal> {
        let is_in_window = |(key, until)| key == chain.newest() && now < until;
        if self.revoked {
            Err(KeyRefusal::Revoked)
        } else if chain.keys().any(|key| key == self.key) || self.previous.is_some_and(is_in_window)
        {
            Ok(())
        } else {
            Err(KeyRefusal::Replaced)
        }
    }
}

/// The reason why a peer's key is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum KeyRefusal {
    /// The node's key was revoked, and no new one has been approved.
    Revoked,
    /// The node has a newer key, or a different one of the same age.
    Replaced,
}

impl fmt::Display for KeyRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            KeyRefusal::Revoked => "its key was revoked, and no new key has been approved",
            KeyRefusal::Replaced => "it presented a key that has been replaced",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rotated(identity: &Identity, seed: u8, until: u64) -> Identity {
        identity.rotate(Identity::from_seed([seed; 32]), WallTime(until)).unwrap()
    }

    #[test]
    fn every_altered_chain_is_refused() {
        let identity = rotated(&rotated(&Identity::from_seed([1; 32]), 2, 5), 3, 9);
        let bytes = identity.key_chain().encode();
        assert_eq!(KeyChain::decode(&bytes), Some(identity.key_chain()));
        for at in 0..bytes.len() {
            let mut altered = bytes.clone();
            altered[at] ^= 1;
            assert_eq!(KeyChain::decode(&altered), None, "byte {at}");
            assert_eq!(KeyChain::decode(&bytes[..at]), None, "{at} bytes");
        }
        assert_eq!(KeyChain::decode(&KeyChain::new(identity.id()).encode()), None);
    }

    #[test]
    fn the_old_key_is_accepted_only_in_the_window_and_certifies_nothing() {
        let first = Identity::from_seed([1; 32]);
        let (owner, thief) = (rotated(&first, 2, 100), rotated(&first, 3, 100));
        let known = KnownKey::of(&owner.key_chain());
        let admits = |who: &Identity, now| known.admits(&who.key_chain(), WallTime(now));
        assert_eq!(admits(&first, 99), Ok(()));
        assert_eq!(admits(&first, 100), Err(KeyRefusal::Replaced));
        assert_eq!(admits(&thief, 0), Err(KeyRefusal::Replaced));
        assert_eq!(admits(&rotated(&thief, 4, 100), 0), Err(KeyRefusal::Replaced));
        assert_eq!(admits(&rotated(&owner, 5, 0), 500), Ok(()));
        let revoked = KnownKey { revoked: true, ..known };
        let next = rotated(&owner, 5, 0).key_chain();
        assert_eq!(revoked.admits(&next, WallTime(0)), Err(KeyRefusal::Revoked));
    }
}

//! A node's identity: an Ed25519 key pair. The public key is the node's ID. After a
//! [rotation](crate::keys), the identity also holds the node's later keys.
//!
//! One acceptance rule for signatures is used everywhere: that of RFC 8032, with small-order points
//! and non-canonical encodings rejected. Ed25519 libraries disagree on adversarial signatures, and
//! nodes that disagree on one signature never converge. Batch verification must therefore give the
//! same result as verifying each signature, as `verify.rs` explains. A host may supply another
//! [`Verify`] function, such as a cache, only if its results are exactly those of [`verify()`]. The
//! same applies to [`Sign`].
//!
//! A serialized [`Identity`] contains only the public key. To replay a machine without its secret
//! key, a host records the result of each use of that key on a [`Tape`].

pub mod keys;
pub mod pins;
mod verify;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::panic::RefUnwindSafe;

use ed25519_dalek::{Signer as _, SigningKey, VerifyingKey};
use quorate_machine::{NodeId, WallTime};
use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

use crate::keys::{KeyChain, MAX_ROTATIONS};

pub use verify::{Claim, Verify, verify};

/// A node's secret key. It is never displayed or serialized, and is zeroed when dropped.
#[derive(Clone, Serialize, Deserialize)]
pub struct Identity {
    id: NodeId,
    /// `None` after deserialization, when all results must come from the tape.
    #[serde(skip)]
    key: Option<Secret>,
    /// Whether the key supports key agreement.
    can_agree: bool,
    /// The keys that have replaced the first one.
    later: Option<Arc<LaterKeys>>,
    /// An alternative signing function, used instead of the default one.
    #[serde(skip)]
    sign: Option<Sign>,
    #[serde(skip)]
    tape: Option<Arc<dyn Tape>>,
}

#[derive(Clone)]
enum Secret {
    Local(Arc<SigningKey>),
    External(Arc<dyn Signer>),
}

#[derive(Clone, Serialize, Deserialize)]
struct LaterKeys {
    chain: KeyChain,
    keys: Vec<Identity>,
}

/// An Ed25519 key that is held outside this process's memory, as in a hardware security module.
///
/// The node calls these methods for each write and each new connection, and waits for the result.
/// They cannot fail: retry a temporary error, and panic on a permanent one, which stops the node.
pub trait Signer: Send + Sync + RefUnwindSafe {
    /// Returns the public key.
    fn public_key(&self) -> [u8; 32];

    /// Returns the Ed25519 signature of `message`, as specified by RFC 8032. It must be
    /// deterministic.
    fn sign(&self, message: &[u8]) -> [u8; 64];

    /// Returns X25519 of the key's secret scalar and the Montgomery point `peer`. Only encrypted
    /// stores need it: with the default, the node can neither read nor write them.
    fn agree(&self, peer: &[u8; 32]) -> Option<[u8; 32]> {
        let _ = peer;
        None
    }
}

impl Secret {
    fn agree(&self, peer: &VerifyingKey) -> Option<[u8; 32]> {
        let peer = peer.to_montgomery();
        match self {
            Secret::Local(key) => Some(peer.mul_clamped(key.to_scalar_bytes()).to_bytes()),
            Secret::External(signer) => signer.agree(peer.as_bytes()),
        }
    }
}

/// Records or replays the results of [`Identity::sign`], [`Identity::derive`] and
/// [`Identity::derive_shared`]. Each is a one-way function of the secret key.
pub trait Tape: Send + Sync + RefUnwindSafe {
    /// Saves `result` when recording, and overwrites it with the next saved result when replaying.
    fn exchange(&self, result: &mut [u8]);
}

/// Returns the verification function of a deserialized machine.
#[must_use]
pub fn default_verify() -> Verify {
    verify
}

/// A function that signs a message, given the key's seed. Ed25519 is deterministic, so
/// implementations can differ only in speed and in whether their timing leaks the key.
pub type Sign = fn(&[u8; 32], &[u8]) -> Signature;

/// Returns whether `node` is a valid public key: a curve point that is not of small order. Anyone
/// could sign for a small-order point.
#[must_use]
pub fn is_key(node: &NodeId) -> bool {
    public_key(node).is_some()
}

fn public_key(node: &NodeId) -> Option<VerifyingKey> {
    VerifyingKey::from_bytes(&node.0).ok().filter(|key| !key.is_weak())
}

impl Identity {
    /// Creates the identity whose Ed25519 secret seed is `seed`.
    ///
    /// ```
    /// # mod quorate_core { pub use quorate_store::*; }
    /// use quorate_core::identity::{Claim, Identity, verify};
    ///
    /// let alice = Identity::from_seed([1; 32]);
    /// let signature = alice.sign(b"hello");
    /// assert!(verify(&[Claim { author: &alice.id(), message: b"hello", signature }]));
    /// ```
    #[must_use]
    pub fn from_seed(seed: [u8; 32]) -> Identity {
        let key = SigningKey::from_bytes(&seed);
        let id = NodeId(key.verifying_key().to_bytes());
        let key = Some(Secret::Local(Arc::new(key)));
        Identity { id, key, can_agree: true, later: None, sign: None, tape: None }
    }

    /// Creates an identity whose key is held by `signer`. Returns `None` if the signer does not
    /// produce valid, deterministic signatures for its public key.
    #[must_use]
    pub fn from_signer(signer: Arc<dyn Signer>) -> Option<Identity> {
        let (id, message) = (NodeId(signer.public_key()), b"quorate signer test");
        let signature = Signature::from_bytes(&signer.sign(message));
        let is_valid = verify(&[Claim { author: &id, message, signature }]);
        if !is_valid || signer.sign(message) != signature.to_bytes() {
            return None;
        }
        let key = Secret::External(signer);
        let can_agree = key.agree(&public_key(&id)?).is_some();
        Some(Identity { id, key: Some(key), can_agree, later: None, sign: None, tape: None })
    }

    /// Returns this identity with `new` as its newest key. Peers accept the previous key until
    /// `until`. Returns `None` after [`MAX_ROTATIONS`] rotations, or if `new` is not new.
    #[must_use]
    pub fn rotate(&self, new: Identity, until: WallTime) -> Option<Identity> {
        let chain = self.key_chain();
        if chain.generation() >= MAX_ROTATIONS || self.key(&new.id).is_some() || new.has_rotated() {
            return None;
        }
        let chain = chain.extended(self.newest(), &new, until);
        let keys = self.later_keys().iter().cloned().chain([new]).collect();
        Some(Identity { later: Some(Arc::new(LaterKeys { chain, keys })), ..self.clone() })
    }

    /// Returns whether the node has more than one key.
    #[must_use]
    pub fn has_rotated(&self) -> bool {
        self.later.is_some()
    }

    /// Returns the proof that the newest key belongs to the node.
    #[must_use]
    pub fn key_chain(&self) -> KeyChain {
        self.later.as_ref().map_or(KeyChain::new(self.id), |later| later.chain.clone())
    }

    /// Returns the newest key. Its [`id`](Identity::id) is its public key.
    #[must_use]
    pub fn newest(&self) -> &Identity {
        self.later_keys().last().unwrap_or(self)
    }

    /// Returns the node's key with this public key, if it has one.
    #[must_use]
    pub fn key(&self, public: &NodeId) -> Option<&Identity> {
        self.keys().find(|key| key.id == *public)
    }

    /// Iterates over the node's keys, oldest first. The old ones still decrypt old entries.
    pub fn keys(&self) -> impl Iterator<Item = &Identity> {
        [self].into_iter().chain(self.later_keys())
    }

    fn later_keys(&self) -> &[Identity] {
        self.later.as_ref().map_or(&[], |later| &later.keys)
    }

    /// Returns whether the key supports key agreement, which encrypted stores need.
    #[must_use]
    pub fn can_agree(&self) -> bool {
        self.can_agree
    }

    /// Replaces this identity with a later state of it. The tape stays in use.
    ///
    /// # Panics
    ///
    /// If `rotated` belongs to another node.
    pub fn update(&mut self, rotated: &Identity) {
        assert_eq!(rotated.id, self.id, "a node's ID never changes");
        self.later.clone_from(&rotated.later);
        if let Some(tape) = self.tape.clone() {
            self.set_tape(&tape);
        }
    }

    /// Returns this identity with `sign` as its signing function. Meant for keys that are not
    /// secret, such as those in a simulation.
    #[must_use]
    pub fn signing_with(self, sign: Sign) -> Identity {
        Identity { sign: Some(sign), ..self }
    }

    /// Passes all further results of the secret key through `tape`.
    pub fn set_tape(&mut self, tape: &Arc<dyn Tape>) {
        self.tape = Some(Arc::clone(tape));
        if let Some(later) = &mut self.later {
            Arc::make_mut(later).keys.iter_mut().for_each(|key| key.set_tape(tape));
        }
    }

    /// Returns the public key, which is the node's ID.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Computes the secret shared by this node and `peer`: X25519 of their keys, converted from
    /// Ed25519. Returns `None` if `peer` is not a valid key, because a small-order point would give
    /// a publicly known result.
    ///
    /// This secret never changes, so it is not put on a [`Tape`], and a deserialized identity
    /// returns `None`. Machines must use [`Identity::derive_shared`].
    #[must_use]
    pub fn agree(&self, peer: &NodeId) -> Option<[u8; 32]> {
        self.key.as_ref()?.agree(&public_key(peer)?)
    }

    /// Derives a secret that only this node and `peer` can compute, specific to the purpose
    /// `context` and to `material`. Returns `None` if `peer` is not a valid key.
    #[must_use]
    pub fn derive_shared(&self, peer: &NodeId, context: &str, material: &[u8]) -> Option<[u8; 32]> {
        let peer = public_key(peer).filter(|_| self.can_agree)?;
        Some(self.with_key(|key| {
            let shared = key.agree(&peer).expect("the signer supported key agreement before");
            let mut input = [&shared, material].concat();
            let secret = blake3::derive_key(context, &input);
            input.zeroize();
            secret
        }))
    }

    /// Derives a secret from this node's key, specific to the purpose `context` and to `material`.
    #[must_use]
    pub fn derive(&self, context: &str, material: &[u8]) -> [u8; 32] {
        self.with_key(|key| {
            let mut hasher = blake3::Hasher::new_derive_key(context);
            match key {
                Secret::Local(key) => hasher.update(key.as_bytes()),
                // This signature is never sent anywhere, so it is a secret.
                Secret::External(signer) => hasher.update(&signer.sign(b"quorate derived secrets")),
            };
            hasher.update(material);
            *hasher.finalize().as_bytes()
        })
    }

    /// Signs `message` with the key [`id`](Identity::id). The same message gives the same signature.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Signature {
        Signature::from_bytes(&self.with_key(|key| match (key, self.sign) {
            (Secret::Local(key), Some(sign)) => sign(key.as_bytes(), message).to_bytes(),
            (Secret::Local(key), None) => key.sign(message).to_bytes(),
            (Secret::External(signer), _) => signer.sign(message),
        }))
    }

    fn with_key<const N: usize>(&self, compute: impl FnOnce(&Secret) -> [u8; N]) -> [u8; N] {
        let mut result = self.key.as_ref().map_or([0; N], compute);
        match &self.tape {
            Some(tape) => tape.exchange(&mut result),
            None => assert!(self.key.is_some(), "a deserialized identity needs a tape"),
        }
        result
    }
}

/// Identities are compared by their public keys.
impl PartialEq for Identity {
    fn eq(&self, other: &Identity) -> bool {
        self.keys().map(Identity::id).eq(other.keys().map(Identity::id))
    }
}

impl Eq for Identity {}

impl core::hash::Hash for Identity {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        self.keys().for_each(|key| key.id.hash(state));
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Identity").field(&self.id()).finish()
    }
}

/// An Ed25519 signature: the point R and the scalar s, 64 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Signature {
    r: [u8; 32],
    s: [u8; 32],
}

impl Signature {
    /// A signature's length, in bytes.
    pub const BYTES: usize = 64;

    /// Creates a signature from any 64 bytes. Their validity is checked only on verification.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 64]) -> Signature {
        let (mut r, mut s) = ([0; 32], [0; 32]);
        r.copy_from_slice(&bytes[..32]);
        s.copy_from_slice(&bytes[32..]);
        Signature { r, s }
    }

    /// Returns the signature's 64 bytes.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; 64] {
        let mut bytes = [0; 64];
        bytes[..32].copy_from_slice(&self.r);
        bytes[32..].copy_from_slice(&self.s);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_agreement_is_symmetric_and_rejects_small_order_points() {
        let (alice, bob) = (Identity::from_seed([1; 32]), Identity::from_seed([2; 32]));
        assert_eq!(alice.agree(&bob.id()), bob.agree(&alice.id()));
        assert_ne!(alice.agree(&bob.id()), alice.agree(&alice.id()));
        let mut one = [0; 32];
        one[0] = 1;
        assert_eq!(alice.agree(&NodeId(one)), None);
    }

    #[test]
    fn debug_shows_no_secret() {
        let identity = Identity::from_seed([7; 32]);
        assert!(!alloc::format!("{identity:?}").contains("0707"));
    }
}

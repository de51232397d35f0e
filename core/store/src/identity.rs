//! A node's identity: an Ed25519 key pair. The public key is the node's ID.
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

mod verify;

use alloc::sync::Arc;
use core::fmt;
use core::panic::RefUnwindSafe;

use ed25519_dalek::{Signer, SigningKey, VerifyingKey};
use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};
use zeroize::Zeroize;

pub use verify::{Claim, Verify, verify};

/// A node's secret key. It is never displayed or serialized, and is zeroed when dropped.
#[derive(Clone, Serialize, Deserialize)]
pub struct Identity {
    id: NodeId,
    /// `None` after deserialization, when all results must come from the tape.
    #[serde(skip)]
    key: Option<SigningKey>,
    /// An alternative signing function, used instead of the default one.
    #[serde(skip)]
    sign: Option<Sign>,
    #[serde(skip)]
    tape: Option<Arc<dyn Tape>>,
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

fn x25519(key: &SigningKey, peer: &VerifyingKey) -> [u8; 32] {
    peer.to_montgomery().mul_clamped(key.to_scalar_bytes()).to_bytes()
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
        Identity { id, key: Some(key), sign: None, tape: None }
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
        Some(x25519(self.key.as_ref()?, &public_key(peer)?))
    }

    /// Derives a secret that only this node and `peer` can compute, specific to the purpose
    /// `context` and to `material`. Returns `None` if `peer` is not a valid key.
    #[must_use]
    pub fn derive_shared(&self, peer: &NodeId, context: &str, material: &[u8]) -> Option<[u8; 32]> {
        let peer = public_key(peer)?;
        Some(self.with_key(|key| {
            let mut input = [&x25519(key, &peer), material].concat();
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
            hasher.update(key.as_bytes()).update(material);
            *hasher.finalize().as_bytes()
        })
    }

    /// Signs `message`. Deterministic: the same message gives the same signature.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Signature {
        Signature::from_bytes(&self.with_key(|key| match self.sign {
            Some(sign) => sign(key.as_bytes(), message).to_bytes(),
            None => key.sign(message).to_bytes(),
        }))
    }

    fn with_key<const N: usize>(&self, compute: impl FnOnce(&SigningKey) -> [u8; N]) -> [u8; N] {
        let mut result = self.key.as_ref().map_or([0; N], compute);
        match &self.tape {
            Some(tape) => tape.exchange(&mut result),
            None => assert!(self.key.is_some(), "a deserialized identity needs a tape"),
        }
        result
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

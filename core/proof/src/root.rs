//! The root of a store's tree, and the signatures on it.

use alloc::vec::Vec;

use ed25519_dalek::{Signature, VerifyingKey};

use crate::error::Error;
use crate::hash::Hash;
use crate::wire::{Reader, write_length};

/// Maximum number of signatures on a root. It bounds the work of a verifier.
pub const MAX_SIGNATURES: usize = 32;

const MAGIC: &[u8] = b"QSR1";
/// Separates these signatures from all others that a node's key makes.
const CONTEXT: &[u8] = b"quorate state root v1\0";

/// An Ed25519 public key.
pub type PublicKey = [u8; 32];

/// One state of a store. Nodes with the same keys and values have the same root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Root {
    /// The store's ID.
    pub store: [u8; 32],
    /// The hash of the tree.
    pub hash: Hash,
    /// The number of keys in the tree.
    pub keys: u64,
}

/// A signer's statement that its replica had a root at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootSignature {
    /// The signer's public key.
    pub signer: PublicKey,
    /// The time on the signer's clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The Ed25519 signature.
    pub signature: [u8; 64],
}

/// A root and the signatures on it. Decoding does not verify them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedRoot {
    /// The root.
    pub root: Root,
    /// At most [`MAX_SIGNATURES`] signatures.
    pub signatures: Vec<RootSignature>,
}

impl Root {
    /// Signs the root. `sign` must use the private key that belongs to `signer`.
    pub fn sign(
        &self,
        signer: PublicKey,
        time_ms: u64,
        sign: impl FnOnce(&[u8]) -> [u8; 64],
    ) -> RootSignature {
        RootSignature { signer, time_ms, signature: sign(&self.message(&signer, time_ms)) }
    }

    fn message(&self, signer: &PublicKey, time_ms: u64) -> Vec<u8> {
        let (keys, time) = (self.keys.to_be_bytes(), time_ms.to_be_bytes());
        [CONTEXT, &self.store, &self.hash, &keys, signer, &time].concat()
    }
}

impl RootSignature {
    /// Returns whether this is a valid signature on `root`.
    #[must_use]
    pub fn is_valid_for(&self, root: &Root) -> bool {
        let message = root.message(&self.signer, self.time_ms);
        let signature = Signature::from_bytes(&self.signature);
        VerifyingKey::from_bytes(&self.signer)
            .is_ok_and(|key| key.verify_strict(&message, &signature).is_ok())
    }
}

impl SignedRoot {
    /// Returns the binary encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        self.write(&mut out);
        out
    }

    /// Parses the binary encoding.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Malformed`] for any other input.
    pub fn decode(bytes: &[u8]) -> Result<SignedRoot, Error> {
        Reader::read_all(bytes, MAGIC, SignedRoot::read)
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.root.store);
        out.extend_from_slice(&self.root.hash);
        out.extend_from_slice(&self.root.keys.to_be_bytes());
        write_length(out, self.signatures.len());
        for RootSignature { signer, time_ms, signature } in &self.signatures {
            out.extend_from_slice(signer);
            out.extend_from_slice(&time_ms.to_be_bytes());
            out.extend_from_slice(signature);
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<SignedRoot, Error> {
        let root = Root { store: reader.array()?, hash: reader.array()?, keys: reader.u64()? };
        let signatures = reader.list(|it| {
            Ok(RootSignature { signer: it.array()?, time_ms: it.u64()?, signature: it.array()? })
        })?;
        if signatures.len() > MAX_SIGNATURES {
            return Err(Error::Malformed);
        }
        Ok(SignedRoot { root, signatures })
    }
}

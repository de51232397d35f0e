//! A key in a hardware security module, which answers requests but never gives the key out.

use std::sync::Arc;

use curve25519_dalek::MontgomeryPoint;
use quorate_core::identity::{Identity, Signer};
use sha2::{Digest, Sha512};

use crate::memo::remembered_identity;

struct Module([u8; 32]);

impl Signer for Module {
    fn public_key(&self) -> [u8; 32] {
        remembered_identity(self.0).id().0
    }

    fn sign(&self, message: &[u8]) -> [u8; 64] {
        remembered_identity(self.0).sign(message).to_bytes()
    }

    fn agree(&self, peer: &[u8; 32]) -> Option<[u8; 32]> {
        Some(MontgomeryPoint(*peer).mul_clamped(*Sha512::digest(self.0).first_chunk()?).to_bytes())
    }
}

pub(super) fn identity(seed: [u8; 32]) -> Identity {
    Identity::from_signer(Arc::new(Module(seed))).expect("a correct signer is accepted")
}

//! Describes a store's Merkle tree and the signatures on its root.

use quorate_core::hash::Hash;
use quorate_proof::RootSignature;

use super::handles::NodeHandles;
use super::protocol::proof::{ProofTreeDoc, SignatureDoc};

/// Describes the store's tree, if it has one.
pub(super) fn status(handles: &NodeHandles) -> Option<ProofTreeDoc> {
    handles.provers.status(&handles.data).map(|tree| ProofTreeDoc {
        root: Hash(tree.root.hash).to_string(),
        keys: tree.root.keys,
        published: tree.published as u64,
        memory_bytes: tree.memory_bytes,
        current: tree.is_current,
    })
}

impl From<&RootSignature> for SignatureDoc {
    fn from(signature: &RootSignature) -> SignatureDoc {
        SignatureDoc { signing_key: Hash(signature.signer).to_string(), time_ms: signature.time_ms }
    }
}

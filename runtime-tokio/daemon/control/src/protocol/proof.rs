//! The documents for signed roots and proofs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The Merkle root of a store, signed by the node that returns it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RootDoc {
    /// The store's id.
    pub store: String,
    /// The root hash.
    pub root: String,
    /// The number of keys in the tree.
    pub keys: u64,
    /// The id of this node.
    pub node: String,
    /// The public key with which this node signs roots.
    pub signing_key: String,
    /// This node's signature, followed by those that other members have published for this root.
    pub signatures: Vec<SignatureDoc>,
    /// The root and its signatures in text form. A verifier reads only this field.
    pub signed_root: String,
}

/// A signature on a root.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SignatureDoc {
    /// The signer's Ed25519 public key.
    pub signing_key: String,
    /// The time on the signer's clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// A proof. It has no readable fields, so that its contents are not used without verification.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProofDoc {
    /// The proof in text form: URL-safe base64.
    pub proof: String,
}

/// A store's Merkle tree, as of the last request for a root or a proof.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProofTreeDoc {
    /// The root hash.
    pub root: String,
    /// The number of keys in the tree.
    pub keys: u64,
    /// The number of published signatures that match the root.
    pub published: u64,
    /// The tree's size in memory.
    pub memory_bytes: u64,
    /// Whether the store is unchanged since. Otherwise the next request updates the tree.
    pub current: bool,
}

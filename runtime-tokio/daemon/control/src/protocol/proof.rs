//! The documents for a store's Merkle tree and the signatures on its root.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A signature on a root.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SignatureDoc {
    /// The signer's Ed25519 public key.
    pub signing_key: String,
    /// The time on the signer's clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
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

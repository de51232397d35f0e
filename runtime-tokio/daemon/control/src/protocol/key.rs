//! The documents about nodes' keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A node's own key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeKey")]
pub struct KeyDoc {
    /// The newest public key. It equals the node's id until the first rotation.
    pub key: String,
    pub rotations: u64,
    pub protection: Option<KeyProtection>,
    /// The end of the window in which peers accept the previous key, unless it has passed.
    pub previous_until_ms: Option<u64>,
    /// The text with which other members can approve this key. It is not secret.
    pub request: Option<String>,
}

/// What protects a node's secret keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyProtection {
    File,
    Tpm,
    Keychain,
    External,
}

/// The keys of a node and its peers.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeKeys")]
pub struct KeysDoc {
    pub node: String,
    pub own: KeyDoc,
    /// The members that have not been removed.
    pub members: Vec<PeerKeyDoc>,
    /// The peers outside the mesh that have rotated their key.
    pub pinned: Vec<PeerKeyDoc>,
    /// The connections refused since startup because of a replaced or revoked key.
    pub refused: u64,
}

/// Another node's current key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PeerKeyDoc {
    pub node: String,
    pub key: String,
    pub rotations: u64,
    pub state: KeyState,
}

/// Whether a node can use its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "NodeKeyState")]
pub enum KeyState {
    Active,
    Revoked,
    Forked,
}

impl KeyState {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            KeyState::Active => "active",
            KeyState::Revoked => "revoked",
            KeyState::Forked => "forked",
        }
    }
}

//! Control protocol requests and replies about nodes' keys.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Blob;
use super::properties::{Confirmation, Properties, change, read, store_write};
use super::tagged::tagged;

/// A request about nodes' keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum KeyRequest {
    Status,
    Rotate {
        /// How long peers still accept the old key.
        window_ms: u64,
    },
    Revoke {
        node: String,
        /// The time after which the node's entries are discarded as well.
        since_ms: Option<u64>,
        /// The contents of a copy of the node's key file.
        key_file: Option<Blob>,
    },
    Approve {
        request: String,
    },
    Forget {
        node: String,
    },
}

impl KeyRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            Self::Status => read(),
            Self::Rotate { .. } => change().audited("rotate node key", ""),
            Self::Revoke { node, .. } => {
                let question =
                    "Revoke the key of {}? It cannot connect or write until a new key is approved.";
                store_write()
                    .audited("revoke node key", node)
                    .confirmed(Confirmation::AboutId(question, node))
            }
            Self::Approve { request } => {
                let chain = quorate_runtime_tokio::keys::from_request(request);
                let node = chain.map_or_default(|chain| chain.node().to_string());
                store_write().audited("approve node key", &node)
            }
            Self::Forget { node } => change().audited("forget peer key", node),
        }
    }
}

tagged! { "answer", JsonSchema
    /// The reply to a request about nodes' keys.
    pub enum KeyAnswer {
        Status(Box<KeysDoc>),
        Rotated(RotatedDoc),
        Revoked(DecisionDoc),
        Approved(DecisionDoc),
        Forgotten {
            node: String,
        },
    }
}

/// A node's own key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeKey")]
pub struct KeyDoc {
    /// The newest public key. It equals the node's id until the first rotation.
    pub key: String,
    pub rotations: u64,
    /// `file`, `tpm`, `keychain` or `external`.
    pub protection: Option<String>,
    /// The end of the window in which peers accept the previous key, unless it has passed.
    pub previous_until_ms: Option<u64>,
    /// The text with which other members can approve this key. It is not secret.
    pub request: Option<String>,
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
    /// `active`, `revoked` or `forked`.
    pub state: String,
}

/// The result of a rotation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RotatedDoc {
    pub own: KeyDoc,
    /// Whether the node is known to need an approval of the key before it can write.
    pub needs_approval: bool,
    /// The stores that have not switched to the key yet. They do so without a further request.
    pub pending_stores: Vec<String>,
}

/// The result of revoking or approving a key.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DecisionDoc {
    pub node: String,
    /// Whether the decision is in effect. One on the founder waits for a majority.
    pub in_effect: bool,
    /// For the founder, the number of votes that a majority needs.
    pub majority: Option<u64>,
    /// The stores that keep writes which a revocation was to discard, because they were pruned. Each
    /// has the time of the last such write, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_until_ms: BTreeMap<String, u64>,
}

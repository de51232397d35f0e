//! Parses node ids, given in full or as a prefix.

use quorate_core::machine::NodeId;

use super::protocol::{Failure, unhex};

/// Minimum number of id digits required by destructive commands, such as removing a node.
pub(super) const SURE_DIGITS: usize = 8;

/// Parses a full node id of 64 hexadecimal digits.
pub(super) fn full_id(text: &str) -> Result<NodeId, Failure> {
    let bytes = unhex(text).and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
    bytes.map(NodeId).or_else(|| quorate_runtime_tokio::keys::from_did(text)).ok_or_else(|| {
        let message = format!(
            "`{text}` is not a node id, which has 64 hexadecimal digits or is an Ed25519 did:key; `quorate id` shows a node's id"
        );
        Failure::usage(message)
    })
}

/// Checks that the prefix `text` is long enough to identify `id` in a destructive command.
pub(super) fn check_prefix_length(text: &str, id: &dyn std::fmt::Display) -> Result<(), Failure> {
    if text.len() >= SURE_DIGITS {
        return Ok(());
    }
    let message = format!(
        "`{text}` is too short for a destructive command: give at least {SURE_DIGITS} digits if you mean {id}"
    );
    Err(Failure::usage(message))
}

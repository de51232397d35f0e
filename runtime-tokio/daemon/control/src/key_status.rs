//! Describes a node's keys and its peers', for `key status` and `status`.

use quorate_core::keys::KnownKey;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_runtime_tokio::keys::protection::Protection;
use quorate_runtime_tokio::keys::to_request;
use quorate_runtime_tokio::node::keys::KeyStatus;

use super::date::now_ms;
use super::handles::NodeHandles;
use super::protocol::key::{KeyDoc, KeyProtection, KeyState, KeysDoc, PeerKeyDoc};
use super::protocol::{Failure, Membership, StatusDoc};

pub(super) fn own_key(status: &KeyStatus) -> KeyDoc {
    let until_ms = status.own.previous().map(|(_, until)| until.0);
    KeyDoc {
        key: status.own.newest().to_string(),
        rotations: status.own.generation() as u64,
        protection: status.protection.map(protection),
        previous_until_ms: until_ms.filter(|until_ms| *until_ms > now_ms()),
        request: (status.own.generation() > 0).then(|| to_request(&status.own)),
    }
}

fn protection(protection: Protection) -> KeyProtection {
    match protection {
        Protection::File => KeyProtection::File,
        Protection::Tpm => KeyProtection::Tpm,
        Protection::Keychain => KeyProtection::Keychain,
        // The type is non-exhaustive, and in another package.
        _ => KeyProtection::External,
    }
}

/// Returns the keys of this node and its peers.
///
/// # Errors
///
/// Fails if the node has stopped.
pub async fn status(handles: &NodeHandles) -> Result<KeysDoc, Failure> {
    let status = handles.first.as_ref().unwrap_or(&handles.node).key_status().await?;
    let doc = |node: &NodeId, state: State, key: &KnownKey| {
        let state = match state {
            _ if key.revoked => KeyState::Revoked,
            State::Active => KeyState::Active,
            _ => KeyState::Forked,
        };
        let (node, rotations) = (node.to_string(), key.generation.into());
        PeerKeyDoc { node, key: key.key.to_string(), rotations, state }
    };
    Ok(KeysDoc {
        node: handles.node.id().to_string(),
        own: own_key(&status),
        members: status.members.iter().map(|(node, (state, key))| doc(node, *state, key)).collect(),
        pinned: status.pinned.iter().map(|(node, key)| doc(node, State::Active, key)).collect(),
        refused: status.refused,
    })
}

/// Adds the node's key to its status, and marks the members whose key is revoked.
///
/// # Errors
///
/// Fails if the node has stopped.
pub async fn annotate(handles: &NodeHandles, doc: &mut StatusDoc) -> Result<(), Failure> {
    let KeysDoc { own, members, .. } = status(handles).await?;
    let is_protected = own.protection.is_some_and(|it| it != KeyProtection::File);
    doc.key = (own.rotations > 0 || is_protected).then_some(KeyDoc { request: None, ..own });
    for revoked in members.into_iter().filter(|member| member.state == KeyState::Revoked) {
        if revoked.node == doc.node {
            doc.standing = Membership::Revoked;
        }
        let member = doc.members.iter_mut().find(|member| member.node == revoked.node);
        member.into_iter().for_each(|member| member.state = Membership::Revoked);
    }
    Ok(())
}

//! A node's secret keys at rest: the key [file](mod@file), its [`protection`] by a TPM or the system's
//! keychain, and the text forms of public keys.
//!
//! To rotate a key, see [`Node::rotate_key`](crate::Node::rotate_key).

pub mod file;
pub mod protection;
pub(crate) mod spare;

use std::io;

use quorate_machine::NodeId;
use quorate_mesh::ticket;
use quorate_store::keys::{KeyChain, MAX_ROTATIONS};
use zeroize::Zeroizing;

use protection::Protection;

/// The prefix of a `did:key` identifier in base58.
const DID_PREFIX: &str = "did:key:z";
/// The multicodec prefix of an Ed25519 public key.
const ED25519_CODEC: [u8; 2] = [0xed, 0x01];
/// The prefix of the text that asks other members to approve a key.
const REQUEST_PREFIX: &str = "quorate-key1";

/// The key that encrypts a protected key file.
type FileKey = Zeroizing<[u8; 32]>;

/// Why the key file cannot be read or changed. The file is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyFileError {
    /// A file system operation failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The file is accessible to other users. The field is its permission bits.
    #[error("the key file can be read by other users (mode {0:o}): restrict it with chmod 600")]
    Exposed(u32),
    /// The file is not a key file, or is corrupt. The field is its length in bytes.
    #[error("the file is not a key file, or is corrupt ({0} bytes)")]
    Corrupt(usize),
    /// The TPM or the keychain did not release the file key.
    #[error(
        "cannot unlock the node's keys with the {protection}: {reason}. Try again; if it is lost \
         for good, run `quorate key protect` with --recovery-code-file"
    )]
    Locked {
        /// What protects the file.
        protection: Protection,
        /// What went wrong.
        reason: String,
    },
    /// The TPM or the keychain did not accept the file key.
    #[error("cannot protect the node's keys with the {protection}: {reason}. Nothing was changed")]
    NotProtected {
        /// What was to protect the file.
        protection: Protection,
        /// What went wrong.
        reason: String,
    },
    /// The recovery code could not be handed out.
    #[error("cannot write the recovery code: {0}. Nothing was changed")]
    CodeNotSaved(io::Error),
    /// The recovery code does not decrypt the file.
    #[error("that is not the recovery code of this node's key file")]
    WrongCode,
    /// The node's keys are supplied by the program that embeds it.
    #[error(
        "this node's keys are held by an external signer: only the program that has it can use them"
    )]
    External,
    /// The node has used all of its rotations.
    #[error("a node can rotate its key {MAX_ROTATIONS} times: remove this node and join a new one")]
    TooManyKeys,
}

fn random() -> FileKey {
    let mut bytes = Zeroizing::new([0; 32]);
    getrandom::fill(&mut *bytes).expect("the operating system's random number generator failed");
    bytes
}

/// Returns the `did:key` form of a public key or node ID.
#[must_use]
pub fn to_did(key: &NodeId) -> String {
    format!("{DID_PREFIX}{}", bs58::encode([&ED25519_CODEC[..], &key.0].concat()).into_string())
}

/// Parses the `did:key` form of an Ed25519 key, with or without a fragment.
#[must_use]
pub fn from_did(text: &str) -> Option<NodeId> {
    let digits = text.trim().strip_prefix(DID_PREFIX)?.split('#').next()?;
    let mut bytes = [0; 34];
    let length = bs58::decode(digits).onto(&mut bytes[..]).ok()?;
    bytes[..length].strip_prefix(&ED25519_CODEC)?.try_into().ok().map(NodeId)
}

/// Returns the text with which other members [approve](crate::Node::approve_key) a new key. It is
/// not secret.
#[must_use]
pub fn to_request(chain: &KeyChain) -> String {
    format!("{REQUEST_PREFIX}{}", ticket::to_text(chain.encode()))
}

/// Parses and verifies the output of [`to_request`]. Ignores case and spaces.
#[must_use]
pub fn from_request(text: &str) -> Option<KeyChain> {
    KeyChain::decode(&ticket::from_text(ticket::letters(text).strip_prefix(REQUEST_PREFIX)?)?)
}

#[cfg(test)]
mod tests {
    use quorate_store::identity::Identity;

    use super::*;

    #[test]
    fn did_key_matches_the_specification() {
        // The first Ed25519 test vector of the did:key method has a seed of zeros.
        let (key, did) = (
            Identity::from_seed([0; 32]).id(),
            "did:key:z6MkiTBz1ymuepAQ4HEHYSF1H8quG5GLVVQR3djdX3mDooWp",
        );
        assert_eq!((to_did(&key).as_str(), from_did(did)), (did, Some(key)));
        assert_eq!(from_did(&format!("{did}#{}", &did[8..])), Some(key));
        assert_eq!(from_did(&did[..did.len() - 1]), None);
        assert_eq!(from_did("did:key:zQ3shokFTS3brHcDQrn82RUDfCZESWL1ZdCEJwekUDPQiYBme"), None);
    }
}

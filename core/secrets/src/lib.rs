//! Secrets as they are stored in the registry.
//!
//! Each value is encrypted with a key of its own, which is wrapped for the public key of each node that
//! may read it. Any such node can wrap it for another, so nodes join and rotate their keys without the
//! operator setting the secret again.
//!
//! In the registry, a new value and the restart of its users are one transaction. In an encrypted
//! store the value could arrive after the restart, and an unencrypted backup would have it in the
//! clear.
#![no_std]
#![deny(missing_docs)]

extern crate alloc;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use chacha20poly1305::aead::{AeadInOut, KeyInit};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use quorate_machine::NodeId;
use quorate_store::identity::Identity;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// Maximum size of a value, in bytes.
pub const MAX_VALUE_BYTES: usize = 64 << 10;
/// The version of the record's format, which is its first byte.
const FORMAT: u8 = 1;
/// A value is padded to a multiple of this many bytes, which hides the length of a password.
const PADDING_BYTES: usize = 64;

type Key = Zeroizing<[u8; 32]>;

/// The value of a secret. It cannot be printed, and is zeroed when it is dropped.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<u8>", into = "Vec<u8>")]
pub struct Value(Zeroizing<Vec<u8>>);

impl Value {
    /// Returns the bytes.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Returns the value for an environment variable, without the line break with which `echo` and editors
    /// end it. Returns `None` if a variable cannot hold it.
    #[must_use]
    pub fn as_variable(&self) -> Option<&str> {
        let text = core::str::from_utf8(&self.0).ok().filter(|text| !text.contains('\0'))?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        Some(text.strip_suffix("\r\n").or(text.strip_suffix('\n')).unwrap_or(text))
    }
}

impl From<Vec<u8>> for Value {
    fn from(bytes: Vec<u8>) -> Value {
        Value(bytes.into())
    }
}

impl From<Value> for Vec<u8> {
    fn from(value: Value) -> Vec<u8> {
        value.0.to_vec()
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

/// An encrypted secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// When the value was set, in milliseconds since the Unix epoch.
    pub set_ms: u64,
    /// The public key that is derived from the value's key. It wraps that key, and verifies it.
    sender: NodeId,
    ciphertext: Vec<u8>,
    wraps: BTreeMap<NodeId, Wrap>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Wrap {
    /// The node's public key at the time.
    recipient: NodeId,
    masked: [u8; 32],
}

impl Sealed {
    /// Encrypts `value` under the random `key`, for `node` alone. Returns `None` if the node's key does not
    /// support key agreement.
    #[must_use]
    pub fn new(
        name: &str,
        value: &Value,
        key: [u8; 32],
        node: &Identity,
        now_ms: u64,
    ) -> Option<Sealed> {
        let key = Key::new(key);
        let mut ciphertext = [value.expose(), &[1]].concat();
        ciphertext.resize(ciphertext.len().next_multiple_of(PADDING_BYTES), 0);
        // The key encrypts only this value, so it needs no nonce.
        cipher(&key).encrypt_in_place(&XNonce::default(), name.as_bytes(), &mut ciphertext).ok()?;
        let own = node.newest().can_agree().then(|| wrap(&key, node.newest().id()))??;
        let wraps = BTreeMap::from([(node.id(), own)]);
        Some(Sealed { set_ms: now_ms, sender: sender(&key).id(), ciphertext, wraps })
    }

    /// Decrypts the value. Returns `None` if it is not encrypted for `node`, or not under this `name`.
    #[must_use]
    pub fn open(&self, name: &str, node: &Identity) -> Option<Value> {
        let mut text = Zeroizing::new(self.ciphertext.clone());
        let cipher = cipher(&self.key(node)?);
        cipher.decrypt_in_place(&XNonce::default(), name.as_bytes(), &mut *text).ok()?;
        let length = text.iter().rposition(|byte| *byte != 0)?;
        text.truncate(length);
        Some(Value(text))
    }

    /// Returns the secret encrypted for `recipients` too, each a node with its public key, and no longer for
    /// the nodes in `removed`. Returns `None` if nothing changes or `node` cannot read it.
    #[must_use]
    pub fn shared(
        &self,
        node: &Identity,
        recipients: &BTreeMap<NodeId, NodeId>,
        removed: &[NodeId],
    ) -> Option<Sealed> {
        let mut shared = self.clone();
        shared.wraps.retain(|node, _| !removed.contains(node));
        let lacks = |(node, public): &(&NodeId, &NodeId)| {
            !removed.contains(node)
                && self.wraps.get(node).is_none_or(|it| it.recipient != **public)
        };
        if shared.wraps.len() == self.wraps.len() && !recipients.iter().any(|it| lacks(&it)) {
            return None;
        }
        let key = self.key(node).filter(|_| !removed.contains(&node.id()))?;
        let lacking = recipients.iter().filter(lacks);
        shared
            .wraps
            .extend(lacking.filter_map(|(node, public)| Some((*node, wrap(&key, *public)?))));
        (shared != *self).then_some(shared)
    }

    /// Returns the nodes that can read the secret.
    pub fn readers(&self) -> impl Iterator<Item = NodeId> {
        self.wraps.keys().copied()
    }

    /// Encodes the record for the registry.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&(FORMAT, self)).expect("writing to a vector cannot fail")
    }

    /// Decodes a record. Returns `None` for the format of a later version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Sealed> {
        postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
    }

    fn key(&self, node: &Identity) -> Option<Key> {
        let Wrap { recipient, masked } = self.wraps.get(&node.id())?;
        let mask = mask(node.key(recipient)?, &self.sender, [self.sender, *recipient])?;
        let key = Key::new(core::array::from_fn(|at| masked[at] ^ mask[at]));
        (sender(&key).id() == self.sender).then_some(key)
    }
}

fn cipher(key: &Key) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new(&blake3::derive_key("quorate 2026 secret value", &**key).into())
}

fn sender(key: &Key) -> Identity {
    Identity::from_seed(blake3::derive_key("quorate 2026 secret sender", &**key))
}

fn mask(own: &Identity, other: &NodeId, [sender, recipient]: [NodeId; 2]) -> Option<Key> {
    own.derive_shared(other, "quorate 2026 secret wrap", &[sender.0, recipient.0].concat())
        .map(Key::new)
}

fn wrap(key: &Key, recipient: NodeId) -> Option<Wrap> {
    let sender = sender(key);
    let mask = mask(&sender, &recipient, [sender.id(), recipient])?;
    Some(Wrap { recipient, masked: core::array::from_fn(|at| key[at] ^ mask[at]) })
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use quorate_machine::WallTime;

    use super::*;

    fn recipients(nodes: &[&Identity]) -> BTreeMap<NodeId, NodeId> {
        nodes.iter().map(|node| (node.id(), node.newest().id())).collect()
    }

    #[test]
    fn only_the_recipients_read_a_secret_and_only_under_its_name() {
        let [ada, ben, cai] = [1, 2, 3].map(|n| Identity::from_seed([n; 32]));
        let value = Value::from(b"hunter2\0\0".to_vec());
        let sealed = Sealed::new("A", &value, [9; 32], &ada, 0).unwrap();
        assert!(!sealed.encode().windows(7).any(|bytes| bytes == b"hunter2"));
        assert_eq!(format!("{value:?}"), "[secret]");
        assert_eq!([sealed.open("A", &ben), sealed.open("B", &ada)], [None, None]);
        assert_eq!(sealed.shared(&ben, &recipients(&[&ben]), &[]), None);

        let shared = sealed.shared(&ada, &recipients(&[&ben]), &[]).unwrap();
        let shared = Sealed::decode(&shared.encode()).unwrap();
        assert_eq!(shared.shared(&ada, &recipients(&[&ben]), &[]), None);
        let passed_on = shared.shared(&ben, &recipients(&[&ada, &cai]), &[ada.id()]).unwrap();
        let read = [&ada, &ben, &cai].map(|node| passed_on.open("A", node));
        assert_eq!(read, [None, Some(value.clone()), Some(value)]);
    }

    #[test]
    fn after_a_rotation_the_old_key_no_longer_reads_it() {
        let old = Identity::from_seed([1; 32]);
        let new = old.rotate(Identity::from_seed([2; 32]), WallTime(1)).unwrap();
        let value = Value::from(b"x".to_vec());
        let sealed = Sealed::new("A", &value, [9; 32], &old, 0).unwrap();
        let shared = sealed.shared(&new, &recipients(&[&new]), &[]).unwrap();
        assert_eq!([shared.open("A", &old), shared.open("A", &new)], [None, Some(value)]);
    }

    #[test]
    fn a_variable_has_no_final_line_break() {
        let variable = |bytes: &[u8]| Value::from(bytes.to_vec()).as_variable().map(str::len);
        assert_eq!([&b"ab\n"[..], b"ab\r\n", b"\xef\xbb\xbfab"].map(variable), [Some(2); 3]);
        assert_eq!([&b"\xff\xfea\0"[..], b"a\0"].map(variable), [None; 2]);
    }
}

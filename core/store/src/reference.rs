//! Blob references: the register value that stands for a value too large for an entry.
//!
//! The value itself is a blob (*content*), which nodes store outside their logs and fetch from each
//! other by hash. The entry holds a line of text, so nodes that predate blobs store, merge and
//! display it like any other value:
//!
//! ```text
//! quorate-content-1:HASH:BYTES        the hash as 64 hex digits, and the length
//! quorate-content-1:HASH:BYTES:KEY    the same for an encrypted blob
//! ```
//!
//! This text is the whole reference. Writing it to another key makes that key refer to the same
//! blob, without copying it.
//!
//! **In an encrypted store** each blob is encrypted with its own key, which is part of the
//! reference and therefore inside an encrypted entry. The hash is that of the ciphertext, so a node
//! that cannot read the store can still hold, verify and serve the blob. Because the hash provides
//! integrity, the cipher is plain ChaCha20 (RFC 8439, section 2.4). The nonce is the index of each
//! group of [`GROUP_BYTES`], so any group can be decrypted independently. No key is used twice.

use alloc::string::String;
use core::fmt::{self, Write as _};

use chacha20::ChaCha20;
use chacha20::cipher::{KeyIvInit, StreamCipher};

use crate::hash::Hash;

/// The size in bytes of a group, the unit in which blobs are hashed, encrypted, requested and
/// verified.
pub const GROUP_BYTES: u64 = 16 << 10;
/// Maximum length of a blob, in bytes.
pub const MAX_CONTENT_BYTES: u64 = 256 << 30;
/// The prefix of a reference's text.
const PREFIX: &str = "quorate-content-1:";

/// A reference to a blob, stored as a register's value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Reference {
    /// The hash of the blob's stored bytes, which are the ciphertext if it is encrypted.
    pub content: Hash,
    /// The blob's length in bytes, at least one.
    pub bytes: u64,
    /// The blob's encryption key, if it is encrypted.
    pub key: Option<[u8; 32]>,
}

impl Reference {
    /// Parses a value as a reference. Returns `None` for any other value.
    #[must_use]
    pub fn read(value: &[u8]) -> Option<Reference> {
        let text = value.strip_prefix(PREFIX.as_bytes())?;
        let mut fields = core::str::from_utf8(text).ok()?.split(':');
        let (content, bytes) = (Hash(digits(fields.next()?)?), fields.next()?);
        let key = match fields.next() {
            Some(key) => Some(digits(key)?),
            None => None,
        };
        let reference = Reference { content, bytes: bytes.parse().ok()?, key };
        let fits = (1..=MAX_CONTENT_BYTES).contains(&reference.bytes) && fields.next().is_none();
        // Accept only the canonical form of the length.
        (fits && !bytes.starts_with(['0', '+'])).then_some(reference)
    }

    /// Returns the reference's text, which is stored as the register's value.
    #[must_use]
    pub fn text(&self) -> String {
        let Reference { content, bytes, key } = self;
        let mut text = alloc::format!("{PREFIX}{content}:{bytes}");
        if let Some(key) = key {
            let _ = write!(text, ":{}", Hash(*key));
        }
        text
    }

    /// Encrypts or decrypts `bytes` in place, starting at the group `first_group`. Does nothing if
    /// the reference has no key.
    pub fn cipher(&self, first_group: u64, bytes: &mut [u8]) {
        if let Some(key) = &self.key {
            encrypt(key, first_group, bytes);
        }
    }
}

/// Encrypts or decrypts `bytes` in place, starting at the group `first_group`.
pub fn encrypt(key: &[u8; 32], first_group: u64, bytes: &mut [u8]) {
    for (group, bytes) in (first_group..).zip(bytes.chunks_mut(GROUP_BYTES as usize)) {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&group.to_le_bytes());
        ChaCha20::new(key.into(), &nonce.into()).apply_keystream(bytes);
    }
}

/// Parses 64 lowercase hexadecimal digits.
fn digits(text: &str) -> Option<[u8; 32]> {
    let digit = |byte: &u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let mut bytes = [0; 32];
    if text.len() != 64 {
        return None;
    }
    for (byte, two) in bytes.iter_mut().zip(text.as_bytes().as_chunks::<2>().0) {
        *byte = digit(&two[0])? << 4 | digit(&two[1])?;
    }
    Some(bytes)
}

/// Omits the key, which is secret.
impl fmt::Debug for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, {} bytes", self.content, self.bytes)?;
        if self.key.is_some() { f.write_str(", encrypted") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_is_read_back_and_nothing_else_is_one() {
        for key in [None, Some([7; 32])] {
            let reference = Reference { content: Hash::of(b"content"), bytes: 1_000_000, key };
            let text = reference.text();
            assert_eq!(Reference::read(text.as_bytes()), Some(reference));
            for wrong in [
                text.clone() + "\n",
                text.clone() + ":",
                text.replace("1000000", "0"),
                text.replace("1000000", "01000000"),
                text.replace("1000000", "+1000000"),
                text.replace("1000000", "1000000000000000"),
                text.replace("content-1", "content-2"),
                text.to_uppercase(),
                text[..60].into(),
            ] {
                assert_eq!(Reference::read(wrong.as_bytes()), None, "{wrong}");
            }
        }
    }

    #[test]
    fn each_group_decrypts_independently() {
        let plain: alloc::vec::Vec<u8> = (0..40_000u32).map(|at| at as u8).collect();
        let mut text = plain.clone();
        encrypt(&[1; 32], 0, &mut text);
        let mut third = text[2 * GROUP_BYTES as usize..].to_vec();
        encrypt(&[1; 32], 2, &mut third);
        assert_eq!(third, plain[2 * GROUP_BYTES as usize..]);
        assert_ne!(text[..64], text[GROUP_BYTES as usize..][..64]);
    }
}

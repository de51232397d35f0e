//! The format of an encrypted artifact.
//!
//! ```text
//! .quorate/encrypted-artifact/APP/ID   in the main store: the ciphertext, as a blob
//! artifact/APP/DIGEST/ID               a secret: its key
//! .quorate/artifact/APP/DIGEST         in the main store: a plain artifact, which 0.3.0 has stored
//! ```
//!
//! Each upload has a random key and a random ID. So concurrent uploads cannot mix up their keys, a removed
//! node has no key of a later version, and the store has no digest with which to confirm a guess at a file.
//!
//! The cipher is that of [blobs](quorate_core::reference). The digest in the definition authenticates
//! the plaintext.

use bytes::Bytes;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::artifact::{ARTIFACTS, ENCRYPTED_ARTIFACTS, key_prefix};
use quorate_core::apps::values::Name;
use quorate_core::reference::{GROUP_BYTES, encrypt};
use quorate_runtime_tokio::host::secret;
use quorate_secrets::Value;

/// The prefix of the keys' names. No user's secret has a slash.
const KEYS: &str = "artifact/";
/// Number of hexadecimal digits in an ID.
const ID_DIGITS: usize = 32;

/// An application's artifact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Artifact {
    /// The application.
    pub app: Name,
    /// The hash of the plain archive, in hexadecimal digits.
    pub digest: String,
}

impl Artifact {
    /// Returns the artifact that a definition names.
    #[must_use]
    pub fn of(definition: &Definition) -> Option<Artifact> {
        let digest = definition.artifact_digest()?.to_owned();
        Some(Artifact { app: definition.name.clone(), digest })
    }

    /// Returns the artifact that has this [`path`](Self::path).
    #[must_use]
    pub fn at(path: &[u8]) -> Option<Artifact> {
        Artifact::parse(str::from_utf8(path).ok()?.strip_prefix(ARTIFACTS)?)
    }

    /// Returns the name by which a command uploads and reads it. A plain artifact is stored at that key.
    #[must_use]
    pub fn path(&self) -> String {
        key_prefix(&self.app) + &self.digest
    }

    fn parse(text: &str) -> Option<Artifact> {
        let (app, digest) = text.split_once('/')?;
        let digest = blake3::Hash::from_hex(digest).ok()?.to_string();
        Some(Artifact { app: app.parse().ok()?, digest })
    }
}

/// One upload of an artifact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncryptedCopy {
    /// What it decrypts to.
    pub artifact: Artifact,
    id: String,
}

impl EncryptedCopy {
    pub(super) fn new(artifact: Artifact) -> EncryptedCopy {
        let id = blake3::Hash::from(secret()).to_hex()[..ID_DIGITS].to_owned();
        EncryptedCopy { artifact, id }
    }

    /// Returns the copy whose key is the secret `name`, or `None` for any other secret.
    #[must_use]
    pub fn of_secret(name: &str) -> Option<EncryptedCopy> {
        let (artifact, id) = name.strip_prefix(KEYS)?.rsplit_once('/')?;
        Some(EncryptedCopy { artifact: Artifact::parse(artifact)?, id: id.to_owned() })
    }

    pub(super) fn secret_name(&self) -> String {
        format!("{KEYS}{}/{}/{}", self.artifact.app, self.artifact.digest, self.id)
    }

    pub(super) fn store_key(&self) -> String {
        encrypted_prefix(&self.artifact.app) + &self.id
    }
}

/// Returns the prefix of the store's keys that have an application's encrypted artifacts.
pub(super) fn encrypted_prefix(app: &Name) -> String {
    format!("{ENCRYPTED_ARTIFACTS}{app}/")
}

/// Encrypts or decrypts an artifact in consecutive pieces of any length.
#[derive(Debug)]
pub(super) struct Cipher {
    pub(super) key: Value,
    offset: u64,
}

impl Cipher {
    pub(super) fn new(key: Value) -> Cipher {
        Cipher { key, offset: 0 }
    }

    pub(super) fn apply(&mut self, piece: &[u8]) -> Bytes {
        // A group's key stream is available only from its beginning.
        let skipped = (self.offset % GROUP_BYTES) as usize;
        let mut bytes = vec![0; skipped];
        bytes.extend_from_slice(piece);

        let key = blake3::derive_key("quorate 2026 artifact", self.key.expose());
        encrypt(&key, self.offset / GROUP_BYTES, &mut bytes);
        self.offset += piece.len() as u64;
        Bytes::from(bytes).slice(skipped..)
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::apps::program::secrets::SecretName;

    use super::*;

    fn apply(key: u8, bytes: &[u8], piece_bytes: usize) -> Vec<u8> {
        let mut cipher = Cipher::new(vec![key; 32].into());
        bytes.chunks(piece_bytes).flat_map(|piece| cipher.apply(piece)).collect()
    }

    #[test]
    fn only_its_key_decrypts_an_artifact_however_it_is_cut() {
        let plain = b"PASSWORD=hunter2".repeat(3_000);
        let encrypted = apply(1, &plain, plain.len());
        assert!(!encrypted.windows(7).any(|it| it == b"hunter2"));
        assert_ne!(encrypted[..64], encrypted[GROUP_BYTES as usize..][..64]);
        for piece_bytes in [1_000, GROUP_BYTES as usize, GROUP_BYTES as usize + 1] {
            assert_eq!(apply(1, &encrypted, piece_bytes), plain, "{piece_bytes}");
        }
        assert_ne!(apply(2, &encrypted, 1_000), plain);
    }

    #[test]
    fn a_stored_artifact_stays_readable() {
        let mut expected = vec![7; 20_000];
        encrypt(&blake3::derive_key("quorate 2026 artifact", &[1; 32]), 0, &mut expected);
        assert_eq!(apply(1, &[7; 20_000], 999), expected);

        let digest = "ab".repeat(32);
        let copy = EncryptedCopy::of_secret(&format!("artifact/shop/{digest}/0f")).unwrap();
        assert_eq!(copy.store_key(), ".quorate/encrypted-artifact/shop/0f");
        assert_eq!(copy.artifact.path(), format!(".quorate/artifact/shop/{digest}"));
    }

    #[test]
    fn the_store_learns_no_digest_and_neither_a_user_nor_an_ingress_gets_the_key() {
        let digest = "ab".repeat(32);
        let artifact = Artifact::at(format!("{ARTIFACTS}shop/{digest}").as_bytes()).unwrap();
        let copy = EncryptedCopy::new(artifact.clone());
        assert_ne!(copy.store_key(), EncryptedCopy::new(artifact).store_key());
        assert!(!copy.store_key().contains(&digest[..16]));

        let name = copy.secret_name();
        assert!(name.parse::<SecretName>().is_err() && !name.contains(':'));
        assert_eq!(EncryptedCopy::of_secret(&name), Some(copy));
        assert_eq!(EncryptedCopy::of_secret("PASSWORD"), None);
        assert_eq!(Artifact::at(b".quorate/artifact/shop/a:b"), None);
    }
}

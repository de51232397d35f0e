//! The format of every stored object: compressed, optionally encrypted, and checksummed.
//!
//! ```text
//! "QRB" | version 1 | flags | salt 16, nonce 24 (if encrypted) | payload | checksum 16
//! ```
//!
//! The payload is an LZ4 block if that is shorter. It is encrypted with XChaCha20-Poly1305 under a
//! key that Argon2id derives from the passphrase. The checksum is an unkeyed BLAKE3 hash, which
//! distinguishes corruption from a wrong passphrase. The checksum and the authentication tag both
//! cover the object's name, so one object cannot be substituted for another.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};

use argon2::{Algorithm, Argon2, Params, Version};
use chacha20poly1305::aead::{AeadInOut, KeyInit};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use zeroize::Zeroizing;

use crate::error::Error;
use crate::random;
use crate::recovery_key::RecoveryKey;

/// Maximum size of an object in bytes, before or after compression. Only the manifest of a backup
/// of many terabytes comes close.
pub(crate) const MAX_OBJECT_BYTES: usize = 1 << 30;
const MAX_PASSPHRASE_BYTES: usize = 4 << 10;

const MAGIC: &[u8; 3] = b"QRB";
const VERSION: u8 = 1;
const ENCRYPTED: u8 = 1;
const COMPRESSED: u8 = 2;
const CHECKSUM_BYTES: usize = 16;
/// What encryption adds: the salt, the nonce and the tag.
const SEALING_BYTES: usize = 16 + 24 + 16;
/// Argon2id's memory in KiB and its passes: the second recommendation of RFC 9106, with one lane.
const ARGON2: (u32, u32) = (64 << 10, 3);

/// The salt that makes a repository's key unique. All of its backups use the same salt, so that
/// they can share chunks.
pub(crate) type Salt = [u8; 16];

/// The secret that encrypts a repository.
#[derive(Clone)]
pub struct Passphrase(Zeroizing<Vec<u8>>);

impl Passphrase {
    /// Creates a passphrase from the contents of a passphrase file. A byte order mark and trailing
    /// line breaks are stripped, since editors add them. A [`RecoveryKey`] may be spelled in any way
    /// that it accepts.
    ///
    /// # Errors
    ///
    /// Fails if the passphrase is empty or too long.
    pub fn new(text: &[u8]) -> Result<Passphrase, Error> {
        let mut text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        while let [rest @ .., b'\n' | b'\r'] = text {
            text = rest;
        }
        if let Some(key) = str::from_utf8(text).ok().and_then(|it| it.parse::<RecoveryKey>().ok()) {
            return Ok(key.passphrase());
        }
        match text.len() {
            0 => Err(Error::Usage("the passphrase is empty".into())),
            1..=MAX_PASSPHRASE_BYTES => Ok(Passphrase(Zeroizing::new(text.to_vec()))),
            _ => Err(Error::Usage(format!(
                "the passphrase is longer than {MAX_PASSPHRASE_BYTES} bytes"
            ))),
        }
    }

    /// Returns the secret itself.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Refuses a passphrase that nobody could type. A repository that already has one still opens.
    pub(crate) fn check_new(&self) -> Result<(), Error> {
        let has_mark = self.0.starts_with(b"\xff\xfe") || self.0.starts_with(b"\xfe\xff");
        let is_zero_from = |first| self.0.iter().skip(first).step_by(2).all(|byte| *byte == 0);
        if has_mark || (self.0.len() > 1 && (is_zero_from(0) || is_zero_from(1))) {
            return Err(Error::Usage("the passphrase file is UTF-16: save it as UTF-8".into()));
        }
        Ok(())
    }
}

impl RecoveryKey {
    /// Returns the passphrase that this key is.
    #[must_use]
    pub fn passphrase(&self) -> Passphrase {
        Passphrase(Zeroizing::new(self.expose().as_bytes().to_vec()))
    }
}

impl fmt::Debug for Passphrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Passphrase")
    }
}

/// Encodes and decodes objects.
pub(crate) struct Codec {
    passphrase: Option<Passphrase>,
    /// A cache of derived keys, since deriving one is slow by design.
    keys: Mutex<BTreeMap<Salt, Zeroizing<[u8; 32]>>>,
}

impl fmt::Debug for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Codec")
    }
}

impl Codec {
    pub(crate) fn new(passphrase: Option<Passphrase>) -> Codec {
        Codec { passphrase, keys: Mutex::default() }
    }

    /// Generates the salt for a new repository. Returns `None` without encryption.
    pub(crate) fn new_salt(&self) -> Option<Salt> {
        self.passphrase.as_ref().map(|_| random())
    }

    fn key(&self, salt: &Salt, purpose: &str) -> Zeroizing<[u8; 32]> {
        let passphrase = self.passphrase.as_ref().expect("only encrypted objects have a salt");
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        let master = keys.entry(*salt).or_insert_with(|| {
            let params = Params::new(ARGON2.0, ARGON2.1, 1, Some(32)).expect("valid parameters");
            let mut key = Zeroizing::new([0; 32]);
            Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
                .hash_password_into(&passphrase.0, salt, &mut key[..])
                .expect("the lengths are valid");
            key
        });
        Zeroizing::new(blake3::derive_key(purpose, &master[..]))
    }

    fn cipher(&self, salt: &Salt) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new((&*self.key(salt, "quorate backup 1 encryption")).into())
    }

    /// Returns the name of a chunk. In an encrypted repository the hash is keyed, so that it cannot
    /// confirm a guess at the contents.
    pub(crate) fn chunk_hash(&self, salt: Option<&Salt>, plain: &[u8]) -> String {
        let hash = match salt {
            Some(salt) => {
                blake3::keyed_hash(&self.key(salt, "quorate backup 1 chunk names"), plain)
            }
            None => blake3::hash(plain),
        };
        hash.to_hex().to_string()
    }

    /// Returns the length of an object that holds one byte.
    pub(crate) fn single_byte_length(&self) -> u64 {
        let sealing = if self.passphrase.is_some() { SEALING_BYTES } else { 0 };
        (MAGIC.len() + 2 + sealing + 1 + CHECKSUM_BYTES) as u64
    }

    pub(crate) fn encode(&self, name: &str, salt: Option<&Salt>, plain: &[u8]) -> Vec<u8> {
        assert!(plain.len() < MAX_OBJECT_BYTES, "the caller limits the size");
        let packed = lz4_flex::block::compress_prepend_size(plain);
        let (mut flags, mut payload) =
            if packed.len() < plain.len() { (COMPRESSED, packed) } else { (0, plain.to_vec()) };
        flags |= if salt.is_some() { ENCRYPTED } else { 0 };
        let mut object = [&MAGIC[..], &[VERSION, flags]].concat();
        if let Some(salt) = salt {
            let nonce: [u8; 24] = random();
            self.cipher(salt)
                .encrypt_in_place(&XNonce::from(nonce), &associated(name, flags), &mut payload)
                .expect("a vector has room for the tag");
            object.extend_from_slice(salt);
            object.extend_from_slice(&nonce);
        }
        object.extend_from_slice(&payload);
        let checksum = checksum(name, &object);
        object.extend_from_slice(&checksum);
        object
    }

    /// Returns the contents of an object, and its salt if it is encrypted.
    pub(crate) fn decode(
        &self,
        name: &str,
        object: &[u8],
    ) -> Result<(Vec<u8>, Option<Salt>), Error> {
        let damaged = || Error::Damaged(format!("{name} fails its checksum"));
        let (body, sum) = object.split_last_chunk::<CHECKSUM_BYTES>().ok_or_else(damaged)?;
        if checksum(name, body) != *sum {
            return Err(damaged());
        }
        let header = body.strip_prefix(MAGIC).and_then(|rest| rest.split_first_chunk::<2>());
        let (&[version, flags], rest) = header.ok_or_else(damaged)?;
        if version != VERSION || flags & !(ENCRYPTED | COMPRESSED) != 0 {
            return Err(Error::Refused(format!("{name} was written by a newer Quorate: upgrade")));
        }
        let (payload, salt) = match (flags & ENCRYPTED != 0, self.passphrase.is_some()) {
            (false, false) => (rest.to_vec(), None),
            (true, false) => {
                return Err(Error::Passphrase(
                    "the backup is encrypted: give its recovery key or passphrase with --passphrase-file",
                ));
            }
            // Otherwise an attacker with write access to the repository could substitute their own
            // backup.
            (false, true) => {
                return Err(Error::Passphrase(
                    "the backup is not encrypted, but a passphrase was given: leave it out, or use another location",
                ));
            }
            (true, true) => {
                let (salt, rest) = rest.split_first_chunk::<16>().ok_or_else(damaged)?;
                let (nonce, rest) = rest.split_first_chunk::<24>().ok_or_else(damaged)?;
                let mut payload = rest.to_vec();
                self.cipher(salt)
                    .decrypt_in_place(&XNonce::from(*nonce), &associated(name, flags), &mut payload)
                    .map_err(|_| Error::Passphrase("the passphrase is wrong"))?;
                (payload, Some(*salt))
            }
        };
        if flags & COMPRESSED == 0 {
            return Ok((payload, salt));
        }
        let (length, block) = payload.split_first_chunk::<4>().ok_or_else(damaged)?;
        let length = u32::from_le_bytes(*length) as usize;
        if length > MAX_OBJECT_BYTES {
            return Err(damaged());
        }
        Ok((lz4_flex::block::decompress(block, length).map_err(|_| damaged())?, salt))
    }
}

fn associated(name: &str, flags: u8) -> Vec<u8> {
    [name.as_bytes(), &[VERSION, flags]].concat()
}

fn checksum(name: &str, body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash = blake3::Hasher::new().update(name.as_bytes()).update(&[0]).update(body).finalize();
    *hash.as_bytes().first_chunk().expect("a hash is longer than a checksum")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_was_typed_from_paper_is_the_same_passphrase() {
        let key = RecoveryKey::generate();
        assert_ne!(key, RecoveryKey::generate());

        let typed = key.expose().to_uppercase().replace('0', "O").replace('1', "l");
        let typed = Passphrase::new(format!(" {typed} \r\n").as_bytes()).unwrap();
        assert_eq!(typed.expose(), key.expose().as_bytes());
    }

    #[test]
    fn any_other_passphrase_is_taken_as_it_is() {
        for text in ["qr1-ABCDE", " Correct horse ", "qr1-UUUUU-00000-00000-00000-00000-00000"] {
            assert!(text.parse::<RecoveryKey>().is_err(), "{text}");
            assert_eq!(Passphrase::new(text.as_bytes()).unwrap().expose(), text.as_bytes());
        }
    }
}

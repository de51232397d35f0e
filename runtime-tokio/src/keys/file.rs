//! The key file, `identity.key`.
//!
//! Version 1 is a 32-byte Ed25519 seed. It stays in use until the key is rotated or protected, so
//! that earlier releases can read it. Version 2 has all of the node's keys, because old ones decrypt
//! old entries:
//!
//! ```text
//! "quorate-key 2\n"  postcard(node ID, protection, nonce, keys)  CRC-32
//! ```
//!
//! If the file is protected, the keys are encrypted with a random *file key*, which the
//! [protection](super::protection) guards. The recovery code is that key as text. Each change
//! replaces the file atomically, so a crash leaves the old or the new one.

use std::fs::{DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use quorate_machine::{NodeId, WallTime};
use quorate_mesh::ticket;
use quorate_store::identity::Identity;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

pub use super::KeyFileError;
use super::protection::{Protection, Sealed};
use super::{FileKey, random};
use crate::disk::files;

/// Name of the key file inside a data directory.
pub const NAME: &str = "identity.key";
/// Path of the key file's spare copy inside a data directory.
pub(super) const SPARE: &str = "spare/identity";
const MAGIC: &[u8] = b"quorate-key 2\n";
const RECOVERY_PREFIX: &str = "quorate-recovery1";
/// Maximum length of a key file, in bytes.
const MAX_BYTES: u64 = 64 << 10;

/// Each key's seed, and the end of the window for the key before it.
type Seeds = Zeroizing<Vec<([u8; 32], u64)>>;

/// The contents of a key file.
#[derive(Serialize, Deserialize)]
pub struct KeyFile {
    node: NodeId,
    sealed: Sealed,
    nonce: [u8; 24],
    /// The encoded [`Seeds`], encrypted unless the file is unprotected.
    secret: Vec<u8>,
}

impl KeyFile {
    /// Reads a key file without unlocking it.
    ///
    /// # Errors
    ///
    /// Fails if it is unreadable, corrupt, or accessible to other users.
    pub fn read(path: &Path) -> Result<KeyFile, KeyFileError> {
        let file = File::open(path)?;
        if let Some(mode) = files::exposed(&file)? {
            return Err(KeyFileError::Exposed(mode));
        }
        let (length, mut bytes) = (file.metadata()?.len(), Vec::new());
        file.take(MAX_BYTES).read_to_end(&mut bytes)?;
        let corrupt = KeyFileError::Corrupt(usize::try_from(length).unwrap_or(usize::MAX));
        KeyFile::decode(&Zeroizing::new(bytes)).ok_or(corrupt)
    }

    /// Parses the contents of a key file.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<KeyFile> {
        if let Ok(seed) = <[u8; 32]>::try_from(bytes) {
            return Some(KeyFile::of(&Zeroizing::new(vec![(seed, 0)]), Sealed::None, None));
        }
        let (body, checksum) = bytes.strip_prefix(MAGIC)?.split_last_chunk()?;
        (crc32fast::hash(body).to_le_bytes() == *checksum)
            .then(|| postcard::from_bytes(body).ok())?
    }

    /// Returns the file of a node whose keys are held by an external signer.
    pub(crate) fn external(node: NodeId) -> KeyFile {
        KeyFile { node, sealed: Sealed::External, nonce: [0; 24], secret: Vec::new() }
    }

    fn of(seeds: &Seeds, sealed: Sealed, key: Option<&FileKey>) -> KeyFile {
        let (node, mut nonce) = (Identity::from_seed(seeds[0].0).id(), [0; 24]);
        let mut secret = postcard::to_vec(&**seeds).expect("numbers always serialize");
        if let Some(key) = key {
            nonce.copy_from_slice(&random()[..24]);
            let plain = Zeroizing::new(secret);
            let encrypted =
                cipher(key).encrypt(&XNonce::from(nonce), Payload { msg: &plain, aad: &node.0 });
            secret = encrypted.expect("a short message can be encrypted");
        }
        KeyFile { node, sealed, nonce, secret }
    }

    /// Returns the node's ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Returns what protects the keys.
    #[must_use]
    pub fn protection(&self) -> Protection {
        self.sealed.protection()
    }

    /// Returns the node's keys, and the seed of the first. `dir` is a private directory for
    /// temporary files.
    ///
    /// # Errors
    ///
    /// Fails if the file's protection does not release it.
    pub fn unlock(&self, dir: &Path) -> Result<(Identity, [u8; 32]), KeyFileError> {
        let seeds = self.seeds(self.sealed.unseal(dir)?.as_ref())?;
        Ok((identity(&seeds).ok_or(KeyFileError::Corrupt(self.secret.len()))?, seeds[0].0))
    }

    fn seeds(&self, key: Option<&FileKey>) -> Result<Seeds, KeyFileError> {
        let plain = match key {
            None => Ok(self.secret.clone()),
            Some(key) => {
                let payload = Payload { msg: &self.secret, aad: &self.node.0 };
                cipher(key).decrypt(&XNonce::from(self.nonce), payload)
            }
        };
        let plain = Zeroizing::new(plain.map_err(|_| KeyFileError::WrongCode)?);
        let seeds = postcard::from_bytes::<Vec<_>>(&plain).ok().filter(|all| !all.is_empty());
        seeds.map(Zeroizing::new).ok_or(KeyFileError::Corrupt(self.secret.len()))
    }

    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        let bytes = match self.seeds(None).as_ref().map(|seeds| &seeds[..]) {
            Ok([(seed, _)]) if self.sealed == Sealed::None => seed.to_vec(),
            _ => self.encode(),
        };
        files::replace(path, |_| Ok(bytes))
    }

    /// Returns the contents in version 2, which has a checksum.
    pub(super) fn encode(&self) -> Vec<u8> {
        let body = postcard::to_vec(self).expect("writing to a vector cannot fail");
        [MAGIC, &body, &crc32fast::hash(&body).to_le_bytes()].concat()
    }

    /// Writes the spare copy in the data directory `dir`.
    pub(super) fn write_spare(&self, dir: &Path) -> io::Result<()> {
        let path = dir.join(SPARE);
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().unwrap_or(dir))?;
        files::replace(&path, |_| Ok(self.encode()))
    }

    /// Replaces the key file at `path`, and its spare copy in `dir` if there is one. No crash leaves
    /// a spare that is older, or less protected.
    fn replace(&self, path: &Path, dir: &Path) -> io::Result<()> {
        let spare = dir.join(SPARE);
        let has_spare = spare.is_file();
        if has_spare {
            files::remove(&spare).and_then(|()| files::sync_parent_dir(&spare))?;
        }
        self.write(path)?;
        if has_spare && let Err(error) = self.write_spare(dir) {
            tracing::warn!(%error, "cannot write the key's spare copy: the next start does");
        }
        Ok(())
    }

    /// Returns the first seed, unless the file is protected.
    pub(super) fn first_seed(&self) -> Option<Zeroizing<[u8; 32]>> {
        let seeds = self.seeds(None).ok().filter(|_| self.sealed == Sealed::None)?;
        Some(Zeroizing::new(seeds[0].0))
    }

    /// Returns whether `other` has a later key of this node, as far as that shows without unlocking.
    pub(super) fn is_older_than(&self, other: &KeyFile) -> bool {
        self.protection() == other.protection() && self.secret.len() < other.secret.len()
    }
}

impl Drop for KeyFile {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.secret);
    }
}

impl std::fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("KeyFile").field(&self.node).field(&self.protection()).finish()
    }
}

fn cipher(key: &FileKey) -> XChaCha20Poly1305 {
    XChaCha20Poly1305::new((&**key).into())
}

fn identity(seeds: &Seeds) -> Option<Identity> {
    let rotate = |so_far: Identity, (seed, until): &([u8; 32], u64)| {
        so_far.rotate(Identity::from_seed(*seed), WallTime(*until))
    };
    seeds[1..].iter().try_fold(Identity::from_seed(seeds[0].0), rotate)
}

/// Returns the path and contents of the key file in `dir`, and a lock that excludes other changes.
fn open_for_change(dir: &Path) -> Result<(PathBuf, KeyFile, File), KeyFileError> {
    let lock = File::open(dir)?;
    lock.lock()?;
    // Replace the file itself if this is a link, as to a mounted secret.
    let path = dir.join(NAME).canonicalize()?;
    let file = KeyFile::read(&path)?;
    Ok((path, file, lock))
}

/// Durably adds a new key to the key file in `dir`, and returns all keys. Peers accept the previous
/// one until `until`.
pub(crate) fn rotate(dir: &Path, until: WallTime) -> Result<Identity, KeyFileError> {
    let (path, file, _lock) = open_for_change(dir)?;
    let key = file.sealed.unseal(dir)?;
    let mut seeds = file.seeds(key.as_ref())?;
    seeds.push((*random(), until.0));
    let identity = identity(&seeds).ok_or(KeyFileError::TooManyKeys)?;
    KeyFile::of(&seeds, file.sealed.clone(), key.as_ref()).replace(&path, dir)?;
    Ok(identity)
}

/// Changes what protects the key file in the data directory `dir`. `save` receives the recovery
/// code, if there is one, before anything is changed. With `recovery_code`, the previous protection is
/// not used. The node may be running.
///
/// # Errors
///
/// Fails if the file cannot be unlocked, or the new protection does not work.
pub fn protect(
    dir: &Path,
    protection: Protection,
    recovery_code: Option<&str>,
    save: impl FnOnce(&str) -> io::Result<()>,
) -> Result<(), KeyFileError> {
    let (path, file, _lock) = open_for_change(dir)?;
    let is_encrypted = matches!(file.protection(), Protection::Tpm | Protection::Keychain);
    let key = match recovery_code.filter(|_| is_encrypted) {
        Some(code) => Some(parse_recovery_code(code).ok_or(KeyFileError::WrongCode)?),
        None => file.sealed.unseal(dir)?,
    };
    let seeds = file.seeds(key.as_ref())?;
    // An existing file key stays, so that its recovery code does too.
    let key = (protection != Protection::File).then(|| key.unwrap_or_else(random));
    let sealed = match &key {
        Some(key) => Sealed::seal(protection, key, file.node, dir)?,
        None => Sealed::None,
    };
    if let Some(key) = &key {
        save(&format!("{RECOVERY_PREFIX}{}", ticket::to_text(key.to_vec())))
            .map_err(KeyFileError::CodeNotSaved)?;
    }
    Ok(KeyFile::of(&seeds, sealed, key.as_ref()).replace(&path, dir)?)
}

fn parse_recovery_code(text: &str) -> Option<FileKey> {
    let text = ticket::letters(text.trim_start_matches('\u{feff}'));
    ticket::from_text(text.strip_prefix(RECOVERY_PREFIX)?)?.try_into().ok().map(Zeroizing::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_keeps_the_node_id_and_any_damage_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(NAME);
        files::replace(&path, |_| Ok(vec![7; 32])).unwrap();
        let rotated = rotate(dir.path(), WallTime(5)).unwrap();
        let (read, seed) = KeyFile::read(&path).unwrap().unlock(dir.path()).unwrap();
        assert_eq!((read.id(), seed), (Identity::from_seed([7; 32]).id(), [7; 32]));
        assert_eq!((read.key_chain(), read.key_chain().generation()), (rotated.key_chain(), 1));
        let bytes = std::fs::read(&path).unwrap();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 4;
            assert!(KeyFile::decode(&damaged).is_none(), "byte {at}");
        }
    }

    #[test]
    fn the_recovery_code_replaces_a_lost_protection() {
        let (dir, key) = (tempfile::tempdir().unwrap(), random());
        let path = dir.path().join(NAME);
        let lost = Sealed::Tpm { public: vec![1], private: vec![2] };
        KeyFile::of(&Zeroizing::new(vec![([7; 32], 0)]), lost, Some(&key)).write(&path).unwrap();
        assert!(!std::fs::read(&path).unwrap().windows(32).any(|bytes| bytes == [7; 32]));
        let code =
            |key: &FileKey| format!("{RECOVERY_PREFIX}{}\r\n", ticket::to_text(key.to_vec()));
        let wrong = protect(dir.path(), Protection::File, Some(&code(&random())), |_| Ok(()));
        assert!(matches!(wrong, Err(KeyFileError::WrongCode)));
        protect(dir.path(), Protection::File, Some(&code(&key)), |_| Ok(())).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), [7; 32]);
    }
}

//! Maintainers' keys: their text encodings, and key files that only the owner can read.
//!
//! A key is 32 bytes. Users know a secret key as `nsec1…` and a public key as `npub1…` (NIP-19:
//! bech32, whose checksum detects typos). Programs often use 64 hexadecimal digits instead. Both
//! forms are accepted, and bech32 is written. A key file contains one line.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use bech32::primitives::decode::CheckedHrpstring;
use bech32::{Bech32, Hrp};
use quorate_quorum::nostr::PublicKey;
pub use quorate_quorum::nostr::SecretKey;
use quorate_store::hash::Hash;

use crate::disk::files;

/// Maximum number of bytes read from a key file.
const MAX_FILE_BYTES: u64 = 1_024;

/// Why a key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The text is not a secret key. The message does not repeat it, because it may be a real
    /// secret with a typo.
    #[error("not a secret key: {0} (expected nsec1… or 64 hexadecimal digits)")]
    NotASecret(&'static str),
    /// The text is not a public key.
    #[error("`{text}` is not a public key: {why} (expected npub1… or 64 hexadecimal digits)")]
    NotAPublic {
        /// The rejected text.
        text: String,
        /// The reason why it is invalid.
        why: &'static str,
    },
    /// The key file is accessible to other users.
    #[error(
        "{path} can be read by other users (mode {mode:o}); anyone who has read it can sign as \
         this maintainer. If the key is not compromised: chmod 600 {path}"
    )]
    Exposed {
        /// Path of the key file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file does not contain a valid key.
    #[error("{path}: {error}")]
    InFile {
        /// Path of the key file.
        path: PathBuf,
        /// The underlying error.
        error: Box<KeyError>,
    },
    /// The file already exists.
    #[error("{0} already exists and may contain a key that is in use: choose another file")]
    Exists(PathBuf),
    /// A file system operation failed.
    #[error("{path}: {error}")]
    Io {
        /// The path of the failed operation.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
}

/// Generates a key with the operating system's random number generator.
#[must_use]
pub fn generate() -> SecretKey {
    loop {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).expect("the operating system's random number generator failed");
        // Only about one value in 2^127 is not a valid key.
        if let Some(key) = SecretKey::from_bytes(&bytes) {
            return key;
        }
    }
}

/// Generates a key and writes it to a new file at `path`.
///
/// # Errors
///
/// Fails if the file already exists, or on a file system error.
pub fn create(path: &Path) -> Result<SecretKey, KeyError> {
    let key = generate();
    let write = || {
        let mut file = files::create(path)?;
        file.write_all(format!("{}\n", nsec(&key)).as_bytes())?;
        file.sync_all()?;
        files::sync_parent_dir(path)
    };
    match write() {
        Ok(()) => Ok(key),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Err(KeyError::Exists(path.to_owned()))
        }
        Err(error) => Err(KeyError::Io { path: path.to_owned(), error }),
    }
}

/// Reads the key from the file at `path`.
///
/// # Errors
///
/// Fails if other users can read the file, if it contains no valid key, or on a file system error.
pub fn read(path: &Path) -> Result<SecretKey, KeyError> {
    let at = |error| KeyError::Io { path: path.to_owned(), error };
    let file = File::open(path).map_err(at)?;
    if let Some(mode) = files::exposed(&file).map_err(at)? {
        return Err(KeyError::Exposed { path: path.to_owned(), mode });
    }
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES).read_to_end(&mut bytes).map_err(at)?;
    let text =
        str::from_utf8(&bytes).map_err(|_| KeyError::NotASecret("the file is not UTF-8 text"));
    let key = text.and_then(|text| parse_secret(text.trim()));
    key.map_err(|error| KeyError::InFile { path: path.to_owned(), error: Box::new(error) })
}

/// Parses a secret key from bech32 or hexadecimal text.
///
/// # Errors
///
/// Fails if the text is not a valid secret key.
pub fn parse_secret(text: &str) -> Result<SecretKey, KeyError> {
    let bytes = parse("nsec", text).map_err(KeyError::NotASecret)?;
    SecretKey::from_bytes(&bytes).ok_or(KeyError::NotASecret("the number is out of range"))
}

/// Parses a public key from bech32 or hexadecimal text. Whether it is a point on the curve is
/// checked only when a signature is verified.
///
/// # Errors
///
/// Fails if the text is not a valid encoding of a public key.
pub fn parse_public(text: &str) -> Result<PublicKey, KeyError> {
    let wrong = |why| {
        // Do not echo a secret key that was pasted by mistake.
        let text = if text.starts_with("nsec") { "nsec…" } else { text };
        KeyError::NotAPublic { text: text.to_owned(), why }
    };
    parse("npub", text).map(PublicKey).map_err(wrong)
}

/// Encodes a secret key as `nsec1…`.
#[must_use]
pub fn nsec(key: &SecretKey) -> String {
    write("nsec", &key.to_bytes())
}

/// Encodes a public key as `npub1…`.
#[must_use]
pub fn npub(key: &PublicKey) -> String {
    write("npub", &key.0)
}

/// Returns the default key with which a node signs the Nostr events that wrap its reports. It is
/// derived from the node's seed, so that a republished report is the identical event.
#[must_use]
pub fn of_node(seed: &[u8; 32]) -> SecretKey {
    let mut bytes = *seed;
    loop {
        bytes = Hash::of(&[b"quorate 2026 rollout envelopes", &bytes[..]].concat()).0;
        if let Some(key) = SecretKey::from_bytes(&bytes) {
            return key;
        }
    }
}

fn write(prefix: &str, bytes: &[u8; 32]) -> String {
    let prefix = Hrp::parse(prefix).expect("the prefix consists of letters");
    bech32::encode::<Bech32>(prefix, bytes).expect("32 bytes are within the bech32 length limit")
}

fn parse(prefix: &str, text: &str) -> Result<[u8; 32], &'static str> {
    if text.len() == 64 {
        // Reuse the common hexadecimal parser, which accepts either case.
        let bytes = PublicKey::from_hex(text)
            .ok_or("it contains a character that is not a hexadecimal digit")?;
        return Ok(bytes.0);
    }
    let checked = CheckedHrpstring::new::<Bech32>(text).map_err(|_| "its checksum is wrong")?;
    if checked.hrp().to_lowercase() != prefix {
        return Err("it has the wrong prefix");
    }
    let bytes: Vec<u8> = checked.byte_iter().collect();
    bytes.try_into().map_err(|_| "its length is wrong")
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    /// The examples from NIP-19.
    const SECRET: (&str, &str) = (
        "67dea2ed018072d675f5415ecfaed7d2597555e202d85b3d65ea4e58d2d92ffa",
        "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5",
    );
    const PUBLIC: (&str, &str) = (
        "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e",
        "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg",
    );

    #[test]
    fn keys_are_written_as_nip_19_and_read_in_both_forms() {
        let key = parse_secret(SECRET.0).unwrap();
        assert_eq!(nsec(&key), SECRET.1);
        assert_eq!(parse_secret(SECRET.1).unwrap().to_bytes(), key.to_bytes());
        let public = parse_public(PUBLIC.0).unwrap();
        assert_eq!(npub(&public), PUBLIC.1);
        assert_eq!(parse_public(&PUBLIC.1.to_uppercase()).unwrap(), public);
    }

    #[test]
    fn invalid_keys_are_rejected_without_echoing_secrets() {
        let mistyped = SECRET.1.replacen('v', "w", 1);
        for text in ["", "nsec1x", "abcd", &"g".repeat(64), &"0".repeat(64), &mistyped, PUBLIC.1] {
            let error = parse_secret(text).unwrap_err().to_string();
            assert!(text.is_empty() || !error.contains(text), "{error}");
        }
        let error = parse_public(SECRET.1).unwrap_err().to_string();
        assert!(error.contains("prefix") && !error.contains(SECRET.1), "{error}");
        // Valid characters, but a bech32m checksum.
        let hrp = Hrp::parse("npub").unwrap();
        let other = bech32::encode::<bech32::Bech32m>(hrp, &[7; 32]).unwrap();
        assert!(parse_public(&other).is_err());
        let short = bech32::encode::<Bech32>(hrp, &[7; 31]).unwrap();
        assert!(parse_public(&short).unwrap_err().to_string().contains("length"));
    }

    #[test]
    fn a_key_file_is_private_and_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let key = create(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(read(&path).unwrap().to_bytes(), key.to_bytes());
        assert!(matches!(create(&path), Err(KeyError::Exists(_))));
        assert_eq!(read(&path).unwrap().to_bytes(), key.to_bytes());
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(read(&path), Err(KeyError::Exposed { mode: 0o640, .. })));
    }

    #[test]
    fn a_file_that_holds_no_key_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        for bytes in [&b""[..], b"\xff\xfe", b"nsec1qqqq\n", &[b'0'; 4_096]] {
            fs::write(&path, bytes).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
            let error = read(&path).unwrap_err().to_string();
            assert!(error.contains(&path.display().to_string()), "{error}");
        }
        fs::write(&path, format!("  {}\r\n", SECRET.0)).unwrap();
        assert_eq!(nsec(&read(&path).unwrap()), SECRET.1);
    }

    #[test]
    fn a_nodes_own_key_is_always_the_same() {
        assert_eq!(of_node(&[1; 32]).to_bytes(), of_node(&[1; 32]).to_bytes());
        assert_ne!(of_node(&[1; 32]).to_bytes(), of_node(&[2; 32]).to_bytes());
        assert_ne!(of_node(&[1; 32]).to_bytes(), [1; 32]);
    }
}

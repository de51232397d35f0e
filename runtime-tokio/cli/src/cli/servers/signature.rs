//! Verifies the signature of a release with `gpgv`, as the install script does.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_control::protocol::Failure;

use crate::cli::input;

/// The public key of the release that this binary belongs to, in base64. `packaging/make.py` sets it.
const BUILT_IN_KEY: Option<&str> = option_env!("QUORATE_RELEASE_KEY");
/// Maximum size of a file with a key, in bytes.
const MAX_KEY_FILE_BYTES: u64 = 1 << 20;

/// Returns the key in `file`, or else the built-in one, in the binary form that `gpgv` reads.
pub(super) fn trusted_key(file: Option<&Path>) -> Result<Vec<u8>, Failure> {
    let key = match (file, BUILT_IN_KEY.filter(|it| !it.is_empty())) {
        (Some(file), _) => {
            let bytes = input::read(file, MAX_KEY_FILE_BYTES)?;
            match std::str::from_utf8(&bytes) {
                Ok(text) => decode(text),
                Err(_) => Some(bytes),
            }
        }
        (None, Some(text)) => decode(text),
        (None, None) => {
            return Err(Failure::refused(
                "this build has no key to verify a release's signature with: pass the \
                 publisher's public key with `--release-key FILE`",
            ));
        }
    };
    key.ok_or_else(|| Failure::usage("the release key is not an OpenPGP public key"))
}

/// Decodes base64, which may be armored: between delimiters, after headers, before a checksum.
fn decode(text: &str) -> Option<Vec<u8>> {
    let is_data = |line: &&str| !line.starts_with(['-', '=']) && !line.contains(':');
    let data: String = text.lines().map(str::trim).filter(is_data).collect();
    STANDARD.decode(data).ok().filter(|key| !key.is_empty())
}

/// Checks that `key` has signed `contents`. `work` is a private directory, whose path is absolute.
pub(super) fn verify(
    key: &[u8],
    contents: &[u8],
    signature: &Path,
    work: &Path,
) -> Result<(), Failure> {
    // `gpgv` gets a copy, because the original could change after the caller has read it.
    let (keyring, signed) = (work.join("key.gpg"), work.join("signed"));
    fs::write(&keyring, key)
        .and_then(|()| fs::write(&signed, contents))
        .map_err(|error| Failure::failed(format!("cannot write to {}: {error}", work.display())))?;

    let mut gpgv = Command::new("gpgv");
    gpgv.arg("--homedir").arg(work).arg("--keyring").arg(&keyring);
    gpgv.arg("--").arg(signature).arg(&signed).stdin(Stdio::null());
    let printed = gpgv.output().map_err(|error| {
        Failure::refused(format!(
            "cannot verify the release's signature without `gpgv`: {error}. Install GnuPG"
        ))
    })?;
    if printed.status.success() {
        return Ok(());
    }

    Err(Failure::refused(
        "the release has no valid signature by the trusted key, so nothing of it was run: get the \
         release again, or pass its publisher's key with `--release-key`",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_with_and_without_armor() {
        let armored = "-----BEGIN PGP PUBLIC KEY BLOCK-----\r\nComment: a test\r\n\r\na2V5\r\ncw==\r\n\
                       =AAAA\r\n-----END PGP PUBLIC KEY BLOCK-----\r\n";
        assert_eq!(decode(armored).unwrap(), b"keys");
        assert_eq!(decode("a2V5cw==").unwrap(), b"keys");
        assert_eq!((decode(""), decode("not a key")), (None, None));
    }
}

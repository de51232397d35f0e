//! The text form of proofs and signed roots: URL-safe base64 without padding (RFC 4648, section 5).

use alloc::string::String;
use alloc::vec::Vec;

use data_encoding::BASE64URL_NOPAD;

use crate::error::Error;

/// Returns the text form of `bytes`.
#[must_use]
pub fn encode(bytes: &[u8]) -> String {
    BASE64URL_NOPAD.encode(bytes)
}

/// Reverses [`encode`]. Ignores surrounding whitespace.
///
/// # Errors
///
/// Returns [`Error::Malformed`] for text that `encode` does not produce.
pub fn decode(text: &str) -> Result<Vec<u8>, Error> {
    BASE64URL_NOPAD.decode(text.trim_ascii().as_bytes()).map_err(|_| Error::Malformed)
}

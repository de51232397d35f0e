//! The reasons for which a proof is refused.

use core::fmt;

/// Why a proof or a signed root was refused. A refusal says nothing about the key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The input is not a valid encoding.
    Malformed,
    /// The query's key or prefix is reserved or too long.
    InvalidQuery,
    /// The proof answers another query.
    WrongQuery,
    /// The root is that of another store.
    WrongStore,
    /// The proof's contents do not lead to its root.
    HashMismatch,
    /// A separately obtained root differs from the proof's.
    RootMismatch,
    /// A signature is invalid.
    BadSignature,
    /// The threshold is zero, or exceeds the number of trusted keys.
    InvalidThreshold,
    /// Too few trusted keys have signed the root.
    Untrusted {
        /// The number of trusted keys that have signed.
        signers: usize,
        /// The threshold.
        required: usize,
    },
    /// Enough trusted keys have signed the root, but not within the maximum age.
    Expired,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Error::Malformed => {
                "the input is damaged, of another kind, or in a newer format: fetch it again"
            }
            Error::InvalidQuery => {
                "proofs cover only keys of at most 1024 bytes that do not start with `.quorate/`"
            }
            Error::WrongQuery => "the proof is for another key or prefix: request one for this one",
            Error::WrongStore => "the root is that of another store: check the store id",
            Error::HashMismatch => "the proof does not match its root: do not use its contents",
            Error::RootMismatch => {
                "the given root is of another state than the proof: fetch both again"
            }
            Error::BadSignature => "a signature is invalid: do not use the proof's contents",
            Error::InvalidThreshold => {
                "the threshold must be between 1 and the number of distinct trusted keys"
            }
            Error::Untrusted { signers, required } => {
                return write!(
                    f,
                    "only {signers} of the required {required} trusted keys have signed this \
                     state: run `quorate proof publish` on trusted members, then fetch a new proof"
                );
            }
            Error::Expired => {
                "the trusted signatures are too old, or dated in the future: check the clocks, run \
                 `quorate proof publish` on trusted members, then fetch a new proof"
            }
        })
    }
}

impl core::error::Error for Error {}

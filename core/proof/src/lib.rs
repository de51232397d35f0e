//! Merkle proofs of the state of a store, and their verifier.
//!
//! A proof shows that a key has a value, that a key is absent, or that the listing of a prefix is
//! complete, in a state that trusted keys have signed. It does not show that this state is the
//! latest. `docs/protocols/proofs.md` specifies the format.
//!
//! ```
//! use quorate_proof::{Error, Query, Trust, Value, text, verify};
//!
//! fn colour(proof: &str, store: [u8; 32], member: [u8; 32]) -> Result<Option<Value>, Error> {
//!     let query = Query::Key(b"colour".to_vec());
//!     let mut verified = verify(&text::decode(proof)?, &query, &Trust::new(store, &[member]))?;
//!     Ok(verified.items.pop().map(|item| item.value))
//! }
//! ```
//!
//! - `bits` and `hash`: the shape of the tree, and its hashes.
//! - `value`, `root` and `proof`: the data types and their encodings. [`text`] is their text form.
//! - `verify`: the verifier.
//! - [`tree`]: the tree, which only a prover needs.
#![no_std]
#![forbid(unsafe_code)]
#![warn(missing_docs)]

extern crate alloc;

mod bits;
mod error;
mod hash;
mod proof;
mod root;
pub mod text;
pub mod tree;
mod value;
mod verify;
mod wire;

pub use error::Error;
pub use hash::Hash;
pub use proof::{Item, MAX_PROOF_BYTES, Proof, Query, RESERVED_PREFIX, Step, Terminal};
pub use root::{MAX_SIGNATURES, PublicKey, Root, RootSignature, SignedRoot};
pub use value::Value;
pub use verify::{MAX_CLOCK_SKEW_MS, Trust, Verified, verify};
pub use wire::MAX_KEY_BYTES;

//! The local part of a store: signing, chaining, merging, encrypting and pruning entries, without
//! any networking.
//!
//! From the bottom up:
//!
//! - [`hash`], [`hlc`] and [`identity`] provide hashes, timestamps and signatures, and an [`entry`]
//!   is one signed change.
//! - [`sigchain`] links each author's entries into a chain, and [`membership`] decides which
//!   authors' entries are valid. A node can rotate its [`keys`].
//! - [`dag`] and [`value`] merge the entries into readable values.
//! - [`watch`] reports changes as they happen, and [`bookmark`] finds the changes since a reader's
//!   last position.
//! - A [`mod@reference`] points to a blob, whose parts can be verified with its hash [`tree`].
//! - [`seal`] encrypts entries, and [`checkpoint`] allows history that all members have to be
//!   pruned.
//! - [`store`] ties these together, and its index snapshot ([`image`]) avoids replaying the whole
//!   log at startup.
#![no_std]
#![deny(missing_docs, clippy::missing_errors_doc)]
// Nodes must compute bit-identical results, so all decisions use integer arithmetic.
#![cfg_attr(not(test), deny(clippy::float_arithmetic))]

extern crate alloc;
#[macro_use]
extern crate quorate_machine;

pub mod bookmark;
pub mod checkpoint;
pub mod dag;
pub mod entry;
pub mod frontier;
pub mod hash;
pub mod hlc;
pub mod identity;
pub mod image;
pub mod invitation;
pub mod membership;
pub mod orphans;
pub mod planted;
pub mod reference;
pub mod seal;
pub mod sigchain;
pub mod store;
pub mod tree;
pub mod value;
pub mod watch;

pub use identity::keys;

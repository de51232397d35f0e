//! Maintains the Merkle tree of a store and creates proofs.
//!
//! A store has no tree until a root or a proof is requested. Each request first brings the tree up
//! to date from the difference between two snapshots, so writes never wait for it. A tree inside
//! the store would make stores without proofs pay too. The cost is that the changed values are read
//! back.
//!
//! - `state`: one store's tree, and the snapshot that it describes.
//! - `items`: reading values. `published`: the signed roots that members write to the store.
//! - `budget`: the memory limit. `provers`: the trees of a node, and their expiry.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

// The simulated operator runs this package on simulated threads and clocks.
#[cfg(madsim)]
extern crate quorate_madsim_tokio as tokio;

mod budget;
mod error;
mod items;
mod provers;
mod published;
mod state;

pub use error::ProverError;
pub use provers::{IDLE_TIMEOUT, Provers, TreeStatus};
pub use published::{add_signature, published_key};

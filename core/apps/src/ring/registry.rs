//! Registry transactions on a ring's records. [`record::ring`](crate::record::ring) describes the
//! records.

use alloc::string::String;
use alloc::vec::Vec;

pub use crate::record::ring::{Members, Owner, RingKey, RingMember};

/// An atomic registry transaction. It runs under the node's membership lock, and `leased` keys are
/// attached to that lock's lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Write {
    /// The preconditions: keys with the expected revision of their last change, or 0 for a key that
    /// must not exist.
    pub given: Vec<(String, u64)>,
    /// The operations to run if all preconditions hold.
    pub then: Vec<Step>,
    /// The operations to run if a precondition fails.
    pub otherwise: Vec<Step>,
}

/// One operation of a [`Write`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Sets a key.
    Put {
        /// The key to set.
        key: String,
        /// The new value.
        value: Vec<u8>,
        /// Whether the key is attached to the node's lease.
        leased: bool,
    },
    /// Deletes a key if it exists.
    Delete(String),
    /// Reads a key.
    Get(String),
}

/// The result of a [`Write`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Written {
    /// The revision at which the transaction ran.
    pub revision: u64,
    /// Whether the preconditions held.
    pub held: bool,
    /// The results of the reads, in order: each key's last revision and its value, if it exists.
    pub got: Vec<Option<(u64, Vec<u8>)>>,
}

//! The flight recorder. A [`Recorder`] keeps a clone of a state machine and the steps since then,
//! and encodes them as a [`Capsule`] on request or when a step panics. A [`Player`] runs those
//! steps again, and checks that they have the same effects and lead to the same state.
//!
//! The serialization code of the machines is instantiated only in this package, behind trait
//! objects, so that it is compiled once and not with the optimised protocols.
//!
//! To record another machine, derive `Serialize` and `Deserialize` for its state and commands,
//! implement [`Recordable`], and add it to [`open`] and next to [`node_recorder`].
#![deny(missing_docs, clippy::missing_errors_doc)]

mod format;
mod machine;
mod node;
mod player;
mod recorder;

use quorate_node::Node;

pub use format::{Capsule, CapsuleError, Ending, Header, MAGIC, VERSION};
pub use machine::Recordable;
pub use player::{Catch, Observed, Player, Verdict, catch, player};
pub use recorder::{Capture, Panicked, Recorder, recorder};

/// Creates a recorder for a node's state machine. See [`recorder()`].
#[must_use]
pub fn node_recorder(limit_bytes: u64) -> Box<dyn Recorder<Node>> {
    recorder(limit_bytes)
}

/// Creates a player for the capsule of any of Quorate's machines.
///
/// # Errors
///
/// If this program does not know the machine, or cannot decode its state.
pub fn open(capsule: Capsule) -> Result<Box<dyn Player>, CapsuleError> {
    match capsule.header().machine.as_str() {
        Node::NAME => player::<Node>(capsule),
        other => Err(CapsuleError::Machine(other.to_owned())),
    }
}

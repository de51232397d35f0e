//! The record of a stop that is in progress, or that did not end cleanly. Earlier versions ignore its
//! key, `.quorate/app/NAME/stop/NODE`.
//!
//! The record is written when the stop begins, and is not attached to a lease. So it remains if the node
//! dies in the middle of the stop. The next planned stop of the application replaces it.

use alloc::format;
use alloc::string::String;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::APPS;
use crate::values::Name;

/// How long a recorded stop may go on after the last moment that its lease is known to be valid, in
/// milliseconds. Saving a lot of data is what most often delays the renewal of a lease.
pub const OVERTIME_MS: u64 = 15_000;
/// How long the next holder of the lock waits if it finds such a stop unfinished, in milliseconds. It
/// exceeds the overtime by more than clocks drift, so that the two programs cannot overlap.
pub const RETURN_WITHIN_MS: u64 = 20_000;

/// One stop of an application's instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Stop {
    /// When the stop began, in milliseconds since the Unix epoch by the node's clock.
    pub at_ms: u64,
    /// The fencing token under which the program ran, or 0 for a pool.
    pub token: u64,
    /// Whether the node has finished the stop.
    pub is_over: bool,
    /// Whether an operator has asked not to wait for the program or its data.
    pub is_forced: bool,
    /// Whether the program had to be killed.
    pub was_killed: bool,
    /// Whether it was killed because the node had lost the application's lease.
    pub has_lapsed: bool,
    /// Why some of the program's data has not reached the replicas.
    pub unsaved: Option<String>,
}

/// Returns the key of the last [`Stop`] of `app` on `node`.
#[must_use]
pub fn key(app: &Name, node: NodeId) -> String {
    format!("{APPS}{app}/stop/{node}")
}

//! The record of a stop that is in progress, or that did not end cleanly. Earlier versions ignore its
//! key, `.quorate/app/NAME/stop/NODE`.
//!
//! The record is written when the stop begins, and is not attached to a lease. So it remains if the node
//! dies in the middle of the stop. The next planned stop of the application replaces it.

use alloc::format;
use alloc::string::String;

use quorate_machine::NodeId;
use serde::{Deserialize, Serialize};

use super::{APPS, View};
use crate::words::Name;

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
    /// Why some of the program's data has not reached the replicas.
    pub unsaved: Option<String>,
}

impl Stop {
    /// Returns whether `node` is still working on this stop of `app`. If it is not, and the stop is
    /// not over, the node has died or lost its lease.
    #[must_use]
    pub fn is_in_progress(&self, view: &View, app: &Name, node: NodeId) -> bool {
        !self.is_over && view.report(app, node).is_some_and(|it| it.token == Some(self.token))
    }
}

/// Returns the key of the last [`Stop`] of `app` on `node`.
#[must_use]
pub fn key(app: &Name, node: NodeId) -> String {
    format!("{APPS}{app}/stop/{node}")
}

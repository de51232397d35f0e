//! Starts a node again in the same process, for a repair that needs its log closed.
//!
//! The process does not exit, because there may be no service manager to start it again. The node's
//! applications move meanwhile.

use std::time::{Duration, Instant};

use quorate_control::protocol::Failure;

/// The detail of a failure after which the node starts again.
const DETAIL: &str = "restarts";
/// Maximum number of restarts within `WINDOW`. More mean that they do not help.
const MAX_RESTARTS: usize = 8;
const WINDOW: Duration = Duration::from_secs(60);

/// Makes the node start again after `failure`.
pub(super) fn after(failure: Failure) -> Failure {
    failure.with(DETAIL, true)
}

pub(super) fn is_wanted(failure: &Failure) -> bool {
    failure.detail.contains_key(DETAIL)
}

/// Makes the process end after `failure`.
pub(super) fn cancel(mut failure: Failure) -> Failure {
    failure.detail.remove(DETAIL);
    failure
}

/// The times of the recent restarts.
#[derive(Debug, Default)]
pub(super) struct Restarts(Vec<Instant>);

impl Restarts {
    /// Counts a restart, and returns whether it may happen.
    pub(super) fn allow(&mut self) -> bool {
        self.0.retain(|at| at.elapsed() < WINDOW);
        self.0.push(Instant::now());
        self.0.len() <= MAX_RESTARTS
    }
}

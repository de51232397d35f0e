//! The outcome of an action and its consequences: whether the previous artifact must be restored,
//! whether the artifact is at fault, and whether the action may run again.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::signal::Artifact;

/// Number of interruptions by a node shutdown after which an action is not run again, because the
/// action may be causing the shutdowns.
pub const MAX_INTERRUPTIONS: u32 = 3;

/// The outcome of an action on this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Outcome {
    /// The action succeeded.
    Success,
    /// The artifact could not be fetched.
    NotFetched(String),
    /// The fetched artifact has this hash instead of the approved one.
    WrongHash(Artifact),
    /// The action failed.
    Failed(String),
    /// The action timed out.
    TimedOut,
    /// The node crashed during the action, so the outcome is unknown. The action is not retried.
    Unknown,
    /// The artifact has already failed on this node, under another proposal.
    Quarantined,
    /// The proposal's deadline had passed.
    TooLate,
    /// The action could not be started.
    NotStarted(String),
    /// The action is to run again, because a node shutdown interrupted it or the operator requested
    /// a retry. After [`MAX_INTERRUPTIONS`] interruptions the outcome is final.
    Interrupted {
        /// The number of times that a shutdown has interrupted the action.
        times: u32,
        /// Whether this node has already reported a failure of the proposal.
        reported: bool,
    },
}

impl Outcome {
    /// Returns whether a run began and did not succeed, so that the previous artifact must be
    /// restored.
    #[must_use]
    pub fn is_bad_run(&self) -> bool {
        let cut_short = matches!(self, Outcome::Interrupted { times: 1.., .. });
        self.blames_artifact()
            || cut_short
            || matches!(self, Outcome::NotStarted(_) | Outcome::Unknown)
    }

    /// Returns whether the artifact itself may be at fault. A missing directory, a full disk, or a
    /// node crash or shutdown is not the artifact's fault.
    #[must_use]
    pub fn blames_artifact(&self) -> bool {
        bug!(the_machines_fault_is_the_artifacts =>
            if matches!(self, Outcome::NotStarted(_)) { return true });
        matches!(self, Outcome::Failed(_) | Outcome::TimedOut)
    }

    /// Returns whether the same proposal may run again.
    #[must_use]
    pub fn allows_another(&self) -> bool {
        bug!(interrupted_for_ever => return matches!(self, Outcome::Interrupted { .. }));
        matches!(self, Outcome::Interrupted { times, .. } if *times < MAX_INTERRUPTIONS)
    }
}

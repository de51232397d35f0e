//! The scrubber's progress, and the damage that a node has found.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a node's scrubber.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct ScrubStatusDoc {
    /// The rate limit of background passes. Absent if they are off.
    pub bytes_per_s: Option<u64>,
    /// The time between the starts of two passes.
    pub every_ms: Option<u64>,
    /// The latest complete pass.
    pub last: Option<PassDoc>,
    /// The background pass that is in progress.
    pub current: Option<PassDoc>,
    /// The number of bytes that all passes have verified.
    pub bytes: u64,
    /// The number of damaged files that have been found, by any means.
    pub found: u64,
    /// The number of those that have been repaired.
    pub repaired: u64,
    /// The latest damaged files, oldest first. Unrepaired ones stay listed.
    pub damage: Vec<DamageDoc>,
}

/// One pass over all of a node's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PassDoc {
    pub started_ms: u64,
    pub finished_ms: Option<u64>,
    /// The number of bytes verified.
    pub bytes: u64,
    /// The number of parts that could not be read for another reason than damage. The log has it.
    pub skipped: u64,
}

/// A damaged file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DamageDoc {
    /// Its path, relative to the data directory if it is inside.
    pub file: String,
    pub problem: String,
    pub state: DamageState,
    /// What the node has done about it, or what the operator must do.
    pub remedy: String,
    pub found_ms: u64,
    /// When `state` last changed.
    pub changed_ms: u64,
}

/// How far the repair of a file has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DamageState {
    Repaired,
    Repairing,
    /// No intact copy is within reach. The node keeps trying.
    Unrepaired,
}

/// The result of `quorate scrub`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ScrubReportDoc {
    pub pass: PassDoc,
    /// The files that are damaged, or were repaired during the pass.
    pub damage: Vec<DamageDoc>,
    /// Whether the node now restarts itself to finish a repair.
    pub restarting: bool,
}

impl DamageState {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            DamageState::Repaired => "repaired",
            DamageState::Repairing => "repairing",
            DamageState::Unrepaired => "unrepaired",
        }
    }
}

impl DamageDoc {
    /// Describes the damage and its remedy in one line.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("{}: {}; {}", self.file, self.problem, self.remedy)
    }
}

impl ScrubStatusDoc {
    /// Returns the files that are still damaged.
    pub fn unrepaired(&self) -> impl Iterator<Item = &DamageDoc> {
        self.damage.iter().filter(|damage| damage.state != DamageState::Repaired)
    }
}

//! How far the cluster's backups reach.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Document, Tags};

/// The state of the cluster's backups. Every member gives the same.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupCoverage")]
pub struct CoverageDoc {
    /// The location of `quorate backup enable`.
    pub location: Option<String>,
    /// Whether the operator has answered with `quorate backup disable`.
    pub disabled: bool,
    /// When this was assessed, in Unix milliseconds.
    pub at_ms: u64,
    /// The cluster's part, and then each application.
    pub parts: Vec<CoveredDoc>,
    /// The schedules in the settings of single nodes.
    pub schedules: Vec<NodeScheduleDoc>,
    /// The applications whose data nothing backs up, while the operator has not answered.
    pub unprotected: Vec<String>,
    /// While the cluster's backups are off: the applications whose own `snapshots` have stopped.
    pub stalled: Vec<String>,
}

/// The backup of one application, or of everything but the applications' data.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CoveredPart")]
pub struct CoveredDoc {
    /// Absent for the cluster's part.
    pub app: Option<String>,
    /// Whether the application has no replicated data here, so that the cluster's part has all of it.
    pub definition_only: bool,
    pub state: CoverageState,
    /// The time up to which the location has every change, in Unix milliseconds.
    pub current_ms: Option<u64>,
    /// The name of the node that last wrote it.
    pub node: Option<String>,
    /// Why the last attempt has failed.
    pub error: Option<String>,
}

/// How well something is covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CoverageState {
    /// Its changes are followed.
    Current,
    /// Its first backup is being written.
    Starting,
    /// It is held or half restored, so its backup stays as it is.
    Withheld,
    /// Its writer is slow, or has just failed.
    Behind,
    /// Its writer keeps failing, or is far behind.
    Lapsed,
    /// No node backs it up.
    Abandoned,
}

impl CoverageState {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            CoverageState::Current => "current",
            CoverageState::Starting => "starting",
            CoverageState::Withheld => "withheld",
            CoverageState::Behind => "behind",
            CoverageState::Lapsed => "lapsed",
            CoverageState::Abandoned => "abandoned",
        }
    }

    /// Returns whether `doctor` fails for it.
    #[must_use]
    pub fn is_failure(self) -> bool {
        matches!(self, CoverageState::Lapsed | CoverageState::Abandoned)
    }
}

/// The setting `backup` of one node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NodeBackupSchedule")]
pub struct NodeScheduleDoc {
    /// The node's name.
    pub node: String,
    pub location: String,
    /// When its latest complete backup began, in Unix milliseconds.
    pub last_ms: u64,
    /// Whether the node has left, or its backup is overdue.
    pub ended: bool,
}

impl Document for CoverageDoc {
    const TAGS: Tags<'static> = Tags::answer("backup", "coverage");
}

//! The faults of `quorate dev`.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::properties::{Properties, change, read};

/// A request to the supervisor of `quorate dev`. Most name one of its nodes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", content = "node", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
#[schemars(rename = "DevAsk")]
pub enum DevRequest {
    Status,
    Kill(String),
    Start(String),
    Pause(String),
    Resume(String),
    Partition(String),
    Heal,
    /// Stops the nodes and the supervisor, after the answer.
    Stop,
}

impl DevRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        let action = match self {
            Self::Status => return read(),
            Self::Kill(_) => "kill node",
            Self::Start(_) => "start node",
            Self::Pause(_) => "pause node",
            Self::Resume(_) => "resume node",
            Self::Partition(_) => "partition node",
            Self::Heal => "heal nodes",
            Self::Stop => "stop nodes",
        };
        change().audited(action, self.node().unwrap_or_default())
    }

    /// Returns the node that the request names.
    #[must_use]
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::Status | Self::Heal | Self::Stop => None,
            Self::Kill(node)
            | Self::Start(node)
            | Self::Pause(node)
            | Self::Resume(node)
            | Self::Partition(node) => Some(node),
        }
    }
}

/// One node, as `quorate dev status` shows it.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DevNodeDoc {
    pub name: String,
    /// `running`, `paused`, `partitioned` or `stopped`.
    pub state: String,
    pub pid: Option<u32>,
    pub listens: String,
    pub http: String,
    pub data: PathBuf,
}

//! The faults of `quorate dev`.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
    pub state: DevNodeState,
    pub pid: Option<u32>,
    pub listens: String,
    pub http: String,
    pub data: PathBuf,
}

/// The fault that a node of `quorate dev` has, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DevNodeState {
    Running,
    Paused,
    Partitioned,
    #[default]
    Stopped,
}

impl DevNodeState {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            DevNodeState::Running => "running",
            DevNodeState::Paused => "paused",
            DevNodeState::Partitioned => "partitioned",
            DevNodeState::Stopped => "stopped",
        }
    }
}

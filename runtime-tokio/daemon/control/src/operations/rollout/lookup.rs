//! Finds what a request is about: the node's rollouts, and a version.

use quorate_core::quorum::signal::Version;
use quorate_runtime_tokio::rollout::Rollout;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::handles::NodeHandles;
use crate::protocol::Failure;

/// Returns the rollout handle. Fails if the node takes no part in rollouts.
pub(super) fn rollout_of(handles: &NodeHandles) -> Result<&Rollout, Failure> {
    let message =
        "this node does not participate in rollouts: start it with `quorate up --rollout CONFIG`";
    handles.rollout.as_ref().ok_or_else(|| Failure::refused(message))
}

/// Parses a semantic version such as `1.2.0`.
pub fn parse_version(text: &str) -> Result<Version, Failure> {
    Version::parse(text).map_err(|_| {
        let message = format!("`{text}` is not a semantic version such as 1.2.0");
        Failure::usage(message)
    })
}

/// A release.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WhichVersion {
    /// The latest by default.
    pub(super) version: Option<String>,
}

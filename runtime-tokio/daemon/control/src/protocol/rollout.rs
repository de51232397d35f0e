//! The rollout status of a node.

use std::collections::BTreeMap;
use std::fmt;

use quorate_core::quorum::signal::Action;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The rollout status of a node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RolloutDoc {
    pub network: String,
    pub node: String,
    pub stage: RolloutStage,
    pub held: bool,
    /// Whether the transports may still be delivering their backlog of votes. No release starts
    /// until they finish.
    #[serde(default)]
    pub listening: bool,
    /// Whether rollouts are frozen because nothing has been received from any maintainer for too
    /// long.
    pub frozen: bool,
    /// The anti-rollback version: the highest version that this node has ever started.
    pub floor: Option<String>,
    /// The hash of the last release that ran successfully.
    pub installed: Option<String>,
    /// The release that a rollback would return to.
    #[serde(default)]
    pub falls_back_to: Option<FallbackDoc>,
    /// The number of maintainers required for a signature quorum.
    pub quorum: u32,
    pub maintainers: Vec<MaintainerDoc>,
    pub proposals: Vec<ProposalDoc>,
    /// Versions for which several proposals have votes.
    pub conflicts: Vec<ConflictDoc>,
    pub away: Vec<String>,
    /// The number of duplicates received. Transports redeliver votes routinely.
    pub seen_before: u64,
    /// The number of received messages that were rejected, by reason.
    pub refused: BTreeMap<String, u64>,
    pub relays: Vec<serde_json::Value>,
}

/// What a node is doing about a release. `putting_back` means restoring the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RolloutStage {
    Waiting,
    Fetching,
    Fetched,
    Running,
    PuttingBack,
}

impl fmt::Display for RolloutStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// What a release does: switch to another version, or also restart from a new genesis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseAction {
    Upgrade,
    Reboot,
}

impl From<Action> for ReleaseAction {
    fn from(action: Action) -> ReleaseAction {
        match action {
            Action::Upgrade => ReleaseAction::Upgrade,
            Action::Reboot => ReleaseAction::Reboot,
        }
    }
}

impl fmt::Display for ReleaseAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A release that ran on this node earlier and has not been rolled back.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FallbackDoc {
    pub version: String,
    pub hash: String,
}

/// A maintainer and their current vote.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MaintainerDoc {
    pub key: String,
    pub vote: Option<VoteDoc>,
    /// Whether the maintainer has signed two different votes with the same timestamp.
    pub contradicts_itself: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct VoteDoc {
    pub proposal: String,
    pub action: ReleaseAction,
    pub version: String,
    /// The time of signing, in seconds since the Unix epoch on the maintainer's clock.
    pub signed_s: u64,
    pub expired: bool,
}

/// A release that maintainers are voting for, or have voted for.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProposalDoc {
    pub proposal: String,
    pub action: ReleaseAction,
    pub version: String,
    pub hash: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub genesis_url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub required_by_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback_of: Option<String>,
    /// The maintainers who currently vote for this proposal.
    pub signed_by: Vec<String>,
    /// The maintainers who do not currently vote for this proposal.
    pub missing: Vec<String>,
    /// Whether the current votes form a signature quorum.
    pub has_quorum: bool,
    /// Whether this node has stored a certificate for the proposal.
    pub certified: bool,
    /// The reason why the proposal cannot run on this node, regardless of signatures.
    pub inadmissible: Option<String>,
    pub halted: bool,
    /// The wave in which so large a share of nodes failed that later waves cannot start, if there
    /// is one.
    #[serde(default)]
    pub stands_still_at: Option<u64>,
    pub outcome: Option<OutcomeDoc>,
    pub wave: Option<WaveDoc>,
    /// The nodes that must finish before this node starts.
    #[serde(default)]
    pub waits_for: Vec<String>,
    /// The number of nodes whose reports have been received, verified or not.
    pub reports: u64,
}

impl ProposalDoc {
    /// Returns whether the release has run successfully on this node.
    #[must_use]
    pub fn has_succeeded(&self) -> bool {
        self.outcome.as_ref().is_some_and(|run| run.outcome == RunOutcome::Success)
    }
}

/// The outcome of a release on this node, or its state while it runs or is being reverted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RolloutOutcome")]
pub struct OutcomeDoc {
    pub outcome: RunOutcome,
    pub reason: String,
    /// The time of the outcome, in seconds since the Unix epoch.
    pub at_s: u64,
    /// Whether the previous artifact has been restored after a failed run.
    pub is_back: bool,
    /// The path of the file with the command's output.
    pub output: Option<String>,
}

/// How a release has ended on a node, unless it is still `running`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ReleaseOutcome")]
pub enum RunOutcome {
    Running,
    Success,
    NotFetched,
    WrongHash,
    NotStarted,
    Failed,
    TimedOut,
    Unknown,
    Quarantined,
    TooLate,
    Interrupted,
}

impl fmt::Display for RunOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// This node's wave, and the number of successes that this node has verified in each wave.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WaveDoc {
    pub mine: u64,
    pub successes: Vec<u32>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConflictDoc {
    pub action: ReleaseAction,
    pub version: String,
    pub proposals: Vec<String>,
}

//! Control protocol requests and replies for rollouts.

use std::collections::BTreeMap;

use quorate_core::quorum::nostr::Event;
use quorate_core::quorum::{Maintainers, Succession};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::properties::{Properties, change, read};
use super::tagged::tagged;

/// A request about rollouts.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum RolloutRequest {
    /// Returns the rollout status. With `version`, also returns the nodes' reports for that
    /// version.
    Status {
        version: Option<String>,
    },
    /// Returns the rollout status, then streams rollout events.
    Watch,
    /// Returns the certificate of `version`, or of the release that currently has a signature
    /// quorum.
    Certificate {
        version: Option<String>,
    },
    /// Returns the current maintainers.
    Maintainers,
    /// Adopts a new set of maintainers.
    Adopt {
        succession: Box<Succession>,
    },
    Hold,
    Resume,
    /// Retries a release that failed on this node: `version`, or else the most recently finished
    /// one.
    Retry {
        version: Option<String>,
    },
    /// Marks a node as away, so that no wave waits for it, or clears that mark.
    Away {
        node: String,
        away: bool,
    },
}

impl RolloutRequest {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn properties(&self) -> Properties<'_> {
        match self {
            Self::Status { .. } | Self::Watch | Self::Certificate { .. } | Self::Maintainers => {
                read()
            }
            Self::Adopt { .. } => change().audited("adopt maintainers", ""),
            Self::Hold => change().audited("hold rollouts", ""),
            Self::Resume => change().audited("resume rollouts", ""),
            Self::Retry { version } => {
                change().audited("retry rollout", version.as_deref().unwrap_or_default())
            }
            Self::Away { node, away: true } => change().audited("note as away", node),
            Self::Away { node, away: false } => change().audited("note as back", node),
        }
    }
}

tagged! { "answer", JsonSchema
    /// A reply about rollouts.
    pub enum RolloutAnswer {
        Standing(Box<RolloutDoc>),
        Report(ReportDoc),
        Happened(HappenedDoc),
        Certificate {
            signals: Vec<Event>,
        },
        Maintainers {
            network: String,
            current: Box<Maintainers>,
        },
        /// Whether rollouts are now paused on this node.
        Held {
            held: bool,
        },
        /// The release will run again when this node's wave is due.
        Retried {
            proposal: String,
            version: String,
        },
        Away {
            node: String,
            away: bool,
        },
    }
}

/// The rollout status of a node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RolloutDoc {
    pub network: String,
    pub node: String,
    /// The current stage: `waiting`, `fetching`, `fetched`, `running` or `putting_back` (restoring
    /// the previous release).
    pub stage: String,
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
    pub action: String,
    pub version: String,
    /// The time of signing, in seconds since the Unix epoch on the maintainer's clock.
    pub signed_s: u64,
    pub expired: bool,
}

/// A release that maintainers are voting for, or have voted for.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProposalDoc {
    pub proposal: String,
    pub action: String,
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

/// The outcome of a release on this node, or its state while it runs or is being reverted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OutcomeDoc {
    /// The outcome: `running`, `success`, `not_fetched`, `wrong_hash`, `not_started`, `failed`,
    /// `timed_out`, `unknown`, `quarantined`, `too_late` or `interrupted`.
    pub outcome: String,
    pub reason: String,
    /// The time of the outcome, in seconds since the Unix epoch.
    pub at_s: u64,
    /// Whether the previous artifact has been restored after a failed run.
    pub is_back: bool,
    /// The path of the file with the command's output.
    pub output: Option<String>,
}

/// This node's wave, and the number of successes that this node has verified in each wave.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WaveDoc {
    pub mine: u64,
    pub successes: Vec<u32>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConflictDoc {
    pub action: String,
    pub version: String,
    pub proposals: Vec<String>,
}

/// A node's report on a rollout.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReportDoc {
    pub node: String,
    pub proposal: String,
    pub version: String,
    pub action: String,
    pub status: String,
    pub error: Option<String>,
    /// The time of the report, in seconds since the Unix epoch on the reporting node's clock.
    pub at_s: u64,
}

/// A rollout event.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HappenedDoc {
    /// The kind of event: `signal`, `quorum`, `conflict`, `fetching`, `running`, `putting_back`,
    /// `is_back`, `ended`, `halted`, `stands_still`, `frozen`, `thawed`, `maintainers`, `held`,
    /// `resumed` or `lagged`.
    pub event: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proposal: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintainer: Option<String>,
    /// A human-readable description of the event.
    pub text: String,
}

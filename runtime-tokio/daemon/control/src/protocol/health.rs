//! The health of a node and of its cluster, in the words that every front end shows.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::app::{AppState, Restriction};

/// The result of one check of `quorate doctor`: passed, passed with a warning, or failed.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CheckDoc {
    pub check: String,
    /// Whether the check passed. A check with a warning counts as passed.
    pub ok: bool,
    /// Whether the check passed with a warning, such as reduced redundancy. `doctor --strict`
    /// treats a warning as a failure.
    #[serde(default)]
    pub warning: bool,
    pub finding: String,
}

impl CheckDoc {
    /// A check that passed if `ok`, and failed otherwise.
    #[must_use]
    pub fn new(check: &str, ok: bool, finding: impl Into<String>) -> CheckDoc {
        CheckDoc { check: check.to_owned(), ok, warning: false, finding: finding.into() }
    }

    /// A check that passed.
    #[must_use]
    pub fn pass(check: &str, finding: impl Into<String>) -> CheckDoc {
        CheckDoc::new(check, true, finding)
    }

    /// A check that passed with a warning.
    #[must_use]
    pub fn warn(check: &str, finding: impl Into<String>) -> CheckDoc {
        CheckDoc { warning: true, ..CheckDoc::pass(check, finding) }
    }

    /// A check that failed.
    #[must_use]
    pub fn fail(check: &str, finding: impl Into<String>) -> CheckDoc {
        CheckDoc::new(check, false, finding)
    }
}

/// The sum of a node's checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Verdict {
    /// Every check passes.
    Healthy,
    /// No check fails, but one has a warning, such as lost redundancy.
    Degraded,
    /// A check fails.
    Failing,
}

impl Verdict {
    pub const ALL: [Verdict; 3] = [Verdict::Healthy, Verdict::Degraded, Verdict::Failing];

    #[must_use]
    pub fn of<'a>(checks: impl IntoIterator<Item = &'a CheckDoc>) -> Verdict {
        checks.into_iter().fold(Verdict::Healthy, |verdict, check| match verdict {
            _ if !check.ok => Verdict::Failing,
            Verdict::Healthy if check.warning => Verdict::Degraded,
            verdict => verdict,
        })
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::Degraded => "degraded",
            Verdict::Failing => "failing",
        }
    }
}

/// The state of a node, as another one sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NodeState {
    Up,
    /// It has no connection, or does not answer on it.
    Unreachable,
    /// In a large mesh, a node knows only its neighbours.
    Unknown,
    Removed,
    /// Its key has signed two entries with one number.
    Forked,
    Revoked,
}

impl NodeState {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            NodeState::Up => "up",
            NodeState::Unreachable => "unreachable",
            NodeState::Unknown => "unknown",
            NodeState::Removed => "removed",
            NodeState::Forked => "forked",
            NodeState::Revoked => "revoked",
        }
    }
}

/// What a node knows about its own health and that of its cluster. A stopped node has only the
/// verdict and the problem that it is not running.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct HealthDoc {
    pub verdict: Verdict,
    /// The checks of `quorate doctor` that fail, and then those with a warning.
    pub problems: Vec<CheckDoc>,
    /// This node, then those that it cannot reach, then the others.
    pub nodes: Vec<NodeHealthDoc>,
    /// Absent unless the node is in a cluster of Quorate's own.
    pub quorum: Option<QuorumDoc>,
    pub apps: Vec<AppHealthDoc>,
    /// On a mirror, when and where `quorate mirror backup` last succeeded, or that it has not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror_backup: Option<String>,
    /// How far the cluster's backups reach. Absent unless the node is in a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<super::coverage::CoverageDoc>,
    /// The names of the webhooks that are told of failing checks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<String>,
    /// Where the DNS provider sends visitors, if one is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<String>,
}

/// One node of the mesh.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct NodeHealthDoc {
    pub node: String,
    pub name: Option<String>,
    pub state: NodeState,
    pub role: Option<NodeRole>,
    pub address: Option<String>,
    pub round_trip_us: Option<u64>,
    pub clock_offset_ms: Option<i64>,
    pub restriction: Option<Restriction>,
    pub labels: Vec<String>,
    /// The applications that run there. Empty while the cluster has no leader.
    pub apps: Vec<String>,
    /// Why there is no connection, and other details of it.
    pub remarks: Vec<String>,
    /// Absent unless the node was asked, and has answered.
    pub resources: Option<ResourcesDoc>,
}

/// A node's part in the cluster, or else in the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeRole {
    Leader,
    Voter,
    Witness,
    Learner,
    Mirror,
}

impl NodeRole {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            NodeRole::Leader => "leader",
            NodeRole::Voter => "voter",
            NodeRole::Witness => "witness",
            NodeRole::Learner => "learner",
            NodeRole::Mirror => "mirror",
        }
    }
}

/// What a node's process uses, and what its disk has left.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ResourcesDoc {
    pub memory_bytes: Option<u64>,
    pub disk_free_bytes: Option<u64>,
}

/// The voters of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct QuorumDoc {
    pub voters: u64,
    pub up: u64,
    pub leader: Option<String>,
}

/// One application.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct AppHealthDoc {
    pub name: String,
    /// As in `quorate app status`, or `unknown` while the cluster has no leader.
    pub state: AppState,
    pub ready: u64,
    pub wanted: u64,
    /// The nodes on which an instance is ready.
    pub nodes: Vec<String>,
    /// Its URLs at the ingress, and the addresses of its services that pass their checks.
    pub addresses: Vec<String>,
}

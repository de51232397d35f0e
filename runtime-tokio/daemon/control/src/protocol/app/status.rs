//! The status of an application, with its instances, replicas and partitions.

use std::collections::BTreeMap;

use quorate_core::apps::data::loss::LossKind;
use quorate_core::apps::placement::timeline::Move;
use quorate_core::apps::record::State;
use quorate_core::apps::service::checks::CheckStatus;
use quorate_core::apps::values::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::states::{AppMode, AppState, CopyState, StopState, UpdateState};
use crate::protocol::deploy::DeploymentDoc;
use crate::protocol::{Document, Tags};

/// The status of an application.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AppDoc {
    pub name: String,
    pub mode: AppMode,
    pub state: AppState,
    /// The number of ready instances. `wanted` is the desired number.
    pub ready: u64,
    pub wanted: u64,
    /// The reason why the application is not running as defined, if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// A suggested fix for the problem in `why`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub help: Option<String>,
    pub instances: Vec<InstanceDoc>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<DatabaseDoc>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ring: Option<RingDoc>,
    /// The cluster members that are eligible to run the application but are down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub down: Vec<String>,
    /// Problems that are not an outage, such as a failed health check, a recent crash, an
    /// unfinished update or a lost replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// What a failover can lose by design. Empty if the definition cannot be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub can_lose: Vec<LossDoc>,
    /// `trial` while a new version is on trial, or `rolled_back` after it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update: Option<UpdateState>,
    /// The stops that are requested or in progress, and the last ones if they did not end cleanly.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stops: Vec<StopDoc>,
    /// The latest starts, switchovers and failovers, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<Move>,
    #[serde(default, skip_serializing_if = "DeploymentDoc::is_empty")]
    pub deployment: DeploymentDoc,
}

impl Document for AppDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "app");
}

impl AppDoc {
    /// Returns whether the application is not running as defined, and needs either an operator or a
    /// retry.
    #[must_use]
    pub fn needs_attention(&self) -> bool {
        self.why.is_some() && self.state.is_lacking()
    }

    /// Returns why a failover might fail or lose data, if it might.
    #[doc(hidden)]
    #[must_use]
    pub fn failover_risk(&self) -> Option<&'static str> {
        let has_standby = self.instances.iter().any(|it| it.state == State::StandingBy)
            || !self.deployment.follows_to.is_empty();
        let has_no_spare = |database: &DatabaseDoc| {
            let standbys = database.copies.iter().filter(|it| it.state == CopyState::InSync);
            (standbys.count() as u64) < database.wanted
        };
        match self.state {
            AppState::Ready if !self.warnings.is_empty() => {
                Some("it has warnings, which may affect a failover")
            }
            AppState::Ready if self.mode == AppMode::Singleton && !has_standby => {
                Some("no node could take over: start another with `quorate up --apps`")
            }
            AppState::Ready if self.databases.iter().any(has_no_spare) => Some(
                "after a failover, commits would wait for a replica that does not exist: start \
                 another node with `quorate up --apps`, or lower `copies`",
            ),
            state => (!state.is_settled()).then_some("it is not ready"),
        }
    }
}

/// One kind of data that a failover can lose.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LossDoc {
    pub kind: LossKind,
    pub what: String,
}

impl LossDoc {
    pub(crate) fn all_of(
        view: &quorate_core::apps::record::View,
        app: &quorate_core::apps::record::App,
    ) -> Vec<LossDoc> {
        let losses = app.failover_losses(view).into_iter();
        losses.map(|it| LossDoc { kind: it.kind(), what: it.to_string() }).collect()
    }
}

/// The stop of an application's instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StopDoc {
    pub node: String,
    pub state: StopState,
    /// When it began, in milliseconds since the Unix epoch on that node's clock, if that is recorded.
    pub at_ms: Option<u64>,
    /// Whether an operator has forced it.
    pub forced: bool,
    /// What it is waiting for, or what went wrong.
    pub message: String,
}

/// The status of a ring's partitions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RingDoc {
    pub partitions: u64,
    pub shares: Vec<ShareDoc>,
    /// The number of partitions that are moving to another node.
    pub moving: u64,
    /// The number of partitions that have no owner.
    pub unowned: u64,
    /// The first few unowned partitions or, if there are none, the first few moving ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub first: Vec<u64>,
    /// The reason why the partitions in `first` are waiting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// One node's share of a ring's partitions.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ShareDoc {
    pub node: String,
    pub owns: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub address: String,
}

/// The status of a replicated database.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DatabaseDoc {
    pub name: String,
    pub path: String,
    /// The number of replicas, including the primary, that must have a commit before it is
    /// acknowledged to the program.
    pub wanted: u64,
    pub copies: Vec<CopyDoc>,
    /// The replicated directories, if this database is their archive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// The path of each volume by its name, if this is their image.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<Name, String>,
    /// The volumes and directories of a stack that this image has, by their names in the Compose file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stack_volumes: Vec<String>,
    /// What the volumes hold, in bytes, while they are mounted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<u64>,
    /// What they may hold then: their `size`, or what fits on their replicas' disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_bytes: Option<u64>,
    /// The last time at which the latest snapshot had every commit, in milliseconds since the Unix
    /// epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_ms: Option<u64>,
}

/// The status of one replica of a database.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CopyDoc {
    pub node: String,
    pub state: CopyState,
    /// The number of changes by which the replica lags, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lacks: Option<u64>,
    /// The progress of long work on the replicated directories.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub progress: String,
    /// The replica's problems and their remedies, one on each line. Empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The path of the newest database file that was quarantined on the node because it had
    /// diverged from the other replicas. A directory with quarantined files ends with `/`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub aside: String,
    /// The space that the volumes' image takes on the node's disk, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_bytes: Option<u64>,
    /// The space that their restore points take there, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_bytes: Option<u64>,
    /// The earliest time to which the node can restore them, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history_since_ms: Option<u64>,
    /// Whether that is less far back than `keep`, because the node's disk has lacked space.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub history_short: bool,
}

/// The status of an application's instance on one node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct InstanceDoc {
    pub node: String,
    pub state: State,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
    /// Whether the instance runs the latest definition.
    pub current: bool,
    pub failures: u32,
    /// The time at which the instance entered its state, in milliseconds since the Unix epoch on
    /// that node's clock.
    pub since_ms: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The latest results of the named health checks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub checks: BTreeMap<Name, CheckStatus>,
}

impl InstanceDoc {
    /// Returns whether the instance is still ready, but has failed its last health check.
    #[must_use]
    pub fn fails_health_check(&self) -> bool {
        self.state == State::Ready && self.why.starts_with(quorate_core::apps::record::FAILED_CHECK)
    }
}

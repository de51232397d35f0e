//! What a deploy is waiting for.

use serde::{Deserialize, Serialize};

use super::{Deploy, Phase};
use crate::record::{State, View};

/// The step at which a [`Deploy`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "DeployStep"))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Step {
    /// An earlier deploy has not ended.
    Queue,
    /// The nodes fetch and check the version.
    Fetch,
    /// Its release command runs.
    Release,
    /// No instance of it is ready yet.
    Start,
    /// Its ready instances are observed.
    Trial,
    /// It has passed its trial, and replaces the remaining instances.
    Switch,
    /// The previous version returns.
    Rollback,
}

/// Returns the step of a deploy that has not ended.
#[must_use]
pub fn step(view: &View, deploy: &Deploy) -> Option<Step> {
    let name = &deploy.definition.name;
    let build = view.app(name)?.build;
    let has_ready = view.reports(name).any(|(_, it)| it.state == State::Ready && it.build == build);
    Some(match deploy.phase {
        Phase::Ready | Phase::Failed | Phase::Replaced => return None,
        Phase::Fetching if view.active_deploy(name) != Some(deploy) => Step::Queue,
        Phase::Fetching => Step::Fetch,
        Phase::RollingBack => Step::Rollback,
        Phase::Starting if deploy.was_ready => Step::Switch,
        Phase::Starting if view.is_releasing(name) => Step::Release,
        Phase::Starting if has_ready => Step::Trial,
        Phase::Starting => Step::Start,
    })
}

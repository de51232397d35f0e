//! The record of a deploy. [`deploy`](crate::deploy) has the rules.

use alloc::format;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::APPS;
use crate::definition::Definition;
use crate::values::{Id, Name};

/// One change of an application's definition. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Deploy {
    /// Its number. The first of an application is 1.
    pub number: u64,
    /// The command that requested it.
    pub kind: Kind,
    /// The definition, which names its artifact or image by digest.
    pub definition: Definition,
    /// Who requested it.
    #[serde(default)]
    pub origin: Origin,
    /// The number of the deploy that it follows, or 0.
    pub replaces: u64,
    /// When it was requested.
    pub requested_ms: u64,
    /// When its definition became the application's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// When its version was given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_ms: Option<u64>,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// Its state.
    pub phase: Phase,
    /// Whether its version has worked, so that a rollback may return to it.
    #[serde(default)]
    pub was_ready: bool,
    /// Whether it starts a stopped application. A failure stops that again.
    #[serde(default)]
    pub starts: bool,
    /// When the application's latest release command had begun, as of this deploy's start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) earlier_release_ms: Option<u64>,
    /// Whether its release command has run, with or without success. It is set at the end.
    #[serde(default)]
    pub has_migrated: bool,
    /// Whether data that cannot be replicated is refused. In a record of 0.3.0 it is not.
    #[serde(default)]
    pub(crate) is_strict: bool,
    /// Whether `app apply` has begun its trial, so that nobody waits for the outcome.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub(crate) is_unattended: bool,
    /// Why it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Cause>,
    /// Why the previous version is not ready again, if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_failure: Option<Cause>,
}

/// The command behind a [`Deploy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "DeployKind"))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Kind {
    /// `quorate deploy` or `app apply`, whose version is replaced by the last working one if it fails.
    Deploy,
    /// `quorate app apply`, if it has interrupted no version that could return.
    Apply,
    /// `quorate app rollback`.
    Rollback,
    /// The definition had no record, as after an upgrade or a restore.
    Found,
}

/// The state of a [`Deploy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "DeployPhase"))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Phase {
    /// It waits for earlier deploys, or for the nodes to fetch its version. Nothing has changed yet.
    Fetching,
    /// Its version runs its release command, starts, and is on trial.
    Starting,
    /// Its version has failed, and the previous one is returning.
    RollingBack,
    /// Its version has passed its trial, and all instances run it.
    Ready,
    /// Its version has failed.
    Failed,
    /// Another change came before its end.
    Replaced,
}

impl Phase {
    /// Returns whether the deploy has ended.
    #[must_use]
    pub fn is_over(self) -> bool {
        matches!(self, Phase::Ready | Phase::Failed | Phase::Replaced)
    }
}

/// Where a [`Deploy`] came from, as its client has stated it. What is unknown is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Origin {
    /// The person, as in `ana@laptop`.
    pub author: String,
    /// The git commit, followed by `-dirty` if the work tree differed from it.
    pub commit: String,
}

/// Why a version has failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cause {
    /// What happened.
    pub why: String,
    /// The node on which it happened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Id>,
}

impl Cause {
    pub(crate) fn new(why: impl Into<String>) -> Cause {
        Cause { why: why.into(), node: None }
    }
}

/// Returns the key of a [`Deploy`].
#[must_use]
pub fn key(app: &Name, number: u64) -> String {
    format!("{APPS}{app}/deploy/{number}")
}

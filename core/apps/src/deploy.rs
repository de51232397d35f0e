//! Deploys: the numbered record of each change of an application's definition.
//!
//! A command only writes a record ([`request`]). The placer takes it from there ([`Deployer`]), so a
//! deploy continues whichever machines fail. Deploys run one at a time, in the order of their numbers.
//!
//! ```text
//! Fetching ──▶ Starting ──▶ Ready
//!    │            │
//!    │            ▼
//!    │        RollingBack
//!    └────────────┴───────▶ Failed
//! ```
//!
//! `app apply` and `app rollback` change the definition at once, and replace the deploys that have not
//! ended. The placer only records how their version fares.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::definition::Definition;
use crate::record::update::Update;
use crate::record::{APPS, App, View};
use crate::words::{Id, Name};

mod instances;
mod machine;
pub mod progress;
pub mod request;
mod start;
#[cfg(test)]
mod tests;

pub use instances::is_working;
pub use machine::{Deployer, Moment, Next, Staged};
pub use start::{Method, eligible_nodes};

/// The feature of a node that can carry a deploy out.
pub const FEATURE: &str = "deploy-records";
/// Number of deploys in an application's history.
pub const MAX_DEPLOYS: usize = 20;
quorate_machine::limit!(pub MAX_DEPLOYS: usize, 10..=12);
/// Number of versions that were ready whose artifacts and images are kept.
pub const MAX_RETAINED: usize = 5;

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
    earlier_release_ms: Option<u64>,
    /// Whether its release command has run, with or without success. It is set at the end.
    #[serde(default)]
    pub has_migrated: bool,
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
    /// `quorate deploy`, whose version is replaced by the last working one if it fails.
    Deploy,
    /// `quorate app apply`.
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
    fn new(why: impl Into<String>) -> Cause {
        Cause { why: why.into(), node: None }
    }
}

/// The records of one application that are written together, unless any has changed since it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The application's name.
    pub name: Name,
    /// Its record and that of its last update, if they change.
    pub app: Option<(App, Option<Update>)>,
    /// The deploys by number. `None` deletes one.
    pub deploys: BTreeMap<u64, Option<Deploy>>,
}

impl Change {
    fn new(name: &Name) -> Change {
        Change { name: name.clone(), app: None, deploys: BTreeMap::new() }
    }

    fn put(&mut self, deploy: Deploy) {
        self.deploys.insert(deploy.number, Some(deploy));
    }
}

impl Deploy {
    fn new(number: u64, kind: Kind, definition: Definition, now_ms: u64) -> Deploy {
        Deploy {
            number,
            kind,
            definition,
            origin: Origin::default(),
            replaces: number - 1,
            requested_ms: now_ms,
            started_ms: None,
            failed_ms: None,
            ended_ms: None,
            phase: Phase::Fetching,
            was_ready: false,
            starts: false,
            earlier_release_ms: None,
            has_migrated: false,
            failure: None,
            rollback_failure: None,
        }
    }

    fn started(self, view: &View, now_ms: u64) -> Deploy {
        let earlier_release_ms = latest_release_ms(view, &self.definition.name);
        Deploy { phase: Phase::Starting, started_ms: Some(now_ms), earlier_release_ms, ..self }
    }

    fn ended(self, phase: Phase, view: &View, now_ms: u64) -> Deploy {
        let has_migrated = self.started_ms.is_some()
            && !self.definition.release.is_empty()
            && latest_release_ms(view, &self.definition.name) != self.earlier_release_ms;
        let was_ready = phase == Phase::Ready || self.was_ready && phase == Phase::Replaced;
        Deploy { phase, ended_ms: Some(now_ms), has_migrated, was_ready, ..self }
    }
}

fn latest_release_ms(view: &View, name: &Name) -> Option<u64> {
    view.deployments().releases.get(name)?.latest_ms()
}

/// Returns the key of a [`Deploy`].
#[must_use]
pub fn key(app: &Name, number: u64) -> String {
    format!("{APPS}{app}/deploy/{number}")
}

impl View {
    /// Returns an application's deploys, oldest first.
    pub fn deploys(&self, name: &Name) -> impl DoubleEndedIterator<Item = &Deploy> + use<'_> {
        let all = self.deployments().deploys.range((name.clone(), 0)..=(name.clone(), u64::MAX));
        all.map(|(_, deploy)| deploy)
    }

    /// Returns the deploy whose turn it is.
    #[must_use]
    pub fn active_deploy(&self, name: &Name) -> Option<&Deploy> {
        self.deploys(name).find(|it| !it.phase.is_over())
    }

    /// Returns whether `quorate deploy` is trying the version `definition`.
    #[must_use]
    pub fn is_deploying(&self, definition: &Definition) -> bool {
        self.active_deploy(&definition.name).is_some_and(|it| {
            it.kind == Kind::Deploy && it.phase == Phase::Starting && it.definition == *definition
        })
    }
}

/// Returns the deploys whose versions were ready, newest first, and each version once.
fn ready_versions<'a>(view: &'a View, name: &Name) -> Vec<&'a Deploy> {
    let mut found = Vec::<&Deploy>::new();
    for deploy in view.deploys(name).rev().filter(|it| it.was_ready) {
        if found.iter().all(|later| later.definition != deploy.definition) {
            found.push(deploy);
        }
    }
    found
}

/// Returns the versions whose artifacts and images are needed: the current one, those of the deploys
/// that have not ended, and those that a rollback can reach.
#[must_use]
pub fn retained<'a>(view: &'a View, name: &Name) -> Vec<&'a Definition> {
    let Some(app) = view.app(name) else { return Vec::new() };
    let previous = view.update(name).map(|update| &update.previous);
    let unfinished = view.deploys(name).filter(|it| !it.phase.is_over());
    let ready = ready_versions(view, name).into_iter().take(MAX_RETAINED);
    let deployed = unfinished.chain(ready).map(|it| &it.definition);
    [&app.definition].into_iter().chain(previous).chain(deployed).collect()
}

/// Returns whether an application is stopped only because no deploy has brought a working version yet.
#[must_use]
pub fn awaits_first_version(view: &View, name: &Name) -> bool {
    view.app(name).is_some_and(|app| app.stopped)
        && view.deploys(name).any(|it| it.starts)
        && view.deploys(name).all(|it| !it.was_ready)
}

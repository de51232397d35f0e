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
//! `app apply` has the nodes fetch its version, and records its deploy as `Starting`. `app rollback` changes the
//! definition without a trial. Both replace the deploys that have not ended.
//!
//! [`admission`] checks a definition against the other applications and the version that it replaces.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::definition::Definition;
use crate::record::update::Update;
use crate::record::{App, View};
use crate::values::{Name, Span};

pub mod admission;
#[doc(hidden)]
pub mod data_change;
#[doc(hidden)]
pub mod image_retention;
mod instances;
mod machine;
pub mod progress;
pub mod request;
mod stack_ports;
mod start;
#[cfg(test)]
mod tests;

pub use crate::record::deploy::{Cause, Deploy, Kind, Origin, Phase, key};
pub use instances::is_working;
pub use machine::{Deployer, Moment, Next, Staged};
pub use start::{Method, eligible_nodes};

/// The start of a feature whose rest identifies the node's machine. Nodes with the same one share their
/// ports, so they cannot run two versions of a program.
pub const MACHINE: &str = "machine:";
/// Number of deploys in an application's history.
pub const MAX_DEPLOYS: usize = 20;
quorate_machine::limit!(pub MAX_DEPLOYS: usize, 12..=14);
/// Number of programs that were ready whose artifacts and images are kept.
pub const MAX_RETAINED: usize = 5;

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
            is_strict: true,
            is_unattended: false,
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

    /// Returns for how long `quorate deploy` observes an instance, if it is trying the version `definition`.
    #[must_use]
    pub fn trial_time(&self, definition: &Definition) -> Option<Span> {
        let is_trying = self.active_deploy(&definition.name).is_some_and(|it| {
            it.kind == Kind::Deploy && it.phase == Phase::Starting && it.definition == *definition
        });
        is_trying.then(|| start::policy(definition).observe)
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

/// Returns whether two versions have the same artifact, images and Compose project.
fn needs_the_same(one: &Definition, other: &Definition) -> bool {
    let [own, others] = [one, other].map(|it| it.stack.as_ref().map(|stack| &stack.project));
    one.artifact == other.artifact && one.images().eq(other.images()) && own == others
}

/// Returns the latest deploy of each of the last programs that were ready. A change of other settings
/// displaces none.
fn ready_programs<'a>(view: &'a View, name: &Name) -> Vec<&'a Deploy> {
    let is_same = |one: &Deploy, other: &Deploy| {
        needs_the_same(&one.definition, &other.definition)
            && one.definition.run == other.definition.run
    };
    let mut found = Vec::<&Deploy>::new();
    for deploy in ready_versions(view, name) {
        if found.len() < MAX_RETAINED && found.iter().all(|it| !is_same(it, deploy)) {
            found.push(deploy);
        }
    }
    found
}

/// Returns the version of the deploy in progress, if its release command has only ever run for deploys
/// that failed, with the time at which the last release before this deploy began. The operator may have
/// undone that migration, so it must run again.
#[must_use]
pub fn rejected_release<'a>(view: &'a View, name: &Name) -> Option<(&'a Definition, u64)> {
    let active = view.active_deploy(name).filter(|it| it.kind == Kind::Deploy)?;
    let earlier_ms = active.earlier_release_ms.filter(|_| active.phase == Phase::Starting)?;
    let identity = active.definition.release_identity();
    let earlier = view.deploys(name).filter(|it| it.number < active.number);
    let same: Vec<&Deploy> =
        earlier.filter(|it| it.definition.release_identity() == identity).collect();
    let is_rejected = same.iter().any(|it| it.has_migrated) && same.iter().all(|it| !it.was_ready);
    is_rejected.then_some((&active.definition, earlier_ms))
}

/// Returns the versions whose artifacts and images are needed: the current one, those of the deploys
/// that have not ended, and those that a rollback can reach.
#[must_use]
pub fn retained<'a>(view: &'a View, name: &Name) -> Vec<&'a Definition> {
    let Some(app) = view.app(name) else { return Vec::new() };
    let previous = view.update(name).map(|update| &update.previous);
    let unfinished = view.deploys(name).filter(|it| !it.phase.is_over());
    let ready = ready_programs(view, name);
    let deployed = unfinished.chain(ready).map(|it| &it.definition);
    [&app.definition].into_iter().chain(previous).chain(deployed).collect()
}

/// Returns the version of a removed stack that describes its data, until another version has worked. A removal
/// keeps the data, so the next deploy must be compared with its plan, and needs its variables.
#[must_use]
pub fn removed_version<'a>(view: &'a View, name: &Name) -> Option<&'a Definition> {
    let removed = view.deployments().removed.get(name)?;
    view.synced(name, removed.volume_image()?)?;
    (view.app(name).is_none() || awaits_first_version(view, name)).then_some(removed)
}

/// Returns whether an application is stopped only because no deploy has brought a working version yet.
#[must_use]
pub fn awaits_first_version(view: &View, name: &Name) -> bool {
    view.app(name).is_some_and(|app| app.stopped)
        && view.deploys(name).any(|it| it.starts)
        && view.deploys(name).all(|it| !it.was_ready)
}

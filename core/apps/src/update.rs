//! Updates of a definition: the version to roll back to, and the trial of a new version.
//!
//! Each change of a definition stores an [`Update`] beside it, in the same transaction. If the new
//! definition has a [`Policy`] and restarts the program, it is **on trial**. The placer completes the
//! trial once enough new instances have been stable for a while. It aborts the trial, which restores
//! the previous definition, as soon as one of them fails.
//!
//! | strategy | runs the new version during the trial |
//! |---|---|
//! | rolling | every instance, one after the other |
//! | canary | the first nodes of the placement table |
//! | blue-green | a second set of nodes, which service discovery does not list yet |
//!
//! A [deploy](crate::deploy) always has a trial. For a singleton without data it uses blue-green, and
//! the second set is one standby, the *spare*.
//!
//! The record has a key of its own, which earlier versions ignore. It applies only while its
//! definition is the current one, so a writer that does not know of it ends the trial.
//!
//! Because the previous definition is in the registry, the placer rolls back without the client. A
//! longer history of definitions belongs in version control.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::NodeId;

use crate::definition::Definition;
use crate::definition::strategy::{Policy, Strategy};
use crate::record::update::{Phase, Terms, Update};
use crate::record::{AWAITING_TRAFFIC, App, Report, State, View};
use crate::values::{Id, Mode, Name, ValidationError};

#[cfg(test)]
mod tests;

/// Returns the records that replace `app` and its last `update` with `definition` at registry revision
/// `revision`, if no deploy begins a trial for it.
///
/// # Errors
///
/// Fails if the definition asks for a trial, but the change could not be rolled back.
pub fn apply(
    (app, update): (&App, Option<&Update>),
    definition: &Definition,
    revision: u64,
) -> Result<(App, Option<Update>), ValidationError> {
    let trial = update.filter(|update| update.phase == Phase::Trial);
    if *definition == app.definition {
        let acknowledge = |update: &Update| Update { failure: String::new(), ..update.clone() };
        return Ok((app.clone(), update.map(acknowledge)));
    }
    let (next, mut record) = replace(app, definition, revision);
    let restarts = !definition.runs_like(&app.definition);
    if let Some(trial) = trial {
        if definition.runs_like(&trial.previous) {
            return Ok((next, Some(Update { phase: Phase::Aborted, ..record })));
        }
        // A version that has not passed its trial is never the one to return to.
        (record.previous, record.previous_build) = (trial.previous.clone(), trial.previous_build);
        if !restarts {
            record.build = trial.build;
        }
        // Other settings do not end a deploy's trial.
        if !restarts && definition.update == app.definition.update {
            return Ok((next, Some(Update { phase: Phase::Trial, terms: trial.terms, ..record })));
        }
    }
    if definition.update.is_some() && (trial.is_some() || restarts && app.runs()) {
        check_reversible(&record.previous, definition)?;
        record.phase = Phase::Trial;
    }
    Ok((next, Some(record)))
}

/// Keeps a rollback from returning to the version that `next` replaces, because its release command
/// has not succeeded and would run again. `last` is the update that brought that version.
pub fn skip_replaced(last: &Update, next: &mut Update) {
    if next.previous != last.current {
        return;
    }
    if next.current.runs_like(&last.previous) {
        next.phase = Phase::Aborted;
    } else if next.phase != Phase::Trial || check_reversible(&last.previous, &next.current).is_ok()
    {
        next.previous = last.previous.clone();
        next.previous_build = last.previous_build;
    }
}

/// Returns the names and paths of the databases and volumes.
pub(crate) fn data_paths(of: &Definition) -> Vec<(&Name, &String)> {
    let volumes = of.volume.iter().map(|(name, it)| (name, &it.path));
    of.database.iter().map(|(name, it)| (name, &it.path)).chain(volumes).collect()
}

fn check_reversible(from: &Definition, to: &Definition) -> Result<(), ValidationError> {
    if from.mode == to.mode && data_paths(from) == data_paths(to) && from.files == to.files {
        return Ok(());
    }
    Err(ValidationError(
        "a change of `mode`, `files`, the volumes or the database files cannot be rolled back automatically: apply it \
         without `update` first"
            .into(),
    ))
}

/// Returns the records that restore the previous definition. `failure` is the cause of an automatic
/// rollback, or empty.
#[must_use]
pub fn roll_back(app: &App, update: &Update, revision: u64, failure: String) -> (App, Update) {
    let (next, record) = replace(app, &update.previous, revision);
    let phase = if update.phase == Phase::Trial { Phase::Aborted } else { Phase::Complete };
    // The rejected instances stay out of service until they have stopped.
    let terms = update.terms.filter(|_| phase == Phase::Aborted);
    let terms = terms.map(|terms| Terms { spare: None, ..terms });
    (next, Update { phase, failure, terms, ..record })
}

/// Returns the records that restore `target` on an operator's request.
#[must_use]
pub fn return_to(
    (app, update): (&App, Option<&Update>),
    target: &Definition,
    revision: u64,
) -> (App, Update) {
    match update.filter(|update| update.previous == *target) {
        Some(update) => roll_back(app, update, revision, String::new()),
        None => replace(app, target, revision),
    }
}

pub(crate) fn replace(app: &App, definition: &Definition, revision: u64) -> (App, Update) {
    let build = if app.definition.runs_like(definition) { app.build } else { revision };
    // Changing the placement constraints cancels an earlier manual move.
    let moved = app.moved.filter(|_| app.definition.place == definition.place);
    let update = Update {
        current: definition.clone(),
        build,
        previous: app.definition.clone(),
        previous_build: app.build,
        phase: Phase::Complete,
        failure: String::new(),
        terms: None,
    };
    (App { definition: definition.clone(), build, moved, ..app.clone() }, update)
}

/// An update that is on trial, in one view of the registry.
#[derive(Clone, Copy, Debug)]
pub struct Trial<'a> {
    view: &'a View,
    name: &'a Name,
    /// The update's record.
    pub update: &'a Update,
    /// The policy of the new definition, or of its deploy.
    pub policy: Policy,
}

impl<'a> Trial<'a> {
    /// Returns the application's trial, if it has one and is meant to run in this zone.
    #[must_use]
    pub fn of(view: &'a View, name: &'a Name) -> Option<Trial<'a>> {
        let update = view.update(name).filter(|update| update.phase == Phase::Trial)?;
        let policy = update.policy()?;
        view.app(name)?.runs().then_some(Trial { view, name, update, policy })
    }

    fn new_instances(self) -> impl Iterator<Item = (NodeId, &'a Report)> {
        self.view.reports(self.name).filter(move |(_, report)| report.build >= self.update.build)
    }

    /// Describes a failure of the new version, if a node reports one.
    #[must_use]
    pub fn failure(self) -> Option<String> {
        let mut failed = self.new_instances().filter(|(_, report)| report.failures > 0);
        let (node, report) = failed.next()?;
        Some(format!("the new version failed on {}: {}", node.short(), report.why))
    }

    /// Returns the stable instances of the new version, each with the time at which it became ready.
    #[must_use]
    pub fn stable(self) -> Vec<(NodeId, u64)> {
        let is_stable = |it: &Report| it.is_stable() || it.why == AWAITING_TRAFFIC;
        let stable =
            self.new_instances().filter(|(node, it)| is_stable(it) && !self.holds_back(*node));
        stable.map(|(node, report)| (node, report.since_ms)).collect()
    }

    /// Returns the number of stable instances that the trial requires.
    #[must_use]
    pub fn required(self) -> usize {
        let (definition, placed) = (&self.update.current, self.view.table(self.name).len().max(1));
        match self.policy.strategy {
            _ if definition.mode == Mode::Singleton => 1,
            Strategy::Rolling => placed,
            Strategy::Canary => placed.min(self.policy.canaries()),
            Strategy::BlueGreen => definition.instances(),
        }
    }

    /// Returns whether `node` runs an old instance that a blue-green update must leave alone.
    pub(crate) fn is_blue(self, node: NodeId) -> bool {
        let is_old = |it: &Report| it.is_at_work() && it.build <= self.update.previous_build;
        self.policy.strategy == Strategy::BlueGreen
            && self.view.report(self.name, node).is_some_and(is_old)
    }

    /// Returns whether `node` runs the previous version until the trial ends.
    pub(crate) fn holds_back(self, node: NodeId) -> bool {
        let mut canaries = self.view.table(self.name).iter().take(self.policy.canaries());
        match self.policy.strategy {
            Strategy::Rolling => false,
            Strategy::Canary => !canaries.any(|id| id.0 == node),
            Strategy::BlueGreen => match self.view.spare(self.name) {
                Some(spare) => node != spare,
                None => self.is_blue(node),
            },
        }
    }
}

/// Returns whether `node` takes no new instance because its old one is about to be replaced by a
/// blue-green update. Restarting that instance in place would shrink the pool.
pub(crate) fn is_retiring(view: &View, update: &Update, node: NodeId) -> bool {
    let name = &update.current.name;
    // A singleton stays where it is, because its spare serves during the restart.
    let policy = update.policy().filter(|_| update.current.mode != Mode::Singleton);
    let Some(policy) = policy else { return false };
    let table = view.table(name);
    let is_replaced = table.len() >= update.current.instances() && !table.contains(&Id(node));
    let applies = match update.phase {
        Phase::Trial => true,
        Phase::Complete => is_replaced && update.build > update.previous_build,
        Phase::Aborted => false,
    };
    applies && Trial { view, name, update, policy }.is_blue(node)
}

/// Returns whether `build` was rejected, and its pool is complete without `node`.
pub(crate) fn is_surplus(view: &View, name: &Name, node: NodeId, build: u64) -> bool {
    let is_rejected = |it: &&Update| it.phase == Phase::Aborted && it.previous_build == build;
    let Some(update) = view.update(name).filter(is_rejected) else { return false };
    let serves = |it: &Report| it.state == State::Ready && it.build != build;
    let serving = view.reports(name).filter(|(other, it)| *other != node && serves(it));
    update.current.mode == Mode::Pool && serving.count() >= update.current.instances()
}

/// Returns the build under which an instance of `running` continues without a restart, because the
/// trial of another version was aborted.
pub(crate) fn reinstated_build(view: &View, running: &Definition) -> Option<u64> {
    let update = view.update(&running.name).filter(|update| update.phase == Phase::Aborted)?;
    running.runs_like(&update.current).then_some(update.build)
}

/// Returns the builds of a blue-green version that has not passed its trial, if an instance of the proven
/// version is ready to take the requests instead.
pub(crate) fn withheld_builds(view: &View, name: &Name) -> Option<core::ops::RangeInclusive<u64>> {
    let update = view.update(name)?;
    let (candidate, builds) = match update.phase {
        Phase::Complete => return None,
        Phase::Trial => (&update.current, update.build..=u64::MAX),
        Phase::Aborted => (&update.previous, update.previous_build..=update.previous_build),
    };
    let serves = |it: &Report| it.state == State::Ready && !builds.contains(&it.build);
    let has_substitute = view.reports(name).any(|(_, report)| serves(report));
    (has_substitute && is_withheld(view, candidate)).then_some(builds)
}

/// Returns whether an instance of `running` must stay out of service discovery: it is a blue-green
/// version that has not passed its trial, and an instance of the proven version is ready.
#[must_use]
pub fn is_withheld(view: &View, running: &Definition) -> bool {
    let Some(update) = view.update(&running.name) else { return false };
    let (proven, proven_builds) = match update.phase {
        Phase::Complete => return false,
        Phase::Trial => (&update.previous, 0..=update.previous_build),
        // Until the old instances have noticed the rollback, their builds are outdated.
        Phase::Aborted => (&update.current, 0..=u64::MAX),
    };
    let serves = |it: &Report| it.state == State::Ready && proven_builds.contains(&it.build);
    update.policy().is_some_and(|policy| policy.strategy == Strategy::BlueGreen)
        && !running.runs_like(proven)
        && view.reports(&running.name).any(|(_, report)| serves(report))
}

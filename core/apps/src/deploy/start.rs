//! How a deploy puts its version in place.

use alloc::format;
use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::instances::{is_complete, is_working};
use super::{Deploy, Kind, MACHINE, ready_versions};
use crate::definition::Definition;
use crate::definition::strategy::{MIN_OBSERVE_MS, Policy, Strategy};
use crate::placement::{Judged, explain};
use crate::program::backend::Mount;
use crate::record::update::{Phase, Terms, Update};
use crate::record::{App, Report, State, View};
use crate::update::{self, Trial};
use crate::values::{Id, Mode, Span, ValidationError};

/// The part of `http.hold` that is left for the previous version to start again, in milliseconds.
const RESTART_MS: u64 = 5_000;
/// The maximum part of `http.hold` that is reserved for a stop, in milliseconds. Few programs use all of `stop_within`.
const USUAL_STOP_MS: u64 = 10_000;
/// A version is never given up sooner than this for the sake of held requests, in milliseconds.
const MIN_READY_MS: u64 = 10_000;
/// The time that each instance adds to a trial's `within`, beyond its `start_within`, in milliseconds.
const PER_INSTANCE_MS: u64 = crate::lifecycle::health::STEADY_MS;

/// How a deploy replaces the running version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Method {
    /// No version is running.
    Start,
    /// The program keeps running, because only other settings change.
    Keep,
    /// The new version starts beside the old one, on a standby or on spare nodes.
    Overlap,
    /// The instances restart in turn.
    Rolling,
    /// The old version stops first.
    Restart,
    /// A stack's changed services are replaced, and the others keep running.
    Replace,
}

impl Method {
    /// Returns how `definition` would be deployed now.
    #[must_use]
    pub fn of(view: &View, definition: &Definition) -> Method {
        let name = &definition.name;
        let Some(app) = view.app(name).filter(|_| is_working(view, name)) else {
            return Method::Start;
        };
        match terms(view, view, app, definition).policy.strategy {
            _ if definition.runs_like(&app.definition) => Method::Keep,
            _ if definition.continues_stack(&app.definition) => Method::Replace,
            Strategy::BlueGreen => Method::Overlap,
            _ if definition.instances() > 1 => Method::Rolling,
            _ => Method::Restart,
        }
    }
}

/// Scores the nodes as if `definition` were applied.
pub(super) fn judge_nodes(mut view: View, definition: &Definition) -> Vec<Judged> {
    view.count_idle_nodes_as_up();
    let mut definition = definition.clone();
    // The applications that it follows may move.
    definition.place.beside.clear();
    let name = definition.name.clone();
    // A build that no node has failed.
    let app = App { definition, build: u64::MAX, stopped: false, moved: None, zone: None };
    view.updates.remove(&name);
    view.apps.insert(name.clone(), app);
    explain(&view, &name)
}

/// Returns the nodes that could run `definition` if it were applied.
#[must_use]
pub fn eligible_nodes(view: View, definition: &Definition) -> Vec<NodeId> {
    let judged = judge_nodes(view, definition).into_iter();
    judged.filter(|it| it.score.is_some()).map(|it| it.node).collect()
}

/// Returns the last version that has worked.
fn proven<'a>(view: &'a View, app: &'a App) -> Option<&'a Definition> {
    let name = &app.definition.name;
    let is_tried = view.update(name).is_none_or(|it| it.phase != Phase::Trial);
    let current = (is_tried && is_working(view, name)).then_some(&app.definition);
    let before_trial = || Some(&Trial::of(view, name)?.update.previous);
    let last_ready = || Some(&ready_versions(view, name).first()?.definition);
    current.or_else(before_trial).or_else(last_ready)
}

/// Returns the version that returns if a new one fails.
fn fallback<'a>(view: &'a View, app: &'a App) -> Option<&'a Definition> {
    let name = &app.definition.name;
    bug!(rollback_returns_to_a_broken_version => return Some(&app.definition));
    // A definition from before the first deploy may only be restarting, and is better than a stop.
    let is_deployed = |it: &Deploy| it.kind == Kind::Deploy && it.definition == app.definition;
    let unproven = (!view.deploys(name).any(is_deployed)).then_some(&app.definition);
    proven(view, app).or(unproven)
}

/// Returns whether `next` could interrupt a version that has worked, and that version could then return.
pub(super) fn needs_trial(view: &View, app: &App, next: &Definition) -> bool {
    let current = &app.definition;
    // A definition from before the history may only be restarting.
    let has_worked =
        proven(view, app).is_some() || view.deploys(&next.name).all(|it| it.definition != *current);
    if !app.runs() || !has_worked || check_reversible(view, app, next).is_err() {
        return false;
    }

    match Trial::of(view, &next.name) {
        // Other settings amend that trial, and the previous version aborts it.
        Some(trial) => !next.runs_like(current) && *next != trial.update.previous,
        None => !next.runs_like(current) || !is_placed_alike(current, next),
    }
}

/// Checks that the last working version could return after `next`.
pub(super) fn check_reversible(
    view: &View,
    app: &App,
    next: &Definition,
) -> Result<(), ValidationError> {
    let Some(earlier) = fallback(view, app) else { return Ok(()) };
    if earlier.stack.is_some() != next.stack.is_some() {
        return Err(ValidationError(
            "only one of it and the application of that name is a Compose project, so they would not \
             share their data: choose another name"
                .into(),
        ));
    }

    // Data that is only added is kept after a rollback, and the earlier version does not use it.
    let keeps_data = earlier.files.iter().all(|it| next.files.contains(it))
        && update::data_paths(earlier).iter().all(|it| update::data_paths(next).contains(it));
    if earlier.mode == next.mode && keeps_data {
        return Ok(());
    }
    Err(ValidationError(
        "a deploy could not undo a change of `mode`, or the removal or move of `files`, a volume or a \
         database: make that change with `quorate app apply --wait`"
            .into(),
    ))
}

/// Refuses to stop a working version for one that would wait for an application that does not exist.
pub(super) fn check_dependencies(view: &View, next: &Definition) -> Result<(), ValidationError> {
    let missing = next.after.iter().find(|it| view.app(it).is_none());
    match missing.filter(|_| is_working(view, &next.name)) {
        Some(missing) => Err(ValidationError(format!(
            "it would wait for `{missing}`, which does not exist: correct `after`, or deploy that first"
        ))),
        None => Ok(()),
    }
}

/// Refuses a change with which the program would never start, before the running version stops.
pub(super) fn check_startable(view: &View, next: &Definition) -> Result<(), ValidationError> {
    let name = &next.name;
    check_dependencies(view, next)?;

    // A failed deploy leaves the databases that it has added.
    for (database, wanted) in next.own_databases() {
        let started = view.deploys(name).rev().filter(|it| it.started_ms.is_some());
        let mut earlier =
            started.filter_map(|it| Some((it.number, &it.definition.database.get(database)?.path)));
        let earlier = earlier.next().filter(|_| view.synced(name, database).is_some());
        if let Some((number, path)) = earlier.filter(|(_, path)| **path != wanted.path) {
            return Err(ValidationError(format!(
                "database `{database}` has been at `{}` since deploy {number}, and does not follow its \
                 `path`: keep that path, or give the database another name to start with an empty one",
                path.escape_debug()
            )));
        }
    }
    Ok(())
}

/// Returns whether a change of settings leaves every instance on its node.
pub(super) fn is_placed_alike(old: &Definition, new: &Definition) -> bool {
    old.place == new.place && old.instances() == new.instances() && old.size == new.size
}

/// Returns whether a singleton's two versions may run at the same time. It must ask for that, be a
/// site, and have nothing that only the holder of its lock may use.
pub(super) fn may_overlap(app: &App, next: &Definition) -> bool {
    let is_stateless = |it: &Definition| {
        let is_read_only = |text: &str| Mount::read(text).is_some_and(|it| it.is_read_only());
        bug!(versions_with_data_overlap => return true);
        it.http.is_some()
            && it.database.is_empty()
            && it.address.is_empty()
            && it.mounts.iter().all(|text| is_read_only(text))
    };
    next.mode == Mode::Singleton
        && next.overlap == Some(true)
        && app.zone.is_none()
        && is_stateless(&app.definition)
        && is_stateless(next)
}

/// Returns the eligible nodes on which `next` could start beside the instances that are ready. `cluster`
/// has the nodes.
fn nodes_apart(view: &View, cluster: &View, next: &Definition) -> Vec<NodeId> {
    let machine = |node| cluster.feature(node, MACHINE);
    let is_taken = |node: NodeId| {
        let mut ready = view.reports(&next.name).filter(|(_, it)| it.state == State::Ready);
        ready.any(|(other, _)| {
            other == node || machine(other).is_some_and(|it| Some(it) == machine(node))
        })
    };
    let mut nodes = eligible_nodes(cluster.clone(), next);
    nodes.retain(|node| !is_taken(*node));
    nodes
}

/// Returns the nodes that could be a singleton's spare, each with whether it is standing by yet.
pub(super) fn spares(view: &View, cluster: &View, next: &Definition) -> Vec<(Id, bool)> {
    let name = &next.name;
    let stands_by =
        |id: Id| view.report(name, id.0).is_some_and(|it| it.state == State::StandingBy);
    let apart = nodes_apart(view, cluster, next);
    let table = view.table(name).iter().filter(|id| apart.contains(&id.0));
    table.map(|id| (*id, stands_by(*id))).collect()
}

/// Returns the policy under which a deploy tries `definition`.
pub(super) fn policy(definition: &Definition) -> Policy {
    let default = Policy::default();
    let instance_ms = definition.start_within.0 + PER_INSTANCE_MS;
    let within = Span(default.within.0 + definition.instances() as u64 * instance_ms);
    definition.update.unwrap_or(Policy { observe: Span(MIN_OBSERVE_MS), within, ..default })
}

/// Returns the terms of a trial in which `next` replaces the running version of `app`.
pub(super) fn terms(view: &View, cluster: &View, app: &App, next: &Definition) -> Terms {
    let name = &next.name;
    let mut terms = Terms { policy: policy(next), spare: None, ready_within: None };
    if !view.reports(name).any(|(_, it)| it.state == State::Ready) {
        return terms;
    }

    // With several instances, the others serve while one restarts.
    let is_lone = next.mode == Mode::Pool && next.instances() == 1 && next.overlap != Some(false);
    if may_overlap(app, next) {
        // The first standby stays free for a failover.
        let spare = spares(view, cluster, next).into_iter().rfind(|(_, stands_by)| *stands_by);
        terms.spare = spare.map(|(id, _)| id);
    }

    // The placer may choose any free node.
    let has_room =
        || nodes_apart(view, cluster, next).len() >= free_nodes(view, cluster, next).max(1);
    if terms.spare.is_some() || is_lone && has_room() {
        terms.policy.strategy = Strategy::BlueGreen;
    } else if next.instances() == 1 {
        terms.ready_within = time_to_be_ready(next);
    }
    terms
}

/// Returns the number of eligible nodes on which a pool has no instance.
fn free_nodes(view: &View, cluster: &View, next: &Definition) -> usize {
    let is_taken = |it: &Report| it.is_at_work() && it.state != State::Stopping;
    let is_free = |node: &&NodeId| !view.report(&next.name, **node).is_some_and(is_taken);
    eligible_nodes(cluster.clone(), next).iter().filter(is_free).count()
}

/// Returns how soon a version must be ready, so that the previous one can still answer the requests that
/// the ingress holds meanwhile. A definition that allows more than the default time is taken at its word.
fn time_to_be_ready(definition: &Definition) -> Option<Span> {
    let Definition { start_within, stop_within, http, .. } = definition;
    let left_ms =
        http.as_ref()?.hold.0.saturating_sub(stop_within.0.min(USUAL_STOP_MS) + RESTART_MS);
    let is_slow = start_within.0 > crate::definition::START_WITHIN_MS;
    (!is_slow && (MIN_READY_MS..start_within.0).contains(&left_ms)).then_some(Span(left_ms))
}

/// Returns the records that make `next` the application's definition, at the registry's `revision`.
pub(super) fn records(
    view: &View,
    cluster: &View,
    next: &Definition,
    revision: u64,
) -> Result<(App, Option<Update>), ValidationError> {
    let app = view.app(&next.name).expect("a deploy's application exists");
    // The deploys before this one may have changed what it replaces.
    crate::deploy::admission::check(cluster, next)?;
    check_reversible(view, app, next)?;

    let (mut started, mut update) = update::replace(app, next, revision);
    let is_same = *next == app.definition;
    let works = if is_same { is_complete(view, app) } else { is_working(view, &next.name) };
    if started.build == app.build && works {
        return Ok((
            started,
            if is_same { view.update(&next.name).cloned() } else { Some(update) },
        ));
    }

    // A new build has no failures, also if the definition is the same.
    started.build = revision;
    started.stopped = false;
    update.build = revision;

    let Some(earlier) = fallback(view, app) else { return Ok((started, None)) };
    let is_blue_green = policy(next).strategy == Strategy::BlueGreen;
    if is_blue_green && free_nodes(view, cluster, next) < next.instances() {
        return Err(ValidationError(
            "a blue-green update needs one spare eligible node per instance: add nodes, or use another \
             `update.strategy`"
                .into(),
        ));
    }

    update.previous.clone_from(earlier);
    // The instances that an unfinished trial has held back keep running.
    if let Some(trial) = Trial::of(view, &next.name) {
        update.previous_build = trial.update.previous_build;
    }
    update.phase = Phase::Trial;
    update.terms = Some(terms(view, cluster, app, next));
    Ok((started, Some(update)))
}

//! The records that `deploy`, `app apply` and `app rollback` write.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::instances::{is_complete, is_working};
use super::machine::no_eligible_node;
use super::{Change, Deploy, Kind, MAX_DEPLOYS, Origin, Phase, ready_versions, retained, start};
use crate::definition::Definition;
use crate::lifecycle::desired_state::has_failed;
use crate::record::update::{self, Update};
use crate::record::{App, View};
use crate::update::{Trial, apply};
use crate::values::{Name, ValidationError};

/// Maximum number of an application's deploys that have not ended.
pub const MAX_QUEUED: usize = 4;

/// Why a request is refused. Its text follows the application's name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The deploy with this number was requested while this one was being prepared.
    Overtaken(u64),
    /// Too many deploys wait for their turn.
    Busy,
    /// The application runs in another zone.
    Elsewhere,
    /// The change could not be rolled back.
    Irreversible(ValidationError),
    /// The program could not start with the change.
    Unstartable(ValidationError),
    /// There is nothing to roll back to.
    NoEarlierVersion,
    /// The last change has been undone already.
    RolledBack,
    /// The history has no deploy with this number.
    Unknown(u64),
    /// The version of this deploy has never worked.
    NeverReady(u64),
    /// The artifact or the image of this deploy is no longer kept.
    Expired(u64),
    /// A service of that version would find other data at this `SERVICE:PATH`.
    OtherData(String),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Overtaken(number) => write!(
                f,
                "was not changed, because deploy {number} was requested while this one was being \
                 prepared: see `quorate app history`, and repeat the command if yours is the later version"
            ),
            Refusal::Busy => write!(
                f,
                "already has {MAX_QUEUED} deploys in progress: try again when one has ended"
            ),
            Refusal::Elsewhere => f.write_str(
                "does not run in this zone, so a version cannot be tried here: use `quorate app apply`",
            ),
            Refusal::Irreversible(why) | Refusal::Unstartable(why) => write!(f, "was not changed: {why}"),
            Refusal::NoEarlierVersion => f.write_str(
                "has no earlier definition: use `quorate deploy` for another version",
            ),
            Refusal::RolledBack => f.write_str(
                "is already rolled back: for another version, give its number from `quorate app history`",
            ),
            Refusal::Unknown(number) => {
                write!(f, "has no deploy {number}: `quorate app history` lists them")
            }
            Refusal::NeverReady(number) => write!(
                f,
                "was never ready with deploy {number}: choose another from `quorate app history`"
            ),
            Refusal::Expired(number) => write!(
                f,
                "no longer keeps the program of deploy {number}: deploy that version again"
            ),
            Refusal::OtherData(mount) => write!(
                f,
                "was not rolled back, because that version has other data at `{mount}`: deploy its files, which \
                 asks what is to happen to the data"
            ),
        }
    }
}

/// Returns the number of an application's latest deploy, or 0.
#[must_use]
pub fn latest_number(view: &View, name: &Name) -> u64 {
    view.app(name).and(view.deploys(name).next_back()).map_or(0, |it| it.number)
}

/// Refuses a command that began before the latest deploy was requested, since its version may be the older one.
fn check_turn(view: &View, name: &Name, expected: u64) -> Result<(), Refusal> {
    let latest = latest_number(view, name);
    bug!(earlier_deploy_wins => let expected = latest);
    if latest == expected { Ok(()) } else { Err(Refusal::Overtaken(latest)) }
}

/// The author and the time of a change.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Request {
    /// Who makes it.
    pub origin: Origin,
    /// The time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

impl Request {
    /// Creates a request.
    #[must_use]
    pub fn new(origin: Origin, now_ms: u64) -> Request {
        Request { origin, now_ms }
    }

    /// Returns the records that queue a deploy of `definition`. They have no deploy if that version is
    /// already working. `expected` is the [`latest_number`] from when the command began, and `revision` is the
    /// registry's.
    ///
    /// # Errors
    ///
    /// Fails if another deploy has come first, or if this one could not be tried or undone.
    pub fn enqueue(
        self,
        view: &View,
        definition: &Definition,
        expected: u64,
        revision: u64,
    ) -> Result<Change, Refusal> {
        let name = &definition.name;
        check_turn(view, name, expected)?;
        let is_queued = |it: &&Deploy| it.kind == Kind::Deploy && !it.phase.is_over();
        let queued = view.deploys(name).filter(is_queued).count();
        if queued >= MAX_QUEUED {
            return Err(Refusal::Busy);
        }

        let mut change = Change::new(name);
        match view.app(name) {
            Some(app) if app.zone.as_ref().is_some_and(|zone| !zone.runs()) => {
                return Err(Refusal::Elsewhere);
            }
            Some(app)
                if app.definition == *definition
                    && queued == 0
                    && is_settled(view, name)
                    && is_complete(view, app) =>
            {
                // This only acknowledges a rollback, which `app status` warns of until then.
                let acknowledge = |it: &Update| Update { failure: String::new(), ..it.clone() };
                change.app = Some((app.clone(), view.update(name).map(acknowledge)));
                return Ok(change);
            }
            Some(app) => {
                start::check_reversible(view, app, definition).map_err(Refusal::Irreversible)?;
                start::check_startable(view, definition).map_err(Refusal::Unstartable)?;
            }
            // There is a placer only while an application exists.
            None => {
                let definition = definition.clone();
                let app =
                    App { definition, build: revision, stopped: true, moved: None, zone: None };
                change.app = Some((app, None));
            }
        }

        // It waits for a trial, but not for a version that is only being observed.
        let has_trial = Trial::of(view, name).is_some();
        let number =
            self.close_earlier(view, &mut change, |it| it.kind != Kind::Deploy && !has_trial);
        let deploy = Deploy::new(number, Kind::Deploy, definition.clone(), self.now_ms);
        let starts = view.app(name).is_none_or(|app| app.stopped);
        change.put(Deploy { origin: self.origin, starts, ..deploy });
        trim(view, &mut change);
        Ok(change)
    }

    /// Like [`enqueue`](Self::enqueue), for a command that has had the nodes fetch the version, and does not wait
    /// for the outcome. So the deploy starts at once, and replaces those that have not ended.
    ///
    /// There is no trial if no version could return, or if the running one is left alone. A stopped application
    /// stays stopped, and a first version that fails stays in place, since nobody would see why it was stopped.
    ///
    /// # Errors
    ///
    /// Fails if another deploy has come first, or if the version could not start in place of a working one.
    pub fn apply(
        self,
        view: &View,
        definition: &Definition,
        expected: u64,
        revision: u64,
    ) -> Result<Change, Refusal> {
        let name = &definition.name;
        check_turn(view, name, expected)?;
        let Some(app) = view.app(name) else {
            let definition = definition.clone();
            let app = App { definition, build: revision, stopped: false, moved: None, zone: None };
            return Ok(self.record(view, Kind::Apply, app, None));
        };

        let needs_trial = start::needs_trial(view, app, definition);
        let (app, update) = if needs_trial {
            start_trial(view, definition, revision).map_err(Refusal::Unstartable)?
        } else {
            apply((app, view.update(name)), definition, revision).map_err(Refusal::Irreversible)?
        };
        let stays_on_trial = Trial::of(view, name).is_some()
            && update.as_ref().is_some_and(|it| it.phase == update::Phase::Trial);
        let kind = if needs_trial || stays_on_trial { Kind::Deploy } else { Kind::Apply };

        let now_ms = self.now_ms;
        let mut change = self.record(view, kind, app, update);
        // An unchanged definition gets no record, and is still later than the deploys that wait.
        if change.deploys.is_empty() {
            for waiting in view.deploys(name).filter(|it| it.phase == Phase::Fetching) {
                change.put(waiting.clone().ended(Phase::Replaced, view, now_ms));
            }
        }
        Ok(change)
    }

    /// Returns the records of a change that takes effect at once.
    #[must_use]
    pub fn record(self, view: &View, kind: Kind, mut app: App, update: Option<Update>) -> Change {
        let name = app.definition.name.clone();
        let mut change = Change::new(&name);
        let is_first = super::awaits_first_version(view, &name);
        app.stopped &= !is_first;

        if is_first || view.app(&name).is_none_or(|it| it.definition != app.definition) {
            let is_replaced: fn(&Deploy) -> bool = |_| true;
            bug!(queued_deploy_outlives_an_apply => let is_replaced = |it: &Deploy| it.phase != Phase::Fetching);
            let number = self.close_earlier(view, &mut change, is_replaced);
            let deploy = Deploy::new(number, kind, app.definition.clone(), self.now_ms);
            let (origin, is_unattended) = (self.origin, kind == Kind::Deploy);
            let deploy = Deploy { origin, is_unattended, ..deploy.started(view, self.now_ms) };

            // A deploy that keeps the build moves instances, which the placer observes.
            let keeps_running = kind != Kind::Deploy
                && view.app(&name).is_some_and(|it| it.build == app.build)
                && is_settled(view, &name);
            change.put(match keeps_running {
                true => deploy.ended(Phase::Ready, view, self.now_ms),
                false => deploy,
            });
            trim(view, &mut change);
        }

        change.app = Some((app, update));
        change
    }

    /// Returns the records that withdraw the deploys that have changed nothing yet, if there are no others.
    #[must_use]
    pub fn withdraw(self, view: &View, name: &Name) -> Option<Change> {
        view.active_deploy(name).filter(|it| it.phase == Phase::Fetching)?;
        let mut change = Change::new(name);
        self.close_earlier(view, &mut change, |_| true);
        Some(change)
    }

    /// Ends the deploys that `is_replaced` selects, and gives the current definition a record if it has
    /// none. Returns the next number.
    fn close_earlier(
        &self,
        view: &View,
        change: &mut Change,
        is_replaced: impl Fn(&Deploy) -> bool,
    ) -> u64 {
        let name = change.name.clone();
        let number = latest_number(view, &name) + 1;
        let Some(app) = view.app(&name) else {
            // A removal that was interrupted, or made by an earlier version, has left these.
            change.deploys.extend(view.deploys(&name).map(|it| (it.number, None)));
            return number;
        };

        let has_failed = has_failed(view, &name, app.build);
        let is_settled = is_settled(view, &name);
        for deploy in view.deploys(&name).filter(|it| !it.phase.is_over() && is_replaced(it)) {
            let is_current = deploy.phase == Phase::Starting && deploy.definition == app.definition;
            // Without a trial, there is nothing more to wait for than that it works.
            let has_worked = is_current && deploy.kind != Kind::Deploy && is_settled;
            let phase = match deploy.phase {
                Phase::RollingBack => Phase::Failed,
                _ if has_worked && !has_failed => Phase::Ready,
                _ => Phase::Replaced,
            };
            change.put(deploy.clone().ended(phase, view, self.now_ms));
        }

        let mut current = view.deploys(&name).filter(|it| it.definition == app.definition);
        if let Some(last) = current.next_back() {
            // A version that has failed may work by now, as when the operator has installed what it lacked.
            if last.phase.is_over() && !last.was_ready && is_settled {
                change.put(Deploy { was_ready: true, ..last.clone() });
            }
            return number;
        }

        // A take-over or a restore has defined it, and it has not run here.
        if app.stopped && app.definition.stack.is_some() {
            return number;
        }
        let found = Deploy::new(number, Kind::Found, app.definition.clone(), self.now_ms);
        let is_doubtful = has_failed || Trial::of(view, &name).is_some();
        let phase = if is_doubtful && !is_settled { Phase::Replaced } else { Phase::Ready };
        change.put(found.ended(phase, view, self.now_ms));
        number + 1
    }
}

/// Takes the placer's first step of a deploy, with its checks.
fn start_trial(
    view: &View,
    definition: &Definition,
    revision: u64,
) -> Result<(App, Option<Update>), ValidationError> {
    start::check_dependencies(view, definition)?;
    // While all nodes are down, the trial waits for them.
    if view.has_running_nodes() && start::eligible_nodes(view.clone(), definition).is_empty() {
        return Err(ValidationError(no_eligible_node(view, definition).why));
    }
    start::records(view, view, definition, revision)
}

/// Returns whether the current version works, and is not on trial.
fn is_settled(view: &View, name: &Name) -> bool {
    is_working(view, name) && view.update(name).is_none_or(|it| it.phase != update::Phase::Trial)
}

/// Deletes the oldest records beyond [`MAX_DEPLOYS`], except those that a rollback needs, and that of the
/// current definition, which would otherwise pass for one from before the history.
fn trim(view: &View, change: &mut Change) {
    let latest = latest_number(view, &change.name);
    let added = change.deploys.range(latest + 1..).filter(|(_, it)| it.is_some());
    let count = view.deploys(&change.name).count() + added.count();

    let mut needed = super::ready_programs(view, &change.name);
    // A rollback without a number goes to one of these.
    needed.extend(ready_versions(view, &change.name).into_iter().take(2));
    let current = view.app(&change.name).map(|app| &app.definition);
    needed.extend(view.deploys(&change.name).rfind(|it| Some(&it.definition) == current));
    bug!(failed_deploys_displace_the_working_one => needed.clear());

    let is_spare = |it: &&Deploy| {
        it.phase.is_over() && !needed.contains(it) && !change.deploys.contains_key(&it.number)
    };
    let spare = view.deploys(&change.name).filter(is_spare).map(|it| it.number);
    let oldest: Vec<u64> = spare.take(count.saturating_sub(MAX_DEPLOYS::get())).collect();
    change.deploys.extend(oldest.into_iter().map(|number| (number, None)));
}

/// Returns the version of the deploy `number`, or else the last other version that was ready.
///
/// # Errors
///
/// Fails if there is no such version, or if it can no longer be started.
pub fn rollback_target<'a>(
    view: &'a View,
    app: &App,
    number: Option<u64>,
) -> Result<&'a Definition, Refusal> {
    let target = match number {
        Some(number) => numbered_version(view, &app.definition.name, number)?,
        None => last_other_version(view, app)?,
    };

    // A version on trial has not become the one that the data belongs to.
    let working = Trial::of(view, &target.name).map_or(&app.definition, |it| &it.update.previous);
    let stacks = working.stack.as_ref().zip(target.stack.as_ref());
    match stacks.and_then(|(current, earlier)| current.plan.as_ref()?.displaced_by(earlier)) {
        Some(mount) => Err(Refusal::OtherData(mount.clone())),
        None => Ok(target),
    }
}

fn numbered_version<'a>(
    view: &'a View,
    name: &Name,
    number: u64,
) -> Result<&'a Definition, Refusal> {
    let deploy = view.deploys(name).find(|it| it.number == number);
    let Deploy { definition, was_ready, .. } = deploy.ok_or(Refusal::Unknown(number))?;
    if !was_ready {
        return Err(Refusal::NeverReady(number));
    }
    let has_program = |it: &&Definition| super::needs_the_same(it, definition);
    let is_installed = definition.artifact.is_none() && definition.images().next().is_none();
    let is_kept = is_installed || retained(view, name).iter().any(has_program);
    is_kept.then_some(definition).ok_or(Refusal::Expired(number))
}

fn last_other_version<'a>(view: &'a View, app: &App) -> Result<&'a Definition, Refusal> {
    let name = &app.definition.name;
    let update = view.update(name);
    match update.map(|it| it.phase) {
        // A script that rolls back after a failed deploy must not go back a second time.
        Some(update::Phase::Aborted) => return Err(Refusal::RolledBack),
        Some(update::Phase::Trial) => {}
        _ => {
            let mut ready = ready_versions(view, name).into_iter().map(|it| &it.definition);
            if let Some(other) = ready.find(|it| **it != app.definition) {
                return Ok(other);
            }
        }
    }
    update.map(|it| &it.previous).ok_or(Refusal::NoEarlierVersion)
}

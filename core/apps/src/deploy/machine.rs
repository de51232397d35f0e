//! The placer's part in a deploy, and in the trial of any other update.
//!
//! The registry has the state. Only the timers and the results of fetching are local, and a new placer
//! begins those again.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::instances::{
    failures, has_outdated, healthy, is_down, is_failing_over, is_working, obstacle, required,
};
use super::{Cause, Change, Deploy, Kind, Phase, awaits_first_version, ready_versions, start};
use crate::definition::Definition;
use crate::definition::strategy::Policy;
use crate::record::update::{self, Update};
use crate::record::{App, State, View};
use crate::update::{Trial, roll_back};
use crate::values::{Id, Name, Span};

/// Maximum wait for a standby that the previous deploy has only just released, in milliseconds.
const SPARE_WAIT_MS: u64 = 15_000;
/// Time that a failed version gets to begin another start, which undoes its release command, in milliseconds.
const UNDO_WAIT_MS: u64 = 30_000;

/// What a decision is based on.
#[derive(Clone, Copy, Debug)]
pub struct Moment<'a> {
    /// The application's name.
    pub name: &'a Name,
    /// The application's own records.
    pub view: &'a View,
    /// The registry's revision in `view`.
    pub revision: u64,
    /// The nodes and the other applications. It may be older than `view`.
    pub cluster: &'a View,
    /// The monotonic time.
    pub now: Time,
    /// The time in milliseconds since the Unix epoch.
    pub wall_ms: u64,
}

/// What the host of a [`Deployer`] must do. It asks again after any change of the records.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Next {
    /// Nothing, until this time if there is one.
    Wait(Option<Time>),
    /// Has these nodes fetch and check the version of the deploy with this number, and reports each
    /// result to [`Deployer::on_staged`].
    Stage(u64, Arc<Definition>, Vec<NodeId>),
    /// Writes these records, provided that the view is up to date.
    Write(Box<Change>),
}

/// The result of fetching a version on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Staged {
    /// The node can start it.
    Done,
    /// The node has not answered. It fetches the version when it returns.
    Unreachable(String),
    /// The version cannot run there.
    Failed(String),
}

/// Carries out the deploys of one application.
#[derive(Clone, Debug, Default)]
pub struct Deployer {
    /// Invariant: after each decision, it belongs to the active deploy, which is still fetching.
    fetch: Option<Fetch>,
    watch: Option<Watch>,
}

#[derive(Clone, Debug)]
struct Fetch {
    number: u64,
    /// Invariant: it has a node.
    results: BTreeMap<NodeId, Option<Staged>>,
    /// When the last result arrived.
    ended: Option<Time>,
}

/// Observes the instances of one build, in one stage of its deploy.
#[derive(Clone, Debug)]
struct Watch {
    subject: (Stage, u64),
    started: Time,
    /// The instances that count, and since when they have been these.
    passing: (Vec<(NodeId, u64)>, Time),
    /// The first failure, and when it was seen. Its report disappears if the instance is moved.
    failure: Option<(Cause, Time)>,
    /// The number of failures that each node had when a build that was already running came under watch.
    /// Invariant: it is empty in a trial.
    earlier_failures: Vec<(NodeId, u32)>,
    /// Since when no instance has been running, or even starting.
    down: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Trial,
    /// Any trial is over, and all instances must run the current build.
    Completion,
    Rollback,
}

/// The instances that a [`Watch`] sees now.
struct Sighting {
    passing: Vec<(NodeId, u64)>,
    required: usize,
    policy: Policy,
}

enum Verdict {
    Pending(Time),
    Passed,
    Failed(Cause),
}

fn write(at: &Moment<'_>, app: Option<(App, Option<Update>)>, deploy: Option<Deploy>) -> Next {
    let mut change = Change { app, ..Change::new(at.name) };
    deploy.into_iter().for_each(|deploy| change.put(deploy));
    Next::Write(Box::new(change))
}

/// Decides what becomes of a version whose application is stopped before its deploy has ended.
fn on_stop(at: &Moment<'_>, app: &App, deploy: &Deploy) -> Next {
    // Nobody would learn of the rollback of an applied version, and the next start would run one that the operator
    // has replaced. So its trial continues at that start, unless another deploy waits for it.
    let is_awaited = !deploy.is_unattended
        || at.view.deploys(at.name).any(|later| later.phase == Phase::Fetching);
    if deploy.kind == Kind::Deploy && is_awaited {
        return give_up(
            at,
            app,
            Some(deploy),
            Cause::new("an operator has stopped the application"),
        );
    }
    Next::Wait(None)
}

fn end(at: &Moment<'_>, deploy: &Deploy, phase: Phase) -> Deploy {
    deploy.clone().ended(phase, at.view, at.wall_ms)
}

fn failed(at: &Moment<'_>, deploy: &Deploy, cause: Cause) -> Deploy {
    Deploy { failure: Some(cause), ..end(at, deploy, Phase::Failed) }
}

impl Deployer {
    /// Returns the number of the deploy whose version the nodes are fetching.
    #[must_use]
    pub fn fetching(&self) -> Option<u64> {
        self.fetch.as_ref().map(|fetch| fetch.number)
    }

    /// Records a result of [`Next::Stage`].
    pub fn on_staged(&mut self, number: u64, node: NodeId, result: Staged) {
        if let Some(fetch) = self.fetch.as_mut().filter(|it| it.number == number) {
            fetch.results.insert(node, Some(result));
        }
    }

    /// Returns the next action. It may be repeated with the same or a later view.
    pub fn next(&mut self, at: &Moment<'_>) -> Next {
        let next = self.decide(at);
        self.check_invariants(at);
        next
    }

    /// Asserts what holds after a decision, whatever the registry contains.
    fn check_invariants(&self, at: &Moment<'_>) {
        if let Some(fetch) = &self.fetch {
            let is_its_deploy =
                |deploy: &Deploy| deploy.number == fetch.number && deploy.phase == Phase::Fetching;
            invariant!(
                at.view.active_deploy(at.name).is_some_and(is_its_deploy),
                "the results of one deploy never count for another"
            );
            invariant!(!fetch.results.is_empty(), "some node fetches the version");
        }

        if let Some(Watch { subject: (Stage::Trial, _), earlier_failures, .. }) = &self.watch {
            invariant!(earlier_failures.is_empty(), "a trial excuses no failure");
        }
    }

    fn decide(&mut self, at: &Moment<'_>) -> Next {
        let deploy = at.view.active_deploy(at.name);
        let is_fetching =
            |number| deploy.is_some_and(|it| it.number == number && it.phase == Phase::Fetching);
        self.fetch.take_if(|fetch| !is_fetching(fetch.number));

        let Some(app) = at.view.app(at.name).filter(|_| !at.view.is_unread(at.name)) else {
            return Next::Wait(None);
        };
        let starting = deploy.filter(|it| it.phase == Phase::Starting);
        match (deploy, Trial::of(at.view, at.name)) {
            // A restore or a node of an earlier version has replaced the definition.
            (Some(deploy), _) if starting.is_some() && deploy.definition != app.definition => {
                write(at, None, Some(end(at, deploy, Phase::Replaced)))
            }
            (_, Some(trial)) => self.try_version(at, app, trial, starting),
            (Some(deploy), None) if deploy.phase == Phase::Fetching => self.fetch(at, app, deploy),
            (Some(deploy), None) if starting.is_some() => self.complete(at, app, deploy),
            (Some(deploy), None) => self.restore(at, app, deploy),
            (None, None) => {
                self.watch = None;
                Next::Wait(None)
            }
        }
    }

    /// Has every eligible node fetch the version, and then starts it.
    fn fetch(&mut self, at: &Moment<'_>, app: &App, deploy: &Deploy) -> Next {
        // The deploy before this one may have had the same build.
        self.watch = None;
        let refuse = |cause| write(at, None, Some(failed(at, deploy, cause)));
        if app.stopped && !deploy.starts && !awaits_first_version(at.view, at.name) {
            return refuse(Cause::new("an operator has stopped the application"));
        }

        let definition = &deploy.definition;
        let Some(fetch) = &mut self.fetch else {
            let nodes = start::eligible_nodes(at.cluster.clone(), definition);
            if nodes.is_empty() {
                return refuse(no_eligible_node(at.cluster, definition));
            }
            let results = nodes.iter().map(|node| (*node, None)).collect();
            self.fetch = Some(Fetch { number: deploy.number, results, ended: None });
            return Next::Stage(deploy.number, Arc::new(definition.clone()), nodes);
        };

        match fetch.outcome(at.cluster) {
            None => return Next::Wait(None),
            Some(Err(cause)) => return refuse(cause),
            Some(Ok(())) => {}
        }

        let ended = *fetch.ended.get_or_insert(at.now);
        let until = ended.after_ms(wait_for_overlap_ms(at, app, definition));
        if at.now < until {
            return Next::Wait(Some(until));
        }

        match start::records(at.view, at.cluster, definition, at.revision) {
            Err(why) => refuse(Cause::new(why.to_string())),
            Ok(records) => {
                let started = deploy.clone().started(at.view, at.wall_ms);
                // A program that keeps running where it is has nothing to prove.
                let is_kept = records.0.build == app.build;
                let deploy = match is_kept && start::is_placed_alike(&app.definition, definition) {
                    true => end(at, &started, Phase::Ready),
                    false => Deploy { starts: app.stopped, ..started },
                };
                write(at, Some(records), Some(deploy))
            }
        }
    }

    /// Completes or aborts a trial. `deploy` is its record, unless an earlier version has begun it.
    fn try_version(
        &mut self,
        at: &Moment<'_>,
        app: &App,
        trial: Trial<'_>,
        deploy: Option<&Deploy>,
    ) -> Next {
        let mut update = trial.update.clone();
        let sighting =
            Sighting { passing: trial.stable(), required: trial.required(), policy: trial.policy };

        match self.judge(at, (Stage::Trial, update.build), sighting) {
            Verdict::Failed(cause) => give_up(at, app, deploy, cause),
            Verdict::Passed => {
                update.phase = update::Phase::Complete;
                let deploy = deploy.map(|it| Deploy { was_ready: true, ..it.clone() });
                write(at, Some((app.clone(), Some(update))), deploy)
            }
            Verdict::Pending(_) if is_spare_lost(at) => {
                update.terms = Some(start::terms(at.view, at.cluster, app, &app.definition));
                write(at, Some((app.clone(), Some(update))), None)
            }
            Verdict::Pending(until) => Next::Wait(Some(until)),
        }
    }

    /// Waits until all instances run the version. One that had no trial is observed now.
    fn complete(&mut self, at: &Moment<'_>, app: &App, deploy: &Deploy) -> Next {
        if !app.runs() {
            self.watch = None;
            return on_stop(at, app, deploy);
        }

        let mut update = at.view.update(at.name).cloned();
        let spare = update.as_mut().and_then(|it| it.terms.as_mut()?.spare.take());
        let without_spare = spare.map(|_| (app.clone(), update));

        let mut sighting = sight(at, app);
        if deploy.was_ready {
            sighting.policy.observe = Span(0);
        }

        // A spare has left the election, so it must return if no other node can take the lock.
        let is_alone = at.view.table(at.name).iter().all(|id| Some(*id) == spare);
        match self.judge(at, (Stage::Completion, app.build), sighting) {
            Verdict::Failed(cause) if deploy.kind == Kind::Deploy => {
                give_up(at, app, Some(deploy), cause)
            }
            Verdict::Failed(cause) => write(at, None, Some(failed(at, deploy, cause))),
            Verdict::Passed => write(at, without_spare, Some(end(at, deploy, Phase::Ready))),
            Verdict::Pending(_) if spare.is_some() && (is_alone || is_spare_lost(at)) => {
                write(at, without_spare, None)
            }
            Verdict::Pending(until) => Next::Wait(Some(until)),
        }
    }

    /// Waits until the previous version is ready again.
    fn restore(&mut self, at: &Moment<'_>, app: &App, deploy: &Deploy) -> Next {
        let mut sighting = sight(at, app);
        sighting.policy.observe = Span(0);
        let verdict = match app.runs() {
            true => self.judge(at, (Stage::Rollback, app.build), sighting),
            false => Verdict::Passed,
        };
        bug!(failure_is_reported_before_the_rollback => let verdict = Verdict::Passed);

        let rollback_failure = match verdict {
            Verdict::Pending(until) => return Next::Wait(Some(until)),
            Verdict::Passed => None,
            Verdict::Failed(cause) => Some(cause),
        };
        write(at, None, Some(Deploy { rollback_failure, ..end(at, deploy, Phase::Failed) }))
    }

    fn judge(&mut self, at: &Moment<'_>, subject: (Stage, u64), sighting: Sighting) -> Verdict {
        let now = at.now;
        self.watch.take_if(|watch| watch.subject != subject);
        let watch = self.watch.get_or_insert_with(|| Watch::new(at, subject));

        // One failure decides, whatever the instances do afterwards.
        watch.failure = watch.failure.take().or_else(|| Some((watch.find_failure(at)?, now)));
        if let Some((cause, since)) = &watch.failure {
            let undone_by = wait_for_undo(at, *since).filter(|_| subject.0 != Stage::Rollback);
            return undone_by.map_or_else(|| Verdict::Failed(cause.clone()), Verdict::Pending);
        }

        // Enough instances must pass for the whole period, which any change among them restarts.
        let Sighting { passing, required, policy } = sighting;
        let count = passing.len();
        if passing != watch.passing.0 {
            watch.passing = (passing, now);
        }
        if count >= required {
            bug!(trial_passes_unobserved => return Verdict::Passed);
            let until = watch.passing.1.after_ms(policy.observe.0);
            return if until <= now { Verdict::Passed } else { Verdict::Pending(until) };
        }

        // A release command has a time limit of its own, and undoing it takes as long as the data needs.
        if at.view.is_releasing(at.name) || is_undoing(at) {
            watch.started = now;
        }

        watch.down = is_down(at.view, at.name).then(|| watch.down.unwrap_or(now));
        let outage = watch.down.zip(outage_limit(at, subject.0));
        let outage = outage.map(|(since, limit)| (since.after_ms(limit.0), limit));
        if let Some((_, limit)) = outage.filter(|(until, _)| *until <= now) {
            let obstacle = obstacle(at.view, at.name);
            let node = obstacle.map(|(node, _)| Id(node));
            let why = obstacle.map_or("`quorate app status` has the reason", |(_, why)| why);
            let why = format!("the program could not be started for {limit}: {why}");
            return Verdict::Failed(Cause { why, node });
        }

        let within = policy.within;
        let until = watch.started.after_ms(within.0);
        match until <= now {
            true => Verdict::Failed(Cause::new(format!(
                "{count} of {required} new instances were stable after {within}"
            ))),
            false => Verdict::Pending(outage.map_or(until, |(end, _)| end.min(until))),
        }
    }
}

impl Watch {
    fn new(at: &Moment<'_>, subject: (Stage, u64)) -> Watch {
        let is_kept = at.view.update(at.name).is_some_and(|it| it.build == it.previous_build);
        let earlier = failures(at.view, at.name, subject.1);
        let earlier = earlier.filter(|_| is_kept && subject.0 != Stage::Trial);
        Watch {
            subject,
            started: at.now,
            passing: (Vec::new(), at.now),
            failure: None,
            earlier_failures: earlier.map(|(node, it)| (node, it.failures)).collect(),
            down: None,
        }
    }

    fn find_failure(&self, at: &Moment<'_>) -> Option<Cause> {
        let (stage, build) = self.subject;
        let mut new = failures(at.view, at.name, build)
            .filter(|(node, it)| !self.earlier_failures.contains(&(*node, it.failures)));
        // Outside a trial, the build may be an old one that has recovered long ago.
        let (node, report) = new.find(|(_, it)| stage == Stage::Trial || !it.is_stable())?;
        Some(Cause { why: report.why.clone(), node: Some(Id(node)) })
    }
}

fn is_undoing(at: &Moment<'_>) -> bool {
    at.view.has_open_attempt(at.name)
        && at.view.reports(at.name).any(|(_, it)| it.state == State::Starting)
}

/// Returns until when a deploy that has failed at `since` leaves its version in place. Only a start undoes a
/// release command, and none would follow if giving up stops the application.
fn wait_for_undo(at: &Moment<'_>, since: Time) -> Option<Time> {
    let deploy = at.view.active_deploy(at.name).filter(|it| it.kind == Kind::Deploy)?;
    let would_stop = deploy.starts || at.view.update(at.name).is_none();
    let until = if is_undoing(at) { at.now } else { since }.after_ms(UNDO_WAIT_MS);
    (would_stop && at.view.has_open_attempt(at.name) && at.now < until).then_some(until)
}

/// Returns how long `next` waits for what it needs to start beside the current version: an instance of
/// that which serves, and a spare. Without them, the site is down until either version is ready.
fn wait_for_overlap_ms(at: &Moment<'_>, app: &App, next: &Definition) -> u64 {
    if !start::may_overlap(app, next) {
        return 0;
    }

    if is_working(at.view, at.name) {
        let spares = start::spares(at.view, at.cluster, next);
        let is_coming = !spares.is_empty() && spares.iter().all(|(_, stands_by)| !stands_by);
        return if is_coming { SPARE_WAIT_MS } else { 0 };
    }

    let current = &app.definition;
    let has_worked = ready_versions(at.view, at.name).iter().any(|it| it.definition == *current);
    match has_worked && is_failing_over(at.view, app) {
        true => current.ttl.0 + current.start_within.0,
        false => 0,
    }
}

/// Returns how long a deploy lets the application be down while no node even tries to start it. No
/// instance fails then, so no other limit would apply before the trial's `within`.
fn outage_limit(at: &Moment<'_>, stage: Stage) -> Option<Span> {
    at.view.active_deploy(at.name).filter(|it| it.kind == Kind::Deploy)?;
    let definition = &at.view.app(at.name)?.definition;
    let terms = at.view.update(at.name).and_then(|it| it.terms).filter(|_| stage == Stage::Trial);
    let usual = definition.start_within.0.max(crate::definition::START_WITHIN_MS);
    let start_ms = terms.and_then(|it| it.ready_within).map_or(usual, |it| it.0);
    // A failover may come first.
    Some(Span(start_ms + definition.ttl.0))
}

impl Fetch {
    /// Returns the result once no node that is running is still fetching.
    fn outcome(&self, cluster: &View) -> Option<Result<(), Cause>> {
        let mut unreachable = Cause::new("no node has fetched it");
        let mut is_pending = false;
        let mut is_done = false;
        for (node, result) in &self.results {
            let cause = |why: &String| Cause { why: why.clone(), node: Some(Id(*node)) };
            match result {
                Some(Staged::Failed(why)) => return Some(Err(cause(why))),
                Some(Staged::Unreachable(why)) => unreachable = cause(why),
                Some(Staged::Done) => is_done = true,
                None => is_pending |= cluster.is_running(*node),
            }
        }

        bug!(deploy_starts_before_the_fetch => return Some(Ok(())));
        (!is_pending).then_some(if is_done { Ok(()) } else { Err(unreachable) })
    }
}

/// Returns the instances of the current build. None counts while an earlier one still serves.
fn sight(at: &Moment<'_>, app: &App) -> Sighting {
    let mut passing = healthy(at.view, app);
    if has_outdated(at.view, app) {
        passing.clear();
    }
    Sighting { passing, required: required(at.view, app), policy: start::policy(&app.definition) }
}

fn is_spare_lost(at: &Moment<'_>) -> bool {
    let is_lost = |node| !at.view.table(at.name).contains(&Id(node));
    bug!(deploy_waits_for_a_lost_spare => return false);
    at.view.spare(at.name).is_some_and(is_lost)
}

/// Returns to the previous version. Without one, it stops the application.
fn give_up(at: &Moment<'_>, app: &App, deploy: Option<&Deploy>, cause: Cause) -> Next {
    let why = match cause.node {
        Some(node) => format!("the new version failed on {}: {}", node.0.short(), cause.why),
        None => cause.why.clone(),
    };
    let deploy = deploy.map(|deploy| Deploy {
        phase: Phase::RollingBack,
        was_ready: false,
        failure: Some(cause),
        failed_ms: Some(at.wall_ms),
        starts: deploy.starts || at.view.update(at.name).is_none(),
        ..deploy.clone()
    });

    let (mut app, update) = match at.view.update(at.name) {
        Some(update) => {
            let on_trial = Update { phase: update::Phase::Trial, ..update.clone() };
            let (app, update) = roll_back(app, &on_trial, at.revision, why);
            (app, Some(update))
        }
        None => (app.clone(), None),
    };

    let was_stopped = deploy.as_ref().is_some_and(|it| it.starts);
    bug!(failed_deploy_starts_the_old_version => let was_stopped = was_stopped && update.is_none());
    app.stopped |= was_stopped;
    write(at, Some((app, update)), deploy)
}

pub(super) fn no_eligible_node(cluster: &View, definition: &Definition) -> Cause {
    let judged = start::judge_nodes(cluster.clone(), definition).into_iter();
    let obstacles = judged.filter_map(|it| {
        let reason = it.reasons.into_iter().find(|reason| reason.bars)?;
        Some(format!("{}: {}", it.node.short(), reason.text))
    });
    Cause::new(format!("no node can run it ({})", obstacles.collect::<Vec<_>>().join("; ")))
}

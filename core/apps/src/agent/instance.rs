//! One application on one node: compares the desired state from [`duty`](crate::duty) with the
//! actual state and takes the next action.
//!
//! Reconciliation is level-triggered. An instance remembers no intentions and recomputes the
//! desired state at every step, so updates may arrive in any order or be missed.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::{Cx, Input, Machine, NodeId, Time, earliest};

use super::{Event, Office};
use crate::activation::{self, Activation, Planned, Step};
use crate::checks::Monitor;
use crate::definition::{Database, Definition};
use crate::duty::{Duty, Now, duty, failed_on, is_complete_before, is_proven, waits_for};
use crate::health::Health;
use crate::hooks::{HookRunner, Observation};
use crate::placement::explain;
use crate::record::{App, Key, Report, State, View};
use crate::release::Releases;
use crate::replicas::are_last_leaving;
use crate::ring::registry::RingKey;
use crate::ring::{self, Ring};
use crate::stack::health::Status;
use crate::update::{Trial, is_surplus, reinstated_build};
use crate::words::{Mode, Name, Span};
use stop::Stopping;

mod report;
mod services;
mod steps;
mod stop;

/// Time that a primary gets to take its lock again after its databases have changed, in milliseconds.
const RETAKE_MS: u64 = 10_000;
/// How seldom a node that fails its check passes the lock on, in milliseconds.
const PASS_ON_EVERY_MS: u64 = 60_000;
/// Time that the placer gets to drop a node from a pool after a rollback, in milliseconds.
const PLACER_MS: u64 = 5_000;

/// A node's state for one application.
#[derive(Clone, Debug)]
pub(crate) struct Instance {
    activation: Activation,
    health: Health,
    lock: LockState,
    /// The application's mode when the node campaigned. Each mode uses a different lock, or none.
    campaign_mode: Mode,
    /// The databases for which the node campaigns.
    known_databases: BTreeMap<Name, Database>,
    /// Until when this standby leaves the lock to which primary, after the databases have changed.
    defers_until: Option<(Time, quorate_machine::NodeId)>,
    /// The build number that the instance is starting or last started.
    build: u64,
    definition: Arc<Definition>,
    /// Whether the instance is a singleton's spare, which runs without the lock.
    is_spare: bool,
    /// The time in which a deploy requires the program to be ready, if that is not `start_within`.
    ready_within: Option<Span>,
    /// The ID of the operation that started the program.
    program_run: u64,
    /// The ID of the operation that last started a stack's services.
    services_run: u64,
    /// Whether they have failed since.
    have_services_failed: bool,
    services: Vec<Status>,
    /// The ID of the operation that assigned the virtual IP.
    address_run: u64,
    /// The failure that caused the deactivation in progress, if any.
    failure: Option<String>,
    /// The reason for the most recent failure.
    last_failure: String,
    /// Until when a standby reports that failure.
    failure_expires: Option<Time>,
    /// Why the last health check of the current program failed, if it did.
    check_error: Option<String>,
    /// When the ready program will count as stable.
    probation: Option<Time>,
    /// The newest build that was seen to fail, and the node on which it did.
    suspect: Option<(u64, NodeId)>,
    /// The rejected build after which this node last waited for the placer.
    surplus_build: Option<u64>,
    report: Option<Report>,
    /// Whether a prerequisite of the program (its database or virtual IP) failed on this node.
    /// Another node may succeed.
    prerequisite_failed: bool,
    /// Whether this node has given up on the current build. If so, the instance is retained even
    /// when it has no report.
    gave_up_on_build: bool,
    /// The highest number of nodes that this instance has seen up together.
    most_up: usize,
    ring: Ring,
    /// The undo operation that finishes once the ring has handed over this node's partitions.
    handover_run: Option<u64>,
    monitor: Monitor,
    stop: Option<Stopping>,
    /// Whether the node shuts down without waiting for the program or its data.
    is_forced: bool,
    pub(super) hooks: HookRunner,
    /// What would keep the program from starting on this node.
    pub(super) obstacles: Vec<String>,
    /// When it has last passed the lock on because of those.
    passed_on: Option<Time>,
    /// A file that the program has written into its artifact.
    pub(super) in_artifact: Option<String>,
}

/// The state of this node's campaign for the application's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LockState {
    Aside,
    /// The node is campaigning, and may already be queued.
    Candidate {
        priority: u8,
        queued: bool,
    },
    /// The node cannot campaign yet because its database replica is missing commits.
    Behind {
        priority: u8,
    },
    Holder {
        token: u64,
    },
    /// The lease expires, or the lock must be released, at time `by`.
    Ending {
        token: u64,
        by: Time,
        is_lapsing: bool,
    },
    Leaving,
}

/// The context that the agent passes to an instance.
pub(crate) struct InstanceContext<'a> {
    pub(crate) cx: Cx,
    pub(crate) view: &'a View,
    pub(crate) name: &'a Name,
    /// Whether the node is shutting down.
    pub(crate) stopping: bool,
    pub(crate) out: &'a mut VecDeque<Event>,
}

impl Instance {
    pub(crate) fn new(definition: &Definition) -> Instance {
        Instance {
            activation: Activation::default(),
            health: Health::default(),
            lock: LockState::Aside,
            campaign_mode: definition.mode,
            known_databases: definition.database.clone(),
            defers_until: None,
            build: 0,
            definition: Arc::new(definition.clone()),
            is_spare: false,
            ready_within: None,
            program_run: 0,
            services_run: 0,
            have_services_failed: false,
            services: Vec::new(),
            address_run: 0,
            failure: None,
            last_failure: String::new(),
            failure_expires: None,
            check_error: None,
            probation: None,
            suspect: None,
            surplus_build: None,
            report: None,
            prerequisite_failed: false,
            gave_up_on_build: false,
            most_up: 0,
            ring: Ring::default(),
            handover_run: None,
            monitor: Monitor::default(),
            stop: None,
            is_forced: false,
            hooks: HookRunner::default(),
            obstacles: Vec::new(),
            passed_on: None,
            in_artifact: None,
        }
    }

    /// Returns whether the instance has no state left and can be dropped.
    pub(crate) fn is_finished(&self) -> bool {
        let is_aside = self.activation.is_down() && self.lock == LockState::Aside;
        is_aside && self.report.is_none() && !self.gave_up_on_build && self.defers_until.is_none()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let defers_until = self.defers_until.map(|(until, _)| until);
        let first =
            earliest(self.activation.deadline(), earliest(self.health.until(), defers_until));
        let is_standby = self.report.as_ref().is_some_and(|it| it.state == State::StandingBy);
        let first = earliest(first, self.failure_expires.filter(|_| is_standby));
        let first = earliest(first, self.stop.as_ref().and_then(|it| it.retry_at));
        earliest(
            earliest(first, self.probation),
            earliest(self.ring.deadline(), self.hooks.deadline()),
        )
    }

    /// Takes the next actions towards the desired state, and reports the resulting status.
    pub(crate) fn reconcile(&mut self, here: &mut InstanceContext<'_>) {
        let now = here.cx.now;
        self.health.look(now);
        self.most_up = self.most_up.max(here.view.up.len());
        self.probation.take_if(|until| *until <= now);
        self.failure_expires.take_if(|at| *at <= now);
        let latest = here.view.app(here.name).map(|app| app.build);
        self.defers_until.take_if(|(until, primary)| {
            let is_retaken = here
                .view
                .reports(here.name)
                .any(|(_, it)| it.token.is_some() && Some(it.build) == latest);
            *until <= now || is_retaken || here.stopping || !here.view.is_running(*primary)
        });
        let failure = latest.and_then(|it| Some((it, failed_on(here.view, here.name, it)?)));
        // A node that restarts from an old copy of the registry goes back to an earlier build. Another
        // attempt must then be allowed, or no node would ever prove the latest one.
        self.suspect = failure.or(self.suspect).filter(|(build, node)| {
            here.view
                .report(here.name, *node)
                .is_none_or(|it| it.build >= *build || !it.is_stable())
        });
        if self.activation.deadline().is_some_and(|deadline| deadline <= now) {
            self.drive(Input::Tick, here);
        }
        if !self.activation.is_down() {
            self.build = self.build.max(reinstated_build(here.view, &self.definition).unwrap_or(0));
        }
        let mut duty = self.duty(here);
        self.run_hooks(duty, here);
        if self.hooks.blocks_move() {
            duty = Duty::Run { priority: 0, renews: true };
        }
        if self.awaits_release(here) {
            duty = Duty::Run { priority: 0, renews: false };
        }
        duty = self.reconcile_stop(duty, here);
        if !self.activation.is_down() && !self.activation.is_falling() && self.must_stop(duty, here)
        {
            if self.next_services(duty, here).is_some() {
                self.rewind(here);
            } else {
                self.deactivate(matches!(duty, Duty::Nothing | Duty::GiveWay), here);
                duty = self.reconcile_stop(self.duty(here), here);
            }
        }
        if self.activation.is_rewound() {
            self.reconcile_rewound(duty, here);
        }
        self.reconcile_ring(here);
        if self.activation.is_down() {
            self.reconcile_inactive(duty, here);
        }
        self.publish_report(duty, here);
    }

    fn duty(&self, here: &InstanceContext<'_>) -> Duty {
        if here.stopping || are_last_leaving(here.view, here.name, self.most_up) {
            return Duty::Nothing;
        }
        let now = match self.lock {
            _ if !self.activation.is_down() => Now::AtWork,
            LockState::Holder { .. } | LockState::Ending { .. } => Now::AtWork,
            LockState::Candidate { .. } | LockState::Behind { .. } => Now::Standing,
            LockState::Aside | LockState::Leaving => Now::Apart,
        };
        match duty(here.view, here.name, here.cx.me, now) {
            Duty::Run { priority, renews } if now != Now::AtWork && !self.obstacles.is_empty() => {
                Duty::Run { priority: priority.min(crate::duty::OBSTRUCTED), renews }
            }
            duty => duty,
        }
    }

    /// Returns whether a node that fails its check leaves a lock that it has won to one that passes. That one queues
    /// again when a failure changes its rank, and meanwhile has neither a turn nor a report. If it does not take the
    /// lock now, it cannot.
    fn passes_lock_on(&self, here: &InstanceContext<'_>) -> bool {
        let InstanceContext { view, name, .. } = here;
        let is_better =
            |node| node != here.cx.me && view.is_up(node) && view.obstacles(name, node).is_empty();
        !self.obstacles.is_empty()
            && self.passed_on.is_none_or(|at| at.after_ms(PASS_ON_EVERY_MS) <= here.cx.now)
            && view.table(name).iter().any(|it| is_better(it.0))
    }

    fn run_hooks(&mut self, duty: Duty, here: &mut InstanceContext<'_>) {
        let (view, name, Cx { me, now, .. }) = (here.view, here.name, here.cx);
        let Some(hooks) = view.app(name).and_then(|app| app.definition.hooks.as_ref()) else {
            self.hooks = HookRunner::default();
            return;
        };
        let is_up = self.activation.is_up() && !self.is_spare;
        let others =
            view.reports(name).filter(|(node, it)| *node != me && it.state == State::Ready);
        let obstacle = || {
            let judged = explain(view, name).into_iter().find(|it| it.node == me)?;
            judged.reasons.into_iter().find(|it| it.bars).map(|it| it.text)
        };
        let seen = Observation {
            me,
            now,
            is_up,
            elsewhere: others.filter_map(|(node, it)| Some((it.token?, node))).max(),
            token: if let LockState::Holder { token } = self.lock { token } else { 0 },
            target: view.table(name).first().map(|id| id.0).filter(|_| duty == Duty::GiveWay),
            misplaced: (is_up && view.is_up(me) && !hooks.misplaced.is_empty())
                .then(obstacle)
                .flatten(),
        };
        let due = self.hooks.poll(hooks, seen).into_iter();
        here.out.extend(due.map(|invocation| Event::Hook { app: name.clone(), invocation }));
    }

    /// Returns whether a move, a restart or another version must wait for the release command, which
    /// would otherwise run again on half-migrated data. Only a stop interrupts it.
    fn awaits_release(&self, here: &InstanceContext<'_>) -> bool {
        let releases = here.view.deployments().releases.get(here.name);
        let is_wanted = |app: &App| {
            let is_same = app.definition.release_identity() == self.definition.release_identity();
            app.runs() && (is_same || releases.is_some_and(Releases::is_under_way))
        };
        let step = if self.definition.stack.is_some() { Step::Services } else { Step::Start };
        !self.definition.release.is_empty()
            && self.activation.is_performing(step)
            && !here.stopping
            && here.view.app(here.name).is_some_and(is_wanted)
    }

    fn must_stop(&self, duty: Duty, here: &InstanceContext<'_>) -> bool {
        if matches!(self.lock, LockState::Ending { .. }) {
            return true;
        }
        if self.is_spare && here.view.spare(here.name) != Some(here.cx.me) {
            return !self.awaits_release(here);
        }
        match duty {
            Duty::Nothing | Duty::GiveWay => true,
            Duty::Run { renews, .. } => {
                let mine = here.view.report(here.name, here.cx.me);
                let is_outdated = |app: &App| {
                    // In a rolling update, the next instance is known only once this node's latest
                    // report is in the registry.
                    let is_due = app.definition.mode == Mode::Singleton
                        || mine == self.report.as_ref() && !self.distrusts(app.build, here);
                    app.build != self.build && is_due
                };
                renews && here.view.app(here.name).is_some_and(is_outdated)
            }
        }
    }

    /// Whether a ready program keeps running because the new build has failed somewhere and is stable nowhere.
    fn distrusts(&self, build: u64, here: &InstanceContext<'_>) -> bool {
        bug!(updates_forget_failures => return false);
        let is_suspect = self.suspect.is_some_and(|(suspect, _)| suspect == build);
        // If earlier builds have taken every place, no other node would ever prove this one.
        is_suspect
            && self.activation.is_up()
            && !is_proven(here.view, here.name, build)
            && !is_complete_before(here.view, here.name, build)
    }

    /// Starts deactivation. `for_long` is true if the program will be down for longer than a
    /// restart takes.
    fn deactivate(&mut self, for_long: bool, here: &mut InstanceContext<'_>) {
        let by = match self.lock {
            LockState::Ending { by, .. } => Some(by),
            _ => None,
        };
        // When the lease is ending, other nodes take this node's partitions anyway, and no handover
        // would reach them.
        self.ring.end(for_long && by.is_none());
        self.drive(Input::Command(activation::Command::Down { by }), here);
    }

    /// Advances this node's ring state machine and forwards its requests to the host.
    fn reconcile_ring(&mut self, here: &mut InstanceContext<'_>) {
        let mut orders = VecDeque::new();
        let done = self.ring.reconcile(&self.ring_context(here), &mut orders);
        let app = here.name;
        here.out.extend(orders.into_iter().map(|order| Event::Ring { app: app.clone(), order }));
        if let Err(late) = done {
            self.on_broke(self.program_run, late.to_string(), here);
        }
        if self.ring.is_handover_done()
            && let Some(run) = self.handover_run.take()
        {
            self.on_ended(run, Ok(()), here);
        }
    }

    fn ring_context<'a>(&self, here: &InstanceContext<'a>) -> ring::RingContext<'a> {
        let (me, now, release_ms) = (here.cx.me, here.cx.now, self.definition.stop_within.0);
        ring::RingContext {
            me,
            now,
            view: here.view,
            name: here.name,
            release_ms,
            has_data: self.definition.partition_data.is_some(),
        }
    }

    /// Passes an input to the ring state machine.
    pub(crate) fn ring(&mut self, news: ring::RingInput, here: &mut InstanceContext<'_>) {
        match news {
            ring::RingInput::Answered { run, written } => {
                self.ring.on_answered(run, written, &self.ring_context(here));
            }
            ring::RingInput::Said { run, said } if run == self.program_run => {
                self.ring.on_program_message(said);
            }
            ring::RingInput::Prepared { run, directory, progress } => {
                self.ring.on_progress((run, directory), progress, &self.ring_context(here));
            }
            // Ignore messages from an earlier run of the program.
            ring::RingInput::Said { .. } => {}
        }
    }

    /// Moves a deactivated instance towards its desired state: campaigns, releases the lock, or
    /// starts activation.
    fn reconcile_inactive(&mut self, duty: Duty, here: &mut InstanceContext<'_>) {
        let (Duty::Run { priority, .. }, Some(app)) = (duty, here.view.app(here.name)) else {
            return self.leave(here);
        };
        if self.retries_stop(app, here) {
            return;
        }
        // A failed instance of the new version keeps its build, so that the placer sees the failure.
        let is_held_back =
            |it: &Trial<'_>| it.holds_back(here.cx.me) && self.build < it.update.build;
        let (definition, build) = match Trial::of(here.view, here.name).filter(is_held_back) {
            Some(trial) => (&trial.update.previous, trial.update.previous_build),
            None => (&app.definition, app.build),
        };
        if self.awaits_placer(here) {
            return;
        }
        if self.build != build {
            self.build = build;
            self.health = Health::default();
            self.last_failure.clear();
        }
        if self.health.is_given_up() && self.health.until().is_some() {
            // Release the lock so that other nodes can try.
            return self.leave(here);
        }
        if self.campaign_mode != app.definition.mode && self.lock != LockState::Aside {
            return self.leave(here);
        }
        if self.leaves_for_databases(&app.definition, here) {
            return;
        }
        // A spare leaves the queue first, because its program could not use a lock that it won later.
        self.is_spare = here.view.spare(here.name) == Some(here.cx.me)
            && !matches!(self.lock, LockState::Holder { .. });
        let token = match self.lock {
            _ if app.definition.mode == Mode::Pool => 0,
            LockState::Aside if self.is_spare => 0,
            _ if self.is_spare => return self.leave(here),
            LockState::Holder { .. } if core::mem::take(&mut self.prerequisite_failed) => {
                return self.leave(here);
            }
            LockState::Holder { .. } if self.passes_lock_on(here) => {
                self.passed_on = Some(here.cx.now);
                return self.leave(here);
            }
            LockState::Holder { token } => token,
            LockState::Aside => {
                self.lock = LockState::Candidate { priority, queued: false };
                self.campaign_mode = app.definition.mode;

                let name = match app.definition.mode {
                    Mode::Ring => Key::Ring(here.name.clone(), RingKey::Seat(here.cx.me)),
                    Mode::Singleton | Mode::Pool => Key::App(here.name.clone()),
                };
                let (app, ttl_ms) = (here.name.clone(), self.ttl_ms(here));
                return here.out.push_back(Event::Campaign { app, name, priority, ttl_ms });
            }
            LockState::Candidate { priority: current, .. }
            | LockState::Behind { priority: current }
                if current == priority =>
            {
                return;
            }
            LockState::Leaving => return,
            LockState::Candidate { .. } | LockState::Behind { .. } | LockState::Ending { .. } => {
                return self.leave(here);
            }
        };
        if self.health.until().is_some() || waits_for(here.view, app).is_some() {
            return;
        }
        self.activate(definition, token, here);
    }

    fn activate(&mut self, definition: &Definition, token: u64, here: &mut InstanceContext<'_>) {
        self.definition = Arc::new(definition.clone());
        let way = self.plan_steps(here);
        self.drive(Input::Command(activation::Command::Up { token, way }), here);
    }

    /// Returns the steps of the instance's definition, with the timeouts of a deploy that is trying it.
    fn plan_steps(&mut self, here: &InstanceContext<'_>) -> Vec<Planned> {
        let trial = Trial::of(here.view, here.name).filter(|it| self.build >= it.update.build);
        self.ready_within = trial.and_then(|it| it.update.terms?.ready_within);
        let mut way = self.definition.way();
        for planned in way.iter_mut().filter(|it| it.step == Step::Ready) {
            planned.up_ms = self.ready_within.map_or(planned.up_ms, |within| within.0);
        }
        way
    }

    /// Returns whether a spare node of an aborted update starts nothing yet. The placer is about to
    /// drop it, unless the nodes with the proven version have become ineligible.
    fn awaits_placer(&mut self, here: &InstanceContext<'_>) -> bool {
        bug!(spares_start_the_old_version => return false);
        if !is_surplus(here.view, here.name, here.cx.me, self.build) {
            return false;
        }
        if self.surplus_build.replace(self.build) != Some(self.build) {
            self.health.pause(here.cx.now.after_ms(PLACER_MS));
        }
        self.health.until().is_some()
    }

    /// Returns whether the node stays out of the election because the databases have changed.
    /// Reopened replicas need a new fencing token, and a new database must exist before the start.
    fn leaves_for_databases(
        &mut self,
        definition: &Definition,
        here: &mut InstanceContext<'_>,
    ) -> bool {
        if self.known_databases == definition.database {
            return self.defers_until.is_some();
        }
        let (view, name) = (here.view, here.name);
        let earlier = core::mem::replace(&mut self.known_databases, definition.database.clone());
        // The primary may already have released the lock.
        let primaries = earlier
            .keys()
            .filter_map(|it| view.synced(name, it))
            .map(|it| (it.token, it.primary.0));
        let holders = view.reports(name).filter_map(|(node, it)| Some((it.token?, node)));
        let primary = primaries
            .chain(holders)
            .max()
            .filter(|(_, node)| *node != here.cx.me && view.is_up(*node));
        self.defers_until =
            primary.map(|(_, it)| (here.cx.now.after_ms(definition.stop_within.0 + RETAKE_MS), it));
        self.leave(here);
        self.defers_until.is_some() || self.lock != LockState::Aside
    }

    fn ttl_ms(&self, here: &InstanceContext<'_>) -> u64 {
        here.view.app(here.name).map_or(self.definition.ttl.0, |app| app.definition.ttl.0)
    }

    /// Releases the lock or leaves its queue. The instance must already be deactivated.
    fn leave(&mut self, here: &mut InstanceContext<'_>) {
        if !matches!(self.lock, LockState::Aside | LockState::Leaving) && !self.has_unsaved_data() {
            self.release(here);
        }
    }

    fn release(&mut self, here: &mut InstanceContext<'_>) {
        self.lock = LockState::Leaving;
        self.ring.leave();
        here.out.push_back(Event::Leave { app: here.name.clone() });
    }

    /// Handles a change in the campaign for the lock.
    pub(crate) fn on_office(&mut self, now: Time, news: Office) {
        self.lock = match (self.lock, news) {
            (LockState::Candidate { priority, .. }, Office::Behind) => {
                LockState::Behind { priority }
            }
            (
                LockState::Candidate { priority, .. } | LockState::Behind { priority },
                Office::Queued,
            ) => LockState::Candidate { priority, queued: true },
            (LockState::Candidate { .. } | LockState::Behind { .. }, Office::Won { token }) => {
                self.prerequisite_failed = false;
                LockState::Holder { token }
            }
            (
                LockState::Holder { token },
                Office::Ending { within_ms } | Office::Lapsing { within_ms },
            ) => {
                let is_lapsing = matches!(news, Office::Lapsing { .. });
                LockState::Ending { token, by: now.after_ms(within_ms), is_lapsing }
            }
            (_, Office::Left) => LockState::Aside,
            // Ignore updates about a campaign that has since been abandoned.
            (unchanged, _) => unchanged,
        };
    }
}

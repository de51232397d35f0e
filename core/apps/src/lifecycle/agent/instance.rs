//! One application on one node: compares the desired state from [`desired_state`](crate::lifecycle::desired_state) with the
//! actual state and takes the next action.
//!
//! Reconciliation is level-triggered. An instance remembers no intentions and recomputes the
//! desired state at every step, so updates may arrive in any order or be missed.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::{Cx, Input, Machine, NodeId, Time, earliest};

use super::Event;
use crate::activation::{self, Activation, Step};
use crate::data::replicas::are_last_leaving;
use crate::definition::hooks::HookRunner;
use crate::definition::release::Releases;
use crate::definition::{Database, Definition};
use crate::lifecycle::desired_state::{Duty, Now, duty, failed_on, is_complete_before, is_proven};
use crate::lifecycle::gathering::Gathering;
use crate::lifecycle::health::Health;
use crate::lifecycle::starts::Starts;
use crate::record::{App, Report, State, View};
use crate::ring::Ring;
use crate::service::checks::Monitor;
use crate::stack::health::Status;
use crate::update::reinstated_build;
use crate::values::{Mode, Name, Span};
use lock::LockState;
use stop::Stopping;

mod hooks;
mod lock;
mod partitions;
mod report;
mod services;
mod start;
mod steps;
mod stop;

/// A node's state for one application.
#[derive(Clone, Debug)]
pub(crate) struct Instance {
    activation: Activation,
    health: Health,
    /// Invariant: the node waits for the lock, or releases it, only while the activation is down.
    lock: LockState,
    /// The application's mode when the node campaigned. Each mode uses a different lock, or none.
    /// Invariant: it is not [`Mode::Pool`], unless `lock` is `Aside`.
    campaign_mode: Mode,
    /// The databases for which the node campaigns.
    known_databases: BTreeMap<Name, Database>,
    /// Until when this standby leaves the lock to which primary, after the databases have changed.
    defers_until: Option<(Time, quorate_machine::NodeId)>,
    /// Whether this standby has passed the lock on, and stays out of its queue while the nodes gather.
    awaits_first: bool,
    /// Whether only the pace of this node's starts keeps the program from starting.
    pub(super) awaits_turn: bool,
    /// The build number that the instance is starting or last started.
    build: u64,
    definition: Arc<Definition>,
    /// Whether the instance is a singleton's spare, which runs without the lock.
    is_spare: bool,
    /// The time in which a deploy requires the program to be ready, if that is not `start_within`.
    ready_within: Option<Span>,
    /// The ID of the operation that started the program. Invariant: 0 while the activation is down.
    program_run: u64,
    /// The ID of the operation that last started a stack's services.
    services_run: u64,
    /// Whether they have failed since. Invariant: false while the activation is down.
    have_services_failed: bool,
    services: Vec<Status>,
    /// The ID of the operation that assigned the virtual IP. Invariant: 0 while the activation is down.
    address_run: u64,
    /// The failure that caused the deactivation in progress, if any.
    /// Invariant: `None` while the activation is down.
    failure: Option<String>,
    /// The reason for the most recent failure.
    last_failure: String,
    /// Until when a standby reports that failure.
    failure_expires: Option<Time>,
    /// Why the last health check of the current program failed, if it did.
    check_error: Option<String>,
    /// When the ready program will count as stable. Invariant: `None` while the activation is down.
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

/// The context that the agent passes to an instance.
pub(crate) struct InstanceContext<'a> {
    pub(crate) cx: Cx,
    pub(crate) view: &'a View,
    pub(crate) name: &'a Name,
    /// Whether the node is shutting down.
    pub(crate) stopping: bool,
    pub(crate) gathering: &'a Gathering,
    pub(crate) starts: &'a mut Starts,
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
            awaits_first: false,
            awaits_turn: false,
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

    /// Asserts what holds between the agent's steps.
    pub(super) fn check_invariants(&self) {
        self.activation.check();
        invariant!(
            self.lock == LockState::Aside || self.campaign_mode != Mode::Pool,
            "a pool has no lock"
        );

        if self.activation.is_down() {
            invariant!(self.program_run == 0, "the exit of an earlier program is ignored");
            invariant!(self.address_run == 0, "the loss of an earlier address is ignored");
            invariant!(self.failure.is_none(), "a failure is counted when its run ends");
            invariant!(!self.have_services_failed, "failed services end with their program");
            invariant!(self.probation.is_none(), "a probation ends with its program");
        } else {
            // A pool's instance and a spare run without the lock.
            invariant!(
                matches!(
                    self.lock,
                    LockState::Holder { .. } | LockState::Ending { .. } | LockState::Aside
                ),
                "a node neither waits for the lock nor releases it while its program may run"
            );
        }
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
        self.awaits_turn = false;
        self.awaits_first =
            self.awaits_first && here.gathering.defers(here.view, here.name, here.cx.me);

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

        // A hook, a release command or an unfinished stop may override the duty, in that order.
        let mut duty = self.duty(here);
        self.run_hooks(duty, here);
        if self.hooks.blocks_move() {
            duty = Duty::Run { priority: 0, renews: true };
        }
        if self.awaits_release(here) {
            duty = Duty::Run { priority: 0, renews: false };
        }
        duty = self.reconcile_stop(duty, here);

        // Each of these steps can complete at once, and the next one then continues from there.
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
                Duty::Run {
                    priority: priority.min(crate::lifecycle::desired_state::OBSTRUCTED),
                    renews,
                }
            }
            duty => duty,
        }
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
}

//! The agent: one state machine for all of a node's work on applications.
//!
//! The agent's host watches the registry, campaigns for locks, performs and undoes steps, and
//! reports the results. The agent persists no records. After a crash it reloads the desired state
//! from the registry, and the watchdogs have already stopped the programs.
//!
//! **Placement.** On the node that holds the [`PLACER`](crate::record::PLACER) lock, the host
//! notifies the agent once the view contains all earlier writes. From then on the agent replans
//! after every change and requests writes of the placement tables that differ. The writes carry the
//! fencing token, so a placer that has been replaced cannot write.
//!
//! **Idle nodes.** While no application is defined, the node does not campaign and holds no lease.
//! It only watches the registry ([`Event::TakePart`]).

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time, earliest};

use crate::activation::Step;
use crate::activation::stop::Progress;
use crate::definition::Definition;
use crate::definition::hooks::{HookRunner, Invocation};
use crate::lifecycle::gathering::Gathering;
use crate::lifecycle::starts::Starts;
use crate::placement::plan_at;
use crate::placement::rate_limit::Pace;
use crate::record::stop::Stop;
use crate::record::{Key, Report, Table, View};
use crate::ring;
use crate::values::Name;
use instance::{Instance, InstanceContext};

mod instance;

/// Maximum interval, in milliseconds, between checks of a maintenance window that a move is waiting
/// for.
const WINDOW_MS: u64 = 3_600_000;

/// A registry key and its current value, or `None` if the key does not exist.
pub type Entry = (Vec<u8>, Option<Vec<u8>>);

/// A change in this node's campaign for a singleton's lock, or for its membership lock in a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Office {
    /// The node is not campaigning yet, because its database replica is missing commits.
    Behind,
    /// The node is queued for the lock.
    Queued,
    /// The node holds the lock.
    Won {
        /// The fencing token of the grant.
        token: u64,
    },
    /// The lock must be released soon, as when a handover was requested.
    Ending {
        /// The time remaining, in milliseconds.
        within_ms: u64,
    },
    /// The node has released the lock or left its queue, or has left either to expire with the
    /// lease.
    Left,
    /// Like `Ending`, because lease renewals are unanswered or the node's commits make no progress.
    Lapsing {
        /// The time remaining, in milliseconds.
        within_ms: u64,
    },
}

/// A command from the host to the agent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// The complete contents of the registry, which replace the view.
    Loaded(Vec<Entry>),
    /// Changes to the registry, in order.
    Changed(Vec<Entry>),
    /// This node has become the placer with the given fencing token, or (`None`) is no longer the
    /// placer.
    Placer(Option<u64>),
    /// Reports whether the requested placement tables were written.
    Placed(bool),
    /// A change in the campaign for an application's lock.
    Office {
        /// The application's name.
        app: Name,
        /// The new state of the campaign.
        news: Office,
    },
    /// Reports that a requested operation has finished.
    Ended {
        /// The application's name.
        app: Name,
        /// The ID of the operation that finished.
        run: u64,
        /// Success, or the reason for the failure.
        result: Result<(), String>,
    },
    /// A program has exited unexpectedly, or its virtual IP could not be retained.
    Broke {
        /// The application's name.
        app: Name,
        /// The ID of the operation that started the program or assigned the virtual IP.
        run: u64,
        /// A description of the failure.
        why: String,
    },
    /// The result of a health check, during the start or later.
    Asked {
        /// The application's name.
        app: Name,
        /// The ID of the operation that started the program.
        run: u64,
        /// Success, or the reason why the health check failed.
        answer: Result<(), String>,
    },
    /// An input for this node's state machine in a ring.
    Ring {
        /// The ring application's name.
        app: Name,
        /// The input to deliver.
        news: ring::RingInput,
    },
    /// The node is shutting down: stop all instances gracefully.
    Stop,
    /// The result of a named health check of a ready program.
    Checked {
        /// The application's name.
        app: Name,
        /// The ID of the operation that started the program.
        run: u64,
        /// The check's name.
        check: Name,
        /// Success, or the reason why the check failed.
        result: Result<(), String>,
    },
    /// A hook has exited or timed out.
    HookEnded {
        /// The application's name.
        app: Name,
        /// The request to run the hook.
        invocation: Invocation,
        /// Success, or the reason for the failure.
        result: Result<(), String>,
    },
    /// The host has checked whether the program could start on this node.
    Inspected {
        /// The application's name.
        app: Name,
        /// What would prevent that.
        obstacles: Vec<String>,
    },
    /// The host has searched a running program's artifact for data.
    WroteToArtifact {
        /// The application's name.
        app: Name,
        /// A file that the program has written there, if any.
        file: Option<String>,
    },
    /// Reports on an undo that saves a program's data. The first report lifts the undo's timeout.
    Stopping {
        /// The application's name.
        app: Name,
        /// The ID of the undo operation.
        run: u64,
        /// What has happened.
        progress: Progress,
    },
    /// Like `Stop`, but without waiting for the programs or their data.
    ForceStop,
    /// The status of a stack's services has changed.
    Services {
        /// The application's name.
        app: Name,
        /// The ID of the operation that started the program.
        run: u64,
        /// The status of each service that has a container.
        services: Vec<crate::stack::health::Status>,
    },
    /// The cluster has answered a write or a renewal, which shows how busy the machines are.
    Answered {
        /// When the request was sent.
        sent: Time,
    },
    /// The view is current for the first time since the node started.
    Returned {
        /// How long a node's reports outlast it, in milliseconds.
        presence_ttl_ms: u64,
    },
}

/// A request from the agent to its host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Starts (`true`) or stops participation, as applications come to exist or are all removed. A
    /// participating node announces that it is up and campaigns for the placer's lock.
    TakePart(bool),
    /// Asks the host to write or delete placement tables, and then to reply with
    /// [`Command::Placed`].
    Place {
        /// The fencing token of the placer's lock.
        token: u64,
        /// The new table of each affected application, or `None` to delete it.
        tables: BTreeMap<Name, Option<Table>>,
    },
    /// Asks the host to publish an instance's status in the registry for as long as the node is up.
    Report {
        /// The application's name.
        app: Name,
        /// The status, or `None` to delete the published one.
        report: Option<Report>,
    },
    /// Asks the host to campaign for an application's lock until [`Event::Leave`].
    Campaign {
        /// The application's name.
        app: Name,
        /// The lock: the singleton's lock, or this node's membership lock in a ring.
        name: Key,
        /// This node's priority among the queued candidates.
        priority: u8,
        /// The lease's time-to-live, in milliseconds.
        ttl_ms: u64,
    },
    /// Asks the host to release the lock or leave its queue, and then to reply with
    /// [`Office::Left`].
    Leave {
        /// The application's name.
        app: Name,
    },
    /// Asks the host to perform an activation step.
    Do {
        /// The application's name.
        app: Name,
        /// The ID of this operation.
        run: u64,
        /// The step to perform.
        step: Step,
        /// The lock's fencing token, or 0 for a pool, which has no lock.
        token: u64,
        /// The definition of the application being activated.
        definition: Arc<Definition>,
    },
    /// Asks the host to undo a step, which may have been performed fully, partly or not at all.
    Undo {
        /// The application's name.
        app: Name,
        /// The ID of this operation.
        run: u64,
        /// The step to undo.
        step: Step,
    },
    /// Asks the host to cancel a step in progress.
    Cancel {
        /// The application's name.
        app: Name,
        /// The ID of the operation to cancel.
        run: u64,
    },
    /// Asks the host to complete an undo operation by force.
    Halt {
        /// The application's name.
        app: Name,
        /// The ID of the undo operation.
        run: u64,
    },
    /// A request from this node's state machine in a ring.
    Ring {
        /// The ring application's name.
        app: Name,
        /// The request for the host to carry out.
        order: ring::Order,
    },
    /// Asks the host to run a hook of the latest definition, and then to reply with
    /// [`Command::HookEnded`].
    Hook {
        /// The application's name.
        app: Name,
        /// The hook and its arguments.
        invocation: Invocation,
    },
    /// Asks the host to write the record of a stop to the registry, where it outlasts the node.
    RecordStop {
        /// The application's name.
        app: Name,
        /// The node on which the program was stopped.
        node: NodeId,
        /// The record, or `None` to delete it.
        stop: Option<Stop>,
    },
}

/// The state machine for a node's work on applications. See the [module](self).
#[derive(Clone, Debug, Default)]
pub struct Agent {
    view: View,
    /// Whether the view has changed since it was last scanned for new instances.
    view_changed: bool,
    /// Invariant: none is finished.
    instances: SortedMap<Name, Instance>,
    /// The hooks of stopped applications, which may still owe an `after_move`.
    /// Invariant: none of these applications has an instance.
    paused_hooks: SortedMap<Name, HookRunner>,
    /// Invariant: it is set exactly if an application is defined and the node is not `stopping`.
    takes_part: bool,
    stopping: bool,
    placing: Option<PlacerState>,
    starts: Starts,
    gathering: Gathering,
}

#[derive(Clone, Debug)]
struct PlacerState {
    token: u64,
    pace: Pace,
    /// Table writes that have been requested but not yet confirmed. Invariant: the map is not empty.
    pending_tables: Option<BTreeMap<Name, Option<Table>>>,
    /// Whether anything has changed since the last plan.
    needs_plan: bool,
    /// When the next wait ends, for a maintenance window or for a missing node.
    replan_at: Option<Time>,
}

impl PlacerState {
    fn new(token: u64, now: Time) -> PlacerState {
        let pace = Pace::begin(now);
        PlacerState { token, pace, pending_tables: None, needs_plan: true, replan_at: None }
    }

    /// Returns the next time at which more moves may be allowed.
    fn deadline(&self) -> Option<Time> {
        earliest(self.pace.deadline(), self.replan_at)
    }
}

impl Agent {
    /// Returns this node's view of the registry, which may be stale.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns whether this node decides where applications run.
    #[must_use]
    pub fn is_placer(&self) -> bool {
        self.placing.is_some()
    }

    /// Returns whether no instance is left that needs a graceful stop.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.instances.is_empty()
    }

    /// Returns whether this node holds an application's lock, and waits for its turn to start the program.
    #[must_use]
    pub fn awaits_turn(&self, name: &Name) -> bool {
        self.instances.get(name).is_some_and(|it| it.awaits_turn)
    }

    fn apply_entries(&mut self, now: Time, entries: Vec<Entry>) {
        let mut disturbed = false;
        for (key, value) in entries {
            let up_before = self.view.up.len();
            self.view.take(&key, value.as_deref());
            disturbed |= self.view.up.len() != up_before;
        }

        if let Some(placing) = &mut self.placing {
            placing.needs_plan = true;
            if disturbed {
                placing.pace.disturbed(now);
            }
        }
        self.view_changed = true;
    }

    fn load(&mut self, now: Time, entries: Vec<Entry>) {
        let mut old_view = core::mem::take(&mut self.view);
        bug!(reloaded_views_keep_what_is_gone => self.view = old_view.clone());
        self.apply_entries(now, entries);

        // If a newer version wrote a definition that cannot be decoded, retain the previous one.
        old_view.apps.retain(|name, _| self.view.is_unread(name));
        self.view.apps.append(&mut old_view.apps);
    }

    fn on_command(&mut self, cx: Cx, command: Command, out: &mut VecDeque<Event>) {
        let now = cx.now;
        match command {
            Command::Loaded(entries) => self.load(now, entries),
            Command::Changed(entries) => self.apply_entries(now, entries),
            Command::Placer(token) => {
                let same = self.placing.as_ref().map(|placing| placing.token) == token;
                if !same {
                    self.placing = token.map(|token| PlacerState::new(token, now));
                }
            }
            Command::Placed(done) => self.on_placed(done),
            Command::Office { app, news } => {
                if let Some(instance) = self.instances.get_mut(&app) {
                    instance.on_office(now, news);
                }
            }
            Command::Ended { app, run, result } => {
                self.with_instance(cx, &app, out, |instance, here| {
                    instance.on_ended(run, result, here);
                });
            }
            Command::Broke { app, run, why } => {
                self.with_instance(cx, &app, out, |instance, here| {
                    instance.on_broke(run, why, here);
                });
            }
            Command::Asked { app, run, answer } => {
                self.with_instance(cx, &app, out, |instance, here| {
                    instance.on_health_check(run, answer, here);
                });
            }
            Command::Ring { app, news } => {
                self.with_instance(cx, &app, out, |instance, here| instance.ring(news, here));
            }
            Command::Checked { app, run, check, result } => {
                self.with_instance(cx, &app, out, |it, here| {
                    it.on_named_check(run, &check, result, here);
                });
            }
            Command::HookEnded { app, invocation, result } => {
                self.with_instance(cx, &app, out, |it, _| {
                    it.hooks.on_result(now, &invocation, result);
                });
            }
            Command::Inspected { app, obstacles } => {
                self.with_instance(cx, &app, out, |it, _| it.obstacles = obstacles);
            }
            Command::WroteToArtifact { app, file } => {
                self.with_instance(cx, &app, out, |it, _| it.in_artifact = file);
            }
            Command::Stopping { app, run, progress } => {
                self.with_instance(cx, &app, out, |it, here| it.on_stopping(run, progress, here));
            }
            Command::Services { app, run, services } => {
                self.with_instance(cx, &app, out, |it, _| it.on_services(run, services));
            }
            Command::Answered { sent } => self.starts.on_answer(sent, now),
            Command::Returned { presence_ttl_ms } => {
                self.gathering = Gathering::begin(&self.view, now, presence_ttl_ms);
            }
            Command::Stop => self.stopping = true,
            Command::ForceStop => {
                self.stopping = true;
                self.instances.values_mut().for_each(Instance::force_all_stops);
            }
        }
    }

    fn on_placed(&mut self, done: bool) {
        let Some(placing) = &mut self.placing else { return };
        placing.needs_plan = true;

        // The next plan must see these tables, even if the watch has not reported them yet.
        bug!(unwritten_tables_count_as_written => let done = true);
        let tables = placing.pending_tables.take().filter(|_| done).unwrap_or_default();
        for (name, table) in tables {
            match table {
                Some(table) => drop(self.view.tables.insert(name, table)),
                None => drop(self.view.tables.remove(&name)),
            }
        }
        self.view_changed = true;
    }

    fn with_instance(
        &mut self,
        cx: Cx,
        name: &Name,
        out: &mut VecDeque<Event>,
        act: impl FnOnce(&mut Instance, &mut InstanceContext<'_>),
    ) {
        let (view, stopping, gathering) = (&self.view, self.stopping, &self.gathering);
        if let Some(instance) = self.instances.get_mut(name) {
            let starts = &mut self.starts;
            act(
                instance,
                &mut InstanceContext { cx, view, name, stopping, gathering, starts, out },
            );
        }
    }

    /// Creates instances for newly assigned applications, reconciles every instance, and drops
    /// those that are finished.
    fn reconcile(&mut self, cx: Cx, out: &mut VecDeque<Event>) {
        if core::mem::take(&mut self.view_changed) && !self.stopping {
            for (name, app) in &self.view.apps {
                if app.runs()
                    && self.view.tables.get(name).is_some_and(|it| it.position(cx.me).is_some())
                {
                    let new = || Instance::new(&app.definition);
                    let instance = self.instances.entry(name.clone()).or_insert_with(new);
                    if let Some(hooks) = self.paused_hooks.remove(name) {
                        instance.hooks = hooks;
                    }
                }
            }
            self.paused_hooks.retain(|name, _| self.view.apps.contains_key(name));
        }

        if self.gathering.update(&self.view, cx.now)
            && let Some(placing) = &mut self.placing
        {
            placing.needs_plan = true;
        }

        let (view, stopping, gathering) = (&self.view, self.stopping, &self.gathering);
        self.instances.retain(|name, instance| {
            let (starts, out) = (&mut self.starts, &mut *out);
            instance.reconcile(&mut InstanceContext {
                cx,
                view,
                name,
                stopping,
                gathering,
                starts,
                out,
            });
            if instance.is_finished() && view.app(name).is_some_and(|app| app.stopped) {
                self.paused_hooks.insert(name.clone(), core::mem::take(&mut instance.hooks));
            }
            !instance.is_finished()
        });

        let takes_part = !self.stopping && !self.view.apps.is_empty();
        if takes_part != self.takes_part {
            self.takes_part = takes_part;
            out.push_back(Event::TakePart(takes_part));
        }
    }

    /// Asserts what holds between steps.
    fn check_invariants(&self) {
        let has_work = !self.stopping && !self.view.apps.is_empty();
        invariant!(self.takes_part == has_work, "the node takes part while it has work");

        let pending = self.placing.as_ref().and_then(|placing| placing.pending_tables.as_ref());
        invariant!(pending.is_none_or(|tables| !tables.is_empty()), "an empty plan is not written");

        for (name, instance) in &self.instances {
            invariant!(!instance.is_finished(), "a finished instance is dropped");
            invariant!(!self.paused_hooks.contains_key(name), "an instance takes its hooks back");
            instance.check_invariants();
        }
    }

    /// Plans the placement, if this node is the placer and something has changed or a timer is due.
    fn place(&mut self, cx: Cx, out: &mut VecDeque<Event>) {
        let now = cx.now;
        let Some(placing) = self.placing.as_mut().filter(|_| !self.stopping) else { return };
        let due = placing.deadline().is_some_and(|deadline| deadline <= now);
        if placing.pending_tables.is_some() || !(placing.needs_plan || due) {
            return;
        }

        placing.needs_plan = false;
        let allowance = placing.pace.allowance(now);
        let mut plan = plan_at(&self.view, allowance, cx.wall);

        let opens_ms = plan.opens_ms;
        bug!(far_windows_set_no_timer => let opens_ms = opens_ms.filter(|ms| *ms <= WINDOW_MS));
        // Cap the wait, because the wall clock may be adjusted in the meantime.
        placing.replan_at = opens_ms.map(|ms| now.after_ms(ms.min(WINDOW_MS)));

        plan.tables.retain(|name, _| {
            let kept_until = self.gathering.keeps_table(&self.view, name, now);
            placing.replan_at = earliest(placing.replan_at, kept_until);
            kept_until.is_none()
        });

        placing.pace.planned(&plan);
        if !plan.tables.is_empty() {
            placing.pending_tables = Some(plan.tables.clone());
            out.push_back(Event::Place { token: placing.token, tables: plan.tables });
        }
    }
}

impl Machine for Agent {
    type Message = Never;
    type Record = Never;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Never) {
        match record {}
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let mut out = VecDeque::new();
        match input {
            Input::Command(command) => self.on_command(cx, command, &mut out),
            Input::Message { message, .. } => match message {},
            Input::Start | Input::Tick | Input::Link { .. } => {}
        }

        self.reconcile(cx, &mut out);
        self.place(cx, &mut out);
        if quorate_machine::invariant::IS_CHECKED {
            self.check_invariants();
        }

        out.into_iter().for_each(|event| fx.emit(event));
    }

    fn deadline(&self) -> Option<Time> {
        let placing = self
            .placing
            .as_ref()
            .filter(|placing| placing.pending_tables.is_none() && !self.stopping);
        let pace = placing.and_then(PlacerState::deadline);
        let turn =
            self.starts.next_turn().filter(|_| self.instances.values().any(|it| it.awaits_turn));
        let first = earliest(earliest(pace, turn), self.gathering.deadline());
        self.instances.values().fold(first, |first, one| earliest(first, one.deadline()))
    }
}

//! A running cluster and its event loop.
//!
//! The loop takes the earliest scheduled event. If that is an input, the machine handles it and
//! runs its self-check. Its effects are then performed in order, its timer is re-armed, and the
//! system's invariant is checked. A run is single-threaded.
//!
//! **The host contract** (see `quorate_machine`): `persist` appends to the node's log. `send` and
//! `emit` are tagged with the current log length, and wait until the simulated disk has made that
//! much durable. `send_now` and `emit_now` take effect immediately.
//!
//! **Two phases.** Faults are injected until [`Run::active`]. Then the core nodes
//! ([`System::core`]) are healed. Outside the core, active faults persist, but no new ones start.
//! The cluster must then converge within [`Run::settle_us`], unless [`System::excuse`] gives a
//! reason why it cannot. Operations may be scheduled after the heal, and convergence is checked
//! only after the last one.
//!
//! **Panics** in a machine or a hook fail the run. One handler around the whole loop catches them,
//! at no cost per step, and attributes them to the node that was executing.

use core::fmt;
use core::hash::Hash;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use quorate_machine::limits::SmallLimits;
use quorate_machine::{Cx, Input, Machine, NodeId, Time};

use crate::SimTime;
use crate::active_faults::ActiveFaults;
use crate::disk::Loses;
use crate::effects::Effect;
use crate::network::Arrival;
use crate::panics::quiet;
use crate::queue::Due;
use crate::recording::About;
use crate::schedule::{Action, Fork, Run};
use crate::shared::Shared;
use crate::step_kinds::kind_of_step;
use crate::system::{Event, HostCx, Message, System, View};
use crate::trace::{Participants, What};
use crate::violation::{LIMITS, report};
use crate::world::{FIRST_START_US, PendingEffect, World};

pub use crate::outcome::{Failure, FailureKind, Outcome};

/// Delay before a process that stopped on a full disk is restarted, in microseconds.
const SUPERVISED_RESTART_US: u64 = 1_000_000;

/// Returns the failure report for a machine whose deadline is still due after a tick.
#[cold]
pub(crate) fn stuck_timer(node: usize, deadline: Time, now: Time) -> String {
    report(
        &"a tick must move the deadline into the future, or the timer would fire forever",
        &format!("no deadline, or one after the current time, {now:?}"),
        &format!("the deadline of node {node} is {deadline:?}"),
    )
}

/// The restart that follows the first convergence.
#[derive(Clone, Debug)]
pub(crate) struct FinalRestart {
    pub(crate) node: usize,
    pub(crate) before: Vec<(&'static str, String)>,
}

/// A running cluster. A clone continues identically unless it is given different inputs.
/// [`fork`](Sim::fork) is a cheaper way to clone.
#[derive(Clone)]
pub struct Sim<S: System> {
    /// The system under test, including the state that its hooks have accumulated.
    pub system: S,
    pub(crate) world: World<S::Machine>,
    pub(crate) run: Arc<Run<S::Op>>,
    pub(crate) active_faults: ActiveFaults,
    pub(crate) last_action: u64,
    pub(crate) done: bool,
    /// The time and schedule index of each action that took effect (`None` for a restart). Recorded
    /// only for pair coverage.
    pub(crate) effective_actions: Option<Vec<(SimTime, Option<u32>)>>,
    /// Number of the run's forks applied so far. `next_fork` is the step of the next one.
    forks_taken: usize,
    next_fork: u64,
    pub(crate) limits: Option<SmallLimits>,
    /// The node and the kind of the last step. Computed only once a search has set it.
    pub(crate) last_step: Option<(usize, u64)>,
    pub(crate) final_restart: Option<FinalRestart>,
}

impl<S: System> fmt::Debug for Sim<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let world = &self.world;
        f.debug_struct("Sim")
            .field("seed", &self.run.seed)
            .field("now", &SimTime(world.now))
            .field("steps", &world.steps)
            .field("failure", &world.failure)
            .finish_non_exhaustive()
    }
}

impl<S: System> Sim<S> {
    /// Creates a cluster, positioned before its first event. With `record`, every event is stored
    /// in [`Outcome::trace`].
    ///
    /// # Panics
    /// If [`System::leave_out`] rejects one of the nodes in [`Run::absent`].
    #[must_use]
    pub fn new(mut system: S, run: Run<S::Op>, record: bool) -> Sim<S> {
        for &node in &run.absent {
            assert!(system.leave_out(node), "node {node} cannot be removed from this system");
        }
        let ids: Vec<NodeId> = (0..system.nodes()).map(|node| system.id(node)).collect();
        let mut world = World::new(&ids, system.dials(), &run, record);
        for (index, (at, _)) in run.schedule.iter().enumerate() {
            world.queue.push(at.0, Due::Action { index: index as u32 });
        }
        for node in 0..world.nodes.len() {
            // Start before the end of the range, so that an action scheduled exactly at its end
            // follows every start.
            let at = world.nodes[node].rng.within(FIRST_START_US).min(FIRST_START_US.max - 1);
            world.queue.push(at, Due::Start { node: node as u16, life: 0 });
        }
        world.queue.push(run.active.0, Due::Heal);
        let last_action = run.schedule.iter().map(|(at, _)| at.0).max().unwrap_or(0);
        let next_fork = run.forks.first().map_or(u64::MAX, |fork| fork.step);
        let (run, holding) = (Arc::new(run), ActiveFaults::default());
        let (done, struck, forks_taken) = (false, None, 0);
        Sim {
            system,
            world,
            run,
            active_faults: holding,
            last_action,
            done,
            effective_actions: struck,
            forks_taken,
            next_fork,
            limits: None,
            last_step: None,
            final_restart: None,
        }
    }

    /// Returns a clone that shares its machines with this run. A machine is copied when either run
    /// first steps it.
    #[must_use]
    pub fn fork(&mut self) -> Sim<S> {
        for node in &mut self.world.nodes {
            node.machine = node.machine.take().map(Shared::shared);
        }
        self.clone()
    }

    /// Applies the next of the run's forks.
    #[cold]
    fn take_fork(&mut self) {
        let run = Arc::clone(&self.run);
        if let Some(Fork { reseed, added, .. }) = run.forks.get(self.forks_taken) {
            self.reseed(*reseed);
            added.iter().for_each(|(at, action)| self.add(*at, action.clone()));
        }
        self.forks_taken += 1;
        self.next_fork = run.forks.get(self.forks_taken).map_or(u64::MAX, |fork| fork.step);
    }

    /// Records [`System::describe`] after every step from now on, for [`Outcome::states`].
    ///
    /// # Panics
    /// If the run does not record its events, to which the states refer.
    pub fn keep_states(&mut self) {
        assert!(
            self.world.trace.recorded.is_some(),
            "states can be recorded only in a run that records its events"
        );
        self.world.states = Some(Box::default());
    }

    #[cold]
    fn record_state(&mut self, node: usize) {
        let lines = self.system.describe(node, &View { world: &self.world });
        let step = self.world.trace.in_flight.step();
        if let Some(states) = &mut self.world.states {
            states.record(step, node, &lines);
        }
    }

    /// Returns a read-only view of the cluster.
    #[must_use]
    pub fn view(&self) -> View<'_, S> {
        View { world: &self.world }
    }

    /// Returns the run's conditions and schedule.
    #[must_use]
    pub fn plan(&self) -> &Run<S::Op> {
        &self.run
    }

    /// Returns whether the run has ended, successfully or not.
    #[must_use]
    pub fn done(&self) -> bool {
        self.done || self.world.failure.is_some()
    }

    /// Returns the run's failure, if it has failed.
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        self.world.failure.as_ref()
    }

    /// Returns the hash of all events so far.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.world.trace.hash()
    }

    /// Runs until simulated time `until`, or until the run ends.
    pub fn advance(&mut self, until: SimTime) {
        self.run_while(until, &mut |_| true);
        if !self.done() {
            self.world.now = self.world.now.max(until.0);
        }
    }

    /// Runs until the total number of machine steps reaches `steps`, or the run ends. It may
    /// overshoot by two, because one event can cause three steps: link down, link up, and the
    /// message that revealed the new connection.
    pub fn advance_to_step(&mut self, steps: u64) {
        self.run_while(SimTime(u64::MAX), &mut |sim| sim.world.steps < steps);
    }

    /// Runs until `stop`, which is called after each event, returns true, or until the run ends.
    pub fn advance_until(&mut self, mut stop: impl FnMut(&View<'_, S>) -> bool) {
        let mut has_started = false;
        self.run_while(SimTime(u64::MAX), &mut |sim| {
            !core::mem::replace(&mut has_started, true) || !stop(&sim.view())
        });
    }

    /// Runs to the end and returns the outcome.
    #[must_use]
    pub fn finish(mut self) -> Outcome {
        self.run_while(SimTime(u64::MAX), &mut |_| true);
        self.world.outcome(self.run.seed)
    }

    /// Processes events up to simulated time `until`, as long as `wanted` returns true.
    ///
    /// A panic becomes the run's failure. All callers share this loop, so that it is compiled once
    /// per system.
    pub(crate) fn run_while(&mut self, until: SimTime, wanted: &mut dyn FnMut(&Self) -> bool) {
        if self.done() {
            return;
        }
        let Some(mut limits) = self.limits.take() else { return self.run_events(until, wanted) };
        limits.apply(&mut || self.run_events(until, wanted));
        if let Some(failure) = &mut self.world.failure {
            failure.reason += &format!("{LIMITS}{limits}");
        }
        self.limits = Some(limits);
    }

    fn run_events(&mut self, until: SimTime, wanted: &mut dyn FnMut(&Self) -> bool) {
        let body = AssertUnwindSafe(|| while !self.done() && wanted(self) && self.next(until.0) {});
        if let Err(message) = quiet(|| catch_unwind(body)) {
            self.world.sink.0.clear();
            self.fail(self.world.acting, FailureKind::Panic, message);
        }
    }

    /// Adds an action to the schedule, as a search does at a fork. The action happens at `at`, or
    /// immediately if that is in the past. Faults added after the heal phase began have no effect.
    pub fn add(&mut self, at: SimTime, action: Action<S::Op>) {
        let at = SimTime(at.0.max(self.world.now));
        let schedule = &mut Arc::make_mut(&mut self.run).schedule;
        self.world.queue.push(at.0, Due::Action { index: schedule.len() as u32 });
        schedule.push((at, action));
        self.last_action = self.last_action.max(at.0);
    }

    /// Reseeds the random streams for latencies, losses, fsync times and entropy, so that a fork
    /// diverges from its parent. The schedule is unchanged.
    pub fn reseed(&mut self, seed: u64) {
        self.world.reseed(seed);
    }

    /// Returns the outcome so far, without running further.
    #[must_use]
    pub fn stop(mut self) -> Outcome {
        self.world.outcome(self.run.seed)
    }

    pub(crate) fn fail(&mut self, node: Option<usize>, kind: FailureKind, reason: String) {
        let (step, time) = (self.world.steps, SimTime(self.world.now));
        self.world.fail(Failure { step, time, node, kind, reason });
    }

    /// Processes the next event that is due by `until`. Returns whether there was one.
    #[inline]
    fn next(&mut self, until: u64) -> bool {
        if self.world.steps >= self.next_fork {
            self.take_fork();
        }
        if !self.world.queue.is_due(until) {
            return false;
        }
        let (at, due) = self.world.queue.take();
        self.world.now = at;
        self.world.acting = None;
        match due {
            Due::Deliver { to: node, .. }
            | Due::Tick { node }
            | Due::Synced { node, .. }
            | Due::Command { node, .. }
            | Due::Link { node, .. } => self.input_or_backlog(usize::from(node), due),
            Due::Connect { a, b } => self.world.connected(usize::from(a), usize::from(b)),
            Due::Wake { node, life } => self.wake(usize::from(node), life),
            Due::Strike { node, life, action } => {
                self.perform_pending_crash(usize::from(node), life, action);
            }
            Due::CrashAgain { node, left, life, action } => {
                self.crash_again(usize::from(node), life, left, action);
            }
            Due::Start { node, life } => self.start(usize::from(node), life),
            Due::Action { index } => self.perform_action(index),
            Due::Undo { index } => self.undo(index),
            Due::Heal => self.heal(),
            Due::Poll => self.poll(),
        }
        true
    }

    #[inline]
    pub(crate) fn input_or_backlog(&mut self, node: usize, due: Due) {
        let state = &mut self.world.nodes[node];
        if state.blocked_until > self.world.now || !state.backlog.is_empty() {
            return self.defer_input(node, due);
        }
        self.input(due);
    }

    pub(crate) fn input(&mut self, due: Due) {
        match due {
            Due::Deliver { from, to, epoch, slot } => {
                self.deliver(usize::from(from), usize::from(to), epoch, slot);
            }
            Due::Tick { node } => self.tick(usize::from(node)),
            Due::Synced { node, life } => self.synced(usize::from(node), life),
            Due::Command { node, life, slot } => {
                let (node, command) = (usize::from(node), self.world.commands.take(slot));
                if self.world.nodes[node].incarnation == life {
                    command.hash(&mut self.world.trace.hasher);
                    self.note(What::Command, Participants::node(node), 0, || {
                        format!("{command:?}")
                    });
                    self.step(node, Input::Command(command));
                }
            }
            Due::Link { node, peer, epoch, up } => {
                let (node, peer) = (usize::from(node), usize::from(peer));
                if up { self.link_up(node, peer, epoch) } else { self.link_down(node, peer, epoch) }
            }
            _ => unreachable!("{due:?} is not an input"),
        }
    }

    #[inline]
    pub(crate) fn note(
        &mut self,
        what: What,
        who: Participants,
        content: u64,
        detail: impl FnOnce() -> String,
    ) {
        self.world.trace.note(self.world.now, what, who, content, detail);
    }

    #[inline]
    fn deliver(&mut self, from: usize, to: usize, epoch: u32, slot: u32) {
        if self.world.network.clogged(from, to) {
            return self.queue_clogged(from, to, epoch, slot);
        }
        let mut message = self.world.messages.take(slot);
        // Look up the send event now, because the next message sent may reuse the slot.
        let sent = self.world.trace.sent(slot);
        if from == to {
            if self.world.nodes[to].incarnation == epoch {
                self.accept(from, to, (slot, sent), message);
            }
            return;
        }
        if !self.world.running(to) {
            return self.world.dropped(from, to, "node down", Some(sent));
        }
        match self.world.network.arrive(from, to, epoch) {
            Arrival::Dropped(why) => return self.world.dropped(from, to, why, Some(sent)),
            Arrival::UpFirst => {
                let (current, _) = self.world.network.connection(from, to);
                self.link_up(to, from, current);
            }
            Arrival::Accepted => {}
        }
        if let Some(entropy) = self.world.network.corrupts(from, to) {
            let Some(corrupt) = self.corrupt(from, to, sent, &message, entropy) else { return };
            message = corrupt;
        }
        self.accept(from, to, (slot, sent), message);
    }

    /// Delivers a message to its machine. The trace hashes only the slot, because the content was
    /// hashed when it was sent.
    #[inline]
    fn accept(&mut self, from: usize, to: usize, (slot, sent): (u32, u64), message: Message<S>) {
        self.world.counts.delivered += 1;
        let who = Participants::pair(to, from);
        let (now, content) = (self.world.now, u64::from(slot));
        self.world.trace.note_about(now, What::Deliver, who, content, |_| {
            (About::Message(sent), format!("{message:?}"))
        });
        let from = self.world.nodes[from].id;
        self.step(to, Input::Message { from, message });
    }

    fn tick(&mut self, node: usize) {
        let now = self.world.now;
        let state = &mut self.world.nodes[node];
        if state.armed > now {
            return;
        }
        state.armed = u64::MAX;
        let Some(machine) = &state.machine else { return };
        if machine.deadline().is_some_and(|deadline| deadline <= state.clock.monotonic(now)) {
            self.note(What::Tick, Participants::node(node), 0, String::new);
            self.step(node, Input::Tick);
        } else {
            self.world.arm(node);
        }
    }

    fn synced(&mut self, node: usize, life: u32) {
        let state = &self.world.nodes[node];
        // Ignore an outdated completion: its fsync finished early when the disk sped up, and
        // another may be in progress.
        if state.incarnation != life || state.disk.synced_at > self.world.now {
            return;
        }
        let durable = self.world.nodes[node].disk.finish_sync();
        self.note(What::Sync, Participants::node(node), durable, || durable.to_string());
        self.world.start_sync(node);
        loop {
            let pending = &mut self.world.nodes[node].pending_effects;
            if pending.front().is_none_or(|(stamp, _)| *stamp > durable) {
                return;
            }
            match pending.pop_front() {
                Some((_, PendingEffect::Send(to, message))) => {
                    self.transmit(node, to, message);
                }
                Some((_, PendingEffect::Emit(event))) => self.emit(node, event),
                None => return,
            }
        }
    }

    #[inline]
    fn transmit(&mut self, node: usize, to: NodeId, message: Message<S>) {
        let size = |message: &Message<S>| self.system.size(message);
        self.world.transmit(node, to, message, size);
    }

    fn emit(&mut self, node: usize, event: Event<S>) {
        event.hash(&mut self.world.trace.hasher);
        self.note(What::Emit, Participants::node(node), 0, || format!("{event:?}"));
        self.system.event(node, event, &mut HostCx { world: &mut self.world, node });
    }

    fn link_up(&mut self, node: usize, peer: usize, epoch: u32) {
        let notified = self.world.network.notified_epoch(node, peer);
        if !self.world.running(node)
            || notified == epoch
            || self.world.network.connection(node, peer) != (epoch, true)
        {
            return;
        }
        if notified != 0 {
            self.notify_link(node, peer, 0);
        }
        self.notify_link(node, peer, epoch);
    }

    fn link_down(&mut self, node: usize, peer: usize, epoch: u32) {
        if !self.world.running(node) || self.world.network.notified_epoch(node, peer) != epoch {
            return;
        }
        let (current, alive) = self.world.network.connection(node, peer);
        if alive && current == epoch {
            self.world.network.end(node, peer);
            self.world.notify_link_closed(peer, node);
        }
        self.notify_link(node, peer, 0);
        self.world.connect(node, peer, self.world.network.conditions.reconnect_after_us);
    }

    /// Notifies `node` that its link to `peer` is up with the given epoch, or down if that is zero.
    fn notify_link(&mut self, node: usize, peer: usize, epoch: u32) {
        // The node may have crashed while handling the previous notification.
        if !self.world.running(node) {
            return;
        }
        let up = epoch != 0;
        self.world.network.set_notified_epoch(node, peer, epoch);
        let who = Participants::pair(node, peer);
        self.note(What::Link, who, u64::from(up), || if up { "up" } else { "down" }.to_owned());
        let peer = self.world.nodes[peer].id;
        self.step(node, Input::Link { peer, up });
    }

    /// Passes one input to a machine, performs its effects and checks the invariant.
    #[inline]
    pub(crate) fn step(&mut self, node: usize, input: Input<S::Machine>) {
        let world = &mut self.world;
        world.message_budget.on_input(&input, world.nodes.len());
        let state = &mut world.nodes[node];
        let Some(machine) = state.machine.as_mut().map(Shared::get_mut) else { return };
        world.acting = Some(node);
        world.steps += 1;
        let cx = Cx {
            me: state.id,
            now: state.clock.monotonic(world.now),
            wall: state.clock.wall(world.now),
            entropy: state.entropy.next_u64(),
        };
        let ticked = matches!(input, Input::Tick);
        machine.handle(cx, input, &mut world.sink);
        machine.check();
        if let Some(last_step) = &mut self.last_step {
            *last_step = (node, kind_of_step(&world.sink.0));
        }
        if ticked
            && let Some(deadline) = machine.deadline()
            && deadline <= cx.now
        {
            let reason = stuck_timer(node, deadline, cx.now);
            self.fail(Some(node), FailureKind::Timer, reason);
        }
        let disk_full = self.perform_effects(node);
        self.world.arm(node);
        if self.world.states.is_some() {
            self.record_state(node);
        }
        if let Err(reason) = self.system.invariant(node, &View { world: &self.world }) {
            self.fail(Some(node), FailureKind::Invariant, reason);
        }
        if self.world.steps > self.run.steps_max {
            let reason = report(
                &"a run must end within its step limit",
                &format!("at most {} steps", self.run.steps_max),
                &format!("still running at step {}", self.world.steps),
            );
            self.fail(Some(node), FailureKind::Steps, reason);
        }
        if disk_full {
            // A failed write stops the process, and a supervisor restarts it.
            return self.crash(node, Loses::Drawn, SUPERVISED_RESTART_US);
        }
        let state = &self.world.nodes[node];
        if state.step_us > 0 {
            let until = self.world.now + state.step_us;
            self.world.block(node, until);
        }
    }

    /// Performs a step's effects, stopping at a write to a full disk. Returns whether there was
    /// such a write.
    #[inline]
    fn perform_effects(&mut self, node: usize) -> bool {
        let mut effects = std::mem::take(&mut self.world.sink.0);
        let (mut wrote, mut full) = (false, false);
        for effect in effects.drain(..) {
            let disk = &self.world.nodes[node].disk;
            let (written, durable) = (disk.written(), disk.durable());
            match effect {
                Effect::Persist(_) if disk.full => {
                    full = true;
                    break;
                }
                Effect::Persist(record) => {
                    record.hash(&mut self.world.trace.hasher);
                    self.note(What::Persist, Participants::node(node), written, || {
                        format!("{written}: {record:?}")
                    });
                    self.world.nodes[node].disk.append(record);
                    wrote = true;
                }
                Effect::SendNow(to, message) => {
                    self.transmit(node, to, message);
                }
                Effect::EmitNow(event) => self.emit(node, event),
                Effect::Send(to, message) if written == durable => {
                    self.transmit(node, to, message);
                }
                Effect::Emit(event) if written == durable => self.emit(node, event),
                Effect::Send(to, message) => {
                    self.world.nodes[node]
                        .pending_effects
                        .push_back((written, PendingEffect::Send(to, message)));
                }
                Effect::Emit(event) => {
                    self.world.nodes[node]
                        .pending_effects
                        .push_back((written, PendingEffect::Emit(event)));
                }
            }
        }
        self.world.sink.0 = effects;
        if wrote {
            self.world.start_sync(node);
            self.trigger_pending_crash(node);
        }
        full
    }
}

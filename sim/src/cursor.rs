//! Time-travel debugging: moves forwards and backwards through a run.
//!
//! A run is deterministic, so going backwards means replaying from an earlier point. A [`Cursor`]
//! stores up to [`CHECKPOINTS_MAX`] clones of the cluster as checkpoints, evenly spaced over the
//! part of the run that it has visited. When there are too many, it drops every second one and
//! doubles the spacing. A step backwards replays at most one such interval.
//!
//! Events are not stored. To list a range of events, the cursor replays it from the preceding
//! checkpoint. A checkpoint has no trace, only the mapping from each message in flight to the event
//! that sent it.

use core::fmt;
use core::ops::Range;

use crate::run::Sim;
use crate::system::{System, View};
use crate::time::{FOREVER_US, SimTime};
use crate::trace::{TraceEvent, What};

/// Maximum number of checkpoints that a cursor stores. Must be even.
pub const CHECKPOINTS_MAX: usize = 64;
/// Initial number of steps between checkpoints.
const FIRST_DISTANCE: u64 = 16;

/// A cursor's position in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Position {
    /// Number of machine steps so far.
    pub step: u64,
    /// Number of trace events so far, which is also the number of the next event.
    pub event: u64,
    /// The simulated time.
    pub time: SimTime,
}

/// A run that can be paused, inspected and rewound.
///
/// A cursor stops only between scheduled events. One event can cause up to three steps (see
/// [`Sim::advance_to_step`]), so a cursor may stop one or two steps later than requested.
#[derive(Clone)]
pub struct Cursor<S: System> {
    sim: Sim<S>,
    /// Checkpoints in step order. The first is the cursor's starting point.
    checkpoints: Vec<Sim<S>>,
    distance: u64,
}

impl<S: System> fmt::Debug for Cursor<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let checkpoints = self.checkpoints.len();
        f.debug_struct("Cursor").field("sim", &self.sim).field("checkpoints", &checkpoints).finish()
    }
}

impl<S: System> Cursor<S> {
    /// Creates a cursor at the current position of `sim`, before which it cannot rewind. Discards
    /// the events and states that `sim` has recorded.
    #[must_use]
    pub fn new(mut sim: Sim<S>) -> Cursor<S> {
        sim.world.trace.recorded = Some(Vec::new());
        sim.world.trace.texts = false;
        sim.world.states = None;
        Cursor { checkpoints: vec![sim.fork()], sim, distance: FIRST_DISTANCE }
    }

    /// Returns the simulation at the cursor's position.
    #[must_use]
    pub fn sim(&self) -> &Sim<S> {
        &self.sim
    }

    /// Returns a read-only view of the cluster.
    #[must_use]
    pub fn view(&self) -> View<'_, S> {
        self.sim.view()
    }

    /// Returns the cursor's position.
    #[must_use]
    pub fn place(&self) -> Position {
        place(&self.sim)
    }

    /// Moves forwards or backwards to just after step `step`, or to the end of a shorter run.
    pub fn seek(&mut self, step: u64) {
        self.rewind(|at| at.step < step);
        self.run_forward(FOREVER, &mut |sim| place(sim).step < step);
    }

    /// Moves to just after the last event that is due by `time`.
    pub fn seek_time(&mut self, time: SimTime) {
        self.rewind(|at| at.time <= time);
        self.run_forward(time, &mut |_| true);
    }

    /// Moves to just after the trace event with the number `event`.
    pub fn seek_event(&mut self, event: u64) {
        self.rewind(|at| at.event <= event);
        self.run_forward(FOREVER, &mut |sim| place(sim).event <= event);
    }

    /// Moves forwards by `steps` steps.
    pub fn forward(&mut self, steps: u64) {
        let to = self.place().step.saturating_add(steps);
        self.run_forward(FOREVER, &mut |sim| place(sim).step < to);
    }

    /// Moves backwards by `steps` steps, but not beyond the start.
    pub fn back(&mut self, steps: u64) {
        let mut to = self.place().step.saturating_sub(steps);
        self.seek(to);
        // An event that caused several steps is undone as a whole.
        while self.place().step > to && to > 0 {
            to -= 1;
            self.seek(to);
        }
    }

    /// Moves forwards to just after the next step of `node`. Returns `false` if the run ended
    /// first.
    pub fn next_at(&mut self, node: usize) -> bool {
        let mut before = self.place().step;
        let mut stepped = |sim: &Sim<S>| {
            let stepped = sim.world.steps > before && sim.world.acting == Some(node);
            if !stepped {
                before = sim.world.steps;
            }
            stepped
        };
        self.run_forward(FOREVER, &mut |sim| !stepped(sim));
        stepped(&self.sim)
    }

    /// Moves to the end of the run.
    pub fn finish(&mut self) {
        self.run_forward(FOREVER, &mut |_| true);
    }

    /// Returns the run's trace events whose numbers are in `numbers`, without moving the cursor.
    #[must_use]
    pub fn events(&self, numbers: Range<u64>) -> Vec<TraceEvent> {
        if numbers.is_empty() {
            return Vec::new();
        }
        let mut fork = self.checkpoint(|at| at.event <= numbers.start).clone();
        fork.world.trace.texts = true;
        fork.run_while(FOREVER, &mut |sim| place(sim).event < numbers.end);
        let mut events = fork.world.trace.recorded.take().unwrap_or_default();
        events.retain(|event| numbers.contains(&event.number));
        events
    }

    /// Returns the last checkpoint whose position satisfies `early`, or else the first checkpoint.
    fn checkpoint(&self, early: impl Fn(Position) -> bool) -> &Sim<S> {
        let early = self.checkpoints.iter().rev().find(|sim| early(place(sim)));
        early.unwrap_or(&self.checkpoints[0])
    }

    /// Rewinds to a checkpoint, unless the current position already satisfies `early`.
    fn rewind(&mut self, early: impl Fn(Position) -> bool) {
        if !early(self.place()) {
            self.sim = self.checkpoint(early).clone();
        }
    }

    /// Runs forwards while `wanted` returns true, adding checkpoints beyond the last existing one.
    fn run_forward(&mut self, until: SimTime, wanted: &mut dyn FnMut(&Sim<S>) -> bool) {
        loop {
            let last = self.checkpoints.last().map_or(0, |sim| place(sim).step);
            let next = last + self.distance;
            self.sim.run_while(until, &mut |sim| place(sim).step < next && wanted(sim));
            self.sim.world.trace.recorded = Some(Vec::new());
            if self.place().step < next {
                return;
            }
            self.checkpoints.push(self.sim.fork());
            if self.checkpoints.len() > CHECKPOINTS_MAX {
                let mut index = 0;
                self.checkpoints.retain(|_| {
                    index += 1;
                    index % 2 == 1
                });
                self.distance *= 2;
            }
        }
    }
}

const FOREVER: SimTime = SimTime(FOREVER_US);

fn place<S: System>(sim: &Sim<S>) -> Position {
    let world = &sim.world;
    Position { step: world.steps, event: world.trace.events, time: SimTime(world.now) }
}

impl TraceEvent {
    /// Describes the event in one sentence.
    #[must_use]
    pub fn narrate(&self) -> String {
        let name = |node: Option<usize>| {
            node.map_or_else(|| "an unknown node".to_owned(), |node| format!("node {node}"))
        };
        let (node, peer, detail) = (name(self.node), name(self.peer), &self.detail);
        let text = match self.what {
            What::Send => format!("{node} sends to {peer}: {detail}"),
            What::Drop => format!("message from {node} to {peer} is lost: {detail}"),
            What::Duplicate => format!("message from {node} to {peer} is duplicated"),
            What::Deliver => format!("{node} receives from {peer}: {detail}"),
            What::Tick => format!("{node} handles a timer tick"),
            What::Command => format!("{node} receives a command: {detail}"),
            What::Link => format!("{node} learns that its link to {peer} is {detail}"),
            What::Connect => format!("{node} and {peer} are connected"),
            What::Persist => format!("{node} writes record {detail}"),
            What::Sync => format!("{node} completes an fsync: {detail} records are durable"),
            What::Forget => format!("{node} discards record {detail}"),
            What::Emit => format!("{node} emits: {detail}"),
            What::Start => format!("{node} starts with {detail}"),
            What::Crash => format!("{node} crashes: {detail}"),
            What::Op => format!("{node} starts a client operation: {detail}"),
            What::Fault => format!("fault: {detail}"),
            What::Undo => format!("fault ends: {detail}"),
            What::Heal => format!("faults stop; nodes {detail} are healed"),
        };
        format!("#{} {} {text}", self.number, self.time)
    }
}

//! Exhaustive exploration (model checking) of a small configuration.
//!
//! Most protocol bugs show up with two or three nodes and a few steps in the right order (Jackson's
//! *small scope hypothesis*, *Software abstractions*, 2006; Yuan and others, *Simple testing can
//! prevent most critical failures*, 2014, where three nodes reproduce 98 % of failures). Instead of
//! sampling one interleaving, this search tries all of them, breadth first, like an explicit-state
//! model checker. It runs the real machines and not a model of them (Killian and others, *Life,
//! death, and the critical transition*, 2007; Yang and others, *MODIST*, 2009).
//!
//! **A state** consists of the machines and their logs, the messages in flight, the system's own
//! fields, and the remaining fault budget. **A transition** is one of the following: a client
//! submits its next command, a message is delivered, a timer fires, or an fsync completes. While
//! the budget lasts, a message can also be lost or duplicated, or a process can crash and restart
//! immediately with any prefix of its non-durable records. The host contract is the simulator's
//! (`send` and `emit` wait for the disk, `send_now` does not). Everything else is simplified to
//! keep the state space small:
//!
//! - There is no latency and no shared time. A node's clock shows the deadline of its last timer.
//!   Any timer may fire before any message arrives, which models arbitrary delays and clock skew. A
//!   protocol that relies on bounded delays is deliberately unsafe here.
//! - Links are always up. A crash drops the messages in flight to and from the node (unless
//!   [`Bounds::stale`] is set), and its peers see `down` and `up` in the same transition. The
//!   entropy of every step is zero.
//!
//! Breadth-first search finds a violation by a shortest path, which is printed step by step.
//! Visited states are stored as 64-bit hashes. With a million states, the probability of a
//! collision is about one in forty million.
//!
//! [`Small::digest`] selects which parts of a machine are hashed. It is one line for a machine that
//! derives `Hash`, and it can omit caches and statistics, which would multiply the number of
//! states.
//!
//! ```
//! use core::hash::Hash;
//! use quorate_machine::{Cx, Effects, Input, Machine, Never, NodeId, Time};
//! use quorate_sim::CONTINUE;
//! use quorate_sim::explore::small::{Bounds, Small, State, explore};
//! use quorate_sim::trace::TraceHasher;
//!
//! /// Counts the messages that it receives. Node 0 sends one to node 1 for each command.
//! #[derive(Clone, Hash)]
//! struct Count { peer: NodeId, count: u32 }
//!
//! impl Machine for Count {
//!     type Message = ();
//!     type Record = Never;
//!     type Command = ();
//!     type Event = Never;
//!     fn restore(&mut self, record: Never) { match record {} }
//!     fn handle(&mut self, _: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
//!         match input {
//!             Input::Command(()) => fx.send(self.peer, ()),
//!             Input::Message { .. } => self.count += 1,
//!             _ => {}
//!         }
//!     }
//!     fn deadline(&self) -> Option<Time> { None }
//! }
//!
//! #[derive(Clone, Hash)]
//! struct Pair;
//!
//! impl Small for Pair {
//!     type Machine = Count;
//!     fn nodes(&self) -> usize { 2 }
//!     fn boot(&self, node: usize) -> Count { Count { peer: self.id(1 - node), count: 0 } }
//!     fn digest(&self, machine: &Count, hasher: &mut TraceHasher) { machine.hash(hasher) }
//!     fn script(&self, node: usize) -> Vec<()> { if node == 0 { vec![()] } else { vec![] } }
//!     fn invariant(&self, state: &State<Pair>) -> Result<(), String> {
//!         if state.machine(1).count > 1 { Err("one message was counted twice".into()) } else { Ok(()) }
//!     }
//! }
//!
//! let calm = explore(&Pair, Bounds::default(), |_| CONTINUE);
//! assert_eq!((calm.states, calm.violation), (3, None)); // not sent, in flight, delivered
//! let twice = explore(&Pair, Bounds { duplicates: 1, ..Bounds::default() }, |_| CONTINUE);
//! assert_eq!(twice.violation.unwrap().path.len(), 3);
//! ```

use core::fmt::{self, Debug};
use core::hash::{BuildHasherDefault, Hash, Hasher};
use core::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_machine::{Machine, NodeId};

use crate::panics::quiet;
use crate::trace::TraceHasher;

mod state;

pub use state::{Choice, State};

/// A small configuration: its machines, its clients' commands and its invariants. The implementing
/// type holds the state of the host and the clients, and is part of each explored state.
pub trait Small: Clone + Hash {
    /// The machine under test.
    type Machine: Machine<
            Message: Debug + Hash,
            Record: Debug + Hash,
            Command: Clone + Debug + Hash,
            Event: Clone + Debug + Hash,
        >;

    /// Returns the number of nodes.
    fn nodes(&self) -> usize;

    /// Returns a node's ID, as in [`System::id`](crate::System::id).
    fn id(&self, node: usize) -> NodeId {
        let mut id = [0; 32];
        id[1..5].copy_from_slice(&(node as u32).to_be_bytes());
        NodeId(id)
    }

    /// Creates a node's machine, before any record is restored.
    fn boot(&self, node: usize) -> Self::Machine;

    /// Hashes every part of `machine` that affects its behaviour. Use `machine.hash(hasher)` if it
    /// derives `Hash`.
    fn digest(&self, machine: &Self::Machine, hasher: &mut TraceHasher);

    /// Returns the commands that a node's client submits, in order, each at an arbitrary time.
    fn script(&self, node: usize) -> Vec<<Self::Machine as Machine>::Command> {
        let _ = node;
        Vec::new()
    }

    /// Handles an event that `node` emitted. The returned commands are the node's next inputs.
    fn event(
        &mut self,
        node: usize,
        event: <Self::Machine as Machine>::Event,
    ) -> Vec<<Self::Machine as Machine>::Command> {
        let _ = (node, event);
        Vec::new()
    }

    /// Called when `node` has crashed and its machine has been restored.
    fn crashed(&mut self, node: usize) {
        let _ = node;
    }

    /// Checks the properties that must hold in every state.
    ///
    /// # Errors
    /// A description of the violated property.
    fn invariant(&self, state: &State<Self>) -> Result<(), String>;

    /// Checks a quiescent state, in which only faults are possible. A client that is still waiting
    /// in such a state indicates a deadlock. Not called while a timer is pending, even if the tick
    /// budget is spent.
    ///
    /// # Errors
    /// A description of the violated property.
    fn settled(&self, state: &State<Self>) -> Result<(), String> {
        let _ = state;
        Ok(())
    }
}

/// The limits and the fault model of an exhaustive search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Maximum number of lost messages on a path.
    pub drops: u32,
    /// Maximum number of duplicated messages on a path.
    pub duplicates: u32,
    /// Maximum number of crashes on a path.
    pub crashes: u32,
    /// Maximum number of timer ticks on a path.
    pub ticks: u32,
    /// Whether messages from one node to another arrive in order.
    pub ordered: bool,
    /// Whether messages in flight to or from a crashed process can still arrive.
    pub stale: bool,
    /// Maximum path length.
    pub depth_max: u32,
    /// Maximum number of states.
    pub states_max: u64,
}

impl Default for Bounds {
    /// No faults, no timers, unordered delivery, and at most a million states.
    fn default() -> Bounds {
        Bounds {
            drops: 0,
            duplicates: 0,
            crashes: 0,
            ticks: 0,
            ordered: false,
            stale: false,
            depth_max: 1_000,
            states_max: 1_000_000,
        }
    }
}

/// A search's progress, reported after each depth and every 65,536 states to a callback that can
/// stop the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The current path length.
    pub depth: u32,
    /// Number of states found.
    pub states: u64,
}

/// Why the search ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// Every state that is reachable within the fault budget was explored.
    Complete,
    /// The search reached [`Bounds::depth_max`] with unexplored states left.
    Depth,
    /// The search reached [`Bounds::states_max`].
    States,
    /// The search found a violation.
    Violation,
    /// The progress callback stopped the search.
    Stopped,
}

/// A violated property, and a shortest path to the violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The report of the violation, or a panic message.
    pub reason: String,
    /// The transitions on the path, which [`narrate`] can replay.
    pub choices: Vec<Choice>,
    /// A one-line description of each transition.
    pub path: Vec<String>,
}

/// The results of an exhaustive search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explored {
    /// The bounds of the search.
    pub bounds: Bounds,
    /// Number of distinct states, including the initial one.
    pub states: u64,
    /// Number of transitions tried. Most lead to states that were already visited.
    pub transitions: u64,
    /// The greatest distance of a state from the initial state.
    pub depth: u32,
    /// Why the search ended.
    pub ended: Ended,
    /// The first violation, if there is one.
    pub violation: Option<Violation>,
}

impl fmt::Display for Explored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Bounds { drops, duplicates, crashes, ticks, depth_max, states_max, .. } = self.bounds;
        let order = if self.bounds.ordered { "in order" } else { "in any order" };
        writeln!(
            f,
            "bounds: {drops} drops, {duplicates} duplicates, {crashes} crashes, {ticks} ticks, \
             messages {order}; at most depth {depth_max} and {states_max} states"
        )?;
        let Explored { states, transitions, depth, .. } = self;
        let ended = match self.ended {
            Ended::Complete => "all reachable states were explored",
            Ended::Depth => "INCOMPLETE: the depth limit was reached",
            Ended::States => "INCOMPLETE: the state limit was reached",
            Ended::Violation => "stopped at the first violation",
            Ended::Stopped => "INCOMPLETE: the search was interrupted",
        };
        writeln!(f, "{states} states, {transitions} transitions, depth {depth}: {ended}")?;
        if let Some(violation) = &self.violation {
            for (number, line) in (1..).zip(&violation.path) {
                writeln!(f, "{number:3}. {line}")?;
            }
            writeln!(f, "     violated: {}", violation.reason.replace('\n', "\n     "))?;
        }
        Ok(())
    }
}

/// An identity hasher, for keys that are already hashes.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, _: &[u8]) {
        unreachable!("only `u64` keys are hashed")
    }
    fn write_u64(&mut self, word: u64) {
        self.0 = word;
    }
}

#[allow(clippy::disallowed_types, reason = "used only for lookups, never iterated")]
type Visited = std::collections::HashSet<u64, BuildHasherDefault<IdentityHasher>>;

struct BreadthFirstSearch<S: Small> {
    explored: Explored,
    visited: Visited,
    /// For each state, its parent and the transition by which it was first reached.
    parents: Vec<(u32, Choice)>,
    frontier: Vec<(u32, State<S>)>,
}

/// Explores every state within `bounds`, breadth first, and stops at the first violation.
///
/// # Panics
/// If `bounds.states_max` does not fit in 32 bits.
pub fn explore<S: Small>(
    system: &S,
    bounds: Bounds,
    mut progress: impl FnMut(&Progress) -> ControlFlow<()>,
) -> Explored {
    assert!(bounds.states_max <= u64::from(u32::MAX), "`states_max` must fit in 32 bits");
    let explored = Explored {
        bounds,
        states: 0,
        transitions: 0,
        depth: 0,
        ended: Ended::Complete,
        violation: None,
    };
    let (visited, parents, frontier) = (Visited::default(), Vec::new(), Vec::new());
    let mut search = BreadthFirstSearch { explored, visited, parents, frontier };
    match catch_panic(|| Ok(State::new(system, bounds, false))) {
        Ok(first) => search.reached(first, (0, Choice::Begin), system),
        Err(reason) => search.violated(reason, Vec::new(), system),
    }
    while !search.frontier.is_empty() && search.explored.ended == Ended::Complete {
        if search.explored.depth == bounds.depth_max {
            search.explored.ended = Ended::Depth;
            break;
        }
        search.expand_frontier(system, &mut progress);
        let Explored { depth, states, .. } = search.explored;
        search.report_progress(&mut progress, Progress { depth, states });
    }
    search.explored
}

/// Replays `choices` and describes each transition in one line. The last line may include a panic
/// message.
#[must_use]
pub fn narrate<S: Small>(system: &S, bounds: Bounds, choices: &[Choice]) -> Vec<String> {
    let mut lines = Vec::new();
    let result = catch_panic(|| {
        let mut state = State::new(system, bounds, true);
        for &choice in choices {
            let before = state.describe(choice);
            lines.push(before);
            state.take(choice)?;
            let effects = state.told();
            if let (Some(line), false) = (lines.last_mut(), effects.is_empty()) {
                *line += &format!(": {}", effects.join(", "));
            }
        }
        Ok(())
    });
    if let (Err(reason), Some(line)) = (result, lines.last_mut()) {
        // Each step is one line; `Violation::reason` has the full report.
        *line += &format!(": {}", reason.lines().next().unwrap_or_default());
    }
    lines
}

/// Calls `body`, converting a panic into an error with the panic message.
fn catch_panic<T>(body: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    quiet(|| catch_unwind(AssertUnwindSafe(body))).and_then(|result| result)
}

impl<S: Small> BreadthFirstSearch<S> {
    /// Expands every state of the frontier. The new successors become the next frontier.
    fn expand_frontier(
        &mut self,
        system: &S,
        progress: &mut impl FnMut(&Progress) -> ControlFlow<()>,
    ) {
        let depth = self.explored.depth + 1;
        for (number, state) in std::mem::take(&mut self.frontier) {
            let choices = state.choices();
            let result = catch_panic(|| {
                if state.is_quiescent(&choices) { state.system.settled(&state) } else { Ok(()) }
            });
            if let Err(reason) = result {
                return self.violated(reason, self.path(number), system);
            }
            for choice in choices {
                self.explored.transitions += 1;
                let mut next = state.clone();
                if let Err(reason) = catch_panic(|| next.take(choice)) {
                    let mut path = self.path(number);
                    path.push(choice);
                    self.explored.depth = depth;
                    return self.violated(reason, path, system);
                }
                let before = self.explored.states;
                self.reached(next, (number, choice), system);
                let states = self.explored.states;
                if states > before {
                    self.explored.depth = depth;
                    if states.is_multiple_of(65_536) {
                        self.report_progress(progress, Progress { depth, states });
                    }
                }
                if self.explored.ended != Ended::Complete {
                    return;
                }
            }
        }
    }

    /// Reports progress, and stops a search that is still running if the callback returns `Break`.
    fn report_progress(
        &mut self,
        progress: &mut impl FnMut(&Progress) -> ControlFlow<()>,
        reached: Progress,
    ) {
        if progress(&reached).is_break() && self.explored.ended == Ended::Complete {
            self.explored.ended = Ended::Stopped;
        }
    }

    /// If `state` is new, checks its invariant and adds it to the frontier.
    fn reached(&mut self, state: State<S>, from: (u32, Choice), system: &S) {
        if self.visited.contains(&state.hash()) {
            return;
        }
        if self.explored.states == self.explored.bounds.states_max {
            self.explored.ended = Ended::States;
            return;
        }
        self.visited.insert(state.hash());
        self.explored.states += 1;
        let number = self.parents.len() as u32;
        self.parents.push(from);
        match catch_panic(|| state.system.invariant(&state)) {
            Ok(()) => self.frontier.push((number, state)),
            Err(reason) => self.violated(reason, self.path(number), system),
        }
    }

    fn violated(&mut self, reason: String, choices: Vec<Choice>, system: &S) {
        let path = narrate(system, self.explored.bounds, &choices);
        self.explored.violation = Some(Violation { reason, choices, path });
        self.explored.ended = Ended::Violation;
    }

    /// Returns the transitions that lead to the state `number`.
    fn path(&self, number: u32) -> Vec<Choice> {
        let (mut path, mut at) = (Vec::new(), number);
        while at != 0 {
            let (parent, choice) = self.parents[at as usize];
            path.push(choice);
            at = parent;
        }
        path.reverse();
        path
    }
}

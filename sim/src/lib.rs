//! A deterministic simulator for any [`Machine`](quorate_machine::Machine).
//!
//! A cluster of state machines runs on one thread, in simulated time, with a simulated network,
//! disks and clocks that are all subject to faults. One seed determines the whole run: it produces
//! the same trace, bit for bit, on any computer, so a seed is enough to reproduce a failure.
//!
//! - [`System`] is the trait that you implement. It defines how to boot a machine, the client
//!   operations, how the host handles events, the invariants, and when a healed cluster has
//!   converged.
//! - [`Plan`] sets the duration and the kinds of faults. [`Plan::draw`] combines it with a seed
//!   into a [`Run`], an explicit list of faults and operations.
//! - [`Sim`] is a running cluster, which can be run to the end, stepped, inspected and cloned.
//! - [`many()`] runs many seeds on all cores and aggregates the results in seed order.
//! - [`picture::html`] renders a recorded run as an HTML page, and [`shiviz::log`] exports it for
//!   ShiViz.
//! - [`check`] checks the responses that clients received. [`mismatch`] formats a failure report.
//! - [`generate`] makes random inputs from their types.
//! - [`explore`] has coverage-guided and exhaustive searches.
//! - [`Capsule`] is a failing run saved as a file. [`shrink()`] minimizes it while it still fails.
//! - [`Cursor`] moves forwards and backwards through a run and shows what each node saw.
//!
//! This example has a durable counter, and a scenario that fails if an acknowledged increment is
//! lost:
//!
//! ```
//! use quorate_machine::{Cx, Effects, Input, Machine, Never, Time};
//! use quorate_sim::{Fault, HostCx, Options, Plan, SimTime, System, View, many, ms};
//!
//! #[derive(Clone, Default)]
//! struct Count(u64);
//!
//! impl Machine for Count {
//!     type Message = Never;
//!     type Record = u64;
//!     type Command = ();
//!     type Event = u64;
//!     fn restore(&mut self, count: u64) { self.0 = count }
//!     fn handle(&mut self, _: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
//!         if let Input::Command(()) = input {
//!             self.0 += 1;
//!             fx.persist(self.0);
//!             fx.emit(self.0); // emitted once the record is durable
//!         }
//!     }
//!     fn deadline(&self) -> Option<Time> { None }
//! }
//!
//! #[derive(Clone, Default)]
//! struct Counters { acknowledged: u64 }
//!
//! impl System for Counters {
//!     type Machine = Count;
//!     type Op = ();
//!     fn nodes(&self) -> usize { 1 }
//!     fn boot(&self, _: usize) -> Count { Count::default() }
//!     fn op(&mut self, _: usize, _: (), cx: &mut HostCx<'_, Self>) { cx.command(()); }
//!     fn event(&mut self, _: usize, count: u64, cx: &mut HostCx<'_, Self>) {
//!         self.acknowledged = count;
//!         cx.mark("acknowledged");
//!     }
//!     fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
//!         match view.machine(node) {
//!             Some(count) if count.0 < self.acknowledged => Err("a count was lost".to_owned()),
//!             _ => Ok(()),
//!         }
//!     }
//! }
//!
//! let scenario = |_seed| {
//!     // The default random faults, plus a 50 ms crash at two seconds.
//!     let crash = Fault::crash(0).lasting(ms(50));
//!     let plan = Plan::new(SimTime::secs(10)).fault(SimTime::secs(2), crash);
//!     let plan = (0..100).fold(plan, |plan, n| plan.op(SimTime::ms(n * 90), 0, ()));
//!     (Counters::default(), plan)
//! };
//! let report = many(&scenario, 0..50, Options::default());
//! report.assert_ok(|seed| format!("seed {seed} of `scenario`"));
//! assert!(report.unreached(&["acknowledged"]).is_empty());
//! ```
#![deny(missing_docs, clippy::missing_errors_doc)]
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod active_faults;
mod atlas;
pub mod capsule;
pub mod check;
pub mod clock;
pub mod cursor;
mod cuts;
mod damage;
pub mod determinism;
pub mod disk;
mod draw;
mod effects;
pub mod explore;
mod faults;
mod fingerprint;
pub mod generate;
mod growth;
mod hazards;
mod kind;
mod latency;
pub mod many;
pub mod marks;
pub mod network;
mod outcome;
pub mod pairs;
pub mod panics;
pub mod picture;
mod prng;
mod queue;
pub mod recording;
mod restart;
pub mod run;
mod scenario;
pub mod schedule;
mod shared;
pub mod shiviz;
pub mod shrink;
mod size;
mod step_kinds;
pub mod swarm;
mod system;
mod time;
pub mod torn;
pub mod trace;
pub mod trial;
mod violation;
mod world;

pub use atlas::Atlas;
pub use capsule::{Capsule, Origin};
pub use clock::{Form, Skew, Wave};
pub use cursor::Cursor;
pub use cuts::Symmetry;
pub use damage::{Damage, DamageKind};
pub use determinism::check_determinism;
pub use disk::{Log, Loses, Loss};
pub use fingerprint::Fingerprint;
pub use kind::Kind;
pub use latency::{Distribution, Regions};
pub use many::{Options, Report, many};
pub use network::NetworkConditions;
pub use outcome::{Failure, FailureKind, Outcome};
pub use prng::{Ratio, Rng, Span};
pub use recording::{About, States};
pub use run::Sim;
pub use scenario::{Scenario, record, run};
pub use schedule::{Action, Conditions, Fault, Fork, Run, Schedule, Shape, Topology, When};
pub use shrink::{Shrunk, shrink};
pub use swarm::{Plan, Swarm, Timed};
pub use system::{Command, Event, HostCx, Message, Record, System, View};
pub use time::{FOREVER_US, SimTime, ms, secs};
pub use torn::{Tail, Torn};
pub use violation::{ensure, mismatch, require, violated};

/// The value that a progress callback returns to continue a search. `ControlFlow::Break` stops it.
pub const CONTINUE: core::ops::ControlFlow<()> = core::ops::ControlFlow::Continue(());

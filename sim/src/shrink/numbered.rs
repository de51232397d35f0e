//! Type erasure for shrinking: runs whose operations are replaced by numbers.
//!
//! Shrinking never inspects an operation. It only removes operations and requests simpler ones from
//! the system. It can therefore work on runs with a [`Number`] for each operation, and is compiled
//! once instead of once per system.

use core::hash::Hash;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_machine::sorted::SortedMap;

use super::hash_of;
use crate::outcome::Outcome;
use crate::run::Sim;
use crate::scenario::{DynScenario, Scenario};
use crate::schedule::Run;
use crate::system::System;
use crate::time::{FOREVER_US, SimTime};

/// The ID of an operation. Equal operations have the same ID.
pub(super) type Number = usize;

/// The type-erased interface through which shrinking uses a system.
pub(super) trait Subject: Sync {
    /// Runs `run` for at most `steps_max` steps, and returns its outcome if it failed.
    fn attempt(&self, run: &Run<Number>, steps_max: u64) -> Option<Outcome>;
    /// Returns the nodes that can be removed in addition to those already absent.
    fn dispensable(&self, run: &Run<Number>) -> Vec<usize>;
    /// Returns [`System::simpler`] for each of `ops`.
    fn simpler(&self, ops: &[Number]) -> Vec<Vec<Number>>;
}

/// A scenario and seed, with a table that maps its operations to IDs.
pub(super) struct Numbered<'a, S: System> {
    scenario: &'a DynScenario<'a, S>,
    seed: u64,
    ops: Mutex<Ops<S::Op>>,
}

struct Ops<O> {
    all: Vec<O>,
    /// Operation IDs by the operation's hash.
    numbers: SortedMap<u64, Number>,
}

impl<'a, S: System> Numbered<'a, S> {
    pub(super) fn new(scenario: &'a DynScenario<'a, S>, seed: u64) -> Numbered<'a, S> {
        let ops = Ops { all: Vec::new(), numbers: SortedMap::new() };
        Numbered { scenario, seed, ops: Mutex::new(ops) }
    }

    /// Replaces a run's operations with their IDs.
    pub(super) fn of(&self, run: &Run<S::Op>) -> Run<Number> {
        let mut ops = self.ops();
        run.map(&mut |op| ops.number(op))
    }

    /// Replaces the IDs in a run with their operations.
    pub(super) fn restore_ops(&self, run: &Run<Number>) -> Run<S::Op> {
        let ops = self.ops();
        run.map(&mut |number| ops.all[*number].clone())
    }

    fn ops(&self) -> MutexGuard<'_, Ops<S::Op>> {
        self.ops.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<O: Clone + Hash> Ops<O> {
    fn number(&mut self, op: &O) -> Number {
        let next = self.all.len();
        let number = *self.numbers.entry(hash_of(op)).or_insert(next);
        if number == next {
            self.all.push(op.clone());
        }
        number
    }
}

impl<S: System<Op: Send>> Subject for Numbered<'_, S> {
    fn attempt(&self, run: &Run<Number>, steps_max: u64) -> Option<Outcome> {
        let (system, _) = self.scenario.build(run.seed);
        let mut sim = Sim::new(system, self.restore_ops(run), false).with_limits_of(self.scenario);
        sim.run_while(SimTime(FOREVER_US), &mut |sim| sim.world.steps < steps_max);
        sim.failure().is_some().then(|| sim.stop())
    }

    fn dispensable(&self, run: &Run<Number>) -> Vec<usize> {
        let (system, _) = self.scenario.build(self.seed);
        let can_go = |node: &usize| {
            let mut system = system.clone();
            run.absent.iter().all(|&absent| system.leave_out(absent)) && system.leave_out(*node)
        };
        let present = (0..system.nodes()).filter(|node| !run.absent.contains(node));
        present.filter(can_go).collect()
    }

    fn simpler(&self, ops: &[Number]) -> Vec<Vec<Number>> {
        let (system, _) = self.scenario.build(self.seed);
        let mut table = self.ops();
        let mut simpler = |op: &Number| {
            let simpler = system.simpler(&table.all[*op]);
            simpler.iter().map(|op| table.number(op)).collect()
        };
        ops.iter().map(&mut simpler).collect()
    }
}

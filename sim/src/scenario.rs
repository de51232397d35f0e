//! The [`Scenario`] trait, and functions that run one seed of a scenario.

use quorate_machine::limits::SmallLimits;

use crate::outcome::Outcome;
use crate::run::Sim;
use crate::swarm::Plan;
use crate::system::System;

/// Builds a system and a plan from a seed. Any function with that signature is a scenario.
pub trait Scenario: Sync {
    /// The system under test.
    type System: System;

    /// Returns the system and its plan. Anything that varies between runs, such as the number of
    /// nodes, must be derived from `seed`.
    fn build(&self, seed: u64) -> (Self::System, Plan<<Self::System as System>::Op>);

    /// Returns whether each seed also draws small values for the machines'
    /// [limits](quorate_machine::limits).
    fn has_small_limits(&self) -> bool {
        false
    }
}

impl<S: System, F: Fn(u64) -> (S, Plan<S::Op>) + Sync> Scenario for F {
    type System = S;
    fn build(&self, seed: u64) -> (S, Plan<S::Op>) {
        self(seed)
    }
}

/// A type-erased scenario. The simulator uses it internally so that its code is compiled once per
/// system, not once per scenario.
pub(crate) struct DynScenario<'a, S: System> {
    scenario: &'a dyn Scenario<System = S>,
    has_small_limits: bool,
}

impl<'a, S: System> DynScenario<'a, S> {
    pub(crate) fn new(scenario: &'a dyn Scenario<System = S>) -> Self {
        DynScenario { scenario, has_small_limits: scenario.has_small_limits() }
    }

    pub(crate) fn with_small_limits(scenario: &'a dyn Scenario<System = S>) -> Self {
        DynScenario { scenario, has_small_limits: true }
    }
}

impl<S: System> Scenario for DynScenario<'_, S> {
    type System = S;

    fn build(&self, seed: u64) -> (S, Plan<S::Op>) {
        self.scenario.build(seed)
    }

    fn has_small_limits(&self) -> bool {
        self.has_small_limits
    }
}

impl<S: System> Sim<S> {
    /// Gives the run the small limits of its seed, if `scenario` has them. Call it before the first
    /// event.
    #[must_use]
    pub fn with_limits_of(mut self, scenario: &dyn Scenario<System = S>) -> Sim<S> {
        self.limits =
            scenario.has_small_limits().then(|| SmallLimits::new(self.run.seed, S::FIXED_LIMITS));
        self.world.has_small_limits = self.limits.is_some();
        self
    }
}

/// Builds the cluster for `seed`, positioned before its first event.
#[must_use]
pub fn prepare<C: Scenario>(scenario: &C, seed: u64, record: bool) -> Sim<C::System> {
    let (system, plan) = scenario.build(seed);
    let run = plan.draw(&system, seed);
    Sim::new(system, run, record).with_limits_of(scenario)
}

/// Runs one seed.
#[must_use]
pub fn run<C: Scenario>(scenario: &C, seed: u64) -> Outcome {
    prepare(scenario, seed, false).finish()
}

/// Runs one seed and records every event.
#[must_use]
pub fn record<C: Scenario>(scenario: &C, seed: u64) -> Outcome {
    prepare(scenario, seed, true).finish()
}

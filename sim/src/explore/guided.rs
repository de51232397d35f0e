//! Coverage-guided search, which resumes from snapshots of earlier runs.
//!
//! To reach a state that needs five unlikely events in a row, a plain seed must produce all five. A
//! search that resumes after the third needs only two more. Whenever a run reaches a [coverage
//! mark](crate::View::mark) for the first time, the whole simulated cluster is cloned. The search
//! later resumes the clone with a new seed for latencies, losses and other small choices, and adds
//! faults that the plan could have generated. Marks reached by such a fork yield snapshots too.
//! This is Ecoffet and others' *First return, then explore* (2021), with marks as cells. Greybox
//! fuzzers do the same with code coverage (Zalewski's AFL). Because the simulation shares no state,
//! returning takes a clone and not a replay.
//!
//! Every second run is a fresh seed, so the search is never much worse than plain seeds. For a
//! fork, it picks a mark uniformly at random and then one of that mark's snapshots. A mark that was
//! reached only once is therefore resumed as often as one that every run reaches.
//!
//! Marks cover only what a scenario's author thought of. Half of the forks therefore resume just
//! after a node has taken a rare kind of step, which is a rare combination of records, messages and
//! events. They strike that node with a fault at once, to interrupt what it has just begun.
//!
//! Guidance helps only if such moments lie on the way to the failure. Otherwise plain seeds do as well.
//! [`compare`] spends the same number of machine steps on both searches and reports which got
//! further.
//!
//! The search is deterministic for a given seed. A failure is identified by a [`Path`]: the run's
//! seed and, for each fork, its step, its new seed and the added actions. [`Path::replay`]
//! reproduces the run with the same trace hash, as does its capsule ([`Found::capsule`]).

mod rare;

use core::cell::Cell;
use core::fmt;
use core::ops::ControlFlow;
use std::collections::BTreeMap;

use quorate_machine::sorted::SortedSet;

use crate::SimTime;
use crate::capsule::{Capsule, Origin};
use crate::outcome::Outcome;
use crate::prng::Rng;
use crate::run::Sim;
use crate::scenario::{DynScenario, Scenario, prepare};
pub use crate::schedule::Fork;
use crate::schedule::{Action, Fault, Run, Schedule, in_order};
use crate::system::System;
use rare::RareMoments;

/// Maximum number of snapshots per mark. Beyond that, a new one replaces a random old one.
const SNAPSHOTS_MAX: usize = 4;
/// Maximum number of faults added at a fork.
const ADDED_MAX: u64 = 3;
/// Added faults start within this many microseconds after the fork.
const SOON_US: u64 = 1_000_000;

type Op<C> = <<C as Scenario>::System as System>::Op;

/// The seed and forks of a run, which are enough to reproduce it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path<O> {
    /// The seed of the scenario.
    pub seed: u64,
    /// The run's forks; empty for a plain seed.
    pub forks: Vec<Fork<O>>,
}

impl<O: Clone> Path<O> {
    /// Builds the simulation before its first event. It applies the forks as it runs, and records
    /// its events if `record` is set.
    #[must_use]
    pub fn replay<C: Scenario<System: System<Op = O>>>(
        &self,
        scenario: &C,
        record: bool,
    ) -> Sim<C::System> {
        let (system, _) = scenario.build(self.seed);
        Sim::new(system, self.run(scenario), record).with_limits_of(scenario)
    }

    /// Returns the run's conditions, schedule and forks.
    #[must_use]
    pub fn run<C: Scenario<System: System<Op = O>>>(&self, scenario: &C) -> Run<O> {
        let (system, plan) = scenario.build(self.seed);
        Run { forks: self.forks.clone(), ..plan.draw(&system, self.seed) }
    }
}

impl<O: Clone> Found<O> {
    /// Returns the failure as a capsule of `scenario`, whose name is `name`, or `None` if the run
    /// passed.
    #[must_use]
    pub fn capsule<C: Scenario<System: System<Op = O>>>(
        &self,
        scenario: &C,
        name: &str,
        origin: Origin,
    ) -> Option<Capsule<O>> {
        let failure = self.outcome.result.as_ref().err()?.clone();
        let (scenario, run) = (name.to_owned(), self.path.run(scenario));
        Some(Capsule { scenario, origin, failure, trace_hash: self.outcome.trace_hash, run })
    }
}

impl<O: fmt::Debug> Path<O> {
    fn erase_ops(self) -> Path<String> {
        let erase = |action: Action<O>| match action {
            Action::Op { node, op } => Action::Op { node, op: format!("{op:?}") },
            Action::Fault(fault) => Action::Fault(fault),
        };
        let forks = self.forks.into_iter().map(|fork| {
            let added = fork.added.into_iter().map(|(at, action)| (at, erase(action)));
            Fork { step: fork.step, reseed: fork.reseed, added: added.collect() }
        });
        Path { seed: self.seed, forks: forks.collect() }
    }
}

impl<O: fmt::Debug> fmt::Display for Path<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}", self.seed)?;
        for Fork { step, reseed, added } in &self.forks {
            write!(f, "; at step {step} reseeded with {reseed}")?;
            for (at, action) in added {
                write!(f, ", at {at} {action:?}")?;
            }
        }
        Ok(())
    }
}

/// The budget and stop condition of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Budget of machine steps. The last run may exceed it by the steps of one event.
    pub steps_max: u64,
    /// Whether to stop at the first failure.
    pub until_failure: bool,
}

/// A search's progress, reported after each run to a callback that can stop the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Number of machine steps so far.
    pub steps: u64,
    /// Number of runs started, including forks.
    pub runs: u64,
    /// Number of distinct marks reached.
    pub marks: usize,
    /// Number of distinct failures.
    pub failures: usize,
}

/// A failing run that a search found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found<O> {
    /// The seed and forks that reproduce the run.
    pub path: Path<O>,
    /// The run's outcome.
    pub outcome: Outcome,
    /// Number of steps that the search had spent when the run failed.
    pub steps: u64,
}

/// The results of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Searched<O> {
    /// Number of machine steps. The prefix that a fork shares with its parent is counted once.
    pub steps: u64,
    /// Number of runs, including forks.
    pub runs: u64,
    /// Number of runs that were forks.
    pub forks: u64,
    /// For each mark, the number of steps spent when it was first reached.
    pub marks: BTreeMap<&'static str, u64>,
    /// The failing runs. Only the first run with each kind and reason is included.
    pub failures: Vec<Found<O>>,
}

impl<O> Default for Searched<O> {
    fn default() -> Searched<O> {
        Searched { steps: 0, runs: 0, forks: 0, marks: BTreeMap::new(), failures: Vec::new() }
    }
}

impl<O: fmt::Debug> Searched<O> {
    fn told(self) -> Searched<String> {
        let Searched { steps, runs, forks, marks, failures } = self;
        let failures = failures.into_iter().map(|found| {
            let Found { path, outcome, steps } = found;
            Found { path: path.erase_ops(), outcome, steps }
        });
        Searched { steps, runs, forks, marks, failures: failures.collect() }
    }
}

impl<O> fmt::Display for Searched<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Searched { steps, runs, forks, marks, failures } = self;
        let marks = marks.len();
        write!(f, "{steps} steps, {runs} runs ({forks} forks): {marks} marks, ")?;
        match failures.first() {
            None => write!(f, "no failure"),
            Some(found) => write!(f, "first failure after {} steps", found.steps),
        }
    }
}

/// The results of a plain and a guided search with the same budget.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison<O> {
    /// The results of plain seeds.
    pub plain: Searched<O>,
    /// The results of the guided search.
    pub guided: Searched<O>,
}

impl<O> Comparison<O> {
    /// Returns whether the guided search did better: it found a failure in fewer steps or, if that
    /// is a tie, reached more marks. Returns `None` if both are tied.
    #[must_use]
    pub fn guided_won(&self) -> Option<bool> {
        let reached = |searched: &Searched<O>| {
            let first = searched.failures.first().map_or(u64::MAX, |found| found.steps);
            (core::cmp::Reverse(first), searched.marks.len())
        };
        let (plain, guided) = (reached(&self.plain), reached(&self.guided));
        (plain != guided).then_some(guided > plain)
    }
}

impl<O: fmt::Debug> Comparison<O> {
    /// Replaces each operation with its `Debug` text, which erases the operation type.
    #[must_use]
    pub fn told(self) -> Comparison<String> {
        Comparison { plain: self.plain.told(), guided: self.guided.told() }
    }
}

impl<O> fmt::Display for Comparison<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Comparison { plain, guided } = self;
        write!(f, "plain:  {plain}\nguided: {guided}")
    }
}

/// Runs consecutive seeds, starting at `seed`.
#[must_use]
pub fn plain<C: Scenario>(
    scenario: &C,
    seed: u64,
    options: Options,
    mut progress: impl FnMut(&Progress) -> ControlFlow<()>,
) -> Searched<Op<C>> {
    let drawn = DynScenario::new(scenario);
    GuidedSearch::new(&drawn, seed, options).run(false, &mut progress)
}

/// Runs consecutive seeds starting at `seed`, alternating with forks from where earlier runs
/// reached a mark.
#[must_use]
pub fn guided<C: Scenario>(
    scenario: &C,
    seed: u64,
    options: Options,
    mut progress: impl FnMut(&Progress) -> ControlFlow<()>,
) -> Searched<Op<C>> {
    let drawn = DynScenario::new(scenario);
    GuidedSearch::new(&drawn, seed, options).run(true, &mut progress)
}

/// Spends the same budget on [`plain`] seeds and then on a [`guided`] search. If `progress` stops
/// the first, the second is skipped.
#[must_use]
pub fn compare<C: Scenario>(
    scenario: &C,
    seed: u64,
    options: Options,
    mut progress: impl FnMut(&Progress) -> ControlFlow<()>,
) -> Comparison<Op<C>> {
    let ended = Cell::new(false);
    let mut on_progress = |reached: &Progress| {
        let goes_on = progress(reached);
        ended.set(goes_on.is_break());
        goes_on
    };
    let plain = plain(scenario, seed, options, &mut on_progress);
    if ended.get() {
        return Comparison { plain, guided: Searched::default() };
    }
    Comparison { plain, guided: guided(scenario, seed, options, on_progress) }
}

/// A run in progress, and the path that reproduces it.
struct Branch<C: Scenario> {
    sim: Sim<C::System>,
    path: Path<Op<C>>,
}

impl<C: Scenario> Clone for Branch<C> {
    fn clone(&self) -> Branch<C> {
        Branch { sim: self.sim.clone(), path: self.path.clone() }
    }
}

impl<C: Scenario> Branch<C> {
    fn fork(&mut self) -> Branch<C> {
        Branch { sim: self.sim.fork(), path: self.path.clone() }
    }
}

struct GuidedSearch<'a, C: Scenario> {
    scenario: &'a C,
    next_seed: u64,
    options: Options,
    rng: Rng,
    /// For each mark, snapshots taken just after a run first reached it. Sorted by mark name.
    snapshots: Vec<(&'static str, Vec<Branch<C>>)>,
    rare: RareMoments<Branch<C>>,
    searched: Searched<Op<C>>,
}

impl<'a, C: Scenario> GuidedSearch<'a, C> {
    fn new(scenario: &'a C, seed: u64, options: Options) -> GuidedSearch<'a, C> {
        let rng = Rng::stream(seed, "guided search", 0);
        let (moments, rare, searched) = (Vec::new(), RareMoments::new(), Searched::default());
        GuidedSearch { scenario, next_seed: seed, options, rng, snapshots: moments, rare, searched }
    }

    fn run(
        mut self,
        guided: bool,
        progress: &mut dyn FnMut(&Progress) -> ControlFlow<()>,
    ) -> Searched<Op<C>> {
        while self.searched.steps < self.options.steps_max {
            let fork = guided && self.searched.runs % 2 == 1;
            let branch = if fork { self.fork() } else { None };
            self.searched.forks += u64::from(branch.is_some());
            let branch = branch.unwrap_or_else(|| self.fresh());
            self.searched.runs += 1;
            self.follow(branch, guided);
            let Searched { steps, runs, marks, failures, .. } = &self.searched;
            let (steps, runs, marks, failures) = (*steps, *runs, marks.len(), failures.len());
            let ended = progress(&Progress { steps, runs, marks, failures }).is_break();
            if ended || self.options.until_failure && failures > 0 {
                break;
            }
        }
        self.searched
    }

    fn fresh(&mut self) -> Branch<C> {
        let seed = self.next_seed;
        self.next_seed = seed.wrapping_add(1);
        let path = Path { seed, forks: Vec::new() };
        Branch { sim: prepare(self.scenario, seed, false), path }
    }

    /// Picks a random snapshot, reseeds it and adds faults.
    fn fork(&mut self) -> Option<Branch<C>> {
        let reseed = self.rng.next_u64();
        let aims = self.searched.forks % 2 == 1 || self.snapshots.is_empty();
        let (mut branch, added) = aims.then(|| self.aim(reseed)).flatten().or_else(|| {
            let (_, moments) = self.rng.pick(&self.snapshots)?;
            let branch = self.rng.pick(moments)?.clone();
            let added = self.draw_faults(&branch, reseed);
            Some((branch, added))
        })?;
        branch.sim.reseed(reseed);
        added.iter().for_each(|(at, action)| branch.sim.add(*at, action.clone()));
        let step = branch.sim.view().steps();
        branch.path.forks.push(Fork { step, reseed, added });
        Some(branch)
    }

    /// Picks a rare moment, and a fault that strikes the node that has just acted.
    fn aim(&mut self, seed: u64) -> Option<(Branch<C>, Schedule<Op<C>>)> {
        let (node, branch) = self.rare.pick(&mut self.rng).map(|(node, it)| (node, it.clone()))?;
        let mut faults = branch.sim.system.faults_for(node, &branch.sim.view(), &mut self.rng);
        if faults.is_empty() {
            faults = self.random_faults(&branch, seed);
            faults.retain(|fault| fault.nodes().contains(&node));
        }
        let fault = self.rng.pick(&faults)?.clone();
        // Most delays are shorter than a round trip or an fsync.
        let at = branch.sim.view().now().after_us(self.rng.below(SOON_US) >> self.rng.below(20));
        Some((branch, vec![(at, Action::Fault(fault))]))
    }

    /// Returns the faults that the plan generates for another seed. These are only of kinds that
    /// the scenario enables, and exclude its scripted faults, which the run already has.
    fn random_faults(&self, branch: &Branch<C>, seed: u64) -> Vec<Fault> {
        let (system, mut plan) = self.scenario.build(branch.path.seed);
        plan.script.clear();
        let fault =
            |(_, action)| if let Action::Fault(fault) = action { Some(fault) } else { None };
        plan.draw(&system, seed).schedule.into_iter().filter_map(fault).collect()
    }

    /// Picks some random faults, and schedules them soon after the fork.
    fn draw_faults(&mut self, branch: &Branch<C>, seed: u64) -> Schedule<Op<C>> {
        let (now, faults) = (branch.sim.view().now(), self.random_faults(branch, seed));
        let count = self.rng.below(ADDED_MAX + 1);
        let mut added: Schedule<Op<C>> = Vec::new();
        for _ in 0..count {
            let Some(fault) = self.rng.pick(&faults) else { break };
            let at = SimTime(now.0 + self.rng.below(SOON_US));
            if at < branch.sim.plan().active {
                added.push((at, Action::Fault(fault.clone())));
            }
        }
        in_order(added)
    }

    /// Runs `branch` until it ends or the budget is spent. If guided, takes a snapshot at each
    /// new mark.
    fn follow(&mut self, mut branch: Branch<C>, keep: bool) {
        let first_step = branch.sim.view().steps();
        let spent = self.searched.steps;
        let last = first_step + (self.options.steps_max - spent);
        let mut seen: SortedSet<&'static str> = branch.sim.view().marks().into_iter().collect();
        branch.sim.last_step = keep.then_some((0, 0));
        loop {
            // A mark reached before the first event also counts as new.
            if branch.sim.view().marks_reached() == seen.len() {
                self.advance(&mut branch, last);
            }
            self.searched.steps = spent + (branch.sim.view().steps() - first_step);
            let marks = branch.sim.view().marks();
            let new: Vec<_> = marks.into_iter().filter(|name| seen.insert(name)).collect();
            for &name in &new {
                self.searched.marks.entry(name).or_insert(self.searched.steps);
            }
            if branch.sim.done() || branch.sim.view().steps() >= last {
                break;
            }
            if keep && !new.is_empty() {
                // A fork is identified by its step count, so take the snapshot just after the next
                // step.
                branch.sim.advance_to_step(branch.sim.view().steps() + 1);
                if !branch.sim.done() {
                    new.iter().for_each(|name| self.add_snapshot(name, &mut branch));
                }
            }
        }
        let Branch { sim, path } = branch;
        if sim.failure().is_some() {
            self.failed(path, sim.stop());
        }
    }

    /// Runs until a new mark, a rare step or step `last`. Takes a snapshot at a rare step.
    fn advance(&mut self, branch: &mut Branch<C>, last: u64) {
        let (marks, mut steps) = (branch.sim.view().marks_reached(), branch.sim.view().steps());
        let mut rare = None;
        branch.sim.run_while(SimTime(u64::MAX), &mut |sim| {
            let has_stepped = core::mem::replace(&mut steps, sim.view().steps()) != steps;
            let may_fail = sim.view().now() < sim.plan().active;
            rare =
                sim.last_step.filter(|(_, kind)| has_stepped && self.rare.count(*kind) && may_fail);
            rare.is_none() && sim.view().marks_reached() == marks && steps < last
        });
        if let Some((node, kind)) = rare {
            self.rare.add(kind, node, branch.fork());
        }
    }

    fn add_snapshot(&mut self, name: &'static str, branch: &mut Branch<C>) {
        let index = self.snapshots.binary_search_by_key(&name, |(name, _)| *name);
        let index = index.unwrap_or_else(|index| {
            self.snapshots.insert(index, (name, Vec::new()));
            index
        });
        let (_, moments) = &mut self.snapshots[index];
        if moments.len() < SNAPSHOTS_MAX {
            moments.push(branch.fork());
        } else {
            moments[self.rng.below(SNAPSHOTS_MAX as u64) as usize] = branch.fork();
        }
    }

    fn failed(&mut self, path: Path<Op<C>>, outcome: Outcome) {
        let alike = |found: &Found<Op<C>>| match (&found.outcome.result, &outcome.result) {
            (Err(a), Err(b)) => (a.kind, &a.reason) == (b.kind, &b.reason),
            _ => false,
        };
        if !self.searched.failures.iter().any(alike) {
            let steps = self.searched.steps;
            self.searched.failures.push(Found { path, outcome, steps });
        }
    }
}

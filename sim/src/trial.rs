//! A type-erased interface to scenarios: run many seeds, replay one, step through it, shrink a
//! failure, or run a guided search.
//!
//! Every scenario implements [`Trial`] automatically, and a command-line program needs only a table
//! of them ([`Named`]). Because each system has its own operation type, capsules cross this
//! interface as text.

mod named;
mod replay;
mod walk;

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{ControlFlow, Range};

use quorate_machine::limits::CAN_VARY;
use serde::de::IgnoredAny;

use crate::capsule::{NO_FAILURE, ParseError, Unfit};
use crate::explore::guided;
use crate::pairs::Table;
use crate::picture::kind_of;
use crate::scenario::{DynScenario, prepare};
use crate::shrink::{Effort, Progress, Stale};
use crate::{
    Action, Capsule, Cursor, Failure, FailureKind, Options, Origin, Outcome, Report, Scenario, Sim,
    SimTime, System, many, shrink,
};
pub use named::{Configuration, Drawn, Named};
pub use replay::Replay;
use replay::replay;
pub use walk::Walk;

/// The source of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// A seed.
    Seed(u64),
    /// A capsule's text.
    Capsule(String),
}

/// Returns the scenario name and the seed of a capsule.
///
/// # Errors
/// If the text is not a valid capsule. The operations in its schedule are not validated.
pub fn subject(capsule: &str) -> Result<(String, u64), ParseError> {
    let capsule: Capsule<IgnoredAny> = capsule.parse()?;
    Ok((capsule.scenario, capsule.run.seed))
}

/// How much of a run a replay records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Only the outcome.
    Outcome,
    /// Every event.
    Events,
    /// Every event, and each node's state after each of its steps.
    States,
}

/// The result of shrinking a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Smaller {
    /// The text of the shrunk capsule.
    pub capsule: String,
    /// The failure of the shrunk run.
    pub failure: Failure,
    /// Number of schedule elements before shrinking.
    pub before: usize,
    /// The final statistics of the search.
    pub progress: Progress,
    /// Whether nothing more can be removed. `false` if the search reached its limit or was stopped.
    pub minimal: bool,
}

/// The results of a plain and a guided search with the same budget, with capsules of their
/// failures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compared {
    /// The results of both searches.
    pub comparison: guided::Comparison<String>,
    /// The capsule text of the first failure that plain seeds found.
    pub plain: Option<String>,
    /// The capsule text of the first failure that the guided search found.
    pub guided: Option<String>,
}

/// The reason why a run cannot be replayed or shrunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The text is not a valid capsule for this scenario.
    Broken(ParseError),
    /// The capsule is incompatible with the scenario's system.
    Unfit(Unfit),
    /// This seed does not fail, so there is nothing to shrink.
    Holds(u64),
    /// The capsule's run no longer fails as recorded.
    Stale(Stale),
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::Broken(error) => error.fmt(f),
            Refused::Unfit(unfit) => unfit.fmt(f),
            Refused::Holds(seed) => write!(f, "seed {seed} does not fail: nothing to shrink"),
            Refused::Stale(stale) => stale.fmt(f),
        }
    }
}

impl std::error::Error for Refused {}

impl From<ParseError> for Refused {
    fn from(error: ParseError) -> Refused {
        Refused::Broken(error)
    }
}

impl From<Unfit> for Refused {
    fn from(unfit: Unfit) -> Refused {
        Refused::Unfit(unfit)
    }
}

/// A scenario whose system type is erased.
pub trait Trial: Sync {
    /// Runs every seed in `seeds`; see [`many()`]. Calls `before` on each run's thread before the
    /// run starts.
    fn many(&self, seeds: Range<u64>, options: Options, before: &(dyn Fn() + Sync)) -> Report;

    /// Returns this scenario with [small limits](Scenario::has_small_limits), or `None` if this
    /// build cannot vary limits.
    fn with_small_limits(&self) -> Option<Box<dyn Trial + '_>> {
        None
    }

    /// Replays a run to its end. `origin` identifies the current code, for comparison with a
    /// capsule's.
    ///
    /// # Errors
    /// If the capsule is invalid or incompatible.
    fn replay(&self, origin: &Origin, start: &Start, keep: Keep) -> Result<Replay, Refused>;

    /// Runs a seed, and returns its outcome and the pairs of faults and operations that occurred.
    fn pairs(&self, seed: u64) -> (Outcome, Table);

    /// Runs a seed, and returns its outcome and the kinds of its steps: a hash for each combination
    /// of records, messages and events that a step has produced. `None` if that is not supported.
    fn kinds_of_steps(&self, seed: u64) -> Option<(Outcome, BTreeSet<u64>)> {
        let _ = seed;
        None
    }

    /// Returns a cursor positioned before the run's first event.
    ///
    /// # Errors
    /// If the capsule is invalid or incompatible.
    fn walk(&self, start: &Start) -> Result<Box<dyn Walk>, Refused>;

    /// Returns the run of `seed` as the text of a capsule for the scenario `name`, for inspection
    /// or editing. Includes the result if `outcome` is given.
    fn draw(&self, name: &str, origin: &Origin, seed: u64, outcome: Option<&Outcome>) -> String;

    /// Shrinks a failing run into a capsule for the scenario `name`. The callback receives progress
    /// reports and can stop the search, in which case the smallest run so far is returned.
    ///
    /// # Errors
    /// If the run does not fail, or does not fail as its capsule records.
    fn shrink(
        &self,
        name: &str,
        origin: &Origin,
        start: &Start,
        effort: Effort,
        told: &mut dyn FnMut(Progress) -> ControlFlow<()>,
    ) -> Result<Smaller, Refused>;

    /// Spends the same number of steps on plain seeds and on a guided search; see
    /// [`guided::compare`]. Also returns the first failure of each as a capsule for the scenario
    /// `name`.
    fn compare(
        &self,
        name: &str,
        origin: &Origin,
        seed: u64,
        options: guided::Options,
        told: &mut dyn FnMut(&guided::Progress) -> ControlFlow<()>,
    ) -> Compared;
}

impl<C: Scenario<System: System<Op: Send + Sync> + 'static>> Trial for C {
    fn many(&self, seeds: Range<u64>, options: Options, before: &(dyn Fn() + Sync)) -> Report {
        let build = |seed| {
            before();
            self.build(seed)
        };
        match self.has_small_limits() {
            true => many(&DynScenario::with_small_limits(&build), seeds, options),
            false => many(&DynScenario::new(&build), seeds, options),
        }
    }

    fn with_small_limits(&self) -> Option<Box<dyn Trial + '_>> {
        CAN_VARY.then(|| Box::new(DynScenario::with_small_limits(self)) as _)
    }

    fn replay(&self, origin: &Origin, start: &Start, keep: Keep) -> Result<Replay, Refused> {
        let (mut sim, capsule) = begin(self, start, keep != Keep::Outcome)?;
        if keep == Keep::States {
            sim.keep_states();
        }
        let replay = replay(sim);
        let judgement = capsule.map(|capsule| capsule.judge(origin, &replay.outcome));
        Ok(Replay { judgement, ..replay })
    }

    fn pairs(&self, seed: u64) -> (Outcome, Table) {
        let mut sim = prepare(self, seed, false);
        sim.effective_actions = Some(Vec::new());
        sim.advance_to_step(u64::MAX);
        let mut named = Vec::new();
        for (at, index) in sim.effective_actions.take().unwrap_or_default() {
            let name = index.map(|index| match &sim.plan().schedule[index as usize].1 {
                Action::Fault(fault) => fault.name().to_owned(),
                // An operation that wraps a list is named after the list's first element.
                Action::Op { op, .. } => kind_of(&format!("{op:?}").replacen("([", "(", 1)),
            });
            named.push((at, name));
        }
        (sim.finish(), Table::of(&named))
    }

    fn kinds_of_steps(&self, seed: u64) -> Option<(Outcome, BTreeSet<u64>)> {
        let (mut sim, mut kinds) = (prepare(self, seed, false), BTreeSet::new());
        sim.last_step = Some((0, 0));
        sim.run_while(SimTime(u64::MAX), &mut |sim| {
            kinds.extend(sim.last_step.map(|(_, kind)| kind));
            true
        });
        Some((sim.finish(), kinds))
    }

    fn walk(&self, start: &Start) -> Result<Box<dyn Walk>, Refused> {
        let (sim, _) = begin(self, start, false)?;
        Ok(Box::new(Cursor::new(sim)))
    }

    fn draw(&self, name: &str, origin: &Origin, seed: u64, outcome: Option<&Outcome>) -> String {
        let (system, plan) = self.build(seed);
        let (kind, reason) = (FailureKind::Liveness, NO_FAILURE.to_owned());
        let none = Failure { step: 0, time: SimTime::ZERO, node: None, kind, reason };
        let failure = outcome.and_then(|outcome| outcome.result.clone().err()).unwrap_or(none);
        let trace_hash = outcome.map_or(0, |outcome| outcome.trace_hash);
        let (scenario, run) = (name.to_owned(), plan.draw(&system, seed));
        Capsule { scenario, origin: origin.clone(), failure, trace_hash, run }.to_string()
    }

    fn shrink(
        &self,
        name: &str,
        origin: &Origin,
        start: &Start,
        effort: Effort,
        on_progress: &mut dyn FnMut(Progress) -> ControlFlow<()>,
    ) -> Result<Smaller, Refused> {
        let capsule = match start {
            Start::Seed(seed) => Capsule::record(self, name, origin.clone(), *seed)
                .map_err(|outcome| Refused::Holds(outcome.seed))?,
            Start::Capsule(text) => text.parse()?,
        };
        let mut shrunk = shrink(self, &capsule, effort, on_progress).map_err(Refused::Stale)?;
        shrunk.capsule.origin = origin.clone();
        Ok(Smaller {
            capsule: shrunk.capsule.to_string(),
            failure: shrunk.capsule.failure,
            before: capsule.run.schedule.len(),
            progress: shrunk.progress,
            minimal: shrunk.minimal,
        })
    }

    fn compare(
        &self,
        name: &str,
        origin: &Origin,
        seed: u64,
        options: guided::Options,
        on_progress: &mut dyn FnMut(&guided::Progress) -> ControlFlow<()>,
    ) -> Compared {
        let drawn = DynScenario::new(self);
        let compared = guided::compare(&drawn, seed, options, on_progress);
        let capsule = |searched: &guided::Searched<<C::System as System>::Op>| {
            let found = searched.failures.first()?;
            found.capsule(&drawn, name, origin.clone()).map(|capsule| capsule.to_string())
        };
        let (plain, guided) = (capsule(&compared.plain), capsule(&compared.guided));
        Compared { comparison: compared.told(), plain, guided }
    }
}

/// Builds the cluster before its first event. Also returns the parsed capsule, if the run comes
/// from one.
#[allow(clippy::type_complexity, reason = "a pair of two types, described in the doc comment")]
fn begin<C: Scenario>(
    scenario: &C,
    start: &Start,
    record: bool,
) -> Result<(Sim<C::System>, Option<Capsule<<C::System as System>::Op>>), Refused> {
    match start {
        Start::Seed(seed) => Ok((prepare(scenario, *seed, record), None)),
        Start::Capsule(text) => {
            let capsule: Capsule<<C::System as System>::Op> = text.parse()?;
            let (system, _) = scenario.build(capsule.run.seed);
            Ok((capsule.prepare(system, record)?.with_limits_of(scenario), Some(capsule)))
        }
    }
}

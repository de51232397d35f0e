//! What can be done with a scenario, whatever system it is of: run many seeds, tell one again, walk
//! through it, make a failure smaller, search by forking.
//!
//! Every scenario can be tried so, without a line of its own, and a table of them ([`Named`]) is what a
//! command line needs. Operations are of another type in each system, so what leaves here in place of a
//! capsule is its text.

mod named;
mod replay;
mod walk;

use std::fmt;
use std::ops::{ControlFlow, Range};

use serde::de::IgnoredAny;

use crate::capsule::{NO_FAILURE, ParseError, Unfit};
use crate::explore::guided;
use crate::pairs::Table;
use crate::picture::kind_of;
use crate::scenario::prepare;
use crate::shrink::{Effort, Progress, Stale};
use crate::{
    Action, Capsule, Cursor, Failure, FailureKind, Options, Origin, Outcome, Report, Scenario, Sim,
    SimTime, System, many, shrink,
};
pub use named::{Configuration, Drawn, Named};
pub use replay::Replay;
use replay::replay;
pub use walk::Walk;

/// Where a run comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// A seed.
    Seed(u64),
    /// A capsule's text.
    Capsule(String),
}

/// The name of the scenario that a capsule is of, and its seed.
///
/// # Errors
/// If the text is no capsule. The operations of its schedule are not looked at.
pub fn subject(capsule: &str) -> Result<(String, u64), ParseError> {
    let capsule: Capsule<IgnoredAny> = capsule.parse()?;
    Ok((capsule.scenario, capsule.run.seed))
}

/// How much of a run is kept to be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// What came of it.
    Outcome,
    /// Every event.
    Events,
    /// Every event, and each node's state after each of its steps.
    States,
}

/// A failure made smaller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Smaller {
    /// The capsule's text.
    pub capsule: String,
    /// How it fails.
    pub failure: Failure,
    /// How many elements the schedule had before.
    pub before: usize,
    /// What it took.
    pub progress: Progress,
    /// Whether nothing more can be taken out; if not, the tries were used up, or it was ended.
    pub minimal: bool,
}

/// A budget spent both ways, and what failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compared {
    /// How far each came.
    pub comparison: guided::Comparison<String>,
    /// The first failure of plain seeds, as a capsule's text.
    pub plain: Option<String>,
    /// The first failure of the guided search, likewise.
    pub guided: Option<String>,
}

/// Why there is nothing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The text is no capsule of this scenario.
    Broken(ParseError),
    /// The capsule speaks of what the scenario does not have.
    Unfit(Unfit),
    /// The seed does not fail, so there is nothing to make smaller.
    Holds(u64),
    /// The capsule does not fail as it says.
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

/// A scenario of any system.
pub trait Trial: Sync {
    /// Runs every seed of `seeds`, see [`many()`]. `before` is called before each run, on its thread.
    fn many(&self, seeds: Range<u64>, options: Options, before: &(dyn Fn() + Sync)) -> Report;

    /// A run to its end, by the code of `origin`.
    ///
    /// # Errors
    /// If it cannot begin.
    fn replay(&self, origin: &Origin, start: &Start, keep: Keep) -> Result<Replay, Refused>;

    /// Runs a seed, and tells which faults and operations have followed which.
    fn pairs(&self, seed: u64) -> (Outcome, Table);

    /// A run before its first event, to go back and forth in.
    ///
    /// # Errors
    /// If it cannot begin.
    fn walk(&self, start: &Start) -> Result<Box<dyn Walk>, Refused>;

    /// All that a seed does, as the text of a capsule of `name`, to be looked at or edited; with what came
    /// of it, if it was run.
    fn draw(&self, name: &str, origin: &Origin, seed: u64, outcome: Option<&Outcome>) -> String;

    /// A failure with all taken out that it does without, as a capsule of `name`. Who is told of the
    /// progress may end it: then it is the smallest so far.
    ///
    /// # Errors
    /// If it does not fail, or not as its capsule says.
    fn shrink(
        &self,
        name: &str,
        origin: &Origin,
        start: &Start,
        effort: Effort,
        told: &mut dyn FnMut(Progress) -> ControlFlow<()>,
    ) -> Result<Smaller, Refused>;

    /// Spends the same number of steps on plain seeds and on forks, see [`guided::compare`]. The first
    /// failure of each is also a capsule of `name`.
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
        many(&build, seeds, options)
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
        sim.struck = Some(Vec::new());
        sim.advance_to_step(u64::MAX);
        let mut named = Vec::new();
        for (at, index) in sim.struck.take().unwrap_or_default() {
            let name = index.map(|index| match &sim.plan().schedule[index as usize].1 {
                Action::Fault(fault) => fault.name().to_owned(),
                // A list of things goes by the first of them.
                Action::Op { op, .. } => kind_of(&format!("{op:?}").replacen("([", "(", 1)),
            });
            named.push((at, name));
        }
        (sim.finish(), Table::of(&named))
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
        told: &mut dyn FnMut(Progress) -> ControlFlow<()>,
    ) -> Result<Smaller, Refused> {
        let capsule = match start {
            Start::Seed(seed) => Capsule::record(self, name, origin.clone(), *seed)
                .map_err(|outcome| Refused::Holds(outcome.seed))?,
            Start::Capsule(text) => text.parse()?,
        };
        let mut shrunk = shrink(self, &capsule, effort, told).map_err(Refused::Stale)?;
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
        told: &mut dyn FnMut(&guided::Progress) -> ControlFlow<()>,
    ) -> Compared {
        let compared = guided::compare(self, seed, options, told);
        let capsule = |searched: &guided::Searched<<C::System as System>::Op>| {
            let found = searched.failures.first()?;
            found.capsule(self, name, origin.clone()).map(|capsule| capsule.to_string())
        };
        let (plain, guided) = (capsule(&compared.plain), capsule(&compared.guided));
        Compared { comparison: compared.told(), plain, guided }
    }
}

/// The cluster before its first event, and the capsule that it is of.
#[allow(clippy::type_complexity, reason = "a pair of two named things")]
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
            Ok((capsule.prepare(system, record)?, Some(capsule)))
        }
    }
}

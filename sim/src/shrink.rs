//! Shrinking: reduces a failing run to a minimal one that still fails in the same way.
//!
//! This is delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing
//! Input", 2002): remove chunks of the input, first halves and then ever smaller ones, and keep
//! each removal after which the run still fails. The result is *1-minimal*: no single element can
//! be removed. Here the input is a [`Run`]. After a successful removal the search continues at the
//! same position instead of restarting. It uses only ddmin's complement tests and not its subset
//! tests, which add little for a deterministic failure with few causes.
//!
//! The passes simplify, in order: whole nodes; the conditions of the network, disks and clocks; all
//! faults of one kind; individual elements; the time between elements; the durations and lanes of
//! faults; and operations, using [`System::simpler`]. They repeat until none makes progress.
//!
//! *The same way* means the same [`Fingerprint`]. Each purpose has its own random stream, so an
//! edit changes little that it does not touch, and removing something irrelevant usually preserves
//! the failure. Some failures depend on a randomly lost message, and so on everything that consumes
//! random values before it. When no other edit succeeds, edits are therefore retried with other
//! seeds for those values ([`Run::draws`]).
//!
//! Candidates run in parallel, but the first failing one in *list order* is accepted, so the result
//! does not depend on the number or speed of threads. A candidate is abandoned if it takes many
//! more steps than the best run so far. No candidate is tried twice.
//!
//! A liveness failure occurs only when the convergence time limit expires, and waiting for that
//! takes most of the run. Candidates therefore get only a fraction of the limit. The result is then
//! verified with the full limit. If it converges, the search restarts with twice the fraction.

mod edits;
mod numbered;

use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::ControlFlow;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{panic, thread};

use quorate_machine::sorted::SortedSet;

use crate::capsule::Capsule;
use crate::fingerprint::Fingerprint;
use crate::outcome::{FailureKind, Outcome};
use crate::scenario::{DynScenario, Scenario};
use crate::schedule::Run;
use crate::system::System;
use crate::trace::TraceHasher;
use edits::Edit;
use numbered::{Number, Numbered, Subject};

/// Number of candidates per batch. It bounds the wasted parallel work, and progress is reported
/// after each batch.
const BATCH: usize = 32;
/// A candidate's step limit is this multiple of the best run's steps, plus [`STEPS_MORE`].
const STEPS_TIMES: u64 = 2;
const STEPS_MORE: u64 = 1_000;
/// For a liveness failure, candidates initially get the convergence time limit divided by this.
const SETTLE_PARTS: u64 = 16;

type Op<C> = <<C as Scenario>::System as System>::Op;
type Edits<'a> = &'a dyn Fn(&dyn Subject, &Run<Number>) -> Vec<Edit>;

/// The resources that shrinking may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Effort {
    /// Number of threads; zero means one per core.
    pub threads: usize,
    /// Maximum number of candidates, after which the best run so far is returned.
    pub tries_max: u64,
}

impl Default for Effort {
    /// All cores, up to 20,000 candidates.
    fn default() -> Effort {
        Effort { threads: 0, tries_max: 20_000 }
    }
}

/// The progress of shrinking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Number of candidates run.
    pub tried: u64,
    /// Number of candidates that still failed and were accepted.
    pub kept: u64,
    /// Current number of schedule elements.
    pub elements: usize,
    /// Number of nodes removed.
    pub absent: usize,
}

/// The result of shrinking.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shrunk<O> {
    /// The smallest failing run found, with its own trace hash and failure.
    pub capsule: Capsule<O>,
    /// The final statistics of the search.
    pub progress: Progress,
    /// Whether nothing more can be removed. `false` if the search reached its limit or was stopped.
    pub minimal: bool,
}

/// Error: the capsule's run no longer fails as recorded, so it cannot be shrunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stale(pub String);

impl fmt::Display for Stale {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "there is nothing to shrink: {}", self.0)
    }
}

impl core::error::Error for Stale {}

/// Minimizes the run of `capsule`, which must belong to `scenario`, while it fails in the same way.
/// The callback receives progress reports and can stop the search, in which case the best run so
/// far is returned.
///
/// # Errors
/// If the capsule's run does not fail as recorded.
pub fn shrink<C: Scenario>(
    scenario: &C,
    capsule: &Capsule<Op<C>>,
    effort: Effort,
    on_progress: &mut dyn FnMut(Progress) -> ControlFlow<()>,
) -> Result<Shrunk<Op<C>>, Stale>
where
    Op<C>: Send + Sync,
{
    let drawn = DynScenario::new(scenario);
    shrink_drawn(&drawn, capsule, effort, on_progress)
}

fn shrink_drawn<S: System<Op: Send + Sync>>(
    scenario: &DynScenario<'_, S>,
    capsule: &Capsule<S::Op>,
    effort: Effort,
    on_progress: &mut dyn FnMut(Progress) -> ControlFlow<()>,
) -> Result<Shrunk<S::Op>, Stale> {
    let (system, _) = scenario.build(capsule.run.seed);
    let sim = capsule.prepare(system, false).map_err(|unfit| Stale(unfit.to_string()))?;
    let outcome = sim.with_limits_of(scenario).finish();
    let wanted = capsule.failure.fingerprint();
    match &outcome.result {
        Ok(()) => return Err(Stale("the run does not fail".to_owned())),
        Err(failure) if failure.fingerprint() != wanted => {
            return Err(Stale(format!(
                "the run now fails differently: {failure}. To shrink that failure, put its \
                 `kind` and `reason` in the capsule"
            )));
        }
        Err(_) => {}
    }
    let numbered = Numbered::new(scenario, capsule.run.seed);
    let run = numbered.of(&capsule.run);
    let smallest = search(&numbered, (run, outcome), wanted, effort, on_progress);
    let Outcome { trace_hash, result, .. } = smallest.outcome;
    let failure = result.err().unwrap_or_else(|| capsule.failure.clone());
    let run = numbered.restore_ops(&smallest.run);
    let capsule = Capsule { failure, trace_hash, run, ..capsule.clone() };
    Ok(Shrunk { capsule, progress: smallest.progress, minimal: smallest.minimal })
}

/// The type-erased result of a search.
struct Smallest {
    run: Run<Number>,
    outcome: Outcome,
    progress: Progress,
    minimal: bool,
}

/// Shrinks a run whose failure has the fingerprint `wanted`.
fn search(
    subject: &dyn Subject,
    (run, outcome): (Run<Number>, Outcome),
    wanted: Fingerprint,
    effort: Effort,
    on_progress: &mut dyn FnMut(Progress) -> ControlFlow<()>,
) -> Smallest {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let threads = if effort.threads == 0 { cores } else { effort.threads };
    let (seen, settle_us) = ([hash_of(&run)].into(), run.settle_us);
    let best = Best { subject, wanted, threads, run, outcome, settle_us, known: seen };
    let tries_max = effort.tries_max;
    let mut search = Shrinker { best, tries_max, tried: 0, accepted: 0, on_progress };
    let minimal = match search.shrink_with_short_limit() {
        Some(minimal) => minimal,
        None => search.exhaust(),
    };
    let progress = search.progress();
    let Best { run, outcome, .. } = search.best;
    Smallest { run, outcome, progress, minimal }
}

struct Shrinker<'a> {
    best: Best<'a>,
    tries_max: u64,
    tried: u64,
    accepted: u64,
    on_progress: &'a mut dyn FnMut(Progress) -> ControlFlow<()>,
}

/// The smallest failing run so far, and the criteria for replacing it.
struct Best<'a> {
    subject: &'a dyn Subject,
    wanted: Fingerprint,
    threads: usize,
    run: Run<Number>,
    outcome: Outcome,
    /// The convergence time limit for candidates, in microseconds.
    settle_us: u64,
    /// Hashes of the candidates already tried.
    known: SortedSet<u64>,
}

/// A candidate that a thread has run.
struct Tried {
    index: usize,
    hash: u64,
}

impl Shrinker<'_> {
    /// For a liveness failure, shrinks with a shorter convergence time limit. Returns whether the
    /// result is minimal, or `None` if this did not apply or did not work, in which case the best
    /// run is unchanged.
    fn shrink_with_short_limit(&mut self) -> Option<bool> {
        let Best { run, outcome, settle_us, .. } = &self.best;
        let (run, outcome, settle_us) = (run.clone(), outcome.clone(), *settle_us);
        let stuck = self.best.wanted.kind == FailureKind::Liveness;
        let mut parts = if stuck { SETTLE_PARTS } else { 1 };
        while parts > 1 {
            self.best.settle_us = settle_us / parts;
            let minimal = self.best.attempt(&run).map(|outcome| {
                self.best.outcome = outcome;
                self.exhaust()
            });
            (self.best.settle_us, self.best.outcome) = (settle_us, outcome.clone());
            if let Some(minimal) = minimal
                && let Some(outcome) = self.best.attempt(&self.best.run)
            {
                self.best.outcome = outcome;
                return Some(minimal);
            }
            self.best.run = run.clone();
            self.best.known = [hash_of(&run)].into();
            parts /= 2;
        }
        None
    }

    /// Repeats all passes until none succeeds. Returns `false` if the limit on candidates was
    /// reached first.
    fn exhaust(&mut self) -> bool {
        loop {
            let before = self.accepted;
            let failed = self.best.outcome.time;
            self.pass(&|_, run| edits::ends(run, failed));
            self.pass(&edits::nodes);
            self.pass(&|_, run| edits::conditions(run));
            self.pass(&|_, run| edits::kinds(run));
            self.pass(&|_, run| edits::forks(run));
            let mut size = self.best.run.schedule.len().div_ceil(2);
            while size > 0 {
                self.pass(&|_, run| edits::chunks(run, size));
                size = if size == 1 { 0 } else { size.div_ceil(2).min(size - 1) };
            }
            self.pass(&|_, run| edits::times(run));
            self.pass(&edits::simpler);
            if self.accepted == before {
                self.pass(&|subject, run| edits::with_other_seeds(edits::nodes(subject, run)));
                self.pass(&|_, run| edits::with_other_seeds(edits::chunks(run, 1)));
                self.pass(&|_, run| edits::with_other_seeds(edits::conditions(run)));
            }
            if self.tried >= self.tries_max {
                return false;
            }
            if self.accepted == before {
                return true;
            }
        }
    }

    fn progress(&self) -> Progress {
        Progress {
            tried: self.tried,
            kept: self.accepted,
            elements: self.best.run.schedule.len(),
            absent: self.best.run.absent.len(),
        }
    }

    /// Tries edits in order of position. After accepting one, continues from the same position.
    fn pass(&mut self, edits: Edits<'_>) {
        let mut from = 0;
        loop {
            let mut edits = edits(self.best.subject, &self.best.run);
            edits.retain(|edit| edit.position >= from);
            match self.first(&edits) {
                Some(index) => from = edits[index].position,
                None => return,
            }
        }
    }

    /// Accepts the first edit whose run still fails, and returns its index.
    fn first(&mut self, edits: &[Edit]) -> Option<usize> {
        for (batch, edits) in edits.chunks(BATCH).enumerate() {
            if self.tried >= self.tries_max {
                return None;
            }
            let left = usize::try_from(self.tries_max - self.tried).unwrap_or(usize::MAX);
            let edits = &edits[..edits.len().min(left)];
            let (found, tried) = self.best.batch(edits);
            self.tried += tried.len() as u64;
            self.best.known.extend(tried.iter().map(|tried| tried.hash));
            if let Some((index, run, outcome)) = found {
                (self.best.run, self.best.outcome) = (run, outcome);
                self.accepted += 1;
                self.report_progress();
                return Some(batch * BATCH + index);
            }
            self.report_progress();
        }
        None
    }

    /// Reports progress. If the callback returns `Break`, allows no more candidates.
    fn report_progress(&mut self) {
        let progress = self.progress();
        if (self.on_progress)(progress).is_break() {
            self.tries_max = self.tried;
        }
    }
}

impl Best<'_> {
    /// Runs `edits` in parallel. Returns the first whose run still fails, and all candidates tried
    /// up to it.
    #[allow(clippy::type_complexity, reason = "described in the doc comment and used only once")]
    fn batch(&self, edits: &[Edit]) -> (Option<(usize, Run<Number>, Outcome)>, Vec<Tried>) {
        let (next, first) = (AtomicUsize::new(0), AtomicUsize::new(usize::MAX));
        let found = Mutex::new(None::<(usize, Run<Number>, Outcome)>);
        let worker = || {
            let mut tried = Vec::new();
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                // Threads finish the lower indices that they have claimed, so the lowest failing
                // index is always found.
                if index >= edits.len() || index > first.load(Ordering::Relaxed) {
                    return tried;
                }
                let mut run = self.run.clone();
                edits[index].apply(&mut run);
                let hash = hash_of(&run);
                if self.known.contains(&hash) {
                    continue;
                }
                tried.push(Tried { index, hash });
                if let Some(outcome) = self.attempt(&run) {
                    first.fetch_min(index, Ordering::Relaxed);
                    let mut found = found.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
                    if found.as_ref().is_none_or(|(other, ..)| index < *other) {
                        *found = Some((index, run, outcome));
                    }
                }
            }
        };
        let mut tried: Vec<Tried> = if self.threads == 1 {
            worker()
        } else {
            thread::scope(|scope| {
                let threads = self.threads.min(edits.len());
                let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
                let done = workers.into_iter().map(|worker| worker.join());
                done.flat_map(|done| done.unwrap_or_else(|panic| panic::resume_unwind(panic)))
                    .collect()
            })
        };
        let found = found.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner());
        // Discard candidates beyond the accepted one, so that the result does not depend on thread
        // timing.
        tried.retain(|tried| tried.index <= first.load(Ordering::Relaxed));
        (found, tried)
    }

    /// Runs a candidate. Returns its outcome if it fails with the wanted fingerprint within the
    /// step limit.
    fn attempt(&self, run: &Run<Number>) -> Option<Outcome> {
        let steps_max = self.outcome.steps.saturating_mul(STEPS_TIMES).saturating_add(STEPS_MORE);
        let run = Run { settle_us: self.settle_us, ..run.clone() };
        let outcome = self.subject.attempt(&run, steps_max)?;
        let failure = outcome.result.as_ref().err()?;
        (failure.fingerprint() == self.wanted).then_some(outcome)
    }
}

fn hash_of(run: &impl Hash) -> u64 {
    let mut hasher = TraceHasher::new(0);
    run.hash(&mut hasher);
    hasher.finish()
}

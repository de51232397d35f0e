//! Tests which mutants the scenarios detect.
//!
//! First, a few seeds of each scenario run unmutated. These baseline runs record the mutants that
//! they reach and their trace hash. Each mutant is then tested in the scenarios that reach it:
//! first in those runs, then in further seeds, until its seed or time budget is spent. The scenarios
//! share that time, with larger shares for those in which the mutant changes a trace and for those
//! that detected other mutants in the same file.
//!
//! A mutant is *found* if a run fails. If every trace equals its baseline, the mutant either has no
//! observable effect or the scenarios never exercise that effect. If a trace differs but no run
//! fails, the mutant is *unseen*: it changed behaviour and no check detected it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::units::Tests;
use super::worker::{Detail, RunRequest, RunResponse, Worker};

/// A mutated run may take this multiple of its baseline's time, plus at least [`GRACE`].
const SLOWDOWN_MAX: u32 = 50;
const GRACE: Duration = Duration::from_secs(3);
/// A run that timed out is retried with a longer limit if its baseline took more than 1/`SLOW` of
/// the limit.
const SLOW: u32 = 10;
/// The least time that a run counts for, in microseconds.
const MIN_RUN_US: u64 = 100;
/// Maximum number of characters shown of a trace event.
const EVENT_CHARS: usize = 160;
/// Time limit for an unmutated run.
pub(super) const BASELINE_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of baseline runs recorded per mutant.
const RUNS_PER_MUTANT_MAX: usize = 1_000;
/// A scenario gets this many times as much time once the mutant has changed one of its traces.
const CHANGED_SHARE: u32 = 4;
/// Maximum factor by which the detections in the same file raise a scenario's share.
const CREDIT_MAX: u32 = 4;

/// The budget for mutation testing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Effort {
    /// Number of baseline seeds per scenario.
    pub(super) baseline_seeds: u64,
    /// Maximum number of runs per mutant.
    pub(super) runs: u64,
    /// Maximum time per mutant.
    pub(super) time: Duration,
    pub(super) jobs: usize,
}

/// The result of testing a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A run failed.
    Found { scenario: usize, seed: u64, runs: u64, how: String },
    /// No run failed, but a test of the mutated package did.
    Tested { how: String },
    /// A trace differed from its baseline, but no run failed. `instead` describes the first
    /// differing event.
    Unseen { scenario: usize, seed: u64, runs: u64, instead: String },
    /// No run failed, and the reasons file lists the mutant as harmless.
    Excused { why: String },
    /// Every trace equalled its baseline.
    Same { runs: u64 },
    /// No baseline run reached the mutant.
    Unreached,
}

impl Verdict {
    pub(super) fn is_found(&self) -> bool {
        matches!(self, Verdict::Found { .. } | Verdict::Tested { .. })
    }
}

/// An unmutated run.
#[derive(Clone, Debug)]
struct BaselineRun {
    scenario: usize,
    seed: u64,
    trace_hash: u64,
    took: Duration,
}

/// One scenario's part in the test of a mutant.
#[derive(Debug)]
struct Lane<'a> {
    scenario: usize,
    /// The baseline runs that reach the mutant and have not been repeated with it, shortest first.
    baseline: VecDeque<&'a BaselineRun>,
    next_seed: u64,
    spent: Duration,
    share: u32,
    has_changed: bool,
}

impl Lane<'_> {
    /// The lane with the lowest value runs next. Counting its next run lets short ones go first.
    fn virtual_time(&self) -> Duration {
        let next = self.baseline.front().map_or(Duration::ZERO, |run| run.took);
        (self.spent + next) / (self.share * if self.has_changed { CHANGED_SHARE } else { 1 })
    }

    /// Returns the next seed, with its unmutated result if it is a baseline run.
    fn next(&mut self) -> (u64, Option<Control>) {
        if let Some(&BaselineRun { seed, trace_hash, took, .. }) = self.baseline.pop_front() {
            return (seed, Some(Control { trace_hash: Some(trace_hash), took }));
        }
        self.next_seed += 1;
        (self.next_seed - 1, None)
    }
}

/// The unmutated runs, and for each mutant the runs that reach it.
#[derive(Clone, Debug, Default)]
pub(super) struct Baseline {
    runs: Vec<BaselineRun>,
    by: BTreeMap<u32, Vec<usize>>,
    /// Number of seeds that fail without any mutant, and therefore cannot be used.
    pub(super) failed: usize,
}

/// State shared by the threads that test mutants.
struct Shared<'a> {
    tries: Harness<'a>,
    effort: Effort,
    stop: &'a AtomicBool,
    next: AtomicUsize,
    /// Number of mutants detected, by file and scenario.
    credit: Mutex<BTreeMap<(usize, usize), u32>>,
    /// Cached unmutated results of seeds beyond the baseline seeds, by scenario and seed.
    controls: Mutex<BTreeMap<(usize, u64), Control>>,
}

/// The result of running a seed without any mutant.
#[derive(Clone, Copy, Debug)]
struct Control {
    /// `None` if the unmutated run fails, which makes the seed unusable.
    trace_hash: Option<u64>,
    took: Duration,
}

/// Runs the baseline seeds of each scenario and its `saved` ones, and records which mutants they reach.
pub(super) fn run_baseline(
    program: &Path,
    scenarios: &[usize],
    saved: &[(usize, u64)],
    effort: Effort,
    stop: &AtomicBool,
) -> io::Result<Baseline> {
    let orders = baseline_orders(scenarios, saved, effort.baseline_seeds);
    let next = AtomicUsize::new(0);
    let answers = Mutex::new(Vec::new());
    let work = || -> io::Result<()> {
        let mut worker = Worker::new(program);
        while !stop.load(Ordering::Relaxed) {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(order) = orders.get(at) else { break };
            let answer = worker.request(*order, BASELINE_TIMEOUT)?;
            answers.lock().unwrap_or_else(PoisonError::into_inner).push((at, answer));
        }
        Ok(())
    };
    in_parallel(effort.jobs, work)?;
    let mut answers = answers.into_inner().unwrap_or_else(PoisonError::into_inner);
    answers.sort_by_key(|(at, _)| *at);
    let mut listened = Baseline::default();
    for (at, answer) in answers {
        let RunRequest { scenario, seed, .. } = orders[at];
        let RunResponse { trace_hash, failure, took_us, reached, .. } = answer;
        if failure.is_some() {
            listened.failed += 1;
            continue;
        }
        let run = listened.runs.len();
        let took = Duration::from_micros(took_us);
        listened.runs.push(BaselineRun { scenario, seed, trace_hash, took });
        for mutant in reached {
            let by = listened.by.entry(mutant).or_default();
            if by.len() < RUNS_PER_MUTANT_MAX {
                by.push(run);
            }
        }
    }
    Ok(listened)
}

fn baseline_orders(scenarios: &[usize], saved: &[(usize, u64)], seeds: u64) -> Vec<RunRequest> {
    let first = (0..seeds).flat_map(|seed| scenarios.iter().map(move |scenario| (*scenario, seed)));
    let saved =
        saved.iter().filter(|(scenario, seed)| scenarios.contains(scenario) && *seed >= seeds);
    let saved: BTreeSet<_> = saved.copied().collect();
    let order =
        |(scenario, seed)| RunRequest { scenario, seed, mutant: None, tell: Detail::Reached };
    first.chain(saved).map(order).collect()
}

/// The program, baseline runs and tests against which mutants are tested.
#[derive(Clone, Copy, Debug)]
pub(super) struct Harness<'a> {
    pub(super) program: &'a Path,
    pub(super) baseline: &'a Baseline,
    /// The tests of the mutated packages, for mutants that no run detects quickly.
    pub(super) tests: &'a Tests,
}

/// A mutant to test.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) id: u32,
    /// Index of the mutant's source file.
    pub(super) file: usize,
}

/// Tests each of `mutants`, and passes its index and verdict to the callback. Returns the number of
/// additional seeds that turned out to fail without any mutant.
pub(super) fn hunt(
    tries: Harness<'_>,
    mutants: &[Candidate],
    effort: Effort,
    stop: &AtomicBool,
    on_verdict: &(dyn Fn(usize, Verdict) + Sync),
) -> io::Result<usize> {
    let shared = Shared {
        tries,
        effort,
        stop,
        next: AtomicUsize::new(0),
        credit: Mutex::default(),
        controls: Mutex::default(),
    };
    in_parallel(effort.jobs, || {
        let mut worker = Worker::new(shared.tries.program);
        while !shared.stop.load(Ordering::Relaxed) {
            let at = shared.next.fetch_add(1, Ordering::Relaxed);
            let Some(mutant) = mutants.get(at) else { break };
            if let Some(verdict) = shared.try_one(&mut worker, *mutant)? {
                on_verdict(at, verdict);
            }
        }
        Ok(())
    })?;
    let controls = shared.controls.into_inner().unwrap_or_else(PoisonError::into_inner);
    Ok(controls.values().filter(|control| control.trace_hash.is_none()).count())
}

impl Shared<'_> {
    /// Tests one mutant. Returns `None` if the search was interrupted.
    ///
    /// Most mutants are detected within a few runs or by a test, so the tests are run as soon as
    /// the runs have taken as long as the tests are expected to take.
    fn try_one(
        &self,
        worker: &mut Worker<'_>,
        Candidate { id: mutant, file }: Candidate,
    ) -> io::Result<Option<Verdict>> {
        let Harness { baseline: listened, tests, .. } = self.tries;
        let mut tested_at = Some(tests.duration(mutant));
        let by = listened.by.get(&mutant).map_or_default(Vec::as_slice);
        let mut lanes = self.lanes(by, file);
        let (mut runs, mut other, mut spent) = (0, None, Duration::ZERO);
        while let Some(lane) = lanes.iter_mut().min_by_key(|lane| lane.virtual_time()) {
            let (scenario, (seed, mut control)) = (lane.scenario, lane.next());
            if self.stop.load(Ordering::Relaxed) {
                return Ok(None);
            }
            if runs >= self.effort.runs || spent >= self.effort.time {
                break;
            }
            if tested_at.take_if(|at| spent >= *at).is_some()
                && let Some(failure) = tests.first_failure(mutant)?
            {
                return Ok(Some(Verdict::Tested { how: failure }));
            }
            let order = RunRequest { scenario, seed, mutant: Some(mutant), tell: Detail::Reached };
            let limit = GRACE.max(self.effort.time)
                + control.map_or(Duration::ZERO, |it| it.took) * SLOWDOWN_MAX;
            let mut answer = worker.request(order, limit)?;
            runs += 1;
            // CPU time is counted in ticks, so a short run may seem to take none.
            let took = Duration::from_micros(answer.took_us.max(MIN_RUN_US));
            spent += took;
            lane.spent += took;
            // Once one trace is known to differ, only a failing run needs an unmutated run for
            // comparison.
            if control.is_none() && (other.is_none() || answer.failure.is_some()) {
                let Control { took, .. } = *control.insert(self.control(worker, order)?);
                if answer.timed_out() && took * SLOW > limit {
                    answer = worker.request(order, took * SLOWDOWN_MAX)?;
                }
            }
            let Some(before) = control.and_then(|control| control.trace_hash) else { continue };
            if let Some(failure) = answer.failure {
                let mut credit = self.credit.lock().unwrap_or_else(PoisonError::into_inner);
                *credit.entry((file, scenario)).or_default() += 1;
                return Ok(Some(Verdict::Found { scenario, seed, runs, how: failure }));
            }
            lane.has_changed |= before != answer.trace_hash;
            other = other.or((before != answer.trace_hash).then_some(order));
        }
        if tested_at.is_some()
            && let Some(failure) = tests.first_failure(mutant)?
        {
            return Ok(Some(Verdict::Tested { how: failure }));
        }
        Ok(Some(match other {
            _ if by.is_empty() => Verdict::Unreached,
            Some(order @ RunRequest { scenario, seed, .. }) => {
                Verdict::Unseen { scenario, seed, runs, instead: instead(worker, order)? }
            }
            None => Verdict::Same { runs },
        }))
    }

    /// Returns the result of the same seed without any mutant, running it if it is not cached.
    fn control(&self, worker: &mut Worker<'_>, order: RunRequest) -> io::Result<Control> {
        let controls = || self.controls.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(control) = controls().get(&(order.scenario, order.seed)) {
            return Ok(*control);
        }
        let started_at = Instant::now();
        let answer = worker.request(
            RunRequest { mutant: None, tell: Detail::NewlyReached, ..order },
            BASELINE_TIMEOUT,
        )?;
        let trace_hash = answer.failure.is_none().then_some(answer.trace_hash);
        let control = Control { trace_hash, took: started_at.elapsed() };
        controls().insert((order.scenario, order.seed), control);
        Ok(control)
    }

    /// Returns a lane for each scenario of the baseline runs `by`, which reach a mutant in `file`.
    fn lanes(&self, by: &[usize], file: usize) -> Vec<Lane<'_>> {
        let credit = self.credit.lock().unwrap_or_else(PoisonError::into_inner);
        let mut runs: Vec<_> = by.iter().map(|run| &self.tries.baseline.runs[*run]).collect();
        runs.sort_by_key(|run| (run.scenario, run.took, run.seed));
        let scenarios = runs.chunk_by(|one, other| one.scenario == other.scenario);
        let lanes = scenarios.map(|runs| Lane {
            scenario: runs[0].scenario,
            baseline: runs.iter().copied().collect(),
            next_seed: self.effort.baseline_seeds,
            spent: Duration::ZERO,
            share: credit.get(&(file, runs[0].scenario)).map_or(1, |n| CREDIT_MAX.min(1 + n)),
            has_changed: false,
        });
        lanes.collect()
    }
}

pub(super) fn in_parallel(jobs: usize, work: impl Fn() -> io::Result<()> + Sync) -> io::Result<()> {
    thread::scope(|scope| {
        let all: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(&work)).collect();
        all.into_iter().try_for_each(|one| {
            one.join()
                .unwrap_or_else(|_| Err(io::Error::other("a mutation testing thread panicked")))
        })
    })
}

/// Describes the first event in which the mutated run differs from the unmutated run.
fn instead(worker: &mut Worker<'_>, order: RunRequest) -> io::Result<String> {
    let order = RunRequest { tell: Detail::Trace, ..order };
    let before = worker.request(RunRequest { mutant: None, ..order }, BASELINE_TIMEOUT)?.trace;
    Ok(first_difference(&before, &worker.request(order, BASELINE_TIMEOUT)?.trace))
}

fn first_difference(before: &[String], now: &[String]) -> String {
    let at = before.iter().zip(now).take_while(|(before, now)| before == now).count();
    let [before, now] = [before, now].map(|trace| trace.get(at).map_or("the end", String::as_str));
    // Show a long event from shortly before the first differing character.
    let alike = before.chars().zip(now.chars()).take_while(|(a, b)| a == b).count();
    let from = if alike < EVENT_CHARS - 20 { 0 } else { alike - EVENT_CHARS / 2 };
    let excerpt = |event: &str| {
        let part: String = event.chars().skip(from).take(EVENT_CHARS).collect();
        let more = event.chars().count() > from + EVENT_CHARS;
        format!(
            "{}{}{}",
            if from > 0 { "…" } else { "" },
            part.trim_end(),
            if more { "…" } else { "" }
        )
    };
    format!("`{}` in place of `{}`", excerpt(now), excerpt(before))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_seed_of_a_chosen_scenario_runs_once() {
        let orders = baseline_orders(&[3], &[(3, 0), (3, 70), (3, 70), (4, 80)], 2);
        assert_eq!(Vec::from_iter(orders.iter().map(|it| it.seed)), [0, 1, 70]);
    }

    #[test]
    fn a_scenario_with_a_changed_trace_gets_more_time() {
        let mut lanes = [false, true].map(|has_changed| Lane {
            scenario: 0,
            baseline: VecDeque::new(),
            next_seed: 0,
            spent: Duration::ZERO,
            share: 1,
            has_changed,
        });
        for _ in 0..50 {
            let lane = lanes.iter_mut().min_by_key(|lane| lane.virtual_time()).unwrap();
            lane.next();
            lane.spent += Duration::from_millis(4);
        }
        assert_eq!(lanes.map(|lane| lane.next_seed), [10, 40]);
    }

    #[test]
    fn a_long_event_is_shown_around_its_first_difference() {
        let trace = |events: &[&str]| events.iter().map(ToString::to_string).collect::<Vec<_>>();
        let diff = |before: &[&str], now: &[&str]| first_difference(&trace(before), &trace(now));
        assert_eq!(diff(&["a", "b", "c"], &["a", "x", "y"]), "`x` in place of `b`");
        assert_eq!(diff(&["a", "b"], &["a"]), "`the end` in place of `b`");
        let long = "ä".repeat(500);
        let message = diff(&[&format!("{long}1{long}")], &[&format!("{long}2{long}")]);
        assert!(
            message.contains("ä2ä") && message.contains("ä1ä") && message.chars().count() < 350,
            "{message}"
        );
    }
}

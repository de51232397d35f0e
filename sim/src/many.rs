//! Runs many seeds in parallel and reports the results in seed order.
//!
//! Runs share no state, so it does not matter which thread runs which seed. Some runs are repeated
//! later on a new thread. A different trace hash means that the run depends on something besides
//! its seed, such as a hash map's order, a static or the real time. The first differing event is
//! then reported; see [`determinism`](crate::determinism).

use core::fmt;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{panic, thread};

use crate::determinism::{Runs, TraceDetail, recheck, run_recording};
use crate::outcome::Outcome;
use crate::scenario::DynScenario;
pub use crate::scenario::{Scenario, prepare, record, run};
use crate::trace::Difference;

/// Options for running many seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Number of threads; zero means one per core.
    pub threads: usize,
    /// Seeds that are multiples of this are run twice to check determinism; zero disables the
    /// check.
    pub recheck_every: u64,
    /// Number of failures after which no more seeds are started.
    pub failures_max: usize,
}

impl Default for Options {
    /// All cores, every 20th seed repeated, and a limit of ten failures.
    fn default() -> Options {
        Options { threads: 0, recheck_every: 20, failures_max: 10 }
    }
}

/// How often a coverage mark was reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reached {
    /// Total number of times, over all runs.
    pub times: u64,
    /// Number of seeds that reached the mark.
    pub seeds: u64,
}

/// The aggregated results of many runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of seeds run.
    pub seeds: u64,
    /// The runs that failed, in seed order.
    pub failures: Vec<Outcome>,
    /// The nondeterministic seeds, each with the first difference between its two runs.
    pub unstable: Vec<(u64, Difference)>,
    /// Total number of machine steps.
    pub steps: u64,
    /// Total number of messages delivered.
    pub delivered: u64,
    /// Total number of messages dropped.
    pub dropped: u64,
    /// Total number of messages duplicated.
    pub duplicated: u64,
    /// Total simulated time, in microseconds.
    pub simulated_us: u64,
    /// Number of runs that did not converge but were excused, by reason.
    pub excused: BTreeMap<String, u64>,
    /// Number of times that each fault took effect.
    pub faults: BTreeMap<&'static str, u64>,
    /// How often each coverage mark was reached.
    pub marks: BTreeMap<&'static str, Reached>,
}

impl Report {
    fn add(&mut self, outcome: Outcome) {
        self.seeds += 1;
        self.steps += outcome.steps;
        self.delivered += outcome.delivered;
        self.dropped += outcome.dropped;
        self.duplicated += outcome.duplicated;
        self.simulated_us += outcome.time.0;
        for (&name, times) in &outcome.faults {
            *self.faults.entry(name).or_default() += times;
        }
        for (&name, times) in &outcome.marks {
            let reached = self.marks.entry(name).or_default();
            reached.times += times;
            reached.seeds += 1;
        }
        if let Some(reason) = &outcome.excused {
            *self.excused.entry(reason.clone()).or_default() += 1;
        }
        if outcome.result.is_err() {
            self.failures.push(outcome);
        }
    }

    /// Merges in the report of later seeds.
    pub fn join(&mut self, later: Report) {
        self.seeds += later.seeds;
        self.failures.extend(later.failures);
        self.unstable.extend(later.unstable);
        self.steps += later.steps;
        self.delivered += later.delivered;
        self.dropped += later.dropped;
        self.duplicated += later.duplicated;
        self.simulated_us += later.simulated_us;
        for (reason, seeds) in later.excused {
            *self.excused.entry(reason).or_default() += seeds;
        }
        for (name, times) in later.faults {
            *self.faults.entry(name).or_default() += times;
        }
        for (name, more) in later.marks {
            let reached = self.marks.entry(name).or_default();
            reached.times += more.times;
            reached.seeds += more.seeds;
        }
    }

    /// Returns whether no run failed and every repeated run was identical.
    #[must_use]
    pub fn ok(&self) -> bool {
        self.failures.is_empty() && self.unstable.is_empty()
    }

    /// Returns the marks in `names` that no seed reached. They indicate untested branches.
    #[must_use]
    pub fn unreached<'a>(&self, names: &[&'a str]) -> Vec<&'a str> {
        names.iter().copied().filter(|name| !self.marks.contains_key(name)).collect()
    }

    /// Asserts that the report is [`ok`](Report::ok). The panic message lists each failing seed
    /// with the command that `replay` returns for it.
    ///
    /// # Panics
    /// If a run failed or was nondeterministic.
    #[track_caller]
    pub fn assert_ok(&self, replay: impl Fn(u64) -> String) {
        let mut text = String::new();
        for outcome in &self.failures {
            if let Err(failure) = &outcome.result {
                let (seed, replay) = (outcome.seed, replay(outcome.seed));
                text += &format!("seed {seed}: {failure}\n  replay: {replay}\n");
            }
        }
        for (seed, difference) in &self.unstable {
            let replay = replay(*seed);
            text += &format!("seed {seed}: {difference}\n  replay: {replay}\n");
        }
        assert!(self.ok(), "failures among {} seeds:\n{text}", self.seeds);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { seeds, steps, delivered, dropped, duplicated, simulated_us, .. } = self;
        let (failed, unstable, secs) =
            (self.failures.len(), self.unstable.len(), simulated_us / 1_000_000);
        writeln!(
            f,
            "{seeds} seeds, {failed} failed, {unstable} unstable, {secs} simulated seconds"
        )?;
        writeln!(
            f,
            "{steps} steps; messages: {delivered} delivered, {dropped} dropped, \
             {duplicated} duplicated"
        )?;
        for (reason, seeds) in &self.excused {
            writeln!(f, "excused: {reason}: {seeds} seeds")?;
        }
        for (name, times) in &self.faults {
            writeln!(f, "fault {name}: {times}")?;
        }
        for (name, reached) in &self.marks {
            writeln!(f, "mark {name}: {} times in {} seeds", reached.times, reached.seeds)?;
        }
        Ok(())
    }
}

/// Runs every seed in `seeds` and aggregates the results in seed order. The report does not depend
/// on the number of threads, unless [`Options::failures_max`] stops the search early.
#[must_use]
pub fn many<C: Scenario>(scenario: &C, seeds: Range<u64>, options: Options) -> Report {
    let drawn = DynScenario::new(scenario);
    run_in_parallel(&|seed, detail| run_recording(&drawn, seed, detail), seeds, options)
}

/// Distributes the seeds over threads.
fn run_in_parallel(run: Runs<'_>, seeds: Range<u64>, options: Options) -> Report {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let threads = if options.threads == 0 { cores } else { options.threads };
    let count = seeds.end.saturating_sub(seeds.start);
    // Count from zero rather than from the first seed: each thread increments once past the end,
    // which must not wrap around.
    let (next, failed) = (AtomicU64::new(0), AtomicU64::new(0));
    let worker = || {
        let (mut outcomes, mut unstable) = (Vec::new(), Vec::new());
        // The next run to repeat. It is deferred so that other runs can change the process's state
        // first.
        let mut waiting: Option<Outcome> = None;
        let mut repeat = |first: Option<Outcome>| {
            let Some(first) = first else { return };
            unstable.extend(recheck(run, &first).err().map(|differs| (first.seed, *differs)));
        };
        while failed.load(Ordering::Relaxed) < options.failures_max as u64 {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= count {
                break;
            }
            let seed = seeds.start + index;
            let outcome = if options.recheck_every > 0 && seed.is_multiple_of(options.recheck_every)
            {
                let outcome = run(seed, TraceDetail::Sketch);
                repeat(waiting.replace(outcome.clone()));
                Outcome { trace: None, ..outcome }
            } else {
                run(seed, TraceDetail::Nothing)
            };
            failed.fetch_add(u64::from(outcome.result.is_err()), Ordering::Relaxed);
            outcomes.push(outcome);
        }
        repeat(waiting);
        (outcomes, unstable)
    };
    let (mut outcomes, mut report) = (Vec::new(), Report::default());
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        for worker in workers {
            let (ran, unstable) = worker.join().unwrap_or_else(|panic| panic::resume_unwind(panic));
            outcomes.extend(ran);
            report.unstable.extend(unstable);
        }
    });
    outcomes.sort_by_key(|outcome| outcome.seed);
    report.unstable.sort_by_key(|(seed, _)| *seed);
    outcomes.into_iter().for_each(|outcome| report.add(outcome));
    report
}

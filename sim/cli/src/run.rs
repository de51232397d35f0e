//! `run`: runs many seeds.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::ProgressBar;
use quorate_sim::trial::Named;
use quorate_sim::{Options, Outcome, Report};
use serde_json::{Value, json};

use crate::allot::Allotment;
use crate::failure::{Code, Failure};
use crate::shrink::spinner;
use crate::{Program, interrupted, print};

/// Target duration of a batch of seeds. Progress is shown after each batch.
const BATCH: Duration = Duration::from_millis(250);
/// Maximum number of seeds in a batch.
const BATCH_SEEDS: u64 = 100_000;

/// Arguments of `run`.
#[derive(Args, Clone, Debug)]
pub struct RunArgs {
    /// Run only this scenario (repeatable); by default, all
    #[arg(long = "scenario", value_name = "NAME")]
    scenarios: Vec<String>,
    /// Number of seeds per scenario
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Run only this seed
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run for this duration instead, such as 60s, 5m or 2h. Every system gets a turn first, and
    /// scenarios that still reach new coverage marks get more time
    #[arg(long, conflicts_with_all = ["seeds", "seed"], value_parser = duration)]
    time: Option<Duration>,
    /// The first seed
    #[arg(long, default_value_t = 0, conflicts_with = "seed")]
    from: u64,
    /// Number of threads; by default, one per core
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=256))]
    jobs: u16,
}

/// Parses a positive duration such as `60s`, `5m` or `2h`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    match quorate_units::parse_millis(text)? {
        0 => Err("the duration must be greater than zero".to_owned()),
        ms => Ok(Duration::from_millis(ms)),
    }
}

/// The progress of one scenario: its remaining seeds and its results so far.
struct ScenarioProgress {
    scenario: Named,
    left: Range<u64>,
    report: Report,
    spent: Duration,
    options: Options,
}

impl ScenarioProgress {
    fn new(scenario: Named, left: Range<u64>, options: Options) -> ScenarioProgress {
        ScenarioProgress {
            scenario,
            left,
            report: Report::default(),
            spent: Duration::ZERO,
            options,
        }
    }

    /// Returns whether all seeds have run or the failure limit is reached.
    fn over(&self) -> bool {
        self.left.is_empty() || self.failed_enough()
    }

    fn failed_enough(&self) -> bool {
        self.report.failures.len() >= self.options.failures_max
    }

    fn rate(&self) -> f64 {
        self.report.seeds as f64 / self.spent.as_secs_f64().max(1e-9)
    }

    /// Runs the next batch of seeds. The first batch has one seed per thread, because the time per
    /// seed is not yet known.
    fn batch(&mut self) {
        let threads = match self.options.threads {
            0 => thread::available_parallelism().map_or(1, usize::from),
            threads => threads,
        };
        let guess = if self.report.seeds == 0 { 0.0 } else { self.rate() * BATCH.as_secs_f64() };
        let left = self.left.end - self.left.start;
        let count = (guess as u64).clamp(threads as u64, BATCH_SEEDS).min(left);
        let seeds = self.left.start..self.left.start + count;
        self.left.start = seeds.end;
        let failures_max = self.options.failures_max - self.report.failures.len();
        let started_at = Instant::now();
        let options = Options { failures_max, ..self.options };
        self.report.join(self.scenario.trial.many(seeds, options, &|| ()));
        self.spent += started_at.elapsed();
    }

    fn progress(&self, bar: &ProgressBar) {
        let Report { seeds, failures, faults, marks, .. } = &self.report;
        let faults: u64 = faults.values().sum();
        bar.set_message(format!(
            "{}: {seeds} seeds, {:.0} a second, {faults} faults, {} marks reached, {} failed",
            self.scenario.name,
            self.rate(),
            marks.len(),
            failures.len()
        ));
        bar.tick();
    }
}

pub(crate) fn run(program: &Program, args: &RunArgs, as_json: bool) -> Result<(), Failure> {
    let named: Vec<Named> = if args.scenarios.is_empty() {
        program.scenarios().to_vec()
    } else {
        args.scenarios.iter().map(|name| program.scenario(name)).collect::<Result<_, _>>()?
    };
    let left = seeds(args)?;
    let options = Options { threads: usize::from(args.jobs), ..Options::default() };
    let course = |scenario| ScenarioProgress::new(scenario, left.clone(), options);
    let mut courses: Vec<ScenarioProgress> = named.into_iter().map(course).collect();
    let (bar, stop) = (spinner(), interrupted());
    let started_at = Instant::now();
    if let Some(time) = args.time {
        let over = || started_at.elapsed() >= time || stop.load(Ordering::Relaxed);
        let mut allotment = Allotment::new(courses.iter().map(|course| course.scenario.system));
        while !over()
            && let Some(index) = allotment.next(|index| !courses[index].over())
        {
            let course = &mut courses[index];
            let (spent, marks) = (course.spent, course.report.marks.len());
            course.batch();
            course.progress(&bar);
            allotment.record(index, course.spent - spent, course.report.marks.len() > marks);
        }
    }
    for course in &mut courses {
        while args.time.is_none() && !course.over() && !stop.load(Ordering::Relaxed) {
            course.batch();
            course.progress(&bar);
        }
        bar.suspend(|| match as_json {
            true => print(&as_value(program, course).to_string()),
            false if course.report.seeds == 0 => Ok(()),
            false => print_summary(program, course),
        })?;
    }
    bar.finish_and_clear();
    let not_run = courses.iter().filter(|course| course.report.seeds == 0).count();
    if not_run > 0 && !as_json {
        print(&format!("{not_run} of {} scenarios were not run", courses.len()))?;
    }
    let failed =
        |course: &ScenarioProgress| course.report.failures.len() + course.report.unstable.len();
    match courses.iter().map(failed).sum::<usize>() {
        0 if stop.load(Ordering::Relaxed) => {
            let text = "interrupted; no seed has failed so far";
            Err(Failure::new(Code::Failed, text))
        }
        0 => Ok(()),
        failed => Err(Failure::new(Code::Failed, format!("{failed} of the seeds failed"))),
    }
}

fn seeds(args: &RunArgs) -> Result<Range<u64>, Failure> {
    let seeds = match (args.seed, args.time) {
        (Some(seed), _) => (seed, seed.checked_add(1)),
        (None, Some(_)) => (args.from, Some(u64::MAX)),
        (None, None) => (args.from, args.from.checked_add(args.seeds)),
    };
    // `u64::MAX` is not a valid seed, because the range needs an exclusive end.
    match seeds {
        (first, Some(end)) => Ok(first..end),
        (_, None) => {
            let text = "the highest seed is 18446744073709551614: start lower, or run fewer seeds";
            Err(Failure::new(Code::Usage, text.to_owned()))
        }
    }
}

fn print_summary(program: &Program, course: &ScenarioProgress) -> Result<(), Failure> {
    let ScenarioProgress { scenario, report, options, .. } = course;
    let (name, width, rate) = (scenario.name, program.name_width(), course.rate());
    let faults: u64 = report.faults.values().sum();
    let missed = report.unreached(scenario.marks);
    let verdict = if report.ok() { "ok" } else { "FAILED" };
    print(&format!(
        "{name:<width$} {verdict:<7} {} seeds, {rate:.0} a second, {} s simulated, {} steps, \
         {faults} faults, {} marks reached",
        report.seeds,
        report.simulated_us / 1_000_000,
        report.steps,
        report.marks.len()
    ))?;
    if !missed.is_empty() {
        print(&format!("  not reached by these seeds: {}", missed.join(", ")))?;
    }
    for (reason, seeds) in &report.excused {
        print(&format!("  {seeds} seeds did not converge and are excused: {reason}"))?;
    }
    for outcome in &report.failures {
        print_failure(program, name, outcome)?;
    }
    if course.failed_enough() {
        print(&format!("  stopped early: reached the limit of {} failures", options.failures_max))?;
    }
    for (seed, difference) in &report.unstable {
        print(&format!("  seed {seed}: {difference}").replace('\n', "\n    "))?;
    }
    Ok(())
}

/// If the seed failed, prints its failure and the commands that replay and shrink it.
pub(crate) fn print_failure(
    program: &Program,
    name: &str,
    outcome: &Outcome,
) -> Result<(), Failure> {
    let Err(failure) = &outcome.result else { return Ok(()) };
    print(&format!("  seed {}: {failure}", outcome.seed).replace('\n', "\n    "))?;
    print(&format!("    {}", program.replay_command(name, outcome.seed)))?;
    print(&format!("    {}", program.shrink_command(name, outcome.seed)))
}

/// Returns a seed's failure and its replay and shrink commands as JSON, or `None` if it passed.
pub(crate) fn failure_as_value(program: &Program, name: &str, outcome: &Outcome) -> Option<Value> {
    let failure = outcome.result.as_ref().err()?;
    Some(json!({
        "seed": outcome.seed, "failure": failure.to_string(),
        "replay": program.replay_command(name, outcome.seed),
        "shrink": program.shrink_command(name, outcome.seed),
    }))
}

fn as_value(program: &Program, course: &ScenarioProgress) -> Value {
    let ScenarioProgress { scenario, report, .. } = course;
    let failure = |outcome| failure_as_value(program, scenario.name, outcome);
    let failures: Vec<Value> = report.failures.iter().filter_map(failure).collect();
    let marks: Value = report
        .marks
        .iter()
        .map(|(name, reached)| {
            ((*name).to_owned(), json!({ "times": reached.times, "seeds": reached.seeds }))
        })
        .collect::<serde_json::Map<String, Value>>()
        .into();
    let unstable = report
        .unstable
        .iter()
        .map(|(seed, difference)| json!({ "seed": seed, "difference": difference.to_string() }));
    json!({
        "scenario": scenario.name, "system": scenario.system, "seeds": report.seeds,
        "seeds_per_second": course.rate(),
        "simulated_s": report.simulated_us / 1_000_000, "steps": report.steps,
        "delivered": report.delivered, "dropped": report.dropped, "faults": report.faults,
        "excused": report.excused,
        "marks": marks, "not_reached": report.unreached(scenario.marks), "failures": failures,
        "stopped_early": course.failed_enough(), "unstable": unstable.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::locks;

    #[test]
    fn times_have_a_unit() {
        assert_eq!(duration("60s"), Ok(Duration::from_secs(60)));
        assert_eq!(duration("2h"), Ok(Duration::from_secs(7_200)));
        for wrong in
            ["", "60", "s", "0s", "0.5ms", "99999999999999999999s", "18446744073709551615h"]
        {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn batches_give_the_same_report_as_one_run() {
        let scenario = locks().scenario("careful").unwrap();
        let options = Options { threads: 2, ..Options::default() };
        let mut course = ScenarioProgress::new(scenario, 0..40, options);
        course.batch();
        assert_eq!(course.report.seeds, 2, "the first batch has one seed per thread");
        while !course.over() {
            course.batch();
        }
        assert_eq!(course.report, scenario.trial.many(0..40, options, &|| ()));
    }
}

//! `mutate --unreached`: lists the branches and the public functions that no run reaches. The
//! build has [probes](super::derive::probes) in place of mutants.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use indicatif::ProgressBar;
use serde_json::json;

use super::derive::probes::PUBLIC_FUNCTION;
use super::exemptions::{Difference, Exemptions};
use super::hunt::{BASELINE_TIMEOUT, Effort, in_parallel};
use super::worker::{Detail, RunRequest, RunResponse, Worker};
use super::workspace::{Source, Workspace};
use crate::failure::{Code, Failure};
use crate::{Program, print};

/// Environment variable with the file to which other programs append the probes that they have
/// reached: one line of numbers for each run.
const REACHED: &str = "QUORATE_MUTATE_REACHED";

/// A series of unmutated runs, and the mutants that they have reached.
#[derive(Debug)]
pub(super) struct Survey {
    effort: Effort,
    /// Total number of seeds to run. Each scenario gets its baseline seeds even if that exceeds it.
    wanted: u64,
    begun: u64,
    /// For each scenario, the number of seeds started and the time that they took in microseconds.
    spent: BTreeMap<usize, (u64, u64)>,
    /// The scenarios and seeds that run first, beyond the total.
    saved: Vec<(usize, u64)>,
    reached: BTreeSet<u32>,
    /// For each scenario, the seeds that were the first to reach a branch.
    useful: BTreeMap<usize, BTreeSet<u64>>,
    /// The failure message of each failing scenario and seed.
    failed: BTreeMap<(usize, u64), String>,
}

impl Survey {
    pub(super) fn of(scenarios: &[usize], effort: Effort, wanted: u64) -> Survey {
        let spent = scenarios.iter().map(|scenario| (*scenario, (0, 0))).collect();
        let (reached, useful, failed) = Default::default();
        Survey { effort, wanted, begun: 0, spent, saved: Vec::new(), reached, useful, failed }
    }

    pub(super) fn with_saved(self, mut saved: Vec<(usize, u64)>) -> Survey {
        saved.retain(|(scenario, _)| self.spent.contains_key(scenario));
        Survey { wanted: self.wanted + saved.len() as u64, saved, ..self }
    }

    /// Runs the seeds, until all are done or `stop` is set.
    pub(super) fn run(
        self,
        program: &Path,
        stop: &AtomicBool,
        bar: &ProgressBar,
    ) -> io::Result<Survey> {
        let (jobs, shared) = (self.effort.jobs, Mutex::new(self));
        let survey = || shared.lock().unwrap_or_else(PoisonError::into_inner);
        in_parallel(jobs, || {
            let mut worker = Worker::new(program);
            while !stop.load(Ordering::Relaxed) {
                let Some(order) = survey().next() else { break };
                let answer = worker.request(order, BASELINE_TIMEOUT)?;
                let mut survey = survey();
                survey.record(order, answer);
                bar.set_message(format!("{} seeds run without mutants", survey.begun));
                bar.tick();
            }
            Ok(())
        })?;
        Ok(shared.into_inner().unwrap_or_else(PoisonError::into_inner))
    }

    /// Lists the seeds that reach all that the scenarios have reached, in the format of `--saved`.
    pub(super) fn corpus(&self, program: &Program) -> String {
        let line = |(scenario, seeds): (&usize, &BTreeSet<u64>)| {
            let seeds: Vec<String> = seeds.iter().map(ToString::to_string).collect();
            format!("{} {}\n", program.scenarios()[*scenario].name, seeds.join(" "))
        };
        self.useful.iter().map(line).collect()
    }

    /// Runs a shell command, and counts the runs that it reports.
    pub(super) fn add_command(&mut self, workspace: &Workspace, line: &str) -> Result<(), Failure> {
        let failure = |why: String| Failure::new(Code::Failed, format!("`{line}`: {why}"));
        let file = workspace.folder().join("reached");
        crate::write(&file, "")?;
        let status = workspace.shell(line).env(REACHED, &file).stdout(io::stderr()).status();
        let status = status.map_err(|error| failure(error.to_string()))?;
        let text = std::fs::read_to_string(&file).map_err(|error| failure(error.to_string()))?;
        self.add_runs(&text).map_err(|why| failure(format!("{why} ({status})")))?;
        if !status.success() {
            let _ = writeln!(io::stderr(), "`{line}` failed ({status}), but its runs are counted");
        }
        Ok(())
    }

    fn add_runs(&mut self, text: &str) -> Result<(), String> {
        if text.trim().is_empty() {
            return Err(format!("no probes were written to the file in {REACHED}"));
        }
        for word in text.split_whitespace() {
            let probe = word.parse().map_err(|_| format!("`{word}` is not a probe's number"))?;
            self.reached.insert(probe);
        }
        self.begun += text.lines().count() as u64;
        Ok(())
    }

    /// Prints the unreached lines of each file, the failing seeds, and the totals.
    pub(super) fn print_report(
        &self,
        program: &Program,
        sources: &[Source],
        exempt: Option<&Exemptions>,
        as_json: bool,
    ) -> Result<(), Failure> {
        let (mut all, mut unreached, mut functions) = (0, 0, 0);
        for source in sources {
            let mut lines: BTreeMap<usize, bool> = BTreeMap::new();
            for mutant in &source.mutants {
                *lines.entry(mutant.line).or_insert(true) &= self.reached.contains(&mutant.id);
            }
            let probes = source.mutants.iter().filter(|it| !self.reached.contains(&it.id));
            let uncalled = probes.clone().filter_map(|it| it.change.strip_suffix(PUBLIC_FUNCTION));
            let uncalled: Vec<&str> = uncalled.map(|name| name.trim_matches(['`', ' '])).collect();
            let missed = lines.iter().filter(|(_, is_reached)| !**is_reached);
            let missed: Vec<usize> = missed.map(|(line, _)| *line).collect();
            let names: Vec<&str> = probes.map(|it| it.function.as_str()).collect();
            let Difference { unexplained, stale } =
                exempt.map_or_default(|it| it.compare(&source.path, &names));
            all += source.mutants.len();
            unreached += names.len();
            functions += uncalled.len();
            if as_json {
                let file = json!({ "file": source.path, "lines": lines.len(), "unreached": missed, "uncalled": uncalled,
                    "unexplained": unexplained, "stale": stale });
                print(&file.to_string())?;
            } else if !missed.is_empty() || !stale.is_empty() {
                print(&format!("{}: {}", source.path.display(), unreached_ranges(&lines)))?;
                let notes = [
                    ("never called", uncalled.join(", ")),
                    ("no reason", unexplained.join(" ")),
                    ("stale exemptions", stale.join(" ")),
                ];
                for (label, names) in notes.iter().filter(|(_, names)| !names.is_empty()) {
                    print(&format!("    {label}: {names}"))?;
                }
            }
        }
        for ((scenario, seed), failure) in &self.failed {
            let name = program.scenarios()[*scenario].name;
            let text = format!("seed {seed} of {name} fails without any mutant: {failure}");
            // With `--json`, stdout has only one document per file, so failures go to stderr.
            if as_json {
                let _ = writeln!(io::stderr(), "{text}");
            } else {
                print(&text)?;
            }
        }
        if as_json {
            return Ok(());
        }
        let runs = self.begun;
        print(&format!(
            "{unreached} of {all} branches were not reached in {runs} runs, and {functions} public functions were never called"
        ))
    }

    fn next(&mut self) -> Option<RunRequest> {
        let (scenario, seed) = self.saved.pop().or_else(|| self.next_in_order())?;
        self.begun += 1;
        Some(RunRequest { scenario, seed, mutant: None, tell: Detail::NewlyReached })
    }

    /// Returns the next seed to run: from a scenario that has baseline seeds left, or else from the
    /// one that has used the least time.
    fn next_in_order(&mut self) -> Option<(usize, u64)> {
        let Effort { baseline_seeds: listened, runs, .. } = self.effort;
        // The fastest scenario would get nearly all seeds. Cap each scenario at `--seeds`, unless a
        // higher cap is needed to reach the total.
        let share = self.wanted.div_ceil(self.spent.len().max(1) as u64);
        let most = if self.begun < self.wanted { runs.max(listened).max(share) } else { listened };
        let open = self.spent.iter_mut().filter(|(_, (seeds, _))| *seeds < most);
        let (scenario, (seeds, _)) =
            open.min_by_key(|(_, (seeds, us))| (listened.min(*seeds), *us))?;
        *seeds += 1;
        Some((*scenario, *seeds - 1))
    }

    fn record(&mut self, RunRequest { scenario, seed, .. }: RunRequest, answer: RunResponse) {
        self.spent.entry(scenario).and_modify(|(_, us)| *us += answer.took_us);
        if answer.reached.iter().any(|probe| !self.reached.contains(probe)) {
            self.useful.entry(scenario).or_default().insert(seed);
            // A scenario that still finds branches is the likeliest to find more.
            self.spent.entry(scenario).and_modify(|(_, us)| *us /= 2);
        }
        self.reached.extend(answer.reached);
        self.failed.extend(answer.failure.map(|failure| ((scenario, seed), failure)));
    }
}

/// Formats the unreached lines, merging those with no reached line between them into a range.
fn unreached_ranges(lines: &BTreeMap<usize, bool>) -> String {
    let lines: Vec<(usize, bool)> = lines.iter().map(|(line, reached)| (*line, *reached)).collect();
    let ranges = lines.split(|(_, is_reached)| *is_reached).filter_map(|stretch| match stretch {
        [] => None,
        [(line, _)] => Some(line.to_string()),
        [(first, _), .., (last, _)] => Some(format!("{first}-{last}")),
    });
    ranges.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns the number of seeds given to three scenarios that take 1, 10 and 1,000 microseconds
    /// per seed.
    fn seeds(wanted: u64, most: u64) -> Vec<u64> {
        let effort = Effort { baseline_seeds: 2, runs: most, time: Duration::ZERO, jobs: 1 };
        let mut survey = Survey::of(&[0, 1, 2], effort, wanted);
        while let Some(order) = survey.next() {
            let took_us = [1, 10, 1_000][order.scenario];
            survey.record(order, RunResponse { took_us, ..RunResponse::default() });
        }
        survey.spent.values().map(|(seeds, _)| *seeds).collect()
    }

    #[test]
    fn each_scenario_gets_its_first_seeds_and_then_as_much_time_as_any() {
        assert_eq!(seeds(0, 1_000), [2, 2, 2]);
        assert_eq!(seeds(112, 1_000), [100, 10, 2]);
        assert_eq!(seeds(112, 50), [50, 50, 12]);
        assert_eq!(seeds(1_000, 5), [334, 334, 332]);
    }

    #[test]
    fn saved_seeds_run_for_the_chosen_scenarios() {
        let effort = Effort { baseline_seeds: 1, runs: 1, time: Duration::ZERO, jobs: 1 };
        let mut survey = Survey::of(&[0], effort, 0).with_saved(vec![(0, 77), (1, 88)]);
        let seeds = std::iter::from_fn(|| survey.next()).map(|order| order.seed);
        assert_eq!(seeds.collect::<Vec<_>>(), [77, 0]);
    }

    #[test]
    fn runs_of_another_program_are_counted_and_an_empty_report_is_refused() {
        let effort = Effort { baseline_seeds: 1, runs: 1, time: Duration::ZERO, jobs: 1 };
        let mut survey = Survey::of(&[], effort, 0);
        assert_eq!(survey.add_runs("1 2\n2 9\n"), Ok(()));
        assert_eq!((survey.begun, &survey.reached), (2, &[1, 2, 9].into()));
        assert!(survey.add_runs("\n").is_err() && survey.add_runs("x").is_err());
    }

    #[test]
    fn adjacent_unreached_lines_form_one_range() {
        let lines = [(3, false), (4, true), (5, true), (9, false), (10, false), (14, false)];
        assert_eq!(unreached_ranges(&lines.into()), "3, 9-14");
    }
}

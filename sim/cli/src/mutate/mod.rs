//! `mutate`: mutation testing, which measures how much of a machine's source the scenarios check.
//!
//! Planted bugs cover only the mistakes that their author thought of. This command generates
//! thousands of small changes ([`derive`](mod@derive)) and compiles them all into one build
//! ([`workspace`]). Each run enables one of them ([`worker`]). The mutants that no run detects
//! ([`hunt`]) show what the scenarios do not check ([`report`]).

mod again;
mod derive;
mod exemptions;
mod hunt;
mod reasons;
mod report;
mod units;
mod unreached;
mod worker;
mod workspace;
mod wrapper;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use clap::Args;
use quorate_sim::Rng;

use crate::allot::interleaved;
use crate::failure::{Code, Failure};
use crate::run::duration;
use crate::shrink::spinner;
use crate::{Program, interrupted, print};
use again::Unseen;
use exemptions::Exemptions;
use hunt::{Candidate, Effort, Harness, Verdict};
use reasons::Reasons;
use report::{File, Report, TestedMutant};
use unreached::Survey;
use workspace::{Source, Workspace};

pub(crate) use worker::serve;
pub(crate) use wrapper::wrap_compiler;

/// Arguments of `mutate`: the source to mutate, and the budget for each mutant.
#[derive(Args, Clone, Debug)]
pub struct MutateArgs {
    /// Files or directories to mutate; by default, the files that implement `Machine`
    paths: Vec<PathBuf>,
    /// Run only this scenario (repeatable); by default, all
    #[arg(long = "scenario", value_name = "NAME")]
    scenarios: Vec<String>,
    /// Test a uniform random sample of N mutants instead of all
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    sample: Option<u32>,
    /// Draw the --sample from each package, and report each package's score
    #[arg(long, requires = "sample")]
    per_package: bool,
    /// Test only the mutants that the previous invocation did not detect
    #[arg(long)]
    again: bool,
    /// Maximum number of seeds per mutant
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Maximum time per mutant
    #[arg(long, default_value = "10s", value_parser = duration)]
    time: Duration,
    /// Number of seeds per scenario that first run unmutated, to find out which mutants they reach
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..))]
    listen: u64,
    /// Test no mutants; only list, by file, the branches and the public functions that none of the
    /// --listen seeds reaches
    #[arg(long, conflicts_with_all = ["sample", "again", "tests", "html"])]
    unreached: bool,
    /// With --unreached: continue until N seeds have run in total, giving each scenario equal time,
    /// and more while it reaches new branches
    #[arg(long, value_name = "N", requires = "unreached")]
    runs: Option<u64>,
    /// Run the seeds in this file beside the --listen seeds, such as a corpus (repeatable). Each line
    /// has a scenario and its seeds
    #[arg(long, value_name = "FILE")]
    saved: Vec<PathBuf>,
    /// With --unreached: write the seeds that have added a branch to this file, for --saved
    #[arg(long, value_name = "FILE", requires = "unreached")]
    save: Option<PathBuf>,
    /// With --unreached: also count what this shell command reaches (repeatable). What it builds
    /// with Cargo gets the same probes, and must append those that it has reached to the file in
    /// `QUORATE_MUTATE_REACHED`
    #[arg(long, value_name = "COMMAND", requires = "unreached")]
    also: Vec<String>,
    /// With --unreached: compare the result with this list of reasons, and print missing and
    /// stale entries
    #[arg(long, value_name = "FILE", requires = "unreached")]
    exempt: Option<PathBuf>,
    /// Also run the tests of the mutated packages
    #[arg(long)]
    tests: bool,
    /// File of mutants that need not be detected, each with a reason; by default, `reasons.tsv`
    /// next to the program's manifest
    #[arg(long, value_name = "FILE")]
    reasons: Option<PathBuf>,
    /// Write an HTML page of the source, annotated with each line's mutants
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Number of worker processes; by default, one per core
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=256))]
    jobs: u16,
}

pub(crate) fn run(program: &Program, args: &MutateArgs, as_json: bool) -> Result<(), Failure> {
    let scenarios = scenario_indices(program, &args.scenarios)?;
    args.html.iter().chain(&args.save).try_for_each(|file| check_parent_exists(file))?;
    let saved = saved_seeds(program, &args.saved)?;
    let exempt = args.exempt.as_deref().map(Exemptions::read).transpose()?;
    let workspace = Workspace::find(args.unreached)?;
    let sources = workspace.sources(&args.paths)?;
    let reasons = args.reasons.clone().or_else(|| workspace.reasons());
    let reasons = reasons.as_deref().map(Reasons::read).transpose()?.unwrap_or_default();
    let (bar, stop) = (spinner(), interrupted());
    let built = workspace.build(sources, args.tests, &mut |text| {
        bar.set_message(text);
        bar.tick();
    })?;
    let effort = effort(args);
    bar.set_message("running the scenarios without mutants");
    bar.tick();
    let lost = |error| Failure::new(Code::Failed, format!("a worker process failed: {error}"));
    if args.unreached {
        let survey = Survey::of(&scenarios, effort, args.runs.unwrap_or(0)).with_saved(saved);
        let mut survey = survey.run(&built.program, &stop, &bar).map_err(lost)?;
        bar.finish_and_clear();
        args.save.iter().try_for_each(|file| crate::write(file, &survey.corpus(program)))?;
        for line in args.also.iter().take_while(|_| !stop.load(Ordering::Relaxed)) {
            survey.add_command(&workspace, line)?;
        }
        return survey.print_report(program, &built.sources, exempt.as_ref(), as_json);
    }
    let listened =
        hunt::run_baseline(&built.program, &scenarios, &saved, effort, &stop).map_err(lost)?;
    let mut unseen = Unseen::load(&workspace.folder());
    let all = candidates(args, &built.sources, &unseen)?;
    let verdicts = Mutex::new(vec![None; all.len()]);
    let (done, found) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let on_verdict = |at: usize, verdict: Verdict| {
        let found = found.fetch_add(usize::from(verdict.is_found()), Ordering::Relaxed);
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        verdicts.lock().unwrap_or_else(PoisonError::into_inner)[at] = Some(verdict);
        bar.set_message(format!("{done} of {} mutants tried, {found} found", all.len()));
        bar.tick();
    };
    let tries = Harness { program: &built.program, baseline: &listened, tests: &built.tests };
    let failed =
        listened.failed + hunt::hunt(tries, &all, effort, &stop, &on_verdict).map_err(lost)?;
    bar.finish_and_clear();
    let verdicts = verdicts.into_inner().unwrap_or_else(PoisonError::into_inner);
    let mut verdicts: BTreeMap<u32, Verdict> = all
        .into_iter()
        .zip(verdicts)
        .filter_map(|(mutant, verdict)| Some((mutant.id, verdict?)))
        .collect();
    let stale = reasons.excuse(&built.sources, &mut verdicts);
    unseen.update(&built.sources, &verdicts, args.again)?;
    let files = built.sources.into_iter().map(|source| with_verdicts(source, &verdicts));
    let names = program.scenarios().iter().map(|it| it.name).collect();
    let report = Report { files: files.collect(), names };
    if as_json {
        report.lines().iter().try_for_each(|line| print(line))?;
    } else {
        print(&report.to_string())?;
        if args.per_package {
            report.packages().try_for_each(|line| print(&line))?;
        }
        if args.again {
            print("only the mutants that the previous invocation did not detect were tested")?;
        }
        print_exclusions((built.refused, failed), &stale, &built.tests.failed)?;
    }
    args.html.iter().try_for_each(|file| crate::write(file, &report.page()))
}

fn with_verdicts(source: Source, verdicts: &BTreeMap<u32, Verdict>) -> File {
    let tried = source.mutants.into_iter().filter_map(|mutant| {
        let verdict = verdicts.get(&mutant.id)?.clone();
        Some(TestedMutant { mutant, verdict })
    });
    File { path: source.path, text: source.text, tried: tried.collect() }
}

fn effort(args: &MutateArgs) -> Effort {
    let jobs = match args.jobs {
        0 => thread::available_parallelism().map_or(1, usize::from),
        jobs => usize::from(jobs),
    };
    Effort { baseline_seeds: args.listen, runs: args.seeds, time: args.time, jobs }
}

/// Checks that the directory of an output file exists, so that a bad path fails before the long run.
fn check_parent_exists(page: &Path) -> Result<(), Failure> {
    match page.parent().filter(|folder| !folder.as_os_str().is_empty() && !folder.is_dir()) {
        Some(folder) => {
            let text = format!(
                "cannot write {}: directory {} does not exist",
                page.display(),
                folder.display()
            );
            Err(Failure::new(Code::NotFound, text))
        }
        None => Ok(()),
    }
}

/// Prints the mutants, seeds and tests that were excluded from the results, and stale reasons.
fn print_exclusions(
    (refused, failed_seeds): (usize, usize),
    stale: &[String],
    failed_tests: &[String],
) -> Result<(), Failure> {
    let counts = [
        (refused, "more mutants do not compile"),
        (failed_seeds, "seeds fail without any mutant, and were excluded"),
    ];
    for (count, text) in counts.into_iter().filter(|(count, _)| *count > 0) {
        print(&format!("{count} {text}"))?;
    }
    let stale = stale
        .iter()
        .map(|row| (row, "is now detected or no longer exists: remove it from the reasons file"));
    let failed = failed_tests.iter();
    let failed = failed.map(|test| (test, "fails without any mutant, and was excluded"));
    stale.chain(failed).try_for_each(|(what, text)| print(&format!("{what} {text}")))
}

/// Returns the indices of the named scenarios in the program's table; all if `names` is empty.
fn scenario_indices(program: &Program, names: &[String]) -> Result<Vec<usize>, Failure> {
    if names.is_empty() {
        // A mutant is tested in the first runs that reach it, which must include every system.
        return Ok(interleaved(program.scenarios().iter().map(|scenario| scenario.system)));
    }
    let index_of = |name: &String| {
        let wanted = program.scenario(name)?;
        let at = program.scenarios().iter().position(|scenario| scenario.name == wanted.name);
        Ok(at.unwrap_or_default())
    };
    names.iter().map(index_of).collect()
}

/// Reads the scenarios and seeds of `--saved`.
fn saved_seeds(program: &Program, files: &[PathBuf]) -> Result<Vec<(usize, u64)>, Failure> {
    let mut saved = Vec::new();
    for file in files {
        let failure = |code, why: String| Failure::new(code, format!("{}: {why}", file.display()));
        let text = std::fs::read_to_string(file)
            .map_err(|error| failure(Code::NotFound, error.to_string()))?;
        for line in text.trim_start_matches('\u{feff}').lines() {
            let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
            let Some(name) = words.next() else { continue };
            let scenario = scenario_indices(program, &[name.to_owned()])?[0];
            for word in words {
                let seed = word
                    .parse()
                    .map_err(|_| failure(Code::Usage, format!("`{word}` is not a seed")))?;
                saved.push((scenario, seed));
            }
        }
    }
    Ok(saved)
}

/// Returns the mutants to test, after applying `--again` and `--sample`.
fn candidates(
    args: &MutateArgs,
    sources: &[Source],
    unseen: &Unseen,
) -> Result<Vec<Candidate>, Failure> {
    let mut all: Vec<Candidate> = Vec::new();
    for (file, source) in sources.iter().enumerate() {
        all.extend(source.mutants.iter().map(|mutant| Candidate { id: mutant.id, file }));
    }
    if args.again {
        let before = unseen.ids_in(sources)?;
        all.retain(|mutant| before.contains(&mutant.id));
    }
    Ok(match args.sample {
        Some(sample) if args.per_package => {
            let package = |it: &Candidate| report::package(&sources[it.file].path);
            let packages = all.chunk_by(|a, b| package(a) == package(b));
            let drawn = packages.flat_map(|it| sampled(it.to_vec(), sample as usize));
            sampled(drawn.collect(), usize::MAX)
        }
        Some(sample) => sampled(all, sample as usize),
        None => all,
    })
}

/// Returns a deterministic sample of `count` mutants. The sample is shuffled, so that an
/// interrupted search still covers all parts of the source.
fn sampled(mut all: Vec<Candidate>, count: usize) -> Vec<Candidate> {
    Rng::new(count as u64).shuffle(&mut all);
    all.truncate(count);
    all
}

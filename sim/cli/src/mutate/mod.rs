//! `mutate`: how much of a machine's source do its scenarios look at?
//!
//! Whoever plants bugs to try a test plants what they think of. Here a program makes them: thousands of small changes
//! ([`derive`](mod@derive)), all in one build ([`workspace`]), of which one at a time is awake in a run ([`worker`]). Those that no
//! run notices ([`hunt`]) show what the scenarios do not look at ([`report`]).

mod again;
mod derive;
mod hunt;
mod reasons;
mod report;
mod units;
mod unreached;
mod worker;
mod workspace;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use clap::Args;
use quorate_sim::Rng;

use crate::failure::{Code, Failure};
use crate::run::duration;
use crate::shrink::spinner;
use crate::{Program, interrupted, print};
use again::Unseen;
use hunt::{Candidate, Effort, Tries, Verdict};
use reasons::Reasons;
use report::{File, Report, Tried};
use unreached::Survey;
use workspace::{Source, Workspace};

pub(crate) use worker::serve;
pub(crate) use workspace::step_between;

/// What to change, and how long to look for each change.
#[derive(Args, Clone, Debug)]
pub struct MutateArgs {
    /// Files or folders to change; if none is named, the files in which something implements `Machine`
    paths: Vec<PathBuf>,
    /// Only these scenarios (repeatable); all if none is named
    #[arg(long = "scenario", value_name = "NAME")]
    scenarios: Vec<String>,
    /// Try so many changes, drawn evenly, instead of all
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    sample: Option<u32>,
    /// Try only what the last call did not find
    #[arg(long)]
    again: bool,
    /// How many seeds at most for each change
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// How long at most for each change
    #[arg(long, default_value = "10s", value_parser = duration)]
    time: Duration,
    /// How many seeds of each scenario first run unchanged, to learn which changes they come by
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..))]
    listen: u64,
    /// Try no change: only list, by file and line, the code that none of the --listen seeds enters
    #[arg(long, conflicts_with_all = ["sample", "again", "tests", "html"])]
    unreached: bool,
    /// With --unreached: go on until so many seeds have run in all, and give each scenario as much time as any other
    #[arg(long, value_name = "N", requires = "unreached")]
    runs: Option<u64>,
    /// Also run the changed packages' own tests
    #[arg(long)]
    tests: bool,
    /// A list of changes that nobody has to find, each with its reason; if none is named, `reasons.tsv` beside the
    /// program's manifest
    #[arg(long, value_name = "FILE")]
    reasons: Option<PathBuf>,
    /// Write the source with what was tried on each line as a page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// How many processes; as many as there are cores if not given
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=256))]
    jobs: u16,
}

pub(crate) fn run(program: &Program, args: &MutateArgs, as_json: bool) -> Result<(), Failure> {
    let scenarios = chosen(program, &args.scenarios)?;
    args.html.as_deref().map_or(Ok(()), has_folder)?;
    let workspace = Workspace::find()?;
    let sources = workspace.sources(&args.paths)?;
    let reasons = args.reasons.clone().or_else(|| workspace.reasons());
    let reasons = reasons.as_deref().map(Reasons::read).transpose()?.unwrap_or_default();
    let (bar, stop) = (spinner(), interrupted());
    let built = workspace.build(sources, args.tests, &mut |text| {
        bar.set_message(text);
        bar.tick();
    })?;
    let jobs = match args.jobs {
        0 => thread::available_parallelism().map_or(1, usize::from),
        jobs => usize::from(jobs),
    };
    let effort = Effort { listened: args.listen, runs: args.seeds, time: args.time, jobs };
    bar.set_message("running the scenarios with nothing changed");
    bar.tick();
    let lost = |error: std::io::Error| Failure::new(Code::Failed, format!("a process: {error}"));
    if args.unreached {
        let survey = Survey::of(&scenarios, effort, args.runs.unwrap_or(0));
        let survey = survey.run(&built.program, &stop, &bar).map_err(lost)?;
        bar.finish_and_clear();
        return survey.tell(program, &built.sources, as_json);
    }
    let listened = hunt::listen(&built.program, &scenarios, effort, &stop).map_err(lost)?;
    let mut unseen = Unseen::of(&workspace.folder());
    let all = candidates(args, &built.sources, &unseen)?;
    let verdicts = Mutex::new(vec![None; all.len()]);
    let (done, found) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let told = |at: usize, verdict: Verdict| {
        let is_found = matches!(verdict, Verdict::Found { .. } | Verdict::Tested { .. });
        let found = found.fetch_add(usize::from(is_found), Ordering::Relaxed);
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        verdicts.lock().unwrap_or_else(PoisonError::into_inner)[at] = Some(verdict);
        bar.set_message(format!("{done} of {} mutants tried, {found} found", all.len()));
        bar.tick();
    };
    let tries = Tries { program: &built.program, listened: &listened, tests: &built.tests };
    let failed = listened.failed + hunt::hunt(tries, &all, effort, &stop, &told).map_err(lost)?;
    bar.finish_and_clear();
    let verdicts = verdicts.into_inner().unwrap_or_else(PoisonError::into_inner);
    let mut verdicts: BTreeMap<u32, Verdict> = all
        .into_iter()
        .zip(verdicts)
        .filter_map(|(mutant, verdict)| Some((mutant.id, verdict?)))
        .collect();
    let stale = reasons.excuse(&built.sources, &mut verdicts);
    unseen.learn(&built.sources, &verdicts, args.again)?;
    let files = built.sources.into_iter().map(|source| {
        let tried = source.mutants.into_iter().filter_map(|mutant| {
            let verdict = verdicts.get(&mutant.id)?.clone();
            Some(Tried { mutant, verdict })
        });
        File { path: source.path, text: source.text, tried: tried.collect() }
    });
    let files = files.collect();
    let report = Report { files, names: program.scenarios().iter().map(|it| it.name).collect() };
    if as_json {
        report.lines().iter().try_for_each(|line| print(line))?;
    } else {
        print(&report.to_string())?;
        if args.again {
            print("these are only the changes that the last call had left unseen")?;
        }
        tell_left_out((built.refused, failed), &stale, &built.tests.failed)?;
    }
    args.html.iter().try_for_each(|file| crate::write(file, &report.page()))
}

/// Refuses a page that could not be written, before the work for it is done.
fn has_folder(page: &Path) -> Result<(), Failure> {
    match page.parent().filter(|folder| !folder.as_os_str().is_empty() && !folder.is_dir()) {
        Some(folder) => {
            let text =
                format!("cannot write {}: there is no folder {}", page.display(), folder.display());
            Err(Failure::new(Code::NotFound, text))
        }
        None => Ok(()),
    }
}

/// Says what had no part in the figures.
fn tell_left_out(
    (refused, failed_seeds): (usize, usize),
    stale: &[String],
    failed_tests: &[String],
) -> Result<(), Failure> {
    let counts = [
        (refused, "more changes do not compile"),
        (failed_seeds, "seeds fail with nothing changed, and were left out"),
    ];
    for (count, text) in counts.into_iter().filter(|(count, _)| *count > 0) {
        print(&format!("{count} {text}"))?;
    }
    let stale =
        stale.iter().map(|row| (row, "is found, or not there any more: it needs no reason"));
    let failed = failed_tests.iter();
    let failed = failed.map(|test| (test, "fails with nothing changed, and was left out"));
    stale.chain(failed).try_for_each(|(what, text)| print(&format!("{what} {text}")))
}

/// The places of these scenarios in the program's table.
fn chosen(program: &Program, names: &[String]) -> Result<Vec<usize>, Failure> {
    if names.is_empty() {
        return Ok((0..program.scenarios().len()).collect());
    }
    let place = |name: &String| {
        let wanted = program.scenario(name)?;
        let at = program.scenarios().iter().position(|scenario| scenario.name == wanted.name);
        Ok(at.unwrap_or_default())
    };
    names.iter().map(place).collect()
}

/// What is to be tried.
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
        let before = unseen.among(sources)?;
        all.retain(|mutant| before.contains(&mutant.id));
    }
    Ok(match args.sample {
        Some(sample) => sampled(all, sample as usize),
        None => all,
    })
}

/// So many of them, the same each time. Not in the order of the source: who ends the search early has seen some of all.
fn sampled(mut all: Vec<Candidate>, count: usize) -> Vec<Candidate> {
    Rng::new(count as u64).shuffle(&mut all);
    all.truncate(count);
    all
}

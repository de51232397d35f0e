//! `explore`: compares plain seeds with a guided search, which forks runs where they first reach a
//! coverage mark or take a rare step. With `--corpus`, selects seeds by coverage. With `--exhaustive`, checks every state of a small configuration.

use std::path::PathBuf;

use clap::Args;
use quorate_sim::explore::guided::{Options, Path, Progress, Searched};
use quorate_sim::trial::Compared;
use serde_json::{Value, json};

use crate::failure::{Code, Failure};
use crate::shrink::spinner;
use crate::{Program, continue_unless, corpus, exhaustive, interrupted, print, write};

/// Arguments of `explore`.
#[derive(Args, Clone, Debug)]
pub struct ExploreArgs {
    /// The scenario; with --exhaustive, the small configuration
    #[arg(long, value_name = "NAME", required_unless_present = "corpus")]
    scenario: Option<String>,
    /// Budget of machine steps for each of the two searches (guided, and plain seeds)
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    steps: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Write the first failure to this file as a capsule; with --exhaustive, write the output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Check every state of a small configuration, breadth first
    #[arg(long, conflicts_with_all = ["steps", "from"])]
    exhaustive: bool,
    /// Try N seeds of the scenario, or of each, and print those that add coverage to the seeds
    /// below --from
    #[arg(long, value_name = "N", conflicts_with_all = ["steps", "out", "exhaustive"])]
    corpus: Option<u64>,
    #[command(flatten)]
    within: exhaustive::BoundsArgs,
}

pub(crate) fn run(program: &Program, args: &ExploreArgs, as_json: bool) -> Result<(), Failure> {
    if let Some(count) = args.corpus {
        let one = args.scenario.as_deref().map(|name| program.scenario(name)).transpose()?;
        let scenarios = if one.is_some() { one.as_slice() } else { program.scenarios() };
        return corpus::run(
            program,
            scenarios,
            args.from..args.from.saturating_add(count),
            as_json,
        );
    }
    let name = args.scenario.as_deref().unwrap_or_default();
    if args.exhaustive {
        return exhaustive::run(program, name, &args.within, args.out.as_deref(), as_json);
    }
    let named = program.scenario(name)?;
    let options = Options { steps_max: args.steps, until_failure: true };
    let (bar, stop) = (spinner(), interrupted());
    let mut on_progress = |progress: &Progress| {
        let Progress { steps, runs, marks, failures } = progress;
        bar.set_message(format!("{steps} steps, {runs} runs, {marks} marks, {failures} failures"));
        bar.tick();
        continue_unless(&stop)
    };
    let Compared { comparison, plain: plain_capsule, guided: guided_capsule } =
        named.trial.compare(named.name, &program.origin(), args.from, options, &mut on_progress);
    bar.finish_and_clear();
    let stopped = continue_unless(&stop).is_break();
    let (plain, guided) = (&comparison.plain, &comparison.guided);
    if as_json {
        let value = json!({
            "scenario": named.name, "from": args.from, "steps": args.steps,
            "plain": as_value(plain), "guided": as_value(guided),
            "guided_won": comparison.guided_won(), "interrupted": stopped,
        });
        print(&value.to_string())?;
    } else {
        print(&comparison.to_string())?;
        for (name, step) in &guided.marks {
            let at = plain.marks.get(name).map_or_else(|| "never".to_owned(), u64::to_string);
            print(&format!("  {name:<28} guided: after {step} steps; plain seeds: {at}"))?;
        }
    }
    let first = plain.failures.first().map(|found| ("plain seeds", found, plain_capsule));
    let first = first.or_else(|| {
        guided.failures.first().map(|found| ("the guided search", found, guided_capsule))
    });
    let Some((by, found, capsule)) = first else {
        if stopped {
            let text = "interrupted; no failure found so far";
            return Err(Failure::new(Code::Failed, text));
        }
        return Ok(());
    };
    let text = found.outcome.result.as_ref().err().map_or_else(String::new, ToString::to_string);
    let replay = how_to_replay(program, args, named.name, &found.path, capsule.as_deref())?;
    Err(Failure::new(Code::Failed, format!("{by} found: {text}\n  {replay}")))
}

/// Returns the command that reproduces a failure. Writes its capsule if `--out` was given.
fn how_to_replay(
    program: &Program,
    args: &ExploreArgs,
    name: &str,
    path: &Path<String>,
    capsule: Option<&str>,
) -> Result<String, Failure> {
    if let (Some(out), Some(capsule)) = (&args.out, capsule) {
        write(out, capsule)?;
        return Ok(program.command(&format!("replay {}", out.display())));
    }
    if path.forks.is_empty() {
        return Ok(program.replay_command(name, path.seed));
    }
    let ExploreArgs { steps, from, .. } = args;
    let again = format!("explore --scenario {name} --from {from} --steps {steps} --out FILE");
    Ok(format!(
        "the run forked {} times from seed {}; to replay and shrink it, save it as a capsule:\n  {}",
        path.forks.len(),
        path.seed,
        program.command(&again)
    ))
}

fn as_value<O>(searched: &Searched<O>) -> Value {
    let Searched { steps, runs, forks, marks, failures } = searched;
    let first =
        failures.first().map(|found| json!({ "seed": found.path.seed, "steps": found.steps }));
    json!({ "steps": steps, "runs": runs, "forks": forks, "marks": marks, "failure": first })
}

//! `cargo xtask`: runs the suites that `table.rs` lists. See `docs/CONTRIBUTING.md`.

mod context;
mod error;
mod ledger;
mod nightly;
mod process;
mod results;
mod runner;
mod suites;
mod table;
mod tools;

use std::env;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;

use lexopt::{Arg, Parser, ValueExt};

use crate::context::{Context, Input};
use crate::error::{Error, Result};
use crate::table::{SUITES, Suite, Tier};

const USAGE: &str = "usage: cargo xtask COMMAND

  list                                       list the suites
  test SUITE... [--binary PATH] [-- ARGS]    run suites
  ci [static | tests]                        run the CI tier, or one of its jobs
  nightly [SUITE...] [--again | --report]    run what has not passed at this commit
  seeds [--hours N] [--minutes N] [--scenario NAME]... [--binary PATH]
                                             simulate seeds that this clone has never run
  python SCRIPT [ARGS]                       run a Python test or benchmark with the harness
  tools etcd [all]                           install etcd, and print a PATH that finds it";

fn main() -> ExitCode {
    let args: Vec<String> = env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match dispatch(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Error::Unavailable(reason)) => {
            results::not_run(&reason);
            ExitCode::from(results::UNAVAILABLE)
        }
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::from(if matches!(error, Error::Usage(_)) { 2 } else { 1 })
        }
    }
}

fn dispatch(args: &[&str]) -> Result {
    match args {
        [] | ["help" | "--help" | "-h"] => println!("{USAGE}"),
        ["list"] => table::print(),
        ["test", rest @ ..] => test(rest)?,
        ["ci"] => ci(None)?,
        ["ci", job] => ci(Some(job))?,
        ["nightly", rest @ ..] => nightly::run(rest)?,
        ["seeds", rest @ ..] => test(&[&["seeds", "--"], rest].concat())?,
        ["python", rest @ ..] if !rest.is_empty() => {
            return Err(process::command("python3").args(rest).exec().into());
        }
        ["tools", "etcd", all @ ..] if matches!(all, [] | ["all"]) => {
            println!("{}", tools::etcd(&Context::new(Input::default())?, !all.is_empty())?);
        }
        // The two processes that `process::Supervised` starts.
        ["internal-suite", rest @ ..] => {
            let (suites, input) = parse_test(rest)?;
            (suites[0].run)(&Context::new(input)?)?;
        }
        ["internal-reap", scratch] => process::reap(Path::new(scratch))?,
        _ => return Err(Error::Usage(USAGE.into())),
    }
    Ok(())
}

fn test(args: &[&str]) -> Result {
    let (suites, input) = parse_test(args)?;
    runner::run_and_report(&suites, &input)
}

fn ci(job: Option<&str>) -> Result {
    let in_job = |suite: &&Suite| job.is_none_or(|job| job == suite.job.name());
    let suites: Vec<_> = SUITES.iter().filter(|s| s.tier == Tier::Ci).filter(in_job).collect();
    if suites.is_empty() {
        return Err(Error::Usage("the jobs are static and tests".into()));
    }
    runner::run_and_report(&suites, &Input::default())
}

fn parse_test(args: &[&str]) -> Result<(Vec<&'static Suite>, Input)> {
    let mut parts = args.splitn(2, |arg| *arg == "--");
    let mut parser = Parser::from_args(parts.next().unwrap_or_default());
    let args = parts.flatten().map(|arg| (*arg).to_owned()).collect();
    let mut input = Input { binary: None, args };
    let mut suites = Vec::new();
    while let Some(arg) = parser.next()? {
        match arg {
            Arg::Long("binary") => input.binary = Some(context::existing(parser.value()?)?),
            Arg::Value(name) => suites.push(table::find(&name.string()?)?),
            other => return Err(other.unexpected().into()),
        }
    }
    if suites.is_empty() {
        return Err(Error::Usage("name a suite: see `cargo xtask list`".into()));
    }
    suites.iter().try_for_each(|suite| suite.accepts(&input))?;
    Ok((suites, input))
}

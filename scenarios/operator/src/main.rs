//! A simulated operator, who types commands into the real program: see `docs/operator.md`.

extern crate quorate_madsim_tokio as tokio;
extern crate quorate_madsim_tokio as tokio_util;

mod addresses;
mod apps;
mod archiver;
mod audit;
mod campaign;
mod catalogue;
mod cluster;
mod confinement;
mod coverage;
mod damage;
mod definition;
mod deploys;
mod disks;
mod drills;
mod etcd;
mod events;
mod files;
mod gate;
mod helper;
mod http;
mod ingress;
mod inspect;
mod ledger;
mod locks;
mod mirror;
mod plan;
mod program;
mod recovery;
mod report;
mod ring;
mod run;
mod services;
mod shop;
mod snapshots;
mod sqlite;
mod stores;
mod subscribers;
mod uploads;
mod watchdog;
mod world;

use std::env;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use quorate_core::planted;

use campaign::Runner;
use plan::Plan;

#[derive(Parser)]
#[command(about)]
struct Arguments {
    #[command(flatten)]
    runner: Runner,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Run many seeds
    Run {
        #[arg(long, default_value_t = 0)]
        from: u64,
        #[arg(long, default_value_t = 100)]
        seeds: u64,
        /// Stop after this many failures
        #[arg(long, default_value_t = 10)]
        failures: usize,
        /// Start no seed after this many seconds
        #[arg(long)]
        seconds: Option<u64>,
    },
    /// Print the transcript of a seed, or of a saved plan
    Replay { seed_or_file: String },
    /// Shrink a failing seed or plan, save the result, and print its transcript
    Shrink { seed_or_file: String, to: PathBuf },
    /// Run the saved plans of a directory, and check that runs are deterministic
    Regressions { directory: PathBuf },
}

fn main() -> ExitCode {
    match &Vec::from_iter(env::args().skip(1))[..] {
        [first, path] if first == sqlite::ARGUMENT => sqlite::serve(path),
        [first, seed] if first == archiver::ARGUMENT => archiver::serve(seed),
        [first] if first == campaign::ARGUMENT => simulate(),
        _ => {
            return execute(Arguments::parse()).unwrap_or_else(|why| {
                eprintln!("{why}");
                ExitCode::from(2)
            });
        }
    }
    ExitCode::SUCCESS
}

fn execute(Arguments { runner, command }: Arguments) -> Result<ExitCode, String> {
    let gaps = catalogue::gaps();
    if !gaps.is_empty() {
        return Err(format!("these commands are missing or wrong in catalogue.rs: {gaps:?}"));
    }
    if let Some(bug) = runner.bug.as_ref().filter(|name| bugs().all(|bug| bug.name != *name)) {
        return Err(format!("there is no planted bug `{bug}`"));
    }
    let load = |name: &str| {
        name.parse().map_or_else(|_| campaign::read(Path::new(name)), |seed| Ok(Plan::draw(seed)))
    };
    match command {
        Command::Run { from, seeds, failures, seconds } => {
            let time = seconds.map_or(Duration::MAX, Duration::from_secs);
            Ok(ExitCode::from(u8::from(
                !runner.campaign(from..from + seeds, failures, time).is_empty(),
            )))
        }
        Command::Replay { seed_or_file } => Ok(runner.show(&load(&seed_or_file)?)),
        Command::Shrink { seed_or_file, to } => {
            let plan = runner.shrink(load(&seed_or_file)?);
            std::fs::write(&to, campaign::serialise(&plan))
                .map_err(|error| format!("{}: {error}", to.display()))?;
            Ok(runner.show(&plan))
        }
        Command::Regressions { directory } => regressions(&runner, &directory),
    }
}

fn regressions(runner: &Runner, directory: &Path) -> Result<ExitCode, String> {
    let files = std::fs::read_dir(directory)
        .map_err(|error| format!("{}: {error}", directory.display()))?;
    for file in files.flatten().map(|file| file.path()) {
        let plan = campaign::read(&file)?;
        let transcript = || {
            let outcome = runner.run(&plan);
            match outcome.failure {
                Some(failure) => Err(format!("{}: {failure}", file.display())),
                None => Ok(outcome.transcript),
            }
        };
        if transcript()? != transcript()? {
            return Err(format!("{}: two runs differ", file.display()));
        }
        println!("{}: passed", file.display());
    }
    Ok(ExitCode::SUCCESS)
}

fn bugs() -> impl Iterator<Item = &'static planted::Bug> {
    planted::all()
        .chain(quorate_core::node::planted::operator::ALL)
        .chain(quorate_control::planted::ALL)
        .chain(quorate_app_host::planted::ALL)
}

/// The process of one run.
fn simulate() {
    quorate_core::machine::mutant::listen();
    let name = env::var(campaign::BUG_VARIABLE).unwrap_or_default();
    bugs().filter(|bug| bug.name == name).for_each(planted::plant_everywhere);
    if let Some(level) =
        env::var(campaign::LOG_VARIABLE).ok().and_then(|level| level.parse::<tracing::Level>().ok())
    {
        tracing_subscriber::fmt()
            .with_max_level(level)
            .with_ansi(false)
            .with_target(false)
            .without_time()
            .init();
    }
    run::simulate(
        campaign::read(Path::new(campaign::PLAN_FILE)).expect("the parent wrote the plan"),
    );
}

//! `quorate-sim`, the program behind `quorate sim`: runs Quorate's scenarios and lists the planted
//! bugs.
//!
//! The simulator is a separate binary so that users who only run nodes need not compile or ship it.
#![forbid(unsafe_code)]

mod bugs;
#[path = "../../../runtime-tokio/platform/src/own_files.rs"]
#[expect(unreachable_pub, reason = "it is public in its own package")]
mod own_files;
mod recording;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use quorate_core::machine::invariant::IS_CHECKED;
use quorate_core::machine::limits::CAN_VARY;
use quorate_scenarios::small::CONFIGURATIONS;
use quorate_scenarios::{catalogue, origin};
use quorate_sim_cli::{Code, Command, Failure, Program, print};

// The dependency only selects features.
#[cfg(feature = "workspace-features")]
use quorate_features as _;

// A run spends much of its time on small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run meshes, clusters and rollouts in the simulator, under partitions, crashes and malicious
/// peers.
#[derive(Clone, Debug, Parser)]
#[command(name = "quorate-sim", bin_name = "quorate sim", version, max_term_width = 100)]
struct Cli {
    /// Print JSON: one document, or one per line for lists
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Commands,
}

#[derive(Clone, Debug, Subcommand)]
enum Commands {
    #[command(flatten)]
    OfAnySimulator(Box<Command>),
    /// List the planted bugs and the number of seeds needed to find each
    Bugs,
    /// Print a completion script for `quorate-sim`
    Completions { shell: Shell },
}

/// Refuses an output file that belongs to a data directory, of which the generic simulator knows nothing.
fn check_outputs() -> Result<(), Failure> {
    let matches = Cli::command().get_matches();
    let output = |option| matches.subcommand()?.1.try_get_one::<PathBuf>(option).ok().flatten();
    ["out", "html", "shiviz"].into_iter().filter_map(output).try_for_each(|path| {
        own_files::check(path).map_err(|error| {
            Failure::new(Code::Storage, format!("cannot write {}: {error}", path.display()))
        })
    })
}

/// Refuses a development or campaign build that lacks scenarios. An installed one never has them.
fn check_build() -> Result<(), Failure> {
    if IS_CHECKED && !CAN_VARY {
        let message = "this build lacks the planted bugs and the scenarios with small limits: add \
                       `--cfg planted` to RUSTFLAGS, or unset it so that `.cargo/config.toml` applies";
        return Err(Failure::new(Code::Usage, message));
    }
    Ok(())
}

fn main() -> ExitCode {
    let program = Program::new(catalogue().copied())
        .with_small(&CONFIGURATIONS)
        .with_recordings(recording::FORMAT)
        .called("quorate sim")
        .built_from(origin());
    program.start(|cli: Cli| match cli.command {
        Commands::OfAnySimulator(command) => {
            check_build()?;
            check_outputs()?;
            program.run(&command, cli.json)
        }
        Commands::Bugs => bugs::run(cli.json),
        Commands::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "quorate-sim", &mut script);
            print(String::from_utf8_lossy(&script).trim_end())
        }
    })
}

//! `quorate-sim`, the program behind `quorate sim`: runs Quorate's scenarios and lists the planted
//! bugs.
//!
//! The simulator is a separate binary so that users who only run nodes need not compile or ship it.
#![forbid(unsafe_code)]

mod bugs;
mod recording;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use quorate_scenarios::small::CONFIGURATIONS;
use quorate_scenarios::{catalogue, origin};
use quorate_sim_cli::{Command, Program, print};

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
    OfAnySimulator(Command),
    /// List the planted bugs and the number of seeds needed to find each
    Bugs,
    /// Print a completion script for `quorate-sim`
    Completions { shell: Shell },
}

fn main() -> ExitCode {
    let program = Program::new(catalogue().copied())
        .with_small(&CONFIGURATIONS)
        .with_recordings(recording::FORMAT)
        .called("quorate sim")
        .built_from(origin());
    program.start(|cli: Cli| match cli.command {
        Commands::OfAnySimulator(command) => program.run(&command, cli.json),
        Commands::Bugs => bugs::run(cli.json),
        Commands::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "quorate-sim", &mut script);
            print(String::from_utf8_lossy(&script).trim_end())
        }
    })
}

//! The subcommands and their dispatch.

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::failure::{Code, Failure};
use crate::program::Program;
use crate::{explore, list, mutate, pairs, replay, run, shrink};

/// The simulator's subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// List the scenarios and what each one tests
    List,
    /// Run many seeds; if one fails, print the commands that replay and shrink it, and exit with 1
    Run(run::RunArgs),
    /// Replay one seed or capsule and show what happened
    Replay(replay::ReplayArgs),
    /// Minimize a failing run and save it as a capsule: a self-contained file for replay
    Shrink(shrink::ShrinkArgs),
    /// Compare a coverage-guided search with plain seeds, select seeds by their coverage, or check
    /// every state of a small configuration
    Explore(explore::ExploreArgs),
    /// Show which pairs of faults and operations have occurred in sequence in a scenario's runs
    Pairs(pairs::PairsArgs),
    /// Run mutation testing: make small changes to the source, and report those that no scenario
    /// detects
    Mutate(mutate::MutateArgs),
}

impl Program {
    /// Parses the command line as `C` and calls `run` with it. Prints any error to stderr.
    pub fn start<C: Parser>(&self, run: impl FnOnce(C) -> Result<(), Failure>) -> ExitCode {
        // `mutate` also starts this program as a compiler wrapper and as a worker.
        if let Some(done) = mutate::wrap_compiler().or_else(|| mutate::serve(self)) {
            return done;
        }
        let json = std::env::args_os().any(|arg| arg == "--json");
        let command = match C::try_parse() {
            Ok(command) => command,
            Err(error) if error.use_stderr() && json => {
                return Failure::usage(&error).report(self.name(), true);
            }
            Err(error) => error.exit(),
        };
        // The runtime is only needed to handle Ctrl-C.
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_io().build();
        let done = match &runtime {
            Ok(runtime) => {
                let _entered = runtime.enter();
                run(command)
            }
            Err(error) => Err(Failure::new(Code::Failed, format!("cannot start: {error}"))),
        };
        done.map_or_else(|failure| failure.report(self.name(), json), |()| ExitCode::SUCCESS)
    }

    /// Runs one of the standard subcommands.
    ///
    /// # Errors
    /// If a run failed or could not start.
    pub fn run(&self, command: &Command, json: bool) -> Result<(), Failure> {
        match command {
            Command::List => list::run(self, json),
            Command::Run(args) => run::run(self, args, json),
            Command::Replay(args) => replay::run(self, args, json),
            Command::Shrink(args) => shrink::run(self, args, json),
            Command::Explore(args) => explore::run(self, args, json),
            Command::Pairs(args) => pairs::run(self, args, json),
            Command::Mutate(args) => mutate::run(self, args, json),
        }
    }
}

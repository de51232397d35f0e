//! The commands, and how a program does what its command line says.

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::failure::{Code, Failure};
use crate::program::Program;
use crate::{explore, list, mutate, pairs, replay, run, shrink};

/// What can be done with scenarios.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Name the scenarios and what each tries
    List,
    /// Run many seeds; exits with 1 if one fails, and prints the commands that replay and shrink it
    Run(run::RunArgs),
    /// Run one seed or capsule again and tell what happened
    Replay(replay::ReplayArgs),
    /// Make a failing seed as small as it goes, as a capsule: a file that replays on its own
    Shrink(shrink::ShrinkArgs),
    /// Search by forking runs where they first reached a mark, beside plain seeds; or look at every
    /// state of a small configuration
    Explore(explore::ExploreArgs),
    /// Tell which faults and operations have followed which in the runs of a scenario
    Pairs(pairs::PairsArgs),
    /// Change the machines' source in thousands of small ways, and tell which changes no scenario sees
    Mutate(mutate::MutateArgs),
}

impl Program {
    /// Reads the command line as `C` and does it; what went wrong is said on stderr.
    pub fn start<C: Parser>(&self, run: impl FnOnce(C) -> Result<(), Failure>) -> ExitCode {
        // `mutate` starts this program in other parts than its own.
        if let Some(done) = mutate::step_between().or_else(|| mutate::serve(self)) {
            return done;
        }
        let json = std::env::args_os().any(|arg| arg == "--json");
        let command = match C::try_parse() {
            Ok(command) => command,
            Err(error) if error.use_stderr() && json => {
                return Failure::usage(&error).told(self.name(), true);
            }
            Err(error) => error.exit(),
        };
        // For Ctrl-C alone.
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_io().build();
        let done = match &runtime {
            Ok(runtime) => {
                let _entered = runtime.enter();
                run(command)
            }
            Err(error) => Err(Failure::new(Code::Failed, format!("cannot start: {error}"))),
        };
        done.map_or_else(|failure| failure.told(self.name(), json), |()| ExitCode::SUCCESS)
    }

    /// Does what any program with scenarios can.
    ///
    /// # Errors
    /// If a run failed, or could not begin.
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

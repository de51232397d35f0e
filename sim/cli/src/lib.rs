//! A command-line interface for any set of simulator scenarios: run many seeds, replay a run, draw
//! it, step through it, or shrink it.
//!
//! A program needs only a table of [`Named`] scenarios and one call:
//!
//! ```no_run
//! # use quorate_sim::{Plan, SimTime, System};
//! # use quorate_machine::{Cx, Effects, Input, Machine, Never, Time};
//! # #[derive(Clone)]
//! # struct Idle;
//! # impl Machine for Idle {
//! #     type Message = Never; type Record = (); type Command = (); type Event = ();
//! #     fn restore(&mut self, (): ()) {}
//! #     fn handle(&mut self, _: Cx, _: Input<Self>, _: &mut dyn Effects<Self>) {}
//! #     fn deadline(&self) -> Option<Time> { None }
//! # }
//! # impl System for Idle {
//! #     type Machine = Idle; type Op = ();
//! #     fn nodes(&self) -> usize { 3 }
//! #     fn boot(&self, _: usize) -> Idle { Idle }
//! # }
//! use quorate_sim::trial::Named;
//!
//! fn ten_seconds(_seed: u64) -> (Idle, Plan<()>) {
//!     (Idle, Plan::new(SimTime::secs(10)))
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     quorate_sim_cli::main([Named::new("idle", "three nodes do nothing", &ten_seconds)])
//! }
//! ```
//!
//! docs/guides/protocol.md is a tutorial that uses this crate to find a bug in a protocol.
#![forbid(unsafe_code)]
#![deny(missing_docs, clippy::missing_errors_doc)]

mod allot;
mod command;
mod corpus;
mod exhaustive;
mod explore;
mod failure;
mod list;
mod mutate;
mod pairs;
mod program;
mod recording;
mod replay;
mod run;
mod shrink;
mod subject;
mod walk;

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Parser;
use quorate_sim::trial::Named;

pub use command::Command;
pub use failure::{Code, Failure};
pub use program::Program;
pub use recording::{OpenRecording, Recording, RecordingFormat};

/// Run scenarios in the simulator
#[derive(Clone, Debug, Parser)]
#[command(max_term_width = 100)]
struct Cli {
    /// Print JSON: one document, or one per line if there can be several
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

/// Parses the command line and runs the command on `scenarios`. Call this from `main`.
pub fn main(scenarios: impl IntoIterator<Item = Named>) -> ExitCode {
    let program = Program::new(scenarios);
    program.start(|cli: Cli| program.run(&cli.command, cli.json))
}

/// Returns a flag that the first Ctrl-C sets, so that a search can stop and report its results so
/// far. A second Ctrl-C exits the process.
fn interrupted() -> Arc<AtomicBool> {
    let stop = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&stop);
    tokio::spawn(async move {
        while tokio::signal::ctrl_c().await.is_ok() {
            if flag.swap(true, Ordering::Relaxed) {
                std::process::exit(130);
            }
            // Ignore the error if stderr is closed.
            let _ = writeln!(
                io::stderr(),
                "\nstopping after the current runs; press Ctrl-C again to exit now"
            );
        }
    });
    stop
}

/// Returns `Break` once `stop` is set, and `Continue` until then.
fn continue_unless(stop: &AtomicBool) -> ControlFlow<()> {
    if stop.load(Ordering::Relaxed) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// Writes `text` to the output file `out`.
fn write(out: &Path, text: &str) -> Result<(), Failure> {
    std::fs::write(out, text)
        .map_err(|error| Failure::new(Code::Storage, format!("{}: {error}", out.display())))
}

/// Prints a line to stdout, ignoring a broken pipe.
///
/// # Errors
/// Any other write error.
pub fn print(line: &str) -> Result<(), Failure> {
    match writeln!(io::stdout(), "{line}") {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::new(Code::Failed, format!("cannot print: {error}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
#[path = "../examples/lock_server/cluster.rs"]
mod cluster;
#[cfg(test)]
#[path = "../examples/lock_server/machine.rs"]
mod machine;

/// Returns the tutorial's lock server program, for tests.
#[cfg(test)]
fn locks() -> Program {
    use quorate_sim::{Plan, SimTime};

    fn careful(_: u64) -> (cluster::Cluster, Plan<()>) {
        (cluster::Cluster { careful: true }, Plan::new(SimTime::secs(10)))
    }
    Program::new([Named::new(
        "careful",
        "a client accepts only the grant for its current round",
        &careful,
    )])
}

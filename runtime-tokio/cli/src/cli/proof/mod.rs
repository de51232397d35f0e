//! The part of `quorate proof` that needs no node.

mod verify;

use clap::Subcommand;
use quorate_control::protocol::Failure;

use super::output::Output;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ProofCommand {
    /// Verify a proof without a node, and print what it shows
    ///
    /// Exits with 0 if the proof is valid, even if it shows that the key is absent, and with 4 if
    /// it is refused. A proof shows a state that was signed, which may not be the latest.
    #[command(display_order = 100)]
    Verify(verify::Verify),
}

pub(super) fn run(command: ProofCommand, output: &mut Output) -> Result<(), Failure> {
    let ProofCommand::Verify(args) = command;
    verify::run(args, output)
}

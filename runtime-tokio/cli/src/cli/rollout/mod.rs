//! `quorate rollout`: maintainers sign releases, and anyone can verify a certificate. The operator's commands are
//! declared by their operations.
//!
//! A maintainer's vote is signed in this process and then published to the store in the data
//! directory (whether or not its node is running) and to Nostr relays. Verification is offline.

mod args;
mod keys;
mod maintainers;
mod sign;
mod transport;
mod verify;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use quorate_control::protocol::Failure;

use super::output::Output;
use args::{KeysCommand, MaintainersCommand, RelayArgs, Rollback, Sign, Verify};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum RolloutCommand {
    /// Create or show a maintainer's signing key
    #[command(subcommand)]
    Keys(KeysCommand),
    /// Sign a vote for a release; it replaces this key's previous vote
    Sign(Sign),
    /// Sign a vote to roll a release back to the previous version
    Rollback(Rollback),
    /// Publish a vote that was signed elsewhere with --print
    Publish {
        /// The file with the signed vote; `-` reads standard input
        event: PathBuf,
        /// A key file for Nostr relays that require authentication; it is not used for anything
        /// else
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        #[command(flatten)]
        to: RelayArgs,
    },
    /// Change the set of maintainers or the signature quorum
    #[command(subcommand)]
    Maintainers(MaintainersCommand),
    /// Verify a certificate, and optionally an artifact, offline
    // The help lists it after `certificate`, which a declaration adds.
    #[command(display_order = 7)]
    Verify(Verify),
}

pub(super) async fn run(
    data: &Path,
    command: RolloutCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    match command {
        RolloutCommand::Keys(command) => keys::keys(data, command, output),
        RolloutCommand::Sign(command) => sign::sign(data, command, output).await,
        RolloutCommand::Rollback(rollback) => sign::rollback(data, rollback, output).await,
        RolloutCommand::Publish { event, key, to } => {
            sign::publish(data, &event, key.as_deref(), &to, output).await
        }
        RolloutCommand::Maintainers(command) => maintainers::run(data, command, output).await,
        RolloutCommand::Verify(certificate) => verify::verify(&certificate, output),
    }
}

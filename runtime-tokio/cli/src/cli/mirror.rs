//! `quorate mirror serve`. The other commands of `quorate mirror` are declared by their operations.

use std::path::Path;

use clap::Subcommand;
use quorate_control::protocol::Failure;

use super::output::Output;
use super::settings::flags::Serve;
use super::up;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum MirrorCommand {
    /// Run a node that also hosts other nodes' stores, within a quota
    Serve(Serve),
}

pub(super) async fn run(
    data: &Path,
    MirrorCommand::Serve(serve): MirrorCommand,
    output: &mut Output,
) -> Result<(), Failure> {
    up::run(data, serve.0, output).await
}

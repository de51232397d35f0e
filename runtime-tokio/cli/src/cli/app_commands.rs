//! The commands under `quorate app` that need local files, a terminal or a link to a server. Operations declare the
//! others.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use quorate_control::operations::deploy::ExportStack;
use quorate_control::protocol::Failure;
use quorate_core::apps::values::Name;

use super::app::volume::{VolumeCommand, absolute};
use super::app::{APPLY_HELP, exec, init};
use super::backup::snapshot::{self, SnapshotCommand};
use super::deploy;
use super::everyday::{self, EverydayCommand};
use super::output::Output;
use super::request::success;
use super::transfers::ask_app;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum AppCommand {
    /// Write a short, commented definition for a command, to review and then apply
    Init(init::Init),
    /// Deploy a TOML definition without waiting; a version that fails is rolled back
    #[command(after_help = APPLY_HELP)]
    Apply {
        /// The application's definition, a TOML file; `-` reads standard input
        file: PathBuf,
        /// Wait until the version is ready, and fail if it is not
        #[arg(long)]
        wait: bool,
        /// Continue without the data at these paths, which the definition no longer has
        #[arg(long, value_name = "PATH", value_delimiter = ',')]
        without: Vec<String>,
    },
    #[command(flatten)]
    Everyday(EverydayCommand),
    /// Verify a stopped application's databases, run a migration on them, and undo it if it fails
    #[command(display_order = 100)]
    Migrate(exec::Migrate),
    /// Write a Compose stack and its data to a directory on this node, for plain Compose
    #[command(display_order = 100)]
    Export {
        /// The application's name
        name: Name,
        /// The directory, which must not exist
        directory: PathBuf,
    },
    /// Create, list and export snapshots of an application's data
    #[command(subcommand, display_order = 100)]
    Snapshot(SnapshotCommand),
    /// Copy plain files into or out of an application's volume
    #[command(subcommand, display_order = 100)]
    Volume(VolumeCommand),
}

pub(super) async fn run(
    data: &Path,
    command: AppCommand,
    out: &mut Output,
) -> Result<ExitCode, Failure> {
    let done = match command {
        AppCommand::Everyday(it) => return Box::pin(everyday::run(data, it, out)).await,
        AppCommand::Migrate(it) => return exec::migrate(data, it).await,
        AppCommand::Init(init) => init::run(&init, out),
        AppCommand::Apply { file, wait, without } => {
            deploy::apply(data, &file, without, wait, out).await
        }
        AppCommand::Export { name, directory } => {
            ask_app(data, ExportStack { name, to: absolute(directory)? }.into(), out).await
        }
        AppCommand::Snapshot(it) => snapshot::run(data, it, out).await,
        AppCommand::Volume(it) => ask_app(data, it.request()?, out).await,
    };
    done.map(success)
}

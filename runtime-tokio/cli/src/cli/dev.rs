//! `quorate dev`: a three-node cluster on this machine, with commands that inject faults.
//!
//! The foreground process supervises the nodes. The other commands reach it over a Unix socket in
//! the cluster's directory.

mod sample;
mod supervisor;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quorate_control::dev::{default_directory, request};
use quorate_control::protocol::Failure;
use quorate_control::protocol::dev::DevRequest;

use super::output::Output;
pub(super) use supervisor::NAMES;

#[derive(Args, Clone, Debug)]
#[command(after_long_help = "`quorate dev NODE COMMAND` runs any quorate command on n1, n2 or n3.")]
pub(super) struct Dev {
    /// Directory for the nodes' data [default: the data directory, with `-dev` appended]
    #[arg(long, global = true, env = "QUORATE_DEV_DIR", hide_env = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Delete the data of the previous run first
    #[arg(long)]
    fresh: bool,
    /// Also run a sample application with a database, at 127.0.0.1:8080. It needs python3
    #[arg(long)]
    sample: bool,
    /// Node N listens on PORT + N, and serves HTTP on PORT + 10 + N
    #[arg(long, default_value_t = 4470, value_parser = clap::value_parser!(u16).range(1..65_500))]
    port: u16,
    #[command(subcommand)]
    command: Option<DevCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum DevCommand {
    /// Show the state and the addresses of the three nodes
    Status,
    /// Kill a node with SIGKILL
    Kill(Target),
    /// Start a node that was killed
    Start(Target),
    /// Freeze a node with SIGSTOP
    Pause(Target),
    /// Resume a paused node
    Resume(Target),
    /// Cut a node off from all other nodes. Its clients can still reach it
    Partition(Target),
    /// Undo all faults: start, resume and reconnect every node
    Heal,
    /// Stop the three nodes and `quorate dev`. The data is kept
    Stop,
    #[command(external_subcommand)]
    On(Vec<OsString>),
}

#[derive(Args, Clone, Debug)]
struct Target {
    /// The node
    #[arg(value_parser = NAMES)]
    node: String,
}

/// `data` is the data directory that an ordinary node would use.
pub(super) async fn run(data: &Path, dev: Dev, output: &mut Output) -> Result<(), Failure> {
    let dir =
        std::path::absolute(dev.dir.unwrap_or_else(|| default_directory(data))).map_err(failed)?;
    let operation = match dev.command {
        None => return supervisor::run(&dir, dev.fresh, dev.sample, dev.port, output).await,
        Some(DevCommand::On(args)) => return run_on_node(&dir, &args, output.is_json()).await,
        Some(DevCommand::Stop) => return supervisor::stop(&dir, output).await,
        Some(DevCommand::Status) => DevRequest::Status,
        Some(DevCommand::Kill(target)) => DevRequest::Kill(target.node),
        Some(DevCommand::Start(target)) => DevRequest::Start(target.node),
        Some(DevCommand::Pause(target)) => DevRequest::Pause(target.node),
        Some(DevCommand::Resume(target)) => DevRequest::Resume(target.node),
        Some(DevCommand::Partition(target)) => DevRequest::Partition(target.node),
        Some(DevCommand::Heal) => DevRequest::Heal,
    };
    supervisor::show(&request(&dir, &operation).await?, output)
}

fn failed(error: std::io::Error) -> Failure {
    Failure::failed(error.to_string())
}

/// Replaces this process with `quorate --data DIR/NODE ARGS`.
async fn run_on_node(dir: &Path, args: &[OsString], json: bool) -> Result<(), Failure> {
    let Some((node, args)) =
        args.split_first().filter(|(node, _)| NAMES.iter().any(|n| *node == n))
    else {
        let message = format!(
            "`{}` is neither a command of `quorate dev` nor one of the nodes n1, n2 and n3",
            args[0].display()
        );
        return Err(Failure::usage(message));
    };
    request(dir, &DevRequest::Status).await?;
    let mut command = std::process::Command::new(std::env::current_exe().map_err(failed)?);
    command.env("QUORATE_DATA", dir.join(node)).args(json.then_some("--json"));
    Err(failed(command.args(args).exec()))
}

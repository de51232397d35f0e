//! `logs`, `exec`, `rollback` and `restore`, which are the same commands at the top level and under `app`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgGroup, Subcommand};
use quorate_control::operations::app::Restore;
use quorate_control::operations::deploy::{Rollback, RollbackTo};
use quorate_control::operations::program::{AccessLog, DEFAULT_LINES, JobLogs, Logs, StackService};
use quorate_control::protocol::Failure;
use quorate_control::protocol::deploy::StackServiceRequest;
use quorate_core::apps::values::Name;

use super::app::volume::absolute;
use super::app::{exec, parse_point_in_time};
use super::app_requests::definition_of;
use super::deploy;
use super::deploy::directory::application;
use super::output::Output;
use super::request::success;
use super::transfers::ask_app;

const RESTORE_HELP: &str = "A time works on any node, and a file on the primary; the replicas follow. To restore \
                            a backup, use `quorate backup restore`.";

// A doc comment here would replace the description of each command that includes these.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum EverydayCommand {
    /// Print an application's output
    Logs {
        /// The application's name [default: the one deployed from this directory]
        name: Option<Name>,
        /// Read the output on this node: an id, id prefix or name [default: this node if it runs
        /// here, or else where it runs]
        #[arg(long, value_name = "NODE-ID")]
        on: Option<String>,
        /// Prefix each line with its timestamp (the default at a terminal)
        #[arg(long)]
        times: bool,
        /// Number of most recent lines to print
        #[arg(long, value_name = "N", default_value_t = DEFAULT_LINES)]
        lines: u64,
        /// Keep printing new output, even after the application moves to another node
        #[arg(long, short)]
        follow: bool,
        /// Print the output of this job, or of `release`, instead of the program's
        #[arg(long, value_name = "JOB", conflicts_with = "follow")]
        job: Option<Name>,
        /// Only this service of a Compose stack
        #[arg(long, value_name = "NAME", conflicts_with = "job")]
        service: Option<String>,
        /// Print the access log: the requests through every ingress, or with --on through one
        #[arg(long, conflicts_with_all = ["job", "service"])]
        access: bool,
    },
    /// Run a command or a shell beside the program, with its user, environment and replication
    Exec(exec::Exec),
    /// Return to the last other version that was ready; the application's data is unchanged
    Rollback {
        /// The application's name [default: the one deployed from this directory]
        name: Option<Name>,
        /// Return to the version of this deploy instead, from `quorate app history`
        number: Option<u64>,
        /// Wait until that version is ready, and fail if it is not
        #[arg(long)]
        wait: bool,
    },
    /// Restore an application's volumes or SQLite database to a point in time or from a file
    #[command(after_help = RESTORE_HELP)]
    #[command(group = ArgGroup::new("source").required(true).args(["at", "from", "before_release"]))]
    Restore {
        /// The application's name [default: the one deployed from this directory]
        name: Option<Name>,
        /// The point in time: "2026-12-21 14:30" or "14:30:05" (UTC), or an age such as 10m
        #[arg(long, value_name = "TIME", value_parser = parse_point_in_time)]
        at: Option<u64>,
        /// Restore to the moment before the latest release command, or before a stack's latest deploy
        #[arg(long, visible_alias = "before-deploy")]
        before_release: bool,
        /// Restore from this SQLite file, or this snapshot or image of volumes, on the local machine
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
        /// The database that the file replaces, if the application has several
        #[arg(long, value_name = "NAME")]
        database: Option<Name>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run(
    data: &Path,
    command: EverydayCommand,
    out: &mut Output,
) -> Result<ExitCode, Failure> {
    let request = match command {
        EverydayCommand::Logs { name, on: node, times, lines, follow, job, service, access } => {
            if times {
                out.show_times();
            }
            let name = application(data, name).await?;
            match (job, service) {
                _ if access => AccessLog { name, lines, node, follow }.into(),
                (Some(job), _) => JobLogs { name, job, lines, node }.into(),
                (None, Some(service)) => {
                    let ask = StackServiceRequest::Logs { lines, node, follow };
                    StackService { name, service, ask }.into()
                }
                (None, None) => Logs { name, lines, node, follow }.into(),
            }
        }
        EverydayCommand::Exec(it) => {
            let name = application(data, it.name.clone()).await?;
            return exec::run(data, name, it).await;
        }
        EverydayCommand::Rollback { name, number, wait } => {
            let (name, number) = rollback_target(data, name, number).await?;
            let request = match number {
                Some(number) => RollbackTo { name: name.clone(), number }.into(),
                None => Rollback { name: name.clone() }.into(),
            };
            return deploy::change(data, (&name, request), wait, out).await.map(success);
        }
        EverydayCommand::Restore { name, at, from, database, yes, before_release } => {
            let name = application(data, name).await?;
            let at =
                if before_release { Some(deploy::release_time(data, &name).await?) } else { at };
            let from = from.map(absolute).transpose()?;
            Restore { name, database, at_ms: at, from, yes }.into()
        }
    };
    ask_app(data, request, out).await.map(success)
}

/// In `rollback 12`, the argument is a deploy's number, unless an application has that name.
async fn rollback_target(
    data: &Path,
    name: Option<Name>,
    number: Option<u64>,
) -> Result<(Name, Option<u64>), Failure> {
    if let (Some(word), None) = (&name, number)
        && let Ok(number) = word.as_str().parse::<u64>()
        && definition_of(data, word).await?.is_none()
    {
        return Ok((application(data, None).await?, Some(number)));
    }
    Ok((application(data, name).await?, number))
}

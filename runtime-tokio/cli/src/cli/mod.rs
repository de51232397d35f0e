//! The command-line interface: argument parsing, command execution and output formatting.
//!
//! [`args`] lists the commands that are more than a request: those that start a node, use SSH, or move files. Each
//! has a module here. The others are declared with their [operations](quorate_control::operations), and [`declared`]
//! adds them.
//!
//! Most commands send one request to a node. A running node answers over its control socket. If
//! no node is running, this process opens the data directory with a temporary node that has no
//! network access. Commands work the same way in both cases, and also with the node of a [`remote`] server.

mod app;
mod app_commands;
mod app_requests;
mod args;
mod backup;
mod blobs;
mod bucket;
mod cluster;
mod completions;
mod consent;
mod debug;
mod declared;
mod deletion;
mod demo;
mod deploy;
mod destination;
mod dev;
mod discovery;
mod etcd;
mod everyday;
mod export;
mod global;
mod help;
mod import;
mod ingress;
mod key;
mod log;
mod mirror;
mod misdirected;
mod mount;
mod own_files;
mod progress;
mod proof;
mod reload;
mod remote;
mod request;
mod restart;
mod rollout;
#[cfg(test)]
mod routes;
mod scope;
mod scrub;
mod secondary;
mod servers;
mod service;
mod settings;
mod shell;
mod signals;
mod sim;
mod snapshot;
mod store;
mod traces;
mod transfers;
mod up;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use quorate_control::client::{input, output, prompt, quoting, terminal, text, wording};
use quorate_control::declaration::StoreOption;
use quorate_platform::sys::{self, IsTerminal};
use quorate_runtime_tokio::node::stores::{self, FIRST};

use args::{Cli, Command, usage};
use global::Global;
use mirror::MirrorCommand;
use misdirected::Suspect;
use output::{Output, note, print_failure};

use quorate_control::protocol::{Code, Failure};

/// How long a restart waits for the threads of the stopped node.
const RESTART_PATIENCE: Duration = Duration::from_secs(5);

/// Parses the process's arguments and runs the command.
pub fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|it| it == remote::ssh::HELPER) {
        let words: Vec<String> =
            std::env::args_os().skip(2).map(|it| it.to_string_lossy().into()).collect();
        let helped = remote::helper::run(&words.iter().map(String::as_str).collect::<Vec<_>>());
        return helped.map_or_else(|failure| exit(&failure, false), |()| ExitCode::SUCCESS);
    }
    let mut cli = match help::parse(args::command, &arguments()) {
        Ok(cli) => cli,
        Err(error) => return report_parse_error(&error),
    };
    let json = cli.global.json;
    if let Command::Etcd { args } = &cli.command {
        match etcd::read(args, cli.global.data.as_deref()) {
            Ok(etcd::Invocation::Run(member)) => {
                if let Err(failure) = log::copy_to(&member.log_files) {
                    return exit(&failure, json);
                }
                cli.global.data = Some(member.data.clone());
                cli.command = Command::Up(settings::flags::Up::of_member(member));
            }
            Ok(etcd::Invocation::Print(text)) => {
                let printed = Output::new(false).raw(text.as_bytes());
                return printed.map_or_else(|failure| exit(&failure, json), |()| ExitCode::SUCCESS);
            }
            Err(failure) => return exit(&failure, json),
        }
    }
    // redb panics on a damaged record log. Those panics are caught and reported as one-line errors,
    // so suppress the default panic message.
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let in_redb = panic.location().is_some_and(|at| at.file().contains("/redb-"));
        if !in_redb {
            usual(panic);
        }
    }));
    if let Err(failure) = log_config(&cli).and_then(log::start) {
        return exit(&failure, json);
    }
    let runs_another = matches!(cli.command, Command::Leader(_) | Command::Lock(_));
    let result = run_and_restart(&cli).map_err(remote::link::name_server);
    remote::link::close();
    log::flush();
    if runs_another {
        signals::end_if_interrupted();
    }
    result.unwrap_or_else(|failure| {
        if is_logged_elsewhere(&cli.command) {
            tracing::error!("{failure}");
            log::flush();
        }
        exit(&failure, json)
    })
}

/// Returns whether a member's log is read from a file or by a collector, which miss a plain message.
fn is_logged_elsewhere(command: &Command) -> bool {
    let Command::Up(up) = command else { return false };
    up.member.as_ref().is_some_and(|member| member.logs_json || !member.log_files.is_empty())
}

/// Returns the process's arguments. etcd's follow `etcd --`, so that none is taken for Quorate's.
fn arguments() -> Vec<OsString> {
    let mut args: Vec<OsString> = std::env::args_os().collect();
    let is_etcd = |at: usize| args.get(at).is_some_and(|it| Path::new(it).ends_with("etcd"));
    if is_etcd(0) {
        args.splice(..1, ["quorate", "etcd", "--"].map(OsString::from));
    } else if args.get(1).is_some_and(|command| command == "etcd") {
        args.insert(2, "--".into());
    } else if args.len() == 2 && args[1] == "version" {
        args[1] = "--version".into();
    }
    args
}

/// Runs a command, again if it is a node that has stopped for a repair. Each run has its own tokio
/// runtime, so that no task or connection outlives it.
fn run_and_restart(cli: &Cli) -> Result<ExitCode, Failure> {
    let mut restarts = restart::Restarts::default();
    loop {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.map_err(|it| Failure::failed(format!("cannot start: {it}")))?;
        match runtime.block_on(run(cli.clone())) {
            Err(failure) if restart::is_wanted(&failure) && restarts.allow() => {
                tracing::warn!(%failure, "restarting the node");
                runtime.shutdown_timeout(RESTART_PATIENCE);
            }
            result => {
                // Do not wait for a thread that is blocked reading the terminal.
                runtime.shutdown_background();
                return result.map_err(restart::cancel);
            }
        }
    }
}

/// Runs a parsed command line in a simulated process, and returns its exit code.
#[cfg(madsim)]
pub async fn simulate(matches: clap::ArgMatches) -> u8 {
    let cli: Cli = Cli::from_matches(&matches).expect("the line is valid");
    let json = cli.global.json;
    let code = Box::pin(run(cli)).await.unwrap_or_else(|failure| exit(&failure, json));
    (0..=u8::MAX).find(|number| ExitCode::from(*number) == code).unwrap_or(u8::MAX)
}

/// Returns the description of all commands.
#[cfg(madsim)]
pub fn commands() -> clap::Command {
    args::command()
}

/// Returns the examples of the commands that operations declare.
#[cfg(madsim)]
pub fn examples() -> impl Iterator<Item = (&'static str, &'static [&'static str])> {
    quorate_control::operations::commands().map(|command| (command.path, command.examples))
}

fn exit(failure: &Failure, json: bool) -> ExitCode {
    print_failure("quorate: ", failure, json);
    ExitCode::from(failure.code as u8)
}

/// Prints a usage error, or the requested help or version, and returns the exit code.
fn report_parse_error(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() || !std::env::args_os().any(|arg| arg == "--json") {
        let _ = error.print();
        if is_missing_put_value(error) && !sys::stdin().is_terminal() {
            note("\n  tip: `-` as the value reads standard input");
        }
        if let Some(advice) = help::advice_for_guess(error) {
            note(&format!("\n  tip: {advice}"));
        }
        return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(Code::Usage as u8));
    }
    exit(&usage(error), true)
}

/// Returns whether the only missing argument is the value of a `put`.
fn is_missing_put_value(error: &clap::Error) -> bool {
    let lacks = |context: Option<&ContextValue>| match context {
        Some(ContextValue::Strings(lacking)) => {
            matches!(&lacking[..], [value] if value == "<VALUE>")
        }
        _ => false,
    };
    error.kind() == ErrorKind::MissingRequiredArgument
        && lacks(error.get(ContextKind::InvalidArg))
        && std::env::args_os().any(|arg| arg == "put")
}

/// Returns the logging configuration for this command.
fn log_config(cli: &Cli) -> Result<log::LogConfig, Failure> {
    let up = match &cli.command {
        Command::Up(up) => Some(up.clone()),
        Command::Mirror(MirrorCommand::Serve(serve)) => Some(serve.0.clone()),
        _ => None,
    };
    let format = match &up {
        Some(up) => settings::Settings::of(&data_dir(&cli.global)?, up)?.log,
        None => log::Format::Text,
    };
    let long_lived = up.is_some() || matches!(cli.command, Command::Mount(_));
    Ok(log::LogConfig {
        format,
        verbose: cli.global.verbose,
        long_lived,
        level: up.as_ref().and_then(|up| Some(up.member.as_ref()?.log_level)),
        has_banner: up.is_some_and(|up| up.member.is_none()),
    })
}

/// Runs one command and returns the process's exit code.
async fn run(cli: Cli) -> Result<ExitCode, Failure> {
    let Cli { mut global, command } = cli;
    scope::resolve(&mut global, &command)?;
    match command {
        Command::Shell => {
            shell::shell(&data_dir(&global)?, &global, |cli| Box::pin(run(cli))).await
        }
        Command::Sim { args } => sim::run(&args, global.json).await,
        command => {
            let data = target_dir(&global, &command).await?;
            let mut output = output_for(&global);
            let suspect = Suspect::of(&command).filter(|_| !global.json);
            let result = args::run(&data, &global, command, &mut output).await;
            // Writes any buffered rows now, since looking for advice may take a while.
            drop(output);
            match suspect {
                Some(suspect) => Box::pin(suspect.advise(&data, result)).await,
                None => result,
            }
        }
    }
}

fn output_for(global: &Global) -> Output {
    let mut output = Output::new(global.json);
    if global.in_shell {
        output.end_lines();
    }
    output
}

/// Returns the directory that a command operates on: the node's data directory, or that of the
/// secondary store selected by `--store`.
async fn target_dir(global: &Global, command: &Command) -> Result<PathBuf, Failure> {
    match &global.store {
        Some(name) if command.store_option() != StoreOption::Own => {
            store_dir(data_dir(global)?, name, command).await
        }
        _ => data_dir(global),
    }
}

/// Returns the directory of the store `name`. A secondary store's directory has the same layout as
/// the node's data directory.
async fn store_dir(data: PathBuf, name: &str, command: &Command) -> Result<PathBuf, Failure> {
    if name == FIRST {
        return Ok(data);
    }
    if command.store_option() == StoreOption::Refused {
        let message =
            "this command applies to the node or the whole mesh, not to one store: omit --store";
        return Err(Failure::usage(message));
    }
    let path = data.join(stores::DIR).join(name);
    let is_name = !name.contains('/') && !name.starts_with('.');
    if let Some(link) = remote::link::current().filter(|_| is_name) {
        return link.store(name);
    }
    if !is_name || !path.is_dir() {
        return Err(store::missing(&data, name).await);
    }
    Ok(path)
}

/// Returns the node's data directory: `--data`, `QUORATE_DATA`, or the user's default data
/// directory.
fn data_dir(global: &Global) -> Result<PathBuf, Failure> {
    let is_of_node = global.data == std::env::var_os("QUORATE_DATA").map(Into::into);
    if is_of_node && quorate_app_host::own_user::is_current() {
        return Err(Failure::refused(
            "an application cannot control its node: use the HTTP API at QUORATE_URL with \
             QUORATE_ACCESS_TOKEN, or set `user = \"root\"` in its definition",
        ));
    }
    if let Some(data) = &global.data {
        if data.starts_with("~") && !data.exists() {
            let message = format!(
                "--data `{}`: only a shell expands `~`, so give the full path",
                data.display()
            );
            return Err(Failure::usage(message));
        }
        etcd::refuse_etcds_data(data)?;
        return std::path::absolute(data)
            .map_err(|error| Failure::usage(format!("--data `{}`: {error}", data.display())));
    }
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    // The XDG specification requires ignoring a relative path, which would depend on the working
    // directory.
    let base = set("XDG_DATA_HOME")
        .filter(|path| path.is_absolute())
        .or_else(|| Some(set("HOME")?.join(".local/share")));
    base.map(|base| base.join("quorate")).ok_or_else(|| {
        let message =
            "neither HOME nor QUORATE_DATA is set: specify the data directory with --data";
        Failure::usage(message)
    })
}

//! Jobs, release commands and `app exec` for a program that is not the watchdog's own child.
//!
//! For a container or a unit, such a command gets a one-off container or unit with the program's
//! settings. As for the program, the watchdog's child is a proxy, and a file records what may be running.
//! Inside, this binary is the command's parent (`init`), which the proxy controls through its standard
//! streams (`link`, `relay`). So signals, input and exit codes do not depend on the engine or on
//! systemd, and the command is killed as soon as its proxy is gone.
//!
//! A custom backend's commands run on the host, as its `start` does, and a stack's through Compose.
//!
//! The engine's `exec` would not do: it cannot be killed, it bypasses the commit gate, and a
//! release command runs before the program's container exists. The cost is that a command sees only
//! the program's mounts, and not its other files.

mod container;
pub(crate) mod init;
mod link;
mod relay;
mod unit;

use std::ffi::OsString;
use std::fs::File;
use std::future::ready;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use quorate_core::apps::program::artifact::expand;
use quorate_core::hash::Hash;
use quorate_platform::process::own_executable;
use quorate_runtime_tokio::host::secret;

use self::container::OneOffContainer;
use self::link::{Launch, Link};
use self::relay::Relay;
use self::unit::OneOffUnit;
use super::{
    BackendError, OneOff, PROXY_ARG, ProxySignals, TASK, Task, block_on, end_command, rename_proxy,
    stack, wrapper,
};
use super::{KILLED, TERMINATED};
use crate::backend::Variables;
use crate::terminal;

/// The exit status of a command whose container or unit could not be started.
pub const NOT_STARTED: u8 = 125;

/// Why a command was not started.
#[derive(Debug, thiserror::Error)]
enum SideError {
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error("{TASK} is not set")]
    NoTask,
    #[error("the task is not a command")]
    NotACommand,
    #[error("there is no watchdog")]
    NoWatchdog,
    #[error("cannot record the command: {0}")]
    Record(io::Error),
    #[error("cannot reach its process: {0}")]
    Link(io::Error),
    /// The message of the process inside.
    #[error("{0}")]
    Refused(String),
    #[error(
        "Quorate's binary did not start in its container or unit ({0}): the program's user must \
         be able to run it"
    )]
    NoInit(io::Error),
}

/// The container or unit of one command.
trait Sandbox {
    /// Checks that it can be started, and returns the command's variables. Cancel-safe.
    async fn prepare(&mut self) -> Result<Variables, BackendError>;
    /// Starts it with `init` as its process.
    async fn start(&mut self) -> Result<Link, BackendError>;
    /// Returns the words that run this binary in it.
    fn binary(&self) -> Result<Vec<String>, BackendError>;
    /// Kills it, and waits until nothing of it is left.
    async fn remove(&mut self);
}

/// A process for the watchdog to start.
pub(crate) struct Prepared {
    pub(crate) process: Command,
    /// For a proxy, the process that removes what it leaves behind if it is killed. A proxy's stdin must
    /// be a socket, to which it writes the reason if the command could not be started.
    pub(crate) cleanup: Option<Command>,
}

/// Prepares a command for the program with the environment `env`, unless that is a plain process.
/// It also gets `variables`.
pub(crate) fn prepare(
    env: &Variables,
    run: &[String],
    has_terminal: bool,
    variables: &Variables,
    program_has_begun: bool,
) -> io::Result<Option<Prepared>> {
    let Some(task) = env.get(TASK) else { return Ok(None) };
    let mut task: Task = serde_json::from_str(task)?;
    let definition = &mut task.definition;
    definition.env.extend(variables.clone());
    if definition.backend.is_some() {
        let mut words = [terminal::prefix(has_terminal), expand(run, &definition.env)].concat();
        if definition.needs_commit_gate() {
            let binary = wrapper::binary().map_err(io::Error::other)?;
            words.splice(..0, [binary, wrapper::WRAPPER.to_owned()]);
        }
        let process = crate::command::prepare(own_executable(), definition, &words);
        return Ok(Some(Prepared { process, cleanup: None }));
    }
    let id = Hash(secret()).to_string()[..12].to_owned();
    task.one_off = Some(OneOff { id, program_has_begun, has_terminal });
    let task = serde_json::to_string(&task)?;
    let mut process = Command::new(own_executable());
    process.arg0("quorate").arg(PROXY_ARG).arg(std::process::id().to_string()).args(run);
    process.env(TASK, &task).process_group(0);
    Ok(Some(Prepared { process, cleanup: Some(end_command(own_executable(), &task)) }))
}

/// Runs this process as a command's proxy. The arguments are the watchdog's process ID and the command.
pub(crate) fn run_proxy(args: impl Iterator<Item = OsString>) -> ExitCode {
    let mut args = args.map(|word| word.to_string_lossy().into_owned());
    let guard = args.next().and_then(|id| id.parse().ok());
    let run: Vec<String> = args.collect();
    let work = async {
        let task = super::task().ok_or(SideError::NoTask)?;
        let one_off = task.one_off.as_ref().ok_or(SideError::NotACommand)?;
        rename_proxy(&task);
        let signals = ProxySignals::listen(guard.ok_or(SideError::NoWatchdog)?)?;
        let definition = &task.definition;
        match &definition.unit {
            None if definition.stack.is_some() => {
                let ran = stack::commands::run(&task, one_off, &run, signals).await;
                Ok(ran.map_err(BackendError::Stack)?)
            }
            Some(unit) => {
                supervise(&task, &run, signals, OneOffUnit::new(unit, definition, one_off)).await
            }
            None => {
                let container = OneOffContainer::new(definition, one_off)?;
                supervise(&task, &run, signals, container).await
            }
        }
    };
    match block_on(work).unwrap_or_else(|error| Err(BackendError::Io(error).into())) {
        Ok(status) => ExitCode::from(status),
        Err(why) => {
            // These fail only if the watchdog or the caller is gone.
            let socket = io::stdin().as_fd().try_clone_to_owned();
            let _ = socket.and_then(|it| File::from(it).write_all(why.to_string().as_bytes()));
            let _ = writeln!(io::stderr(), "quorate: the command cannot be started: {why}");
            ExitCode::from(NOT_STARTED)
        }
    }
}

/// Returns the command's exit status, or why it was not started.
async fn supervise(
    task: &Task,
    run: &[String],
    mut signals: ProxySignals,
    mut sandbox: impl Sandbox,
) -> Result<u8, SideError> {
    let env = tokio::select! {
        biased;
        () = signals.any() => return Ok(TERMINATED),
        env = sandbox.prepare() => env?,
    };
    let mut run = expand(run, &env);
    if task.one_off.as_ref().is_some_and(|it| it.has_terminal) {
        run.splice(..0, sandbox.binary()?.into_iter().chain([terminal::ARGUMENT.to_owned()]));
    }
    task.write_marker().map_err(SideError::Record)?;
    // A request that is abandoned could take effect after the removal, so the start is not interrupted.
    let started = sandbox.start().await;
    let launch = Launch { run, env, is_unit: task.definition.unit.is_some() };
    let status = tokio::select! {
        biased;
        () = signals.any() => Ok(TERMINATED),
        started = ready(started) => match started {
            Ok(link) => follow(link, &launch, &mut signals).await,
            Err(why) => Err(why.into()),
        },
    };
    sandbox.remove().await;
    task.remove_marker();
    status
}

async fn follow(link: Link, launch: &Launch, signals: &mut ProxySignals) -> Result<u8, SideError> {
    let mut relay = Relay::start(link, launch).map_err(SideError::Link)?;
    loop {
        tokio::select! {
            biased;
            _ = signals.watchdog_died.recv() => return Ok(KILLED),
            _ = signals.stop.recv() => relay.terminate(),
            status = relay.ended() => return status.map(|it| it.unwrap_or(KILLED)),
        }
    }
}

/// Removes the container or unit of the command `one_off`.
pub(super) async fn remove(task: &Task, one_off: &OneOff) -> Result<(), BackendError> {
    match &task.definition.unit {
        None if task.definition.stack.is_some() => task.stack()?.remove_command(one_off).await,
        Some(unit) => OneOffUnit::new(unit, &task.definition, one_off).remove().await,
        None => OneOffContainer::new(&task.definition, one_off)?.remove().await,
    }
    Ok(())
}

//! The ways to run an application on this machine: as a child process (`process`), a systemd unit
//! (`unit`), a container (`container`), a Compose project (`stack`), or through the user's commands (`custom`), which are treated
//! like a unit. Each runs under a [watchdog](crate::guard).
//!
//! With the process backend, the watchdog's child *is* the program. A unit or a container is the
//! child of another service, so the watchdog's child is a **proxy process** for it. The proxy
//! starts the unit or container, forwards its output, exits when it exits, and stops it on request.
//! The watchdog therefore handles readiness, output, timeouts and leases in the same way for all
//! backends.
//!
//! Neither systemd nor the container engine stops anything when a lease expires. So when one of
//! Quorate's processes dies, a surviving one kills the unit or container:
//!
//! | process that died | process that kills the unit or container |
//! |---|---|
//! | the node (or it hangs) | the watchdog, on its own timer |
//! | the watchdog | the proxy, which the kernel signals (`PR_SET_PDEATHSIG`), and the node |
//! | node and watchdog, as after `pkill -9 quorate` | the proxy, which has a different process name |
//! | the proxy | the watchdog |
//! | all three at once | the node, at its next start |
//!
//! While the unit or container may exist, a file in the application's directory records it
//! (`Task`). This ensures that Quorate never stops something that it did not start.
//!
//! systemd's `WatchdogSec=` and `BindsTo=` would cover part of this for units, and none of it for
//! containers. The first needs support in the program. The second gives the unit its full stop
//! timeout, regardless of the time left on the lease.

mod attach;
mod container;
mod container_gate;
mod custom;
mod engine;
pub mod errors;
pub mod images;
mod journal;
mod lease;
pub(crate) mod limits;
pub mod meter;
pub mod owner;
mod process;
pub mod retained;
pub(crate) mod saving;
pub mod side;
pub mod stack;
mod unit;
mod unit_gate;
pub(crate) mod wrapper;

use std::collections::BTreeMap;
use std::env;
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use nix::sys::signal::Signal;
use nix::unistd::{dup2_stdin, getppid};
use quorate_core::apps::activation::stop::EXTENSION_FACTOR;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::program::backend::Backend;
use quorate_core::apps::stack::Stack;
use quorate_core::apps::values::{Name, Span};
use quorate_platform::process::{set_name, signal_on_parent_death};
use quorate_platform::users::{self, Account};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{Signal as Signals, SignalKind, signal};

use self::container::program::Program;
use self::errors::{ContainerError, UnitError, UserError};
use crate::host_name;
use crate::redaction::Redactor;

pub(crate) use process::{explain_failure, refuse};

/// Environment variables, by name.
pub(crate) type Variables = std::collections::BTreeMap<String, String>;

/// The statuses that a shell reports after SIGKILL and SIGTERM.
const KILLED: u8 = 137;
const TERMINATED: u8 = 143;
/// First argument of the process that kills a unit or a container.
pub(crate) const END: &str = "--end";
/// Passed instead of a program name to make the process a proxy for a unit or container. A
/// command's proxy has it as its first argument.
pub(crate) const PROXY_ARG: &str = "--stand-in";
/// The environment variable that carries the [`Task`]. As an argument it would be visible to every
/// user on the machine.
const TASK: &str = "QUORATE_TASK";
/// The environment variable that carries the program's user to the watchdog's child.
pub(crate) const ACCOUNT: &str = "QUORATE_ACCOUNT";
/// The file in an application's directory that records the unit or container that may be running.
const MARKER_FILE: &str = "outside";
/// The same for a command's unit or container. Its ID follows.
const COMMAND_MARKER_PREFIX: &str = "outside-";
/// Exit code of a process that could not start its program, unit or container. Its last line of
/// output is the complete error message.
pub(crate) const REFUSED: i32 = 78;

/// Why a unit, a container, a stack or a custom backend cannot run.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    #[error(transparent)]
    Container(#[from] ContainerError),
    #[error(transparent)]
    Engine(#[from] engine::EngineError),
    #[error(transparent)]
    Unit(#[from] UnitError),
    #[error(transparent)]
    Custom(#[from] custom::CustomError),
    #[error(transparent)]
    Stack(#[from] stack::StackError),
    #[error(transparent)]
    Limits(#[from] limits::LimitsError),
    #[error(transparent)]
    Wrapper(#[from] wrapper::WrapperError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the watchdog has exited")]
    WatchdogExited,
}

/// The unit or container that a proxy process manages.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Task {
    /// The application's definition, with the program's complete environment.
    definition: Definition,
    /// The application's directory on this node.
    folder: PathBuf,
    /// Set if it is that of a [command](side), and not the program's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    one_off: Option<OneOff>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct OneOff {
    id: String,
    /// A release command runs before the program's unit or container exists.
    program_has_begun: bool,
    #[serde(default)]
    has_terminal: bool,
}

/// A unit or container: a workload that is not a descendant of Quorate's processes.
trait ExternalWorkload {
    /// Starts the workload and returns once its manager reports it as running. Calls `begins`
    /// before changing anything.
    async fn start(&mut self, begins: impl Fn() -> io::Result<()>) -> Result<(), BackendError>;
    /// Waits for the workload to exit and returns its exit code. Cancel-safe.
    async fn ended(&mut self) -> u8;
    /// Stops the workload gracefully and waits until it has stopped.
    async fn stop(&mut self) -> Result<(), BackendError>;
    /// Cleans up after a workload that has exited or was stopped.
    async fn discard(&mut self) {}
    /// Kills the workload and waits until none of its processes is left.
    async fn kill(&mut self);
}

/// Returns the command line and the environment that the watchdog starts for an application.
pub fn command(definition: &Definition, env: Variables, folder: &Path) -> (Vec<String>, Variables) {
    if !definition.run.is_empty() {
        return (definition.run.clone(), env);
    }
    let fixed_name = definition.fixed_host_name();
    // A stack's services change while its proxy runs, and a variable has only room for 128 KiB.
    let stack = definition.stack.as_ref().map(|it| Stack::new(it.project.clone()));
    let definition = Definition { env, stack, ..definition.clone() };
    let task = Task { definition, folder: folder.to_owned(), one_off: None };
    // If serialization fails, the child process reports the error when it finds no task.
    let task = serde_json::to_string(&task).unwrap_or_default();
    let mut env = BTreeMap::from([(TASK.to_owned(), task)]);
    // For the watchdog, which otherwise warns of paths that have the machine's name.
    env.extend(fixed_name.map(|name| (host_name::VARIABLE.to_owned(), name.to_owned())));
    (vec![PROXY_ARG.to_owned()], env)
}

/// Returns the extra part of the lease, in nanoseconds, that is reserved for killing a unit or
/// container. Killing one takes longer than killing a process.
pub fn kill_margin_ns(env: &Variables) -> u64 {
    if uses_proxy(env) { 200_000_000 } else { 0 }
}

/// Returns the time after which an engine or a command may give up a graceful stop. With replicated
/// data only the watchdog can decide, because waiting for the replicas does not count.
fn stop_limit(definition: &Definition) -> Span {
    const TWENTY_DAYS_MS: u64 = 20 * 24 * 3_600_000;
    match definition.database.is_empty() {
        true => Span(definition.stop_within.0.saturating_mul(EXTENSION_FACTOR)),
        false => Span(TWENTY_DAYS_MS),
    }
}

/// Returns whether the program with this environment runs through a proxy process.
pub fn uses_proxy(env: &Variables) -> bool {
    env.contains_key(TASK)
}

/// Returns whether `process` is the proxy for a unit or container, which that proxy must stop
/// itself.
pub(crate) fn is_proxy(process: i32) -> bool {
    let words = fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    words.split(|byte| *byte == 0).take(4).any(|word| word == PROXY_ARG.as_bytes())
}

/// Executes the program, or runs as the proxy for its unit or container. `guard` is the process ID
/// of the parent watchdog.
pub(crate) fn run(program: Command, guard: i32) -> ExitCode {
    match task().filter(|_| program.get_program() == PROXY_ARG) {
        Some(mut task) => {
            let inherited = |name: &str| Some((name.to_owned(), env::var(name).ok()?));
            let of_gate = [wrapper::SOCKET, wrapper::SECRET].into_iter().filter_map(inherited);
            task.definition.env.extend(of_gate);
            run_proxy(&task, guard)
        }
        None => process::exec_program(program),
    }
}

/// Runs a health check in a program's container: `command`, or else the image's own.
pub(crate) async fn exec_in_container(
    definition: &Definition,
    command: &[String],
    secrets: &Redactor,
) -> Result<(), ContainerError> {
    let container = container::Container::new(definition)?;
    let env = lease::variables(definition);
    container::exec(&container.engine, &container.name, command, &env, secrets).await
}

/// Checks, without starting it, that this machine has a program's unit or image.
pub async fn inspect(definition: &Definition) -> Result<(), BackendError> {
    match definition.backend() {
        Backend::Unit(name) => Ok(unit::Unit::new(name, definition).inspect().await?),
        Backend::Container(_) => Ok(container::Container::new(definition)?.inspect().await?),
        Backend::Process(_) => Ok(()),
    }
}

/// Removes the stopped containers that `app` has on the node with this ID.
pub async fn remove_kept(
    record: &retained::Record,
    app: &Name,
    node: &str,
) -> Result<(), BackendError> {
    let Some(kept) = retained::read(&record.folder) else { return Ok(()) };
    if kept.is_stack {
        let stack = stack::Stack::new(app, node, &record.folder)?;
        stack.remove_all().await?;
    } else {
        let mut definition = Definition::new(app.clone(), Vec::new());
        definition.env.insert("QUORATE_NODE".to_owned(), node.to_owned());
        let container = container::Container::new(&definition)?;
        container.remove().await;
    }
    Ok(record.clear()?)
}

/// Looks up a user of this machine by name or ID. An application's own user is created at its first use.
pub fn find_user(name: &str) -> Result<Account, UserError> {
    if let Some(id) = quorate_core::apps::program::own_user::id_of(name) {
        return provide_user(name, id);
    }
    let user = users::find(name).map_err(|error| UserError::Lookup(name.to_owned(), error))?;
    user.ok_or_else(|| UserError::Missing(name.to_owned()))
}

/// Returns an application's own user, and creates it if necessary. Where no other user is possible, the node's own
/// stands in for it.
fn provide_user(name: &str, id: u32) -> Result<Account, UserError> {
    if !users::can_become(id) {
        return Ok(users::current());
    }
    let find = || users::find(name).map_err(|error| UserError::Lookup(name.to_owned(), error));
    if let Some(account) = find()?.filter(|it| it.uid == id && it.home.is_dir()) {
        return Ok(account);
    }
    users::create(name, id).map_err(|error| UserError::Create(name.to_owned(), error))?;
    find()?.ok_or_else(|| UserError::Missing(name.to_owned()))
}

fn task() -> Option<Task> {
    serde_json::from_str(&env::var(TASK).ok()?).ok()
}

/// Returns the command that kills the units or containers of the program with this environment and of
/// its commands, or `None` if none can be running.
pub fn kill_command(binary: &Path, env: &Variables) -> Option<Command> {
    let task: Task = serde_json::from_str(env.get(TASK)?).ok()?;
    let may_run = task.marker_path().exists() || !recorded_commands(&task.folder).is_empty();
    may_run.then(|| end_command(binary, &env[TASK]))
}

fn end_command(binary: &Path, task: &str) -> Command {
    let mut command = Command::new(binary);
    command.arg0("quorate").arg(END).env(TASK, task);
    command
}

/// Returns the commands of the application in `folder` whose unit or container may exist.
fn recorded_commands(folder: &Path) -> Vec<Task> {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    let is_marker =
        |file: &fs::DirEntry| file.file_name().to_string_lossy().starts_with(COMMAND_MARKER_PREFIX);
    // Nothing is started before its record is complete.
    let read = |file: fs::DirEntry| {
        let task: Task = serde_json::from_slice(&fs::read(file.path()).ok()?).ok()?;
        // A copy of a data directory has the records of another node.
        (task.one_off.is_some() && task.marker_path() == file.path()).then_some(task)
    };
    files.filter(is_marker).filter_map(read).collect()
}

/// Returns the directories of the applications that have no running watchdog. A previous run of
/// this node may have left processes behind for them.
pub fn unsupervised_apps(folder: &Path) -> Vec<PathBuf> {
    let inside = fs::read_dir(folder).into_iter().flatten().flatten().map(|app| app.path());
    // A watchdog that is still alive stops its program itself, gracefully if the lease allows.
    let is_alone =
        |app: &PathBuf| File::open(app.join("lock")).is_ok_and(|lock| lock.try_lock().is_ok());
    inside.filter(is_alone).collect()
}

/// Returns the command that kills the unit or container left behind by the application in `folder`.
pub fn orphan_kill_command(binary: &Path, folder: &Path) -> Option<Command> {
    let task = fs::read_to_string(folder.join(MARKER_FILE)).ok().or_else(|| {
        let task = Task { one_off: None, ..recorded_commands(folder).pop()? };
        serde_json::to_string(&task).ok()
    })?;
    kill_command(binary, &BTreeMap::from([(TASK.to_owned(), task)]))
}

impl Task {
    fn stack(&self) -> Result<stack::Stack, stack::StackError> {
        stack::Stack::of(&self.definition, &self.folder)
    }

    fn marker_path(&self) -> PathBuf {
        match &self.one_off {
            Some(OneOff { id, .. }) => self.folder.join(format!("{COMMAND_MARKER_PREFIX}{id}")),
            None => self.folder.join(MARKER_FILE),
        }
    }

    /// Records on disk that the unit or container may be running from now on.
    fn write_marker(&self) -> io::Result<()> {
        let mut task = self.clone();
        self.definition
            .secrets
            .iter()
            .for_each(|name| drop(task.definition.env.remove(name.as_str())));
        for name in self.definition.sealed_env.iter().flat_map(|it| &it.names) {
            task.definition.env.remove(name);
        }
        // The rest of the environment may contain passwords too.
        quorate_platform::fs::write(self.marker_path(), serde_json::to_vec(&task)?)
    }

    /// Removes the record, once the unit or container is gone.
    fn remove_marker(&self) {
        // A leftover record only causes a harmless attempt to kill something that no longer exists.
        let _ = fs::remove_file(self.marker_path());
    }
}

/// Runs a future to completion on a single-threaded runtime.
fn block_on<T>(work: impl Future<Output = T>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(work))
}

fn run_proxy(task: &Task, guard: i32) -> ExitCode {
    // Close stdin, as starting a real program does. The watchdog may be waiting for that.
    if let Ok(nothing) = File::open("/dev/null") {
        let _ = dup2_stdin(nothing);
    }
    rename_proxy(task);
    let work = async {
        limits::check_machine(task.definition.limits)?;
        match task.definition.backend() {
            Backend::Unit(unit) => {
                supervise(task, guard, unit::Unit::new(unit, &task.definition)).await
            }
            _ if task.definition.stack.is_some() => {
                supervise(task, guard, stack::Proxied::new(task.stack()?, &task.definition)).await
            }
            _ if let Some(commands) = &task.definition.backend => {
                supervise(task, guard, custom::Custom(&task.definition, commands)).await
            }
            _ => supervise(task, guard, Program::new(&task.definition, &task.folder)?).await,
        }
    };
    match block_on(work) {
        Ok(Ok(code)) => ExitCode::from(code),
        Ok(Err(why)) => {
            // Stderr goes to the program's output file.
            let _ = writeln!(io::stderr(), "{why}");
            ExitCode::from(REFUSED as u8)
        }
        Err(_) => ExitCode::FAILURE,
    }
}

/// With the application's name, a proxy survives `pkill quorate` and can stop its unit or container.
fn rename_proxy(task: &Task) {
    if let Ok(name) = CString::new(task.definition.name.as_str()) {
        set_name(&name);
    }
}

/// The signals that a proxy process handles.
struct ProxySignals {
    stop: Signals,
    /// Delivered when the watchdog dies.
    watchdog_died: Signals,
}

impl ProxySignals {
    fn listen(guard: i32) -> Result<ProxySignals, BackendError> {
        let signals = ProxySignals {
            stop: signal(SignalKind::terminate())?,
            watchdog_died: signal(SignalKind::user_defined1())?,
        };
        let bound = signal_on_parent_death(Signal::SIGUSR1);
        if bound.is_err() || getppid().as_raw() != guard {
            return Err(BackendError::WatchdogExited);
        }
        Ok(signals)
    }

    /// Waits for either signal.
    async fn any(&mut self) {
        tokio::select! {
            _ = self.watchdog_died.recv() => {}
            _ = self.stop.recv() => {}
        }
    }
}

async fn supervise(
    task: &Task,
    guard: i32,
    mut outside: impl ExternalWorkload,
) -> Result<u8, BackendError> {
    let mut signals = ProxySignals::listen(guard)?;
    let started = tokio::select! {
        biased;
        _ = signals.watchdog_died.recv() => None,
        _ = signals.stop.recv() => Some(Ok(false)),
        started = outside.start(|| task.write_marker()) => Some(started.map(|()| true)),
    };
    let code = match &started {
        Some(Ok(true)) => {
            notify("READY=1");
            wait_for_exit(task, &mut signals, &mut outside).await
        }
        Some(Ok(false)) if task.marker_path().exists() => {
            stop(task, &mut signals, &mut outside).await
        }
        _ => None,
    };
    // Without the record on disk, nothing was started.
    if code.is_none() && task.marker_path().exists() {
        outside.kill().await;
    }
    match code {
        // Commands may still use its network. The watchdog removes it once they have ended.
        Some(_) if !recorded_commands(&task.folder).is_empty() => {}
        Some(_) => {
            outside.discard().await;
            task.remove_marker();
        }
        None => task.remove_marker(),
    }
    started.transpose().map(|_| code.unwrap_or(0))
}

/// Waits until the workload exits or is stopped gracefully, and returns its exit code. Returns
/// `None` if it must be killed.
async fn wait_for_exit(
    task: &Task,
    signals: &mut ProxySignals,
    outside: &mut impl ExternalWorkload,
) -> Option<u8> {
    tokio::select! {
        biased;
        _ = signals.watchdog_died.recv() => return None,
        code = outside.ended() => return Some(code),
        _ = signals.stop.recv() => {}
    }
    stop(task, signals, outside).await
}

async fn stop(
    task: &Task,
    signals: &mut ProxySignals,
    outside: &mut impl ExternalWorkload,
) -> Option<u8> {
    tokio::select! {
        biased;
        _ = signals.watchdog_died.recv() => None,
        stopped = outside.stop() => stopped.ok().map(|()| 0),
        () = saving::report(&task.definition) => None,
    }
}

/// Reports to the watchdog through `NOTIFY_SOCKET`, as a program would.
fn notify(message: &str) {
    if let (Some(path), Ok(socket)) = (env::var_os("NOTIFY_SOCKET"), UnixDatagram::unbound()) {
        // If the watchdog has died, the parent-death signal reports that.
        let _ = socket.send_to(message.as_bytes(), path);
    }
}

/// Kills the unit or container that the `TASK` variable describes. A program's commands end with it.
pub(crate) fn end() -> ExitCode {
    let Some(task) = task() else { return ExitCode::FAILURE };
    let commands = task.one_off.is_none().then(|| recorded_commands(&task.folder));
    let end_commands = async {
        for command in commands.iter().flatten() {
            end_task(command).await?;
        }
        Ok(())
    };
    match block_on(async { tokio::try_join!(end_task(&task), end_commands) }) {
        Ok(Ok(_)) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

async fn end_task(task: &Task) -> Result<(), BackendError> {
    match task.definition.backend() {
        _ if !task.marker_path().exists() => {}
        _ if let Some(one_off) = &task.one_off => side::remove(task, one_off).await?,
        _ if task.definition.stack.is_some() => task.stack()?.kill().await,
        Backend::Unit(unit) => unit::Unit::new(unit, &task.definition).kill().await,
        _ if let Some(commands) = &task.definition.backend => {
            custom::Custom(&task.definition, commands).kill().await;
        }
        _ => Program::new(&task.definition, &task.folder)?.kill().await,
    }
    task.remove_marker();
    Ok(())
}

//! The watchdog: a small process between the node and a program. It outlives the node just long
//! enough to stop the program before its lease expires.
//!
//! A singleton may run only while its lease is valid. The node stops it before the lease expires,
//! but a node can be killed or hang. So after each renewal the node sends the watchdog a deadline,
//! and the watchdog kills the program at that deadline **on its own clock**, whatever has happened
//! to the node. That clock keeps running while the machine is suspended. If the connection to the
//! node breaks, the watchdog stops the program immediately, gracefully if the lease allows.
//!
//! **No process is left behind.** The program has its own process group, so its descendants are
//! killed with it. A descendant that left the group is reparented to the watchdog when its parent
//! dies (`PR_SET_CHILD_SUBREAPER`), and is found there. If the watchdog itself is killed, the
//! kernel kills the program (`PR_SET_PDEATHSIG`), and the backup watchdog kills the program's
//! descendants (`backup`). If both watchdogs are killed at once, the node does that, provided that
//! it may use cgroups (`group`). To set the parent-death signal, this binary runs once more as an
//! intermediate process, which sets it and then executes the program.
//!
//! **The portable variant** has none of these, and tracks only the process group. If the watchdog
//! is killed, the node kills the group, and so does a [`Sentinel`], in case the node is gone too.
//!
//! [`Sentinel`]: quorate_platform::process::Sentinel
//!
//! **At most one instance runs on a node.** The watchdog holds a file lock while any of the
//! program's processes exists, and the next watchdog waits for that lock.
//!
//! **Databases.** The program's commits are blocked until the node confirms that other nodes
//! have them (`syncs`). Without a node, no commit is acknowledged.
//!
//! The watchdog's main thread never writes to disk, where it could hang. A separate thread writes
//! the program's output.

mod backup;
pub mod commands;
mod device;
mod files;
mod gate_socket;
pub mod group;
mod last_capture;
mod link;
mod notify;
mod processes;
mod secret_files;
mod stop_timer;
mod syncs;
mod usage;
mod user;
mod watch;

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::getppid;
use quorate_core::apps::definition::process::{Limits, StopSignal};
use quorate_platform::clock::boot_ns;
use quorate_platform::fs::Entry;
use quorate_platform::limits::close_inherited_files;
use quorate_platform::process::{PROC_SELF_EXE, signal_on_parent_death};
use quorate_volume_host::helper;
use serde::{Deserialize, Serialize};

use crate::backend;

/// Stands for the running binary in `Host::guard`, on every platform. On Linux
/// it is a path that stays valid after the file has been replaced by another version.
pub const OWN: &str = PROC_SELF_EXE;

pub use backup::KILL_WATCHDOG;
pub use syncs::check_commit_gate;

/// The first argument of the backup watchdog. The next two constants are those of the watchdog and
/// of the process that executes the program.
pub const GUARD: &str = "--guard";
const GUARDING: &str = "--guarding";
const PROGRAM: &str = "--guarded";

/// A message from the node to a watchdog, sent as a line of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WatchdogCommand {
    /// Start the program. Always the first message.
    Start(Box<Spec>),
    /// The program may run until this time on the [`boot_ns`] clock.
    Until(u64),
    /// A program that is held, and its release command, may run until this time on that clock.
    HoldUntil(u64),
    /// Let the blocked commit with this number proceed (`true`) or fail (`false`).
    Synced(u64, bool),
    /// Verify a part of the replicated directories, from this index on.
    Verify(u64),
    /// Replicate all that the program has written to those directories, and then report that.
    Capture,
    /// Execute the program that is [held](Spec::hold).
    Begin,
    /// Start the command with this number beside the program.
    Run(u64, commands::SideCommand),
    /// Stop the command with this number: with SIGKILL if `true`, and otherwise with SIGTERM.
    Signal(u64, bool),
    /// The command with this number has been sent all of its input.
    EndInput(u64),
    /// Stop the program gracefully, and kill it once it has used up [`Spec::stop_ms`].
    Stop,
    /// The program has waited this long for its volumes since it was asked to stop.
    Waited(Duration),
    /// Kill the program, and do not replicate its last files.
    Kill,
}

/// A message from a watchdog to the node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WatchdogEvent {
    /// The program is running with this process and process group ID.
    Started(i32),
    /// The program is [held](Spec::hold), and its files are in place.
    Held,
    /// The command with this number is running.
    Running(u64),
    /// The command with this number has ended, or could not be started.
    Ran(u64, Result<Exit, String>),
    /// The program has reported readiness.
    Ready,
    /// A stack's containers have changed.
    Containers(backend::stack::Snapshot),
    /// The program is blocked in a commit. Contains the commit's number and the database's
    /// index.
    Syncs(u64, usize),
    /// The progress of the replication of its directories, or nothing.
    Files(String),
    /// All current warnings about its data.
    Warnings(Vec<String>),
    /// The reply to [`WatchdogCommand::Capture`].
    Captured,
    /// The reply to [`WatchdogCommand::Verify`]. After damage, the program is restarted.
    Verified(quorate_files::Verified),
    /// The program is still saving, so it may get more than [`Spec::stop_ms`].
    Extended,
    /// The program has used up [`Spec::stop_ms`] or its lease, and is being killed.
    Killed,
    /// The program has exited, and its last files are being replicated.
    Saving,
    /// Its last files have not reached the replicas, for this reason.
    Unsaved(String),
    /// All of the program's processes have exited. Describes how the program ended.
    Ended(String),
}

/// How a command has ended.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Exit {
    Code(i32),
    Signal(i32),
}

impl Exit {
    /// Returns the status that a shell would report.
    pub fn status(self) -> i32 {
        match self {
            Exit::Code(code) => code,
            Exit::Signal(signal) => 128 + signal,
        }
    }
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Exit::Code(code) => write!(f, "exited with code {code}"),
            Exit::Signal(signal) => write!(f, "was killed by signal {signal}"),
        }
    }
}

/// The program that a watchdog runs. The watchdog stores the program's files in its own working
/// directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Spec {
    pub run: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub dir: Option<String>,
    /// Whether the program waits for [`WatchdogCommand::Begin`], so that a command can run before it.
    pub hold: bool,
    /// Whether the program reports its readiness.
    pub notify: bool,
    /// Time allowed for a graceful stop, apart from waiting for the replicas, in milliseconds.
    pub stop_ms: u64,
    pub until: Option<u64>,
    /// The program's databases. Their commits wait for the node's confirmation, and fail without it.
    pub databases: Vec<PathBuf>,
    /// The program's replicated directories. Their archive has the index after the last database.
    pub files: Option<quorate_files::Config>,
    /// Where the program's volumes are on the machine.
    pub volumes: Vec<PathBuf>,
    /// Where the node serves their device.
    pub device: Option<PathBuf>,
    /// How far replication may lag behind the commits, in milliseconds.
    pub max_lag_ms: u64,
    /// Whether data that cannot be replicated only causes a warning, as it did when this version was deployed.
    #[serde(default)]
    pub predates_refusals: bool,
    pub user: Option<String>,
    /// Whether the definition has `confine`. Its user must then be able to reach `dir` by itself.
    pub is_confined: bool,
    /// The files and directories that are given to the program's user.
    pub owned: Vec<PathBuf>,
    /// Where the artifact's [placeholders](crate::artifact::placeholders) are kept.
    #[serde(default)]
    pub placeholders: Option<PathBuf>,
    pub limits: Limits,
    pub stop_signal: Option<StopSignal>,
    /// What must not be quoted from its output.
    pub secrets: crate::redaction::Redactor,
}

/// Runs this process as a watchdog or one of its helpers if the arguments request that, and returns
/// the exit code. Call it at the start of `main`, before any thread is started.
#[must_use]
pub fn run_if_asked() -> Option<ExitCode> {
    let mut args = env::args_os().skip(1);
    let role = args.next()?;
    // The node may have been given a secret as an open file, such as `/dev/fd/7`.
    if [GUARD, crate::command::RUNNER, helper::ARGUMENT].iter().any(|it| role == *it)
        && let Err(error) = close_inherited_files()
    {
        let _ = writeln!(io::stderr(), "cannot close the node's open files: {error}");
        return Some(ExitCode::FAILURE);
    }
    match role.to_str()? {
        GUARD => Some(backup::run()),
        GUARDING => Some(watch::run()),
        PROGRAM => Some(exec_program(args)),
        backend::wrapper::WRAPPER => Some(backend::wrapper::run(args)),
        crate::command::RUNNER => Some(exec_command(args)),
        helper::ARGUMENT => Some(helper::run(args)),
        backend::PROXY_ARG => Some(backend::side::run_proxy(args)),
        backend::side::init::INIT => Some(backend::side::init::run()),
        crate::terminal::ARGUMENT => Some(crate::terminal::run(args)),
        backend::END => Some(backend::end()),
        _ => None,
    }
}

/// Executes the program that the arguments name. They start with the watchdog's process ID.
fn exec_program(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let guard = args.next().and_then(|id| id.to_str()?.parse::<i32>().ok());
    let Some(program) = args.next() else { return ExitCode::FAILURE };
    let mut command = Command::new(program);
    command.args(args);
    let switched = user::Account::passed().and_then(|account| user::switch(account, &mut command));
    let bound = signal_on_parent_death(Signal::SIGKILL);
    // The watchdog may have died before the parent-death signal was set.
    if bound.is_err() || guard != Some(getppid().as_raw()) {
        return ExitCode::FAILURE;
    }
    // Wait until the watchdog has arranged for the program to die with it.
    if io::stdin().read_exact(&mut [0]).is_err() {
        return ExitCode::FAILURE;
    }
    if let Err(why) = switched {
        return backend::refuse(&why.to_string());
    }
    backend::run(command, getppid().as_raw())
}

/// Executes a hook, a health check or a backend's command. The arguments start with the user, which
/// is empty for the node's own, and the working directory.
fn exec_command(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let [Some(name), Some(directory), Some(program)] = [(); 3].map(|()| args.next()) else {
        return ExitCode::FAILURE;
    };
    let mut command = Command::new(&program);
    command.args(args);
    let entered = Entry::inside(&directory).and_then(|it| env::set_current_dir(it.path()));
    let switched = entered
        .map_err(|error| format!("cannot enter {}: {error}", directory.display()))
        .and_then(|()| {
            user::assume(name.to_str().filter(|it| !it.is_empty()), &mut command)
                .map_err(|error| error.to_string())
        });
    let _ = signal_on_parent_death(Signal::SIGKILL);
    // Its orphans can then be found after a timeout.
    let _ = quorate_platform::process::adopt_orphans();
    let exec = || {
        let error = command.exec();
        backend::explain_failure(&command, &error)
    };
    let _ = writeln!(io::stderr(), "{}", switched.err().unwrap_or_else(exec));
    ExitCode::from(127)
}

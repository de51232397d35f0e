//! The guard of a program: a small process between it and the node, which outlives the node for just as long as it takes
//! to end the program in time.
//!
//! A singleton may run while its lease lasts. The node ends it before that is over, but a node can be killed, or hang. So
//! the node tells the guard until when the program may run, after each renewal, and the guard kills it then **by its own
//! clock** (one that runs on while the machine is suspended), whatever became of the node. If the connection to the node
//! breaks, it has the program end at once, and in order as long as there is time.
//!
//! **Nothing is left behind.** The program is a process group of its own, so that whatever it has started ends with it.
//! What left that group comes to the guard once its parent has died (`PR_SET_CHILD_SUBREAPER`), and is found there.
//! Should the guard itself be killed, the system kills the program (`PR_SET_PDEATHSIG`), and who stands behind the guard
//! ends what that has started (`second`). Should both be killed at once, the node does, where it may (`group`). For the former, this binary is run once more in between: it asks for it, and
//! becomes the program.
//!
//! **Never two here.** The guard holds a lock as long as anything of the program is there; the next one waits for it.
//!
//! **Databases.** What the program syncs of their logs waits until the node says that other nodes have it (`syncs`). Without
//! a node nothing is acknowledged.
//!
//! It does not write to the disk itself, where it could hang: what the program says goes through a thread of its own.

pub(crate) mod group;
mod processes;
mod second;
mod syncs;
mod watch;

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::time::{ClockId, clock_gettime};
use nix::unistd::getppid;
use serde::{Deserialize, Serialize};

use crate::backend;

/// This very binary, also after it was replaced by another version.
pub const OWN: &str = "/proc/self/exe";

pub(crate) use second::END_GUARD;

/// The first argument of who stands behind a guard, of the guard, and of what becomes a program.
pub(crate) const GUARD: &str = "--guard";
const GUARDING: &str = "--guarding";
const PROGRAM: &str = "--guarded";

/// What a node tells a guard: lines of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Order {
    /// The first.
    Start(Box<Spec>),
    /// The program may run until then, as [`boot_ns`] counts.
    Until(u64),
    /// This sync of a database's log may happen, or is to fail.
    Synced(u64, bool),
    /// Have it end.
    Stop,
    /// End it by force.
    Kill,
}

/// What a guard says.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Word {
    /// The program runs, as this process and group.
    Started(i32),
    /// The program says that it does its work.
    Ready,
    /// It waits for a sync, with this number, of the log of this one of its databases.
    Syncs(u64, usize),
    /// Nothing of it is left; how it ended.
    Ended(String),
}

/// What a guard runs. Its own folder is where it keeps what belongs to the program.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Spec {
    pub(crate) run: Vec<String>,
    pub(crate) env: BTreeMap<String, String>,
    pub(crate) dir: Option<String>,
    /// Whether the program says when it is ready.
    pub(crate) notify: bool,
    /// How long it may take to end when its node is gone.
    pub(crate) stop_ms: u64,
    pub(crate) until: Option<u64>,
    /// The logs of its databases. Their syncs wait for the node's word, and fail without one.
    #[serde(default)]
    pub(crate) logs: Vec<PathBuf>,
}

/// What a program's guard does, if this process is to be one: for the beginning of `main`, before any thread is started.
#[must_use]
pub fn run_if_asked() -> Option<ExitCode> {
    let mut args = env::args_os().skip(1);
    match args.next()?.to_str()? {
        GUARD => Some(second::run()),
        GUARDING => Some(watch::run()),
        PROGRAM => Some(become_program(args)),
        backend::END => Some(backend::end()),
        _ => None,
    }
}

/// Becomes the program that the arguments name, after the id of its guard and the group that it is to be in, if any.
fn become_program(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let guard = args.next().and_then(|id| id.to_str()?.parse::<i32>().ok());
    let bound = set_pdeathsig(Signal::SIGKILL);
    // It may have died before that counted.
    if bound.is_err() || guard != Some(getppid().as_raw()) {
        return ExitCode::FAILURE;
    }
    let (Some(group), Some(program)) = (args.next(), args.next()) else {
        return ExitCode::FAILURE;
    };
    if !group.is_empty() {
        group::enter(Path::new(&group));
    }
    backend::run(&program, args, getppid().as_raw())
}

/// The time since this machine was started, in nanoseconds: the same for all its processes.
pub(crate) fn boot_ns() -> u64 {
    let time = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("every Linux has this clock");
    u64::try_from(Duration::from(time).as_nanos()).unwrap_or(u64::MAX)
}

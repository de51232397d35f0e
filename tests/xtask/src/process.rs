//! Runs a suite in a process of its own, and leaves nothing of it behind.
//!
//! Each suite has a reaper: a process that waits for a pipe from the runner to close. That also
//! happens when the runner is killed, so no signal handler is needed.

use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use crate::context::{Input, SCRATCH, pause, root, target};
use crate::error::Result;
use crate::table::{Job, Suite};

/// How long processes have to exit before they are killed.
const GRACE: Duration = Duration::from_secs(5);
/// Read once, because the answer changes when a build replaces the file.
static XTASK: LazyLock<PathBuf> =
    LazyLock::new(|| env::current_exe().expect("the running program has a path"));

/// Returns a command with the environment that every suite gets.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // `cargo run` sets these, and build scripts that watch them would run again.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
    for name in ["PYTHONPATH", "MYPYPATH"] {
        let mut paths = root().join("tests/harness").into_os_string();
        if let Some(others) = env::var_os(name) {
            paths.extend([OsStr::new(":"), &others]);
        }
        command.env(name, paths);
    }
    command.env("PYTHONDONTWRITEBYTECODE", "1").env("PYTHONUNBUFFERED", "1");
    command
}

/// A running suite. Dropping it ends all of its processes.
pub(crate) struct Supervised {
    pub(crate) child: Child,
    reaper: Child,
}

impl Supervised {
    pub(crate) fn start(suite: &Suite, input: &Input, log: File) -> Result<Supervised> {
        let scratch = env::temp_dir().join(format!("xt-{}-{}", std::process::id(), suite.name));
        fs::create_dir(&scratch)?;
        let mut reaper = Command::new(&*XTASK);
        reaper.arg("internal-reap").arg(&scratch).stdin(Stdio::piped());
        let reaper = reaper.process_group(0).spawn()?;

        let mut command = command("nice");
        command.args(["-n", if suite.job == Job::Static { "19" } else { "0" }]);
        command.arg(&*XTASK).args(["internal-suite", suite.name]);
        if let Some(binary) = &input.binary {
            command.arg("--binary").arg(binary);
        }
        command.arg("--").args(&input.args).env(SCRATCH, scratch);
        if suite.job == Job::Static {
            // Cargo locks its target directory, and the tests are using the usual one.
            command.env("CARGO_TARGET_DIR", target()?.join("checks"));
        } else if env::var_os("CARGO_TARGET_DIR").is_some() {
            command.env("CARGO_TARGET_DIR", target()?);
        }
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.process_group(0).spawn()?;
        write!(reaper.stdin.as_ref().expect("stdin is piped"), "{}", child.id())?;
        Ok(Supervised { child, reaper })
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        // Waiting closes the pipe first.
        let _ = self.reaper.wait();
    }
}

/// The reaper: reads the suite's process group until the pipe closes, then cleans up.
pub(crate) fn reap(scratch: &Path) -> Result {
    let group = io::read_to_string(io::stdin())?;
    let survivors = || {
        let mut ids = marked(scratch);
        ids.extend((!group.is_empty()).then(|| format!("-{group}")));
        ids
    };
    signal("TERM", &survivors())?;
    let started = Instant::now();
    while !marked(scratch).is_empty() && started.elapsed() < GRACE {
        pause();
    }
    signal("KILL", &survivors())?;
    Ok(fs::remove_dir_all(scratch)?)
}

/// Finds a suite's processes, including those that left its process group. Needs Linux.
fn marked(scratch: &Path) -> Vec<String> {
    let mark = format!("{SCRATCH}={}", scratch.display());
    let has_mark = |process: &fs::DirEntry| {
        let environment = fs::read(process.path().join("environ")).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|variable| variable == mark.as_bytes())
    };
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter(has_mark)
        .filter_map(|process| process.file_name().into_string().ok())
        .collect()
}

fn signal(name: &str, ids: &[String]) -> Result {
    // The status is ignored, because most of the processes have usually exited.
    Command::new("sh").args(["-c", r#"kill -s "$0" -- "$@""#, name]).args(ids).output()?;
    Ok(())
}

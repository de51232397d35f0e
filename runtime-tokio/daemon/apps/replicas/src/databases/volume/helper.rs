//! Starts the [helper processes](quorate_volume_host::helper).

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use quorate_volume_host::helper::Task;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::{Result, VolumeError, failed};

/// Interval at which a helper that has not answered is continued, in case it was stopped.
const CONTINUE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn spawn(binary: &Path, task: &Task) -> Result<Child> {
    let mut command = std::process::Command::new(binary);
    let arguments = task.arguments().map_err(failed("pass a path to", binary))?;
    // Signals to the node's process group must not reach it.
    command.arg0("quorate").args(arguments).current_dir("/").process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Command::from(command)
        .kill_on_drop(!task.ends_by_itself())
        .spawn()
        .map_err(failed("start", binary))
}

/// Waits for something from the helper with the process ID `id`.
pub(super) async fn attend<T>(id: Option<u32>, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(value) = timeout(CONTINUE_INTERVAL, &mut work).await {
            return value;
        }
        if let Some(group) = id.and_then(|id| i32::try_from(id).ok()) {
            // It may have exited just now.
            let _ = killpg(Pid::from_raw(group), Signal::SIGCONT);
        }
    }
}

/// Closes a helper's input, and waits for its exit. Returns its output, unless it was killed.
pub(super) async fn finish(child: Child) -> Result<Option<String>> {
    let output = attend(child.id(), child.wait_with_output()).await;
    let output = output.map_err(failed("wait for", "the volumes' helper".as_ref()))?;
    match output.status.code() {
        None => Ok(None),
        Some(0) => Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned())),
        Some(_) => {
            Err(VolumeError::Helper(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
        }
    }
}

pub(super) async fn output(binary: &Path, task: &Task) -> Result<String> {
    let killed = || VolumeError::Helper("the volumes' helper process was killed".to_owned());
    finish(spawn(binary, task)?).await?.ok_or_else(killed)
}

pub(super) async fn run(binary: &Path, task: &Task) -> Result<()> {
    output(binary, task).await.map(drop)
}

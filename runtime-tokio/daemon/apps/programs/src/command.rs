//! Short commands that run with a program's user and environment: hooks, health checks, and those of
//! a custom backend.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{Pid, getpgid};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::values::Span;
use quorate_platform::process::descendants;
use quorate_runtime_tokio::disk::open_files::with_the_usual_limit;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

use crate::redaction::{Redactor, Tail};
use crate::{environment, quoted};

/// First argument of the process that switches to the user and executes the command.
pub(crate) const RUNNER: &str = "--as-user";
/// What a job, a release command or `app exec` prints if processes have outlived it.
pub(crate) const LEFT_BEHIND: &str = "quorate: the command has exited, so the processes that it left \
     in the background were killed. To let them finish, end the script with `wait`\n";
/// Time to wait for the output of a command that has exited.
const DRAIN_TIME: Duration = Duration::from_millis(100);

/// Prepares a command. `definition` must have the program's complete environment.
pub fn prepare(binary: &Path, definition: &Definition, words: &[String]) -> Command {
    // A container's user and directory do not exist on the host.
    let on_host = |it: &Option<String>| it.clone().filter(|_| definition.image.is_none());
    let mut command = Command::new(binary);
    command
        .arg0("quorate")
        .arg(RUNNER)
        .arg(on_host(&definition.user).unwrap_or_default())
        .arg(on_host(&definition.dir).as_deref().unwrap_or("/"))
        .args(words);
    command.current_dir("/").process_group(0).stdin(Stdio::null());
    environment::pass(&mut command, &definition.env);
    command
}

/// Sends `signal` once to each process of the command that leads the process group `leader`.
pub(crate) fn signal_tree(leader: Pid, signal: Signal) {
    // Tools such as `timeout` start a group of their own. Any of these may have exited.
    let mut others = descendants(leader);
    others.retain(|it| getpgid(Some(*it)).is_ok_and(|group| group != leader));
    let _ = killpg(leader, signal);
    others.into_iter().for_each(|process| _ = kill(process, signal));
}

/// Kills a command's process group when it is dropped, and its descendants unless it has exited.
pub struct Group(pub Option<u32>);

impl Drop for Group {
    fn drop(&mut self) {
        let Some(leader) = self.0.map(|id| Pid::from_raw(id.cast_signed())) else { return };
        let descendants = descendants(leader);
        let _ = killpg(leader, Signal::SIGKILL);
        descendants.into_iter().for_each(|process| _ = kill(process, Signal::SIGKILL));
    }
}

/// Why a command did not succeed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The exit code, unless the command was killed or could not be started.
    pub(crate) code: Option<i32>,
    pub message: String,
}

impl Failure {
    pub(crate) fn exited(code: Option<i32>, output: &Tail, secrets: &Redactor) -> Failure {
        let how =
            code.map_or("it was killed".to_owned(), |code| format!("it exited with code {code}"));
        let line = Some(secrets.last_line(output)).filter(|line| !line.is_empty());
        let line = line.map(|line| format!(": {}", quoted::mark(&line)));
        Failure { code, message: how + &line.unwrap_or_default() }
    }
}

/// Runs a command, and kills whatever it leaves in its process group.
pub async fn run(mut command: Command, within: Span, secrets: &Redactor) -> Result<(), Failure> {
    let failed = |message| Failure { code: None, message };
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut command = tokio::process::Command::from(command);
    let mut child = with_the_usual_limit(|| command.spawn())
        .map_err(|error| failed(format!("it cannot be started: {error}")))?;
    let group = Group(child.id());
    let mut out = Tail::default();
    let mut err = Tail::default();
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let status = {
        let mut output =
            std::pin::pin!(async { tokio::join!(tail(stdout, &mut out), tail(stderr, &mut err)) });
        let mut exit = std::pin::pin!(timeout(Duration::from_millis(within.0), child.wait()));
        tokio::select! {
            _ = &mut output => exit.await,
            status = &mut exit => {
                drop(group);
                let _ = timeout(DRAIN_TIME, output).await;
                status
            }
        }
    };
    let status = status.map_err(|_| failed(format!("it did not finish within {within}")))?;
    let status = status.map_err(|error| failed(error.to_string()))?;
    if status.success() {
        Ok(())
    } else {
        Err(Failure::exited(status.code(), if err.is_empty() { &out } else { &err }, secrets))
    }
}

async fn tail(stream: Option<impl AsyncRead + Unpin>, last: &mut Tail) {
    let (Some(mut stream), mut buffer) = (stream, vec![0; 16 << 10]) else { return };
    while let Ok(length @ 1..) = stream.read(&mut buffer).await {
        last.push(&buffer[..length]);
    }
}

//! Runs the operator's command, with its parameters in the environment, a timeout, and bounded
//! output capture.
//!
//! The command runs in its own process group, so that terminating it also terminates its children.
//! Processes that survive anyway (because they left the group, or because the node was killed
//! during the run) are found by their environment before the artifact is rolled back: see
//! [`end_leftovers`].

use std::io;
use std::iter::successors;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use quorate_platform::process::{parent, with_variable};
use quorate_quorum::RunError;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::disk::open_files::with_the_usual_limit;
use crate::task;

/// Maximum bytes of a command's output that are retained. The end of the output is kept.
pub const MAX_OUTPUT_BYTES: usize = 64 << 10;
/// Time between SIGTERM and SIGKILL when a command is terminated.
pub const GRACE: Duration = Duration::from_secs(5);
/// Time that a running command gets to finish on its own when the node shuts down.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);
/// A service manager may signal the command before the node. A failed command therefore counts as
/// interrupted, not failed, if the node starts shutting down within this time.
const STOP_FOLLOWS: Duration = Duration::from_secs(1);
/// Time to wait for remaining output after a command has exited. A child process may hold the pipe
/// open indefinitely.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout and the polling interval when waiting for killed processes to exit.
const KILL_WAIT: (Duration, Duration) = (Duration::from_secs(5), Duration::from_millis(10));

/// The environment variable that identifies the processes of a proposal's run. Its value comes from
/// [`mark`].
pub const MARK: &str = "QUORATE_ROLLOUT_RUN";

/// The result of running a command.
#[derive(Debug)]
pub struct Ran {
    /// Whether the command succeeded.
    pub result: Result<(), RunError>,
    /// The end of the command's output, from both stdout and stderr.
    pub output: Vec<u8>,
}

/// Runs `command`. Terminates it after `limit`, or after a grace period once `stop` is cancelled.
pub async fn run(
    command: &[String],
    environment: &[(&str, String)],
    limit: Duration,
    stop: &CancellationToken,
) -> Ran {
    let [program, arguments @ ..] = command else {
        return not_started("there is no command to run".to_owned());
    };
    let environment = environment.iter().map(|(name, value)| (*name, value));
    let mut command = Command::new(program);
    command
        .args(arguments)
        .envs(environment)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    let mut child = match with_the_usual_limit(|| command.spawn()) {
        Ok(child) => child,
        Err(error) => return not_started(format!("cannot run `{program}`: {error}")),
    };
    let captured = Arc::new(Mutex::new(Vec::new()));
    let out =
        child.stdout.take().map(|pipe| task::spawn(capture_output(pipe, Arc::clone(&captured))));
    let err =
        child.stderr.take().map(|pipe| task::spawn(capture_output(pipe, Arc::clone(&captured))));
    let result = ended(&mut child, limit, stop).await;
    for mut listener in [out, err].into_iter().flatten() {
        if timeout(OUTPUT_DRAIN_TIMEOUT, &mut listener).await.is_err() {
            listener.abort();
        }
    }
    let output = captured.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let result = match result {
        Ok(status) if status.success() => Ok(()),
        Ok(_) if timeout(STOP_FOLLOWS, stop.cancelled()).await.is_ok() => {
            Err(RunError::Interrupted)
        }
        Ok(status) => Err(RunError::Failed(with_last_line(&describe_status(status), &output))),
        Err(error) => Err(error),
    };
    Ran { result, output }
}

fn not_started(why: String) -> Ran {
    Ran { result: Err(RunError::NotStarted(why)), output: Vec::new() }
}

/// Waits for the command to exit, and terminates it on timeout or shutdown.
async fn ended(
    child: &mut Child,
    limit: Duration,
    stop: &CancellationToken,
) -> Result<ExitStatus, RunError> {
    let waiting = |error: io::Error| RunError::Failed(format!("waiting for the command: {error}"));
    let group = child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
    // Errors from signalling are ignored, since the group may have exited.
    let signal = |signal| group.map(|group| killpg(group, signal));
    let grace_period = async {
        stop.cancelled().await;
        sleep(SHUTDOWN_GRACE).await;
    };
    let error = tokio::select! {
        biased;
        status = child.wait() => return status.map_err(waiting),
        () = sleep(limit) => RunError::TimedOut,
        () = grace_period => RunError::Interrupted,
    };
    let _ = signal(Signal::SIGTERM);
    let in_time = timeout(GRACE, child.wait()).await.is_ok();
    // Kill the group even if the command has exited, because its children may still be running.
    let _ = signal(Signal::SIGKILL);
    if !in_time {
        child.wait().await.map_err(waiting)?;
    }
    Err(error)
}

/// Reads a pipe until it is closed, retaining only the end of the output.
async fn capture_output(mut pipe: impl AsyncRead + Unpin, output: Arc<Mutex<Vec<u8>>>) {
    let mut buffer = vec![0; 4096];
    while let Ok(n @ 1..) = pipe.read(&mut buffer).await {
        let mut output = output.lock().unwrap_or_else(PoisonError::into_inner);
        output.extend_from_slice(&buffer[..n]);
        let over = output.len().saturating_sub(MAX_OUTPUT_BYTES);
        output.drain(..over);
    }
}

fn describe_status(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (None, Some(signal)) => format!("ended by signal {signal}"),
        (None, None) => "ended in a way that is not known".to_owned(),
    }
}

/// Appends the last non-empty line of `output` to the description of the exit status.
fn with_last_line(summary: &str, output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let last = text.lines().rev().map(str::trim).find(|line| !line.is_empty());
    last.map_or(summary.to_owned(), |last| format!("{summary}: {last}"))
}

/// Returns the environment value that identifies the processes of one run.
#[must_use]
pub fn mark(node: impl std::fmt::Display, proposal: impl std::fmt::Display) -> String {
    format!("{proposal}/{node}")
}

/// Kills all processes that have `mark` in their environment, and waits for them to exit.
pub async fn end_leftovers(mark: &str) {
    let deadline = Instant::now() + KILL_WAIT.0;
    loop {
        let mark = mark.to_owned();
        let left = spawn_blocking(move || marked(&mark)).await.unwrap_or_default();
        if left.is_empty() {
            return;
        }
        if Instant::now() >= deadline {
            warn!(?left, "processes from an earlier run did not exit");
            return;
        }
        for pid in left {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        sleep(KILL_WAIT.1).await;
    }
}

/// Returns the processes that have `mark` in their environment, excluding zombies. Also excludes
/// this process and its ancestors, which inherit the mark if a run restarted the node.
fn marked(mark: &str) -> Vec<i32> {
    let mut marked = with_variable(&format!("{MARK}={mark}"));
    for spared in successors(Some(std::process::id().cast_signed()), |pid| parent(*pid)) {
        marked.retain(|pid| *pid != spared);
    }
    marked
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_platform::process::is_running;

    use super::*;

    fn sh(script: &str) -> Vec<String> {
        ["/bin/sh", "-c", script].map(str::to_owned).to_vec()
    }

    const LONG: Duration = Duration::from_secs(60);

    async fn ran(script: &str) -> Ran {
        let environment = [("GREETING", "hello".to_owned())];
        run(&sh(script), &environment, LONG, &CancellationToken::new()).await
    }

    #[tokio::test]
    async fn a_command_gets_its_environment_and_its_output_is_captured() {
        let done = ran("echo $GREETING; echo world >&2; read line && echo $line").await;
        let text = String::from_utf8(done.output).unwrap();
        assert!(text.contains("hello\n") && text.contains("world\n"), "{text}");
        assert_eq!(done.result, Err(RunError::Failed("exit code 1: world".into())), "no input");
        assert_eq!(ran("true").await.result, Ok(()));
        let failed = ran("echo one; echo two; echo; exit 7").await.result;
        assert_eq!(failed, Err(RunError::Failed("exit code 7: two".into())));
        assert_eq!(
            ran("kill -9 $$").await.result,
            Err(RunError::Failed("ended by signal 9".into()))
        );
        let nothing = run(&["/nowhere".into()], &[], LONG, &CancellationToken::new()).await;
        assert!(
            matches!(nothing.result, Err(RunError::NotStarted(why)) if why.contains("/nowhere"))
        );
    }

    #[tokio::test]
    async fn only_the_end_of_long_output_is_retained() {
        let done = ran("yes 0123456789 | head -c 1000000; echo end").await;
        assert_eq!((done.result, done.output.len()), (Ok(()), MAX_OUTPUT_BYTES));
        assert!(done.output.ends_with(b"end\n"));
    }

    #[tokio::test]
    async fn a_timeout_kills_the_command_and_its_children() {
        let temp = tempfile::tempdir().unwrap();
        let pids = temp.path().join("pids");
        let script = format!(
            "sleep 600 & echo $! > {0}; echo $$ >> {0}; trap '' TERM; wait",
            pids.display()
        );
        let stop = CancellationToken::new();
        let done = run(&sh(&script), &[], Duration::from_millis(300), &stop).await;
        assert_eq!(done.result, Err(RunError::TimedOut));
        for pid in fs::read_to_string(pids).unwrap().lines() {
            let until = std::time::Instant::now() + LONG;
            while is_running(pid.parse().unwrap()) {
                assert!(std::time::Instant::now() < until, "{pid} still runs");
                sleep(Duration::from_millis(5)).await;
            }
        }
    }

    #[tokio::test]
    async fn a_failure_during_shutdown_counts_as_interrupted() {
        // The command receives the signal before the node does, as under systemd.
        let stop = CancellationToken::new();
        let script = sh("kill -TERM $$");
        let run = run(&script, &[], LONG, &stop);
        let shutdown = async {
            sleep(Duration::from_millis(100)).await;
            stop.cancel();
        };
        assert_eq!(tokio::join!(run, shutdown).0.result, Err(RunError::Interrupted));
    }

    #[test]
    fn the_parent_process_is_found() {
        let me = i32::try_from(std::process::id()).unwrap();
        let all: Vec<i32> = successors(Some(me), |pid| parent(*pid)).collect();
        assert!(all.len() > 1 && all[1] == nix::unistd::getppid().as_raw(), "{all:?}");
    }

    /// The process that the next test leaves behind. It runs until its input is closed.
    #[test]
    #[ignore = "started by another test"]
    fn leftover() {
        if std::env::var_os(MARK).is_some() {
            let _ = io::stdin().read_line(&mut String::new());
        }
    }

    #[tokio::test]
    async fn an_escaped_process_is_found_by_its_mark() {
        let mark = mark("node", std::process::id());
        // Not a system program, because macOS may hide their environment.
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "rollout::command::tests::leftover"]);
        command.env(MARK, &mark).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null());
        let mut child = command.spawn().unwrap();
        let (id, _input) = (child.id().unwrap().cast_signed(), child.stdin.take());
        // The environment becomes visible slightly after `spawn` returns.
        let deadline = Instant::now() + LONG;
        while marked(&mark) != [id] {
            assert!(Instant::now() < deadline, "{id} was not found");
            sleep(Duration::from_millis(5)).await;
        }
        end_leftovers(&mark).await;
        assert!(marked(&mark).is_empty());
        assert_eq!(child.wait().await.unwrap().signal(), Some(Signal::SIGKILL as i32));
    }
}

//! A workload that the user's own commands start, stop and query.

use std::io::{self, Write};
use std::time::Duration;

use nix::unistd::{AccessFlags, access};
use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::process::Commands;
use quorate_core::apps::values::Span;
use quorate_platform::process::own_executable;
use tokio::time::sleep;

use super::{BackendError, ExternalWorkload, wrapper};
use crate::command::{self, Failure};
use crate::redaction::{Redactor, Tail};

/// Interval between queries while the workload starts or stops.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before a failed attempt to kill the workload is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Why the user's commands have not started or stopped the workload.
#[derive(Debug, thiserror::Error)]
pub enum CustomError {
    #[error("`backend.{0}`: {1} is missing or not executable")]
    NotExecutable(&'static str, String),
    #[error(
        "`backend.status` reports that it is already running, so it could run twice: stop it, and \
         disable whatever has started it"
    )]
    AlreadyRunning,
    #[error("cannot run `backend.start`: {0}")]
    Spawn(io::Error),
    #[error("`backend.{0}` has failed: {1}")]
    Failed(&'static str, Failure),
}

pub(super) struct Custom<'a>(pub(super) &'a Definition, pub(super) &'a Commands);

/// Adds a line to the application's log.
fn log(line: &str) {
    let _ = writeln!(io::stderr(), "{}", crate::quoted::reveal(line));
}

impl Custom<'_> {
    fn command(&self, words: &[String]) -> std::process::Command {
        command::prepare(own_executable(), self.0, words)
    }

    async fn run(&self, words: &[String], within: Span) -> Result<(), Failure> {
        command::run(self.command(words), within, &self.secrets()).await
    }

    /// Returns the secrets that the commands can read. A file that is gone is not among them.
    fn secrets(&self) -> Redactor {
        let Definition { env, sealed_env, secrets, secret_files, .. } = self.0;
        let sealed = sealed_env.iter().flat_map(|it| &it.names).filter_map(|name| env.get(name));
        let values = secrets.iter().filter_map(|name| env.get(name.as_str())).chain(sealed);
        let files = secret_files.iter().filter_map(|name| env.get(&name.file_variable()));
        values.map(|it| it.clone().into_bytes()).chain(files.flat_map(std::fs::read)).collect()
    }

    /// A query that hangs or cannot be executed proves nothing.
    async fn is_running(&self) -> Result<bool, CustomError> {
        match self.run(&self.1.status, self.0.check.within).await {
            Ok(()) => Ok(true),
            Err(Failure { code: Some(..126), .. }) => Ok(false),
            Err(failure) => Err(CustomError::Failed("status", failure)),
        }
    }

    async fn until_running_is(&self, wanted: bool, interval: Duration) {
        while self.is_running().await.ok() != Some(wanted) {
            sleep(interval).await;
        }
    }
}

impl ExternalWorkload for Custom<'_> {
    async fn start(&mut self, begins: impl Fn() -> io::Result<()>) -> Result<(), BackendError> {
        for (key, words) in
            [("start", &self.1.start), ("stop", &self.1.stop), ("kill", &self.1.kill)]
        {
            let is_unusable = |it: &&String| {
                it.starts_with('/') && access(it.as_str(), AccessFlags::X_OK).is_err()
            };
            if let Some(program) = words.first().filter(is_unusable) {
                return Err(CustomError::NotExecutable(key, program.clone()).into());
            }
        }
        if self.is_running().await? {
            return Err(CustomError::AlreadyRunning.into());
        }
        begins()?;
        let mut words = self.1.start.clone();
        if self.0.needs_commit_gate() {
            words.splice(..0, [wrapper::binary()?, wrapper::WRAPPER.to_owned()]);
        }
        // Its descendants stay alive, and share the program's output.
        let status =
            tokio::process::Command::from(self.command(&words)).kill_on_drop(true).status().await;
        let status = status.map_err(CustomError::Spawn)?;
        if !status.success() {
            let failure = Failure::exited(status.code(), &Tail::default(), &Redactor::default());
            return Err(CustomError::Failed("start", failure).into());
        }
        self.until_running_is(true, POLL_INTERVAL).await;
        Ok(())
    }

    async fn ended(&mut self) -> u8 {
        self.until_running_is(false, Duration::from_millis(self.0.check.every.0)).await;
        // It may have failed only in part.
        self.kill().await;
        log("`backend.status` reports that it is no longer running");
        super::REFUSED as u8
    }

    async fn stop(&mut self) -> Result<(), BackendError> {
        self.run(&self.1.stop, super::stop_limit(self.0))
            .await
            .map_err(|failure| CustomError::Failed("stop", failure))
            .inspect_err(|error| log(&error.to_string()))?;
        self.until_running_is(false, POLL_INTERVAL).await;
        Ok(())
    }

    async fn kill(&mut self) {
        let Commands { stop, kill, .. } = self.1;
        let mut delay = POLL_INTERVAL;
        loop {
            // Only the status counts: many scripts fail if there is nothing to stop.
            let _ = self.run(if kill.is_empty() { stop } else { kill }, self.0.stop_within).await;
            if matches!(self.is_running().await, Ok(false)) {
                return;
            }
            sleep(std::mem::replace(&mut delay, RETRY_DELAY)).await;
        }
    }
}

//! The node's side of the [commands that run beside a program](quorate_programs::guard::commands).

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::apps::program::artifact::expand;
use quorate_programs::guard::commands::SideCommand;
use quorate_programs::guard::{Exit, WatchdogCommand};
use quorate_replica_host::databases::volume::Barrier;
use quorate_runtime_tokio::task;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

/// Time that a command gets to exit after SIGTERM, unless its program gets more.
const MIN_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of commands that run beside one program.
pub(super) const MAX_COMMANDS: usize = 128;

/// Why a command has no exit status.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("it cannot be started: {0}")]
    NotStarted(String),
    #[error("the program has stopped")]
    ProgramStopped,
}

/// A command's progress: `None` before its start, and then its end once it has one.
type Progress = Option<Option<Result<Exit, CommandError>>>;

#[derive(Debug)]
pub(super) enum Request {
    Begin,
    HoldUntil(u64),
    Waited(std::time::Duration),
    Start(u64, SideCommand, watch::Sender<Progress>),
    Signal(u64, bool),
    EndInput(u64),
    Capture(oneshot::Sender<()>),
}

/// The requests that a watchdog has not finished.
#[derive(Default)]
pub(super) struct Commands {
    running: BTreeMap<u64, watch::Sender<Progress>>,
    capture: Option<oneshot::Sender<()>>,
}

impl Commands {
    /// Returns the message for the watchdog, unless the request is refused.
    pub(super) fn on_request(
        &mut self,
        request: Request,
        env: &BTreeMap<String, String>,
    ) -> Option<WatchdogCommand> {
        match request {
            Request::Begin => Some(WatchdogCommand::Begin),
            Request::HoldUntil(time) => Some(WatchdogCommand::HoldUntil(time)),
            Request::Waited(time) => Some(WatchdogCommand::Waited(time)),
            Request::Start(_, _, progress) if self.running.len() >= MAX_COMMANDS => {
                let why = format!("{MAX_COMMANDS} commands are already running beside the program");
                progress.send_replace(Some(Some(Err(CommandError::NotStarted(why)))));
                None
            }
            Request::Start(id, command, progress) => {
                self.running.insert(id, progress);
                Some(WatchdogCommand::Run(
                    id,
                    SideCommand { run: expand(&command.run, env), ..command },
                ))
            }
            Request::Signal(id, kills) => Some(WatchdogCommand::Signal(id, kills)),
            Request::EndInput(id) => Some(WatchdogCommand::EndInput(id)),
            Request::Capture(reply) => {
                assert!(self.capture.replace(reply).is_none(), "captures follow each other");
                Some(WatchdogCommand::Capture)
            }
        }
    }

    pub(super) fn on_captured(&mut self) {
        // Its task ends only with the watchdog.
        let _ = self.capture.take().map(|reply| reply.send(()));
    }

    pub(super) fn on_started(&self, id: u64) {
        self.running.get(&id).inspect(|progress| drop(progress.send_replace(Some(None))));
    }

    pub(super) fn on_ended(&mut self, id: u64, exit: Result<Exit, CommandError>) {
        self.running.remove(&id).inspect(|progress| drop(progress.send_replace(Some(Some(exit)))));
    }
}

/// A running command. Dropping this stops it.
#[derive(Debug)]
pub(crate) struct RunningCommand {
    id: u64,
    requests: mpsc::Sender<Request>,
    progress: watch::Receiver<Progress>,
    stop_timeout: Duration,
    barrier: Option<Barrier>,
}

impl RunningCommand {
    pub(super) async fn start(
        requests: mpsc::Sender<Request>,
        id: u64,
        command: SideCommand,
        stop_ms: u64,
        barrier: Option<Barrier>,
    ) -> Result<RunningCommand, CommandError> {
        let (sender, progress) = watch::channel(None);
        let stop_timeout = MIN_STOP_TIMEOUT.max(Duration::from_millis(stop_ms));
        let mut running = RunningCommand { id, requests, progress, stop_timeout, barrier };
        let sent = running.requests.send(Request::Start(id, command, sender)).await;
        sent.map_err(|_| CommandError::ProgramStopped)?;
        let started = running.progress.wait_for(Option::is_some).await.map(|it| it.clone());
        match started.map_err(|_| CommandError::ProgramStopped)? {
            Some(Some(Err(error))) => Err(error),
            _ => Ok(running),
        }
    }

    /// Waits for the exit of a command that acknowledges nothing.
    pub(crate) async fn exited(&self) -> Result<Exit, CommandError> {
        ended(self.progress.clone()).await
    }

    /// Waits for the command's exit. That acknowledges its work, so its volumes are replicated first.
    pub(crate) async fn ended(&self) -> Result<Exit, CommandError> {
        let exit = self.exited().await?;
        if let Some(barrier) = &self.barrier {
            barrier.pass().await.map_err(|_| CommandError::ProgramStopped)?;
        }
        Ok(exit)
    }

    /// Closes the command's stdin. It still reads the data that was already sent.
    #[cfg_attr(
        any(not(target_os = "linux"), madsim),
        allow(dead_code, reason = "only `app exec` has input")
    )]
    pub(crate) async fn end_input(&self) -> Result<(), CommandError> {
        let sent = self.requests.send(Request::EndInput(self.id)).await;
        sent.map_err(|_| CommandError::ProgramStopped)
    }

    /// Stops the command, by force if it must be, and waits for that.
    pub(crate) fn stop(&self) -> impl Future<Output = ()> + Send + use<> {
        let id = self.id;
        let stop_timeout = self.stop_timeout;
        let requests = self.requests.clone();
        let progress = self.progress.clone();
        async move {
            for kills in [false, true] {
                let is_sent = requests.send(Request::Signal(id, kills)).await.is_ok();
                if !is_sent || timeout(stop_timeout, ended(progress.clone())).await.is_ok() {
                    return;
                }
            }
        }
    }
}

async fn ended(mut progress: watch::Receiver<Progress>) -> Result<Exit, CommandError> {
    let found = progress.wait_for(|it| matches!(it, Some(Some(_)))).await;
    found.ok().and_then(|it| it.clone().flatten()).unwrap_or(Err(CommandError::ProgramStopped))
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        if !matches!(*self.progress.borrow(), Some(Some(_))) && !self.requests.is_closed() {
            task::spawn(self.stop());
        }
    }
}

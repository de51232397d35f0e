//! The node's handle to a program and its watchdog.

pub(crate) mod commands;
pub(crate) mod ports;
mod replies;
mod stop;
pub(crate) mod synced;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use quorate_core::apps::program::artifact::expand;
use quorate_core::replication::local::Lag;
use quorate_programs::backend::stack::Snapshot;
use quorate_programs::backend::{self};
use quorate_programs::guard::commands::SideCommand;
use quorate_programs::guard::{GUARD, KILL_WATCHDOG, Spec, WatchdogCommand, WatchdogEvent, group};
use quorate_programs::probe::Probe;
use quorate_replica_host::databases::Database;
use quorate_replica_host::databases::volume::Barrier;
use quorate_runtime_tokio::disk::open_files::with_the_usual_limit;
use quorate_runtime_tokio::task;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use self::commands::{CommandError, Commands, MAX_COMMANDS, Request, RunningCommand};
use self::stop::StopStatus;

/// Time that a watchdog gets to kill its program before it is killed itself.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout of the health check that detects whether another process already serves the program's
/// port.
const PRESTART_PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// Maximum number of commit confirmations queued for the watchdog.
const MAX_QUEUED_ANSWERS: usize = 64;

/// Why a program will never reach the state that was waited for.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProgramEnded {
    /// How it has ended, as its watchdog reports it.
    #[error("{0}")]
    Exited(String),
    #[error("the task that supervises the program has stopped")]
    Unsupervised,
}

/// The status of a program.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProgramStatus {
    /// The program's process and process group ID, once it has started.
    started: Option<i32>,
    /// Whether another process passed the program's health check before the program was started.
    port_was_taken: bool,
    /// Whether the program waits for its release command.
    is_held: bool,
    ready: bool,
    containers: Arc<Snapshot>,
    stop: StopStatus,
    /// How the program ended, once all of its processes are gone.
    ended: Option<String>,
}

/// Whether and how the program has been requested to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StopRequest {
    NotYet,
    InOrder,
    ByForce,
}

/// A program under its watchdog. If this handle is dropped, stopping the program is left to the
/// watchdog.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    end: watch::Sender<StopRequest>,
    status: watch::Receiver<ProgramStatus>,
    requests: mpsc::Sender<Request>,
    last_command: Arc<AtomicU64>,
    /// Counts the connections to a stack, which take turns among a service's containers.
    connections: Arc<AtomicUsize>,
    stop_ms: u64,
    /// Whether it has replicated databases, files or volumes.
    has_data: bool,
    /// The barrier of its volumes.
    pub(crate) barrier: Option<Barrier>,
    /// The barrier of its `files`.
    captures: Option<replies::Captures>,
    ports: ports::Ports,
}

impl Program {
    /// Starts the program, with its files in `folder`. For a singleton, `until` gives the deadline
    /// of its lease. `probe` is its network health check, if it has one.
    pub(crate) fn start(
        guard: &Path,
        folder: &Path,
        mut spec: Spec,
        until: Option<watch::Receiver<Option<u64>>>,
        (databases, barrier): (Vec<Database>, Option<Barrier>),
        probe: Option<Probe>,
    ) -> io::Result<Program> {
        quorate_programs::private::create(folder)?;
        let stop_ms = spec.stop_ms;
        let has_data = !databases.is_empty() || barrier.is_some();
        let until = until.map(|until| LeaseDeadline {
            until,
            kill_margin_ns: backend::kill_margin_ns(&spec.env),
        });
        spec.until = until.as_ref().and_then(LeaseDeadline::now);
        let (ours, its) = StdStream::pair()?;
        ours.set_nonblocking(true)?;
        let mut command = Command::new(guard);
        command
            .arg0("quorate")
            .arg(GUARD)
            .current_dir(folder)
            // The proxy of a unit or container would report to the node's service manager.
            .env_remove("NOTIFY_SOCKET")
            .stdin(OwnedFd::from(its))
            .stdout(Stdio::null())
            // Signals to the node's process group must not reach the watchdog.
            .process_group(0);
        let mut command = tokio::process::Command::from(command);
        let child = with_the_usual_limit(|| command.spawn())?;
        drop(command);
        let ((end, stop_rx), (note, status)) =
            (watch::channel(StopRequest::NotYet), watch::channel(ProgramStatus::default()));
        let stream = UnixStream::from_std(ours)?;
        let (requests, received) = mpsc::channel(MAX_COMMANDS);
        let captures = spec.files.as_ref().map(|_| replies::Captures::start(requests.clone()));
        let (guard, folder) = (guard.to_owned(), folder.to_owned());
        task::spawn(async move {
            if let Some(mut probe) = probe {
                let is_answered_for = probe.check(PRESTART_PROBE_TIMEOUT).await.is_ok();
                note.send_modify(|status| status.port_was_taken = is_answered_for);
            }
            supervise(
                (child, guard),
                (stream, received),
                spec,
                (stop_rx, until, databases),
                &folder,
                note,
            )
            .await;
        });
        Ok(Program {
            end,
            status,
            requests,
            last_command: Arc::default(),
            connections: Arc::default(),
            stop_ms,
            has_data,
            barrier,
            captures,
            ports: ports::Ports::default(),
        })
    }

    /// Starts a command beside the program.
    pub(crate) async fn run(&self, command: SideCommand) -> Result<RunningCommand, CommandError> {
        let id = self.last_command.fetch_add(1, Ordering::Relaxed);
        RunningCommand::start(
            self.requests.clone(),
            id,
            command,
            self.stop_ms,
            self.barrier.clone(),
        )
        .await
    }

    /// Waits until the program is [held](Spec::hold).
    pub(crate) async fn held(&self) -> Result<(), ProgramEnded> {
        self.until(|status| status.is_held).await
    }

    /// Has the watchdog kill a held program and its commands at `time` on the boot clock, unless this is
    /// called again or the program begins.
    pub(crate) async fn hold_until(&self, time: u64) {
        // If the watchdog has exited, the command reports that.
        let _ = self.requests.send(Request::HoldUntil(time)).await;
    }

    /// Executes the program that is held. If it has ended instead, `started` reports that.
    pub(crate) async fn begin(&self) {
        let _ = self.requests.send(Request::Begin).await;
    }

    /// Requests a graceful stop.
    pub(crate) fn stop(&self) {
        self.end.send_if_modified(|end| {
            let first = *end == StopRequest::NotYet;
            if first {
                *end = StopRequest::InOrder;
            }
            first
        });
    }

    /// Kills the program.
    pub(crate) fn kill(&self) {
        self.end.send_replace(StopRequest::ByForce);
    }

    /// Waits until the program is running.
    pub(crate) async fn started(&self) -> Result<(), ProgramEnded> {
        self.until(|status| status.started.is_some()).await
    }

    /// Returns the ID of the program's main process, once it has started.
    pub(crate) fn process(&self) -> Option<i32> {
        self.status.borrow().started
    }

    /// Waits until the program reports readiness.
    pub(crate) async fn ready(&self) -> Result<(), ProgramEnded> {
        self.until(|status| status.ready).await
    }

    /// Returns a stack's containers.
    pub(crate) fn containers(&self) -> Arc<Snapshot> {
        Arc::clone(&self.status.borrow().containers)
    }

    /// Waits until they differ from `seen`.
    pub(crate) async fn containers_after(
        &self,
        seen: &Snapshot,
    ) -> Result<Arc<Snapshot>, ProgramEnded> {
        self.until(|status| *status.containers != *seen).await.map(|()| self.containers())
    }

    /// Directs a probe of a stack to the service for the ingress's TCP port `listen`, or else for HTTP.
    pub(crate) fn aim(&self, probe: Probe, service: Option<&String>) -> Probe {
        let Some(service) = service else { return probe };
        let turn = self.connections.fetch_add(1, Ordering::Relaxed);
        probe.inside(service, self.containers().addresses(service, turn))
    }

    /// Returns whether another process passed the program's health check before the program was
    /// started.
    pub(crate) fn port_was_taken(&self) -> bool {
        self.status.borrow().port_was_taken
    }

    /// Waits until all of the program's processes are gone, and returns how it ended.
    pub(crate) async fn ended(&self) -> String {
        self.until(|_| false).await.expect_err("only the program's exit ends this wait").to_string()
    }

    async fn until(&self, reached: impl Fn(&ProgramStatus) -> bool) -> Result<(), ProgramEnded> {
        let mut status = self.status.clone();
        let at = status.wait_for(|status| status.ended.is_some() || reached(status)).await;
        match at.map(|status| status.ended.clone()) {
            Ok(None) => Ok(()),
            Ok(Some(reason)) => Err(ProgramEnded::Exited(reason)),
            Err(_) => Err(ProgramEnded::Unsupervised),
        }
    }
}

/// A database, and how far its replicas may lag.
type LaggingDatabase = Arc<(Database, Mutex<Lag>)>;

fn with_lags(
    databases: Vec<Database>,
    archive: Option<&Database>,
    max_lag_ms: u64,
) -> Vec<LaggingDatabase> {
    let with_lag = |database| {
        // The files must not lag behind the rows that refer to them.
        let lag_ms = if archive == Some(&database) { 0 } else { max_lag_ms };
        Arc::new((database, Mutex::new(Lag::new(lag_ms * 1_000))))
    };
    databases.into_iter().map(with_lag).collect()
}

/// Replicates a commit, and then tells the watchdog whether it may return.
async fn answer_sync(
    number: u64,
    database: Option<LaggingDatabase>,
    answers: mpsc::Sender<WatchdogCommand>,
) {
    let may = match database.as_deref() {
        Some((database, lag)) => database.commit(lag).await.is_ok(),
        None => false,
    };
    // The program may have exited.
    let _ = answers.send(WatchdogCommand::Synced(number, may)).await;
}

/// Sends commands to the watchdog and records its messages, until it has exited.
#[allow(clippy::too_many_lines, reason = "one loop over all of its inputs")]
async fn supervise(
    (child, binary): (tokio::process::Child, PathBuf),
    (stream, mut requests): (UnixStream, mpsc::Receiver<Request>),
    mut spec: Spec,
    (mut stop_rx, mut until, databases): (
        watch::Receiver<StopRequest>,
        Option<LeaseDeadline>,
        Vec<Database>,
    ),
    folder: &Path,
    note: watch::Sender<ProgramStatus>,
) {
    let env = spec.env.clone();
    spec.run = expand(&spec.run, &env);
    let mut commands = Commands::default();
    let archive = spec.files.as_ref().and(databases.last().cloned());
    let reporter = archive.clone().or_else(|| databases.first().cloned());
    let databases = with_lags(databases, archive.as_ref(), spec.max_lag_ms);
    let (read, mut guard) = stream.into_split();
    let mut words = BufReader::new(read).lines();
    send_command(&mut guard, WatchdogCommand::Start(Box::new(spec))).await;
    let (mut force_at, mut forced) = (None, false);
    let (synced, mut answers) = mpsc::channel(MAX_QUEUED_ANSWERS);
    // These tasks are aborted when the program exits, even if their commits are still unanswered.
    let mut syncs = JoinSet::new();
    let mut checks = archive.as_ref().map(Database::directory_checks);
    let mut check_reply = None::<oneshot::Sender<_>>;
    loop {
        tokio::select! {
            biased;
            word = words.next_line() => {
                let Ok(Some(word)) = word else { break };
                let word = serde_json::from_str(&word);
                if let Ok(WatchdogEvent::Syncs(number, at)) = word {
                    let (database, synced) = (databases.get(at).cloned(), synced.clone());
                    while syncs.try_join_next().is_some() {}
                    syncs.spawn(task::boxed(answer_sync(number, database, synced)));
                    continue;
                }
                if let Ok(WatchdogEvent::Captured) = word {
                    commands.on_captured();
                    continue;
                }
                if let Ok(WatchdogEvent::Started(_)) = word {
                    // The directories have been made equal to the archive.
                    let damage = archive.as_ref().map(Database::directory_damage);
                    damage.iter().for_each(|it| it.repaired(it.last_id()));
                }
                note.send_modify(|status| match word {
                    // The scrubber may have stopped waiting.
                    Ok(WatchdogEvent::Verified(verified)) => drop(check_reply.take().map(|it| it.send(verified))),
                    Ok(WatchdogEvent::Started(id)) => status.started = Some(id),
                    Ok(WatchdogEvent::Warnings(all)) => reporter.iter().for_each(|it| it.report_warnings(&all)),
                    Ok(WatchdogEvent::Held) => status.is_held = true,
                    Ok(WatchdogEvent::Running(id)) => commands.on_started(id),
                    Ok(WatchdogEvent::Ran(id, exit)) => {
                        commands.on_ended(id, exit.map_err(CommandError::NotStarted));
                    }
                    Ok(WatchdogEvent::Ready) => status.ready = true,
                    Ok(WatchdogEvent::Containers(all)) => status.containers = Arc::new(all),
                    Ok(WatchdogEvent::Ended(how)) => status.ended = Some(how),
                    Ok(WatchdogEvent::Files(text)) => {
                        reporter.iter().for_each(|it| it.report_files(&text));
                        status.stop.replicated = text;
                    }
                    Ok(WatchdogEvent::Extended) => status.stop.is_extended = true,
                    Ok(WatchdogEvent::Killed) => status.stop.was_killed = true,
                    Ok(WatchdogEvent::Saving) => status.stop.has_exited = true,
                    Ok(WatchdogEvent::Unsaved(why)) => status.stop.unsaved = Some(why),
                    Ok(WatchdogEvent::Syncs(..) | WatchdogEvent::Captured) | Err(_) => {}
                });
            }
            Some((index, reply)) = async { checks.as_mut()?.recv().await }, if check_reply.is_none() => {
                check_reply = Some(reply);
                send_command(&mut guard, WatchdogCommand::Verify(index)).await;
            }
            Some(answer) = answers.recv() => send_command(&mut guard, answer).await,
            Some(request) = requests.recv() => if let Some(command) = commands.on_request(request, &env) {
                send_command(&mut guard, command).await;
            },
            Ok(()) = stop_rx.changed() => {
                let end = *stop_rx.borrow_and_update();
                let by_force = end == StopRequest::ByForce;
                force_at = by_force.then(|| Instant::now() + KILL_TIMEOUT);
                send_command(&mut guard, if by_force { WatchdogCommand::Kill } else { WatchdogCommand::Stop }).await;
            }
            time = next(&mut until) => send_command(&mut guard, WatchdogCommand::Until(time)).await,
            // The watchdog is stopped or hung. The backup watchdog kills it and the remaining
            // processes.
            () = sleep_until(force_at.unwrap_or_else(Instant::now)), if force_at.is_some() => {
                kill_group(&note);
                kill_watchdog(&child, forced);
                force_at = (!forced).then(|| Instant::now() + KILL_TIMEOUT);
                forced = true;
            }
        }
    }
    drop((commands, requests));
    reporter.iter().for_each(|it| it.report_files(""));
    note.send_modify(|status| {
        if archive.is_some() && status.started.is_some() && status.ended.is_none() {
            status.stop.unsaved.get_or_insert_with(|| "its watchdog has died".to_owned());
        }
    });
    clean_up((child, &binary), &env, folder, &note).await;
}

/// Kills whatever the watchdog has left behind, and records the program's end.
async fn clean_up(
    (mut child, binary): (tokio::process::Child, &Path),
    env: &BTreeMap<String, String>,
    folder: &Path,
    note: &watch::Sender<ProgramStatus>,
) {
    let _ = child.wait().await;
    kill_group(note);
    group::kill_all(folder).await;
    kill_external(binary, env).await;
    note.send_modify(|status| {
        status.ended.get_or_insert_with(|| "it was killed because its watchdog died".to_owned());
    });
}

/// Has the backup watchdog kill the watchdog. If it `hangs` too, kills the process group of both.
fn kill_watchdog(backup: &tokio::process::Child, hangs: bool) {
    if let Some(id) = backup.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw) {
        let _ = if hangs { killpg(id, Signal::SIGKILL) } else { kill(id, KILL_WATCHDOG) };
    }
}

/// Kills a unit or container that the watchdog has left behind.
async fn kill_external(binary: &Path, env: &BTreeMap<String, String>) {
    while let Some(ending) = backend::kill_command(binary, env) {
        if tokio::process::Command::from(ending).status().await.is_ok_and(|ended| ended.success()) {
            break;
        }
        sleep(KILL_TIMEOUT).await;
    }
}

/// Kills the program's process group, unless the watchdog has reported that all processes are gone.
fn kill_group(note: &watch::Sender<ProgramStatus>) {
    let status = note.borrow();
    if let (Some(id), None) = (status.started, &status.ended) {
        let _ = killpg(Pid::from_raw(id), Signal::SIGKILL);
    }
}

/// The deadline until which a singleton may run.
struct LeaseDeadline {
    until: watch::Receiver<Option<u64>>,
    /// Time reserved for killing the program, in nanoseconds.
    kill_margin_ns: u64,
}

impl LeaseDeadline {
    fn now(&self) -> Option<u64> {
        self.until.borrow().map(|time| time.saturating_sub(self.kill_margin_ns))
    }
}

/// Waits for the deadline to change, and returns the new one.
async fn next(until: &mut Option<LeaseDeadline>) -> u64 {
    if let Some(until) = until {
        while until.until.changed().await.is_ok() {
            if let Some(time) = until.now() {
                return time;
            }
        }
    }
    std::future::pending().await
}

/// Sends a command to the watchdog. Errors are ignored, because the watchdog's exit is detected on
/// the read side.
async fn send_command(guard: &mut OwnedWriteHalf, order: WatchdogCommand) {
    if let Ok(mut line) = serde_json::to_vec(&order) {
        line.push(b'\n');
        let _ = guard.write_all(&line).await;
    }
}

//! The watchdog's main loop, from the start command until all of the program's processes have
//! exited.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::future::pending;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream as StdStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Pid;
use quorate_platform::fs::Entry;
use quorate_platform::is_portable;
use quorate_platform::process::{Sentinel, adopt_orphans, own_executable, set_name};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::commands::SideCommand;
use super::device::DeviceFence;
use super::files::{FileEvent, FileThread};
use super::last_capture::{self, CUT_SHORT, LEASE_ENDED, Permit};
use super::link::{CommandLines, MAX_SLEEP, connect, next, send, sleep_until_boot_time};
use super::notify::{self, Notify};
use super::processes::Processes;
use super::secret_files::SecretFiles;
use super::stop_timer::StopTimer;
use super::syncs::{SyncEvent, Syncs};
use super::user::{Account, AccountError};
use super::{PROGRAM, Spec, WatchdogCommand, WatchdogEvent, boot_ns, group};
use crate::{backend, environment, output, quoted};

/// Interval between attempts to take the application's file lock.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum wait for the last output line of a program that has exited.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(500);
/// The node's lock on a database makes SQLite refuse the modes in which commits cannot be captured.
const LOCKED_HINT: &str = "A replicated database stays in WAL mode with normal locking: if the program sets \
     `PRAGMA journal_mode` to another mode, or `locking_mode=EXCLUSIVE`, configure it not to. \
     Otherwise raise its busy timeout, because a commit holds the lock until it is replicated";

pub(super) fn run() -> ExitCode {
    // Otherwise the process would be named `exe`, after `/proc/self/exe`.
    set_name(c"quorate-guard");
    // Undo the signal mask inherited from the backup watchdog.
    let _ = SigSet::all().thread_unblock();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.and_then(|runtime| runtime.block_on(guard())) {
        Ok(()) => ExitCode::SUCCESS,
        // The node notices the exit when the socket closes.
        Err(_) => ExitCode::FAILURE,
    }
}

/// A running program.
struct RunningProgram {
    /// The program's process ID, which is also its process group ID.
    id: Pid,
    last_line: Receiver<String>,
    notify: Option<Notify>,
    /// A connection that is closed when the program is executed.
    begins: Option<UnixStream>,
    has_begun: bool,
    /// The cgroup, which commands beside the program join.
    group: Option<PathBuf>,
    _sentinel: Option<Sentinel>,
}

#[allow(clippy::too_many_lines, reason = "the steps share state and read best in order")]
async fn guard() -> io::Result<()> {
    let (mut orders, mut node) = connect()?;
    let Some(WatchdogCommand::Start(spec)) = next(&mut orders).await else { return Ok(()) };
    // Survive termination signals sent to all of the node's processes. The program receives them
    // too, and the node sends the commands that follow.
    let _heeded = catch_signals()?;
    let mut children = signal(SignalKind::child())?;
    adopt_orphans()?;
    let secret_files = SecretFiles::open();
    let Some(lock) = lock(&mut orders).await? else { return Ok(()) };
    let fence = spec.device.clone().zip(spec.until);
    let fence = fence.map(|(device, until)| DeviceFence::start(device, until)).transpose()?;
    let (mut program, mut syncs) = match launch(&spec, &lock) {
        Ok(launched) => launched,
        Err(why) => return send(&mut node, &WatchdogEvent::Ended(why.to_string())).await,
    };
    syncs.iter().for_each(|syncs| syncs.cover(program.id));
    let mut until = spec.until;
    let mut hold_until = None;
    let mut connected = true;
    let mut is_cut_short = false;
    let mut timer = StopTimer::new(spec.stop_ms);
    let mut parting = until.map(|until| terminate_at(until, spec.stop_ms));
    let stop_signal = spec.stop_signal.and_then(|signal| signal.to_string().parse().ok());
    let mut processes = Processes::new(program.id, stop_signal.unwrap_or(Signal::SIGTERM));
    let mut is_released = spec.files.is_none() && !spec.hold;
    let mut file_error = None;
    let mut unsaved = None;
    let mut has_run_commands = false;
    if spec.hold && spec.files.is_none() {
        let _ = send(&mut node, &WatchdogEvent::Held).await;
    }
    let reason = loop {
        for (number, exit, ends) in std::mem::take(&mut processes.ran) {
            if let Some(why) = ends.refusal() {
                let _ = send(&mut node, &WatchdogEvent::Ran(number, Err(why))).await;
                continue;
            }
            match syncs.as_ref().and_then(|it| it.files.as_ref()) {
                Some(files) => files.follow_command(number, exit, ends),
                None => drop(send(&mut node, &WatchdogEvent::Ran(number, Ok(exit))).await),
            }
        }
        if let Some(reason) = processes.ended() {
            break reason;
        }
        if !processes.is_running() {
            syncs.iter().flat_map(|it| &it.files).for_each(FileThread::note_exiting);
        }
        if processes.has_lost_main() {
            timer.start(syncs.as_ref());
        }
        if timer.take_first_extension() {
            let _ = send(&mut node, &WatchdogEvent::Extended).await;
        }
        tokio::select! {
            biased;
            () = sleep_until_boot_time(until.into_iter().chain(hold_until).min()) => {
                processes.kill();
                (until, hold_until) = (None, None);
                let _ = send(&mut node, &WatchdogEvent::Killed).await;
            }
            () = sleep_until_boot_time(timer.check_at) => if timer.has_expired(syncs.as_ref()) {
                // This process may have been paused while the program exited.
                processes.reap();
                if processes.ended().is_none() {
                    processes.kill();
                    let _ = send(&mut node, &WatchdogEvent::Killed).await;
                }
            },
            // A healthy node stops the program before this time.
            () = sleep_until_boot_time(parting) => {
                processes.terminate();
                parting = None;
            }
            _ = children.recv() => {
                processes.reap();
            }
            () = processes.poll_due() => {}
            order = next(&mut orders), if connected => match order {
                Some(WatchdogCommand::Until(time)) => {
                    (until, parting) = (Some(time), Some(terminate_at(time, spec.stop_ms)));
                    fence.iter().for_each(|fence| fence.set(time));
                }
                Some(WatchdogCommand::Synced(number, may)) => {
                    syncs.iter_mut().for_each(|syncs| syncs.answer(number, may));
                }
                Some(WatchdogCommand::Verify(index)) => {
                    syncs.iter().flat_map(|it| &it.files).for_each(|files| files.verify(index));
                }
                Some(WatchdogCommand::Capture) => {
                    syncs.iter().flat_map(|it| &it.files).for_each(FileThread::capture);
                }
                Some(WatchdogCommand::HoldUntil(time)) => hold_until = Some(time),
                Some(WatchdogCommand::Begin) => if let Some(child) = &mut program.begins {
                    hold_until = None;
                    is_released = child.write_all(&[0]).await.is_ok();
                },
                Some(WatchdogCommand::Run(number, command)) => {
                    has_run_commands = true;
                    let started = start_command(number, &command, (&spec, &program), syncs.as_ref(), &mut processes);
                    let failed = |error: io::Error| WatchdogEvent::Ran(number, Err(error.to_string()));
                    let _ = send(&mut node, &started.map_or_else(failed, |()| WatchdogEvent::Running(number))).await;
                }
                Some(WatchdogCommand::Signal(number, kills)) => {
                    processes.signal_command(number, if kills { Signal::SIGKILL } else { Signal::SIGTERM });
                }
                Some(WatchdogCommand::Waited(time)) => timer.volume_wait = time,
                Some(WatchdogCommand::EndInput(number)) => processes.end_input(number),
                Some(WatchdogCommand::Kill) => {
                    processes.reap();
                    if processes.ended().is_none() {
                        processes.kill();
                        fence.iter().for_each(|fence| fence.set(0));
                        let _ = send(&mut node, &WatchdogEvent::Killed).await;
                    }
                    is_cut_short = true;
                }
                Some(WatchdogCommand::Stop | WatchdogCommand::Start(_)) => {
                    processes.terminate();
                    timer.start(syncs.as_ref());
                }
                None => {
                    connected = false;
                    syncs.iter_mut().for_each(Syncs::refuse_all);
                    processes.terminate();
                    timer.start(syncs.as_ref());
                }
            },
            event = next_sync(&mut syncs) => match event {
                SyncEvent::Commit(number, at) => {
                    // Without a node to replicate it, the commit must not be acknowledged.
                    if !connected || send(&mut node, &WatchdogEvent::Syncs(number, at)).await.is_err() {
                        syncs.iter_mut().for_each(|syncs| syncs.answer(number, false));
                    }
                }
                SyncEvent::Files(FileEvent::Ready) if spec.hold => {
                    let _ = send(&mut node, &WatchdogEvent::Held).await;
                }
                SyncEvent::Files(FileEvent::Ready) => if let Some(child) = &mut program.begins {
                    is_released = child.write_all(&[0]).await.is_ok();
                },
                SyncEvent::Files(FileEvent::Ran(number, exit)) => {
                    let _ = send(&mut node, &WatchdogEvent::Ran(number, Ok(exit))).await;
                }
                SyncEvent::Files(FileEvent::Captured) => {
                    let _ = send(&mut node, &WatchdogEvent::Captured).await;
                }
                SyncEvent::Files(FileEvent::Status(text)) => {
                    let _ = send(&mut node, &WatchdogEvent::Files(text)).await;
                }
                SyncEvent::Files(FileEvent::Warnings(all)) => {
                    let _ = send(&mut node, &WatchdogEvent::Warnings(all)).await;
                }
                SyncEvent::Files(FileEvent::Refused(_)) => unreachable!("`Syncs` keeps a refusal"),
                SyncEvent::Files(FileEvent::Verified(verified)) => {
                    if let Some(file) = &verified.damaged {
                        file_error = Some(format!("{} is damaged, and is restored from the archive", file.display()));
                        processes.terminate();
                        timer.start(syncs.as_ref());
                    }
                    let _ = send(&mut node, &WatchdogEvent::Verified(verified)).await;
                }
                SyncEvent::Files(FileEvent::Ended(result)) => {
                    file_error = result.err().map(|error| error.to_string());
                    unsaved.clone_from(&file_error);
                    processes.terminate();
                    timer.start(syncs.as_ref());
                }
            },
            begun = exec_succeeded(&mut program.begins) => if begun && is_released {
                program.has_begun = true;
                let _ = send(&mut node, &WatchdogEvent::Started(program.id.as_raw())).await;
            },
            event = notify::receive(program.notify.as_ref()) => match event {
                Some(WatchdogEvent::Extended) => timer.extend(syncs.as_ref()),
                Some(event) => drop(send(&mut node, &event).await),
                None => {}
            },
        }
    };
    processes.kill_remaining().await;
    let why = finish(&program, &spec, reason).await;
    secret_files.iter().filter(|_| !connected).for_each(SecretFiles::remove);
    // A start that is cancelled has nothing to save.
    let has_run = program.has_begun || has_run_commands;
    let permit = match until {
        _ if is_cut_short || !connected || !has_run => CUT_SHORT,
        Some(time) => Permit::Until(time),
        None => LEASE_ENDED,
    };
    let _ = send(&mut node, &WatchdogEvent::Saving).await;
    if let Some(syncs) = &mut syncs {
        unsaved =
            unsaved.or(last_capture::replicate(syncs, permit, (&mut orders, &mut node)).await);
    }
    if let Some(why) = unsaved.filter(|_| has_run) {
        let _ = send(&mut node, &WatchdogEvent::Unsaved(why)).await;
    }
    let why = syncs.iter().fold(why, |why, syncs| syncs.explain(why));
    let _ = send(&mut node, &WatchdogEvent::Ended(file_error.unwrap_or(why))).await;
    Ok(())
}

/// Kills everything that remains of a program that has exited. Returns `reason` with the program's
/// last line of output appended.
async fn finish(program: &RunningProgram, spec: &Spec, reason: String) -> String {
    group::kill_all(Path::new(".")).await;
    if let Some(mut ending) = backend::kill_command(own_executable(), &spec.env) {
        // Report the exit to the node only once the unit or container is really gone.
        while !ending.status().is_ok_and(|ended| ended.success()) {
            sleep(MAX_SLEEP).await;
        }
    }
    let last = program.last_line.recv_timeout(LAST_LINE_TIMEOUT).unwrap_or_default();
    let explains = (backend::uses_proxy(&spec.env) || !program.has_begun)
        && reason.ends_with(&format!(" {}", backend::REFUSED));
    let output = quoted::mark(&last);
    match last.is_empty() {
        true => reason,
        false if explains && !program.has_begun => last,
        // A unit or container can exit with that code by itself.
        false if explains => output,
        false if !spec.databases.is_empty() && last.contains("database is locked") => {
            format!("{reason}: {output}. {LOCKED_HINT}")
        }
        false => format!("{reason}: {output}"),
    }
}

/// Installs handlers for the signals that would otherwise terminate this process.
fn catch_signals() -> io::Result<[tokio::signal::unix::Signal; 3]> {
    let kinds = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()];
    let [terminate, interrupt, hangup] = kinds.map(signal);
    Ok([terminate?, interrupt?, hangup?])
}

/// Returns when to send the stop signal to a program that may run until `until`, if the node does not
/// extend that. The program gets its stop timeout, but at most a quarter of the remaining time.
fn terminate_at(until: u64, stop_ms: u64) -> u64 {
    let left = until.saturating_sub(boot_ns());
    until - stop_ms.saturating_mul(1_000_000).min(left / 4)
}

/// Waits for the file lock, which is free once the application's previous instance on this node is
/// gone. Returns `None` if the node cancels the start. The backup watchdog passes the lock file as
/// stdout.
async fn lock(orders: &mut CommandLines) -> io::Result<Option<File>> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::Error(error)) => return Err(error),
            Err(TryLockError::WouldBlock) => {}
        }
        tokio::select! {
            order = next(orders) => if !matches!(order, Some(WatchdogCommand::Until(_))) {
                return Ok(None);
            },
            () = sleep(LOCK_POLL_INTERVAL) => {}
        }
    }
}

/// What the watchdog sets up before it starts the program.
struct Setup {
    account: Option<Account>,
    group: Option<PathBuf>,
    syncs: Option<Syncs>,
    /// The beginning of the program's output.
    warning: String,
}

/// Why the program was not started.
#[derive(Debug, thiserror::Error)]
enum LaunchError {
    /// The message of [`quorate_files::create_directory`].
    #[error("{0}")]
    Directory(String),
    #[error(transparent)]
    Account(#[from] AccountError),
    #[error(transparent)]
    Limits(#[from] backend::limits::LimitsError),
    #[error("it was not started, because its commits cannot wait for replication: {0}")]
    Gate(io::Error),
    #[error("cannot start the program in the directory `{0}`: {1}")]
    Spawn(String, io::Error),
}

/// Starts the program.
fn launch(spec: &Spec, lock: &File) -> Result<(RunningProgram, Option<Syncs>), LaunchError> {
    let is_replicated = |dir: &&String| {
        spec.files
            .iter()
            .flat_map(|it| &it.directories)
            .any(|(_, it)| Path::new(dir).starts_with(it))
    };
    if let Some(dir) = spec.dir.as_ref().filter(is_replicated) {
        quorate_files::create_directory(Path::new(dir)).map_err(LaunchError::Directory)?;
    }
    let account = Account::prepare(spec)?;
    let (syncs, warning) = Syncs::intercept(spec).map_err(LaunchError::Gate)?;
    let setup =
        Setup { account, group: group::create(Path::new("."), spec.limits)?, syncs, warning };
    let program = start(spec, &setup, lock).map_err(|error| {
        let dir = spec.dir.as_deref().unwrap_or("/");
        LaunchError::Spawn(dir.to_owned(), error)
    })?;
    Ok((program, setup.syncs))
}

fn start(spec: &Spec, setup: &Setup, lock: &File) -> io::Result<RunningProgram> {
    let Setup { account, group, syncs, warning } = setup;
    let ((output_reader, mut output_writer), (mut begins, child_socket)) =
        (io::pipe()?, StdStream::pair()?);
    io::Write::write_all(&mut output_writer, warning.as_bytes())?;
    let directory = Entry::inside(spec.dir.as_deref().unwrap_or("/"))?;
    let mut command = Command::new(own_executable());
    command
        .arg0("quorate")
        .arg(PROGRAM)
        .arg(std::process::id().to_string())
        .args(&spec.run)
        .current_dir(directory.path())
        .stdin(OwnedFd::from(child_socket))
        .stdout(output_writer.try_clone()?)
        .stderr(output_writer)
        .process_group(0);
    account.iter().try_for_each(|account| account.pass_to(&mut command))?;
    let bind = || Notify::bind(account.as_ref(), !backend::uses_proxy(&spec.env));
    let notify = spec.notify.then(bind).transpose()?;
    let mut variables: Vec<(&str, &OsStr)> =
        spec.env.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
    variables.extend(notify.iter().map(|it| ("NOTIFY_SOCKET", it.path.as_os_str())));
    if backend::uses_proxy(&spec.env) {
        command.envs(variables);
    } else {
        environment::pass(&mut command, variables);
    }
    let child = match syncs {
        Some(syncs) => syncs.spawn(command)?,
        None => command.spawn()?,
    };
    let id = Pid::from_raw(i32::try_from(child.id()).map_err(io::Error::other)?);
    let added = group.iter().try_for_each(|group| group::add(group, id));
    // Without limits, the cgroup only helps the watchdogs to clean up.
    if !spec.limits.is_empty() {
        added.map_err(|error| io::Error::other(format!("`limits` cannot be enforced: {error}")))?;
    }
    let sentinel = is_portable().then(|| Sentinel::start(id, lock.try_clone()?)).transpose()?;
    // The child waits for this byte, and so for its files. If it has already exited, that is
    // reported as usual.
    if spec.files.is_none() && !spec.hold {
        let _ = io::Write::write_all(&mut begins, &[0]);
    }
    begins.set_nonblocking(true)?;
    Ok(RunningProgram {
        id,
        last_line: output::record_program(output_reader, spec.secrets.clone()),
        notify,
        has_begun: false,
        group: group.clone(),
        begins: Some(UnixStream::from_std(begins)?),
        _sentinel: sentinel,
    })
}

fn start_command(
    number: u64,
    command: &SideCommand,
    (spec, program): (&Spec, &RunningProgram),
    syncs: Option<&Syncs>,
    processes: &mut Processes,
) -> io::Result<()> {
    if !processes.is_running() {
        return Err(io::Error::other("the program is stopping"));
    }
    let gate = syncs.map_or_default(Syncs::variables);
    let (id, ends) = command.start(spec, gate, program.has_begun, |mut command| match syncs {
        Some(syncs) => syncs.spawn(command),
        None => command.spawn(),
    })?;
    processes.add_command(number, id, ends);
    syncs.iter().for_each(|syncs| syncs.cover(id));
    // This fails if the command has already exited.
    program.group.iter().for_each(|group| drop(group::add(group, id)));
    Ok(())
}

/// Waits for the result of `exec`, and returns whether the program started. It does not if its file
/// is missing, for example.
async fn exec_succeeded(begins: &mut Option<UnixStream>) -> bool {
    let Some(stream) = begins else { return pending().await };
    let has_begun = matches!(stream.read(&mut [0]).await, Ok(0));
    *begins = None;
    has_begun
}

/// Returns the next blocked commit or message about files. Never completes if there is no commit gate.
async fn next_sync(syncs: &mut Option<Syncs>) -> SyncEvent {
    let next = match syncs {
        Some(syncs) => syncs.next().await,
        None => None,
    };
    match next {
        Some(next) => next,
        None => pending().await,
    }
}

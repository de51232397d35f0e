//! The watchdog's side of the commit gate: each of the program's commits is blocked until the node
//! has replicated it.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use nix::unistd::Pid;
use quorate_core::machine::sorted::SortedMap;
#[cfg(target_os = "linux")]
pub(super) use quorate_gate::try_wait_any;
use quorate_gate::{Commit, CommitGate, Databases, Flush, Gate, Restarter, Waits};
use tokio::sync::mpsc;

use super::Spec;
use super::files::{FileEvent, FileThread, FilesError};
use super::gate_socket::GateSocket;
use super::usage::Usage;
use super::user::Account;
use crate::artifact::placeholders;
use crate::backend;
use crate::host_name::HostNameCheck;

/// Maximum number of commits queued for reporting to the node. No program has more threads that
/// commit concurrently.
const QUEUE: usize = 64;
/// If this variable is set in an application's `env`, its threads are not traced, so that a
/// debugger can attach.
const NO_PTRACE: &str = "NO_QUORATE_PTRACE";

/// Reaps a child that has exited, without blocking.
#[cfg(not(target_os = "linux"))]
pub(super) fn try_wait_any() -> nix::Result<nix::sys::wait::WaitStatus> {
    nix::sys::wait::waitpid(None, Some(nix::sys::wait::WaitPidFlag::WNOHANG))
}

/// Checks that this process could put a program behind a commit gate.
///
/// # Errors
///
/// Returns the kernel's refusal.
pub fn check_commit_gate() -> io::Result<()> {
    Gate::around(|| ()).map(drop)
}

/// A command to start behind the gate, and the channel for the result.
type Launch = (Command, SyncSender<io::Result<Child>>);

/// How processes get behind the gate.
enum Entrance {
    /// The only thread of the watchdog that is behind the gate, where any write could block, starts
    /// the program. The program is killed when that thread exits, so it lives as long as this value.
    Launcher(SyncSender<Launch>),
    /// A unit or container connects.
    Socket(GateSocket),
}

pub(super) enum SyncEvent {
    /// The number and the database index of a blocked commit.
    Commit(u64, usize),
    Files(FileEvent),
}

/// A program's blocked commits.
pub(super) struct Syncs {
    entrance: Entrance,
    /// Each commit, with the archive's index if it is not the program's.
    intercepted: mpsc::Receiver<(Commit, Option<usize>)>,
    /// The thread that replicates the directories, until it has ended.
    pub(super) files: Option<FileThread>,
    /// The commits that were reported to the node, by number.
    blocked: SortedMap<u64, Commit>,
    next: u64,
    restarter: Option<Restarter>,
    /// Whether the program has replicated directories, even if their thread has ended.
    has_files: bool,
    /// The last warnings about the directories.
    warnings: Vec<String>,
    /// Why the last call that `files` refused has failed.
    refusal: Option<String>,
    usage: Usage,
    /// Whether the warnings have changed since they were last returned, or those of an earlier run may
    /// still be shown.
    are_warnings_due: bool,
    waits: Waits,
}

/// Runs after the extraction, which restores the directories' earlier owner and contents.
fn prepare_directories(spec: &Spec) -> Result<(), FilesError> {
    Account::prepare(spec)?;
    let Some((kept, files)) = spec.placeholders.as_ref().zip(spec.files.as_ref()) else {
        return Ok(());
    };
    placeholders::create(kept, files).map_err(FilesError::Placeholders)
}

impl Syncs {
    /// Sets up the gate for the databases in `spec`. This thread must then wait for children only
    /// with [`try_wait_any`]. Also returns a warning for the program's output, which may be empty.
    ///
    /// If the system denies seccomp, as some sandboxes do, only a program with `max_lag` runs without a commit
    /// gate. The node then detects the commits that did not wait, replicates them, and reports that. An
    /// error explains why the program must not start.
    pub(super) fn intercept(spec: &Spec) -> io::Result<(Option<Syncs>, String)> {
        if spec.databases.is_empty() && spec.files.is_none() {
            return Ok((None, String::new()));
        }
        let (sender, intercepted) = mpsc::channel(QUEUE);
        let mut files = None;
        if let Some(config) = spec.files.clone() {
            let owner = spec.clone();
            let names = HostNameCheck::of(&spec.env);
            let (thread, gate) =
                FileThread::start((config, !spec.predates_refusals), names, move || {
                    prepare_directories(&owner)
                })?;
            forward(gate, Some(spec.databases.len()), sender.clone());
            files = Some(thread);
        }
        let barrier = files.as_ref().map(FileThread::barrier);
        let waits = Waits::default();
        let counted = waits.clone();
        let serve = move |mut gate: CommitGate| {
            gate.count_waits(counted.clone());
            barrier.iter().for_each(|barrier| gate.set_barrier(barrier.clone()));
            forward(gate, None, sender.clone());
        };
        let new = |entrance, restarter| {
            Some(Syncs {
                entrance,
                intercepted,
                files,
                blocked: SortedMap::new(),
                next: 0,
                restarter,
                has_files: spec.files.is_some(),
                warnings: Vec::new(),
                refusal: None,
                usage: Usage::new(spec),
                are_warnings_due: true,
                waits,
            })
        };
        if backend::uses_proxy(&spec.env) {
            // Do not trace: a traced process cannot finish dying while the watchdog waits for that.
            let socket = GateSocket::listen(spec, serve)?;
            return Ok((new(Entrance::Socket(socket), None), String::new()));
        }
        let traces = !spec.env.contains_key(NO_PTRACE);
        let (restarter, warning) = match traces.then(Restarter::new).transpose() {
            Ok(restarter) => (restarter, String::new()),
            Err(_) if !cfg!(target_arch = "x86_64") => (None, String::new()),
            Err(error) => (None, format!("quorate: a signal can make a commit fail: {error}\n")),
        };
        let (gate, launcher) = match start_launcher(&spec.databases)? {
            Ok(started) => started,
            Err(error)
                if spec.files.is_some() || spec.max_lag_ms == 0 && !spec.predates_refusals =>
            {
                return Err(error);
            }
            Err(error) => {
                let text = "quorate: commits are replicated asynchronously, because the system cannot intercept them";
                return Ok((None, format!("{text}: {error}\n")));
            }
        };
        serve(gate);
        Ok((new(Entrance::Launcher(launcher), restarter), warning))
    }

    /// Starts the program behind the gate, or the proxy that puts its unit or container there.
    pub(super) fn spawn(&self, mut command: Command) -> io::Result<Child> {
        match &self.entrance {
            Entrance::Launcher(launcher) => {
                let (reply, spawned) = sync_channel(1);
                launcher.send((command, reply)).map_err(|_| io::ErrorKind::BrokenPipe)?;
                spawned.recv().map_err(io::Error::other)?
            }
            Entrance::Socket(socket) => command.envs(socket.variables()).spawn(),
        }
    }

    /// Returns the variables with which a process that is not spawned behind the gate finds it.
    pub(super) fn variables(&self) -> BTreeMap<String, String> {
        match &self.entrance {
            Entrance::Launcher(_) => BTreeMap::new(),
            Entrance::Socket(socket) => socket.variables(),
        }
    }

    /// Prevents signals from making a thread's fsyncs fail. Threads other than the program's first
    /// are covered from their first commit or fsync on.
    pub(super) fn cover(&self, thread: Pid) {
        // This fails if the thread is already covered, a debugger is attached, or tracing is
        // forbidden. The gate works in each case.
        let _ = self
            .restarter
            .as_ref()
            .map(|restarter| restarter.cover(thread.as_raw().cast_unsigned()));
    }

    /// Returns for how long at least one call of the program has been blocked so far.
    pub(super) fn waited(&self) -> Duration {
        self.waits.total()
    }

    /// Returns the next event. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<SyncEvent> {
        loop {
            if std::mem::take(&mut self.are_warnings_due) {
                let all = self.usage.warning().into_iter().chain(self.warnings.clone());
                return Some(SyncEvent::Files(FileEvent::Warnings(all.collect())));
            }
            let (commit, archive) = tokio::select! {
                Some(commit) = self.intercepted.recv() => commit,
                Some(event) = async { Some(self.files.as_mut()?.next().await) } => {
                    if let FileEvent::Warnings(warnings) = event {
                        self.warnings = warnings;
                        self.are_warnings_due = true;
                        continue;
                    }
                    if let FileEvent::Refused(why) = event {
                        self.refusal = Some(why);
                        continue;
                    }
                    self.files.take_if(|_| matches!(event, FileEvent::Ended(_)));
                    return Some(SyncEvent::Files(event));
                }
                else => return None,
            };
            // The commit may be followed by an fsync that the gate answers itself.
            self.cover(Pid::from_raw(commit.thread().cast_signed()));
            self.are_warnings_due = archive.is_none() && self.usage.observe(&commit);
            let Some(database) = commit.database() else {
                match &self.files {
                    _ if !self.has_files || archive.is_some() || commit.flush().is_none() => {
                        commit.go_on();
                    }
                    Some(files) => files.flush(commit),
                    None if matches!(commit.flush(), Some(Flush::Untracked { .. })) => {
                        commit.go_on();
                    }
                    None => commit.refuse(),
                }
                continue;
            };
            self.next += 1;
            self.blocked.insert(self.next, commit);
            return Some(SyncEvent::Commit(self.next, archive.unwrap_or(database)));
        }
    }

    /// Adds a refused call to the reason for the program's exit. The program itself saw only an error number.
    pub(super) fn explain(&self, exit: String) -> String {
        self.refusal.iter().fold(exit, |exit, refusal| format!("{exit}. Before that, {refusal}"))
    }

    /// Lets a blocked commit proceed if `may` is true, and otherwise makes it fail.
    pub(super) fn answer(&mut self, number: u64, may: bool) {
        if let Some(commit) = self.blocked.remove(&number).filter(|_| may) {
            commit.go_on();
        }
    }

    /// Makes all blocked commits fail.
    pub(super) fn refuse_all(&mut self) {
        self.blocked.clear();
    }
}

/// Starts a thread that sends the gate's commits to `sender`, until no process is behind the gate.
fn forward(
    mut gate: CommitGate,
    archive: Option<usize>,
    sender: mpsc::Sender<(Commit, Option<usize>)>,
) {
    thread::spawn(move || {
        while let Ok(Some(commit)) = gate.next() {
            // If the watchdog is exiting, the commit is dropped, which makes it fail.
            drop(sender.blocking_send((commit, archive)));
        }
    });
}

/// Starts the thread that is behind the gate. The inner error is the kernel's refusal of the gate.
fn start_launcher(paths: &[PathBuf]) -> io::Result<io::Result<(CommitGate, SyncSender<Launch>)>> {
    let databases = Databases::open(paths)?;
    let ((report, gate), (launcher, launches)) = (sync_channel(1), sync_channel::<Launch>(1));
    thread::Builder::new().name("launcher".to_owned()).spawn(move || {
        let _ = report.send(CommitGate::before_this_thread(databases));
        for (mut command, reply) in launches {
            let _ = reply.send(command.spawn());
        }
    })?;
    Ok(gate.recv().map_err(io::Error::other)?.map(|gate| (gate, launcher)))
}

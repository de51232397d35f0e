//! The thread that replicates a program's directories. It writes the file archive behind a commit
//! gate of its own, like a second program, and dies with the watchdog.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};

use nix::sys::signal::SigSet;
use quorate_core::replication::files::capture::Scope;
use quorate_files::{Archiver, Attempt, Config, Verified};
use quorate_gate::{Access, Commit, CommitGate, Databases, Flush};
use quorate_runtime_tokio::task;
use tokio::sync::{mpsc, oneshot};

use super::Exit;
use super::commands::Ends;
use super::user::AccountError;
use crate::host_name::HostNameCheck;

/// Minimum interval between captures that no commit waits for, and between reports.
const INTERVAL: Duration = Duration::from_secs(1);
/// Interval between the transactions that free the space of deleted files.
const SWEEP_INTERVAL: Duration = Duration::from_millis(20);
/// Captures of open files take at most one part in this many of the time, because they delay commits.
const DUTY_CYCLE: u32 = 5;
/// How long `app exec` waits for the replicas. An operator needs it most when they are missing.
const EXEC_PATIENCE: Duration = Duration::from_secs(10);
const NOT_REPLICATED: &str = "quorate: the command has ended, but the replicas do not have its files yet, \
    so a failover would lose them: see `quorate app status`\n";
/// Capacity of the event queue.
const QUEUE: usize = 64;

/// Why the thread has ended without replicating everything.
#[derive(Debug, thiserror::Error)]
pub(super) enum FilesError {
    /// The message of the [`Archiver`].
    #[error("{0}")]
    Archiver(String),
    #[error(transparent)]
    Account(#[from] AccountError),
    #[error("cannot create its artifact's directories in `files`: {0}")]
    Placeholders(io::Error),
    #[error("the replication of its files has crashed")]
    Crashed,
}

/// A message from the thread.
pub(super) enum FileEvent {
    /// The directories are current, so the program may start.
    Ready,
    /// The progress of the current work, or empty.
    Status(String),
    /// All current warnings for the operator.
    Warnings(Vec<String>),
    /// Why a call of the program has failed.
    Refused(String),
    /// The result of [`FileThread::verify`].
    Verified(Verified),
    /// The replicas have the files of the command with this number, which has ended so.
    Ran(u64, Exit),
    /// The answer to [`FileThread::capture`].
    Captured,
    /// The thread has closed the archive. `Ok` means that the replicas have all that the program wrote.
    Ended(Result<(), FilesError>),
}

enum Request {
    /// Reply once the replicas have every closed file.
    Barrier(SyncSender<()>),
    /// Let an fsync proceed once the replicas have its file too.
    Flush(Commit),
    /// Report the end of a command once the replicas have every closed file, and confirm that.
    Ran(u64, Exit, oneshot::Sender<()>),
    /// Report once the replicas have every file, whether it is open or not.
    Capture,
    Verify(u64),
    Stop,
}

/// The thread's ends of its queues.
struct Inbox {
    requests: Receiver<Request>,
    is_exiting: Arc<AtomicBool>,
}

/// The watchdog's handle to the thread.
pub(super) struct FileThread {
    /// Holds at most one request per gate, one per thread of the program and per command, one of the scrubber, one for replies, and the requests to stop.
    requests: Sender<Request>,
    events: mpsc::Receiver<FileEvent>,
    late_events: mpsc::WeakSender<FileEvent>,
    is_cancelled: Arc<AtomicBool>,
    is_exiting: Arc<AtomicBool>,
}

impl FileThread {
    /// Starts the thread, and returns the gate at which its commits arrive. `prepare` runs once the
    /// directories are current.
    pub(super) fn start(
        (config, is_strict): (Config, bool),
        names: Option<HostNameCheck>,
        prepare: impl FnOnce() -> Result<(), FilesError> + Send + 'static,
    ) -> io::Result<(FileThread, CommitGate)> {
        let archive = Databases::open(std::slice::from_ref(&config.archive))?;
        let ((requests, inbox), (sender, events)) = (channel(), mpsc::channel(QUEUE));
        let ((report, gate), is_cancelled) = (sync_channel(1), Arc::default());
        let is_exiting = Arc::default();
        let inbox = Inbox { requests: inbox, is_exiting: Arc::clone(&is_exiting) };
        let late_events = sender.downgrade();
        let mut reporter = Reporter {
            events: sender,
            is_cancelled: Arc::clone(&is_cancelled),
            activity: ("", 0),
            reported: (None, Instant::now()),
            warned: None,
        };
        std::thread::Builder::new().name("files".to_owned()).spawn(move || {
            // A signal would interrupt a commit at the gate.
            let _ = SigSet::all().thread_block();
            let gate = CommitGate::before_this_thread(archive);
            let is_gated = gate.is_ok();
            if report.send(gate).is_ok() && is_gated {
                let result = run((&config, is_strict), names, prepare, inbox, &mut reporter);
                reporter.report(String::new());
                reporter.send(FileEvent::Ended(result));
            }
        })?;
        Ok((
            FileThread { requests, events, late_events, is_cancelled, is_exiting },
            gate.recv().map_err(io::Error::other)??,
        ))
    }

    /// Returns a function that waits until the replicas have every closed file.
    pub(super) fn barrier(&self) -> impl Fn() -> io::Result<()> + Clone + Send + Sync + use<> {
        let requests = self.requests.clone();
        move || {
            let (reply, done) = sync_channel(1);
            drop(requests.send(Request::Barrier(reply)));
            done.recv().map_err(io::Error::other)
        }
    }

    /// Lets an fsync proceed once the replicas have its file. It fails if the thread ends first.
    pub(super) fn flush(&self, fsync: Commit) {
        drop(self.requests.send(Request::Flush(fsync)));
    }

    /// Has the thread report the end of a command, once the replicas have the files that it wrote.
    /// A job or a release is recorded as done, so only another command may end without them, and reports that.
    pub(super) fn follow_command(&self, number: u64, exit: Exit, ends: Ends) {
        let (confirm, confirmed) = oneshot::channel();
        drop(self.requests.send(Request::Ran(number, exit, confirm)));
        if ends.is_recorded {
            return;
        }
        let events = self.late_events.clone();
        task::spawn(async move {
            if let Ok(Ok(())) = tokio::time::timeout(EXEC_PATIENCE, confirmed).await {
                return;
            }
            ends.note(NOT_REPLICATED);
            // The node ignores the second report.
            if let Some(events) = events.upgrade() {
                drop(events.send(FileEvent::Ran(number, exit)).await);
            }
        });
    }

    /// Has the thread report once the replicas have all that the program has written, for its replies.
    pub(super) fn capture(&self) {
        drop(self.requests.send(Request::Capture));
    }

    /// Has the thread compare a part of the directories with the archive.
    pub(super) fn verify(&self, index: u64) {
        drop(self.requests.send(Request::Verify(index)));
    }

    /// Notes that the program is exiting. Its final save gets the disk and the processor: files are
    /// captured only for an fsync or a commit, and at the end.
    pub(super) fn note_exiting(&self) {
        self.is_exiting.store(true, Ordering::Relaxed);
    }

    /// Ends the thread, after a last capture if it `may_finish`.
    pub(super) fn stop(&self, may_finish: bool) {
        self.is_cancelled.fetch_or(!may_finish, Ordering::Relaxed);
        drop(self.requests.send(Request::Stop));
    }

    /// Cancel-safe.
    pub(super) async fn next(&mut self) -> FileEvent {
        self.events.recv().await.unwrap_or(FileEvent::Ended(Err(FilesError::Crashed)))
    }
}

struct Reporter {
    events: mpsc::Sender<FileEvent>,
    is_cancelled: Arc<AtomicBool>,
    /// The current activity, and the bytes that it has processed.
    activity: (&'static str, usize),
    /// The last status, and the time from which the next report of progress is counted.
    reported: (Option<String>, Instant),
    /// The last warnings, and when they were last collected.
    warned: Option<(Vec<String>, Instant)>,
}

impl Reporter {
    fn send(&self, event: FileEvent) {
        // The watchdog may be exiting.
        let _ = self.events.blocking_send(event);
    }

    fn report(&mut self, status: String) {
        self.reported.1 = Instant::now();
        if self.reported.0.replace(status.clone()).as_ref() != Some(&status) {
            self.send(FileEvent::Status(status));
        }
    }

    /// Reports that no work is in progress, and the warnings if they are due.
    fn report_idle(&mut self, archiver: &Archiver) {
        self.report(String::new());
        if self.warned.as_ref().is_some_and(|(_, at)| at.elapsed() < INTERVAL) {
            return;
        }
        let warnings = archiver.warnings();
        let last = self.warned.replace((warnings.clone(), Instant::now()));
        if last.is_none_or(|(last, _)| last != warnings) {
            self.send(FileEvent::Warnings(warnings));
        }
    }

    /// Returns the progress callback for a new piece of work.
    fn progress(&mut self) -> impl FnMut(&'static str, usize) -> Result<(), String> {
        (self.activity, self.reported.1) = (("", 0), Instant::now());
        |activity, bytes| {
            self.activity =
                (activity, bytes + if self.activity.0 == activity { self.activity.1 } else { 0 });
            if self.reported.1.elapsed() >= INTERVAL {
                self.report(format!("{activity} files: {} MB so far", self.activity.1 / 1_000_000));
            }
            if self.is_cancelled.load(Ordering::Relaxed) {
                Err("the program was stopped".to_owned())
            } else {
                Ok(())
            }
        }
    }
}

fn run(
    (config, is_strict): (&Config, bool),
    names: Option<HostNameCheck>,
    prepare: impl FnOnce() -> Result<(), FilesError>,
    inbox: Inbox,
    reporter: &mut Reporter,
) -> Result<(), FilesError> {
    let mut archiver = Archiver::start_with(config, is_strict, &mut reporter.progress())
        .map_err(FilesError::Archiver)?;
    prepare()?;
    reporter.report_idle(&archiver);
    reporter.send(FileEvent::Ready);
    if let Some(names) = names {
        archiver.check_names(move |path| names.warning(path));
    }
    let stopped = match follow(&mut archiver, inbox, reporter) {
        Ok(()) => archiver.stop(&mut reporter.progress()),
        Err(error) => Err(archiver.abandon(error)),
    };
    stopped.map_err(FilesError::Archiver)
}

/// Replicates changes until it is asked to stop. Takes the inbox by value, so that waiting commits fail
/// as soon as it returns.
fn follow(
    archiver: &mut Archiver,
    Inbox { requests, is_exiting }: Inbox,
    reporter: &mut Reporter,
) -> Result<(), String> {
    let (mut capture_at, mut sweep_at) = (Instant::now(), Instant::now());
    loop {
        let timeout = capture_at.min(sweep_at).saturating_duration_since(Instant::now());
        let first = match requests.recv_timeout(timeout) {
            Ok(request) => Some(request),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Request::Stop),
        };
        if serve(archiver, first.into_iter().chain(requests.try_iter()), reporter)?.is_break() {
            return Ok(());
        }
        let now = Instant::now();
        if is_exiting.load(Ordering::Relaxed) {
            (capture_at, sweep_at) = (now + INTERVAL, now + INTERVAL);
        } else if capture_at <= now {
            archiver.capture(Scope::All, &mut reporter.progress())?;
            capture_at = now + INTERVAL.max(now.elapsed() * DUTY_CYCLE);
        } else if sweep_at <= now {
            // Closed files need not wait for the open ones.
            archiver.capture(Scope::Closed, &mut reporter.progress())?;
            let pause = if archiver.sweep()? { SWEEP_INTERVAL } else { INTERVAL };
            sweep_at = Instant::now() + pause;
        }
        reporter.report_idle(archiver);
    }
}

/// Allows or refuses a use of a replicated file. Returns a call whose file is not known to be one.
fn answer_attempt(archiver: &mut Archiver, call: Commit) -> Option<Commit> {
    let Some(Flush::Untracked { access, directory, path }) = call.flush() else {
        return Some(call);
    };
    let attempt = match access {
        Access::SynchronousWrite => Attempt::SynchronousWrite,
        Access::Mapping => Attempt::Mapping,
        Access::Attribute(name) => Attempt::Attribute(name),
    };
    match archiver.admits(attempt, *directory, path) {
        Some(true) => call.go_on(),
        Some(false) => call.refuse_as_unsupported(),
        None => return Some(call),
    }
    None
}

/// Answers the requests that are waiting with one capture. Breaks if one of them is to stop.
fn serve(
    archiver: &mut Archiver,
    requests: impl Iterator<Item = Request>,
    reporter: &mut Reporter,
) -> Result<ControlFlow<()>, String> {
    let mut flow = ControlFlow::Continue(());
    let mut scope = Scope::Closed;
    let mut commits = Vec::new();
    let mut fsyncs = Vec::new();
    let mut commands = Vec::new();
    let mut attempts = Vec::new();
    let mut has_replies = false;
    for request in requests {
        match request {
            Request::Barrier(reply) => commits.push(reply),
            Request::Flush(call) if matches!(call.flush(), Some(Flush::Untracked { .. })) => {
                attempts.extend(answer_attempt(archiver, call));
            }
            Request::Flush(fsync) => {
                match fsync.flush() {
                    Some(Flush::File { id, path }) => archiver.flush(*id, path.as_deref()),
                    Some(Flush::Commit(wal)) => {
                        // A checkpoint may have changed the database too.
                        scope = if archiver.note_commit(wal) { Scope::All } else { scope };
                    }
                    _ => scope = Scope::All,
                }
                fsyncs.push(fsync);
            }
            Request::Ran(number, exit, confirm) => {
                commands.push((FileEvent::Ran(number, exit), confirm));
            }
            Request::Capture => (has_replies, scope) = (true, Scope::All),
            Request::Verify(index) => reporter.send(FileEvent::Verified(archiver.verify(index))),
            Request::Stop => flow = ControlFlow::Break(()),
        }
    }
    let has_calls = !commits.is_empty() || !fsyncs.is_empty() || !attempts.is_empty();
    if has_calls || has_replies || !commands.is_empty() {
        archiver.capture(scope, &mut reporter.progress())?;
    }
    // A container's file is recognized by its directory, which may have been new.
    attempts.into_iter().filter_map(|it| answer_attempt(archiver, it)).for_each(Commit::go_on);
    if let Some(why) = archiver.take_refusal() {
        reporter.send(FileEvent::Refused(why.to_string()));
    }
    // A gate that has ended needs no reply.
    commits.into_iter().for_each(|reply| _ = reply.send(()));
    fsyncs.into_iter().for_each(Commit::go_on);
    if has_replies {
        reporter.send(FileEvent::Captured);
    }
    for (event, confirm) in commands {
        // A job has no receiver for this confirmation.
        let _ = confirm.send(());
        reporter.send(event);
    }
    Ok(flow)
}

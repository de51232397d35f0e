//! A program under its guard, as the node sees it.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use quorate_runtime_tokio::open_files::with_the_usual_limit;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::backend;
use crate::databases::Database;
use crate::guard::{END_GUARD, GUARD, Order, Spec, Word, group};
use crate::probe::Probe;

/// A guard that was told to end its program by force has so long for it.
const BY_FORCE: Duration = Duration::from_secs(1);

/// Whoever has a program's port already has so long to answer.
const FIRST_ASKED: Duration = Duration::from_millis(200);

/// Answers to its syncs that may wait for the guard.
const ANSWERS: usize = 64;

/// How a program stands.
#[derive(Clone, Debug, Default)]
pub(crate) struct Standing {
    /// Its process and group.
    started: Option<i32>,
    /// Somebody else answered in its place before it was started.
    is_answered_for: bool,
    ready: bool,
    /// Nothing is left of it, and how it ended.
    ended: Option<String>,
}

/// How it is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    NotYet,
    InOrder,
    ByForce,
}

/// A program under its guard. Whoever drops it leaves both to themselves, and the guard ends them.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    end: watch::Sender<End>,
    standing: watch::Receiver<Standing>,
}

impl Program {
    /// Starts it, with `folder` for what belongs to it. Of a singleton `until` says how long it may run; `probe` is its
    /// network health check, if it has one.
    pub(crate) fn start(
        guard: &Path,
        folder: &Path,
        mut spec: Spec,
        until: Option<watch::Receiver<Option<u64>>>,
        databases: Vec<Database>,
        probe: Option<Probe>,
    ) -> io::Result<Program> {
        std::fs::create_dir_all(folder)?;
        let until = until.map(|until| Until { until, early_ns: backend::early_ns(&spec.env) });
        spec.until = until.as_ref().and_then(Until::now);
        let (ours, its) = StdStream::pair()?;
        ours.set_nonblocking(true)?;
        let mut command = Command::new(guard);
        command
            .arg0("quorate")
            .arg(GUARD)
            .current_dir(folder)
            .stdin(OwnedFd::from(its))
            .stdout(Stdio::null())
            // What is meant for the node alone does not reach it.
            .process_group(0);
        let mut command = tokio::process::Command::from(command);
        let child = with_the_usual_limit(|| command.spawn())?;
        drop(command);
        let ((end, wishes), (note, standing)) =
            (watch::channel(End::NotYet), watch::channel(Standing::default()));
        let stream = UnixStream::from_std(ours)?;
        let (guard, folder) = (guard.to_owned(), folder.to_owned());
        tokio::spawn(async move {
            if let Some(mut probe) = probe {
                let is_answered_for = probe.ask(FIRST_ASKED).await.is_ok();
                note.send_modify(|standing| standing.is_answered_for = is_answered_for);
            }
            attend((child, guard), stream, spec, (wishes, until, databases), &folder, note).await;
        });
        Ok(Program { end, standing })
    }

    /// Has it end, by its own means.
    pub(crate) fn stop(&self) {
        self.end.send_if_modified(|end| {
            let first = *end == End::NotYet;
            if first {
                *end = End::InOrder;
            }
            first
        });
    }

    /// Ends it by force.
    pub(crate) fn kill(&self) {
        self.end.send_replace(End::ByForce);
    }

    /// Waits until it runs.
    pub(crate) async fn started(&self) -> Result<(), String> {
        self.until(|standing| standing.started.is_some()).await
    }

    /// Waits until it says that it does its work.
    pub(crate) async fn ready(&self) -> Result<(), String> {
        self.until(|standing| standing.ready).await
    }

    /// Whether somebody else answered in its place before it was started.
    pub(crate) fn is_answered_for(&self) -> bool {
        self.standing.borrow().is_answered_for
    }

    /// Waits until nothing of it is left; how it ended.
    pub(crate) async fn ended(&self) -> String {
        self.until(|_| false).await.expect_err("it waits for the end")
    }

    async fn until(&self, reached: impl Fn(&Standing) -> bool) -> Result<(), String> {
        let mut standing = self.standing.clone();
        let at = standing.wait_for(|standing| standing.ended.is_some() || reached(standing)).await;
        match at.map(|standing| standing.ended.clone()) {
            Ok(None) => Ok(()),
            Ok(Some(how)) => Err(how),
            Err(_) => Err("nobody looks after it any more".to_owned()),
        }
    }
}

/// Passes on orders, and notes what the guard says, until it has gone.
async fn attend(
    (mut child, binary): (tokio::process::Child, PathBuf),
    stream: UnixStream,
    spec: Spec,
    (mut wishes, mut until, databases): (watch::Receiver<End>, Option<Until>, Vec<Database>),
    folder: &Path,
    note: watch::Sender<Standing>,
) {
    let env = spec.env.clone();
    let (read, mut guard) = stream.into_split();
    let mut words = BufReader::new(read).lines();
    order(&mut guard, Order::Start(Box::new(spec))).await;
    let (mut force_at, mut forced) = (None, false);
    let (synced, mut answers) = mpsc::channel(ANSWERS);
    // They end with the program, whether they are answered or not.
    let mut syncs = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            word = words.next_line() => {
                let Ok(Some(word)) = word else { break };
                let word = serde_json::from_str(&word);
                if let Ok(Word::Syncs(number, at)) = word {
                    let (database, synced) = (databases.get(at).cloned(), synced.clone());
                    while syncs.try_join_next().is_some() {}
                    syncs.spawn(async move {
                        let may = match database {
                            Some(database) => database.synced().await.is_ok(),
                            None => false,
                        };
                        let _ = synced.send(Order::Synced(number, may)).await;
                    });
                    continue;
                }
                note.send_modify(|standing| match word {
                    Ok(Word::Started(id)) => standing.started = Some(id),
                    Ok(Word::Ready) => standing.ready = true,
                    Ok(Word::Ended(how)) => standing.ended = Some(how),
                    Ok(Word::Syncs(..)) | Err(_) => {}
                });
            }
            Some(answer) = answers.recv() => order(&mut guard, answer).await,
            Ok(()) = wishes.changed() => {
                let end = *wishes.borrow_and_update();
                let by_force = end == End::ByForce;
                force_at = by_force.then(|| Instant::now() + BY_FORCE);
                order(&mut guard, if by_force { Order::Kill } else { Order::Stop }).await;
            }
            time = next(&mut until) => order(&mut guard, Order::Until(time)).await,
            // A guard that is itself stopped, or hangs. Who stands behind it ends it, and the rest.
            () = sleep_until(force_at.unwrap_or_else(Instant::now)), if force_at.is_some() => {
                kill_group(&note);
                let behind = child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
                if let Some(behind) = behind {
                    // If that one hangs as well, both are of one group.
                    let _ = if forced { killpg(behind, Signal::SIGKILL) } else { kill(behind, END_GUARD) };
                }
                force_at = (!forced).then(|| Instant::now() + BY_FORCE);
                forced = true;
            }
        }
    }
    let _ = child.wait().await;
    kill_group(&note);
    group::end(folder).await;
    while let Some(ending) = backend::ending(&binary, &env) {
        if tokio::process::Command::from(ending).status().await.is_ok_and(|ended| ended.success()) {
            break;
        }
        sleep(BY_FORCE).await;
    }
    note.send_modify(|standing| {
        standing.ended.get_or_insert_with(|| "its guard was ended, and it with that".to_owned());
    });
}

/// Where the guard said that nothing is left there is nothing to end.
fn kill_group(note: &watch::Sender<Standing>) {
    let standing = note.borrow();
    if let (Some(id), None) = (standing.started, &standing.ended) {
        let _ = killpg(Pid::from_raw(id), Signal::SIGKILL);
    }
}

/// How long a singleton may run.
struct Until {
    until: watch::Receiver<Option<u64>>,
    /// It takes so long to end by force.
    early_ns: u64,
}

impl Until {
    fn now(&self) -> Option<u64> {
        self.until.borrow().map(|time| time.saturating_sub(self.early_ns))
    }
}

/// The next time until which it may run.
async fn next(until: &mut Option<Until>) -> u64 {
    if let Some(until) = until {
        while until.until.changed().await.is_ok() {
            if let Some(time) = until.now() {
                return time;
            }
        }
    }
    std::future::pending().await
}

/// A guard that has gone is heard of otherwise.
async fn order(guard: &mut OwnedWriteHalf, order: Order) {
    if let Ok(mut line) = serde_json::to_vec(&order) {
        line.push(b'\n');
        let _ = guard.write_all(&line).await;
    }
}

//! Command output, with the same handling of closed pipes and write errors for every command.
//!
//! Results go to stdout. A reader that closes the pipe early is not an error, but any other write
//! failure, such as a full disk, is. Notes and diagnostics go to stderr, where write failures are
//! ignored. Only a pipe or a file gets the exact bytes: see [`terminal`].

use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde_json::Value as Json;
use tokio::task::spawn_blocking;

use super::terminal::{self, Escaping, printable};
use super::text::with_names;
use super::wording;
use quorate_control::protocol::app::{AppAnswer, AppRequest};
use quorate_control::protocol::cluster::{Answer, ChangeDoc, ClusterRequest};
use quorate_control::protocol::event::{EventAnswer, EventNews, EventRequest};
use quorate_control::protocol::joining::JoinTokenRequest;
use quorate_control::protocol::mirror::MirrorRequest;
use quorate_control::protocol::rollout::{RolloutAnswer, RolloutRequest};
use quorate_control::protocol::service::{ServiceAnswer, ServiceChange, ServiceRequest};
use quorate_control::protocol::token::TokenRequest;
use quorate_control::protocol::zone::ZoneRequest;
use quorate_control::protocol::{Code, Failure, Reply, Request, UpdateDoc, VersionDoc};
use quorate_platform::sys::{self, IsTerminal};

/// A reply that has a human-readable form.
pub(super) trait Show {
    /// Writes the human-readable form. Notes that scripts should not parse go through
    /// [`Output::print_note`].
    fn show(&self, output: &mut Output) -> io::Result<()>;
}

/// Prints replies to stdout, as text or JSON, and tracks whether they imply a failure.
#[derive(Debug)]
pub(super) struct Output {
    out: BufWriter<Escaping<sys::Stdout>>,
    json: bool,
    tty: bool,
    /// Whether to append a newline to a value that does not end with one.
    ends_lines: bool,
    shows: OutputKind,
    shown: usize,
    /// The conflicting heads printed so far, for `quorate heads`.
    heads: HeadCounter,
    failed: usize,
    /// Whether warnings, and applications that need attention, count as failures.
    strict: bool,
    /// Whether an application fails unless it could fail over.
    checks_failover: bool,
    /// Whether to prefix application log lines with their timestamps.
    times: bool,
    /// Whether the conditions of a transaction held.
    txn_succeeded: bool,
    /// Whether a watch exits after the first change.
    once: bool,
    /// Whether a watch has finished its initial state, so that further replies are changes.
    live: bool,
}

/// The kind of output that the current request produces, which affects formatting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutputKind {
    Value,
    Rows,
    Stream,
    Heads,
    /// Instances of any service, so each row names its service.
    AllServices,
    /// Rows, or this message if there are none.
    Perhaps(&'static str),
}

impl Output {
    pub(super) fn new(json: bool) -> Output {
        let tty = sys::stdout().is_terminal();
        let out = BufWriter::new(terminal::stdout());
        Output {
            out,
            json,
            tty,
            ends_lines: tty,
            shows: OutputKind::Rows,
            shown: 0,
            heads: HeadCounter::default(),
            failed: 0,
            strict: false,
            checks_failover: false,
            times: tty,
            txn_succeeded: true,
            once: false,
            live: false,
        }
    }

    /// Makes a watch print only the next change and then exit.
    pub(super) fn end_after_a_change(&mut self) {
        self.once = true;
    }

    /// Counts warnings, and applications that need attention, as failures.
    pub(super) fn set_strict(&mut self) {
        self.strict = true;
    }

    /// Counts an application that could not fail over as a failure.
    pub(super) fn check_failover(&mut self) {
        self.checks_failover = true;
    }

    /// Prefixes application log lines with their timestamps.
    pub(super) fn show_times(&mut self) {
        self.times = true;
    }

    /// Returns whether application log lines are prefixed with timestamps.
    pub(super) fn has_times(&self) -> bool {
        self.times
    }

    /// Ends every value with a newline, as at a terminal.
    pub(super) fn end_lines(&mut self) {
        self.ends_lines = true;
    }

    /// Selects the kind of output for the replies to `request`.
    pub(super) fn begin(&mut self, request: &Request) {
        self.shows = match request {
            Request::Get { .. } => OutputKind::Value,
            Request::Watch { .. }
            | Request::Rollout { ask: RolloutRequest::Watch }
            | Request::Event { ask: EventRequest::Listen { .. } }
            | Request::Service { ask: ServiceRequest::Watch { .. }, .. } => OutputKind::Stream,
            Request::Heads { .. } => OutputKind::Heads,
            Request::Mirror { ask: MirrorRequest::Plan { .. } | MirrorRequest::Collect { .. } } => {
                OutputKind::Perhaps("nothing to evict")
            }
            Request::Mirror { ask: MirrorRequest::History } => {
                OutputKind::Perhaps("nothing has been evicted")
            }
            Request::Token { ask: TokenRequest::List } => {
                OutputKind::Perhaps("there are no tokens")
            }
            Request::JoinToken { ask: JoinTokenRequest::List } => {
                OutputKind::Perhaps("there are no join tokens")
            }
            Request::App { ask, .. } => match **ask {
                AppRequest::Status { name: None } => OutputKind::Perhaps(
                    "there are no applications: `quorate app apply FILE` defines one",
                ),
                AppRequest::Secrets => {
                    OutputKind::Perhaps("there are no secrets: `quorate secret set NAME` sets one")
                }
                AppRequest::Logs { follow: true, .. }
                | AppRequest::AccessLog { follow: true, .. } => OutputKind::Stream,
                AppRequest::AccessLog { .. } => OutputKind::Perhaps("there are no requests yet"),
                AppRequest::Nodes => {
                    OutputKind::Perhaps("no node is running applications, because none are defined")
                }
                _ => OutputKind::Rows,
            },
            Request::Zone { ask: ZoneRequest::Status { name: None } } => OutputKind::Perhaps(
                "no application is replicated to another zone: `quorate zone invite APP` invites a standby zone",
            ),
            Request::Service { ask: ServiceRequest::Find { wanted }, .. }
                if wanted.service.is_none() =>
            {
                OutputKind::AllServices
            }
            Request::Service { ask: ServiceRequest::List, .. } => OutputKind::Perhaps(
                "there are no services: declare one in an application's definition, or use `quorate service register`",
            ),
            Request::Cluster { ask, .. } => match **ask {
                ClusterRequest::Get { .. } => OutputKind::Value,
                ClusterRequest::Watch { .. } | ClusterRequest::WatchRange { .. } => {
                    OutputKind::Stream
                }
                _ => OutputKind::Rows,
            },
            _ => OutputKind::Rows,
        };
    }

    /// Returns whether the output is a stream that continues until it is interrupted.
    pub(super) fn streams(&self) -> bool {
        self.shows == OutputKind::Stream
    }

    /// Prints one reply. Returns `false` if stdout is closed or no further replies are needed.
    pub(super) fn reply(&mut self, reply: &Reply) -> Result<bool, Failure> {
        if self.once && !self.is_change(reply) {
            return Ok(true);
        }
        if let Reply::Lines { text, .. } = reply {
            // The node has already formatted these lines.
            let written = self.out.write_all(text);
            return self.written(written);
        }
        if let Reply::Piece { piece, .. } = reply {
            let written = self.out.write_all(piece);
            return self.written(written);
        }
        self.shown += 1;
        if let Reply::Version(version) = reply {
            self.heads.count(version);
        }
        match reply {
            Reply::Check(check) => {
                self.failed += usize::from(!check.ok || (self.strict && check.warning));
            }
            Reply::App(AppAnswer::App(app)) if self.checks_failover => {
                if let Some(why) = app.failover_risk() {
                    self.failed += 1;
                    note(&format!("{}: {}", app.name, wording::message(why)));
                }
            }
            Reply::App(AppAnswer::App(app)) if self.strict => {
                self.failed += usize::from(app.needs_attention());
            }
            Reply::Cluster(Answer::Txn { held, .. }) => self.txn_succeeded = *held,
            _ => {}
        }
        let written =
            if self.json { self.as_json(reply) } else { wording::reply(reply).show(self) };
        let flushed = match self.shows {
            OutputKind::Stream => written.and_then(|()| self.out.flush()),
            _ => written,
        };
        self.written(flushed)
    }

    /// Interprets the result of a write. Returns whether to continue printing.
    fn written(&self, written: io::Result<()>) -> Result<bool, Failure> {
        match written {
            Ok(()) => Ok(!self.once),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) => Err(cannot_print(error)),
        }
    }

    fn is_change(&mut self, reply: &Reply) -> bool {
        match reply {
            Reply::Update(UpdateDoc::Live)
            | Reply::Service(ServiceAnswer::Change(ServiceChange::Live))
            | Reply::Event(EventAnswer::News(EventNews::Live))
            | Reply::Cluster(Answer::Change(ChangeDoc::Live { .. })) => {
                self.live = true;
                false
            }
            Reply::Update(UpdateDoc::Now(_))
            | Reply::Service(ServiceAnswer::Change(ServiceChange::Now(_)))
            | Reply::Cluster(Answer::Change(ChangeDoc::Now(_))) => false,
            Reply::Rollout(RolloutAnswer::Happened(_)) => true,
            _ => self.live,
        }
    }

    /// Finishes the output after the last reply. Fails if the replies reported a problem.
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        if self.shows == OutputKind::Heads && self.heads.is_conflict() && !self.json {
            note("conflict: this key has concurrent writes; write it again to resolve them");
        }
        if let OutputKind::Perhaps(nothing) = self.shows
            && self.shown == 0
            && !self.json
        {
            self.raw(format!("{}\n", wording::message(nothing)).as_bytes())?;
        }
        self.finish()?;
        match self.failed {
            // The transaction's result has been printed already, so the message is empty.
            0 if !self.txn_succeeded => Err(Failure::new(Code::Stale, "")),
            0 => Ok(()),
            1 => Err(Failure::failed("1 problem needs attention")),
            n => Err(Failure::failed(format!("{n} problems need attention"))),
        }
    }

    /// Prints `bytes` and flushes.
    pub(super) fn raw(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = self.out.write_all(bytes);
        written.or_else(ignore_broken_pipe).map_err(cannot_print)?;
        self.finish()
    }

    /// Returns the kind of output for the current request.
    pub(super) fn shows(&self) -> OutputKind {
        self.shows
    }

    /// Returns the number of the current reply, starting at 1.
    pub(super) fn shown(&self) -> usize {
        self.shown
    }

    /// Returns whether stdout is a terminal.
    pub(super) fn is_terminal(&self) -> bool {
        self.tty
    }

    /// Prints a value, adding a final newline at a terminal or in the shell.
    pub(super) fn value(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes)?;
        if self.ends_lines && !bytes.ends_with(b"\n") {
            writeln!(self.out)?;
        }
        Ok(())
    }

    /// Prints a note about the current reply on stderr, after flushing stdout to preserve the
    /// order.
    pub(super) fn print_note(&mut self, text: &str) -> io::Result<()> {
        self.out.flush()?;
        note(text);
        Ok(())
    }

    /// Returns whether the output is JSON.
    pub(super) fn is_json(&self) -> bool {
        self.json
    }

    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        self.out.flush().or_else(ignore_broken_pipe).map_err(cannot_print)
    }

    fn as_json(&mut self, reply: &Reply) -> io::Result<()> {
        writeln!(self.out, "{}", reply.document().map_err(io::Error::other)?)
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Prints a line on stdout, with the same error handling as [`Output`].
pub(super) fn print_line(line: &str) -> Result<(), Failure> {
    let mut out = terminal::stdout();
    let write_result = out.write_all(format!("{line}\n").as_bytes()).and_then(|()| out.flush());
    write_result.or_else(ignore_broken_pipe).map_err(cannot_print)
}

/// Waits until the reader of stdout closes it. Never returns if stdout is a file or a terminal, or
/// cannot be polled.
pub(super) async fn stdout_closed() {
    let closed = || {
        let out = sys::stdout();
        loop {
            // With no events requested, `poll` returns only on an error or when the other end is
            // closed.
            match poll(&mut [PollFd::new(out.as_fd(), PollFlags::empty())], PollTimeout::NONE) {
                Err(Errno::EINTR) => {}
                closed => return closed.is_ok(),
            }
        }
    };
    // Closing a terminal sends SIGHUP, which ends the process anyway.
    if sys::stdout().is_terminal() || !spawn_blocking(closed).await.unwrap_or(false) {
        std::future::pending::<()>().await;
    }
}

/// Prints a line on stderr.
pub(super) fn note(line: &str) {
    // Ignore the error: a closed stderr must not affect the result.
    let _ = sys::stderr().write_all(format!("{}\n", printable(line)).as_bytes());
}

/// Prints a failure on stderr, as one line or as a JSON document. An empty message means that the
/// failure was already reported.
pub(super) fn print_failure(who: &str, failure: &Failure, json: bool) {
    let Failure { code, message, detail, .. } = failure;
    if message.is_empty() {
    } else if json {
        let mut document = detail.clone();
        document.insert("error".to_owned(), message.clone().into());
        document.insert("code".to_owned(), serde_json::json!(code));
        document.insert("exit_code".to_owned(), (*code as u8).into());
        note(&Json::Object(document).to_string());
    } else {
        // If no node answers, it matters whether that is due to the node or to its server.
        let message =
            if *code == Code::Unreachable { message.clone() } else { wording::message(message) };
        note(&format!("{who}{}", with_names(&message)));
    }
}

fn ignore_broken_pipe(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::BrokenPipe { Ok(()) } else { Err(error) }
}

fn cannot_print(error: io::Error) -> Failure {
    Failure::failed(format!("cannot write to standard output: {error}"))
}

/// Counts a key's heads to detect a conflict. Concurrent additions to a counter, or to a set, merge
/// and count as one.
#[derive(Debug, Default)]
struct HeadCounter {
    values: usize,
    adds: bool,
    members: bool,
}

impl HeadCounter {
    fn count(&mut self, version: &VersionDoc) {
        match &version.change[..] {
            "put" => self.values += 1,
            "add" => self.adds = true,
            "set_add" => self.members = true,
            // Deletions do not conflict with anything.
            _ => {}
        }
    }

    fn is_conflict(&self) -> bool {
        self.values + usize::from(self.adds) + usize::from(self.members) > 1
    }
}

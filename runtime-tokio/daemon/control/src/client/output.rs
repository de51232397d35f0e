//! Command output, with the same handling of closed pipes and write errors for every command.
//!
//! Results go to stdout. A reader that closes the pipe early is not an error, but any other write
//! failure, such as a full disk, is. Notes and diagnostics go to stderr, where write failures are
//! ignored. Only a pipe or a file gets the exact bytes: see [`terminal`].

use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use quorate_platform::sys::{self, IsTerminal};
use serde_json::Value as Json;
use tokio::task::spawn_blocking;

use super::table::{Cell, Table};
use super::terminal::{self, Escaping, printable};
use super::text::with_names;
use super::wording;
use crate::protocol::{Code, Failure, Nothing, ReplyType, VersionDoc, WriteKind};

/// Maximum number of rows that are aligned together, so that a long list needs little memory.
const MAX_BUFFERED_ROWS: usize = 1_000;

/// A reply that has a human-readable form.
pub trait Show {
    /// Writes the human-readable form. Notes that scripts should not parse go through
    /// [`Output::print_note`].
    fn show(&self, output: &mut Output) -> io::Result<()>;

    /// Returns the texts in it that are the node's own words, which [`wording`] may change.
    fn messages(&mut self) -> Vec<&mut String> {
        Vec::new()
    }

    /// Records what it means for the exit code. Also called for `--json`.
    fn judge(&self, _output: &mut Output) {}

    /// Returns its place in a watch.
    fn stage(&self) -> Stage {
        Stage::Other
    }
}

/// A reply's place in a watch, for `--once`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// A part of the state at the start.
    Initial,
    /// The end of that state.
    Live,
    /// A change, also in a watch that has no such end.
    Change,
    /// A change if it follows `Live`.
    Other,
}

/// A reply type whose documents all implement [`Show`].
pub trait ShowOneOf {
    fn chosen(&mut self) -> &mut dyn Show;
}

impl<S: Show> ShowOneOf for S {
    fn chosen(&mut self) -> &mut dyn Show {
        self
    }
}

impl Show for Nothing {
    fn show(&self, _: &mut Output) -> io::Result<()> {
        match *self {}
    }
}

/// Prints replies to stdout, as text or JSON, and tracks whether they imply a failure.
#[derive(Debug)]
pub struct Output {
    out: BufWriter<Escaping<sys::Stdout>>,
    /// The rows that have not been written to `out` yet.
    rows: Table,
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
pub enum OutputKind {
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
    pub fn new(json: bool) -> Output {
        let tty = sys::stdout().is_terminal();
        let out = BufWriter::new(terminal::stdout());
        Output {
            out,
            rows: Table::default(),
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
    pub fn end_after_a_change(&mut self) {
        self.once = true;
    }

    /// Counts warnings, and applications that need attention, as failures.
    pub fn set_strict(&mut self) {
        self.strict = true;
    }

    /// Counts an application that could not fail over as a failure.
    pub fn check_failover(&mut self) {
        self.checks_failover = true;
    }

    /// Prefixes application log lines with their timestamps.
    pub fn show_times(&mut self) {
        self.times = true;
    }

    /// Returns whether application log lines are prefixed with timestamps.
    pub fn has_times(&self) -> bool {
        self.times
    }

    /// Ends every value with a newline, as at a terminal.
    pub fn end_lines(&mut self) {
        self.ends_lines = true;
    }

    /// Selects the kind of output for the replies to the next request.
    pub fn begin(&mut self, shows: OutputKind) {
        self.shows = shows;
    }

    /// Returns whether the output is a stream that continues until it is interrupted.
    pub fn streams(&self) -> bool {
        self.shows == OutputKind::Stream
    }

    /// Counts a problem, which makes the command fail once it has printed everything.
    pub fn add_problem(&mut self) {
        self.failed += 1;
    }

    pub fn is_strict(&self) -> bool {
        self.strict
    }

    pub fn checks_failover(&self) -> bool {
        self.checks_failover
    }

    /// Records whether the conditions of a transaction held.
    pub fn set_txn_result(&mut self, succeeded: bool) {
        self.txn_succeeded = succeeded;
    }

    /// Counts a version of a key, in case these are its heads.
    pub fn count_version(&mut self, version: &VersionDoc) {
        self.heads.count(version);
    }

    /// Prints bytes that the node has formatted. Returns `false` if stdout is closed.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<bool, Failure> {
        let written = self.write_all(bytes);
        self.written(written)
    }

    /// Prints one reply. Returns `false` if stdout is closed or no further replies are needed.
    pub fn print(&mut self, mut reply: impl ReplyType + ShowOneOf) -> Result<bool, Failure> {
        let json = self.json.then(|| reply.as_document().to_value());
        self.print_as(json, reply.chosen())
    }

    fn print_as(&mut self, json: Option<Json>, reply: &mut dyn Show) -> Result<bool, Failure> {
        if self.once && !self.is_change(reply.stage()) {
            return Ok(true);
        }
        self.shown += 1;
        reply.judge(self);

        let written = match json {
            Some(document) => writeln!(self, "{document}"),
            None => {
                wording::reword(reply.messages());
                reply.show(self)
            }
        };
        let flushed = match self.shows {
            OutputKind::Stream => written.and_then(|()| self.flush()),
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

    fn is_change(&mut self, stage: Stage) -> bool {
        self.live |= stage == Stage::Live;
        match stage {
            Stage::Initial | Stage::Live => false,
            Stage::Change => true,
            Stage::Other => self.live,
        }
    }

    /// Finishes the output after the last reply. Fails if the replies reported a problem.
    pub fn end(&mut self) -> Result<(), Failure> {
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
    pub fn raw(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = self.write_all(bytes);
        written.or_else(ignore_broken_pipe).map_err(cannot_print)?;
        self.finish()
    }

    /// Returns the kind of output for the current request.
    pub fn shows(&self) -> OutputKind {
        self.shows
    }

    /// Returns the number of the current reply, starting at 1.
    pub fn shown(&self) -> usize {
        self.shown
    }

    /// Returns whether stdout is a terminal.
    pub fn is_terminal(&self) -> bool {
        self.tty
    }

    /// Prints a row of a list: `cells`, aligned with those of the rows next to it, and then `rest`.
    /// After a line break, `rest` may have whole lines of details, which do not end the list as
    /// any other output does.
    pub fn row(&mut self, cells: &[Cell<'_>], rest: &str) -> io::Result<()> {
        if !self.rows.has_columns_of(cells) {
            self.rows.write_to(&mut self.out)?;
        }
        self.rows.push(cells, rest);
        if self.streams() || self.rows.row_count() >= MAX_BUFFERED_ROWS {
            self.flush()?;
        }
        Ok(())
    }

    /// Prints a value, adding a final newline at a terminal or in the shell.
    pub fn value(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)?;
        if self.ends_lines && !bytes.ends_with(b"\n") {
            writeln!(self)?;
        }
        Ok(())
    }

    /// Prints a note about the current reply on stderr, after flushing stdout to preserve the
    /// order.
    pub fn print_note(&mut self, text: &str) -> io::Result<()> {
        self.flush()?;
        note(text);
        Ok(())
    }

    /// Returns whether the output is JSON.
    pub fn is_json(&self) -> bool {
        self.json
    }

    pub fn finish(&mut self) -> Result<(), Failure> {
        self.flush().or_else(ignore_broken_pipe).map_err(cannot_print)
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.rows.write_to(&mut self.out)?;
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.rows.write_to(&mut self.out)?;
        self.out.flush()
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // A command that fails midway still shows the rows that it has. Its own failure is the one
        // to report. `BufWriter` passes them on when it is dropped in turn.
        let _ = self.rows.write_to(&mut self.out);
    }
}

/// Prints a line on stdout, with the same error handling as [`Output`].
pub fn print_line(line: &str) -> Result<(), Failure> {
    let mut out = terminal::stdout();
    let write_result = out.write_all(format!("{line}\n").as_bytes()).and_then(|()| out.flush());
    write_result.or_else(ignore_broken_pipe).map_err(cannot_print)
}

/// Waits until the reader of stdout closes it. Never returns if stdout is a file or a terminal, or
/// cannot be polled.
pub async fn stdout_closed() {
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
pub fn note(line: &str) {
    // Ignore the error: a closed stderr must not affect the result.
    let _ = sys::stderr().write_all(format!("{}\n", printable(line)).as_bytes());
}

/// Prints a failure on stderr, as one line or as a JSON document. An empty message means that the
/// failure was already reported.
pub fn print_failure(who: &str, failure: &Failure, json: bool) {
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

/// Interprets the result of [`Output::row`] for a command that prints rows without a reply.
pub fn check_written(written: io::Result<()>) -> Result<(), Failure> {
    written.or_else(ignore_broken_pipe).map_err(cannot_print)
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
        match version.change {
            WriteKind::Put => self.values += 1,
            WriteKind::Add => self.adds = true,
            WriteKind::SetAdd => self.members = true,
            // Deletions do not conflict with anything.
            WriteKind::Delete | WriteKind::SetRemove => {}
        }
    }

    fn is_conflict(&self) -> bool {
        self.values + usize::from(self.adds) + usize::from(self.members) > 1
    }
}

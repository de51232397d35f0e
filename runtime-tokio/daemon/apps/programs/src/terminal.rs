//! Runs a command on a pseudo-terminal, for `quorate app exec`.
//!
//! This process sits between the command and plain pipes, so nothing else on the way to the user needs to
//! know about terminals. Its input therefore carries the window's size too: `ESCAPE` is followed either by
//! itself, or by `SIZE`, the rows and the columns. The input begins with a size.

use std::ffi::OsString;
use std::io::{self, BufRead, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitCode};
use std::sync::Arc;
use std::thread;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::getpid;
use pty_process::Size;
use pty_process::blocking::Pty;
use quorate_platform::process::{adopt_orphans, descendants, own_executable};

/// The first argument of this process. The command follows.
pub(crate) const ARGUMENT: &str = "--terminal";
/// No UTF-8 text has this byte.
const ESCAPE: u8 = 0xff;
const SIZE: u8 = b'S';
/// Every system has this terminal's description, and the user's own is compatible with it.
const KIND: &str = "xterm";
/// Interval between checks for the command's exit, in milliseconds.
const POLL_INTERVAL_MS: u8 = 100;
/// Maximum output after the command's exit, in bytes. It is more than a terminal buffers.
const MAX_LAST_BYTES: usize = 256 << 10;
/// The status of a command that cannot be executed.
const NOT_EXECUTED: u8 = 127;

/// Returns the words that precede a command on the host, to give it a terminal if it is to have one.
pub(crate) fn prefix(has_terminal: bool) -> Vec<String> {
    let words = [own_executable().display().to_string(), ARGUMENT.to_owned()];
    if has_terminal { words.into() } else { Vec::new() }
}

/// Returns the input that passes `keys` to a command's terminal.
#[must_use]
pub fn encode_keys(keys: &[u8]) -> Vec<u8> {
    let repeated = |key: &u8| std::iter::repeat_n(*key, if *key == ESCAPE { 2 } else { 1 });
    keys.iter().flat_map(repeated).collect()
}

/// Returns the input that sets the size of a command's terminal.
#[must_use]
pub fn encode_size(rows: u16, columns: u16) -> Vec<u8> {
    [[ESCAPE, SIZE], rows.to_be_bytes(), columns.to_be_bytes()].concat()
}

pub(crate) fn run(words: impl Iterator<Item = OsString>) -> ExitCode {
    serve(words).unwrap_or_else(|error| {
        // The exit code also reports this to the caller.
        let _ = writeln!(io::stderr(), "quorate: the command cannot get a terminal: {error}\r");
        ExitCode::from(NOT_EXECUTED)
    })
}

fn serve(mut words: impl Iterator<Item = OsString>) -> io::Result<ExitCode> {
    let program = words.next().ok_or(io::ErrorKind::InvalidInput)?;
    let (terminal, commands_end) = pty_process::blocking::open().map_err(io::Error::other)?;
    let terminal = Arc::new(terminal);
    feed_once(&mut io::stdin().lock(), &terminal)?;
    adopt_orphans()?;
    let command = pty_process::blocking::Command::new(&program).args(words).env("TERM", KIND);
    let mut child = match command.spawn(commands_end) {
        Ok(child) => child,
        Err(pty_process::Error::Io(error)) => {
            let program = program.display();
            return writeln!(io::stderr(), "cannot run `{program}`: {error}\r")
                .map(|()| NOT_EXECUTED.into());
        }
        Err(error) => return Err(io::Error::other(error)),
    };
    let fed = Arc::clone(&terminal);
    // The input ends only when the caller has gone, which stops the command.
    let feed = move || while feed_once(&mut io::stdin().lock(), &fed).is_ok() {};
    thread::Builder::new().spawn(feed)?;
    copy_output(&terminal, &mut child)?;
    let status = child.wait()?;
    // A shell's background jobs have process groups of their own. Any of them may have exited.
    descendants(getpid()).into_iter().for_each(|it| _ = kill(it, Signal::SIGKILL));
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(code.and_then(|it| u8::try_from(it).ok()).unwrap_or(u8::MAX).into())
}

/// Passes on the keys up to the next escape, or else what that escape stands for.
fn feed_once(input: &mut impl BufRead, mut terminal: &Pty) -> io::Result<()> {
    let ready = input.fill_buf()?;
    let length = ready.iter().position(|it| *it == ESCAPE).unwrap_or(ready.len());
    if length > 0 {
        terminal.write_all(&ready[..length])?;
        input.consume(length);
        return Ok(());
    }
    let mut next_pair = || {
        let mut pair = [0; 2];
        input.read_exact(&mut pair).map(|()| pair)
    };
    if next_pair()? != [ESCAPE, SIZE] {
        return terminal.write_all(&[ESCAPE]);
    }
    let rows = u16::from_be_bytes(next_pair()?);
    let columns = u16::from_be_bytes(next_pair()?);
    terminal.resize(Size::new(rows, columns)).map_err(io::Error::other)
}

/// Copies until `child` has exited. A process that it leaves behind may keep the terminal open, and busy.
fn copy_output(mut terminal: &Pty, child: &mut Child) -> io::Result<()> {
    let mut piece = vec![0; 16 << 10];
    let mut last_bytes = 0;
    while last_bytes < MAX_LAST_BYTES {
        let has_exited = child.try_wait()?.is_some();
        let timeout_ms = if has_exited { 0 } else { POLL_INTERVAL_MS };
        match poll(&mut [PollFd::new(terminal.as_fd(), PollFlags::POLLIN)], timeout_ms) {
            Ok(0) if has_exited => break,
            Ok(0) | Err(nix::errno::Errno::EINTR) => continue,
            ready => ready?,
        };
        // Linux reports an error once no process has the terminal open.
        let Ok(length @ 1..) = terminal.read(&mut piece) else { break };
        io::stdout().write_all(&piece[..length])?;
        io::stdout().flush()?;
        last_bytes += if has_exited { length } else { 0 };
    }
    Ok(())
}

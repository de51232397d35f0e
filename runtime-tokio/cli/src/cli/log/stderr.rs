//! Standard error for a node's log. A reader that has stalled must not stop the node, so lines are
//! dropped and counted while a pipe or socket stays full.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock, PoisonError};

use quorate_control::protocol::Failure;
use quorate_platform::sys::{self, IsTerminal};

/// Time for which a write waits for room, unless lines are being dropped already. It is shorter
/// than any election timeout.
const WAIT_MS: u8 = 100;
/// A pipe that has room takes this many bytes without blocking.
const CHUNK_BYTES: usize = 4_096;

/// The number of lines that were dropped since one was last written.
static DROPPED: Mutex<u64> = Mutex::new(0);

/// The files that get each line too.
static COPIES: OnceLock<Vec<File>> = OnceLock::new();

/// Appends the log to `paths` from now on. Only the first call has an effect.
pub(in crate::cli) fn copy_to(paths: &[PathBuf]) -> Result<(), Failure> {
    let open = |path: &PathBuf| {
        let opened = OpenOptions::new().append(true).create(true).mode(0o640).open(path);
        opened.map_err(|error| Failure::usage(format!("cannot log to {}: {error}", path.display())))
    };
    let files = paths.iter().map(open).collect::<Result<_, _>>()?;
    COPIES.get_or_init(|| files);
    Ok(())
}

/// Returns whether the log goes to a terminal, and to no file.
pub(super) fn is_only_terminal() -> bool {
    sys::stderr().is_terminal() && COPIES.get().is_none_or(Vec::is_empty)
}

/// Takes one whole line per write.
#[derive(Clone, Copy)]
pub(super) struct LogWriter {
    pub(super) may_drop: bool,
    /// Formats the warning with the number of dropped lines.
    pub(super) notice: fn(u64) -> String,
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for mut file in COPIES.get().into_iter().flatten() {
            // Standard error still gets the line, and logging this error would recurse.
            let _ = file.write_all(line);
        }
        if !self.may_drop {
            return sys::stderr().write(line);
        }
        let mut dropped = DROPPED.lock().unwrap_or_else(PoisonError::into_inner);
        if *dropped > 0 && try_write((self.notice)(*dropped).as_bytes(), 0)? {
            *dropped = 0;
        }
        if *dropped > 0 || !try_write(line, WAIT_MS)? {
            *dropped += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether all of `line` was written.
fn try_write(line: &[u8], wait_ms: u8) -> io::Result<bool> {
    for chunk in line.chunks(CHUNK_BYTES) {
        if !has_room(wait_ms) {
            return Ok(false);
        }
        sys::stderr().write_all(chunk)?;
    }
    Ok(true)
}

#[cfg(not(madsim))]
fn has_room(wait_ms: u8) -> bool {
    use nix::poll::{PollFd, PollFlags, poll};
    use std::os::fd::AsFd;

    let stderr = sys::stderr();
    // Only a timeout means that it is full. If `poll` fails, the write returns the error.
    poll(&mut [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)], wait_ms) != Ok(0)
}

#[cfg(madsim)]
fn has_room(_: u8) -> bool {
    true
}

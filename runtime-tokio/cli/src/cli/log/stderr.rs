//! Standard error for a node's log. A reader that has stalled must not stop the node, so lines are
//! dropped and counted while a pipe or socket stays full.

use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

use quorate_platform::sys;

/// Time for which a write waits for room, unless lines are being dropped already. It is shorter
/// than any election timeout.
const WAIT_MS: u8 = 100;
/// A pipe that has room takes this many bytes without blocking.
const CHUNK_BYTES: usize = 4_096;

/// The number of lines that were dropped since one was last written.
static DROPPED: Mutex<u64> = Mutex::new(0);

/// Takes one whole line per write.
#[derive(Clone, Copy)]
pub(super) struct LogWriter {
    pub(super) may_drop: bool,
    /// Formats the warning with the number of dropped lines.
    pub(super) notice: fn(u64) -> String,
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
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

//! Standard error for a node's log. A reader or a disk that has stalled must not stop the node, so lines
//! are dropped and counted while a pipe, a socket or the queue for files stays full.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use quorate_control::protocol::Failure;
use quorate_platform::sys::{self, IsTerminal};

use super::queue::Queue;

/// Time for which a write waits for room, unless lines are being dropped already. It is shorter
/// than any election timeout.
const WAIT_MS: u8 = 100;
/// A pipe that has room takes this many bytes without blocking.
const CHUNK_BYTES: usize = 4_096;

/// The number of lines that were dropped since one was last written.
static DROPPED: Mutex<u64> = Mutex::new(0);

/// The lines on their way to a file, if the log goes to one, and the number that did not fit.
static QUEUE: OnceLock<Option<Arc<Queue>>> = OnceLock::new();
static NOT_QUEUED: AtomicU64 = AtomicU64::new(0);
/// Time for which a process that ends waits for them.
const FLUSH_PATIENCE: Duration = Duration::from_secs(1);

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

/// Waits for the lines that are still queued.
pub(in crate::cli) fn flush() {
    if let Some(Some(queue)) = QUEUE.get() {
        queue.flush(FLUSH_PATIENCE);
    }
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
        let Some(queue) = QUEUE.get_or_init(|| self.start_thread()) else {
            return self.write_now(line);
        };
        NOT_QUEUED.fetch_add(u64::from(!queue.push(line)), Ordering::Relaxed);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl LogWriter {
    /// Starts the thread that writes a node's log, if that goes to a file.
    fn start_thread(self) -> Option<Arc<Queue>> {
        let is_file = std::fs::metadata("/dev/stderr").is_ok_and(|it| it.is_file());
        if !self.may_drop || !is_file && COPIES.get().is_none_or(Vec::is_empty) {
            return None;
        }
        let queue = Arc::new(Queue::default());
        let own = Arc::clone(&queue);
        // An error cannot be logged.
        let write = move || loop {
            own.write_next(|line| drop(self.write_now(line)));
            if let count @ 1.. = NOT_QUEUED.swap(0, Ordering::Relaxed) {
                drop(self.write_now((self.notice)(count).as_bytes()));
            }
        };
        std::thread::Builder::new().name("log".to_owned()).spawn(write).ok().map(|_| queue)
    }

    fn write_now(self, line: &[u8]) -> io::Result<usize> {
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

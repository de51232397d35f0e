//! Hands log lines to a thread, because a write to a file on a hung disk cannot time out.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Maximum number of lines that wait for the disk. Further ones are dropped.
const MAX_LINES: usize = 10_000;
/// Time for which a line is waited for, so that the log is normally current when a request returns.
const PATIENCE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Queue {
    /// The first line stays here while it is written.
    lines: Mutex<VecDeque<Vec<u8>>>,
    changed: Condvar,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Vec<u8>>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns false if the line was dropped.
    pub(super) fn push(&self, line: &[u8]) -> bool {
        let mut lines = self.lock();
        let backlog = lines.len();
        if backlog >= MAX_LINES {
            return false;
        }
        lines.push_back(line.to_vec());
        drop(lines);
        self.changed.notify_all();
        if backlog == 0 {
            self.flush(PATIENCE);
        }
        true
    }

    /// Waits until every line is written, for at most `limit`.
    pub(super) fn flush(&self, limit: Duration) {
        drop(self.changed.wait_timeout_while(self.lock(), limit, |lines| !lines.is_empty()));
    }

    /// Waits for a line, and passes it to `write`. Only one thread may call this.
    pub(super) fn write_next(&self, write: impl FnOnce(&[u8])) {
        let lines = self.changed.wait_while(self.lock(), |lines| lines.is_empty());
        let line = std::mem::take(&mut lines.unwrap_or_else(PoisonError::into_inner)[0]);
        write(&line);
        self.lock().pop_front();
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_queued_and_then_dropped_while_a_write_hangs() {
        let queue = Queue::default();
        assert!(queue.push(b"first"));
        queue.write_next(|line| {
            assert_eq!(line, b"first");
            assert!((1..MAX_LINES).all(|_| queue.push(b"later")));
            assert!(!queue.push(b"dropped"));
        });
        assert!(queue.push(b"last"));
        queue.write_next(|line| assert_eq!(line, b"later"));
    }
}

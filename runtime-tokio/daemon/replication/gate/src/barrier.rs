//! Waits for the host's barrier on a thread of its own. The barrier can take as long as an upload, and
//! meanwhile the gate must answer unrelated calls, such as a write of a page's length to a socket.

use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use crate::Flush;
use crate::system::Held;

/// Maximum number of calls that wait for the next barrier. A thread has at most one, and a database has
/// one writer.
const MAX_WAITING: usize = 1_024;

/// The host's function.
#[derive(Clone)]
pub(crate) struct Barrier(pub(crate) Arc<dyn Fn() -> io::Result<()> + Send + Sync>);

impl std::fmt::Debug for Barrier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Barrier")
    }
}

/// What the gate does with a call after its wait.
#[derive(Debug)]
pub(crate) enum Step {
    /// It lets the call proceed. Such a call needs no barrier.
    Pass,
    /// It completes a commit to the database with this index, and releases its frame if that is withheld.
    Write { at: usize, wal: Arc<File>, data: Vec<u8>, offset: u64, withheld: Option<u64> },
    /// It reports an fsync that may complete a commit to these databases.
    Fsync(Range<usize>, Option<Flush>),
}

#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) held: Held,
    /// A file that must be fsynced first.
    pub(crate) unsynced: Option<Arc<File>>,
    pub(crate) step: Step,
}

/// The calls that wait for the barrier. Those that fail it are answered here.
#[derive(Debug)]
pub(crate) struct Queue {
    waiting: SyncSender<Waiting>,
    passed: Arc<Mutex<Vec<Waiting>>>,
    /// Becomes readable when calls have passed.
    bell: UnixStream,
}

impl Queue {
    /// The calling thread must not be behind the gate.
    pub(crate) fn start(barrier: Barrier) -> io::Result<Queue> {
        let (waiting, arrivals) = sync_channel(MAX_WAITING);
        let (bell, mut ringer) = UnixStream::pair()?;
        let passed = Arc::<Mutex<Vec<Waiting>>>::default();
        let results = Arc::clone(&passed);
        thread::Builder::new().name("barrier".to_owned()).spawn(move || {
            while let Ok(first) = arrivals.recv() {
                let batch = std::iter::once(first).chain(arrivals.try_iter().take(MAX_WAITING));
                let batch = pass(batch.collect(), &barrier);
                results.lock().unwrap_or_else(PoisonError::into_inner).extend(batch);
                if ringer.write_all(&[0]).is_err() {
                    return;
                }
            }
        })?;
        Ok(Queue { waiting, passed, bell })
    }

    pub(crate) fn push(&self, call: Waiting) {
        // If the thread is gone, dropping the call fails it.
        drop(self.waiting.send(call));
    }

    pub(crate) fn bell(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }

    /// Returns the calls that have passed. The bell must be readable.
    pub(crate) fn take_passed(&self) -> io::Result<Vec<Waiting>> {
        (&self.bell).read_exact(&mut [0])?;
        Ok(std::mem::take(&mut self.passed.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

/// Returns the calls that may continue. They share one barrier, which begins after all have arrived.
fn pass(batch: Vec<Waiting>, Barrier(barrier): &Barrier) -> Vec<Waiting> {
    let is_needed = batch.iter().any(|call| !matches!(call.step, Step::Pass));
    let outcome = if is_needed { barrier() } else { Ok(()) };
    let settle = |call: Waiting| {
        let synced = call.unsynced.as_ref().map_or(Ok(()), |file| file.sync_data());
        match outcome.as_ref().and(synced.as_ref()) {
            Ok(()) => return Some(call),
            Err(error) => call.held.fail(error),
        }
        None
    };
    batch.into_iter().filter_map(settle).collect()
}

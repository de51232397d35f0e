//! The block device of a primary. Its calls, except for writes, block until the replica has an answer.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_volume::throttle::Sample;
use quorate_volume::{Error, Io, Outcome, Replica, Session};

use crate::answers::Answer;
use crate::host::{Failure, Volume};

/// Why a device has failed a request.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The replica has stopped.
    #[error(transparent)]
    Stopped(#[from] Failure),
    /// This node is no longer the primary.
    #[error("another node has taken over the volume")]
    Fenced,
    /// The request has failed, but others may succeed.
    #[error("a block is damaged, and no replica has supplied it")]
    Unreadable,
    /// A temporary file cannot be read or written.
    #[error("cannot use a temporary file: {0}")]
    Scratch(String),
}

/// What [`serve`](crate::serve) shows as a file.
pub trait Device: Send + Sync + 'static {
    /// Fills `buffer`.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), Refusal>;
    /// Writes all of `data`, after the earlier writes. One that completes a transaction of the file system is
    /// answered once that is durable.
    fn write(&self, offset: u64, data: &[u8], answer: Answer);
    /// Makes a range read as zeros.
    fn discard(&self, range: Range<u64>) -> Result<(), Refusal>;
    /// Fails if the device has failed. It does not wait for the replicas.
    fn check(&self) -> Result<(), Refusal>;
}

/// The time during which at least one request was in progress.
#[derive(Debug, Default)]
struct BusyTime {
    requests: usize,
    /// When the present busy period began. Invariant: `Some` exactly while `requests > 0`.
    since: Option<Instant>,
    /// The sum of the periods that have ended.
    earlier: Duration,
}

/// A request in progress.
struct Busy(Arc<Mutex<BusyTime>>);

impl Busy {
    fn begin(time: &Arc<Mutex<BusyTime>>) -> Busy {
        let mut busy = time.lock().unwrap_or_else(PoisonError::into_inner);
        busy.requests += 1;
        busy.since.get_or_insert_with(Instant::now);
        Busy(Arc::clone(time))
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut busy = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        quorate_machine::invariant!(busy.since.is_some(), "a request is within a busy period");
        busy.requests -= 1;
        if busy.requests == 0 {
            let spent = busy.since.take().map_or(Duration::ZERO, |since| since.elapsed());
            busy.earlier += spent;
        }
    }
}

/// The device of one session of the primary.
#[derive(Debug)]
pub struct Live {
    volume: Volume,
    session: Session,
    busy: Arc<Mutex<BusyTime>>,
}

impl Live {
    /// Returns the device of a session from [`Replica::attach`].
    #[must_use]
    pub fn new(volume: Volume, session: Session) -> Live {
        Live { volume, session, busy: Arc::default() }
    }

    /// Returns for how long the device has kept its users waiting.
    #[must_use]
    pub fn busy_time(&self) -> Duration {
        let busy = self.busy.lock().unwrap_or_else(PoisonError::into_inner);
        busy.earlier + busy.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns what its flushes have done since the last call.
    #[must_use]
    pub fn take_sample(&self) -> Sample {
        self.volume.take_sample()
    }

    /// Makes all writes durable that have been answered.
    pub fn flush(&self) -> Result<(), Refusal> {
        let mut begun = None;
        self.request(|replica, io| {
            if begun.is_none() {
                begun = replica.flush(io, self.session)?;
            }
            Ok(begun.map_or(Outcome::Fenced, |flush| replica.poll_flush(flush)))
        })
    }

    /// Repeats a request until it has an answer.
    fn request(
        &self,
        mut attempt: impl FnMut(&mut Replica, &mut Io<'_>) -> Result<Outcome, Error>,
    ) -> Result<(), Refusal> {
        let _busy = Busy::begin(&self.busy);
        let mut state = self.volume.lock()?;
        loop {
            state = match self.volume.call(&mut state, &mut attempt)? {
                Outcome::Done => return Ok(()),
                Outcome::Wait if state.may_sync() => self.volume.sync(state)?,
                Outcome::Wait => self.volume.wait(state)?,
                Outcome::Unreadable => return Err(Refusal::Unreadable),
                _ => return Err(Refusal::Fenced),
            };
        }
    }
}

impl Device for Live {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), Refusal> {
        self.request(|replica, io| replica.read(io, self.session, offset, buffer))
    }

    fn write(&self, offset: u64, data: &[u8], answer: Answer) {
        let busy = Busy::begin(&self.busy);
        let answer = Box::new(move |has_succeeded| {
            drop(busy);
            answer(has_succeeded);
        });
        // A replica that stops drops its answers, which fails them.
        let _ = self.volume.write((self.session, offset, data), answer);
    }

    fn discard(&self, mut range: Range<u64>) -> Result<(), Refusal> {
        self.request(|replica, io| replica.discard(io, self.session, &mut range))
    }

    fn check(&self) -> Result<(), Refusal> {
        let is_attached = self.volume.lock()?.replica.is_attached(self.session);
        is_attached.then_some(()).ok_or(Refusal::Fenced)
    }
}

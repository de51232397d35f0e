//! The block device of a primary. Its calls block until the replica has an answer.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_volume::ext4::{Journal, Superblock};
use quorate_volume::throttle::Sample;
use quorate_volume::{BLOCK_BYTES, Error, Io, Outcome, Replica, Session};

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
    /// Writes all of `data`.
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), Refusal>;
    /// Makes a range read as zeros.
    fn discard(&self, range: Range<u64>) -> Result<(), Refusal>;
    /// Returns whether a write must be [flushed](Device::flush) before it is answered. It is called once
    /// for each write, in their order.
    fn may_commit(&self, offset: u64, data: &[u8]) -> bool;
    /// Makes all earlier writes durable.
    fn flush(&self) -> Result<(), Refusal>;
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

/// Measures how fast the replicas take the writes.
#[derive(Debug, Default)]
struct Meter {
    /// When the first write since the last flush began, and the bytes since then.
    unflushed: Option<(Instant, u64)>,
    sample: Sample,
}

impl Meter {
    fn on_flushed(&mut self, began: Instant, covered: Option<(Instant, u64)>) {
        let Some((since, bytes)) = covered else { return };
        let waited_us = began.elapsed().as_micros() as u64;
        self.sample.bytes += bytes;
        self.sample.span_us += since.elapsed().as_micros() as u64;
        self.sample.flush_us = Some(self.sample.flush_us.map_or(waited_us, |it| it.min(waited_us)));
    }
}

/// The device of one session of the primary.
#[derive(Debug)]
pub struct Live {
    volume: Volume,
    session: Session,
    busy: Mutex<BusyTime>,
    journal: Mutex<Journal>,
    meter: Mutex<Meter>,
}

impl Live {
    /// Returns the device of a session from [`Replica::attach`].
    #[must_use]
    pub fn new(volume: Volume, session: Session) -> Live {
        Live {
            volume,
            session,
            busy: Mutex::default(),
            journal: Mutex::default(),
            meter: Mutex::default(),
        }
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
        std::mem::take(&mut self.meter().sample)
    }

    fn meter(&self) -> MutexGuard<'_, Meter> {
        self.meter.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note_superblock(&self, offset: u64, data: &[u8]) {
        if offset == 0 && data.len() >= BLOCK_BYTES {
            self.journal().superblock = Superblock::read(data);
        }
    }

    fn flush_all(&self) -> Result<(), Refusal> {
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
        attempt: impl FnMut(&mut Replica, &mut Io<'_>) -> Result<Outcome, Error>,
    ) -> Result<(), Refusal> {
        let busy = || self.busy.lock().unwrap_or_else(PoisonError::into_inner);
        {
            let mut busy = busy();
            busy.requests += 1;
            busy.since.get_or_insert_with(Instant::now);
        }

        let result = self.repeat(attempt);

        let mut busy = busy();
        quorate_machine::invariant!(busy.since.is_some(), "a request is within a busy period");
        busy.requests -= 1;
        if busy.requests == 0 {
            let spent = busy.since.take().map_or(Duration::ZERO, |since| since.elapsed());
            busy.earlier += spent;
        }
        result
    }

    fn repeat(
        &self,
        mut attempt: impl FnMut(&mut Replica, &mut Io<'_>) -> Result<Outcome, Error>,
    ) -> Result<(), Refusal> {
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
        self.request(|replica, io| replica.read(io, self.session, offset, buffer))?;
        self.note_superblock(offset, buffer);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), Refusal> {
        self.meter().unflushed.get_or_insert_with(|| (Instant::now(), 0)).1 += data.len() as u64;
        self.request(|replica, io| replica.write(io, self.session, offset, data))?;
        self.note_superblock(offset, data);
        Ok(())
    }

    fn discard(&self, mut range: Range<u64>) -> Result<(), Refusal> {
        self.request(|replica, io| replica.discard(io, self.session, &mut range))
    }

    fn may_commit(&self, offset: u64, data: &[u8]) -> bool {
        self.journal().may_commit(offset, data)
    }

    fn flush(&self) -> Result<(), Refusal> {
        let began = Instant::now();
        let covered = self.meter().unflushed.take();
        self.flush_all()?;
        self.meter().on_flushed(began, covered);
        Ok(())
    }

    fn check(&self) -> Result<(), Refusal> {
        let is_attached = self.volume.lock()?.replica.is_attached(self.session);
        is_attached.then_some(()).ok_or(Refusal::Fenced)
    }
}

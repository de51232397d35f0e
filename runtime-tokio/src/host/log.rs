//! The host's disk I/O: group commit in two lanes, with concurrent reads.
//!
//! **Lanes.** The codec assigns each record to a lane. Records in the record log of
//! [`storage`](crate::disk::storage) can be read and deleted individually. Records in the
//! [`journal`](crate::disk::journal) become durable fifteen times faster. Each lane has its own positions
//! and its own durable watermark. Each has at most one group in flight, on a blocking thread;
//! records that arrive in the meantime form that lane's next group. A lane with nothing to write
//! delays nothing. Reads apply only to the record log, are batched in the same way, and do not wait
//! for commits. In the background, one thread [checkpoints the WAL into the log's
//! database](Storage::settle), and another compacts the log's file after many records have been
//! deleted.
//!
//! **Ordering of effects.** An effect that must wait for durability is stamped with both lanes'
//! positions when it is emitted. An effect in [`Lane::Store`], the default, waits for both lanes.
//! An effect in [`Lane::Journal`] waits only for the journal, in a separate queue, so that a commit
//! of the record log (1.4 ms or more) never delays a cluster message. This is safe if and only if
//! the effect reveals nothing but the contents of journal records, and its recipient does not
//! depend on effects still waiting in the other queue. A node's cluster protocol meets both
//! conditions:
//!
//! - Its state machine persists only to the journal and never reads the stores. Its only input from
//!   the rest of the node is the set of connected peers, which is not durable state.
//! - Its messages may overtake earlier messages of other protocols to the same peer. Only the
//!   handshake must arrive first. Until it does, the peer ignores cluster messages as if they had
//!   been lost, and lost messages are retransmitted.
//! - Its events are responses to requests and notifications about leaders and registry keys. No
//!   other event refers to these.
//!
//! Order is preserved within each queue.

use std::future::pending;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_cluster::cluster::Seal;
use quorate_machine::Machine;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use crate::disk::journal::Journal;
use crate::disk::storage::{CompactError, Corrupted, Storage, StorageError};
use crate::durations::Durations;
use crate::host::delegate::ReadCallback;
use crate::host::image::IndexSnapshots;
use crate::net::frame::{Lane, LanePositions};

/// Bytes queued in one lane at which the host stops taking input.
const LOG_QUEUE_BYTES: usize = 16 << 20;

/// Number of queued reads at which the host stops taking input.
const MAX_READS: usize = 1024;

/// Number of queued deletions at which the host stops taking input.
const MAX_QUEUED_DELETIONS: usize = 65_536;

/// Maximum number of reads per batch, so that the first read of a long queue does not wait for the
/// last.
const READ_BATCH: usize = 64;

/// Minimum delay before a failed compaction is retried.
const COMPACT_RETRY: Duration = Duration::from_secs(600);

/// Time without writes after which the WAL is checkpointed, however small it is.
const CHECKPOINT_IDLE: Duration = Duration::from_secs(1);

/// Delay before a WAL checkpoint is retried on a full disk.
const CHECKPOINT_RETRY: Duration = Duration::from_secs(10);

/// A read requested by the delegate: the positions and the callback.
type LogRead<M> = (Vec<u64>, ReadCallback<M>);

/// A completed disk operation.
pub(crate) enum Done<M: Machine> {
    /// A group of records was committed, and [`Log::durable`] has advanced.
    Commit { lane: Lane, started_at: Instant, took: Duration },
    /// A batch of reads finished.
    Read(ReadDone<M>),
    /// Background maintenance, for which no effect waits.
    Upkeep,
}

/// The results of a batch of reads.
pub(crate) struct ReadDone<M: Machine> {
    pub(crate) commands: Vec<M::Command>,
    pub(crate) corrupted: Vec<Corrupted>,
}

/// The write queue of one lane.
#[derive(Default)]
struct Queue {
    next: u64,
    durable: u64,
    records: Vec<(u64, Bytes)>,
    bytes: usize,
}

impl Queue {
    fn from(next: u64) -> Queue {
        Queue { next, durable: next, ..Queue::default() }
    }

    fn push(&mut self, record: Vec<u8>) {
        self.bytes += record.len();
        self.records.push((self.next, record.into()));
        self.next += 1;
    }

    fn take(&mut self) -> Vec<(u64, Bytes)> {
        self.bytes = 0;
        mem::take(&mut self.records)
    }
}

/// A group in flight: the position after its last record, and the thread that is writing it.
type InFlight<T> = Option<(u64, JoinHandle<T>)>;

/// The result of appending a group to the journal.
struct Appended {
    journal: Journal,
    result: Result<(), StorageError>,
    started_at: Instant,
    /// Time taken to write and fsync the records, or `None` if the group had none.
    synced: Option<Duration>,
}

/// Schedules the disk operations of one host.
pub(crate) struct Log<M: Machine> {
    storage: Arc<Storage>,
    store: Queue,
    replaced: Vec<(u64, Bytes)>,
    /// Whether the group in flight contains replacements. `forgetting` is the same for deletions.
    replacing: bool,
    forgetting: bool,
    forgotten: Vec<u64>,
    commit: InFlight<(Result<(), StorageError>, Instant, Duration)>,
    /// `None` while an append is in flight, or if the host has no journal.
    journal: Option<Journal>,
    tail: Queue,
    trim: Option<u64>,
    append: InFlight<Appended>,
    reads: Vec<LogRead<M>>,
    reading: Option<JoinHandle<Result<ReadDone<M>, StorageError>>>,
    /// The WAL checkpoint in progress. It returns false if the disk was too full.
    checkpointing: Option<JoinHandle<Result<bool, StorageError>>>,
    checkpoint_at: Option<Instant>,
    checkpoint_not_before: Instant,
    compacting: Option<JoinHandle<Result<(), CompactError>>>,
    compact_from: Instant,
    pub(crate) images: IndexSnapshots,
    pub(crate) commits: u64,
    pub(crate) records: u64,
    pub(crate) groups: u64,
    pub(crate) journaled: u64,
    pub(crate) commit_durations: Durations,
    pub(crate) sync_durations: Durations,
}

impl<M: Machine<Command: Send> + 'static> Log<M> {
    pub(crate) fn new(storage: Storage, journal: Option<Journal>, images: IndexSnapshots) -> Self {
        // The WAL may still have records that could not be checkpointed at startup because the disk
        // was full.
        let settle_at = (!storage.is_settled()).then(Instant::now);
        Self {
            store: Queue::from(storage.next_position()),
            storage: Arc::new(storage),
            replaced: Vec::new(),
            replacing: false,
            forgetting: false,
            forgotten: Vec::new(),
            commit: None,
            tail: Queue::from(journal.as_ref().map_or(0, Journal::next_position)),
            journal,
            trim: None,
            append: None,
            reads: Vec::new(),
            reading: None,
            checkpointing: None,
            checkpoint_at: settle_at,
            checkpoint_not_before: Instant::now(),
            compacting: None,
            compact_from: Instant::now(),
            images,
            commits: 0,
            records: 0,
            groups: 0,
            journaled: 0,
            commit_durations: Durations::default(),
            sync_durations: Durations::default(),
        }
    }

    /// Returns the position of the next record in each lane.
    pub(crate) fn next(&self) -> LanePositions {
        LanePositions { store: self.store.next, journal: self.tail.next }
    }

    /// Returns the positions below which all records are durable.
    pub(crate) fn durable(&self) -> LanePositions {
        LanePositions { store: self.store.durable, journal: self.tail.durable }
    }

    /// Queues a record for writing.
    pub(crate) fn push(&mut self, lane: Lane, record: Vec<u8>) {
        match lane {
            Lane::Store => {
                self.images.on_log_growth(record.len());
                self.store.push(record);
            }
            Lane::Journal => {
                let has_journal = self.journal.is_some() || self.append.is_some();
                assert!(has_journal, "got a journal record on a host that has no journal");
                self.tail.push(record);
            }
        }
    }

    /// Queues a replacement for the record at `position`. It is applied before any deletions queued
    /// later.
    pub(crate) fn replace(&mut self, position: u64, record: Vec<u8>) {
        self.replaced.push((position, record.into()));
    }

    /// Returns whether a replacement is not durable yet. A replacement has no position for an
    /// effect to wait on, so all effects emitted after it are held back until it commits.
    pub(crate) fn is_replacing(&self) -> bool {
        self.replacing || !self.replaced.is_empty()
    }

    /// Queues the deletion of a record.
    pub(crate) fn forget(&mut self, position: u64) {
        self.forgotten.push(position);
    }

    /// Queues the deletion of the journal segments that lie entirely below `before`. It runs after
    /// all records queued earlier are durable.
    pub(crate) fn trim(&mut self, before: u64) {
        self.trim = self.trim.max(Some(before));
    }

    /// Queues a read.
    pub(crate) fn read(&mut self, positions: Vec<u64>, then: ReadCallback<M>) {
        self.reads.push((positions, then));
    }

    /// Returns whether the disk has fallen so far behind that the host must stop taking input.
    pub(crate) fn is_full(&self) -> bool {
        self.store.bytes >= LOG_QUEUE_BYTES
            || self.tail.bytes >= LOG_QUEUE_BYTES
            || self.forgotten.len() >= MAX_QUEUED_DELETIONS
            || self.reads.len() >= MAX_READS
    }

    /// Starts the queued writes in each lane that has no group in flight, and likewise queued reads
    /// and due maintenance. `seal` summarizes all journal records, including the queued ones.
    pub(crate) fn start(&mut self, seal: &mut dyn FnMut() -> Option<Seal>) {
        self.start_append(seal);
        if self.commit.is_none() && self.has_changes() {
            let batch = self.store.take();
            let (replaced, forgotten) =
                (mem::take(&mut self.replaced), mem::take(&mut self.forgotten));
            (self.replacing, self.forgetting) = (!replaced.is_empty(), !forgotten.is_empty());
            self.commits += 1;
            self.records += batch.len() as u64;
            let storage = Arc::clone(&self.storage);
            let commit = spawn_blocking(move || {
                let started_at = Instant::now();
                (storage.change(&batch, &replaced, &forgotten), started_at, started_at.elapsed())
            });
            self.commit = Some((self.store.next, commit));
        }
        if self.reading.is_none() && !self.reads.is_empty() {
            let reads: Vec<_> = self.reads.drain(..self.reads.len().min(READ_BATCH)).collect();
            let storage = Arc::clone(&self.storage);
            self.reading = Some(spawn_blocking(move || read(&storage, reads)));
        }
        self.start_checkpoint();
        self.start_snapshot();
        self.start_compaction();
    }

    /// Starts a WAL checkpoint if one is due.
    fn start_checkpoint(&mut self) {
        let now = Instant::now();
        let due = self.checkpoint_at.is_some_and(|at| at <= now) || self.storage.is_behind();
        if self.checkpointing.is_some() || !due {
            return;
        }
        self.checkpoint_at = Some(self.checkpoint_not_before).filter(|from| *from > now);
        if self.checkpoint_at.is_some() {
            return;
        }
        let storage = Arc::clone(&self.storage);
        self.checkpointing = Some(spawn_blocking(move || {
            let has_room = storage.has_room();
            if has_room { storage.settle_slowly().map(|()| true) } else { Ok(false) }
        }));
    }

    /// Writes the pending index snapshot once its records are durable. Waits for pending deletions
    /// too: the snapshot treats those records as gone, so nothing would delete them again after a
    /// crash.
    fn start_snapshot(&mut self) {
        if !self.forgetting && self.forgotten.is_empty() {
            self.images.start(self.store.durable);
        }
    }

    /// Starts compacting the log's file if that would free enough space and no deletions are
    /// queued.
    fn start_compaction(&mut self) {
        let worth = self.storage.is_loose() && self.forgotten.is_empty();
        if worth && self.compacting.is_none() && Instant::now() >= self.compact_from {
            let storage = Arc::clone(&self.storage);
            self.compacting = Some(spawn_blocking(move || storage.compact()));
        }
    }

    fn has_changes(&self) -> bool {
        !(self.store.records.is_empty() && self.replaced.is_empty() && self.forgotten.is_empty())
    }

    fn start_append(&mut self, seal: &mut dyn FnMut() -> Option<Seal>) {
        if self.tail.records.is_empty() && self.trim.is_none() {
            return;
        }
        let Some(mut journal) = self.journal.take() else { return };
        let (batch, trim) = (self.tail.take(), self.trim.take());
        let seal = if batch.is_empty() { None } else { seal() };
        self.groups += 1;
        self.journaled += batch.len() as u64;
        let append = spawn_blocking(move || {
            let started_at = Instant::now();
            let appended = journal.append_sealed(&batch, seal);
            let synced = (!batch.is_empty()).then(|| started_at.elapsed());
            let trimmed = match trim {
                Some(before) if appended.is_ok() => journal.trim(before),
                _ => Ok(()),
            };
            Appended { journal, result: appended.and(trimmed), started_at, synced }
        });
        self.append = Some((self.tail.next, append));
    }

    /// Returns whether no writes are queued or in flight.
    pub(crate) fn is_flushed(&self) -> bool {
        self.commit.is_none()
            && self.append.is_none()
            && self.store.records.is_empty()
            && self.tail.records.is_empty()
            && self.replaced.is_empty()
            && self.forgotten.is_empty()
    }

    /// Waits for an operation in flight to complete, or forever if there is none. Cancel safe.
    pub(crate) async fn done(&mut self) -> Result<Done<M>, StorageError> {
        tokio::select! {
            biased;
            (end, Appended { journal, result, started_at, synced }) = group_finished(&mut self.append) => {
                self.append = None;
                synced.into_iter().for_each(|took| self.sync_durations.add(took));
                self.journal = Some(journal);
                result?;
                self.tail.durable = end;
                Ok(Done::Commit { lane: Lane::Journal, started_at, took: synced.unwrap_or_default() })
            }
            (end, (result, started_at, took)) = group_finished(&mut self.commit) => {
                self.commit = None;
                self.commit_durations.add(took);
                result?;
                (self.replacing, self.forgetting) = (false, false);
                self.store.durable = end;
                let lacking = !self.storage.is_settled();
                self.checkpoint_at = lacking.then(|| Instant::now() + CHECKPOINT_IDLE);
                Ok(Done::Commit { lane: Lane::Store, started_at, took })
            }
            result = finished(&mut self.reading) => {
                self.reading = None;
                result.map(Done::Read)
            }
            result = finished(&mut self.checkpointing) => {
                self.checkpointing = None;
                if !result? {
                    self.checkpoint_not_before = Instant::now() + CHECKPOINT_RETRY;
                    self.checkpoint_at = Some(self.checkpoint_not_before);
                }
                Ok(Done::Upkeep)
            }
            () = due(self.checkpoint_at), if self.checkpointing.is_none() => Ok(Done::Upkeep),
            result = finished(self.images.drawing()) => {
                self.images.on_written(&result);
                if let Err(error) = result {
                    debug!(%error, "cannot write the index snapshot: the next startup will replay more of the log");
                }
                Ok(Done::Upkeep)
            }
            result = finished(&mut self.compacting) => {
                self.compacting = None;
                match result {
                    Ok(()) => info!("compacted the record log"),
                    Err(CompactError::Closing) => {}
                    Err(error) => {
                        warn!(%error, "cannot compact the record log; will retry");
                        self.compact_from = Instant::now() + COMPACT_RETRY;
                    }
                }
                Ok(Done::Upkeep)
            }
        }
    }

    /// Waits for all disk threads to finish. Operations that are still queued are discarded.
    pub(crate) async fn close(mut self) {
        self.storage.stop_compacting();
        self.checkpoint_at = None;
        self.start_snapshot();
        while self.is_busy() {
            if let Err(error) = self.done().await {
                debug!(%error, "disk error during shutdown");
            }
        }
        if let Some(Err(error)) = self.journal.take().map(Journal::close) {
            warn!(%error, "cannot record that the journal was closed: the next start treats it as after a crash");
        }
    }

    fn is_busy(&self) -> bool {
        let written = self.commit.is_some() || self.append.is_some();
        let is_maintaining = self.checkpointing.is_some() || self.compacting.is_some();
        written || is_maintaining || self.reading.is_some() || self.images.is_writing()
    }
}

/// Performs a batch of reads. A deleted record yields `None`, and a corrupt one yields empty bytes.
fn read<M: Machine>(
    storage: &Storage,
    reads: Vec<LogRead<M>>,
) -> Result<ReadDone<M>, StorageError> {
    let mut done = ReadDone { commands: Vec::new(), corrupted: Vec::new() };
    for (positions, then) in reads {
        let mut bodies = Vec::with_capacity(positions.len());
        for found in storage.read(&positions)? {
            let damaged = |report| {
                done.corrupted.push(report);
                Bytes::new()
            };
            bodies.push(found.map(|checked| checked.unwrap_or_else(damaged)));
        }
        done.commands.extend(then(bodies));
    }
    Ok(done)
}

async fn due(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => pending().await,
    }
}

async fn group_finished<T>(flight: &mut InFlight<T>) -> (u64, T) {
    match flight {
        Some((end, thread)) => (*end, finished_thread(thread).await),
        None => pending().await,
    }
}

async fn finished<T>(thread: &mut Option<JoinHandle<T>>) -> T {
    match thread {
        Some(thread) => finished_thread(thread).await,
        None => pending().await,
    }
}

/// Returns the result of a blocking thread. A panic in the thread propagates to the host.
async fn finished_thread<T>(thread: &mut JoinHandle<T>) -> T {
    thread.await.unwrap_or_else(|error| panic!("a disk thread ended unexpectedly: {error}"))
}

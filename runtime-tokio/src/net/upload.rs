//! The process-wide upload rate limiter. Every connection waits here for its write slot. A
//! [state machine](quorate_mesh::mux::upload) decides which connection goes next and how much it
//! may write.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};
use quorate_mesh::mux::upload::{self, ConnectionId, WriteSlot};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use crate::task;

/// Time after which an unclaimed slot is revoked, since the connection may have abandoned its
/// write.
const SLOT_TIMEOUT: Duration = Duration::from_millis(500);

/// A rate limit shared by all connections that are [registered](Self::register) with it. Clones share
/// it.
#[derive(Clone)]
pub(crate) struct UploadLimiter(Arc<LimiterShared>);

struct LimiterShared {
    state: Mutex<UploadState>,
    bytes_per_s: u64,
    began: Instant,
    /// Notified when the timer's deadline may have changed.
    deadline_changed: Arc<Notify>,
    timer: OnceLock<AbortOnDropHandle<()>>,
}

struct UploadState {
    machine: upload::Upload,
    waiting: SortedMap<ConnectionId, Waker>,
    /// The slot that was offered but not yet claimed, and when it was offered.
    offered: Option<(WriteSlot, Instant)>,
    /// Counter from which connection IDs are assigned.
    count: u64,
    /// Since when a connection has been waiting although none is writing.
    throttled_since: Option<Instant>,
    /// The total of such periods that have ended.
    throttled: Duration,
}

/// One connection's handle in the upload limiter.
pub(crate) struct UploadHandle {
    upload: UploadLimiter,
    connection: ConnectionId,
}

impl UploadLimiter {
    /// Creates a limiter with a total rate of `bytes_per_s`.
    pub(crate) fn new(bytes_per_s: u64) -> UploadLimiter {
        let machine = upload::Upload::new(bytes_per_s);
        let state = UploadState {
            machine,
            waiting: SortedMap::new(),
            offered: None,
            count: 0,
            throttled_since: None,
            throttled: Duration::ZERO,
        };
        let (deadline_changed, timer) = (Arc::default(), OnceLock::new());
        UploadLimiter(Arc::new(LimiterShared {
            state: Mutex::new(state),
            bytes_per_s: bytes_per_s.max(upload::MIN_BYTES_PER_S),
            began: Instant::now(),
            deadline_changed,
            timer,
        }))
    }

    /// Returns the limit, in bytes per second.
    pub(crate) fn bytes_per_s(&self) -> u64 {
        self.0.bytes_per_s
    }

    /// Returns the total time during which the limit has held data back.
    pub(crate) fn throttled(&self) -> Duration {
        let state = self.0.lock();
        state.throttled + state.throttled_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Registers a connection to `peer`.
    pub(crate) fn register(&self, peer: NodeId) -> UploadHandle {
        self.0.timer.get_or_init(|| {
            let timer = run_timer(Arc::downgrade(&self.0), Arc::clone(&self.0.deadline_changed));
            AbortOnDropHandle::new(task::spawn(timer))
        });
        let mut state = self.0.lock();
        state.count += 1;
        UploadHandle { upload: self.clone(), connection: (peer, state.count) }
    }
}

impl LimiterShared {
    fn lock(&self) -> MutexGuard<'_, UploadState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Time {
        Time::ZERO.after_us(u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// Offers the next slot, if one is due.
    fn offer(&self, state: &mut UploadState) {
        if let Some(slot) = state.machine.next(self.now()) {
            state.offered = Some((slot, Instant::now()));
            state.waiting.remove(&slot.connection).into_iter().for_each(Waker::wake);
        }
        if state.machine.deadline().is_some() {
            state.throttled_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = state.throttled_since.take() {
            state.throttled += since.elapsed();
        }
    }

    /// Reschedules after a connection has joined or left the queue: offers the next slot and wakes
    /// the timer.
    fn reschedule(&self, state: &mut UploadState) {
        self.offer(state);
        self.deadline_changed.notify_one();
    }

    /// Returns the next time at which the limiter must act if no new request arrives.
    fn deadline(&self, state: &UploadState) -> Option<Instant> {
        let due = |at: Time| self.began + Duration::from_micros(at.since_us(Time::ZERO));
        let offered = state.offered.map(|(_, since)| since + SLOT_TIMEOUT);
        offered.or(state.machine.deadline().map(due))
    }
}

/// The timer task: offers slots and revokes unclaimed ones, until the limiter is dropped.
async fn run_timer(shared: Weak<LimiterShared>, deadline_changed: Arc<Notify>) {
    while let Some(shared) = shared.upgrade() {
        let deadline = {
            let mut state = shared.lock();
            if let Some((slot, since)) = state.offered
                && since.elapsed() >= SLOT_TIMEOUT
            {
                state.offered = None;
                state.machine.remove(slot.connection);
            }
            shared.offer(&mut state);
            shared.deadline(&state)
        };
        drop(shared);
        match deadline {
            Some(deadline) => tokio::select! {
                () = sleep_until(deadline) => {}
                () = deadline_changed.notified() => {}
            },
            None => deadline_changed.notified().await,
        }
    }
}

impl UploadHandle {
    /// Polls for a slot to write data of the given classes. The caller must then immediately report
    /// how much it [wrote](Self::wrote).
    pub(crate) fn poll_slot(&self, classes: [bool; 3], cx: &Context<'_>) -> Poll<WriteSlot> {
        let shared = &self.upload.0;
        let mut state = shared.lock();
        if state.offered.is_none_or(|(slot, _)| slot.connection != self.connection) {
            state.machine.request(self.connection, classes);
            state.waiting.insert(self.connection, cx.waker().clone());
            shared.reschedule(&mut state);
        }
        match state.offered.take_if(|(slot, _)| slot.connection == self.connection) {
            Some((slot, _)) => {
                state.waiting.remove(&self.connection);
                Poll::Ready(slot)
            }
            None => Poll::Pending,
        }
    }

    /// Ends the slot, and reports the number of bytes written.
    pub(crate) fn wrote(&self, bytes: usize) {
        let mut state = self.upload.0.lock();
        state.machine.wrote(bytes as u64, self.upload.0.now());
        self.upload.0.reschedule(&mut state);
    }

    /// Leaves the queue, because there is nothing to write.
    pub(crate) fn leave_queue(&self) {
        let mut state = self.upload.0.lock();
        state.waiting.remove(&self.connection);
        state.offered.take_if(|(slot, _)| slot.connection == self.connection);
        state.machine.remove(self.connection);
        self.upload.0.reschedule(&mut state);
    }
}

impl Drop for UploadHandle {
    fn drop(&mut self) {
        self.leave_queue();
    }
}

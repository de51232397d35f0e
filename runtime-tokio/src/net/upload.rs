//! The process-wide upload rate limiter. Every connection waits here for its turn to write. A
//! [state machine](quorate_mesh::mux::upload) decides which connection goes next and how much it
//! may write.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};
use quorate_mesh::mux::upload::{self, LineId, Turn};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use crate::task;

/// Time after which an unclaimed turn is revoked, since the connection may have abandoned its
/// write.
const TURN_TIMEOUT: Duration = Duration::from_millis(500);

/// A rate limit shared by all connections that are [registered](Self::place) with it. Clones share
/// it.
#[derive(Clone)]
pub(crate) struct UploadLimiter(Arc<LimiterShared>);

struct LimiterShared {
    state: Mutex<UploadState>,
    bytes_per_s: u64,
    began: Instant,
    /// Notified when the timer's deadline may have changed.
    bell: Arc<Notify>,
    timer: OnceLock<AbortOnDropHandle<()>>,
}

struct UploadState {
    machine: upload::Upload,
    waiting: SortedMap<LineId, Waker>,
    /// The turn that was offered but not yet claimed, and when it was offered.
    offered: Option<(Turn, Instant)>,
    /// Counter from which connection IDs are assigned.
    count: u64,
    /// Since when a connection has been waiting although none is writing.
    throttled_since: Option<Instant>,
    /// The total of such periods that have ended.
    throttled: Duration,
}

/// One connection's handle in the upload limiter.
pub(crate) struct UploadSlot {
    upload: UploadLimiter,
    line: LineId,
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
        let (bell, timer) = (Arc::default(), OnceLock::new());
        UploadLimiter(Arc::new(LimiterShared {
            state: Mutex::new(state),
            bytes_per_s: bytes_per_s.max(upload::LEAST_BYTES_PER_S),
            began: Instant::now(),
            bell,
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
    pub(crate) fn place(&self, peer: NodeId) -> UploadSlot {
        self.0.timer.get_or_init(|| {
            let timer = run_timer(Arc::downgrade(&self.0), Arc::clone(&self.0.bell));
            AbortOnDropHandle::new(task::spawn(timer))
        });
        let mut state = self.0.lock();
        state.count += 1;
        UploadSlot { upload: self.clone(), line: (peer, state.count) }
    }
}

impl LimiterShared {
    fn lock(&self) -> MutexGuard<'_, UploadState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Time {
        Time::ZERO.after_us(u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// Offers the next turn, if one is due.
    fn offer(&self, state: &mut UploadState) {
        if let Some(turn) = state.machine.next(self.now()) {
            state.offered = Some((turn, Instant::now()));
            state.waiting.remove(&turn.line).into_iter().for_each(Waker::wake);
        }
        if state.machine.deadline().is_some() {
            state.throttled_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = state.throttled_since.take() {
            state.throttled += since.elapsed();
        }
    }

    /// Reschedules after a connection has joined or left the queue: offers the next turn and wakes
    /// the timer.
    fn reschedule(&self, state: &mut UploadState) {
        self.offer(state);
        self.bell.notify_one();
    }

    /// Returns the next time at which the limiter must act if no new request arrives.
    fn deadline(&self, state: &UploadState) -> Option<Instant> {
        let due = |at: Time| self.began + Duration::from_micros(at.since_us(Time::ZERO));
        let offered = state.offered.map(|(_, since)| since + TURN_TIMEOUT);
        offered.or(state.machine.deadline().map(due))
    }
}

/// The timer task: offers turns and revokes unclaimed ones, until the limiter is dropped.
async fn run_timer(shared: Weak<LimiterShared>, bell: Arc<Notify>) {
    while let Some(shared) = shared.upgrade() {
        let deadline = {
            let mut state = shared.lock();
            if let Some((turn, since)) = state.offered
                && since.elapsed() >= TURN_TIMEOUT
            {
                state.offered = None;
                state.machine.leave(turn.line);
            }
            shared.offer(&mut state);
            shared.deadline(&state)
        };
        drop(shared);
        match deadline {
            Some(deadline) => tokio::select! {
                () = sleep_until(deadline) => {}
                () = bell.notified() => {}
            },
            None => bell.notified().await,
        }
    }
}

impl UploadSlot {
    /// Polls for a turn to write data of the given classes. The caller must then immediately report
    /// how much it [wrote](Self::wrote).
    pub(crate) fn poll_turn(&self, classes: [bool; 3], cx: &Context<'_>) -> Poll<Turn> {
        let shared = &self.upload.0;
        let mut state = shared.lock();
        if state.offered.is_none_or(|(turn, _)| turn.line != self.line) {
            state.machine.ask(self.line, classes);
            state.waiting.insert(self.line, cx.waker().clone());
            shared.reschedule(&mut state);
        }
        match state.offered.take_if(|(turn, _)| turn.line == self.line) {
            Some((turn, _)) => {
                state.waiting.remove(&self.line);
                Poll::Ready(turn)
            }
            None => Poll::Pending,
        }
    }

    /// Ends the turn, and reports the number of bytes written.
    pub(crate) fn wrote(&self, bytes: usize) {
        let mut state = self.upload.0.lock();
        state.machine.wrote(bytes as u64, self.upload.0.now());
        self.upload.0.reschedule(&mut state);
    }

    /// Leaves the queue, because there is nothing to write.
    pub(crate) fn leave_queue(&self) {
        let mut state = self.upload.0.lock();
        state.waiting.remove(&self.line);
        state.offered.take_if(|(turn, _)| turn.line == self.line);
        state.machine.leave(self.line);
        self.upload.0.reschedule(&mut state);
    }
}

impl Drop for UploadSlot {
    fn drop(&mut self) {
        self.leave_queue();
    }
}

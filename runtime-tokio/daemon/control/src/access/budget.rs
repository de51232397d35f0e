//! The memory that the requests and responses of all network listeners may occupy together.
//!
//! Past it, a request is refused at once: one that waited would keep its buffers. Large requests and
//! those without a token get only a part, so that they cannot crowd out the others. So do responses,
//! whose clients may have stopped reading. Such a client is disconnected when its memory is needed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::connections::Connection;

/// The budget is the machine's memory divided by this number, within the bounds that follow.
const MEMORY_DIVISOR: u64 = 8;
/// The largest request fits into the part for large ones.
const MIN_BYTES: u64 = 64 << 20;
const MAX_BYTES: u64 = 2 << 30;
/// A larger reservation counts as large.
const SMALL_BYTES: usize = 256 << 10;
/// A response that is no longer fits into a connection's own buffers.
pub const UNCOUNTED_RESPONSE_BYTES: usize = 16 << 10;
/// Time after which an unread response gives way to other requests.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

static BUDGET: LazyLock<Budget> = LazyLock::new(|| {
    let memory = quorate_platform::limits::memory_bytes().unwrap_or(u64::MAX);
    let limit = (memory / MEMORY_DIVISOR).clamp(MIN_BYTES, MAX_BYTES);
    Budget::new(usize::try_from(limit).unwrap_or(usize::MAX))
});

#[derive(Debug)]
struct Budget {
    limit: usize,
    used: AtomicUsize,
    /// The responses that wait to be read, oldest first, each with what closes its connection.
    unread: Mutex<BTreeMap<u64, (Instant, CancellationToken)>>,
    last_response: AtomicU64,
}

impl Budget {
    const fn new(limit: usize) -> Budget {
        Budget {
            limit,
            used: AtomicUsize::new(0),
            unread: Mutex::new(BTreeMap::new()),
            last_response: AtomicU64::new(0),
        }
    }

    fn unread(&self) -> MutexGuard<'_, BTreeMap<u64, (Instant, CancellationToken)>> {
        self.unread.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn disconnect_stalled(&self) {
        let mut unread = self.unread();
        let mut responses = 0;
        while let Some(oldest) = unread.first_entry()
            && oldest.get().0.elapsed() >= STALL_TIMEOUT
        {
            oldest.remove().1.cancel();
            responses += 1;
        }
        if responses > 0 {
            warn!(responses, "memory is short: disconnected clients that do not read responses");
        }
    }
}

/// What a reservation is for.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    Request {
        is_authenticated: bool,
    },
    /// With its key in [`Budget::unread`].
    Response(u64),
}

/// Returns the size of the budget, in bytes.
#[must_use]
pub fn limit_bytes() -> usize {
    BUDGET.limit
}

/// Returns the part of the budget that is in use, in bytes.
#[must_use]
pub fn used_bytes() -> usize {
    BUDGET.used.load(Ordering::Relaxed)
}

/// The budget has no room for a reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exhausted;

impl fmt::Display for Exhausted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the requests in progress have used up their {} MiB of the node's memory: retry, or \
             send or read less at once",
            limit_bytes() >> 20
        )
    }
}

impl std::error::Error for Exhausted {}

/// A part of the budget, which is returned when this is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: &'static Budget,
    bytes: usize,
    purpose: Purpose,
}

impl Reservation {
    /// Returns an empty reservation.
    #[must_use]
    pub fn new(is_authenticated: bool) -> Reservation {
        Reservation { budget: &BUDGET, bytes: 0, purpose: Purpose::Request { is_authenticated } }
    }

    /// Reserves memory for a response that waits to be read from `connection`.
    pub fn for_response(
        bytes: usize,
        connection: Option<&Connection>,
    ) -> Result<Reservation, Exhausted> {
        Reservation::for_response_in(&BUDGET, bytes, connection.map(Connection::closer))
    }

    fn for_response_in(
        budget: &'static Budget,
        bytes: usize,
        closer: Option<CancellationToken>,
    ) -> Result<Reservation, Exhausted> {
        let id = budget.last_response.fetch_add(1, Ordering::Relaxed);
        let mut reservation = Reservation { budget, bytes: 0, purpose: Purpose::Response(id) };
        reservation.resize(bytes)?;
        budget.unread().extend(closer.map(|closer| (id, (Instant::now(), closer))));
        Ok(reservation)
    }

    /// Changes the reservation's size. Shrinking always succeeds.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        let Budget { limit, used, .. } = self.budget;
        if let Some(more) = bytes.checked_sub(self.bytes).filter(|more| *more > 0) {
            let limit = match self.purpose {
                // What is left for large requests holds the largest write to the registry.
                Purpose::Response(_) => limit / 8 * 5,
                // Above the limit for large requests, so that those cannot block logins.
                Purpose::Request { is_authenticated: false } => limit / 8 * 7,
                Purpose::Request { .. } if bytes <= SMALL_BYTES => *limit,
                Purpose::Request { .. } => limit / 4 * 3,
            };
            let add = |used: usize| used.checked_add(more).filter(|sum| *sum <= limit);
            if used.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_err() {
                self.budget.disconnect_stalled();
                return Err(Exhausted);
            }
        } else {
            used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
        if let Purpose::Response(id) = self.purpose {
            self.budget.unread().remove(&id);
        }
    }
}

/// Counts a part of a response against the budget until it has been sent.
pub fn hold(bytes: Bytes, connection: Option<&Connection>) -> Result<Bytes, Exhausted> {
    struct Held(Bytes, #[expect(dead_code, reason = "it is only dropped")] Reservation);
    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    if bytes.len() <= UNCOUNTED_RESPONSE_BYTES {
        return Ok(bytes);
    }
    // A buffer that has grown may have twice the capacity.
    let reservation = Reservation::for_response(2 * bytes.len(), connection)?;
    Ok(Bytes::from_owner(Held(bytes, reservation)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_and_anonymous_requests_leave_room_for_small_ones() {
        static OWN: Budget = Budget::new(8 << 20);
        let fill = |bytes, is_authenticated| -> Vec<Reservation> {
            let next = || {
                let purpose = Purpose::Request { is_authenticated };
                let mut reservation = Reservation { budget: &OWN, bytes: 0, purpose };
                reservation.resize(bytes).ok().map(|()| reservation)
            };
            std::iter::from_fn(next).collect()
        };
        let mut all = [fill(1 << 20, true), fill(SMALL_BYTES, false), fill(SMALL_BYTES, true)];
        assert_eq!(all.each_ref().map(Vec::len), [6, 4, 4]);
        assert_eq!(all[0][0].resize(1), Ok(()));
        drop(all);
        assert_eq!(OWN.used.load(Ordering::Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn unread_responses_leave_room_for_writes_and_give_way_once_stalled() {
        static OWN: Budget = Budget::new(8 << 20);
        let respond = |mib: usize, closer: &CancellationToken| {
            Reservation::for_response_in(&OWN, mib << 20, Some(closer.clone()))
        };
        let [stalled, reading] = [(); 2].map(|()| CancellationToken::new());
        let _unread = respond(4, &stalled).unwrap();
        assert!(respond(2, &reading).is_err() && !stalled.is_cancelled());
        tokio::time::advance(STALL_TIMEOUT).await;
        let _recent = respond(1, &reading).unwrap();
        let purpose = Purpose::Request { is_authenticated: true };
        assert_eq!(Reservation { budget: &OWN, bytes: 0, purpose }.resize(1 << 20), Ok(()));
        assert!(!stalled.is_cancelled(), "a slow client stays while there is room");
        assert!(respond(1, &reading).is_err());
        assert!(stalled.is_cancelled() && !reading.is_cancelled());
    }
}

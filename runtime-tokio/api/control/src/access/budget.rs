//! The memory that the requests and responses of all network listeners may occupy together.
//!
//! Past it, a request is refused at once: one that waited would keep its buffers. Large requests and
//! those without a token get only a part, so that they cannot crowd out the others.

use std::fmt;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// The budget is the machine's memory divided by this number, within the bounds that follow.
const MEMORY_DIVISOR: u64 = 8;
/// The largest request fits into the part for large ones.
const MIN_BYTES: u64 = 64 << 20;
const MAX_BYTES: u64 = 2 << 30;
/// A larger reservation counts as large.
const SMALL_BYTES: usize = 256 << 10;
/// A response that is no longer fits into a connection's own buffers.
pub const UNCOUNTED_RESPONSE_BYTES: usize = 16 << 10;

static BUDGET: LazyLock<Budget> = LazyLock::new(|| {
    let memory = quorate_platform::limits::memory_bytes().unwrap_or(u64::MAX);
    let limit = (memory / MEMORY_DIVISOR).clamp(MIN_BYTES, MAX_BYTES);
    Budget { limit: usize::try_from(limit).unwrap_or(usize::MAX), used: AtomicUsize::new(0) }
});

#[derive(Debug)]
struct Budget {
    limit: usize,
    used: AtomicUsize,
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
    is_authenticated: bool,
}

impl Reservation {
    /// Returns an empty reservation.
    #[must_use]
    pub fn new(is_authenticated: bool) -> Reservation {
        Reservation { budget: &BUDGET, bytes: 0, is_authenticated }
    }

    /// Changes the reservation's size. Shrinking always succeeds.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        let Budget { limit, used } = self.budget;
        if let Some(more) = bytes.checked_sub(self.bytes).filter(|more| *more > 0) {
            let limit = match self.is_authenticated {
                true if bytes <= SMALL_BYTES => *limit,
                true => limit / 4 * 3,
                // Above the limit for large requests, so that those cannot block logins.
                false => limit / 8 * 7,
            };
            let add = |used: usize| used.checked_add(more).filter(|sum| *sum <= limit);
            used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).map_err(|_| Exhausted)?;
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
    }
}

/// Counts a part of a response against the budget until it has been sent.
pub fn hold(bytes: Bytes) -> Result<Bytes, Exhausted> {
    struct Held(Bytes, #[expect(dead_code, reason = "it is only dropped")] Reservation);
    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    if bytes.len() <= UNCOUNTED_RESPONSE_BYTES {
        return Ok(bytes);
    }
    let mut reservation = Reservation::new(true);
    // A buffer that has grown may have twice the capacity.
    reservation.resize(2 * bytes.len())?;
    Ok(Bytes::from_owner(Held(bytes, reservation)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_and_anonymous_requests_leave_room_for_small_ones() {
        static OWN: Budget = Budget { limit: 8 << 20, used: AtomicUsize::new(0) };
        let fill = |bytes, is_authenticated| -> Vec<Reservation> {
            let next = || {
                let mut reservation = Reservation { budget: &OWN, bytes: 0, is_authenticated };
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
}

//! The holder's local view of a lease: the deadline until which it may assume that the lease is
//! valid.
//!
//! The log decides when a lease expires. The holder must stop relying on the lease before then,
//! even if it receives no messages. It therefore measures the TTL on its own monotonic clock, from
//! the time at which it *sent* the last acknowledged request, because the log cannot start counting
//! any earlier. It also allows for a drift of [`DRIFT_PERCENT`] in each of two clocks: its own and
//! the leader's.
//!
//! **Loss is permanent.** A holder that has seen the lease as lost has stopped its work, and the
//! protected resource may already belong to another holder. A late renewal changes nothing, and the
//! holder must campaign again.
//!
//! **Zombies.** A process whose network thread is alive while its worker hangs would renew forever.
//! The application can therefore be required to send heartbeats at an interval of its choice. If it
//! misses one, renewals stop, and the lock passes to the next candidate when the lease expires.

use quorate_machine::Time;

use crate::log::DRIFT_PERCENT;

/// The reason why a holder lost its lease or lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, thiserror::Error)]
pub enum Loss {
    /// No renewal was acknowledged in time.
    #[error("the lease was not renewed in time")]
    Expired,
    /// The application missed its heartbeat.
    #[error("the application missed its heartbeat")]
    Zombie,
    /// The holder released it voluntarily.
    #[error("the holder released it")]
    Released,
    /// The holder was requested to step down.
    #[error("the holder was asked to step down")]
    SteppedDown,
    /// The log shows that the lease has ended, or that the lock has another holder.
    #[error("the lease has ended")]
    Taken,
}

/// The holder's local view of a lease.
///
/// ```
/// # mod quorate_core { pub use quorate_machine as machine; pub use quorate_cluster::*; }
/// use quorate_core::cluster::{Guard, Loss};
/// use quorate_core::machine::Time;
///
/// let sent = Time::ZERO; // when the lease was requested
/// let mut guard = Guard::new(sent, 10_000, None);
/// assert_eq!(guard.check(Time::ZERO.after_ms(8_999)), Ok(()));
/// let (sent, answered) = (Time::ZERO.after_ms(4_000), Time::ZERO.after_ms(4_100));
/// guard.renewed(sent, answered); // the TTL counts from when the renewal was sent
/// assert_eq!(guard.check(Time::ZERO.after_ms(12_999)), Ok(()));
/// assert_eq!(guard.check(Time::ZERO.after_ms(13_000)), Err(Loss::Expired));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guard {
    ttl_ms: u64,
    /// Send time of the last acknowledged grant or renewal request.
    sent: Time,
    /// The application's heartbeat timeout in milliseconds, and the time of its last heartbeat.
    heartbeat: Option<(u64, Time)>,
    loss: Option<Loss>,
}

impl Guard {
    /// Creates a guard for a granted lease that was requested at `sent`. If `heartbeat_ms` is set,
    /// the application must call [`alive`](Self::alive) at least that often.
    #[must_use]
    pub fn new(sent: Time, ttl_ms: u64, heartbeat_ms: Option<u64>) -> Guard {
        Guard { ttl_ms, sent, heartbeat: heartbeat_ms.map(|ms| (ms, sent)), loss: None }
    }

    /// Records the acknowledgement of a renewal that was sent at `sent`.
    pub fn renewed(&mut self, sent: Time, now: Time) {
        // An acknowledgement after the deadline is ignored, even if the holder has not checked the
        // clock yet: the lease was lost when the previous period expired.
        if self.check(now).is_ok() {
            bug!(guard_counts_from_the_answer => let sent = now);
            self.sent = self.sent.max(sent);
        }
    }

    /// Records a heartbeat from the application.
    pub fn alive(&mut self, now: Time) {
        if self.check(now).is_ok()
            && let Some((_, last)) = &mut self.heartbeat
        {
            *last = now;
        }
    }

    /// Marks the lease as lost for an external reason. The first recorded reason wins.
    pub fn lose(&mut self, loss: Loss) {
        self.loss.get_or_insert(loss);
    }

    /// Checks that the lease is still valid, so that the protected action may run *now*. After the
    /// first failure, every later check fails too.
    ///
    /// # Errors
    ///
    /// Returns the reason if the lease is lost.
    pub fn check(&mut self, now: Time) -> Result<(), Loss> {
        let silent = |(ms, last): (u64, Time)| now >= last.after_ms(ms);
        if self.loss.is_none() && now >= self.lease_until() {
            self.loss = Some(Loss::Expired);
        } else if self.loss.is_none() && self.heartbeat.is_some_and(silent) {
            self.loss = Some(Loss::Zombie);
        }
        self.loss.map_or(Ok(()), Err)
    }

    /// Returns the time at which the lease is lost unless further renewals and application
    /// heartbeats arrive.
    #[must_use]
    pub fn valid_until(&self) -> Time {
        let lease = self.lease_until();
        let heartbeat = self.heartbeat.map(|(ms, last)| last.after_ms(ms));
        heartbeat.map_or(lease, |heartbeat| heartbeat.min(lease))
    }

    /// Returns the time at which the lease is lost unless another renewal is acknowledged.
    #[must_use]
    pub fn lease_until(&self) -> Time {
        let ttl_us = self.ttl_ms.saturating_mul(1_000);
        bug!(guard_without_room_for_drift => return self.sent.after_us(ttl_us));
        self.sent.after_us(ttl_us / 100 * (100 - 2 * DRIFT_PERCENT))
    }

    /// Returns when to send the next renewal: a third of the TTL after the last acknowledged one
    /// was sent. Returns `None` once the lease is lost.
    #[must_use]
    pub fn renew_at(&self) -> Option<Time> {
        self.loss.is_none().then(|| self.sent.after_ms(self.ttl_ms / 3))
    }
}

/// Returns when to renew a lease whose last acknowledged request was `sent`, and took `latency_ms`.
///
/// That is at most a third of the TTL later. Leases with the same TTL on one clock are due at the
/// same ticks, so they share a beat, and each further lease adds no write to the log.
#[must_use]
pub(crate) fn renewal_due(sent: Time, ttl_ms: u64, latency_ms: u64) -> Time {
    // A holder that is far from the leader asks earlier, so that the answer is in time.
    let longest_ms = (ttl_ms / 3).saturating_sub(latency_ms);
    let latest = sent.after_ms(longest_ms);

    // The ticks are a little closer than necessary, to leave room for an ordinary latency. A holder
    // that needs more would have to renew both at a tick and before it, so it ignores them.
    let tick_ms = ttl_ms / 3 - ttl_ms / 48;
    if !(1..=longest_ms).contains(&tick_ms) {
        return latest;
    }
    Time(latest.0 - latest.0 % tick_ms.saturating_mul(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Time {
        Time(ms * 1_000)
    }

    #[test]
    fn the_guard_expires_before_the_lease() {
        let mut guard = Guard::new(at(0), 10_000, None);
        assert_eq!(guard.renew_at(), Some(at(3_333)));
        assert_eq!(guard.valid_until(), at(9_000));
        guard.renewed(at(3_500), at(3_600));
        guard.renewed(at(3_400), at(3_700)); // acknowledged out of order
        assert_eq!(guard.valid_until(), at(12_500));
        assert_eq!(guard.check(at(12_500)), Err(Loss::Expired));
        assert_eq!(guard.renew_at(), None);
    }

    #[test]
    fn leases_with_the_same_ttl_are_renewed_together() {
        let mut due = [(7_700, 0), (8_000, 21), (8_700, 60), (9_200, 100)]
            .map(|(sent_ms, latency_ms)| renewal_due(at(sent_ms), 5_000, latency_ms));
        assert_eq!(due, [at(7_810), at(9_372), at(9_372), at(9_372)]);

        // A timer fires a little late.
        due = due.map(|tick| renewal_due(tick.after_ms(2), 5_000, 25));
        assert_eq!(due, [at(9_372), at(10_934), at(10_934), at(10_934)]);
    }

    #[test]
    fn a_renewal_is_due_within_a_third_of_the_ttl_less_the_latency() {
        for (ttl_ms, latency_ms) in [(1_000, 0), (3_000, 62), (3_000, 63), (5_000, 900)] {
            for sent in (0..4_000).step_by(7).map(at) {
                let due = renewal_due(sent, ttl_ms, latency_ms);
                assert!(sent < due && due <= sent.after_ms(ttl_ms / 3 - latency_ms), "{sent:?}");
            }
        }
        assert_eq!(renewal_due(at(1_562), 5_000, 900), at(2_328), "a slow holder skips the ticks");
    }

    #[test]
    fn a_lost_lease_stays_lost() {
        let mut guard = Guard::new(at(0), 10_000, None);
        assert_eq!(guard.check(at(9_000)), Err(Loss::Expired));
        guard.renewed(at(8_000), at(9_001)); // acknowledged too late
        assert_eq!(guard.check(at(9_001)), Err(Loss::Expired));
        guard.lose(Loss::Taken);
        assert_eq!(
            guard.check(at(9_001)),
            Err(Loss::Expired),
            "the first reason for the loss is retained"
        );
        // A holder that was paused past the deadline processes the acknowledgement before it checks
        // the clock.
        let mut guard = Guard::new(at(0), 10_000, None);
        guard.renewed(at(8_900), at(9_000));
        assert_eq!(guard.check(at(9_000)), Err(Loss::Expired));
    }

    #[test]
    fn a_hung_application_loses_the_lease() {
        let mut guard = Guard::new(at(0), 10_000, Some(2_000));
        assert_eq!(guard.valid_until(), at(2_000));
        guard.alive(at(1_500));
        assert_eq!(guard.check(at(3_499)), Ok(()));
        guard.renewed(at(3_333), at(3_400));
        assert_eq!(guard.check(at(3_500)), Err(Loss::Zombie));
        guard.alive(at(3_501));
        assert_eq!(guard.check(at(3_502)), Err(Loss::Zombie));
        assert_eq!(guard.renew_at(), None);
    }
}

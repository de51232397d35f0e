//! Backfill: no rollout starts until the transports have delivered their backlog.
//!
//! Transports deliver the votes that a node missed in any order: perhaps last year's release first,
//! then last month's, and only later the rollback of both. A node that acted at once would take
//! each of them for the newest. So after a start, and whenever a disconnected transport returns,
//! the host reports that more is coming ([`Command::Listen`](super::Command::Listen)), repeats that
//! while data arrives, and reports when the backlog is complete. Only the newest release then
//! starts.
//!
//! A transport that stalls halfway delays this by [`LISTEN_US`], and one that never finishes by
//! [`LISTEN_MOST_US`]. Waiting longer would not help, since the transport could equally have
//! withheld its data.

use quorate_machine::Time;

use super::{Quorum, StepContext};

/// Idle timeout of a backfill, in microseconds: the backfill ends if nothing arrives for this long.
pub const LISTEN_US: u64 = 30_000_000;
/// Maximum total duration of a backfill, in microseconds.
pub const LISTEN_MOST_US: u64 = 3_600_000_000;

/// A backfill from the transports that is in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backfill {
    since: Time,
    until: Time,
}

impl Quorum {
    /// Returns the deadline of the backfill, or `None` if none is in progress.
    pub(super) fn backfill_deadline(&mut self, now: Time) -> Option<Time> {
        self.backfill.take_if(|listening| listening.until <= now);
        self.backfill.map(|listening| listening.until)
    }

    /// Returns whether rollouts are waiting for a backfill from the transports.
    #[must_use]
    pub fn is_listening(&self) -> bool {
        self.backfill.is_some()
    }

    pub(super) fn extend_backfill(&mut self, now: Time) {
        self.backfill.take_if(|listening| listening.until <= now);
        let since = self.backfill.map_or(now, |listening| listening.since);
        let until = now.after_us(LISTEN_US).min(since.after_us(LISTEN_MOST_US));
        bug!(listening_is_not_prolonged => let until = since.after_us(LISTEN_US));
        self.backfill = Some(Backfill { since, until });
    }

    pub(super) fn finish_backfill(&mut self, step: &mut StepContext<'_>) {
        if self.backfill.take().is_some() {
            // Votes from a burst may still be queued.
            self.process_queued_votes(step);
            self.decide(step);
        }
    }
}

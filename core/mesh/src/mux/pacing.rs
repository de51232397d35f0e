//! Limits the bytes in flight on a whole connection, so that little data queues in the network.
//!
//! TCP sends until a router's queue is full. Heartbeats then wait in that queue, and behind the
//! retransmission of whatever it dropped. So the sender puts *marks* between its data, which the
//! receiver echoes at once. The time until an echo shows the rate at which the data before the mark
//! drained. The window is what drains at that rate in a round trip plus a short wait. It is spread
//! over the round trip, because after a retransmission all its echoes arrive together.

use alloc::collections::VecDeque;

use quorate_machine::Time;

use super::Class;

/// The window of a connection that has not been busy lately, in bytes. Its link may have become slow,
/// so this is about TCP's initial window.
const IDLE_BYTES: u64 = 16 << 10;
/// The data in flight from which more is spread over the round trip, in bytes.
const BURST_BYTES: u64 = 48 << 10;
/// The smallest window and the least data between two marks, in bytes. With the streams' credit, it
/// limits the number of marks in flight.
const MARK_BYTES: u64 = 8 << 10;
/// The control data that may exceed a full window between two echoes, in bytes. It is less than an
/// echo frees, so the other classes get their turn.
const SPARE_BYTES: u64 = 2 << 10;
/// The least and the most time for which data may queue, in microseconds. A long link gets more, because
/// its window grows by the ratio of this to the round trip.
const QUEUE_US: (u64, u64) = (50_000, 200_000);
/// Time by which data may be sent early, in microseconds. It spares a local network any timer.
const EARLY_US: u64 = 20_000;
/// Time after which an unused window no longer describes the link, in microseconds.
const STALE_US: u64 = 3_000_000;

#[derive(Clone, Copy, Debug)]
struct Mark {
    sent: Time,
    /// The data since the previous mark.
    bytes: u64,
    /// The data that was in flight before that.
    ahead: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Pacing {
    window: u64,
    marks: VecDeque<Mark>,
    /// The data before the marks that have not been echoed.
    in_flight: u64,
    unmarked: u64,
    spare: u64,
    /// The round trip of a mark that did not wait behind others.
    unloaded_us: u64,
    /// When the first of the latest deliveries that were all late arrived.
    late_since: Option<Time>,
    /// When half of the window was last in use.
    used_at: Time,
    /// When the marked data has left, if a window leaves in each round trip.
    due_at: Time,
}

impl Pacing {
    pub(super) fn new() -> Pacing {
        Pacing {
            window: IDLE_BYTES,
            marks: VecDeque::new(),
            in_flight: 0,
            unmarked: 0,
            spare: SPARE_BYTES,
            unloaded_us: 0,
            late_since: None,
            used_at: Time::ZERO,
            due_at: Time::ZERO,
        }
    }

    /// Returns the time until more data may be sent, or `None` if that needs an echo.
    pub(super) fn wait_us(&self, now: Time) -> Option<u64> {
        bug!(data_in_flight_is_unlimited => return Some(0));
        let is_burst = self.in_flight >= BURST_BYTES;
        let wait_us = if is_burst { self.due_at.since_us(now.after_us(EARLY_US)) } else { 0 };
        (self.in_flight < self.window).then_some(wait_us)
    }

    /// Returns how many bytes the next frame of `class` may have.
    pub(super) fn room(&self, class: Class, now: Time) -> usize {
        match class {
            _ if self.wait_us(now) == Some(0) => usize::MAX,
            Class::Control => self.spare as usize,
            _ => 0,
        }
    }

    /// Records a frame. Returns whether a mark must follow it.
    pub(super) fn on_sent(&mut self, bytes: u64, now: Time) -> bool {
        if self.wait_us(now) != Some(0) {
            self.spare -= bytes;
        }
        if self.marks.is_empty() && now.since_us(self.used_at) > STALE_US {
            self.window = self.window.min(IDLE_BYTES);
            // Most of it arrived long ago.
            self.unmarked = 0;
            self.used_at = now;
        }
        self.unmarked += bytes;
        if self.unmarked < MARK_BYTES.max(self.window / 16) {
            return false;
        }
        let bytes = core::mem::take(&mut self.unmarked);
        self.marks.push_back(Mark { sent: now, bytes, ahead: self.in_flight });
        self.due_at = match self.in_flight >= BURST_BYTES {
            true => self.due_at.max(now).after_us(bytes * self.unloaded_us / self.window),
            false => now,
        };
        self.in_flight += bytes;
        if self.in_flight >= self.window / 2 {
            self.used_at = now;
        }
        true
    }

    /// Handles the echo of the oldest mark. Returns false if there is none.
    pub(super) fn on_echo(&mut self, now: Time) -> bool {
        let Some(mark) = self.marks.pop_front() else { return false };
        self.in_flight -= mark.bytes;
        self.spare = SPARE_BYTES;
        let took_us = now.since_us(mark.sent).max(1);
        // With a large window, nothing is ahead only after a stall, which may have delayed this mark too.
        if mark.ahead == 0 && self.window <= BURST_BYTES || took_us < self.unloaded_us {
            self.unloaded_us = took_us;
        }
        let target_us = self.unloaded_us + QUEUE_US.1.min(QUEUE_US.0 + self.unloaded_us / 2);
        let load = mark.ahead + mark.bytes;
        let fitting = load.saturating_mul(target_us) / took_us;
        self.late_since = (took_us > target_us).then(|| self.late_since.unwrap_or(now));
        bug!(paced_window_never_grows => return true);
        // A small sample can overestimate the rate, so the window grows to at most twice the load.
        self.window = match self.late_since {
            // A retransmission delays all that is in flight, but only once.
            Some(since) if mark.sent < since => self.window,
            Some(_) => self.window.min(fitting).max(MARK_BYTES),
            None => self.window.max(fitting.min(2 * load)),
        };
        true
    }
}

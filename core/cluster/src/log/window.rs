//! Flow control for one transfer: how many bytes may be in flight.
//!
//! The window should fill the link, and little more, because heartbeats queue behind it. The time
//! that a delivery takes shows the rate at which the bytes ahead of it drained. The window is what
//! drains at that rate in one and a half unloaded round trips, plus [`QUEUE_US`].

use quorate_machine::Time;
use serde::{Deserialize, Serialize};

use super::entries::MAX_BYTES_PER_MESSAGE;

/// Bounds and initial size of a window, in bytes. A full one and the largest entry together must
/// fit in a host's send queue.
const MIN_BYTES: u64 = 32 << 10;
quorate_machine::limit!(MIN_BYTES: u64, 512..=2_048);
const MAX_BYTES: u64 = 2 << 20;
quorate_machine::limit!(MAX_BYTES: u64, 2_048..=16_384);
const FIRST_BYTES: u64 = 128 << 10;
quorate_machine::limit!(FIRST_BYTES: u64, 512..=4_096);

/// Bytes below which a message is not worth its overhead.
const MIN_MESSAGE_BYTES: u64 = 16 << 10;
quorate_machine::limit!(MIN_MESSAGE_BYTES: u64, 128..=1_024);

/// Time for which data may queue, in microseconds. It covers the receiver's fsync and scheduling.
const QUEUE_US: u64 = 80_000;

#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Window {
    bytes: u64,
    in_flight: u64,
    /// The time of a delivery that did not wait behind others.
    unloaded_us: u64,
    /// When the first of the latest deliveries that were all late arrived.
    late_since: Option<Time>,
}

/// A message in flight.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Flight {
    sent: Time,
    bytes: u64,
    /// The bytes that were in flight before it.
    ahead: u64,
}

impl Default for Window {
    fn default() -> Window {
        Window { bytes: FIRST_BYTES::get(), in_flight: 0, unloaded_us: u64::MAX, late_since: None }
    }
}

impl Window {
    /// Returns whether another message may be sent. It may be of any size.
    pub(crate) fn has_room(&self) -> bool {
        self.in_flight < self.bytes
    }

    /// Returns the size of message with which the link stays busy while one is acknowledged.
    pub(crate) fn message_bytes(&self) -> u64 {
        (self.bytes / 4).max(MIN_MESSAGE_BYTES::get()).min(MAX_BYTES_PER_MESSAGE::get() as u64)
    }

    pub(crate) fn send(&mut self, bytes: u64, now: Time) -> Flight {
        let flight = Flight { sent: now, bytes, ahead: self.in_flight };
        self.in_flight += bytes;
        flight
    }

    pub(crate) fn on_delivered(&mut self, flight: Flight, now: Time) {
        self.in_flight -= flight.bytes;
        let took_us = now.since_us(flight.sent).max(1);
        if flight.ahead < MIN_BYTES::get() || took_us < self.unloaded_us {
            self.unloaded_us = took_us;
        }
        let target_us = self.unloaded_us + self.unloaded_us / 2 + QUEUE_US;
        let load = flight.ahead + flight.bytes;
        let fitting = load.saturating_mul(target_us) / took_us;
        self.late_since = (took_us > target_us).then(|| self.late_since.unwrap_or(now));
        // A small sample can overestimate the rate, so the window grows to at most twice the load.
        let bytes = match self.late_since {
            // A retransmission delays all that is in flight, but only once.
            Some(since) if flight.sent < since => self.bytes,
            Some(_) => self.bytes.min(fitting),
            None => self.bytes.max(fitting.min(2 * load)),
        };
        self.bytes = bytes.max(MIN_BYTES::get()).min(MAX_BYTES::get());
    }

    /// Gives up all messages in flight.
    pub(crate) fn clear(&mut self) {
        self.in_flight = 0;
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::VecDeque;

    use super::*;

    /// Sends 40 MB. Returns the percentage of the link that was used, and the last delivery's time.
    fn transfer(megabits: u64, round_trip_us: u64) -> (u64, u64) {
        const TOTAL: u64 = 40_000_000;
        let mut window = Window::default();
        let mut flights = VecDeque::new();
        let (mut now, mut free_at) = (Time::ZERO, Time::ZERO);
        let (mut delivered, mut took_us) = (0, 0);
        while delivered < TOTAL {
            while window.has_room() {
                let bytes = window.message_bytes();
                free_at = free_at.max(now).after_us(8 * bytes / megabits);
                flights.push_back((free_at.after_us(round_trip_us), window.send(bytes, now)));
            }
            let (at, flight) = flights.pop_front().unwrap();
            now = at;
            window.on_delivered(flight, now);
            delivered += flight.bytes;
            took_us = now.since_us(flight.sent);
        }
        (100 * 8 * delivered / megabits / now.0, took_us)
    }

    #[test]
    fn a_window_fills_the_link_and_keeps_the_queue_short() {
        for (megabits, round_trip_us) in
            [(5, 1_000), (20, 1_000), (100, 1_000), (5, 600_000), (20, 200_000), (100, 50_000)]
        {
            let (percent, took_us) = transfer(megabits, round_trip_us);
            let case =
                alloc::format!("{megabits} Mbit/s, {round_trip_us} µs: {percent} %, {took_us} µs");
            assert!(percent >= 85 && took_us <= 2 * round_trip_us + 400_000, "{case}");
        }
    }
}

//! The appends that a leader has in flight to one follower.
//!
//! A follower answers in order, so an append is lost only if a later message has been answered.
//! Silence proves nothing: the append may still be queued, and a second copy would only delay it.

use alloc::collections::VecDeque;

use quorate_machine::Time;

use super::window::{Flight, Window};

/// Number of appends in flight from which further entries wait and share an append, so that
/// batches form naturally under load.
const EAGER_APPENDS: u32 = 2;

/// Maximum number of appends in flight.
const MAX_APPENDS: usize = 128;
quorate_machine::limit!(MAX_APPENDS: usize, 1..=8);

#[derive(Clone, Debug, Default, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct Pipeline {
    /// Each append with the index of its last entry.
    flights: VecDeque<(u64, Flight)>,
    window: Window,
    /// How many of the `EAGER_APPENDS` are in use.
    eager: u32,
    /// When entries were last sent.
    pub(super) sent_at: Time,
    rewound_at: Time,
}

impl Pipeline {
    pub(super) fn is_idle(&self) -> bool {
        self.eager == 0
    }

    pub(super) fn has_room(&self) -> bool {
        self.window.has_room() && self.flights.len() < MAX_APPENDS::get()
    }

    /// Returns whether entries are sent without waiting for more.
    pub(super) fn is_eager(&self) -> bool {
        self.eager < EAGER_APPENDS
    }

    pub(super) fn message_bytes(&self) -> u64 {
        self.window.message_bytes()
    }

    pub(super) fn send(&mut self, last: u64, bytes: u64, now: Time) {
        self.flights.push_back((last, self.window.send(bytes, now)));
        self.eager = EAGER_APPENDS.min(self.eager + 1);
        self.sent_at = now;
    }

    /// Handles an acknowledgement that advanced the follower's match index.
    pub(super) fn on_matched(&mut self, matched: u64, now: Time) {
        self.eager = self.eager.saturating_sub(1);
        while let Some((_, flight)) = self.flights.pop_front_if(|(last, _)| *last <= matched) {
            self.window.on_delivered(flight, now);
        }
    }

    /// Returns whether the appends in flight already answer the rejection of one sent at `sent`.
    pub(super) fn has_rewound_since(&self, sent: Time) -> bool {
        !self.flights.is_empty() && sent < self.rewound_at
    }

    /// Forgets the appends in flight, because they have all arrived or will be sent again.
    pub(super) fn reset(&mut self, now: Time) {
        self.flights.clear();
        self.window.clear();
        self.eager = 0;
        self.rewound_at = now;
    }
}

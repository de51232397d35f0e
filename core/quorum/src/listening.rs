//! Hearing out: nothing starts on what this node happens to have heard so far.
//!
//! Carriers bring what was said while a node was away in any order: the release of last year first, then
//! the one of last month, and late that both were taken back. To a node that acted at once, each of them
//! would be the newest. So after a start, and whenever a carrier that was cut off is there again, the host
//! says that there is more to come ([`Command::Listen`](super::Command::Listen)), says so again as long as it
//! comes, and says when that was all. Then the newest starts, and nothing else ever does.
//!
//! A carrier that falls silent half-way holds this up for [`LISTEN_US`], and one that never ends for
//! [`LISTEN_MOST_US`]: it could as well have withheld what it has.

use quorate_machine::Time;

use super::{Quorum, Step};

/// A carrier that has begun is waited for until nothing has come for so long.
pub const LISTEN_US: u64 = 30_000_000;
/// Carriers are waited for so long in all.
pub const LISTEN_MOST_US: u64 = 3_600_000_000;

/// That carriers are heard out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listening {
    since: Time,
    until: Time,
}

impl Quorum {
    /// Whether there may be more to come, and until when at most.
    pub(super) fn listens_until(&mut self, now: Time) -> Option<Time> {
        bug!(acts_on_what_it_heard_first => return None);
        self.listening.take_if(|listening| listening.until <= now);
        self.listening.map(|listening| listening.until)
    }

    /// Whether nothing starts because carriers may have more to bring.
    #[must_use]
    pub fn is_listening(&self) -> bool {
        self.listening.is_some()
    }

    pub(super) fn listen(&mut self, now: Time) {
        self.listening.take_if(|listening| listening.until <= now);
        let since = self.listening.map_or(now, |listening| listening.since);
        let until = now.after_us(LISTEN_US).min(since.after_us(LISTEN_MOST_US));
        let until =
            if bug!(listening_is_not_prolonged) { since.after_us(LISTEN_US) } else { until };
        self.listening = Some(Listening { since, until });
    }

    pub(super) fn heard_out(&mut self, step: &mut Step<'_>) {
        if self.listening.take().is_some() {
            // Signals of a burst may wait to be looked at.
            self.take_waiting(step);
            self.decide(step);
        }
    }
}

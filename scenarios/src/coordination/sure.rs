//! For how long a holder may count on its lease, by `docs/protocols/cluster.md`: for nine tenths of its time from when it sent
//! what was last answered, and while its application says that it lives. What is lost stays lost.

use quorate_core::machine::Time;

/// What a guard must say.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sure {
    lasts_us: u64,
    sent: Time,
    /// Within which time the application must say that it lives, and when it last did.
    heartbeat: Option<(u64, Time)>,
}

impl Sure {
    pub(super) fn new(sent: Time, ttl_ms: u64, heartbeat_ms: Option<u64>) -> Sure {
        Sure { lasts_us: 900 * ttl_ms, sent, heartbeat: heartbeat_ms.map(|ms| (ms, sent)) }
    }

    pub(super) fn holds(&self, now: Time) -> bool {
        let lives = self.heartbeat.is_none_or(|(ms, last)| now < last.after_ms(ms));
        lives && now < self.sent.after_us(self.lasts_us)
    }

    pub(super) fn renewed(&mut self, sent: Time, now: Time) {
        if self.holds(now) {
            self.sent = self.sent.max(sent);
        }
    }

    pub(super) fn alive(&mut self, now: Time) {
        if self.holds(now) {
            self.heartbeat = self.heartbeat.map(|(ms, _)| (ms, now));
        }
    }
}

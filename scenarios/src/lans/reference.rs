//! When a node on a LAN may speak and must, by what it has heard and by its own clock. It panics where the node does otherwise.
//!
//! - It asks only while it lacks somebody: within a second, then ever more rarely, and at least every five minutes, unless
//!   others do.
//! - It answers a question in a moment, unless three others have or it has only just answered; and says nothing unasked.

use quorate_core::lan::{ENOUGH, FIRST_MS, LAST_MS, QUIET_MS, SPREAD_MS, Say};
use quorate_core::machine::Time;

#[derive(Clone, Debug, Default)]
pub(super) struct Reference {
    asks: Option<Asks>,
    /// By when it must answer, and how many others have.
    answers: Option<(Time, u32)>,
    quiet_until: Time,
}

/// The next question.
#[derive(Clone, Debug)]
struct Asks {
    soonest: Time,
    latest: Time,
    /// The pause after it is at least so long, and less than twice that.
    pause_ms: u64,
}

impl Reference {
    pub(super) fn lacks(&mut self, somebody: bool, now: Time) {
        let first = Asks { soonest: now, latest: now.after_ms(FIRST_MS), pause_ms: FIRST_MS };
        self.asks = somebody.then(|| self.asks.take().unwrap_or(first));
    }

    pub(super) fn heard(&mut self, said: Say, now: Time) {
        if said == Say::Who {
            self.was_asked(now);
            if now >= self.quiet_until {
                let within_ms = if self.asks.is_some() { SPREAD_MS / 2 } else { SPREAD_MS };
                self.answers.get_or_insert((now.after_ms(within_ms), 0));
            }
            return;
        }
        // Whoever has asked, the answers are for all.
        if let Some(asks) = &mut self.asks {
            asks.soonest = asks.soonest.max(now.after_ms(QUIET_MS));
            asks.latest = asks.latest.max(now.after_ms(QUIET_MS + asks.pause_ms));
        }
        self.answers = self.answers.map(|(by, others)| (by, others + 1));
        if self.answers.take_if(|(_, others)| *others >= ENOUGH).is_some() {
            self.quiet_until = now.after_ms(QUIET_MS);
        }
    }

    pub(super) fn said(&mut self, said: Say, now: Time) {
        match said {
            Say::Who => {
                assert!(self.asks.as_ref().is_some_and(|it| it.soonest <= now), "it need not ask");
                self.was_asked(now);
            }
            Say::Here => {
                assert!(self.answers.take().is_some(), "it need not answer");
                self.quiet_until = now.after_ms(QUIET_MS);
            }
        }
    }

    /// When it wants its next step.
    pub(super) fn wakes(&self, deadline: Option<Time>) {
        let is_due = |by: Time| deadline.is_some_and(|at| at <= by);
        assert!(self.asks.as_ref().is_none_or(|it| is_due(it.latest)), "its question is late");
        assert!(self.answers.is_none_or(|(by, _)| is_due(by)), "its answer is late");
    }

    fn was_asked(&mut self, now: Time) {
        let Some(Asks { soonest, latest, pause_ms }) = &mut self.asks else { return };
        (*soonest, *latest) = (now.after_ms(*pause_ms), now.after_ms(2 * *pause_ms));
        *pause_ms = u64::min(2 * *pause_ms, LAST_MS / 2);
    }
}

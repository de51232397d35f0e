//! How quickly programs move from one node to another.
//!
//! Each kind of move has a number that may be made at once, and a pause after which as many may follow. Where a node came
//! or went, or another begins to say what runs where, nothing moves for its own good until things have been quiet for as
//! long: a machine that flaps has its programs move away once, and back once.

use quorate_machine::{Time, earliest};

use super::{Allowance, Plan};

/// So many at once leave the nodes where they may not be.
pub const LEAVING: u32 = 4;
/// After so long, as many more.
pub const LEAVING_PAUSE_MS: u64 = 5_000;
/// So many at once go where it is better.
pub const BETTER: u32 = 2;
/// After so long, as many more.
pub const BETTER_PAUSE_MS: u64 = 30_000;

/// What may still move, and when more may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pace {
    left: Allowance,
    leaving_at: Time,
    better_at: Time,
    postponed: bool,
}

impl Pace {
    /// Somebody begins to say what runs where.
    #[must_use]
    pub fn begin(now: Time) -> Pace {
        Pace {
            left: Allowance { leaving: LEAVING, better: 0 },
            leaving_at: now.after_ms(LEAVING_PAUSE_MS),
            better_at: now.after_ms(BETTER_PAUSE_MS),
            postponed: false,
        }
    }

    /// A node came or went.
    pub fn disturbed(&mut self, now: Time) {
        if !bug!(saved_moves_survive_a_disturbance) {
            self.left.better = 0;
        }
        self.better_at = now.after_ms(BETTER_PAUSE_MS);
    }

    /// What may move now.
    pub fn allowance(&mut self, now: Time) -> Allowance {
        if self.leaving_at <= now {
            self.left.leaving = LEAVING;
            self.leaving_at = now.after_ms(LEAVING_PAUSE_MS);
        }
        if self.better_at <= now {
            self.left.better = BETTER;
            self.better_at = now.after_ms(BETTER_PAUSE_MS);
        }
        self.left
    }

    /// So it was planned.
    pub fn planned(&mut self, plan: &Plan) {
        (self.left, self.postponed) = (plan.left, plan.postponed);
    }

    /// When more may move, if something waits for that.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let (leaving, better) = (Some(self.leaving_at), Some(self.better_at));
        earliest(leaving, better).filter(|_| self.postponed)
    }
}

#[cfg(test)]
mod tests;

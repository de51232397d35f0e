//! Rate limits for moving programs between nodes.
//!
//! Each kind of move has a burst size and an interval after which it is replenished. When a node
//! joins or leaves, or a new placer takes over, optional moves are suspended until the cluster has
//! been stable for one such interval. The programs of a flapping machine therefore move away once
//! and back once.

use quorate_machine::{Time, earliest};

use super::{Allowance, Plan};

/// Maximum number of moves off ineligible nodes per interval.
pub const LEAVING: u32 = 4;
/// Interval in milliseconds after which the allowance for moves off ineligible nodes is
/// replenished.
pub const LEAVING_PAUSE_MS: u64 = 5_000;
/// Maximum number of optional moves to better nodes per interval.
pub const BETTER: u32 = 2;
/// Interval in milliseconds after which the allowance for optional moves is replenished.
pub const BETTER_PAUSE_MS: u64 = 30_000;

/// The rate limiter for moves: the remaining allowance, and when it is replenished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pace {
    left: Allowance,
    leaving_at: Time,
    better_at: Time,
    postponed: bool,
}

impl Pace {
    /// Returns the rate limiter of a node that has just become the placer.
    #[must_use]
    pub fn begin(now: Time) -> Pace {
        Pace {
            left: Allowance { leaving: LEAVING, better: 0 },
            leaving_at: now.after_ms(LEAVING_PAUSE_MS),
            better_at: now.after_ms(BETTER_PAUSE_MS),
            postponed: false,
        }
    }

    /// Suspends optional moves because a node has joined or left.
    pub fn disturbed(&mut self, now: Time) {
        self.left.better = 0;
        self.better_at = now.after_ms(BETTER_PAUSE_MS);
    }

    /// Returns the allowance at `now`, replenishing it if an interval has elapsed.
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

    /// Records the allowance that `plan` left unused, and whether it postponed a move.
    pub fn planned(&mut self, plan: &Plan) {
        (self.left, self.postponed) = (plan.left, plan.postponed);
    }

    /// Returns when the allowance is next replenished, if a move is waiting for that.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let (leaving, better) = (Some(self.leaving_at), Some(self.better_at));
        earliest(leaving, better).filter(|_| self.postponed)
    }
}

#[cfg(test)]
mod tests;

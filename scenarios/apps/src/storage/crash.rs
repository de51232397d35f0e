//! Ends a procedure before any of its durable steps.

use quorate_sim::Rng;

#[derive(Clone, Copy, Debug)]
pub(super) struct Crash;

/// The number of steps that a process has left.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lifetime(u64);

impl Lifetime {
    pub(super) const UNLIMITED: Lifetime = Lifetime(u64::MAX);

    /// Half of all processes crash within `steps`.
    pub(super) fn draw(rng: &mut Rng, steps: u64) -> Lifetime {
        if rng.one_in(2) { Lifetime(rng.below(steps)) } else { Lifetime::UNLIMITED }
    }

    pub(super) fn step(&mut self) -> Result<(), Crash> {
        self.0 = self.0.checked_sub(1).ok_or(Crash)?;
        Ok(())
    }
}

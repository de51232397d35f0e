//! The hybrid logical clock (HLC), which follows wall time and falls back to a counter when clocks
//! misbehave.
//!
//! From *Logical Physical Clocks and Consistent Snapshots* (Kulkarni, Demirbas, Madappa, Avva,
//! Leone, 2014): a timestamp that respects causality, like Lamport's, and stays close to physical
//! time. Here it is one `u64`, with 48 bits of milliseconds and 16 bits of counter, so timestamps
//! compare as integers.
//!
//! Cases:
//! - The wall clock has advanced: the timestamp is the wall time, with counter zero.
//! - The wall clock is unchanged or has jumped back ("l.j := max(l'.j, pt.j)"): the counter is
//!   incremented. It carries into the milliseconds after 65,535 events in one millisecond.
//! - An entry from another node is applied: the clock advances past it, but never more than
//!   [`MAX_DRIFT_MS`] past the wall clock.
//!
//! That last limit differs from the paper, in which one bad clock drags all others along. Here an
//! entry from further ahead is *parked* until the local wall clock is close enough. It is never
//! rejected as invalid, because validity would then depend on which node checks it, and when.

use core::fmt;

use quorate_machine::WallTime;
use serde::{Deserialize, Serialize};

/// How far an entry's timestamp may be ahead of the local wall clock and still be applied: five
/// minutes. This tolerates machines without NTP, and bounds the advantage of a fast clock in a
/// conflict.
pub const MAX_DRIFT_MS: u64 = 300_000;

/// A hybrid timestamp: milliseconds since 1970 in the upper 48 bits, a counter in the lower 16.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The smallest timestamp.
    pub const ZERO: Hlc = Hlc(0);

    /// Returns the first timestamp of a millisecond. Times beyond the 48-bit range (after the year
    /// 10,000) saturate.
    #[must_use]
    pub const fn at(wall: WallTime) -> Hlc {
        const LAST: u64 = (1 << 48) - 1;
        Hlc(if wall.0 > LAST { LAST << 16 } else { wall.0 << 16 })
    }

    /// Returns the physical part, in milliseconds since 1970.
    #[must_use]
    pub const fn wall(self) -> WallTime {
        WallTime(self.0 >> 16)
    }

    /// Returns the logical counter.
    #[must_use]
    pub const fn counter(self) -> u16 {
        (self.0 & 0xffff) as u16
    }

    /// Returns whether the timestamp is more than [`MAX_DRIFT_MS`] ahead of `wall`.
    #[must_use]
    pub const fn is_future(self, wall: WallTime) -> bool {
        self.wall().0 > wall.0.saturating_add(MAX_DRIFT_MS)
    }
}

impl fmt::Debug for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.wall().0, self.counter())
    }
}

/// A node's hybrid logical clock, which tracks the highest timestamp that the node has issued or
/// applied.
///
/// ```
/// # mod quorate_core { pub use quorate_machine as machine; pub use quorate_store::*; }
/// use quorate_core::{hlc::Clock, machine::WallTime};
///
/// let mut clock = Clock::default();
/// let before = clock.tick(WallTime(1_000));
/// let after = clock.tick(WallTime(400)); // the wall jumped back
/// assert!(after > before);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    last: Hlc,
}

impl Clock {
    /// Issues a timestamp for a local event, greater than every earlier one.
    pub fn tick(&mut self, wall: WallTime) -> Hlc {
        let next = self.last.0.saturating_add(1);
        bug!(clock_follows_the_wall => let next = 0);
        self.last = Hlc::at(wall).max(Hlc(next));
        self.last
    }

    /// Advances the clock to the timestamp of an applied entry. The caller must have checked it
    /// against [`MAX_DRIFT_MS`].
    pub fn observe(&mut self, applied: Hlc) {
        self.last = self.last.max(applied);
    }

    /// Returns the highest timestamp issued or applied.
    #[must_use]
    pub fn last(&self) -> Hlc {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counter_carries_into_the_milliseconds() {
        let mut clock = Clock::default();
        let first = clock.tick(WallTime(5));
        let last = (0..70_000).map(|_| clock.tick(WallTime(5))).last().unwrap();
        assert_eq!(first, Hlc::at(WallTime(5)));
        assert_eq!((last.wall(), last.counter()), (WallTime(6), (70_000 - 65_536) as u16));
    }

    #[test]
    fn the_bound_is_inclusive() {
        let wall = WallTime(1_000);
        assert!(!Hlc::at(WallTime(1_000 + MAX_DRIFT_MS)).is_future(wall));
        assert!(Hlc::at(WallTime(1_001 + MAX_DRIFT_MS)).is_future(wall));
    }

    #[test]
    fn the_end_of_time_does_not_wrap() {
        let mut clock = Clock::default();
        clock.observe(Hlc(u64::MAX));
        assert_eq!(clock.tick(WallTime(1)), Hlc(u64::MAX));
        assert!(Hlc::at(WallTime(u64::MAX)) <= Hlc(u64::MAX));
    }
}

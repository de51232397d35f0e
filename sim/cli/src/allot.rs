//! Divides a time-limited search between scenarios.
//!
//! Every system gets a turn before any gets a second one, and every scenario before any repeats.
//! From then on, a scenario whose turns still reach new coverage marks gets more time than one whose
//! turns do not. This is stride scheduling (Waldspurger and Weihl, 1995), with a stride that doubles
//! after each turn that reaches nothing new.

use std::collections::BTreeMap;
use std::time::Duration;

/// A scenario that reaches new marks gets at most this many times the time of another.
const STRIDE_MAX: u32 = 8;

/// Returns the indices of scenarios, given their systems: the first of each system, then the second
/// of each, and so on.
pub(crate) fn interleaved<'a>(systems: impl IntoIterator<Item = &'a str>) -> Vec<usize> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let rank = |(index, system)| {
        let count = counts.entry(system).or_default();
        *count += 1;
        (*count, index)
    };
    let mut ranked: Vec<(usize, usize)> = systems.into_iter().enumerate().map(rank).collect();
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, index)| index).collect()
}

/// The time that each scenario has had.
#[derive(Debug)]
pub(crate) struct Allotment {
    order: Vec<usize>,
    shares: Vec<Share>,
}

#[derive(Clone, Copy, Debug)]
struct Share {
    /// The durations of the scenario's turns, each multiplied by its stride.
    charged: Duration,
    stride: u32,
}

impl Allotment {
    /// Creates the allotment for scenarios of the given systems.
    pub(crate) fn new<'a>(systems: impl IntoIterator<Item = &'a str>) -> Allotment {
        let order = interleaved(systems);
        let shares = vec![Share { charged: Duration::ZERO, stride: 1 }; order.len()];
        Allotment { order, shares }
    }

    /// Returns the scenario whose turn it is, among those that have seeds left.
    pub(crate) fn next(&self, has_seeds: impl Fn(usize) -> bool) -> Option<usize> {
        let open = self.order.iter().copied().filter(|index| has_seeds(*index));
        open.min_by_key(|index| self.shares[*index].charged)
    }

    /// Records a turn of a scenario, and whether it reached a mark for the first time.
    pub(crate) fn record(&mut self, index: usize, took: Duration, reached_new: bool) {
        let share = &mut self.shares[index];
        share.stride = if reached_new { 1 } else { STRIDE_MAX.min(2 * share.stride) };
        share.charged += took * share.stride;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turns(systems: &[&str], count: usize, reaches_new: fn(usize) -> bool) -> Vec<usize> {
        let mut allotment = Allotment::new(systems.iter().copied());
        let turn = |_| {
            let index = allotment.next(|_| true).unwrap();
            allotment.record(index, Duration::from_millis(250), reaches_new(index));
            index
        };
        (0..count).map(turn).collect()
    }

    #[test]
    fn a_short_search_covers_every_system_and_then_every_scenario() {
        let systems = ["mesh", "mesh", "mesh", "cluster", "cluster", "apps"];
        assert_eq!(turns(&systems, 6, |_| true), [0, 3, 5, 1, 4, 2]);
    }

    #[test]
    fn a_scenario_that_reaches_new_marks_gets_most_of_the_time_but_not_all() {
        let turns = turns(&["mesh", "mesh"], 900, |index| index == 1);
        let exhausted = turns.iter().filter(|index| **index == 0).count();
        assert!((90..110).contains(&exhausted), "{exhausted}");
    }

    #[test]
    fn a_scenario_without_seeds_gets_no_turn() {
        let allotment = Allotment::new(["mesh", "apps"]);
        assert_eq!(allotment.next(|index| index == 1), Some(1));
        assert_eq!(allotment.next(|_| false), None);
    }
}

//! Pair coverage: which faults and operations followed which in a set of runs.

use quorate_machine::sorted::{SortedMap, SortedSet};

use crate::{SimTime, secs};

/// Maximum time between two actions that count as a pair, in microseconds.
pub const NEAR_US: u64 = secs(10);

/// The ways in which one action has followed another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ways {
    /// Whether the pair occurred with no restart in between.
    pub directly: bool,
    /// Whether the pair occurred with a restart of any node in between.
    pub across_restart: bool,
}

/// The pairs of actions that occurred in a set of runs. A fault is identified by [its
/// name](crate::Fault::name), and an operation by the first words of its `Debug` text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// Indexed by the first action and then the second. Every action that occurred has a row.
    rows: SortedMap<String, SortedMap<String, Ways>>,
}

impl Table {
    /// Iterates over the names of all actions that occurred, in alphabetical order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.rows.keys().map(String::as_str)
    }

    /// Returns the ways in which `second` has followed `first`.
    #[must_use]
    pub fn ways(&self, first: &str, second: &str) -> Ways {
        self.rows.get(first).and_then(|row| row.get(second)).copied().unwrap_or_default()
    }

    /// Merges in the pairs from other runs.
    pub fn join(&mut self, other: Table) {
        for (first, theirs) in other.rows {
            let row = self.rows.entry(first).or_default();
            for (second, more) in theirs {
                let ways = row.entry(second).or_default();
                ways.directly |= more.directly;
                ways.across_restart |= more.across_restart;
            }
        }
    }

    /// Builds the table of one run from its timeline. Each entry names a fault that took effect or
    /// an operation on a running node; `None` is a restart.
    pub(crate) fn of(struck: &[(SimTime, Option<String>)]) -> Table {
        let names: SortedSet<&String> = struck.iter().filter_map(|(_, it)| it.as_ref()).collect();
        let names: Vec<&String> = names.into_iter().collect();
        let mut ways = vec![vec![Ways::default(); names.len()]; names.len()];
        // For each action, its latest time since the last restart and its latest time before that
        // restart.
        let mut last: Vec<(Option<SimTime>, Option<SimTime>)> = vec![(None, None); names.len()];
        for (now, name) in struck {
            let Some(name) = name else {
                last.iter_mut().for_each(|(since, before)| *before = since.take().or(*before));
                continue;
            };
            let second = names.binary_search(&name).expect("all names were collected");
            let is_near = |then: Option<SimTime>| then.is_some_and(|it| now.0 - it.0 <= NEAR_US);
            for (row, (since, before)) in ways.iter_mut().zip(&last) {
                row[second].directly |= is_near(*since);
                row[second].across_restart |= is_near(*before);
            }
            last[second].0 = Some(*now);
        }
        let owned = || names.iter().map(|name| (*name).clone());
        Table {
            rows: owned().zip(ways.into_iter().map(|row| owned().zip(row).collect())).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(struck: &[(u64, &str)]) -> Table {
        let named = |name: &str| (!name.is_empty()).then(|| name.to_owned());
        let struck = struck.iter().map(|(at, name)| (SimTime::secs(*at), named(name)));
        Table::of(&struck.collect::<Vec<_>>())
    }

    const fn ways(directly: bool, across_restart: bool) -> Ways {
        Ways { directly, across_restart }
    }

    #[test]
    fn order_restarts_and_distance_count() {
        let table = table(&[(1, "a"), (2, "b"), (3, ""), (4, ""), (5, "c"), (12, "d"), (30, "a")]);
        assert_eq!(table.names().collect::<Vec<_>>(), ["a", "b", "c", "d"]);
        assert_eq!(
            (table.ways("a", "b"), table.ways("b", "a")),
            (ways(true, false), Ways::default())
        );
        assert_eq!([table.ways("a", "c"), table.ways("b", "d")], [ways(false, true); 2]);
        assert_eq!(
            [table.ways("a", "d"), table.ways("a", "a")],
            [Ways::default(); 2],
            "actions more than `NEAR_US` apart are not a pair"
        );
    }

    #[test]
    fn runs_add_up() {
        let mut both = table(&[(1, "a"), (2, "b")]);
        both.join(table(&[(1, "a"), (2, ""), (3, "b"), (20, "c")]));
        assert_eq!((both.ways("a", "b"), both.names().count()), (ways(true, true), 3));
    }
}

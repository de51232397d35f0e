//! Reconciliation and retention of the audit log, a grow-only set of records with random ids.
//!
//! Two members compare one digest per day, then the ids of the days that differ, and send each other
//! the records that are missing. Nothing is numbered, so a restored disk causes no conflict.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The length of a day, in milliseconds.
pub const DAY_MS: u64 = 86_400_000;
/// Maximum retention in days, which bounds the size of a summary.
pub const MAX_RETENTION_DAYS: u64 = 3_650;

/// The retention counts from the day with records that has this rank, newest first.
const TRUSTED_DAY: usize = 3;

/// A day, counted from the Unix epoch.
pub type Day = u64;
/// The digest of each day that has records.
pub type Summary = BTreeMap<Day, u64>;
/// The ids of the records of some days.
pub type Ids = BTreeMap<Day, BTreeSet<u64>>;

/// The ids of the records that a node has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Index(Ids);

impl Index {
    /// Adds a record. Returns whether it is new.
    pub fn insert(&mut self, day: Day, id: u64) -> bool {
        self.0.entry(day).or_default().insert(id)
    }

    /// Forgets the records of a day.
    pub fn remove(&mut self, day: Day) {
        self.0.remove(&day);
    }

    /// Returns the first day to retain. It counts from the third newest day with records, because a
    /// node whose clock is ahead writes records too, perhaps across midnight.
    #[must_use]
    pub fn horizon(&self, today: Day, retention_days: u64) -> Day {
        let newest = self.0.range(..=today).rev().take(TRUSTED_DAY);
        newest.last().map_or(0, |(day, _)| day.saturating_sub(retention_days))
    }

    /// Returns the digests of the days from `horizon` on.
    #[must_use]
    pub fn summary(&self, horizon: Day) -> Summary {
        let digest = |ids: &BTreeSet<u64>| ids.iter().fold(0, |sum, id| id.wrapping_add(sum));
        self.0.range(horizon..).map(|(day, ids)| (*day, digest(ids))).collect()
    }

    /// Returns this node's ids for each day from `horizon` on in which the two nodes differ.
    #[must_use]
    pub fn differing(&self, theirs: &Summary, horizon: Day) -> Ids {
        let ours = self.summary(horizon);
        let days = ours.keys().chain(theirs.range(horizon..).map(|(day, _)| day));
        let differing = days.filter(|day| ours.get(day) != theirs.get(day));
        differing.map(|day| (*day, self.0.get(day).cloned().unwrap_or_default())).collect()
    }

    /// Compares with the other node's result of [`differing`](Self::differing). Returns the ids
    /// that only this node has, and those that only the other has.
    #[must_use]
    pub fn compare(&self, theirs: &Ids) -> (Ids, Ids) {
        let none = BTreeSet::new();
        let each =
            theirs.iter().map(|(day, theirs)| (*day, self.0.get(day).unwrap_or(&none), theirs));
        let (only_ours, only_theirs): (Vec<_>, Vec<_>) =
            each.map(|(day, ours, theirs)| ((day, ours - theirs), (day, theirs - ours))).unzip();
        let collect = |all: Vec<(Day, BTreeSet<u64>)>| {
            all.into_iter().filter(|(_, ids)| !ids.is_empty()).collect()
        };
        (collect(only_ours), collect(only_theirs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one exchange, of which either direction may be lost.
    fn exchange(nodes: &mut [Index], (from, to): (usize, usize), lost: u64) {
        let differing = nodes[to].differing(&nodes[from].summary(0), 0);
        let (sent, received) = nodes[from].compare(&differing);
        for (direction, (node, ids)) in (0..).zip([(to, sent), (from, received)]) {
            for (day, ids) in ids.into_iter().filter(|_| direction != lost) {
                assert!(ids.into_iter().all(|id| nodes[node].insert(day, id)), "none is resent");
            }
        }
    }

    #[test]
    fn members_converge_despite_lost_messages_and_restored_disks() {
        for seed in 1..200_u64 {
            let mut state = seed;
            let mut random = || {
                state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
                state >> 16
            };
            let (mut nodes, mut copy) = (<[Index; 4]>::default(), Index::default());
            for _ in 0..100 {
                let pair = (random() as usize % 4, random() as usize % 4);
                match random() % 8 {
                    0 => copy = nodes[0].clone(),
                    1 => nodes[0] = copy.clone(),
                    2..5 => drop(nodes[pair.0].insert(random() % 5, random())),
                    _ => exchange(&mut nodes, pair, random() % 4),
                }
            }
            let mut all = Index::default();
            for (day, ids) in nodes.iter().flat_map(|node| &node.0) {
                all.0.entry(*day).or_default().extend(ids);
            }
            [1, 2, 3, 1, 2].into_iter().for_each(|other| exchange(&mut nodes, (0, other), 2));
            assert!(nodes.iter().all(|node| *node == all), "seed {seed}");
        }
    }

    #[test]
    fn neither_a_clock_nor_a_record_from_the_future_expires_anything() {
        let mut index = Index::default();
        index.insert(100, 1);
        assert_eq!(index.horizon(9_000, 90), 10);
        for day in [8_999, 9_000, 101, 102] {
            index.insert(day, 2);
            assert_eq!(index.horizon(day, 90), 10);
        }
        index.insert(103, 3);
        assert_eq!(index.horizon(103, 90), 11);
    }
}

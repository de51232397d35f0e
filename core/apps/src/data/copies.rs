//! How many replicas a commit needs while the cluster is smaller than `copies`.
//!
//! A definition keeps the number that its author asked for. Each in-sync set has a [limit](Synced::max_copies)
//! on it, which begins at the size of the cluster, and rises in the same write that adds a replica to the set.
//! So the program needs no restart, and never waits for a node that has not caught up. The loss of a
//! node changes nothing: only an operator who removes one [lowers](Synced::limit_copies) the limit.
//!
//! Rewriting the definition instead would restart the program, and lose the author's number.

use alloc::collections::BTreeSet;

use crate::definition::STANDBYS;
use crate::record::{Synced, View};
use crate::values::{Id, Name};

impl View {
    /// Returns the number of replicas that a commit to `database` needs now, or 0 if it is not defined.
    #[must_use]
    pub fn required_copies(&self, app: &Name, database: &Name) -> u32 {
        let defined = self.app(app).and_then(|it| it.definition.database.get(database));
        let limit = self.synced(app, database).and_then(|set| set.max_copies);
        defined.map_or(0, |it| it.copies).min(limit.unwrap_or(u32::MAX))
    }
}

impl Synced {
    /// Lowers the limit, because the cluster is about to have only `nodes`. If they stay, it rises again.
    pub fn limit_copies(&mut self, nodes: u32) {
        self.max_copies = Some(nodes.max(1).min(self.max_copies.unwrap_or(u32::MAX)));
    }
}

/// Returns the limit of an in-sync set of `app` that has `members`, and replaces one with the limit `previous`.
/// `cluster_size` counts the cluster's members, whether or not they are up. There is no limit until it is known.
#[must_use]
pub fn next_limit(
    view: &View,
    app: &Name,
    members: &BTreeSet<Id>,
    previous: Option<u32>,
    cluster_size: Option<usize>,
) -> Option<u32> {
    let first = || Some(cluster_size?.max(view.nodes().len()).max(members.len()));
    let limit = previous.map(|it| it as usize).or_else(first)?;
    // A drained node is in the set until it leaves the cluster.
    let placed = members.iter().filter(|node| view.table(app).contains(node)).count();
    u32::try_from(limit.max(placed).clamp(1, STANDBYS + 1)).ok()
}

#[cfg(test)]
mod tests {
    use quorate_machine::NodeId;

    use super::*;
    use crate::record::{Key, Table, encode};

    fn nodes(numbers: &[u8]) -> BTreeSet<Id> {
        numbers.iter().map(|n| Id(NodeId([*n; 32]))).collect()
    }

    fn limit(placed: &[u8], members: &[u8], previous: Option<u32>, size: usize) -> Option<u32> {
        let (mut view, app) = (View::default(), "wiki".parse::<Name>().unwrap());
        let table = Table { nodes: nodes(placed).into_iter().collect(), ..Table::default() };
        view.take(Key::Table(app.clone()).text().as_bytes(), Some(&encode(&table)));
        next_limit(&view, &app, &nodes(members), previous, Some(size).filter(|it| *it > 0))
    }

    #[test]
    fn the_first_limit_counts_the_members_that_are_down() {
        assert_eq!(
            [0, 1, 2, 5].map(|size| limit(&[1], &[1], None, size)),
            [None, Some(1), Some(2), Some(3)]
        );
    }

    #[test]
    fn the_limit_rises_with_the_set_and_never_falls() {
        assert_eq!(limit(&[1, 2], &[1], Some(1), 2), Some(1), "the new node has not caught up");
        assert_eq!(limit(&[1, 2], &[1, 2], Some(1), 2), Some(2));
        assert_eq!(limit(&[1], &[1], Some(3), 1), Some(3));
        assert_eq!(limit(&[1], &[1, 2], Some(1), 2), Some(1), "a drained node is leaving");
    }
}

//! Partition assignment: the fewest moves after which the nodes' loads differ by at most one.
//!
//! A partition that has an owner stays with it, and an unowned partition goes to the node with the
//! fewest. Only then, and only as far as needed, partitions move from the node with the most to the
//! node with the fewest. No other way of balancing needs fewer moves, because each move takes a
//! partition from an overloaded node and gives it to an underloaded one.

use alloc::vec;
use alloc::vec::Vec;

use quorate_machine::sorted::{SortedMap, SortedSet};

use super::registry::Members;
use crate::record::Table;
use crate::values::Id;

/// Assigns each unowned partition to the eligible node with the fewest partitions, with ties broken
/// by lowest index. Owners are indices into a list of nodes.
pub(crate) fn fill(owners: &mut [Option<usize>], may: &[bool]) {
    let mut loads = loads(owners, may);
    for owner in owners.iter_mut().filter(|owner| owner.is_none()) {
        let Some((load, node)) = loads.pop_first() else { return };
        loads.insert((load + 1, node));
        *owner = Some(node);
    }
}

/// Balances the loads with the fewest possible moves, and returns the number of moves.
fn balance(owners: &mut [Option<usize>], may: &[bool]) -> usize {
    let (mut loads, mut moves) = (loads(owners, may), 0);
    let mut has = vec![Vec::new(); may.len()];
    for (partition, owner) in owners.iter().enumerate() {
        if let Some(owner) = owner {
            has[*owner].push(partition);
        }
    }
    while let (Some((least, to)), Some((most, from))) =
        (loads.first().copied(), loads.last().copied())
        && least + 1 < most
    {
        let partition = has[from].pop().expect("the most loaded node has a partition");
        owners[partition] = Some(to);
        loads.remove(&(least, to));
        loads.remove(&(most, from));
        loads.extend([(least + 1, to), (most - 1, from)]);
        moves += 1;
    }
    moves
}

/// Returns the partition count and index of each eligible node, least loaded first.
fn loads(owners: &[Option<usize>], may: &[bool]) -> SortedSet<(usize, usize)> {
    let mut counts = vec![0; may.len()];
    owners.iter().flatten().for_each(|owner| counts[*owner] += 1);
    counts
        .into_iter()
        .enumerate()
        .filter(|(node, _)| may[*node])
        .map(|(node, load)| (load, node))
        .collect()
}

/// Returns the intended owner of each partition, as an index into `nodes`.
///
/// `levels` decides whether owned partitions may move to balance the loads, and is called only if
/// such moves are needed. While the ring has no members, balancing moves nothing and is always
/// done, unless partitions have directories. The first node of a new cluster to come up therefore
/// does not start with all partitions.
///
/// A node that returns gets back the partitions whose directories it still has.
pub(crate) fn assign_partitions(
    (previous, ring): (Option<&Table>, Option<&Members>),
    nodes: &[Id],
    partitions: u32,
    levels: impl FnOnce() -> bool,
) -> Vec<u16> {
    let indices: SortedMap<&Id, usize> = nodes.iter().zip(0..).collect();
    let index_of = |id: &Id| indices.get(id).copied();
    let owner = |partition: u16| {
        let planned =
            previous.and_then(|table| table.owner(partition)).and_then(|id| index_of(&id));
        // A node that has taken over a partition from a departed node retains it.
        let owns = || index_of(&ring?.owner(partition)?.node);
        let has_returned = |id: &Id| previous.is_none_or(|table| !table.nodes.contains(id));
        let storing = ring.and_then(|ring| ring.locations().get(&partition)).map(|it| it.node);
        bug!(dealt_anew => return None);
        storing.filter(has_returned).and_then(|id| index_of(&id)).or(planned).or_else(owns)
    };
    let mut owners: Vec<Option<usize>> =
        (0..partitions).filter_map(|partition| u16::try_from(partition).ok()).map(owner).collect();
    let may = vec![true; nodes.len()];
    fill(&mut owners, &may);
    let mut levelled = owners.clone();
    let has_started = ring.is_some_and(|ring| {
        ring.seated().next().is_some()
            || ring.owners().next().is_some()
            || !ring.locations().is_empty()
    });
    if balance(&mut levelled, &may) > 0 && (!has_started || levels()) {
        owners = levelled;
    }
    owners.into_iter().flatten().filter_map(|owner| u16::try_from(owner).ok()).collect()
}

#[cfg(test)]
mod tests {
    use quorate_machine::NodeId;

    use super::super::registry::RingKey;
    use super::*;
    use crate::definition::partition_data::{DirectoryId, Location};
    use crate::record::encode;

    fn ids(nodes: impl IntoIterator<Item = u8>) -> Vec<Id> {
        nodes.into_iter().map(|node| Id(NodeId([node; 32]))).collect()
    }

    fn counts(owners: &[u16], nodes: usize) -> Vec<usize> {
        (0..nodes)
            .map(|node| owners.iter().filter(|owner| usize::from(**owner) == node).count())
            .collect()
    }

    /// Returns the minimum number of moves from `before` to a balanced assignment on `nodes`. The
    /// most loaded nodes retain the larger shares.
    fn fewest(before: &Table, nodes: &[Id], partitions: usize) -> usize {
        let had = counts(&before.owners, before.nodes.len());
        let mut left: Vec<usize> = nodes
            .iter()
            .map(|node| before.nodes.iter().position(|other| other == node).map_or(0, |at| had[at]))
            .collect();
        left.sort_unstable_by(|a, b| b.cmp(a));
        let (each, more) = (partitions / nodes.len(), partitions % nodes.len());
        let retained =
            left.iter().enumerate().map(|(at, had)| (*had).min(each + usize::from(at < more)));
        partitions - retained.sum::<usize>()
    }

    #[test]
    fn membership_changes_move_the_minimum_of_partitions() {
        for partitions in [1, 7, 256, 1_024] {
            let nodes = ids(1..=3);
            let owners = assign_partitions((None, None), &nodes, partitions, || {
                unreachable!("the loads are already balanced")
            });
            let mut table = Table { nodes, owners, ..Table::default() };
            // Nodes join, leave, or both at once.
            for next in [
                ids(1..=4),
                ids([1, 2, 4]),
                ids([2, 4]),
                ids([2, 4, 9]),
                ids(1..=50),
                ids((1..=50).filter(|node| node % 7 != 3)),
                ids([4, 60]),
                ids([60]),
            ] {
                let owners = assign_partitions((Some(&table), None), &next, partitions, || true);
                let new = Table { nodes: next, owners, ..Table::default() };
                let all = 0..u16::try_from(partitions).unwrap();
                let moves = all.filter(|it| new.owner(*it) != table.owner(*it)).count();
                let loads = counts(&new.owners, new.nodes.len());
                assert!(
                    loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1,
                    "{loads:?}"
                );
                assert_eq!(moves, fewest(&table, &new.nodes, partitions as usize));
                table = new;
            }
        }
    }

    #[test]
    fn rebalancing_needs_permission_but_assigning_free_partitions_does_not() {
        let before = ids(1..=2);
        let owners = assign_partitions((None, None), &before, 10, || true);
        let table = Table { nodes: before, owners, ..Table::default() };
        let mut ring = Members::default();
        ring.take(RingKey::Seat(NodeId([1; 32])), Some(b"{}"));
        let current = (Some(&table), Some(&ring));
        assert_eq!(assign_partitions(current, &ids(1..=3), 10, || false), table.owners);
        let replaced = assign_partitions(current, &ids([1, 3]), 10, || {
            unreachable!("the loads are already balanced")
        });
        assert_eq!(replaced, table.owners, "the new node gets the departed node's partitions");
    }

    #[test]
    fn partitions_return_to_their_directories_after_all_nodes_restart() {
        let (stored, mut ring) = ([2, 3, 1, 1, 3, 2, 3, 2, 1], Members::default());
        for (partition, node) in (0..).zip(ids(stored)) {
            let directory = DirectoryId { partition, lineage: 1, token: 1 };
            ring.take(RingKey::Data(partition), Some(&encode(&Location { node, directory })));
        }
        let mut table = None;
        for nodes in [ids([2]), ids([2, 3]), ids(1..=3)] {
            let owners = assign_partitions((table.as_ref(), Some(&ring)), &nodes, 9, || false);
            table = Some(Table { nodes, owners, ..Table::default() });
        }
        let owners = (0..9).map(|partition| table.as_ref().unwrap().owner(partition).unwrap());
        assert!(owners.eq(ids(stored)));
    }

    #[test]
    fn a_ring_without_members_is_always_balanced() {
        let (before, ring) = (ids([1]), Members::default());
        let owners = assign_partitions((None, Some(&ring)), &before, 9, || {
            unreachable!("a single node is always balanced")
        });
        let table = Table { nodes: before, owners, ..Table::default() };
        let owners = assign_partitions((Some(&table), Some(&ring)), &ids(1..=3), 9, || false);
        assert_eq!(counts(&owners, 3), [3, 3, 3]);
    }
}

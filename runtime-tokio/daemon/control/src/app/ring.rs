//! The status of a ring's partitions.

use quorate_core::apps::record::View;
use quorate_core::apps::ring::Partition;
use quorate_core::apps::ring::registry::Members;
use quorate_core::apps::values::{Mode, Name};
use quorate_core::machine::NodeId;

use crate::protocol::app::{RingDoc, ShareDoc};

/// Maximum number of unowned or moving partitions listed in a ring's status.
const MAX_LISTED: usize = 8;

/// Returns the partition status of a ring, or `None` if the application is not a ring.
pub(super) fn ring_status(view: &View, name: &Name) -> Option<RingDoc> {
    let definition = &view.app(name).filter(|app| app.definition.mode == Mode::Ring)?.definition;
    let (empty, partitions) = (Members::default(), definition.partitions());
    let (table, ring) = (view.placed(name), view.ring(name).unwrap_or(&empty));
    let planned = |partition| table.and_then(|table| table.owner(partition)).map(|id| id.0);
    let all = || (0..).take(partitions as usize);
    let (mut moving, mut unowned) = (Vec::new(), Vec::new());
    for partition in all() {
        match ring.owner(partition) {
            None => unowned.push(partition),
            Some(owner) if planned(partition).is_some_and(|next| next != owner.node.0) => {
                moving.push(partition);
            }
            Some(_) => moving.extend(ring.awaits_data(partition).then_some(partition)),
        }
    }
    let mut nodes: Vec<NodeId> = ring.seated().collect();
    nodes.extend(ring.owners().map(|(_, owner)| owner.node.0));
    nodes.sort_unstable();
    nodes.dedup();
    let share = |node: NodeId| ShareDoc {
        node: node.to_string(),
        owns: ring.owners().filter(|(_, owner)| owner.node.0 == node).count() as u64,
        address: ring.seat(node).map_or_else(String::new, |seat| seat.address.clone()),
    };
    let first = unowned.first().or(moving.first()).copied();
    let why = first.map(|partition| why(view, name, ring, (partition, planned(partition))));
    let count = |of: &[Partition]| of.len() as u64;
    let named = |of: &[Partition]| of.iter().take(MAX_LISTED).map(|it| u64::from(*it)).collect();
    Some(RingDoc {
        partitions: partitions.into(),
        shares: nodes.into_iter().map(share).collect(),
        moving: count(&moving),
        unowned: count(&unowned),
        first: named(if unowned.is_empty() { &moving } else { &unowned }),
        why,
    })
}

/// Explains why a partition is unowned or still moving.
fn why(
    view: &View,
    name: &Name,
    ring: &Members,
    (partition, next): (Partition, Option<NodeId>),
) -> String {
    let Some(next) = next else { return "no node has been assigned to them yet".to_owned() };
    let short = next.short();
    match ring.owner(partition) {
        Some(owner) if ring.awaits_data(partition) => {
            format!("{} is waiting for their data", owner.node.0.short())
        }
        _ if ring.seat(next).is_none() => match view.report(name, next) {
            Some(report) if !report.why.is_empty() => {
                format!("the program on {short} is not accepting them yet: {}", report.why)
            }
            _ => format!("the program on {short} has not joined the ring yet"),
        },
        Some(owner) => format!("{} is handing them over to {short}", owner.node.0.short()),
        None => format!("{short} is about to take them over"),
    }
}

//! The status of the nodes that run applications.

use std::collections::BTreeSet;

use quorate_core::apps::record::{Card, View};
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;

use super::health;
use crate::protocol::app::NodeDoc;

/// Returns the status of the nodes that run applications, and of the unreachable cluster members.
/// The registry keeps the settings of a removed node, in case it is added again.
pub(crate) fn documents(view: &View, members: &health::Members) -> Vec<NodeDoc> {
    let (known, unreachable) = (view.nodes(), &members.unreachable);
    let nodes = known.union(unreachable).filter(|it| view.is_up(**it) || !members.lacks(**it));
    nodes.map(|node| document(view, *node, unreachable.contains(node))).collect()
}

pub(crate) fn document(view: &View, node: NodeId, is_unreachable: bool) -> NodeDoc {
    let Card { labels, cordoned, draining, capacity, window } =
        view.card(node).cloned().unwrap_or_default();
    NodeDoc {
        node: node.to_string(),
        up: view.is_up(node),
        down: is_unreachable && !view.is_up(node),
        note: None,
        idle: view.apps().next().is_none(),
        cordoned,
        draining,
        capacity,
        window,
        labels: labels.into_iter().collect(),
        apps: present_on(view, node).into_iter().map(Name::to_string).collect(),
    }
}

/// Returns the applications that run on `node`, or whose data has yet to be drained from it.
pub(crate) fn present_on(view: &View, node: NodeId) -> BTreeSet<&Name> {
    let is_draining = view.card(node).is_some_and(|card| card.draining);
    let storing = view.apps().filter(|(name, _)| is_draining && stored_on(view, name, node) > 0);
    view.running_on(node).chain(storing.map(|(name, _)| name)).collect()
}

/// Returns the number of a ring's directories that are on `node`.
pub(crate) fn stored_on(view: &View, name: &Name, node: NodeId) -> usize {
    view.ring(name).map_or(0, |ring| ring.stored_on(node).count())
}

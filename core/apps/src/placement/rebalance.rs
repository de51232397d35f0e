//! Evens out the load of singletons on request. The placer never does, because a singleton is
//! unavailable while it moves.

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use quorate_machine::NodeId;

use super::Planner;
use crate::record::{App, Report, View};
use crate::update::Trial;
use crate::values::{Mode, Name};

/// A move that makes the nodes' loads more even.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The singleton.
    pub app: Name,
    /// The node that runs it.
    pub from: NodeId,
    /// A node with less load that suits it at least as well.
    pub to: NodeId,
}

/// Plans at most one move for each stable singleton, largest first. Applications with affinity stay.
#[must_use]
pub fn rebalance(view: &View) -> Vec<Transfer> {
    let (mut planner, mut transfers) = (Planner::new(view), Vec::new());
    let is_movable = |(name, app): &(&Name, &App)| {
        app.runs()
            && app.definition.mode == Mode::Singleton
            && app.definition.place.beside.is_empty()
            && !planner.followers.contains_key(name)
            && Trial::of(view, name).is_none()
    };
    let mut movable: Vec<_> = view.apps().filter(is_movable).collect();
    movable.sort_by_key(|(_, app)| Reverse(app.definition.size));
    for (name, app) in movable {
        let is_stable = |at: &usize| {
            let node = planner.nodes[*at].id;
            view.report(name, node).is_some_and(Report::is_stable) && !view.gives_way(name, node)
        };
        let Some(from) = planner.holder(name).filter(is_stable) else { continue };
        planner.unassign(name, app);
        let to = planner.least_loaded(name, app, from);
        planner.assign(name, app, vec![to]);
        if to != from {
            let [from, to] = [from, to].map(|at| planner.nodes[at].id);
            transfers.push(Transfer { app: name.clone(), from, to });
        }
    }
    transfers
}

impl Planner<'_> {
    /// Returns the node with the least load among those that score no worse than `from`.
    fn least_loaded(&self, name: &Name, app: &App, from: usize) -> usize {
        let mut rules = self.rules(name, app, &[from]);
        rules.requested_node = None;
        let score = |at| self.score(&rules, at, at == from, &mut |_, _| {}).map(|it| it.stable);
        let Some(current) = score(from) else { return from };
        let can_start = |at: &usize| self.view.obstacles(name, self.nodes[*at].id).is_empty();
        let suitable =
            (0..self.nodes.len()).filter(can_start).filter(|at| score(*at) >= Some(current));
        suitable.min_by_key(|at| (self.nodes[*at].load, *at != from)).unwrap_or(from)
    }
}

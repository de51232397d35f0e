//! What `beside` means for the scores of an application and of those that follow it.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quorate_machine::NodeId;

use super::{IN_SYNC, Planner, Rules, Score};
use crate::record::{App, View};
use crate::values::{Id, Mode, Name};

/// Returns the nodes to which a singleton would follow the applications in its `beside`, if it has no
/// standbys of its own for that reason.
#[must_use]
pub fn followed_to(view: &View, name: &Name) -> Vec<NodeId> {
    if !view.app(name).is_some_and(only_follows) {
        return Vec::new();
    }
    let mut planner = Planner::new(view);
    let mut nodes: Vec<usize> = (0..planner.nodes.len()).collect();
    nodes.retain(|at| !planner.is_at(name, *at));
    let mut seen = BTreeSet::from([name]);
    let mut left = Vec::from([name]);
    while let Some(name) = left.pop() {
        let Some(app) = view.app(name) else { continue };
        let now = planner.unassign(name, app);
        let mut rules = planner.rules_without_followers(name, app, &now);
        let followed = core::mem::take(&mut rules.beside);
        let needs_standby =
            app.definition.mode == Mode::Singleton && (followed.is_empty() || !only_follows(app));
        nodes.retain(|at| {
            view.table(name).contains(&Id(planner.nodes[*at].id))
                || !needs_standby && planner.score(&rules, *at, false, &mut |_, _| {}).is_some()
        });
        // An application without a node constrains no other.
        let is_placed = |other: &&Name| !view.table(other).is_empty();
        left.extend(
            app.definition.place.beside.iter().filter(is_placed).filter(|it| seen.insert(it)),
        );
        planner.assign(name, app, now);
    }
    nodes.into_iter().map(|at| planner.nodes[at].id).collect()
}

fn only_follows(app: &App) -> bool {
    let definition = &app.definition;
    definition.mode == Mode::Singleton
        && !definition.place.beside.is_empty()
        && definition.database.is_empty()
}

impl Planner<'_> {
    fn is_at(&self, name: &Name, at: usize) -> bool {
        self.at.get(name).is_some_and(|nodes| nodes.contains(&at))
    }

    /// Returns the part of a node's load that comes from applications with affinity to this one,
    /// which would follow it.
    pub(super) fn follower_load(&self, rules: &Rules<'_>, at: usize) -> u64 {
        bug!(flees_its_company => return 0);
        let colocated = rules.followers.iter().filter(|it| self.is_at(it.name, at));
        colocated.map(|it| u64::from(it.app.definition.size)).sum()
    }

    /// Returns whether node `at` is also eligible for, and has capacity for, the applications that
    /// would follow this one.
    pub(super) fn followers_fit(&self, rules: &Rules<'_>, at: usize) -> bool {
        let come = rules.followers.iter().filter(|it| !self.is_at(it.name, at));
        let sizes = come.clone().map(|it| u64::from(it.app.definition.size)).sum::<u64>();
        let (node, size) = (&self.nodes[at], u64::from(rules.app.definition.size));
        let capacity = node.card.and_then(|card| card.capacity);
        capacity.is_none_or(|capacity| node.load + size + sizes <= u64::from(capacity))
            && come.into_iter().all(|it| self.score(it, at, false, &mut |_, _| {}).is_some())
    }

    /// Scores the nodes as standbys of a follower with a database. Its commits need replicas on other
    /// nodes, and they belong where the applications that it follows would fail over to.
    pub(super) fn follower_scores(&self, mut rules: Rules<'_>) -> Vec<Option<Score>> {
        let followed = core::mem::take(&mut rules.beside);
        let score = |at: usize| {
            let score = self.score(&rules, at, false, &mut |_, _| {})?;
            let id = Id(self.nodes[at].id);
            let is_shared = followed.iter().all(|(other, _)| self.view.table(other).contains(&id));
            Some(Score { stable: score.stable + IN_SYNC * i64::from(is_shared), ..score })
        };
        (0..self.nodes.len()).map(score).collect()
    }
}

//! What `beside` means for the scores of an application and of those that follow it.

use alloc::vec::Vec;

use super::{IN_SYNC, Planner, Rules, Score};
use crate::words::{Id, Name};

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

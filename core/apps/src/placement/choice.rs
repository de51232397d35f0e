//! Selection among the eligible nodes of an application.

use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use quorate_machine::NodeId;

use super::{Allowance, Deferred, GIVEN_UP, Planner, STANDBYS, Score};
use crate::record::{App, Report};
use crate::values::{Id, Name};

/// The inputs for choosing one application's nodes.
pub(super) struct Choice<'c> {
    pub(super) planner: &'c Planner<'c>,
    pub(super) name: &'c Name,
    pub(super) app: &'c App,
    /// The node to which an operator has moved the application.
    pub(super) requested_node: Option<NodeId>,
    /// The indices of the application's current nodes.
    pub(super) current: Vec<usize>,
    /// Whether an update is on trial or being rolled back, which suspends optional moves.
    pub(super) is_updating: bool,
    /// Each node's score, or `None` for an ineligible node.
    pub(super) scores: Vec<Option<Score>>,
}

impl Choice<'_> {
    fn score(&self, at: usize) -> Option<i64> {
        self.scores[at].map(|score| score.total)
    }

    fn stable_score(&self, at: usize) -> i64 {
        self.scores[at].map_or(i64::MIN, |score| score.stable)
    }

    /// Returns the eligible nodes, best first, with ties broken by lowest ID.
    fn best(&self) -> Vec<usize> {
        in_order((0..self.scores.len()).filter_map(|at| Some((self.score(at)?, at))))
    }

    /// Returns whether the program is running on node `at`, so that leaving that node counts as a
    /// move.
    fn runs(&self, at: usize) -> bool {
        let report = self.planner.view.report(self.name, self.planner.nodes[at].id);
        report.is_some_and(Report::is_at_work)
    }

    /// Returns whether node `at` reports that the program could not start there.
    fn is_obstructed(&self, at: usize) -> bool {
        !self.planner.view.obstacles(self.name, self.planner.nodes[at].id).is_empty()
    }

    fn is_requested(&self, at: usize) -> bool {
        self.requested_node == Some(self.planner.nodes[at].id)
    }

    /// Returns the target of a singleton's switchover in progress, if the target is still
    /// acceptable. The move has already been charged to the allowance.
    pub(super) fn switchover_target(&self) -> Option<Vec<usize>> {
        let table = self.planner.view.tables.get(self.name)?;
        let from = table.from.and_then(|id| self.planner.index(id.0))?;
        let to = self.planner.index(table.nodes.first()?.0)?;
        let requested =
            (0..self.scores.len()).find(|at| self.is_requested(*at) && self.stable_score(*at) > 0);
        let can_move =
            self.planner.holder(self.name) == Some(from) && self.stable_score(to) > GIVEN_UP / 2;
        let can_move = can_move && !self.is_obstructed(to) && requested.is_none_or(|it| it == to);
        can_move.then(|| vec![to])
    }

    pub(super) fn choose(&self, allowance: &mut Allowance, later: &mut Deferred) -> Vec<usize> {
        let (slots, best) = (self.app.definition.instances(), self.best());
        let (here, others): (Vec<usize>, Vec<usize>) =
            best.into_iter().partition(|at| self.current.contains(at));
        let (mut chosen, mut others) = (here, VecDeque::from(others));
        chosen.truncate(slots);
        // A program that runs is never stopped for a node on which it could not start.
        if self.current.iter().any(|at| self.runs(*at)) {
            others.retain(|at| !self.is_obstructed(*at));
        }
        // Move instances off ineligible nodes, as far as other nodes and the allowance permit.
        for at in self.current.iter().copied().filter(|at| self.scores[*at].is_none()) {
            if chosen.len() >= slots {
                break;
            }
            let may_leave = !self.runs(at) || allowance.leaving > 0;
            match others.pop_front_if(|_| may_leave) {
                Some(other) => {
                    allowance.leaving -= u32::from(self.runs(at));
                    chosen.push(other);
                }
                None if self.runs(at) => {
                    later.postponed |= !others.is_empty();
                    chosen.push(at);
                }
                None => {}
            }
        }
        while chosen.len() < slots
            && let Some(other) = others.pop_front()
        {
            chosen.push(other);
        }
        // Move instances to better nodes, as far as the allowance permits.
        while let Some(other) = others.front().copied()
            && let Some(worst) = self.worst(&chosen)
            && self.score(other) > self.score(chosen[worst])
        {
            let costs = self.runs(chosen[worst]) && !self.is_requested(other);
            if costs && self.is_updating {
                break;
            }
            if costs {
                let from = chosen[worst];
                bug!(windows_of_the_old_node_do_not_count => let from = other);
                if let Some((opens_ms, _)) =
                    self.planner.last_closed_window(self.app, &[from, other])
                {
                    later.until(opens_ms);
                    break;
                }
                if allowance.better == 0 {
                    later.postponed = true;
                    break;
                }
                allowance.better -= 1;
            }
            others.pop_front();
            chosen[worst] = other;
        }
        chosen
    }

    /// Chooses a ring's nodes: current members that are still eligible, then others, up to the
    /// desired count.
    pub(super) fn members(&self, allowance: &mut Allowance, later: &mut Deferred) -> Vec<usize> {
        let (wants, best) = (self.app.definition.instances(), self.best());
        let is_viable = |at: &usize| self.stable_score(*at) > GIVEN_UP / 2;
        let (mut chosen, others): (Vec<usize>, Vec<usize>) =
            best.iter().copied().filter(is_viable).partition(|at| self.current.contains(at));
        let has_candidates = !chosen.is_empty() || !others.is_empty();
        // Remove members from ineligible nodes if another node is available and the allowance
        // permits.
        for at in
            self.current.iter().copied().filter(|at| self.scores[*at].is_none() && self.runs(*at))
        {
            if has_candidates && allowance.leaving > 0 {
                allowance.leaving -= 1;
            } else {
                later.postponed |= has_candidates;
                chosen.push(at);
            }
        }
        chosen.extend(others);
        if chosen.is_empty() {
            chosen = best;
        }
        chosen.truncate(wants);
        chosen
    }

    /// Returns the position in `chosen` of the eligible node with the lowest score.
    fn worst(&self, chosen: &[usize]) -> Option<usize> {
        let may = (0..chosen.len()).filter(|at| self.scores[chosen[*at]].is_some());
        may.min_by_key(|at| (self.score(chosen[*at]), Reverse(chosen[*at])))
    }

    pub(super) fn standbys(&self, chosen: &[usize]) -> Vec<usize> {
        let is_possible =
            |at: &usize| !chosen.contains(at) && self.stable_score(*at) > GIVEN_UP / 2;
        let mut standbys: Vec<usize> = (0..self.scores.len()).filter(is_possible).collect();
        let table = self.planner.view.table(self.name);
        standbys.sort_by_key(|at| {
            let node = &self.planner.nodes[*at];
            (Reverse(self.stable_score(*at)), !table.contains(&Id(node.id)), node.standing_by)
        });
        standbys.truncate(STANDBYS);

        // Their order is their priority, which must not change with other applications. So those count only
        // when the table changes anyway. Applications with affinity must all choose the same node.
        let id = |at: usize| Id(self.planner.nodes[at].id);
        let is_unchanged = table.first().copied() == chosen.first().copied().map(id)
            && standbys.iter().all(|at| table.contains(&id(*at)));
        let has_affinity = !self.app.definition.place.beside.is_empty()
            || self.planner.followers.contains_key(self.name);
        let rank = |at: usize| match is_unchanged {
            _ if has_affinity => None,
            true => table.iter().position(|it| *it == id(at)),
            false => Some(self.planner.nodes[at].next_in_line),
        };
        standbys.sort_by_key(|at| (Reverse(self.stable_score(*at)), rank(*at), *at));
        standbys
    }
}

/// Sorts node indices by descending score, with ties broken by lowest index.
fn in_order(scored: impl Iterator<Item = (i64, usize)>) -> Vec<usize> {
    let mut scored: Vec<(Reverse<i64>, usize)> =
        scored.map(|(score, at)| (Reverse(score), at)).collect();
    scored.sort_unstable();
    scored.into_iter().map(|(_, at)| at).collect()
}

//! Placement during the trial of an [update](crate::update), and after it was aborted.

use alloc::vec::Vec;

use super::Planner;
use crate::definition::strategy::Strategy;
use crate::record::update::Phase;
use crate::record::{App, PROBATION, Report, State};
use crate::update::Trial;
use crate::values::{Mode, Name};

impl Planner<'_> {
    /// While a pool still has instances of a rejected version, returns the nodes that it keeps:
    /// those with the proven version, then the rest of `current`.
    pub(super) fn after_abort(
        &self,
        name: &Name,
        app: &App,
        current: &[usize],
    ) -> Option<Vec<usize>> {
        let update = self.view.update(name).filter(|update| update.phase == Phase::Aborted)?;
        let is_rejected = |it: &Report| it.is_at_work() && it.build == update.previous_build;
        let reports = || self.view.reports(name);
        if app.definition.mode != Mode::Pool || !reports().any(|(_, it)| is_rejected(it)) {
            return None;
        }
        // One that has only just started is still better than starting another.
        let serves =
            |it: &Report| it.is_stable() || it.state == State::Ready && it.why == PROBATION;
        let proven = reports().filter(|(_, it)| serves(it) && !is_rejected(it));
        let mut proven: Vec<usize> = proven.filter_map(|(node, _)| self.index(node)).collect();
        let is_stable =
            |at: usize| self.view.report(name, self.nodes[at].id).is_some_and(Report::is_stable);
        proven.sort_by_key(|at| (!is_stable(*at), !current.contains(at)));
        let rest = current.iter().filter(|at| !proven.contains(at));
        Some(proven.iter().chain(rest).copied().take(app.definition.instances()).collect())
    }

    /// Puts the canaries first in `table`. They stay the same, and a new node replaces a lost one.
    pub(super) fn order_canaries(&self, name: &Name, table: &mut [usize]) {
        let trial = Trial::of(self.view, name).filter(|it| it.policy.strategy == Strategy::Canary);
        let Some(count) = trial.map(|trial| trial.policy.canaries().min(table.len())) else {
            return;
        };
        table.sort_by_key(|at| {
            let rank = self.view.placed(name).and_then(|it| it.position(self.nodes[*at].id));
            rank.map_or(count, |rank| if rank < count { rank } else { rank + 1 })
        });
        table[count..].sort_unstable();
    }
}

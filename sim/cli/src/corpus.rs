//! `explore --corpus`: selects the seeds that add the most coverage for their cost.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::Ordering;

use quorate_sim::Outcome;
use quorate_sim::trial::Named;
use serde_json::json;

use crate::failure::{Code, Failure};
use crate::{Program, interrupted, print};

/// A scenario's corpus takes at most as many steps as this many average seeds, unless its marks
/// need more.
const BUDGET_SEEDS: u64 = 2;
/// Maximum number of seeds that are tried to reach a scenario's marks.
const MAX_SEEDS_FOR_MARKS: u64 = 150;

/// A run, and the kinds of its steps.
type Candidate = (Outcome, BTreeSet<u64>);

/// Prints each scenario with its selected seeds. Those below `seeds` count as run anyway.
pub(crate) fn run(
    program: &Program,
    scenarios: &[Named],
    seeds: Range<u64>,
    as_json: bool,
) -> Result<(), Failure> {
    let stop = interrupted();
    let mut covered: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for scenario in scenarios {
        if stop.load(Ordering::Relaxed) {
            return Err(Failure::new(Code::Failed, "interrupted; the corpus is incomplete"));
        }
        let candidates = candidates(scenario, seeds.end);
        if let Some((outcome, _)) = candidates.iter().find(|(outcome, _)| outcome.result.is_err()) {
            let replay = program.replay_command(scenario.name, outcome.seed);
            return Err(Failure::new(Code::Failed, format!("a seed failed: {replay}")));
        }
        let covered = covered.entry(scenario.system).or_default();
        let selected = select(&candidates, seeds.start, scenario.marks, covered);
        if as_json {
            print(&json!({ "scenario": scenario.name, "seeds": selected }).to_string())?;
        } else if !selected.is_empty() {
            let selected: Vec<String> = selected.iter().map(u64::to_string).collect();
            print(&format!("{} {}", scenario.name, selected.join(" ")))?;
        }
    }
    Ok(())
}

/// Runs the seeds below `end`, and more until the scenario's marks are reached.
fn candidates(scenario: &Named, end: u64) -> Vec<Candidate> {
    let (mut all, mut unreached) = (Vec::new(), scenario.marks.to_vec());
    for seed in 0..end.max(MAX_SEEDS_FOR_MARKS) {
        if seed >= end && unreached.is_empty() {
            break;
        }
        let Some(candidate) = scenario.trial.kinds_of_steps(seed) else { break };
        unreached.retain(|mark| !candidate.0.marks.contains_key(mark));
        all.push(candidate);
    }
    all
}

/// Greedily selects seeds from `first` on: for the required `marks`, then for new kinds of steps.
fn select(
    candidates: &[Candidate],
    first: u64,
    marks: &[&str],
    covered: &mut BTreeSet<u64>,
) -> BTreeSet<u64> {
    let steps: u64 = candidates.iter().map(|(outcome, _)| outcome.steps).sum();
    let mut budget = BUDGET_SEEDS * steps / candidates.len().max(1) as u64;
    let (mut unreached, mut selected) = (marks.to_vec(), BTreeSet::new());
    let mut anyway = candidates.iter().filter(|(outcome, _)| outcome.seed < first);
    loop {
        let gain = |(outcome, kinds): &Candidate| {
            let marks = unreached.iter().filter(|mark| outcome.marks.contains_key(*mark)).count();
            let kinds = if outcome.steps <= budget { kinds.difference(covered).count() } else { 0 };
            (marks, ((kinds as u64) << 32) / outcome.steps.max(1))
        };
        let best = || candidates.iter().filter(|it| gain(it) > (0, 0)).max_by_key(|it| gain(it));
        let Some((outcome, kinds)) = anyway.next().or_else(best) else { return selected };
        unreached.retain(|mark| !outcome.marks.contains_key(mark));
        covered.extend(kinds);
        if outcome.seed >= first {
            budget = budget.saturating_sub(outcome.steps);
            selected.insert(outcome.seed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::locks;

    #[test]
    fn seeds_are_selected_for_marks_and_then_for_new_kinds_within_the_budget() {
        let scenario = locks().scenario("careful").unwrap();
        let (outcome, kinds) = scenario.trial.kinds_of_steps(0).unwrap();
        assert!(kinds.len() > 1, "{kinds:?}");
        let candidate = |seed, mark, kinds: &[u64]| {
            let outcome = Outcome { seed, marks: [(mark, 1)].into(), ..outcome.clone() };
            (outcome, kinds.iter().copied().collect())
        };
        let candidates = [
            candidate(0, "common", &[1, 2, 3, 4]),
            candidate(1, "common", &[1, 2, 3, 4, 5]),
            candidate(2, "common", &[6, 7]),
            candidate(3, "rare", &[1]),
        ];
        let selected = |marks| select(&candidates, 1, marks, &mut BTreeSet::new());
        assert_eq!(selected(&["common"]), [1, 2].into());
        assert_eq!(selected(&["common", "rare"]), [2, 3].into());
    }
}

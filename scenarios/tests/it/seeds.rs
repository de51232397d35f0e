//! Runs the first seeds of every scenario, its corpus, and the seeds that once failed.
//! `QUORATE_SEEDS=N` also runs the first N seeds of each. A failure prints the command that replays
//! it.

use std::collections::BTreeSet;
use std::io::{self, Write};

use quorate_scenarios::{Named, catalogue, find};
use quorate_sim::Options;

use crate::first::{FIRST, first, for_each_scenario};

/// The seeds that add the most marks and kinds of steps, and those that add a branch.
/// See `docs/simulator.md` for how to select them again.
const CORPUS: &str = include_str!("../../corpus.txt");
const BRANCHES: &str = include_str!("../../branches.txt");
const REGRESSIONS: &str = include_str!("../../regressions.txt");
/// Number of seeds of a scenario that has no corpus.
const SEEDS: u64 = 6;
/// If marks are still unreached, further seeds are tried up to this one.
const SEEDS_MAX: u64 = 150;

#[allow(clippy::disallowed_methods, reason = "selects the number of seeds, not what a seed does")]
fn wanted_seeds(name: &str) -> u64 {
    let wanted = std::env::var("QUORATE_SEEDS").ok();
    let usual = if listed(CORPUS).any(|it| it.0 == name) { FIRST } else { SEEDS };
    wanted.map_or(usual, |wanted| wanted.parse().expect("QUORATE_SEEDS must be a number"))
}

/// Parses lines that each have a scenario and its seeds.
fn listed(list: &'static str) -> impl Iterator<Item = (&'static str, u64)> {
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).flat_map(|(name, seeds)| {
        seeds.split(' ').map(move |seed| (name, seed.parse().expect("a seed is a number")))
    })
}

fn all_listed() -> impl Iterator<Item = (&'static str, u64)> {
    [CORPUS, BRANCHES, REGRESSIONS].into_iter().flat_map(listed)
}

/// Returns the number of seeds that were run.
fn run(scenario: &Named) -> u64 {
    let Named { name, marks, trial, .. } = *scenario;
    let replay = |seed| format!("cargo sim replay --scenario {name} --seed {seed}");
    let (mut unreached, mut count) = (marks.to_vec(), FIRST);
    for outcome in first(scenario) {
        assert_eq!(outcome.result, Ok(()), "replay: {}", replay(outcome.seed));
        unreached.retain(|mark| !outcome.marks.contains_key(mark));
    }
    let kept = all_listed().filter(|it| it.0 == name).map(|(_, seed)| seed);
    let seeds: BTreeSet<u64> = kept.chain(0..wanted_seeds(name)).collect();
    let mut seeds = seeds.range(FIRST..).copied();
    let mut further = wanted_seeds(name).max(FIRST)..SEEDS_MAX;
    loop {
        let is_due = !unreached.is_empty();
        let Some(seed) = seeds.next().or_else(|| further.next().filter(|_| is_due)) else { break };
        // One seed is run twice, to check determinism.
        let options =
            Options { threads: 1, recheck_every: (count == FIRST).into(), failures_max: 1 };
        let report = trial.many(seed..seed + 1, options, &|| ());
        report.assert_ok(replay);
        (unreached, count) = (report.unreached(&unreached), count + 1);
    }
    assert!(unreached.is_empty(), "no seed of {name} reaches its marks {unreached:?}");
    count
}

#[test]
fn every_scenario_keeps_its_properties_and_reaches_its_marks() {
    let (seeds, scenarios) = (for_each_scenario(run).into_iter().sum::<u64>(), catalogue().count());
    // The test harness captures `eprintln!`.
    let _ = writeln!(io::stderr(), "\nsimulated {seeds} seeds of {scenarios} scenarios");
}

#[test]
fn every_listed_seed_has_a_scenario() {
    let names = all_listed().map(|(name, _)| name);
    assert_eq!(names.filter(|name| find(name).is_none()).collect::<Vec<_>>(), [""; 0]);
}

//! Checks that every planted bug is found, and that the same seeds pass without it.

use std::sync::Mutex;
use std::thread;

use quorate_core::planted::{Bug, all, plant};
use quorate_scenarios::planted;
use quorate_scenarios::small::CONFIGURATIONS;
use quorate_sim::CONTINUE;
use quorate_sim::explore::small::Bounds;

use crate::hunt::{Found, SEEDS_MAX, SOON, hunt, hunt_in};

#[path = "../hunt/mod.rs"]
mod hunt;

/// Minimum number of seeds that each scenario's own test runs.
const RUN_ANYWAY: u64 = 3;

/// Most bugs need one seed, which uses one core, so the bugs are searched for in parallel.
#[test]
fn every_planted_bug_is_found() {
    let bugs = Mutex::new(all());
    let next = || bugs.lock().expect("no thread panics while holding the results").next();
    let worker = || {
        let missed = std::iter::from_fn(next).filter(|bug| !is_found(bug)).map(|bug| bug.name);
        missed.collect::<Vec<_>>()
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let missed: Vec<_> = thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(worker)).collect();
        workers
            .into_iter()
            .flat_map(|worker| {
                worker.join().expect("a search thread panicked; see its message above")
            })
            .collect()
    });
    assert_eq!(
        missed, [""; 0],
        "these planted bugs are no longer found; `cargo run -p quorate-planted --example hunt` tries more seeds"
    );
}

/// Returns whether `bug` is found. Tries the recorded seed first, which is quick. A change in
/// behaviour may have invalidated that seed, so then tries more seeds of the same scenario and a
/// few of every other. The `hunt` example searches longer and updates the table.
fn is_found(bug: &Bug) -> bool {
    let recorded = planted().find(|recorded| recorded.name == bug.name);
    let again = recorded.and_then(|recorded| {
        let at = |seeds| hunt_in(Some(bug), recorded.scenario, seeds);
        at(recorded.seeds - 1..recorded.seeds).or_else(|| at(0..recorded.seeds + SOON))
    });
    again.or_else(|| hunt(bug, 30)).is_some()
}

/// Exhaustive exploration finds these bugs by a shortest path, without depending on a seed.
#[test]
fn a_promise_before_it_is_durable_is_found_in_a_small_election() {
    let [election, log] = &CONFIGURATIONS;
    let calm = Bounds { crashes: 0, states_max: 20_000, ..election.bounds };
    assert_eq!(election.explore(calm, &mut |_| CONTINUE).violation, None);
    plant(Some(named("promised_before_durable")));
    let found = election.explore(Bounds { crashes: 0, ..election.bounds }, &mut |_| CONTINUE);
    plant(None);
    let violation = found
        .violation
        .as_ref()
        .expect("exploration must find a leader elected by a promise that is not durable");
    assert!(violation.reason.contains("promise must be durable on a quorum"), "{found}");
    plant(Some(named("own_copy_counted_at_once")));
    let found = log.explore(Bounds { crashes: 0, ..log.bounds }, &mut |_| CONTINUE);
    plant(None);
    let violation = found
        .violation
        .as_ref()
        .expect("exploration must find a commit that is not durable on a quorum");
    assert!(violation.reason.contains("entry must be durable on a quorum"), "{found}");
}

/// The seeds that find planted bugs pass without them. The scenarios' own tests cover the first
/// seeds, so only later ones run here.
#[test]
fn seeds_that_find_planted_bugs_pass_without_them() {
    for bug in planted().filter(|bug| bug.seeds > RUN_ANYWAY) {
        if let Some(found) = hunt_in(None, bug.scenario, bug.seeds - 1..bug.seeds) {
            let Found { scenario, seeds, failure } = found;
            panic!("{scenario} fails at seed {} without any planted bug: {failure}", seeds - 1);
        }
    }
}

#[test]
fn the_table_names_every_bug_and_no_other() {
    let listed: Vec<&str> = all().map(|bug| bug.name).collect();
    let recorded: Vec<&str> = planted().map(|bug| bug.name).collect();
    assert_eq!(
        recorded, listed,
        "the table must list every planted bug; regenerate it with `cargo run -p quorate-planted --example hunt`"
    );
    assert!(listed.len() >= 40);
    let mut seeds: Vec<u64> = planted().map(|bug| bug.seeds).collect();
    seeds.sort_unstable();
    assert!(seeds[seeds.len() / 2] <= 100 && seeds[seeds.len() - 1] <= SEEDS_MAX);
}

fn named(name: &str) -> &'static Bug {
    all().find(|bug| bug.name == name).expect("a planted bug of that name")
}

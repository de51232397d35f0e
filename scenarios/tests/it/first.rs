//! Runs the first seeds of each scenario once, for all tests that use them. They run from their
//! capsules' text, which shows that a capsule captures everything that a seed does.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{LazyLock, Mutex, OnceLock};
use std::thread;

use quorate_scenarios::{Named, catalogue, origin};
use quorate_sim::Outcome;
use quorate_sim::trial::{Keep, Start, subject};

/// Number of seeds run for each scenario.
pub(crate) const FIRST: u64 = 3;

/// Returns the outcomes of the first seeds of `scenario`, in order.
pub(crate) fn first(scenario: &Named) -> &'static [Outcome] {
    static RUNS: LazyLock<BTreeMap<&str, OnceLock<Vec<Outcome>>>> =
        LazyLock::new(|| catalogue().map(|scenario| (scenario.name, OnceLock::new())).collect());
    RUNS[scenario.name].get_or_init(|| (0..FIRST).map(|seed| run(scenario, seed)).collect())
}

fn run(scenario: &Named, seed: u64) -> Outcome {
    let text = scenario.trial.draw(scenario.name, &origin(), seed, None);
    assert_eq!(subject(&text), Ok((scenario.name.to_owned(), seed)), "{text}");
    let replay = scenario.trial.replay(&origin(), &Start::Capsule(text), Keep::Outcome);
    replay.expect("a generated capsule must be replayable").outcome
}

/// Calls `test` for every scenario on all cores, and returns the results in order. A failure does
/// not keep the other scenarios from running.
pub(crate) fn for_each_scenario<T: Send + Sync>(test: fn(&Named) -> T) -> Vec<T> {
    let results: Vec<OnceLock<T>> = catalogue().map(|_| OnceLock::new()).collect();
    let pending = Mutex::new(catalogue().zip(&results));
    let next = || pending.lock().expect("no thread panics with the lock").next();
    let worker = || {
        while let Some((scenario, result)) = next() {
            let _ = catch_unwind(AssertUnwindSafe(|| result.set(test(scenario))));
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(worker))));
    let results = results.into_iter().map(OnceLock::into_inner);
    results.collect::<Option<_>>().expect("a scenario failed; see the messages above")
}

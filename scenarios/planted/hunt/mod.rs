//! The hunt for planted bugs.
//!
//! Every bug that a package of `core` lists is planted in turn, and the scenarios are run over seed after
//! seed until one fails. What counts is how many seeds that takes, in the scenario that finds it
//! soonest of those that are tried: first those named for the bug, then all.

use std::ops::Range;

use quorate_core::planted::{Bug, plant};
use quorate_scenarios::{catalogue, find, planted};
use quorate_sim::{Failure, Options, Outcome};

/// A bug that no scenario finds within so many seeds is not found.
pub(crate) const SEEDS_MAX: u64 = 1_000;

/// A bug that is found within so many seeds where it was found before, or within twice as many as it took
/// then, is not looked for elsewhere.
pub(crate) const SOON: u64 = 150;

/// What a hunt brought home.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    /// The scenario that found it.
    pub(crate) scenario: &'static str,
    /// How many seeds that took, from seed 0 on.
    pub(crate) seeds: u64,
    /// How the run failed.
    pub(crate) failure: Failure,
}

/// The scenarios that run the protocol of `bug`: those of its own system.
#[must_use]
pub(crate) fn scenarios(bug: &Bug) -> Vec<&'static str> {
    let system = match bug.protocol {
        "election" | "log_replication" => "voters",
        "rollouts" => "fleet",
        "mirrors" => "mirrors",
        "activation" | "applications" | "placement" | "ring" | "services" => "apps",
        "replication" => "database",
        "capture" => "log",
        "content" => "content",
        "lan" => "lan",
        "overlay" | "providers" => "crowd",
        "streams" => "streams",
        "events" => "events",
        "zones" => "zones",
        "registry" | "lock" | "lease" | "cluster" | "recovery" => "cluster",
        _ => "mesh",
    };
    catalogue().filter(|scenario| scenario.system == system).map(|scenario| scenario.name).collect()
}

/// Runs `scenario` with `bug` planted over `seeds`, to the first that fails.
#[must_use]
pub(crate) fn hunt_in(bug: Option<&Bug>, scenario: &str, seeds: Range<u64>) -> Option<Found> {
    let options = Options { recheck_every: 0, failures_max: 1, ..Options::default() };
    let named = find(scenario)?;
    // A run is built and made on one thread: what is planted there is planted in the run.
    let report = named.trial.many(seeds, options, &|| plant(bug));
    let Outcome { seed, result, .. } = report.failures.into_iter().next()?;
    result.err().map(|failure| Found { scenario: named.name, seeds: seed + 1, failure })
}

/// Hunts `bug` where it was found before; if that does not find it soon, in every scenario that runs its
/// protocol, each for a few seeds, then for more, up to `most`.
#[must_use]
pub(crate) fn hunt(bug: &Bug, most: u64) -> Option<Found> {
    let before = planted().find(|before| before.name == bug.name);
    let again = before.and_then(|before| {
        let soon = SOON.max(2 * before.seeds);
        hunt_in(Some(bug), before.scenario, 0..most.min(soon))
    });
    if again.is_some() {
        return again;
    }
    let rounds = [3, 10, 30, 100, 300].into_iter().filter(|seeds| *seeds < most).chain([most]);
    rounds.into_iter().find_map(|seeds| {
        scenarios(bug).into_iter().fold(None, |best: Option<Found>, name| {
            // Another scenario is of interest only if it takes fewer.
            let most = best.as_ref().map_or(seeds, |best| best.seeds - 1);
            hunt_in(Some(bug), name, 0..most).or(best)
        })
    })
}

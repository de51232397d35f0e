//! The search for planted bugs.
//!
//! Each bug listed by a `core` package is enabled in turn, and scenarios run with successive seeds
//! until one fails. The result is the number of seeds needed by the fastest scenario tried: first
//! the scenario that found the bug last time, then those of its protocol's main system, and with a
//! tenth of the seeds those of every other system.

use std::ops::Range;

use quorate_core::planted::{Bug, plant};
use quorate_scenarios::{Named, catalogue, find, planted};
use quorate_sim::{Failure, Options, Outcome};

/// Number of seeds per scenario after which a bug counts as not found.
pub(crate) const SEEDS_MAX: u64 = 1_000;

/// Other scenarios are not tried if the scenario that last found a bug finds it again within this
/// many seeds, or within twice its previous count.
pub(crate) const SOON: u64 = 150;

/// Scenarios outside a bug's main system get its number of seeds divided by this.
const OTHERS_DIVISOR: u64 = 10;

/// The result of a successful search for a planted bug.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    /// The scenario that found the bug.
    pub(crate) scenario: &'static str,
    /// Number of seeds that were run, starting from seed 0.
    pub(crate) seeds: u64,
    /// How the run failed.
    pub(crate) failure: Failure,
}

/// Returns the system that is most likely to find `bug`.
fn main_system(bug: &Bug) -> &'static str {
    match bug.protocol {
        "election" | "log_replication" => "voters",
        "rollouts" => "fleet",
        "mirrors" => "mirrors",
        "activation" | "applications" | "placement" | "ring" | "services" => "apps",
        "replication" => "database",
        "capture" => "log",
        "content" => "content",
        "lan" => "lan",
        "repository" => "repository",
        "volume" => "volume",
        "procedures" => "procedures",
        "bootstrap" => "bootstrap",
        "overlay" | "providers" => "crowd",
        "streams" => "streams",
        "events" => "events",
        "zones" => "zones",
        "supervisor" | "deploys" => "node",
        "registry" | "lock" | "lease" | "cluster" | "recovery" => "cluster",
        _ => "mesh",
    }
}

/// Runs `scenario` over `seeds` with `bug` enabled, and stops at the first failure.
#[must_use]
pub(crate) fn hunt_in(bug: Option<&Bug>, scenario: &str, seeds: Range<u64>) -> Option<Found> {
    let options = Options { recheck_every: 0, failures_max: 1, ..Options::default() };
    let named = find(scenario)?;
    // A run is set up and executed on one thread, so the thread-local bug applies to all of it.
    let report = named.trial.many(seeds, options, &|| plant(bug));
    let Outcome { seed, result, .. } = report.failures.into_iter().next()?;
    result.err().map(|failure| Found { scenario: named.name, seeds: seed + 1, failure })
}

/// Searches for `bug`, first in the scenario that found it last time. If that does not succeed
/// quickly, tries every scenario with increasing numbers of seeds, up to `most`.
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
    let (main, others): (Vec<&Named>, Vec<&Named>) =
        catalogue().partition(|scenario| scenario.system == main_system(bug));
    rounds.into_iter().find_map(|seeds| {
        fastest(bug, &main, seeds).or_else(|| fastest(bug, &others, seeds / OTHERS_DIVISOR))
    })
}

/// Returns the scenario that finds `bug` with the fewest seeds, and with at most `seeds`.
fn fastest(bug: &Bug, scenarios: &[&Named], seeds: u64) -> Option<Found> {
    scenarios.iter().fold(None, |best: Option<Found>, scenario| {
        let most = best.as_ref().map_or(seeds, |best| best.seeds - 1);
        hunt_in(Some(bug), scenario.name, 0..most).or(best)
    })
}

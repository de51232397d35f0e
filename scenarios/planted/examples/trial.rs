//! `cargo run -p quorate-planted --example trial -- SECONDS BUG…`: the search of a blind trial. Each
//! bug gets that time on one thread, divided equally among the scenarios of its area.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorate_core::planted::{Bug, all, plant};
use quorate_scenarios::{Named, catalogue};
use quorate_sim::Options;

/// The scenarios to run after a change in each area, which a bug names as its protocol. A `*` ends a prefix.
const AREAS: [(&str, &str); 11] = [
    (
        "replication",
        "database* replica* directory_* history_files quarantine_pruning node_* supervisor* procedure_*",
    ),
    ("volumes", "volume*"),
    (
        "deploys",
        "app_stack* app_versions app_deploys app_bad_version node_updates node_deploys stack_deliveries supervisor* procedure_*",
    ),
    (
        "backups",
        "backup_* snapshot_retention app_backups app_restore_times node_restores procedure_*",
    ),
    ("etcd", "etcd_backend"),
    ("files", "directory_captures directory_starts app_grammar app_definitions"),
    ("hooks", "app_hooks lifecycle node_moves node_updates"),
    ("mirrors", "mirror_stores mirror_deletions mirrors mirror_pairs"),
    ("ranges", "ranges_alone cluster_ranges"),
    (
        "snapshots",
        "snapshot_retention ranges_alone cluster_ranges cluster_files_recovery cluster_damage",
    ),
    (
        "zones",
        "zone_claims zone_switchover witness_swarm witness_pairs node_drills node_zones node_witness node_federation",
    ),
];
/// A scenario's batches of seeds grow until they take this long.
const TURN: Duration = Duration::from_millis(100);

struct Search {
    scenario: &'static Named,
    seeds: u64,
    spent: Duration,
}

/// Returns the first failure that does not occur without the bug.
fn search(bug: &Bug, time: Duration) -> Option<String> {
    let area = AREAS.iter().find(|(area, _)| *area == bug.protocol);
    let is_in_area = |it: &&Named| {
        let name = it.name.trim_end_matches("+limits");
        let names_it = |listed: &str| {
            listed.strip_suffix('*').map_or(listed == name, |it| name.starts_with(it))
        };
        area.is_none_or(|(_, names)| names.split(' ').any(names_it))
    };
    let begin = |scenario| Search { scenario, seeds: 0, spent: Duration::ZERO };
    let mut searches: Vec<Search> = catalogue().filter(is_in_area).map(begin).collect();
    let options = Options { threads: 1, recheck_every: 0, failures_max: 1 };
    let started = Instant::now();
    while started.elapsed() < time {
        let Search { scenario, seeds, spent } = searches.iter_mut().min_by_key(|it| it.spent)?;
        let count = 1 + (*seeds as f64 * TURN.div_duration_f64(TURN.max(*spent))) as u64;
        let begun = Instant::now();
        let report = scenario.trial.many(*seeds..*seeds + count, options, &|| plant(Some(bug)));
        *spent += begun.elapsed();
        *seeds += report.seeds;
        let Some(failure) = report.failures.first().and_then(|it| it.result.as_ref().err()) else {
            continue;
        };
        let seed = *seeds - 1;
        if scenario.trial.many(seed..*seeds, options, &|| plant(None)).ok() {
            return Some(format!(
                "after {:.1?}, by seed {seed} of {}: {failure}",
                started.elapsed(),
                scenario.name
            ));
        }
        println!("seed {seed} of {} fails without any planted bug", scenario.name);
    }
    None
}

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let seconds = args.next().and_then(|seconds| seconds.parse().ok());
    let bugs: Option<Vec<&Bug>> = args.map(|name| all().find(|bug| bug.name == name)).collect();
    let (Some(seconds), Some(bugs)) = (seconds, bugs) else {
        eprintln!("usage: trial SECONDS BUG…, with the names from the packages' planted.rs");
        return ExitCode::from(2);
    };
    let mut code = ExitCode::SUCCESS;
    for bug in bugs {
        let found = search(bug, Duration::from_secs(seconds));
        code = if found.is_some() { code } else { ExitCode::FAILURE };
        println!(
            "{}: {}",
            bug.name,
            found.map_or("NOT FOUND".into(), |how| format!("found {how}"))
        );
    }
    code
}

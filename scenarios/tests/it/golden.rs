//! Checks that a seed, read back from its capsule, gives the same trace in every process, against
//! stored hashes of a few seeds. An intended change of behaviour changes the hashes. Update them
//! with `cargo insta review` or `INSTA_UPDATE=always cargo test -p quorate-scenarios --test it
//! golden`.

use std::fmt::Write as _;

use quorate_scenarios::Named;

use crate::first::{first, for_each_scenario};

#[test]
fn the_traces_of_a_few_seeds_are_as_they_were() {
    let lines = for_each_scenario(line);
    insta::assert_snapshot!(lines.join("\n"));
}

/// Formats a scenario's name and the trace hashes of its first seeds.
fn line(scenario: &Named) -> String {
    let mut line = format!("{:<20}", scenario.name);
    for outcome in first(scenario) {
        let _ = write!(line, " {:016x}", outcome.trace_hash);
    }
    line
}

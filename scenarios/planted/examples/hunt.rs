//! `cargo run -p quorate-planted --example hunt -- [SEEDS] [BUG …] [SCENARIO …]`: searches for
//! planted bugs with up to SEEDS seeds per scenario. The default is all bugs and all scenarios. The
//! bugs that are found get new rows in `scenarios/planted/table.txt`.

use std::fmt::Write as _;
use std::path::Path;

use quorate_core::planted::{Bug, all};
use quorate_scenarios::find;

use crate::hunt::{Found, SEEDS_MAX, hunt, hunt_in};

#[path = "../hunt/mod.rs"]
mod hunt;

fn main() -> std::io::Result<()> {
    let (numbers, only): (Vec<String>, Vec<String>) =
        std::env::args().skip(1).partition(|arg| arg.parse::<u64>().is_ok());
    let (places, only): (Vec<String>, Vec<String>) =
        only.into_iter().partition(|name| find(name).is_some());
    let most = numbers.first().and_then(|most| most.parse().ok()).unwrap_or(SEEDS_MAX);
    let mut rows = Vec::new();
    let mut missed = 0;
    for bug in all() {
        let name = bug.name;
        if !only.is_empty() && !only.iter().any(|wanted| wanted == name) {
            continue;
        }
        let most = SEEDS_MAX.min(most);
        let found = match &places[..] {
            [] => hunt(bug, most),
            places => places.iter().find_map(|place| hunt_in(Some(bug), place, 0..most)),
        };
        match found {
            Some(found) => {
                println!("{name}: seed {} of {}: {}", found.seeds, found.scenario, found.failure);
                rows.push((bug, found));
            }
            None => {
                println!("{name}: NOT FOUND within {most} seeds");
                missed += 1;
            }
        }
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("table.txt");
    let (old, new) = (std::fs::read_to_string(&path)?, table(&rows));
    let row_of = |bug: &Bug| {
        let mut all = new.split_inclusive('\n').chain(old.split_inclusive('\n'));
        all.find(|row| row.split('\t').next() == Some(bug.name))
    };
    std::fs::write(&path, all().filter_map(row_of).collect::<String>())?;
    if missed > 0 {
        return Err(std::io::Error::other(format!("{missed} planted bugs were not found")));
    }
    Ok(())
}

type Row = (&'static Bug, Found);

/// Formats one line per bug: name, protocol, scenario, seeds and description.
fn table(rows: &[Row]) -> String {
    let mut text = String::new();
    for (Bug { name, protocol, wrong, .. }, Found { scenario, seeds, .. }) in rows {
        let _ = writeln!(text, "{name}\t{protocol}\t{scenario}\t{seeds}\t{wrong}");
    }
    text
}

//! Checks a mesh of 1,000 sparsely linked nodes against the figures in `docs/measurements.md`.
//! `QUORATE_NODES=10000 cargo test --release -p quorate-scenarios --test it thousands --
//! --ignored --nocapture` uses another number of nodes and prints the figures. `QUORATE_SEED` overrides the
//! seed, which is 1 by default.

use quorate_core::overlay::LINKS;
use quorate_scenarios::{Phase, thousands};
use quorate_sim::{Ratio, Sim};

#[test]
#[ignore = "takes most of a minute: the suite `large-mesh` runs it"]
fn thousands_get_every_entry_once_and_soon() {
    let (nodes, seed) = (number("QUORATE_NODES", 1_000), number("QUORATE_SEED", 1));
    let (crowd, plan) = thousands(nodes as usize, seed);
    let mut run = plan.draw(&crowd, seed);
    // Lightweight nodes have no failure detector, so the transport must report every crash.
    run.conditions.network.notice = Ratio::ALWAYS;
    let mut sim = Sim::new(crowd, run, false);
    // Limits for each phase: payloads sent per 1,000 needed, and hops.
    let [_, busy, flood, once, burst, _, _, deaths] = [
        (Phase::Mixed, 1_020, 35),
        (Phase::Busy, 1_020, 15),
        (Phase::Flood, 0, 0),
        (Phase::Once, 1_020, 35),
        (Phase::Burst, 1_020, 35),
        (Phase::Lossy, 1_150, 35),
        (Phase::VeryLossy, 1_150, 35),
        (Phase::Deaths, 1_150, 35),
    ]
    .map(|(phase, payloads, hops)| {
        sim.advance(phase.ends());
        let figures = sim.system.figures(&sim.view());
        println!("{phase:?}: {figures}");
        let (came, missed) = figures.deliveries();
        assert!(came > 0 && missed <= came / 100_000, "{phase:?}");
        assert!(figures.payloads_per_mille() <= payloads && figures.hops_most <= hops, "{phase:?}");
        figures
    });
    let flood_ms = flood.arrived_ms(990);
    assert!(
        4 * busy.arrived_ms(990) <= 5 * flood_ms,
        "the broadcast tree must be at most 25 % slower than flooding, at the 99th percentile"
    );
    // Within a region, an infrequent author's entry takes three one-way trips per hop. With more
    // nodes that exceeds the usual target.
    let quarters = if nodes > 1_000 { 6 } else { 5 };
    assert!(
        4 * once.arrived_ms(990) <= quarters * flood_ms,
        "an entry without a broadcast tree must be nearly as fast as flooding, at the 99th percentile"
    );
    assert!(busy.bytes_per_mille() <= 1_700 && burst.bytes_per_mille() <= 1_350);
    assert!(deaths.arrived_ms(1_000) <= 600);
    assert!(
        deaths.links_least >= LINKS - 1,
        "dead neighbours must be replaced, except for one replacement in progress"
    );
    assert_eq!(sim.finish().result, Ok(()), "every node must end with every entry");
}

#[allow(clippy::disallowed_methods, reason = "selects the run, not what a run does")]
fn number(variable: &str, usual: u64) -> u64 {
    let given = std::env::var(variable).ok();
    given.map_or(usual, |given| {
        given.parse().unwrap_or_else(|_| panic!("{variable} must be a number"))
    })
}

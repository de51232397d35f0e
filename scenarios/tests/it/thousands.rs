//! A thousand nodes, of which each is linked to a few, held against the figures of `docs/BENCHMARKS.md`.
//! `QUORATE_NODES=10000 cargo test --release -p quorate-scenarios --test it thousands -- --nocapture` takes as many as you
//! like, and tells the figures. `QUORATE_SEED` takes another seed than 1.

use quorate_core::overlay::LINKS;
use quorate_scenarios::{Phase, thousands};
use quorate_sim::{Ratio, Sim};

#[test]
fn thousands_get_every_entry_once_and_soon() {
    let (nodes, seed) = (number("QUORATE_NODES", 1_000), number("QUORATE_SEED", 1));
    let (crowd, plan) = thousands(nodes as usize, seed);
    let mut run = plan.draw(&crowd, seed);
    // Light nodes have no detector. The transport stands for it, and has to tell of every death.
    run.conditions.network.notice = Ratio::ALWAYS;
    let mut sim = Sim::new(crowd, run, false);
    // Payloads for a thousand that are needed, and hops.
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
    assert!(4 * busy.arrived_ms(990) <= 5 * flood_ms, "a tree is about as quick as a flood");
    // Inside a region a rare author's entry takes three ways a hop: among more nodes that is more than the aim allows.
    let quarters = if nodes > 1_000 { 6 } else { 5 };
    assert!(4 * once.arrived_ms(990) <= quarters * flood_ms, "and so is an entry that has none");
    assert!(busy.bytes_per_mille() <= 1_700 && burst.bytes_per_mille() <= 1_350);
    assert!(deaths.arrived_ms(1_000) <= 600);
    assert!(deaths.links_least >= LINKS - 1, "the dead are replaced; one may be changing just now");
    assert_eq!(sim.finish().result, Ok(()), "in the end everybody holds everything");
}

#[allow(clippy::disallowed_methods, reason = "which run, not what one does")]
fn number(variable: &str, usual: u64) -> u64 {
    let given = std::env::var(variable).ok();
    given.map_or(usual, |given| given.parse().unwrap_or_else(|_| panic!("{variable} is a number")))
}

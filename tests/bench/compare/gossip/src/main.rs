//! Compares gossip in a large mesh: Quorate and iroh-gossip, each in its own simulator, and
//! libp2p-gossipsub.
//!
//! All use the same number of nodes and link latency, and publish one entry at a time. Half of the
//! entries come from a few busy authors, the rest from random nodes. Run `cargo run --release --
//! [NODES [SEEDS]]`.

mod gossipsub;

use std::time::{Duration, Instant};

use bytes::Bytes;
use iroh_gossip::proto::sim::{
    BootstrapMode, LatencyConfig, NetworkConfig, Simulator, SimulatorConfig,
};
use quorate_scenarios::thousands;
use quorate_sim::{Regions, Sim, SimTime, Span};

const WAY_MS: u64 = 50;
const ENTRIES: usize = 30;

/// The result of one run.
#[derive(Default)]
struct Spread {
    /// Payloads received per 1,000 necessary deliveries.
    payloads: f64,
    /// Longest time for an entry to reach all nodes, in milliseconds.
    slowest_ms: f64,
    took: Duration,
}

fn main() {
    let mut args = std::env::args().skip(1).map(|arg| arg.parse::<u64>().expect("a number"));
    let (nodes, seeds) = (args.next().unwrap_or(1_000), args.next().unwrap_or(3));
    println!("{nodes} nodes, {WAY_MS} ms a hop, {ENTRIES} entries, {seeds} seeds\n");
    println!(
        "| | payloads for 1,000 that were needed | the slowest entry is everywhere | simulated in |"
    );
    println!("|---|---|---|---|");
    for (name, run) in [
        ("Quorate", quorate as fn(u64, u64) -> Spread),
        ("iroh-gossip", iroh),
        ("libp2p-gossipsub", gossipsub::run),
    ] {
        let runs: Vec<Spread> = (1..=seeds).map(|seed| run(nodes, seed)).collect();
        let payloads = runs.iter().map(|run| run.payloads).sum::<f64>() / seeds as f64;
        let slowest = runs.iter().map(|run| run.slowest_ms).fold(0.0, f64::max);
        let took: Duration = runs.iter().map(|run| run.took).sum();
        println!(
            "| {name} | {payloads:.0} | {slowest:.0} ms | {:.1} s |",
            took.as_secs_f64() / seeds as f64
        );
    }
}

fn quorate(nodes: u64, seed: u64) -> Spread {
    let began = Instant::now();
    let nodes = nodes as usize;
    let (crowd, mut plan) = thousands(nodes, seed);
    plan.regions = Some(Regions {
        names: vec!["one".to_owned()],
        nodes: vec![0; nodes],
        latency_us: vec![vec![Span::only(WAY_MS * 1_000)]],
    });
    let run = plan.draw(&crowd, seed);
    let mut sim = Sim::new(crowd, run, false);
    // Stop before the scenario kills a tenth of the nodes.
    sim.advance(SimTime::secs(169));
    let figures = sim.system.figures(&sim.view());
    Spread {
        payloads: figures.payloads_per_mille() as f64,
        slowest_ms: figures.arrived_ms(1_000) as f64,
        took: began.elapsed(),
    }
}

fn iroh(nodes: u64, seed: u64) -> Spread {
    let began = Instant::now();
    let config = SimulatorConfig {
        rng_seed: seed,
        peers: nodes as usize,
        gossip_round_timeout: Duration::from_secs(60),
    };
    let latency = LatencyConfig::Static(Duration::from_millis(WAY_MS));
    let mut simulator =
        Simulator::new(config, NetworkConfig { latency, ..NetworkConfig::default() });
    simulator.bootstrap(BootstrapMode::Set { count: 10 });
    let mut missed = 0;
    for n in 0..ENTRIES {
        let author = if n % 2 == 0 { n as u64 % 6 } else { simulator.random_peer() };
        missed += simulator.gossip_round(vec![(author, Bytes::from(n.to_le_bytes().to_vec()))]);
    }
    if missed > 0 {
        println!("iroh-gossip, seed {seed}: {missed} entries were missed");
    }
    let stats = simulator.round_stats_average();
    Spread {
        payloads: 1_000.0 * (1.0 + f64::from(stats.mean.rmr)),
        slowest_ms: stats.max.duration.as_secs_f64() * 1_000.0,
        took: began.elapsed(),
    }
}

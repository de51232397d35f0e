//! Faults that a plan must ask for, because not every system can survive them: long distances,
//! thin links, disks that hang, and damage at rest.

use crate::SimTime;
use crate::damage::Damage;
use crate::kind::Kind;
use crate::latency::Regions;
use crate::network::NetworkConditions;
use crate::prng::{Ratio, Rng, Span};
use crate::schedule::Fault;
use crate::swarm::{Plan, Swarm};
use crate::time::{FOREVER_US, ms};

/// Makes the quickest fsync outlast any run.
const HUNG_FACTOR: u32 = 1_000_000;

/// Time from damage to the crash that may follow it, and for which the node is then down.
const CRASH_AFTER_US: Span = Span::new(1, ms(300));
const DOWN_US: Span = Span::new(ms(1), ms(1_500));

impl Fault {
    /// Returns a fault under which no new fsync completes. Use [`lasting`](Fault::lasting) to end it.
    #[must_use]
    pub fn hung_disk(node: usize) -> Fault {
        Fault::SlowDisk { node, factor: HUNG_FACTOR, lasts_us: FOREVER_US }
    }
}

impl Swarm {
    /// Returns a swarm whose connections, like TCP's, deliver everything once and in order until
    /// they end. Each seed gives all links a bandwidth of 1 to 512 times `bytes_per_ms`.
    #[must_use]
    pub fn lossless(bytes_per_ms: u64) -> Swarm {
        let mut swarm = Swarm { on: Ratio::ALWAYS, ..Swarm::default() };
        let kinds = [Kind::Crash, Kind::Pause, Kind::SlowDisk, Kind::Reset, Kind::Clog];
        swarm.timed.retain(|timed| kinds.contains(&timed.kind));
        let latency_us = swarm.network.latency_us;
        swarm.network = NetworkConditions { latency_us, bytes_per_ms, ..NetworkConditions::CALM };
        swarm
    }
}

impl<O> Plan<O> {
    /// Gives each pair of nodes a round trip of up to `max_round_trip_us`. It stays after the heal.
    #[must_use]
    pub fn with_distances(mut self, seed: u64, nodes: usize, max_round_trip_us: u64) -> Plan<O> {
        let one_way = |from: usize, to: usize| {
            let pair = from.min(to) * nodes + from.max(to);
            let us = Rng::stream(seed, "distance", pair as u64).below(max_round_trip_us / 2 + 1);
            Span::new(us - us / 10, us)
        };
        self.regions = Some(Regions {
            names: (0..nodes).map(|node| format!("site {node}")).collect(),
            nodes: (0..nodes).collect(),
            latency_us: (0..nodes)
                .map(|from| (0..nodes).map(|to| one_way(from, to)).collect())
                .collect(),
        });
        self
    }

    /// Makes the disks of random nodes hang, at intervals of `gap_us`.
    #[must_use]
    pub fn with_hung_disks(
        mut self,
        seed: u64,
        nodes: usize,
        gap_us: Span,
        lasts_us: Span,
    ) -> Self {
        let mut rng = Rng::stream(seed, "hung disks", 0);
        for at in times(&mut rng, gap_us, self.active) {
            let hang = Fault::hung_disk(rng.below(nodes as u64) as usize);
            self = self.fault(at, hang.lasting(rng.within(lasts_us)));
        }
        self
    }

    /// Damages files of the `victims` at intervals of `gap_us`, with the operation that `op`
    /// returns. Half of the time the node crashes soon afterwards, and starts from the damaged file.
    #[must_use]
    pub fn with_damage(
        mut self,
        seed: u64,
        victims: &[usize],
        gap_us: Span,
        op: impl Fn(Damage) -> O,
    ) -> Plan<O> {
        let mut rng = Rng::stream(seed, "damage", 0);
        for at in times(&mut rng, gap_us, self.active) {
            let Some(&node) = rng.pick(victims) else { break };
            self = self.op(at, node, op(Damage::draw(&mut rng)));
            if rng.below(2) == 0 {
                let crash = Fault::crash(node).lasting(rng.within(DOWN_US));
                self = self.fault(at.after_us(rng.within(CRASH_AFTER_US)), crash);
            }
        }
        self
    }
}

/// Returns random times before `end`, at intervals of `gap_us`.
fn times(rng: &mut Rng, gap_us: Span, end: SimTime) -> Vec<SimTime> {
    let next = |at: &SimTime| Some(at.after_us(rng.within(gap_us).max(1)));
    std::iter::successors(Some(SimTime::ZERO), next).skip(1).take_while(|at| *at < end).collect()
}

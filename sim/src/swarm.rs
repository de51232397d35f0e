//! Swarm testing: generates a run from a plan and a seed.
//!
//! Random tests that each *omit* some features find more bugs than tests that use a little of
//! everything, because features suppress each other (Groce et al., "Swarm Testing", 2012). Each
//! seed therefore disables whole kinds of faults, and chooses a frequency and durations for the
//! rest. Crashes are timed to hit writes that are not yet durable where possible, because that is
//! when they do damage.
//!
//! Faults that destroy durable data (disk rollback, bit rot, misdirected writes and false fsyncs)
//! are off unless the plan enables them. The run then has an [`Atlas`], which lets these faults
//! affect several nodes but preserves [`Swarm::survivors`] replicas of each record, so that
//! recovery is possible.

use std::collections::BTreeSet;

use crate::SimTime;
use crate::atlas::Atlas;
use crate::clock::Skew;
use crate::draw::FaultGenerator;
pub use crate::kind::Kind;
use crate::latency::{Distribution, Regions};
use crate::network::NetworkConditions;
use crate::prng::{Ratio, Rng, Span};
use crate::schedule::{Action, Conditions, Fault, Run, Schedule, Topology, in_order};
use crate::system::System;
use crate::time::{ms, secs};

/// The frequency and duration of one kind of fault. Each seed chooses one mean gap from `gap_us`,
/// and each fault's duration from `lasts_us`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timed {
    /// The kind of fault.
    pub kind: Kind,
    /// Range of the mean time between two faults, in microseconds.
    pub gap_us: Span,
    /// Range of a fault's duration, in microseconds.
    pub lasts_us: Span,
}

/// The ranges from which each seed chooses its faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swarm {
    /// Probability that a seed enables each kind of fault.
    pub on: Ratio,
    /// The kinds of timed faults.
    pub timed: Vec<Timed>,
    /// The worst network conditions. Probabilities are upper bounds, and each seed's ranges lie
    /// within the ranges given here.
    pub network: NetworkConditions,
    /// Bounds for each seed's range of fsync latencies, in microseconds.
    pub sync_us: Span,
    /// Maximum initial offset of a wall clock, in microseconds.
    pub wall_offset_us: u32,
    /// Maximum drift of either clock, in parts per million.
    pub drift_ppm: u32,
    /// Maximum jump of a wall clock, in microseconds.
    pub jump_us: u32,
    /// Number of replicas of each durable record that are protected from faults. With majority
    /// quorums, use the number of nodes outside a majority plus one. `None` protects all but one.
    pub survivors: Option<usize>,
}

impl Default for Swarm {
    /// Enables every fault from which a correct machine with a durable log must recover.
    fn default() -> Swarm {
        let timed = |kind, gap: (u64, u64), lasts: (u64, u64)| Timed {
            kind,
            gap_us: Span::new(ms(gap.0), ms(gap.1)),
            lasts_us: Span::new(ms(lasts.0), ms(lasts.1)),
        };
        Swarm {
            on: Ratio::new(1, 2),
            timed: vec![
                timed(Kind::Partition, (500, 8_000), (50, 5_000)),
                timed(Kind::OneWayCut, (500, 8_000), (50, 5_000)),
                timed(Kind::PartialCut, (500, 8_000), (50, 5_000)),
                timed(Kind::FlappingCut, (2_000, 10_000), (100, 3_000)),
                timed(Kind::SlowLink, (500, 8_000), (100, 5_000)),
                timed(Kind::Reset, (200, 4_000), (0, 0)),
                timed(Kind::Crash, (500, 8_000), (10, 4_000)),
                timed(Kind::Pause, (500, 8_000), (10, 3_000)),
                timed(Kind::SlowNode, (1_000, 8_000), (100, 5_000)),
                timed(Kind::SlowDisk, (1_000, 8_000), (100, 5_000)),
                timed(Kind::FullDisk, (1_000, 8_000), (100, 3_000)),
                timed(Kind::WallJump, (500, 8_000), (0, 0)),
                timed(Kind::Drift, (1_000, 8_000), (100, 5_000)),
                timed(Kind::Isolation, (1_000, 10_000), (50, 5_000)),
                timed(Kind::UniformPartition, (1_000, 10_000), (50, 5_000)),
                timed(Kind::MajorityRing, (2_000, 12_000), (50, 5_000)),
                timed(Kind::HubAndSpoke, (2_000, 12_000), (50, 5_000)),
                timed(Kind::RegionCut, (1_000, 10_000), (50, 5_000)),
                timed(Kind::Clog, (500, 8_000), (10, 3_000)),
                timed(Kind::CrashLoop, (3_000, 12_000), (10, 1_000)),
                timed(Kind::WallWave, (1_000, 8_000), (100, 5_000)),
                timed(Kind::WallSteps, (1_000, 8_000), (100, 5_000)),
            ],
            network: NetworkConditions {
                latency_us: Span::new(100, 100_000),
                tail: Ratio::per_mille(50),
                tail_factor: 20,
                loss: Ratio::per_mille(200),
                duplicate: Ratio::per_mille(100),
                reorder: Ratio::per_mille(300),
                stale: Ratio::NEVER,
                replay: Ratio::per_mille(20),
                corrupt: Ratio::per_mille(5),
                bytes_per_ms: 50,
                notice: Ratio::per_mille(1_000),
                ..NetworkConditions::CALM
            },
            sync_us: Span::new(50, 30_000),
            wall_offset_us: 2_000_000,
            drift_ppm: 50_000,
            jump_us: 10_000_000,
            survivors: None,
        }
    }
}

impl Swarm {
    /// Returns a swarm without faults. Only the latencies of the network and the disks vary between
    /// seeds.
    #[must_use]
    pub fn calm() -> Swarm {
        Swarm {
            on: Ratio::NEVER,
            timed: Vec::new(),
            wall_offset_us: 0,
            drift_ppm: 0,
            jump_us: 0,
            ..Swarm::default()
        }
    }

    /// Disables one kind of fault.
    #[must_use]
    pub fn without(mut self, kind: Kind) -> Swarm {
        self.timed.retain(|timed| timed.kind != kind);
        self
    }

    /// Enables one kind of fault, replacing any previous settings for it.
    #[must_use]
    pub fn with(self, kind: Kind, gap_us: Span, lasts_us: Span) -> Swarm {
        let mut swarm = self.without(kind);
        swarm.timed.push(Timed { kind, gap_us, lasts_us });
        swarm
    }

    fn conditions(&self, nodes: usize, seed: u64) -> Conditions {
        let rng = &mut Rng::stream(seed, "conditions", 0);
        let worst = self.network;
        let mut ratio = |most| if rng.chance(self.on) { rng.up_to(most) } else { Ratio::NEVER };
        let (tail, loss) = (ratio(worst.tail), ratio(worst.loss));
        let (duplicate, reorder) = (ratio(worst.duplicate), ratio(worst.reorder));
        let stale = ratio(worst.stale);
        let slow = worst.bytes_per_ms > 0 && rng.chance(self.on);
        let bytes_per_ms = if slow { worst.bytes_per_ms << rng.below(10) } else { 0 };
        let network = NetworkConditions {
            latency_us: narrower(worst.latency_us, rng),
            tail,
            tail_factor: rng.within(Span::new(1, u64::from(worst.tail_factor.max(1)))) as u32,
            loss,
            duplicate,
            reorder,
            stale,
            bytes_per_ms,
            notice: rng.up_to(worst.notice),
            ..self.rarer(worst, &mut Rng::stream(seed, "conditions", 1))
        };
        let (skewed, drifting) = (rng.chance(self.on), rng.chance(self.on));
        let skew = (0..nodes).map(|_| Skew {
            wall_offset_us: if skewed { rng.around_zero(self.wall_offset_us) } else { 0 },
            wall_ppm: if drifting { rng.around_zero(self.drift_ppm) as i32 } else { 0 },
            monotonic_ppm: if drifting { rng.around_zero(self.drift_ppm) as i32 } else { 0 },
        });
        let skew = skew.collect();
        let (regions, atlas) = (None, self.atlas(nodes, seed));
        Conditions { network, sync_us: narrower(self.sync_us, rng), skew, regions, atlas }
    }

    /// Chooses the rarer network conditions: replays, corruption and the latency distribution. They
    /// use a separate random stream.
    fn rarer(&self, worst: NetworkConditions, rng: &mut Rng) -> NetworkConditions {
        let mut ratio = |most| if rng.chance(self.on) { rng.up_to(most) } else { Ratio::NEVER };
        let (replay, corrupt) = (ratio(worst.replay), ratio(worst.corrupt));
        let replay_after_us = narrower(worst.replay_after_us, rng);
        let bimodal = Distribution::Bimodal { far: rng.up_to(Ratio::new(1, 2)) };
        let distribution = match rng.below(2) {
            _ if !rng.chance(self.on) => worst.distribution,
            0 => Distribution::Exponential,
            _ => bimodal,
        };
        NetworkConditions { distribution, replay, replay_after_us, corrupt, ..worst }
    }

    /// Returns the fault atlas, if any enabled kind of fault destroys durable data.
    fn atlas(&self, nodes: usize, seed: u64) -> Option<Atlas> {
        let kinds = || self.timed.iter().map(|timed| timed.kind);
        let survivors = self.survivors.unwrap_or(nodes - 1);
        let whole = usize::from(kinds().any(Kind::loses_log_tail));
        kinds().any(Kind::destroys).then_some(Atlas { seed, nodes, survivors, whole })
    }

    fn faults(
        &self,
        nodes: usize,
        regions: Option<&Regions>,
        active: SimTime,
        seed: u64,
    ) -> Vec<(SimTime, Fault)> {
        let (mut faults, atlas) = (Vec::new(), self.atlas(nodes, seed));
        for timed in &self.timed {
            let mut rng = Rng::stream(seed, "fault", timed.kind as u64);
            if !timed.kind.fits(nodes, regions.is_some()) || !rng.chance(self.on) {
                continue;
            }
            let gap = rng.within(timed.gap_us).max(1);
            let mut at = rng.below(gap) + gap / 2;
            while at < active.0 {
                let lasts = rng.within(timed.lasts_us);
                let Swarm { drift_ppm, jump_us, .. } = *self;
                let rng = &mut rng;
                let mut draw =
                    FaultGenerator { drift_ppm, jump_us, rng, nodes, regions, at, lasts, gap };
                draw.fault(timed.kind, atlas.as_ref(), &mut faults);
                at += gap / 2 + rng.below(gap) + 1;
            }
        }
        faults
    }
}

/// Returns a random subrange of `span`, on a roughly logarithmic scale so that small values are
/// common.
fn narrower(span: Span, rng: &mut Rng) -> Span {
    let width = span.max - span.min;
    let scaled = |rng: &mut Rng| span.min + (rng.below(width + 1) >> rng.below(8));
    let (a, b) = (scaled(rng), scaled(rng));
    Span::new(a.min(b), a.max(b))
}

/// A scenario's duration, faults and limits. [`Plan::draw`] turns it into a [`Run`] for a seed.
#[derive(Clone, Debug)]
pub struct Plan<O> {
    /// Which pairs of nodes can connect.
    pub topology: Topology,
    /// The nodes' regions, if latency depends on them.
    pub regions: Option<Regions>,
    /// Duration of the phase with faults and operations.
    pub active: SimTime,
    /// Time limit for convergence after the heal and the last action, in microseconds.
    pub settle_us: u64,
    /// Interval between convergence checks, in microseconds.
    pub poll_us: u64,
    /// The random faults.
    pub swarm: Swarm,
    /// Scripted actions, in addition to the random ones.
    pub script: Schedule<O>,
    /// Whether the heal phase also corrects the clocks.
    pub heal_clocks: bool,
    /// Maximum number of machine steps. A run that exceeds it fails.
    pub steps_max: u64,
}

impl<O> Plan<O> {
    /// Returns a plan with a full mesh, the default swarm for the duration `active`, and one minute
    /// to converge.
    #[must_use]
    pub fn new(active: SimTime) -> Plan<O> {
        Plan {
            topology: Topology::Mesh,
            regions: None,
            active,
            settle_us: secs(60),
            poll_us: ms(20),
            swarm: Swarm::default(),
            script: Vec::new(),
            heal_clocks: false,
            steps_max: 20_000_000,
        }
    }

    /// Returns a plan without random faults.
    #[must_use]
    pub fn calm(active: SimTime) -> Plan<O> {
        Plan { swarm: Swarm::calm(), ..Plan::new(active) }
    }

    /// Adds a scripted fault at time `at`.
    #[must_use]
    pub fn fault(mut self, at: SimTime, fault: Fault) -> Plan<O> {
        self.script.push((at, Action::Fault(fault)));
        self
    }

    /// Adds a scripted operation on `node` at time `at`.
    #[must_use]
    pub fn op(mut self, at: SimTime, node: usize, op: O) -> Plan<O> {
        self.script.push((at, Action::Op { node, op }));
        self
    }
}

impl<O: Clone> Plan<O> {
    /// Generates the conditions, faults and operations of the run for `seed`.
    #[must_use]
    pub fn draw<S: System<Op = O>>(&self, system: &S, seed: u64) -> Run<O> {
        let nodes = system.nodes();
        let regions = self.regions.clone();
        let conditions = Conditions { regions, ..self.swarm.conditions(nodes, seed) };
        let mut schedule = self.script.clone();
        let regions = self.regions.as_ref();
        let faults = self.swarm.faults(nodes, regions, self.active, seed);
        schedule.extend(faults.into_iter().map(|(at, fault)| (at, Action::Fault(fault))));
        let ops = system.ops(&mut Rng::stream(seed, "workload", 0), self.active);
        schedule.extend(ops.into_iter().map(|(at, node, op)| (at, Action::Op { node, op })));
        Run {
            seed,
            draws: seed,
            topology: self.topology.clone(),
            conditions,
            schedule: in_order(schedule),
            active: self.active,
            settle_us: self.settle_us,
            poll_us: self.poll_us,
            heal_clocks: self.heal_clocks,
            steps_max: self.steps_max,
            absent: BTreeSet::new(),
            forks: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {

    use quorate_machine::sorted::{SortedMap, SortedSet};

    use super::*;

    fn names(swarm: &Swarm, seed: u64) -> SortedMap<&'static str, u32> {
        let regions = Regions::three_continents(5);
        let mut names = SortedMap::new();
        for (at, fault) in swarm.faults(5, Some(&regions), SimTime::secs(30), seed) {
            assert!(at < SimTime::secs(60));
            if let Fault::Cut { lanes, .. } | Fault::Clog { lanes, .. } = &fault {
                assert!(!lanes.is_empty(), "the fault has no lanes: {fault:?}");
            }
            *names.entry(fault.name()).or_default() += 1;
        }
        names
    }

    #[test]
    fn each_seed_leaves_whole_kinds_out_and_every_kind_comes_in_some() {
        let gap = Span::only(secs(1));
        let swarm = Swarm::default().with(Kind::OldCopy, gap, gap).with(Kind::BitRot, gap, gap);
        let swarm = swarm.with(Kind::MisdirectedWrite, gap, gap).with(Kind::LyingSync, gap, gap);
        let seeds: Vec<_> = (0..50).map(|seed| names(&swarm, seed)).collect();
        let mut all = SortedMap::new();
        for names in &seeds {
            names.keys().for_each(|name| *all.entry(*name).or_insert(0) += 1);
        }
        assert_eq!(all.len(), 27, "{all:?}");
        assert!(all.values().all(|&seeds| (8..=42).contains(&seeds)), "{all:?}");
    }

    #[test]
    fn turning_one_kind_off_leaves_the_others_as_they_were() {
        for seed in 0..20 {
            let mut all = names(&Swarm::default(), seed);
            all.remove("crash");
            assert_eq!(all, names(&Swarm::default().without(Kind::Crash), seed));
        }
    }

    #[test]
    fn tail_loss_hits_one_node_and_corruption_is_spread() {
        let gap = Span::only(ms(100));
        let none = Swarm { on: Ratio::ALWAYS, timed: Vec::new(), ..Swarm::default() };
        let hit = |swarm: &Swarm| {
            let faults = swarm.faults(5, None, SimTime::secs(10), 3);
            assert!(faults.len() > 50);
            let mut hit = [SortedSet::new(), SortedSet::new()];
            for (_, fault) in faults {
                match fault {
                    Fault::RestoreOldCopy { node, .. } | Fault::LyingSync { node, .. } => {
                        hit[0].insert(node)
                    }
                    Fault::BitRot { node, .. } | Fault::MisdirectedWrite { node, .. } => {
                        hit[1].insert(node)
                    }
                    _ => false,
                };
            }
            hit.map(|nodes| nodes.len())
        };
        let rot = none.clone().with(Kind::BitRot, gap, gap).with(Kind::MisdirectedWrite, gap, gap);
        assert_eq!(hit(&rot), [0, 5], "each node loses different records");
        let all = rot.with(Kind::OldCopy, gap, gap).with(Kind::LyingSync, gap, gap);
        assert_eq!(hit(&all), [1, 1], "only the node that may lose everything is damaged");
        assert_eq!(hit(&Swarm { survivors: Some(3), ..all.clone() }), [1, 5]);
        assert_eq!(all.atlas(5, 3).map(|atlas| atlas.survivors), Some(4));
        assert_eq!(none.with(Kind::Crash, gap, gap).atlas(5, 3), None, "crashes need no atlas");
    }

    #[test]
    fn the_calm_swarm_has_no_faults() {
        let swarm = Swarm::calm();
        assert!(names(&swarm, 1).is_empty());
        let conditions = swarm.conditions(3, 1);
        let NetworkConditions { loss, replay, corrupt, distribution, .. } = conditions.network;
        assert_eq!([loss, replay, corrupt], [Ratio::NEVER; 3]);
        assert_eq!(distribution, Distribution::Uniform);
        assert!(conditions.skew.iter().all(|skew| *skew == Skew::default()));
    }
}

//! The named scenarios.

use quorate_sim::trial::Named;
use quorate_sim::{Fault, Plan, Rng, SimTime, ms, scenarios};

use crate::disks::{Disks, volume_disks};
use crate::system::{Act, Volumes};

/// The scenarios of volumes.
pub static SCENARIOS: [Named; 6] = {
    let [all, power_cuts, catch_up, damage, journal] = OF_ONE;
    [all, power_cuts, catch_up, damage, journal, OF_SEVERAL[0]]
};

const OF_SEVERAL: [Named; 1] = scenarios! { "volume", Disks;
    volume_disks "several volumes share disks of limited size, with each other and with strangers' files" ["history gave way"];
};

const OF_ONE: [Named; 5] = scenarios! { "volume", Volumes;
    volumes "a volume under all faults of the network, the nodes and their disks at once" ["failed over", "caught up", "view verified"];
    volume_power_cuts "nodes lose power or are killed at any write, also all at once and again during recovery" ["failed over", "stopped in the middle of an operation", "disk full"];
    volume_catch_up "replicas fall behind, and stop while they catch up or are restored" ["caught up", "restored", "closed"];
    volume_damage "one node's disk flips bits and loses files" ["damage repaired", "read waits for a repair", "checksums rebuilt", "replica lost"];
    volume_journal "each of the above beneath a file system's journal, sometimes beside a node of 0.3.0" ["failed over", "commit block overtook", "view verified"];
};

const ACTIVE_MS: u64 = 12_000;

fn draw(rng: &mut Rng) -> Volumes {
    let mut system = Volumes::new(3);
    system.config.copies = rng.any(&[2, 2, 2, 3]);
    system.config.settle_us = rng.any(&[ms(200), ms(1_000)]);
    system.every_us = rng.any(&[ms(40), ms(120), ms(400)]);
    system.job_us = rng.any(&[ms(5), ms(60), ms(300)]);
    system.keep_ms = rng.any(&[0, 100_000, u64::MAX, u64::MAX]);
    system
}

fn moment(rng: &mut Rng) -> SimTime {
    SimTime::ms(1_000 + rng.below(ACTIVE_MS - 1_000))
}

/// Adds up to `most` operations from `act`, each on a random node.
fn scatter(mut plan: Plan<Act>, rng: &mut Rng, most: u64, act: fn(&mut Rng) -> Act) -> Plan<Act> {
    for _ in 0..rng.below(most + 1) {
        plan = plan.op(moment(rng), rng.below(3) as usize, act(rng));
    }
    plan
}

fn stop(rng: &mut Rng) -> Act {
    let after = (rng.below(64) >> rng.below(4)) as u32;
    if rng.one_in(3) { Act::Kill(after) } else { Act::PowerCut(after) }
}

fn squeeze(rng: &mut Rng) -> Act {
    Act::Squeeze(500 + rng.below(8_000))
}

fn with_operators(plan: Plan<Act>, rng: &mut Rng) -> Plan<Act> {
    let plan = scatter(plan, rng, 120, |_| Act::Snapshot);
    let plan = scatter(plan, rng, 60, |_| Act::ReadHistory);
    let plan = scatter(plan, rng, 12, |_| Act::Restore);
    scatter(plan, rng, 2, |_| Act::Close)
}

fn volumes(seed: u64) -> (Volumes, Plan<Act>) {
    let rng = &mut Rng::stream(seed, "volumes", 0);
    let mut plan = Plan::new(SimTime::ms(ACTIVE_MS));
    // A block is larger than the other scenarios' messages.
    plan.swarm.network.bytes_per_ms *= 20;
    let plan = with_operators(plan, rng);
    let plan = scatter(plan, rng, 3, squeeze);
    (draw(rng), scatter(plan, rng, 6, stop))
}

fn volume_power_cuts(seed: u64) -> (Volumes, Plan<Act>) {
    let rng = &mut Rng::stream(seed, "volume power cuts", 0);
    let mut plan = with_operators(Plan::calm(SimTime::ms(ACTIVE_MS)), rng);
    for _ in 0..rng.below(4) {
        let at = moment(rng);
        plan = (0..3).fold(plan, |plan, node| plan.op(at, node, Act::PowerCut(0)));
    }
    for _ in 0..rng.below(6) {
        let at = moment(rng);
        let node = rng.below(3) as usize;
        plan = plan.op(at, node, Act::Kill(0)).op(at.after_us(1), node, stop(rng));
    }
    let plan = scatter(plan, rng, 2, |rng| Act::Fill(rng.below(1_000)));
    (draw(rng), scatter(plan, rng, 16, stop))
}

fn volume_catch_up(seed: u64) -> (Volumes, Plan<Act>) {
    let rng = &mut Rng::stream(seed, "volume catch up", 0);
    let mut plan = with_operators(Plan::calm(SimTime::ms(ACTIVE_MS)), rng);
    for _ in 0..2 + rng.below(5) {
        let node = rng.below(3) as usize;
        let others = [(node + 1) % 3, (node + 2) % 3];
        let at = moment(rng);
        let away_us = ms(300 + rng.below(2_000));
        plan = plan.fault(at, Fault::split(&[node], &others).lasting(away_us));
        let returned = at.after_us(away_us + rng.below(ms(600)));
        plan = plan.op(returned, rng.any(&[node, node, others[0]]), stop(rng));
    }
    let plan = scatter(plan, rng, 6, squeeze);
    (draw(rng), scatter(plan, rng, 12, |_| Act::Restore))
}

fn volume_damage(seed: u64) -> (Volumes, Plan<Act>) {
    let rng = &mut Rng::stream(seed, "volume damage", 0);
    let bad = rng.below(3) as usize;
    let mut plan = with_operators(Plan::calm(SimTime::ms(ACTIVE_MS)), rng);
    for _ in 0..1 + rng.below(30) {
        let at = moment(rng);
        plan = plan.op(at, bad, if rng.one_in(20) { Act::Delete } else { Act::Flip });
        if rng.one_in(6) {
            plan = plan.op(at.after_us(1), bad, Act::Kill(0));
        }
    }
    (Volumes { bad_disk: Some(bad), ..draw(rng) }, scatter(plan, rng, 5, stop))
}

fn volume_journal(seed: u64) -> (Volumes, Plan<Act>) {
    let rng = &mut Rng::stream(seed, "volume journal", 0);
    let base = rng.any(&[volumes, volume_power_cuts, volume_catch_up, volume_damage]);
    let (system, plan) = base(rng.next_u64());
    let old_node = rng.one_in(5).then(|| rng.below(3) as usize);
    (Volumes { has_journal: true, old_node, ..system }, plan)
}

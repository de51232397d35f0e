//! What goes wrong among voters, by name: the partial partitions of the Omni-Paxos paper, and the
//! faults that cluster libraries are known to fall over.

mod changes;
mod clocks;
mod deaths;
mod lines;

use quorate_core::log::Timing;
use quorate_sim::{Fault, Plan, Ratio, Regions, Rng, SimTime, ms, secs};

use crate::scenario::{Named, scenarios};
use crate::voters::pairs::{rare, voters_pairs};
use crate::voters::{Act, Voters, kinds};
use changes::{transfers, two_changes, voters_change, voters_change_cut};
use clocks::{drift_beyond, drift_within, untrue_clocks};
use deaths::{
    all_restart, bound_voter, crashes, hung_leader, one_keeps_data, slow_disk, slow_leader,
    stalled_disk, witness,
};
use lines::{
    a_fifth_lost, chained, constrained, deaf_leader, far_behind, flapping_link, late_answers,
    leader_cut, mute_leader, old_entries, quorum_loss,
};

pub(crate) static SCENARIOS: [Named; 64] = {
    let mut all = TABLE;
    all[0] = all[0].reaching(kinds::EVERY);
    all[2] = all[2].reaching(kinds::DONE);
    all
};

const TABLE: [Named; 64] = scenarios! { "voters", Voters, and crashes;
    voters_requests "voters are asked for everything in any order, and everything at once" [];
    voters_pairs "every fault and all that is done to voters, two at a time" [];
    voters "everything at once among three or five voters" ["stopped", "write acknowledged", "read", "snapshot taken"];
    leader_cut "whoever leads is cut off, again and again" ["leading", "stopped", "write acknowledged"];
    quorum_loss "all reach only a hub that does not lead" ["leading", "stopped"];
    constrained "the only node that reaches a quorum is behind in its log" ["leading", "stopped", "write acknowledged"];
    chained "three in a line" ["write acknowledged"];
    deaf_leader "whoever leads hears nobody" ["leading", "stopped"];
    mute_leader "nobody hears whoever leads" ["leading", "stopped"];
    late_answers "answers to whoever leads are held up, and come when nobody hears it any more" ["leading", "stopped"];
    flapping_link "one link comes and goes" ["write acknowledged"];
    a_fifth_lost "a fifth of all messages is lost, and the ballot stays" ["write acknowledged", "read"];
    crashes "voters die with writes pending, and the leader is cut off" ["leading", "write acknowledged", "torn tail cut"];
    all_restart "every voter dies at once" ["leading", "write acknowledged"];
    slow_disk "the disk of whoever leads hangs, and then the node is cut off" ["stopped", "write acknowledged", "told before the disk"];
    stalled_disk "the disk of whoever leads hangs, and nothing else is wrong" ["stopped", "write acknowledged"];
    hung_leader "the application of whoever leads says nothing any more" ["stopped", "write acknowledged"];
    transfers "the lead is handed to a named node, which may be cut off or dead" ["transferred", "transfer given up", "transfer went astray", "write acknowledged"];
    witness "of two nodes with data one is dead, and then the other; the third keeps none" ["leading", "write acknowledged"];
    one_keeps_data "two of three only vote, and the third dies with writes pending" ["leading", "write acknowledged"];
    far_behind "a node misses so much that it needs a snapshot, and then the leader is cut off" ["snapshot taken", "write acknowledged"];
    drift_within "clocks differ in rate by as much as they may, and leaders are cut off" ["leading", "stopped", "read"];
    drift_beyond "clocks differ by more than that: two may lead, and what is committed stays" ["two lead", "write acknowledged"];
    voters_change_cut "voters come and go while leaders are cut off in every way" ["members changed", "stopped", "write acknowledged"];
    voters_change "voters come and go under all of this" ["write acknowledged", "members changed"];
    untrue_clocks "clocks far beyond their bound, voters that die with a promise pending" ["leading", "write acknowledged", "read"];
    bound_voter "a voter dies again and again between a leader and one who would be" ["leading", "write acknowledged"];
    slow_leader "a leader with a slow disk dies, and who had its entries is cut off" ["leading", "stopped", "write acknowledged"];
    old_entries "entries of an earlier leader reach a quorum before the leader's own" ["leading", "stopped", "following"];
    voters_continents "voters on three continents, which are cut off one by one, and all the rest" ["stopped", "write acknowledged", "read"];
    voters_at_rest "nothing is left to do, and nobody does more than to say that it is there" ["write acknowledged"];
    two_changes "two voters are added at once by a leader that is cut off" ["leading", "refused", "write acknowledged"];
};

fn plan(active: u64) -> Plan<Act> {
    let mut plan = Plan::new(SimTime::secs(active));
    plan.swarm.drift_ppm = 20_000;
    plan
}

fn calm(active: u64) -> Plan<Act> {
    Plan::calm(SimTime::secs(active))
}

/// When a drawn node is made the victim: mostly it leads by chance or by priority.
fn drawn(seed: u64, nodes: u64) -> (Rng, usize) {
    let mut rng = Rng::stream(seed, "victim", 0);
    let victim = if rng.chance(Ratio::new(1, 2)) { nodes - 1 } else { rng.below(nodes) };
    (rng, victim as usize)
}

/// The seed of a round of a seed, whatever that is: one that was edited may be the last of all.
fn nth(seed: u64, round: u64) -> u64 {
    seed.wrapping_mul(8).wrapping_add(round)
}

fn others(nodes: usize, but: usize) -> Vec<usize> {
    (0..nodes).filter(|node| *node != but).collect()
}

fn voters(seed: u64) -> (Voters, Plan<Act>) {
    let mut voters = Voters::new(3 + 2 * (seed % 2) as usize);
    voters.prompt = false;
    if seed.is_multiple_of(5) {
        voters.witnesses = vec![0];
    }
    (voters, plan(20))
}

/// Each node is asked alone: whoever does not lead refuses, and who is named may be anybody.
fn voters_requests(seed: u64) -> (Voters, Plan<Act>) {
    let nodes = 4 + (seed % 2) as usize;
    let mut rng = Rng::stream(seed, "voters' requests", 0);
    let mut plan = plan(18);
    // A long entry that was sent while a thin line was slow holds that up for minutes.
    plan.settle_us = secs(900);
    for _ in 0..150 {
        let (at, of) = (SimTime::ms(500 + rng.below(17_000)), rng.below(nodes as u64) as usize);
        let mut some: Vec<usize> = (0..nodes).collect();
        rng.shuffle(&mut some);
        some.truncate(1 + rng.below(nodes as u64) as usize);
        let act = match rng.below(12) {
            0..3 => Act::Transfer(some[0]),
            3 => Act::HandOver,
            4..8 => Act::Change(some),
            8 => Act::Big(1 + rng.below(3) as u32),
            9 => Act::Compact,
            10 => Act::Read { by_lease: rng.chance(Ratio::new(1, 2)) },
            _ => Act::Write,
        };
        plan = plan.op(at, of, act);
    }
    for _ in 0..if matches!(seed % 4, 1 | 2) { 25 } else { 0 } {
        let (at, act) = (SimTime::ms(500 + rng.below(17_000)), rare(&mut rng, nodes));
        plan = (0..nodes).fold(plan, |plan, node| plan.op(at, node, act.clone()));
    }
    let mut voters = Voters::new(nodes);
    (voters.prompt, voters.voting, voters.ops) = (false, 3, 40);
    // It goes in several pieces.
    voters.state_bytes = 600 * 1024;
    if seed % 3 == 1 {
        voters.witnesses = vec![rng.below(3) as usize];
    }
    (voters, plan)
}

/// An ocean takes longer than a heartbeat in one house.
fn voters_continents(seed: u64) -> (Voters, Plan<Act>) {
    let nodes = 3 + 2 * (seed % 2) as usize;
    let (mut voters, mut plan) = (Voters::new(nodes), plan(40));
    voters.prompt = false;
    voters.timing = Timing { heartbeat_us: ms(150), election_us: secs(2) };
    plan.regions = Some(Regions::three_continents(nodes));
    (voters, plan)
}

fn voters_at_rest(seed: u64) -> (Voters, Plan<Act>) {
    let nodes = 3 + 2 * (seed % 2) as usize;
    let mut plan = calm(8);
    (plan.settle_us, plan.poll_us) = (secs(300), ms(1_000));
    let (mut rng, victim) = drawn(seed, nodes as u64);
    plan = plan.fault(SimTime::secs(2), Fault::crash(victim).lasting(ms(rng.below(3_000))));
    let mut voters = Voters::new(nodes);
    voters.rests = true;
    (voters, plan)
}

/// Who plays which part in a round: a leader, a voter between, and one who would lead. Who leads is
/// not known beforehand, so in a third of the rounds it is as meant.
fn parts(rng: &mut Rng) -> [usize; 3] {
    let mut parts = [0, 1, 2];
    rng.shuffle(&mut parts);
    parts
}

fn slow(from: usize, to: usize, factor: u32, lasts_us: u64) -> Fault {
    Fault::SlowLink { lanes: vec![(from, to)], factor, lasts_us }
}

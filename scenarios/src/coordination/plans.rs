//! Named fault scenarios for a cluster. Depending on the seed, each may add crashes with unsynced
//! writes, membership changes, and clock drift within the bound.

use quorate_core::cluster::{MemberRole, Read};
use quorate_core::log::Timing;
use quorate_sim::{
    Fault, Loses, NetworkConditions, Plan, Ratio, Regions, Rng, SimTime, Span, When, ms, secs,
};

use super::watcher::FILLED;
use super::{CampaignSpec, ClusterOp, Coordination};
use crate::scenario::{Named, scenarios};

pub(crate) static SCENARIOS: [Named; 52] = scenarios! { "cluster", Coordination, and crashes;
    cluster "all kinds of fault in a cluster of three or five" ["held", "stopped", "unknown", "unavailable", "watched", "covered", "torn tail cut"];
    cluster_continents "a cluster on three continents, partitioned one by one, with all other faults" ["held", "stopped", "watched"];
    cluster_leader_cut "the leader is repeatedly partitioned" ["held", "stopped", "unknown"];
    cluster_quorum_loss "every node can reach only one hub, which is not the leader" ["held", "stopped"];
    cluster_constrained "the only node that can reach a quorum has an outdated log" ["held", "stopped"];
    cluster_chained "three nodes in a chain, whose ends cannot reach each other" ["held"];
    cluster_deaf_leader "the leader can send but not receive" ["held", "stopped"];
    cluster_overtaken "the leader receives nothing until only a snapshot can show the outcome of its proposals" ["covered"];
    cluster_mute_leader "the leader can receive but not send" ["held", "stopped"];
    cluster_flapping_link "one link flaps" ["held"];
    cluster_a_fifth_lost "a fifth of all messages is lost" ["held", "released"];
    cluster_last_append "the append of the last write is lost, and nothing follows it" ["quiet write"];
    cluster_restarts "all nodes repeatedly crash at the same time" ["held", "leading"];
    cluster_members "nodes join, are promoted and leave, and leaders are cut off" ["joined", "left", "held"];
    cluster_learner "a prospective voter is removed before its promotion and returns as a learner" ["joined", "left"];
    cluster_back_again "voters are removed, re-added, and partitioned while they have only the old part of the log" ["joined", "left"];
    cluster_learners_side "a voter is partitioned together with a learner" [];
    cluster_far_behind "a node falls so far behind that it needs a snapshot" ["covered", "held"];
    cluster_witness "two data voters and a witness, and one data voter fails" ["held", "watch ended"];
    cluster_old_copy "a voter's disk is rolled back, and it is suspended until it is re-added or trusted" ["barred from voting", "voting again", "held"];
    cluster_full_disks "disks fill up, mostly the leader's" ["held"];
    cluster_slow_disks "disks hang, mostly the leader's" ["held"];
    cluster_slow_clocks "the leader is partitioned and its clock nearly stops, and quorum reads stay linearizable" ["two lead", "held"];
    cluster_removal "a member's removal is requested while two of three nodes are down, and that member returns first" ["held"];
    cluster_quick_lives "nodes crash and restart immediately while their requests are in flight" ["held", "watched"];
    cluster_watchers "watchers across failovers, restarts and compaction" ["watched", "compacted", "relisted after compaction"];
};

/// When faults begin, in milliseconds. The cluster has formed by then.
pub(super) const BEGIN_MS: u64 = 2_000;

pub(super) fn calm(active: u64) -> Plan<ClusterOp> {
    let mut plan = Plan::calm(SimTime::secs(active));
    plan.poll_us = ms(50);
    plan
}

pub(super) fn at(millis: u64) -> SimTime {
    SimTime::ms(millis)
}

pub(super) fn others(nodes: usize, but: usize) -> Vec<usize> {
    (0..nodes).filter(|node| *node != but).collect()
}

fn pairs_of(nodes: &[usize]) -> Vec<(usize, usize)> {
    let all = nodes.iter().flat_map(|a| nodes.iter().map(move |b| (*a, *b)));
    all.filter(|(a, b)| a < b).collect()
}

/// Picks a node to fail, favouring the likely leader: node 0 at first, then the last node, which
/// has the highest priority.
fn victim(rng: &mut Rng, nodes: u64, round: u64) -> usize {
    match rng.below(4) {
        0 | 1 if round == 0 => 0,
        0 | 1 => nodes as usize - 1,
        _ => rng.below(nodes) as usize,
    }
}

pub(super) fn wish(rng: &mut Rng, name: &str) -> CampaignSpec {
    CampaignSpec {
        name: name.to_owned(),
        priority: rng.below(3) as u8,
        ttl_ms: 700 + rng.below(1_500),
        hold_ms: 300 + rng.below(2_000),
        heartbeat_ms: None,
        late_ms: rng.below(3_000),
    }
}

/// Adds a contender for lock `a` on every node, for lock `b` on some, and two watchers.
pub(super) fn contended(seed: u64, nodes: usize, mut plan: Plan<ClusterOp>) -> Plan<ClusterOp> {
    let mut rng = Rng::stream(seed, "contended", 0);
    for node in 0..nodes {
        let when = at(1_200 + rng.below(400));
        plan = plan.op(when, node, ClusterOp::Campaign(wish(&mut rng, "a")));
        if rng.chance(Ratio::new(1, 3)) {
            plan = plan.op(when, node, ClusterOp::Campaign(wish(&mut rng, "b")));
        }
    }
    for prefix in ["k", "@"] {
        let (node, slow) = (rng.below(nodes as u64) as usize, rng.chance(Ratio::new(1, 2)));
        let from = rng.chance(Ratio::new(1, 2)).then_some(1);
        let watch = ClusterOp::Watch { prefix: prefix.to_owned(), slow, from };
        plan = plan.op(at(1_000 + rng.below(2_000)), node, watch);
    }
    plan
}

/// Adds crashes, membership changes and clock drift, depending on the seed.
pub(super) fn besides(
    seed: u64,
    mut cluster: Coordination,
    mut plan: Plan<ClusterOp>,
) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "besides", 0);
    let nodes = cluster.seats.len() as u64 + 1;
    if seed % 3 == 1 {
        plan = crashes(&mut rng, nodes, plan);
        // A crash may come at the worst moment, so no leader is required at any fixed time.
        cluster.must_lead_at.clear();
    }
    if seed % 4 == 2 && cluster.must_lead_at.is_empty() {
        plan = changes(&mut rng, nodes, &mut cluster, plan);
    }
    if seed.is_multiple_of(2) {
        plan.swarm.on = Ratio::ALWAYS;
        plan.swarm.drift_ppm = 50_000;
        plan.swarm.network =
            NetworkConditions { latency_us: Span::new(200, 20_000), ..NetworkConditions::CALM };
    }
    (cluster, plan)
}

/// Adds crashes that strike while a write is not yet durable.
fn crashes(rng: &mut Rng, nodes: u64, mut plan: Plan<ClusterOp>) -> Plan<ClusterOp> {
    plan.swarm.sync_us = Span::new(1_000, 60_000);
    let mut when = BEGIN_MS;
    while when + 1_500 < plan.active.0 / 1_000 {
        let node = rng.below(nodes) as usize;
        let down_us = ms(5 + rng.below(900));
        let within = When::Unsynced { within_us: ms(500) };
        let crash = Fault::Crash { node, when: within, loses: Loses::Unsynced, down_us };
        plan = plan.fault(at(when), crash);
        when += 300 + rng.below(2_500);
    }
    plan
}

/// Repeatedly removes a member and adds it back.
fn changes(
    rng: &mut Rng,
    nodes: u64,
    cluster: &mut Coordination,
    mut plan: Plan<ClusterOp>,
) -> Plan<ClusterOp> {
    let mut when = BEGIN_MS;
    while when + 3_000 < plan.active.0 / 1_000 {
        let node = rng.below(nodes) as usize;
        let via = rng.below(nodes) as usize;
        cluster.leaves.insert(node);
        plan = plan.op(at(when), via, ClusterOp::Remove(node));
        let seat =
            if rng.chance(Ratio::new(1, 4)) { MemberRole::Learner } else { MemberRole::Voter };
        let via = (node + 1 + rng.below(nodes - 1) as usize) % nodes as usize;
        let back = when + 300 + rng.below(1_500);
        plan = plan.op(at(back), via, ClusterOp::Add { node, seat });
        if seat == MemberRole::Learner {
            plan = plan.op(at(back + 800), via, ClusterOp::Promote(node));
        }
        when += 1_500 + rng.below(3_000);
    }
    plan
}

/// Returns a cluster of `nodes` with the standard contenders, watchers and extra faults.
pub(super) fn usual(
    seed: u64,
    nodes: usize,
    plan: Plan<ClusterOp>,
) -> (Coordination, Plan<ClusterOp>) {
    let mut cluster = Coordination::new(nodes);
    cluster.compact_entries = 40 + seed % 3 * 100;
    besides(seed, cluster, contended(seed, nodes, plan))
}

fn cluster(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let nodes = 3 + 2 * (seed % 2) as usize;
    let mut plan = Plan::new(SimTime::secs(15));
    plan.poll_us = ms(50);
    let mut cluster = Coordination::new(nodes);
    if seed.is_multiple_of(5) {
        cluster = cluster.with_witness(1);
    }
    (cluster, contended(seed, nodes, plan))
}

/// Uses longer timeouts, because intercontinental latency exceeds the usual heartbeat interval.
fn cluster_continents(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let nodes = 3 + 2 * (seed % 2) as usize;
    let mut plan = Plan::new(SimTime::secs(30));
    plan.poll_us = ms(50);
    plan.regions = Some(Regions::three_continents(nodes));
    let mut cluster = Coordination::new(nodes);
    cluster.timing = Timing { heartbeat_us: ms(150), election_us: secs(2) };
    (cluster, contended(seed, nodes, plan))
}

fn cluster_leader_cut(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let nodes = 3 + 2 * (seed % 2) as usize;
    let mut rng = Rng::stream(seed, "cut", 0);
    let mut plan = calm(14);
    for round in 0..4 {
        let victim = victim(&mut rng, nodes as u64, round);
        let when = at(BEGIN_MS + round * 3_000 + rng.below(500));
        let cut = Fault::split(&[victim], &others(nodes, victim));
        plan = plan.fault(when, cut.lasting(ms(400 + rng.below(2_500))));
    }
    let (mut cluster, plan) = usual(seed, nodes, plan);
    cluster.prompt = true;
    (cluster, plan)
}

fn cluster_quorum_loss(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "hub", 0);
    let hub = rng.below(5) as usize;
    let cut = Fault::cut_pairs(&pairs_of(&others(5, hub))).lasting(secs(7));
    let mut cluster = Coordination::new(5);
    cluster.must_lead_at = vec![SimTime::secs(9)];
    let plan = contended(seed, 5, calm(11).fault(at(BEGIN_MS + 500), cut));
    besides(seed, cluster, plan)
}

fn cluster_constrained(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "behind", 0);
    let behind = victim(&mut rng, 5, 1);
    let rest = others(5, behind);
    let away = Fault::split(&[behind], &rest).lasting(secs(3));
    let hub = Fault::cut_pairs(&pairs_of(&rest)).lasting(secs(7));
    let when = at(BEGIN_MS + 2_950 + rng.below(100));
    let mut cluster = Coordination::new(5);
    cluster.must_lead_at = vec![SimTime::secs(11)];
    let plan = calm(13).fault(at(BEGIN_MS), away).fault(when, hub);
    besides(seed, cluster, contended(seed, 5, plan))
}

fn cluster_chained(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "chain", 0);
    let ends = others(3, rng.below(3) as usize);
    let cut = Fault::cut_pairs(&[(ends[0], ends[1])]).lasting(secs(7));
    let mut cluster = Coordination::new(3);
    cluster.must_lead_at = vec![SimTime::secs(8)];
    cluster.is_one_way = true;
    let plan = calm(11).fault(at(BEGIN_MS), cut);
    besides(seed, cluster, contended(seed, 3, plan))
}

fn one_way(seed: u64, deaf: bool) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "one way", 0);
    let (mut plan, mut cluster) = (calm(13), Coordination::new(3));
    cluster.is_one_way = true;
    for round in 0..2 {
        let victim = victim(&mut rng, 3, round);
        let rest = others(3, victim);
        let cut = match deaf {
            true => Fault::one_way(&rest, &[victim]),
            false => Fault::one_way(&[victim], &rest),
        };
        let when = BEGIN_MS + round * 5_000;
        plan = plan.fault(at(when), cut.lasting(secs(4)));
        cluster.must_lead_at.push(at(when + 3_500));
    }
    besides(seed, cluster, contended(seed, 3, plan))
}

fn cluster_deaf_leader(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    one_way(seed, true)
}

fn cluster_overtaken(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "overtaken", 0);
    let mut plan = calm(13);
    for round in 0..3 {
        let (victim, when) = (victim(&mut rng, 3, round), BEGIN_MS + round * 3_000);
        let rest = others(3, victim);
        let deaf = Fault::one_way(&rest, &[victim]).lasting(ms(900 + rng.below(900)));
        let put = ClusterOp::Put { key: rng.below(4) as u8, checked: false };
        plan = plan.fault(at(when), deaf).op(at(when + 10), victim, put);
        plan = plan.op(at(when + 600), rest[0], ClusterOp::Fill { count: 30, bytes: 20 });
    }
    let (mut cluster, plan) = usual(seed, 3, plan);
    cluster.compact_entries = 12;
    (cluster, plan)
}

fn cluster_mute_leader(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    one_way(seed, false)
}

fn cluster_flapping_link(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "flapping", 0);
    let (victim, mut plan, mut when) = (rng.below(3) as usize, calm(12), BEGIN_MS);
    while when < 11_000 {
        let lasts = 20 + rng.below(600);
        let cut = Fault::cut_pairs(&[(victim, (victim + 1) % 3)]).lasting(ms(lasts));
        plan = plan.fault(at(when), cut);
        when += lasts + rng.below(600);
    }
    usual(seed, 3, plan)
}

fn cluster_a_fifth_lost(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let nodes = 3 + 2 * (seed % 2) as usize;
    let (cluster, mut plan) = usual(seed, nodes, calm(14));
    plan.swarm.on = Ratio::ALWAYS;
    plan.swarm.network = NetworkConditions { loss: Ratio::new(1, 5), ..NetworkConditions::CALM };
    (cluster, plan)
}

/// Makes isolated writes, and after each drops the leader's outgoing messages or all of its
/// messages.
fn cluster_last_append(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "last append", 0);
    let mut cluster = Coordination::new(3);
    (cluster.ops, cluster.quiet) = (0, Some(SimTime::ZERO));
    let mut plan = calm(10);
    for round in 0..8 {
        let when = BEGIN_MS + round * 900;
        let put = ClusterOp::Put { key: rng.below(6) as u8, checked: false };
        plan = plan.op(at(when), rng.below(3) as usize, put);
        let lost = match round % 2 {
            0 => Fault::one_way(&[0], &[1, 2]),
            _ => Fault::split(&[0], &[1, 2]),
        };
        let lost = lost.lasting(ms(20 + rng.below(60)));
        plan = plan.fault(SimTime(when * 1_000 + rng.below(2_000)), lost);
    }
    (cluster, plan)
}

fn cluster_restarts(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let nodes = 3 + 2 * (seed % 2) as usize;
    let mut rng = Rng::stream(seed, "restarts", 0);
    let mut plan = calm(14);
    for round in 0..3 {
        let when = BEGIN_MS + round * 3_500;
        for node in 0..nodes {
            let crash = Fault::crash(node).lasting(ms(10 + rng.below(900)));
            plan = plan.fault(at(when + rng.below(30)), crash);
        }
    }
    usual(seed, nodes, plan)
}

fn cluster_members(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "members", 0);
    let (mut cluster, mut plan) = usual(seed, 5, calm(16));
    cluster.seats.truncate(2);
    for node in [3, 4] {
        let seat =
            [MemberRole::Voter, MemberRole::Learner, MemberRole::Witness][rng.below(3) as usize];
        cluster.leaves.insert(node);
        let when = BEGIN_MS + rng.below(3_000);
        plan = plan.op(at(when), rng.below(3) as usize, ClusterOp::Add { node, seat });
        let when = when + 1_000 + rng.below(3_000);
        plan = plan.op(at(when), rng.below(3) as usize, ClusterOp::Promote(node));
    }
    plan = changes(&mut rng, 5, &mut cluster, plan);
    for round in 0..3 {
        let victim = victim(&mut rng, 5, round);
        let cut = Fault::split(&[victim], &others(5, victim)).lasting(ms(rng.below(2_000)));
        plan = plan.fault(at(4_000 + round * 3_500 + rng.below(2_000)), cut);
    }
    (cluster, plan)
}

fn cluster_learner(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "learner", 0);
    let mut cluster = Coordination::new(4);
    cluster.seats.truncate(2);
    (cluster.learns, _) = (Some(3), cluster.leaves.insert(3));
    let (when, via) = (BEGIN_MS + rng.below(1_000), rng.below(3) as usize);
    let mut plan = contended(seed, 3, calm(14));
    // The node is not promoted while it is behind, and is removed during or after that time.
    let cut = Fault::split(&[3], &others(4, 3)).lasting(ms(rng.below(1_500)));
    plan = plan.fault(at(when), cut);
    plan = plan.op(at(when), via, ClusterOp::Add { node: 3, seat: MemberRole::Voter });
    plan = plan.op(at(when + 100 + rng.below(1_000)), via, ClusterOp::Remove(3));
    // The earlier requests have timed out by then.
    plan = plan.op(at(when + 6_000), via, ClusterOp::Add { node: 3, seat: MemberRole::Learner });
    (cluster, plan)
}

/// The log is longer than one message, and its start lists voters that have since been removed and
/// have discarded it.
fn cluster_back_again(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "back again", 0);
    let stays = rng.below(3) as usize;
    let rest = others(3, stays);
    let mut plan = calm(9).op(at(BEGIN_MS), stays, ClusterOp::Fill { count: 3, bytes: 400 * 1024 });
    for (nth, node) in (0..).zip(&rest) {
        plan = plan.op(at(3_000 + 1_000 * nth), stays, ClusterOp::Remove(*node));
        plan = plan.op(at(5_500), stays, ClusterOp::Add { node: *node, seat: MemberRole::Voter });
    }
    let lanes = rest.iter().map(|node| (stays, *node)).collect();
    plan = plan.fault(at(5_400), Fault::SlowLink { lanes, factor: 10, lasts_us: secs(1) });
    let cut = Fault::split(&[stays], &rest).lasting(secs(2));
    plan = plan.fault(at(5_500 + (rng.below(400) >> rng.below(3))), cut);
    let mut cluster = Coordination::new(3);
    (cluster.ops, cluster.leaves) = (20, rest.into_iter().collect());
    cluster.compact_entries = if seed.is_multiple_of(2) { 8 } else { 1_000 };
    (cluster, plan)
}

/// A learner must not count towards a majority.
fn cluster_learners_side(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "learners side", 0);
    let mut cluster = Coordination::new(4);
    cluster.seats.truncate(2);
    (cluster.learns, _) = (Some(3), cluster.leaves.insert(3));
    let mut plan = contended(seed, 3, calm(12));
    plan = plan.op(at(BEGIN_MS), 0, ClusterOp::Add { node: 3, seat: MemberRole::Learner });
    for voter in 0..3 {
        let cut = Fault::split(&[voter, 3], &others(3, voter)).lasting(ms(1_000 + rng.below(800)));
        plan = plan.fault(at(BEGIN_MS + 1_500 + 2_500 * voter as u64), cut);
    }
    (cluster, plan)
}

fn cluster_far_behind(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "far behind", 0);
    let away = rng.below(3) as usize;
    let fault = match seed % 2 {
        0 => Fault::crash(away).lasting(secs(6)),
        _ => Fault::split(&[away], &others(3, away)).lasting(secs(6)),
    };
    let mut plan = calm(13).fault(at(BEGIN_MS), fault);
    for round in 0..6 {
        let fill = ClusterOp::Fill { count: 30, bytes: 200 };
        let when = at(3_000 + round * 800 + rng.below(500));
        plan = plan.op(when, (away + 1 + rng.below(2) as usize) % 3, fill);
    }
    for _ in 0..3 {
        let cut = Fault::split(&[rng.below(3) as usize], &[away]).lasting(ms(rng.below(900)));
        plan = plan.fault(at(8_000 + rng.below(3_000)), cut);
    }
    let (mut cluster, plan) = usual(seed, 3, plan);
    cluster.compact_entries = 20;
    (cluster, plan)
}

fn cluster_witness(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "witness", 0);
    let mut plan = calm(14);
    for round in 0..3 {
        let lost = rng.below(2) as usize;
        let when = at(BEGIN_MS + round * 3_500);
        let fault = match rng.below(2) {
            0 => Fault::crash(lost).lasting(ms(2_000 + rng.below(1_000))),
            _ => Fault::split(&[lost], &others(3, lost)).lasting(ms(2_000 + rng.below(1_000))),
        };
        plan = plan.fault(when, fault);
    }
    let cluster = Coordination::new(3).with_witness(2);
    let watch = ClusterOp::Watch { prefix: "k".to_owned(), slow: false, from: None };
    (cluster, contended(seed, 3, plan.op(at(BEGIN_MS), 2, watch)))
}

/// A disk is repeatedly rolled back, possibly to the same copy, while nodes are partitioned. In
/// some seeds the host only suspects a rollback, and the operator overrides it.
fn cluster_old_copy(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let nodes = 3 + 2 * (seed % 2) as usize;
    let mut rng = Rng::stream(seed, "old copy", 0);
    let victim = victim(&mut rng, nodes as u64, 0);
    let (trusted, long_ago) = (seed % 4 == 3, seed % 4 == 1);
    let mut plan = calm(16);
    if long_ago {
        plan = removed_long_ago(victim, plan);
    }
    for round in 0..if long_ago { 0 } else { 2 } {
        let copied_ms = BEGIN_MS - 1_000 + round * 6_000 + rng.below(2_000);
        let restored = at(copied_ms + 200 + rng.below(2_500));
        let down_us = ms(10 + rng.below(1_000));
        if trusted {
            plan = plan.op(at(copied_ms), victim, ClusterOp::Suspect);
            plan = plan.fault(restored, Fault::crash(victim).lasting(down_us));
        } else {
            if round == 0 || rng.chance(Ratio::new(1, 2)) {
                plan = plan.fault(at(copied_ms), Fault::KeepCopy { node: victim });
            }
            plan = plan.fault(restored, Fault::RestoreOldCopy { node: victim, down_us });
        }
        let away = rng.below(nodes as u64) as usize;
        let cut = Fault::split(&[away], &others(nodes, away)).lasting(ms(rng.below(2_000)));
        plan = plan.fault(at(copied_ms + rng.below(5_000)), cut);
    }
    // The operator keeps acting until the node participates again.
    let first = if long_ago { 11_500 } else { BEGIN_MS };
    for when in (first..40_000).step_by(700) {
        let via = (victim + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
        plan = match trusted {
            true => plan.op(at(when), victim, ClusterOp::Trust),
            false => plan.op(at(when), via, ClusterOp::Readmit(victim)),
        };
    }
    let mut cluster = Coordination::new(nodes);
    cluster.leaves.insert(victim);
    (cluster, contended(seed, nodes, plan))
}

/// Rolls a node's disk back to before its removal, while a partitioned member knows of the removal
/// but not that the node was re-added.
fn removed_long_ago(victim: usize, plan: Plan<ClusterOp>) -> Plan<ClusterOp> {
    let [behind, via, ..] = others(5, victim)[..] else { return plan };
    let rest: Vec<usize> = others(5, behind).into_iter().filter(|node| *node != victim).collect();
    let seat = MemberRole::Voter;
    let down_us = ms(200);
    plan.fault(at(1_500), Fault::KeepCopy { node: victim })
        .op(at(2_000), via, ClusterOp::Remove(victim))
        .fault(at(2_500), Fault::split(&[behind], &rest).lasting(secs(9)))
        .op(at(2_600), via, ClusterOp::Add { node: victim, seat })
        .fault(at(5_000), Fault::RestoreOldCopy { node: victim, down_us })
}

fn disks(seed: u64, fault: impl Fn(&mut Rng, usize) -> Fault) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "disks", 0);
    let mut plan = calm(14);
    for round in 0..6 {
        let victim = victim(&mut rng, 3, round);
        let when = at(BEGIN_MS + round * 1_900 + rng.below(500));
        plan = plan.fault(when, fault(&mut rng, victim));
    }
    usual(seed, 3, plan)
}

fn cluster_full_disks(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    disks(seed, |rng, node| Fault::FullDisk { node, lasts_us: ms(100 + rng.below(2_500)) })
}

fn cluster_slow_disks(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    disks(seed, |rng, node| {
        let factor = 50 << rng.below(6);
        Fault::SlowDisk { node, factor: factor as u32, lasts_us: ms(100 + rng.below(1_500)) }
    })
}

/// A partitioned leader with a slow clock believes for a long time that it leads, and its clients
/// keep sending requests.
fn cluster_slow_clocks(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "slow", 0);
    let mut plan = calm(14);
    for round in 0..4 {
        let victim = victim(&mut rng, 3, round);
        let (when, lasts_us) = (at(BEGIN_MS + round * 3_000 + rng.below(500)), ms(2_400));
        let slow = Fault::Drift { node: victim, wall_ppm: 0, monotonic_ppm: -900_000, lasts_us };
        let cut = Fault::split(&[victim], &others(3, victim)).lasting(lasts_us);
        plan = plan.fault(when, slow).fault(when, cut);
    }
    let mut cluster = Coordination::new(3);
    cluster.clocks_within_bound = false;
    (cluster, contended(seed, 3, plan))
}

/// The running node does not know yet that the other two are down. Without a majority of the
/// remaining voters, the removal would block the cluster until the last node returns, although two
/// of the three are up earlier.
fn cluster_removal(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "removal", 0);
    let stays = victim(&mut rng, 3, 0);
    let back = (stays + 1 + rng.below(2) as usize) % 3;
    let crashed = 3 - stays - back;
    let when = 3_000 + rng.below(2_000);
    let plan = calm(15)
        .fault(at(when), Fault::crash(crashed).lasting(secs(8)))
        .fault(at(when), Fault::crash(back).lasting(ms(500 + rng.below(1_500))))
        .op(at(when + 1 + rng.below(300)), stays, ClusterOp::Remove(back));
    let mut cluster = Coordination::new(3);
    cluster.must_lead_at = vec![at(when + 7_500)];
    // The removal succeeds if the third node returns earlier.
    cluster.leaves.insert(back);
    besides(seed, cluster, contended(seed, 3, plan))
}

/// Replies to one incarnation's requests reach the next, which has sent different requests by then.
/// Slow disks delay the replies until after the restart.
fn cluster_quick_lives(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "quick lives", 0);
    let mut plan = calm(12);
    plan.swarm.sync_us = Span::new(10_000, 120_000);
    plan.swarm.network.connect_after_us = Span::new(500, 3_000);
    for round in 0..16 {
        let (node, when) = (rng.below(3) as usize, BEGIN_MS + round * 550 + rng.below(200));
        let random_op = |rng: &mut Rng, reads: bool| {
            let key = rng.below(6) as u8;
            match reads {
                true => ClusterOp::Get { key, read: Read::Linearizable },
                false => ClusterOp::Put { key, checked: false },
            }
        };
        let reads = rng.chance(Ratio::new(1, 2));
        for n in 0..4 {
            plan = plan.op(at(when), node, random_op(&mut rng, reads));
            plan = plan.op(at(when + 6 + n * 15), node, random_op(&mut rng, !reads));
        }
        let crash = Fault::crash(node).lasting(ms(1 + rng.below(4)));
        plan = plan.fault(SimTime(ms(when) + 300 + rng.below(ms(2))), crash);
    }
    let mut cluster = Coordination::new(3);
    cluster.ops = 0;
    (cluster, contended(seed, 3, plan))
}

fn cluster_watchers(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "watchers", 0);
    let (cluster, mut plan) = cluster_leader_cut(seed);
    let nodes = cluster.seats.len() + 1;
    for node in 0..nodes {
        let slow = rng.chance(Ratio::new(1, 2));
        for prefix in ["k", "@", "guarded/"] {
            let from = rng.chance(Ratio::new(1, 3)).then_some(1);
            let watch = ClusterOp::Watch { prefix: prefix.to_owned(), slow, from };
            plan = plan.op(at(BEGIN_MS + rng.below(5_000)), node, watch);
        }
    }
    if seed % 5 == 1 {
        // Overfill the window of a slow watcher, which then acknowledges everything at once.
        let node = rng.below(nodes as u64) as usize;
        let watch = ClusterOp::Watch { prefix: FILLED.to_owned(), slow: true, from: None };
        plan = plan.op(at(4_000), node, watch);
        for when in [5_000, 9_000] {
            plan = plan.op(at(when), node, ClusterOp::Fill { count: 300, bytes: 10 });
        }
        // Overfill it again at the end, when no later write could wake the watch.
        let last = plan.active.after_us(secs(6));
        plan = plan.op(last, node, ClusterOp::Fill { count: 300, bytes: 10 });
    }
    if seed.is_multiple_of(10) {
        // Exceed the retained history, so that a watch from revision 1 is answered as compacted.
        let node = rng.below(nodes as u64) as usize;
        plan = plan.op(at(5_000), node, ClusterOp::Fill { count: 40, bytes: 500 * 1024 });
        for prefix in ["k", "@"] {
            let watch = ClusterOp::Watch { prefix: prefix.to_owned(), slow: false, from: Some(1) };
            plan = plan.op(at(9_000), rng.below(nodes as u64) as usize, watch);
        }
    }
    (cluster, plan)
}

//! The named fault scenarios for large meshes.

pub(super) mod pairs;

use std::collections::BTreeSet;

use quorate_core::gossip::distance::MANY;
use quorate_core::machine::sorted::SortedSet;
use quorate_sim::{Fault, Kind, Plan, Ratio, Regions, Rng, SimTime, Span, ms, secs};

use super::fuzz::{self, overlay_alone, providers_alone};
use super::{Crowd, Offer, Op};
use crate::scenario::{Named, scenarios};
use pairs::{EVERY, crowd_pairs};

pub(crate) static SCENARIOS: [Named; 26] = scenarios! { "crowd", Crowd;
    crowd "a large mesh under all faults at once" ["died", "entry asked for"];
    crowd_deaths "a tenth of the nodes crash unnoticed, and the next entry reaches all others within 600 ms" ["died", "entry asked for"];
    crowd_host_leaves "the first bootstrap node is gone, and new nodes join through another" ["died"];
    crowd_parted "a large mesh is partitioned until each half has formed its own overlay" ["entry asked for"];
    crowd_liars "dishonest nodes announce entries that do not exist, disconnect their neighbours, and withhold entries" ["entries invented", "neighbours rebuffed", "no peer had the requested entry"];
    crowd_calm "without faults, neighbours rarely change" ["entry asked for"];
    crowd_churn "nodes crash and restart continuously" ["died"];
    crowd_half_dead "a node can receive but not send: within 10 s all its neighbours drop it" ["peer declared dead"];
    crowd_sick "some nodes repeatedly pause for seconds, and no other node is declared dead" ["peer declared dead"];
    crowd_gone "half of the nodes stay down while the others still have their addresses" ["died"];
    crowd_back "nodes crash unnoticed and rejoin through a bootstrap node that has enough neighbours" ["died"];
    crowd_parts "some nodes answer each request with only its first entry" ["entry asked for"];
    tree_grows "busy authors write over links of all latencies: entries arrive once, with nearly minimal latency" ["tree grown"];
    tree_is_cut "a fifth of the nodes crash unnoticed, and only the next few entries are late" ["tree grown", "died"];
    tree_is_teased "some nodes announce entries before all others, but never push them" ["tree grown"];
    crowd_far "in five regions, an infrequent author's entry is pushed across each long link once, without a request" ["entry asked for"];
    crowd_foretold "a node repeatedly announces entries before they are written, and never sends them" ["no peer had the requested entry"];
    providers "nodes announce and withdraw blobs, and some forge announcements, under all faults at once" ["died", "providers known"];
    providers_expire "one provider crashes, one keeps running, and a third restarts with its clock set back" ["providers known"];
    providers_hours "a blob is announced for an hour, and a subject for as long as it is in use" ["providers known"];
    providers_sought "a node seeks a blob that one node has, and one that nearly all have" ["provider found"];
    providers_sought_again "a node seeks blobs one after another, more than fit in one announcement" ["provider found"];
    providers_babble "a node announces a hundred times a second" [];
    crowd_pairs "every pair of faults, dishonest actions, and overlay and provider commands" *EVERY;
    overlay_alone "one overlay receives arbitrary input, and dials the nodes that it should" *fuzz::LINKS;
    providers_alone "one provider state machine receives arbitrary input, and accepts no invalid announcement" *fuzz::WARES;
};

/// How long a crashed node's neighbours take to notice the crash.
pub(super) const UNNOTICED_US: Span = Span::new(3_000_000, 10_000_000);

pub(super) fn at(seconds: u64) -> SimTime {
    SimTime::secs(seconds)
}

/// Adds `count` writes by random nodes between two times, in seconds.
pub(super) fn writes(
    mut plan: Plan<Op>,
    rng: &mut Rng,
    nodes: usize,
    (from, to): (u64, u64),
    count: u64,
) -> Plan<Op> {
    for _ in 0..count {
        let when = SimTime::ms(1_000 * from + rng.below(1_000 * (to - from)));
        plan = plan.op(when, rng.below(nodes as u64) as usize, Op::Write);
    }
    plan
}

pub(super) fn quiet(active: SimTime) -> Plan<Op> {
    let mut plan = Plan::calm(active);
    (plan.settle_us, plan.poll_us) = (secs(900), secs(1));
    plan
}

/// Returns five regions, with a one-way latency of 3 ms within a region and 40 to 115 ms between
/// regions.
pub(super) fn regions(nodes: usize) -> Regions {
    const REGIONS: usize = 5;
    let far = |a: usize, b: usize| match a.abs_diff(b) {
        0 => Span::new(2_500, 3_500),
        apart => Span::only(ms(40 + 25 * (apart as u64 - 1) + 5 * (a.min(b) as u64))),
    };
    Regions {
        names: (0..REGIONS).map(|region| format!("region {region}")).collect(),
        nodes: (0..nodes).map(|node| node % REGIONS).collect(),
        latency_us: (0..REGIONS).map(|a| (0..REGIONS).map(|b| far(a, b)).collect()).collect(),
    }
}

fn crowd(seed: u64) -> (Crowd, Plan<Op>) {
    let nodes = 24 + 8 * (seed % 3) as usize;
    let mut plan = Plan { swarm: Plan::<Op>::new(at(1)).swarm, ..quiet(at(100)) };
    plan.swarm = plan.swarm.without(Kind::FullDisk);
    let mut rng = Rng::stream(seed, "crowd", 0);
    (Crowd::new(nodes, 2), writes(plan, &mut rng, nodes, (5, 95), 50))
}

fn crowd_deaths(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 60;
    let mut rng = Rng::stream(seed, "crowd deaths", 0);
    let mut plan = writes(quiet(at(90)), &mut rng, NODES, (46, 70), 20);
    plan.swarm.network.notice_after_us = UNNOTICED_US;
    let author = rng.below(NODES as u64) as usize;
    for n in 0..5 {
        plan = plan.op(SimTime::ms(70_000 + 1_000 * n), author, Op::Write);
    }
    let mut dead = SortedSet::new();
    while dead.len() < NODES / 10 {
        let node = rng.below(NODES as u64) as usize;
        if node != author && dead.insert(node) {
            plan = plan.fault(at(80), Fault::crash(node).lasting(secs(8)));
        }
    }
    let plan = plan.op(SimTime::ms(80_010), author, Op::Write);
    (Crowd::new(NODES, 2), plan.op(SimTime::ms(80_610), author, Op::Everywhere))
}

fn crowd_host_leaves(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 40;
    let mut rng = Rng::stream(seed, "host leaves", 0);
    let mut plan = quiet(at(160));
    // A third of the nodes join after the first bootstrap node is gone.
    for node in NODES * 2 / 3..NODES {
        plan = plan
            .fault(SimTime::ms(25), Fault::crash(node).lasting(secs(40) + ms(rng.below(20_000))));
    }
    plan = plan.fault(at(35), Fault::crash(0).lasting(secs(200)));
    plan = writes(plan, &mut rng, NODES, (40, 150), 30);
    // After two shuffles the overlay is connected.
    for n in 0..10 {
        let author = 1 + rng.below(NODES as u64 - 1) as usize;
        let when = 125_000 + 3_000 * n;
        plan = plan.op(SimTime::ms(when), author, Op::Write);
        plan = plan.op(SimTime::ms(when + 2_000), author, Op::Everywhere);
    }
    (Crowd::new(NODES, 2), plan)
}

fn crowd_parted(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 40;
    let mut rng = Rng::stream(seed, "crowd parted", 0);
    let (side, rest): (Vec<usize>, Vec<usize>) = (0..NODES).partition(|_| rng.below(2) == 0);
    let plan = writes(quiet(at(200)), &mut rng, NODES, (40, 190), 50);
    (Crowd::new(NODES, 2), plan.fault(at(50), Fault::split(&side, &rest).lasting(secs(100))))
}

fn crowd_liars(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 40;
    let mut rng = Rng::stream(seed, "crowd liars", 0);
    let mut plan = writes(quiet(at(150)), &mut rng, NODES, (50, 140), 60);
    for liar in 0..6 {
        let node = 2 + 6 * liar;
        plan = plan.op(at(45), node, Op::Withhold);
        for _ in 0..4 {
            let when = SimTime::ms(50_000 + rng.below(90_000));
            let op = if liar % 2 == 0 { Op::Invent(1 + rng.below(500) as u16) } else { Op::Rebuff };
            plan = plan.op(when, node, op);
        }
    }
    // At the end, every node asks all its neighbours to part.
    let plan = (0..NODES).fold(plan, |plan, node| plan.op(at(145), node, Op::Rebuff));
    (Crowd::new(NODES, 2), plan)
}

/// A shuffle may find a better neighbour, but must not cause a cascade of neighbour changes.
fn crowd_calm(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 30;
    let mut rng = Rng::stream(seed, "crowd calm", 0);
    let plan = writes(quiet(at(1_200)), &mut rng, NODES, (40, 1_190), 30);
    // An entry is as large as nine IHAVEs.
    let (changes_a_minute, words_per_mille) = (Some(1), Some(7_500));
    let crowd = Crowd { changes_a_minute, words_per_mille, ..Crowd::new(NODES, 2) };
    (crowd, plan.op(at(600), 0, Op::Count))
}

fn crowd_churn(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 40;
    let mut rng = Rng::stream(seed, "crowd churn", 0);
    let mut plan = writes(quiet(at(200)), &mut rng, NODES, (40, 190), 40);
    for _ in 0..100 {
        let when = SimTime::ms(30_000 + rng.below(150_000));
        let node = 2 + rng.below(NODES as u64 - 2) as usize;
        plan = plan.fault(when, Fault::crash(node).lasting(ms(100 + rng.below(20_000))));
    }
    (Crowd::new(NODES, 2), plan)
}

/// The transport notices nothing: the connection stays open while one end is stuck.
fn crowd_half_dead(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 14;
    let mut rng = Rng::stream(seed, "half dead", 0);
    let stuck = 2 + rng.below(NODES as u64 - 2) as usize;
    let others: Vec<usize> = (0..NODES).filter(|node| *node != stuck).collect();
    let mut plan = writes(quiet(at(42)), &mut rng, NODES, (5, 40), 20);
    plan.swarm.network.notice = Ratio::NEVER;
    let plan = plan
        .fault(at(8), Fault::one_way(&[stuck], &others).lasting(secs(14)))
        .op(at(18), stuck, Op::Left)
        .op(at(40), stuck, Op::Linked);
    (Crowd { silent: Some(BTreeSet::from([stuck])), ..Crowd::new(NODES, 2) }, plan)
}

/// A resumed node has received nothing for a while, and must not suspect its neighbours for that.
fn crowd_sick(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 14;
    let mut rng = Rng::stream(seed, "sick", 0);
    let mut plan = writes(quiet(at(50)), &mut rng, NODES, (5, 45), 20);
    plan.swarm.network.notice = Ratio::NEVER;
    let sick: BTreeSet<usize> = (0..3).map(|n| 2 + 4 * n + rng.below(4) as usize).collect();
    for node in &sick {
        for when in [8_000, 28_000] {
            let (when, lasts_us) = (when + rng.below(5_000), ms(4_000 + rng.below(8_000)));
            plan = plan.fault(SimTime::ms(when), Fault::Pause { node: *node, lasts_us });
        }
    }
    (Crowd { silent: Some(sick), ..Crowd::new(NODES, 2) }, plan)
}

/// Dials to the dead nodes time out instead of failing. Some bootstrap nodes are dead too.
fn crowd_gone(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 40;
    let mut rng = Rng::stream(seed, "gone", 0);
    let mut plan = quiet(at(130));
    plan.swarm.network.notice_after_us = UNNOTICED_US;
    for node in 0..NODES {
        if node % 8 == 7 {
            plan = plan.fault(SimTime::ms(25), Fault::crash(node).lasting(secs(90)));
            plan = plan.op(at(95), node, Op::Linked);
        } else if node % 2 == 0 {
            plan = plan.fault(at(60), Fault::crash(node).lasting(secs(100)));
        } else {
            plan = plan.op(at(75), node, Op::Linked);
        }
    }
    plan = writes(plan, &mut rng, NODES, (50, 125), 20);
    (Crowd { dials_in_silence: true, ..Crowd::new(NODES, 3) }, plan)
}

/// A node that was sent `Part` crashed before receiving it. When it reconnects, the stale request
/// must not disconnect it.
fn crowd_back(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 30;
    let mut rng = Rng::stream(seed, "back", 0);
    let mut plan = writes(quiet(at(60)), &mut rng, NODES, (10, 55), 20);
    plan.swarm.network.notice = Ratio::NEVER;
    for n in 0..24 {
        let (node, when) = (1 + n as usize, 10_000 + 1_500 * n + rng.below(1_000));
        let lasts_ms = 2_000 + rng.below(4_000);
        let back = SimTime::ms(when + lasts_ms + 900);
        plan = plan.fault(SimTime::ms(when), Fault::crash(node).lasting(ms(lasts_ms))).op(
            back,
            node,
            Op::Linked,
        );
    }
    (Crowd::new(NODES, 1), plan)
}

/// A peer that delivers part of a chain must not be relied on for the rest.
fn crowd_parts(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 30;
    let mut rng = Rng::stream(seed, "parts", 0);
    let mut plan = quiet(at(80));
    for node in (2..NODES).step_by(5) {
        plan = plan.op(at(45), node, Op::Stint);
    }
    // Each of the six dishonest nodes may add one second of delay, once.
    for n in 0..3 {
        let (author, when) = (rng.below(NODES as u64) as usize, 50_000 + 9_000 * n);
        for entry in 0..16 {
            plan = plan.op(SimTime::ms(when + entry), author, Op::Write);
        }
        plan = plan.op(SimTime::ms(when + 8_500), author, Op::Everywhere);
    }
    (Crowd::new(NODES, 2), plan)
}

/// Returns a plan whose nodes are between 2 and 60 ms apart.
fn scattered(nodes: usize, active: SimTime, rng: &mut Rng) -> Plan<Op> {
    let points: Vec<(u64, u64)> = (0..nodes).map(|_| (rng.below(30), rng.below(30))).collect();
    let far = |a: &(u64, u64), b: &(u64, u64)| {
        let way_us = ms(2 + a.0.abs_diff(b.0) + a.1.abs_diff(b.1));
        Span::new(way_us, way_us + ms(2))
    };
    let regions = Regions {
        names: (0..nodes).map(|node| format!("place {node}")).collect(),
        nodes: (0..nodes).collect(),
        latency_us: points.iter().map(|a| points.iter().map(|b| far(a, b)).collect()).collect(),
    };
    Plan { regions: Some(regions), ..quiet(active) }
}

/// Makes the first three nodes each write every `every_ms`, between two times in seconds.
fn busily(plan: Plan<Op>, (from, to): (u64, u64), every_ms: usize) -> Plan<Op> {
    let times = (1_000 * from..1_000 * to).step_by(every_ms);
    let writes = times.flat_map(|when| (0..3).map(move |author| (when + 300 * author, author)));
    writes.fold(plan, |plan, (when, author)| plan.op(SimTime::ms(when), author as usize, Op::Write))
}

fn tree_grows(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 40;
    let plan = scattered(NODES, at(70), &mut Rng::stream(seed, "tree grows", 0));
    let (payloads_per_mille, mostly_ms) = (Some(1_020), Some(85));
    let crowd = Crowd { payloads_per_mille, mostly_ms, ..Crowd::new(NODES, 2) };
    (crowd, busily(plan, (46, 68), 1_100).op(at(52), 0, Op::Count))
}

fn tree_is_cut(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 40;
    let mut rng = Rng::stream(seed, "tree is cut", 0);
    let mut plan = busily(scattered(NODES, at(62), &mut rng), (46, 52), 1_100);
    plan.swarm.network.notice_after_us = Span::only(secs(10));
    for node in (3 + rng.below(5) as usize..NODES).step_by(5) {
        plan = plan.fault(at(53), Fault::crash(node).lasting(secs(20)));
    }
    // The second entry is written while the first is still awaited.
    plan = plan.op(SimTime::ms(53_010), 0, Op::Write).op(SimTime::ms(53_060), 0, Op::Write);
    plan = plan.op(SimTime::ms(53_900), 0, Op::Everywhere);
    let plan = busily(plan, (54, 61), 1_100).op(SimTime::ms(56_100), 0, Op::Count);
    let (payloads_per_mille, mostly_ms) = (Some(1_050), Some(100));
    (Crowd { payloads_per_mille, mostly_ms, ..Crowd::new(NODES, 2) }, plan)
}

fn tree_is_teased(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 40;
    let plan = scattered(NODES, at(76), &mut Rng::stream(seed, "tree is teased", 0));
    let plan = (5..NODES).step_by(7).fold(plan, |plan, node| plan.op(at(45), node, Op::Tease));
    let crowd = Crowd { mostly_ms: Some(75), ..Crowd::new(NODES, 2) };
    (crowd, busily(plan, (46, 74), 1_100).op(at(60), 0, Op::Count))
}

/// The highest latency between two regions is 115 ms.
fn crowd_far(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 80;
    let mut plan = Plan { regions: Some(regions(NODES)), ..quiet(at(58)) }.op(at(49), 0, Op::Count);
    for n in 0..40 {
        let author = (seed as usize + 3 * n) % NODES;
        plan = plan.op(SimTime::ms(50_000 + 200 * n as u64), author, Op::Write);
    }
    let (mostly_ms, words_per_mille) = (Some(145), Some(5_800));
    (Crowd { members: MANY, mostly_ms, words_per_mille, ..Crowd::new(NODES, 2) }, plan)
}

/// A requested peer has a second to answer, during which no other peer is asked.
fn crowd_foretold(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 30;
    let liar = 2 + Rng::stream(seed, "foretold", 0).below(10) as usize;
    let mut plan = quiet(at(65)).op(at(45), liar, Op::Withhold).op(at(46), liar, Op::Invent(20));
    for (n, author) in (15..NODES).enumerate() {
        let when = 50_000 + 1_000 * n as u64;
        plan = plan.op(SimTime::ms(when - 50), liar, Op::Foretell(author as u16));
        plan = plan.op(SimTime::ms(when), author, Op::Write);
    }
    (Crowd { mostly_ms: Some(400), ..Crowd::new(NODES, 2) }, plan)
}

fn announcing(nodes: usize) -> Crowd {
    Crowd { announces: true, ..Crowd::new(nodes, 2) }
}

fn providers(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 20;
    let mut rng = Rng::stream(seed, "providers", 0);
    let mut plan = Plan { swarm: Plan::<Op>::new(at(1)).swarm, ..quiet(at(40)) };
    // Converge before any announcement is refreshed or expires.
    (plan.swarm, plan.settle_us) = (plan.swarm.without(Kind::FullDisk), secs(180));
    for _ in 0..40 {
        let (number, node) = (rng.below(3) as u8, rng.below(6) as usize);
        let offer =
            [Offer::Put, Offer::Put, Offer::Drop, Offer::Forge][rng.below(4) as usize](number);
        plan = plan.op(SimTime::ms(rng.below(40_000)), node, Op::Offer(offer));
    }
    for _ in 0..20 {
        let (number, node) = (rng.below(6) as u8, rng.below(6) as usize);
        let announce = Offer::Says { first: number, count: [0, 1, 1, 18][rng.below(4) as usize] };
        let offer = [announce, announce, Offer::Move(number), Offer::Overstep(number)]
            [rng.below(4) as usize];
        plan = plan.op(SimTime::ms(rng.below(40_000)), node, Op::Offer(offer));
    }
    (announcing(NODES), plan)
}

fn providers_expire(seed: u64) -> (Crowd, Plan<Op>) {
    let mut rng = Rng::stream(seed, "providers expire", 0);
    let mut plan = quiet(at(700));
    for node in 2..5 {
        plan = plan.op(SimTime::ms(20_000 + rng.below(1_000)), node, Op::Offer(Offer::Put(1)));
        plan = plan.op(at(22), node, Op::Offer(Offer::Known)).op(
            at(690),
            node,
            Op::Offer(Offer::Known),
        );
    }
    plan = plan.op(at(23), 5, Op::Offer(Offer::Replay(4))).op(at(25), 4, Op::Offer(Offer::Known));
    plan = plan.fault(at(30), Fault::crash(2).lasting(secs(665)));
    plan = plan.fault(at(30), Fault::crash(3).lasting(secs(2)));
    plan = plan.fault(at(31), Fault::WallJump { node: 3, by_us: -3_600_000_000 });
    plan = plan.op(at(32).after_us(1_000), 3, Op::Offer(Offer::Put(2)));
    // A node that starts meanwhile learns of the dead provider, and must expire it when all others
    // do.
    let restart = Fault::crash(6 + rng.below(6) as usize).lasting(secs(2));
    plan = plan.fault(at(100 + rng.below(500)), restart);
    (announcing(12), plan.op(at(40), 3, Op::Offer(Offer::Known)))
}

fn providers_hours(seed: u64) -> (Crowd, Plan<Op>) {
    let mut rng = Rng::stream(seed, "providers hours", 0);
    let mut plan = quiet(at(4_500));
    for (seconds, offer) in [
        (5, Offer::Put(1)),
        (10 + rng.below(3_000), Offer::Says { first: 0, count: rng.below(2) as u8 }),
        (3_500, Offer::Known),
        (4_400, Offer::Drop(1)),
    ] {
        plan = plan.op(at(seconds), 2, Op::Offer(offer));
    }
    (announcing(3), plan)
}

fn providers_sought(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 60;
    let mut rng = Rng::stream(seed, "providers sought", 0);
    let mut plan = quiet(at(30)).op(
        at(1),
        1 + rng.below(NODES as u64 - 1) as usize,
        Op::Offer(Offer::Keep(1)),
    );
    plan = (1..NODES).fold(plan, |plan, node| plan.op(at(1), node, Op::Offer(Offer::Keep(2))));
    for number in [1, 2] {
        plan = plan.op(at(20), 0, Op::Offer(Offer::Seek(number)));
        plan = plan.op(at(24), 0, Op::Offer(Offer::Found(number, NODES as u8 / 2)));
    }
    (announcing(NODES), plan)
}

fn providers_sought_again(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 12;
    let mut rng = Rng::stream(seed, "providers sought again", 0);
    let mut plan = quiet(at(60));
    for number in 0..12 {
        let (provider, when) =
            (1 + rng.below(NODES as u64 - 1) as usize, 10 + 4 * u64::from(number));
        plan = plan.op(at(1), provider, Op::Offer(Offer::Keep(number)));
        plan = plan.op(at(when), 0, Op::Offer(Offer::Seek(number)));
        plan = plan.op(at(when + 3), 0, Op::Offer(Offer::Found(number, 1)));
    }
    (announcing(NODES), plan)
}

fn providers_babble(seed: u64) -> (Crowd, Plan<Op>) {
    const NODES: usize = 30;
    let node = Rng::stream(seed, "providers babble", 0).below(NODES as u64) as usize;
    let babble = |plan: Plan<Op>, n| {
        plan.op(SimTime::ms(20_000 + 10 * u64::from(n)), node, Op::Offer(Offer::Babble(n)))
    };
    // Two announcements a second, plus those that new neighbours deliver.
    (
        announcing(NODES),
        (1..=200).fold(quiet(at(25)), babble).op(at(24), node, Op::Offer(Offer::Quiet(12))),
    )
}

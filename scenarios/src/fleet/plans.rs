//! Named rollout scenarios.

use quorate_core::quorum::persistent_state::MAX_CERTIFICATES;
use quorate_sim::{Fault, Kind, Loses, Plan, Rng, SimTime, Span, When, ms, secs};

use super::process::{FAULTY_BEHAVIOURS, TransportBehaviour};
use super::{Expect, Fleet, FleetOp, MAINTAINERS, Release, RunOutcome};
use crate::scenario::{Named, scenarios};

pub(crate) static SCENARIOS: [Named; 34] = scenarios! { "fleet", Fleet;
    three_of_five "three of five maintainers sign, and the release runs" ["quorum", "run", "succeeded"];
    two_then_three "two votes for one version, then three for a higher one" ["succeeded"];
    overtaken "a second release reaches its quorum while some nodes still run the first" ["run", "succeeded"];
    wrong_network "votes for another network neither count nor replace votes for this one" ["succeeded"];
    replaced "Nostr relays replace votes with those for another network before all nodes have seen them" ["succeeded"];
    bad_hash "a fetched artifact does not match the signed hash" ["wrong hash", "succeeded"];
    restarts "nodes repeatedly crash before their records are durable" ["unknown", "run"];
    split_hashes "two votes each for two different hashes of one version" ["quorum"];
    split_deadlines "two votes each for two different deadlines of one reboot" [];
    votes_from_reports "a node has one vote of a quorum, and can get the others only from reports" ["succeeded"];
    paused_in_fetch "operators pause their nodes while the artifact is being fetched" ["succeeded"];
    short_lived "an expired vote still replaces its author's previous vote" [];
    replays "old votes are replayed after new ones, and maintainers propose an old version" ["succeeded"];
    bad_carriers "transports withhold, repeat, forge, lose and wrongly replace votes and reports" ["succeeded"];
    parted "partitions while the maintainers change their votes" ["run"];
    two_faced "a maintainer signs two proposals with one timestamp and sends them to different transports" ["quorum"];
    forged_reports "success reports are forged for every node" ["succeeded"];
    lost_reports "transports lose reports during the waves" ["succeeded"];
    broken_release "the release fails wherever it runs" ["failed", "halted"];
    resumed "operators resume a release that keeps failing" ["failed", "halted"];
    broken_again "a broken artifact comes back under another version" ["failed", "quarantined"];
    same_bytes "an artifact that failed to start, or was retried, runs under another version" ["succeeded"];
    taken_back "a release is rolled back, and a rollback of a different version is ignored" ["succeeded"];
    heirs "the maintainers change, first with too few signatures and then with enough" ["maintainers changed", "succeeded"];
    deadline "a reboot's deadline passes before some nodes receive it" ["too late", "run"];
    latecomers "a node misses three releases, and the Nostr relay with the newest is slow" ["run", "succeeded"];
    taken_back_twice "two releases are rolled back, and then a node is added" ["run", "succeeded"];
    stopped "nodes are stopped in the middle of the action" ["interrupted", "succeeded"];
    stops_itself "an action stops its own node" ["interrupted", "run"];
    once_more "a failed release is repaired and retried" ["failed", "stalled", "succeeded"];
    too_late_again "a failed release is retried and signed again after a newer one has run" ["failed", "succeeded"];
    stands_still "the first wave fails, and the other nodes report a stalled rollout" ["failed", "stalled"];
    clocks "votes dated far in the future and the past, and clocks that jump" ["succeeded"];
    many_releases "more releases than a node retains certificates for, and an early failed artifact returns" ["failed", "quarantined", "succeeded"];
};

const V1: &str = "1.0.0";
const V2: &str = "2.0.0";

fn calm(active: u64) -> Plan<FleetOp> {
    patient(Plan::calm(SimTime::secs(active)))
}

/// Extends a plan's recovery time, because waves take seconds per node and reports are repeated
/// after minutes.
pub(super) fn patient(mut plan: Plan<FleetOp>) -> Plan<FleetOp> {
    plan.settle_us = secs(400);
    plan.poll_us = ms(1_000);
    plan.heal_clocks = true;
    plan
}

/// Has a maintainer sign at `at_ms` with a correct clock, and send the vote to every transport.
fn sign(fleet: &Fleet, plan: Plan<FleetOp>, at_ms: u64, who: u8, what: &Release) -> Plan<FleetOp> {
    sign_as_of(fleet, plan, at_ms, who, what, (at_ms / 1_000) as i64)
}

fn sign_as_of(
    fleet: &Fleet,
    plan: Plan<FleetOp>,
    at_ms: u64,
    who: u8,
    what: &Release,
    at_s: i64,
) -> Plan<FleetOp> {
    let act = FleetOp::Sign { maintainer: who, what: what.clone(), at_s, lasts_s: None };
    let everywhere =
        |plan: Plan<FleetOp>, carrier| plan.op(SimTime::ms(at_ms), carrier, act.clone());
    fleet.carriers().fold(plan, everywhere)
}

/// Has each of `who` sign within two seconds after `at_ms`.
pub(super) fn all_sign(
    fleet: &Fleet,
    mut plan: Plan<FleetOp>,
    rng: &mut Rng,
    at_ms: u64,
    who: impl IntoIterator<Item = u8>,
    what: &Release,
) -> Plan<FleetOp> {
    for who in who {
        plan = sign(fleet, plan, at_ms + rng.below(2_000), who, what);
    }
    plan
}

/// Returns a fleet of four to eight nodes with a store and a Nostr relay.
pub(super) fn some(seed: u64, name: &str) -> (Fleet, Rng) {
    let mut rng = Rng::stream(seed, name, 0);
    let nodes = 4 + rng.below(5) as usize;
    let mut fleet = Fleet::new(nodes, &[TransportBehaviour::Store, TransportBehaviour::Good]);
    fleet.policy.at_a_time = 1 + rng.below(2) as u32;
    fleet.policy.until_percent = if rng.below(2) == 0 { vec![20, 60, 100] } else { vec![50, 100] };
    (fleet, rng)
}

pub(super) fn bad_manners(rng: &mut Rng) -> TransportBehaviour {
    FAULTY_BEHAVIOURS[rng.below(FAULTY_BEHAVIOURS.len() as u64) as usize]
}

fn three_of_five(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "three of five");
    (fleet.policy.soak_us, fleet.lives_long) = (secs(4), seed % 8 == 1);
    let release = Release::new("v1.0.0", 1);
    let plan = all_sign(&fleet, calm(20), &mut rng, 1_000, [0, 2, 4], &release);
    fleet.expect = Expect::Runs(release);
    (fleet, plan)
}

fn two_then_three(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "two then three");
    let (first, second) = (Release::new(V1, 1), Release::new(V2, 2));
    let plan = all_sign(&fleet, calm(20), &mut rng, 1_000, [0, 1], &first);
    let plan = all_sign(&fleet, plan, &mut rng, 6_000, [1, 2, 3], &second);
    fleet.never = vec![first];
    fleet.expect = Expect::Runs(second);
    (fleet, plan)
}

/// The second release arrives while nodes have finished, are running or have not started the first.
fn overtaken(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "overtaken");
    let (first, second) = (Release::new(V1, 1), Release::new(V2, 2));
    let plan = all_sign(&fleet, calm(60), &mut rng, 1_000, [0, 1, 2], &first);
    let at = 5_000 + rng.below(25_000);
    let plan = all_sign(&fleet, plan, &mut rng, at, [2, 3, 4], &second);
    fleet.expect = Expect::Runs(second);
    (fleet, plan)
}

fn wrong_network(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "wrong network");
    let here = Release::new(V1, 1);
    let foreign = Release { elsewhere: true, ..Release::new(V2, 2) };
    let plan = all_sign(&fleet, calm(25), &mut rng, 1_000, [0, 1], &here);
    let plan = all_sign(&fleet, plan, &mut rng, 8_000, 0..MAINTAINERS, &foreign);
    let plan = all_sign(&fleet, plan, &mut rng, 15_000, [2], &here);
    fleet.expect = Expect::Runs(here);
    (fleet, plan)
}

/// The only transports are Nostr relays, and the last node is partitioned while they have this
/// network's votes.
fn replaced(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "replaced");
    fleet.carriers = vec![TransportBehaviour::Good, TransportBehaviour::Good];
    fleet.policy.enough_percent = 0;
    fleet.policy.at_a_time = 4;
    let here = Release::new(V1, 1);
    let foreign = Release { elsewhere: true, ..Release::new(V2, 2) };
    let plan = all_sign(&fleet, calm(40), &mut rng, 1_000, [0, 1, 2], &here);
    let mut plan = all_sign(&fleet, plan, &mut rng, 15_000, 0..MAINTAINERS, &foreign);
    let carriers: Vec<usize> = fleet.carriers().collect();
    let cut = Fault::split(&[fleet.last(&here)], &carriers).lasting(secs(25));
    plan = plan.fault(SimTime::ms(500), cut);
    fleet.expect = Expect::Runs(here);
    (fleet, plan)
}

fn bad_hash(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "bad hash");
    fleet.tampered.insert(rng.below(fleet.nodes as u64) as usize);
    fleet.policy.enough_percent = 0;
    let release = Release::new(V1, 1);
    let plan = all_sign(&fleet, calm(20), &mut rng, 1_000, [0, 1, 2], &release);
    fleet.expect = Expect::Runs(release);
    (fleet, plan)
}

/// Nodes crash while a record is not yet durable, at each record in turn.
fn restarts(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "restarts");
    fleet.policy.enough_percent = 0;
    fleet.policy.at_a_time = 4;
    let release = Release::new(V1, 1);
    let mut plan = all_sign(&fleet, calm(40), &mut rng, 1_000, [0, 1, 2], &release);
    plan.swarm.sync_us = Span::new(1_000, 60_000);
    for node in 0..fleet.nodes {
        let mut at = 500 + rng.below(3_000);
        while at < 35_000 {
            let when = When::Unsynced { within_us: ms(5_000) };
            let loses = if rng.below(2) == 0 { Loses::Unsynced } else { Loses::Drawn };
            let crash = Fault::Crash { node, when, loses, down_us: ms(5 + rng.below(800)) };
            plan = plan.fault(SimTime::ms(at), crash);
            at += 200 + rng.below(6_000);
        }
        let later = Fault::crash(node).lasting(ms(100 + rng.below(900)));
        plan = plan.fault(SimTime::ms(4_000 + rng.below(8_000)), later);
    }
    fleet.expect = Expect::Through(release);
    (fleet, plan)
}

fn split_hashes(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "split hashes");
    let (one, other) = (Release::new(V1, 1), Release::new(V1, 2));
    let plan = all_sign(&fleet, calm(30), &mut rng, 1_000, [0, 1], &one);
    let plan = all_sign(&fleet, plan, &mut rng, 1_000, [2, 3], &other);
    if seed.is_multiple_of(2) {
        fleet.expect = Expect::Nothing;
        return (fleet, plan);
    }
    let plan = all_sign(&fleet, plan, &mut rng, 12_000, [4], &other);
    fleet.never = vec![one];
    fleet.expect = Expect::Runs(other);
    (fleet, plan)
}

fn split_deadlines(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "split deadlines");
    let by = |seconds| Release { required_by_s: Some(seconds), ..Release::new(V1, 1) };
    let plan = all_sign(&fleet, calm(20), &mut rng, 1_000, [0, 1], &by(500));
    let plan = all_sign(&fleet, plan, &mut rng, 1_000, [2, 3], &by(900));
    fleet.expect = Expect::Nothing;
    (fleet, plan)
}

/// As in `replaced`, but the last node receives one of the votes before it is partitioned.
fn votes_from_reports(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "votes from reports");
    fleet.carriers = vec![TransportBehaviour::Good, TransportBehaviour::Good];
    (fleet.policy.enough_percent, fleet.policy.at_a_time) = (0, 4);
    let here = Release::new(V1, 1);
    let foreign = Release { elsewhere: true, ..Release::new(V2, 2) };
    let first = (seed % 3) as u8;
    let plan = all_sign(&fleet, calm(50), &mut rng, 1_000, [first], &here);
    let plan = all_sign(&fleet, plan, &mut rng, 10_000, (0..3).filter(|it| *it != first), &here);
    let plan = all_sign(&fleet, plan, &mut rng, 25_000, 0..MAINTAINERS, &foreign);
    let carriers: Vec<usize> = fleet.carriers().collect();
    let cut = Fault::split(&[fleet.last(&here)], &carriers).lasting(secs(25));
    fleet.expect = Expect::Runs(here);
    (fleet, plan.fault(SimTime::secs(9), cut))
}

fn paused_in_fetch(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "paused in fetch");
    fleet.fetch_us = secs(20);
    let release = Release::new(V1, 1);
    let mut plan = all_sign(&fleet, calm(45), &mut rng, 1_000, [0, 1, 2], &release);
    let (from, to) = (SimTime::ms(5_000 + rng.below(10_000)), SimTime::secs(40));
    for node in 0..fleet.nodes {
        plan = plan.op(from, node, FleetOp::Hold(true)).op(to, node, FleetOp::Hold(false));
    }
    // A run that was decided before the pause reaches the host after an fsync.
    fleet.paused = from.after_us(ms(500))..to;
    fleet.expect = Expect::Runs(release);
    (fleet, plan)
}

fn short_lived(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "short lived");
    let (one, other) = (Release::new(V1, 1), Release::new(V2, 2));
    let mut plan = all_sign(&fleet, calm(30), &mut rng, 1_000, [0, 1], &one);
    let lasts_s = Some(1 + rng.below(12) as u32);
    let act = FleetOp::Sign { maintainer: 0, what: other, at_s: 5, lasts_s };
    for carrier in fleet.carriers() {
        plan = plan.op(SimTime::secs(12), carrier, act.clone());
    }
    let plan = all_sign(&fleet, plan, &mut rng, 24_000, [2], &one);
    fleet.expect = Expect::Nothing;
    (fleet, plan)
}

fn replays(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "replays");
    fleet.carriers = vec![
        TransportBehaviour::Store,
        TransportBehaviour::Repeats,
        TransportBehaviour::KeepsOlder,
    ];
    let (old, new) = (Release::new(V1, 1), Release::new(V2, 2));
    let again = Release::new("1.5.0", 3);
    let plan = all_sign(&fleet, calm(190), &mut rng, 1_000, [0, 1, 2], &old);
    let plan = all_sign(&fleet, plan, &mut rng, 30_000, [0, 1, 2], &new);
    let plan = all_sign(&fleet, plan, &mut rng, 180_000, 0..MAINTAINERS, &again);
    // The first votes are sent to the transports again, late.
    let mut plan = plan;
    for who in 0..3 {
        let at = 185_000 + rng.below(3_000);
        plan = sign_as_of(&fleet, plan, at, who, &old, 1);
    }
    fleet.never = vec![again];
    fleet.expect = Expect::Through(new);
    (fleet, plan)
}

fn bad_carriers(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "bad carriers");
    fleet.carriers = vec![TransportBehaviour::Store];
    let more = 1 + rng.below(3);
    fleet.carriers.extend((0..more).map(|_| bad_manners(&mut rng)));
    let (first, second) = (Release::new(V1, 1), Release::new(V2, 2));
    let plan = all_sign(&fleet, calm(40), &mut rng, 1_000, [0, 1], &first);
    let plan = all_sign(&fleet, plan, &mut rng, 3_000, 1..MAINTAINERS, &second);
    fleet.never = vec![first];
    fleet.expect = Expect::Runs(second);
    (fleet, plan)
}

/// Adds votes by random maintainers at random times, for increasing versions.
fn campaigns(
    fleet: &mut Fleet,
    mut plan: Plan<FleetOp>,
    rng: &mut Rng,
    until_ms: u64,
) -> Plan<FleetOp> {
    let mut at = 1_000;
    for hash in 1..=4 {
        let release = Release::new(&format!("{hash}.0.0"), hash);
        let count = 2 + rng.below(4) as u8;
        let first = rng.below(u64::from(MAINTAINERS)) as u8;
        let who: Vec<u8> = (0..count).map(|n| (first + n) % MAINTAINERS).collect();
        plan = all_sign(fleet, plan, rng, at, who, &release);
        at += 2_000 + rng.below(until_ms / 6);
    }
    let last = Release::new("9.0.0", 9);
    plan = all_sign(fleet, plan, rng, until_ms, 0..MAINTAINERS, &last);
    fleet.expect = Expect::Through(last);
    plan
}

fn parted(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "parted");
    fleet.policy.enough_percent = 50;
    let mut plan = campaigns(&mut fleet, calm(60), &mut rng, 50_000);
    let carriers: Vec<usize> = fleet.carriers().collect();
    for _ in 0..12 {
        let some: Vec<usize> = (0..fleet.nodes).filter(|_| rng.below(2) == 0).collect();
        let cut = Fault::split(&some, &carriers).lasting(ms(500 + rng.below(9_000)));
        plan = plan.fault(SimTime::ms(rng.below(58_000)), cut);
    }
    (fleet, plan)
}

/// One maintainer signs both proposals with the same timestamp, and the transports receive them in
/// random order.
fn two_faced(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "two faced");
    let (one, other) = (Release::new(V1, 1), Release::new(V1, 2));
    let mut plan = all_sign(&fleet, calm(40), &mut rng, 1_000, [0, 1], &one);
    plan = all_sign(&fleet, plan, &mut rng, 1_000, [2, 3], &other);
    let [store, relay] = fleet.carriers().collect::<Vec<_>>()[..] else { return (fleet, plan) };
    for (carrier, what) in [(store, &one), (relay, &other), (store, &other), (relay, &one)] {
        let act = FleetOp::Sign { maintainer: 4, what: what.clone(), at_s: 2, lasts_s: None };
        plan = plan.op(SimTime::ms(3_000 + rng.below(9_000)), carrier, act);
    }
    fleet.expect = Expect::Anything;
    (fleet, plan)
}

fn forged_reports(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "forged reports");
    fleet.carriers.push(TransportBehaviour::Forges);
    fleet.policy.failures_max = 0;
    let release = Release::new(V1, 1);
    let mut plan = all_sign(&fleet, calm(40), &mut rng, 1_000, [0, 1, 2], &release);
    for carrier in fleet.carriers() {
        for _ in 0..4 {
            let at = SimTime::ms(rng.below(20_000));
            plan = plan.op(at, carrier, FleetOp::Claim(release.clone()));
        }
    }
    fleet.expect = Expect::Runs(release);
    (fleet, plan)
}

fn lost_reports(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "lost reports");
    fleet.carriers =
        vec![TransportBehaviour::Store, TransportBehaviour::Loses, TransportBehaviour::Loses];
    let release = Release::new(V1, 1);
    let mut plan = all_sign(&fleet, calm(60), &mut rng, 1_000, [0, 1, 2], &release);
    plan.swarm = Plan::<FleetOp>::new(SimTime::ZERO).swarm;
    plan.swarm.timed.retain(|timed| matches!(timed.kind, Kind::Reset | Kind::Isolation));
    (plan.swarm.wall_offset_us, plan.swarm.drift_ppm) = (0, 0);
    let store = fleet.nodes;
    for _ in 0..4 {
        let nodes: Vec<usize> = (0..fleet.nodes).collect();
        let cut = Fault::split(&nodes, &[store]).lasting(ms(1_000 + rng.below(12_000)));
        plan = plan.fault(SimTime::ms(4_000 + rng.below(50_000)), cut);
    }
    fleet.expect = Expect::Runs(release);
    (fleet, plan)
}

fn broken_release(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "broken release");
    fleet.nodes = 10;
    fleet.policy.enough_percent = 0;
    fleet.policy.failures_max = 1;
    fleet.fates.insert(1, RunOutcome::Fails);
    let release = Release::new(V1, 1);
    let plan = all_sign(&fleet, calm(30), &mut rng, 1_000, [0, 1, 2], &release);
    fleet.expect = Expect::Halts(release);
    (fleet, plan)
}

fn resumed(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut plan) = broken_release(seed);
    (fleet.clusters, fleet.policy.at_a_time, fleet.resumed) = (1, 1, 1);
    plan.active = SimTime::secs(120);
    for node in 0..fleet.nodes {
        plan = plan.op(SimTime::secs(90), node, FleetOp::Hold(false));
    }
    (fleet, plan)
}

fn broken_again(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "broken again");
    fleet.policy.enough_percent = 0;
    fleet.fates.insert(1, RunOutcome::Fails);
    let (first, again) = (Release::new(V1, 1), Release::new("1.0.1", 1));
    let plan = all_sign(&fleet, calm(120), &mut rng, 1_000, [0, 1, 2], &first);
    let mut plan = all_sign(&fleet, plan, &mut rng, 90_000, [0, 1, 2], &again);
    for node in 0..fleet.nodes {
        let crash = Fault::crash(node).lasting(ms(200 + rng.below(2_000)));
        plan = plan.fault(SimTime::ms(2_000 + rng.below(60_000)), crash);
    }
    fleet.expect = Expect::Through(again);
    (fleet, plan)
}

/// An artifact that could not be started is not quarantined. One that failed is, until an operator
/// retries it.
fn same_bytes(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "same bytes");
    (fleet.policy.enough_percent, fleet.policy.at_a_time) = (0, 4);
    let fails = seed.is_multiple_of(2);
    fleet.fates.insert(1, if fails { RunOutcome::Fails } else { RunOutcome::CannotBegin });
    let (first, again) = (Release::new(V1, 1), Release::new("1.0.1", 1));
    let plan = all_sign(&fleet, calm(120), &mut rng, 1_000, [0, 1, 2], &first);
    let plan = all_sign(&fleet, plan, &mut rng, 50_000, [0, 1, 2], &again);
    let mut plan = plan.op(SimTime::secs(45), 0, FleetOp::Fate(1, RunOutcome::Runs));
    for node in (0..fleet.nodes).filter(|_| fails) {
        let at = SimTime::ms(90_000 + rng.below(20_000));
        plan = plan.op(at, node, FleetOp::Retry(again.clone()));
    }
    fleet.expect = Expect::Runs(again);
    (fleet, plan)
}

fn taken_back(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "taken back");
    fleet.policy.at_a_time = 4;
    let (old, new) = (Release::new(V1, 1), Release::new(V2, 2));
    let back_to = |of: &str, hash| {
        let rollback_of = Some(of.to_owned());
        Release { rollback_of, ..Release::new(V1, hash) }
    };
    let (back, wrong) = (back_to(V2, 1), back_to("1.5.0", 3));
    let plan = all_sign(&fleet, calm(170), &mut rng, 1_000, [0, 1, 2], &old);
    let plan = all_sign(&fleet, plan, &mut rng, 50_000, [0, 1, 2], &new);
    let plan = all_sign(&fleet, plan, &mut rng, 100_000, [0, 1, 2], &back);
    let plan = all_sign(&fleet, plan, &mut rng, 150_000, [0, 1, 2], &wrong);
    fleet.never = vec![wrong];
    fleet.expect = Expect::Runs(back);
    (fleet, plan)
}

/// One node is partitioned or down during three releases. When it returns, the Nostr relay with
/// older votes replies first and the other one late.
fn latecomers(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "latecomers");
    fleet.carriers = vec![TransportBehaviour::KeepsOlder, TransportBehaviour::Good];
    (fleet.policy.enough_percent, fleet.policy.at_a_time) = (0, 4);
    let late = rng.below(fleet.nodes as u64) as usize;
    let last = Release::new("3.0.0", 3);
    let mut plan = calm(110);
    for (at, release) in [(1_000, Release::new(V1, 1)), (25_000, Release::new(V2, 2))] {
        plan = all_sign(&fleet, plan, &mut rng, at, [0, 1, 2], &release);
    }
    plan = all_sign(&fleet, plan, &mut rng, 50_000, [0, 1, 2], &last);
    let carriers: Vec<usize> = fleet.carriers().collect();
    let away = if rng.below(2) == 0 {
        Fault::split(&[late], &carriers).lasting(secs(80))
    } else {
        Fault::crash(late).lasting(secs(80))
    };
    plan = plan.fault(SimTime::ms(100), away);
    let slow = Fault::split(&[late], &carriers[1..]).lasting(secs(83 + rng.below(20)));
    plan = plan.fault(SimTime::ms(100), slow);
    fleet.latecomers.insert(late);
    fleet.expect = Expect::Runs(last);
    (fleet, plan)
}

/// Has three maintainers vote at every transport to roll back the latest release.
fn all_take_back(fleet: &Fleet, mut plan: Plan<FleetOp>, at_ms: u64) -> Plan<FleetOp> {
    for maintainer in 0..3 {
        let at = at_ms + 300 * u64::from(maintainer);
        for carrier in fleet.carriers() {
            let act = FleetOp::TakeBack { maintainer, at_s: (at_ms / 1_000) as i64 };
            plan = plan.op(SimTime::ms(at), carrier, act);
        }
    }
    plan
}

fn taken_back_twice(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "taken back twice");
    (fleet.policy.enough_percent, fleet.policy.at_a_time) = (0, 4);
    let back = |to: &str, hash, of: &str| {
        let rollback_of = Some(of.to_owned());
        Release { rollback_of, ..Release::new(to, hash) }
    };
    let plan = all_sign(&fleet, calm(260), &mut rng, 1_000, [0, 1, 2], &Release::new(V1, 1));
    let plan = all_sign(&fleet, plan, &mut rng, 40_000, [0, 1, 2], &Release::new(V2, 2));
    let plan = all_take_back(&fleet, plan, 80_000);
    let plan = all_sign(&fleet, plan, &mut rng, 120_000, [0, 1, 2], &Release::new("3.0.0", 3));
    let mut plan = all_take_back(&fleet, plan, 180_000);
    // Node 0 must stay up, because it supplies the rollback target.
    let added = 1 + rng.below(fleet.nodes as u64 - 1) as usize;
    plan = plan.fault(SimTime::ms(100), Fault::crash(added).lasting(secs(230)));
    fleet.latecomers.insert(added);
    fleet.never = vec![back(V2, 2, "3.0.0")];
    fleet.expect = Expect::Runs(back(V1, 1, "3.0.0"));
    (fleet, plan)
}

fn stopped(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "stopped");
    fleet.interrupted.insert(1, 1 + rng.below(2) as u32);
    let release = Release::new(V1, 1);
    let plan = all_sign(&fleet, calm(30), &mut rng, 1_000, [0, 1, 2], &release);
    fleet.expect = Expect::Runs(release);
    (fleet, plan)
}

fn stops_itself(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "stops itself");
    fleet.policy.enough_percent = 0;
    fleet.interrupted.insert(1, u32::MAX);
    let release = Release::new(V1, 1);
    let plan = all_sign(&fleet, calm(30), &mut rng, 1_000, [0, 1, 2], &release);
    fleet.expect = Expect::Through(release);
    (fleet, plan)
}

/// Some operators retry before the repair, and others while the release is running.
fn once_more(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "once more");
    fleet.policy.at_a_time = 1;
    fleet.fates.insert(1, RunOutcome::Fails);
    let release = Release::new(V1, 1);
    let mut plan = all_sign(&fleet, calm(200), &mut rng, 1_000, [0, 1, 2], &release);
    plan = plan.op(SimTime::secs(60), 0, FleetOp::Fate(1, RunOutcome::Runs));
    for node in 0..fleet.nodes {
        for from in [4_000, 14_000, 90_000, 150_000] {
            let at = SimTime::ms(from + rng.below(10_000));
            plan = plan.op(at, node, FleetOp::Retry(release.clone()));
        }
    }
    fleet.expect = Expect::Runs(release);
    (fleet, plan)
}

fn too_late_again(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "too late again");
    fleet.fates.insert(1, RunOutcome::Fails);
    let (old, new) = (Release::new(V1, 1), Release::new(V2, 2));
    let mut plan = all_sign(&fleet, calm(60), &mut rng, 1_000, [0, 1, 2], &old);
    plan = all_sign(&fleet, plan, &mut rng, 15_000, [0, 1, 2], &new);
    for node in 0..fleet.nodes {
        plan = plan.op(SimTime::ms(40_000 + rng.below(10_000)), node, FleetOp::Retry(old.clone()));
    }
    plan = all_sign(&fleet, plan, &mut rng, 45_000, [0, 1, 2], &old);
    (fleet, plan)
}

fn stands_still(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "stands still");
    fleet.fates.insert(1, RunOutcome::Fails);
    let release = Release::new(V1, 1);
    let plan = all_sign(&fleet, calm(30), &mut rng, 1_000, [0, 1, 2], &release);
    fleet.expect = Expect::StandsStill(release);
    (fleet, plan)
}

fn heirs(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "heirs");
    let (coup, release) = (Release::new(V2, 2), Release::new(V1, 1));
    let mut plan = calm(50);
    for node in 0..fleet.nodes {
        // The first two successions miss the quorum of the new and of the old set. The third has
        // both.
        let at = |from: u64, rng: &mut Rng| SimTime::ms(from + rng.below(3_000));
        plan = plan.op(at(1_000, &mut rng), node, FleetOp::Succeed(vec![0, 1, 3]));
        plan = plan.op(at(10_000, &mut rng), node, FleetOp::Succeed(vec![3, 4, 5, 6]));
        plan = plan.op(at(20_000, &mut rng), node, FleetOp::Succeed(vec![0, 3, 4, 5]));
    }
    let plan = all_sign(&fleet, plan, &mut rng, 30_000, 5..8, &release);
    // These signers are no longer maintainers.
    let plan = all_sign(&fleet, plan, &mut rng, 30_000, 0..3, &coup);
    fleet.never = vec![coup];
    fleet.expect = Expect::Runs(release);
    (fleet, plan)
}

fn deadline(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "deadline");
    fleet.policy.enough_percent = 0;
    fleet.policy.at_a_time = 4;
    if seed % 2 == 1 {
        // For some nodes the deadline passes during the fetch.
        fleet.fetch_us = secs(20);
    }
    let reboot = Release { required_by_s: Some(15), ..Release::new(V1, 1) };
    let mut plan = all_sign(&fleet, calm(40), &mut rng, 1_000, [0, 1, 2], &reboot);
    let late = rng.below(fleet.nodes as u64) as usize;
    let carriers: Vec<usize> = fleet.carriers().collect();
    let cut = Fault::split(&[late], &carriers).lasting(secs(25));
    plan = plan.fault(SimTime::ms(500), cut);
    fleet.expect = Expect::Through(reboot);
    (fleet, plan)
}

fn clocks(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "clocks");
    fleet.lifetime_s = 7 * 86_400;
    let (release, stale) = (Release::new(V1, 1), Release::new(V2, 2));
    let ahead = Release::new("8.0.0", 8);
    let mut plan = patient(Plan::new(SimTime::secs(60)));
    let mut kinds = plan.swarm.clone();
    let clock = |kind| matches!(kind, Kind::WallJump | Kind::Drift | Kind::WallWave);
    kinds.timed.retain(|timed| clock(timed.kind));
    plan.swarm = kinds;
    // One maintainer's clock is years ahead, and three signed a month ago.
    plan = sign_as_of(&fleet, plan, 1_000, 0, &ahead, 3 * 365 * 86_400);
    for who in [1, 2, 3] {
        plan = sign_as_of(&fleet, plan, 1_000 + rng.below(3_000), who, &stale, -30 * 86_400);
    }
    let plan = all_sign(&fleet, plan, &mut rng, 20_000, [0, 1, 2], &release);
    fleet.never = vec![stale, ahead];
    fleet.expect = Expect::Runs(release);
    (fleet, plan)
}

/// One release more than a node retains certificates for. The first fails, and its artifact returns
/// at the end.
fn many_releases(seed: u64) -> (Fleet, Plan<FleetOp>) {
    let (mut fleet, mut rng) = some(seed, "many releases");
    (fleet.nodes, fleet.clusters) = (2, 2);
    fleet.carriers = vec![TransportBehaviour::Good, TransportBehaviour::Good];
    (fleet.policy.enough_percent, fleet.policy.until_percent) = (0, vec![100]);
    fleet.fates.insert(1, RunOutcome::Fails);
    let releases = MAX_CERTIFICATES as u64 + 1;
    let mut plan = calm(6 * releases + 40);
    for n in 0..releases {
        let release = Release::new(&format!("1.{n}.0"), 1 + n as u8);
        plan = all_sign(&fleet, plan, &mut rng, 1_000 + 6_000 * n, [0, 1, 2], &release);
    }
    for _ in 0..3 {
        let crash = Fault::crash(rng.below(2) as usize).lasting(secs(1));
        plan = plan.fault(SimTime::ms(rng.below(6_000 * releases)), crash);
    }
    let again = Release::new("2.0.0", 1);
    let plan = all_sign(&fleet, plan, &mut rng, 6_000 * releases + 10_000, [0, 1, 2], &again);
    fleet.expect = Expect::Through(again);
    (fleet, plan)
}

//! The named fault scenarios for zones with a witness.

use quorate_core::apps::values::Span as Lasts;
use quorate_core::apps::zone::witness::{Terms, WitnessRequest};
use quorate_sim::pairs::{Move, paired};
use quorate_sim::trial::Named;
use quorate_sim::{
    Fault, Kind as Harm, NetworkConditions, Plan, Ratio, Rng, SimTime, Span, Swarm, joined, ms,
    scenarios, secs,
};

use super::{Act, BEGUN_MS, FIRST, TAKES_OVER_MS, TERMS, WITNESS, Witnessed};

pub(crate) static SCENARIOS: [Named; 5] = scenarios! { "zones", Witnessed;
    witness_swarm "sites with a zone witness crash, pause and are partitioned in every way, and replicas fall behind" *joined![ANSWERED, &["took over", "lease ended"]];
    witness_owner_lost "the primary zone crashes or is isolated: a standby takes over in time, unless its replica is too stale" ["took over", "no failover: all replicas too stale"];
    witness_one_away "the witness, the standby zone or one link fails: the program keeps running" [];
    witness_last_moment "the primary zone, whose clock is slow, reaches one site again just as another zone is elected" ["took over"];
    witness_pairs "every ordered pair of operator actions and faults, with and without a restart between them" *joined![DONE, &["took over"]];
};

quorate_sim::marks! {
    /// Coverage marks for operations.
    done(Act) in DONE {
        Act::Stall(_) => "replication stalled",
        Act::Stop(_) => "program stopped",
        Act::Promote => "promoted",
        ;
        // This operation only checks, and changes nothing.
        Act::Expect(_) => "expected",
    }

    /// Coverage marks for each request and whether it was granted.
    answered((WitnessRequest, bool)) in ANSWERED {
        (WitnessRequest::Offer(_), true) => "offer taken",
        (WitnessRequest::Offer(_), false) => "offer refused",
        (WitnessRequest::Renew(..), true) => "lease granted",
        (WitnessRequest::Renew(..), false) => "lease refused",
        (WitnessRequest::Stand(..), true) => "elected",
        (WitnessRequest::Stand(..), false) => "not elected",
    }
}

static MOVES: &[Move<Witnessed>] = &[
    |_, turn| {
        turn.op(0, turn.node, Act::Stall(true));
        turn.op(secs(20), turn.node, Act::Stall(false));
    },
    |_, turn| {
        turn.op(0, turn.node, Act::Stop(true));
        turn.op(secs(20), turn.node, Act::Stop(false));
    },
    |_, turn| turn.op(0, turn.node, Act::Promote),
];

/// Returns a swarm with every fault that separates sites.
fn harmful() -> Swarm {
    let harms =
        [Harm::Crash, Harm::Pause, Harm::Isolation, Harm::PartialCut, Harm::OneWayCut, Harm::Clog];
    let (gap, lasts) = (Span::new(ms(4_000), ms(40_000)), Span::new(ms(100), ms(16_000)));
    let swarm = harms.into_iter().fold(Swarm::calm(), |swarm, harm| swarm.with(harm, gap, lasts));
    Swarm { drift_ppm: 50_000, ..swarm }
}

fn witness_pairs(seed: u64) -> (Witnessed, Plan<Act>) {
    let zones = 3 + Rng::stream(seed, "witness pairs", 0).below(2) as usize;
    let mut witnessed = Witnessed { places: zones, ..Witnessed::default() };
    let plan = Plan { swarm: Swarm { on: Ratio::NEVER, ..harmful() }, ..scripted(45) };
    let plan = paired(seed, &mut witnessed, plan, MOVES, SimTime::secs(8));
    (witnessed, plan)
}

/// Returns a plan without random faults.
fn scripted(active_s: u64) -> Plan<Act> {
    let swarm = Swarm { network: NetworkConditions::CALM, ..Swarm::calm() };
    Plan { swarm, settle_us: secs(60), ..Plan::calm(SimTime::secs(active_s)) }
}

fn witness_swarm(seed: u64) -> (Witnessed, Plan<Act>) {
    let mut rng = Rng::stream(seed, "witness", 0);
    let zones = 3 + rng.below(2) as usize;
    let mut plan = scripted(120);
    plan.swarm = Swarm { on: Ratio::new(2, 3), ..harmful() };
    for _ in 0..rng.below(3) {
        let (node, at) = (rng.below(zones as u64) as usize, rng.below(80_000));
        plan = plan.op(SimTime::ms(at), node, Act::Stall(true));
        plan = plan.op(SimTime::ms(at + rng.below(39_000)), node, Act::Stall(false));
    }
    let (ttl, lag) = [(5_000, 5_000), (5_000, 12_000), (7_000, 5_000)][rng.below(3) as usize];
    let terms = Some(Terms { ttl: Lasts(ttl), lag: Lasts(lag) });
    (Witnessed { places: zones, terms, ..Witnessed::default() }, plan)
}

fn witness_owner_lost(seed: u64) -> (Witnessed, Plan<Act>) {
    let mut rng = Rng::stream(seed, "witness", 1);
    let zones = 3 + rng.below(2) as usize;
    let (lost, mut heirs) = (25_000 + rng.below(5_000), Vec::new());
    let mut plan = scripted(60);
    for node in WITNESS + 1..zones {
        match rng.below(3) {
            0 => plan = plan.op(SimTime::ms(BEGUN_MS), node, Act::Stall(true)),
            _ => heirs.push(node),
        }
    }
    let others: Vec<usize> = (WITNESS..zones).collect();
    let fault = match rng.below(3) {
        0 => Fault::crash(FIRST),
        1 => Fault::one_way(&[FIRST], &others),
        _ => Fault::split(&[FIRST], &others),
    };
    plan = plan.fault(SimTime::ms(lost), fault.lasting(secs(25)));
    plan = plan.op(SimTime::ms(lost + TAKES_OVER_MS), WITNESS, Act::Expect(heirs));
    (Witnessed { places: zones, is_timely: true, ..Witnessed::default() }, plan)
}

fn witness_one_away(seed: u64) -> (Witnessed, Plan<Act>) {
    let mut rng = Rng::stream(seed, "witness", 2);
    let (mut plan, mut at) = (scripted(100), BEGUN_MS);
    while at < 75_000 {
        let (node, lasts) = (1 + rng.below(2) as usize, 1_000 + rng.below(20_000));
        let fault = match rng.below(4) {
            0 => Fault::crash(node),
            1 => Fault::Pause { node, lasts_us: 0 },
            2 => Fault::cut_pairs(&[(FIRST, node)]),
            _ => Fault::split(&[node], &[FIRST, 3 - node]),
        };
        plan = plan.fault(SimTime::ms(at), fault.lasting(ms(lasts)));
        // Leave time for the node's links to recover.
        at += lasts + 8_000;
    }
    (Witnessed { places: 3, is_undisturbed: true, is_timely: true, ..Witnessed::default() }, plan)
}

/// The candidate zone's request to the witness is answered late. Meanwhile the primary zone gets
/// exactly one more lease, from the candidate or a fourth zone.
fn witness_last_moment(seed: u64) -> (Witnessed, Plan<Act>) {
    let mut rng = Rng::stream(seed, "witness", 3);
    let (zones, heir) = (3 + rng.below(2) as usize, WITNESS + 1);
    let (lost, lasts_us) = (10_000 + rng.below(500), secs(40));
    let drift = |node, monotonic_ppm| Fault::Drift { node, wall_ppm: 0, monotonic_ppm, lasts_us };
    let clog = |lanes: &[(usize, usize)], lasts_ms| Fault::Clog {
        lanes: lanes.to_vec(),
        lasts_us: ms(lasts_ms),
    };
    let back = TERMS.ttl.0 + 500 + rng.below(1_500);
    let mut plan = scripted(45).fault(SimTime::ms(1), drift(FIRST, -50_000));
    plan = plan.fault(SimTime::ms(1), drift(heir, 50_000));
    plan = plan.fault(SimTime::ms(lost), clog(&[(FIRST, WITNESS), (WITNESS, FIRST)], 30_000));
    plan = plan.fault(SimTime::ms(lost), clog(&[(FIRST, heir)], back));
    plan = plan.fault(SimTime::ms(lost), clog(&[(WITNESS, heir)], back + rng.below(1_500)));
    // The message that informs the primary zone of its successor arrives late or never.
    let deaf = lost + back + TERMS.ttl.0 + rng.below(1_500);
    plan = plan.fault(SimTime::ms(deaf), clog(&[(heir, FIRST)], 10_000));
    if zones > 3 {
        plan = plan.fault(SimTime::ms(lost), clog(&[(heir, 3), (3, heir)], 30_000));
    }
    (Witnessed { places: zones, ..Witnessed::default() }, plan)
}

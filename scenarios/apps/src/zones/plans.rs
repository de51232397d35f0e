//! What goes wrong with zones, by name.

use quorate_sim::pairs::{Move, paired};
use quorate_sim::trial::Named;
use quorate_sim::{
    Kind as Harm, NetworkConditions, Plan, Ratio, Rng, SimTime, Span, Swarm, joined, ms, scenarios,
};

use super::{Act, PLACES, Places};

pub(crate) static SCENARIOS: [Named; 4] = scenarios! { "zones", Places;
    zone_moves "a program is moved between clusters in several places, which are cut off and die meanwhile" ["given", "called off"];
    zone_losses "the same, and people promote a place while the owner is away, or is not" ["promoted", "set aside", "taken back"];
    zone_returns "places die and return, and others were promoted meanwhile" ["promoted", "it is another's by now"];
    zone_pairs "what people do and faults, each after each, with a restart between or none" *joined![DONE, &["given"]];
};

quorate_sim::marks! {
    /// What is done.
    done(Act) in DONE {
        Act::Commit(_) => "commits",
        Act::Move => "wanted",
        Act::CallOff => "wanted no more",
        Act::Promote => "promoted",
    }
}

static MOVES: &[Move<Places>] = &[
    |_, turn| turn.op(0, turn.node, Act::Move),
    |_, turn| {
        let after_us = turn.rng.below(ms(1_000));
        turn.op(0, turn.node, Act::Move);
        turn.op(after_us, turn.node, Act::CallOff);
    },
    |places, turn| {
        places.promotes = true;
        turn.op(0, turn.node, Act::Promote);
    },
];

/// Commits, ten a second, wherever a program runs.
fn busy(mut plan: Plan<Act>, count: u32, rng: &mut Rng) -> Plan<Act> {
    for commit in 0..count {
        for node in 0..PLACES {
            let at = SimTime::ms(u64::from(commit) * 100 + rng.below(100));
            plan = plan.op(at, node, Act::Commit(commit * PLACES as u32 + node as u32));
        }
    }
    plan
}

fn zone_pairs(seed: u64) -> (Places, Plan<Act>) {
    let (mut places, mut plan) = (Places::default(), Plan::new(SimTime::secs(15)));
    plan.swarm.on = Ratio::NEVER;
    let plan = busy(plan, 150, &mut Rng::stream(seed, "zone pairs", 0));
    let plan = paired(seed, &mut places, plan, MOVES, SimTime::secs(2));
    (places, plan)
}

fn places(seed: u64, promotes: bool, is_whole: bool) -> (Places, Plan<Act>) {
    let mut rng = Rng::stream(seed, "zones", u64::from(promotes));
    let span = |least, most| Span::new(ms(least), ms(most));
    let swarm = Swarm::calm().with(Harm::Crash, span(4_000, 20_000), span(100, 6_000)).with(
        Harm::Partition,
        span(3_000, 15_000),
        span(500, 8_000),
    );
    let swarm = match is_whole {
        true => Swarm {
            on: Ratio::ALWAYS,
            network: NetworkConditions::CALM,
            ..swarm.without(Harm::Partition)
        },
        false => Swarm { on: Ratio::new(2, 3), ..swarm },
    };
    let mut plan = busy(Plan { swarm, ..Plan::calm(SimTime::secs(40)) }, 400, &mut rng);
    let mut at = 2_000;
    while at < 36_000 {
        let node = rng.below(PLACES as u64) as usize;
        let act = match rng.below(4) {
            0 => Act::CallOff,
            1 if promotes => Act::Promote,
            _ => Act::Move,
        };
        plan = plan.op(SimTime::ms(at), node, act);
        at += 200 + (rng.below(6_000) >> rng.below(4));
    }
    (Places { promotes, is_whole, ..Places::default() }, plan)
}

fn zone_moves(seed: u64) -> (Places, Plan<Act>) {
    places(seed, false, false)
}

fn zone_losses(seed: u64) -> (Places, Plan<Act>) {
    places(seed, true, false)
}

fn zone_returns(seed: u64) -> (Places, Plan<Act>) {
    places(seed, true, true)
}

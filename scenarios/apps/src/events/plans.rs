//! What goes wrong with events, by name.

use quorate_sim::pairs::{Move, paired};
use quorate_sim::trial::Named;
use quorate_sim::{Kind, Plan, Ratio, Rng, SimTime, Swarm, joined, ms, scenarios};

use super::{Act, Events, NODES, PATTERNS, SUBJECTS};

pub(crate) static SCENARIOS: [Named; 4] = scenarios! { "events", Events;
    events "programs listen to what others say on nodes that die, sleep and are cut off" ["heard", "missed"];
    events_many "so much is said that nodes forget it before everybody has heard it" ["heard", "missed"];
    events_announced "nodes follow only those that have announced their subjects, which they hear late" ["heard"];
    event_pairs "what clients do and faults, each after each, with a restart between or none" *joined![DONE, &["heard"]];
};

quorate_sim::marks! {
    /// What a client does.
    done(Act) in DONE {
        Act::Say(..) => "says",
        Act::Listen(..) => "listens",
        Act::Leave(_) => "leaves",
        Act::Return => "returns",
    }
}

static MOVES: &[Move<Events>] = &[
    // More than is told in one go.
    |_, turn| turn.op(0, turn.node, Act::Say(1, 150, 8)),
    |_, turn| turn.op(0, turn.node, Act::Say(3, 6, 256 << 10)),
    |_, turn| {
        let (pattern, how) = (turn.rng.below(PATTERNS.len() as u64) as u8, turn.rng.below(3));
        turn.op(0, turn.node, Act::Listen(pattern, how == 0, how == 1));
    },
    |_, turn| {
        let away_us = turn.rng.below(ms(3_000));
        turn.op(0, turn.node, Act::Leave(0));
        turn.op(away_us, turn.node, Act::Return);
    },
];

/// Somebody listens on each node, and something is said all the time.
fn event_pairs(seed: u64) -> (Events, Plan<Act>) {
    let mut rng = Rng::stream(seed, "event pairs", 0);
    let (mut events, mut plan) =
        (Events { is_scripted: true, ..Events::default() }, Plan::new(SimTime::secs(15)));
    (plan.swarm.on, plan.poll_us) = (Ratio::NEVER, ms(500));
    for node in 0..NODES {
        let pattern = rng.below(PATTERNS.len() as u64) as u8;
        plan = plan.op(SimTime::ms(500), node, Act::Listen(pattern, false, false));
    }
    for at in 1..140 {
        let say = Act::Say(rng.below(SUBJECTS.len() as u64) as u8, 1, 8);
        plan = plan.op(SimTime::ms(100 * at), rng.below(NODES as u64) as usize, say);
    }
    let plan = paired(seed, &mut events, plan, MOVES, SimTime::secs(2));
    (events, plan)
}

fn events(_seed: u64) -> (Events, Plan<Act>) {
    let mut plan = Plan::new(SimTime::secs(15));
    plan.poll_us = ms(500);
    (Events::default(), plan)
}

/// Nobody dies: what was said to a node whose announcement has not got anywhere is lost with it, and nobody can know.
fn events_announced(_seed: u64) -> (Events, Plan<Act>) {
    let mut plan = Plan::new(SimTime::secs(15));
    let deaths = [Kind::Crash, Kind::CrashLoop, Kind::FullDisk];
    (plan.swarm, plan.poll_us) =
        (deaths.into_iter().fold(plan.swarm.clone(), Swarm::without), ms(500));
    (Events { announces: true, ..Events::default() }, plan)
}

fn events_many(_seed: u64) -> (Events, Plan<Act>) {
    let mut plan = Plan::calm(SimTime::secs(10));
    plan.poll_us = ms(500);
    (Events { many: true, ..Events::default() }, plan)
}

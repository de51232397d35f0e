//! The moves that [`quorate_sim::pairs`] combines with faults in a cluster: all operator and host
//! actions, with production timing, while clients send requests, campaign and watch.

use quorate_core::cluster::MemberRole;
use quorate_core::log::Timing;
use quorate_sim::pairs::{Move, paired};
use quorate_sim::{Plan, Ratio, Rng, SimTime, Span, ms, secs};

use super::plans::{BEGIN_MS, at, contended};
use super::{ClusterOp, Coordination};

type Turn<'a> = quorate_sim::pairs::Turn<'a, ClusterOp>;

/// Number of nodes. The last one is not a member at first.
const NODES: usize = 4;
const OUTSIDER: usize = NODES - 1;
const ACTIVE_S: u64 = 11;

static MOVES: &[Move<Coordination>] = &[
    |_, turn| here(turn, ClusterOp::Fill { count: 80, bytes: 20 }),
    |_, turn| {
        for _ in 0..10 {
            let from = turn.rng.next_u64();
            here(turn, ClusterOp::Any(from));
        }
    },
    |_, turn| here(turn, ClusterOp::Hang(1_500)),
    |_, turn| about(turn, |to| ClusterOp::StepDown { name: "a".to_owned(), to: Some(to) }),
    |_, turn| about(turn, |_| ClusterOp::HandOver(None)),
    |_, turn| about(turn, |to| ClusterOp::HandOver(Some(to))),
    |_, turn| add(turn, MemberRole::Voter),
    |_, turn| add(turn, MemberRole::Witness),
    |_, turn| add(turn, MemberRole::Learner),
    |_, turn| about(turn, |_| ClusterOp::Promote(OUTSIDER)),
    |_, turn| about(turn, ClusterOp::Remove),
    |_, turn| about(turn, ClusterOp::Reseat),
    |_, turn| about(turn, |_| ClusterOp::RemoveAll),
    |_, turn| about(turn, |_| ClusterOp::Dissolve),
    |_, turn| about(turn, ClusterOp::Readmit),
    |_, turn| here(turn, ClusterOp::InitAgain),
    |_, turn| here(turn, ClusterOp::RecoverBlindly),
    |_, turn| trusted_later(turn, ClusterOp::StandAside),
    |_, turn| trusted_later(turn, ClusterOp::Suspect),
    |_, turn| {
        let end_us = secs(ACTIVE_S) - turn.at.0;
        for node in 0..NODES {
            turn.op(0, node, ClusterOp::Expel(Some(turn.node)));
            turn.op(end_us, node, ClusterOp::Expel(None));
        }
    },
];

pub(super) fn cluster_pairs(seed: u64) -> (Coordination, Plan<ClusterOp>) {
    let mut rng = Rng::stream(seed, "cluster pairs", 0);
    let mut plan = Plan::new(SimTime::secs(ACTIVE_S));
    (plan.swarm.on, plan.poll_us) = (Ratio::NEVER, ms(50));
    plan.swarm.network.latency_us = Span::new(200, ms(10));
    plan.swarm.sync_us = Span::new(300, ms(8));
    let mut cluster = Coordination::new(NODES);
    cluster.seats.pop();
    if rng.below(4) == 0 {
        cluster = cluster.with_witness(1);
    }
    (cluster.timing, cluster.ops, cluster.trims) = (Timing::default(), 30, rng.below(2) == 0);
    cluster.leaves = (0..NODES).collect();
    let plan = paired(seed, &mut cluster, contended(seed, OUTSIDER, plan), MOVES, at(BEGIN_MS));
    (cluster, plan)
}

fn here(turn: &mut Turn<'_>, errand: ClusterOp) {
    turn.op(0, turn.node, errand);
}

/// Sends a random initial member a request about the turn's node.
fn about(turn: &mut Turn<'_>, errand: fn(usize) -> ClusterOp) {
    let via = turn.rng.below(OUTSIDER as u64) as usize;
    turn.op(0, via, errand(turn.node));
}

fn add(turn: &mut Turn<'_>, seat: MemberRole) {
    let via = turn.node % OUTSIDER;
    turn.node = OUTSIDER;
    turn.op(0, via, ClusterOp::Add { node: OUTSIDER, seat });
}

/// Runs `errand`, and has the operator trust the node's disk after 3 s and again after the faults
/// end.
fn trusted_later(turn: &mut Turn<'_>, errand: ClusterOp) {
    here(turn, errand);
    for after_us in [secs(3), secs(ACTIVE_S + 1) - turn.at.0] {
        turn.op(after_us, turn.node, ClusterOp::Trust);
    }
}

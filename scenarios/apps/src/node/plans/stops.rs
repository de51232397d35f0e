//! Planned stops of a program whose last data takes far longer to replicate than its `stop_within`.

use quorate_sim::{Fault, Plan, Ratio, Rng, SimTime, ms, secs};

use super::{Incident, Script, swarm, updates};
use crate::node::sites::{Saves, Sites};
use crate::node::system::{Assumptions, Deployment, Op};

/// Time that a shutdown is given before the machine is switched off. It suffices for the slowest stop,
/// and for one that was in progress.
const SHUTDOWN_US: u64 = secs(90);

const INCIDENTS: [Incident; 3] = [
    Incident::Outage { is_site: false, is_graceful: false },
    Incident::Outage { is_site: false, is_graceful: true },
    Incident::NodeCut,
];

pub(super) fn node_stops(seed: u64) -> (Deployment, Plan<Op>) {
    let mut rng = Rng::stream(seed, "stops", 0);
    let is_calm = !rng.one_in(3);
    // A failed capture keeps a node from shutting down.
    let shuts_down = is_calm && rng.one_in(3);
    // A node that has lost its lease finishes the stop by starting the program again.
    let may_lapse = !shuts_down && rng.one_in(2);
    let saves = Some(Saves { may_fail: !shuts_down, may_lapse });
    let sites = Sites { saves, hooks: None, pool: None, sizes: vec![3], ..updates::sites(false) };
    let last = SimTime::secs(if shuts_down { 12 } else { 40 });
    let active = last.after_us(secs(5) + if shuts_down { SHUTDOWN_US } else { 0 });
    let mut plan = Plan { settle_us: secs(600), poll_us: ms(250), ..Plan::calm(active) };
    let mut at = SimTime::secs(6);
    while at < last {
        let node = rng.below(3) as usize;
        plan = match rng.below(4) {
            0 => plan.op(at, node, Op::Apply),
            1 if !may_lapse => {
                plan.op(at, node, Op::Stop).op(at.after_us(rng.below(secs(5))), node, Op::Start)
            }
            _ => plan.op(at, node, Op::Move),
        };
        at = at.after_us(rng.below(secs(20)) >> rng.below(4));
    }
    if shuts_down {
        let first = rng.below(3) as usize;
        for node in if rng.one_in(2) { 0..3 } else { first..first + 1 } {
            plan = plan
                .op(last.after_us(rng.below(ms(100))), node, Op::Shutdown)
                .fault(last.after_us(SHUTDOWN_US), Fault::crash(node).lasting(ms(1)));
        }
    }
    if !is_calm {
        plan.swarm = swarm(true);
        plan.swarm.on = Ratio::NEVER;
        let incidents = INCIDENTS.into();
        let mut script = Script { sites: &sites, incidents, victims: vec![0], rng, plan };
        INCIDENTS.into_iter().for_each(|incident| script.repeat(incident));
        plan = script.plan;
    }
    (Deployment::new(sites, Assumptions { is_calm, ..Assumptions::default() }), plan)
}

//! Deploys on three or four nodes. The client is gone as soon as its record is written.

use quorate_sim::{Fault, Plan, Ratio, Rng, SimTime, ms, secs};

use super::{Incident, Script, swarm, updates};
use crate::node::sites::Sites;
use crate::node::system::{Assumptions, DeployOp, Deployment, Flaw, Op, Target};

const INCIDENTS: [Incident; 5] = [
    Incident::Outage { is_site: false, is_graceful: false },
    Incident::Outage { is_site: false, is_graceful: true },
    Incident::Outage { is_site: true, is_graceful: false },
    Incident::NodeCut,
    Incident::Command(Op::Move),
];
/// More deploys than a history holds.
const LONG_SERIES: u64 = 24;

pub(super) fn node_deploys(seed: u64) -> (Deployment, Plan<Op>) {
    let mut rng = Rng::stream(seed, "deploys", 0);
    let target = rng.any(&[Target::Site, Target::Site, Target::Shop, Target::Pool]);
    let mut sites = Sites { sizes: vec![rng.any(&[3, 4])], ..updates::sites(false) };
    sites.pool.take_if(|_| target != Target::Pool);
    let is_calm = rng.one_in(2);
    let mut swarm = swarm(true);
    swarm.on = Ratio::NEVER;
    let active = SimTime::secs(70);
    // Several versions that hang may be queued.
    let plan = Plan { swarm, settle_us: secs(420), poll_us: ms(250), ..Plan::new(active) };
    let mut script =
        Script { sites: &sites, incidents: INCIDENTS.into(), victims: vec![0], rng, plan };
    let first = if script.below(4) == 0 { script.flaw() } else { Flaw::None };
    script.deploy(SimTime::secs(12), DeployOp::Deploy(target, first));
    let mut at = SimTime::secs(36);
    match script.below(8) {
        0 if is_calm && first == Flaw::None && target == Target::Site => {
            script.deploy(at, DeployOp::ApplyBroken(target));
            let flaw = script.rng.any(&[Flaw::CrashesAfterMs(0), Flaw::None]);
            script.deploy(at.after_us(secs(4)), DeployOp::Deploy(target, flaw));
            at = active;
        }
        1 if is_calm => {
            for _ in 0..LONG_SERIES {
                script.deploy(at, DeployOp::Deploy(target, Flaw::Unfetchable));
                at = at.after_us(secs(1));
            }
        }
        2 | 3 => {
            script.deploy(SimTime::secs(30), DeployOp::Prepare(target));
            let delay_us = script.duration(secs(20));
            script.deploy(SimTime::secs(30).after_us(delay_us), DeployOp::Finish(target));
        }
        _ => {}
    }
    while at < active {
        let flaw = if script.below(2) == 0 { script.flaw() } else { Flaw::None };
        script.deploy(at, DeployOp::Deploy(target, flaw));
        if !is_calm {
            // This reaches every step, on the primary, the spare or the placer.
            let crash =
                Fault::crash(script.below(sites.nodes())).lasting(script.duration(secs(20)));
            let crashed = at.after_us(script.duration(secs(14)));
            script.fault(crashed.min(active), crash);
        }
        at = at.after_us(secs(8) + script.duration(secs(24)));
    }
    if !is_calm {
        INCIDENTS.into_iter().for_each(|incident| script.repeat(incident));
    }
    let plan = script.plan;
    (Deployment::new(sites, Assumptions { is_calm, ..Assumptions::default() }), plan)
}

impl Script<'_> {
    fn deploy(&mut self, at: SimTime, op: DeployOp) {
        let node = self.below(self.sites.nodes());
        self.op(at, node, Op::Deploy(op));
    }

    fn flaw(&mut self) -> Flaw {
        // A later crash could go unreported for the rest of the trial, if the node is cut off.
        let crashes = Flaw::CrashesAfterMs(self.duration(3_000));
        self.rng.any(&[crashes, crashes, Flaw::Hangs, Flaw::Unfetchable])
    }
}

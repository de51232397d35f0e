//! Releases on four nodes, which leaves room for a blue-green update of the pool.

use quorate_core::apps::definition::hooks::Hooks;
use quorate_core::apps::definition::strategy::Strategy;
use quorate_core::apps::values::Span;
use quorate_sim::{Fault, Plan, Ratio, Rng, SimTime, ms, secs};

use super::{Incident, Script, swarm};
use crate::node::sites::{Sites, TERMS, name};
use crate::node::system::{Assumptions, Damage, Deployment, Expectation, Op, Release};

const INCIDENTS: [Incident; 7] = [
    Incident::Command(Op::Apply),
    Incident::Command(Op::CrashPrograms),
    Incident::Outage { is_site: false, is_graceful: false },
    Incident::Outage { is_site: false, is_graceful: true },
    Incident::Outage { is_site: true, is_graceful: false },
    Incident::NodeCut,
    Incident::Command(Op::Move),
];

pub(super) fn sites(only_moves: bool) -> Sites {
    let mut hooks = Hooks::default();
    (hooks.before_move, hooks.after_move) = (vec!["is-idle".into()], vec!["notify".into()]);
    Sites {
        only_moves,
        zones: None,
        hooks: Some(hooks),
        sizes: vec![4],
        singleton: name("shop"),
        pool: Some(name("web")),
        databases: vec![name("main")],
        copies: 2,
        terms: TERMS,
        ttl: Span(3_000),
        stop_within: Span(1_000),
        saves: None,
        scrubs: false,
        medium: <_>::default(),
        keys: Vec::new(),
    }
}

pub(super) fn node_moves(seed: u64) -> (Deployment, Plan<Op>) {
    let mut rng = Rng::stream(seed, "moves", 0);
    let mut plan = Plan { settle_us: secs(180), poll_us: ms(250), ..Plan::calm(SimTime::secs(30)) };
    let mut at = SimTime::secs(6);
    while at < plan.active {
        plan = plan.op(at, rng.below(4) as usize, Op::Move);
        at = at.after_us(rng.below(secs(12)) >> rng.below(6));
    }
    (Deployment::new(sites(true), Assumptions { is_calm: true, ..Assumptions::default() }), plan)
}

/// The lease outlasts every expectation, so the program moves in time only if its lock is released.
pub(super) fn node_handoffs(seed: u64) -> (Deployment, Plan<Op>) {
    let sites =
        Sites { ttl: Span(120_000), hooks: None, pool: None, sizes: vec![3], ..sites(false) };
    let rng = &mut Rng::stream(seed, "handoffs", 0);
    let node = rng.below(3) as usize;
    let (incident, within_s) = rng.any(&[
        (Op::Shutdown, 14),
        (Op::SlowDisk, 55),
        (Op::Damage(0, Damage::Hang(40_000)), 30),
    ]);
    let (at, end) = (SimTime::secs(20).after_us(rng.below(secs(3))), SimTime::secs(23 + within_s));
    let mut plan =
        Plan { settle_us: secs(180), poll_us: ms(250), ..Plan::calm(end.after_us(secs(1))) }
            .op(SimTime::secs(6), node, Op::Move)
            .op(SimTime::secs(19), node, Op::Expect(Expectation::Here))
            .op(at, node, incident)
            .op(end, node, Op::Expect(Expectation::Elsewhere))
            .fault(end.after_us(1), Fault::crash(node).lasting(ms(1)));
    if incident == Op::Shutdown {
        plan = plan.op(at.after_us(secs(4)), node, Op::Expect(Expectation::Departed));
    }
    (Deployment::new(sites, Assumptions { is_calm: true, ..Assumptions::default() }), plan)
}

pub(super) fn node_updates(seed: u64) -> (Deployment, Plan<Op>) {
    let (sites, mut rng) = (sites(false), Rng::stream(seed, "updates", 0));
    let (is_calm, mut swarm) = (rng.below(2) == 0, swarm(true));
    swarm.on = Ratio::NEVER;
    let active = SimTime::secs(if is_calm { 52 } else { 40 });
    let plan = Plan { swarm, settle_us: secs(180), poll_us: ms(250), ..Plan::new(active) };
    let mut script =
        Script { sites: &sites, incidents: INCIDENTS.into(), victims: vec![0], rng, plan };
    let mut at = SimTime::secs(10);
    while at < active {
        let is_pool = script.below(4) != 0;
        let strategies = [Strategy::Rolling, Strategy::Canary, Strategy::BlueGreen];
        let strategy = strategies[if is_pool { script.below(3) } else { 0 }];
        // A later crash could go unreported for the rest of the trial, if the node is cut off.
        let latest_ms = if is_pool { 8_000 } else { 3_000 };
        let crash_after_ms = (script.below(2) == 0).then(|| script.duration(latest_ms));
        let node = script.below(4);
        script.op(at, node, Op::Release(Release { is_pool, strategy, crash_after_ms }));
        at = at.after_us(if is_calm { secs(40) } else { script.duration(secs(30)) });
    }
    if !is_calm {
        INCIDENTS.into_iter().for_each(|incident| script.repeat(incident));
    }
    let plan = script.plan;
    (Deployment::new(sites, Assumptions { is_calm, ..Assumptions::default() }), plan)
}

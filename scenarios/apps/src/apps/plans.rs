//! The named fault scenarios for applications.

use quorate_core::apps::definition::Constraints;
use quorate_sim::trial::Named;
use quorate_sim::{
    Fault, Kind as Harm, Plan, Rng, SimTime, Span, Swarm, joined, ms, scenarios, secs,
};

use super::kind::Requirements;
use super::kind::{Kind, SINGLE, pool};
use super::marks::LENDING;
use super::operations::{Flaw, Outlet, window};
use super::{Act, Apps};

pub(crate) static SCENARIOS: [Named; 13] = scenarios! { "apps", Apps;
    apps "nodes crash, pause and are partitioned while applications are moved, drained, restarted and stopped" ["lease ended", "program killed by its watchdog", "halted"];
    app_cut_off "a node is partitioned, and reconnects while the replacement of its instance is starting" [];
    app_outage "quorum is lost and regained: singletons stop in time, and pools keep running" ["lease ended"];
    app_drain "the node with a pool's only instance is drained" [];
    app_broken "a program crashes immediately after every start, on every node" [];
    app_mended "a suspended application is fixed and restarted, and runs immediately" ["mended"];
    app_recovers "an application recovers after a suspension, crashes once, and is restarted immediately" ["program crashed once"];
    app_breaks_late "a program that has run steadily starts to crash, and is suspended" ["application suspended on a node"];
    app_stays "a singleton fails over from the node to which it was moved, and does not return with that node" [];
    app_prefers "a singleton comes to prefer the node on which it has failed, and does not move back" ["preference set"];
    app_address "a virtual IP follows its singleton while nodes crash, pause, are partitioned and lose their link" *joined![LENDING, &["lease ended"]];
    app_returns "a node restarts without instances, and receives its share of them" [];
    app_window "a restarted node receives its share of instances only when the maintenance window of the \
         applications, the node or its peers opens" ["moved during its maintenance window"];
};

/// Deadline for failover after one node is lost or drained.
const AWAY_US: u64 = ms(15_000);

/// Returns a plan that defines all applications within the first second.
pub(super) fn begun(kinds: &[Kind], active_s: u64) -> Plan<Act> {
    let mut plan = Plan::calm(SimTime::secs(active_s));
    plan.settle_us = secs(300);
    plan.poll_us = ms(100);
    let all = 0..kinds.len() as u8;
    all.fold(plan, |plan, app| plan.op(SimTime::ms(300 + 10 * u64::from(app)), 0, Act::Apply(app)))
}

fn apps(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "apps", 0);
    let nodes = 3 + rng.below(3) as usize;
    let kinds = [SINGLE, pool(2), SINGLE, pool(3)];
    let mut plan = begun(&kinds, 40);
    let span = |least, most| Span::new(ms(least), ms(most));
    let swarm = Swarm::calm().with(Harm::Crash, span(3_000, 20_000), span(50, 9_000));
    let swarm = swarm.with(Harm::Pause, span(3_000, 20_000), span(50, 5_000));
    plan.swarm = Swarm { on: quorate_sim::Ratio::new(2, 3), drift_ppm: 50_000, ..swarm };
    let mut at = 2_000;
    while at < 38_000 {
        let (node, app) = (rng.below(nodes as u64) as usize, rng.below(kinds.len() as u64) as u8);
        let lasts = 100 + rng.below(9_000);
        let (act, back) = match rng.below(9) {
            0 | 1 => (Act::Cut(true), Some(Act::Cut(false))),
            2 => (Act::Outage(true), Some(Act::Outage(false))),
            3 => (Act::Drain(node, true), Some(Act::Drain(node, false))),
            4 => (Act::Stop(app, true), Some(Act::Stop(app, false))),
            5 => (Act::Restart(app), None),
            6 => (Act::Apply(app), None),
            7 => (Act::Remove(app), Some(Act::Apply(app))),
            _ => (Act::Move(app, node), None),
        };
        plan = plan.op(SimTime::ms(at), node, act);
        if let Some(back) = back {
            plan = plan.op(SimTime::ms((at + lasts).min(39_900)), node, back);
        }
        at += 100 + rng.below(4_000);
    }
    if rng.below(2) == 0 {
        plan = plan.op(SimTime::ms(39_950), 0, Act::Remove(rng.below(kinds.len() as u64) as u8));
    }
    (Apps { loses_tables: rng.below(2) == 0, ..Apps::new(nodes, &kinds) }, plan)
}

fn app_cut_off(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app cut off", 0);
    let kinds = [pool(1), SINGLE];
    let mut plan = begun(&kinds, 60);
    let mut at = 5_000;
    while at < 50_000 {
        // The other nodes notice after 4 seconds, and the replacement takes a while to become
        // ready.
        let (node, lasts) = (rng.below(3) as usize, 3_800 + rng.below(1_500));
        plan = plan.op(SimTime::ms(at), node, Act::Cut(true));
        plan = plan.op(SimTime::ms(at + lasts), node, Act::Cut(false));
        at += lasts + 1_000 + rng.below(5_000);
    }
    let mut apps = Apps::new(3, &kinds);
    (apps.checks_pool_available, apps.downtime_max_us) = (true, Some(AWAY_US));
    (apps, plan)
}

fn app_outage(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app outage", 0);
    let kinds = [pool(2), SINGLE, SINGLE];
    let mut plan = begun(&kinds, 40);
    let mut at = 5_000;
    while at < 30_000 {
        let lasts = 500 + rng.below(8_000);
        plan = plan.op(SimTime::ms(at), 0, Act::Outage(true));
        plan = plan.op(SimTime::ms(at + lasts), 0, Act::Outage(false));
        at += lasts + 500 + rng.below(4_000);
    }
    let mut apps = Apps::new(3, &kinds);
    apps.checks_pool_available = true;
    (apps, plan)
}

fn app_drain(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app drain", 0);
    let kinds = [pool(1), SINGLE];
    let mut plan = begun(&kinds, 40);
    let (mut at, mut drains) = (4_000, 0);
    while at < 35_000 {
        drains += 1;
        let node = rng.below(3) as usize;
        plan = plan.op(SimTime::ms(at), 0, Act::Drain(node, true));
        plan = plan.op(SimTime::ms(at + 5_000), 0, Act::Drain(node, false));
        at += 5_500 + rng.below(3_000);
    }
    let mut apps = Apps::new(3, &kinds);
    (apps.checks_pool_available, apps.checks_drain, apps.downtime_max_us) =
        (true, true, Some(AWAY_US));
    // Each application moves once per drain; the pool may also move to balance load.
    apps.starts_max = Some(2 + 2 * drains + 3);
    (apps, plan)
}

fn app_broken(seed: u64) -> (Apps, Plan<Act>) {
    let _ = seed;
    let kinds = [Kind { dies: true, ..SINGLE }, Kind { dies: true, ..pool(1) }, SINGLE];
    let mut apps = Apps::new(3, &kinds);
    // Five starts on each node, and one more after each suspension.
    (apps.starts_min, apps.starts_max) = (Some(2 * 3 * 5), Some(2 * 3 * 6 + 3));
    (apps, begun(&kinds, 90))
}

/// The failures of one build do not count against the next.
fn app_mended(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app mended", 0);
    let kinds = [Kind { dies: true, ..SINGLE }, Kind { dies: true, ..pool(3) }];
    let mut plan = begun(&kinds, 65);
    for app in 0..2 {
        let at = 5_000 + rng.below(50_000);
        let restart = if rng.below(2) == 0 { Act::Restart(app) } else { Act::Apply(app) };
        plan = plan.op(SimTime::ms(at), 0, Act::Mend(app)).op(SimTime::ms(at + 1), 0, restart);
    }
    (Apps::new(3, &kinds), plan)
}

/// Old failures do not count against a program.
fn app_recovers(seed: u64) -> (Apps, Plan<Act>) {
    let kinds = [Kind { dies: true, ..pool(1) }];
    let dies_ms = 97_000 + Rng::stream(seed, "app recovers", 0).below(3_000);
    let plan = begun(&kinds, 110).op(SimTime::secs(58), 0, Act::Mend(0));
    (Apps::new(1, &kinds), plan.op(SimTime::ms(dies_ms), 0, Act::Die(0)))
}

/// A steady run excuses the failures before it, but none after it.
fn app_breaks_late(seed: u64) -> (Apps, Plan<Act>) {
    let kinds = [pool(1)];
    let breaks = SimTime::ms(36_000 + Rng::stream(seed, "app breaks late", 0).below(4_000));
    let plan = begun(&kinds, 60).op(breaks, 0, Act::Spoil(0, Some(Flaw::Dies)));
    // Five starts end in failures, and one more follows the suspension.
    let apps = Apps { starts_max: Some(6), ..Apps::new(1, &kinds) };
    (apps, plan.op(SimTime::secs(59), 0, Act::Spoil(0, None)))
}

fn app_stays(seed: u64) -> (Apps, Plan<Act>) {
    let node = (seed % 3) as usize;
    let plan = begun(&[SINGLE], 65).op(SimTime::secs(5), 0, Act::Move(0, node));
    let plan = plan.fault(SimTime::secs(15), Fault::crash(node).lasting(secs(12)));
    (Apps { settled: Some(SimTime::secs(27)), ..Apps::new(3, &[SINGLE]) }, plan)
}

/// The run lasts well beyond the suspension on the failing node.
fn app_prefers(seed: u64) -> (Apps, Plan<Act>) {
    let node = (seed % 2) as usize;
    let plan = begun(&[SINGLE], 120)
        .op(SimTime::ms(200), node, Act::Label(true))
        .op(SimTime::secs(4), node, Act::Move(0, node))
        .op(SimTime::secs(14), node, Act::Spoil(0, Some(Flaw::Dies)))
        .op(SimTime::secs(30), node, Act::Prefer(0));
    (Apps { settled: Some(SimTime::secs(30)), ..Apps::new(2, &[SINGLE]) }, plan)
}

fn app_address(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app address", 0);
    let kinds = [Kind { address: true, ..SINGLE }; 2];
    let mut plan = begun(&kinds, 60);
    let span = |least, most| Span::new(ms(least), ms(most));
    let swarm = Swarm::calm().with(Harm::Crash, span(3_000, 20_000), span(50, 9_000));
    let swarm = swarm.with(Harm::Pause, span(3_000, 20_000), span(50, 6_000));
    plan.swarm = Swarm { on: quorate_sim::Ratio::new(2, 3), drift_ppm: 50_000, ..swarm };
    let mut at = 4_000;
    while at < 55_000 {
        let (node, app) = (rng.below(3) as usize, rng.below(2) as u8);
        let lasts = 500 + rng.below(8_000);
        match rng.below(4) {
            0 => plan = plan.op(SimTime::ms(at), node, Act::Move(app, node)),
            _ => {
                plan = plan.op(SimTime::ms(at), node, Act::Cut(true));
                plan = plan.op(SimTime::ms(at + lasts), node, Act::Cut(false));
            }
        }
        at += 500 + rng.below(6_000);
    }
    for _ in 0..4 {
        let (at, node) = (SimTime::ms(2_000 + rng.below(50_000)), rng.below(3) as usize);
        plan = match [Some(Outlet::NoLink), Some(Outlet::Gone), None][rng.below(3) as usize] {
            None => plan.op(at, node, Act::Strip),
            outlet => {
                let back = at.after_us(ms(100 + rng.below(6_000)));
                plan.op(at, node, Act::Unplug(outlet)).op(back, node, Act::Unplug(None))
            }
        };
    }
    let (from, app) = (rng.below(20_000), rng.below(2) as u8);
    plan = plan.op(SimTime::ms(from), 0, Act::Squat(app, true));
    plan = plan.op(SimTime::ms(from + rng.below(10_000)), 0, Act::Squat(app, false));
    (Apps::new(3, &kinds), plan)
}

fn app_returns(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app returns", 0);
    let kinds = [pool(1); 9];
    let away = Fault::crash(2).lasting(ms(8_000 + rng.below(5_000)));
    let mut apps = Apps::new(3, &kinds);
    (apps.arrivals_max, apps.downtime_max_us) = (Some(0), Some(AWAY_US));
    let mut plan = begun(&kinds, 60).fault(SimTime::ms(6_000 + rng.below(4_000)), away);
    // Later, more instances must move than may move at once.
    for node in (0..2).filter(|_| seed % 2 == 1) {
        plan = plan.op(SimTime::secs(48), node, Act::Drain(node, true));
    }
    (apps, plan)
}

fn app_window(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app window", 0);
    let kinds = [pool(1); 5];
    let away = Fault::crash(2).lasting(ms(7_000 + rng.below(5_000)));
    let mut apps = Apps::new(3, &kinds);
    apps.window = Some(SimTime::secs(60));
    let mut plan = begun(&kinds, 70).fault(SimTime::ms(6_000 + rng.below(4_000)), away);
    // The closed window belongs to the applications, the source nodes or the target node.
    let (closed, whose) = (rng.below(3) as u8, seed % 3);
    let mut pick_window =
        |is_closed: bool| if is_closed { Some(closed) } else { (rng.below(2) == 0).then_some(3) };
    let window = pick_window(whose == 0).map(window);
    apps.constraints =
        vec![
            Requirements { place: Constraints { window, ..Constraints::default() }, size: 1 };
            kinds.len()
        ];
    for node in 0..3 {
        let is_closed = whose == if node == 2 { 2 } else { 1 };
        plan = plan.op(SimTime::ms(200), node, Act::Window(pick_window(is_closed)));
    }
    // This no-op triggers the check of `app explain` while the window is closed.
    (apps, plan.op(SimTime::secs(55), 0, Act::Cordon(0, false)))
}

//! General mesh scenarios: all faults together, and almost none.

use quorate_sim::{Fault, Plan, Regions, Rng, SimTime, System as _, Topology, ms, secs};

use super::{at, mesh};
use crate::malicious::Lie;
use crate::mesh::{Keys, Mesh, Op, OperatorAction};

/// Adds random operator and host actions to a scenario, and possibly a removal, a mirror that comes
/// and goes, or a malicious node.
pub(super) fn operated(seed: u64, (mut mesh, mut plan): (Mesh, Plan<Op>)) -> (Mesh, Plan<Op>) {
    let mut rng = Rng::stream(seed, "operated", 0);
    let nodes = mesh.nodes() as u64;
    mesh.deeds = 6;
    let span = plan.active.0 - at(5).0;
    let when = |rng: &mut Rng| SimTime(at(5).0 + rng.below(span));
    let one = 1 + rng.below(nodes - 1) as usize;
    match rng.below(4) {
        0 => {
            mesh.expect.cut.insert(one);
            let by = if rng.below(3) == 0 { one } else { 0 };
            plan = plan.op(when(&mut rng), by, Op::Remove(one));
            // Also covers unauthorized and repeated removals, and inviting a removed node again.
            plan = plan.op(when(&mut rng), rng.below(nodes) as usize, Op::Remove(one)).op(
                when(&mut rng),
                rng.below(nodes) as usize,
                Op::Invite(one),
            );
        }
        1 => {
            let guest = mesh.one_more();
            mesh.expect.guests.insert(guest);
            mesh.expect.cut.insert(guest);
            for _ in 0..7 {
                let op = match rng.below(8) {
                    0 => Op::Invite(guest),
                    1..4 => Op::Remove(guest),
                    _ => Op::Operate(OperatorAction::Mirror(guest)),
                };
                plan = plan.op(when(&mut rng), rng.below(nodes) as usize, op);
            }
        }
        2 => {
            mesh.liars.insert(one);
            mesh.expect.cut.insert(one);
            for _ in 0..2 {
                plan = plan.op(when(&mut rng), one, Op::Lie(Lie::drawn(&mut rng)));
            }
            if rng.below(3) == 0 {
                plan = plan.op(when(&mut rng), 0, Op::Remove(one));
            }
        }
        _ => {}
    }
    (mesh, plan)
}

/// A mesh under all faults, with operator actions.
pub(super) fn swarm(seed: u64) -> (Mesh, Plan<Op>) {
    operated(seed, unattended(seed))
}

/// A mesh under all faults, with honest members and no membership changes.
#[must_use]
pub fn unattended(seed: u64) -> (Mesh, Plan<Op>) {
    let nodes = 3 + (seed % 3) as usize;
    let (mesh, plan) = mesh(nodes, Plan::new(at(25)));
    (mesh, plan.op(at(4), (seed % nodes as u64) as usize, Op::Watch(Keys::all())))
}

/// The only faults are one crash or connection reset, and a clock jump. Entries of any size and
/// number arrive within seconds, and the nodes' peer status becomes accurate.
pub(super) fn soon(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(3 + (seed % 2) as usize, Plan::calm(at(60)));
    let mut rng = Rng::stream(seed, "soon", 0);
    (mesh.ops, mesh.fills, mesh.expect.healthy_network) = (30, 6, true);
    let (away, by) = (1 + rng.below(2) as usize, rng.below(2) as usize * 2);
    let apart = ms(2_000 + rng.below(20_000));
    plan = match rng.below(3) {
        0 => plan.fault(at(5), Fault::crash(away).lasting(apart)),
        1 => plan.fault(SimTime::ms(6_010), Fault::Reset { a: 0, b: away }),
        _ => plan,
    };
    plan = plan.op(at(6), by, Op::Import(1 + rng.below(600) as u32));
    if rng.below(2) == 0 {
        let (node, by_us) = (rng.below(3) as usize, rng.around_zero(200_000_000));
        plan = plan.fault(SimTime::ms(6_000 + rng.below(20_000)), Fault::WallJump { node, by_us });
    }
    (mesh, plan)
}

/// A healthy mesh connected only in a line. It may count as large.
pub(super) fn relayed(seed: u64) -> (Mesh, Plan<Op>) {
    const NODES: u64 = 4;
    let (mut mesh, mut plan) = mesh(NODES as usize, Plan::calm(at(24)));
    let mut rng = Rng::stream(seed, "relayed", 0);
    (plan.topology, plan.poll_us, mesh.ops_from) = (Topology::Line, secs(1), at(8));
    (mesh.ops, mesh.expect.healthy_network, mesh.expect.relays) = (20, true, true);
    mesh.few = (seed % 2 == 1).then_some((2, 2));
    let by = rng.below(NODES) as usize;
    // This is the last write, so no later entry would reveal a gap.
    plan = plan.op(at(23), by, Op::Import(rng.below(140) as u32));
    let moves = Op::Operate(OperatorAction::Move(1));
    for (seconds, op) in
        [(9, Op::KeepLong(0, true)), (13, moves), (18, Op::Operate(OperatorAction::Drop(0)))]
    {
        plan = plan.op(at(seconds), by, op);
    }
    let away = 1 + rng.below(NODES - 1) as usize;
    (mesh, plan.fault(at(12), Fault::crash(away).lasting(ms(rng.below(6_000)))))
}

/// One node is isolated for a while, with no other fault.
pub(super) fn fallen_silent(seed: u64) -> (Mesh, Plan<Op>) {
    let nodes = 3 + (seed % 2) as usize;
    let (mut mesh, plan) = mesh(nodes, Plan::calm(at(50)));
    let mut rng = Rng::stream(seed, "fallen silent", 0);
    let away = rng.below(nodes as u64) as usize;
    let others: Vec<usize> = (0..nodes).filter(|node| *node != away).collect();
    let (from, lasts_us) = (SimTime::ms(8_000 + rng.below(2_000)), ms(rng.below(30_000)));
    (mesh.ops, mesh.expect.falls_silent) = (30, Some((away, from, from.after_us(lasts_us))));
    (mesh, plan.fault(from, Fault::split(&[away], &others).lasting(lasts_us)))
}

/// Nodes on three continents, under all faults.
pub(super) fn continents(seed: u64) -> (Mesh, Plan<Op>) {
    let nodes = 3 + (seed % 4) as usize;
    let mut plan = Plan::new(at(25));
    plan.regions = Some(Regions::three_continents(nodes));
    let (mut mesh, plan) = mesh(nodes, plan);
    mesh.deeds = 6;
    (mesh, plan)
}

/// After convergence no node writes records or sends more than necessary.
pub(super) fn at_rest(seed: u64) -> (Mesh, Plan<Op>) {
    let nodes = 3 + (seed % 3) as usize;
    let (mut mesh, mut plan) = mesh(nodes, Plan::calm(at(14)));
    let mut rng = Rng::stream(seed, "at rest", 0);
    (mesh.ops, mesh.expect.idle, plan.poll_us) = (30, true, ms(1_000));
    if rng.below(2) == 0 {
        let by = rng.below(nodes as u64) as usize;
        plan = plan.op(at(12), by, Op::Prune(None));
        plan = plan.op(at(15), by, Op::Prune(None)).op(at(18), by, Op::Prune(None));
    }
    let away = rng.below(nodes as u64) as usize;
    (mesh, plan.fault(at(5), Fault::crash(away).lasting(ms(rng.below(6_000)))))
}

/// A clock that jumps back or ahead must affect only its own node.
pub(super) fn one_wrong_clock(seed: u64) -> (Mesh, Plan<Op>) {
    let nodes = 3 + (seed % 2) as usize;
    let (mut mesh, mut plan) = mesh(nodes, Plan::calm(at(30)));
    let mut rng = Rng::stream(seed, "one wrong clock", 0);
    let (node, by_us) =
        (rng.below(nodes as u64) as usize, 310_000_000 + rng.below(100_000_000) as i64);
    let by_us = if rng.below(3) == 0 { by_us } else { -by_us };
    (plan.heal_clocks, plan.settle_us, plan.poll_us) = (true, secs(1_500), secs(1));
    (mesh.ops, mesh.expect.wrong_clock) = (30, Some(node));
    (mesh, plan.fault(at(5), Fault::WallJump { node, by_us }))
}

/// A mirror can be admitted and removed repeatedly.
pub(super) fn mirror_comes_and_goes(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(3, Plan::calm(at(16)));
    let mut rng = Rng::stream(seed, "mirror comes and goes", 0);
    mesh.ops = 10;
    let (guest, mostly) = (mesh.one_more(), rng.below(3) as usize);
    mesh.expect.guests.insert(guest);
    mesh.expect.cut.insert(guest);
    for n in 0..3 + rng.below(5) {
        let by = if rng.below(4) == 0 { rng.below(3) as usize } else { mostly };
        let op =
            if n % 2 == 0 { Op::Operate(OperatorAction::Mirror(guest)) } else { Op::Remove(guest) };
        plan = plan.op(SimTime::ms(4_000 + 1_500 * n + rng.below(1_500)), by, op);
    }
    (mesh, plan)
}

//! What clients and peers ask of a node at once is as much as its limits allow, and more.

use quorate_core::entry::MAX_OPS;
use quorate_core::node::MAX_WAITING_WRITES;
use quorate_core::store::Change;
use quorate_core::watch::{MAX_PENDING, WINDOW};
use quorate_sim::{Fault, Plan, Rng, SimTime, ms, secs};

use super::{at, mesh, put};
use crate::lies::GARBLED;
use crate::mesh::{Deed, Keys, Mesh, Op};

/// More writes wait after a start than may, more watches are begun, or more changes at once than a watcher can follow.
pub(super) fn brims(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(2, Plan::calm(at(12)));
    let mut rng = Rng::stream(seed, "brims", 0);
    let node = rng.below(2) as usize;
    mesh.ops = 0;
    plan = plan.op(at(3), node, Op::Watch(Keys::all())).op(at(10), node, put("k0", "after"));
    match seed % 7 {
        0 => {
            for _ in 0..=(MAX_PENDING + WINDOW) / MAX_OPS {
                plan = plan.op(at(6), node, Op::Spray);
            }
        }
        1 | 2 => plan = plan.op(at(6), node, Op::Throng),
        _ => {
            plan = plan
                .fault(at(4), Fault::crash(1 - node).lasting(ms(2_000 + rng.below(3_000))))
                .fault(at(5), Fault::crash(node).lasting(ms(100)));
            for n in 0..MAX_WAITING_WRITES as u64 - 1 + rng.below(4) {
                // Most come to nothing, which is quicker.
                let none = Op::Write(vec![Change::Delete { key: "none".into() }]);
                let op = if rng.below(100) == 0 { put("k0", &n.to_string()) } else { none };
                plan = plan.op(SimTime::ms(5_500), node, op);
            }
        }
    }
    (mesh, plan)
}

/// A member sends what no honest node sends, and is let in again each time.
pub(super) fn garbled(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(30)));
    let mut rng = Rng::stream(seed, "garbled", 0);
    let (liar, late) = (1 + rng.below(2) as usize, 3);
    (mesh.ops, mesh.fills) = (20, 0);
    mesh.liars.insert(liar);
    for n in 0..7 {
        let kind = (seed % u64::from(GARBLED) * 7 + n) % u64::from(GARBLED);
        plan = plan.op(at(5 + 3 * n), liar, Op::Garble(kind as u8));
    }
    plan = plan.op(at(4), 0, Op::Operate(Deed::Crawl(100)));
    // It lacks entries of which it is told a checkpoint.
    let deaf = Fault::one_way(&[0, 1, 2], &[late]).lasting(secs(2));
    plan = plan.fault(SimTime::ms(5_900 + 3_000 * rng.below(6)), deaf);
    (mesh, plan.op(at(5 + rng.below(24)), 0, Op::Prune(None)))
}

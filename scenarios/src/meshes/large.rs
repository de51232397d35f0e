//! Scenarios for large meshes, in which not all nodes are linked.

use quorate_sim::{Fault, Plan, Rng, secs};

use super::{at, mesh};
use crate::mesh::{Mesh, Op, OperatorAction};

/// All nodes start fully connected and thin out their links. Then several crash at once, and one is
/// isolated.
pub(super) fn few_links(seed: u64) -> (Mesh, Plan<Op>) {
    const NODES: usize = 20;
    let (mut mesh, mut plan) = mesh(NODES, Plan::calm(at(60)));
    (mesh.ops, mesh.few, mesh.dials) = (30, Some((9, 3)), true);
    let mut rng = Rng::stream(seed, "few links", 0);
    for _ in 0..3 {
        let node = 1 + rng.below(NODES as u64 - 1) as usize;
        plan = plan.fault(at(25), Fault::crash(node).lasting(secs(5 + rng.below(20))));
    }
    for node in 1..NODES {
        plan = plan.op(
            at(30),
            node,
            Op::Operate(OperatorAction::Meet(rng.below(NODES as u64) as usize)),
        );
    }
    let alone = 1 + rng.below(NODES as u64 - 1) as usize;
    let others: Vec<usize> = (0..NODES).filter(|node| *node != alone).collect();
    (mesh, plan.fault(at(35), Fault::split(&[alone], &others).lasting(secs(15))))
}

/// Reads blobs that no neighbour has: one from its writer, one from a node that only stores it, and
/// one that no node has. The mesh includes a mirror, and a provider is removed.
pub(super) fn far_values(seed: u64) -> (Mesh, Plan<Op>) {
    const MEMBERS: u64 = 15;
    let (mut mesh, mut plan) = mesh(MEMBERS as usize, Plan::calm(at(32)));
    let (mirror, out) = (mesh.one_more(), MEMBERS as usize - 1);
    (mesh.ops, mesh.few, mesh.dials, mesh.expect.finds_blobs) = (0, Some((6, 3)), true, true);
    mesh.expect.mirrors.insert(mirror);
    mesh.expect.cut.insert(out);
    let mut rng = Rng::stream(seed, "far values", 0);
    let mut any = || rng.below(MEMBERS - 1) as usize;
    plan = plan
        .op(at(1), 0, Op::Write(vec![mesh.mirroring(mirror)]))
        .op(at(20), out, Op::KeepLong(3, true))
        .op(at(22), 0, Op::Remove(out));
    let keepers = [any(), any()];
    for (value, provider) in (0..).zip(keepers) {
        plan = plan.op(at(24), provider, Op::KeepLong(value, value == 0));
    }
    for n in 0..6 {
        let (reader, value) = (any(), n % 3);
        if keepers.get(usize::from(value)) != Some(&reader) {
            plan = plan.op(at(26 + u64::from(n)), reader, Op::ReadLong(value));
        }
    }
    (mesh, plan)
}

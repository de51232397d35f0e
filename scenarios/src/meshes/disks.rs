//! Disk faults in a mesh.

use quorate_sim::{Fault, Kind, Loses, Plan, Rng, SimTime, Span, When, ms, secs};

use super::{at, mesh, put};
use crate::mesh::{Mesh, Op};

/// Returns a mesh of four nodes, and the node that will lose durable data.
fn forgetful(seed: u64) -> (Mesh, Plan<Op>, usize) {
    let (mut mesh, mut plan) = mesh(4, Plan::new(at(30)));
    plan.swarm = plan.swarm.without(Kind::Crash).without(Kind::WallJump);
    // Leaves time for the orphans of permanently lost entries to expire.
    plan.settle_us = secs(1_500);
    // In half of the seeds the host detects the rollback. In the others the node may fork its own
    // chain, which the mesh must tolerate.
    mesh.suspicious = seed.is_multiple_of(2);
    let victim = (seed / 2 % 4) as usize;
    mesh.expect.cut.extend((!mesh.suspicious).then_some(victim));
    (mesh, plan, victim)
}

/// One node's disk is rolled back repeatedly. Only one node is affected, because data lost on two
/// may be unrecoverable.
pub(super) fn old_copy(seed: u64) -> (Mesh, Plan<Op>) {
    let (mesh, mut plan, victim) = forgetful(seed);
    let mut rng = Rng::stream(seed, "old copy", 0);
    for round in 0..3 {
        let copied_at = SimTime::ms(6_000 + round * 8_000 + rng.below(3_000));
        let restored = copied_at.after_us(ms(1_000 + rng.below(4_000)));
        let down_us = ms(100 + rng.below(2_000));
        plan = plan
            .fault(copied_at, Fault::KeepCopy { node: victim })
            .fault(restored, Fault::RestoreOldCopy { node: victim, down_us });
    }
    (mesh, plan)
}

/// The disk is rolled back to before a member was invited. Only that member has the victim's latest
/// entries, and it is down at the time.
pub(super) fn older_than_a_member(seed: u64) -> (Mesh, Plan<Op>) {
    let (founder, victim, member) = (0, 1, 2);
    let mut rng = Rng::stream(seed, "older than a member", 0);
    let mut plan = Plan::calm(at(45)).op(SimTime::ms(20), founder, Op::Invite(victim));
    (plan.settle_us, plan.poll_us) = (secs(300), ms(100));
    let mut mesh = Mesh::new(3);
    (mesh.ops, mesh.suspicious) = (0, true);
    // The invitation is on the first page of the missing entries, or on a later one.
    let (before, after) = (1 + rng.below(1_500) as u32, 1 + rng.below(1_500) as u32);
    plan = plan
        .fault(SimTime::ms(6_000 + rng.below(1_000)), Fault::KeepCopy { node: victim })
        .op(SimTime::ms(7_500), founder, Op::Import(before))
        .op(at(8), founder, Op::Invite(member))
        .op(SimTime::ms(8_500), founder, Op::Import(after));
    for n in 0..3 {
        let when = SimTime::ms(14_000 + rng.below(2_000));
        plan = plan.op(when, victim, put(&format!("k{n}"), "from the victim"));
    }
    let down_us = ms(100 + rng.below(2_000));
    plan = plan
        .fault(at(13), Fault::crash(founder).lasting(secs(7)))
        .fault(at(19), Fault::crash(member).lasting(secs(15)))
        .fault(SimTime::ms(19_100), Fault::RestoreOldCopy { node: victim, down_us });
    for n in 0..20 {
        let when = SimTime::ms(20_000 + rng.below(18_000));
        plan = plan.op(when, victim, put(&format!("k{}", n % 4), &n.to_string()));
    }
    (mesh, plan)
}

/// A sample of members lifts the write fence while one member stays down. Another member has the
/// only copy of the victim's latest entries, and is partitioned when the disk is rolled back.
pub(super) fn speakers(seed: u64) -> (Mesh, Plan<Op>) {
    let (victim, whole, away) = (1, 2, 3);
    let (mut mesh, mut plan) = mesh(6, Plan::calm(at(200)));
    (mesh.ops, mesh.suspicious, mesh.few) = (0, true, Some((3, 2)));
    mesh.expect.writes_by = Some((victim, at(180)));
    let mut rng = Rng::stream(seed, "speakers", 0);
    plan = plan
        .fault(at(5), Fault::crash(away).lasting(secs(200)))
        .fault(at(6), Fault::KeepCopy { node: victim })
        .fault(at(7), Fault::split(&[victim, whole], &[0, 4, 5]).lasting(secs(5)))
        .fault(at(9), Fault::split(&[whole], &[0, victim, 4, 5]).lasting(secs(20 + rng.below(40))))
        .fault(at(12), Fault::RestoreOldCopy { node: victim, down_us: ms(1 + rng.below(1_000)) });
    for n in 0..1 + rng.below(4) {
        plan = plan.op(SimTime::ms(7_500 + 100 * n), victim, put("k0", &n.to_string()));
    }
    for n in 0..60 {
        let when = SimTime::ms(14_000 + 3_000 * n);
        plan = plan.op(when, victim, put(&format!("k{}", n % 4), &n.to_string()));
    }
    (mesh, plan)
}

/// A node's disk is rolled back unnoticed. At its restart one peer has none of the lost entries and
/// one has some; the peer with the rest returns much later.
pub(super) fn rolled_back(seed: u64) -> (Mesh, Plan<Op>) {
    let (ignorant, victim, half, whole) = (0, 1, 2, 3);
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(50)));
    mesh.ops = 0;
    let mut rng = Rng::stream(seed, "rolled back", 0);
    plan = plan
        .fault(at(6), Fault::KeepCopy { node: victim })
        .fault(at(7), Fault::split(&[ignorant], &[victim, half, whole]).lasting(secs(5)))
        .fault(at(7), Fault::split(&[ignorant], &[half, whole]).lasting(secs(12)))
        .fault(at(9), Fault::split(&[half], &[victim, whole]).lasting(secs(3)))
        .fault(at(11), Fault::crash(whole).lasting(secs(20)))
        .fault(at(12), Fault::RestoreOldCopy { node: victim, down_us: ms(1 + rng.below(1_000)) });
    for (from, count) in [(7_500, 1 + rng.below(4)), (9_500, 1 + rng.below(4))] {
        for n in 0..count {
            plan = plan.op(SimTime::ms(from + 100 * n), victim, put("k0", &n.to_string()));
        }
    }
    for n in 0..70 {
        let when = SimTime::ms(12_000 + 500 * n);
        plan = plan.op(when, victim, put(&format!("k{}", n % 4), &n.to_string()));
    }
    (mesh, plan)
}

/// A disk falsely acknowledges fsyncs, and the node then crashes.
pub(super) fn lying_sync(seed: u64) -> (Mesh, Plan<Op>) {
    let (mesh, mut plan, victim) = forgetful(seed);
    let mut rng = Rng::stream(seed, "lying sync", 0);
    for round in 0..3 {
        let lies = SimTime::ms(6_000 + round * 8_000 + rng.below(3_000));
        let lasts_us = ms(500 + rng.below(4_000));
        let dies = lies.after_us(lasts_us - rng.below(ms(400)));
        plan = plan
            .fault(lies, Fault::LyingSync { node: victim, lasts_us })
            .fault(dies, Fault::crash(victim).lasting(ms(100 + rng.below(2_000))));
    }
    (mesh, plan)
}

/// The victim loses its whole disk and must not reuse its sequence numbers, however often it
/// crashes while catching up. All entries have propagated beforehand, and no other node crashes.
pub(super) fn wiped(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(40)));
    mesh.ops = 0;
    let victim = 1 + (seed % 3) as usize;
    let mut rng = Rng::stream(seed, "wiped", 0);
    plan = plan.fault(SimTime::ms(1 + rng.below(10)), Fault::KeepCopy { node: victim });
    for node in 0..4 {
        let count = 1 + rng.below(900) as u32;
        plan = plan.op(SimTime::ms(4_000 + rng.below(4_000)), node, Op::Import(count));
    }
    let (restored, down_us) = (SimTime::secs(16), ms(100 + rng.below(1_000)));
    plan = plan.fault(restored, Fault::RestoreOldCopy { node: victim, down_us });
    for _ in 0..1 + rng.below(3) {
        let when = SimTime::ms(16_200 + rng.below(6_000));
        plan = plan.fault(when, Fault::crash(victim).lasting(ms(50 + rng.below(800))));
    }
    for n in 0..60 {
        let when = SimTime::ms(16_000 + rng.below(10_000));
        plan = plan.op(when, victim, put(&format!("k{}", n % 4), &n.to_string()));
    }
    (mesh, plan)
}

/// A node's last entries rot while the only other member that has them is down. Nothing but the damage
/// tells the node that a write could fork its chain.
pub(super) fn rotten_tail(seed: u64) -> (Mesh, Plan<Op>) {
    let (ignorant, victim, holder) = (0, 1, 2);
    let (mut mesh, mut plan) = mesh(3, Plan::calm(at(50)));
    mesh.ops = 0;
    let mut rng = Rng::stream(seed, "rotten tail", 0);
    plan = plan
        .fault(at(6), Fault::crash(ignorant).lasting(secs(6)))
        .op(at(8), victim, put("k0", "before the damage"))
        .fault(at(10), Fault::crash(holder).lasting(secs(30)))
        .fault(at(11), Fault::crash(victim).lasting(ms(200 + rng.below(2_000))));
    for _ in 0..=rng.below(4) {
        let rot = Fault::BitRot { node: victim, pick: rng.next_u64() };
        plan = plan.fault(SimTime::ms(10_500), rot);
    }
    for n in 0..30 {
        let when = SimTime::ms(14_000 + 1_000 * n);
        plan = plan.op(when, victim, put(&format!("k{}", n % 4), &n.to_string()));
    }
    (mesh, plan)
}

pub(super) fn bit_rot(seed: u64) -> (Mesh, Plan<Op>) {
    damaged(seed, "bit rot", |node, pick| Fault::BitRot { node, pick })
}

pub(super) fn misdirected(seed: u64) -> (Mesh, Plan<Op>) {
    damaged(seed, "misdirected", |node, pick| Fault::MisdirectedWrite { node, pick })
}

/// Nodes crash with a record half written. The record was never acknowledged, so nothing is lost,
/// but the node cannot know that and needs confirmation from every other member before it writes.
pub(super) fn torn_writes(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(40)));
    mesh.torn_is_damage = true;
    plan.swarm.sync_us = Span::new(1_000, 30_000);
    let mut rng = Rng::stream(seed, "torn writes", 0);
    let within = When::Unsynced { within_us: secs(1) };
    for round in 0..10 {
        let node = rng.below(4) as usize;
        let down_us = ms(50 + rng.below(2_000));
        let crash = Fault::Crash { node, when: within, loses: Loses::Torn, down_us };
        plan = plan.fault(SimTime::ms(4_000 + round * 3_000 + rng.below(2_000)), crash);
    }
    (mesh, plan)
}

/// Damages records only after all writes have propagated, so that peers have copies.
fn damaged(seed: u64, name: &str, fault: fn(usize, u64) -> Fault) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(4, Plan::calm(at(40)));
    mesh.ops = 0;
    let victim = (seed % 4) as usize;
    let mut rng = Rng::stream(seed, name, 0);
    for n in 0..40 {
        let when = SimTime::ms(3_000 + rng.below(9_000));
        plan = plan.op(when, rng.below(4) as usize, put(&format!("k{}", n % 6), &n.to_string()));
    }
    for _ in 0..12 {
        let (when, pick) = (SimTime::ms(16_000 + rng.below(6_000)), rng.next_u64());
        plan = plan.fault(when, fault(victim, pick));
    }
    let other = (victim + 1) % 4;
    plan = plan.fault(at(23), Fault::crash(victim).lasting(ms(200)));
    for n in 0..8 {
        let when = SimTime::ms(26_000 + rng.below(9_000));
        plan = plan.op(when, other, put(&format!("k{n}"), "after"));
        plan = plan.op(when, victim, put(&format!("k{n}"), "after, damaged"));
    }
    (mesh, plan)
}

pub(super) fn deep_rot(seed: u64) -> (Mesh, Plan<Op>) {
    let (mut mesh, mut plan) = mesh(3, Plan::calm(at(40)));
    mesh.ops = 0;
    let victim = (seed % 3) as usize;
    let mut rng = Rng::stream(seed, "deep rot", 0);
    plan = plan.op(at(4), (seed / 3 % 3) as usize, Op::Import(2_300));
    for _ in 0..6 {
        let (when, pick) = (SimTime::ms(20_000 + rng.below(3_000)), rng.next_u64());
        plan = plan.fault(when, Fault::BitRot { node: victim, pick });
    }
    plan = plan.fault(at(24), Fault::crash(victim).lasting(ms(200)));
    for n in 0..6 {
        let when = SimTime::ms(26_000 + rng.below(9_000));
        plan = plan.op(when, n % 3, put(&format!("k{n}"), "after"));
    }
    (mesh, plan)
}
